//! An administrator's commands on a team's installed package, and the names of installations.

use std::fs;

use anyhow::ensure;
use proffer_tests::{Caller, Cluster, Teams};
use serde_json::{Value, json};

use super::frameworks::put_secret;

const OPTIONS: &str = "options: {mem: {type: integer, default: 32}, extra: {type: string, default: ''}}";
const SERVICE: &str = "id: ${{ name }}\ncommand: exit\ninstances: 0\nmem: ${{ mem }}\n";

/// Starts a cluster without agents: no service of these tests has instances.
async fn start(name: &str) -> anyhow::Result<Teams> {
    let mut teams = Teams::start(Cluster::builder(name).agents(0)).await?;
    teams.start_services().await?;
    Ok(teams)
}

/// Writes a package, and returns its directory.
fn package(teams: &Teams, name: &str, connect: &str, template: &str) -> anyhow::Result<String> {
    let directory = teams.data.join(name);
    fs::create_dir_all(&directory)?;
    let manifest = format!(
        "name: {name}\ndescription: \"\\e[2J\"\n{OPTIONS}\nconnect: {}",
        json!(connect)
    );
    fs::write(directory.join("package.yaml"), manifest)?;
    fs::write(directory.join("service.yaml"), template)?;
    Ok(directory.display().to_string())
}

/// Runs `proffer package ARGS`, which must be rejected with this text.
async fn is_rejected(caller: &Caller, args: &[&str], expected: &str) -> anyhow::Result<()> {
    let output = caller.run(&[&["package"], args].concat()).await?;
    let is_clean = !output.text().contains('\x1b');
    ensure!(
        output.code == 5 && output.stderr.contains(expected) && is_clean,
        "{args:?}: {output:?}"
    );
    Ok(())
}

