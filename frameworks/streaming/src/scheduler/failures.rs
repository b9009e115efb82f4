//! Whose fault it is that an attempt failed, and how long the next one waits.

use proffer_sdk::restart_backoff::delay_ms;

use super::record::Millis;
use super::spec::RestartPolicy;
use crate::report::{Exit, LastWords};

/// An attempt that has computed for so long was no failure from the start.
const HEALTHY_MS: Millis = 10_000;

/// The longest error of a worker that is stored with its job.
const TEXT_CHARS_MAX: usize = 8_192;

/// Whose fault a failure is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The job's own, and every further attempt would end in the same way.
    Hopeless,
    /// The job's own.
    Own,
    /// That of other workers, or of whoever ended one.
    Others,
    /// That of an agent, which is lost or taken away.
    Agent,
}

/// Why an attempt failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Whose fault it is.
    pub fault: Fault,
    /// What is told of it.
    pub text: String,
}

impl Failure {
    /// A failure.
    pub fn new(fault: Fault, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { fault, text }
    }

    /// What a worker said of it.
    pub fn said(words: &LastWords) -> Self {
        let fault = fault_of(i32::from(words.code));
        let text: String = words.text.chars().take(TEXT_CHARS_MAX).collect();
        Self::new(fault, text).of_worker(words.worker)
    }

    /// A worker ended with this code.
    pub fn exited(code: i32, text: impl Into<String>) -> Self {
        Self::new(fault_of(code), text)
    }

    /// The same with the name of the worker that it is of.
    pub fn of_worker(self, index: usize) -> Self {
        let text = format!("worker {index}: {}", self.text);
        Self { text, ..self }
    }
}

fn fault_of(code: i32) -> Fault {
    match Exit::from_code(code) {
        Some(exit) if exit.is_hopeless() => Fault::Hopeless,
        Some(Exit::PeersMissing | Exit::PeerLost | Exit::Fenced) => Fault::Others,
        _ => Fault::Own,
    }
}

/// The failures of a job in a row.
#[derive(Debug, Default)]
pub struct Failures {
    /// Those that were its own fault.
    own: u32,
    /// Attempts that never came to compute.
    vain: u32,
    /// The last attempt that failed.
    last: Option<Last>,
}

/// An attempt that failed.
#[derive(Debug, Clone, Copy)]
struct Last {
    attempt: u64,
    /// Whose fault that seems to be.
    fault: Fault,
    /// Whether a worker has said why.
    explained: bool,
}

impl Failures {
    /// How many failures in a row were its own fault.
    pub fn own(&self) -> u32 {
        self.own
    }

    /// How many attempts in a row never came to compute.
    pub fn vain(&self) -> u32 {
        self.vain
    }

    /// An attempt failed that had computed for so long.
    pub fn count(&mut self, attempt: u64, failure: &Failure, ran_ms: Option<Millis>) {
        if ran_ms.is_some_and(|ran| ran >= HEALTHY_MS) {
            self.own = 0;
        }
        self.vain = if ran_ms.is_some() { 0 } else { self.vain + 1 };
        self.own += u32::from(is_own(failure.fault));
        self.last = Some(Last {
            attempt,
            fault: failure.fault,
            explained: false,
        });
    }

    /// A worker says why an attempt failed whose end was noticed before. Returns whether that is news.
    pub fn explain(&mut self, attempt: u64, failure: &Failure) -> bool {
        let Some(last) = self.last.as_mut() else { return false };
        if last.attempt != attempt || last.explained {
            return false;
        }
        last.explained = true;
        if is_own(failure.fault) && !is_own(last.fault) {
            self.own += 1;
            last.fault = failure.fault;
        }
        true
    }

    /// How long the next attempt waits. The first does not, and none whose predecessor did well until others ended it.
    pub fn wait_ms(&self, restart: &RestartPolicy) -> Millis {
        let failures = self.own.max(self.vain).saturating_sub(1);
        delay_ms(failures, restart.backoff_ms, 2.0, restart.backoff_max_ms)
    }
}

fn is_own(fault: Fault) -> bool {
    matches!(fault, Fault::Own | Fault::Hopeless)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_fails_by_itself_waits_longer_each_time_and_what_others_end_does_not() {
        let restart = RestartPolicy::default();
        let mut failures = Failures::default();
        let others = Failure::exited(75, "a peer ended");
        for attempt in 1..20 {
            failures.count(attempt, &others, Some(5));
            assert_eq!((failures.wait_ms(&restart), failures.own()), (0, 0));
        }
        let own = Failure::exited(71, "the disk is full");
        let waits = (20..30).map(|attempt| {
            failures.count(attempt, &own, Some(5));
            failures.wait_ms(&restart)
        });
        let expected = [0, 100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000];
        assert_eq!(waits.collect::<Vec<_>>(), expected);
        failures.count(30, &own, Some(HEALTHY_MS));
        assert_eq!(failures.own(), 1, "it had done well");
    }

    #[test]
    fn a_failure_that_is_explained_later_counts_once() {
        let mut failures = Failures::default();
        failures.count(3, &Failure::exited(75, "a peer ended"), None);
        let own = Failure::exited(70, "a defect");
        assert!(failures.explain(3, &own));
        assert!(!failures.explain(3, &own) && !failures.explain(2, &own));
        assert_eq!(failures.own(), 1);
    }

    #[test]
    fn the_words_of_a_worker_count_more_than_the_code_that_it_ended_with() {
        let mut failures = Failures::default();
        failures.count(3, &Failure::exited(74, "exited with code 74"), None);
        let said = Failure::exited(74, "cannot read the snapshot");
        assert!(failures.explain(3, &said) && !failures.explain(3, &said));
        assert_eq!(failures.own(), 1, "it is one failure");
    }
}
