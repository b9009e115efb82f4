//! Runs Proffer's benchmark jobs in child processes, and the measurements without a baseline.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_tests::bench;
use serde::{Deserialize, Serialize};

use super::BENCH;
use super::jobs::{self, WORKERS};

/// One run of a job.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Trial {
    job: String,
    rows: u64,
    workers: usize,
    /// True if it takes a snapshot every second.
    snapshots: bool,
}

/// The cost of a run.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct TrialResult {
    rows: u64,
    pub(crate) processor_seconds: f64,
    seconds: f64,
    /// The peak resident memory.
    pub(crate) memory_mib: f64,
}

impl TrialResult {
    /// CPU seconds per million rows.
    pub(crate) fn per_million(&self) -> f64 {
        self.processor_seconds / (self.rows as f64 / 1e6)
    }
}

impl Trial {
    /// The option that makes this program run one trial, given as JSON.
    pub(crate) const OPTION: &str = "--trial=";

    /// A trial with the settings of the Flink comparison.
    pub(crate) fn new(job: &str, rows: u64) -> Trial {
        Trial {
            job: job.to_owned(),
            rows,
            workers: WORKERS,
            snapshots: true,
        }
    }

    /// The same job with one epoch.
    pub(crate) fn without_snapshots(&self) -> Trial {
        Trial {
            snapshots: false,
            ..self.clone()
        }
    }

    /// Runs it in a process of its own.
    pub(crate) fn run(&self, directory: &Path) -> anyhow::Result<TrialResult> {
        let mut child = Command::new(std::env::current_exe()?);
        child.arg(format!("{}{}", Trial::OPTION, serde_json::to_string(self)?));
        let output = child.current_dir(directory).output()?;
        ensure!(
            output.status.success(),
            "{self:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

/// Runs a trial in this process. The working directory has its input.
pub(crate) fn child(trial: &Trial) -> anyhow::Result<()> {
    let here = std::env::current_dir()?;
    let mut local = Local::new(&*trial.job, trial.workers);
    local.store = Some(here.join("snapshots").join(std::process::id().to_string()));
    if !trial.snapshots {
        local.settings.epoch = Duration::from_secs(3_600);
    }
    // Serialize batches, as between two processes.
    local.through_bytes = trial.job.ends_with("-1m");
    let (name, rows, lines) = (trial.job.clone(), trial.rows, here.join("lines"));
    jobs::graph(&name, rows, &lines)?;
    let graph = move || jobs::graph(&name, rows, &lines).expect("it was planned before");
    let begun = Instant::now();
    let outcome = local.run(graph, &Handle::default())?;
    ensure!(outcome == Outcome::Finished, "{trial:?} was stopped");
    let seconds = begun.elapsed().as_secs_f64();
    let ran = TrialResult {
        rows,
        processor_seconds: bench::processor_seconds(std::process::id())?,
        seconds,
        memory_mib: bench::peak_resident_mib(std::process::id())?,
    };
    serde_json::to_writer(std::io::stdout(), &ran)?;
    Ok(())
}

/// Runs the measurements without a baseline.
pub(crate) fn measure(rounds: usize, quick: bool, directory: &Path) -> anyhow::Result<()> {
    let rows = if quick { 20_000_000 } else { 200_000_000 };
    let usual = Trial::new("window", rows);
    if bench::wants("snapshots") {
        let without = usual.without_snapshots();
        let cost = ratio(rounds, directory, &usual, &without, |ran| ran.processor_seconds)?;
        bench::print(BENCH, "snapshots_cost_percent", (cost - 1.0) * 100.0, "%", rounds);
    }
    if bench::wants("growth") {
        let alone = Trial {
            workers: 1,
            ..usual.clone()
        };
        let growth = ratio(rounds, directory, &alone, &usual, |ran| ran.seconds)?;
        bench::print(BENCH, "growth_from_1_to_2_workers_ratio", growth, "x", rounds);
    }
    if bench::wants("updating") {
        for (updating, window) in [("updating", "window"), ("updating-1m", "window-1m")] {
            let [above, below] = [updating, window].map(|job| Trial::new(job, rows));
            let cost = ratio(rounds, directory, &above, &below, |ran| ran.processor_seconds)?;
            let figure = format!("{}_to_window_ratio", updating.replace('-', "_"));
            bench::print(BENCH, &figure, cost, "x", rounds);
        }
    }
    if bench::wants("keys") {
        let ran = Trial::new("window-10m", rows).run(directory)?;
        bench::print(BENCH, "memory_with_10000000_keys_mib", ran.memory_mib, "MiB", 1);
        let name = "window_10m_processor_seconds_per_million";
        bench::print(BENCH, name, ran.per_million(), "s", 1);
    }
    Ok(())
}

/// Alternates two trials, and compares their medians.
fn ratio(
    rounds: usize,
    directory: &Path,
    above: &Trial,
    below: &Trial,
    measure: impl Fn(&TrialResult) -> f64,
) -> anyhow::Result<f64> {
    let mut sides = [Vec::new(), Vec::new()];
    for _ in 0..rounds {
        for (side, trial) in sides.iter_mut().zip([above, below]) {
            side.push(measure(&trial.run(directory)?));
        }
    }
    let [above, below] = sides.map(|side| bench::median(&side));
    Ok(above / below)
}
