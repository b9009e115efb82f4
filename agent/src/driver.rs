//! The driver: the event loop around the core, the agent's state machine. It receives an event, steps the core, and
//! executes the resulting effects.
//!
//! The journal records of the events that arrive together are appended as one batch, whose sequence number is its
//! *ticket*. Their other effects, and all later ones, wait in one queue until that batch is on disk. Launches are the
//! exception: a launch starts immediately, but waits for its batch at a *gate* (a oneshot channel) just before the
//! program is executed. If the batch never reaches the disk, recovery removes what the launch created.

mod coalescing;
mod conditions;
mod executor_streams;
mod full_disk;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_proto::internal::link::master_message::Body;
use proffer_proto::internal::link::{AgentMessage, agent_message};
use proffer_units::unix_time;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};

use crate::core::{
    Core, Effect, ExecutorCall, FailureKind, IdGenerator, Input, LaunchFailure, LaunchRequest, Rejection, Timestamp,
};
use crate::event::{Event, ExecutorStream, Stream};
use crate::faults;
use crate::launch::launcher::queues::{Cleanup, CleanupQueue, ResizeQueue, VolumeQueue};
use crate::launch::launcher::{self, Launcher};
use crate::launch::task_spec;
use crate::monitor::refused_binds;
use crate::monitor::usage::{Sandbox, UsageSampler};
use crate::monitor::{checks, commands};
use crate::spec::{ContainerId, Exit};
use crate::storage::checkpoint::{Checkpoint, Durability, journal};
use coalescing::Coalescing;
use conditions::Health;
use executor_streams::ExecutorStreams;
use full_disk::FullDisk;

/// The maximum number of events per batch.
const EVENTS_MAX: usize = 256;
/// Optional messages (see [`is_droppable`]) are dropped once the queue to the master has this length.
const LOAD_SHEDDING_QUEUE_LENGTH: usize = 4096;
/// A larger message is dropped sooner: when the queue would have this size if all its messages were as large.
const LOAD_SHEDDING_BYTES: usize = 64 << 20;
/// How long a leaving agent waits for the cleanup of its containers.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The pending calls and open event streams of executors.
#[derive(Default)]
struct Executors {
    last_request_id: u64,
    pending_replies: HashMap<u64, oneshot::Sender<Result<(), Rejection>>>,
    streams: ExecutorStreams,
    resizes_started: u64,
    resizes_completed: u64,
    /// Events for executors, each with the number of container resizes that must complete before it is sent. An
    /// executor thus receives a new task only after its container has the task's ports and memory.
    deferred: VecDeque<(u64, Effect)>,
}

pub(crate) struct Driver {
    core: Core,
    launcher: Arc<Launcher>,
    checkpoint: Checkpoint,
    events: mpsc::Sender<Event>,
    stream: Option<Stream>,
    coalescing: Coalescing,
    /// The effects of the steps since the last dispatch.
    effects: Vec<Effect>,
    /// Effects that wait for a journal batch to reach the disk, each with that batch's ticket, oldest first.
    waiting: VecDeque<(u64, Vec<Effect>)>,
    next_ticket: u64,
    sandboxes: HashMap<ContainerId, Sandbox>,
    clock: Clock,
    cleanups: CleanupQueue,
    resizes: ResizeQueue,
    volume_changes: VolumeQueue,
    executors: Executors,
    usage_sampler: UsageSampler,
    full_disk: FullDisk,
    health: Health,
    stopped: bool,
    /// True if the agent has left the cluster for good.
    has_left_cluster: bool,
}

/// The result of an agent that has left the cluster.
#[derive(Debug)]
pub(crate) struct Departure {
    /// Keeps the stream to the master open, if there is one, so that the last messages can be sent.
    _stream: Option<oneshot::Sender<()>>,
}

