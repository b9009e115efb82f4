//! Tests of quorum protection, moves and generations.

use super::*;

/// The default of `min_ready_seconds`.
const JOIN: Millis = 10_000;

const LIST: &str = r#"env: {ALL: '{{members "{host}"}}'}"#;

impl Bench {
    fn replicated(instances: u32, fields: &str) -> Self {
        Self::ready(instances, &format!("{VOLUME}, {fields}"))
    }

    /// Reports that the agent of a member is gone.
    fn lose(&mut self, index: u32) {
        self.step(Input::Task(news(&self.task(index), ObservedState::Lost)));
    }

    fn launchable(&self) -> BTreeSet<u32> {
        self.service().missing(self.now).collect()
    }

    fn is_held(&self, index: u32) -> bool {
        self.service()
            .has_held_replacement(self.now, index, self.plan.volume_sets())
    }

    fn record(&self, index: u32) -> VolumeSet {
        self.plan
            .volume_sets()
            .of(&InstanceId::new("db", index))
            .unwrap()
            .clone()
    }

    /// Confirms the placement of a new member on a host.
    fn place(&mut self, index: u32, host: &str) {
        let agent = AgentMetadata {
            agent_id: format!("a{index}"),
            hostname: host.to_owned(),
            ..AgentMetadata::default()
        };
        self.step(Input::VolumeSet(Box::new(VolumeSet {
            volumes: vec![PersistentVolume::new(host.to_owned(), "data", 1.0)],
            exists: true,
            is_empty: true,
            placed_at_ms: Some(self.now),
            ..VolumeSet::new(host, InstanceId::new("db", index), agent)
        })));
    }

    fn start_with_list(&mut self, index: u32, is_ready: bool) {
        self.step(Input::VolumeSet(Box::new(VolumeSet {
            placed_at_ms: None,
            member_list: self.service().member_list_digest(self.plan.volume_sets()),
            ..self.record(index)
        })));
        self.start(index, is_ready);
    }
}

#[test]
fn the_second_of_two_lost_members_is_replaced_when_the_first_has_joined() {
    let mut bench = Bench::replicated(3, "members: {}");
    (1..3).for_each(|index| bench.lose(index));
    bench.request(1, InstanceAction::Replace);
    let requests = bench.request(2, InstanceAction::Replace);
    assert!(bench.volume_set(1).is_none() && bench.is_held(2));
    bench.start(1, false);
    bench.fail_over(requests);
    bench.set_ready(0, false);
    bench.set_ready(1, true);
    bench.wait(10 * JOIN);
    assert!(bench.is_held(2), "no member with data is ready");
    bench.set_ready(1, false);
    (0..2).for_each(|index| bench.set_ready(index, true));
    assert_eq!(bench.plan.wake_at(bench.now), Some(bench.now + JOIN));
    bench.wait(JOIN);
    assert_eq!(bench.volume_set(2), None);
}

#[test]
fn a_timeout_replaces_only_a_minority_and_an_open_port_proves_no_join() {
    let mut bench = Bench::replicated(
        3,
        "members: {}, ports: [{name: p}], persistence: {replace_after_seconds: 30}",
    );
    bench.spec.readiness.as_mut().unwrap().probe = crate::spec::Probe::Tcp { port: "p".to_owned() };
    bench.put();
    (1..3).for_each(|index| bench.lose(index));
    bench.wait(30_000);
    assert!(bench.volume_set(1).is_none() && bench.is_held(2));
    bench.start(1, true);
    bench.wait(10 * JOIN);
    assert!(bench.is_held(2));
    bench.start(2, true);
    assert!(!bench.record(1).is_empty, "all members with data are ready");
}

#[test]
fn a_timer_that_expires_before_another_input_still_wakes_the_plan() {
    let mut joining = Bench::replicated(3, "members: {}");
    joining.lose(1);
    joining.request(1, InstanceAction::Replace);
    joining.start(1, true);
    let mut crash_looping = Bench::ready(1, "backoff: {initial_ms: 1, max_ms: 1, reset_after_seconds: 5}");
    for _ in 0..restart_backoff::CRASH_LOOP_FAILURES {
        crash_looping.end(0);
        crash_looping.wait(10);
        crash_looping.start(0, true);
    }
    for mut bench in [joining, crash_looping] {
        bench.now += JOIN;
        bench.step(Input::Undrain("other".to_owned()));
        assert_eq!(bench.plan.wake_at(bench.now), Some(bench.now + 1));
        bench.wait(1);
        assert_ne!(bench.plan.wake_at(bench.now), Some(bench.now + 1));
    }
}

