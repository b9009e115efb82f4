//! Placement of tasks that have a custom executor or a persistent volume.

use proffer_sdk::offers::{Matcher, TaskShape};
use proffer_sdk::operations::{reserved, scalar, volume, volume_id};
use proffer_sdk::proto::v1::{ExecutorInfo, Offer};
use proffer_sdk::{Demand, Task, testing};

fn task() -> Task {
    let executor = ExecutorInfo {
        executor_id: "runner".into(),
        resources: vec![scalar("cpus", 0.5)],
        ..Default::default()
    };
    Task::on_executor("build", executor, "").cpus(0.5)
}

fn offer(agent: &str, cpus: f64) -> Offer {
    testing::offer(&format!("{agent}-{cpus}"), agent, cpus, 64.0, 31000..=31000)
}

fn tasks_that_fit(offers: &[Offer]) -> usize {
    let mut matcher = Matcher::new(offers);
    (0..100).map_while(|_| matcher.place(task().shape())).count()
}

#[test]
fn an_executor_counts_once_on_each_agent_that_lacks_it() {
    assert_eq!(tasks_that_fit(&[offer("a1", 2.0)]), 3);
    assert_eq!(
        tasks_that_fit(&[offer("a1", 2.0), offer("a2", 1.0), offer("a3", 0.9)]),
        4
    );

    let mut running = offer("a1", 2.0);
    running.executor_ids.push("runner".into());
    assert_eq!(tasks_that_fit(&[running]), 4);

    // The executor asks for unreserved CPUs.
    let mut only_reserved = offer("a1", 0.1);
    only_reserved.resources.push(reserved(scalar("cpus", 4.0), "ci"));
    assert_eq!(tasks_that_fit(&[only_reserved]), 0);
}

#[test]
fn a_task_gets_only_its_own_resources_but_also_the_offer_of_its_executor() {
    let offers = [offer("a1", 0.5), offer("a1", 0.6)];
    let place = Matcher::new(&offers).place(task().shape()).unwrap();
    assert_eq!(place.offer_ids.len(), 2);
    let amounts = place.resources.iter().map(|cpus| cpus.scalar.unwrap().value);
    assert_eq!(amounts.sum::<f64>(), 0.5);
}

#[test]
fn the_demand_has_room_for_the_executor_and_also_takes_smaller_offers() {
    let mut expected = Demand::of("ci", &TaskShape::default().cpus(1.0), 1);
    expected.any_offers("ci");
    assert_eq!(Demand::of("ci", task().shape(), 1), expected);
}

#[test]
fn the_variables_of_a_task_go_to_its_executor() {
    let place = Matcher::new(&[offer("a1", 1.0)]).place(task().shape()).unwrap();
    let info = task().env("A", "1").at(&place);
    assert_eq!(info.command, None);
    let environment = info.executor.unwrap().command.unwrap().environment.unwrap();
    assert_eq!(environment.variables.len(), 1);
}

#[test]
fn a_task_follows_its_volume_and_no_second_task_gets_it() {
    let mut with_volume = offer("a2", 0.0);
    let space = reserved(scalar("disk", 64.0), "db");
    with_volume.resources.push(volume(space, "table", "data"));
    let offers = [offer("a1", 1.0), offer("a2", 2.0), with_volume];
    let mut matcher = Matcher::new(&offers);
    let shape = TaskShape::default().cpus(1.0);

    assert_eq!(matcher.place_with_volume(&shape, "other"), None);
    let place = matcher.place_with_volume(&shape, "table").unwrap();
    assert_eq!(place.offer_ids, [offers[1].id.clone(), offers[2].id.clone()]);
    assert_eq!(place.resources.iter().find_map(volume_id), Some("table"));
    assert_eq!(matcher.place_with_volume(&shape, "table"), None);
}
