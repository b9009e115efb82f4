//! The agent's state machine for tasks, executors, status updates and registration.
//!
//! [`Core::step`] takes the time and one [`Input`], and appends [`Effect`]s for the *driver*, the agent's event loop,
//! to execute. The core does no I/O, reads no clock and draws no random numbers.
//!
//! State is durable before it is visible: the driver executes a step's effects only when the journal records of that
//! step, and of all earlier steps, are on disk. The exception is the record of `TASK_RUNNING`, which is written without
//! fsync: only a host crash could lose it, and the task would not survive that either.
//!
//! | module | subject |
//! |---|---|
//! | `launch` | validation and launch |
//! | `container_events` | start and exit of containers |
//! | `outputs` | the effect of declared outputs on a task's status |
//! | `checks` | health checks |
//! | `commands` | commands in a task's container, and the requests of schedulers |
//! | `terminate` | kills and deadlines |
//! | `stop` | the before-stop command and the stop signal |
//! | `status_updates` | reliable delivery of status updates |
//! | `history` | the records of finished tasks |
//! | `register` | registration with the master |
//! | `recover` | recovery after a restart |
//! | `executors` | custom executors and pods |
//!
//! `TASK_STARTING` is sent only when an image pull takes several seconds. Otherwise it would only slow the launch down:
//! a framework has nothing to act on before the program runs, and each update must be acknowledged before the next is
//! sent.

pub mod capacity;
pub mod checks;
mod commands;
mod container_events;
pub mod executors;
mod history;
mod launch;
mod outputs;
mod recover;
mod refused_binds;
mod refused_connections;
mod register;
mod status_updates;
mod stop;
mod task;
mod terminate;
#[cfg(test)]
mod tests;
mod time_limit;
mod volumes;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::time::Duration;

use proffer_proto::internal::link;
use proffer_proto::internal::link::{AgentMessage, MasterMessage, agent_message, master_message};
use proffer_proto::internal::shares::Tenant;
use proffer_proto::lifecycle;
use proffer_proto::v1;

use crate::container::networks;
use crate::spec::{ContainerId, Exit, Recovered, RefusedBinds, RefusedConnections};
use crate::storage::checkpoint::record::{self, Cause, Record, RecordBody};
use crate::storage::checkpoint::state::has_tasks_or_executors;

pub use crate::storage::checkpoint::record::{ExecutorName, TaskName};
pub use commands::{CommandKind, CommandRequest, CommandResult};
pub use executors::{Executor, ExecutorCall, Rejection, Timeouts};
pub(crate) use register::CAPABILITIES;
pub(crate) use task::to_duration;
pub use task::{Phase, Task};
pub(crate) use time_limit::EXITED_PID;

/// Nanoseconds since the Unix epoch, from a clock that is monotonic within the process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Adds a duration, saturating.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(
            self.0
                .saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)),
        )
    }

    /// Returns seconds since the epoch, as in the v1 API.
    pub fn seconds(self) -> f64 {
        self.0 as f64 / 1e9
    }
}

#[derive(Debug, Clone)]
pub struct Settings {
    /// The `AgentInfo` to register with. Its ID comes from the [`Core`].
    pub agent: v1::AgentInfo,
    /// The host's address, which its containers share.
    pub address: std::net::IpAddr,
    pub boot_id: String,
    /// The grace period of a task without a kill policy.
    pub kill_grace: Duration,
    pub executors: Timeouts,
}

/// The source of random IDs, which tests replace.
pub trait IdGenerator: Send {
    fn update(&mut self) -> [u8; 16];
    fn container(&mut self) -> String;
    fn token(&mut self) -> String;
}

