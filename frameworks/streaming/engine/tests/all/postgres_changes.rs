//! Tests of the PostgreSQL source against a real server. Results are compared with the contents of the table.

mod harness;
mod jobs;
mod refusals;
mod resumption;
