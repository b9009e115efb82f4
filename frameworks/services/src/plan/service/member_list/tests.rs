//! Tests of the member list, with a model of the scheduler that places and launches whatever the plan allows.

use proptest::prelude::*;

use super::*;
use crate::agent_metadata::{AgentMetadata, PortAssignment};
use crate::plan::volume_sets::PersistentVolume;
use crate::plan::{
    CheckResults, DesiredService, Effect, Input, Launch, ObservedState, Plan, READINESS_TIMEOUT, ReadinessGates,
    TaskUpdate,
};

const VOLUME: &str = "volumes: [{persistent: {size: 8}, path: data}]";

struct Model {
    plan: Plan,
    now: Millis,
    fields: String,
    version: u64,
    is_stable: bool,
    /// The number of agents that were handed out. Each placement takes a new one.
    agents: u32,
    tasks: u32,
    kills: Vec<String>,
}

impl Model {
    fn new(instances: u32, fields: &str) -> Self {
        let mut model = Self {
            plan: Plan::new(1),
            now: 0,
            fields: fields.to_owned(),
            version: 0,
            is_stable: true,
            agents: 0,
            tasks: 0,
            kills: Vec::new(),
        };
        model.scale(instances);
        model
    }

    fn scale(&mut self, instances: u32) {
        let command = r#"'run {{members "{host}:{port.p}"}}'"#;
        let text = format!(
            "{{id: db, command: {command}, instances: {instances}, ports: [{{name: p}}], {}}}",
            self.fields
        );
        self.version += 1;
        self.step(Input::Put(Box::new(DesiredService {
            spec: ServiceSpec::from_yaml(&text).unwrap(),
            version: self.version,
            instance_version: 1,
            rollback_reason: None,
            base: 0,
            is_stable: self.is_stable,
            needs_room: false,
        })));
    }

    fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.plan.step(self.now, input, &mut effects);
        self.kills.extend(effects.into_iter().filter_map(|effect| match effect {
            Effect::Kill { task_id, .. } => Some(task_id),
            _ => None,
        }));
    }

    fn wait(&mut self, duration: Millis) {
        self.now += duration;
        self.step(Input::Tick);
    }

    fn service(&self) -> &Service {
        &self.plan.services()["db"]
    }

    fn set(&self, index: u32) -> Option<&VolumeSet> {
        self.plan.volume_sets().of(&InstanceId::new("db", index))
    }

    fn awaited(&self, index: u32) -> &[u32] {
        self.service().awaited_members(self.set(index))
    }

    fn digest(&self) -> Option<String> {
        self.service().member_list_digest(self.plan.volume_sets())
    }

    fn place(&mut self, index: u32) {
        self.agents += 1;
        let name = format!("a{}", self.agents);
        let agent = AgentMetadata {
            agent_id: name.clone(),
            hostname: name.clone(),
            ..AgentMetadata::default()
        };
        let volumes = self.service().spec.persistent_volumes();
        let volumes = volumes.map(|(volume, size)| PersistentVolume::new(name.clone(), &volume.path, size));
        let volume_set = VolumeSet {
            volumes: volumes.collect(),
            ports: vec![PortAssignment {
                name: "p".to_owned(),
                port: 1,
            }],
            placed_at_ms: Some(self.now),
            is_unused: true,
            ..VolumeSet::new(&name, InstanceId::new("db", index), agent)
        };
        self.step(Input::VolumeSet(Box::new(volume_set)));
    }

    fn confirm(&mut self, index: u32) {
        let mut volume_set = self.set(index).unwrap().clone();
        volume_set.exists = true;
        self.step(Input::VolumeSet(Box::new(volume_set)));
    }

    /// Launches the instances that may start, and reports them running.
    fn launch(&mut self) {
        for index in self.service().missing(self.now).collect::<Vec<_>>() {
            let Some(stored) = self.set(index).filter(|_| self.awaited(index).is_empty()) else {
                continue;
            };
            let volume_set = VolumeSet {
                placed_at_ms: None,
                is_unused: false,
                member_list: self.digest(),
                ..stored.clone()
            };
            self.tasks += 1;
            let launch = Launch {
                task_id: volume_set.instance.task_id(&self.tasks.to_string()),
                instance: volume_set.instance.clone(),
                version: 1,
                agent: volume_set.agent.clone(),
                gates: ReadinessGates::of(&self.service().spec),
                ports: volume_set.ports.clone(),
                sidecars: Vec::new(),
                addresses: Default::default(),
            };
            let task_id = launch.task_id.clone();
            self.step(Input::VolumeSet(Box::new(volume_set)));
            self.step(Input::Launched(vec![launch]));
            self.report(task_id, ObservedState::Running);
        }
    }

    fn report(&mut self, task_id: String, state: ObservedState) {
        self.step(Input::Task(TaskUpdate {
            task_id,
            agent_id: None,
            state,
            checks: CheckResults::default(),
            message: String::new(),
            image: None,
            addresses: Vec::new(),
        }));
    }

    fn task(&self, index: u32) -> String {
        self.service().slots[&index].task.as_ref().unwrap().task_id.clone()
    }

    fn set_ready(&mut self, index: u32) {
        let task_id = self.task(index);
        self.step(Input::Task(TaskUpdate {
            task_id,
            agent_id: None,
            state: ObservedState::Running,
            checks: CheckResults {
                healthy: None,
                ready: Some(true),
            },
            message: String::new(),
            image: None,
            addresses: Vec::new(),
        }));
    }

    fn lose(&mut self, index: u32) {
        let service = self.plan.services().get("db");
        if let Some(task) = service.and_then(|service| service.slots.get(&index)?.task.as_ref()) {
            self.report(task.task_id.clone(), ObservedState::Lost);
        }
    }

    /// Places, launches and kills once. Returns the number of kills.
    fn advance(&mut self) -> usize {
        let kills = std::mem::take(&mut self.kills);
        for task_id in &kills {
            self.report(task_id.clone(), ObservedState::Ended);
        }
        for index in self.service().member_indices() {
            if self.set(index).is_none() {
                self.place(index);
                self.confirm(index);
            }
        }
        self.launch();
        kills.len()
    }

    /// Advances until nothing is left to do. Returns the number of kills in each round that had any.
    fn settle(&mut self) -> Vec<usize> {
        let kills = (0..20).map(|_| self.advance()).filter(|kills| *kills > 0).collect();
        assert_eq!(self.service().rollout.state, RolloutState::Done);
        for index in self.service().member_indices() {
            assert!(self.service().has_task(index));
            assert_eq!(self.set(index).unwrap().member_list, self.digest());
        }
        kills
    }
}

