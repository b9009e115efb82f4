//! The effect of each option on a whole job. The tests for Kafka and S3 are beside their servers.

mod coverage;
mod files;
mod flink;
mod generator;
pub(crate) mod harness;
mod network;
#[cfg(feature = "postgres")]
mod postgres;
pub(crate) mod server;
