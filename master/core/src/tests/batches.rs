//! Batches of inputs that share one allocation cycle.

use super::World;
use crate::Config;

/// `f1` fills `a1` with `t1` and `t2`, and `a2` with `t3`.
fn full() -> World {
    let mut world = World::new(Config::default());
    world.effects_of(
        "0ms f1 subscribes
         0ms a1 registers cpus:2;mem:64
         0ms a2 registers cpus:1;mem:32
         0ms f1 accepts o1 launch=t1:cpus,1;mem,32+t2:cpus,1;mem,32
         0ms f1 accepts o2 on=a2 launch=t3:cpus,1;mem,32
         batch",
    );
    world
}

#[test]
fn resources_that_a_batch_frees_are_merged_and_offered_in_one_event() {
    let mut world = full();
    for line in ["1ms a1 frees f1/t1", "1ms a2 frees f1/t3", "1ms a1 frees f1/t2"] {
        assert!(world.effects_of(line).is_empty());
    }
    let effects = world.effects_of("finish");
    assert_eq!(effects, ["f1 <- offers o3 a1 cpus:2;mem:64, o4 a2 cpus:1;mem:32"]);
    assert!(world.effects_of("finish").is_empty());
}

#[test]
fn an_input_that_cannot_be_batched_runs_the_cycle_first() {
    let effects = full().effects_of("1ms a2 frees f1/t3\n2ms a2 disconnects");
    assert_eq!(effects, ["f1 <- offers o3 a2 cpus:1;mem:32", "f1 <- rescind o3"]);
}

#[test]
fn an_answer_in_the_same_batch_as_the_timeout_is_in_time() {
    let mut world = World::new(Config::default());
    world.effects_of(
        "0ms f1 subscribes roles=a
         0ms a1 registers cpus:1;mem:32
         0ms f2 subscribes roles=b
         batch
         2000ms a1 pongs
         2000ms f1 accepts o1 launch=t1:cpus,1;mem,32
         finish",
    );
    assert!(world.out.contains("a1 <- launch f1/t1"), "{}", world.out);
}
