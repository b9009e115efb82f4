//! The engine of streaming jobs: what their rows are, and what happens to them, on one worker and between workers.
//! Nothing here knows a cluster: `proffer-streaming` places the workers and restarts them.
//!
//! | module | what it holds |
//! |---|---|
//! | [`batch`], [`key`], [`changes`] | the rows, as Arrow record batches; which worker a row belongs to; which of them may be taken back |
//! | [`sql`] | the language of jobs that are scripts |
//! | [`typed`] | streams of typed records, for jobs that are Rust programs |
//! | [`plan`] | what a job computes, as a graph of nodes |
//! | [`expr`] | expressions over batches |
//! | [`connect`], [`format`] | where rows come from and go, and how their bytes are read and written |
//! | [`operator`] | the computation: pure, driven by batches and watermarks, with state that can be written |
//! | [`state`] | how state is written and found again, and which of it counts |
//! | [`job_id`] | ids that are unique across schedulers and clusters |

// What is derived names this crate, also within it.
extern crate self as proffer_stream_engine;

pub mod batch;
mod calendar;
mod capabilities;
pub mod changes;
mod compare;
pub mod connect;
pub mod dataflow;
mod encoding;
pub mod expr;
pub mod format;
#[cfg(test)]
#[path = "../../../../tests/imports.rs"]
mod imports;
mod intake;
pub mod job_id;
pub mod key;
#[cfg(test)]
mod layering_tests;
pub mod local;
mod lower;
mod modes;
pub mod operator;
pub mod operators;
mod options;
pub mod peek;
pub mod plan;
mod planner;
pub mod sql;
pub mod state;
pub mod typed;
