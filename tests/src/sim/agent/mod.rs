//! A simulated agent: the real core with a model of its driver, journal, containers and volumes.

mod containers;
mod executor;
mod journal;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

pub(crate) use proffer_agent::core::Input as AgentInput;
use proffer_agent::core::{
    Core, Effect, FailureKind, IdGenerator, LaunchFailure, LaunchRequest, Settings, Timeouts, Timestamp, VolumesApplied,
};
use proffer_agent::spec::{ContainerId, Exit};
use proffer_agent::storage::checkpoint::Durability;
use proffer_agent::storage::checkpoint::record::{Record, RecordBody, Volume, Volumes};
use proffer_master_core::ConnectionId;
use proffer_proto::internal::link::{self, AgentMessage, MasterMessage, agent_message, master_message};
use proffer_proto::v1::{AgentId, AgentInfo, TaskId, TaskStatus};

use super::rng::Rng;
use super::wire::{self, TaskKey};
use containers::Containers;
use executor::Executor;
use journal::Journal;

/// CPUs per agent.
pub(crate) const AGENT_CPUS: f64 = 4.0;
/// The statically reserved part of them.
const RESERVED_CPUS: f64 = 1.5;
pub(super) const NANOSECONDS: u64 = 1_000_000;
/// The maximum delay before written records are synced.
const FLUSH_MS: u64 = 50;
/// The maximum run time of a program that is not killed.
const LIFE_MS_MAX: u64 = 4_000;
const KILL_GRACE: Duration = Duration::from_millis(500);

/// An agent's effect on the simulation.
#[derive(Debug)]
pub(crate) enum AgentAction {
    Send(u64, AgentMessage),
    /// It closes its stream.
    Close(u64),
    /// The program of a task starts.
    Started(TaskKey),
    /// The task needs a port that another program has bound.
    PortTaken(TaskKey, u64),
    /// A task's program receives SIGTERM or SIGKILL.
    Ends(TaskKey),
    /// A status update is journaled.
    Generated(TaskKey, TaskStatus),
    /// A status update is lost with the journal's tail.
    Lost(TaskKey, TaskStatus),
    /// The task's framework was removed or its agent is gone. Its updates no longer count, and it may be killed.
    Forgot(TaskKey),
    /// The data of this volume is removed.
    Removed(String),
    /// Schedules an event on the machine after this delay.
    After(u64, AgentEvent),
}

/// An event on an agent's machine.
#[derive(Debug)]
pub(crate) enum AgentEvent {
    /// An event for this incarnation of the agent process.
    Process(u64, ProcessEvent),
    /// A program exits.
    Ends(ContainerId, Exit),
    ExecutorWorks(ContainerId),
}

#[derive(Debug)]
pub(crate) enum ProcessEvent {
    /// The core's timer.
    Wake,
    /// Written records are synced.
    Flush,
    /// The journal has completed a write.
    Journaled,
    /// A container's preparation is done.
    Prepared(ContainerId),
    Launched(ContainerId),
    NotLaunched(ContainerId),
    Exited(ContainerId),
    ApplyVolumes(Volumes),
}

/// An agent and its machine.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) index: usize,
    /// The machine that it believes to run the leader.
    pub(crate) target: usize,
    pub(crate) connection: Option<ConnectionId>,
    /// The id that the last agent process had.
    pub(crate) id: Option<AgentId>,
    process: Option<Process>,
    /// Incremented at each start of the agent process.
    incarnation: u64,
    boots: u64,
    journal: Journal,
    containers: Containers,
    /// The custom executors that run.
    executors: BTreeMap<ContainerId, Executor>,
    /// Counts executor streams.
    executor_streams: u64,
    /// The data of persistent volumes.
    volumes: BTreeSet<VolumeLocation>,
    /// A planted bug: an update is forgotten when it is sent, not when it is acknowledged.
    forgets: bool,
}

/// The location of a volume's data: its role and id, and the layout version that created it.
type VolumeLocation = (String, String, i64, u64);

#[derive(Debug)]
struct Process {
    core: Core,
    /// Effects that wait for a journal ticket, oldest first.
    waiting: VecDeque<(u64, Vec<Effect>)>,
    next_ticket: u64,
    /// Containers whose launch record is not yet journaled.
    gates: VecDeque<(u64, ContainerId)>,
    wake: Option<Timestamp>,
    /// The time at which earlier volume changes complete.
    laid_out_at: u64,
}

/// Deterministic id generator.
pub(super) struct Counter {
    agent: usize,
    incarnation: u64,
    made: u64,
}

