//! The Gregorian calendar, Unix time, backoff, downtime, seeded random numbers, and formatting of timestamps, durations
//! and sizes.

#![warn(missing_docs)]

pub mod backoff;
pub mod calendar;
pub mod downtime;
mod format;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod random;
pub mod unix_time;

pub use format::{
    format_bytes, format_count, format_duration, format_mebibytes, format_thousandths, format_timestamp, hex,
};
