//! The container spec and related plain data types: resources, volumes, policy, exit status and usage.

mod refused_binds;
mod refused_connections;

pub use proffer_proto::output_labels;
pub(crate) use proffer_proto::output_labels::task_label;

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_images::{IdRange, WritableLayer};
use proffer_proto::v1::{self, capability_info::Capability};
use serde::{Deserialize, Serialize};

pub use refused_binds::RefusedBinds;
pub use refused_connections::{Refusals, RefusedConnections};

/// A container ID: 1 to 128 characters of `[A-Za-z0-9._-]`, without leading, trailing or consecutive dots. It is used
/// as the name of directories and cgroups. A dot marks nesting: the container `pod.task` belongs to `pod`, a group of
/// containers with common limits.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ContainerId(pub String);

impl ContainerId {
    pub const LENGTH_MAX: usize = 128;

    /// Returns true if the ID is safe to use as a path component.
    pub fn is_valid(&self) -> bool {
        let name = self.0.as_bytes();
        name.len() <= Self::LENGTH_MAX
            && name.split(|byte| *byte == b'.').all(|part| !part.is_empty())
            && name
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'))
    }

    /// Returns the enclosing pod: the part before the last dot.
    pub fn pod(&self) -> Option<ContainerId> {
        self.0.rsplit_once('.').map(|(pod, _)| ContainerId(pod.to_owned()))
    }

    /// Returns its cgroup, relative to the agent's root cgroup. A pod's containers are nested in the pod's cgroup.
    pub(crate) fn cgroup(&self) -> String {
        self.0.replace('.', "/")
    }

    /// The inverse of [`Self::cgroup`]. Returns `None` if the path is not a valid container ID.
    pub(crate) fn from_cgroup(path: &Path) -> Option<ContainerId> {
        let id = ContainerId(path.to_str()?.replace('/', "."));
        id.is_valid().then_some(id)
    }