impl Counter {
    pub(super) fn new(agent: usize, incarnation: u64) -> Self {
        Counter {
            agent,
            incarnation,
            made: 0,
        }
    }

    fn name(&mut self) -> String {
        self.made += 1;
        format!("c{}-{}-{}", self.agent, self.incarnation, self.made)
    }
}

impl IdGenerator for Counter {
    fn update(&mut self) -> [u8; 16] {
        self.made += 1;
        let process = (self.agent as u64) << 32 | self.incarnation;
        (u128::from(process) << 64 | u128::from(self.made)).to_be_bytes()
    }

    fn container(&mut self) -> String {
        self.name()
    }

    fn token(&mut self) -> String {
        self.name()
    }
}

impl Agent {
    pub(crate) fn new(index: usize, forgets: bool) -> Self {
        Agent {
            index,
            target: index,
            connection: None,
            id: None,
            process: None,
            incarnation: 0,
            boots: 0,
            journal: Journal::default(),
            containers: Containers::default(),
            executors: BTreeMap::new(),
            executor_streams: 0,
            volumes: BTreeSet::new(),
            forgets,
        }
    }

    fn settings(&self) -> Settings {
        Settings {
            agent: AgentInfo {
                hostname: format!("host-{}", self.index),
                // Idle reserved resources are offered as revocable to frameworks of the other role.
                resources: vec![
                    wire::scalar("cpus", AGENT_CPUS - RESERVED_CPUS),
                    wire::reserved(wire::scalar("cpus", RESERVED_CPUS), "role-0"),
                    wire::scalar("mem", 768.0),
                    wire::reserved(wire::scalar("mem", 256.0), "role-0"),
                    wire::scalar("disk", 16.0),
                    wire::ports(31000, 31019),
                ],
                ..AgentInfo::default()
            },
            address: std::net::Ipv4Addr::LOCALHOST.into(),
            boot_id: format!("boot {}", self.boots),
            kill_grace: KILL_GRACE,
            executors: Timeouts::default(),
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn is_registered(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.core.is_registered())
    }

    /// Starts the agent process, which recovers the state of the previous one.
    pub(crate) fn start(&mut self, now: u64, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        let ids = Counter::new(self.index, self.incarnation);
        let mut effects = Vec::new();
        let (mut core, known) = Core::recover(self.settings(), Box::new(ids), self.journal.open(), &mut effects);
        for (container, found) in self.containers.recover(&known) {
            core.step(clock(now), AgentInput::Recovered(container, found), &mut effects);
        }
        self.process = Some(Process {
            core,
            waiting: VecDeque::new(),
            next_ticket: 0,
            gates: VecDeque::new(),
            wake: None,
            laid_out_at: now,
        });
        self.route(now, effects, rng, actions);
    }

    /// Kills the agent process.
    pub(crate) fn kill(&mut self, actions: &mut Vec<AgentAction>) {
        let lost = self.journal.killed();
        self.containers.agent_ended();
        for executor in self.executors.values_mut() {
            executor.lose_stream();
        }
        self.end(lost, actions);
    }

    /// Simulates a power failure, which terminates all containers.
    pub(crate) fn lose_power(&mut self, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        let lost = self.journal.power_lost(rng);
        self.containers.power_lost();
        self.executors.clear();
        self.boots += 1;
        self.end(lost, actions);
    }

    /// Simulates a crash that corrupts the journal. The operator removes it, so the agent registers with a new id.
    pub(crate) fn lose_journal(&mut self, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        let tasks = self.process.iter().flat_map(|process| process.core.tasks());
        actions.extend(tasks.map(|(name, _)| AgentAction::Forgot(key(&name.framework, &name.task))));
        self.lose_power(rng, actions);
        self.journal = Journal::default();
    }

    fn end(&mut self, lost: Vec<Record>, actions: &mut Vec<AgentAction>) {
        self.process = None;
        self.connection = None;
        self.incarnation += 1;
        let lost = lost.iter().filter_map(update_in);
        actions.extend(lost.map(|(key, status)| AgentAction::Lost(key, status)));
    }

    /// Handles a message from the connected master.
    pub(crate) fn hear(
        &mut self,
        now: u64,
        connection: ConnectionId,
        message: MasterMessage,
        rng: &mut Rng,
        actions: &mut Vec<AgentAction>,
    ) {
        let Some(process) = &self.process else { return };
        let framework = match &message.body {
            Some(master_message::Body::ShutdownFramework(shutdown)) => Some(Some(shutdown.framework_id.clone())),
            Some(master_message::Body::Rejected(rejected)) if rejected.gone() => Some(None),
            _ => None,
        };
        if let Some(only) = framework {
            let keys = process.core.tasks().map(|(name, _)| key(&name.framework, &name.task));
            let keys = keys.filter(|key| only.as_ref().is_none_or(|id| *id == key.0));
            actions.extend(keys.map(AgentAction::Forgot));
        }
        self.step(now, AgentInput::Message(connection.0, message), rng, actions);
    }

    /// Handles an event on the machine.
    pub(crate) fn happens(&mut self, now: u64, event: AgentEvent, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        match event {
            AgentEvent::ExecutorWorks(container) => self.executor_works(now, container, rng, actions),
            AgentEvent::Ends(container, exit) => {
                self.executors.remove(&container);
                if self.containers.end(&container, exit) {
                    self.soon(rng.range(0, 3), ProcessEvent::Exited(container), actions);
                }
            }
            AgentEvent::Process(incarnation, event) => {
                if incarnation == self.incarnation && self.process.is_some() {
                    self.process_event(now, event, rng, actions);
                }
            }
        }
    }

    fn process_event(&mut self, now: u64, event: ProcessEvent, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        let input = match event {
            ProcessEvent::Wake => {
                if let Some(process) = &mut self.process {
                    process.wake = None;
                }
                AgentInput::Tick
            }
            ProcessEvent::Flush => {
                if self.journal.must_flush() {
                    self.journal.append(Vec::new(), Durability::Durable, 0);
                    self.write(rng, actions);
                }
                return;
            }
            ProcessEvent::Journaled => return self.journaled(now, rng, actions),
            ProcessEvent::Prepared(container) => {
                if let Some(started) = self.containers.prepared(&container) {
                    let order = started.order.clone();
                    self.started(&order, rng, actions);
                }
                return;
            }
            ProcessEvent::Launched(container) => {
                // It may have exited already. Its shim then reports the exit to the watcher.
                let pid = self.containers.pid(&container).unwrap_or(1);
                AgentInput::Launched(container, Ok(pid))
            }
            ProcessEvent::NotLaunched(container) => {
                if !self.containers.give_up(&container) {
                    return;
                }
                let failure = LaunchFailure {
                    kind: FailureKind::Failed,
                    message: "there is no room for its sandbox".to_owned(),
                };
                AgentInput::Launched(container, Err(failure))
            }
            ProcessEvent::Exited(container) => match self.containers.exit(&container) {
                Some(exit) => AgentInput::Exited(container, exit),
                None => return,
            },
            ProcessEvent::ApplyVolumes(desired) => AgentInput::VolumesApplied(self.lay_out(desired, actions)),
        };
        self.step(now, input, rng, actions);
    }

    /// Creates and removes volume data.
    fn lay_out(&mut self, desired: Volumes, actions: &mut Vec<AgentAction>) -> VolumesApplied {
        self.volumes.extend(desired.volumes.iter().map(place));
        for destroyed in &desired.destroyed {
            if self.volumes.remove(&place(destroyed)) {
                actions.push(AgentAction::Removed(destroyed.id.clone()));
            }
        }
        VolumesApplied {
            removed: desired.destroyed.clone(),
            failures: Vec::new(),
            desired,
        }
    }

    pub(crate) fn step(&mut self, now: u64, input: AgentInput, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        let Some(process) = &mut self.process else { return };
        let mut effects = Vec::new();
        process.core.step(clock(now), input, &mut effects);
        self.route(now, effects, rng, actions);
    }

    /// Journals the records of a step, and performs or defers its other effects.
    fn route(&mut self, now: u64, effects: Vec<Effect>, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        let (mut records, mut rest, mut launches, mut need) = (Vec::new(), Vec::new(), Vec::new(), Durability::Nothing);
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
                Effect::WriteLazily(record) => records.push(record),
                Effect::Launch(order) => launches.push(order),
                Effect::Send(session, message) if is_stateless(&message) => {
                    actions.push(AgentAction::Send(session, message));
                }
                other => rest.push(other),
            }
        }
        let updates = records.iter().filter_map(update_in);
        actions.extend(updates.map(|(key, status)| AgentAction::Generated(key, status)));
        let Some(process) = &mut self.process else { return };
        self.id = process.core.agent_id().cloned();
        process.next_ticket += u64::from(need > Durability::Nothing);
        let ticket = process.next_ticket;
        let is_written = self.journal.append(records, need, ticket) || need == Durability::Nothing;
        for order in launches {
            assert!(
                need == Durability::Durable,
                "{} is launched without a record",
                order.container
            );
            process.gates.push_back((ticket, order.container.clone()));
            prepare(&mut self.containers, self.incarnation, order, rng, actions);
        }
        if !is_written {
            process.waiting.push_back((ticket, rest));
        } else if let Some((_, waiting)) = process.waiting.back_mut() {
            waiting.append(&mut rest);
        } else {
            self.perform(now, rest, rng, actions);
        }
        if need == Durability::Written {
            self.soon(FLUSH_MS, ProcessEvent::Flush, actions);
        }
        self.write(rng, actions);
        self.set_timer(now, actions);
    }

    fn write(&mut self, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        if let Some(duration) = self.journal.begin(rng) {
            self.soon(duration, ProcessEvent::Journaled, actions);
        }
    }

    fn set_timer(&mut self, now: u64, actions: &mut Vec<AgentAction>) {
        let Some(process) = &mut self.process else { return };
        let wake = process.core.next_wakeup();
        if let Some(at) = wake.filter(|at| process.wake.is_none_or(|set| *at < set)) {
            process.wake = Some(at);
            let delay = at.0.div_ceil(NANOSECONDS).saturating_sub(now);
            self.soon(delay, ProcessEvent::Wake, actions);
        }
    }

    /// Performs the effects that waited for the journal.
    fn journaled(&mut self, now: u64, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        let Some(ticket) = self.journal.finish().into_iter().max() else {
            return self.write(rng, actions);
        };
        while let Some(process) = &mut self.process
            && let Some((_, container)) = process.gates.pop_front_if(|(after, _)| *after <= ticket)
        {
            if let Some(started) = self.containers.recorded(&container) {
                let order = started.order.clone();
                self.started(&order, rng, actions);
            }
        }
        while let Some(process) = &mut self.process
            && let Some((_, effects)) = process.waiting.pop_front_if(|(after, _)| *after <= ticket)
        {
            self.perform(now, effects, rng, actions);
        }
        self.write(rng, actions);
    }

    fn perform(&mut self, now: u64, effects: Vec<Effect>, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        let mut forgotten = Vec::new();
        for effect in effects {
            match effect {
                Effect::Send(session, message) => {
                    if let (true, Some(agent_message::Body::StatusUpdate(update))) = (self.forgets, &message.body) {
                        forgotten.push((session, update.clone()));
                    }
                    actions.push(AgentAction::Send(session, message));
                }
                Effect::Close(session) => actions.push(AgentAction::Close(session)),
                Effect::Watch(container) => {
                    if self.containers.watch(&container) {
                        self.soon(0, ProcessEvent::Exited(container), actions);
                    }
                }
                Effect::Terminate(container, _) => {
                    self.told_to_end(&container, actions);
                    // Some programs ignore SIGTERM.
                    if !rng.one_in(4) {
                        let ends = AgentEvent::Ends(container, containers::signalled(false));
                        actions.push(AgentAction::After(rng.range(0, 400), ends));
                    }
                }
                Effect::Destroy(container) => {
                    self.told_to_end(&container, actions);
                    let ends = AgentEvent::Ends(container, containers::signalled(true));
                    actions.push(AgentAction::After(rng.range(0, 20), ends));
                }
                Effect::CancelLaunch(container) => {
                    if rng.one_in(2) {
                        self.soon(0, ProcessEvent::NotLaunched(container), actions);
                    }
                }
                Effect::Release(container) => self.containers.release(&container),
                Effect::ApplyVolumes(desired) => {
                    let Some(process) = &mut self.process else { return };
                    process.laid_out_at = process.laid_out_at.max(now) + rng.range(0, 10);
                    let delay = process.laid_out_at - now;
                    self.soon(delay, ProcessEvent::ApplyVolumes(desired), actions);
                }
                Effect::Checkpoint(_) | Effect::Write(_) | Effect::WriteLazily(_) | Effect::Launch(_) => {
                    unreachable!("taken out of the step before")
                }
                Effect::Check(_) => unreachable!("no task has checks"),
                Effect::RunCommand(_) => unreachable!("no scheduler runs commands in tasks"),
                Effect::SendToExecutor(stream, event) => {
                    if let Some(executor) = self.executor_at(stream) {
                        executor.unread.push(*event);
                    }
                }
                Effect::CloseExecutor(stream) => {
                    if let Some(executor) = self.executor_at(stream) {
                        executor.lose_stream();
                    }
                }
                Effect::Respond(_, answer) => {
                    assert_eq!(answer, Ok(()), "an executor that keeps to the protocol is refused")
                }
                Effect::Resize(_) | Effect::ReleasePod(_) | Effect::AtShare(..) => {}
                Effect::Stop => unreachable!("nobody asked the agent to leave"),
            }
        }
        for (session, update) in forgotten {
            let acknowledge = link::Acknowledge {
                framework_id: update.framework_id,
                task_id: update.status.task_id,
                uuid: update.status.uuid.unwrap_or_default(),
            };
            let body = Some(master_message::Body::Acknowledge(acknowledge));
            self.step(now, AgentInput::Message(session, MasterMessage { body }), rng, actions);
        }
    }

    fn told_to_end(&self, container: &ContainerId, actions: &mut Vec<AgentAction>) {
        // In a task group, one exit terminates the other tasks.
        let container = self.containers.get(container);
        let alone = container.filter(|container| container.order.executor.is_none());
        actions.extend(alone.map(|container| AgentAction::Ends(container.key())));
    }

    /// The program of a container has started.
    fn started(&mut self, order: &LaunchRequest, rng: &mut Rng, actions: &mut Vec<AgentAction>) {
        let launched = ProcessEvent::Launched(order.container.clone());
        self.soon(rng.range(0, 3), launched, actions);
        if let Some(executor) = Executor::of(order, rng) {
            self.executors.insert(order.container.clone(), executor);
            let works = AgentEvent::ExecutorWorks(order.container.clone());
            return actions.push(AgentAction::After(rng.range(0, 300), works));
        }
        let framework = order.framework.id.clone().unwrap_or_default();
        let key = (framework, order.task.task_id.clone());
        actions.push(AgentAction::Started(key.clone()));
        let taken = self.containers.port_taken(&order.container);
        actions.extend(taken.map(|port| AgentAction::PortTaken(key, port)));
        self.volumes
            .extend(order.volumes.iter().map(|mount| place(&mount.volume)));
        let exit = containers::exited(i32::from(rng.one_in(8)));
        let ends = AgentEvent::Ends(order.container.clone(), exit);
        actions.push(AgentAction::After(rng.range(1, LIFE_MS_MAX), ends));
    }

    fn soon(&self, delay: u64, event: ProcessEvent, actions: &mut Vec<AgentAction>) {
        let event = AgentEvent::Process(self.incarnation, event);
        actions.push(AgentAction::After(delay, event));
    }

    pub(crate) fn runs(&self, key: &TaskKey) -> bool {
        self.containers.runs(key) || self.executors.values().any(|executor| executor.runs(key))
    }

    pub(crate) fn has_volume(&self, id: &str) -> bool {
        self.volumes.iter().any(|(_, own, _, _)| own == id)
    }

    pub(crate) fn unacknowledged(&self) -> usize {
        let process = self.process.iter();
        process
            .flat_map(|process| process.core.tasks())
            .map(|(_, task)| task.updates.len())
            .sum()
    }

    /// The non-terminal tasks.
    pub(crate) fn running(&self) -> impl Iterator<Item = TaskKey> {
        let process = self.process.iter();
        let tasks = process.flat_map(|process| process.core.tasks());
        tasks
            .filter(|(_, task)| task.is_alive())
            .map(|(name, _)| key(&name.framework, &name.task))
    }
}

