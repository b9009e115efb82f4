//! Tests of persistent volumes as instances and agents come and go.

use super::*;
use crate::plan::{CheckResults, DesiredService, Input, Launch, ObservedState, Plan, ReadinessGates, TaskUpdate};
use crate::spec::{Partition, Persistence};

/// A plan with one service, and the volume sets that its effects would store.
struct Bench {
    plan: Plan,
    kept: BTreeMap<String, VolumeSet>,
    effects: Vec<Effect>,
    version: u64,
}

impl Bench {
    fn new(instances: u32, persistence: Persistence) -> Self {
        let mut bench = Self {
            plan: Plan::new(3),
            kept: BTreeMap::new(),
            effects: Vec::new(),
            version: 0,
        };
        bench.apply_desired(0, instances, persistence);
        bench
    }

    fn apply_desired(&mut self, now: Millis, instances: u32, persistence: Persistence) {
        self.version += 1;
        let put = DesiredService {
            spec: ServiceSpec {
                instances,
                persistence,
                partition: Partition::default(),
                ..ServiceSpec::command("db", "x")
            },
            version: self.version,
            instance_version: 1,
            rollback_reason: None,
            base: 0,
            is_stable: true,
            needs_room: false,
        };
        self.step(now, Input::Put(Box::new(put)));
    }

    fn step(&mut self, now: Millis, input: Input) {
        let mut effects = Vec::new();
        self.plan.step(now, input, &mut effects);
        for effect in &effects {
            match effect {
                Effect::SaveVolumeSet(volume_set) => {
                    drop(self.kept.insert(volume_set.id.clone(), (**volume_set).clone()))
                }
                Effect::DeleteVolumeSet(id) => drop(self.kept.remove(id)),
                _ => {}
            }
        }
        self.effects = effects;
    }

    /// Launches or relaunches an instance and reports it running.
    fn run(&mut self, now: Millis, index: u32, task: &str, agent: &str, volume_set: Option<&str>) {
        let instance = instance(index);
        let machine = AgentMetadata {
            agent_id: agent.to_owned(),
            ..AgentMetadata::default()
        };
        if let Some(id) = volume_set {
            let volume_set = with_volume(id, instance.clone(), machine.clone());
            self.kept.insert(id.to_owned(), volume_set.clone());
            self.step(now, Input::VolumeSet(Box::new(volume_set)));
        }
        let launch = Launch {
            task_id: instance.task_id(task),
            instance,
            version: 1,
            agent: machine,
            gates: ReadinessGates::default(),
            ports: Vec::new(),
            sidecars: Vec::new(),
            addresses: Default::default(),
        };
        self.step(now, Input::Launched(vec![launch]));
        self.tell(now, index, task, ObservedState::Running);
    }

    fn tell(&mut self, now: Millis, index: u32, task: &str, state: ObservedState) {
        let news = TaskUpdate {
            task_id: instance(index).task_id(task),
            agent_id: None,
            state,
            checks: CheckResults::default(),
            message: String::new(),
            image: None,
            addresses: Vec::new(),
        };
        self.step(now, Input::Task(news));
    }

    fn volume_set(&self, index: u32) -> Option<&str> {
        Some(self.plan.volume_sets().of(&instance(index))?.id.as_str())
    }

    /// The stored volume sets, with their `exists` and `obsolete` flags.
    fn kept(&self) -> Vec<(&str, bool, bool)> {
        let kept = self.kept.values();
        kept.map(|volume_set| (volume_set.id.as_str(), volume_set.exists, volume_set.obsolete))
            .collect()
    }
}

fn instance(index: u32) -> InstanceId {
    InstanceId {
        service: "db".to_owned(),
        index,
    }
}

fn with_volume(id: &str, instance: InstanceId, agent: AgentMetadata) -> VolumeSet {
    VolumeSet {
        volumes: vec![PersistentVolume::new(format!("{id}.0"), "data", 64.0)],
        ..VolumeSet::new(id, instance, agent)
    }
}

