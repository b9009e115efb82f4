//! A seeded model of results over weeks. The queue and the ledger are real, and the agents are maps.
//!
//! After each step, every promised output is on the agent that its run names, and no agent that is up has another. The
//! scenario `jobs::results_model` takes such steps on real processes.

use std::time::Duration;

use proffer_proto::internal::results::{ResultsRequest, ResultsResponse};
use tokio::time::Instant;

use super::*;
use crate::cause::StartProblem;
use crate::outputs::ledger::{self, Ledger};

const HOUR: Millis = 60 * MINUTE;
const WEEK: Millis = 7 * 24 * HOUR;

/// The number of outputs that fill a disk. Each has one byte.
const DISK_OUTPUTS: usize = 12;

#[derive(Default)]
struct Agent {
    id: String,
    is_down: bool,
    /// The group of each output, by task id.
    outputs: BTreeMap<String, String>,
    /// The end of each group's lease.
    leases: BTreeMap<String, Millis>,
}

/// The outputs that the owner of a run may expect.
#[derive(Default)]
struct Promise {
    /// Task ids by index.
    tasks: BTreeMap<u32, String>,
    retention: Millis,
    until: Option<Millis>,
}

struct Model {
    world: World,
    ledger: Ledger,
    origin: Instant,
    agents: [Agent; 2],
    /// By run id.
    promises: BTreeMap<String, Promise>,
    random: SplitMix64,
}

impl Agent {
    fn respond(&mut self, now: Millis, request: ResultsRequest) -> ResultsResponse {
        for (group, seconds) in request.leases {
            self.leases.insert(group, now + seconds as Millis * 1000);
        }
        self.outputs.retain(|task, _| !request.discard.contains(task));
        let mut response = ResultsResponse::default();
        for (task, name) in &self.outputs {
            let group = response.groups.entry(name.clone()).or_default();
            group.role = "a".to_owned();
            group.seconds = (self.leases[name] - now).max(0).unsigned_abs() / 1000;
            group.bytes += u64::from(group.seconds > 0);
            if request.list.contains(name) {
                response.tasks.entry(name.clone()).or_default().push(task.clone());
            }
        }
        response
    }
}

impl Model {
    fn below(&mut self, bound: usize) -> usize {
        self.random.next_u64() as usize % bound.max(1)
    }

    fn step(&mut self) {
        let position = self.below(self.promises.len());
        let run = self.promises.keys().nth(position).cloned();
        match (self.below(12), run) {
            (0..=2, _) | (_, None) => self.submit(),
            (3..=5, _) => self.run_tasks(),
            (6, Some(id)) => drop(self.world.queue.cancel(self.world.now, &self.world.target(&id))),
            (7, Some(id)) => self.retry(&id),
            (8, Some(id)) if self.promises[&id].until.is_some() => {
                self.world.queue.release_results(self.world.target(&id).run.unwrap());
                self.promises.get_mut(&id).unwrap().tasks.clear();
            }
            (9, _) => {
                let agent = &mut self.agents[position % 2];
                agent.is_down = !agent.is_down;
                agent.id.push('+');
            }
            (10, _) => {
                self.world.fail_over_after(usize::MAX);
                self.ledger = Ledger::default();
            }
            _ => self.pass_days(),
        }
        for (id, promise) in &mut self.promises {
            if promise.until.is_none() && self.world.status(id).finished_ms.is_some() {
                promise.until = Some(self.world.now + promise.retention);
            }
        }
        self.call_agents();
    }

    fn submit(&mut self) {
        let name = format!("j{}", self.below(3));
        let shape = ["array: 0-2", "gang: 2, retries: 1, retry_delay: 0"][self.below(2)];
        let (field, retention) = [("", WEEK), (", keep_results: 30h", 30 * HOUR)][self.below(2)];
        let spec = parse(&format!(
            "name: {name}, role: a, command: x, outputs: o, {shape}{field}"
        ));
        let queue = &mut self.world.queue;
        queue.capacity = Capacity::fixed(32 << 10);
        if queue.check_growth(&spec, false).is_ok() && queue.submit(self.world.now, spec, None).is_ok() {
            self.promises.insert(
                self.world.status(&name).id,
                Promise {
                    retention,
                    ..Promise::default()
                },
            );
        }
    }

    fn run_tasks(&mut self) {
        let now = self.world.now;
        for step in self.world.queue.launchable(now) {
            let agent = self.below(2);
            if self.agents[agent].is_down {
                continue;
            }
            let earlier = self.promises[&self.world.queue.run(step.key).id()].tasks.clone();
            let mut indices = Vec::new();
            for _ in 0..step.count {
                let suffix = self.random.next_u64().to_string();
                indices.push(
                    self.world
                        .queue
                        .start(now, &step, suffix, self.agents[agent].id.clone()),
                );
            }
            for index in indices {
                self.finish_task(step.key, index, agent);
            }
            let run = self.world.queue.run(step.key);
            if step.step_spec().gang.is_some() && !run.is_finished() {
                self.promises.get_mut(&run.id()).unwrap().tasks = earlier;
            }
        }
    }

