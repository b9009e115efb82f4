//! The lifetime of results under the limits of the history.

use super::*;

impl World {
    /// Lets all launchable tasks succeed, without the cost of a failover.
    fn succeed(&mut self) {
        for step in self.queue.launchable(self.now) {
            for _ in 0..step.count {
                let index = self.queue.start(self.now, &step, "0".to_owned(), "a1".to_owned());
                self.finish(&self.queue.run(step.key).task_id(step.step, index), Ok(()));
            }
        }
    }

    fn admit(&mut self, job: &str) -> Result<(), String> {
        self.queue
            .check_growth(&parse(job), false)
            .map_err(|error| error.to_string())?;
        self.submit(job);
        Ok(())
    }
}

#[test]
fn cancelled_arrays_count_only_what_they_have_stored() {
    let mut world = World::with("name: plain, command: x");
    world.succeed();
    for number in 0..100 {
        world
            .admit(&format!("name: s{number}, command: x, array: 1-10000, outputs: o"))
            .unwrap();
        world.queue.cancel(0, &world.target(&format!("s{number}")));
    }
    world.pass(2);
    assert_eq!(world.queue.runs.len(), 101);
}

#[test]
fn a_full_share_deletes_runs_without_results_and_then_refuses_new_work() {
    let mut world = World::with("name: plain, command: x");
    world.submit("name: often, command: x, outputs: o, schedule: '* * * * *'");
    world.queue.capacity = Capacity::fixed(1 << 17);
    for _ in 0..100 {
        world.succeed();
        world.pass(1);
    }
    let kept = world.queue.with_results().count();
    assert!((30..60).contains(&kept), "{kept}");
    assert!(world.find("often.1").is_some() && world.find("plain").is_none());

    let job = "name: next, command: x, outputs: o, array: 1-9";
    assert!(world.admit(job).unwrap_err().contains("`proffer job rm`"));
    world.admit(&format!("{job}, role: other")).unwrap();
    world.queue.remove(world.now, &world.target("often")).unwrap();
    world.admit(job).unwrap();
}

#[test]
#[ignore = "run by .ci/run jobs"]
fn a_workflow_and_a_week_of_a_minutely_schedule_fit_the_defaults() {
    const WEEK_MINUTES: Millis = 7 * 24 * 60;
    let fields = format!("command: {}, outputs: o", "x".repeat(1000));
    let mut world = World::default();
    let often = parse(&format!("name: often, {fields}"));
    for minute in 1..=WEEK_MINUTES {
        world.now = minute * MINUTE;
        world.queue.clock.observe(world.now);
        world.queue.submit(world.now, often.clone(), None).unwrap();
        if minute <= 5000 {
            let step = JobSpec {
                name: format!("j{minute}"),
                ..often.clone()
            };
            world.queue.submit(world.now, step, None).unwrap();
        }
        world.succeed();
    }
    world
        .queue
        .submit(
            world.now,
            parse(&format!("name: often, {fields}, schedule: '* * * * *'")),
            None,
        )
        .unwrap();
    world.pass(1);
    world.succeed();
    assert_eq!(world.queue.with_results().count(), 15_081);
    world.pass(1);
    assert!(world.find("often.1").is_none() && world.find("j1").is_none() && world.find("j2").is_some());
    assert!(world.find("often.10082").is_some());
}

#[test]
fn the_stored_state_of_results_opens_whole() {
    let fixture: BTreeMap<String, Value> =
        serde_json::from_str(include_str!("../../../fixtures/state-4.json")).unwrap();
    let mut world = World::default();
    world.stored.extend(
        fixture
            .iter()
            .map(|(key, value)| (key.clone(), value.to_string().into_bytes())),
    );
    world.fail_over_after(0);
    for key in [Key::Run(1), Key::Tasks(1, 0, 0)] {
        let stored: Value = serde_json::from_slice(&world.queue.value(&key).unwrap()).unwrap();
        assert_eq!(stored, fixture[&key.to_string()]);
    }
    assert_eq!(world.queue.run(1).spec.keep_results, Some(3600.0));
}

#[test]
fn the_results_of_a_run_that_a_restore_has_lost_keep_their_lease_and_stay_at_least_a_day() {
    let mut queue = Queue::default();
    queue.restored.lost_period = 10..20;
    let is_kept = |now, group| !queue.expectation(now, group).lease.is_zero();
    assert!(is_kept(MINUTE, "lost.1@15"));
    assert!(!is_kept(MINUTE, "removed.1@5") && !is_kept(1441 * MINUTE, "lost.1@15"));
    assert!(queue.expectation(1441 * MINUTE, "lost.1@15").is_minimum);
    assert!(!queue.expectation(MINUTE, "removed.1@5").is_minimum);
}

#[test]
fn after_a_restore_only_known_outputs_are_deleted() {
    let mut world = World::with("name: j, command: x, outputs: o");
    world.succeed();
    let obsolete = |queue: &mut Queue| {
        let tasks = vec!["j.1.main.0.0".to_owned(), "j.1.main.0.other".to_owned()];
        queue.reconcile_outputs("a1", "j.1@0", tasks)
    };
    assert_eq!(obsolete(&mut world.queue), ["j.1.main.0.other"]);
    world.queue.restored.lost_period = 10..20;
    assert!(obsolete(&mut world.queue).is_empty());
    world.queue.release_results(1);
    assert_eq!(obsolete(&mut world.queue), ["j.1.main.0.0"]);
}

#[test]
fn a_retry_keeps_each_output_until_its_task_has_succeeded_again() {
    let steps = "{name: a, command: x, outputs: o}, {name: b, command: x, inputs: a, outputs: o}";
    let mut world = World::with(&format!("name: j, steps: [{steps}]"));
    world.succeed();
    world.succeed();
    let obsolete = |world: &mut World| {
        world.fail_over_after(usize::MAX);
        let tasks = vec!["j.1.a.0.0".to_owned(), "j.1.b.0.0".to_owned()];
        world.queue.reconcile_outputs("a1", "j.1@0", tasks)
    };

    let first_step = json!({ "tasks": { "step": "a", "indices": "0" } });
    world.retry_with("j", first_step, &[]).unwrap();
    assert!(obsolete(&mut world).is_empty());
    assert_eq!(world.round(|_| FAILED), "a.0");
    assert!(obsolete(&mut world).is_empty());

    world.retry("j").unwrap();
    assert_eq!(world.round(|_| Ok(())), "a.0");
    assert_eq!(obsolete(&mut world), ["j.1.a.0.0"]);
    assert_eq!(world.round(|_| Ok(())), "b.0");
    assert_eq!(obsolete(&mut world), ["j.1.a.0.0", "j.1.b.0.0"]);
}
