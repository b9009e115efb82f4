//! The growth of the CPU time and the memory of stateful steps from N to 10 N rows.

use std::path::Path;

use proffer_tests::bench;

use super::BENCH;
use super::jobs::WORKERS;
use super::trial::Trial;

/// The queries. `a` has N rows with unique ids and 1,000 keys. `b` has a tenth of the rows over the same time.
const QUERIES: [(&str, &str); 7] = [
    (
        "interval-join",
        "SELECT a.id, b.ts FROM a JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' SECOND",
    ),
    ("join", "SELECT a.k, b.k AS other FROM a JOIN b ON a.v = b.v"),
    ("left-join", "SELECT a.k, b.k AS other FROM a LEFT JOIN b ON a.v = b.v"),
    ("distinct", "SELECT DISTINCT v FROM a"),
    ("count-distinct", "SELECT k, COUNT(DISTINCT v) AS n FROM a GROUP BY k"),
    (
        "pattern",
        "SELECT * FROM a MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES X.v AS top, Z.v AS rebound
         PATTERN (X Y+ Z) WITHIN INTERVAL '20' SECOND DEFINE Y AS Y.v < X.v, Z AS Z.v > X.v)",
    ),
    (
        "over",
        "SELECT id, SUM(v) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '10' SECOND PRECEDING) AS total FROM a",
    ),
];

const PREFIX: &str = "scaling-";

/// The sources and the query of a job of this benchmark.
pub(crate) fn script(job: &str, rows: u64) -> Option<(String, &'static str)> {
    let (_, query) = QUERIES
        .iter()
        .find(|(name, _)| job.strip_prefix(PREFIX) == Some(name))?;
    let source = |name: &str, rows: u64, step_ms: u64| {
        format!(
            "CREATE SOURCE {name} (id BIGINT NOT NULL, k AS id % 1000, v AS id * 48271 % 2147483647,
                 ts AS TO_TIMESTAMP_LTZ(id * {step_ms}, 3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
             WITH (connector = 'generator', kind = 'sequence', rows = {rows}, splits = {WORKERS});"
        )
    };
    Some((source("a", rows, 1) + &source("b", rows / 10, 10), query))
}

pub(crate) fn measure(rounds: usize, rows: u64, directory: &Path) -> anyhow::Result<()> {
    for (name, _) in QUERIES {
        let trials = [rows, 10 * rows].map(|rows| Trial::new(&format!("{PREFIX}{name}"), rows));
        let mut runs = [Vec::new(), Vec::new()];
        for _ in 0..rounds {
            for (runs, trial) in runs.iter_mut().zip(&trials) {
                runs.push(trial.run(directory)?);
            }
        }
        for (size, runs) in ["n", "10n"].iter().zip(runs) {
            let seconds: Vec<f64> = runs.iter().map(|run| run.processor_seconds).collect();
            let memory: Vec<f64> = runs.iter().map(|run| run.memory_mib).collect();
            for (figure, values, unit) in [("processor_seconds", seconds, "s"), ("memory_mib", memory, "MiB")] {
                let figure = format!("scaling_{}_{size}_{figure}", name.replace('-', "_"));
                bench::print(BENCH, &figure, bench::median(&values), unit, rounds);
            }
        }
    }
    Ok(())
}