    pub fn to_wire(&self) -> v1::ContainerId {
        let (pod, leaf) = match self.0.rsplit_once('.') {
            Some((pod, leaf)) => (Some(pod), leaf),
            None => (None, self.as_str()),
        };
        v1::ContainerId {
            value: leaf.to_owned(),
            parent: pod.map(|pod| Box::new(pod.into())),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ContainerId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The credentials of a container's processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// The whole list of supplementary groups; replaces the agent's.
    pub groups: Vec<u32>,
}

/// A revocable CPU gets the normal weight divided by this number. Mesos is similar, with 10 shares instead of 1024.
const REVOCABLE_WEIGHT_DIVISOR: u64 = 100;

/// The upper limit of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Limit {
    /// The limit equals the requested amount.
    #[default]
    Requested,
    /// Up to this amount, in the unit of the request.
    At(u64),
    /// No limit at the container level.
    Unlimited,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// The requested CPUs, in thousandths. They set the CPU weight, and also the quota if `cpus_limit` is `Requested`.
    pub cpus_thousandths: u64,
    /// The part of `cpus_thousandths` that is revocable. It adds almost no weight, so it gets only idle CPU time.
    pub cpus_revocable_thousandths: u64,
    /// The quota, in thousandths of a CPU.
    pub cpus_limit: Limit,
    /// True if the container runs only batch work, from which others may take a CPU at once.
    pub is_batch: bool,
    /// The requested memory. It is also the hard limit if `memory_limit` is `Requested`.
    pub memory_bytes: u64,
    /// The hard limit, in bytes.
    pub memory_limit: Limit,
    /// The limit on processes and threads; `None` for the agent's default.
    pub pids_max: Option<u64>,
    pub disk_bytes: Option<u64>,
    /// The ports that may be bound, both ends included.
    pub ports: Vec<RangeInclusive<u16>>,
    /// The number of devices, or units of a module, to assign, by resource name.
    pub devices: BTreeMap<String, u64>,
    /// The other scalar resources, in thousandths. Only isolator modules enforce them.
    pub custom_thousandths: BTreeMap<String, u64>,
}

impl Resources {
    /// Returns the container's scheduling weight, in thousandths of a CPU.
    pub fn weight_thousandths(&self) -> u64 {
        let non_revocable = self.cpus_thousandths.saturating_sub(self.cpus_revocable_thousandths);
        non_revocable + self.cpus_revocable_thousandths / REVOCABLE_WEIGHT_DIVISOR
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ContainerInput {
    /// `/dev/null`.
    #[default]
    Empty,
    Pipe,
    /// A terminal of this size that the agent can attach to. Its output also goes to the file `stdout`.
    Terminal(WindowSize),
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowSize {
    pub rows: u16,
    pub columns: u16,
}

/// The complete description of a container to launch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerSpec {
    pub id: ContainerId,
    /// The program and its arguments; a shell command is `["/bin/sh", "-c", value]`. A program without a `/` is
    /// searched in the `PATH` of `environment`. The first element is both the file and `argv[0]`.
    pub argv: Vec<String>,
    /// The whole environment; nothing is inherited from the agent.
    pub environment: Vec<(String, String)>,
    pub user: User,
    /// True if the operator allows uid 0. Otherwise a spec with uid 0 is rejected.
    pub root_allowed: bool,
    /// The absolute path of the sandbox. It must exist and belong to the user. `stdout` and `stderr` are appended to
    /// files in it.
    pub sandbox: PathBuf,
    /// Its requests and limits. In a pod, the pod limits the total and owns the ports.
    pub resources: Resources,
    /// Its requested deviations from the default confinement.
    pub confinement: Confinement,
    pub input: ContainerInput,
    /// True if its output is subject to backpressure from a reader's acknowledgements.
    pub attached: bool,
    /// The directory that it shares with the other tasks of its pod; none outside a pod.
    pub shared: Option<PathBuf>,
    pub volumes: Vec<Volume>,
    /// Its hostname, if it differs from the host's.
    pub hostname: Option<String>,
    /// The network that it joins; `None` for the host network.
    pub network: Option<JoinedNetwork>,
    /// A file named `resolv.conf` that replaces the one of the container's network or of the host.
    pub resolv_conf: Option<PathBuf>,
    /// The image to use as its root file system.
    pub image: Option<ImageRoot>,
}

/// An image as a container's root file system. Changes are stored in the sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRoot {
    pub directory: PathBuf,
    /// The layers' names in that directory, topmost first.
    pub layers: Vec<String>,
    pub working_directory: PathBuf,
    /// True if the layers are known to contain the working directory and the standard mount points.
    #[serde(default, rename = "has_places")]
    pub has_mount_points: bool,
    /// The host's ID range for the image's users; `None` without a user namespace.
    pub ids: Option<IdRange>,
    /// True if the program is process 1 of a pid namespace.
    #[serde(default)]
    pub is_pid_1: bool,
}

impl ImageRoot {
    /// The sandbox's path inside the container.
    pub const SANDBOX: &str = "/mnt/mesos/sandbox";
    /// The sandbox directory that holds the writable layer. Only root can enter it.
    pub const LAYER_DIRECTORY: &str = ".image";

    pub(crate) fn upper(&self, sandbox: &Path) -> WritableLayer {
        let layers = self.layers.iter().map(|name| self.directory.join(name));
        WritableLayer::new(&sandbox.join(Self::LAYER_DIRECTORY), layers, self.ids)
    }

    /// Creates the writable layer, with the mount points that the image lacks.
    pub(crate) fn create_writable_layer(&self, sandbox: &Path) -> std::io::Result<()> {
        let upper = self.upper(sandbox);
        upper.create()?;
        match self.has_mount_points {
            true => Ok(()),
            false => upper.create_mount_points(&self.working_directory),
        }
    }

    /// Maps a host ID to the ID inside the image. IDs outside the range are unchanged.
    pub(crate) fn id_in_image(&self, id: u32) -> u32 {
        let inner = self
            .ids
            .and_then(|ids| id.checked_sub(ids.first).filter(|id| *id < ids.count));
        inner.unwrap_or(id)
    }
}

impl ContainerSpec {
    /// Returns the sandbox's path inside the container.
    pub(crate) fn sandbox_in_container(&self) -> &Path {
        match self.image {
            Some(_) => Path::new(ImageRoot::SANDBOX),
            None => &self.sandbox,
        }
    }

    pub(crate) fn working_directory(&self) -> &Path {
        self.image
            .as_ref()
            .map_or(&self.sandbox, |image| &image.working_directory)
    }

    /// Returns the host's ID range for the container's user namespace, if it has one.
    pub(crate) fn ids(&self) -> Option<IdRange> {
        self.image.as_ref()?.ids
    }

    /// Returns true if the program starts as root in the user namespace of images, and so can switch users.
    pub(crate) fn is_image_root(&self) -> bool {
        self.ids().is_some_and(|ids| ids.first == self.user.uid)
    }

