//! Job status without contents, for callers who may list a job and not read it.
//!
//! A worker's error can quote a URL with its password, a statement or a row, so its free text is replaced whole. Subjects, events
//! and the scheduler's log get only what passes through here.

use crate::assignment::Savepoint;
use crate::report::Status;
use crate::scheduler::{JobSpec, JobStatus, Outcome};

/// The replacement of a value.
const HIDDEN: &str = "hidden";
/// The start of the failure of a launch that the master refused. The master's reason can quote the task.
pub(crate) const LAUNCH_REFUSED: &str = "the master refuses to launch it: ";

/// Returns a job without SQL, environment, arguments, URIs, snapshot paths and the error texts of its workers.
pub(crate) fn job(job: &JobStatus) -> JobStatus {
    let name = job.name();
    let mut job = job.clone();
    let history = job.versions.history.iter_mut().map(|version| &mut version.spec);
    history.chain([&mut job.versions.spec]).for_each(spec);
    if let Some(text) = &mut job.last_failure {
        *text = failure(name, text);
    }
    if let Some(Outcome::Failed(text)) = &mut job.outcome {
        *text = failure(name, text);
    }
    savepoints(&mut job.savepoints);
    job.report.iter_mut().for_each(report);
    job
}

/// Removes snapshot paths and error texts from a worker's report.
pub(crate) fn report(report: &mut Status) {
    savepoints(&mut report.savepoints);
    for trouble in &mut report.troubles {
        trouble.text = hint(&report.job);
    }
}

/// Returns a failure without the part that a worker wrote. The scheduler's own words and a task's status message remain.
///
/// Failures are stored as text, also by earlier releases, so this goes by their form: a worker's part follows `worker N: `.
pub(crate) fn failure(name: &str, text: &str) -> String {
    let of_worker = text.match_indices("worker ").find_map(|(at, word)| {
        let rest = text[at + word.len()..].trim_start_matches(|c: char| c.is_ascii_digit());
        rest.strip_prefix(": ")
    });
    let of_worker = of_worker.filter(|rest| !rest.starts_with("TASK_"));
    match text.strip_prefix(LAUNCH_REFUSED).or(of_worker) {
        Some(rest) => format!("{}{}", &text[..text.len() - rest.len()], hint(name)),
        None => text.to_owned(),
    }
}

fn hint(name: &str) -> String {
    format!("`proffer stream show {name}` has the error, for callers with `read`")
}

fn spec(spec: &mut JobSpec) {
    let arguments = spec.program.iter_mut().skip(1);
    let uris = spec.artifacts.iter_mut().map(|artifact| &mut artifact.uri);
    let contents = spec.sql.iter_mut().chain(spec.env.values_mut());
    for text in contents.chain(arguments).chain(uris) {
        HIDDEN.clone_into(text);
    }
}

/// A path holds the job's uid, which keeps workers with the same Unix user out of each other's snapshots.
fn savepoints(savepoints: &mut [Savepoint]) {
    for savepoint in savepoints {
        HIDDEN.clone_into(&mut savepoint.manifest);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::LastWords;
    use crate::scheduler::failures::Failure;

    fn said(text: &str) -> String {
        let words = LastWords {
            attempt: 1,
            worker: 12,
            code: 71,
            text: text.to_owned(),
            at_ms: 0,
        };
        Failure::said(&words).text
    }

    #[test]
    fn a_failure_keeps_only_the_words_of_the_scheduler_and_the_agent() {
        let hint = hint("clicks");
        let error = said("cannot post to http://anna:MARKER@host: worker 1: TASK_FAILED");
        assert_eq!(failure("clicks", &error), format!("worker 12: {hint}"));
        let last = "5 attempts in a row failed; the last: ";
        let repeated = failure("clicks", &format!("{last}{error}"));
        assert_eq!(repeated, format!("{last}worker 12: {hint}"));
        let refused = failure("clicks", &format!("{LAUNCH_REFUSED}`value` is MARKER"));
        assert_eq!(refused, format!("{LAUNCH_REFUSED}{hint}"));
        for public in [
            "worker 0: TASK_FAILED: out of memory",
            "worker 0 was launched on a1, and nothing was heard of it for 3000 ms",
        ] {
            assert_eq!(failure("clicks", public), public);
        }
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
            "last_failure": said("MARKER"), "outcome": {"failed": said("MARKER")},
            "savepoints": savepoints, "report": report,
        });
        let redacted = job(&serde_json::from_value(status).unwrap());
        assert!(!json!(redacted).to_string().contains("MARKER"), "{redacted:?}");
        assert_eq!(redacted.versions.spec.program, ["./job", HIDDEN]);
        assert_eq!(redacted.versions.spec.env["KEY"], HIDDEN);
    }
}
