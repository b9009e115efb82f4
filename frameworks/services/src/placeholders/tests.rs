//! Tests of the syntax and the values of placeholders.

use proptest::prelude::*;

use super::*;

fn ports(port: u16) -> Vec<PortAssignment> {
    vec![PortAssignment {
        name: "http".to_owned(),
        port,
    }]
}

/// Expands a template for instance 2 of `web`, which runs on `host`.
fn expand_on(host: &str, template: &str) -> String {
    let mut agent = AgentMetadata {
        agent_id: "a7".to_owned(),
        hostname: host.to_owned(),
        attributes: [("rack".to_owned(), "r1".to_owned())].into(),
    };
    if host == "only-ipv6" {
        agent.attributes.insert(IPV6_ATTRIBUTE.to_owned(), "fd66::1".to_owned());
    }
    let (first, second) = (ports(1), ports(2));
    let db = vec![("d1".to_owned(), 5), ("d2".to_owned(), 6)];
    let context = InstanceContext {
        service: "web",
        version: 4,
        task: "web.2.x",
        instance: 2,
        instances: 3,
        agent: &agent,
        ports: &first,
        peers: &[
            (0, "h1", &second),
            (1, "", &second),
            (2, host, &first),
            (3, "h2", &[]),
            (4, "h3", &second),
        ],
        generated: &[("id".to_owned(), "f00".to_owned())].into(),
        volume_counts: &[("db".to_owned(), 3)].into(),
        addresses: &[(service_port("db", "sql"), db)].into(),
    };
    fill(template, &context)
}

