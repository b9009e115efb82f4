//! The containerizer, which launches, monitors and destroys containers.
//!
//! Each container has its own supervisor, a `proffer-shim` process that outlives the agent. The methods are called in
//! this order for each container:
//!
//! ```text
//! launch -> (update, signal, usage)* -> wait returns, by itself or after destroy -> the caller checkpoints the exit -> forget
//! ```
//!
//! After an agent restart, `recover` must be called once, before any other method.

mod console;
mod container;
mod edit_records;
mod edits;
mod exec;
mod hooks;
mod launch;
mod network;
mod records;
mod recovery;
mod rootless;
mod shim;
mod start_hooks;
mod starter;
mod stop;
mod user_namespace;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_errors::with_causes;
use proffer_shim::plan::{CAPABILITIES_ARGUMENT, ROOTLESS_NAMESPACES_ARGUMENT, ROOTLESS_PLAIN_ARGUMENT};
use proffer_shim::record;

use self::container::Container;
use self::edit_records::EditRecords;
use self::records::StateFiles;
use self::starter::Starter;
use self::user_namespace::UserNamespaces;
use crate::container::cgroups::{self, BatchPriority, Cgroups, Hierarchy, UpdateOutcome};
use crate::container::inventory::Inventory;
use crate::container::isolators::{self, Isolator};
use crate::container::users;
use crate::faults;

pub use crate::container::isolators::{Config, ISOLATORS};
pub use crate::spec::{
    Confinement, ContainerId, ContainerInput, ContainerSpec, DeviceUnit, Discovery, EnforcementNote, Exit, ImageRoot,
    IoMax, JoinedNetwork, Launched, Limit, LogLimits, Oom, Policy, Pressure, Recovered, RefusedBinds, ResourceLimit,
    Resources, SecretBytes, Usage, User, Volume, VolumeSource, WindowSize,
};
pub use console::Console;
pub use edits::ModuleUsage;
pub use exec::{ExecProcess, Streams};

/// How long a supervisor may take to exit after its container.
const SUPERVISOR_EXIT_TIMEOUT_SECS: i64 = 10;

/// A failed launch. Its cgroups and records have been removed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("container {id}: failed to {stage}: {reason}")]
pub struct LaunchError {
    pub id: ContainerId,
    /// The failed step as a verb phrase, for example `execute /bin/nothing`.
    pub stage: String,
    /// The system's error text, or the problem with the spec.
    pub reason: String,
    /// The system's error number; zero if the spec was rejected.
    pub errno: i32,
    /// True if the failed step is the `execve` of the program.
    pub is_exec: bool,
}

/// A containerizer error other than a failed launch.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An unknown name in [`Config::isolation`].
    #[error("isolation: unknown isolator {name:?}, expected one of {ISOLATORS:?}")]
    UnknownIsolator { name: String },
    #[error("unknown container {0}")]
    UnknownContainer(ContainerId),
    /// The container has not exited.
    #[error("container {0} is still running")]
    Running(ContainerId),
    /// Another process uses the runtime directory.
    #[error("{} is in use by another agent", .0.display())]
    Busy(PathBuf),
    /// No directory can hold the shim binary.
    #[error(
        "{} and {} are on file systems that are mounted noexec; put --runtime-dir or --work-dir on one that \
         allows execution",
        .0.display(), .1.display()
    )]
    NoExecution(PathBuf, PathBuf),
    /// [`Config::cgroup_root`] is not a relative path of plain names.
    #[error("cgroup_root: {0:?} must be a relative path whose components use only [A-Za-z0-9._@:-]")]
    CgroupRoot(String),
    #[error(transparent)]
    Isolation(isolators::Error),
    /// Some limits could not be changed. The others were applied.
    #[error("{}", .0.iter().map(|error| with_causes(error)).collect::<Vec<_>>().join("; "))]
    Limits(Vec<isolators::Error>),
    #[error("failed to {action}")]
    System {
        /// The operation, as a verb phrase.
        action: String,
        source: std::io::Error,
    },
}

