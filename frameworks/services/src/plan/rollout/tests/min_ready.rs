//! Tests of `min_ready_seconds`, later restarts, and timeouts during a scheduler outage.

use super::*;
use crate::plan::restart_backoff::RESTART_WINDOW;

/// A policy with the default of `min_ready_seconds`.
pub(super) fn observed(policy: UpdatePolicy) -> UpdatePolicy {
    UpdatePolicy {
        min_ready_seconds: None,
        ..policy
    }
}

impl World {
    /// Three instances of version 1, which has passed its observation.
    fn deployed(policy: UpdatePolicy) -> Self {
        let mut world = Self::new(spec(3, observed(policy)));
        world.go_on();
        world.pass(10_000);
        assert_eq!(world.stable, Some(1));
        world
    }

    fn change(&mut self, kind: Kind) -> u64 {
        self.apply(&Event::Change(kind));
        let version = self.version;
        self.go_on();
        version
    }

    fn pass(&mut self, time: Millis) {
        self.apply(&Event::Time(time));
        self.go_on();
    }

    /// Crashes the last ready instance of a version.
    fn crash(&mut self, version: u64) {
        let task_id = self.last_ready(version);
        self.tasks.remove(&task_id);
        self.tell(&task_id, ObservedState::Ended, None);
    }

    fn last_ready(&self, version: u64) -> String {
        let task = self.tasks.iter().rfind(|(_, task)| **task == (version, Life::Ready));
        task.unwrap().0.clone()
    }

    /// Like [`Self::crash`], for an instance that turns out to be on this agent.
    fn crash_on(&mut self, version: u64, agent: &str) {
        self.step(Input::Task(TaskUpdate {
            task_id: self.last_ready(version),
            agent_id: Some(agent.to_owned()),
            state: ObservedState::Running,
            checks: CheckResults::default(),
            message: String::new(),
            image: None,
            addresses: Vec::new(),
        }));
        self.crash(version);
    }

    fn web(&self) -> &Service {
        &self.plan.services()["web"]
    }
}

#[test]
fn no_further_old_instance_ends_until_a_new_one_has_stayed_ready() {
    let short_deadline = UpdatePolicy {
        progress_deadline_seconds: 3.0,
        ..policy(None, None)
    };
    for (policy, old) in [(short_deadline, 3), (policy(None, Some(0.0)), 2), (blue_green(None), 3)] {
        let mut world = World::deployed(policy);
        let new = world.change(Kind::Good);
        world.pass(9_000);
        assert_eq!(world.serving().iter().filter(|version| **version == 1).count(), old);
        let wake_at = world.plan.wake_at(world.now).unwrap();
        assert!(wake_at <= world.now + 1_000, "the end of the observation is a timer");
        world.pass(1_000);
        assert_eq!((world.versions(), world.stable), (vec![new; 3], Some(new)));
    }
}

#[test]
fn a_crash_during_the_observation_reverts_at_once() {
    for policy in [policy(None, None), policy(None, Some(0.0)), blue_green(None)] {
        let mut world = World::deployed(policy);
        let new = world.change(Kind::Good);
        world.pass(8_000);
        world.crash(new);
        let reason = world.rollback_reason.clone().unwrap();
        assert!(
            reason.starts_with(&format!("version {new} did not stay ready for 10 s")),
            "{reason}"
        );
        world.go_on();
        assert_eq!((world.versions(), world.stable), (vec![1; 3], Some(1)));
    }
}

#[test]
fn early_exits_on_one_agent_do_not_pause_a_new_service() {
    let mut world = World::new(spec(3, observed(policy(None, None))));
    world.go_on();
    world.crash_on(1, "faulty");
    world.crash_on(1, "faulty");
    world.go_on();
    assert!(world.web().rollout.is_rolling());
    world.pass(10_000);
    assert_eq!(world.stable, Some(1));
}

#[test]
fn an_update_survives_an_early_exit_but_not_a_second_or_a_late_one() {
    for policy in [policy(None, None), canary(1, 20.0, 0)] {
        for (delay, agents, is_reverted) in [
            (0, &["faulty"][..], false),
            (0, &["faulty", "faulty"], true),
            (0, &["faulty", "other"], true),
            (6_000, &["faulty"], true),
        ] {
            let mut world = World::deployed(policy);
            let new = world.change(Kind::Good);
            world.pass(delay);
            for agent in agents {
                world.crash_on(new, agent);
                world.go_on();
            }
            (0..8).for_each(|_| world.pass(10_000));
            let expected = if is_reverted { 1 } else { new };
            assert_eq!(world.versions(), [expected; 3], "{policy:?} {delay} {agents:?}");
        }
    }
}

