//! The placement of batch jobs: reservations, backfill, gangs, quotas and faulty agents.

use anyhow::ensure;
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation, until};
use serde_json::{Value, json};

use super::{job, lines, start, until_lines};

async fn submit(teams: &Teams, caller: &Caller, name: &str, fields: Value) -> anyhow::Result<()> {
    caller
        .succeed(&["job", "run", &job(teams, name, fields)?])
        .await
        .map(drop)
}

/// Starts two agents of two CPUs, with the host names `machine0` and `machine1`.
async fn start_two_hosts(name: &str) -> anyhow::Result<Teams> {
    let mut teams = start(Cluster::builder(name).agents(2).cpus(2.0)).await?;
    for index in 0..2 {
        let agent = teams.cluster.agent(index);
        agent.kill();
        agent.spec_mut().args.push(format!("--hostname=machine{index}"));
        agent.restart()?;
        agent.address(DEADLINE).await?;
    }
    until("both hosts", async || {
        let agents = teams.admin.succeed(&["agents"]).await?;
        let is_ready = |line: &&str| line.contains("machine") && line.contains(" active ");
        Ok(agents.lines().filter(is_ready).count() == 2)
    })
    .await?;
    Ok(teams)
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn the_oldest_job_has_a_reservation_that_only_short_jobs_backfill() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-backfill").cpus(2.0)).await?;
    let (anna, command) = (&teams.a, "echo $JOB_NAME >> data/order");
    let blocker = format!("{command}; until test -e data/go; do sleep 0.1; done");
    submit(
        &teams,
        anna,
        "blocker",
        json!({ "command": blocker, "cpus": 1, "time_limit": "1h" }),
    )
    .await?;
    until_lines(&teams, "order", 1).await?;
    submit(
        &teams,
        anna,
        "wide",
        json!({ "command": command, "cpus": 1, "gang": 2 }),
    )
    .await?;
    submit(
        &teams,
        anna,
        "long",
        json!({ "command": command, "cpus": 1, "time_limit": "2h" }),
    )
    .await?;
    submit(
        &teams,
        anna,
        "short",
        json!({ "command": command, "cpus": 1, "time_limit": "10min" }),
    )
    .await?;
    until_lines(&teams, "order", 2).await?;
    until("the reservation as a reason", async || {
        Ok(anna.succeed(&["job", "show", "long"]).await?.contains("are held for"))
    })
    .await?;
    teams.file("go", "")?;
    until_lines(&teams, "order", 5).await?;
    assert_eq!(lines(&teams, "order"), ["blocker", "short", "wide", "wide", "long"]);
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn gangs_of_two_roles_take_turns_within_their_limits() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start_two_hosts("jobs-gangs").await?;
    teams.admin.succeed(&["quota", "set", "a", "--limit=cpus:3"]).await?;
    let plan = ["job", "plan", "--gang=2", "--cpus=2", "--", "true"];
    let plan = teams.a.succeed(&plan).await?;
    ensure!(plan.contains("more than the whole limit"), "{plan}");

    let command = "echo $HOST $JOB_LOCAL_RANK/$JOB_LOCAL_SIZE $JOB_CPUS >> data/spread; \
        until test -e data/go; do sleep 0.1; done";
    let file = job(&teams, "spread", json!({ "command": command, "gang": 2, "cpus": 1 }))?;
    teams.b.succeed(&["job", "run", &file, "--one-per-host"]).await?;
    until_lines(&teams, "spread", 2).await?;
    let mut members = lines(&teams, "spread");
    members.sort();
    assert_eq!(members, ["machine0 0/1 1", "machine1 0/1 1"]);
    for (caller, name) in [(&teams.a, "first"), (&teams.b, "second")] {
        let command = "true";
        submit(
            &teams,
            caller,
            name,
            json!({ "command": command, "gang": 2, "cpus": 1.5 }),
        )
        .await?;
    }
    teams.file("go", "")?;
    teams.a.succeed(&["job", "wait", "first"]).await?;
    teams.b.succeed(&["job", "wait", "second"]).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn tasks_are_retried_away_from_a_faulty_agent() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start_two_hosts("jobs-faulty").await?;
    let command = "test $HOST = machine1 && sleep 0.3";
    let fields = json!({ "command": command, "array": "1-10", "cpus": 1, "retries": 2, "retry_delay": "10ms" });
    let file = job(&teams, "sweep", fields)?;
    teams.a.succeed(&["job", "run", &file, "--wait"]).await?;
    let shown = teams.a.succeed(&["job", "show", "sweep"]).await?;
    ensure!(shown.contains("by agent:\n    machine0: "), "{shown}");

    // A job that fails everywhere tries each agent, and is not delayed.
    let fields = json!({ "command": "exit 3", "retries": 7, "retry_delay": 0 });
    let file = job(&teams, "broken", fields)?;
    let broken = teams.a.run(&["job", "run", &file, "--wait"]).await?;
    let names_both = broken.stderr.contains("machine0: ") && broken.stderr.contains("machine1: ");
    ensure!(broken.code == 1 && names_both, "{broken:?}");
    teams.stop().await
}