impl Driver {
    pub(crate) fn new(
        core: Core,
        launcher: Arc<Launcher>,
        checkpoint: Checkpoint,
        events: mpsc::Sender<Event>,
        clock: Clock,
    ) -> Self {
        let (layout, mut sandboxes) = (&launcher.layout, HashMap::new());
        let tasks = core.tasks().filter(|(_, task)| task.is_alive() && !task.is_delegated());
        for (name, task) in tasks {
            let volumes = core.volumes_of(&task.info.resources);
            launcher.persistent.recover(&task.container, &volumes);
            if let Ok(path) = launcher::sandbox_path(layout, &name.framework, &task.info, &task.container) {
                sandboxes.insert(task.container.clone(), Sandbox::new(path, &task.info.resources));
            }
        }
        for (name, executor) in core.executors() {
            if !executor.is_pod() {
                let volumes = core.volumes_of(&executor.info.resources);
                launcher.persistent.recover(&executor.container, &volumes);
            }
            if let Ok(path) = layout.sandbox(&name.framework, &name.executor, executor.container.as_str()) {
                let shares = core.executor_resources(name).map_or_else(Vec::new, |size| size.shares);
                let resources = shares.iter().flat_map(|share| &share.resources);
                sandboxes.insert(executor.container.clone(), Sandbox::new(path, resources));
            }
        }
        for (container, sandbox) in &sandboxes {
            launcher.shares.add_container(container, Some(&sandbox.role));
        }
        let usage_sampler = UsageSampler::recover(&launcher, sandboxes.keys());
        let cleanups = CleanupQueue::start(Arc::clone(&launcher));
        let resizes = ResizeQueue::start(Arc::clone(&launcher), events.clone());
        let volume_changes = VolumeQueue::start(Arc::clone(&launcher), events.clone());
        Self {
            core,
            launcher,
            checkpoint,
            events,
            stream: None,
            coalescing: Coalescing::default(),
            effects: Vec::new(),
            waiting: VecDeque::new(),
            next_ticket: 0,
            sandboxes,
            clock,
            cleanups,
            resizes,
            volume_changes,
            executors: Executors::default(),
            usage_sampler,
            full_disk: FullDisk::default(),
            health: Health::default(),
            stopped: false,
            has_left_cluster: false,
        }
    }

    pub(crate) fn usage_sampler(&self) -> UsageSampler {
        self.usage_sampler.clone()
    }

