//! Task bounds, from `proffer quota` to the kernel and to the messages of the bundled schedulers.

use anyhow::{Context as _, ensure};
use proffer_proto::v1::quota::QuotaConfig;
use proffer_tests::{Caller, Cluster, Teams, require_isolation, until};
use serde_json::json;

const SMALL: [&str; 3] = ["run", "--cpus=0.1", "--mem=32"];

/// Runs the command that a message suggests between backticks.
async fn follow_remedy(admin: &Caller, message: &str) -> anyhow::Result<()> {
    let command = message
        .split_once("`proffer quota")
        .and_then(|(_, rest)| rest.split_once('`'));
    let command = command.with_context(|| format!("no remedy in {message}"))?.0;
    let command = format!("quota{}", command.replace("MIB", "16"));
    admin.succeed(&Vec::from_iter(command.split(' '))).await.map(drop)
}

async fn refused(caller: &Caller, args: &[&str], reason: &str) -> anyhow::Result<String> {
    let output = caller.run(args).await?;
    ensure!(
        output.code != 0 && output.text().contains(reason),
        "{args:?}: {}",
        output.text()
    );
    Ok(output.text())
}

/// Lowers a bound of the team `a` below its running service and streaming job.
async fn running_work_is_not_stopped_for_refused_tasks(teams: &Teams) -> anyhow::Result<()> {
    let (admin, a) = (&teams.admin, &teams.a);
    let fields = "cpus: 0.1\nmem: 32\ndisk: 30\n";
    let service = format!("id: shop\n{fields}command: sleep 1000\n");
    let file = teams.file("shop.yaml", &service)?;
    a.succeed(&["service", "run", &file]).await?;
    let stream = teams.file(
        "clicks.yaml",
        &format!("name: clicks\n{fields}program: [sleep, '1000']"),
    )?;
    a.succeed(&["stream", "run", &stream, "--detach"]).await?;

    let (set, reason) = (["quota", "set", "a", "--disk-max=20", "--dry-run"], "has disk_max 20");
    let warns = async |args: &[&str]| anyhow::Ok(admin.run(args).await?.stderr.contains("\"shop\" in a (1 running)"));
    until("the warning of a dry run", async || warns(&set).await).await?;
    ensure!(warns(&set[..4]).await?);

    let changed = teams.file("changed.yaml", &format!("{service}env: {{A: b}}"))?;
    let stream = teams.file(
        "clicks.yaml",
        &format!("name: clicks\n{fields}program: [sleep, '2000']"),
    )?;
    let job = teams.file("big.yaml", &format!("name: big\n{fields}command: 'true'"))?;
    for args in [
        &["service", "plan", &changed][..],
        &["service", "run", &changed],
        &["service", "restart", "shop"],
        &["service", "scale", "shop", "2"],
        &["job", "plan", &job],
        &["stream", "update", &stream],
        &["stream", "restart", "clicks"],
    ] {
        refused(a, args, reason).await?;
    }
    a.succeed(&["stream", "cancel", "clicks"]).await?;
    a.succeed(&["service", "run", &file]).await?;
    a.succeed(&["service", "scale", "shop", "0"]).await?;
    follow_remedy(admin, &refused(a, &["service", "run", &changed], reason).await?).await?;
    a.succeed(&["service", "run", &changed]).await?;
    admin.succeed(&["quota", "rm", "a"]).await.map(drop)
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn a_limit_bounds_each_task_and_refusals_name_their_remedy() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("teams_task_bounds")).await?;
    teams.start_services().await?;
    teams.start_jobs().await?;
    teams.start_streaming().await?;
    running_work_is_not_stopped_for_refused_tasks(&teams).await?;
    let (admin, b) = (&teams.admin, &teams.b);
    let set = admin.run(&["quota", "set", "b", "--limit=mem:512;disk:10"]).await?;
    ensure!(
        set.code == 0 && set.stderr.contains("--disk-default 10"),
        "{}",
        set.text()
    );
    let fill = "head -c 30M /dev/zero >big && sleep 60";
    let filled = b
        .run(&[&SMALL[..], &["--role=b/x", "--", "sh", "-c", fill]].concat())
        .await?;
    ensure!(filled.code != 0, "{}", filled.text());

    // Neither the released call nor a file without bounds removes them.
    let released = QuotaConfig {
        role: "b".to_owned(),
        ..QuotaConfig::default()
    };
    admin.operator().update_quota(vec![released], false).await?;
    let file = teams.file("quota.json", r#"[{"role": "b", "limits": {"cpus": 9}}]"#)?;
    admin.succeed(&["quota", "set", "--file", &file]).await?;
    let mut listed = b.json(&["quota", "ls"]).await?;
    ensure!(listed[0]["task_bounds"]["mem_limit_max"] == 512.0, "{listed}");
    listed[0]["task_bounds"] = json!({ "disk_default": 0, "disk_max": 20, "cpus_limit_max": 1, "mem_limit_max": 64 });
    let file = teams.file("quota.json", &listed.to_string())?;
    admin.succeed(&["quota", "set", "--file", &file]).await?;

    let fields = "cpus: 0.1\nmem: 32\ndisk: 10\nlimits: {mem: 65}\n";
    let reason = "the role b has mem_limit_max 64";
    let file = teams.file("web.yaml", &format!("id: web\n{fields}command: sleep 1000"))?;
    refused(b, &["service", "run", &file], reason).await?;
    for (name, more) in [("single", ""), ("gang", "gang: 2\n")] {
        let file = teams.file("job.yaml", &format!("name: {name}\n{fields}{more}command: 'true'"))?;
        refused(b, &["job", "run", &file], reason).await?;
    }

    for flag in ["--mem-limit=32", "--disk=21", "--mem-limit=65", "--cpus-limit=2"] {
        let run = [&SMALL[..], &[flag, "--", "true"]].concat();
        let refused = b.run(&run).await?;
        ensure!(refused.code != 0, "{flag} was accepted");
        follow_remedy(admin, &refused.stderr).await?;
        b.succeed(&run).await?;
    }

    let set = admin
        .run(&["quota", "set", "a", "--limit=mem:512", "--mem-limit-max=none"])
        .await?;
    follow_remedy(admin, &set.stderr).await?;
    admin.succeed(&["quota", "rm", "b"]).await?;
    let listed = admin.json(&["quota", "ls"]).await?;
    ensure!(
        listed[0]["task_bounds"]["mem_limit_max"] == 16.0 && listed[1].is_null(),
        "{listed}"
    );
    teams.stop().await
}