/// A cheaply cloneable handle to the containerizer. Any task may call it, and calls for different containers run in
/// parallel.
#[derive(Clone, Debug)]
pub struct Containerizer {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    starter: Starter,
    users: UserNamespaces,
    /// `None` for an agent that runs as root.
    rootless: Option<rootless::Host>,
    boot_id: String,
    records: StateFiles,
    isolators: Vec<Box<dyn Isolator>>,
    inventory: Inventory,
    edit_records: EditRecords,
    cgroups: Arc<Cgroups>,
    containers: Mutex<HashMap<ContainerId, Arc<Container>>>,
    logs: LogLimits,
    /// The last applied resources of each pod (a group of containers under one parent cgroup).
    pods: Mutex<HashMap<ContainerId, Resources>>,
}

impl Containerizer {
    /// Unpacks the shim, opens the cgroup hierarchies and the isolators, and reports how each is enforced. Fails if a
    /// required isolator cannot be enforced.
    pub fn open(mut config: Config) -> Result<(Self, Vec<EnforcementNote>), Error> {
        if let Some(name) = config.isolation.iter().find(|name| !ISOLATORS.contains(&name.as_str())) {
            return Err(Error::UnknownIsolator { name: name.clone() });
        }
        check_cgroup_root(&config.cgroup_root)?;
        isolators::raise_open_files();
        let records = StateFiles::open(&config.runtime_dir).map_err(system_error("open the runtime directory"))?;
        let records = records.ok_or_else(|| Error::Busy(config.runtime_dir.clone()))?;
        let shim =
            shim::install(&config.runtime_dir, &config.fallback_shim_dir).map_err(system_error("unpack the shim"))?;
        let shim =
            shim.ok_or_else(|| Error::NoExecution(config.runtime_dir.clone(), config.fallback_shim_dir.clone()))?;
        let boot_id =
            std::fs::read_to_string("/proc/sys/kernel/random/boot_id").map_err(system_error("read the boot id"))?;
        let mountinfo = std::fs::read_to_string("/proc/self/mountinfo").map_err(system_error("read the mounts"))?;
        let rootless = config.policy.rootless.then(|| rootless::Host::probe(&shim, &config));
        let (mut mounted, unavailable) = match &rootless {
            Some(host) => (host.cgroups.clone(), host.remove_unavailable_isolators(&mut config)?),
            None => (cgroups::parse_mounts(&mountinfo), Vec::new()),
        };
        let is_enabled = |name: &&'static str| config.isolation.iter().any(|isolator| isolator == name);
        if mounted.v2.is_none() && rootless.is_none() {
            let found = cgroups::mount_unified();
            let found = found.inspect_err(|error| tracing::warn!(%error, "failed to mount cgroup2"));
            mounted.v2 = found.ok();
        }
        let mut controllers: Vec<&'static str> = ["cpu", "memory", "pids"].into_iter().filter(is_enabled).collect();
        controllers
            .extend(Some("io").filter(|io| is_enabled(io) && (config.policy.explicit_isolators || mounted.has(io))));
        let cgroups = Cgroups::open(&mounted, &config.cgroup_root, &controllers).map_err(cgroup_error)?;
        let cgroups = Arc::new(cgroups);
        let isolators::OpenedIsolators { isolators, missing } =
            isolators::open(&config, &cgroups).map_err(Error::Isolation)?;
        let enforcement_notes = enforcement_notes(&isolators, &[missing, unavailable].concat());
        let has_devices = isolators.iter().any(|isolator| isolator.name() == "devices");
        let inventory = Inventory::open(&config.policy, &config.runtime_dir, has_devices)
            .map_err(system_error("read the device assignments"))?;
        let edit_records =
            EditRecords::open(&config.runtime_dir).map_err(system_error("read the device and module records"))?;
        let boot_id = boot_id.trim().to_owned();
        let shared_mount = isolators.iter().find_map(|isolator| isolator.shared_mount());
        let shared_mount = shared_mount.map(|mount| mount.try_clone_to_owned()).transpose();
        let users = UserNamespaces::new(&shim);
        let bounding_set = isolators.iter().find_map(|isolator| isolator.bounding_set());
        let settings = starter::StarterSettings {
            program: shim,
            argument: match &rootless {
                Some(host) if host.has_user_namespaces() => Some(ROOTLESS_NAMESPACES_ARGUMENT.to_owned()),
                Some(_) => Some(ROOTLESS_PLAIN_ARGUMENT.to_owned()),
                None => bounding_set.map(|mask| format!("{CAPABILITIES_ARGUMENT}{mask:x}")),
            },
            shared_mount: shared_mount.map_err(system_error("duplicate the shared mount's descriptor"))?,
        };
        let starter = Starter::open(settings).map_err(system_error("spawn the starter process"))?;
        let inner = Inner {
            starter,
            users,
            rootless,
            boot_id,
            records,
            isolators,
            inventory,
            edit_records,
            cgroups,
            containers: Mutex::default(),
            logs: config.logs,
            pods: Mutex::default(),
        };
        Ok((Containerizer { inner: Arc::new(inner) }, enforcement_notes))
    }

