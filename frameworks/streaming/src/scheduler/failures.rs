//! Classification of failed attempts (executions of a job), and the restart backoff.

use proffer_sdk::restart_backoff::delay_ms;

use super::record::Millis;
use super::spec::RestartPolicy;
use crate::report::{Exit, WorkerError};

/// The count of consecutive failures is reset if an attempt has run for this long, and has published a snapshot.
const HEALTHY_MS: Millis = 10_000;

/// The length limit of a stored worker error.
const TEXT_CHARS_MAX: usize = 8_192;

/// The cause of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A permanent error in the job itself, such as invalid SQL: every retry would fail in the same way.
    Hopeless,
    /// An error in the job itself, which a retry may avoid.
    Own,
    /// An external cause: a peer of the worker failed, or the worker was killed.
    Others,
    /// An agent was lost or drained.
    Agent,
}

/// The failure of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The cause.
    pub fault: Fault,
    /// The error message.
    pub text: String,
}

impl Failure {
    /// Creates a failure.
    pub fn new(fault: Fault, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { fault, text }
    }

    /// Converts a worker's fatal error.
    pub fn from_worker_error(error: &WorkerError) -> Self {
        let fault = fault_of(i32::from(error.code));
        let text: String = error.text.chars().take(TEXT_CHARS_MAX).collect();
        Self::new(fault, text).of_worker(error.worker)
    }

    /// Converts a worker's exit code.
    pub fn exited(code: i32, text: impl Into<String>) -> Self {
        Self::new(fault_of(code), text)
    }

    /// Prefixes the message with the worker's index.
    pub fn of_worker(self, index: usize) -> Self {
        let text = format!("worker {index}: {}", self.text);
        Self { text, ..self }
    }
}

fn fault_of(code: i32) -> Fault {
    match Exit::from_code(code) {
        Some(exit) if exit.is_fatal() => Fault::PERMANENT,
        Some(Exit::PeersMissing | Exit::PeerLost | Exit::Fenced) => Fault::Others,
        _ => Fault::Own,
    }
}

/// The consecutive failures of a job.
#[derive(Debug, Default)]
pub struct Failures {
    /// Failures caused by the job itself.
    own: u32,
    /// Attempts that failed before they started processing data.
    failed_starts: u32,
    last: Option<LastFailure>,
    /// The latest error that a worker has reported itself.
    worker_error: Option<String>,
}

#[derive(Debug, Clone, Copy)]
struct LastFailure {
    attempt: u64,
    fault: Fault,
    has_worker_error: bool,
}

impl Failures {
    /// The number of consecutive failures caused by the job itself.
    pub fn own(&self) -> u32 {
        self.own
    }

    /// The number of consecutive attempts that never started processing.
    pub fn failed_starts(&self) -> u32 {
        self.failed_starts
    }

    /// Records a failed attempt. `ran_ms` is how long it processed data, or `None` if it never started to.
    pub fn record(&mut self, attempt: u64, failure: &Failure, ran_ms: Option<Millis>) {
        if ran_ms.is_some_and(|ran| ran >= HEALTHY_MS) {
            self.own = 0;
            self.worker_error = None;
        }
        self.failed_starts = if ran_ms.is_some() { 0 } else { self.failed_starts + 1 };
        self.own += u32::from(is_job_fault(failure.fault));
        self.last = Some(LastFailure {
            attempt,
            fault: failure.fault,
            has_worker_error: false,
        });
    }

    /// Applies a worker's error that arrives after the failure was recorded. Returns true if it is new.
    pub fn record_worker_error(&mut self, attempt: u64, failure: &Failure) -> bool {
        let Some(last) = self.last.as_mut() else { return false };
        if last.attempt != attempt || last.has_worker_error {
            return false;
        }
        last.has_worker_error = true;
        self.worker_error = Some(failure.text.clone());
        if is_job_fault(failure.fault) && !is_job_fault(last.fault) {
            self.own += 1;
            last.fault = failure.fault;
        }
        true
    }

    /// The text that explains the failures best. A worker's error may arrive after its exit code, or its peer's.
    pub(super) fn most_specific<'a>(&'a self, latest: &'a Failure) -> &'a str {
        self.worker_error
            .as_deref()
            .filter(|_| latest.fault != Fault::PERMANENT)
            .unwrap_or(&latest.text)
    }

    /// The restart delay. It is zero after the first failure, and after a running attempt that failed through no fault
    /// of its own.
    pub fn wait_ms(&self, restart: &RestartPolicy) -> Millis {
        let failures = self.own.max(self.failed_starts).saturating_sub(1);
        delay_ms(failures, restart.backoff_ms, 2.0, restart.backoff_max_ms)
    }
}

fn is_job_fault(fault: Fault) -> bool {
    matches!(fault, Fault::Own | Fault::PERMANENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_jobs_own_failures_increase_the_backoff() {
        let restart = RestartPolicy::default();
        let mut failures = Failures::default();
        let others = Failure::exited(75, "a peer ended");
        for attempt in 1..20 {
            failures.record(attempt, &others, Some(5));
            assert_eq!((failures.wait_ms(&restart), failures.own()), (0, 0));
        }
        let own = Failure::exited(71, "the disk is full");
        let waits = (20..30).map(|attempt| {
            failures.record(attempt, &own, Some(5));
            failures.wait_ms(&restart)
        });
        let expected = [0, 100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000];
        assert_eq!(waits.collect::<Vec<_>>(), expected);
        failures.record(30, &own, Some(HEALTHY_MS));
        assert_eq!(failures.own(), 1, "it had done well");
    }

    #[test]
    fn a_failure_that_is_explained_later_counts_once() {
        let mut failures = Failures::default();
        failures.record(3, &Failure::exited(75, "a peer ended"), None);
        let own = Failure::exited(70, "a defect");
        assert!(failures.record_worker_error(3, &own));
        assert!(!failures.record_worker_error(3, &own) && !failures.record_worker_error(2, &own));
        assert_eq!(failures.own(), 1);
    }

    #[test]
    fn a_worker_error_takes_precedence_over_its_exit_code() {
        let mut failures = Failures::default();
        failures.record(3, &Failure::exited(74, "exited with code 74"), None);
        let said = Failure::exited(74, "cannot read the snapshot");
        assert!(failures.record_worker_error(3, &said) && !failures.record_worker_error(3, &said));
        assert_eq!(failures.own(), 1, "it is one failure");
    }
}
