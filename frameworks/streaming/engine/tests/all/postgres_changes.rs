//! Tests of the PostgreSQL source against a real server. Results are compared with the contents of the table.

mod ddl;
mod harness;
mod jobs;
mod refusals;
mod reloads;
mod restores;
mod resumption;
