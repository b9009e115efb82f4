//! The cost of the largest requests.

use std::time::{Duration, Instant};

use super::*;
use crate::selection::Selection;

fn steps(count: usize, fields: impl Fn(usize) -> Value) -> Value {
    let step = |position| {
        let mut step = fields(position);
        (step["name"], step["command"]) = (format!("s{position}").into(), "x".into());
        step
    };
    json!({ "name": "a", "steps": Vec::from_iter((0..count).map(step)) })
}

fn every_other(end: u32) -> Selection {
    Selection {
        step: None,
        indices: Some((0..end).step_by(2).collect()),
    }
}

#[test]
fn requests_that_would_multiply_their_size_are_refused() {
    let mut defaults = steps(100, |_| json!({}));
    for field in ["cpus", "mem"] {
        defaults[field] = vec![0; 4000].into();
    }
    for (job, expected) in [
        (defaults, "too large to be copied"),
        (steps(6, |_| json!({ "array": "0-255999:256" })), "6000 blocks"),
        (steps(1, |_| json!({ "array": "0-199998:2" })), "too many indices"),
    ] {
        let refusal = JobSpec::from_value(job).unwrap_err().to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
    let mut world = World::with("name: a, command: x, array: 0-999999");
    assert!(world.queue.cancel_tasks(0, 1, &every_other(200_002)).is_err());
    world.queue.cancel_tasks(0, 1, &every_other(200_000)).unwrap();
    assert!(world.queue.cancel_tasks(0, 1, &every_other(2)).is_err());
    world.queue.cancel(0, &world.target("a"));
    let repeated = json!({ "job": { "steps": [{ "name": "main" }, { "name": "main" }] } });
    assert!(world.retry_with("a", repeated, &[]).unwrap_err().contains("main twice"));
}

/// With `--nocapture`, it prints the times. The bound is generous, because the machine may be busy.
#[test]
fn the_largest_requests_are_quick() {
    let timed = |name: &str, world: &mut World, request: &dyn Fn(&mut World)| {
        let started = Instant::now();
        request(world);
        world.commit(usize::MAX);
        eprintln!("{name}: {:?}", started.elapsed());
        assert!(started.elapsed() < Duration::from_secs(10), "{name}");
    };
    let submit = |world: &mut World, job| drop(world.queue.submit(0, JobSpec::from_value(job).unwrap(), None).unwrap());
    let retry = |world: &mut World, options| {
        world.queue.cancel(0, &world.target("a"));
        world.retry_with("a", options, &[]).unwrap();
    };
    let mut world = World::with("name: a, command: x, array: 0-999999");
    timed("cancel 100,000 ranges", &mut world, &|world| {
        world.queue.cancel_tasks(0, 1, &every_other(200_000)).unwrap();
    });
    timed("retry 100,000 ranges", &mut world, &|world| {
        retry(world, json!({ "tasks": every_other(200_000) }))
    });

    let mut world = World::default();
    timed("submit 5,000 chunks", &mut world, &|world| {
        submit(world, steps(100, |_| json!({ "array": "0-12799:256" })))
    });
    timed("retry one of them", &mut world, &|world| {
        retry(world, json!({ "tasks": { "step": "s0" } }))
    });

    let mut world = World::default();
    let after_all = |position| json!({ "after": Vec::from_iter((0..position).map(|step| format!("s{step}"))) });
    timed("submit 4,950 dependencies", &mut world, &|world| {
        submit(world, steps(100, after_all))
    });
    timed("retry them", &mut world, &|world| retry(world, json!({})));

    let mut world = World::default();
    let rare =
        |number| format!("name: j{number}, command: x, schedule: {{cron: '0 0 29 2 */7', time_zone: Europe/Berlin}}");
    timed("submit a schedule that is due every 28 years", &mut world, &|world| {
        world.submit(&rare(0))
    });
    (1..100).for_each(|number| world.submit(&rare(number)));
    timed("list 100 of them", &mut world, &|world| {
        assert_eq!(world.queue.list(|_| true).len(), 100)
    });
}
