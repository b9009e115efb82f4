//! End-to-end tests of in-process jobs against batch computations.

mod aggregates;
mod alignment;
mod changing_aggregates;
mod drains;
mod dropped_rows;
mod event_time;
mod files;
mod functions;
mod golden_plans;
mod joins;
#[cfg(feature = "kafka")]
mod kafka;
mod lookups;
mod memory;
mod microseconds;
#[cfg(feature = "models")]
mod models;
mod nexmark;
mod numbers;
mod options;
#[cfg(feature = "parquet")]
mod parquet_files;
mod patterns;
mod peek;
#[cfg(feature = "postgres")]
mod postgres_changes;
#[cfg(feature = "postgres")]
mod postgres_sink;
mod restarts;
#[cfg(feature = "s3")]
mod s3_files;
mod scalar_functions;
#[cfg(all(feature = "avro", feature = "protobuf"))]
mod schemas;
mod script_updates;
mod sinks;
mod snapshot_chains;
mod sql;
mod sql_expr;
mod sql_jobs;
mod sql_results;
mod sql_run;
#[cfg(feature = "kafka")]
mod state_bounds;
mod subqueries;
mod syntax;
mod tables;
mod typed;
mod updates;
mod upserts;
mod window_functions;