    /// Runs until the agent stops. Returns `None` if it stops without leaving the cluster.
    ///
    /// # Errors
    /// Fails if the journal cannot be written.
    pub(crate) async fn run(
        mut self,
        mut inbox: mpsc::Receiver<Event>,
        mut commits: mpsc::UnboundedReceiver<Result<u64, journal::Error>>,
        initial_effects: Vec<Effect>,
    ) -> Result<Option<Departure>, journal::Error> {
        let work_dir = self.launcher.layout.work_dir().to_owned();
        let (changes, mut disk_full) = mpsc::channel(1);
        tokio::spawn(full_disk::watch(work_dir, changes));
        let mut health_checks = tokio::time::interval(conditions::INTERVAL);
        health_checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        self.effects = initial_effects;
        self.dispatch_effects();
        while !self.stopped {
            let tick_at = self.clock.instant(self.core.next_wakeup());
            let deadlines = [self.checkpoint.flush_at(), self.coalescing.due_at()];
            let wake = deadlines.into_iter().flatten().fold(tick_at, Instant::min);
            tokio::select! {
                Some(ticket) = commits.recv() => self.execute_committed(ticket?),
                Some(is_full) = disk_full.recv() => self.disk_changed(is_full),
                _ = health_checks.tick() => self.check_health(),
                event = inbox.recv() => {
                    let Some(event) = event else { break };
                    self.handle_event(event);
                    for _ in 1..EVENTS_MAX {
                        match inbox.try_recv() {
                            Ok(event) if !self.stopped => self.handle_event(event),
                            _ => break,
                        }
                    }
                }
                () = tokio::time::sleep_until(wake.into()) => {
                    if self.checkpoint.flush_at().is_some_and(|at| at <= Instant::now()) {
                        self.checkpoint.flush();
                    }
                    // No time limit may expire for a container that has already exited.
                    self.step_reports();
                    self.step(Input::Tick);
                }
            }
            self.dispatch_effects();
        }
        if !self.has_left_cluster {
            return Ok(None);
        }
        let _ = tokio::time::timeout(CLEANUP_TIMEOUT, self.cleanups.finish()).await;
        Ok(Some(Departure {
            _stream: self.stream.map(|stream| stream.open),
        }))
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Input(input) => {
                if let Input::Launched(container, result) = &input {
                    self.launcher.launches.record_result(container, result.is_ok());
                }
                match &input {
                    Input::Disconnected(session) => self.close(*session),
                    Input::ExecutorDisconnected(stream) => self.executors.streams.close(*stream),
                    Input::Message(_, message) if matches!(message.body, Some(Body::Acknowledge(_))) => {
                        faults::ACKNOWLEDGED.pass();
                    }
                    // Release the volumes before the master learns that they are free, so that the next launch can
                    // resize them.
                    Input::Exited(container, _) | Input::Launched(container, Err(_)) => {
                        self.launcher.persistent.release(container);
                    }
                    _ => {}
                }
                if matches!(input, Input::Launched(..) | Input::Exited(..)) {
                    if self.coalescing.add(Instant::now(), input) {
                        self.step_reports();
                    }
                    return;
                }
                // A kill, for example, must find that its task has already finished.
                if matches!(&input, Input::Message(_, message)
                    if !matches!(message.body, Some(Body::Launch(_) | Body::Acknowledge(_))))
                {
                    self.step_reports();
                }
                // Repeated at every ping, because a message may be dropped.
                let reports_health = matches!(&input, Input::Message(_, message)
                    if matches!(message.body, Some(Body::Registered(_) | Body::Ping(_))));
                self.step(input);
                if reports_health {
                    self.dispatch_effects();
                    self.report_health();
                }
            }
            Event::Connected(stream) => {
                let session = stream.session;
                self.stream = Some(stream);
                self.step(Input::Connected(session));
            }
            Event::Executor {
                token,
                container,
                call,
                reply,
                events,
            } => {
                self.step_reports();
                let (request, stream) = self.executor_request(reply, events);
                self.step(Input::Executor(ExecutorCall {
                    request,
                    stream,
                    token,
                    container,
                    call: *call,
                }));
            }
            Event::Resized => {
                self.executors.resizes_completed += 1;
                let completed = self.executors.resizes_completed;
                while let Some((_, effect)) = self.executors.deferred.pop_front_if(|(after, _)| *after <= completed) {
                    self.notify_executor(effect);
                }
            }
            Event::Inspect(query) => query(&self.core),
            Event::JournalBarrier(gate) => {
                self.dispatch_effects();
                self.checkpoint.append(Vec::new(), Durability::Written, 0, vec![gate]);
            }
            Event::Stop => self.stopped = true,
        }
    }

    fn disk_changed(&mut self, is_full: bool) {
        for (request, gate) in self.full_disk.set(is_full) {
            self.launch(request, gate);
        }
        self.check_health();
    }

    fn check_health(&mut self) {
        self.report_shares();
        if self
            .health
            .update(&self.launcher, self.full_disk.is_full(), self.checkpoint.pending_for())
        {
            self.report_health();
        }
    }

    fn report_shares(&mut self) {
        let stream = self.stream.as_ref().filter(|_| self.core.is_registered());
        let Some(session) = stream.map(|stream| stream.session) else {
            return;
        };
        for report in self.launcher.shares.refusals.take_reports() {
            let body = Some(agent_message::Body::AtShare(report));
            self.send(session, AgentMessage { body });
        }
    }

    fn report_health(&mut self) {
        let stream = self.stream.as_ref().filter(|_| self.core.is_registered());
        if let Some((session, report)) = stream.map(|stream| stream.session).zip(self.health.report()) {
            self.send(session, report);
        }
    }

    /// Cancels a launch, whether it has started or waits for disk space.
    fn cancel_launch(&mut self, container: ContainerId) {
        if !self.full_disk.cancel(&container) {
            return self.launcher.cancel(&container);
        }
        let failure = LaunchFailure {
            kind: FailureKind::Failed,
            message: "the agent's disk is full".to_owned(),
        };
        let (events, launched) = (self.events.clone(), Input::Launched(container, Err(failure)));
        tokio::spawn(async move { drop(events.send(Event::Input(launched)).await) });
    }

    fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.core.step(self.clock.now(), input, &mut effects);
        self.effects.append(&mut effects);
    }

    /// Passes the coalesced starts and exits to the core.
    fn step_reports(&mut self) {
        for report in self.coalescing.take() {
            self.step(report);
        }
    }

    /// Journals the records of the latest steps, and executes their other effects or queues them behind the ticket.
    fn dispatch_effects(&mut self) {
        let (mut records, mut deferred, mut durability) = (Vec::new(), Vec::new(), Durability::Nothing);
        let (mut gates, mut launches) = (Vec::new(), Vec::new());
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                Effect::Checkpoint(record) => {
                    durability = Durability::Durable;
                    records.push(record);
                }
                Effect::Write(record) => {
                    durability = durability.max(Durability::Written);
                    records.push(record);
                }
                Effect::WriteLazily(record) => records.push(record),
                Effect::Launch(request) => {
                    let (gate, gate_receiver) = oneshot::channel();
                    gates.push(gate);
                    launches.push((request, gate_receiver));
                }
                // Pongs and freed resources must not wait for the disk.
                Effect::Send(session, message) if bypasses_journal(&message) => self.send(session, message),
                other => deferred.push(other),
            }
        }
        let must_wait = durability > Durability::Nothing;
        if must_wait {
            self.next_ticket += 1;
            self.checkpoint.append(records, durability, self.next_ticket, gates);
        } else if !records.is_empty() {
            self.checkpoint.append(records, durability, 0, gates);
        }
        // Only after waking the journal thread. Otherwise the sync might not start until the launch waits for it.
        for (request, gate_receiver) in launches {
            self.launch(request, gate_receiver);
        }
        if must_wait {
            self.waiting.push_back((self.next_ticket, deferred));
            return;
        }
        match self.waiting.back_mut() {
            Some((_, waiting)) => waiting.append(&mut deferred),
            None => deferred.into_iter().for_each(|effect| self.execute(effect)),
        }
    }

    /// Executes the effects that waited for this ticket or an earlier one.
    fn execute_committed(&mut self, ticket: u64) {
        while let Some((_, effects)) = self.waiting.pop_front_if(|(waits_for, _)| *waits_for <= ticket) {
            effects.into_iter().for_each(|effect| self.execute(effect));
        }
    }

    fn execute(&mut self, effect: Effect) {
        let containerizer = &self.launcher.containerizer;
        match effect {
            // Handled by `dispatch_effects`.
            Effect::Checkpoint(_) | Effect::Write(_) | Effect::WriteLazily(_) | Effect::Launch(_) => {}
            Effect::Watch(container) => self.watch(container),
            Effect::Terminate(container, signal) => {
                let image = self.launcher.images.get(&container);
                let signal = signal.or_else(|| image?.stop_signal()).unwrap_or(libc::SIGTERM);
                if let Err(error) = containerizer.signal(&container, signal) {
                    tracing::warn!(container_id = %container, %error, "failed to signal the task");
                }
            }
            Effect::Destroy(container) => {
                // A task that has exited in time is no longer being killed, and keeps storing its outputs.
                if !launcher::results::is_committing(&self.core, &container) {
                    self.launcher.cancel(&container);
                }
                if let Err(error) = containerizer.destroy(&container) {
                    tracing::error!(container_id = %container, %error, "failed to kill the task");
                }
            }
            Effect::Check(request) => checks::run(&self.launcher, request, &self.events),
            Effect::RunCommand(request) => commands::run(&self.launcher, request, &self.events),
            Effect::CancelLaunch(container) => self.cancel_launch(container),
            Effect::Release(container) => {
                self.coalescing.forget(&container);
                self.launcher.update_pod_ports(&self.core, &container);
                self.launcher.shares.remove_container(&container);
                let sandbox = self.sandboxes.remove(&container).map(|sandbox| sandbox.path);
                let failed = launcher::results::failed_task(&self.core, &container);
                self.cleanups.push(Cleanup::Container(container, failed), sandbox);
            }
            Effect::ReleasePod(pod) => {
                self.launcher.shares.remove_container(&pod);
                let sandbox = self.sandboxes.remove(&pod).map(|sandbox| sandbox.path);
                self.cleanups.push(Cleanup::Pod(pod), sandbox);
            }
            Effect::Resize(request) => {
                self.executors.resizes_started += 1;
                self.resizes.push(*request);
            }
            Effect::ApplyVolumes(desired) => self.volume_changes.push(desired),
            Effect::Respond(request, result) => {
                if result.is_err() {
                    self.executors.streams.close(request);
                }
                if let Some(reply) = self.executors.pending_replies.remove(&request) {
                    let _ = reply.send(result);
                }
            }
            Effect::SendToExecutor(..) | Effect::CloseExecutor(_) => {
                let started = self.executors.resizes_started;
                match started == self.executors.resizes_completed {
                    true => self.notify_executor(effect),
                    false => self.executors.deferred.push_back((started, effect)),
                }
            }
            Effect::Send(session, message) => self.send(session, message),
            Effect::AtShare(tenant, limit, refusal) => self.launcher.shares.refusals.record(tenant, limit, &refusal),
            Effect::Close(session) => self.close(session),
            Effect::Stop => (self.stopped, self.has_left_cluster) = (true, true),
        }
    }

    /// Closes the stream to the master, if it belongs to this session.
    fn close(&mut self, session: u64) {
        self.stream.take_if(|stream| stream.session == session);
    }

    /// Sends an event to an executor, or closes its stream.
    fn notify_executor(&mut self, effect: Effect) {
        match effect {
            Effect::SendToExecutor(stream, event) => self.executors.streams.send(stream, *event),
            Effect::CloseExecutor(stream) => self.executors.streams.close(stream),
            _ => {}
        }
    }

    /// Starts a launch, whose program waits for the gate.
    fn launch(&mut self, request: Box<LaunchRequest>, gate: oneshot::Receiver<()>) {
        let Some((request, gate)) = self.full_disk.admit((request, gate)) else {
            return;
        };
        let framework = request.framework.id.as_ref().map_or("", |id| &id.value);
        let layout = &self.launcher.layout;
        let shares = request.executor.iter().flat_map(|executor| &executor.size.shares);
        let resources = request
            .task
            .resources
            .iter()
            .chain(shares.flat_map(|share| &share.resources));
        let role = task_spec::allocation_role(resources.clone());
        self.launcher.shares.add_container(&request.container, role);
        if let Ok(path) = launcher::sandbox_path(layout, framework, &request.task, &request.container) {
            let sandbox = Sandbox::new(path, resources.clone());
            self.sandboxes.insert(request.container.clone(), sandbox);
        }
        if let (Some(pod), Some(executor)) = (request.container.pod(), &request.executor)
            && let Ok(path) = layout.sandbox(framework, executor.info.executor_id.as_str(), pod.as_str())
        {
            self.sandboxes.insert(pod, Sandbox::new(path, resources));
        }
        self.coalescing.record_launch(Instant::now(), request.container.clone());
        self.launcher.launches.record_start(&request.container);
        self.launcher.clone().launch(request, gate, self.events.clone());
    }

    fn watch(&self, container: ContainerId) {
        self.launcher.update_pod_ports(&self.core, &container);
        let has_outputs = launcher::results::has_outputs(&self.core, &container);
        let has_time_limit = self
            .core
            .task_in(&container)
            .is_some_and(|(_, task)| task.info.max_completion_time.is_some());
        let usage_sampler = self.usage_sampler();
        usage_sampler.record_start(&self.core, &container);
        let (launcher, events) = (Arc::clone(&self.launcher), self.events.clone());
        tokio::spawn(async move {
            let exit = tokio::select! {
                exit = launcher.containerizer.wait(&container) => exit,
                never = refused_binds::watch(&launcher, &container, &events) => match never {},
            };
            let mut exit = exit.unwrap_or_else(|error| {
                tracing::error!(container_id = %container, %error, "failed to wait for the container");
                Exit::lost()
            });
            exit.refused_connections = launcher.private_ports.refused(&container).map(Box::new);
            usage_sampler.record_exit(&container, &exit);
            if has_time_limit && !exit.lost {
                let age = launcher
                    .containerizer
                    .exit_time(&container)
                    .and_then(|at| at.elapsed().ok());
                let exited = Input::ProgramExited(container.clone(), age.unwrap_or_default());
                let _ = events.send(Event::Input(exited)).await;
            }
            if has_outputs && exit.code == Some(0) {
                exit.outputs = launcher.commit_outputs(&container, &events).await;
            }
            faults::EXITED.pass();
            let _ = events.send(Event::Input(Input::Exited(container, exit))).await;
        });
    }

    fn send(&mut self, session: u64, mut message: AgentMessage) {
        if let Some(agent_message::Body::Pong(pong)) = &mut message.body {
            pong.usage = self.usage_sampler.poll(&self.launcher, &self.sandboxes);
        }
        let Some(stream) = self.stream.as_ref().filter(|stream| stream.session == session) else {
            return;
        };
        let queued = stream.outbound.max_capacity() - stream.outbound.capacity();
        if is_shed(&message, queued) {
            tracing::debug!("dropped a message, because the master reads too slowly");
        } else if stream.outbound.try_send(message).is_err() && self.core.is_registered() {
            // Reconnect, so that the next registration conveys what the message would have.
            self.stream = None;
        }
    }

    /// Assigns an ID to a call and to the stream that it opens. The stream's end becomes an input too.
    fn executor_request(
        &mut self,
        reply: oneshot::Sender<Result<(), Rejection>>,
        events: Option<ExecutorStream>,
    ) -> (u64, Option<u64>) {
        self.executors.last_request_id += 1;
        let number = self.executors.last_request_id;
        self.executors.pending_replies.insert(number, reply);
        let stream = events.map(|events| {
            let (closed, inbox) = (self.executors.streams.open(number, events), self.events.clone());
            tokio::spawn(async move {
                closed.await;
                let _ = inbox.send(Event::Input(Input::ExecutorDisconnected(number))).await;
            });
            number
        });
        (number, stream)
    }
}

