//! DuckDB, where it is installed: `PROFFER_PYTHON` names a Python that has it (`pip install duckdb`). It reads the Parquet files that
//! our job reads, with as many threads as that has workers.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use proffer_tests::bench;

use super::BENCH;
use super::flink::Cost;
use super::jobs::{self, WORKERS};
use super::own::Trial;

const PROGRAM: &str = include_str!("duckdb.py");
const JOB: &str = "parquet-window";

/// Runs the keyed window over Parquet files here and in DuckDB, in turn.
pub(crate) fn compare(rounds: usize, rows: u64, directory: &Path) -> anyhow::Result<()> {
    let lines = directory.join("lines");
    jobs::write_parquet(&lines, rows)?;
    let (mut costs, mut best) = (Vec::new(), f64::INFINITY);
    for _ in 0..rounds {
        costs.push(Trial::new(JOB, rows).run(directory)?.per_million());
        match run(&lines, rounds, rows) {
            Ok(theirs) => best = theirs.iter().map(Cost::per_million).fold(best, f64::min),
            Err(reason) => eprintln!("{BENCH}: skipped: DuckDB: {reason:#}"),
        }
    }
    std::fs::remove_dir_all(lines)?;
    let median = bench::median(&costs);
    let print =
        |figure: &str, value, unit| bench::print(BENCH, &format!("parquet_window_{figure}"), value, unit, rounds);
    print("processor_seconds_per_million", median, "s");
    if best.is_finite() {
        print("duckdb_processor_seconds_per_million", best, "s");
        print("duckdb_ratio", best / median, "x");
    }
    Ok(())
}

/// What each of some runs in one process cost.
fn run(lines: &Path, rounds: usize, rows: u64) -> anyhow::Result<Vec<Cost>> {
    let python = std::env::var_os("PROFFER_PYTHON").context("PROFFER_PYTHON names no Python with duckdb")?;
    let mut command = Command::new(python);
    command.arg("-c").arg(PROGRAM).arg(lines.join("*.parquet"));
    let output = command.arg(WORKERS.to_string()).arg(rounds.to_string()).output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim_end()
    );
    let text = String::from_utf8(output.stdout)?;
    let costs = text
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<Vec<Cost>, _>>()?;
    ensure!(
        costs.iter().all(|cost| cost.events == rows),
        "it has not counted {rows} rows: {text}"
    );
    Ok(costs)
}
