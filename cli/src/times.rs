//! Formatting of the API's timestamps.

use proffer_proto::v1::TimeInfo;
use proffer_units::format_timestamp;

/// Formats a time in UTC, such as `2026-03-01T12:30:05Z`.
pub(crate) fn format_time(time: TimeInfo) -> String {
    format_timestamp(time.nanoseconds.div_euclid(1_000_000_000))
}
