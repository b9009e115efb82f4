//! Events for tasks that were killed at their memory limit.

use proffer_proto::v1::task_status::{Reason, Source};
use proffer_proto::v1::{TaskStatus, master};

use super::{Words, World};
use crate::Config;

/// Returns the fields of an update with the option `oom=agent` or `oom=executor`, which names its source.
pub(super) fn status(words: &Words<'_>) -> Option<TaskStatus> {
    let source = match *words.options.get("oom")? {
        "agent" => Source::Agent,
        _ => Source::Executor,
    };
    Some(TaskStatus {
        reason: Some(Reason::ContainerLimitationMemory.into()),
        source: Some(source.into()),
        message: Some("out of memory".to_owned()),
        ..TaskStatus::default()
    })
}

fn events(world: &World) -> Vec<String> {
    let view = world.master.view().expect("it leads");
    let events = view.events(&master::call::GetEvents::default()).events.into_iter();
    let kills = events.filter(|event| event.kind == "task-out-of-memory");
    kills
        .map(|event| format!("{} {}", event.subject, event.message()))
        .collect()
}

#[test]
fn a_kill_is_one_event_although_its_update_is_repeated() {
    let mut world = World::new(Config::default());
    world.effects_of(
        "0ms f1 subscribes timeout=100
         0ms a1 registers cpus:4;mem:1024
         1ms f1 accepts o1 launch=t1:cpus,1+t2:cpus,1+t3:cpus,1
         2ms a1 updates f1/t1 FAILED #1 oom=agent
         2ms a1 updates f1/t2 FAILED #2 oom=executor
         2ms a1 updates f1/t3 FAILED #3
         3ms a1 updates f1/t1 FAILED #1 oom=agent
         4ms leads as m2
         5ms a1 registers tasks=f1/t1:FAILED:cpus,1
         6ms a1 updates f1/t1 FAILED #1 oom=agent",
    );
    assert_eq!(events(&world), ["t1 on a1: out of memory"]);
}

#[test]
fn a_flood_of_kills_is_limited_and_hides_none_of_another_framework() {
    let mut world = World::new(Config::default());
    let tasks: Vec<String> = (0..30).map(|index| format!("t{index}:cpus,0.1")).collect();
    world.line("0ms f1 subscribes");
    world.line("0ms a1 registers cpus:4;mem:1024");
    world.line(&format!("1ms f1 accepts o1 launch={} refuse=1000", tasks.join("+")));
    world.line("1ms f2 subscribes");
    world.line("1ms f2 accepts o2 launch=other:cpus,0.1");
    for index in 0..29 {
        world.line(&format!("2ms a1 updates f1/t{index} FAILED #{index} oom=agent"));
    }
    assert_eq!(events(&world).len(), 10);
    world.line("3ms a1 updates f2/other FAILED #40 oom=agent");
    world.line("60002ms a1 updates f1/t29 FAILED #29 oom=agent");
    assert_eq!(
        events(&world)[10..],
        ["other on a1: out of memory", "t29 on a1: out of memory"]
    );
}
