//! Per-agent services in a simulated cluster, in which tasks start and stop at once.

use std::collections::BTreeMap;

use super::*;
use crate::agent_metadata::AgentMetadata;
use crate::plan::{
    CheckResults, DesiredService, Effect, Input, InstanceId, ObservedState, Plan, RolloutState, TaskUpdate,
};
use crate::spec::ServiceSpec;

struct Cluster {
    plan: Plan,
    now: Millis,
    /// The running tasks, by id.
    tasks: BTreeMap<String, Launch>,
    /// The agents on which nothing can start.
    full: BTreeSet<&'static str>,
    launched: u32,
    /// The lowest number of running tasks after a kill.
    running_min: usize,
    desired: Option<DesiredService>,
}

impl Cluster {
    fn new(agents: &[&str]) -> Self {
        let mut cluster = Self {
            plan: Plan::new(7),
            now: 0,
            tasks: BTreeMap::new(),
            full: BTreeSet::new(),
            launched: 0,
            running_min: usize::MAX,
            desired: None,
        };
        cluster.agents(agents);
        cluster
    }

    /// Sets the agent list. A name that ends in `!` is not schedulable.
    fn agents(&mut self, names: &[&str]) {
        let agents = names.iter().map(|name| {
            let id = name.trim_end_matches('!');
            let metadata = AgentMetadata {
                agent_id: id.to_owned(),
                hostname: id.to_owned(),
                ..AgentMetadata::default()
            };
            (metadata, id == *name)
        });
        self.step(Input::Agents(Some(Arc::new(agents.collect()))));
    }

    fn put(&mut self, version: u64, fields: &str) {
        let text = format!("{{id: logs, command: x, instances: per-agent, {fields}}}");
        let desired = DesiredService {
            spec: ServiceSpec::from_yaml(&text).unwrap(),
            version,
            instance_version: version,
            rollback_reason: None,
            base: 0,
            is_stable: true,
            needs_room: false,
        };
        self.desired = Some(desired.clone());
        self.step(Input::Put(Box::new(desired)));
    }

    fn report(&mut self, task_id: &str, state: ObservedState) {
        self.step(Input::Task(TaskUpdate {
            task_id: task_id.to_owned(),
            agent_id: None,
            state,
            checks: CheckResults::default(),
            message: String::new(),
            image: None,
            addresses: Vec::new(),
        }));
    }

    fn stop(&mut self, task_id: &str, state: ObservedState) {
        self.tasks.remove(task_id);
        self.running_min = self.running_min.min(self.tasks.len());
        self.report(task_id, state);
    }

    fn task_on(&self, agent: &str) -> String {
        let mut tasks = self.tasks.values();
        let task = tasks.find(|task| task.agent_id() == Some(agent));
        task.unwrap().task_id.clone()
    }

    /// Applies an input, carries out the kills, and launches what fits.
    fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.plan.step(self.now, input, &mut effects);
        let killed = effects.into_iter().filter_map(|effect| match effect {
            Effect::Kill { task_id, .. } => Some(task_id),
            _ => None,
        });
        let killed: Vec<String> = killed.collect();
        self.tasks.retain(|task_id, _| !killed.contains(task_id));
        for task_id in killed {
            self.stop(&task_id, ObservedState::Ended);
        }
        while let Some(launch) = self.next_launch() {
            self.launched += 1;
            self.tasks.insert(launch.task_id.clone(), launch.clone());
            let task_id = launch.task_id.clone();
            self.plan.step(self.now, Input::Launched(vec![launch]), &mut Vec::new());
            self.report(&task_id, ObservedState::Running);
        }
    }

    fn next_launch(&self) -> Option<Launch> {
        let service = self.plan.services().get("logs")?;
        let assigned = |index| (index, service.assignment(index).unwrap().agent_id.clone());
        let mut missing = service.missing(self.now).map(assigned);
        let (index, agent) = missing.find(|(_, agent)| !self.full.contains(agent.as_str()))?;
        let instance = InstanceId::new("logs", index);
        let task_id = instance.task_id(&self.launched.to_string());
        Some(Launch::unknown(
            &task_id,
            instance,
            service.instance_version,
            Some(agent),
        ))
    }

    /// Replaces the scheduler with one that has the stored state but no agent list.
    fn fail_over(&mut self) {
        self.plan = Plan::new(8);
        self.step(Input::Put(Box::new(self.desired.clone().unwrap())));
        for launch in self.tasks.clone().into_values() {
            self.step(Input::Recovered(launch));
        }
        for task_id in self.tasks.clone().into_keys() {
            self.report(&task_id, ObservedState::Running);
        }
    }

    fn service(&self) -> &Service {
        &self.plan.services()["logs"]
    }

    /// Each task as `INDEX AGENT vVERSION`.
    fn running(&self) -> Vec<String> {
        let describe = |task: &Launch| format!("{} {} v{}", task.instance.index, task.agent.agent_id, task.version);
        self.tasks.values().map(describe).collect()
    }

    fn is_done(&self) -> bool {
        self.service().rollout.state == RolloutState::Done
    }
}

#[test]
fn instances_follow_agents_that_join_and_leave() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.put(1, "constraints: [[hostname, UNLIKE, x]]");
    assert_eq!(cluster.running(), ["0 a v1", "1 b v1", "2 c v1"]);
    cluster.stop(&cluster.task_on("b"), ObservedState::Ended);
    cluster.agents(&["a", "c", "x"]);
    assert_eq!(cluster.running(), ["0 a v1", "2 c v1"]);
    assert_eq!((cluster.service().wanted(), cluster.service().slots.len()), (2, 2));
    cluster.agents(&["a", "c", "d", "e", "x"]);
    assert_eq!(cluster.running(), ["0 a v1", "1 d v1", "2 c v1", "3 e v1"]);
    assert_eq!(cluster.launched, 5, "no instance was restarted");
    assert!(cluster.is_done());
}

