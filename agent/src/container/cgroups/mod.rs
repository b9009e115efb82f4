//! Control groups of the kernel: version 1, version 2, and both at once (hybrid).
//!
//! Each controller has a file and implements [`Controller`]. It knows the files of both versions. [`Cgroups`] finds the
//! hierarchies, and makes a directory for each container in every one that is used. The unified tree is used on every
//! host that has it, also beside controllers of version 1, because `cgroup.kill`, `cpu.stat` and the programs that
//! guard ports are there.

mod cpu;
mod gauges;
mod hierarchy;
mod io;
mod memory;
mod mount_unified;
mod mounts;
mod moves;
mod pids;
mod root;
mod unified;

use std::fmt;
use std::sync::Arc;

pub use cpu::Cpu;
pub use gauges::Gauge;
pub use hierarchy::{Hierarchy, Version};
pub use io::Io;
pub use memory::Memory;
pub(crate) use mount_unified::mount_unified;
pub use mounts::{Cgroups, Mounted, parse_mounts};
pub use pids::Pids;
pub(crate) use root::default_root;
pub use unified::Unified;
pub(crate) use unified::pressure;

use crate::spec::{ContainerId, Resources};

/// Something about a cgroup failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or directory of a cgroup.
    #[error("{verb} {path}")]
    File {
        /// What was done: `write 1 to`, `create`...
        verb: String,
        /// The file.
        path: String,
        /// Why it failed.
        source: std::io::Error,
    },
    /// A hierarchy that the host does not have or does not let us use.
    #[error("{what}: {reason}")]
    Missing {
        /// The controller.
        what: &'static str,
        /// What is missing, and how to get it.
        reason: String,
    },
}

/// How far the limits of a running container were changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// They are what was asked for.
    Whole,
    /// Some are still higher, as the container uses more than it is to have. To be tried again later.
    Partly,
}

impl Change {
    /// What two changes come to.
    pub fn and(self, other: Change) -> Change {
        match self {
            Change::Whole => other,
            Change::Partly => self,
        }
    }
}

/// One resource that a cgroup limits and counts.
pub trait Controller: Send + Sync + fmt::Debug {
    /// The directory tree that it is bound to.
    fn hierarchy(&self) -> &Arc<Hierarchy>;
    /// Sets the limits of a container whose directory exists; may be repeated while it runs.
    fn apply(&self, container: &ContainerId, resources: &Resources) -> Result<(), Error>;
    /// The files that say what a container uses.
    fn gauges(&self) -> &'static [Gauge];
}