    /// Recovers the `known` containers from the agent's checkpoint, and destroys all others in the agent's directories
    /// and cgroups. Must be called before `launch`, even with an empty list.
    pub async fn recover(&self, known: &[ContainerId]) -> Result<Vec<(ContainerId, Recovered)>, Error> {
        let known = known.to_vec();
        self.blocking(move |inner| recovery::recover(inner, &known)).await
    }

    /// Launches a container and returns once its program has been executed. The caller must have checkpointed the
    /// launch. Dropping the future does not cancel it.
    pub async fn launch(&self, spec: &ContainerSpec) -> Result<Launched, LaunchError> {
        let (spec, this) = (spec.clone(), self.clone());
        self.blocking(move |_| this.launch_blocking(&spec, || true)).await
    }

    /// The blocking form of [`Self::launch`]. `wait_for_checkpoint` is called just before the program starts.
    /// If it returns false, the program is not started.
    pub fn launch_blocking(
        &self,
        spec: &ContainerSpec,
        wait_for_checkpoint: impl FnOnce() -> bool,
    ) -> Result<Launched, LaunchError> {
        launch::launch(&self.inner, spec, wait_for_checkpoint)
    }

    /// Executes a program in a running container. `spec` is the container's spec with a different program, environment
    /// and working directory. The program and its descendants are killed when the handle is dropped or the container
    /// exits.
    pub async fn exec(&self, spec: &ContainerSpec, streams: Streams) -> Result<ExecProcess, LaunchError> {
        let spec = spec.clone();
        let (program, exit_watcher) = self.blocking(move |inner| exec::spawn(inner, &spec, streams)).await?;
        tokio::spawn(exit_watcher.watch_exit(Arc::downgrade(&self.inner)));
        Ok(program)
    }

    /// Returns the container's standard input, if it was launched with one.
    pub fn console(&self, id: &ContainerId) -> Result<Option<Console>, Error> {
        console::open(&*self.inner.container(id)?).map_err(system_error("open a container's standard input"))
    }

    /// Closes the container's standard input, if it is a pipe. Drop any [`Console`] first.
    pub fn close_input(&self, id: &ContainerId) -> Result<(), Error> {
        console::close_input(&*self.inner.container(id)?).map_err(system_error("close a container's standard input"))
    }

    /// Waits until all of the container's processes have exited. May be called repeatedly until `forget`.
    pub async fn wait(&self, id: &ContainerId) -> Result<Exit, Error> {
        let container = self.inner.container(id)?;
        let exited = container.exit.get_or_try_init(|| async {
            let reported = container.wait_for_exit().await;
            if let Some(exit) = reported.map_err(system_error("wait for the supervisor"))? {
                return Ok(Exit::from(exit));
            }
            let stored = self.inner.records.exit(id);
            if let Some(exit) = stored.map_err(system_error("read the container's exit file"))? {
                return Ok(Exit::from(exit));
            }
            tracing::warn!(container_id = %id, "the container was killed because its supervisor process was killed");
            if self.inner.cgroups.hierarchies().is_empty() {
                // Without cgroups, the process group is all that can still be found.
                let _ = container.signal_group(libc::SIGKILL);
            }
            let id = id.clone();
            self.blocking(move |inner| inner.kill_remaining(&id)).await?;
            Ok(Exit::lost())
        });
        let mut exit = exited.await?.clone();
        exit.refused_binds = self.refused_binds(id);
        if exit.signal == Some(libc::SIGKILL) {
            exit.signal = container.reported_stop_signal.get().copied().or(exit.signal);
        }
        Ok(exit)
    }

