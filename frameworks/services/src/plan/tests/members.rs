//! Tests of ordered stops and serial starts.

use super::*;
use crate::agent_metadata::AgentMetadata;
use crate::plan::volume_sets::PersistentVolume;

mod protection;

/// A service `db` whose member N runs on the agent `aN`.
pub(super) struct Bench {
    pub(super) plan: Plan,
    pub(super) now: Millis,
    pub(super) spec: ServiceSpec,
    pub(super) version: u64,
    /// The tasks that the plan has killed since this was last taken.
    pub(super) kills: Vec<String>,
    unique: u64,
}

pub(super) const VOLUME: &str = "volumes: [{persistent: {size: 1}, path: data}]";

impl Bench {
    pub(super) fn new(instances: u32, fields: &str) -> Self {
        let text = format!("{{id: db, command: x, instances: {instances}, readiness: {{command: y}}, {fields}}}");
        let mut bench = Self {
            plan: Plan::new(1),
            now: 0,
            spec: ServiceSpec::from_yaml(&text).unwrap(),
            version: 1,
            kills: Vec::new(),
            unique: 0,
        };
        bench.put();
        bench
    }

    /// A service whose members are all ready.
    fn ready(instances: u32, fields: &str) -> Self {
        let mut bench = Self::new(instances, fields);
        (0..instances).for_each(|index| bench.start(index, true));
        if bench.service().is_replicated() {
            // Members that start after a majority has formed must join it.
            bench.wait(10_000);
        }
        bench
    }

    pub(super) fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.plan.step(self.now, input, &mut effects);
        for effect in effects {
            if let Effect::Kill { task_id, .. } = effect {
                self.kills.push(task_id);
            }
        }
    }

    pub(super) fn put(&mut self) {
        self.step(desired(self.spec.clone(), self.version));
    }

    fn update(&mut self) {
        self.version += 1;
        self.put();
    }

    pub(super) fn service(&self) -> &Service {
        &self.plan.services()["db"]
    }

    fn task(&self, index: u32) -> String {
        self.service().slots[&index].task.as_ref().unwrap().task_id.clone()
    }

    pub(super) fn volume_set(&self, index: u32) -> Option<String> {
        let volume_set = self.plan.volume_sets().of(&InstanceId::new("db", index));
        volume_set.map(|volume_set| volume_set.id.clone())
    }

    /// Launches a member, and returns its task id.
    pub(super) fn launch(&mut self, index: u32) -> String {
        self.unique += 1;
        let instance = InstanceId::new("db", index);
        let task_id = instance.task_id(&self.unique.to_string());
        let agent = AgentMetadata {
            agent_id: format!("a{index}"),
            ..AgentMetadata::default()
        };
        if self.spec.is_stateful() && self.volume_set(index).is_none() {
            self.step(Input::VolumeSet(Box::new(VolumeSet {
                volumes: vec![PersistentVolume::new(task_id.clone(), "data", 1.0)],
                is_empty: self.service().is_replicated(),
                ..VolumeSet::new(&task_id, instance.clone(), agent.clone())
            })));
        }
        self.step(Input::Launched(vec![Launch {
            gates: ReadinessGates::of(&self.spec),
            ..Launch::unknown(&task_id, instance, self.version, Some(agent.agent_id))
        }]));
        task_id
    }

    fn start(&mut self, index: u32, is_ready: bool) {
        assert!(self.service().missing(self.now).any(|missing| missing == index));
        self.launch(index);
        self.set_ready(index, is_ready);
    }

    fn set_ready(&mut self, index: u32, is_ready: bool) {
        self.step(running(&self.task(index), is_ready));
    }

    fn end(&mut self, index: u32) {
        self.step(Input::Task(news(&self.task(index), ObservedState::Ended)));
    }

    /// Lets a killed member terminate and become ready again.
    fn cycle(&mut self, index: u32) {
        self.end(index);
        self.start(index, true);
    }

    pub(super) fn wait(&mut self, duration: Millis) {
        self.now += duration;
        self.step(Input::Tick);
    }

    /// Adds a request, and returns all requests as they would be stored.
    pub(super) fn request(&mut self, index: u32, action: InstanceAction) -> Vec<StopRequest> {
        let slot = &self.service().slots[&index];
        let request = StopRequest {
            index,
            action,
            task_id: slot.task.as_ref().map(|task| task.task_id.clone()),
            volume_set: self.volume_set(index).filter(|_| action == InstanceAction::Replace),
            was_ready: slot.is_ready(),
            is_reset: false,
        };
        let requests: Vec<_> = self.service().stop_requests().cloned().chain([request]).collect();
        self.set_requests(requests.clone());
        requests
    }

    fn set_requests(&mut self, requests: Vec<StopRequest>) {
        let service = "db".to_owned();
        self.step(Input::StopRequests { service, requests });
    }

    pub(super) fn pass_gate(&mut self, serial: u64) {
        let service = "db".to_owned();
        self.step(Input::GatePassed { service, serial });
    }

    /// Starts another scheduler from the stored state. No task is reconciled yet.
    pub(super) fn fail_over(&mut self, requests: Vec<StopRequest>) {
        let old = std::mem::replace(&mut self.plan, Plan::new(2));
        self.put();
        for volume_set in old.volume_sets().all() {
            self.step(Input::VolumeSet(Box::new(volume_set.clone())));
        }
        for launch in old.launches() {
            self.step(Input::Recovered(launch.clone()));
        }
        self.step(Input::Tick);
        self.set_requests(requests);
    }

    #[track_caller]
    fn expect_kills(&mut self, indices: &[u32]) {
        let kills: Vec<u32> = self.kills.drain(..).map(|task_id| index_of(&task_id)).collect();
        assert_eq!(kills, indices);
    }

    fn blocker(&self, index: u32) -> Option<StopBlocker> {
        self.service().pending_stop(index).map(|(_, blocker)| blocker)
    }
}

