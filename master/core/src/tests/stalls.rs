//! Reports on waiting work: the holders of resources, and roles that starve.

use super::World;
use crate::Config;

/// Returns a cluster in which 2 of 4 CPUs are held for role `b`, and role `a` runs `t3` and `t4`.
fn holding(config: Config) -> World {
    let mut world = World::new(config);
    world.effects_of(
        "0ms f1 subscribes roles=a
         0ms a1 registers cpus:4;mem:1024
         1ms f1 accepts o1 launch=t1:cpus,1+t2:cpus,1+t3:cpus,1+t4:cpus,1
         2ms f2 subscribes roles=b suppressed=b
         2ms f2 requests cpus,3/id:large
         2ms f2 revives
         3ms a1 updates f1/t1 FINISHED #1
         4ms a1 updates f1/t2 FINISHED #2",
    );
    world
}

#[test]
fn held_resources_are_listed_by_role_and_are_not_in_use() {
    let world = holding(Config::default());
    let view = world.master.view().expect("it leads");
    let held = view.held_resources().into_iter();
    let held: Vec<_> = held.map(|(role, resources)| (role, resources.to_string())).collect();
    assert_eq!(held, [(Some("b"), "cpus:2".to_owned())]);
    let metrics = world.master.metrics(crate::Timestamp(4)).expect("it leads").count();
    assert_eq!(metrics.roles["b"].allocated.get("cpus").copied().unwrap_or_default(), 0);
}

/// A correct allocator never starves a role, so this needs one that keeps the resources of a hold.
#[cfg(debug_assertions)]
#[test]
fn a_role_that_later_tasks_overtake_is_reported() {
    let mut world = holding(Config {
        planted: Some(crate::PlantedBug::HeldForever),
        ..Config::default()
    });
    let stalls_after = |world: &mut World, seconds: std::ops::Range<u64>| {
        seconds.for_each(|second| world.line(&format!("{second}000ms tick")));
        let stalls = world.master.view().expect("it leads").stalls().into_iter();
        stalls.map(|stall| (stall.kind, stall.role)).collect::<Vec<_>>()
    };
    assert_eq!(stalls_after(&mut world, 1..15), [], "the tasks in its way still run");
    world.line("15000ms a1 updates f1/t3 FINISHED #3");
    world.line("15000ms a1 updates f1/t4 FINISHED #4");
    world.line("15500ms tick");
    let offers = world
        .out
        .lines()
        .rfind(|line| line.contains("f1 <- offers") && line.contains("cpus"));
    let offer = offers
        .and_then(|line| line.split_whitespace().nth(3))
        .expect("an offer");
    world.line(&format!("15501ms f1 accepts {offer} launch=late:cpus,1"));
    assert!(world.out.contains("launch f1/late"), "{}", world.out);
    assert_eq!(stalls_after(&mut world, 16..40), []);
    assert_eq!(
        stalls_after(&mut world, 40..65),
        [(crate::StallKind::Starved, "b".to_owned())]
    );
}
