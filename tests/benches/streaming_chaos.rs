//! Streaming jobs while workers, agents, schedulers and masters are killed, workers are stopped and cut off, the disk of the
//! snapshots is full or slow, and jobs are rescaled: whether the output is that of a computation over the whole input.
//!
//! `cargo bench -p proffer-tests --bench streaming-chaos [-- --quick | --kills=N --seed=N] [--updating]`
//!
//! Three masters, three agents and two schedulers are processes. Jobs of one to four workers follow each other, each with up to
//! twenty of these blows. They compute windows, or with `--updating` totals without windows that are joined with a changing table.

use proffer_tests::streams::chaos::{self, Campaign, Query};
use proffer_tests::{Cluster, bench};

const BENCH: &str = "streaming-chaos";

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let usual = if bench::is_quick() { 10 } else { 1_000 };
    let campaign = Campaign {
        seed: bench::number("--seed=")?.unwrap_or(1) as u64,
        blows: bench::number("--kills=")?.unwrap_or(usual),
        faults_per_job: 20,
        masters: 3,
        agents: 3,
        query: match bench::has_flag("--updating") {
            true => Query::Updating,
            false => Query::Windows,
        },
    };
    let (cluster, mut outcome) = chaos::run(Cluster::builder(BENCH), campaign).await?;
    for (blow, count) in &outcome.blows {
        let figure = format!("{}.count", blow.replace(' ', "_"));
        bench::print(BENCH, &figure, *count as f64, "count", *count);
    }
    let jobs = outcome.jobs;
    bench::print(BENCH, "attempts.count", outcome.attempts as f64, "count", jobs);
    bench::print(BENCH, "bids.count", outcome.bids as f64, "count", jobs);
    bench::print(BENCH, "lost_rows.count", outcome.lost as f64, "count", jobs);
    bench::print(BENCH, "doubled_rows.count", outcome.doubled as f64, "count", jobs);
    if !outcome.gaps_ms.is_empty() {
        bench::print_percentiles(BENCH, "interrupted", "ms", &mut outcome.gaps_ms);
    }
    anyhow::ensure!(
        outcome.lost == 0 && outcome.doubled == 0,
        "the output is not that of the input"
    );
    cluster.stop().await
}
