//! Tests of overrides, and of options without effect.

use serde_json::{Value, json};

use super::{MANIFEST, assert_fails, overrides, package};

const SERVICES: &str = "
{id: app, command: 'x ${{ rack }}', ports: [{name: sql}, {name: peer}], env: {A: a}}
---
{id: app-helper, command: x}
";

/// Returns the services, and the keys that match nothing.
fn apply(pairs: &[(&str, &str)]) -> Result<(Value, Vec<String>), String> {
    let (package, overrides) = (package(MANIFEST, SERVICES)?, overrides(pairs));
    let apply = || {
        let mut specs = package.render("app", &package.values(&overrides)?, None)?.specs;
        let unmatched = package.apply_overrides("app", &overrides, &mut specs)?;
        Ok((json!(specs), unmatched))
    };
    apply().map_err(|error: crate::Error| error.to_string())
}

#[test]
fn each_kind_changes_its_field() {
    let (specs, unmatched) = apply(&[
        ("constraints.@zone", "LIKE:a:b"),
        ("rack", "row"),
        ("env.A", "b"),
        ("secrets.KEY", "data/key"),
        ("secret_files.conf/key.pem", "data/key"),
        ("ports.sql", "5432"),
        ("ports.jmx", "0"),
        ("volumes.logs", "/srv/logs:rw"),
        ("volumes.x", "/srv/x:y"),
        ("allow", "web/shop, 10.0.0.0/8,::1"),
        ("allow.peer", ""),
    ])
    .unwrap();
    let allow = json!({"roles": ["web/shop"], "networks": ["10.0.0.0/8", "::1"]});
    let jmx = json!({"name": "jmx", "port": 0, "allow": allow});
    let expected = json!({
        "command": "x row",
        "constraints": [["@zone", "LIKE", "a:b"], ["row", "LIKE", ".+"]],
        "spread": [{"attribute": "row", "weight": 100}],
        "env": {"A": "b", "KEY": "{{secret.data/key}}"},
        "files": [{"path": "conf/key.pem", "secret": "data/key"}],
        "ports": [{"name": "sql", "port": 5432, "allow": allow}, {"name": "peer", "port": 0, "allow": {}}, jmx],
        "volumes": [{"host": "/srv/logs", "path": "logs", "mode": "rw"}, {"host": "/srv/x", "path": "y", "mode": "ro"}],
    });
    for (field, value) in expected.as_object().unwrap() {
        assert_eq!(&specs[0][field], value, "{field}");
    }
    assert_eq!((&specs[1]["ports"], unmatched.len()), (&json!([jmx]), 0));
}

#[test]
fn an_override_of_one_service_replaces_the_general_one() {
    let set = [("env.A", "all"), ("helper:secrets.A", "a/b"), ("app:env.B", "one")];
    let (specs, _) = apply(&set).unwrap();
    assert_eq!(specs[0]["env"], json!({"A": "all", "B": "one"}));
    assert_eq!(specs[1]["env"], json!({"A": "{{secret.a/b}}"}));
}

#[test]
fn an_override_without_a_service_or_port_is_reported() {
    let keys = ["allow.http", "helper:allow", "other:env.A"];
    assert_eq!(apply(&keys.map(|key| (key, "a"))).unwrap().1, keys);
}

#[test]
fn an_invalid_override_is_rejected() {
    for (key, value, expected) in [
        ("env", "a", "accepted: env.NAME=VALUE"),
        ("env.", "a", "accepted: env.NAME=VALUE"),
        ("env.HOST", "a", "is set by Proffer"),
        ("env.A", "{{secret.a/b}}", "--set secrets.NAME=ROLE/SECRET"),
        ("secrets.A", "password", "accepted: secrets.NAME=ROLE/SECRET"),
        ("secret_files.../a", "a/b", "the overrides of `app`"),
        ("rack", "a}}", "accepted: rack=ATTRIBUTE"),
        ("ports.a", "70000", "accepted: ports.NAME=NUMBER"),
        ("volumes.a", "srv", "accepted: volumes.NAME"),
        ("constraints.a", "NEAR", "invalid constraint"),
        ("allow", "10.0.0/8", "allow.networks"),
        ("helper:mem", "1", "is not an override"),
        ("secret.A", "a/b", "did you mean `secrets`"),
    ] {
        assert_fails(apply(&[(key, value)]), expected);
    }
    assert_fails(apply(&[("env.A", "a"), ("secrets.A", "a/b")]), "conflicts with `env.A`");
    assert_fails(apply(&[("rack", "a"), ("helper:rack", "b")]), "differs from the `rack`");
}

#[test]
fn an_option_takes_the_place_of_an_override() {
    let package = package(
        "{name: app, description: a, options: {env: {type: map, default: {}}}}",
        "",
    )
    .unwrap();
    assert!(!package.is_override("env.A") && package.is_override("app:env.A"));
    assert_eq!(package.values(&overrides(&[("env.A", "a")])).unwrap()["env"]["A"], "a");
}

#[test]
fn a_new_value_that_nothing_reads_is_rejected() {
    let action = "actions: {a: {description: b, steps: \"{% include 'start.sh' %}\"}}";
    let manifest = MANIFEST.replace(" ${{ text }}", " ${{ share }}") + action;
    let template = "{id: app, command: x{% if not home %}, mem: ${{ mem }}{% endif %}}";
    let package = package(&manifest, template).unwrap();
    let check = |pairs: &[(&str, &str)], before: &[(&str, &str)]| {
        let set = overrides(pairs);
        let unread = package
            .render("app", &package.values(&set).unwrap(), None)
            .unwrap()
            .unread;
        let checked = package.check_effect(&set, Some(&overrides(before)), &unread);
        checked.map_err(|error| error.to_string())
    };
    let (home, mem) = (("home", "/opt"), ("mem", "100"));
    check(&[mem, ("share", "2"), ("text", "a"), ("env.A", "a")], &[]).unwrap();
    check(&[home, ("mem", "1024")], &[]).unwrap();
    check(&[home, mem], &[mem]).unwrap();
    assert_fails(check(&[home, mem], &[home]), "`mem` has no effect");
    assert_fails(check(&[("settings.a", "b")], &[]), "`settings.a` has no effect");
}
