//! Tests of jobs that continue from a snapshot of another script.

mod changelogs;
#[cfg(feature = "postgres")]
mod database;
mod decisions;
mod job;