#[test]
fn placeholders_expand_to_launch_values() {
    for (template, expanded) in [
        ("", ""),
        ("plain $PORT0 {} }}", "plain $PORT0 {} }}"),
        ("{{service}}-{{ instance }}/{{instances}}", "web-2/3"),
        (
            "{{host}}:{{port.http}} on {{agent}} in {{attribute.rack}}{{attribute.none}}",
            "h7:1 on a7 in r1",
        ),
        ("--join={{peers.http}}", "--join=h1:2,h3:2"),
        ("{{task}} v{{version}}", "web.2.x v4"),
        ("{{{{service}}", "{{service}}"),
        ("{{{{{{host}}", "{{h7"),
        ("{{instance+1}} {{ instance + 4294967295 }}", "3 4294967297"),
        ("{{generated.id}}", "f00"),
        ("{{volumes.db}} {{volumes.other}}", "3 0"),
        ("{{service.db.sql}}", "d1:5,d2:6"),
        ("-h {{service.db.sql.host}} -p {{service.db.sql.port}}", "-h d1 -p 5"),
        (r#"{{members "{host}"}}"#, "h1,h7,h2,h3"),
        (
            r#"{{ members "server.{index+1}={host}:{port.http}" "\n" }}!"#,
            "server.1=h1:2\nserver.3=h7:1\nserver.5=h3:2!",
        ),
        (
            r#"[{{members "\{\"é\":\{\"{index}\":{port.http}}}" ""}}]"#,
            r#"[{"é":{"0":2}}{"é":{"2":1}}{"é":{"4":2}}]"#,
        ),
    ] {
        assert_eq!(expand_on("h7", template), expanded, "{template}");
        check("command", template, &["http"]).unwrap();
    }
}

#[test]
fn an_ipv6_address_gets_brackets_before_a_port() {
    assert_eq!(
        expand_on("only-ipv6", "{{bind_address}} {{bind_address}}:80"),
        ":: [::]:80"
    );
    for (template, expanded) in [
        (
            "{{host}} {{host}}:{{port.http}} [{{host}}]:1",
            "fd66::1 [fd66::1]:1 [fd66::1]:1",
        ),
        (r#"{{members "{host}:{port.http}"}}"#, "h1:2,[fd66::1]:1,h3:2"),
        (r#"{{members "{host}"}}"#, "h1,fd66::1,h2,h3"),
    ] {
        assert_eq!(expand_on("fd66::1", template), expanded);
    }
}

#[test]
fn the_bind_address_is_the_host_only_if_that_is_an_ip_address() {
    assert_eq!(expand_on("127.0.0.3", "{{bind_address}}"), "127.0.0.3");
    assert_eq!(expand_on("db1.example", "{{bind_address}}"), "0.0.0.0");
}

#[test]
fn invalid_placeholders_are_rejected_with_their_field() {
    let long = format!("{{{{members \"{}\"}}}}", "x".repeat(1024));
    for (template, problem) in [
        ("{{hots}}", "unknown placeholder"),
        ("{{}}", "unknown placeholder"),
        ("{{attribute.}}", "unknown placeholder"),
        ("{{generated.}}", "unknown placeholder"),
        ("{{instance-1}}", "unknown placeholder"),
        ("{{instance+4294967296}}", "unknown placeholder"),
        ("{{service.db}}", "unknown placeholder"),
        ("{{service.My DB.sql}}", "unknown placeholder"),
        ("{{service.db.sql.url}}", "unknown placeholder"),
        ("{{host", "without"),
        ("{{port.admin}}", "`admin`"),
        ("{{peers.admin}}", "`admin`"),
        ("{{members}}", "without a format"),
        (r#"{{members "{host}}}"#, "without a format"),
        (r#"{{members "{host}" "," ","}}"#, "without `}}`"),
        (r#"{{members "{host"}}"#, "`{` without `}`"),
        (r#"{{members "{id}"}}"#, "unknown field `{id}`"),
        (r#"{{members "{port.admin}"}}"#, "`admin`"),
        (r#"{{members "\q"}}"#, "unknown escape"),
        (r#"{{members "a" "{host}"}}"#, "separator"),
        (&long, "more than 1024"),
    ] {
        let rejection = check("argv[1]", template, &["http"]).unwrap_err();
        assert_eq!(rejection.field, "argv[1]");
        assert!(rejection.problem.contains(problem), "{template}: {rejection}");
        assert!(rejection.accepted.contains("{{peers.http}}"), "{rejection}");
    }
}

#[test]
fn references_name_members_peers_and_services() {
    let mut references = References::default();
    references.add(
        "{{{{members}} {{peers.http}} {{service.db.sql}} {{service.db.sql.port}}",
        true,
    );
    assert_eq!((references.members, references.peers), (false, true));
    assert_eq!(references.services, [service_port("db", "sql")].into());
    references.add(r#"{{members "{host}"}} {{service.db.http}}"#, false);
    let held = references.held.iter().map(|(source, used)| (source.to_string(), *used));
    let expected = [("service.db.sql", AddressUse::First), ("peers.http", AddressUse::List)];
    assert!(held.eq(expected.map(|(source, used)| (source.to_owned(), used))));
    assert!(references.members);
    assert!(generated_names("{{generated.a}}{{host}}{{generated.b}}").eq(["a", "b"]));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        rng_seed: proptest::test_runner::RngSeed::Fixed(38),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_text_is_either_expanded_or_rejected_and_left_unchanged(
        template in r#"(\{\{members "|"\}\}|" "|\{\{|\}\}|[{}"\\.+ n1é]|index|instance|host|port\.http|service\.db\.sql){0,12}"#,
    ) {
        let expanded = expand_on("h7", &template);
        if tokenize(&template).any(|part| part.is_err()) {
            prop_assert!(check("command", &template, &["http"]).is_err());
            prop_assert_eq!(expanded, template);
        }
    }

    #[test]
    fn escaped_text_survives_in_format_and_separator(text in r#"[{}"\\ n\né]{0,12}"#) {
        let escape = |character| match character {
            '{' | '"' | '\\' => format!("\\{character}"),
            '\n' => "\\n".to_owned(),
            other => other.to_string(),
        };
        let escaped: String = text.chars().map(escape).collect();
        let template = format!("{{{{members \"{escaped}{{index}}\" \"{escaped}\"}}}}");
        let expected = [0, 2, 3, 4].map(|index| format!("{text}{index}")).join(&text);
        prop_assert_eq!(expand_on("h7", &template), expected);
    }
}
