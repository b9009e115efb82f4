//! The parts of a local cluster that need Linux or the agent's code. The SDK starts its processes.

mod executable;
pub(crate) mod guard;
mod image;
mod leaked_cgroups;
pub(crate) mod mounts;
mod process_table;
pub(crate) mod rootless;

pub use executable::{copy_for_all, is_open_to_all, program_for_all};
pub use image::pack;
pub use leaked_cgroups::cgroups_left;
pub use proffer_sdk::internal::local::{
    AgentOptions, ClusterOptions, ClusterProcesses, LocalError, LocalProcess, ProcessSpec,
};
