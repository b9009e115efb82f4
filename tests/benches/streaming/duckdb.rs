//! Compares jobs over Parquet files with DuckDB, which gets as many threads as a job has workers.
//!
//! `PROFFER_PYTHON` names a Python with the `duckdb` package. Without it, only Proffer runs.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use proffer_tests::bench;

use super::BENCH;
use super::jobs::{self, WORKERS};
use super::trial::Trial;

const PROGRAM: &str = include_str!("run_duckdb.py");

/// The jobs, each with its default number of rows.
pub(crate) const JOBS: [(&str, u64); 3] = [
    ("parquet-window", 20_000_000),
    ("parquet-join", 5_000_000),
    ("parquet-distinct", 5_000_000),
];

/// Alternates a job between Proffer and DuckDB, and compares Proffer's median with DuckDB's best round.
pub(crate) fn compare(job: &str, rounds: usize, rows: u64, directory: &Path) -> anyhow::Result<()> {
    let files = directory.join("lines");
    jobs::write_parquet(job, &files, rows)?;
    let trial = Trial::new(job, rows);
    let (mut costs, mut without_snapshots, mut best) = (Vec::new(), Vec::new(), f64::INFINITY);
    for _ in 0..rounds {
        costs.push(trial.run(directory)?.per_million());
        without_snapshots.push(trial.without_snapshots().run(directory)?.per_million());
        match run(&query(job, &files), rounds) {
            Ok(seconds) => best = best.min(seconds / (rows as f64 / 1e6)),
            Err(reason) => eprintln!("{BENCH}: skipped: DuckDB: {reason:#}"),
        }
    }
    std::fs::remove_dir_all(files)?;
    let name = job.replace('-', "_");
    let print = |figure: &str, value, unit| bench::print(BENCH, &format!("{name}_{figure}"), value, unit, rounds);
    let (median, alone) = (bench::median(&costs), bench::median(&without_snapshots));
    print("processor_seconds_per_million", median, "s");
    print("without_snapshots_processor_seconds_per_million", alone, "s");
    if best.is_finite() {
        print("duckdb_processor_seconds_per_million", best, "s");
        print("duckdb_ratio", best / median, "x");
    }
    Ok(())
}

fn query(job: &str, files: &Path) -> String {
    let table = |name: &str| format!("{name} AS (FROM '{}/{name}/*.parquet')", files.display());
    match job {
        "parquet-join" => format!("WITH {}, {} {}", table("orders"), table("customers"), jobs::JOIN),
        "parquet-distinct" => format!("WITH {} {}", table("orders"), jobs::DISTINCT),
        _ => format!(
            "WITH {} SELECT auction, time_bucket(INTERVAL 10 SECOND, ts) AS window_start, COUNT(*) AS bids
             FROM bid GROUP BY ALL",
            table("bid")
        ),
    }
}

/// The minimum CPU time of several rounds in one process, in seconds.
fn run(query: &str, rounds: usize) -> anyhow::Result<f64> {
    let python = std::env::var_os("PROFFER_PYTHON").context("PROFFER_PYTHON names no Python with duckdb")?;
    let arguments = ["-c", PROGRAM, &WORKERS.to_string(), &rounds.to_string(), query];
    let output = Command::new(python).args(arguments).output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim_end()
    );
    let text = String::from_utf8(output.stdout)?;
    let seconds = text.lines().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    Ok(seconds.into_iter().fold(f64::INFINITY, f64::min))
}
