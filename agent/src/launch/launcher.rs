//! The launch of one container: resolve the image, fetch the artifacts, build the container spec, start the program.
//!
//! A launch runs on one thread from start to finish, because every handoff between threads would wait for a free CPU.
//! Each [`Stage`] has its own concurrency limit: a launch holds a permit of its current stage, from its team's share.

mod container_spec;
mod fetch;
mod metrics;
mod network;
mod overload;
pub(crate) mod private_ports;
pub(crate) mod queues;
mod resize;
pub(crate) mod results;

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_errors::with_causes;
use proffer_http::internal::learned_addresses::LearnedAddresses;
use proffer_network::Networks;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use crate::config::Config;
use crate::container::containerizer::{Containerizer, LaunchError};
use crate::container::images::Images;
use crate::container::private_ports::PrivatePorts;
use crate::container::users;
use crate::core::{FailureKind, Input, LaunchFailure, LaunchRequest, ResourceShare, Start};
use crate::dns::TaskDns;
use crate::event::Event;
use crate::faults;
use crate::launch::failure::{failed, invalid};
use crate::launch::persistent_volumes::PersistentVolumes;
use crate::launch::task_spec;
use crate::shares::{Permit, Shares};
use crate::spec::{ContainerId, ContainerSpec, Resources, User};
use crate::storage::checkpoint::layout::Layout;
use crate::storage::disk::{Disk, Limit};
use crate::storage::fetcher::Fetcher;
use crate::storage::results::Results;
use crate::storage::sandbox::{self, ParentAccess};

pub(crate) use container_spec::{Endpoint, SpecRequest, sandbox_path};
pub(crate) use metrics::LaunchMetrics;

/// Launches containers, and owns the components that a launch needs.
#[derive(Debug)]
pub(crate) struct Launcher {
    pub(crate) config: Arc<Config>,
    pub(crate) layout: Layout,
    pub(crate) containerizer: Containerizer,
    pub(crate) disk: Disk,
    /// Serializes the creation of the directories of pods (groups of containers).
    pub(crate) pod_lock: Mutex<()>,
    pub(crate) persistent: Arc<PersistentVolumes>,
    pub(crate) networks: Networks,
    pub(crate) private_ports: PrivatePorts,
    pub(crate) dns: Option<TaskDns>,
    pub(crate) masters: LearnedAddresses,
    pub(crate) endpoint: Endpoint,
    pub(crate) shares: Arc<Shares>,
    pub(crate) fetcher: Fetcher,
    pub(crate) images: Images,
    pub(crate) results: Results,
    pub(crate) launches: LaunchMetrics,
    /// The cancellation signal of each launch in progress, and of each commit of outputs.
    pub(crate) cancellations: Mutex<HashMap<ContainerId, watch::Sender<bool>>>,
}

/// The stages of a launch, in order. A launch skips a stage in which it has no work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Waits for an image that is not cached.
    Pull,
    /// Waits for downloads or CNI plugins.
    Fetch,
    /// Does only local work.
    Start,
}

/// A launch in progress.
struct Launch {
    request: Box<LaunchRequest>,
    events: mpsc::Sender<Event>,
    cancelled: watch::Receiver<bool>,
    runtime: Handle,
    stage: Stage,
    permit: Option<Permit>,
}

impl Launch {
    fn report(&self, input: Input) {
        let _ = self.events.blocking_send(Event::Input(input));
    }
}

impl Launcher {
    /// Launches a container in the background and reports the result on `events`. The program starts only after `gate`
    /// signals that the launch is in the journal. Must be called within the Tokio runtime.
    pub(crate) fn launch(
        self: Arc<Self>,
        request: Box<LaunchRequest>,
        gate: oneshot::Receiver<()>,
        events: mpsc::Sender<Event>,
    ) {
        let (cancel, cancelled) = watch::channel(false);
        self.cancellations.lock().insert(request.container.clone(), cancel);
        let stage = match self.images.is_missing(&request.task) {
            true => Stage::Pull,
            false => stage_after_pull(&request),
        };
        tokio::spawn(async move {
            let permit = self.acquire(stage, &request.container, cancelled.clone()).await;
            let (launcher, container, driver) = (Arc::clone(&self), request.container.clone(), events.clone());
            let runtime = Handle::current();
            let launch = Launch {
                request,
                events,
                cancelled,
                runtime,
                stage,
                permit,
            };
            let work = move || launcher.run_and_report(launch, gate);
            if stage == Stage::Start {
                tokio::task::spawn_blocking(work);
                return;
            }
            // The launch gets its own thread, so that a slow download does not occupy the runtime's small pool of
            // blocking threads.
            let thread = std::thread::Builder::new().name("fetch".into()).stack_size(1 << 20);
            if let Err(error) = thread.spawn(work) {
                self.cancellations.lock().remove(&container);
                let failure = failed(format!("failed to start the fetch thread: {error}"));
                let _ = driver
                    .send(Event::Input(Input::Launched(container, Err(failure))))
                    .await;
            }
        });
    }

