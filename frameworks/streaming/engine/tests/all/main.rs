//! End-to-end tests of in-process jobs against batch computations.

mod aggregates;
mod event_time;
mod files;
mod joins;
#[cfg(feature = "kafka")]
mod kafka;
mod memory;
mod nexmark;
#[cfg(feature = "parquet")]
mod parquet_files;
mod peek;
mod restarts;
mod sql;
mod sql_expr;
mod sql_jobs;
mod sql_results;
mod sql_run;
mod subqueries;
mod tables;
mod typed;
mod updates;
mod upserts;