#[test]
fn no_member_starts_before_all_are_confirmed() {
    let mut model = Model::new(3, VOLUME);
    model.place(0);
    model.confirm(0);
    model.place(1);
    assert_eq!(model.awaited(0), [1, 2]);
    model.launch();
    assert_eq!(model.tasks, 0);
    model.confirm(1);
    assert_eq!((model.settle(), model.tasks), (vec![], 3));
}

#[test]
fn a_removal_releases_kept_volumes_only_if_the_service_certainly_never_started() {
    let partly_placed = || {
        let mut model = Model::new(3, VOLUME);
        model.place(0);
        model.confirm(0);
        model
    };
    let kept_after_removal = |mut model: Model| {
        model.step(Input::Remove("db".to_owned()));
        (0..3).for_each(|index| model.lose(index));
        assert!(model.plan.services().is_empty());
        model.plan.volume_sets().of_service("db").count()
    };
    assert_eq!(kept_after_removal(partly_placed()), 0);

    let stored = serde_json::to_string(partly_placed().set(0).unwrap()).unwrap();
    let mut recovered = Model::new(3, VOLUME);
    recovered.step(Input::VolumeSet(Box::new(serde_json::from_str(&stored).unwrap())));
    assert_eq!(kept_after_removal(recovered), 1);

    let mut started = Model::new(1, VOLUME);
    started.settle();
    started.scale(3);
    started.place(1);
    assert_eq!(kept_after_removal(started), 2);
}

#[test]
fn scaling_rolls_the_other_members_one_at_a_time_and_a_crash_does_not() {
    for fields in [VOLUME, ""] {
        let mut model = Model::new(3, fields);
        model.settle();
        model.lose(1);
        assert!(model.settle().is_empty());
        model.scale(4);
        assert_eq!(model.settle(), [1, 1, 1]);
        model.scale(3);
        assert_eq!(model.settle().iter().sum::<usize>(), 4);
        assert_eq!(model.set(3).is_some(), fields == VOLUME, "only data is kept");
    }
}

/// Three ready members with ordered stops.
fn ordered_members() -> Model {
    let mut model = Model::new(3, &format!("{VOLUME}, members: {{}}, readiness: {{command: y}}"));
    model.advance();
    (0..3).for_each(|index| model.set_ready(index));
    model
}

