//! Carries out the launch of one task (user, sandbox, artifacts, container) and lets go of those that ended.

mod artifacts;
mod at_once;
mod joining;
mod launches;
pub(crate) mod queues;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_errors::with_causes;
use proffer_network::{Network, Networks};
use proffer_proto::{permissions, v1};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use crate::config::Config;
use crate::container::cgroups::Change;
use crate::container::containerizer::{self, Containerizer, LaunchError};
use crate::container::images::{self, Images};
use crate::container::networks;
use crate::container::users;
use crate::core::{ExecutorOrder, FailureKind, Input, LaunchFailure, LaunchOrder, Part, ResizeOrder, Start};
use crate::event::Event;
use crate::faults;
use crate::launch::persistent_volumes::Persistent;
use crate::launch::task_confinement;
use crate::launch::task_environment;
use crate::launch::task_spec;
use crate::launch::task_volumes;
use crate::spec::User;
use crate::spec::{ContainerId, ContainerSpec, JoinedNetwork, Resources};
use crate::storage::checkpoint::layout::{BadId, Layout, SHARED};
use crate::storage::disk::{Disk, Limit};
use crate::storage::fetcher::Fetcher;
use crate::storage::sandbox::{self, Parent, files};

pub(crate) use launches::Launches;

/// Where executors reach the agent.
#[derive(Debug, Clone, Default)]
pub(crate) struct Endpoint {
    /// `ip:port`.
    pub(crate) address: String,
    /// The unix socket, where there is one.
    pub(crate) socket: Option<PathBuf>,
}

impl Endpoint {
    /// The address for a container that is not in the host's network.
    fn within_network(&self, network: &Network, host: IpAddr) -> String {
        let port = self.address.rsplit_once(':').map_or("", |(_, port)| port);
        let mut names = network.joined.iter().map(|joined| joined.name.as_str());
        match names.any(|name| name == proffer_network::DEFAULT) {
            true => format!("{}:{port}", proffer_network::HOST_ADDRESS),
            false => format!("{host}:{port}"),
        }
    }
}

/// How long an executor waits at most before it subscribes again.
const SUBSCRIPTION_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// What every launch needs.
#[derive(Debug)]
pub(crate) struct Launcher {
    pub(crate) config: Arc<Config>,
    pub(crate) layout: Layout,
    pub(crate) containerizer: Containerizer,
    pub(crate) disk: Disk,
    /// Held while a pod's directories are made.
    pub(crate) pods: Mutex<()>,
    pub(crate) persistent: Persistent,
    pub(crate) networks: Networks,
    /// What executors are told.
    pub(crate) endpoint: Endpoint,
    /// Bounds the launches that run at once: more than a few a processor only slow each other down.
    pub(crate) permits: Arc<Semaphore>,
    /// How many permits there are.
    pub(crate) launches_max: usize,
    pub(crate) fetcher: Fetcher,
    pub(crate) images: Images,
    pub(crate) launches: Launches,
    /// Those whose artifacts are being fetched.
    pub(crate) preparing: Mutex<HashMap<ContainerId, watch::Sender<bool>>>,
}

impl Launcher {
    /// Prepares a container, starts its program when the gate opens, and tells the driver. Must be called on the runtime.
    pub(crate) fn launch(
        self: Arc<Self>,
        order: Box<LaunchOrder>,
        gate: oneshot::Receiver<()>,
        events: mpsc::Sender<Event>,
    ) {
        let has_artifacts = artifacts::of(&order).next().is_some();
        match has_artifacts || self.images.is_missing(&order.task) || joining::is_slow(&order) {
            true => self.fetch(order, gate, events),
            false => self.start(order, None, gate, events),
        }
    }

    /// Nobody waits for this container any more: what prepares it may stop.
    pub(crate) fn abandon(&self, container: &ContainerId) {
        if let Some(cancel) = self.preparing().get(container) {
            cancel.send_replace(true);
        }
    }

    /// The agent stops.
    pub(crate) fn abandon_all(&self) {
        for cancel in self.preparing().values() {
            cancel.send_replace(true);
        }
    }

