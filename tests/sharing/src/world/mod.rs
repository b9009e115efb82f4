//! The event loop that connects the master's state machine to model agents and frameworks.
//!
//! Registry changes commit at once, and messages to and from agents take no time. Pings and heartbeats are turned off.

mod agent;
mod framework;
mod operator;
mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use proffer_master_core::{
    Answer, Caller, Config, Dialect, Effect, Effects, Input, LEVEL, Master, ProposalId, RequestId, StreamId, Timestamp,
    invariants,
};
use proffer_proto::internal::registry;
use proffer_proto::v1::{self, scheduler};

use self::agent::Agent;
use self::framework::Framework;
use crate::history::{AgentLife, History, OPEN};
use crate::queue::Queue;
use crate::rng::Rng;
use crate::scenario::{FrameworkKind, Incident, Scenario};

/// The Unix time at which a scenario starts.
const EPOCH_MS: u64 = 1_700_000_000_000;
/// More steps than this, for each job, mean that the master and a framework are in a busy loop.
const STEPS_PER_JOB_MAX: u64 = 20_000;
/// The time without a change after which idle time may be skipped.
const QUIET_MS: u64 = 1500;

#[derive(Debug)]
enum Event {
    Submit(usize),
    Incident(Incident),
    Register(usize),
    Subscribe(FrameworkKind),
    /// A task's process exits.
    Exit(usize, v1::TaskId),
    Tick,
    ToMaster(StreamId, Box<scheduler::Call>),
    ToFramework(StreamId, Box<scheduler::Event>),
    /// A framework sends its demand, once for all changes of this millisecond.
    Declare(FrameworkKind),
}

/// The state that agents and frameworks act on.
struct Context<'a> {
    scenario: &'a Scenario,
    now: u64,
    events: Queue<Event>,
    /// The inputs that the master handles before time advances.
    inputs: VecDeque<Input>,
    history: History,
    /// The index in `history.waits` of each waiting job.
    open_waits: BTreeMap<usize, usize>,
    finished_jobs: usize,
    last_id: u64,
}

impl Context<'_> {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

struct World<'a> {
    context: Context<'a>,
    master: Master,
    log_index: u64,
    /// The time of the next tick that the master has asked for.
    wake_ms: Option<u64>,
    /// The time of the last event other than a tick.
    changed_ms: u64,
    agents: Vec<Agent>,
    frameworks: BTreeMap<FrameworkKind, Framework>,
}

/// Runs a scenario.
///
/// # Errors
/// The master rejected a call, overcommitted an agent, broke one of its own invariants, or is in a busy loop.
pub fn run(scenario: &Scenario) -> Result<History, String> {
    let mut world = World::new(scenario);
    let outcome = world.run();
    outcome.map_err(|problem| format!("at {} ms: {problem}", world.context.now))?;
    Ok(world.context.history)
}

fn new_master(scenario: &Scenario) -> Master {
    let never = Duration::from_secs(1 << 36);
    Master::new(Config {
        ping_interval: never,
        heartbeat_interval: never,
        planted: scenario.planted,
        ..Config::default()
    })
}

