//! Atomic file writes and file permissions.

pub mod atomic;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod modes;