#[test]
fn only_voters_count() {
    for (voters, is_held) in [(5, false), (3, true), (0, false)] {
        let mut bench = Bench::replicated(5, &format!("members: {{voters: {voters}}}"));
        for index in [4, 0, 1] {
            bench.lose(index);
        }
        bench.request(0, InstanceAction::Replace);
        bench.request(1, InstanceAction::Replace);
        assert_eq!(bench.is_held(1), is_held);
        bench.request(4, InstanceAction::Replace);
        assert_eq!(bench.is_held(4), voters == 5);
    }
}

#[test]
fn a_scale_up_starts_a_minority_at_a_time() {
    let mut bench = Bench::replicated(1, "members: {}");
    bench.spec.instances = 3;
    bench.put();
    bench.start(1, true);
    assert_eq!(
        (bench.launchable(), bench.service().start_hold(2)),
        ([].into(), Some(StartHold::Majority))
    );
    bench.wait(JOIN);
    assert_eq!(bench.launchable(), [2].into());
}

#[test]
fn a_survivor_gets_the_new_list_first_only_if_the_quorum_is_lost() {
    for (members, lost) in [("members: {gate: g}", 2), ("mem: 32", 2), ("members: {}", 1)] {
        let mut bench = Bench::new(3, &format!("{VOLUME}, {LIST}, {members}"));
        (0..3).for_each(|index| bench.place(index, &format!("h{index}")));
        (0..3).for_each(|index| bench.start_with_list(index, true));
        bench.wait(JOIN);
        (1..=lost).for_each(|index| bench.lose(index));
        bench.request(1, InstanceAction::Replace);
        bench.place(1, "new");
        if lost == 2 {
            bench.expect_kills(&[0]);
            bench.end(0);
            assert_eq!(bench.service().start_hold(1), Some(StartHold::Survivor(0)));
            bench.start_with_list(0, false);
        }
        bench.start_with_list(1, false);
        bench.expect_kills(&[]);
    }
}

#[test]
fn a_reset_starts_no_member_until_all_have_lost_their_data() {
    let mut bench = Bench::replicated(3, "members: {gate: g}");
    bench.lose(2);
    let requests = (0..3).map(|index| StopRequest {
        index,
        action: InstanceAction::Replace,
        task_id: None,
        volume_set: bench.volume_set(index),
        was_ready: false,
        is_reset: true,
    });
    bench.set_requests(requests.collect());
    bench.expect_kills(&[0, 1]);
    bench.end(0);
    assert_eq!(bench.launchable(), [].into());
    bench.end(1);
    assert_eq!(bench.launchable(), [0, 1, 2].into());
    assert_eq!(bench.plan.volume_sets().obsolete().count(), 3);
}

#[test]
fn a_move_passes_the_gate_and_keeps_the_member_stopped_until_it_is_cancelled() {
    let mut bench = Bench::replicated(3, "members: {gate: g}, persistence: {replace_after_seconds: 1}");
    let source = bench.record(1);
    let target = VolumeSet {
        id: source.generation().moved().id(0),
        ..source.clone()
    };
    bench.step(Input::VolumeSet(Box::new(VolumeSet {
        move_target: Some(Box::new(target.clone())),
        ..source.clone()
    })));
    bench.expect_kills(&[]);
    bench.pass_gate(bench.service().gate().unwrap().serial);
    bench.expect_kills(&[1]);
    bench.end(1);
    bench.fail_over(Vec::new());
    bench.wait(3_600_000);
    assert_eq!(bench.launchable(), [].into());
    bench.step(Input::VolumeSet(Box::new(VolumeSet {
        obsolete: true,
        ..target
    })));
    assert_eq!((bench.launchable(), bench.record(1)), ([1].into(), source));
}

#[test]
fn the_later_of_two_stored_generations_wins_in_any_order() {
    let set = |generation: Generation| VolumeSet {
        volumes: vec![PersistentVolume::new("v".to_owned(), "data", 1.0)],
        ..VolumeSet::new(&generation.id(7), InstanceId::new("db", 0), AgentMetadata::default())
    };
    let target = set(Generation::of("3f2a9c01d4e7").moved());
    let source = VolumeSet {
        id: "3f2a9c01d4e7".to_owned(),
        move_target: Some(Box::new(target.clone())),
        ..target.clone()
    };
    let replacement = set(Generation {
        created_ms: 5,
        moves: 0,
    });
    for (earlier, later) in [(&source, &target), (&target, &replacement)] {
        for order in [[earlier, later], [later, earlier]] {
            let mut bench = Bench::new(1, VOLUME);
            order
                .into_iter()
                .for_each(|set| bench.step(Input::VolumeSet(Box::new(set.clone()))));
            assert_eq!(bench.record(0), *later);
            assert!(bench.plan.volume_sets().obsolete().map(|set| &set.id).eq([&earlier.id]));
            assert!(bench.plan.volume_sets().next_generation(0, &later.instance) > later.generation());
        }
    }
}