    fn preparing(&self) -> MutexGuard<'_, HashMap<ContainerId, watch::Sender<bool>>> {
        self.preparing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start(
        self: Arc<Self>,
        order: Box<LaunchOrder>,
        prepared: Option<ContainerSpec>,
        gate: oneshot::Receiver<()>,
        events: mpsc::Sender<Event>,
    ) {
        let permits = Arc::clone(&self.permits);
        // On one thread from end to end: every change of threads waits for a processor.
        let run = move |permit: OwnedSemaphorePermit| {
            tokio::task::spawn_blocking(move || {
                let order = Arc::from(order);
                let launched = self.launch_blocking(&order, prepared, gate, &events);
                self.networks.started(order.container.as_str());
                drop(permit);
                if let Some(image) = self.images.of(&order.container) {
                    let prepared = Input::Prepared(order.container.clone(), image.run.digest.clone());
                    let _ = events.blocking_send(Event::Input(prepared));
                }
                let _ = events.blocking_send(Event::Input(Input::Launched(order.container.clone(), launched)));
            });
        };
        match Arc::clone(&permits).try_acquire_owned() {
            Ok(permit) => run(permit),
            Err(_all_taken) => {
                tokio::spawn(async move {
                    if let Ok(permit) = permits.acquire_owned().await {
                        run(permit);
                    }
                });
            }
        }
    }

    fn launch_blocking(
        self: &Arc<Self>,
        order: &Arc<LaunchOrder>,
        prepared: Option<ContainerSpec>,
        gate: oneshot::Receiver<()>,
        events: &mpsc::Sender<Event>,
    ) -> Result<u32, LaunchFailure> {
        let is_alone = self.permits.available_permits() + 1 == self.launches_max;
        let (spec, begun) = match prepared {
            None if is_alone => self.begin_at_once(order)?,
            prepared => {
                let spec = Arc::new(prepared.map_or_else(|| self.prepare(order), Ok)?);
                self.images.write_note(&spec.id).map_err(failed)?;
                let begun = self.containerizer.begin_blocking(&spec).map_err(not_launched)?;
                (spec, begun)
            }
        };
        if spec.image.is_some() {
            sandbox::share(&spec).map_err(|error| failed(format!("cannot set the mode of the sandbox: {error}")))?;
        }
        self.tell_networks(&order.container, events);
        let launched = begun.launch(&spec, || gate.blocking_recv().is_ok());
        let launched = launched.map_err(|error| match self.images.of(&spec.id) {
            Some(image) => not_in_image(&image.run.name, error),
            None => not_launched(error),
        })?;
        faults::LAUNCHED.pass();
        Ok(launched.pid)
    }

    /// What is needed to launch a container, with its sandbox.
    fn prepare(&self, order: &LaunchOrder) -> Result<ContainerSpec, LaunchFailure> {
        let spec = self.specify(order)?;
        self.make_sandbox(order, &spec)?;
        Ok(spec)
    }

    /// What the container is made from; its volumes are mounted then, and its pod is there.
    fn specify(&self, order: &LaunchOrder) -> Result<ContainerSpec, LaunchFailure> {
        self.use_image(order)?;
        self.join_networks(joining::wanted(order, &self.images)?)?;
        self.describe_with_volumes(order)
    }

    /// The same with the image and the networks that the container has so far.
    fn describe_with_volumes(&self, order: &LaunchOrder) -> Result<ContainerSpec, LaunchFailure> {
        let mut spec = self.describe_order(order)?;
        for mount in &order.volumes {
            let mounted = self.persistent.mount(&self.layout, mount, &spec)?;
            spec.volumes.push(mounted);
        }
        self.join_pod(order, &spec)?;
        Ok(spec)
    }

    /// Has the pod of a task hold it too.
    fn join_pod(&self, order: &LaunchOrder, spec: &ContainerSpec) -> Result<(), LaunchFailure> {
        if let Some(executor) = order.executor.as_ref().filter(|executor| executor.start == Start::Task) {
            // Devices are given to the containers in it.
            let sum = Resources {
                devices: BTreeMap::new(),
                ..self.sum(&executor.size.parts).map_err(invalid)?
            };
            let sandbox = spec.shared.as_deref().and_then(Path::parent);
            // Who has an image is led to its sandbox, and needs no way there.
            let user = spec
                .image
                .as_ref()
                .and_then(|_| self.host_user(&order.framework.user).ok());
            self.hold_pod(executor, &sum, sandbox, user.as_ref().unwrap_or(&spec.user))?;
        }
        Ok(())
    }

    fn host_user(&self, name: &str) -> Result<User, LaunchFailure> {
        let found = users::find(name, self.config.default_user.as_deref());
        found.map_err(|error| failed(error.to_string()))
    }