async fn spec(teams: &Teams, id: &str) -> anyhow::Result<Value> {
    teams.admin.json(&["service", "inspect", id]).await
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn an_upgrade_by_the_administrator_gives_an_installation_no_new_privileges() -> anyhow::Result<()> {
    let teams = start("package-privileges").await?;
    let (admin, bert) = (&teams.admin, &teams.b);
    let later = "{% if mem == 41 %}\nuser: daemon\n\
                 {% elif mem == 42 %}\nenv: {A: '{{service.db.sql}}'}\n\
                 {% elif mem == 43 %}\nfiles: [{path: f, secret: b/key}]\n\
                 {% elif mem == 44 %}\nrole: a\n---\n{id: tool-more, command: exit, instances: 0, role: a}\n\
                 {% elif mem == 45 %}\n---\n{id: tool-of-a, command: exit, instances: 0}\n\
                 {% endif %}";
    let directory = package(&teams, "tool", "", &format!("{SERVICE}{later}"))?;
    bert.succeed(&["package", "install", &directory]).await?;
    let foreign = teams.file("foreign.yaml", "{id: tool-of-a, command: exit, instances: 0}")?;
    teams.a.succeed(&["service", "run", &foreign]).await?;

    for (set, expected) in [
        ("--set=mem=41", "the Unix user \"daemon\""),
        ("--set=mem=42", "the address of the service \"db\""),
        ("--set=mem=43", "the secret \"b/key\""),
        ("--set=mem=45", "`tool-of-a` exists and is not part of `tool`"),
    ] {
        is_rejected(admin, &["upgrade", "tool", set], expected).await?;
    }
    assert_eq!(spec(&teams, "tool").await?["mem"], 32.0);

    // A template cannot choose the role, and a new service gets the user of the installation.
    admin.succeed(&["package", "upgrade", "tool", "--set=mem=44"]).await?;
    for id in ["tool", "tool-more"] {
        let spec = spec(&teams, id).await?;
        assert_eq!((&spec["role"], &spec["user"]), (&json!("b"), &json!("www-data")));
    }

    // The caller's own option needs no flag, if the templates are the caller's too.
    let template =
        format!("{SERVICE}{{% if extra %}}\nfiles: [{{path: f, secret: b/${{{{ extra }}}}}}]\n{{% endif %}}");
    let own = package(&teams, "own", "", &template)?;
    bert.succeed(&["package", "install", &own]).await?;
    is_rejected(admin, &["upgrade", "own", "--set=extra=key"], "the secret").await?;
    is_rejected(bert, &["upgrade", "own", "--set=extra=key"], "secret put b/key").await?;
    assert_eq!(put_secret(&teams, bert, "b/key").await?, 0);
    admin
        .succeed(&["package", "upgrade", "own", "--set=extra=key", "--from", &own])
        .await?;

    // The team itself needs no flag.
    bert.succeed(&["package", "upgrade", "tool", "--set=mem=42"]).await?;
    let printed = admin
        .succeed(&["package", "upgrade", "tool", "--set=mem=41", "--print"])
        .await?;
    assert!(printed.contains("user: daemon"), "{printed}");
    let allowed = ["package", "upgrade", "tool", "--set=mem=41", "--allow-new-privileges"];
    admin.succeed(&allowed).await?;
    assert_eq!(spec(&teams, "tool").await?["user"], "daemon");

    // The team stores other templates in a service of its own, to borrow the user that the administrator has granted.
    let mut record: Value = serde_json::from_str(
        spec(&teams, "tool").await?["annotations"]["proffer/installation"]
            .as_str()
            .unwrap_or_default(),
    )?;
    record["revision"] = 99.into();
    record["files"]["service.yaml"] = SERVICE.replace("exit", "other").into();
    let labels = json!({"proffer/installation": "tool", "proffer/package": "tool"});
    let annotations = json!({"proffer/installation": record.to_string()});
    let sibling =
        json!({"id": "tool-x", "command": "exit", "instances": 0, "labels": labels, "annotations": annotations});
    let sibling = teams.file("sibling.json", &sibling.to_string())?;
    bert.succeed(&["service", "run", &sibling]).await?;
    is_rejected(admin, &["upgrade", "tool"], "the Unix user \"daemon\"").await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn an_action_stays_within_the_privileges_and_services_of_its_installation() -> anyhow::Result<()> {
    let teams = start("package-actions").await?;
    let (admin, bert) = (&teams.admin, &teams.b);
    let template = format!("{SERVICE}{{% if mem == 41 %}}\nfiles: [{{path: f, secret: b/key}}]\n{{% endif %}}");
    let directory = package(&teams, "tool", "", &template)?;
    let actions = "grow: {description: d, steps: '[{set: {mem: 41}}]'}, \
                   stray: {description: d, steps: '[{restart: tool-of-a}]'}, \
                   late: {description: d, steps: '[{set: {mem: 33}}, {restart: tool-of-a}]'}";
    let manifest = format!("name: tool\ndescription: d\n{OPTIONS}\nactions: {{{actions}}}");
    teams.file("tool/package.yaml", &manifest)?;
    bert.succeed(&["package", "install", &directory]).await?;
    let foreign = teams.file("foreign.yaml", "{id: tool-of-a, command: exit, instances: 0}")?;
    teams.a.succeed(&["service", "run", &foreign]).await?;

    for action in ["stray", "late"] {
        is_rejected(admin, &["run", "tool", action], "not a service of `tool`").await?;
    }
    is_rejected(admin, &["run", "tool", "grow"], "the secret \"b/key\"").await?;
    is_rejected(admin, &["upgrade", "tool", "--set=secrets.KEY=b/key"], "the secret").await?;
    assert_eq!(spec(&teams, "tool").await?["mem"], 33.0);
    is_rejected(bert, &["run", "tool", "grow"], "secret put b/key").await?;
    assert_eq!(put_secret(&teams, bert, "b/key").await?, 0);
    admin
        .succeed(&["package", "run", "tool", "grow", "--allow-new-privileges"])
        .await?;
    assert_eq!(spec(&teams, "tool").await?["mem"], 41.0);
    teams.stop().await
}

#[tokio::test]
async fn the_name_of_an_installation_belongs_to_its_role() -> anyhow::Result<()> {
    let teams = start("package-names").await?;
    let (admin, anna) = (&teams.admin, &teams.a);
    let template = format!("{SERVICE}---\n{{id: store-moved, command: exit, instances: 0}}");
    let directory = package(&teams, "store", "use \x1b[2Jthis", &template)?;
    anna.succeed(&["package", "install", &directory]).await?;
    let other = package(&teams, "other", "", &SERVICE.replacen("}}", "}}-b", 1))?;
    is_rejected(
        &teams.b,
        &["install", &other, "--name=store"],
        "an installation in another role",
    )
    .await?;
    teams.b.succeed(&["package", "install", &other, "--name=shop"]).await?;

    // After a move, as with older schedulers, services of two roles have the label.
    admin.succeed(&["service", "update", "store-moved", "--role=b"]).await?;
    for command in ["show", "upgrade", "remove"] {
        is_rejected(admin, &[command, "store"], "the roles a, b each have an installation").await?;
    }
    let shown = admin.succeed(&["package", "show", "store", "--role=a"]).await?;
    assert!(
        shown.contains("role a") && !shown.contains("service store-moved"),
        "{shown}"
    );
    let listed = admin.succeed(&["package", "ls"]).await?;
    assert_eq!(listed.lines().filter(|line| line.starts_with("store ")).count(), 2);
    let shop = admin.succeed(&["package", "show", "shop"]).await?;
    assert!(![shown, listed, shop].concat().contains('\x1b'));

    let owner = admin
        .add("olga", &["--role=a", "--user=daemon", "--grant=list=all"])
        .await?;
    owner.succeed(&["package", "remove", "store"]).await?;
    assert_eq!(spec(&teams, "store-moved").await?["role"], "b");
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn stored_templates_cannot_exhaust_the_administrators_command() -> anyhow::Result<()> {
    let teams = start("package-limits").await?;
    let doubling = "{% set n = namespace(a=1) %}{% for _ in range(60) %}{% set n.a = [n.a, n.a] %}{% endfor %}";
    for (name, connect, expected) in [
        (
            "loop",
            "{% for a in range(99999) %}{% for b in range(99999) %}x{% endfor %}{% endfor %}",
            "fuel",
        ),
        ("doubling", &format!("{doubling}${{{{ n.a ~ '' }}}}"), "need more than"),
        (
            "cycle",
            "{% set n = namespace() %}{% set n.a = n %}${{ n }}",
            "need more than",
        ),
        (
            "macro",
            "{% macro m() %}${{ m() }}{% endmacro %}${{ m() }}",
            "recursion limit",
        ),
        ("message", "${{ fail('\x1b[2Jstop') }}", "stop"),
    ] {
        let directory = package(&teams, name, connect, SERVICE)?;
        teams.b.succeed(&["package", "install", &directory]).await?;
        is_rejected(&teams.admin, &["show", name], expected).await?;
    }
    teams.admin.succeed(&["package", "ls"]).await?;
    teams.admin.succeed(&["package", "remove", "cycle"]).await?;
    teams.stop().await
}
