//! Chaos benchmark for streaming jobs: kills workers, agents, schedulers and masters, pauses and disconnects workers,
//! fills and slows the snapshot disk, and rescales jobs. The output must equal a batch computation over the whole
//! input.
//!
//! `cargo bench -p proffer-tests --bench streaming-chaos [-- --quick | --kills=N --seed=N] [--updating | --database]`
//!
//! Three masters, three agents and two schedulers run as processes. Jobs of one to four workers run one after another,
//! each with up to 20 faults. They compute windows or, with `--updating`, unwindowed totals joined with a changing
//! table. With `--database`, they also match a pattern, and read and write PostgreSQL.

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
            false if bench::has_flag("--database") => Query::Database,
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