    /// Cancels the image pull and the downloads of a launch, or the commit of a task's outputs.
    pub(crate) fn cancel(&self, container: &ContainerId) {
        if let Some(cancel) = self.cancellations.lock().get(container) {
            cancel.send_replace(true);
        }
    }

    pub(crate) fn cancel_all(&self) {
        for cancel in self.cancellations.lock().values() {
            cancel.send_replace(true);
        }
    }

    fn run_and_report(&self, mut launch: Launch, gate: oneshot::Receiver<()>) {
        let (container, runtime) = (launch.request.container.clone(), launch.runtime.clone());
        let _context = runtime.enter();
        let result = self.run(&mut launch, gate).map_err(overload::explain);
        self.cancellations.lock().remove(&container);
        self.networks.started(container.as_str());
        launch.permit = None;
        if let Some(image) = self.images.get(&container) {
            launch.report(Input::Prepared(container.clone(), image.settings.digest.clone()));
        }
        launch.report(Input::Launched(container, result));
    }

    /// Returns the pid of the started program.
    fn run(&self, launch: &mut Launch, gate: oneshot::Receiver<()>) -> Result<u32, LaunchFailure> {
        if self.config.policy.rootless {
            check_rootless(&launch.request)?;
        }
        self.admit_confinement(&launch.request)?;
        self.admit_results(&launch.request)?;
        let needs_pull = launch.stage < Stage::Start && self.images.is_missing(&launch.request.task);
        let log = if needs_pull { self.pull_image(launch)? } else { None };
        self.advance(launch, stage_after_pull(&launch.request));

        let request = &*launch.request;
        self.acquire_image(request)?;
        self.join_networks(request)?;
        let mut spec = self.container_spec(request.into())?;
        spec.resolv_conf = self.resolv_conf(&spec)?;
        for mount in &request.volumes {
            let volume = self.persistent.mount(mount, &spec)?;
            spec.volumes.push(volume);
        }
        self.join_pod(request, &spec)?;
        match needs_pull {
            true => fetch::chown_sandbox(&spec)?,
            false => self.create_sandbox(request, &spec)?,
        }
        sandbox::command::record(&spec.sandbox, &request.task);
        self.fetch_artifacts(launch, &spec, log)?;

        self.advance(launch, Stage::Start);
        self.start(launch, &spec, gate)
    }

    fn start(&self, launch: &Launch, spec: &ContainerSpec, gate: oneshot::Receiver<()>) -> Result<u32, LaunchFailure> {
        self.images.checkpoint(&spec.id).map_err(failed)?;
        if spec.image.is_some() {
            sandbox::share(spec).map_err(|error| failed(format!("failed to set the mode of the sandbox: {error}")))?;
        }
        self.report_networks(launch);
        let mut admitted = Ok(());
        let mut is_released = false;
        let launched = self.containerizer.launch_blocking(spec, || {
            admitted = self.admit_to_private_ports(&launch.request, spec);
            is_released = admitted.is_ok() && gate.blocking_recv().is_ok();
            is_released
        });
        admitted?;
        let launched = launched.map_err(|error| LaunchFailure {
            kind: if is_released && !error.is_exec {
                FailureKind::MayHaveRun
            } else {
                FailureKind::Failed
            },
            message: match self.images.get(&spec.id) {
                Some(image) => format!("image {}: {}", image.settings.name, image_failure(spec, &error)),
                None => format!("failed to {}: {}", error.stage, error.reason),
            },
        })?;
        faults::LAUNCHED.pass();
        Ok(launched.pid)
    }

    /// Moves a launch to a later stage. It keeps its old permit until it has the new one, which bounds the number of threads.
    fn advance(&self, launch: &mut Launch, stage: Stage) {
        if launch.stage < stage {
            let permit = self.acquire(stage, &launch.request.container, launch.cancelled.clone());
            launch.permit = launch.runtime.block_on(permit);
            launch.stage = stage;
        }
    }

    /// Waits for a permit of `stage`. A cancelled launch does not wait for a pull or fetch permit, since these stages then fail fast.
    async fn acquire(
        &self,
        stage: Stage,
        container: &ContainerId,
        mut cancelled: watch::Receiver<bool>,
    ) -> Option<Permit> {
        let permits = match stage {
            Stage::Pull => &self.shares.pulls,
            Stage::Fetch => &self.shares.fetches,
            Stage::Start => &self.shares.starts,
        };
        tokio::select! {
            permit = permits.acquire(self.shares.team_of(container)) => Some(permit),
            _ = cancelled.wait_for(|cancelled| *cancelled), if stage < Stage::Start => None,
        }
    }