    /// Returns the time at which the supervisor recorded the container's exit.
    pub(crate) fn exit_time(&self, id: &ContainerId) -> Option<std::time::SystemTime> {
        recovery::exit_time(&self.inner, id)
    }

    /// Sends the stop signal: to the main process alone if it is process 1 and handles the signal, otherwise to its
    /// process group. Succeeds if the container has exited. Must be called on the runtime.
    pub fn signal(&self, id: &ContainerId, signal: i32) -> Result<(), Error> {
        stop::stop(self.inner.container(id)?, signal).map_err(system_error("signal a container"))
    }

    /// Kills all of the container's processes. Succeeds if the container has exited.
    pub fn destroy(&self, id: &ContainerId) -> Result<(), Error> {
        let container = self.inner.container(id)?;
        let unified = self.inner.cgroups.unified.as_ref();
        if container.exit.initialized() || unified.is_some_and(|unified| unified.kill(id).unwrap_or(false)) {
            return Ok(());
        }
        container.terminate().map_err(system_error("destroy a container"))
    }

    /// Changes a running container's limits, but never below its current usage.
    ///
    /// # Errors
    /// Lists the limits that failed. The others were applied.
    pub async fn update(&self, id: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        let (id, resources, this) = (id.clone(), resources.clone(), self.clone());
        self.blocking(move |_| this.update_blocking(&id, &resources)).await
    }

    /// The blocking form of [`Self::update`].
    pub fn update_blocking(&self, id: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        let container = self.inner.container(id)?;
        let _update_guard = container.updating.lock();
        // It may have been removed while this call waited for the lock.
        self.inner.container(id)?;
        let edited = edits::update(&self.inner, id, resources);
        let limited = self.inner.set_limits(id, resources);
        let Err(reason) = edited else { return limited };
        let field = "devices";
        let mut errors = vec![isolators::Error::Rejected { field, reason }];
        if let Err(Error::Limits(others)) = limited {
            errors.extend(others);
        }
        Err(Error::Limits(errors))
    }

    /// Creates a pod, or changes the total limits of its containers. Their IDs are nested in the pod's.
    pub fn upsert_pod_blocking(&self, pod: &ContainerId, resources: &Resources) -> Result<(), Error> {
        let mut pods = self.inner.pods.lock();
        if pods.get(pod) == Some(resources) {
            return Ok(());
        }
        self.inner.cgroups.create_pod(pod).map_err(cgroup_error)?;
        match self.inner.set_limits(pod, resources)? {
            UpdateOutcome::Complete => pods.insert(pod.clone(), resources.clone()),
            // The next launch in the pod retries.
            UpdateOutcome::Partial => pods.remove(pod),
        };
        Ok(())
    }

    /// Removes a pod whose containers were removed. Idempotent.
    pub fn forget_pod_blocking(&self, pod: &ContainerId) -> Result<(), Error> {
        self.inner.pods.lock().remove(pod);
        self.inner.remove_cgroups(pod)
    }

    /// Returns a container's current usage. Costs a few reads of open files.
    pub fn usage(&self, id: &ContainerId) -> Result<Usage, Error> {
        self.inner.container(id)?;
        let mut usage = Usage::default();
        self.inner.cgroups.usage(id, &mut usage).map_err(cgroup_error)?;
        for isolator in &self.inner.isolators {
            isolator.usage(id, &mut usage).map_err(Error::Isolation)?;
        }
        Ok(usage)
    }

    /// Asks the isolator modules for their metrics.
    pub fn module_usage_blocking(&self) -> ModuleUsage {
        edits::usage(&self.inner)
    }

    /// Scans for devices and modules, and retries the cleanups that have failed.
    pub fn refresh_blocking(&self) {
        self.inner.inventory.refresh();
        edits::retry_cleanups(&self.inner);
    }

    /// Returns the amount to offer of each resource of devices and modules.
    pub fn discovered(&self) -> BTreeMap<String, f64> {
        edits::discovered(&self.inner)
    }

    /// Returns the resources that consist of whole devices or units.
    pub(crate) fn unit_resources(&self) -> Vec<String> {
        self.inner.inventory.unit_resources()
    }

    /// Returns how many devices of a resource were found.
    pub(crate) fn device_count(&self, resource: &str) -> usize {
        self.inner.inventory.count(resource)
    }