#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "inputs are moved once, and most are messages")]
pub enum Input {
    /// The random ID of this start of the agent process.
    Started(u64),
    /// The persistent volumes in the work directory that the journal lacks.
    VolumesFound(Vec<record::Volume>),
    /// A stream to a master was opened. The number identifies the stream.
    Connected(u64),
    /// The stream to the master was closed.
    Disconnected(u64),
    /// The cluster ID of the master that accepts the agent's registration. This input arrives before the master's
    /// acceptance message.
    Cluster(String),
    /// The master on the stream with this number retries unacknowledged updates, so the agent need not. This input
    /// arrives before the master's acceptance message.
    MasterRetriesUpdates(u64),
    /// A message from the master, on the stream with this number.
    Message(u64, MasterMessage),
    /// The result of a launch: the program's pid, or the failure.
    Launched(ContainerId, Result<u32, LaunchFailure>),
    /// A progress message from an image pull, or the request for an upload.
    Preparing(ContainerId, String),
    /// The container's image is available and has this digest.
    Prepared(ContainerId, String),
    /// The program of a task with a time limit exited this long ago. [`Input::Exited`] follows.
    ProgramExited(ContainerId, Duration),
    /// All processes of a container have exited.
    Exited(ContainerId, Exit),
    /// The recovered state of a container from the previous agent process.
    Recovered(ContainerId, Recovered),
    /// A container or pod has joined these networks. Arrives before its program starts.
    Joined(ContainerId, Vec<v1::NetworkInfo>),
    Attributes(Vec<v1::Attribute>),
    /// The current amounts of the resources of devices and modules. Zero withdraws a resource.
    Discovered(BTreeMap<String, f64>),
    /// The result of a check of the task in this container.
    Checked(ContainerId, checks::CheckKind, checks::CheckResult),
    /// The result of a command in the task in this container.
    CommandFinished(ContainerId, CommandKind, CommandResult),
    /// The `bind(2)` calls of this running container that the `ports` isolator has refused so far.
    BindsRefused(ContainerId, RefusedBinds),
    /// The connections from and to this running container that private ports have refused so far.
    ConnectionsRefused(ContainerId, RefusedConnections),
    /// This container, or this pod's shared directory, has exceeded its disk limit.
    DiskExceeded(ContainerId),
    /// This container, or this pod's shared directory, must give up its space on a nearly full disk.
    Evicted(ContainerId),
    VolumesApplied(VolumesApplied),
    /// A call from an executor, to be answered by [`Effect::Respond`].
    Executor(ExecutorCall),
    /// An executor's event stream was closed.
    ExecutorDisconnected(u64),
    /// The time that [`Core::next_wakeup`] returned has come.
    Tick,
    /// Kill all tasks and leave the cluster.
    Leave,
}

/// An action for the driver to execute.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Write and sync this record before any later effect.
    Checkpoint(Record),
    /// Write this record before any later effect. It must survive an agent crash, but not a reboot.
    Write(Record),
    /// Write this record eventually; losing it is harmless.
    WriteLazily(Record),
    /// Create the sandbox and start the container.
    Launch(Box<LaunchRequest>),
    /// Report that a tenant has reached its share of the named limit, with the refusal.
    AtShare(Tenant, &'static str, String),
    /// Wait for the exit of a running container.
    Watch(ContainerId),
    /// Send this signal to the container. The default is the stop signal of its image, or else `SIGTERM`.
    Terminate(ContainerId, Option<i32>),
    /// Kill the container's processes.
    Destroy(ContainerId),
    /// Run a check and reply with [`Input::Checked`].
    Check(Box<checks::CheckRequest>),
    /// Run a command and reply with [`Input::CommandFinished`].
    RunCommand(Box<CommandRequest>),
    /// Remove the cgroups and records of an exited container.
    Release(ContainerId),
    /// Apply the new resources of a pod or an executor's container.
    Resize(Box<ResizeRequest>),
    /// Remove a pod whose containers were released.
    ReleasePod(ContainerId),
    /// Create, resize and remove persistent volumes, and reply with [`Input::VolumesApplied`].
    ApplyVolumes(record::Volumes),
    /// Respond to the executor call with this request ID.
    Respond(u64, Result<(), Rejection>),
    /// Send an event on the executor stream with this number.
    SendToExecutor(u64, Box<v1::executor::Event>),
    /// Close an executor's stream.
    CloseExecutor(u64),
    /// Send a message on the master stream with this number, if it is still current.
    Send(u64, AgentMessage),
    /// Close the master stream with this number.
    Close(u64),
    /// Cancel the downloads of this container's launch.
    CancelLaunch(ContainerId),
    /// The agent has left the cluster: stop the process.
    Stop,
}

