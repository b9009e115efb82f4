//! Batch jobs while schedulers, masters and agents are killed.

use std::collections::BTreeSet;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation, until};
use serde_json::json;

use super::{job, lines, start, until_lines};

/// Starts a standby, and kills the active scheduler.
async fn replace_scheduler(teams: &mut Teams) -> anyhow::Result<()> {
    let token = teams.admin.succeed(&["access", "renew", "jobs"]).await?;
    let principal = Caller::new("standby", &teams.cluster.addresses(), Some(&token))?;
    teams.start_scheduler(&principal, &["jobs", "--user=nobody"]).await?;
    teams.schedulers.remove(0).kill();
    Ok(())
}

#[tokio::test]
async fn every_task_runs_once_or_as_its_job_allows_while_processes_are_killed() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-kills").masters(3).agents(2)).await?;
    // Tasks wait for the file of their stage, so that the jobs outlast the kills.
    let command = "echo $JOB_INDEX >> data/$JOB_NAME; until test -e data/go-$((JOB_INDEX / 20)); do sleep 0.1; done";
    let fields =
        |at_most_once| json!({ "command": command, "array": "0-79", "parallel": 4, "at_most_once": at_most_once });
    teams
        .a
        .succeed(&["job", "run", &job(&teams, "once", fields(true))?])
        .await?;
    let mut waiter = teams
        .a
        .command(&["job", "run", &job(&teams, "again", fields(false))?, "--wait"]);
    let waiter = waiter.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    until_lines(&teams, "again", 4).await?;
    for stage in 0..3 {
        teams.file(&format!("go-{stage}"), "")?;
        until_lines(&teams, "again", stage * 20 + 10).await?;
        match stage {
            0 => replace_scheduler(&mut teams).await?,
            1 => drop(teams.cluster.kill_leader().await?),
            _ => teams.cluster.restart_agent(0).await?,
        }
    }
    teams.file("go-3", "")?;
    let output = tokio::time::timeout(2 * DEADLINE, waiter.wait_with_output()).await??;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    teams.a.run(&["job", "wait", "once"]).await?;
    // No agent was lost, so only a launch that never arrived is repeated or unknown.
    let once = teams.a.json(&["job", "show", "once"]).await?["tasks"].clone();
    let succeeded = once["succeeded"].as_u64().context("a count")?;
    ensure!(once["unknown"] == 80 - succeeded && succeeded >= 68, "{once}");
    for (name, expected) in [("again", 80), ("once", succeeded as usize)] {
        let ran = lines(&teams, name);
        assert_eq!(
            (ran.len(), ran.iter().collect::<BTreeSet<_>>().len()),
            (expected, expected),
            "{name}"
        );
    }
    teams.stop().await
}

#[tokio::test]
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
    teams.stop().await
}

#[tokio::test]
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
