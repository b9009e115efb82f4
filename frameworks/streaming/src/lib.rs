//! The bundled framework for streaming jobs, which run beside the services whose data they process.
//!
//! | module | what it holds |
//! |---|---|
//! | [`scheduler`] | the framework: launches the workers of each [`scheduler::JobSpec`], and restarts them from the latest snapshot when something fails |
//! | [`worker`] | what runs in each task: one process, with one thread for the dataflow of `proffer-stream-engine` |
//! | [`assignment`], [`report`] | what the scheduler tells a worker, and what a worker reports |
//! | [`main`] | makes a program of a job in Rust |
//!
//! # Which snapshot counts
//! At the end of each epoch the workers of a job write a snapshot. One entry in the masters' state says which snapshot
//! counts. Worker 0 of the latest attempt writes it. Before the scheduler launches an attempt, it writes the attempt's
//! number there. So nothing that an earlier worker does can count, and a job goes on while its scheduler is away.

pub mod assignment;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
mod metrics;
mod program;
mod redact;
pub mod report;
pub mod scheduler;
pub mod worker;

pub use self::program::main;
