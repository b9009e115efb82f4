//! Parsers for the values of flags, environment variables and settings files, so that all programs accept the same syntax.
//!
//! Each function can be a `value_parser` of clap. Its error describes the expected syntax.

#![warn(missing_docs)]

mod address;
mod duration;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
mod log_level;
mod size;

pub use address::listening_address;
pub use duration::{
    FOREVER, OrNever, duration, duration_or_forever, duration_or_none, longer_than_zero, seconds_or_forever,
    whole_seconds,
};
pub use log_level::log_level;
pub use size::{ambiguous_unit_hint, bytes};
