//! The names and ports that stay with a role, and the commands that refusals print.

use anyhow::{Context as _, ensure};
use proffer_tests::{Caller, Cluster, Teams, require_isolation, until};

const SLEEP: &str = "command: exec sleep 1000, update: {min_ready_seconds: 0}";

/// Submits a service, and returns the exit code and the output.
async fn deploy(teams: &Teams, caller: &Caller, id: &str, fields: &str) -> anyhow::Result<(i32, String)> {
    let file = teams.file(&format!("{id}.yaml"), &format!("{{id: {id}, {SLEEP}, {fields}}}"))?;
    let ran = caller.run(&["service", "run", &file]).await?;
    Ok((ran.code, ran.text()))
}

/// Runs the first command that a message suggests.
async fn follow(caller: &Caller, message: &str) -> anyhow::Result<String> {
    let (_, rest) = message
        .split_once("`proffer ")
        .with_context(|| format!("no remedy in {message}"))?;
    let command = rest.split(['`', '|']).next().unwrap_or_default();
    caller.succeed(&command.split_whitespace().collect::<Vec<_>>()).await
}

/// Waits until a command prints a text, and returns its output.
async fn prints(caller: &Caller, args: &[&str], text: &str) -> anyhow::Result<String> {
    let mut last = String::new();
    let found = until(text, async || {
        last = caller.run(args).await?.stdout;
        Ok(last.contains(text))
    });
    found.await.with_context(|| format!("{args:?} prints {last}"))?;
    Ok(last)
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn names_and_ports_stay_with_their_role_until_they_are_released() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("teams_claims").agents(1)).await?;
    let (anna, bert, admin) = (teams.a.clone(), teams.b.clone(), teams.admin.clone());
    teams.start_services().await?;

    let site = "ports: [{name: http}], labels: {proxy.http.host: shop.example.org}";
    ensure!(deploy(&teams, &anna, "shop", site).await?.0 == 0);
    prints(&anna, &["service", "show", "shop"], "update done").await?;
    let shown = anna.json(&["service", "show", "shop"]).await?;
    let port = shown[0]["ports"].as_str().and_then(|ports| ports.strip_prefix("http:"));
    let port = port.with_context(|| format!("no port in {shown}"))?;
    let fixed = format!("ports: [{{name: http, port: {port}}}]");
    anna.succeed(&["service", "stop", "shop"]).await?;
    let (code, refusal) = deploy(&teams, &bert, "other", &format!("{site}, instances: 0")).await?;
    ensure!(code == 5 && follow(&bert, &refusal).await.is_err(), "{refusal}");
    follow(&anna, &refusal).await?;
    ensure!(
        deploy(&teams, &bert, "other", &format!("{site}, instances: 0"))
            .await?
            .0
            == 0
    );

    let grant = ["host", "example.org", "--role=a"];
    let command = [&["service", "claims", "grant"], &grant[..]].concat();
    let refusal = anna.run(&command).await?.text();
    ensure!(!refusal.contains("access grant"), "{refusal}");
    let refused = admin.run(&command).await?;
    ensure!(
        refused.code == 5 && refused.stderr.contains("`other` (role b)"),
        "{refused:?}"
    );
    let forced = admin.run(&[&command[..], &["--force"]].concat()).await?;
    ensure!(
        forced.code == 0 && forced.stderr.contains("other (role b) has lost"),
        "{forced:?}"
    );
    follow(&admin, &refusal).await?;
    for command in [&["status"][..], &["service", "show", "other"]] {
        prints(&bert, command, "it is granted to another role").await?;
    }
    prints(&bert, &["service", "claims", "ls"], "ignored").await?;
    let refusal = anna
        .run(&[&["service", "claims", "revoke"], &grant[..]].concat())
        .await?;
    follow(&admin, &refusal.text()).await?;

    // A per-agent service keeps its port on every agent, and any other service where it has run.
    ensure!(
        deploy(&teams, &anna, "proxy", &format!("{fixed}, instances: per-agent"))
            .await?
            .0
            == 0
    );
    prints(&anna, &["service", "claims", "ls"], "used").await?;
    let (code, refusal) = deploy(&teams, &bert, "rival", &fixed).await?;
    ensure!(code == 5 && refusal.contains("on every agent"), "{refusal}");
    anna.succeed(&["service", "update", "proxy", "--set=instances=1", "--wait=120"])
        .await?;
    anna.succeed(&["service", "stop", "proxy"]).await?;
    ensure!(deploy(&teams, &bert, "rival", &fixed).await?.0 == 0);
    let reason = prints(&bert, &["service", "show", "rival"], "for another role").await?;
    follow(&admin, &reason).await?;
    prints(&bert, &["service", "show", "rival"], "update done").await?;

    deploy(&teams, &anna, "client", "env: {PEER: '{{service.rival.http}}'}").await?;
    let reason = prints(&anna, &["service", "show", "client"], "service link").await?;
    follow(&admin, &reason).await?;
    prints(&anna, &["service", "show", "client"], "update done").await?;

    admin
        .succeed(&["service", "update", "other", "--set=user=nobody"])
        .await?;
    let refusal = admin.run(&["service", "rollback", "other", "1"]).await?.text();
    let file = teams.file("old.yaml", &follow(&admin, &refusal).await?)?;
    admin.succeed(&["service", "run", &file]).await?;
    // The ports that the administrator reserves for a role serve its per-agent service.
    bert.succeed(&["service", "stop", "rival"]).await?;
    let (agents, ports) = (admin.json(&["agents"]).await?, format!("ports:[{port}-{port}]"));
    let agent = agents[0]["id"]
        .as_str()
        .with_context(|| format!("no agent in {agents}"))?;
    admin.retry(&["reserve", agent, &ports, "--role=a"]).await?;
    ensure!(
        deploy(&teams, &anna, "edge", &format!("{fixed}, instances: per-agent"))
            .await?
            .0
            == 0
    );
    prints(&anna, &["service", "show", "edge"], "update done").await?;
    teams.stop().await
}
