//! Tests of jobs that continue from a snapshot of another script.

mod changelogs;
#[cfg(feature = "postgres")]
mod database;
mod decisions;
pub(crate) mod former_sinks;
mod functions;
pub(crate) mod job;
mod options;
