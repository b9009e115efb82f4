//! What a streaming job costs, beside Flink and DuckDB in the same run.
//!
//! `cargo bench -p proffer-tests --bench streaming [-- --quick | --only=JOB | --rounds=N | --rows=N]`
//!
//! Each job runs in a process of its own with two workers and a snapshot every second, then in Flink with two slots and the
//! same, in turn, so often. The figure is the processor time for a million rows; Flink's rounds are in one JVM, so that all but
//! the first are warm, and its best one is compared with our median. Flink is found by `FLINK_LIB`; without it our side runs alone.
//!
//! `parquet-window`, `parquet-join` and `parquet-distinct` read Parquet files of `--rows` rows, which DuckDB reads in the same run with
//! two threads. DuckDB is found by `PROFFER_PYTHON`.
//!
//! `snapshots`, `growth`, `updating` and `keys` are about our side alone: what snapshots cost, how much more two workers do than one, what
//! a GROUP BY without a window costs beside one with it, and how much memory ten million keys take.

mod duckdb;
mod flink;
mod jobs;
mod own;

use std::path::Path;

use proffer_tests::bench;

use self::flink::{Cost, Flink};
use self::jobs::{ALL, Compared};
use self::own::Trial;

const BENCH: &str = "streaming";

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    if let Some(trial) = arguments
        .iter()
        .find_map(|argument| argument.strip_prefix(Trial::OPTION))
    {
        return own::child(&serde_json::from_str(trial)?);
    }
    bench::print_machine(BENCH);
    let quick = bench::is_quick();
    let rounds = bench::number("--rounds=")?.unwrap_or(if quick { 1 } else { 3 });
    let directory = tempfile::tempdir()?;
    let flink = match Flink::find(directory.path()) {
        Ok(flink) => Some(flink),
        Err(reason) => {
            eprintln!("{BENCH}: skipped: Flink: {reason}");
            None
        }
    };
    for job in ALL.iter().filter(|job| bench::wants(job.name)) {
        compare(job, rounds, quick, flink.as_ref(), directory.path())?;
    }
    for (job, rows) in duckdb::JOBS.into_iter().filter(|(job, _)| bench::wants(job)) {
        let rows = bench::number("--rows=")?.unwrap_or(if quick { rows / 10 } else { rows });
        duckdb::compare(job, rounds, rows, directory.path())?;
    }
    own::measure(rounds, quick, directory.path())
}

fn compare(job: &Compared, rounds: usize, quick: bool, flink: Option<&Flink>, directory: &Path) -> anyhow::Result<()> {
    let lines = directory.join("lines");
    let divisor = if quick { 10 } else { 1 };
    let (ours, theirs) = (
        job.millions.0 * 1_000_000 / divisor,
        job.millions.1 * 1_000_000 / divisor,
    );
    if job.name.starts_with("json") {
        jobs::write_lines(&lines, ours)?;
    }
    let mut costs = Vec::new();
    let mut best = f64::INFINITY;
    for _ in 0..rounds {
        costs.push(Trial::new(job.name, ours).run(directory)?.per_million());
        if let Some(flink) = flink {
            // The first round of a JVM is not warm.
            let warm = flink.run(job.name, theirs, if quick { 1 } else { 3 }, &lines)?;
            best = warm.iter().map(Cost::per_million).fold(best, f64::min);
        }
    }
    let median = bench::median(&costs);
    let name = job.name.replace('-', "_");
    bench::print(
        BENCH,
        &format!("{name}_processor_seconds_per_million"),
        median,
        "s",
        rounds,
    );
    if flink.is_some() {
        bench::print(
            BENCH,
            &format!("{name}_flink_processor_seconds_per_million"),
            best,
            "s",
            rounds,
        );
        bench::print(BENCH, &format!("{name}_flink_ratio"), best / median, "x", rounds);
        eprintln!(
            "{BENCH}: {}: {:.1} times less than Flink; {} wanted",
            job.name,
            best / median,
            job.goal
        );
    }
    Ok(())
}
