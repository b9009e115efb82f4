//! The master's retries of unacknowledged status updates. Agents here send each update once per connection.

use super::World;
use crate::Config;

const T1: &str = "f1 <- update t1 RUNNING on a1 #1";
const T2: &str = "f1 <- update t2 RUNNING on a1 #2";
const T3: &str = "f1 <- update t3 RUNNING on a1 #3";
const NOTHING: [&str; 0] = [];

/// The updates `#1` to `#3` of the tasks `t1` to `t3` were forwarded at 0 ms.
fn three_updates(config: Config) -> World {
    let mut world = World::new(Config {
        ping_misses: 1000,
        ..config
    });
    world.effects_of(
        "0ms f1 subscribes timeout=1000
         0ms a1 registers cpus:3;mem:96
         0ms f1 accepts o1 launch=t1:cpus,1;mem,32+t2:cpus,1;mem,32+t3:cpus,1;mem,32
         0ms f1 suppresses
         0ms a1 updates f1/t1 RUNNING #1
         0ms a1 updates f1/t2 RUNNING #2
         0ms a1 updates f1/t3 RUNNING #3",
    );
    world
}

#[test]
fn a_stalled_scheduler_gets_retries_with_backoff() {
    let mut world = three_updates(Config::default());
    for at in [10_000, 30_000, 70_000, 130_000, 190_000] {
        assert_eq!(world.effects_of(&format!("{}ms tick", at - 1)), NOTHING);
        assert_eq!(world.effects_of(&format!("{at}ms tick")), [T1, T2, T3]);
    }
}

#[test]
fn a_scheduler_that_makes_progress_gets_only_the_update_that_it_skipped() {
    let mut world = three_updates(Config::default());
    world.line("9000ms f1 acknowledges a1 t2 #2");
    assert_eq!(world.effects_of("10000ms tick"), [T1]);
    assert_eq!(world.effects_of("18999ms tick"), NOTHING);
    assert_eq!(world.effects_of("19000ms tick"), [T3]);
}

#[test]
fn retries_are_paced_and_wait_for_a_slow_reader() {
    let mut world = three_updates(Config {
        statuses_per_step_max: 2,
        ..Config::default()
    });
    assert_eq!(world.effects_of("1ms f1 is-behind\n10000ms tick"), NOTHING);
    assert_eq!(world.effects_of("10001ms f1 continues\n10100ms tick"), [T1, T2]);
    assert_eq!(world.effects_of("10200ms tick"), [T3]);
}

#[test]
fn an_update_that_arrived_without_a_scheduler_is_sent_at_subscription_and_retried() {
    let mut world = three_updates(Config::default());
    world.effects_of(
        "1ms restarts as m2
         2ms a1 registers tasks=f1/t1:RUNNING:cpus,1;mem,32:#1
         2ms a1 updates f1/t1 RUNNING #1
         20000ms tick",
    );
    let subscribed = world.effects_of("21000ms f1 subscribes timeout=1000");
    assert!(subscribed.iter().any(|effect| effect == T1), "{subscribed:?}");
    assert_eq!(world.effects_of("31000ms tick"), [T1]);
}

#[test]
fn an_acknowledgement_for_a_disconnected_agent_stops_the_retries_until_the_agent_is_back() {
    let mut world = three_updates(Config::default());
    world.effects_of("1ms a1 disconnects\n2ms f1 acknowledges a1 t1 #1");
    assert_eq!(world.effects_of("20000ms tick"), [T2, T3, "propose note agent-away a1"]);
    world.line("20001ms a1 registers tasks=f1/t1:RUNNING:cpus,1;mem,32:#1");
    assert_eq!(world.effects_of("20001ms a1 updates f1/t1 RUNNING #1"), [T1]);
    assert_eq!(world.effects_of("30001ms tick"), [T1]);
}

#[test]
fn the_retries_of_an_older_agent_are_not_forwarded_but_their_latest_state_counts() {
    let mut world = three_updates(Config::default());
    world.line("1ms f1 revives");
    let effects = world.effects_of("2ms a1 updates f1/t1 RUNNING #1 latest=FINISHED");
    assert_eq!(effects, ["f1 <- offers o2 a1 cpus:1;mem:32"]);
}

#[test]
fn the_update_of_an_untracked_task_is_kept_until_it_is_acknowledged() {
    let untracked = "f1 <- update t9 FINISHED on a1 #9".to_owned();
    let mut world = three_updates(Config::default());
    world.effects_of("1ms f1 disconnects\n2ms a1 updates f1/t9 FINISHED #9");
    assert!(world.effects_of("3ms f1 subscribes timeout=1000").contains(&untracked));
    assert!(world.effects_of("10003ms tick").contains(&untracked));
    let effects = world.effects_of("10004ms f1 acknowledges a1 t9 #9");
    assert_eq!(effects, ["answer accepted", "a1 <- acknowledge f1/t9 #9"]);
    assert_eq!(world.effects_of("60000ms tick"), [T1, T2, T3]);
}

#[test]
fn the_update_of_a_task_id_that_runs_on_another_agent_can_be_acknowledged() {
    let mut world = three_updates(Config::default());
    world.effects_of("1ms a2 registers cpus:1;mem:32\n2ms a2 updates f1/t1 FINISHED #9");
    let effects = world.effects_of("3ms f1 acknowledges a2 t1 #9");
    assert_eq!(effects, ["answer accepted", "a2 <- acknowledge f1/t1 #9"]);
    assert_eq!(world.effects_of("20000ms tick"), [T1, T2, T3]);
}

#[test]
fn an_agent_with_only_an_untracked_task_learns_that_its_framework_is_removed() {
    let mut world = three_updates(Config::default());
    world.effects_of("1ms a2 registers cpus:1;mem:32\n2ms a2 updates f1/t9 FINISHED #9");
    let effects = world.effects_of("3ms f1 tears-down");
    assert!(
        effects.iter().any(|effect| effect.starts_with("a2 <- shut down")),
        "{effects:?}"
    );
}

#[test]
fn an_agent_with_too_many_untracked_tasks_must_register_again() {
    let mut world = three_updates(Config::default());
    for task in 0..1000 {
        world.line(&format!("1ms a1 updates f1/u{task} RUNNING #9"));
    }
    assert_eq!(world.effects_of("2ms a1 updates f1/last RUNNING #9"), ["close a1"]);
    assert_eq!(world.effects_of("10001ms tick"), [T1, T2, T3]);
}

/// An older agent's retry can cross the acknowledgement, and arrive after the task has left the history.
#[test]
fn a_late_duplicate_of_a_forgotten_task_is_forwarded_once() {
    let mut world = three_updates(Config {
        completed_tasks_max: 0,
        ..Config::default()
    });
    world.effects_of("1ms a1 updates f1/t1 FINISHED #4\n2ms f1 acknowledges a1 t1 #4");
    let duplicate = "3ms a1 updates f1/t1 FINISHED #4";
    assert_eq!(world.effects_of(duplicate), ["f1 <- update t1 FINISHED on a1 #4"]);
    assert_eq!(world.effects_of(duplicate), NOTHING);
}
