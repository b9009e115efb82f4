//! A short run of the `services-chaos` benchmark.

use anyhow::ensure;
use proffer_tests::chaos::{self, Campaign};
use proffer_tests::{Cluster, require_isolation};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn there_is_exactly_what_is_wanted_after_a_few_kills_during_updates() -> anyhow::Result<()> {
    small("services-chaos-small", 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn so_there_is_of_instances_with_sidecars() -> anyhow::Result<()> {
    small("services-chaos-sidecars", 1).await
}

async fn small(name: &str, sidecars: usize) -> anyhow::Result<()> {
    require_isolation!();
    let campaign = Campaign {
        seed: 7,
        kills: 5,
        instances: 4,
        agents: 2,
        sidecars,
    };
    let cluster = Cluster::builder(name).masters(3).agents(campaign.agents);
    let (cluster, outcome) = chaos::run(cluster.start().await?, 3, campaign).await?;
    ensure!(outcome.duplicates == 0 && outcome.wrong == 0, "{outcome:?}");
    cluster.stop().await
}
