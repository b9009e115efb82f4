//! Tests of options, templates and the built-in packages.

mod actions;
mod overrides;

use std::collections::BTreeMap;

use proffer_services::ServiceSpec;
use proptest::prelude::*;
use serde_json::json;

use crate::installation::{RECORD_ANNOTATION, Record};
use crate::{ConnectInputs, OVERRIDE_FORMS, Overrides, PACKAGE_BYTES_MAX, Package, Values, template};

const MANIFEST: &str = r#"
name: app
description: A test
options:
  count: {type: integer, default: 1, min: 1, max: 9}
  share: {type: number, default: 1}
  debug: {type: boolean, default: false}
  mem: {type: size, default: 1GiB, min: 64MiB}
  text: {type: string, default: ""}
  home: {type: path, default: ""}
  mode: {type: choice, default: a, choices: [a, b], fixed: true}
  hosts: {type: list, default: []}
  settings: {type: map, default: {kept: 1}}
connect: ${{ address(name, "http") }} ${{ text }}
"#;

fn package(manifest: &str, template: &str) -> Result<Package, String> {
    let files = [
        ("package.yaml", manifest),
        ("app.yaml", template),
        ("start.sh", "echo ${#1}\necho ${{ text | shell }}\n"),
    ];
    Package::parse(files.map(|(name, text)| (name.to_owned(), text.to_owned())).into())
        .map_err(|error| error.to_string())
}

fn overrides(pairs: &[(&str, &str)]) -> Overrides {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

fn values(pairs: &[(&str, &str)]) -> Result<Values, String> {
    package(MANIFEST, "")?
        .values(&overrides(pairs))
        .map_err(|error| error.to_string())
}

fn render(template: &str, pairs: &[(&str, &str)]) -> Result<Vec<ServiceSpec>, String> {
    package(MANIFEST, template)?
        .render("app", &values(pairs)?, None)
        .map(|services| services.specs)
        .map_err(|error| error.to_string())
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, String>, expected: &str) {
    let message = result.unwrap_err();
    assert!(message.contains(expected), "{message}");
}

/// A value for a required option of a built-in package.
fn example(option: &str) -> &'static str {
    match option {
        "credential" => "web/token",
        "masters" => "n1:5050,n2:5050",
        "storage" => "/srv/flink",
        other => panic!("add an example for the required option `{other}`"),
    }
}

fn built_in_service(name: &str, pairs: &[(&str, &str)]) -> serde_json::Value {
    let package = Package::built_in(name).unwrap().unwrap();
    let values = package.values(&overrides(pairs)).unwrap();
    json!(package.render(name, &values, None).unwrap().specs[0])
}

#[test]
fn the_grace_period_of_the_ingress_covers_its_drain() {
    for (drain, grace) in [("5", 35.0), ("400", 505.0)] {
        let options = [
            ("masters", "n1:5050"),
            ("credential", "web/token"),
            ("drain_seconds", drain),
        ];
        assert_eq!(
            built_in_service("ingress", &options)["kill_grace_seconds"],
            json!(grace)
        );
    }
}

#[test]
fn a_failed_hand_over_holds_the_replacement_of_a_server_with_a_standby() {
    let sandbox = tempfile::tempdir().unwrap();
    std::fs::write(sandbox.path().join("postgres.sh"), "hand_over() { false; }; hand_over").unwrap();
    for (standby, cause, passes) in [
        ("true", "replace", false),
        ("true", "move", true),
        ("false", "replace", true),
        ("false", "drain", false),
    ] {
        let service = built_in_service("postgres", &[("standby", standby)]);
        let status = std::process::Command::new("sh")
            .args(["-c", service["members"]["gate"].as_str().unwrap()])
            .env("MESOS_SANDBOX", sandbox.path())
            .env("STOP_CAUSE", cause)
            .status();
        assert_eq!(status.unwrap().success(), passes, "{standby} {cause}");
    }
}

