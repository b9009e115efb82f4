//! Isolators. Each enforces one aspect of a container's isolation, has its own file, and is independent of the others.
//! An isolator sets cgroup limits, or adds steps to the [`LaunchPlan`]: the list of system calls that run in the new
//! process before it executes the task's program.

mod bpf_storage;
mod capabilities;
mod config;
mod cpu;
mod devices;
mod filesystem;
mod io;
mod landlock;
mod memory;
mod namespaces;
mod network;
mod pids;
mod ports;
mod rlimits;
mod seccomp;
mod user;
mod volumes;

use std::ffi::CString;
use std::fmt;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::Arc;

use proffer_shim::plan::Steps;

use crate::container::cgroups::{self, Cgroups, UpdateOutcome};
use crate::container::edits::{DeviceNode, Mount};
use crate::spec::{ContainerId, ContainerSpec, EnforcementNote, RefusedBinds, Resources, Usage};

pub use config::{Config, ISOLATORS};
pub(crate) use rlimits::{RLIMITS, raise_open_files, settable_rlimit_max};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Cgroup(#[from] cgroups::Error),
    #[error("failed to {action}")]
    System {
        /// The operation, as a verb phrase.
        action: String,
        source: std::io::Error,
    },
    /// The host cannot enforce the isolator.
    #[error("isolation: {isolator} cannot be enforced on this host: {reason}")]
    Unenforceable { isolator: &'static str, reason: String },
    /// The container spec is invalid or not allowed.
    #[error("{field}: {reason}")]
    Rejected {
        /// The field of the spec.
        field: &'static str,
        /// The problem, and what would be accepted.
        reason: String,
    },
}

impl Error {
    fn rejected(field: &'static str, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Error::Rejected { field, reason }
    }

    fn unenforceable(isolator: &'static str, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Error::Unenforceable { isolator, reason }
    }

    /// Returns the system's error number, or zero for a rejection.
    pub fn errno(&self) -> i32 {
        match self {
            Error::Cgroup(cgroups::Error::File { source, .. }) | Error::System { source, .. } => {
                source.raw_os_error().unwrap_or(0)
            }
            _ => 0,
        }
    }
}

fn system_error(action: impl Into<String>) -> impl FnOnce(std::io::Error) -> Error {
    let action = action.into();
    move |source| Error::System { action, source }
}

/// The steps between the creation of the child process and its `execve`. The phases run in field order.
#[derive(Debug, Default)]
pub struct LaunchPlan {
    /// True if the container's supervisor process (the shim) becomes process 1 of a new pid namespace.
    pub pid_namespace: bool,
    /// Other `CLONE_NEW*` flags.
    pub clone_flags: u64,
    /// The cgroup files that the supervisor monitors.
    pub watched: WatchedFiles,
    /// The device nodes that assigned devices and isolator modules (plugins) add to `/dev`. Set before the isolators
    /// run.
    pub devices: Vec<DeviceNode>,
    /// The mounts that assigned devices and isolator modules add. Set before the isolators run.
    pub edit_mounts: Vec<Mount>,
    /// The path at which the image is mounted while OCI hooks run, if any do. Set before the isolators run.
    pub staged_root: Option<PathBuf>,
    /// Opens mount sources while the host's mounts are still visible.
    pub mount_sources: Steps,
    /// Sets up the mounts.
    pub mounts: Steps,
    /// Attaches the volumes.
    pub volumes: Steps,
    /// Detaches the host's root after the hooks, if the image was staged.
    pub pivot: Steps,
    /// Creates the Landlock rules while their paths can still be opened.
    pub rules: Steps,
    /// Sets resource limits and switches to the user.
    pub privileges: Steps,
    /// The last phase, after the standard streams are open: drops the privileges that earlier phases needed.
    pub confinement: Steps,
    /// Writable paths inside the container, besides its sandbox, `/tmp` and `/dev`.
    pub writable: Vec<CString>,
}

/// Paths of cgroup files that the supervisor watches, or reads at exit. Empty if not applicable.
#[derive(Clone, Debug, Default)]
pub struct WatchedFiles {
    /// v1 `memory.oom_control`.
    pub oom_control: String,
    /// v1 `cgroup.event_control`.
    pub oom_event_control: String,
    /// v2 `memory.events`.
    pub oom_events: String,
    pub memory_limit: String,
    pub memory_peak: String,
}

/// One aspect of isolation. Methods may block, run off the event loop, and are idempotent.
pub trait Isolator: Send + Sync + fmt::Debug {
    /// The name operators write in `--isolation`, for example `ports`.
    fn name(&self) -> &'static str;

    /// Describes how it is enforced on this host.
    fn note(&self) -> EnforcementNote;

    /// Returns the mount that all containers share, for [`proffer_shim::plan::Step::AttachShared`]. At most one
    /// isolator has one.
    fn shared_mount(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    /// Returns the capability bounding set of all containers. At most one isolator has one.
    fn bounding_set(&self) -> Option<u64> {
        None
    }

    /// Lists the containers for which it keeps state, including those of a previous agent process.
    fn containers(&self) -> Vec<ContainerId> {
        Vec::new()
    }

    /// Sets limits on the container's cgroups. Runs for all isolators before any `prepare`, so it may fill `watched`
    /// of the plan.
    fn apply_limits(&self, _container: &ContainerSpec, _plan: &mut LaunchPlan) -> Result<(), Error> {
        Ok(())
    }

    /// Adds the steps that set up the container's view of the host, including its sandbox.
    fn prepare(&self, _container: &ContainerSpec, _plan: &mut LaunchPlan) -> Result<(), Error> {
        Ok(())
    }

    /// Adds the steps that drop privileges, to `rules`, `privileges`, `confinement` and `writable` of the plan. Also
    /// called for an exec.
    fn drop_privileges(&self, _container: &ContainerSpec, _plan: &mut LaunchPlan) -> Result<(), Error> {
        Ok(())
    }

    /// Changes the limits of a running container, but never below its current usage.
    fn update(&self, _container: &ContainerId, _resources: &Resources) -> Result<UpdateOutcome, Error> {
        Ok(UpdateOutcome::Complete)
    }

    /// Replaces the device nodes that a running container may use.
    fn replace_devices(&self, _container: &ContainerId, _nodes: &[DeviceNode]) -> Result<(), Error> {
        Ok(())
    }

    /// Adds its statistics to `usage`.
    fn usage(&self, _container: &ContainerId, _usage: &mut Usage) -> Result<(), Error> {
        Ok(())
    }

    /// Returns the `bind(2)` calls of the container or its pod that this isolator has refused.
    fn refused_binds(&self, _container: &ContainerId) -> Option<RefusedBinds> {
        None
    }

    /// Removes its state for a container. The container may be unknown.
    fn cleanup(&self, _container: &ContainerId) {}
}

/// Isolators that are skipped with a warning if the host lacks them, unless the operator named them.
const OPTIONAL: &[&str] = &["network", "io", "landlock", "seccomp"];

/// Opens the configured isolators, in the order of [`ISOLATORS`].
pub(crate) fn open(config: &Config, cgroups: &Arc<Cgroups>) -> Result<OpenedIsolators, Error> {
    let mut opened = OpenedIsolators::default();
    let enabled = |name: &&&str| config.isolation.iter().any(|enabled| enabled == **name);
    for name in ISOLATORS.iter().filter(enabled) {
        match open_one(name, config, cgroups, &opened.isolators) {
            Ok(isolator) => opened.isolators.push(isolator),
            Err(Error::Unenforceable { isolator, reason })
                if !config.policy.explicit_isolators && OPTIONAL.contains(&isolator) =>
            {
                opened.missing.push(EnforcementNote::unenforced(isolator, reason));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(opened)
}

/// The usable isolators, and notes on the unavailable ones.
#[derive(Debug, Default)]
pub(crate) struct OpenedIsolators {
    pub(crate) isolators: Vec<Box<dyn Isolator>>,
    pub(crate) missing: Vec<EnforcementNote>,
}

fn open_one(
    name: &str,
    config: &Config,
    cgroups: &Arc<Cgroups>,
    earlier: &[Box<dyn Isolator>],
) -> Result<Box<dyn Isolator>, Error> {
    Ok(match name {
        "cpu" => Box::new(cpu::CpuIsolator::new(cgroups)?),
        "memory" => Box::new(memory::MemoryIsolator::new(cgroups)?),
        "pids" => Box::new(pids::PidsIsolator::new(cgroups, config.pids_max_default)?),
        "ports" => Box::new(ports::PortsIsolator::new(cgroups, config.policy.task_address)?),
        "devices" => Box::new(devices::DevicesIsolator::new(cgroups)?),
        "network" => Box::new(network::NetworkIsolator::new(cgroups)?),
        "io" => Box::new(io::IoIsolator::new(config, cgroups)?),
        "namespaces" => Box::new(namespaces::NamespacesIsolator),
        "filesystem" => Box::new(filesystem::FilesystemIsolator::new(config)?),
        "volumes" => Box::new(volumes::VolumesIsolator::new(config)?),
        "rlimits" => Box::new(rlimits::RlimitsIsolator::new()),
        "capabilities" => Box::new(capabilities::CapabilitiesIsolator::new(config)?),
        "landlock" => Box::new(landlock::LandlockIsolator::new(config)?),
        "seccomp" => Box::new(seccomp::SeccompIsolator::new(config, earlier)?),
        _ => Box::new(user::UserIsolator),
    })
}

fn missing(isolator: &'static str) -> Error {
    Error::unenforceable(isolator, "its cgroup controller was not opened")
}

/// Converts a path or string for the launch plan.
fn c_string(field: &'static str, text: impl Into<Vec<u8>>) -> Result<CString, Error> {
    CString::new(text).map_err(|_| Error::rejected(field, "must not contain a NUL character"))
}

fn kernel_version() -> Option<(u32, u32)> {
    let uname = rustix::system::uname();
    let mut numbers = uname
        .release()
        .to_str()
        .ok()?
        .split(|letter: char| !letter.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Returns a warning if cgroup BPF programs may miss sockets on this host. Once anything uses `net_cls` or `net_prio`,
/// as Docker may, Linux before 5.15 assigns new sockets to the root cgroup ("cgroup: disabling cgroup2 socket
/// matching").
fn socket_matching_warning(cgroups: &Cgroups) -> Option<&'static str> {
    let hierarchies = cgroups.hierarchies().iter();
    let is_hybrid = hierarchies
        .map(|hierarchy| hierarchy.version)
        .any(|version| version == cgroups::Version::V1);
    may_miss_sockets(is_hybrid, kernel_version())
        .then_some("; but not once anything uses net_cls or net_prio, as Docker may: that needs Linux 5.15")
}

fn may_miss_sockets(is_hybrid: bool, kernel: Option<(u32, u32)>) -> bool {
    is_hybrid && kernel.is_some_and(|kernel| kernel < (5, 15))
}

fn version_note(isolator: &'static str, controller: &dyn cgroups::Controller, text: &str) -> EnforcementNote {
    let version = match controller.hierarchy().version {
        cgroups::Version::V1 => "cgroup v1",
        cgroups::Version::V2 => "cgroup v2",
    };
    EnforcementNote::enforced(isolator, format!("{version}: {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_kernels_of_hybrid_hosts_may_miss_sockets() {
        assert!(kernel_version().is_some());
        assert!(may_miss_sockets(true, Some((5, 14))));
        assert!(!may_miss_sockets(true, Some((5, 15))) && !may_miss_sockets(true, Some((6, 1))));
        assert!(!may_miss_sockets(false, Some((5, 14))) && !may_miss_sockets(true, None));
    }
}