pub(super) fn index_of(task_id: &str) -> u32 {
    InstanceId::from_task_id(task_id).unwrap().index
}

pub(super) fn running(task_id: &str, is_ready: bool) -> Input {
    let mut update = news(task_id, ObservedState::Running);
    update.checks.ready = Some(is_ready);
    Input::Task(update)
}

#[test]
fn an_update_stops_a_member_when_all_others_are_ready() {
    let mut bench = Bench::ready(3, "members: {}, update: {minimum_healthy: 0}");
    bench.update();
    bench.expect_kills(&[0]);
    assert_eq!(bench.blocker(1), Some(StopBlocker::Stopping(0)));
    bench.end(0);
    bench.start(0, false);
    bench.expect_kills(&[]);
    assert_eq!(bench.blocker(1), Some(StopBlocker::NotReady(0)));
    bench.set_ready(0, true);
    bench.expect_kills(&[1]);
    bench.cycle(1);
    bench.cycle(2);
    bench.expect_kills(&[2]);
    assert_eq!(bench.service().rollout.state, RolloutState::Done);
}

#[test]
fn an_election_does_not_make_a_member_broken() {
    let mut bench = Bench::ready(3, "members: {}");
    bench.update();
    bench.expect_kills(&[0]);
    bench.set_ready(1, false);
    bench.wait(2 * READINESS_TIMEOUT);
    bench.end(0);
    bench.start(0, false);
    bench.wait(READINESS_TIMEOUT - 1);
    bench.expect_kills(&[]);
}

#[test]
fn a_service_without_a_quorum_is_repaired_despite_its_gate() {
    let mut bench = Bench::new(3, "members: {gate: g}");
    (0..3).for_each(|index| bench.start(index, false));
    bench.wait(READINESS_TIMEOUT);
    bench.update();
    bench.expect_kills(&[0]);
    bench.end(0);
    bench.start(0, false);
    bench.expect_kills(&[]);
    assert_eq!(bench.plan.wake_at(bench.now), Some(2 * READINESS_TIMEOUT));
    bench.wait(READINESS_TIMEOUT);
    bench.expect_kills(&[1]);
}

#[test]
fn a_scale_down_starts_at_the_highest_index_and_a_removal_stops_all() {
    let mut bench = Bench::ready(5, "members: {}");
    bench.spec.instances = 2;
    bench.put();
    for index in [4, 3, 2] {
        bench.expect_kills(&[index]);
        assert!(!bench.service().will_restart(index) && bench.service().will_restart(1));
        bench.end(index);
    }
    bench.expect_kills(&[]);
    bench.step(Input::Remove("db".to_owned()));
    bench.expect_kills(&[0, 1]);
}