#[test]
fn a_new_scheduler_keeps_all_tasks_and_their_indices() {
    let mut cluster = Cluster::new(&["b", "c", "d"]);
    cluster.put(1, "");
    cluster.agents(&["c", "d"]);
    cluster.fail_over();
    cluster.now += 3_600_000;
    cluster.step(Input::Tick);
    assert_eq!(cluster.running(), ["1 c v1", "2 d v1"]);
    assert!(cluster.service().rollout.is_rolling() && cluster.service().no_agent_reason().is_some());
    cluster.agents(&["c", "d", "e"]);
    assert_eq!(cluster.running(), ["0 e v1", "1 c v1", "2 d v1"]);
    assert_eq!(cluster.launched, 4);
    assert!(cluster.is_done());
}

#[test]
fn an_update_takes_one_agent_at_a_time_and_skips_full_and_deactivated_ones() {
    for policy in ["{}", "{canary: {count: 1, watch_seconds: 0}}"] {
        let mut cluster = Cluster::new(&["a", "b", "c", "d", "e"]);
        cluster.full.insert("b");
        cluster.put(1, "");
        cluster.agents(&["a", "b", "c!", "d", "e"]);
        cluster.put(2, &format!("update: {policy}"));
        assert_eq!(cluster.running(), ["0 a v2", "2 c v1", "3 d v2", "4 e v2"], "{policy}");
        assert_eq!((cluster.running_min, cluster.service().wanted()), (3, 5));
        assert!(cluster.is_done());
        cluster.full.clear();
        cluster.agents(&["a", "b", "c", "d", "e"]);
        assert_eq!(cluster.running(), ["0 a v2", "1 b v2", "2 c v2", "3 d v2", "4 e v2"]);
        assert!(cluster.is_done());
    }
}

#[test]
fn a_version_that_fits_nowhere_stops_one_instance_and_fails() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.put(1, "");
    cluster.full.extend(["a", "b", "c"]);
    cluster.put(2, "");
    cluster.agents(&["a", "b", "c", "x!"]);
    cluster.now += 600_000;
    cluster.step(Input::Tick);
    assert_eq!(cluster.running(), ["1 b v1", "2 c v1"]);
    assert!(matches!(cluster.service().rollout.state, RolloutState::Failed { .. }));
}

#[test]
fn maintenance_does_not_stop_an_instance_and_a_drain_does_not_move_it() {
    let mut cluster = Cluster::new(&["a", "b"]);
    cluster.put(1, "");
    cluster.step(Input::Drain("a".to_owned()));
    assert_eq!((cluster.launched, cluster.plan.uses("a")), (2, false));
    cluster.agents(&["a!", "b"]);
    cluster.stop(&cluster.task_on("a"), ObservedState::Lost);
    assert_eq!(
        (cluster.running(), cluster.service().wanted()),
        (vec!["1 b v1".to_owned()], 1)
    );
    cluster.agents(&["a", "b"]);
    assert_eq!(cluster.running(), ["0 a v1", "1 b v1"]);
}

#[test]
fn the_task_of_an_unreachable_agent_is_adopted_when_it_returns() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.put(1, "");
    let task = cluster.task_on("a");
    cluster.agents(&["a!", "b", "c"]);
    cluster.report(&task, ObservedState::Unreachable);
    assert_eq!(cluster.service().wanted(), 2);
    // The status update arrives before the next agent list.
    cluster.report(&task, ObservedState::Running);
    cluster.agents(&["a", "b", "c"]);
    assert_eq!((cluster.task_on("a"), cluster.launched), (task, 3));
    assert_eq!((cluster.service().serving(), cluster.service().wanted()), (3, 3));
}

#[test]
fn a_returning_task_does_not_take_the_index_of_another_agent() {
    let mut cluster = Cluster::new(&["a", "b", "c"]);
    cluster.put(1, "");
    let task = cluster.task_on("a");
    cluster.full.extend(["a", "d"]);
    cluster.report(&task, ObservedState::Unreachable);
    cluster.agents(&["b", "c", "d"]);
    cluster.report(&task, ObservedState::Running);
    assert_eq!(cluster.running(), ["1 b v1", "2 c v1"]);
    assert_eq!(cluster.service().missing(0).collect::<Vec<_>>(), [0]);
}

#[test]
fn a_service_without_a_matching_agent_waits_without_a_deadline() {
    let mut cluster = Cluster::new(&["a"]);
    cluster.put(1, "constraints: [[hostname, LIKE, b]]");
    cluster.now += 3_600_000;
    let reason = cluster.service().no_agent_reason();
    assert_eq!(reason, Some("no active agent matches the constraints"));
    cluster.full.insert("b");
    cluster.agents(&["a", "b"]);
    assert!(cluster.service().rollout.is_rolling());
    cluster.full.clear();
    cluster.step(Input::Tick);
    assert_eq!(cluster.running(), ["0 b v1"]);
    assert!(cluster.is_done());
}

#[test]
fn removal_stops_parked_instances_too() {
    let mut cluster = Cluster::new(&["a", "b"]);
    cluster.put(1, "");
    cluster.agents(&["a!", "b"]);
    cluster.step(Input::Remove("logs".to_owned()));
    assert!(cluster.tasks.is_empty() && cluster.plan.services().is_empty());
}
