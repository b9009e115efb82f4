//! Sustained overload of one master, in virtual time.
//!
//! The real master core serves one FIFO queue at a fixed rate. Real agent cores run the tasks, and schedulers fill every
//! offer at once. Tasks are so short that the cluster asks for three times the launches that the master can serve.
//! There are no faults, and only the master takes time.
//!
//! The scale is about a hundredth of a large cluster's: in agents, in the service rate and in the backlog limit.

mod agents;
mod report;
mod schedulers;

use std::collections::VecDeque;

use proffer_agent::core::{Core, Input as AgentInput};
use proffer_master_core::{Config, Effect, Effects, Input, Master, Timestamp, invariants};
use proffer_proto::v1::scheduler::Event as SchedulerEvent;

use super::checkers::Violation;
use super::queue::Queue;
use super::rng::Rng;
pub use report::OverloadReport;

const AGENTS: usize = 200;
const TASKS_PER_AGENT: usize = 10;
const FRAMEWORKS: usize = 2;
const BACKLOG_MAX: u64 = 20;
/// The master's time for a message of an agent or a call of a scheduler.
const SERVICE_MS: u64 = 2;
/// The fewest inputs that a task needs: two updates, their acknowledgements, and `Freed`.
const INPUTS_PER_TASK: u64 = 5;
/// The tasks a second that the master could serve if ACCEPTs and pings were free.
const CAPACITY: u64 = 1000 / (SERVICE_MS * INPUTS_PER_TASK);
/// The mean run time at which the cluster asks for three times the capacity.
const LIFE_MS: u64 = (AGENTS * TASKS_PER_AGENT) as u64 * 1000 / (3 * CAPACITY);
const BATCH_INPUTS_MAX: usize = 16;
const NETWORK_MS: u64 = 1;
/// The time at which the frameworks subscribe, after all agents have registered.
const START_MS: u64 = 1000;
const END_MS: u64 = START_MS + 90_000;

/// The variants of the run.
#[derive(Debug, Clone, Copy)]
pub struct OverloadOptions {
    /// The percentage of agents that retry their updates themselves, as those of older releases do.
    pub old_agents_percent: usize,
    pub admission_control: bool,
}

#[derive(Debug)]
enum Event {
    ToMaster(Box<Input>),
    /// The master has finished its previous input.
    Serve,
    MasterWake(u64),
    ToAgent(usize, Box<AgentInput>),
    Subscribe(usize),
    ToScheduler(usize, Box<SchedulerEvent>),
}

struct World {
    now: u64,
    events: Queue<Event>,
    rng: Rng,
    master: Master,
    /// The inputs that wait for the master.
    inbox: VecDeque<Input>,
    is_serving: bool,
    /// The number of inputs since the last allocation cycle.
    batched: usize,
    wake_at: Option<u64>,
    is_probing: bool,
    committed: u64,
    requests: u64,
    agents: Vec<Core>,
    schedulers: Vec<schedulers::Scheduler>,
    report: OverloadReport,
}

/// Runs the overload. [`OverloadReport::violations`] judges the result.
///
/// # Errors
/// An invariant of the master's core is violated.
pub fn run(options: OverloadOptions) -> Result<OverloadReport, Violation> {
    let mut world = World::new(options);
    while let Some((at, event)) = world.events.pop().filter(|(at, _)| *at < END_MS) {
        world.now = at;
        world.handle(event);
    }
    world.finish_batch();
    invariants::check(&world.master).map_err(|what| Violation::new("resources_conserved", what))?;
    Ok(world.report)
}