    /// Returns the uid and gid as the program sees them.
    pub(crate) fn owner_in_container(&self) -> (u32, u32) {
        let inner = |id: u32| self.image.as_ref().map_or(id, |image| image.id_in_image(id));
        (inner(self.user.uid), inner(self.user.gid))
    }
}

/// An existing network namespace for a container to join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedNetwork {
    pub namespace: PathBuf,
    /// Files to mount over those of the same name in `/etc`.
    pub files: Vec<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    pub source: VolumeSource,
    /// The mount point, without `.` or `..`: a path in the sandbox, which is created, or an existing absolute path.
    pub target: PathBuf,
    pub read_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeSource {
    /// A host path under a directory that the operator allows.
    Host { allowed: PathBuf, path: PathBuf },
    /// A directory in the sandbox, created if missing.
    Sandbox { path: PathBuf },
    /// A directory in the pod's sandbox, which all its tasks may mount.
    Pod {
        /// The path below the pod's sandbox.
        path: PathBuf,
    },
    /// A persistent volume, a directory of the agent.
    Persistent { path: PathBuf },
    /// A file with these bytes, and with this mode instead of the default.
    Secret { bytes: SecretBytes, mode: Option<u32> },
}

/// Bytes that `Debug` redacts.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretBytes(Vec<u8>);

impl SecretBytes {
    pub fn new(bytes: Vec<u8>) -> Self {
        SecretBytes(bytes)
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

/// The privileges and resource limits that a container requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Confinement {
    /// The limits that override the agent's own.
    pub rlimits: Vec<ResourceLimit>,
    /// The mask of effective capabilities.
    pub effective: u64,
    /// The mask of additional capabilities in the bounding set.
    pub bounding: u64,
    /// True to disable seccomp.
    pub unconfined: bool,
}

/// A `setrlimit(2)` limit; `u64::MAX` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceLimit {
    /// `RLIMIT_*`.
    pub resource: u32,
    pub soft: u64,
    pub hard: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// The total size of each stream's files, in bytes.
    pub bytes_max: u64,
    /// The number of files per stream. The oldest is removed when a new one starts.
    pub files: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// True if the operator named the isolators. An unavailable optional isolator is then an error instead of a
    /// warning.
    pub explicit_isolators: bool,
    /// True if the agent runs without privileges, and uses only the isolators that work that way.
    pub rootless: bool,
    /// The mask of capabilities that containers may request.
    pub capabilities: u64,
    /// The highest hard limits that containers may request, by their names in the v1 API.
    pub rlimits_max: Vec<(&'static str, u64)>,
    /// True if containers may disable seccomp.
    pub unconfined: bool,
    /// True if a container that requests Docker's `privileged` runs without privileges, instead of being rejected.
    pub drop_privileged: bool,
    /// Host paths that containers may write to, subject to file permissions.
    pub writable: Vec<PathBuf>,
    /// Host directories under which containers may mount volumes.
    pub host_volumes: Vec<PathBuf>,
    /// The host directory whose subdirectories are the Docker volumes.
    pub docker_volumes: Option<PathBuf>,
    /// The parent of all sandboxes, if sandboxes are hidden. In that directory, a container sees only its own sandbox
    /// or its pod's.
    pub hidden_sandboxes: Option<PathBuf>,
    /// The devices that the operator has listed by their device nodes.
    pub devices: Vec<DeviceUnit>,
    pub discovery: Discovery,
    /// The I/O rate limits of each container.
    pub io_max: Vec<IoMax>,
    /// The address that replaces a wildcard when a container binds one of its ports.
    pub task_address: Option<Ipv4Addr>,
}

/// The resource names that cannot belong to devices or modules.
pub(crate) const BUILT_IN_RESOURCES: [&str; 4] = ["cpus", "mem", "disk", "ports"];
pub(crate) const GPUS: &str = "gpus";

pub(crate) fn scalar_resource(name: &str, value: f64) -> v1::Resource {
    v1::Resource {
        name: name.to_owned(),
        r#type: v1::value::Type::Scalar.into(),
        scalar: Some(v1::value::Scalar { value }),
        ..v1::Resource::default()
    }
}

/// The places in which the agent looks for devices and isolator modules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Discovery {
    /// The directories of CDI specifications, in rising precedence.
    pub cdi_dirs: Vec<PathBuf>,
    /// The CDI devices that the operator has given a resource name.
    pub cdi_devices: Vec<CdiSelector>,
    /// The directory with NVIDIA's device nodes, if they are to be offered as `gpus` when CDI has none.
    pub nvidia_dev: Option<PathBuf>,
    pub module_dir: Option<PathBuf>,
    /// The timeout of each call of a module.
    pub module_timeout: Duration,
}

/// All CDI devices of a kind, or one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CdiSelector {
    pub resource: String,
    pub kind: String,
    pub name: Option<String>,
}

/// `resource=vendor/class[=name]`
impl fmt::Display for CdiSelector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}", self.resource, self.kind)?;
        self.name.iter().try_for_each(|name| write!(formatter, "={name}"))
    }
}

