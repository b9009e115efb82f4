//! Batch jobs after the loss of an agent or a scheduler.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation, until};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use super::{job, lines, start, until_lines};

/// Starts a standby, and kills the active scheduler.
pub(super) async fn replace_scheduler(teams: &mut Teams) -> anyhow::Result<()> {
    start_another_scheduler(teams).await?;
    teams.schedulers.remove(0).kill();
    Ok(())
}

async fn start_another_scheduler(teams: &mut Teams) -> anyhow::Result<()> {
    let token = teams.admin.succeed(&["access", "renew", "jobs"]).await?;
    let principal = Caller::new("standby", &teams.cluster.addresses(), Some(&token))?;
    teams.start_scheduler(&principal, &["jobs", "--user=nobody"]).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_wait_that_begins_without_a_scheduler_outlasts_its_restart() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-outage")).await?;
    let file = job(&teams, "quick", json!({ "command": "true" }))?;
    teams.a.succeed(&["job", "run", &file, "--wait"]).await?;
    teams.schedulers.remove(0).kill();
    let mut command = teams.a.command(&["job", "wait", "quick.1"]);
    let mut wait = command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut errors = BufReader::new(wait.stderr.take().context("a pipe")?).lines();
    let line = timeout(DEADLINE, errors.next_line()).await??.unwrap_or_default();
    ensure!(line.ends_with("; retrying"), "{line}");
    let shown = teams.a.run(&["job", "show", "quick"]).await?;
    ensure!(
        shown.stderr.contains("restart `proffer jobs` with its own credential"),
        "{shown:?}"
    );
    start_another_scheduler(&mut teams).await?;
    ensure!(timeout(DEADLINE, wait.wait()).await??.success());
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_lost_agent_uses_no_retry_and_makes_an_outcome_unknown() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-lost").master_arg("--agent-ping-interval=1s")).await?;
    let command = "echo $JOB_ATTEMPT >> data/$JOB_NAME; test $(wc -l < data/$JOB_NAME) = 2 || exec sleep 1000";
    for (name, at_most_once) in [("again", false), ("once", true)] {
        let file = job(
            &teams,
            name,
            json!({ "command": command, "at_most_once": at_most_once }),
        )?;
        teams.a.succeed(&["job", "run", &file]).await?;
        until_lines(&teams, name, 1).await?;
    }
    teams.cluster.agent(0).kill();
    let once = teams.a.run(&["job", "wait", "once"]).await?;
    ensure!(once.code == 1 && once.stderr.contains("unknown outcome"), "{once:?}");
    teams.cluster.restart_agent(0).await?;
    teams.a.succeed(&["job", "wait", "again"]).await?;
    let has_no_tasks = async || Ok(!teams.a.succeed(&["tasks"]).await?.contains("main"));
    until("the abandoned attempts to be killed", has_no_tasks).await?;
    assert_eq!(teams.a.run(&["job", "retry", "once"]).await?.code, 5);
    assert_eq!(
        (lines(&teams, "again"), lines(&teams, "once").len()),
        (vec!["1".to_owned(); 2], 1)
    );
    teams.a.succeed(&["job", "retry", "once", "--force", "--wait"]).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_failover_keeps_exit_codes_and_neither_repeats_nor_loses_a_scheduled_run() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-schedule")).await?;
    let command = "echo >> data/starts; until test -e data/go; do sleep 0.1; done; test $JOB_ATTEMPT = 2 || exit 75";
    let file = job(
        &teams,
        "flaky",
        json!({ "command": command, "retries": 1, "retry_on": [75] }),
    )?;
    teams.a.succeed(&["job", "run", &file]).await?;
    let schedule = json!({ "cron": "* * * * * *", "overlap": "queue" });
    let command = "date -d $JOB_SCHEDULED_TIME +%s >> data/times";
    let file = job(&teams, "ticker", json!({ "command": command, "schedule": schedule }))?;
    teams.a.succeed(&["job", "run", &file]).await?;
    until_lines(&teams, "starts", 1).await?;
    until_lines(&teams, "times", 2).await?;
    replace_scheduler(&mut teams).await?;
    teams.file("go", "")?;
    until_lines(&teams, "times", lines(&teams, "times").len() + 5).await?;
    teams.a.succeed(&["job", "wait", "flaky"]).await?;
    teams.a.succeed(&["job", "cancel", "ticker"]).await?;
    let times = lines(&teams, "times");
    let times: Vec<u64> = times.iter().map(|time| time.parse()).collect::<Result<_, _>>()?;
    ensure!(times.windows(2).all(|pair| pair[1] == pair[0] + 1), "{times:?}");
    ensure!(!teams.a.succeed(&["job", "ls"]).await?.contains("scheduled"));
    teams.stop().await
}