/// Returns true if a message is dropped instead of following `queued` others to the master.
fn is_shed(message: &AgentMessage, queued: usize) -> bool {
    is_droppable(message)
        && (queued >= LOAD_SHEDDING_QUEUE_LENGTH || queued * message.encoded_len() > LOAD_SHEDDING_BYTES)
}

/// Returns true for messages that are repeated, implied by a later one, or delivered at most once.
fn is_droppable(message: &AgentMessage) -> bool {
    use agent_message::Body::{AtShare, Conditions, ExecutorMessage, Freed, Pong};
    matches!(
        message.body,
        Some(AtShare(_) | Conditions(_) | ExecutorMessage(_) | Freed(_) | Pong(_))
    )
}

/// Returns true for messages that do not depend on the journal.
fn bypasses_journal(message: &AgentMessage) -> bool {
    use agent_message::Body::{Freed, Pong};
    matches!(message.body, Some(Pong(_) | Freed(_)))
}

/// A monotonic clock, anchored to the wall clock at startup.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    start: Instant,
    start_wall: u64,
}

impl Clock {
    pub(crate) fn start() -> Self {
        let wall = unix_time::now();
        Self {
            start: Instant::now(),
            start_wall: u64::try_from(wall.as_nanos()).unwrap_or(u64::MAX),
        }
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp(self.start_wall).after(self.start.elapsed())
    }

