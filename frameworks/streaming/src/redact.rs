//! Redaction of a worker's status report, for callers without the `read` permission.

use proffer_sdk::HIDDEN;
use proffer_stream_engine::dataflow::STALL_PREFIX;

use crate::assignment::Savepoint;
use crate::report::Status;

/// Removes snapshot paths and error texts from a worker's report.
pub(crate) fn report(report: &mut Status) {
    savepoints(&mut report.savepoints);
    for problem in &mut report.troubles {
        let name = &report.job;
        let is_watermark_stall = problem.place.starts_with(STALL_PREFIX);
        problem.text = match is_watermark_stall {
            true => format!(
                "stalled by an idle file or partition; set the source option idle_ms to skip it. With the \
                 `read` permission, `proffer stream show {name}` names it"
            ),
            false => redacted_error_text(name),
        };
    }
}

pub(crate) fn redacted_error_text(name: &str) -> String {
    format!(
        "the error is redacted in summaries; `proffer stream show {name}` prints it for callers who may read the job"
    )
}

/// Redacts savepoint paths. They contain the job's secret id, with which another job of the same Unix user could access
/// the snapshots.
pub(crate) fn savepoints(savepoints: &mut [Savepoint]) {
    for savepoint in savepoints {
        HIDDEN.clone_into(&mut savepoint.manifest);
    }
}
