//! Tests of instances on unresponsive agents.

use super::*;
use crate::plan::{
    CheckResults, DesiredService, Input, InstanceId, Launch, ObservedState, Plan, ReadinessGates, TaskUpdate,
};
use crate::spec::{HealthCheck, Partition, PortSpec, Probe, ServiceSpec};

const READY: CheckResults = CheckResults {
    healthy: Some(true),
    ready: None,
};

/// A service with one instance on each of the agents a0, a1 and so on.
struct Bench {
    plan: Plan,
    now: Millis,
}

impl Bench {
    fn new(instances: u32, partition: Partition) -> Self {
        let probe = Probe::Tcp {
            port: "http".to_owned(),
        };
        let spec = ServiceSpec {
            instances,
            partition,
            ports: vec![PortSpec::any("http")],
            health: Some(HealthCheck::new(probe)),
            ..ServiceSpec::command("web", "serve")
        };
        let mut bench = Self {
            plan: Plan::new(1),
            now: 0,
        };
        bench.step(Input::Put(Box::new(DesiredService {
            spec,
            version: 1,
            instance_version: 1,
            rollback_reason: None,
            base: 0,
            is_stable: true,
            needs_room: false,
        })));
        for index in 0..instances {
            bench.launch(index, "t", index);
            bench.tell(index, "t", index, ObservedState::Running, READY);
        }
        bench
    }

    fn step(&mut self, input: Input) {
        self.plan.step(self.now, input, &mut Vec::new());
    }

    fn launch(&mut self, index: u32, unique: &str, agent: u32) {
        let instance = InstanceId {
            service: "web".to_owned(),
            index,
        };
        let launch = Launch {
            gates: ReadinessGates {
                health: true,
                ..ReadinessGates::default()
            },
            ..Launch::unknown(&instance.task_id(unique), instance, 1, Some(format!("a{agent}")))
        };
        self.step(Input::Launched(vec![launch]));
    }

    fn tell(&mut self, index: u32, unique: &str, agent: u32, state: ObservedState, checks: CheckResults) {
        self.step(Input::Task(TaskUpdate {
            task_id: format!("web.{index}.{unique}"),
            agent_id: Some(format!("a{agent}")),
            state,
            checks,
            message: String::new(),
            image: None,
            addresses: Vec::new(),
        }));
    }

    /// Reports the agents that the masters see as disconnected, and those that also fail probes.
    fn record_liveness(&mut self, disconnected: &[u32], silent: &[u32], any: bool) {
        let name = |agent: &u32| format!("a{agent}");
        self.step(Input::AgentLiveness(AgentLiveness {
            disconnected: disconnected.iter().map(name).collect(),
            silent: silent.iter().map(name).collect(),
            answering: disconnected
                .iter()
                .filter(|agent| !silent.contains(agent))
                .map(name)
                .collect(),
            has_connected_agent: any,
        }));
    }

    fn pass(&mut self, time: Millis) {
        self.now += time;
        self.step(Input::Tick);
    }

    /// Returns the routable instances and the pending ones.
    fn stands(&self) -> (Vec<u32>, Vec<u32>) {
        let web = &self.plan.services()["web"];
        let serving: Vec<u32> = web
            .slots
            .iter()
            .filter(|(index, slot)| web.serves(**index, slot))
            .map(|(index, _)| *index)
            .collect();
        let answering = serving.iter().filter(|index| !web.is_silent(&web.slots[index]));
        assert_eq!(web.serving() as usize, answering.count());
        (serving, web.missing(self.now).collect())
    }
}

const AT_ONCE: Partition = Partition::Replace {
    replace_after_seconds: 0.0,
};

