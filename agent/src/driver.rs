//! The event loop around the core: receive an event, step the core, execute the effects.
//!
//! A step's effects wait until its checkpoints are on disk, and so do those of all later steps: one queue keeps them in
//! order. Only launches start at once, and stop just before the program would be executed. If the checkpoint never
//! reaches the disk, recovery removes what they created.

mod full_disk;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use proffer_proto::link::master_message::Body;
use proffer_proto::link::{AgentMessage, agent_message};
use proffer_proto::v1;
use proffer_units::unix_time;
use tokio::sync::{mpsc, oneshot};

use crate::core::{
    Core, Effect, ExecutorCall, FailureKind, IdGenerator, Input, LaunchFailure, LaunchRequest, Rejection, Timestamp,
};
use crate::event::{Event, Stream};
use crate::faults;
use crate::launch::launcher::queues::{Cleanup, CleanupQueue, ResizeQueue, VolumeQueue};
use crate::launch::launcher::{self, Launcher};
use crate::monitor::checks;
use crate::monitor::usage::{Sandbox, UsageSampler};
use crate::spec::{ContainerId, Exit};
use crate::storage::checkpoint::{Checkpoint, Durability, journal};
use full_disk::FullDisk;

const SIGTERM: i32 = 15;
/// The maximum number of events per batch.
const EVENTS_MAX: usize = 256;
/// How long a leaving agent waits for the cleanup of its containers.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The pending calls and open event streams of executors.
#[derive(Default)]
struct Executors {
    numbers: u64,
    answers: HashMap<u64, oneshot::Sender<Result<(), Rejection>>>,
    streams: HashMap<u64, mpsc::Sender<v1::executor::Event>>,
    /// The numbers of started and completed resizes.
    resizes: (u64, u64),
    /// Events that wait for earlier resizes, so that a new task finds its ports and memory ready.
    held: VecDeque<(u64, Effect)>,
}