#[test]
fn built_in_packages_render_with_their_defaults_and_with_home() {
    for name in Package::built_in_names() {
        let package = Package::built_in(name).unwrap().unwrap();
        assert_eq!(package.name, name);
        let bytes: usize = package.files.iter().map(|(name, text)| name.len() + text.len()).sum();
        assert!(bytes <= PACKAGE_BYTES_MAX, "{name}");
        for (option, definition) in &package.options {
            assert!(!definition.description.is_empty(), "{name}: {option}");
        }
        let environment = template::environment(&package.files);
        for action in &package.actions {
            let compiled = environment.template_from_str(&action.steps);
            compiled.unwrap_or_else(|error| panic!("{name}: {}: {error}", action.name));
            for (parameter, definition) in &action.parameters {
                assert!(!definition.description.is_empty(), "{name}: {parameter}");
            }
        }
        for (kind, _) in OVERRIDE_FORMS {
            assert!(package.is_override(kind), "{name}: {kind}");
        }
        let required = package.options.iter().filter(|(_, option)| option.default.is_none());
        let required: Overrides = required
            .map(|(option, _)| (option.clone(), example(option).to_owned()))
            .collect();
        for home in [None, Some("/opt/a b")] {
            let mut overrides = required.clone();
            overrides.extend(home.map(|home| ("home".to_owned(), home.to_owned())));
            let values = package
                .values(&overrides)
                .unwrap_or_else(|error| panic!("{name}: {error}"));
            let specs = package
                .render("other", &values, None)
                .unwrap_or_else(|error| panic!("{name}: {error}"))
                .specs;
            assert_eq!(
                package.render("other", &values, Some(&values)).unwrap().specs,
                specs,
                "{name}"
            );
            let record = Record::new(None, &package, overrides, &specs);
            let mut addresses = BTreeMap::new();
            for mut spec in specs {
                assert_eq!(spec.image.is_some(), home.is_none(), "{}", spec.id);
                record.attach(&mut spec, name, "other");
                spec.validate().unwrap();
                let ports = spec.ports.iter().map(|port| (port.name.clone(), "h:1".to_owned()));
                addresses.insert(spec.id.clone(), ports.collect());
            }
            let connect = package.connect(
                "other",
                &values,
                ConnectInputs {
                    addresses,
                    revealed: None,
                },
            );
            assert!(
                !connect
                    .unwrap_or_else(|error| panic!("{name}: {error}"))
                    .text
                    .is_empty()
            );
        }
    }
}

#[test]
fn values_have_the_types_of_their_options() {
    let set = [
        ("count", "3"),
        ("share", "0.5"),
        ("debug", "true"),
        ("mem", "1.5GiB"),
        ("text", "007"),
        ("hosts", "a, b"),
        ("settings.x.y", "a=b"),
    ];
    let expected = json!({
        "count": 3, "share": 0.5, "debug": true, "mem": 1536, "text": "007", "home": "", "mode": "a",
        "hosts": ["a", "b"], "settings": {"kept": "1", "x.y": "a=b"}, "rack": "",
    });
    assert_eq!(json!(values(&set).unwrap()), expected);
    assert_eq!(values(&[("mem", "100")]).unwrap()["mem"], 100);
}

#[test]
fn an_invalid_value_is_rejected_by_name() {
    for (key, value, expected) in [
        ("cuont", "1", "`cuont` is unknown (did you mean `count`?)"),
        (
            "count",
            "10",
            "`count` is \"10\"; accepted: an integer, at least 1, at most 9",
        ),
        ("count", "1.5", "`count` is"),
        ("share", "NaN", "`share` is"),
        ("debug", "yes", "true or false"),
        ("mem", "1MiB", "at least 64MiB"),
        ("mem", "512M", "`mem` is"),
        ("home", "opt", "an absolute path"),
        ("mode", "c", "one of a, b"),
        ("settings", "a", "OPTION.KEY=VALUE"),
        ("settings.", "a", "lacks a key"),
        ("settings.#a", "a", "has an invalid key"),
        ("settings.node.id 1", "a", "has an invalid key"),
        ("text.a", "a", "is not a map"),
        ("text", "a\nb", "`text` contains '\\n'"),
        ("text", "{{host}}", "`text` contains `{{`"),
        ("settings.a\nb", "c", "contains '\\n'"),
        ("text", &"a".repeat(9000), "is longer than"),
    ] {
        assert_fails(values(&[(key, value)]), expected);
    }
}

#[test]
fn an_invalid_definition_is_rejected() {
    let define = |options: &str| package(&format!("{{name: a, description: b, options: {{{options}}}}}"), "");
    for (options, expected) in [
        ("name: {type: string}", "templates already use"),
        ("a-b: {type: string}", "invalid name"),
        ("a: {type: text}", "unknown variant"),
        ("a: {type: choice}", "`choices`"),
        ("a: {type: string, min: 1}", "bound"),
        ("a: {type: integer, default: 0, min: 1}", "has a default that is \"0\""),
        ("a: {type: string, default: [b]}", "does not match the option's type"),
    ] {
        assert_fails(define(options), expected);
    }
    let required = define("a: {type: size}").unwrap().values(&Overrides::new());
    assert_fails(required.map_err(|error| error.to_string()), "`a` is required");
}