    /// Converts a wake-up time, capped at an hour from now.
    fn instant(&self, at: Option<Timestamp>) -> Instant {
        const HOUR: u64 = 3_600_000_000_000;
        let now = self.now();
        let nanoseconds = at.map_or(HOUR, |at| at.0.saturating_sub(now.0)).min(HOUR);
        Instant::now() + Duration::from_nanos(nanoseconds)
    }
}

#[derive(Debug)]
pub(crate) struct RandomIds;

impl IdGenerator for RandomIds {
    fn update(&mut self) -> [u8; 16] {
        uuid::Uuid::new_v4().into_bytes()
    }

    fn container(&mut self) -> String {
        uuid::Uuid::new_v4().to_string()
    }

    fn token(&mut self) -> String {
        format!("{}{}", uuid::Uuid::new_v4().simple(), uuid::Uuid::new_v4().simple())
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::internal::link::ExecutorMessage;

    use super::*;

    #[test]
    fn large_messages_of_executors_do_not_pile_up_behind_a_slow_master() {
        let message = |bytes| AgentMessage {
            body: Some(agent_message::Body::ExecutorMessage(ExecutorMessage {
                data: vec![0; bytes],
                ..ExecutorMessage::default()
            })),
        };
        let accepted = |bytes| (0..).position(|queued| is_shed(&message(bytes), queued));
        assert_eq!(accepted(15 << 20), Some(5));
        assert_eq!(accepted(100), Some(LOAD_SHEDDING_QUEUE_LENGTH));
    }
}
