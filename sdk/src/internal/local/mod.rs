//! The processes of a cluster on this machine, for [`LocalCluster`](crate::testing::LocalCluster), `proffer dev`,
//! `proffer demo` and Proffer's own scenarios.
//!
//! Each process has a directory with its state and a log file. Ports are reserved before the processes start, because
//! each master must know all addresses. A process is killed by its pid when its handle is dropped.

mod cluster;
pub mod guard_protocol;
mod platform;
mod ports;
mod process;

pub use cluster::{AgentOptions, ClusterOptions, ClusterProcesses};
pub(crate) use platform::set_own_process_group;
pub use platform::{Signal, is_rootless};
pub use process::{LocalError, LocalProcess, ProcessSpec};