#[test]
fn a_fixed_option_cannot_change() {
    let (package, before) = (package(MANIFEST, "").unwrap(), values(&[]).unwrap());
    package
        .check_fixed(&before, &values(&[("count", "2")]).unwrap())
        .unwrap();
    let changed = package.check_fixed(&before, &values(&[("mode", "b")]).unwrap());
    assert_fails(changed.map_err(|error| error.to_string()), "`mode` cannot change");
}

#[test]
fn a_faulty_template_is_rejected_with_its_file() {
    for (template, expected) in [
        ("\n${{ cuont }}", "app.yaml:2: undefined"),
        ("${{ cuont | json }}", "app.yaml:1: undefined"),
        ("${{ fail('needs ' ~ count) }}", "app.yaml:1: needs 1"),
        ("{% include '../secret' %}", "not found"),
        ("{% include 'app.yaml' %}", "recursion"),
        ("a: b: c", "renders to invalid YAML"),
        ("{id: app, command: x, cpus: 0}", "service `app`: `cpus`"),
        ("{id: apple, command: x}", "must be `${{ name }}`"),
        ("[{id: app, command: x}, {id: app, command: y}]", "defined twice"),
        ("# nothing", "defines a service"),
    ] {
        assert_fails(render(template, &[]), expected);
    }
}

#[test]
fn macros_blocks_and_other_types_are_yaml() {
    let template = "
{% macro port(name) %}{name: ${{ name }}}{% endmacro %}
id: ${{ name }}-a
command: run {{port.http}} ${{ debug }}${{ 'x' if debug }}
instances: ${{ count }}
ports: [${{ port('http') }}]
after_ready: [{name: s-${{ hosts | digest }}, command: x}]
---
id: ${{ name }}-b
argv: ${{ hosts }}
";
    let specs = json!(render(template, &[("hosts", "a,b"), ("count", "2")]).unwrap());
    assert_eq!(specs[0]["command"], "run {{port.http}} false");
    assert_eq!(specs[0]["instances"], 2);
    assert_eq!(specs[0]["after_ready"][0]["name"].as_str().unwrap().len(), 14);
    assert_eq!(specs[1]["argv"], json!(["a", "b"]));
}

#[test]
fn a_template_can_reject_a_change() {
    let template =
        "{% if previous and count < previous.count %}${{ fail('cannot shrink') }}{% endif %}\n{id: app, command: x}";
    let (package, one, two) = (
        package(MANIFEST, template).unwrap(),
        values(&[]).unwrap(),
        values(&[("count", "2")]).unwrap(),
    );
    package.render("app", &one, None).unwrap();
    package.render("app", &two, Some(&one)).unwrap();
    assert_fails(
        package
            .render("app", &one, Some(&two))
            .map_err(|error| error.to_string()),
        "cannot shrink",
    );
}

#[test]
fn a_changed_count_restarts_nothing() {
    let template = "{id: app, command: x, instances: ${{ count }}}";
    let package = package(MANIFEST, template).unwrap();
    let install = |previous: Option<&Record>, count| {
        let mut specs = render(template, &[("count", count)]).unwrap();
        let record = Record::new(previous, &package, overrides(&[("count", count)]), &specs);
        record.attach(&mut specs[0], "app", "app");
        (specs.remove(0), record)
    };
    let (one, first) = install(None, "1");
    let (two, second) = install(Some(&first), "2");
    assert!(one.same_instance(&two));
    assert_eq!((first.revision, second.revision), (1, 2));
    assert_eq!(install(Some(&second), "2").0, two);
    assert_eq!(Record::parse(&two.annotations[RECORD_ANNOTATION]), Some(second));
}

#[test]
fn the_first_format_of_a_record_is_read() {
    let record = Record::parse(include_str!("../fixtures/record-1.json")).unwrap();
    let package = record.package().unwrap();
    let specs = package
        .render("db", &package.values(&record.overrides).unwrap(), None)
        .unwrap()
        .specs;
    assert_eq!((&specs[0].id, specs[0].instances), (&record.services[0], 2));
}

#[test]
fn a_directory_is_read_up_to_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let read = || Package::read(directory.path()).map_err(|error| error.to_string());
    let write = |name: &str, bytes: &[u8]| std::fs::write(directory.path().join(name), bytes).unwrap();
    assert_fails(read(), "package.yaml");
    write("package.yaml", MANIFEST.as_bytes());
    write(".package.yaml.swp", &[0xff]);
    assert_eq!(read().unwrap().files.len(), 1);
    write("data", &[0xff]);
    assert_fails(read(), "data: is not UTF-8");
    write("data", &vec![b'a'; PACKAGE_BYTES_MAX]);
    assert_fails(read(), "exceeds");
}

