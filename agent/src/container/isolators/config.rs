//! The settings of the isolators.

use std::path::PathBuf;

use crate::spec::{LogLimits, Policy};

/// The configuration of the containerizer and its isolators.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory for the shim binary and container state. It must be local, and used by one agent only.
    pub runtime_dir: PathBuf,
    /// The fallback directory for the shim binary if `runtime_dir` is mounted `noexec`, as `/run` often is.
    pub fallback_shim_dir: PathBuf,
    /// The agent's cgroup under the root of each hierarchy, for example `proffer/agent-5051`. It must be unique on the
    /// host, because `recover` destroys unknown cgroups under it.
    pub cgroup_root: String,
    /// The isolators in use, by name; [`ISOLATORS`] for all.
    pub isolation: Vec<String>,
    /// The default limit on a container's processes and threads.
    pub pids_max_default: u64,
    pub policy: Policy,
    pub logs: LogLimits,
}

pub const ISOLATORS: &[&str] = &[
    "cpu",
    "memory",
    "pids",
    "ports",
    "devices",
    "network",
    "io",
    "namespaces",
    "filesystem",
    "volumes",
    "rlimits",
    "capabilities",
    "user",
    "landlock",
    "seccomp",
];
