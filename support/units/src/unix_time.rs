//! Unix time: the duration since 1970-01-01T00:00:00Z.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the current Unix time.
pub fn now() -> Duration {
    from_system_time(SystemTime::now())
}

/// Converts a system time to Unix time. Times before 1970 become zero.
pub fn from_system_time(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Converts a duration to whole milliseconds, the unit of protocol messages. Saturates at `i64::MAX`.
pub fn milliseconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
