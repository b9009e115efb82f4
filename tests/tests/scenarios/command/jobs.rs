//! Command output for streaming jobs that make no progress.

use anyhow::ensure;
use proffer_streaming::worker::SNAPSHOT_WRITE;
use proffer_tests::streams::{Streams, generator, totals};
use proffer_tests::{Cluster, require_isolation, until};
use serde_json::json;

use crate::{proffer, succeed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_job_that_is_too_large_and_a_store_that_hangs_are_named() -> anyhow::Result<()> {
    require_isolation!();
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let writable = format!("--writable={}", directory.path().display());
    let mut cluster = Cluster::builder("stuck-jobs").agent_arg(writable).start().await?;
    let masters = cluster.masters().to_string();
    let streams = Streams::start(cluster, 1, 1, &directory.path().join("store")).await?;
    let sql = totals(&generator(None, 10), &directory.path().join("out"));
    let hang = json!({ "PROFFER_FAULTS": format!("{}=wait(12000)@2", SNAPSHOT_WRITE.0) });
    for spec in [
        json!({ "name": "large", "sql": sql, "cpus": 512 }),
        json!({ "name": "frozen", "sql": sql, "cpus": 0.5, "mem": 256, "silence_ms": 30_000, "env": hang }),
    ] {
        let path = format!("/v1/jobs/{}?new=true", spec["name"].as_str().unwrap_or_default());
        streams.ask("PUT", &path, &spec.to_string()).await?;
    }
    let prints = async |args: &[&str], text: &str| {
        let output = proffer(&masters, args).await?;
        anyhow::Ok(String::from_utf8_lossy(&output.stdout).contains(text))
    };

    let (show, hangs) = (["stream", "show", "frozen"], "has not finished after");
    until("the trouble", async || prints(&show, hangs).await).await?;
    until("its end", async || Ok(!prints(&show, hangs).await?)).await?;
    ensure!(streams.job("frozen").await?.restarts == 0);

    let lacks = "the only agent has less than 512 cpus free";
    until("the finding", async || prints(&["status"], lacks).await).await?;
    ensure!(prints(&["status"], "large is not running").await?);
    let (why, _) = succeed(&masters, &["why", "large"]).await?;
    ensure!(
        why.contains("large  waits for capacity") && why.contains(lacks),
        "{why}"
    );
    ensure!(proffer(&masters, &["why", "larger"]).await?.status.code() == Some(4));
    streams.end().stop().await
}
