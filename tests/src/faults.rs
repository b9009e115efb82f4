//! Arms failpoints in masters and agents under test.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use proffer::local::LocalProcess;
use proffer_faults::Failpoint;

/// The environment variable that arms failpoints when a process starts.
pub const FROM_START: &str = "PROFFER_FAULTS";
const FILE: &str = "PROFFER_FAULTS_FILE";

/// The environment variable that lets a test arm failpoints in a running process.
pub fn file_below(directory: &Path) -> (String, String) {
    (FILE.to_owned(), directory.join("faults").display().to_string())
}

/// Arms failpoints in a running process; see `proffer_faults::armed`. An empty string disarms them.
pub fn arm(process: &LocalProcess, faults: &str) -> anyhow::Result<()> {
    let environment = &process.spec().environment;
    let (_, file) = environment
        .iter()
        .find(|(name, _)| name == FILE)
        .context("no faults are foreseen")?;
    let path = PathBuf::from(format!("{file}.{}", process.pid().context("it does not run")?));
    let unfinished = path.with_extension("unfinished");
    std::fs::write(&unfinished, faults)?;
    Ok(std::fs::rename(unfinished, path)?)
}

/// Arms failpoints for the next start of a process. An empty string disarms them.
pub fn arm_next(process: &mut LocalProcess, faults: &str) {
    let environment = &mut process.spec_mut().environment;
    environment.retain(|(name, _)| name != FROM_START);
    if !faults.is_empty() {
        environment.push((FROM_START.to_owned(), faults.to_owned()));
    }
}

/// The fault specification that kills a process the next time it reaches a failpoint.
pub fn end_at(place: Failpoint) -> String {
    format!("{}=end", place.0)
}

/// Counts how often a process has been killed at a failpoint.
pub fn ends_at(process: &LocalProcess, place: Failpoint) -> usize {
    let log = std::fs::read(process.log_file()).unwrap_or_default();
    let line = format!("fault: the process ends at {}\n", place.0);
    String::from_utf8_lossy(&log).matches(&line).count()
}

/// Waits until a process has been killed at a failpoint more than `before` times.
pub async fn ended_at(process: &mut LocalProcess, place: Failpoint, before: usize) -> anyhow::Result<()> {
    process.wait(crate::DEADLINE).await;
    ensure!(
        ends_at(process, place) == before + 1,
        "{} did not end at {}; the end of its log:\n{}",
        process.spec().name,
        place.0,
        process.log_tail()
    );
    Ok(())
}
