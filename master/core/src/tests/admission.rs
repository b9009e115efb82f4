//! Admission control: throttling by backlog, its hysteresis, and frameworks that hold offers or updates.

use super::World;
use crate::Config;

/// `f1` subscribes to a cluster of idle agents, with a backlog limit of 4.
fn cluster(agents: usize, probes: bool) -> World {
    let mut world = World::new(Config {
        backlog_max: 4,
        probes,
        ..Config::default()
    });
    for agent in 1..=agents {
        world.line(&format!("0ms a{agent} registers cpus:4;mem:128"));
    }
    world.line("0ms f1 subscribes timeout=100");
    world
}

/// Returns the agents that are offered to a framework, oldest offer first.
fn offered(world: &World, framework: &str) -> String {
    let agents = world.open_offers(framework).into_iter().map(|(_, agent)| agent);
    Vec::from_iter(agents).join(" ")
}

fn is_behind(world: &mut World, now: u64) -> bool {
    let explanation = world.effects_of(&format!("{now}ms operator explains f1"));
    explanation[0].contains("FRAMEWORK_BEHIND")
}

/// `f1` has four unacknowledged updates of tasks that fill `a1`.
fn unacknowledged() -> World {
    let mut world = cluster(1, false);
    let tasks = [1, 2, 3, 4].map(|task| format!("t{task}:cpus,1;mem,32"));
    world.line(&format!("0ms f1 accepts o1 launch={}", tasks.join("+")));
    for task in 1..=4 {
        world.line(&format!("0ms a1 updates f1/t{task} RUNNING #{task}"));
    }
    world
}

#[test]
fn offers_stop_at_the_limit_and_resume_at_half_of_it() {
    let mut world = cluster(8, false);
    assert_eq!(offered(&world, "f1"), "a1 a2 a3 a4");
    assert!(is_behind(&mut world, 0));
    world.line("1ms f1 declines o1");
    assert_eq!(offered(&world, "f1"), "a2 a3 a4");
    world.line("2ms f1 declines o2");
    assert_eq!(offered(&world, "f1"), "a3 a4 a5 a6");
}

#[test]
fn resources_merge_while_updates_are_unacknowledged() {
    let mut world = unacknowledged();
    world.effects_of("1ms a1 frees f1/t1\n2ms a1 frees f1/t2\n3ms f1 acknowledges a1 t1 #1");
    assert_eq!(offered(&world, "f1"), "");
    assert!(is_behind(&mut world, 3));
    let effects = world.effects_of("4ms f1 acknowledges a1 t2 #2");
    assert_eq!(effects[2..], ["f1 <- offers o2 a1 cpus:2;mem:64"]);
}

#[test]
fn launches_count_until_their_agent_reports_one() {
    let mut world = cluster(1, false);
    let tasks = [1, 2, 3, 4].map(|task| format!("t{task}:cpus,1;mem,32"));
    world.line(&format!("0ms f1 accepts o1 launch={}", tasks.join("+")));
    world.line("1ms a2 registers cpus:1;mem:32");
    assert_eq!(offered(&world, "f1"), "");
    world.line("2ms a1 updates f1/t1 RUNNING #1");
    assert_eq!(offered(&world, "f1"), "a2");
}

#[test]
fn a_framework_that_holds_its_offers_gets_all_agents() {
    let mut world = cluster(10, false);
    for (now, offers) in [(249, 4), (250, 8), (500, 10)] {
        world.line(&format!("{now}ms tick"));
        assert_eq!(world.open_offers("f1").len(), offers);
    }
    assert!(!is_behind(&mut world, 500));
}

#[test]
fn offers_that_a_framework_has_skipped_are_no_backlog() {
    let mut world = cluster(10, false);
    world.line("1ms f1 declines o4");
    assert_eq!(offered(&world, "f1"), "a1 a2 a3 a5 a6 a7 a8");
}

#[test]
fn a_framework_that_never_acknowledges_is_delayed_only_briefly() {
    let mut world = unacknowledged();
    world.effects_of("1ms a1 frees f1/t1\n249ms tick");
    assert_eq!(offered(&world, "f1"), "");
    world.line("250ms tick");
    assert_eq!(offered(&world, "f1"), "a1");
}

#[test]
fn a_slow_scheduler_stays_throttled_while_it_makes_progress() {
    let mut world = unacknowledged();
    world.effects_of("1ms a1 frees f1/t1\n200ms f1 acknowledges a1 t1 #1\n449ms tick");
    assert_eq!(offered(&world, "f1"), "");
}

#[test]
fn a_delay_in_the_master_is_no_stall() {
    let mut world = cluster(8, true);
    world.line("9000ms tick");
    for probe in 1..=6 {
        assert_eq!(world.open_offers("f1").len(), 4);
        assert!(world.master.next_probe().is_some());
        world.line(&format!("{}ms probe", 9000 + probe * 50));
    }
    assert_eq!(world.open_offers("f1").len(), 8);
}

#[test]
fn throttled_frameworks_share_the_limit() {
    let mut world = cluster(10, false);
    world.line("1ms f2 subscribes");
    assert_eq!(offered(&world, "f2"), "a5 a6");
}

#[test]
fn agents_with_high_slots_do_not_starve() {
    let mut world = cluster(6, false);
    world.effects_of(
        "batch
         1ms f1 accepts o1 launch=t1:cpus,4;mem,128
         1ms a1 updates f1/t1 FINISHED #1
         1ms f1 acknowledges a1 t1 #1
         1ms f1 declines o2
         finish",
    );
    assert_eq!(offered(&world, "f1"), "a3 a4 a5 a6");
}

#[test]
fn a_new_subscription_starts_without_the_old_offers() {
    let mut world = cluster(4, false);
    world.line("1ms f1 subscribes timeout=100");
    assert_eq!(offered(&world, "f1"), "a1 a2 a3 a4");
}
