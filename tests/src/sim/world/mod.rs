//! The simulator's event loop and global state.

mod agents;
mod backpressure;
mod effects;
mod event;
mod faults;
mod finish;
mod frameworks;
mod guest;
mod links;
mod masters;
mod membership;
mod operator_calls;
mod peers;
mod refused_links;
mod setup;
mod state;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use proffer_master_core::{Config, Master, RequestId, StreamId};
use proffer_proto::internal::registry::Change;
use proffer_proto::v1::scheduler::Call;

use super::agent::{Agent, AgentEvent};
use super::checkers::{
    CommittedNeverLost, ConfigurationsEqual, DurableBeforeVisible, FrameworksKept, GangsAtomic, GrantsHeeded,
    NoRemovedLeader, NoTaskLost, NoTaskTwice, OffersExclusive, OneLeaderATerm, Operation, ResultsIntact, StatesEqual,
    UpdatesNotLost, Violation, VolumesKept,
};
use super::features::Features;
use super::framework::ModelFramework;
use super::masters::{Machine, Network, Output};
use super::operator::Operator;
use super::options::Options;
use super::queue::Queue;
use super::report::{Report, SimFailure};
use super::rng::Rng;
use super::state_client::StateClient;
use super::trace::Trace;
use super::watcher::Watcher;
use backpressure::Reader;
pub(crate) use event::Event;
use event::ToMaster;
use links::Link;
use refused_links::RefusedLink;

/// The start of virtual time, chosen so that timestamps look real.
const START: u64 = 1_700_000_000_000;
/// The number of events between checks for completion.
const EVENTS_PER_CHECK: u64 = 64;

type Step = Result<(), Violation>;

/// Runs one seed to its end.
pub fn run(seed: u64, options: &Options) -> Result<Report, Box<SimFailure>> {
    let mut world = World::new(seed, options.clone());
    // A panic would crash a real master. Here it fails the run.
    let result = catch_unwind(AssertUnwindSafe(|| world.run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(Violation::new("no_panic", text.unwrap_or_default()))
    });
    match result {
        Ok(()) => Ok(world.report()),
        Err(violation) => Err(Box::new(SimFailure {
            seed,
            violation,
            at_ms: world.now - START,
            history: world.trace.tail(),
        })),
    }
}

struct World {
    options: Options,
    now: u64,
    rng: Rng,
    trace: Trace,
    queue: Queue<Event>,
    /// A small size limit of the framework state store, if the run has one.
    state_bytes_max: Option<u64>,
    report: Report,
    healed: bool,
    features: Features,
    /// Counts driver iterations.
    turns: u64,

    // The masters.
    config: Config,
    snapshot_entries: u64,
    /// The number of entries before a snapshot that a member keeps for lagging followers.
    tail_entries_max: usize,
    machines: Vec<Machine>,
    /// The machine of each current or former member.
    member_machines: BTreeMap<u64, usize>,
    network: Network,
    refused_link: Option<RefusedLink>,
    operator: Operator,
    /// Members that never come back.
    lost: Vec<u64>,
    outputs: Vec<Output>,

    // Their clients.
    agents: Vec<Agent>,
    frameworks: Vec<ModelFramework>,
    clients: Vec<StateClient>,
    watchers: Vec<Watcher>,
    /// Indexed by connection or stream number, which share one counter.
    links: BTreeMap<u64, Link>,
    next_link: u64,
    next_request: u64,
    subscribing: BTreeMap<RequestId, (usize, StreamId)>,
    watching: BTreeMap<RequestId, StreamId>,
    open_streams: BTreeSet<StreamId>,
    readers: BTreeMap<StreamId, Reader>,
    /// Invalid calls without a response yet.
    invalid_calls: BTreeMap<RequestId, Call>,
    call_free_at: Vec<u64>,
    /// State store calls in flight: the client and the attempt.
    asking: BTreeMap<RequestId, (usize, u64)>,
    operations: Vec<Operation>,
    next_moment: u64,

    // The committed log, and the state derived from it.
    log: Vec<(u64, Change)>,
    replay: Master,

    committed: CommittedNeverLost,
    configurations: ConfigurationsEqual,
    leaders: OneLeaderATerm,
    states: StatesEqual,
    grants: GrantsHeeded,
    durable: DurableBeforeVisible,
    gangs: GangsAtomic,
    kept: FrameworksKept,
    no_removed_leader: NoRemovedLeader,
    no_task_lost: NoTaskLost,
    no_task_twice: NoTaskTwice,
    offers: OffersExclusive,
    updates: UpdatesNotLost,
    results: ResultsIntact,
    volumes: VolumesKept,
}

