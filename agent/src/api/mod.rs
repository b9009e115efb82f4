//! The agent's HTTP and gRPC APIs, for operators and executors.

pub(crate) mod executor_api;
pub(crate) mod mesos_paths;
pub(crate) mod server;
pub(crate) mod sessions;
pub(crate) mod statistics;
mod volume_archive;