    /// Returns the `bind(2)` calls of the container or its pod that the `ports` isolator has refused. Costs one system
    /// call.
    pub fn refused_binds(&self, id: &ContainerId) -> Option<RefusedBinds> {
        self.inner.refused_binds(id)
    }

    /// Removes the records and cgroups of an exited container, after its exit was checkpointed. Idempotent.
    pub async fn forget(&self, id: &ContainerId) -> Result<(), Error> {
        let (id, this) = (id.clone(), self.clone());
        self.blocking(move |_| this.forget_blocking(&id)).await
    }

    /// The blocking form of [`Self::forget`].
    pub fn forget_blocking(&self, id: &ContainerId) -> Result<(), Error> {
        let Ok(container) = self.inner.container(id) else {
            return Ok(());
        };
        // The supervisor reports the container's exit shortly before it exits itself.
        let seconds = if container.exit.initialized() {
            SUPERVISOR_EXIT_TIMEOUT_SECS
        } else {
            0
        };
        let exited = container.supervisor_exits_within(seconds);
        if !exited.map_err(system_error("wait for the supervisor"))? {
            return Err(Error::Running(container.id.clone()));
        }
        let _update_guard = container.updating.lock();
        self.inner.remove_cgroups(&container.id)?;
        faults::RELEASE_BEFORE_RECORDS.pass();
        let recycled = self.inner.records.recycle(&container.id);
        recycled.map_err(system_error("remove a container's state directory"))?;
        self.inner.containers.lock().remove(&container.id);
        Ok(())
    }

    /// Returns the user of a running container's main process, unless that is root, as without the isolator `user`.
    pub(crate) fn unprivileged_user(&self, id: &ContainerId) -> Option<User> {
        let container = self.inner.container(id).ok()?;
        let user = users::of_process(container.task_pid())?;
        // Checked after the read, to rule out pid reuse.
        (container.is_running() && user.uid != 0).then_some(user)
    }

    /// Returns the ID of the host's current boot.
    pub(crate) fn boot_id(&self) -> &str {
        &self.inner.boot_id
    }

    /// Returns true if the container has not been removed.
    pub fn contains(&self, id: &ContainerId) -> bool {
        self.inner.containers.lock().contains_key(id)
    }

    /// Returns true if the container, or any container of this pod, has not been removed.
    pub fn contains_container_or_pod(&self, id: &ContainerId) -> bool {
        let containers = self.inner.containers.lock();
        containers
            .keys()
            .any(|item| item == id || item.pod().as_ref() == Some(id))
    }

    /// Returns the unified cgroup hierarchy, for finding the container of an API client. Returns `None` for a rootless
    /// agent, because that lookup needs root.
    pub fn hierarchy(&self) -> Option<&Hierarchy> {
        let unified = self.inner.cgroups.unified.as_ref();
        let unified = unified.filter(|_| self.inner.rootless.is_none())?;
        Some(unified.hierarchy())
    }

    /// Returns the priorities of batch containers, if the isolator `cpu` is in use.
    pub fn batch_priority(&self) -> Option<&Arc<BatchPriority>> {
        self.inner.cgroups.batch_priority.as_ref()
    }

    /// Returns the CPU time of all containers, including exited ones, if the kernel accounts it.
    pub fn cpu_time(&self) -> Option<Duration> {
        self.inner.cgroups.unified.as_ref()?.cpu_time()
    }

    /// Lists the containers that have not been removed.
    pub fn containers(&self) -> Vec<ContainerId> {
        self.inner.containers.lock().keys().cloned().collect()
    }

    async fn blocking<T: Send + 'static>(&self, run: impl FnOnce(&Inner) -> T + Send + 'static) -> T {
        let inner = self.inner.clone();
        let task = tokio::task::spawn_blocking(move || run(&inner));
        task.await
            .unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
    }
}

impl Inner {
    /// Runs the isolators in reverse, so that ports and devices do not wait for memory reclaim.
    fn set_limits(&self, id: &ContainerId, resources: &Resources) -> Result<UpdateOutcome, Error> {
        let (mut outcome, mut errors) = (UpdateOutcome::Complete, Vec::new());
        for isolator in self.isolators.iter().rev() {
            match isolator.update(id, resources) {
                Ok(item) => outcome = outcome.and(item),
                Err(error) => errors.push(error),
            }
        }
        match errors.is_empty() {
            true => Ok(outcome),
            false => Err(Error::Limits(errors)),
        }
    }