#[test]
fn two_added_members_that_cannot_join_block_the_roll_of_their_peers() {
    let mut model = ordered_members();
    model.scale(5);
    model.advance();
    model.wait(READINESS_TIMEOUT);
    assert!(
        model.kills.is_empty(),
        "they would form a second majority with the first restarted member"
    );
}

#[test]
fn one_added_member_that_cannot_join_does_not_block_the_roll_of_its_peers() {
    let mut model = ordered_members();
    model.scale(4);
    model.advance();
    assert!(model.kills.is_empty());
    assert_eq!(model.plan.wake_at(model.now), Some(READINESS_TIMEOUT));
    model.wait(READINESS_TIMEOUT);
    for index in 0..3 {
        assert_eq!(model.kills, [model.task(index)]);
        model.advance();
        model.wait(READINESS_TIMEOUT);
        assert!(model.kills.is_empty(), "a restarted member must be ready first");
        model.set_ready(index);
    }
    model.set_ready(3);
    assert!(model.settle().is_empty());
}

#[test]
fn a_replaced_member_blocks_the_roll_of_its_peers_until_it_is_ready() {
    let mut model = ordered_members();
    model.lose(2);
    model.place(2);
    model.confirm(2);
    model.launch();
    model.wait(READINESS_TIMEOUT);
    assert!(model.kills.is_empty());
    model.set_ready(2);
    assert_eq!(model.kills, [model.task(0)]);
}

#[test]
fn a_scale_up_without_capacity_neither_blocks_restarts_nor_stays_paused() {
    let mut model = Model::new(2, &format!("{VOLUME}, update: {{min_ready_seconds: 0}}"));
    model.settle();
    model.is_stable = false;
    model.scale(3);
    model.lose(0);
    model.launch();
    assert!(model.service().has_task(0) && model.kills.is_empty());
    model.wait(100_000_000);
    assert!(matches!(model.service().rollout.state, RolloutState::Failed { .. }));
    assert_eq!(model.settle(), [1, 1]);
}

#[test]
fn a_member_without_volumes_leaves_a_lost_or_drained_agent() {
    let mut model = Model::new(3, "");
    model.settle();
    model.lose(0);
    model.wait(29_999);
    assert!(model.set(0).is_some());
    model.wait(1);
    assert!(model.set(0).is_none());
    assert_eq!(model.settle(), [1, 1]);
    model.step(Input::Drain("a2".to_owned()));
    assert_eq!(model.settle(), [1, 1, 1]);
    assert_eq!(model.set(1).unwrap().agent.agent_id, "a5");
}

#[test]
fn waiting_for_an_address_never_costs_an_instance_its_volumes() {
    let mut model = Model::new(1, &format!("{VOLUME}, persistence: {{replace_after_seconds: 60}}"));
    model.settle();
    model.step(Input::AwaitsAddress([("db".to_owned(), true)].into()));
    model.lose(0);
    model.wait(1_000_000);
    assert_eq!(model.service().missing(model.now).count(), 0);
    model.step(Input::AwaitsAddress([("db".to_owned(), false)].into()));
    model.wait(59_999);
    assert!(model.set(0).is_some());
    model.wait(1);
    assert!(model.set(0).is_none());
}

#[test]
fn a_rollback_of_a_port_change_restores_the_ports_of_running_members() {
    let mut model = Model::new(3, VOLUME);
    model.settle();
    let before = model.digest();
    // An update has reserved another number for the port.
    for index in 0..3 {
        let mut volume_set = model.set(index).unwrap().clone();
        volume_set.ports[0].port = 2;
        model.plan.volume_sets.insert(model.now, volume_set, &mut Vec::new());
    }
    model.scale(3);
    assert_eq!(model.digest(), before);
    assert!(model.settle().is_empty());
}

#[test]
fn the_stored_digest_does_not_change_between_releases() {
    let mut model = Model::new(1, VOLUME);
    model.settle();
    assert_eq!(model.digest().as_deref(), Some("51281c736ef955ec"));
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128,
        rng_seed: proptest::test_runner::RngSeed::Fixed(38),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn all_members_get_the_final_list(
        has_volume: bool,
        events in prop::collection::vec((0..5_u8, 0..4_u32), 0..24),
    ) {
        let mut model = Model::new(3, if has_volume { VOLUME } else { "" });
        for (event, number) in events {
            match event {
                0 => model.scale(number + 1),
                1 => model.lose(number),
                2 => model.wait(u64::from(number) * 4_000),
                3 => model.launch(),
                _ => drop(model.advance()),
            }
        }
        model.settle();
    }
}
