//! Tests of the fields for members, life cycle, scaling, resources and files.

use super::*;

const MEMBERS: &str = r#"
id: db
image: db:1
command: serve
instances: 3
limits: {cpus: 2, mem: 1GiB}
gpus: 1
resources: {licenses: 1}
stop_signal: SIGINT
before_stop: leave {{instance}}
members: {start: serial, gate: healthy, publish_unready: true}
init: [{name: format, command: format, once: volume}]
after_ready: [{name: topics, command: create}]
generated: {cluster-id: base64-uuid, password: password}
volumes: [{persistent: {size: 64}, path: data}]
env: {KEY: "{{secret.db/key}}"}
files:
  - {path: /etc/db/db.conf, content: a, mode: 0640}
  - {path: motd, content: "", on_change: ignore}
  - {path: tls.pem, secret: db/tls, mode: "400", on_change: restart}
  - {path: ca.pem, secret: all/ca}
"#;

fn changed(change: &str) -> ServiceSpec {
    let spec = ServiceSpec::from_yaml(MEMBERS).unwrap();
    spec.with(&[change.to_owned()]).expect(change)
}

#[test]
fn specifications_round_trip() {
    for text in [
        MEMBERS,
        "{id: a, command: x, instances: per-agent}",
        "{id: a, command: x, members: {}}",
        "{id: a, command: x, autoscale: {min: 2, max: 8, cpu: 0.7}}",
        "{id: a, command: x, ports: [{name: p}], autoscale: {min: 1, max: 2, metric: {port: p, target: 9}}}",
    ] {
        let spec = ServiceSpec::from_yaml(text).unwrap();
        let json = serde_json::to_string(&spec).unwrap();
        assert_eq!(serde_json::from_str::<ServiceSpec>(&json).unwrap(), spec);
        let yaml = serde_yaml_ng::to_string(&spec).unwrap();
        assert_eq!(ServiceSpec::from_yaml(&yaml).unwrap(), spec);
    }
    let spec = ServiceSpec::from_yaml(MEMBERS).unwrap();
    assert_eq!(spec.stop_signal.as_deref(), Some("INT"));
    assert_eq!(spec.files[0].mode, Some(FileMode(0o640)));
}

#[test]
fn unset_fields_are_not_stored() {
    let text = "{id: a, command: x, init: [{name: b, command: y}], files: [{path: c, content: d}]}";
    let stored = serde_json::to_value(ServiceSpec::from_yaml(text).unwrap()).unwrap();
    let mut fields: Vec<&str> = stored.as_object().unwrap().keys().map(String::as_str).collect();
    fields.sort_unstable();
    let expected = "backoff command cpus drain_seconds files id init instances kill_grace_seconds mem partition \
                    persistence update";
    assert_eq!(fields.join(" "), expected);
    assert_eq!(stored["init"][0], serde_json::json!({"name": "b", "command": "y"}));
    assert_eq!(stored["files"][0], serde_json::json!({"path": "c", "content": "d"}));
}

#[test]
fn an_autoscaled_service_starts_at_its_minimum() {
    let spec = ServiceSpec::from_yaml("{id: a, command: x, autoscale: {min: 2, max: 8, cpu: 0.7}}").unwrap();
    assert_eq!(spec.instances, 2);
}