#[derive(Debug, Clone, PartialEq)]
pub struct LaunchRequest {
    pub container: ContainerId,
    /// The framework, which supplies the default user.
    pub framework: v1::FrameworkInfo,
    /// The task. For an executor's container, a synthetic task with the executor's command and its own resources.
    pub task: v1::TaskInfo,
    /// The executor to start, or the one that the task belongs to.
    pub executor: Option<ExecutorLaunchInfo>,
    /// The persistent volumes that it mounts.
    pub volumes: Vec<VolumeMount>,
}

pub use volumes::{VolumeMount, VolumesApplied};

/// The executor-related part of a launch request.
#[derive(Debug, Clone, PartialEq)]
pub struct ExecutorLaunchInfo {
    pub info: v1::ExecutorInfo,
    /// Whether to start the executor or a task in its pod.
    pub start: Start,
    /// The resources of the executor's container or pod.
    pub size: ResizeRequest,
}

/// The process that a launch with an executor starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// A task in its pod.
    Task,
    /// The custom executor, with its authentication token.
    Executor(String),
}

/// A request to set the resources of an executor's container or a pod.
#[derive(Debug, Clone, PartialEq)]
pub struct ResizeRequest {
    pub executor: ExecutorName,
    pub container: ContainerId,
    /// Resources and limits of the executor and of each of its tasks.
    pub shares: Vec<ResourceShare>,
}

/// The resources of one task, or of an executor without its tasks.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResourceShare {
    pub resources: Vec<v1::Resource>,
    /// The limits, where they differ from the requests.
    pub limits: BTreeMap<String, v1::value::Scalar>,
    /// True if it accepts the CPU priority of batch work.
    pub is_batch: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaunchFailure {
    /// Determines the task's terminal state.
    pub kind: FailureKind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// The host or the program failed.
    Failed,
    /// The task requests something that it is not allowed.
    Unauthorized,
    Invalid,
    /// The results of the task's team fill its share of the disk.
    NoRoom,
    /// The agent is short of file descriptors.
    Overloaded,
    /// The launch failed so late that the program may have run.
    MayHaveRun,
}

pub struct Core {
    settings: Settings,
    ids: Box<dyn IdGenerator>,
    /// Set once a master has admitted the agent.
    id: Option<v1::AgentId>,
    /// The cluster ID; unset until a master has sent it.
    cluster: Option<String>,
    /// The latest starts of the agent process that have reached a master.
    starts: Option<link::Starts>,
    /// This start, until it reaches a master.
    unrecorded_start: Option<u64>,
    session: Session,
    /// True if the master of the current session retries unacknowledged updates.
    master_retries_updates: bool,
    frameworks: BTreeMap<String, v1::FrameworkInfo>,
    tasks: BTreeMap<TaskName, Task>,
    executors: BTreeMap<ExecutorName, Executor>,
    containers: BTreeMap<ContainerId, Owner>,
    /// The networks of containers and pods that do not use the host network.
    networks: BTreeMap<ContainerId, Vec<v1::NetworkInfo>>,
    timers: BTreeSet<(Timestamp, Owner)>,
    /// Executor exits during registration, to be reported once it completes.
    unreported_exits: Vec<link::ExecutorExited>,
    /// The resources that the leader holds here for the successors of tasks. The next leader learns them from the agent.
    vacancies: Vec<link::Vacancy>,
    /// The persistent volumes; `None` until the master first sends them.
    volumes: Option<record::Volumes>,
    /// The volumes on this agent that the master's last list lacks.
    unlisted_volumes: Vec<record::Volume>,
    /// The result of applying the master's last list of persistent volumes in this process.
    applied_volumes: Option<VolumesApplied>,
    checks: checks::Checks,
    /// The number of tasks terminated since the process started, by state.
    terminated_counts: BTreeMap<v1::TaskState, u64>,
    /// True if the machine rebooted since the previous agent process.
    rebooted: bool,
    /// True if the agent stops once its tasks have terminated.
    leaving: bool,
}

