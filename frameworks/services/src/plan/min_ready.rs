//! The observation period of a new version: `update.min_ready_seconds`.
//!
//! A new version *passes* the observation when one of its instances has been continuously ready for that period. Until
//! then, ready new instances do not count as replacements for old ones, so no further old instances are killed and the
//! update is not done. If an instance of the new version has crashed, the version passes only when every ready instance
//! has been ready for the whole period.

use crate::spec::ServiceSpec;

use super::{Millis, millis};

/// The state of the observation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MinReady {
    /// The time for which an instance has to stay ready.
    pub duration: Millis,
    /// The time at which the scheduler last resumed after a stall or a disconnection. Earlier time does not count,
    /// because a crash during the gap may not have been reported yet.
    resumed_at: Millis,
    has_crashed: bool,
    passed: bool,
    until: Option<Millis>,
}

impl MinReady {
    /// Returns the observation for a specification, or `None` if its period is zero.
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

    /// Returns the time at which the version will pass if its ready instances stay ready.
    pub fn until(&self) -> Option<Millis> {
        self.until.filter(|_| !self.passed)
    }

    /// Recomputes whether the version has passed. `ready_since` holds the earliest and the latest time at which one of
    /// the ready instances became ready.
    pub(super) fn evaluate(&mut self, now: Millis, ready_since: Option<(Millis, Millis)>) {
        if self.passed && !self.has_crashed {
            return;
        }
        let since = ready_since.map(|(first, last)| if self.has_crashed { last } else { first });
        self.until = since.map(|since| since.max(self.resumed_at).saturating_add(self.duration));
        self.passed = self.until.is_some_and(|until| until <= now);
    }

    /// Records that an instance exited unexpectedly after it had been ready.
    pub(super) fn record_crash(&mut self) {
        self.has_crashed = true;
    }

    /// Restarts a pending observation after the scheduler was stalled or disconnected.
    pub(super) fn resume(&mut self, now: Millis) {
        self.resumed_at = now;
    }
}