#[test]
fn a_gate_counts_only_if_all_peers_stayed_ready_while_it_ran() {
    let mut bench = Bench::ready(3, "members: {gate: g}");
    bench.update();
    let first = bench.service().gate().unwrap().clone();
    assert_eq!((first.index, bench.blocker(0)), (0, Some(StopBlocker::Gate)));
    assert_eq!(bench.blocker(2), Some(StopBlocker::After(0)));
    bench.set_ready(2, false);
    bench.set_ready(2, true);
    bench.pass_gate(first.serial);
    bench.expect_kills(&[]);
    let second = bench.service().gate().unwrap().serial;
    bench.step(Input::Stalled(5_000));
    bench.pass_gate(second);
    bench.expect_kills(&[]);
    bench.pass_gate(bench.service().gate().unwrap().serial);
    bench.expect_kills(&[0]);
    assert_eq!(bench.service().gate(), None);
}

#[test]
fn the_second_of_two_drains_waits_for_the_first_member_to_return() {
    let mut bench = Bench::ready(3, &format!("members: {{}}, {VOLUME}"));
    bench.step(Input::DrainedTasks([bench.task(1), bench.task(2)].into()));
    bench.expect_kills(&[1]);
    bench.end(1);
    bench.wait(3_600_000);
    bench.expect_kills(&[]);
    let pending = bench.service().pending_stop(2);
    assert_eq!(pending, Some((StopCause::Drain, StopBlocker::NotReady(1))));
    bench.start(1, true);
    bench.expect_kills(&[2]);
}

#[test]
fn maintenance_moves_members_once_unless_they_have_volumes() {
    let mut bench = Bench::ready(3, "members: {}");
    bench.step(Input::Drain("a0".to_owned()));
    bench.step(Input::Drain("a1".to_owned()));
    bench.expect_kills(&[0]);
    // Both find no other agent.
    bench.cycle(0);
    bench.cycle(1);
    bench.expect_kills(&[1]);

    let mut bench = Bench::ready(3, &format!("members: {{}}, {VOLUME}"));
    bench.step(Input::Drain("a0".to_owned()));
    bench.expect_kills(&[]);
}

#[test]
fn a_new_scheduler_waits_for_a_stop_that_its_predecessor_began() {
    let mut bench = Bench::ready(3, "members: {}");
    bench.step(Input::DrainedTasks([bench.task(2)].into()));
    let requests = bench.request(0, InstanceAction::Restart);
    bench.expect_kills(&[2]);
    bench.fail_over(requests.clone());
    bench.step(Input::Killing(bench.task(2)));
    (0..3).for_each(|index| bench.set_ready(index, true));
    bench.expect_kills(&[]);
    bench.end(2);
    bench.wait(60_000);
    bench.start(2, true);
    bench.expect_kills(&[0]);
    bench.cycle(0);
    bench.fail_over(requests);
    (0..3).for_each(|index| bench.set_ready(index, true));
    bench.expect_kills(&[]);
}

#[test]
fn a_stop_that_the_previous_scheduler_began_is_not_a_failure() {
    let mut bench = Bench::ready(3, "members: {}");
    bench.fail_over(Vec::new());
    // Member 0 failed its health check, 1 is killed externally after the failover, and 2 was being stopped.
    bench.step(Input::Killing(bench.task(0)));
    bench.step(Input::Killing(bench.task(2)));
    (0..3).for_each(|index| bench.set_ready(index, true));
    bench.step(Input::Killing(bench.task(1)));
    let mut unhealthy = news(&bench.task(0), ObservedState::Ended);
    unhealthy.checks.healthy = Some(false);
    bench.step(Input::Task(unhealthy));
    bench.end(1);
    bench.end(2);
    let failures: Vec<u32> = bench.service().slots.values().map(|slot| slot.failures).collect();
    assert_eq!(failures, [1, 1, 0]);
    assert_eq!(bench.service().restarts, 2);
    assert_eq!(bench.service().missing(bench.now).collect::<Vec<_>>(), [2]);
}

#[test]
fn live_data_is_destroyed_only_while_all_peers_are_ready() {
    let mut bench = Bench::ready(3, &format!("members: {{}}, {VOLUME}"));
    bench.request(0, InstanceAction::Replace);
    bench.request(1, InstanceAction::Replace);
    bench.expect_kills(&[0]);
    assert!(bench.volume_set(0).is_some() && !bench.service().will_restart(0));
    bench.set_ready(2, false);
    bench.end(0);
    assert_eq!(bench.volume_set(0), None);
    bench.start(0, false);
    bench.set_ready(1, false);
    bench.wait(2 * READINESS_TIMEOUT);
    bench.end(1);
    bench.expect_kills(&[]);
    assert!(bench.volume_set(1).is_some());
    bench.set_ready(0, true);
    bench.set_ready(2, true);
    bench.wait(10_000);
    assert_eq!(bench.volume_set(1), None);
}

