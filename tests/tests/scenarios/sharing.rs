//! Fair sharing on real processes. `tests/sharing` measures its quality in virtual time.

#[path = "../../benches/sharing/cluster.rs"]
mod benchmark;

use std::time::Duration;

use anyhow::ensure;
use proffer_proto::demand::RequestOptions;
use proffer_sdk::offer_constraints::demand;
use proffer_skip::wait::Wait;
use proffer_test_sharing::generator;
use proffer_test_sharing::replay::Replay;
use proffer_tests::{Cluster, require_isolation};

use crate::succeed;

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn the_benchmark_replays_a_log_with_gangs_of_two_roles() -> anyhow::Result<()> {
    require_isolation!();
    let replay = Replay {
        agents: 2,
        cpus: 2,
        roles: 2,
        compression: 100_000,
    };
    let mut jobs = replay.jobs(&generator::generate(1, 6, replay.capacity()));
    ensure!(jobs.iter().any(|job| job.members == 2 && job.role == "r1"), "{jobs:?}");
    jobs.iter_mut().for_each(|job| job.limit_ms = Some(60_000));
    let (_, metrics) = benchmark::replay(replay, &jobs).await?;
    ensure!(metrics.utilisation > 0.0, "{metrics:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run slow"]
async fn status_reports_an_idle_cluster_with_demand_that_fits() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("sharing-idle").start().await?;
    let administrator = cluster.administrator()?;
    let framework = cluster.framework("sitter").await?;
    let (mut request, mut options) = (demand("cpus:0.5;mem:32", 1)?, RequestOptions::default());
    options.id = Some("fits".to_owned());
    options.write(&mut request);
    framework.calls().request(vec![request]).await?;

    let wait = Wait::up_to(Duration::from_secs(180)).every_ms(1000);
    let status = wait.until("the finding cluster-idle", async || {
        let output = administrator.run(&["status"]).await?;
        Ok(if output.code == 7 {
            Ok(output.stdout)
        } else {
            Err(output.text())
        })
    });
    let status = status.await?;
    ensure!(
        status.contains("The cluster is idle, although sitter has waiting tasks"),
        "{status}"
    );
    ensure!(status.contains("proffer why '*'"), "{status}");
    let (table, _) = succeed(&cluster.addresses(), &["why", "*"]).await?;
    ensure!(table.contains("sitter"), "{table}");
    // The master caches its metrics for a second, and `status` may have read them just before the finding.
    proffer_tests::until("the metric of the finding", async || {
        let (_, metrics) = administrator.http("GET", &cluster.addresses(), "/metrics", "").await?;
        Ok(metrics.contains("proffer_master_allocation_stalls{finding=\"cluster-idle\"} 1"))
    })
    .await?;

    framework.calls().request(Vec::new()).await?;
    proffer_tests::until("a healthy cluster", async || {
        Ok(administrator.run(&["status"]).await?.code == 0)
    })
    .await?;
    cluster.stop().await
}