    fn make_sandbox(&self, order: &LaunchOrder, spec: &ContainerSpec) -> Result<(), LaunchFailure> {
        let custom = matches!(
            order.executor,
            Some(ExecutorOrder {
                start: Start::Executor(_),
                ..
            })
        );
        let bytes_max = if custom { self.disk_bytes_max() } else { 0 };
        let limit = spec.resources.disk_bytes.map(|bytes| Limit {
            bytes,
            bytes_max: bytes.max(bytes_max),
        });
        // The tasks of a pod reach each other's sandboxes.
        let parent = spec.shared.as_ref().map_or(self.sandbox_parent(), |_| Parent::Open);
        sandbox::make(&spec.sandbox, parent, &spec.user, &self.disk, limit).map_err(|error| failed(error.to_string()))
    }

    fn sandbox_parent(&self) -> Parent {
        match self.config.policy.hidden_sandboxes {
            Some(_) => Parent::Private,
            None => Parent::Open,
        }
    }

    /// Looks at a file of a sandbox, by its virtual path.
    pub(crate) fn look<T>(
        &self,
        path: &str,
        look: impl FnOnce(&Layout) -> Result<T, files::Error>,
    ) -> Result<T, files::Error> {
        files::show(&self.layout, &self.disk, path)?;
        look(&self.layout)
    }

    fn describe_order(&self, order: &LaunchOrder) -> Result<ContainerSpec, LaunchFailure> {
        let (container, framework, task) = (&order.container, &order.framework, &order.task);
        match &order.executor {
            Some(ExecutorOrder {
                info,
                start: Start::Executor(token),
                size,
            }) => {
                let sum = self.sum(&size.parts).map_err(invalid)?;
                let more = self.executor_variables(container, info, token);
                self.describe_as(container, framework, task, Some((&sum, &more)))
            }
            _ => self.describe(container, framework, task, None),
        }
    }

    /// What the container of a task, or of an executor with these parts, is made from; nothing is made.
    pub(crate) fn describe(
        &self,
        container: &ContainerId,
        framework: &v1::FrameworkInfo,
        task: &v1::TaskInfo,
        parts: Option<&[Part]>,
    ) -> Result<ContainerSpec, LaunchFailure> {
        let sum = parts.map(|parts| self.sum(parts)).transpose().map_err(invalid)?;
        self.describe_as(container, framework, task, sum.as_ref().map(|sum| (sum, &[][..])))
    }

