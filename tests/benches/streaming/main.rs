//! Benchmark of the CPU cost of streaming jobs, compared with Flink and DuckDB.
//!
//! `cargo bench -p proffer-tests --bench streaming [-- --quick | --only=JOB | --rounds=N | --rows=N]`
//!
//! Each job runs in its own process with two workers and a snapshot every second, alternating with Flink with two slots
//! and the same interval. The metric is CPU time per million rows. Flink's rounds share a JVM, so all but the first are
//! warm, and its best round is compared with Proffer's median. Without `FLINK_LIB`, only Proffer runs.
//!
//! `parquet-window`, `parquet-join` and `parquet-distinct` read Parquet files of `--rows` rows, which DuckDB reads in the same run with
//! two threads. DuckDB is found by `PROFFER_PYTHON`.
//!
//! `snapshots`, `growth`, `updating` and `keys` have no baseline. They measure the cost of snapshots, the speed-up from
//! one worker to two, GROUP BY with and without a window, and the memory of ten million keys. `scaling` runs
//! joins, DISTINCT, a pattern and OVER on `--rows` rows, and on ten times as many.

mod duckdb;
mod flink;
mod jobs;
mod scaling;
mod trial;

use std::path::Path;

use proffer_tests::bench;

use self::flink::{Cost, Flink};
use self::jobs::{ALL, Compared};
use self::trial::Trial;

const BENCH: &str = "streaming";

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().collect();
    if let Some(trial) = arguments
        .iter()
        .find_map(|argument| argument.strip_prefix(Trial::OPTION))
    {
        return trial::child(&serde_json::from_str(trial)?);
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
    if bench::wants("scaling") {
        let rows = bench::number("--rows=")?.unwrap_or(if quick { 100_000 } else { 1_000_000 });
        scaling::measure(rounds, rows, directory.path())?;
    }
    trial::measure(rounds, quick, directory.path())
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
