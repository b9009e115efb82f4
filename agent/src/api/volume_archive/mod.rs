//! Tar archives of persistent volumes: export, import, and a digest that verifies a copy.
//!
//! Both the volume and the archive are untrusted, and the agent is root. The kernel resolves every path beneath the
//! volume, and follows no symlink. All functions block.

mod digest;
mod export;
mod files;
mod import;
#[cfg(test)]
mod tests;
mod walk;

pub(crate) use digest::digest;
pub(crate) use export::{END_MARKER, entries_bytes, write_entries};
pub(crate) use import::{Import, Imported};
pub(crate) use walk::is_empty;