fn policy(scale_down: ScaleDown, replace_after_seconds: Option<f64>) -> Persistence {
    Persistence {
        scale_down,
        replace_after_seconds,
    }
}

#[test]
fn the_agent_timeout_waits_while_volumes_are_disputed_or_their_service_is_frozen() {
    for (hold, release) in [
        (Input::Disputed([instance(0)].into()), Input::Disputed([].into())),
        (Input::Frozen(["db".to_owned()].into()), Input::Frozen([].into())),
    ] {
        let mut bench = Bench::new(1, policy(ScaleDown::Delete, Some(5.0)));
        bench.run(1, 0, "t1", "a1", Some("h1"));
        bench.step(2, hold);
        bench.tell(2, 0, "t1", ObservedState::Lost);
        bench.step(1_000_000, Input::Tick);
        bench.step(1_000_001, release);
        assert_eq!(bench.volume_set(0), Some("h1"));

        bench.step(2_000_000, Input::Tick);
        assert_eq!(bench.volume_set(0), None);
    }
}

#[test]
fn an_instance_keeps_its_volumes_by_default() {
    let mut bench = Bench::new(1, Persistence::default());
    bench.run(1, 0, "t1", "a1", Some("h1"));
    assert_eq!(bench.kept(), [("h1", true, false)]);
    bench.tell(2, 0, "t1", ObservedState::Unreachable);
    bench.step(1_000_000_000, Input::Tick);
    assert_eq!(bench.volume_set(0), Some("h1"));
    assert_eq!(
        bench.plan.wake_at(1_000_000_000),
        None,
        "there is nothing to wait for but the agent"
    );
    bench.run(1_000_000_001, 0, "t2", "a1", None);
    assert_eq!(
        (bench.volume_set(0), bench.kept()),
        (Some("h1"), vec![("h1", true, false)])
    );
}

#[test]
fn an_outage_of_the_scheduler_does_not_count_against_volumes() {
    let mut bench = Bench::new(1, policy(ScaleDown::Keep, Some(30.0)));
    bench.run(1, 0, "t1", "a1", Some("h1"));
    bench.tell(1_000, 0, "t1", ObservedState::Unreachable);
    bench.step(111_000, Input::Stalled(100_000));
    assert_eq!(
        (bench.volume_set(0), bench.plan.wake_at(111_000)),
        (Some("h1"), Some(131_000))
    );
}

#[test]
fn volumes_and_their_instance_follow_a_renamed_agent() {
    let mut bench = Bench::new(1, policy(ScaleDown::Keep, None));
    bench.run(1, 0, "t1", "a1", Some("h1"));
    let machine = AgentMetadata {
        agent_id: "a1".to_owned(),
        hostname: "new".to_owned(),
        attributes: [("rack".to_owned(), "r2".to_owned())].into(),
    };
    let (agents, mut effects) = ([("a1".to_owned(), machine.clone())].into(), Vec::new());
    bench.plan.refresh(&agents, &mut effects);
    bench.plan.refresh(&agents, &mut effects);
    let [Effect::SaveLaunches(launches), Effect::SaveVolumeSet(volume_set)] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!((&launches[0].agent, &volume_set.agent), (&machine, &machine));
}

