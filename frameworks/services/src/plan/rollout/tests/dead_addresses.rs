//! Instances with outdated addresses in a cluster without room for surge instances.

use super::*;

fn with_old_addresses(instances: u32) -> World {
    let mut world = World::new(spec(instances, policy(None, None)));
    world.go_on();
    world.step(Input::OldAddresses {
        service: "web".to_owned(),
        task_ids: world.tasks.keys().cloned().collect(),
    });
    world
}

/// Lets time pass without offers, and returns the task that is then killed.
fn wait_for_room(world: &mut World, duration: Millis, is_dead: bool) -> Option<String> {
    world.apply(&Event::Time(duration));
    let mut effects = Vec::new();
    world
        .plan
        .handle_lack_of_room(world.now, |_| true, |_| is_dead, &mut effects);
    effects.into_iter().find_map(|effect| match effect {
        Effect::Kill { task_id, .. } => Some(task_id),
        _ => None,
    })
}

#[test]
fn instances_with_dead_addresses_are_replaced_in_place_one_at_a_time() {
    for instances in [1, 3] {
        let mut world = with_old_addresses(instances);
        assert_eq!(wait_for_room(&mut world, 1_000, true), None);
        for index in 0..instances {
            let killed = wait_for_room(&mut world, 5_000, true).unwrap();
            assert_eq!(wait_for_room(&mut world, 1_000, true), None);
            world.tell(&killed, ObservedState::Ended, None);
            assert_eq!(wait_for_room(&mut world, 1_000, true), None);

            let service = &world.plan.services()["web"];
            let missing = service.launch_order(world.now);
            assert_eq!(missing[..service.successor_count(&missing)], [index]);
            let successor = format!("web.{index}.new");
            world.tasks.insert(successor.clone(), (1, Life::Starting));
            world.step(Input::Launched(vec![world.of(&successor)]));
            assert_eq!(wait_for_room(&mut world, 1_000, true), None);
            world.tell(&successor, ObservedState::Running, Some(true));
        }
        assert_eq!(world.plan.services()["web"].rollout.state, RolloutState::Done);
    }
}

#[test]
fn an_instance_whose_list_has_a_valid_address_waits_for_room() {
    let mut world = with_old_addresses(1);
    assert_eq!(wait_for_room(&mut world, 10_000, false), None);
    assert_eq!(world.plan.services()["web"].outdated(), 1);
}
