//! Tests of actions, backups and `connect`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use super::{assert_fails, overrides, package};
use crate::backup::{self, Manifest};
use crate::installation::Record;
use crate::steps::{Operand, Operation, Selection, Step};
use crate::{ActionInputs, ConnectInputs, InstanceState, Revealed, Values};

const FIXTURE_ID: &str = "20260301-123005-250-9f3a";
const FIXTURE: &str = include_str!("../../fixtures/backup-1.json");

fn fixture() -> Manifest {
    Manifest::parse(FIXTURE_ID, FIXTURE.as_bytes()).unwrap()
}

fn steps(access: &str, template: &str) -> Result<Vec<Step>, String> {
    let parameters = json!({"note": {"type": "string", "default": "a: b"}});
    let action = json!({"description": "a", "backup": access, "parameters": parameters, "steps": template});
    let manifest = json!({"name": "app", "description": "a", "actions": {"act": action}});
    let package = package(&manifest.to_string(), "")?;
    let instance = InstanceState {
        index: 2,
        host: "a1".to_owned(),
        ports: BTreeMap::from([("sql".to_owned(), 5)]),
        running: true,
        ready: false,
    };
    let inputs = ActionInputs {
        action: "act".to_owned(),
        parameters: package.actions[0].values(&overrides(&[])).unwrap(),
        instances: BTreeMap::from([("app".to_owned(), vec![instance])]),
        backups: vec![fixture()],
        selected: Some(FIXTURE_ID.to_owned()),
        ..ActionInputs::default()
    };
    package
        .steps("app", &Values::new(), inputs)
        .map_err(|error| error.to_string())
}

#[test]
fn steps_get_parameters_instances_and_backups() {
    let template = "
{% set first = instances(name)[0] %}
- service: ${{ name }}
  instance: ${{ first.index }}
  command: echo ${{ note }} ${{ first.ports.sql }} ${{ backup.outputs.POSITION | shell }} ${{ backups[0].files[0] }}
  output: INDEX
- {set: {a: $INDEX, b: $OTHER, c: [1, true]}, when: INDEX}
- {restart: app.$INDEX, timeout_seconds: 5, always: true}
";
    let steps = steps("read", template).unwrap();
    let (output, literal) = (Operand::Output("INDEX".into()), |text: &str| {
        Operand::Literal(text.into())
    });
    let command = steps[0].operation.command().unwrap();
    assert_eq!(command.line, "echo a: b 5 '7\nit'\\''s 8' data-0.tar");
    assert_eq!(command.instances, Selection::Index(literal("2")));
    let set = [
        ("a", output.clone()),
        ("b", literal("$OTHER")),
        ("c", literal("1,true")),
    ];
    assert_eq!(
        steps[1].operation,
        Operation::Set(set.map(|(key, value)| (key.into(), value)).into())
    );
    assert!(matches!(&steps[2].operation, Operation::Restart(subject) if subject.index == Some(output)));
}

#[test]
fn an_invalid_step_is_rejected_with_its_number() {
    for (access, step, expected) in [
        ("read", "{}", "step 1: needs exactly one of"),
        ("read", "{kill: a, wait: a}", "needs exactly one of"),
        ("read", "{comand: x}", "unknown field `comand`"),
        ("read", "{command: x}", "needs `service`"),
        ("read", "{kill: a, instance: 1}", "need `command`"),
        ("read", "{kill: a.b}", "accepted: ID, ID.N"),
        ("read", "{kill: a, when: X}", "not the output of an earlier step"),
        ("read", "{service: a, command: x, instance: $X}", "`instance` is"),
        (
            "read",
            "{service: a, command: x, output: a-b}",
            "the name of a variable",
        ),
        (
            "read",
            "{service: a, command: x, timeout_seconds: 1}",
            "needs `restart`",
        ),
        ("read", "{service: a, command: x, save: a}", "needs `backup: write`"),
        ("read", "{service: a, command: x, load: ../a}", "file name"),
        ("write", "{service: a, command: x, load: a}", "needs `backup: read`"),
        ("write", "{service: a, command: x, save: a/b}", "file name"),
        ("write", "{service: a, command: x, save: .incomplete}", "file name"),
        ("write", "{service: a, command: x, save: Manifest.json}", "file name"),
        ("write", "{service: a, command: x, save: a, always: true}", "excludes"),
        ("write", "${{ instances('b') }}", "has no service `b`"),
    ] {
        assert_fails(steps(access, &format!("- {step}")), expected);
    }
    assert_eq!(steps("read", "{% if false %}- a{% endif %}"), Ok(Vec::new()));
}