    fn finish_task(&mut self, key: RunKey, index: u32, agent: usize) {
        let has_failed = self.below(5) == 0;
        let agent = &mut self.agents[agent];
        let run = self.world.queue.run(key);
        let task = run.task_id(0, index);
        let outcome = if agent.outputs.len() >= DISK_OUTPUTS {
            self.world
                .queue
                .report_start_problem(&task, StartProblem::Refused, "full");
            Err(Cause::Dropped)
        } else if has_failed {
            FAILED
        } else {
            let group = ledger::group(&run.id(), run.record.submitted_ms);
            agent.outputs.insert(task.clone(), group.clone());
            agent.leases.insert(group.clone(), self.world.now + WEEK);
            self.ledger.add(&agent.id, group, "a", 1);
            self.promises
                .get_mut(&run.id())
                .unwrap()
                .tasks
                .insert(index, task.clone());
            Ok(())
        };
        self.world.finish(&task, outcome);
    }

    fn retry(&mut self, id: &str) {
        if self
            .world
            .retry_with(id, json!({ "tasks": { "indices": "0-1" } }), &[])
            .is_ok()
        {
            self.promises.get_mut(id).unwrap().until = None;
        }
    }

    /// No retention is a multiple of the 25 hours, so no check falls on the time of an expiry.
    fn pass_days(&mut self) {
        for _ in 0..25 * (1 + self.below(3)) {
            for _ in 0..12 {
                self.world.now += 5 * MINUTE;
                self.world.queue.clock.observe(self.world.now);
            }
            self.world.tick_at(self.world.now);
            self.call_agents();
        }
        for promise in self.promises.values_mut() {
            if promise.until.is_some_and(|until| until < self.world.now) {
                promise.tasks.clear();
            }
        }
        self.promises
            .retain(|id, promise| !promise.tasks.is_empty() || self.world.find(id).is_some());
    }

    /// Runs rounds while they are urgent, and then the agents' garbage collection.
    fn call_agents(&mut self) {
        let now = self.world.now;
        let instant = self.origin + Duration::from_millis(now.unsigned_abs());
        let queue = &mut self.world.queue;
        let mut up = Vec::from_iter(self.agents.iter_mut().filter(|agent| !agent.is_down));
        let known = up.iter().map(|agent| agent.id.clone()).collect();
        for round in 0.. {
            assert!(round < 5, "the rounds do not stop");
            let mut requests = self.ledger.begin_round(instant, |group| queue.expectation(now, group));
            let mut responses = Vec::new();
            for agent in &mut up {
                let request = requests
                    .remove(&agent.id)
                    .unwrap_or_else(|| Some(ResultsRequest::default()));
                responses.extend(request.map(|request| (agent.id.clone(), agent.respond(now, request))));
            }
            let reconcile = |agent: &str, group: &str, tasks| queue.reconcile_outputs(agent, group, tasks);
            if !self.ledger.finish_round(instant, &known, responses, reconcile) {
                break;
            }
        }
        for agent in up {
            agent.outputs.retain(|_, group| agent.leases[group] > now);
        }
    }

    /// Returns the number of outputs that can be downloaded.
    fn check(&self, context: &str) -> usize {
        let mut available = BTreeSet::new();
        for (id, promise) in &self.promises {
            let run = self.world.queue.run(self.world.find(id).expect(context).run.unwrap());
            for (index, task) in &promise.tasks {
                let agent = self
                    .agents
                    .iter()
                    .find(|agent| agent.outputs.contains_key(task))
                    .expect(context);
                if !agent.is_down {
                    let place = run.steps[0].output_location(*index).expect(context);
                    assert!(
                        run.has_results() && task.ends_with(&place.suffix) && place.agent_id == agent.id,
                        "{context}: {task}"
                    );
                    available.insert(task);
                }
            }
        }
        let up = self.agents.iter().filter(|agent| !agent.is_down);
        assert_eq!(
            BTreeSet::from_iter(up.flat_map(|agent| agent.outputs.keys())),
            available,
            "{context}"
        );
        assert_eq!(self.ledger.bytes("a"), available.len() as u64, "{context}");
        available.len()
    }
}

/// `PROFFER_SEEDS` sets the number of histories.
#[test]
#[ignore = "run by .ci/run jobs"]
fn promised_results_stay_and_all_others_go() {
    let seeds = std::env::var("PROFFER_SEEDS").map_or(40, |count| count.parse().unwrap());
    let mut checked = 0;
    for seed in 0..seeds {
        let mut model = Model {
            world: World::default(),
            ledger: Ledger::default(),
            origin: Instant::now(),
            agents: ["one", "two"].map(|id| Agent {
                id: id.to_owned(),
                ..Agent::default()
            }),
            promises: BTreeMap::new(),
            random: SplitMix64::new(seed),
        };
        for step in 0..150 {
            model.step();
            checked += model.check(&format!("seed {seed}, step {step}"));
        }
    }
    assert!(checked as u64 > 100 * seeds, "{checked}");
}