#[test]
fn endpoints_are_kept_when_all_agents_disconnect() {
    let mut bench = Bench::new(4, AT_ONCE);
    let all = || (vec![0, 1, 2, 3], vec![]);
    bench.record_liveness(&[0, 1, 2, 3], &[0, 1, 2, 3], false);
    assert_eq!(
        bench.plan.outage().map(|outage| (outage.silent, outage.agents)),
        Some((4, 4))
    );
    assert_eq!(bench.stands(), all());
    for agent in 0..4 {
        bench.pass(100);
        bench.tell(agent, "t", agent, ObservedState::Unreachable, CheckResults::default());
    }
    bench.pass(3_600_000);
    assert_eq!(bench.stands(), all());
    // The first agent to reconnect does not get the instances of the others.
    bench.record_liveness(&[0, 1, 3], &[0, 1, 3], true);
    bench.tell(2, "t", 2, ObservedState::Running, CheckResults::default());
    bench.pass(5_000);
    assert_eq!(bench.stands(), all());
    for agent in [0, 1] {
        bench.tell(agent, "t", agent, ObservedState::Running, CheckResults::default());
    }
    bench.record_liveness(&[3], &[3], true);
    assert_eq!(bench.stands(), all());
    // The last agent does not reconnect, and its instance is replaced after a delay.
    bench.pass(SETTLE_DURATION - 1);
    assert_eq!(bench.stands().1, [0; 0]);
    bench.pass(1);
    assert_eq!(bench.stands(), (vec![0, 1, 2], vec![3]));
    assert_eq!(bench.plan.outage(), None);
}

#[test]
fn a_dead_majority_is_replaced_after_a_delay() {
    let mut bench = Bench::new(3, AT_ONCE);
    bench.record_liveness(&[0, 1], &[0, 1], true);
    bench.tell(0, "t", 0, ObservedState::Unreachable, CheckResults::default());
    bench.tell(1, "t", 1, ObservedState::Unreachable, CheckResults::default());
    assert_eq!(bench.stands(), (vec![0, 1, 2], vec![]));
    assert_eq!(bench.plan.wake_at(bench.now), Some(REPLACEMENT_HOLD));
    bench.pass(REPLACEMENT_HOLD);
    assert_eq!(bench.stands(), (vec![2], vec![0, 1]));
}

#[test]
fn a_single_unresponsive_agent_is_excluded_and_then_replaced() {
    let mut bench = Bench::new(3, AT_ONCE);
    bench.record_liveness(&[1], &[], true);
    assert_eq!(bench.stands(), (vec![0, 1, 2], vec![]), "it answers");
    bench.record_liveness(&[1], &[1], true);
    assert_eq!(bench.stands(), (vec![0, 2], vec![]));
    assert!(bench.plan.is_suspect(bench.now, "a1") && !bench.plan.is_suspect(bench.now, "a0"));
    bench.tell(1, "t", 1, ObservedState::Unreachable, CheckResults::default());
    assert_eq!(bench.stands(), (vec![0, 2], vec![1]));
    // It reconnects before replacement, and regains its state without new check results.
    bench.tell(1, "t", 1, ObservedState::Running, CheckResults::default());
    bench.record_liveness(&[], &[], true);
    assert_eq!(bench.stands(), (vec![0, 1, 2], vec![]));
    assert!(bench.plan.is_suspect(bench.now, "a1"), "it was silent a moment ago");
    assert!(!bench.plan.is_suspect(bench.now + 30_000, "a1"));
}

#[test]
fn the_only_agent_of_a_cluster_is_waited_for() {
    let mut bench = Bench::new(1, AT_ONCE);
    bench.record_liveness(&[0], &[0], false);
    bench.tell(0, "t", 0, ObservedState::Unreachable, CheckResults::default());
    assert_eq!(bench.stands(), (vec![0], vec![]));
    bench.tell(0, "t", 0, ObservedState::Running, CheckResults::default());
    assert_eq!((bench.stands(), bench.plan.outage()), ((vec![0], vec![]), None));
}

#[test]
fn an_unconfirmed_launch_on_an_unresponsive_agent_is_abandoned() {
    for (partition, missing) in [(AT_ONCE, vec![1]), (Partition::Keep, vec![])] {
        let mut bench = Bench::new(3, partition);
        bench.tell(1, "t", 1, ObservedState::Lost, CheckResults::default());
        bench.launch(1, "u", 2);
        assert_eq!(bench.stands().1, [0; 0]);
        bench.record_liveness(&[2], &[2], true);
        assert_eq!(bench.stands(), (vec![0], missing));
    }
}

#[test]
fn a_mass_outage_is_detected_without_agent_liveness() {
    let mut bench = Bench::new(4, AT_ONCE);
    for agent in 0..4 {
        bench.tell(agent, "t", agent, ObservedState::Unreachable, CheckResults::default());
    }
    assert_eq!(bench.stands(), (vec![2, 3], vec![0, 1]));
}