#[test]
fn parameters_have_their_own_names() {
    let define = |name: &str| {
        let action = format!("{{description: a, steps: '', parameters: {{{name}: {{type: integer}}}}}}");
        package(
            &format!("{{name: a, description: a, options: {{b: {{type: integer}}}}, actions: {{c: {action}}}}}"),
            "",
        )
    };
    assert_fails(define("b"), "templates already use");
    assert_fails(define("backup"), "templates already use");
    let values = define("count").unwrap().actions[0].values(&overrides(&[("cuont", "1")]));
    assert_fails(
        values.map_err(|error| error.to_string()),
        "parameter `cuont` is unknown (did you mean `count`?)",
    );
}

#[test]
fn only_a_revealed_connection_has_generated_values() {
    let certificate = "-----BEGIN CERTIFICATE-----\na\n";
    let connect = |template: &str, ca_file: Option<&str>| {
        let values = [("password", "a'b"), ("tls", certificate)].map(|(name, value)| (name.into(), value.into()));
        let generated = [
            ("app".into(), Ok(values.into())),
            ("app-b".into(), Err("needs run".into())),
        ];
        let inputs = ConnectInputs {
            revealed: ca_file.map(|path| Revealed {
                generated: generated.into(),
                ca_file: path.into(),
            }),
            ..ConnectInputs::default()
        };
        let package = package(
            &json!({"name": "app", "description": "a", "connect": template}).to_string(),
            "",
        )?;
        let connection = package.connect("app", &Values::new(), inputs);
        connection
            .map(|found| (found.text, found.ca))
            .map_err(|error| error.to_string())
    };
    let template = "{% if revealed %}${{ generated(name, 'password') }} ${{ ca_file }}${{ write_ca(generated(name, 'tls')) }}{% endif %}";
    assert_eq!(connect(template, None), Ok((String::new(), None)));
    assert_eq!(
        connect(template, Some("/ca")),
        Ok(("a'b /ca".into(), Some(certificate.into())))
    );
    assert_fails(connect(template, Some("")), "add --ca-file PATH");
    assert_fails(connect("${{ generated(name, 'password') }}", None), "unknown function");
    assert_fails(connect("${{ generated('app-b', 'a') }}", Some("")), "needs run");
    assert_fails(connect("${{ write_ca('text') }}", Some("/ca")), "certificates in PEM");
}

#[test]
fn the_first_format_of_a_manifest_is_read_and_written() {
    assert_eq!(serde_json::to_string_pretty(&fixture()).unwrap() + "\n", FIXTURE);
    let changed = |old, new| Manifest::parse(FIXTURE_ID, FIXTURE.replace(old, new).as_bytes());
    assert_fails(changed("\"format\": 1", "\"format\": 2"), "needs a newer `proffer`");
    assert_fails(changed("data-0.tar", "../a"), "invalid file name");
    assert_fails(changed("9f3a", "0000"), "belongs to the backup");
    assert_fails(changed("files", "lost"), "damaged");
    assert_eq!(
        backup::run_id(Duration::from_millis(1_772_368_205_250), 0x9f3a),
        FIXTURE_ID
    );
    assert!(backup::is_id(FIXTURE_ID) && !backup::is_id("20260301"));
}

#[test]
fn a_record_with_overrides_and_actions_is_read() {
    let record = Record::parse(include_str!("../../fixtures/record-2.json")).unwrap();
    let package = record.package().unwrap();
    let values = package.values(&record.overrides).unwrap();
    let mut specs = package.render("db", &values, None).unwrap().specs;
    package.apply_overrides("db", &record.overrides, &mut specs).unwrap();
    assert!(specs[0].env["TZ"] == "UTC" && specs[0].ports[0].allow.is_some());
    let inputs = ActionInputs {
        action: "backup".to_owned(),
        ..ActionInputs::default()
    };
    assert_eq!(package.steps("db", &values, inputs).unwrap().len(), 1);
}

