//! Control groups: cgroup v1, v2, and the hybrid of both.
//!
//! Each [`Controller`] has its own file and supports both cgroup versions. [`Cgroups`] finds the mounted hierarchies
//! and creates a cgroup for each container in each of them. The unified (v2) hierarchy is used wherever it exists, even
//! if the controllers are in v1 hierarchies, because it provides `cgroup.kill`, `cpu.stat` and the BPF hooks for port
//! isolation.

mod batch_priority;
mod cpu;
mod delegation;
mod hierarchy;
mod host_cpu;
mod io;
mod memory;
mod mount_unified;
mod mounts;
mod pids;
mod root;
mod stat_reader;
mod unified;

use std::fmt;
use std::sync::Arc;

pub use batch_priority::BatchPriority;
pub use cpu::Cpu;
pub use delegation::delegated;
pub(crate) use delegation::enable_controllers;
pub use hierarchy::{Hierarchy, Version};
pub use io::Io;
pub use memory::Memory;
pub(crate) use mount_unified::mount_unified;
pub use mounts::{Cgroups, Mounted, parse_mounts};
pub use pids::Pids;
pub(crate) use root::default_root;
pub(crate) use stat_reader::LOW_OPEN_FILE_LIMIT;
pub use stat_reader::StatFile;
pub use unified::Unified;
pub(crate) use unified::pressure;

use crate::spec::{ContainerId, Resources};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operation on a cgroup file or directory failed.
    #[error("failed to {verb} {path}")]
    File {
        /// The operation, such as `write 1 to` or `create`.
        verb: String,
        path: String,
        source: std::io::Error,
    },
    /// A hierarchy is missing or unusable on this host.
    #[error("{component}: {reason}")]
    Missing {
        component: &'static str,
        /// The missing feature, and the remedy.
        reason: String,
    },
}

impl Error {
    fn is(&self, errno: rustix::io::Errno) -> bool {
        matches!(self, Error::File { source, .. } if source.raw_os_error() == Some(errno.raw_os_error()))
    }
}

/// The result of changing a running container's limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateOutcome {
    /// All limits were applied.
    Complete,
    /// Some limits could not be lowered fully, because the container uses more than the new limit. The caller should
    /// retry later.
    Partial,
}

impl UpdateOutcome {
    pub fn and(self, other: UpdateOutcome) -> UpdateOutcome {
        match self {
            UpdateOutcome::Complete => other,
            UpdateOutcome::Partial => self,
        }
    }
}

/// A cgroup controller, which limits and accounts one resource.
pub trait Controller: Send + Sync + fmt::Debug {
    /// Returns the hierarchy that the controller is bound to.
    fn hierarchy(&self) -> &Arc<Hierarchy>;
    /// Sets the limits of an existing cgroup. Idempotent.
    fn apply(&self, container: &ContainerId, resources: &Resources) -> Result<(), Error>;
    /// Returns the files with the controller's statistics.
    fn stat_files(&self) -> &'static [StatFile];
}
