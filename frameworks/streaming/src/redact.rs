//! Redaction of a worker's status report, for callers without the `read` permission. A `WorkerProblem` is a current
//! problem of the job, and its `place` names the affected component.

use proffer_sdk::HIDDEN;
use proffer_stream_engine::dataflow::STALL_PREFIX;

use crate::assignment::Savepoint;
use crate::report::Status;

/// Removes snapshot paths and error texts from a worker's report.
pub(crate) fn report(report: &mut Status) {
    savepoints(&mut report.savepoints);
    for problem in &mut report.troubles {
        let name = &report.job;
        problem.text = match problem.place.starts_with(STALL_PREFIX) {
            true => format!(
                "stalled by an idle file or partition; set the source option idle_ms to skip it. With the \
                 `read` permission, `proffer stream show {name}` names it"
            ),
            false => hint(name),
        };
    }
}

pub(crate) fn hint(name: &str) -> String {
    format!("`proffer stream show {name}` has the error, for callers with `read`")
}

/// Hides the paths of savepoints. A path contains the job's unique id. That id is secret, because other jobs with the
/// same Unix user could use it to access this job's snapshots.
pub(crate) fn savepoints(savepoints: &mut [Savepoint]) {
    for savepoint in savepoints {
        HIDDEN.clone_into(&mut savepoint.manifest);
    }
}
