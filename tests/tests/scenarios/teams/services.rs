//! Services of several teams on one scheduler.

use anyhow::Context as _;
use proffer_sdk::state::State;
use proffer_tests::{Caller, Cluster, Teams, require_isolation, until};
use serde_json::Value;

/// Prints its Unix user and a variable, then waits.
const COMMAND: &str = "command: 'echo $(id -un) $WORD; exec sleep 1000', update: {min_ready_seconds: 0}";

async fn deploy(
    teams: &Teams,
    caller: &Caller,
    id: &str,
    fields: &str,
    flags: &[&str],
) -> anyhow::Result<(i32, String)> {
    let file = teams.file(&format!("{id}.yaml"), &format!("{{id: {id}, {COMMAND}, {fields}}}"))?;
    let ran = caller.run(&[&["service", "run", &file], flags].concat()).await?;
    Ok((ran.code, ran.text()))
}

/// Waits until a command prints a text.
async fn prints(caller: &Caller, args: &[&str], text: &str) -> anyhow::Result<()> {
    let mut last = String::new();
    let found = until(text, async || {
        last = caller.run(args).await?.stdout;
        Ok(last.contains(text))
    });
    found.await.with_context(|| format!("{args:?} prints {last}"))
}

async fn task_of(caller: &Caller, id: &str) -> anyhow::Result<Value> {
    Ok(caller.json(&["service", "show", id]).await?[0]["task"].clone())
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn one_scheduler_serves_teams_by_their_roles_users_quotas_and_secrets() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("teams_services").agents(1)).await?;
    let (anna, bert, admin) = (teams.a.clone(), teams.b.clone(), teams.admin.clone());
    let grants = ["--role=base", "--role=a", "--role=b", "--user=nobody,daemon,www-data"];
    let principal = admin.add("services", &grants).await?;
    let scheduler = ["services", "--role=base"];
    teams.start_scheduler(&principal, &scheduler).await?;
    admin.retry(&["service", "ls"]).await?;

    let secrets = State::of(admin.masters(), proffer_sdk::proto::secrets::NAMESPACE);
    secrets.put("a/word", b"of-team-a".to_vec()).await?;

    // A role at its quota blocks no other role.
    admin.succeed(&["quota", "set", "a", "--limit", "cpus:0.15"]).await?;
    assert_eq!(
        deploy(
            &teams,
            &anna,
            "shop",
            "instances: 2, env: {WORD: '{{secret.a/word}}'}",
            &[]
        )
        .await?
        .0,
        0
    );
    prints(&anna, &["service", "show", "shop"], "the quota of role a").await?;
    let (code, text) = deploy(&teams, &bert, "blog", "instances: 1", &["--wait=120"]).await?;
    assert_eq!(code, 0, "{text}");
    prints(&anna, &["service", "logs", "shop"], "daemon of-team-a").await?;
    prints(&bert, &["service", "logs", "blog"], "www-data").await?;
    let listed = bert.json(&["service", "ls"]).await?;
    assert_eq!(
        (listed.as_array().map(Vec::len), &listed[0]["role"]),
        (Some(1), &"b".into())
    );
    assert_eq!(bert.run(&["service", "stop", "shop"]).await?.code, 4);

    // The masters check a secret against the service's role, not against all roles of the scheduler.
    deploy(&teams, &bert, "nosy", "env: {WORD: '{{secret.a/word}}'}", &[]).await?;
    prints(&bert, &["service", "show", "nosy"], "TASK_ERROR").await?;
    bert.succeed(&["service", "stop", "nosy"]).await?;

    for (caller, fields, flag, advice) in [
        (
            &anna,
            "user: www-data",
            "--role=a",
            "proffer access grant anna --user www-data",
        ),
        (&anna, "instances: 1", "--role=b", "proffer access grant anna run b"),
        (
            &admin,
            "instances: 1",
            "--role=c",
            "proffer access grant services run c",
        ),
        (
            &admin,
            "user: root",
            "--role=a",
            "proffer access grant services --user root",
        ),
    ] {
        let (code, text) = deploy(&teams, caller, "refused", fields, &[flag]).await?;
        assert!(code == 5 && text.contains(advice), "{code}: {text}");
    }

    // Revoking a role neither ends the subscription nor restarts a task.
    let blog = task_of(&bert, "blog").await?;
    admin.succeed(&["access", "revoke", "services", "run", "a"]).await?;
    admin.succeed(&["quota", "rm", "a"]).await?;
    for (id, restarts) in [("before", false), ("after", true)] {
        if restarts {
            teams.schedulers.clear();
            teams.start_scheduler(&principal, &scheduler).await?;
        }
        prints(
            &admin,
            &["service", "show", "shop"],
            "proffer access grant services run a",
        )
        .await?;
        let (code, text) = deploy(&teams, &bert, id, "instances: 1", &["--wait=120"]).await?;
        assert_eq!(code, 0, "{text}");
    }
    assert_eq!(task_of(&bert, "blog").await?, blog);
    admin.succeed(&["access", "grant", "services", "run", "a"]).await?;
    let is_complete = async || {
        Ok(anna.json(&["service", "ls"]).await?[0]["ready"]
            .to_string()
            .contains('2'))
    };
    until("both instances of the role that is granted again", is_complete).await?;
    teams.stop().await
}
