//! The settings of the isolators.

use std::path::PathBuf;

use crate::spec::{LogLimits, Policy};

/// How containers are made on this host.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where the shim's binary and the containers' state live; on a local file system, used by one agent only.
    pub runtime_dir: PathBuf,
    /// Where the shim's binary lives where the file system of `runtime_dir` allows no execution, as `/run` does on many hosts.
    pub launcher_dir: PathBuf,
    /// The path of our own cgroup below the root of each hierarchy, unique on the host, for example `proffer/agent-5051`.
    /// Whatever is below it and not known to `recover` is destroyed.
    pub cgroup_root: String,
    /// The isolators in use, by name; [`ISOLATORS`] for all.
    pub isolation: Vec<String>,
    /// The limit of processes and threads for containers that name none.
    pub pids_max_default: u64,
    /// What the operator lets containers do.
    pub policy: Policy,
    /// How much of a container's output is kept.
    pub logs: LogLimits,
}

/// Every isolator's name.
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
