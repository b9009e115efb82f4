//! Kills that wait for an agent.

use proffer_proto::v1::master::{Call, call};

use super::World;
use super::terminal_updates::{after_election, effects_with};
use crate::{Answer, Caller, Effect, Effects, Input, RequestId, Timestamp};

const RETURNS: &str = "a1 registers tasks=f1/t1:RUNNING:cpus,1+f1/t2:RUNNING:cpus,1";

fn kills(world: &mut World, lines: &str) -> Vec<String> {
    effects_with(world, lines, "<- kill")
}

#[test]
fn a_new_leader_sends_a_kill_when_the_agent_is_back() {
    for kill in ["f1 kills t1", "f1 kills t1 a1", "operator kills f1/t1"] {
        let mut world = after_election();
        assert_eq!(world.effects_of(&format!("3ms {kill}")), ["answer accepted"]);
        assert_eq!(kills(&mut world, &format!("4ms {RETURNS}")), ["a1 <- kill f1/t1"]);
    }
}

#[test]
fn a_kill_waits_for_an_unreachable_agent() {
    for kill in ["f1 kills t1", "f1 kills t1 a1"] {
        let mut world = after_election();
        world.line(&format!("3ms {kill}"));
        assert_eq!(
            effects_with(&mut world, "700000ms tick", "propose unreachable").len(),
            1
        );
        world.line("700001ms operator kills f1/t2");
        let sent = kills(&mut world, &format!("700002ms {RETURNS}"));
        assert_eq!(sent, ["a1 <- kill f1/t1", "a1 <- kill f1/t2"]);
    }
}

#[test]
fn a_kill_is_repeated_after_a_broken_connection_until_the_task_terminates() {
    let mut world = after_election();
    world.effects_of(&format!("3ms {RETURNS}\n4ms operator kills f1/t1\n5ms a1 disconnects"));
    assert_eq!(kills(&mut world, &format!("6ms {RETURNS}")), ["a1 <- kill f1/t1"]);
    assert!(
        kills(
            &mut world,
            "7ms a1 disconnects\n8ms a1 registers tasks=f1/t1:KILLED:cpus,1:#1"
        )
        .is_empty()
    );
}

#[test]
fn a_kept_kill_spares_a_later_task_with_the_same_id() {
    let mut world = after_election();
    let script = "3ms f1 kills t1
         4ms a2 registers cpus:4;mem:1024
         5ms f1 accepts o1 launch=t1:cpus,1 on=a2
         6ms a2 disconnects
         7ms a2 registers tasks=f1/t1:RUNNING:cpus,1
         8ms a1 registers";
    assert!(kills(&mut world, script).is_empty(), "{}", world.out);
    assert_eq!(world.tasks_on("a2").len(), 1);
}

#[test]
fn kills_are_dropped_with_their_agent_or_framework() {
    for cause in ["a1 registers", "operator gone a1", "operator teardown f1"] {
        let mut world = after_election();
        // The invariants fail if a kill is left behind.
        world.effects_of(&format!("3ms f1 kills t1\n3ms f1 kills t2 a1\n4ms {cause}"));
        assert_eq!(
            effects_with(&mut world, "5ms operator kills f1/t1", "rejected").len(),
            1
        );
    }
}

/// Returns a new leader at which Anna has the framework `f2`, and Bert has `f3`.
fn with_teams() -> World {
    let mut world = after_election();
    world.effects_of(
        "3ms level 4
         3ms access add anna run=a list=a
         3ms access add bert run=b list=a,b
         as anna
         3ms f2 subscribes can=MULTI_ROLE roles=a user=nobody
         as bert
         3ms f3 subscribes can=MULTI_ROLE roles=b user=nobody",
    );
    world
}

#[test]
fn a_kill_in_another_teams_framework_is_not_kept() {
    let mut world = with_teams();
    let script = "4ms operator kills f2/t1
         4ms operator kills f3/t1
         5ms a1 registers tasks=f2/t1:RUNNING:cpus,1+f3/t1:RUNNING:cpus,1";
    assert_eq!(kills(&mut world, script), ["a1 <- kill f3/t1"]);
}

/// Kills unknown tasks until one is refused, and returns the number of those that were kept.
fn fill(world: &mut World, framework: &str) -> u64 {
    let framework_id = world.id(framework);
    let is_refused = |number: &u64| {
        let call = Call {
            r#type: Some(call::Type::KillTask.into()),
            kill_task: Some(call::KillTask {
                framework_id: framework_id.as_str().into(),
                task_id: format!("t{number}").into(),
                kill_policy: None,
            }),
            ..Call::default()
        };
        let input = Input::Operator {
            request: RequestId(1000 + number),
            caller: Caller::default(),
            call: Box::new(call),
        };
        // The harness would check the invariants after each of these many steps.
        let mut effects = Effects::default();
        world.master.step(Timestamp(3), input, &mut effects);
        effects.drain().any(|effect| match effect {
            Effect::Answer { answer, .. } => matches!(answer, Answer::Exhausted(_)),
            _ => false,
        })
    };
    (0..50_000).find(is_refused).expect("a limit")
}

#[test]
fn one_teams_kills_leave_room_for_another() {
    let mut world = with_teams();
    assert_eq!(fill(&mut world, "f2"), 20_000);
    assert_eq!(fill(&mut world, "f3"), 10_000);
    assert_eq!(fill(&mut world, "f1"), 15_714);
    assert_eq!(kills(&mut world, &format!("5ms {RETURNS}")).len(), 2);
}
