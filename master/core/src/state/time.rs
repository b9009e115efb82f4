//! Timestamps. The state machine reads no clock, so the current time is passed to every step.

use std::fmt;
use std::time::Duration;

use proffer_proto::v1;

/// Milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Adds a duration, saturating.
    #[must_use]
    pub fn plus(self, span: Duration) -> Self {
        let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Timestamp(self.0.saturating_add(millis))
    }

    /// Subtracts a duration, saturating at the epoch.
    #[must_use]
    pub(crate) fn minus(self, span: Duration) -> Self {
        let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Timestamp(self.0.saturating_sub(millis))
    }

    /// Returns the time since `earlier`, or zero if that is in the future.
    #[must_use]
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Returns signed milliseconds, as the registry stores them.
    pub fn as_millis_i64(self) -> i64 {
        i64::try_from(self.0).unwrap_or(i64::MAX)
    }

    /// Converts from signed milliseconds. Negative values become the epoch.
    pub fn from_millis_i64(millis: i64) -> Self {
        Timestamp(u64::try_from(millis).unwrap_or(0))
    }

    /// Converts to seconds since the epoch, for `TaskStatus.timestamp`.
    pub fn as_secs_f64(self) -> f64 {
        self.0 as f64 / 1000.0
    }

    pub(crate) fn to_wire(self) -> v1::TimeInfo {
        v1::TimeInfo {
            nanoseconds: self.as_millis_i64().saturating_mul(1_000_000),
        }
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}