const EVERY_CONTEXT: &str = r#"
id: app
command: |
{% filter indent(2, true) %}{% include "start.sh" %}{% endfilter +%}
env: {FLOW: ${{ text }}, SINGLE: '${{ text }}', DOUBLE: "${{ text }}", JSON: ${{ text | json }}}
labels:
  plain: ${{ text }}
  key ${{ text }}: x
{% set captured %}${{ text }}{% endset %}
  captured: ${{ captured | json }}
  joined: ${{ captured ~ "" }}
  block: |-
    ${{ text }}
  document: |-
    ${{ [text] | json }}
"#;

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_value_arrives_literally_or_is_rejected_by_name(text in r#"[ -~é\n\x{e000}]{1,12}|['"\\#:, {}$%*-]{1,8}|null|true|1\.10"#) {
        let spec = match render(EVERY_CONTEXT, &[("text", &text)]) {
            Ok(mut specs) => specs.remove(0),
            Err(message) => {
                prop_assert!(message.starts_with("option `text` contains"), "{message}");
                prop_assert!(text.contains(['\n', '\u{e000}']) || text.contains("{{"), "{message}");
                return Ok(());
            }
        };
        let labels = ["plain", "captured", "joined", "block"].map(|name| &spec.labels[name]);
        prop_assert!(spec.env.values().chain(labels).all(|value| *value == text), "{spec:?}");
        prop_assert_eq!(&spec.labels[&format!("key {text}")], "x");
        prop_assert_eq!(&spec.labels["document"], &json!([text]).to_string());
        let script = json!(spec)["command"].as_str().unwrap().replace("echo ", "printf %s ");
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        prop_assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("0{text}"));
    }

    #[test]
    fn arbitrary_text_causes_no_panic(text in r"([a-z0-9:{}%$\[\], |\n\x{e000}\x{e001}]|\$\{\{|\}\}|\{%|%\}){0,30}") {
        let _ = (render(&text, &[]), package(&text, ""), Record::parse(&text), values(&[(&text, &text)]));
    }
}

#[test]
fn the_revision_is_one_unless_an_upgrade_sets_it() {
    let template = "{id: app, command: echo ${{ revision }}}";
    let upgraded = values(&[])
        .unwrap()
        .into_iter()
        .chain([("revision".to_owned(), json!(3))]);
    let upgraded = package(MANIFEST, template)
        .unwrap()
        .render("app", &upgraded.collect(), None);
    assert_eq!(
        upgraded.unwrap().specs,
        render("{id: app, command: echo 3}", &[]).unwrap()
    );
    assert_eq!(render(template, &[]), render("{id: app, command: echo 1}", &[]));
}

#[test]
fn templates_have_limits_on_fuel_output_and_depth() {
    let endless = "{% for a in range(99999) %}{% for b in range(99999) %}{% endfor %}{% endfor %}";
    let many = "{% for n in range(257) %}\n---\n{id: app-${{ n }}, command: x}\n{% endfor %}";
    for (template, expected) in [
        (endless, "units of fuel"),
        ("${{ 'x' * 99999999 }}", "units of fuel"),
        ("${{ 'x' | indent(999999999, true) }}", "units of fuel"),
        (
            "{% for a in range(30) %}${{ 'x' * 99999 }}{% endfor %}",
            "print more than 2097152 bytes",
        ),
        (many, "more than 256 services"),
    ] {
        assert_fails(render(template, &[]), expected);
    }
    let long = render("${{ fail('x' * 999999) }}", &[]).unwrap_err();
    assert!(long.len() < 20_000);
}

#[test]
fn all_files_of_a_package_share_its_fuel() {
    let file = |number| (format!("{number}.yaml"), "{% set a = 'x' * 999999 %}".to_owned());
    let files = (0..40)
        .map(file)
        .chain([("package.yaml".to_owned(), MANIFEST.to_owned())]);
    let rendered = Package::parse(files.collect())
        .unwrap()
        .render("app", &Values::new(), None);
    assert_fails(rendered.map_err(|error| error.to_string()), "units of fuel");
}

#[test]
fn aliases_cannot_multiply_the_options() {
    let copies: String = (0..20).map(|number| format!("  o{number}: *a\n")).collect();
    let manifest = MANIFEST.replace(
        "options:\n",
        &format!(
            "options:\n  a: &a {{type: list, default: '{}'}}\n{copies}",
            "a,".repeat(20_000)
        ),
    );
    assert_fails(package(&manifest, ""), "with their aliases expanded");
}

#[test]
fn only_cpus_may_be_set_in_thousandths() {
    for name in ["cpus", "node_cpus"] {
        let package = package(&MANIFEST.replace("share", name), "").unwrap();
        assert_eq!(package.values(&overrides(&[(name, "100m")])).unwrap()[name], json!(0.1));
    }
    assert!(values(&[("share", "100m")]).is_err());
}
