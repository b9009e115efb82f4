//! A short run of the `streaming-chaos` benchmark.

use anyhow::ensure;
use proffer_tests::streams::chaos::{self, Campaign, Query};
use proffer_tests::{Cluster, require_isolation};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn the_output_is_that_of_the_input_after_a_few_kills() -> anyhow::Result<()> {
    require_isolation!();
    strike("streaming-chaos-small", Query::Windows).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run streaming"]
async fn what_is_left_of_all_changes_is_the_result_after_a_few_kills() -> anyhow::Result<()> {
    require_isolation!();
    strike("streaming-chaos-updating", Query::Updating).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run databases"]
async fn postgres_has_the_totals_and_the_matches_after_a_few_kills() -> anyhow::Result<()> {
    require_isolation!();
    if !std::path::Path::new("/usr/lib/postgresql").exists() {
        proffer_skip::skip!("no PostgreSQL in /usr/lib/postgresql");
        return Ok(());
    }
    strike("streaming-chaos-database", Query::Database).await
}

async fn strike(name: &str, query: Query) -> anyhow::Result<()> {
    let campaign = Campaign {
        seed: 7,
        blows: 6,
        faults_per_job: 3,
        masters: 3,
        agents: 2,
        query,
    };
    let (cluster, outcome) = chaos::run(Cluster::builder(name), campaign).await?;
    ensure!(outcome.lost == 0 && outcome.doubled == 0, "{outcome:?}");
    cluster.stop().await
}