pub(crate) struct Driver {
    core: Core,
    launcher: Arc<Launcher>,
    checkpoint: Checkpoint,
    events: mpsc::Sender<Event>,
    stream: Option<Stream>,
    /// Effects that wait for their journal ticket, oldest first.
    waiting: VecDeque<(u64, Vec<Effect>)>,
    next_ticket: u64,
    sandboxes: HashMap<ContainerId, Sandbox>,
    clock: Clock,
    releases: CleanupQueue,
    resizes: ResizeQueue,
    layouts: VolumeQueue,
    executors: Executors,
    meter: UsageSampler,
    full_disk: FullDisk,
    stopped: bool,
    /// True if the agent has left the cluster for good.
    left: bool,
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
            if let Ok(path) = launcher::sandbox_path(layout, &name.framework, &task.info, &task.container) {
                sandboxes.insert(task.container.clone(), Sandbox::new(path, &task.info.resources));
            }
        }
        for (name, executor) in core.executors() {
            if let Ok(path) = layout.sandbox(&name.framework, &name.executor, executor.container.as_str()) {
                let parts = core.size(name).map_or_else(Vec::new, |size| size.parts);
                let resources = parts.iter().flat_map(|part| &part.resources);
                sandboxes.insert(executor.container.clone(), Sandbox::new(path, resources));
            }
        }
        let releases = CleanupQueue::start(Arc::clone(&launcher));
        let resizes = ResizeQueue::start(Arc::clone(&launcher), events.clone());
        let layouts = VolumeQueue::start(Arc::clone(&launcher), events.clone());
        Self {
            core,
            launcher,
            checkpoint,
            events,
            stream: None,
            waiting: VecDeque::new(),
            next_ticket: 0,
            sandboxes,
            clock,
            releases,
            resizes,
            layouts,
            executors: Executors::default(),
            meter: UsageSampler::default(),
            full_disk: FullDisk::default(),
            stopped: false,
            left: false,
        }
    }

    pub(crate) fn meter(&self) -> UsageSampler {
        self.meter.clone()
    }

    /// Runs until the agent stops. After leaving the cluster, returns the handle that keeps the stream open for the
    /// last messages.
    ///
    /// # Errors
    /// The journal failed, so nothing can be made durable any more.
    pub(crate) async fn run(
        mut self,
        mut inbox: mpsc::Receiver<Event>,
        mut durable: mpsc::UnboundedReceiver<Result<u64, journal::Error>>,
        first: Vec<Effect>,
    ) -> Result<Option<oneshot::Sender<()>>, journal::Error> {
        let work_dir = self.launcher.layout.work_dir().to_owned();
        let (changes, mut disk_full) = mpsc::channel(1);
        tokio::spawn(full_disk::watch(work_dir, changes));
        self.route(first);
        while !self.stopped {
            let mut wake = self.clock.instant(self.core.wake());
            if let Some(flush_at) = self.checkpoint.flush_at() {
                wake = wake.min(flush_at);
            }
            tokio::select! {
                Some(ticket) = durable.recv() => self.release(ticket?),
                Some(is_full) = disk_full.recv() => self.disk_changed(is_full),
                event = inbox.recv() => {
                    let Some(event) = event else { break };
                    self.event(event);
                    for _ in 1..EVENTS_MAX {
                        match inbox.try_recv() {
                            Ok(event) if !self.stopped => self.event(event),
                            _ => break,
                        }
                    }
                }
                () = tokio::time::sleep_until(wake.into()) => {
                    if self.checkpoint.flush_at().is_some_and(|at| at <= Instant::now()) {
                        self.checkpoint.flush();
                    }
                    self.step(Input::Tick);
                }
            }
        }
        if !self.left {
            return Ok(None);
        }
        let _ = tokio::time::timeout(CLEANUP_TIMEOUT, self.releases.finish()).await;
        Ok(self.stream.map(|stream| stream.open))
    }

    fn event(&mut self, event: Event) {
        match event {
            Event::Input(input) => {
                if let Input::Detached(session) = &input
                    && self.stream.as_ref().is_some_and(|stream| stream.session == *session)
                {
                    self.stream = None;
                }
                if let Input::Message(_, message) = &input
                    && matches!(message.body, Some(Body::Acknowledge(_)))
                {
                    faults::ACKNOWLEDGED.pass();
                }
                if let Input::Launched(container, result) = &input {
                    self.launcher.launches.end(container, result.is_ok());
                }
                // Repeated at every ping, because a message may be dropped.
                let reports = matches!(&input, Input::Message(_, message)
                    if matches!(message.body, Some(Body::Registered(_) | Body::Ping(_))));
                self.step(input);
                if reports {
                    self.report_disk();
                }
            }
            Event::Attached(stream) => {
                let session = stream.session;
                self.stream = Some(stream);
                self.step(Input::Attached(session));
            }
            Event::Executor {
                token,
                container,
                call,
                answer,
                events,
            } => {
                let (request, stream) = self.executor_request(answer, events);
                self.step(Input::Executor(ExecutorCall {
                    request,
                    stream,
                    token,
                    container,
                    call: *call,
                }));
            }
            Event::Resized => {
                self.executors.resizes.1 += 1;
                let made = self.executors.resizes.1;
                while self.executors.held.front().is_some_and(|(after, _)| *after <= made) {
                    if let Some((_, effect)) = self.executors.held.pop_front() {
                        self.notify_executor(effect);
                    }
                }
            }
            Event::Inspect(look) => look(&self.core),
            Event::Stop => self.stopped = true,
        }
    }

    fn disk_changed(&mut self, is_full: bool) {
        for (order, gate) in self.full_disk.set(is_full) {
            self.launch(order, gate);
        }
        self.report_disk();
    }

    fn report_disk(&mut self) {
        let stream = self.stream.as_ref().filter(|_| self.core.is_registered());
        if let Some((session, report)) = stream.map(|stream| stream.session).zip(self.full_disk.report()) {
            self.send(session, report);
        }
    }

    /// Cancels a launch, whether it has started or waits for disk space.
    fn abandon(&mut self, container: ContainerId) {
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
        self.route(effects);
    }

    /// Journals a step's records, and executes its other effects or queues them behind the ticket.
    fn route(&mut self, effects: Vec<Effect>) {
        let (mut records, mut rest, mut need) = (Vec::new(), Vec::new(), Durability::Nothing);
        let (mut gates, mut launches) = (Vec::new(), Vec::new());
        for effect in effects {
            match effect {
                Effect::Checkpoint(record) => {
                    need = Durability::Durable;
                    records.push(record);
                }
                Effect::Write(record) => {
                    need = need.max(Durability::Written);
                    records.push(record);
                }
                Effect::Note(record) => records.push(record),
                Effect::Launch(order) => {
                    let (gate, opened) = oneshot::channel();
                    gates.push(gate);
                    launches.push((order, opened));
                }
                // Pongs and freed resources must not wait for the disk.
                Effect::Send(session, message) if bypasses_journal(&message) => self.send(session, message),
                other => rest.push(other),
            }
        }
        let mut is_written = true;
        if need > Durability::Nothing {
            self.next_ticket += 1;
            is_written = self.checkpoint.append(records, need, self.next_ticket, gates);
        } else if !records.is_empty() {
            self.checkpoint.append(records, need, 0, gates);
        }
        // Only after waking the journal thread. Otherwise the sync might not start until the launch waits for it.
        for (order, opened) in launches {
            self.launch(order, opened);
        }
        if !is_written {
            self.waiting.push_back((self.next_ticket, rest));
            return;
        }
        match self.waiting.back_mut() {
            Some((_, waiting)) => waiting.append(&mut rest),
            None => rest.into_iter().for_each(|effect| self.perform(effect)),
        }
    }

    /// Executes the effects that waited for this ticket or an earlier one.
    fn release(&mut self, ticket: u64) {
        while self.waiting.front().is_some_and(|(waits_for, _)| *waits_for <= ticket) {
            let Some((_, effects)) = self.waiting.pop_front() else {
                break;
            };
            effects.into_iter().for_each(|effect| self.perform(effect));
        }
    }

    fn perform(&mut self, effect: Effect) {
        let containerizer = &self.launcher.containerizer;
        match effect {
            // Handled by `route`.
            Effect::Checkpoint(_) | Effect::Write(_) | Effect::Note(_) | Effect::Launch(_) => {}
            Effect::Watch(container) => self.watch(container),
            Effect::Terminate(container) => {
                let image = self.launcher.images.get(&container);
                let signal = image.and_then(|image| image.stop_signal()).unwrap_or(SIGTERM);
                if let Err(error) = containerizer.signal(&container, signal) {
                    tracing::warn!(container_id = %container, %error, "failed to signal the task");
                }
            }
            Effect::Destroy(container) => {
                if let Err(error) = containerizer.destroy(&container) {
                    tracing::error!(container_id = %container, %error, "failed to kill the task");
                }
            }
            Effect::Check(order) => checks::run(&self.launcher, order, &self.events),
            Effect::CancelLaunch(container) => self.abandon(container),
            Effect::Release(container) => {
                let sandbox = self.sandboxes.remove(&container).map(|sandbox| sandbox.path);
                self.releases.push(Cleanup::Container(container), sandbox);
            }
            Effect::ReleasePod(pod) => {
                let sandbox = self.sandboxes.remove(&pod).map(|sandbox| sandbox.path);
                self.releases.push(Cleanup::Pod(pod), sandbox);
            }
            Effect::Resize(order) => {
                self.executors.resizes.0 += 1;
                self.resizes.push(*order);
            }
            Effect::ApplyVolumes(wanted) => self.layouts.push(wanted),
            Effect::Respond(request, result) => {
                if result.is_err() {
                    self.executors.streams.remove(&request);
                }
                if let Some(answer) = self.executors.answers.remove(&request) {
                    let _ = answer.send(result);
                }
            }
            Effect::SendToExecutor(..) | Effect::CloseExecutor(_) => {
                let (begun, made) = self.executors.resizes;
                match begun == made {
                    true => self.notify_executor(effect),
                    false => self.executors.held.push_back((begun, effect)),
                }
            }
            Effect::Send(session, message) => self.send(session, message),
            Effect::Close(session) => {
                if self.stream.as_ref().is_some_and(|stream| stream.session == session) {
                    self.stream = None;
                }
            }
            Effect::Stop => (self.stopped, self.left) = (true, true),
        }
    }

    /// Sends an event to an executor, or closes its stream.
    fn notify_executor(&mut self, effect: Effect) {
        let streams = &mut self.executors.streams;
        match effect {
            Effect::SendToExecutor(stream, event) => {
                if let Some(events) = streams.get(&stream)
                    && events.try_send(*event).is_err()
                {
                    // It disconnected or reads too slowly. It gets the missed events when it resubscribes.
                    streams.remove(&stream);
                }
            }
            Effect::CloseExecutor(stream) => drop(streams.remove(&stream)),
            _ => {}
        }
    }

    /// Starts a launch, whose program waits for the gate.
    fn launch(&mut self, order: Box<LaunchRequest>, gate: oneshot::Receiver<()>) {
        let Some((order, gate)) = self.full_disk.admit((order, gate)) else {
            return;
        };
        let framework = order.framework.id.as_ref().map_or("", |id| &id.value);
        let layout = &self.launcher.layout;
        let parts = order.executor.iter().flat_map(|executor| &executor.size.parts);
        let resources = order
            .task
            .resources
            .iter()
            .chain(parts.flat_map(|part| &part.resources));
        if let Ok(path) = launcher::sandbox_path(layout, framework, &order.task, &order.container) {
            let sandbox = Sandbox::new(path, resources.clone());
            self.sandboxes.insert(order.container.clone(), sandbox);
        }
        if let (Some(pod), Some(executor)) = (order.container.pod(), &order.executor)
            && let Ok(path) = layout.sandbox(framework, executor.info.executor_id.as_str(), pod.as_str())
        {
            self.sandboxes.insert(pod, Sandbox::new(path, resources));
        }
        self.launcher.launches.begin(&order.container);
        self.launcher.clone().launch(order, gate, self.events.clone());
    }

    fn watch(&self, container: ContainerId) {
        let (launcher, events) = (Arc::clone(&self.launcher), self.events.clone());
        tokio::spawn(async move {
            let exit = launcher.containerizer.wait(&container).await.unwrap_or_else(|error| {
                tracing::error!(container_id = %container, %error, "failed to wait for the container");
                Exit {
                    lost: true,
                    ..Exit::default()
                }
            });
            faults::EXITED.pass();
            let _ = events.send(Event::Input(Input::Exited(container, exit))).await;
        });
    }

    fn send(&mut self, session: u64, mut message: AgentMessage) {
        if let Some(agent_message::Body::Pong(pong)) = &mut message.body {
            pong.usage = self.meter.ask(&self.launcher, &self.sandboxes);
        }
        let Some(stream) = self.stream.as_ref().filter(|stream| stream.session == session) else {
            return;
        };
        let once = matches!(message.body, Some(agent_message::Body::ExecutorExited(_)));
        if stream.outbound.try_send(message).is_err() {
            tracing::debug!("dropped a message, because the master reads too slowly");
            if once {
                // Reconnect, so that the next `Register` conveys the exit.
                self.stream = None;
            }
        }
    }

    /// Assigns an ID to a call and to the stream that it opens. The stream's end becomes an input too.
    fn executor_request(
        &mut self,
        answer: oneshot::Sender<Result<(), Rejection>>,
        events: Option<mpsc::Sender<v1::executor::Event>>,
    ) -> (u64, Option<u64>) {
        self.executors.numbers += 1;
        let number = self.executors.numbers;
        self.executors.answers.insert(number, answer);
        let stream = events.map(|events| {
            let (watched, inbox) = (events.clone(), self.events.clone());
            self.executors.streams.insert(number, events);
            tokio::spawn(async move {
                watched.closed().await;
                let _ = inbox.send(Event::Input(Input::ExecutorDetached(number))).await;
            });
            number
        });
        (number, stream)
    }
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
        let span = at.map_or(HOUR, |at| at.0.saturating_sub(now.0)).min(HOUR);
        Instant::now() + Duration::from_nanos(span)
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
