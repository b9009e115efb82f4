//! The streaming engine: SQL and typed dataflows over Arrow batches, with snapshots. It knows nothing about clusters:
//! `proffer-streaming` places and restarts the workers.
//!
//! | module | contents |
//! |---|---|
//! | [`batch`], [`key`], [`changes`] | Arrow record batches, key partitioning, changelog rows |
//! | [`sql`] | the entry points of the SQL planner |
//! | [`typed`] | the Rust API: streams of typed records |
//! | [`plan`] | logical plans |
//! | [`expr`] | expressions over batches |
//! | [`models`] | ONNX models for `PREDICT` |
//! | [`connect`], [`format`] | sources and sinks, and their record formats |
//! | [`operators`] | the operator trait and all operators: deterministic, driven by batches and watermarks, with snapshot state |
//! | [`state`] | snapshot storage, commit and restore |
//! | [`update`] | what happens to state and sinks when a script changes |
//! | [`job_id`] | ids that are unique across schedulers and clusters |

#![warn(missing_docs)]

// Code from derive macros refers to this crate by name, even when it is expanded inside this crate.
extern crate self as proffer_stream_engine;

/// The Arrow crate, in the version used for batches and for the arguments of [`sql::ScalarFunction`].
pub use arrow_array;

pub mod batch;
mod calendar;
mod capabilities;
pub mod changes;
mod compare;
pub mod connect;
pub mod dataflow;
mod deprecated;
mod encoding;
pub mod expr;
pub mod format;
#[cfg(test)]
#[path = "../../../../tests/imports.rs"]
mod imports;
#[doc(hidden)]
pub mod internal;
pub mod job_id;
pub mod key;
#[cfg(test)]
mod layering_tests;
pub mod local;
mod lower;
pub mod models;
mod modes;
pub mod operators;
mod options;
pub mod peek;
pub mod plan;
mod planner;
mod platform;
mod read_result;
pub mod sql;
pub mod state;
mod timestamp;
pub mod typed;
pub mod update;

#[allow(deprecated)]
pub use deprecated::operator;

/// Entry points for the targets in `tests/fuzz`. They need the features `avro` and `postgres`.
#[cfg(fuzzing)]
pub mod fuzzing {
    pub use crate::connect::files::fuzzing as avro;
    pub use crate::connect::postgres_fuzzing as postgres;
    pub use crate::encoding::fuzzing as json;
}
