//! Atomic file writes and file permissions.

#![warn(missing_docs)]

pub mod atomic;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod modes;
pub mod platform;