/// The owner of a container or a timer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Task(TaskName),
    Executor(ExecutorName),
}

/// The stream to the master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Session {
    None,
    /// Register was sent.
    Registering(u64),
    Registered(u64),
}

impl Session {
    fn is(self, number: u64) -> bool {
        self == Session::Registering(number) || self == Session::Registered(number)
    }
}

impl Core {
    /// Applies one input, and appends the resulting effects in execution order.
    pub fn step(&mut self, now: Timestamp, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Started(id) => self.unrecorded_start = Some(id),
            Input::VolumesFound(found) => volumes::handle_found(self, found),
            Input::Connected(session) => register::connected(self, now, session, effects),
            Input::Disconnected(session) => register::disconnected(self, now, session, effects),
            Input::Cluster(id) => register::set_cluster_id(self, id, effects),
            Input::MasterRetriesUpdates(session) => {
                self.master_retries_updates |= self.session == Session::Registering(session);
            }
            Input::Message(session, message) => self.message(now, session, message, effects),
            Input::Launched(container, result) => match self.containers.get(&container).cloned() {
                Some(Owner::Task(name)) => container_events::launched(self, now, &name, &container, result, effects),
                Some(Owner::Executor(name)) => executors::launched(self, now, &name, result, effects),
                None => {}
            },
            Input::Preparing(container, text) => {
                if let Some(Owner::Task(name)) = self.containers.get(&container).cloned() {
                    container_events::report_launch_progress(self, now, &name, text, effects);
                }
            }
            Input::Prepared(container, image) => {
                if let Some(Owner::Task(name)) = self.containers.get(&container)
                    && let Some(task) = self.tasks.get_mut(name)
                {
                    task.image = Some(image);
                }
            }
            Input::ProgramExited(container, age) => {
                if let Some(Owner::Task(name)) = self.containers.get(&container).cloned() {
                    time_limit::program_exited(self, now, &name, age);
                }
            }
            Input::Exited(container, exit) => match self.containers.get(&container).cloned() {
                Some(Owner::Task(name)) => container_events::exited(self, now, &name, &container, &exit, effects),
                Some(Owner::Executor(name)) => executors::exited(self, now, &name, &exit, effects),
                None => {}
            },
            Input::Recovered(container, found) => match self.containers.get(&container).cloned() {
                Some(Owner::Task(name)) => recover::recovered(self, now, &name, &container, found, effects),
                Some(Owner::Executor(name)) => executors::recovered(self, now, &name, found, effects),
                None => {}
            },
            Input::ConnectionsRefused(container, refused) => {
                refused_connections::report(self, now, &container, refused, effects);
            }
            Input::BindsRefused(container, refused) => refused_binds::report(self, now, &container, refused, effects),
            Input::Attributes(attributes) => register::update_attributes(self, attributes, effects),
            Input::Discovered(amounts) => register::update_discovered_resources(self, &amounts, effects),
            Input::Joined(container, infos) => self.joined(container, infos),
            Input::DiskExceeded(container) => terminate::stop_writing(self, now, &container, Cause::Disk, effects),
            Input::Evicted(container) => terminate::stop_writing(self, now, &container, Cause::DiskPressure, effects),
            Input::Checked(container, kind, result) => {
                if let Some(Owner::Task(name)) = self.containers.get(&container).cloned() {
                    checks::handle_result(self, now, &name, kind, &result, effects);
                }
            }
            Input::CommandFinished(container, kind, result) => {
                if let Some(Owner::Task(name)) = self.containers.get(&container).cloned() {
                    match kind {
                        CommandKind::BeforeStop(_) => stop::command_finished(self, &name, result, effects),
                        CommandKind::Requested(id) => commands::finished(self, &name, id, result, effects),
                    }
                }
            }
            Input::VolumesApplied(applied) => volumes::handle_applied(self, applied, effects),
            Input::Executor(call) => executors::call(self, now, call, effects),
            Input::ExecutorDisconnected(stream) => executors::disconnected(self, now, stream),
            Input::Tick => self.tick(now, effects),
            Input::Leave => terminate::leave(self, now, effects),
        }
    }

    fn joined(&mut self, container: ContainerId, infos: Vec<v1::NetworkInfo>) {
        let requested = match self.containers.get(&container) {
            Some(Owner::Task(name)) => self.tasks.get(name).and_then(|task| task.info.container.as_deref()),
            Some(Owner::Executor(name)) => {
                let executor = self.executors.get(name);
                executor.and_then(|executor| executor.info.container.as_deref())
            }
            None => return,
        };
        let infos = networks::with_labels(infos, requested);
        self.networks.insert(container, infos);
    }

    /// Returns the networks of a container or its pod; `None` for the host network.
    fn private_networks(&self, container: &ContainerId) -> Option<&[v1::NetworkInfo]> {
        let networks = self.networks.get(container);
        let pod_networks = || self.networks.get(&container.pod()?);
        networks.or_else(pod_networks).map(Vec::as_slice)
    }

    /// Returns the task that runs in a container.
    pub(crate) fn task_in(&self, container: &ContainerId) -> Option<(&TaskName, &Task)> {
        match self.containers.get(container)? {
            Owner::Task(name) => self.tasks.get_key_value(name),
            Owner::Executor(_) => None,
        }
    }

    /// Returns a container's networks and addresses, including the host network.
    pub(crate) fn networks_of(&self, container: &ContainerId) -> Vec<v1::NetworkInfo> {
        let networks = self.private_networks(container);
        networks.map_or_else(
            || vec![status_updates::host_network(self.settings.address)],
            <[_]>::to_vec,
        )
    }

    pub fn next_wakeup(&self) -> Option<Timestamp> {
        let timer = self.timers.first().map(|(at, _)| *at);
        timer.into_iter().chain(self.checks.next_wakeup()).min()
    }

    /// Returns the agent ID, once a master has assigned it.
    pub fn agent_id(&self) -> Option<&v1::AgentId> {
        self.id.as_ref()
    }

    /// Returns the cluster ID, once a master has sent it.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Returns the effect that checkpoints the agent ID and the cluster ID.
    fn checkpoint_identity(&self) -> Effect {
        let (id, cluster) = (self.id.clone(), self.cluster.clone());
        Effect::Checkpoint(RecordBody::Agent(record::Agent { id, cluster }).into())
    }

    /// Returns the `AgentInfo`, including the agent ID.
    pub fn agent_info(&self) -> v1::AgentInfo {
        v1::AgentInfo {
            id: self.id.clone(),
            ..self.settings.agent.clone()
        }
    }

    /// Returns true if the agent is currently registered with a master.
    pub fn is_registered(&self) -> bool {
        matches!(self.session, Session::Registered(_))
    }

    /// Returns the frameworks that have tasks on this agent.
    pub fn frameworks(&self) -> impl Iterator<Item = &v1::FrameworkInfo> {
        self.frameworks.values()
    }

    /// Returns all tasks, including terminal ones with unacknowledged updates.
    pub fn tasks(&self) -> impl Iterator<Item = (&TaskName, &Task)> {
        self.tasks.iter()
    }

    /// Returns the persistent volumes among the resources of a task or an executor.
    pub(crate) fn volumes_of(&self, resources: &[v1::Resource]) -> Vec<record::Volume> {
        let mounts = volumes::mounts(self, resources).unwrap_or_default();
        mounts.into_iter().map(|mount| mount.volume).collect()
    }

    /// Returns the number of tasks terminated since the process started, by state.
    pub fn terminated_counts(&self) -> &BTreeMap<v1::TaskState, u64> {
        &self.terminated_counts
    }

    /// Returns the containers that may be running or starting.
    pub(crate) fn live_containers(&self) -> HashSet<ContainerId> {
        let tasks = self.tasks.values().filter(|task| task.is_alive());
        let tasks = tasks.map(|task| task.container.clone());
        let executors = self.executors.values().map(|executor| executor.container.clone());
        tasks.chain(executors).collect()
    }

    /// Returns the executors that have not terminated.
    pub fn executors(&self) -> impl Iterator<Item = (&ExecutorName, &Executor)> {
        self.executors.iter()
    }

    fn send_if_registered(&self, body: agent_message::Body, effects: &mut Vec<Effect>) {
        if let Session::Registered(session) = self.session {
            effects.push(send(session, body));
        }
    }

    /// Returns the user that a task runs as.
    fn user_of(&self, framework: &str, task: &v1::TaskInfo) -> Option<String> {
        let task_user = task.command.as_ref().and_then(|command| command.user.clone());
        task_user.or_else(|| self.frameworks.get(framework).map(|framework| framework.user.clone()))
    }

    fn has_capability(&self, framework: &str, kind: v1::framework_info::capability::Type) -> bool {
        let mut capabilities = self
            .frameworks
            .get(framework)
            .into_iter()
            .flat_map(|info| &info.capabilities);
        capabilities.any(|capability| capability.r#type() == kind)
    }

    fn message(&mut self, now: Timestamp, session: u64, message: MasterMessage, effects: &mut Vec<Effect>) {
        if !self.session.is(session) {
            return;
        }
        use master_message::Body;
        match message.body {
            Some(Body::Registered(registered)) => register::registered(self, now, session, registered, effects),
            Some(Body::Rejected(rejected)) => register::rejected(self, now, session, &rejected, effects),
            Some(Body::Launch(launch)) => launch::launch(self, now, launch, effects),
            Some(Body::Kill(kill)) => terminate::kill(self, now, kill, effects),
            Some(Body::Acknowledge(acknowledge)) => status_updates::acknowledge(self, now, acknowledge, effects),
            Some(Body::ShutdownFramework(shutdown)) => {
                terminate::framework_removed(self, now, &shutdown.framework_id.value, effects);
            }
            Some(Body::UpdateFramework(update)) => register::framework_updated(self, update.framework, effects),
            Some(Body::ShutdownExecutor(shutdown)) => executors::shutdown(self, now, shutdown, effects),
            Some(Body::Layout(desired)) => volumes::handle_layout(self, desired, effects),
            Some(Body::Vacancies(copy)) => self.vacancies = copy.vacancies,
            Some(Body::Ping(ping)) => {
                let pong = proffer_proto::internal::link::Pong {
                    sequence: ping.sequence,
                    usage: None,
                };
                effects.push(send(session, agent_message::Body::Pong(pong)));
            }
            Some(Body::FrameworkMessage(message)) if message.executor_id.value == lifecycle::EXECUTOR_ID => {
                commands::handle_request(self, message, effects);
            }
            Some(Body::FrameworkMessage(message)) => executors::message(self, message, effects),
            // Handled by the link.
            Some(
                Body::Access(_) | Body::NextKey(_) | Body::HistoryRequest(_) | Body::PrivatePorts(_) | Body::Members(_),
            ) => {}
            None => tracing::debug!("ignored a message of an unknown kind from the master"),
        }
    }

    fn tick(&mut self, now: Timestamp, effects: &mut Vec<Effect>) {
        while self.timers.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, owner)) = self.timers.pop_first()
        {
            match owner {
                Owner::Task(name) => {
                    if let Some(task) = self.tasks.get_mut(&name) {
                        task.timer = None;
                    }
                    terminate::expire(self, now, &name, effects);
                    status_updates::retry(self, now, &name, effects);
                    self.set_timer(&name);
                }
                Owner::Executor(name) => executors::expire(self, now, &name, effects),
            }
        }
        checks::tick(self, now, effects);
    }

    /// Sets the one timer of a task to the earliest of its deadlines.
    fn set_timer(&mut self, name: &TaskName) {
        let Some(task) = self.tasks.get_mut(name) else { return };
        let next = task.next_deadline(matches!(self.session, Session::Registered(_)));
        reschedule(&mut self.timers, &mut task.timer, next, || Owner::Task(name.clone()));
    }

    /// Removes a terminal task.
    fn remove_task(&mut self, name: &TaskName, effects: &mut Vec<Effect>) {
        if let Some(task) = self.tasks.remove(name) {
            if let Some(at) = task.timer {
                self.timers.remove(&(at, Owner::Task(name.clone())));
            }
            if !task.is_delegated() {
                self.containers.remove(&task.container);
                self.networks.remove(&task.container);
            }
            self.checks.forget(name);
            effects.push(Effect::WriteLazily(RecordBody::TaskRemoved(name.clone()).into()));
        }
        self.remove_framework_if_unused(&name.framework);
    }

    /// Removes a framework that has no tasks or executors left.
    fn remove_framework_if_unused(&mut self, framework: &str) {
        if !has_tasks_or_executors(framework, &self.tasks, &self.executors) {
            self.frameworks.remove(framework);
        }
    }
}