impl<'a> World<'a> {
    fn new(scenario: &'a Scenario) -> Self {
        let kinds = scenario.jobs.iter().map(|job| job.framework);
        World {
            context: Context {
                scenario,
                now: 0,
                events: Queue::default(),
                inputs: VecDeque::new(),
                history: History::default(),
                open_waits: BTreeMap::new(),
                finished_jobs: 0,
                last_id: 0,
            },
            master: new_master(scenario),
            log_index: 0,
            wake_ms: None,
            changed_ms: 0,
            agents: Vec::new(),
            frameworks: kinds.map(|kind| (kind, Framework::new(kind))).collect(),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        let scenario = self.context.scenario;
        self.start();
        self.settle()?;
        self.context.history.end_ms = scenario.until_ms;
        while let Some((at, event)) = self.context.events.pop().filter(|(at, _)| *at <= scenario.until_ms) {
            self.context.now = at;
            self.handle(event);
            self.settle()?;
            if self.context.finished_jobs == scenario.jobs.len() {
                self.context.history.end_ms = at;
                break;
            }
        }
        Ok(())
    }

    fn start(&mut self) {
        let scenario = self.context.scenario;
        self.elect();
        let change = registry::Change {
            body: Some(registry::change::Body::RaiseLevel(registry::RaiseLevel {
                level: LEVEL,
            })),
            event: None,
        };
        self.commit(None, Box::new(change));
        operator::configure_roles(&mut self.context);
        let events = &mut self.context.events;
        for cpus in &scenario.agents {
            events.add(0, Event::Incident(Incident::AgentJoins(*cpus)));
        }
        for kind in self.frameworks.keys() {
            events.add(0, Event::Subscribe(*kind));
        }
        for (index, job) in scenario.jobs.iter().enumerate() {
            events.add(job.submit_ms, Event::Submit(index));
        }
        for (at, incident) in &scenario.incidents {
            events.add(*at, Event::Incident(*incident));
        }
    }

    fn elect(&mut self) {
        let incarnation = format!("m{}", self.context.next_id());
        self.context.inputs.push_back(Input::BecameLeader { incarnation });
    }

    fn handle(&mut self, event: Event) {
        let context = &mut self.context;
        if !matches!(event, Event::Tick) {
            // The pending tick may have been postponed.
            if context.now >= self.changed_ms + QUIET_MS {
                let at = self.wake_ms.unwrap_or_default().max(context.now);
                context.events.add(at, Event::Tick);
            }
            self.changed_ms = context.now;
        }
        match event {
            Event::Submit(job) => {
                let framework = self.frameworks.get_mut(&context.scenario.jobs[job].framework);
                framework.expect("a framework").enqueue(context, job);
            }
            Event::Incident(incident) => self.cause(incident),
            Event::Register(agent) => {
                self.agents[agent].register(context);
                self.frameworks
                    .values()
                    .for_each(|framework| framework.repeat_kills(context));
            }
            Event::Subscribe(kind) => {
                let stream = StreamId(context.next_id());
                let framework = self.frameworks.get_mut(&kind).expect("a framework");
                let input = Input::Subscribe {
                    request: RequestId(context.next_id()),
                    stream,
                    dialect: Dialect::Proffer,
                    caller: Caller::default(),
                    call: Box::new(framework.subscribe(context, stream)),
                };
                context.inputs.push_back(input);
            }
            Event::Exit(agent, task) => self.agents[agent].terminate(context, &task, v1::TaskState::TaskFinished),
            Event::Tick if self.wake_ms.take_if(|at| *at <= context.now).is_some() => {
                context.inputs.push_back(Input::Tick);
            }
            Event::Tick => {}
            Event::ToMaster(stream, call) if self.frameworks.values().any(|own| own.stream == Some(stream)) => {
                let (request, stream) = (RequestId(context.next_id()), Some(stream));
                context.inputs.push_back(Input::SchedulerCall { request, stream, call });
            }
            Event::ToMaster(..) => {}
            Event::ToFramework(stream, event) => {
                if let Some(framework) = self.frameworks.values_mut().find(|own| own.stream == Some(stream)) {
                    framework.handle(context, *event);
                }
            }
            Event::Declare(kind) => self.frameworks.get_mut(&kind).expect("a framework").declare(context),
        }
    }

    fn cause(&mut self, incident: Incident) {
        let context = &mut self.context;
        match incident {
            Incident::AgentJoins(cpus) => {
                let period = context.now..OPEN;
                context.history.agents.push(AgentLife { cpus, period });
                let mut agent = Agent::new(self.agents.len(), cpus);
                agent.register(context);
                self.agents.push(agent);
            }
            Incident::AgentDies(agent) => {
                if let Some(id) = self.agents[agent].die(context) {
                    operator::mark_gone(context, id);
                }
            }
            Incident::Failover => self.fail_over(),
            Incident::Takeover(kind) => {
                let framework = self.frameworks.get_mut(&kind).expect("a framework");
                context
                    .inputs
                    .extend(framework.stream.map(|stream| Input::SchedulerDisconnected { stream }));
                framework.disconnect(context, |task| self.agents.iter().any(|agent| agent.knows(task)));
                context.events.add(context.now + 3000, Event::Subscribe(kind));
            }
            Incident::Crash(job) => {
                self.agents.iter_mut().any(|agent| agent.crash(context, job));
            }
            Incident::Update(job) => self.frameworks[&context.scenario.jobs[job].framework].restart(context, job),
        }
    }

    /// Replaces the master with one that has only the registry. Messages in flight are lost.
    fn fail_over(&mut self) {
        let context = &mut self.context;
        let registry = self.master.registry();
        self.master = new_master(context.scenario);
        self.master.restore(registry);
        let mut rng = Rng::new(context.now);
        for (index, agent) in self.agents.iter_mut().enumerate() {
            if agent.connection.take().is_some() {
                let at = context.now + rng.range(1, 1000);
                context.events.add(at, Event::Register(index));
            }
        }
        for (kind, framework) in &mut self.frameworks {
            framework.disconnect(context, |task| self.agents.iter().any(|agent| agent.knows(task)));
            let at = context.now + rng.range(1, 1000);
            context.events.add(at, Event::Subscribe(*kind));
        }
        self.elect();
    }

    /// Lets the master handle all pending inputs.
    fn settle(&mut self) -> Result<(), String> {
        let scenario = self.context.scenario;
        let mut effects = Effects::new();
        while let Some(input) = self.context.inputs.pop_front() {
            let now = Timestamp(EPOCH_MS + self.context.now);
            let began = Instant::now();
            self.master.step(now, input, &mut effects);
            let (history, spent) = (&mut self.context.history, began.elapsed());
            history.steps += 1;
            history.master_time += spent;
            history.slowest_step = history.slowest_step.max(spent);
            if self.context.history.steps > STEPS_PER_JOB_MAX * (scenario.jobs.len() as u64 + 10) {
                return Err("the master is in a busy loop".to_owned());
            }
            if scenario.checks_invariants {
                invariants::check(&self.master)?;
            }
            for effect in effects.drain() {
                self.carry_out(effect)?;
            }
        }
        Ok(())
    }

    fn carry_out(&mut self, effect: Effect) -> Result<(), String> {
        let context = &mut self.context;
        match effect {
            Effect::Propose { id, change } => self.commit(Some(id), change),
            Effect::Wake { at } => {
                let at = at.0.saturating_sub(EPOCH_MS).max(context.now);
                self.wake_ms = Some(at);
                let quiet_ms = context.now - self.changed_ms;
                let is_idle = context.scenario.skips_idle_time && quiet_ms >= QUIET_MS;
                let earliest = if is_idle { context.now + 15 * quiet_ms } else { 0 };
                context.events.add(at.max(earliest), Event::Tick);
            }
            Effect::SendAgent { connection, message } => {
                let is_receiver = |agent: &&mut Agent| agent.connection == Some(connection);
                if let Some(agent) = self.agents.iter_mut().find(is_receiver) {
                    agent.handle(context, *message)?;
                }
            }
            Effect::SendEvent { stream, event } => {
                let at = context.now + context.scenario.latency_ms;
                context.events.add(at, Event::ToFramework(stream, event));
            }
            Effect::Continue { stream } => context.inputs.push_back(Input::Continue { stream }),
            Effect::Answer { answer, .. } => match answer {
                Answer::Accepted | Answer::Response(_) | Answer::NoEffect(_) => {}
                answer => return Err(format!("the master answered {answer:?}")),
            },
            Effect::CloseStream { .. } => return Err("the master closed the stream of a framework".to_owned()),
            _ => {}
        }
        Ok(())
    }

    fn commit(&mut self, proposal: Option<ProposalId>, change: Box<registry::Change>) {
        self.log_index += 1;
        self.context.inputs.push_back(Input::Committed {
            index: self.log_index,
            proposal,
            change,
        });
    }
}
