//! Redaction of a job's status, for callers who have the `list` permission but not `read`.
//!
//! A worker's error can quote a URL with its password, a statement or a row, so its text is replaced entirely. The web
//! UI, events and the scheduler's log get only redacted texts.

use proffer_control_api::changes::{ChangeState, Verdicts};
use proffer_sdk::HIDDEN;

use crate::redact::{redacted_error_text, report, savepoints};
use crate::scheduler::catalogue::JobDetails;
use crate::scheduler::record::Record;
use crate::scheduler::{JobSpec, JobStatus, Outcome};

/// Returns a job without SQL, environment, arguments, URIs, snapshot paths and the error texts of its workers.
pub(crate) fn job(job: &JobStatus) -> JobStatus {
    let name = job.name();
    let mut job = job.clone();
    let history = job.versions.history.iter_mut().map(|version| &mut version.spec);
    history.chain([&mut job.versions.spec]).for_each(spec);
    let (last, summary) = (job.last_failure.clone(), job.failure_summary.clone());
    let reason = match &mut job.outcome {
        Some(Outcome::Failed(reason)) => Some(reason),
        _ => None,
    };
    for text in job.last_failure.iter_mut().chain(reason) {
        *text = redact_failure(name, text, last.as_deref().zip(summary.as_deref()));
    }
    savepoints(&mut job.savepoints);
    job.report.iter_mut().for_each(report);
    job
}

/// Removes the texts that can quote a worker's error or a row.
pub(super) fn details(name: &str, details: &mut JobDetails) {
    details.diagnostics.redact();
    let Verdicts { verdict, changes } = &mut details.verdicts;
    changes.iter_mut().for_each(|change| change.checksum = 0);
    for verdict in changes.iter_mut().map(|change| &mut change.verdict).chain(verdict) {
        if !matches!(verdict.state, ChangeState::Done | ChangeState::Superseded) {
            verdict.reason = format!("`proffer stream show {name}` has the reason, with the `read` permission");
        }
    }
}

/// Redacts a failure text of the job, which may quote a worker's error.
pub(crate) fn failure_of(record: &Record, text: &str) -> String {
    redact_failure(
        record.name(),
        text,
        record.last_failure.as_deref().zip(record.failure_summary.as_deref()),
    )
}

/// Redacts a failure text. `last` has the job's last failure, and a summary of it that is safe to show. If the text
/// ends with that failure, the summary replaces the failure. Any other text is replaced entirely by a hint on how to
/// see it.
fn redact_failure(name: &str, text: &str, last: Option<(&str, &str)>) -> String {
    match last.and_then(|(last, summary)| Some((text.strip_suffix(last)?, last, summary))) {
        _ if text.is_empty() => String::new(),
        Some((_, last, summary)) if last == summary => text.to_owned(),
        Some((start, _, summary)) => format!("{start}{summary}: {}", redacted_error_text(name)),
        None => redacted_error_text(name),
    }
}

fn spec(spec: &mut JobSpec) {
    let arguments = spec.program.iter_mut().skip(1);
    let uris = spec.artifacts.iter_mut().map(|artifact| &mut artifact.uri);
    let contents = spec.sql.iter_mut().chain(spec.env.values_mut());
    for text in contents.chain(arguments).chain(uris) {
        HIDDEN.clone_into(text);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_summary_of_a_failure_remains() {
        let hint = redacted_error_text("clicks");
        let error = "worker 12: TASK_FAILED: cannot post to http://anna:MARKER@host";
        let last = Some((error, "worker 12"));
        assert_eq!(redact_failure("clicks", error, last), format!("worker 12: {hint}"));
        let repeated = redact_failure("clicks", &format!("5 attempts failed; the last: {error}"), last);
        assert_eq!(repeated, format!("5 attempts failed; the last: worker 12: {hint}"));
        let public = "worker 0: TASK_FAILED: out of memory";
        assert_eq!(redact_failure("clicks", public, Some((public, public))), public);
        // Replaced entirely: a failure that is not the last one, and one that an older release stored with no summary.
        assert_eq!(redact_failure("clicks", error, Some((public, public))), hint);
        assert_eq!(redact_failure("clicks", error, None), hint);
    }

    #[test]
    fn no_contents_remain_in_a_job() {
        let spec = json!({
            "name": "clicks", "sql": "MARKER", "program": ["./job", "--password=MARKER"], "env": {"KEY": "MARKER"},
            "artifacts": [{"uri": "https://host/job?sig=MARKER"}],
        });
        let savepoints = json!([{"epoch": 1, "manifest": "clicks.MARKER/attempt-1/1.json", "at_ms": 0}]);
        let report = json!({
            "job": "clicks", "attempt": 1, "index": 0, "phase": "running", "workers": 1, "alive": 1, "epoch": 1,
            "committed": 1, "committed_age_ms": 0, "savepoints": savepoints, "vertices": [], "memory_bytes": 0,
            "troubles": [{"worker": 0, "place": "out", "text": "MARKER", "since_ms": 0}],
        });
        let status = json!({
            "version": 2, "at_ms": 0, "program_version": 2, "spec": spec,
            "history": [{"version": 1, "at_ms": 0, "spec": spec}],
            "phase": "ended", "workers_wanted": 1, "ends": false, "restarts": 1, "committed": 1,
            "last_failure": "worker 1: MARKER", "failure_summary": "worker 1", "outcome": {"failed": "worker 1: MARKER"},
            "savepoints": savepoints, "report": report,
        });
        let redacted = job(&serde_json::from_value(status).unwrap());
        assert!(!json!(redacted).to_string().contains("MARKER"), "{redacted:?}");
        assert_eq!(redacted.versions.spec.program, ["./job", HIDDEN]);
        assert_eq!(redacted.versions.spec.env["KEY"], HIDDEN);
    }
}
