//! Autoscaling of streaming jobs, and moving workers off a drained agent.

use std::path::Path;

use anyhow::{Context as _, ensure};
use proffer_streaming::scheduler::{JobPhase, JobStatus};
use proffer_tests::streams::{Streams, generator, totals};
use proffer_tests::{Cluster, require_isolation};
use serde_json::json;

use crate::administer;

const JOB: &str = "busy";
/// Far more rows per second than a worker can process with its CPU share.
const RATE: u64 = 10_000_000;

/// A job that spends almost all of its CPU time in one operator.
///
/// A worker at its CPU limit is paused for most of each period, and a pause outside the operators counts as idle time.
/// With a cheap query that happens often, and each low sample restarts the delay before the job takes another worker.
fn costly_query(out: &Path) -> String {
    let source = generator(None, RATE);
    let out = out.display();
    format!(
        "CREATE SOURCE bid (auction BIGINT, price BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '0.04' SECOND)
         WITH ({source});
         CREATE SINK digests WITH (connector = 'files', path = '{out}', format = 'csv') AS
         SELECT auction, window_start, MAX(SHA256(CAST(price AS STRING))) AS digest
         FROM TUMBLE(bid, ts, INTERVAL '0.1' SECOND) GROUP BY auction, window_start, window_end;"
    )
}

fn agents(job: &JobStatus) -> Vec<&str> {
    let workers = job.attempt.iter().flat_map(|attempt| &attempt.workers);
    workers.map(|worker| worker.agent_id.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn a_busy_job_takes_another_worker_and_leaves_an_agent_that_is_drained() -> anyhow::Result<()> {
    require_isolation!();
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let writable = format!("--writable={}", directory.path().display());
    let cluster = Cluster::builder("streaming-places").agents(2).agent_arg(writable);
    let mut streams = Streams::start(cluster.start().await?, 2, 1, &directory.path().join("store")).await?;
    let spec = json!({
        "name": JOB, "sql": costly_query(&directory.path().join("out")),
        "workers": 1, "workers_min": 1, "workers_max": 2, "cpus": 0.2, "mem": 256,
        // With so little CPU a debug build starts slowly, which would cause a restart.
        "silence_ms": 30_000,
    });
    let path = format!("/v1/jobs/{JOB}");
    streams
        .ask("PUT", &format!("{path}?new=true"), &spec.to_string())
        .await?;
    ensure!(streams.running_after(JOB, 0).await?.workers() == 1);

    let grown = |job: &JobStatus| job.phase == JobPhase::Running && job.workers() == 2;
    let job = streams.until(JOB, "a second worker", grown).await?;
    ensure!(job.restarts == 0, "it stops behind a savepoint for this: {job:#?}");

    let drained = *agents(&job).first().context("it has workers")?;
    let masters = streams.cluster.masters().to_string();
    administer(&masters, &["agents", "drain", drained, "--grace", "1"]).await?;
    let moved = |job: &JobStatus| job.phase == JobPhase::Running && !agents(job).contains(&drained);
    streams.until(JOB, "it to run elsewhere", moved).await?;

    streams.ask("DELETE", &path, "").await?;
    streams.end().stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn a_drain_of_any_worker_stops_the_job_with_a_savepoint() -> anyhow::Result<()> {
    require_isolation!();
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let writable = format!("--writable={}", directory.path().display());
    let cluster = Cluster::builder("streaming-drain").agents(3).agent_arg(writable);
    let mut streams = Streams::start(cluster.start().await?, 3, 1, &directory.path().join("store")).await?;
    let spec = json!({
        "name": JOB, "sql": totals(&generator(None, 100), &directory.path().join("out")),
        "workers": 2, "cpus": 0.2, "mem": 256, "silence_ms": 30_000, "epoch_ms": 3_600_000,
    });
    let path = format!("/v1/jobs/{JOB}");
    streams.ask("PUT", &path, &spec.to_string()).await?;

    let masters = streams.cluster.masters().to_string();
    let mut job = streams.running_after(JOB, 0).await?;
    for worker in [1, 0] {
        let attempt = job.attempt.context("it runs")?;
        administer(&masters, &["agents", "drain", &attempt.workers[worker].agent_id]).await?;
        let moved = streams.running_after(JOB, attempt.number).await?;
        // A savepoint skips the four epochs that may be in flight.
        ensure!(moved.restarts == 0 && moved.committed > job.committed + 4, "{moved:#?}");
        job = moved;
    }
    streams.ask("DELETE", &path, "").await?;
    streams.end().stop().await
}