/// Starts a launch. The program starts once its record is journaled.
fn prepare(
    containers: &mut Containers,
    incarnation: u64,
    order: Box<LaunchRequest>,
    rng: &mut Rng,
    actions: &mut Vec<AgentAction>,
) {
    let id = order.container.clone();
    containers.prepare(order);
    let delay = match rng.one_in(20) {
        true => rng.range(50, 1_000),
        false => rng.range(0, 5),
    };
    let event = match rng.one_in(40) {
        true => ProcessEvent::NotLaunched(id),
        false => ProcessEvent::Prepared(id),
    };
    actions.push(AgentAction::After(delay, AgentEvent::Process(incarnation, event)));
}

/// Returns true if the message does not depend on journaled state.
fn is_stateless(message: &AgentMessage) -> bool {
    use agent_message::Body::{Freed, Pong};
    matches!(message.body, Some(Pong(_) | Freed(_)))
}

pub(super) fn clock(now: u64) -> Timestamp {
    Timestamp(now * NANOSECONDS)
}

fn place(volume: &Volume) -> VolumeLocation {
    (
        volume.role.clone(),
        volume.id.clone(),
        volume.admission,
        volume.created_version,
    )
}

fn key(framework: &str, task: &str) -> TaskKey {
    (framework.into(), TaskId::from(task))
}

fn update_in(record: &Record) -> Option<(TaskKey, TaskStatus)> {
    match &record.body {
        Some(RecordBody::Update(update)) => {
            let key = key(&update.framework, update.status.task_id.value.as_str());
            Some((key, update.status.clone()))
        }
        _ => None,
    }
}