/// A device that is assigned to one container at a time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DeviceUnit {
    pub resource: String,
    /// Its nodes. Several units may share a node.
    pub nodes: Vec<PathBuf>,
}

/// `resource=/dev/a+/dev/b`
impl fmt::Display for DeviceUnit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<_> = self.nodes.iter().map(|node| node.display().to_string()).collect();
        write!(formatter, "{}={}", self.resource, nodes.join("+"))
    }
}

/// A container's I/O limits on one block device, per second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IoMax {
    /// `major:minor`.
    pub device: String,
    pub read_bytes: Option<u64>,
    pub write_bytes: Option<u64>,
    pub read_operations: Option<u64>,
    pub write_operations: Option<u64>,
}

impl Policy {
    /// Formats a capability mask as a list of names.
    pub fn names(capabilities: u64) -> String {
        let present = (0..64).filter(|number| capabilities >> number & 1 == 1);
        let names: Vec<_> = present.map(capability_name).collect();
        if names.is_empty() {
            "none".into()
        } else {
            names.join(", ")
        }
    }
}

fn capability_name(number: i32) -> String {
    match Capability::try_from(number + CAPABILITY_ENUM_BASE) {
        Ok(capability) => capability.as_str_name().to_owned(),
        Err(_) => number.to_string(),
    }
}

/// The offset of capability numbers in the v1 API.
pub(crate) const CAPABILITY_ENUM_BASE: i32 = 1000;

/// A container whose program has been executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Launched {
    /// The main process, in the agent's pid namespace.
    pub pid: u32,
    pub shim_pid: u32,
}

/// An out-of-memory kill inside a container's own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Oom {
    /// The hard limit at the time of the kill.
    pub limit_bytes: u64,
    /// The peak usage.
    pub used_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exit {
    /// The exit code of the main process, if it exited normally.
    pub code: Option<i32>,
    /// The signal that terminated the main process.
    pub signal: Option<i32>,
    /// Set if the container was killed for reaching its memory limit.
    pub oom: Option<Oom>,
    /// True if the OOM killer hit this container because the host or the pod ran out of memory.
    pub is_oom_outside: bool,
    /// The peak memory usage, if the kernel reports it.
    pub memory_peak_bytes: Option<u64>,
    /// The CPU time in microseconds, if the kernel reports it.
    pub cpu_usec: Option<u64>,
    /// The size of the stored output; only for an attached container.
    pub output_bytes: Option<u64>,
    /// Output that could not be stored, if any.
    pub output_lost_bytes: Option<u64>,
    pub refused_binds: Option<RefusedBinds>,
    pub refused_connections: Option<Box<RefusedConnections>>,
    /// The time of the exit, if the agent was down then.
    pub ended_at: Option<std::time::SystemTime>,
    /// The outcome of storing the task's declared outputs, if it has some and its program has succeeded.
    pub outputs: Option<Result<CommittedOutputs, OutputsError>>,
    /// True if the container's shim died before it reported the exit. Its death killed the container. `code` and
    /// `signal` are then unset.
    pub lost: bool,
}

/// Outputs that are durable and recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOutputs {
    /// The digest of their manifest.
    pub manifest: String,
    /// Their disk space, with that of the logs.
    pub bytes: u64,
}

/// Why outputs were not committed. The text continues "exited with code 0, but".
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutputsError {
    NoRoom(String),
    Failed(String),
}

impl Exit {
    /// Returns the exit of a container whose shim died.
    pub(crate) fn lost() -> Self {
        Self {
            lost: true,
            ..Self::default()
        }
    }