    /// Creates the task's pod, or grows it by the task's resources. Does nothing for a task outside a pod.
    fn join_pod(&self, request: &LaunchRequest, spec: &ContainerSpec) -> Result<(), LaunchFailure> {
        let Some(executor) = request
            .executor
            .as_ref()
            .filter(|executor| executor.start == Start::Task)
        else {
            return Ok(());
        };
        // Devices are assigned to the pod's containers, not to the pod.
        let resources = Resources {
            devices: BTreeMap::new(),
            ..self.total_resources(&executor.size.shares).map_err(invalid)?
        };
        if let Some(sandbox) = spec.shared.as_deref().and_then(Path::parent) {
            // A container with an image has its sandbox mounted, so the image's user needs no access to the host path.
            let host_user = spec
                .image
                .as_ref()
                .and_then(|_| self.host_user(&request.framework.user, &spec.id).ok());
            let owner = host_user.as_ref().unwrap_or(&spec.user);
            let limit = task_spec::shared_bytes(&executor.info, &executor.size.shares).map_err(invalid)?;
            let limit = limit.map(|bytes| Limit::fixed(self.within_disk(bytes)));
            let _guard = self.pod_lock.lock();
            sandbox::create_pod(sandbox, self.sandbox_parent(), owner, &self.disk, limit)
                .map_err(|error| failed(error.to_string()))?;
        }
        let created = self
            .containerizer
            .upsert_pod_blocking(&executor.size.container, &resources);
        created.map_err(|error| failed(format!("failed to create the pod: {}", with_causes(&error))))
    }

    fn create_sandbox(&self, request: &LaunchRequest, spec: &ContainerSpec) -> Result<(), LaunchFailure> {
        // The sandbox of a custom executor grows with its tasks, up to the agent's whole disk.
        let bytes_max = match request.executor.as_ref().map(|executor| &executor.start) {
            Some(Start::Executor(_)) => task_spec::disk_bytes(&self.config.resources).ok().flatten(),
            _ => None,
        };
        let limit = spec
            .resources
            .disk_bytes
            .map(|bytes| self.within_disk(bytes))
            .map(|bytes| Limit {
                bytes,
                bytes_max: bytes.max(bytes_max.unwrap_or(0)),
            });
        // The tasks of a pod can access each other's sandboxes.
        let parent = spec
            .shared
            .as_ref()
            .map_or(self.sandbox_parent(), |_| ParentAccess::Open);
        sandbox::create(&spec.sandbox, parent, &spec.user, &self.disk, limit).map_err(|error| failed(error.to_string()))
    }

    /// Caps a sandbox limit at the agent's `disk`, which a role's default disk may exceed.
    fn within_disk(&self, bytes: u64) -> u64 {
        let total = task_spec::disk_bytes(&self.config.resources).ok().flatten();
        total.map_or(bytes, |total| bytes.min(total.max(task_spec::EXECUTOR_DISK_BYTES_MIN)))
    }

    fn sandbox_parent(&self) -> ParentAccess {
        match self.config.policy.hidden_sandboxes {
            Some(_) => ParentAccess::Private,
            None => ParentAccess::Open,
        }
    }

    fn host_user(&self, name: &str, container: &ContainerId) -> Result<User, LaunchFailure> {
        let running = || self.containerizer.unprivileged_user(container);
        let found = users::find(name, self.config.default_user.as_deref(), running);
        found.map_err(|error| failed(error.to_string()))
    }

    /// Sums the resources of an executor and its tasks.
    fn total_resources(&self, shares: &[ResourceShare]) -> Result<Resources, String> {
        task_spec::sum(shares, self.config.pids_max, &self.containerizer.unit_resources())
    }
}

fn needs_root(feature: &str) -> LaunchFailure {
    invalid(format!(
        "container: a task with {feature} needs an agent that runs as root, but this agent is rootless"
    ))
}

/// Rejects what only root can set up, before anything is pulled or created.
fn check_rootless(request: &LaunchRequest) -> Result<(), LaunchFailure> {
    let task = request.task.container.as_deref();
    let field = if crate::container::images::has_image(task) {
        "an image"
    } else if task.is_some_and(|container| container.hostname.is_some()) {
        "a host name"
    } else {
        return Ok(());
    };
    Err(needs_root(field))
}

fn stage_after_pull(request: &LaunchRequest) -> Stage {
    match !fetch::uris(request).is_empty() || network::uses_plugins(request) {
        true => Stage::Fetch,
        false => Stage::Start,
    }
}

/// Describes why a container with an image failed to start.
fn image_failure(spec: &ContainerSpec, error: &LaunchError) -> String {
    if !error.is_exec {
        return format!("failed to {}: {}", error.stage, error.reason);
    }
    let problem = match rustix::io::Errno::from_raw_os_error(error.errno) {
        rustix::io::Errno::NOENT => "not found in the image",
        rustix::io::Errno::NOEXEC => "the program is built for another CPU architecture, or is not an executable",
        _ => &error.reason,
    };
    format!("{}: {problem}", spec.argv[0])
}
