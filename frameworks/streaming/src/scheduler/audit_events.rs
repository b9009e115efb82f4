//! Audit events for job phase changes, as shown by `proffer events`.

use super::job::{Job, JobPhase};
use super::record::Outcome;

/// Returns the kind and reason of the audit event for the job's change from the phase `before`, if the change has one.
pub(super) fn event(job: &Job, before: JobPhase) -> Option<(&'static str, &str)> {
    let record = job.record();
    Some(match (before, job.phase()) {
        (_, JobPhase::Running) => ("job-running", ""),
        (JobPhase::Running, JobPhase::Waiting) => {
            let reason = record.last_failure.as_deref();
            ("job-interrupted", reason.unwrap_or_default())
        }
        (_, JobPhase::Ended) => match record.outcome.as_ref()? {
            Outcome::Finished => ("job-finished", ""),
            Outcome::Stopped => ("job-stopped", ""),
            Outcome::Cancelled => ("job-cancelled", ""),
            Outcome::Failed(reason) => ("job-failed", reason.as_str()),
        },
        _ => return None,
    })
}
