//! Starts a cluster of real processes on this machine, for `proffer dev`, `proffer demo` and the tests.
//!
//! Each process has a directory with its state and a log file. Ports are reserved before the processes start, because
//! each master must know all addresses. A process is killed by its pid when its handle is dropped.

mod cluster;
mod executable;
mod image;
mod leaked_cgroups;
mod ports;
mod process;
pub(crate) mod rootless;

pub use cluster::{AgentOptions, ClusterOptions, LocalCluster};
pub use executable::{copy_for_all, is_open_to_all, program_for_all};
pub use image::pack;
pub use leaked_cgroups::cgroups_left;
pub use process::{LocalError, LocalProcess, ProcessSpec};