impl fmt::Debug for Core {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Core")
            .field("id", &self.id)
            .field("tasks", &self.tasks.len())
            .finish_non_exhaustive()
    }
}

/// Moves the one timer of an owner from `current` to `next`.
fn reschedule(
    timers: &mut BTreeSet<(Timestamp, Owner)>,
    current: &mut Option<Timestamp>,
    next: Option<Timestamp>,
    owner: impl Fn() -> Owner,
) {
    if next != *current {
        if let Some(old) = std::mem::replace(current, next) {
            timers.remove(&(old, owner()));
        }
        timers.extend(next.map(|at| (at, owner())));
    }
}

fn send(session: u64, body: agent_message::Body) -> Effect {
    Effect::Send(session, AgentMessage { body: Some(body) })
}

/// Returns the terminal state, reason and message for a termination cause.
fn cause_status(cause: Cause) -> (v1::TaskState, Option<v1::task_status::Reason>, &'static str) {
    use v1::TaskState::{TaskFailed, TaskKilled};
    use v1::task_status::Reason;
    match cause {
        Cause::Killed => (TaskKilled, None, "killed on request"),
        Cause::CompletionTime => (
            TaskFailed,
            Some(Reason::MaxCompletionTimeReached),
            "its max_completion_time was reached",
        ),
        Cause::FrameworkRemoved => (TaskKilled, Some(Reason::FrameworkRemoved), "its framework was removed"),
        Cause::Unhealthy => (
            TaskKilled,
            Some(Reason::TaskHealthCheckStatusUpdated),
            "its health check failed too many times in a row",
        ),
        Cause::Drained => (TaskKilled, Some(Reason::AgentDraining), "its agent is being drained"),
        Cause::Preempted => (TaskKilled, Some(Reason::ContainerPreempted), "it was preempted"),
        Cause::Disk => (
            TaskFailed,
            Some(Reason::ContainerLimitationDisk),
            "it exceeded its disk limit",
        ),
        Cause::DiskPressure => (
            TaskFailed,
            Some(Reason::ContainerLimitationDisk),
            "its agent's disk was nearly full, and it had the largest sandbox that `disk` does not cover: write less, \
             or set `disk` to the space that it needs",
        ),
        Cause::AgentLeaving => (
            TaskKilled,
            Some(Reason::AgentRemovedByOperator),
            "the agent is leaving the cluster",
        ),
        Cause::GroupFailed => (TaskKilled, None, "another task of its group failed or was killed"),
        Cause::ExecutorShutDown => (
            TaskKilled,
            Some(Reason::ExecutorTerminated),
            "its executor was shut down",
        ),
        Cause::NotSubscribed => (
            TaskFailed,
            Some(Reason::ExecutorRegistrationTimeout),
            "its executor did not subscribe in time",
        ),
        Cause::NotResubscribed => (
            TaskFailed,
            Some(Reason::ExecutorReregistrationTimeout),
            "its executor did not subscribe again in time",
        ),
    }
}