impl World {
    fn new(options: OverloadOptions) -> Self {
        let config = Config {
            probes: true,
            backlog_max: if options.admission_control {
                BACKLOG_MAX
            } else {
                u64::MAX
            },
            // A pong from each agent every 15 s would be a hundred times their share in a large cluster.
            ping_interval: std::time::Duration::from_millis(END_MS),
            ..Config::default()
        };
        let mut world = World {
            now: 0,
            events: Queue::default(),
            rng: Rng::new(1),
            master: Master::new(config),
            inbox: VecDeque::new(),
            is_serving: false,
            batched: 0,
            wake_at: None,
            is_probing: false,
            committed: 0,
            requests: 0,
            agents: (0..AGENTS).map(agents::new_core).collect(),
            schedulers: (0..FRAMEWORKS).map(|_| schedulers::Scheduler::default()).collect(),
            report: OverloadReport::default(),
        };
        let incarnation = "m".to_owned();
        world.send_to_master(Input::BecameLeader { incarnation });
        for agent in 0..AGENTS {
            world.connect_agent(agent, agent % 100 < options.old_agents_percent);
        }
        for framework in 0..FRAMEWORKS {
            world.events.add(START_MS, Event::Subscribe(framework));
        }
        world
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::ToMaster(input) => self.enqueue(*input),
            Event::Serve => self.serve(),
            Event::MasterWake(at) if self.wake_at == Some(at) => {
                self.wake_at = None;
                self.step(Input::Tick);
            }
            Event::MasterWake(_) => {}
            Event::ToAgent(agent, input) => self.step_agent(agent, *input),
            Event::Subscribe(framework) => self.subscribe(framework),
            Event::ToScheduler(framework, event) => self.step_scheduler(framework, *event),
        }
    }

    fn send_to_master(&mut self, input: Input) {
        self.events.add(self.now + NETWORK_MS, Event::ToMaster(Box::new(input)));
    }

    fn enqueue(&mut self, input: Input) {
        self.inbox.push_back(input);
        if self.now >= START_MS {
            self.report.queue_max = self.report.queue_max.max(self.inbox.len());
        }
        if !std::mem::replace(&mut self.is_serving, true) {
            self.serve();
        }
    }

    /// Serves the next input, as the driver does.
    fn serve(&mut self) {
        if self.inbox.is_empty() || self.batched >= BATCH_INPUTS_MAX {
            self.finish_batch();
        }
        let Some(input) = self.inbox.pop_front() else {
            self.is_serving = false;
            return;
        };
        let is_probe = matches!(input, Input::Probe);
        self.is_probing &= !is_probe;
        self.batched += 1;
        self.step(input);
        let cost = if is_probe { 0 } else { SERVICE_MS };
        self.events.add(self.now + cost, Event::Serve);
    }

    fn step(&mut self, input: Input) {
        let mut effects = Effects::new();
        self.master.step_batched(Timestamp(self.now), input, &mut effects);
        self.perform(effects);
    }

    fn finish_batch(&mut self) {
        let mut effects = Effects::new();
        self.batched = 0;
        self.master.finish_batch(Timestamp(self.now), &mut effects);
        self.perform(effects);
        if let Some(pause) = self.master.next_probe().filter(|_| !self.is_probing) {
            self.is_probing = true;
            let at = self.now + pause.as_millis() as u64;
            self.events.add(at, Event::ToMaster(Box::new(Input::Probe)));
        }
    }

    fn perform(&mut self, mut effects: Effects) {
        let arrival = self.now + NETWORK_MS;
        let mut commits = Vec::new();
        for effect in effects.drain() {
            match effect {
                Effect::Propose { id, change } => {
                    self.committed += 1;
                    commits.push(Input::Committed {
                        index: self.committed,
                        proposal: Some(id),
                        change,
                    });
                }
                Effect::SendAgent { connection, message } => {
                    let input = Box::new(AgentInput::Message(connection.0, *message));
                    self.events.add(arrival, Event::ToAgent(connection.0 as usize, input));
                }
                Effect::SendEvent { stream, event } => {
                    self.events.add(arrival, Event::ToScheduler(stream.0 as usize, event));
                }
                Effect::Wake { at } => {
                    self.wake_at = Some(at.0);
                    self.events.add(at.0.max(self.now), Event::MasterWake(at.0));
                }
                Effect::Answer { .. } => {}
                other => panic!("the overload has caused {other:?}"),
            }
        }
        for commit in commits {
            self.send_to_master(commit);
        }
    }
}
