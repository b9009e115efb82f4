//! The observation period of a new version: `update.min_ready_seconds`.
//!
//! A version passes when one of its instances has been ready for that time without a break. Until then its instances do not count as
//! replacements, and the update is not done. After a crash, every further instance has to pass as well.

use crate::spec::ServiceSpec;

use super::{Millis, millis};

/// The state of the observation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MinReady {
    /// The time for which an instance has to stay ready.
    pub duration: Millis,
    /// The end of the scheduler's last outage. Earlier time does not count, since a crash in it may not have been reported yet.
    resumed_at: Millis,
    has_crashed: bool,
    passed: bool,
    until: Option<Millis>,
}

impl MinReady {
    /// The observation that a specification asks for, if any.
    pub(super) fn of(spec: &ServiceSpec) -> Option<Self> {
        let duration = millis(spec.min_ready_seconds());
        (duration > 0).then_some(Self {
            duration,
            resumed_at: 0,
            has_crashed: false,
            passed: false,
            until: None,
        })
    }

    /// Returns true if the version has not passed yet.
    pub(super) fn is_pending(&self) -> bool {
        !self.passed
    }

    /// When the version passes, if an instance is ready and stays so.
    pub fn until(&self) -> Option<Millis> {
        self.until.filter(|_| !self.passed)
    }

    /// Re-evaluates it. `ready_since` holds the earliest and the latest time at which one of the ready instances became ready.
    pub(super) fn evaluate(&mut self, now: Millis, ready_since: Option<(Millis, Millis)>) {
        if self.passed && !self.has_crashed {
            return;
        }
        let since = ready_since.map(|(first, last)| if self.has_crashed { last } else { first });
        self.until = since.map(|since| since.max(self.resumed_at).saturating_add(self.duration));
        self.passed = self.until.is_some_and(|until| until <= now);
    }

    /// Records that an instance ended by itself after it had been ready.
    pub(super) fn record_crash(&mut self) {
        self.has_crashed = true;
    }

    /// Restarts a pending observation after an outage of the scheduler.
    pub(super) fn resume(&mut self, now: Millis) {
        self.resumed_at = now;
    }
}