#[test]
fn volumes_are_abandoned_after_the_replace_timeout() {
    let mut bench = Bench::new(1, policy(ScaleDown::Keep, Some(30.0)));
    bench.run(1, 0, "t1", "a1", Some("h1"));
    bench.tell(1_000, 0, "t1", ObservedState::Unreachable);
    assert_eq!(bench.plan.wake_at(1_000), Some(31_000));
    bench.step(30_999, Input::Tick);
    assert_eq!(bench.volume_set(0), Some("h1"));
    bench.step(31_000, Input::Tick);
    assert_eq!((bench.volume_set(0), bench.kept()), (None, vec![("h1", true, true)]));
    assert!(bench.effects.contains(&Effect::Revive));
    bench.run(32_000, 0, "t2", "a2", Some("h2"));
    assert_eq!(bench.kept(), [("h1", true, true), ("h2", true, false)]);

    // It requests offers for a limited time to destroy them.
    assert!(!bench.effects.contains(&Effect::Suppress));
    bench.step(92_000, Input::Tick);
    assert!(bench.effects.contains(&Effect::Suppress));
    bench.step(93_000, Input::Destroyed("h1".to_owned()));
    assert_eq!(bench.kept(), [("h2", true, false)]);
}

#[test]
fn scale_down_follows_the_volume_policy() {
    for (scale_down, obsolete) in [(ScaleDown::Keep, false), (ScaleDown::Delete, true)] {
        let mut bench = Bench::new(2, policy(scale_down, None));
        bench.run(1, 0, "t0", "a1", Some("h0"));
        bench.run(1, 1, "t1", "a2", Some("h1"));
        bench.apply_desired(2, 1, policy(scale_down, None));
        assert_eq!(bench.volume_set(1), Some("h1"), "its task has not ended yet");
        bench.tell(3, 1, "t1", ObservedState::Ended);
        assert_eq!(bench.volume_set(1), (!obsolete).then_some("h1"));
        assert_eq!(bench.kept(), [("h0", true, false), ("h1", true, obsolete)]);
        bench.step(4, Input::Remove("db".to_owned()));
        bench.tell(5, 0, "t0", ObservedState::Ended);
        assert!(bench.plan.services().is_empty());
        assert_eq!(bench.kept(), [("h0", true, obsolete), ("h1", true, obsolete)]);
    }
}

#[test]
fn undestroyable_volumes_are_forgotten_after_a_month_across_restarts() {
    let mut bench = Bench::new(1, policy(ScaleDown::Delete, None));
    bench.run(1, 0, "t0", "a1", Some("h0"));
    bench.apply_desired(2, 0, policy(ScaleDown::Delete, None));
    bench.tell(1_000, 0, "t0", ObservedState::Ended);
    assert_eq!(bench.kept(), [("h0", true, true)]);
    let volume_set = bench.kept["h0"].clone();
    let mut again = Bench::new(0, policy(ScaleDown::Delete, None));
    again.step(500_000, Input::VolumeSet(Box::new(volume_set)));
    let month = 30 * 24 * 3_600_000;
    assert_eq!(again.plan.wake_at(600_000), Some(1_000 + month));
    again.step(999 + month, Input::Tick);
    assert_eq!(again.effects, [Effect::Suppress]);
    again.step(1_000 + month, Input::Tick);
    assert!(again.effects.contains(&Effect::DeleteVolumeSet("h0".to_owned())));
    assert_eq!(again.plan.volume_sets().obsolete().count(), 0);
}

#[test]
fn an_instance_may_move_before_its_volumes_exist() {
    let mut bench = Bench::new(1, Persistence::default());
    let volume_set = |id: &str| with_volume(id, instance(0), AgentMetadata::default());
    bench.step(1, Input::VolumeSet(Box::new(volume_set("h1"))));
    bench.step(2, Input::VolumeSet(Box::new(volume_set("h2"))));
    assert_eq!(
        (bench.volume_set(0), bench.kept()),
        (Some("h2"), vec![("h1", false, true)])
    );
}

#[test]
fn a_restart_keeps_volumes_with_a_timeout_of_zero() {
    let mut bench = Bench::new(1, policy(ScaleDown::Keep, Some(0.0)));
    bench.run(1, 0, "t1", "a1", Some("h1"));
    bench.tell(60_000, 0, "t1", ObservedState::Ended);
    bench.step(70_000, Input::Tick);
    assert_eq!(bench.volume_set(0), Some("h1"));
}