#[test]
fn invalid_values_and_combinations_name_their_field() {
    let secrets: String = (0..65).map(|n| format!("S{n}: '{{{{secret.a/{n}}}}}', ")).collect();
    let scaled = "autoscale: {min: 1, max: 2, cpu: 1}";
    for (fields, field) in [
        ("instances: per-host", "instances"),
        ("instances: per-agent, members: {}", "members"),
        (&format!("instances: per-agent, {scaled}"), "autoscale"),
        (&format!("members: {{}}, {scaled}"), "autoscale"),
        ("members: {}, update: {strategy: blue-green}", "update.strategy"),
        ("members: {}, update: {over_capacity: 0.5}", "update.over_capacity"),
        (
            "instances: per-agent, update: {over_capacity: 1}",
            "update.over_capacity",
        ),
        ("members: {gate: '{{nothing}}'}", "members.gate"),
        ("autoscale: {min: 3, max: 2, cpu: 1}", "autoscale.max"),
        ("autoscale: {min: 1, max: 2}", "autoscale.cpu"),
        ("autoscale: {min: 1, max: 2, cpu: 70}", "autoscale.cpu"),
        (
            "autoscale: {min: 1, max: 2, metric: {port: p, target: 1}}",
            "autoscale.metric.port",
        ),
        ("cpus: 2, limits: {cpus: 1}", "limits.cpus"),
        ("limits: {mem: 1MiB}", "limits.mem"),
        ("limits: {disk: 1}", "limits.disk"),
        ("gpus: 0.5", "gpus"),
        ("resources: {gpus: 1}", "resources.gpus"),
        ("resources: {licenses: 0}", "resources.licenses"),
        ("stop_signal: HALT", "stop_signal"),
        ("before_stop: x, kill_grace_seconds: 0", "before_stop"),
        ("init: [{name: a, command: x, once: volume}]", "init[0].once"),
        (
            "after_ready: [{name: a, command: x}, {name: a, command: y}]",
            "after_ready[1].name",
        ),
        ("generated: {a: number}", "generated"),
        ("generated: {A: hex}", "generated.A"),
        ("generated: {a: hex}, env: {B: '{{generated.a.key}}'}", "env.B"),
        ("generated: {a: certificate}, env: {B: '{{generated.a.ca}}'}", "env.B"),
        (
            "generated: {a: certificate, b: certificate, c: certificate, d: certificate, e: hex}",
            "generated",
        ),
        ("generated: {a: hex}, env: {B: '{{generated.b}}'}", "env.B"),
        ("generated: {b: number}, env: {B: '{{generated.b}}'}", "generated"),
        (
            &format!("on_secret_change: restart, env: {{{secrets}}}"),
            "on_secret_change",
        ),
        ("files: [{path: a, source: ./a}]", "files[0].source"),
        ("files: [{path: a, content: b, secret: c/d}]", "files[0].secret"),
        ("files: [{path: a, secret: b}]", "files[0].secret"),
        ("files: [{path: a, content: b, mode: 640}]", "files[0].mode"),
        ("files: [{path: a, content: b, mode: '4755'}]", "files[0].mode"),
    ] {
        let rejection = ServiceSpec::from_yaml(&format!("{{id: a, command: x, {fields}}}")).expect_err(fields);
        assert_eq!(rejection.field, field, "{fields}: {rejection}");
        assert_eq!(rejection.to_string().lines().count(), 1, "{fields}: {rejection}");
    }
}

#[test]
fn only_changes_of_the_task_restart_instances() {
    let spec = ServiceSpec::from_yaml(MEMBERS).unwrap();
    for (change, restarts) in [
        ("members.gate=true", false),
        ("members.start=together", false),
        ("after_ready[0].command=other", false),
        ("generated.token=hex", false),
        ("on_secret_change=restart", false),
        ("files[0].on_change=restart", false),
        ("files[1].content=5", false),
        ("files[2].on_change=ignore", false),
        ("members=null", true),
        ("limits.mem=2GiB", true),
        ("gpus=2", true),
        ("resources.example.org/fpga=1", true),
        ("stop_signal=QUIT", true),
        ("before_stop=true", true),
        ("files[0].content=b", true),
        ("files[0].mode=600", true),
        ("files[0].secret=db/conf", true),
        ("files[2].content=text", true),
    ] {
        let changed = changed(change);
        assert_ne!(changed, spec, "{change}");
        assert_eq!(!spec.same_instance(&changed), restarts, "{change}");
    }
}

#[test]
fn a_file_overrides_on_secret_change() {
    let watched = |change: &str| Vec::from_iter(changed(change).watched_secrets()).join(" ");
    assert_eq!(watched("on_secret_change=ignore"), "db/tls");
    assert_eq!(watched("on_secret_change=restart"), "all/ca db/key db/tls");
    assert_eq!(watched("files[2].on_change=ignore"), "");
}
