//! The bundled framework for streaming jobs.
//!
//! | module | contents |
//! |---|---|
//! | [`scheduler`] | launches the workers of each [`scheduler::JobSpec`], and restarts them from the latest snapshot after a failure |
//! | [`worker`] | the process in each task, with one thread for the dataflow of `proffer-stream-engine` |
//! | [`assignment`], [`report`] | the protocol between scheduler and workers |
//! | [`main`] | the entry point of a job written in Rust |
//!
//! # Snapshot commits
//! The workers of a job write snapshots periodically. Worker 0 commits each snapshot by updating one entry in the
//! masters' state, so a job keeps running without its scheduler. Before the scheduler launches an *attempt* (one run of
//! the workers), it writes the attempt's number into that entry. So the workers of older attempts cannot commit.

#![warn(missing_docs)]

pub mod assignment;
mod deprecated;
mod diagnostics;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
mod metrics;
mod platform;
mod probes;
mod program;
mod redact;
pub mod report;
mod resume;
pub mod scheduler;
pub mod worker;
mod worker_summary;

pub use self::program::main;