    fn refused_binds(&self, id: &ContainerId) -> Option<RefusedBinds> {
        self.isolators.iter().find_map(|isolator| isolator.refused_binds(id))
    }

    fn container(&self, id: &ContainerId) -> Result<Arc<Container>, Error> {
        self.containers
            .lock()
            .get(id)
            .cloned()
            .ok_or_else(|| Error::UnknownContainer(id.clone()))
    }

    fn insert(&self, container: Container) {
        self.containers.lock().insert(container.id.clone(), Arc::new(container));
    }

    /// Kills the processes in the container's cgroups, if those exist.
    fn kill_remaining(&self, id: &ContainerId) -> Result<(), Error> {
        let mut hierarchies = self.cgroups.hierarchies().iter();
        match hierarchies.any(|hierarchy| hierarchy.has_file(id, "cgroup.procs")) {
            true => self.cgroups.kill(id).map_err(cgroup_error),
            false => Ok(()),
        }
    }

    /// Removes the cgroups, then the records, so that recovery finds an interrupted removal.
    fn remove(&self, id: &ContainerId) -> Result<(), Error> {
        self.remove_cgroups(id)?;
        self.records
            .remove(id)
            .map_err(system_error("remove a container's state directory"))
    }

    fn remove_cgroups(&self, id: &ContainerId) -> Result<(), Error> {
        edits::cleanup(self, id);
        self.isolators.iter().for_each(|isolator| isolator.cleanup(id));
        self.cgroups.remove(id).map_err(cgroup_error)
    }
}

impl From<record::Exit> for Exit {
    fn from(exit: record::Exit) -> Self {
        let oom = exit.oom.then(|| Oom {
            limit_bytes: exit.limit.unwrap_or_default(),
            used_bytes: exit.peak.or(exit.limit).unwrap_or_default(),
        });
        Exit {
            outputs: None,
            code: exit.code,
            signal: exit.signal,
            oom,
            is_oom_outside: exit.oom_outside,
            memory_peak_bytes: exit.peak,
            cpu_usec: exit.cpu,
            output_bytes: exit.output,
            output_lost_bytes: exit.output_lost,
            refused_binds: None,
            refused_connections: None,
            ended_at: None,
            lost: exit.code.is_none() && exit.signal.is_none(),
        }
    }
}

/// Returns the enforcement note of every isolator, including unavailable and disabled ones.
fn enforcement_notes(isolators: &[Box<dyn Isolator>], missing: &[EnforcementNote]) -> Vec<EnforcementNote> {
    let note = |name: &&'static str| {
        if let Some(isolator) = isolators.iter().find(|isolator| isolator.name() == *name) {
            return isolator.note();
        }
        let missing = missing.iter().find(|note| note.isolator == *name).cloned();
        missing.unwrap_or_else(|| EnforcementNote::unenforced(name, "switched off by --isolation"))
    };
    ISOLATORS.iter().map(note).collect()
}

/// Validates the cgroup root. It is used as a path, and recovery destroys unknown cgroups under it.
fn check_cgroup_root(root: &str) -> Result<(), Error> {
    let name = |part: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-' | b'@' | b':');
        !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_allowed)
    };
    if root.split('/').all(name) {
        Ok(())
    } else {
        Err(Error::CgroupRoot(root.to_owned()))
    }
}

fn system_error(action: &'static str) -> impl Fn(io::Error) -> Error {
    move |source| Error::System {
        action: action.into(),
        source,
    }
}

fn cgroup_error(error: cgroups::Error) -> Error {
    match error {
        cgroups::Error::Missing { component, reason } => Error::Isolation(isolators::Error::Unenforceable {
            isolator: component,
            reason,
        }),
        error => Error::Isolation(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cgroup_root_stays_in_its_tree() {
        for good in ["proffer/agent-5051", "a", "system.slice/proffer@1.service/containers"] {
            assert!(check_cgroup_root(good).is_ok(), "{good}");
        }
        for bad in ["", "/", "/a", "a/", "a//b", "..", "a/../b", ".hidden", "a b"] {
            assert!(matches!(check_cgroup_root(bad), Err(Error::CgroupRoot(_))), "{bad}");
        }
    }
}