#[test]
fn a_member_on_a_lost_agent_is_replaced_at_once_and_never_adopted() {
    let mut bench = Bench::ready(3, &format!("members: {{}}, partition: keep, {VOLUME}"));
    let old = bench.task(1);
    bench.set_ready(0, false);
    bench.step(Input::Task(news(&old, ObservedState::Unreachable)));
    bench.request(1, InstanceAction::Replace);
    assert_eq!(bench.volume_set(1), None);
    assert_eq!(bench.service().missing(bench.now).collect::<Vec<_>>(), [1]);
    bench.step(Input::Task(TaskUpdate {
        agent_id: Some("a1".to_owned()),
        ..news(&old, ObservedState::Running)
    }));
    assert_eq!(bench.kills, [old]);
}

#[test]
fn a_task_without_a_record_is_adopted_only_if_its_ports_are_known() {
    for is_pinned in [true, false] {
        let volume = if is_pinned { VOLUME } else { "mem: 32" };
        let mut bench = Bench::ready(1, &format!("ports: [{{name: sql}}], {volume}"));
        let task = bench.task(0);
        let record = bench.plan.volume_sets().all().next().cloned();
        if let Some(mut record) = record {
            let port = crate::agent_metadata::PortAssignment {
                name: "sql".to_owned(),
                port: 5432,
            };
            record.ports = vec![port];
            bench.step(Input::Adopted(Box::new(record)));
        }
        for state in [ObservedState::Lost, ObservedState::Running] {
            bench.step(Input::Task(TaskUpdate {
                agent_id: Some("a0".to_owned()),
                ..news(&task, state)
            }));
        }
        let ports = bench.service().slots[&0]
            .task
            .as_ref()
            .map(|launch| launch.ports[0].port);
        assert_eq!((ports, bench.kills.is_empty()), (is_pinned.then_some(5432), is_pinned));
    }
}

#[test]
fn an_instance_of_a_service_without_members_restarts_at_once() {
    let mut bench = Bench::ready(3, "mem: 32");
    bench.set_ready(0, false);
    bench.request(1, InstanceAction::Restart);
    bench.cycle(1);
    bench.expect_kills(&[1]);
}

#[test]
fn a_serial_start_orders_only_the_first_start_of_each_member() {
    let missing = |bench: &Bench| bench.service().missing(bench.now).collect::<BTreeSet<_>>();
    let mut bench = Bench::new(3, "members: {start: serial}");
    for index in 0..3 {
        assert_eq!(missing(&bench), [index].into());
        bench.start(index, false);
        assert_eq!(missing(&bench), [].into());
        bench.set_ready(index, true);
    }
    // A power cut.
    bench.fail_over(Vec::new());
    (0..3).for_each(|index| bench.end(index));
    bench.wait(60_000);
    assert_eq!(missing(&bench), [0, 1, 2].into());
    bench.spec.instances = 4;
    bench.put();
    assert_eq!(missing(&bench), [0, 1, 2].into());
}

#[test]
fn members_with_data_start_together_after_a_failover_or_a_re_creation() {
    let mut bench = Bench::ready(3, &format!("members: {{start: serial}}, {VOLUME}"));
    (0..3).for_each(|index| bench.end(index));
    bench.fail_over(Vec::new());
    assert_eq!(bench.service().missing(bench.now).count(), 3);
    bench.step(Input::Remove("db".to_owned()));
    assert!(bench.plan.services().is_empty());
    bench.spec.instances = 4;
    bench.put();
    assert_eq!(bench.service().missing(bench.now).collect::<Vec<_>>(), [0, 1, 2]);
}

#[test]
fn a_failover_keeps_the_volumes_of_members_that_wait_for_a_scale_down() {
    let fields = format!("members: {{gate: g}}, persistence: {{scale_down: delete}}, {VOLUME}");
    let mut bench = Bench::ready(5, &fields);
    bench.spec.instances = 2;
    bench.put();
    bench.fail_over(Vec::new());
    assert_eq!(bench.plan.volume_sets().obsolete().count(), 0);
    (0..5).for_each(|index| bench.set_ready(index, true));
    bench.pass_gate(bench.service().gate().unwrap().serial);
    bench.expect_kills(&[4]);
    bench.end(4);
    assert!(bench.volume_set(4).is_none() && bench.volume_set(3).is_some());
}
