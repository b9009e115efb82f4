//! The delivery of terminal updates, which no status of the master may overtake.

use super::World;
use crate::{Config, Effect};

pub(super) const SUBSCRIBES: &str = "f1 subscribes can=PARTITION_AWARE timeout=100000";
const RETURNS: &str = "3ms a1 registers tasks=f1/t1:FINISHED:cpus,1:#1";
const RESULT: &str = "f1 <- update t1 FINISHED on a1 #1";

/// Returns a new leader to which `f1` has subscribed, and which waits for `a1`.
pub(super) fn after_election() -> World {
    let mut world = World::new(Config::default());
    world.effects_of(&format!(
        "0ms {SUBSCRIBES}
         0ms a1 registers cpus:40;mem:1024
         1ms restarts as m2
         2ms {SUBSCRIBES}"
    ));
    world
}

pub(super) fn effects_with(world: &mut World, lines: &str, text: &str) -> Vec<String> {
    let effects = lines.lines().flat_map(|line| world.effects_of(line));
    effects.filter(|effect| effect.contains(text)).collect()
}

fn updates(world: &mut World, lines: &str) -> Vec<String> {
    effects_with(world, lines, "<- update")
}

#[track_caller]
fn assert_reports(world: &mut World, lines: &str, state: &str) {
    let sent = updates(world, lines);
    assert!(
        matches!(&sent[..], [only] if only.contains(&format!("t1 {state} "))),
        "{sent:?}"
    );
}

#[test]
fn a_new_leader_waits_for_the_terminal_update() {
    let mut world = after_election();
    world.line(RETURNS);
    for call in [
        "f1 reconciles",
        "f1 reconciles t1 t1@a1",
        "f1 kills t1",
        "operator drains a1 gone",
    ] {
        assert!(updates(&mut world, &format!("4ms {call}")).is_empty(), "{call}");
    }
    for input in ["a1 updates f1/t1 FINISHED #1", "f1 reconciles t1", "f1 kills t1"] {
        assert_eq!(updates(&mut world, &format!("5ms {input}")), [RESULT]);
    }
}

#[test]
fn an_acknowledged_result_is_reconciled_with_its_data() {
    for agent in ["a1 pongs", "a1 disconnects"] {
        let mut world = after_election();
        world.effects_of(&format!(
            "{RETURNS}\n4ms a1 updates f1/t1 FINISHED #1 data=4\n5ms {agent}\n6ms f1 acknowledges a1 t1 #1"
        ));
        world.last.clear();
        assert_reports(&mut world, "7ms f1 reconciles t1", "FINISHED");
        let data = world.last.iter().find_map(|effect| match effect {
            Effect::SendEvent { event, .. } => event.update.as_ref()?.status.data.clone(),
            _ => None,
        });
        assert_eq!(data, Some(vec![0; 4]));
        assert!(updates(&mut world, "8ms operator gone a1").is_empty());
    }
}

#[test]
fn a_result_that_only_a_lost_agent_has_is_unreachable_and_then_gone() {
    let mut world = after_election();
    world.effects_of(&format!("{RETURNS}\n4ms a1 disconnects"));
    assert_reports(&mut world, "80000ms tick", "UNREACHABLE");
    assert_reports(&mut world, "80001ms f1 reconciles t1", "UNREACHABLE");
    assert_reports(&mut world, "80002ms operator gone a1", "GONE_BY_OPERATOR");
    assert_reports(&mut world, "80003ms f1 reconciles t1", "GONE_BY_OPERATOR");
}

#[test]
fn a_result_outlives_its_agent_until_it_is_acknowledged() {
    let mut world = after_election();
    world.effects_of(&format!(
        "{RETURNS}\n4ms f1 disconnects\n5ms a1 updates f1/t1 FINISHED #1\n6ms operator gone a1"
    ));
    assert_eq!(updates(&mut world, &format!("7ms {SUBSCRIBES}")), [RESULT]);
    assert_eq!(updates(&mut world, "8ms f1 reconciles t1@a1"), [RESULT]);
    assert!(updates(&mut world, &format!("9ms f1 acknowledges a1 t1 #1\n10ms {SUBSCRIBES}")).is_empty());
}

#[test]
fn the_tasks_of_a_returning_agent_are_not_gone_while_it_registers() {
    let mut world = after_election();
    // The changed resources need a second registry change, after the one that marks the agent as reachable.
    let script = "700000ms tick
         manual
         700001ms a1 registers cpus:50;mem:1024 tasks=f1/t1:FINISHED:cpus,1:#1
         700002ms commit
         700003ms f1 reconciles t1@a1 t1
         700004ms commit
         700005ms a1 updates f1/t1 FINISHED #1";
    assert_eq!(updates(&mut world, script), [RESULT]);
}

#[test]
fn large_results_are_sent_as_earlier_ones_are_acknowledged() {
    let mut world = after_election();
    let tasks = Vec::from_iter((1..=21).map(|task| format!("f1/t{task}:RUNNING:cpus,1")));
    world.line(&format!("3ms a1 registers tasks={}", tasks.join("+")));
    let results =
        Vec::from_iter((1..=20).map(|task| format!("4ms a1 updates f1/t{task} FINISHED #{task} data=4000000")));
    assert_eq!(updates(&mut world, &results.join("\n")).len(), 5);
    assert_eq!(updates(&mut world, &format!("5ms {SUBSCRIBES}")).len(), 5);
    assert!(updates(&mut world, "6ms f1 reconciles t1 t20").is_empty());
    assert_eq!(updates(&mut world, "6ms a1 updates f1/t21 FINISHED #21").len(), 1);
    for task in 1..=15 {
        let sent = updates(&mut world, &format!("7ms f1 acknowledges a1 t{task} #{task}"));
        assert_eq!(sent, [format!("f1 <- update t{0} FINISHED on a1 #{0}", task + 5)]);
    }
}