#[test]
fn the_latest_failures_outlast_their_instances() {
    let mut world = World::deployed(policy(None, None));
    let mut crashed = Vec::new();
    for _ in 0..7 {
        crashed.insert(0, world.last_ready(1));
        world.crash(1);
        world.go_on();
    }
    world.apply(&Event::Scale(1));
    world.go_on();
    let failures = world.web().recent_failures.iter();
    assert_eq!(
        Vec::from_iter(failures.map(|failure| failure.task_id.clone())),
        crashed[..5]
    );
}

#[test]
fn a_crash_loop_before_readiness_reverts_without_the_deadline() {
    let mut world = World::deployed(policy(None, None));
    world.change(Kind::Crashing);
    assert_eq!((world.versions(), world.version), (vec![1; 3], 1));
}

#[test]
fn a_first_version_is_done_only_when_its_crashing_instance_stays_ready() {
    let mut world = World::new(spec(3, observed(policy(None, None))));
    world.go_on();
    for _ in 0..4 {
        world.pass(8_000);
        world.crash(1);
        world.go_on();
        assert!(matches!(world.web().rollout.state, RolloutState::Failed { .. }));
    }
    assert_eq!(world.stable, None);
    let wake_at = world.plan.wake_at(world.now).unwrap();
    world.pass(wake_at - world.now);
    assert_eq!(world.stable, Some(1));
}

#[test]
fn a_version_that_worked_is_not_observed_again() {
    let mut world = World::deployed(policy(None, None));
    let before = world.tasks.clone();
    world.restart();
    assert_eq!(world.web().rollout.state, RolloutState::Done);
    assert_eq!(world.tasks, before);
    world.apply(&Event::Scale(5));
    world.go_on();
    world.crash(1);
    assert_eq!(world.web().rollout.state, RolloutState::Done);
}

#[test]
fn an_outage_of_the_scheduler_counts_for_neither_the_observation_nor_the_deadline() {
    let stall = |world: &mut World| {
        world.now += 100_000;
        world.step(Input::Stalled(100_000));
        world.pass(5_000);
    };
    let mut world = World::deployed(policy(None, None));
    let new = world.change(Kind::Good);
    stall(&mut world);
    assert_eq!(world.versions(), [1, 1, 1, new]);
    world.pass(5_000);
    assert_eq!(world.versions(), [new; 3]);

    let deaf = world.change(Kind::Deaf);
    world.pass(50_000);
    stall(&mut world);
    assert_eq!(world.rollback_reason, None);
    world.pass(5_000);
    let reason =
        format!("0 of 3 instances of version {deaf} are ready, with no progress for 60 s; 3 old instances still serve");
    assert_eq!(world.rollback_reason, Some(reason));
}

#[test]
fn restarts_and_crash_loops_are_remembered_until_they_are_over() {
    let mut world = World::deployed(policy(None, None));
    for _ in 0..3 {
        world.crash(1);
        world.go_on();
        world.pass(12_000);
    }
    for _ in 0..6 {
        world.crash(1);
        world.go_on();
    }
    let state = |world: &World| {
        let slot = &world.web().slots[&2];
        (slot.recent_restarts.len(), slot.is_crash_looping())
    };
    assert_eq!(state(&world), (4, true));
    world.pass(10_000);
    assert_eq!(state(&world), (4, false));
    assert!(world.plan.wake_at(world.now).is_some());
    world.pass(RESTART_WINDOW);
    assert_eq!((state(&world), world.plan.wake_at(world.now)), ((0, false), None));
}

#[test]
fn a_crash_loop_before_readiness_is_over_when_the_instance_is_ready() {
    let mut world = World::deployed(policy(None, None));
    world.crash(1);
    world.kinds.insert(1, Kind::Crashing);
    world.go_on();
    assert!(world.web().slots[&2].is_crash_looping());
    world.kinds.insert(1, Kind::Good);
    world.go_on();
    let slot = &world.web().slots[&2];
    assert!(slot.failures > 0 && !slot.is_crash_looping());
}