    /// The same, where `executor` is what a custom executor may use and is told.
    fn describe_as(
        &self,
        container: &ContainerId,
        framework: &v1::FrameworkInfo,
        task: &v1::TaskInfo,
        executor: Option<(&Resources, &[(&'static str, String)])>,
    ) -> Result<ContainerSpec, LaunchFailure> {
        let config = &self.config;
        let named = task.command.as_ref().and_then(|command| command.user.as_deref());
        let image = images::is_one(task.container.as_deref()).then(|| {
            let known = self.images.of(container);
            known.unwrap_or_else(|| self.images.provisional())
        });
        let (named, user) = match &image {
            Some(image) => (image.run.user_name.as_str(), image.user()),
            None => {
                let named = named.unwrap_or(&framework.user);
                (named, self.host_user(named)?)
            }
        };
        if user.uid == 0 && !config.allow_root_tasks {
            return Err(LaunchFailure {
                kind: FailureKind::Unauthorized,
                message: "user: tasks may not run as root here; name another user, or start the agent with \
                          --allow-root-tasks"
                    .into(),
            });
        }
        if user.uid == 0 && framework.not_as_root() {
            let (named, principal) = (named.escape_debug(), framework.principal());
            let word = permissions::shell_word(principal);
            return Err(LaunchFailure {
                kind: FailureKind::Unauthorized,
                message: format!(
                    "user: `{named}` is root on this host, and tasks of {principal} may not run as root; an administrator can run \
                     \"proffer access grant {word} --user root\""
                ),
            });
        }
        let confinement = task_confinement::of(task, &config.policy)?;
        let volumes = task_volumes::of(task, &config.policy, container.pod().is_some())?;
        let of_executor = task.executor.as_ref().map(|executor| &executor.resources[..]);
        let resources = match task.resources.is_empty() {
            true => of_executor.unwrap_or_default(),
            false => &task.resources,
        };
        let role = task_spec::role(resources, framework);
        let framework = framework.id.clone().unwrap_or_default().value;
        let path = sandbox_path(&self.layout, &framework, task, container);
        let path = path.map_err(|error| invalid(error.to_string()))?;
        let network = self.own_network(container);
        let mut addresses = network
            .iter()
            .flat_map(|network| &network.joined)
            .flat_map(|joined| &joined.addresses);
        let host = task_environment::Host {
            hostname: &config.hostname,
            address: addresses.next().copied().unwrap_or(config.address),
            role,
            sandbox: &path,
            user: &user,
            user_name: named,
            root_allowed: config.allow_root_tasks,
            confinement: &confinement,
            devices: &config.policy.devices,
            executor_id: task.executor.as_ref().map(|executor| executor.executor_id.as_str()),
            size: executor.map(|(size, _)| size),
            more: executor.map_or(&[], |(_, variables)| variables),
            volumes: &volumes,
            image: image.as_deref(),
        };
        let mut spec = task_spec::container(container, &framework, task, host).map_err(invalid)?;
        let hostname = task.container.as_ref().and_then(|container| container.hostname.clone());
        spec.hostname = hostname.or_else(|| network.as_ref().map(|network| network.hostname.clone()));
        spec.network = network.map(|network| JoinedNetwork {
            namespace: network.namespace,
            files: proffer_network::FILES.map(|file| network.files.join(file)).to_vec(),
        });
        if let (Some(pod), Some(executor)) = (container.pod(), &task.executor) {
            let executor = executor.executor_id.as_str();
            let sandbox = self.layout.sandbox(&framework, executor, pod.as_str());
            spec.shared = sandbox.ok().map(|sandbox| sandbox.join(SHARED));
        }
        Ok(spec)
    }

    /// As much as all of the agent's tasks can have.
    fn disk_bytes_max(&self) -> u64 {
        task_spec::disk_bytes(&self.config.resources)
            .ok()
            .flatten()
            .unwrap_or(0)
    }

    /// Changes what the container of a custom executor may use; all of it, whatever fails.
    fn resize(&self, order: &ResizeOrder) -> Result<Change, String> {
        let sum = self.sum(&order.parts)?;
        if let Some(network) = self.networks.of(order.container.as_str()) {
            let resources: Vec<_> = order.parts.iter().map(|part| &part.resources[..]).collect();
            let led = self
                .networks
                .lead(order.container.as_str(), &networks::further(&network, &resources));
            led.map_err(|error| with_causes(&error))?;
        }
        let limits = match self.containerizer.update_blocking(&order.container, &sum) {
            Err(containerizer::Error::UnknownContainer(_)) => return Ok(Change::Whole),
            result => result.map_err(|error| with_causes(&error)),
        };
        let disk = self.resize_disk(order, &sum).map_err(|error| format!("disk: {error}"));
        match (limits, disk) {
            (Ok(change), Ok(())) => Ok(change),
            (Err(limits), Err(disk)) => Err(format!("{limits}; {disk}")),
            (Err(error), Ok(())) | (Ok(_), Err(error)) => Err(error),
        }
    }

    /// Carries an order out, and returns it where it is to be tried again.
    fn try_resize(&self, order: ResizeOrder) -> Option<ResizeOrder> {
        match self.resize(&order) {
            Ok(Change::Whole) => None,
            Ok(Change::Partly) => Some(order),
            Err(error) => {
                tracing::warn!(container_id = %order.container, error, "an executor's limits cannot be changed");
                None
            }
        }
    }

    fn resize_disk(&self, order: &ResizeOrder, sum: &Resources) -> Result<(), String> {
        let (executor, container) = (&order.executor, order.container.as_str());
        let sandbox = self.layout.sandbox(&executor.framework, &executor.executor, container);
        let sandbox = sandbox.map_err(|error| error.to_string())?;
        let bytes = sum.disk_bytes.unwrap_or(task_spec::EXECUTOR_DISK_BYTES_MIN);
        // With less than it holds it can write again when it has removed something.
        self.disk.resize(&sandbox, bytes).map_err(|error| error.to_string())
    }

    /// What an executor and its tasks may use together.
    fn sum(&self, parts: &[Part]) -> Result<Resources, String> {
        task_spec::sum(parts, self.config.pids_max, &self.config.policy.devices)
    }

    /// Makes the pod of a task, or lets it hold the task too.
    fn hold_pod(
        &self,
        executor: &ExecutorOrder,
        sum: &Resources,
        sandbox: Option<&Path>,
        user: &User,
    ) -> Result<(), LaunchFailure> {
        let pod = &executor.size.container;
        if let Some(sandbox) = sandbox {
            let bytes = task_spec::disk_bytes(&executor.info.resources).map_err(invalid)?;
            let _alone = self.pods.lock().unwrap_or_else(PoisonError::into_inner);
            sandbox::make_pod(
                sandbox,
                self.sandbox_parent(),
                user,
                &self.disk,
                bytes.map(Limit::fixed),
            )
            .map_err(|error| failed(error.to_string()))?;
        }
        let held = self.containerizer.hold_pod_blocking(pod, sum);
        held.map_err(|error| failed(format!("the pod cannot be made: {}", with_causes(&error))))
    }

    /// What the Mesos executor API tells executors by their environment.
    fn executor_variables(
        &self,
        container: &ContainerId,
        info: &v1::ExecutorInfo,
        token: &str,
    ) -> Vec<(&'static str, String)> {
        let address = match self.networks.of(container.as_str()) {
            Some(network) => self.endpoint.within_network(&network, self.config.address),
            None => self.endpoint.address.clone(),
        };
        let timeouts = &self.config.executors;
        let grace = info.shutdown_grace_period.map_or(timeouts.shutdown_grace, |grace| {
            Duration::from_nanos(u64::try_from(grace.nanoseconds).unwrap_or(0))
        });
        let mut variables = vec![
            ("MESOS_AGENT_ENDPOINT", address.clone()),
            ("MESOS_SLAVE_PID", format!("slave(1)@{address}")),
            // Executors that know two protocols use the v1 API, the only one that there is.
            ("MESOS_HTTP_COMMAND_EXECUTOR", "1".into()),
            ("MESOS_CHECKPOINT", "1".into()),
            ("MESOS_RECOVERY_TIMEOUT", duration(timeouts.recovery)),
            ("MESOS_SUBSCRIPTION_BACKOFF_MAX", duration(SUBSCRIPTION_BACKOFF_MAX)),
            ("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", duration(grace)),
            ("MESOS_EXECUTOR_AUTHENTICATION_TOKEN", token.into()),
        ];
        if let Some(socket) = &self.endpoint.socket {
            variables.push(("MESOS_DOMAIN_SOCKET", socket.display().to_string()));
        }
        variables
    }
}

/// The sandbox of a container, which is within that of its pod where it has one.
pub(crate) fn sandbox_path(
    layout: &Layout,
    framework: &str,
    task: &v1::TaskInfo,
    container: &ContainerId,
) -> Result<PathBuf, BadId> {
    let id = task.task_id.as_str();
    match (container.pod(), &task.executor) {
        (Some(pod), Some(executor)) => layout.task_in_pod(framework, executor.executor_id.as_str(), pod.as_str(), id),
        _ => layout.sandbox(framework, id, container.as_str()),
    }
}

/// As Mesos writes durations: `5secs`. The unit is the largest that gives a whole number.
fn duration(span: Duration) -> String {
    const UNITS: [(u128, &str); 8] = [
        (604_800_000_000_000, "weeks"),
        (86_400_000_000_000, "days"),
        (3_600_000_000_000, "hrs"),
        (60_000_000_000, "mins"),
        (1_000_000_000, "secs"),
        (1_000_000, "ms"),
        (1_000, "us"),
        (1, "ns"),
    ];
    let nanoseconds = span.as_nanos();
    let whole = UNITS
        .into_iter()
        .find(|(unit, _)| nanoseconds >= *unit && nanoseconds.is_multiple_of(*unit));
    let (unit, name) = whole.unwrap_or((1, "ns"));
    format!("{}{name}", nanoseconds / unit)
}

fn not_launched(error: LaunchError) -> LaunchFailure {
    failed(format!("{} failed: {}", error.stage, error.reason))
}

/// The same for a program of an image.
fn not_in_image(image: &str, error: LaunchError) -> LaunchFailure {
    let Some(program) = error.stage.strip_prefix("execute ") else {
        return failed(format!("image {image}: {} failed: {}", error.stage, error.reason));
    };
    let problem = match rustix::io::Errno::from_raw_os_error(error.errno) {
        rustix::io::Errno::NOENT => "not found in the image",
        rustix::io::Errno::NOEXEC => "is for another processor, or is no program",
        _ => &error.reason,
    };
    failed(format!("image {image}: {program}: {problem}"))
}

fn failed(message: String) -> LaunchFailure {
    LaunchFailure {
        kind: FailureKind::Failed,
        message,
    }
}

fn invalid(message: String) -> LaunchFailure {
    LaunchFailure {
        kind: FailureKind::Invalid,
        message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_mesos_does() {
        let written =
            [0, 200, 5000, 90_000, 900_000, 5_400_000, 604_800_000].map(|ms| duration(Duration::from_millis(ms)));
        assert_eq!(
            written,
            ["0ns", "200ms", "5secs", "90secs", "15mins", "90mins", "1weeks"]
        );
    }
}
