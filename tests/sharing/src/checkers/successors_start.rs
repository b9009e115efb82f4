//! Checker: the successor of a long-running task starts when its backoff is over, however much other work waits.
//!
//! It applies to workloads that their framework has declared, unless the predecessor was lost with its agent.

use super::{TOLERANCE_MS, Violation};
use crate::history::{History, OPEN};
use crate::scenario::Scenario;

/// Returns the number of successors that have started in time.
///
/// # Errors
/// The first one that has not.
pub fn check(scenario: &Scenario, history: &History) -> Result<usize, Violation> {
    let mut started = 0;
    for (position, run) in history.runs.iter().enumerate() {
        let job = &scenario.jobs[run.job];
        let ended = run.period.end;
        if !job.framework.declares_workloads() || ended == OPEN || history.agents[run.agent].period.end <= ended {
            continue;
        }
        let deadline = ended + job.backoff_ms + TOLERANCE_MS;
        let mut later = history.runs[position + 1..].iter();
        if later.any(|next| next.job == run.job && (ended..=deadline).contains(&next.period.start)) {
            started += 1;
        } else if deadline <= history.end_ms {
            return Err(Violation {
                checker: "successors_start",
                message: format!(
                    "job {} lost a task at {ended} ms, and had no successor by {deadline}: {job:?}",
                    run.job
                ),
            });
        }
    }
    Ok(started)
}