impl World {
    fn run(&mut self) -> Step {
        self.begin();
        let end = START + self.options.faults_ms + self.options.settle_ms;
        while let Some((at, event)) = self.queue.pop() {
            if at > end {
                return self.finish();
            }
            self.now = at;
            self.report.events += 1;
            self.handle(event)?;
            if self.healed && self.report.events.is_multiple_of(EVENTS_PER_CHECK) && self.settled().is_ok() {
                return self.finish();
            }
        }
        self.finish()
    }

    fn report(&self) -> Report {
        Report {
            seeds: 1,
            virtual_ms: self.now - START,
            terms: self.leaders.count(),
            group_changes: self.configurations.count(),
            committed: self.committed.count(),
            tasks: self.no_task_twice.count() as u64,
            updates: self.updates.count(),
            operations: self.volumes.count(),
            gangs: self.gangs.count(),
            trace_hash: self.trace.hash(),
            ..self.report
        }
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.at(self.now + delay, event);
    }

    fn at(&mut self, at: u64, event: Event) {
        self.queue.add(at, event);
    }

    /// Schedules an event for a running master. It is dropped if the process exits first.
    fn master_after(&mut self, delay: u64, machine: usize, what: ToMaster) {
        let incarnation = self.machines[machine].incarnation;
        let event = Event::Master {
            machine,
            incarnation,
            what,
        };
        self.after(delay, event);
    }

    fn note(&mut self, text: fmt::Arguments<'_>) {
        self.trace.line(self.now - START, text);
    }

    fn detail(&self, text: impl FnOnce() -> String) {
        self.trace.detail(self.now - START, text);
    }

    fn handle(&mut self, event: Event) -> Step {
        match event {
            Event::Master {
                machine,
                incarnation,
                what,
            } => self.tell_master(machine, incarnation, what)?,
            Event::MasterStart { machine } => self.start_master(machine)?,
            Event::Crash { machine } => {
                if self.machines[machine].process.is_some() {
                    self.crash_master(machine, masters::End::Killed);
                }
            }
            Event::Outage => self.outage(),
            Event::Resume { machine, incarnation } => self.resume(machine, incarnation),
            Event::DiskDone { machine, incarnation } => self.disk_done(machine, incarnation)?,
            Event::DiskMended { machine } => {
                self.machines[machine].disk.slow = false;
                self.machines[machine].disk.full = false;
            }
            Event::Retire { machine, member } => self.retire(machine, member),
            Event::NetworkMended => self.heal_network(),
            Event::ToAgent {
                agent,
                connection,
                message,
            } => self.deliver_to_agent(agent, connection, *message)?,
            Event::ToFramework {
                framework,
                stream,
                event,
            } => self.deliver_to_framework(framework, stream, *event)?,
            Event::ToWatcher { watcher, stream, event } => self.deliver_to_watcher(watcher, stream, *event),
            Event::WatchConnect { watcher } => self.watch_connect(watcher),
            Event::WatchNotices { watcher, stream } => self.watch_notices(watcher, stream),
            Event::LinkTimesOut { link } => self.link_times_out(link),
            Event::AgentConnect { agent } => self.agent_connect(agent)?,
            Event::AgentNotices { agent, connection } => self.agent_notices(agent, connection)?,
            Event::AgentStart { agent } => self.agent_start(agent)?,
            Event::Agent { agent, event } => self.agent_happens(agent, event)?,
            Event::FrameworkConnect { framework } => self.framework_connect(framework),
            Event::FrameworkNotices { framework, stream } => self.framework_notices(framework, stream),
            Event::FrameworkTimer { framework } => self.framework_timer(framework),
            Event::FrameworkStart { framework } => self.framework_start(framework),
            Event::StateNext { client } => self.state_next(client),
            Event::StateRefused { client, attempt } => self.state_refused(client, attempt),
            Event::StateAnswered {
                client,
                attempt,
                answer,
            } => self.state_answered(client, attempt, *answer),
            Event::StateNotTaken { client, attempt } => self.state_not_taken(client, attempt),
            Event::StateGivenUp { client, attempt } => self.state_given_up(client, attempt),
            Event::Operator => self.operate()?,
            Event::Order => self.order()?,
            Event::Fault => self.fault()?,
            Event::Heal => self.heal(),
        }
        Ok(())
    }
}