    /// Returns the status as `waitpid` encodes it, if it is known.
    pub(crate) fn wait_status(&self) -> Option<i32> {
        match (self.code, self.signal) {
            (Some(code), _) => Some(code << 8),
            (None, signal) => signal,
        }
    }
}

/// The state of a container after an agent restart.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "it exists only during recovery")]
pub enum Recovered {
    /// It is still running.
    Running {
        /// The main process.
        pid: u32,
    },
    /// It exited while the agent was down.
    Exited(Exit),
    /// It was never started (and will not be), or the machine was rebooted.
    Unknown,
}

/// A container's resource usage. A field is `None` if the host does not account it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Usage {
    /// CPU time in user mode, microseconds.
    pub cpu_user_usec: Option<u64>,
    /// CPU time in the kernel, microseconds.
    pub cpu_system_usec: Option<u64>,
    /// Total CPU time, microseconds.
    pub cpu_usec: Option<u64>,
    /// Elapsed quota periods.
    pub cpu_periods: Option<u64>,
    /// Quota periods in which it was throttled.
    pub cpu_periods_throttled: Option<u64>,
    /// Time throttled, microseconds.
    pub cpu_throttled_usec: Option<u64>,
    /// Memory charged now.
    pub memory_bytes: Option<u64>,
    pub memory_anon_bytes: Option<u64>,
    /// Page cache.
    pub memory_file_bytes: Option<u64>,
    /// The peak of charged memory.
    pub memory_peak_bytes: Option<u64>,
    /// The hard limit.
    pub memory_limit_bytes: Option<u64>,
    pub memory_mapped_bytes: Option<u64>,
    /// Memory that cannot be reclaimed.
    pub memory_unevictable_bytes: Option<u64>,
    pub memory_swap_bytes: Option<u64>,
    pub processes: Option<u64>,
    /// Threads, which is what `pids_max` limits.
    pub pids: Option<u64>,
    pub io_read_bytes: Option<u64>,
    pub io_written_bytes: Option<u64>,
    pub io_reads: Option<u64>,
    pub io_writes: Option<u64>,
    pub network_received_bytes: Option<u64>,
    pub network_received_packets: Option<u64>,
    pub network_sent_bytes: Option<u64>,
    pub network_sent_packets: Option<u64>,
    pub cpu_pressure: Option<Pressure>,
    pub memory_pressure: Option<Pressure>,
    pub io_pressure: Option<Pressure>,
}

/// Pressure stall information (PSI): the time that processes waited for a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Pressure {
    /// The share of the last ten seconds in which some processes stalled.
    pub some_percent: f64,
    /// The share of the last ten seconds in which all processes stalled.
    pub full_percent: f64,
    /// The total time in which some processes stalled, in microseconds.
    pub some_usec: u64,
    /// The total time in which all processes stalled, in microseconds.
    pub full_usec: u64,
}

/// A report on how one isolator is enforced on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnforcementNote {
    pub isolator: &'static str,
    /// The mechanism, or what is missing, for the operator.
    pub text: String,
    /// True if it is fully enforced. Otherwise the agent logs a warning.
    pub enforced: bool,
}

impl EnforcementNote {
    pub(crate) fn enforced(isolator: &'static str, text: impl Into<String>) -> Self {
        Self {
            isolator,
            text: text.into(),
            enforced: true,
        }
    }

    pub(crate) fn unenforced(isolator: &'static str, text: impl Into<String>) -> Self {
        Self {
            enforced: false,
            ..Self::enforced(isolator, text)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_root_keeps_its_stored_field_names() {
        let stored = serde_json::json!({
            "directory": "/layers", "layers": ["a"], "working_directory": "/", "has_places": true, "ids": null, "is_pid_1": true,
        });
        let root: ImageRoot = serde_json::from_value(stored.clone()).unwrap();
        assert!(root.has_mount_points);
        assert_eq!(serde_json::to_value(root).unwrap(), stored);
    }

    #[test]
    fn a_name_that_could_leave_its_directory_is_not_valid() {
        for good in ["a", "a-b_c.d", "0123"] {
            assert!(ContainerId(good.into()).is_valid(), "{good}");
        }
        let long = "x".repeat(129);
        for bad in [
            "",
            ".",
            "..",
            ".a",
            "a.",
            "a..b",
            "a/b",
            "a\0b",
            "a b",
            "ä",
            long.as_str(),
        ] {
            assert!(!ContainerId(bad.into()).is_valid(), "{bad:?}");
        }
    }
}