#[test]
fn an_upgrade_keeps_the_time_of_the_installation() {
    for (text, expected) in [
        (include_str!("../../fixtures/record-2.json"), None),
        (include_str!("../../fixtures/record-3.json"), Some(1_772_368_205_250)),
    ] {
        let record = Record::parse(text).unwrap();
        let next = Record::new(Some(&record), &record.package().unwrap(), Default::default(), &[]);
        assert_eq!(next.installed_ms, expected);
    }
}

/// Builds backups from words such as `1:backup` or `2:log:other`: an id, an action, and optionally a cluster.
fn backups(words: &str) -> Vec<Manifest> {
    let build = |word: &str| {
        let (parts, mut backup) = (Vec::from_iter(word.split(':')), fixture());
        (backup.id, backup.action) = (parts[0].to_owned(), parts[1].to_owned());
        backup.origin.cluster = parts[2..].concat();
        backup
    };
    words.split_whitespace().map(build).collect()
}

#[test]
fn a_restore_prefers_the_backups_of_its_own_installation() {
    use backup::Choice::{Backup, Installation, Latest};

    let mut all = backups("0:backup 1:log 2:backup 3:backup 4:log 5:backup:other 6:backup");
    for predecessor in &mut all[..2] {
        predecessor.origin.installed_ms = Some(1);
    }
    all[6].origin.installation = "staging".to_owned();
    let select = |all: &[Manifest], target: &backup::Origin, choice: backup::Choice<'_>| {
        backup::select(all, target, choice).map(|found| found.id.clone())
    };

    let mut target = all[3].origin.clone();
    for (choice, id) in [
        (Latest, "3"),
        (Backup("2"), "2"),
        (Installation("staging"), "6"),
        (Installation("1"), "0"),
        (Installation("5"), "5"),
    ] {
        assert_eq!(select(&all, &target, choice).unwrap(), id);
    }
    assert_fails(select(&all, &target, Backup("7")), "no complete backup `7`");
    assert_fails(select(&all, &target, Installation("x")), "of the installation `x`");
    assert_fails(select(&all[1..2], &target, Latest), "no complete backup");

    target.cluster = "new".to_owned();
    assert_eq!(select(&all[5..], &target, Latest).unwrap(), "5");
    assert_fails(select(&all, &target, Latest), "or --installation 5 for");

    target.installation = "copy".to_owned();
    assert_eq!(select(&all[..5], &target, Latest).unwrap(), "3");
    assert_fails(select(&all[5..], &target, Latest), "--installation 6 for `staging`");

    target.package = "other".to_owned();
    assert_fails(select(&all, &target, Backup("2")), "of the package app, not of other");
}

/// A week of logs that are archived every minute, of which a restore loads one day.
#[test]
fn steps_have_fuel_for_many_backups() {
    let template = "
{% set logs = backups | selectattr('action', 'eq', 'log') | selectattr('outputs.POSITION', 'startingwith', '7') %}
{% for log in (logs | list)[-1440:] %}
- {service: ${{ name }}, command: x, load: {backup: ${{ log.id }}, file: wal.tar}}
{% endfor %}";
    let action = json!({"description": "a", "backup": "read", "steps": template});
    let manifest = json!({"name": "app", "description": "a", "actions": {"restore": action}});
    let inputs = ActionInputs {
        action: "restore".to_owned(),
        backups: vec![backups(&format!("{FIXTURE_ID}:log")).remove(0); 10_080],
        ..ActionInputs::default()
    };
    let steps = package(&manifest.to_string(), "")
        .unwrap()
        .steps("app", &Values::new(), inputs);
    assert_eq!(steps.unwrap().len(), 1440);
}

#[test]
fn only_older_backups_of_the_same_installation_expire() {
    let earlier = backups("0:backup:other 1:log 2:backup 3:log 4:backup 5:log 9:backup");
    let expired = |new, keep| {
        let new = backups(new);
        let expired = backup::expired(&earlier, &new[0], keep);
        expired.iter().map(|backup| backup.id.as_str()).collect::<String>()
    };
    assert_eq!(
        [1, 2, 3, 4].map(|keep| expired("6:backup", keep)),
        ["12345", "123", "1", ""]
    );
}
