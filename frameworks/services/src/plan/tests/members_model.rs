//! A model of a service with members. In random histories two members must never be voluntarily down at once, and
//! every change must finish once failures stop.

use std::collections::VecDeque;

use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::members::{Bench, VOLUME, index_of, running};
use super::*;

#[derive(Clone, Debug)]
enum Event {
    Update,
    Scale(u32),
    Drain(u32),
    Reactivate(u32),
    Request(u32, InstanceAction),
    Crash(u32),
    Readiness(u32, bool),
    /// Launches the missing members, and makes all members ready.
    Recover,
    GatePasses,
    /// Delivers the updates in flight.
    Deliver,
    KillsArrive,
    StopsFinish,
    Failover,
    Time(Millis),
}

fn event() -> impl Strategy<Value = Event> {
    let index = || 0..5_u32;
    prop_oneof![
        2 => Just(Event::Update),
        1 => (1..6_u32).prop_map(Event::Scale),
        2 => index().prop_map(Event::Drain),
        2 => index().prop_map(Event::Reactivate),
        1 => index().prop_map(|index| Event::Request(index, InstanceAction::Restart)),
        1 => index().prop_map(|index| Event::Request(index, InstanceAction::Replace)),
        1 => index().prop_map(Event::Crash),
        2 => (index(), any::<bool>()).prop_map(|(index, is_ready)| Event::Readiness(index, is_ready)),
        5 => Just(Event::Recover),
        5 => Just(Event::GatePasses),
        8 => Just(Event::Deliver),
        5 => Just(Event::KillsArrive),
        4 => Just(Event::StopsFinish),
        2 => Just(Event::Failover),
        2 => (0..40_000_u64).prop_map(Event::Time),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stop {
    No,
    Requested,
    Begun,
}

#[derive(Debug)]
struct Member {
    task_id: String,
    is_ready: bool,
    stop: Stop,
}

struct World {
    bench: Bench,
    /// The live tasks by index.
    members: BTreeMap<u32, Member>,
    /// The members that were stopped while they were ready, and are not ready again.
    voluntarily_down: BTreeSet<u32>,
    drained: BTreeSet<u32>,
    requests: Vec<StopRequest>,
    in_flight: VecDeque<Input>,
    passed_gate: Option<u32>,
    ready_stops: u32,
}

impl World {
    fn new(fields: &str) -> Self {
        Self {
            bench: Bench::new(3, fields),
            members: BTreeMap::new(),
            voluntarily_down: BTreeSet::new(),
            drained: BTreeSet::new(),
            requests: Vec::new(),
            in_flight: VecDeque::new(),
            passed_gate: None,
            ready_stops: 0,
        }
    }

    /// Lets the scheduler act, and checks each of its kills.
    fn schedule(&mut self, action: impl FnOnce(&mut Bench)) {
        action(&mut self.bench);
        let instances = self.bench.spec.instances;
        (self.voluntarily_down).retain(|index| *index < instances || self.members.contains_key(index));
        for task_id in std::mem::take(&mut self.bench.kills) {
            let index = index_of(&task_id);
            let Some(member) = self.members.get(&index).filter(|member| member.task_id == task_id) else {
                continue;
            };
            let stopping = self.members.values().find(|other| other.stop != Stop::No);
            assert!(stopping.is_none(), "{task_id} was killed during {stopping:?}");
            let is_reported_ready = self.bench.service().slots[&index].checks.ready == Some(true);
            if member.is_ready && is_reported_ready {
                assert_eq!(self.voluntarily_down, [].into(), "when {task_id} was killed");
                let has_gate = self.bench.spec.members.as_ref().unwrap().gate.is_some();
                assert!(
                    !has_gate || self.passed_gate == Some(index),
                    "{task_id} skipped the gate"
                );
                self.voluntarily_down.insert(index);
                self.ready_stops += 1;
            }
            self.members.get_mut(&index).unwrap().stop = Stop::Requested;
        }
        self.passed_gate = None;
    }

    fn apply(&mut self, event: &Event) {
        match *event {
            Event::Update => {
                self.bench.version += 1;
                self.schedule(Bench::put);
            }
            Event::Scale(instances) => {
                self.bench.spec.instances = instances;
                self.schedule(Bench::put);
            }
            Event::Drain(index) => {
                self.drained.insert(index);
                self.poll_drains();
            }
            Event::Reactivate(index) => {
                self.drained.remove(&index);
                self.poll_drains();
            }
            Event::Request(index, action) if self.bench.service().slots.contains_key(&index) => {
                self.requests = self.bench.request(index, action);
                self.schedule(|_| {});
            }
            Event::Request(..) => {}
            Event::Crash(index) => self.terminate(index),
            Event::Readiness(index, is_ready) => self.set_ready(index, is_ready),
            Event::Recover => {
                self.launch();
                (0..5).for_each(|index| self.set_ready(index, true));
            }
            Event::GatePasses => {
                if let Some(gate) = self.bench.service().gate().cloned() {
                    self.passed_gate = Some(gate.index);
                    self.schedule(|bench| bench.pass_gate(gate.serial));
                }
            }
            Event::Deliver => {
                while let Some(input) = self.in_flight.pop_front() {
                    self.schedule(|bench| bench.step(input));
                }
            }
            Event::KillsArrive => {
                let requested = self
                    .members
                    .values_mut()
                    .filter(|member| member.stop == Stop::Requested);
                for member in requested {
                    member.stop = Stop::Begun;
                    self.in_flight.push_back(Input::Killing(member.task_id.clone()));
                }
            }
            Event::StopsFinish => {
                for index in 0..5 {
                    if self
                        .members
                        .get(&index)
                        .is_some_and(|member| member.stop == Stop::Begun)
                    {
                        self.terminate(index);
                    }
                }
            }
            Event::Failover => self.fail_over(),
            Event::Time(duration) => self.schedule(|bench| bench.wait(duration)),
        }
    }

    fn poll_drains(&mut self) {
        let drained = self.drained.iter().filter_map(|index| self.members.get(index));
        let input = Input::DrainedTasks(drained.map(|member| member.task_id.clone()).collect());
        self.schedule(|bench| bench.step(input));
    }

    fn launch(&mut self) {
        for index in self.bench.service().missing(self.bench.now).collect::<Vec<_>>() {
            if self.drained.contains(&index) {
                continue;
            }
            let member = Member {
                task_id: self.bench.launch(index),
                is_ready: false,
                stop: Stop::No,
            };
            assert!(self.members.insert(index, member).is_none(), "two tasks of {index}");
        }
    }

    fn set_ready(&mut self, index: u32, is_ready: bool) {
        if let Some(member) = self.members.get_mut(&index).filter(|member| member.stop == Stop::No) {
            member.is_ready = is_ready;
            self.in_flight.push_back(running(&member.task_id, is_ready));
            self.voluntarily_down.retain(|down| *down != index || !is_ready);
        }
    }

    fn terminate(&mut self, index: u32) {
        if let Some(member) = self.members.remove(&index) {
            let update = news(&member.task_id, ObservedState::Ended);
            self.in_flight.push_back(Input::Task(update));
        }
    }

    /// Kills and updates in flight are lost, and the new scheduler reconciles.
    fn fail_over(&mut self) {
        for (index, member) in &mut self.members {
            if member.stop == Stop::Requested {
                member.stop = Stop::No;
                self.voluntarily_down.remove(index);
            }
        }
        let requests = self.requests.clone();
        self.schedule(|bench| bench.fail_over(requests));
        self.in_flight.clear();
        for launch in self.bench.plan.launches() {
            let (task_id, member) = (&launch.task_id, self.members.get(&launch.instance.index));
            if member.is_some_and(|member| member.stop == Stop::Begun) {
                self.in_flight.push_back(Input::Killing(task_id.clone()));
            }
            self.in_flight.push_back(match member {
                Some(member) => running(task_id, member.is_ready),
                None => Input::Task(news(task_id, ObservedState::Ended)),
            });
        }
    }

    /// Ends the drains and failures, and checks that every change finishes.
    fn heal(&mut self) {
        use Event::{Deliver, GatePasses, KillsArrive, Recover, StopsFinish, Time};
        self.drained.clear();
        self.poll_drains();
        // Resumes an update that has missed its progress deadline.
        self.schedule(Bench::put);
        for _ in 0..16 {
            for event in [
                GatePasses,
                KillsArrive,
                StopsFinish,
                Deliver,
                Time(5_000),
                Recover,
                Deliver,
            ] {
                self.apply(&event);
            }
        }
        let service = self.bench.service();
        assert!(self.members.keys().copied().eq(0..service.desired()));
        assert!(service.slots.values().all(Slot::is_ready));
        assert_eq!((service.outdated(), service.stop_requests().count()), (0, 0));
    }
}

#[test]
fn two_members_are_never_voluntarily_down_and_changes_finish() {
    let config = ProptestConfig::with_cases(150);
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let policies = ["members: {}", "members: {gate: g}", "members: {start: serial}"];
    let ready_stops = std::cell::Cell::new(0);
    let histories = (0..policies.len(), proptest::collection::vec(event(), 1..120));
    let result = runner.run(&histories, |(policy, events)| {
        let mut world = World::new(&format!(
            "{}, backoff: {{initial_ms: 1, max_ms: 1}}, {VOLUME}",
            policies[policy]
        ));
        events.iter().for_each(|event| world.apply(event));
        ready_stops.set(ready_stops.get() + world.ready_stops);
        world.heal();
        Ok(())
    });
    result.unwrap();
    assert!(
        ready_stops.get() > 50,
        "too few stops to prove anything: {ready_stops:?}"
    );
}
