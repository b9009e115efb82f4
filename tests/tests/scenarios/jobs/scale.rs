//! The cost of a million waiting tasks, and of short ones.

use std::time::Instant;

use anyhow::{Context as _, ensure};
use proffer_tests::{Cluster, bench, require_isolation};
use serde_json::json;

use super::{job, start, until_lines};

#[tokio::test]
async fn a_million_waiting_tasks_take_little_memory_and_state() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-million").cpus(2.0)).await?;
    let fields = json!({ "command": "echo >> data/starts; exec sleep 1000", "cpus": 2, "array": "0-999999" });
    let file = job(&teams, "million", fields)?;
    let started = Instant::now();
    teams.a.succeed(&["job", "run", &file]).await?;
    let submission = started.elapsed().as_secs_f64();
    until_lines(&teams, "starts", 1).await?;
    assert_eq!(
        teams.a.json(&["job", "show", "million"]).await?["tasks"]["waiting"],
        999_999
    );

    let memory_mib = bench::peak_resident_mib(teams.schedulers[0].pid().context("the scheduler runs")?)?;
    let (_, metrics) = teams.admin.http("GET", &teams.master, "/metrics", "").await?;
    let state = metrics
        .lines()
        .find_map(|line| line.strip_prefix("proffer_master_state_bytes "));
    let state_bytes: f64 = state.context("the size of the state")?.parse()?;
    bench::print("jobs-million", "submission.s", submission, "s", 1);
    bench::print("jobs-million", "scheduler.peak.mib", memory_mib, "MiB", 1);
    bench::print("jobs-million", "state.bytes", state_bytes, "bytes", 1);
    ensure!(memory_mib * 1_048_576.0 < 200e6, "{memory_mib} MiB");
    ensure!(0.0 < state_bytes && state_bytes < 16e6, "{state_bytes} bytes");
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn the_tasks_of_an_array_share_the_syncs_of_the_master() -> anyhow::Result<()> {
    const TASKS: u64 = 400;
    require_isolation!();
    let teams = start(Cluster::builder("jobs-syncs").cpus(32.0).mem(2048)).await?;
    let syncs = async || {
        let (_, health) = teams.admin.http("GET", &teams.master, "/health", "").await?;
        let health: serde_json::Value = serde_json::from_str(&health)?;
        health["log"]["syncs"].as_u64().context("the number of syncs")
    };
    let fields = json!({ "command": "true", "cpus": 0.5, "mem": 32, "array": format!("1-{TASKS}") });
    let file = job(&teams, "short", fields)?;

    let before = syncs().await?;
    teams.a.succeed(&["job", "run", &file, "--wait"]).await?;
    let count = syncs().await? - before;
    bench::print("jobs-syncs", "master.syncs", count as f64, "syncs", 1);
    // A task that shares nothing takes one sync for its launch, and one for its result.
    ensure!(count < TASKS, "{count} syncs");
    teams.stop().await
}
