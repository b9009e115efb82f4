//! Chaos benchmark for services: kills schedulers, masters and agents during updates. In the end, each desired instance
//! must run exactly once at the desired version.
//!
//! `cargo bench -p proffer-tests --bench services-chaos [-- --quick | --kills=N --seed=N --sidecars=N]`
//!
//! Two schedulers, three masters and three agents run as processes. Each step starts one of four kinds of update, and
//! kills and restarts one to four processes before it finishes. Periodically the run waits for convergence and checks
//! every container.

use proffer_tests::chaos::{self, Campaign};
use proffer_tests::{Cluster, bench};

const BENCH: &str = "services-chaos";
const MASTERS: usize = 3;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let usual = if bench::is_quick() { 10 } else { 200 };
    let campaign = Campaign {
        seed: bench::number("--seed=")?.unwrap_or(1) as u64,
        kills: bench::number("--kills=")?.unwrap_or(usual),
        instances: 6,
        agents: 3,
        sidecars: bench::number("--sidecars=")?.unwrap_or(0),
    };
    let cluster = Cluster::builder(BENCH)
        .masters(MASTERS)
        .agents(campaign.agents)
        .start()
        .await?;
    let (cluster, outcome) = chaos::run(cluster, MASTERS, campaign).await?;
    for (kind, count) in &outcome.killed {
        bench::print(BENCH, &format!("killed.{kind}.count"), *count as f64, "count", *count);
    }
    let (kills, looks) = (campaign.kills, outcome.looks);
    bench::print(BENCH, "duplicates.count", outcome.duplicates as f64, "count", looks);
    bench::print(
        BENCH,
        "missing_surplus_or_of_another_version.count",
        outcome.wrong as f64,
        "count",
        looks,
    );
    bench::print(BENCH, "updates.count", outcome.updates as f64, "count", kills);
    bench::print(BENCH, "settled.max.s", outcome.settled_max_seconds, "s", looks);
    anyhow::ensure!(
        outcome.duplicates == 0 && outcome.wrong == 0,
        "not exactly what was wanted"
    );
    cluster.stop().await
}
