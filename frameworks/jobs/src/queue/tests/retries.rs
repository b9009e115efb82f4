//! `job retry`, `max_failures` and the cancellation of single tasks.

use super::*;
use crate::run::lost_retries::LostAttempt;
use crate::selection::Selection;

const PIPELINE: &str = "name: j, steps: [{name: a, command: x, array: [p, q, r], outputs: out},
    {name: b, command: x, always_after: a, inputs: a, mem: 999}, {name: c, command: x, after: b},
    {name: other, command: x}]";

fn fail(failing: &str) -> impl Fn(&str) -> Outcome {
    move |task| match failing.split(' ').any(|name| name == task) {
        true => FAILED,
        false => Ok(()),
    }
}

impl World {
    /// Runs all rounds, and returns their tasks.
    fn drain(&mut self, failing: &str) -> String {
        let rounds = std::iter::from_fn(|| Some(self.round(fail(failing))).filter(|tasks| !tasks.is_empty()));
        Vec::from_iter(rounds).join(", ")
    }

    /// Reports an attempt of a lost retry that has changed the first run, and fails over.
    fn report_retry(&mut self, retry: RunKey, step: &str, index: u32, outcome: Outcome) {
        let attempt = LostAttempt {
            step: self
                .queue
                .run(1)
                .spec
                .steps
                .iter()
                .position(|spec| spec.name == step)
                .unwrap(),
            index,
            suffix: format!("retry{retry}"),
            agent_id: "a2".to_owned(),
            outcome,
            manifest: None,
        };
        self.queue.adopt_retry(self.now, 1, retry, 0, vec![attempt]);
        self.fail_over_after(usize::MAX);
    }

    fn cancel_tasks(&mut self, id: &str, selection: Value) -> String {
        let (key, selection): (_, Selection) =
            (self.target(id).run.unwrap(), serde_json::from_value(selection).unwrap());
        match self.queue.cancel_tasks(self.now, key, &selection) {
            Ok(cancelled) => cancelled.to_string(),
            Err(error) => error.to_string(),
        }
    }
}

#[test]
fn a_retry_repeats_everything_downstream_and_nothing_else() {
    let mut world = World::with(PIPELINE);
    assert_eq!(world.drain("a.1"), "a.0 a.1 a.2 other.0, b.0, c.0");
    world.retry("j").unwrap();
    assert_eq!(world.drain(""), "a.1, b.0, c.0");
    assert_eq!(world.summary("j.1"), "succeeded: 6 succeeded");
    assert!(world.retry("j").unwrap_err().contains("nothing to retry"));
}

#[test]
fn a_retry_repeats_the_tasks_whose_outputs_are_gone() {
    let mut world = World::with(PIPELINE);
    world.drain("");
    let lost = ["j.1.a.2.3".to_owned(), "j.1.a.0.earlier".to_owned()];
    world.retry_with("j", json!({}), &lost).unwrap();
    assert_eq!(world.drain(""), "a.2, b.0, c.0");
    // A selected step needs its inputs.
    let selection = json!({ "tasks": { "step": "b", "indices": "0" } });
    world.retry_with("j", selection, &["j.1.a.1.2".to_owned()]).unwrap();
    assert_eq!(world.drain(""), "a.1, b.0, c.0");
}

#[test]
fn a_retry_skips_a_cancelled_step_whose_condition_is_not_met() {
    let mut world = World::with("name: j, steps: [{name: a, command: x}, {name: alert, command: x, after_failure: a}]");
    world.cancel_tasks("j", json!({ "step": "alert" }));
    assert_eq!(world.drain(""), "a.0");
    assert_eq!(world.summary("j"), "cancelled: 1 succeeded, 1 cancelled");
    world.retry("j").unwrap();
    assert_eq!(world.summary("j"), "succeeded: 1 succeeded, 1 skipped");
}

#[test]
fn a_retry_of_some_indices_leaves_the_others() {
    let mut world = World::with(PIPELINE);
    world.drain("a.1 a.2 other.0");
    let select = |indices: &str| json!({ "tasks": { "indices": indices } });
    assert!(
        world
            .retry_with("j", select("2-4"), &[])
            .unwrap_err()
            .contains("has 3-4")
    );
    world.retry_with("j", select("0-1"), &[]).unwrap();
    assert_eq!(world.drain(""), "a.0 a.1, b.0, c.0");
    assert_eq!(world.summary("j"), "failed: 4 succeeded, 2 failed");

    let mut world = World::with("name: j, command: x, array: 1-1000");
    world.queue.cancel(0, &world.target("j"));
    world.retry_with("j", select("7"), &[]).unwrap();
    assert_eq!(world.drain(""), "main.7");
    assert_eq!(world.summary("j"), "cancelled: 1 succeeded, 999 cancelled");
}

#[test]
fn new_fields_change_only_the_steps_at_which_a_retry_starts() {
    let mut world = World::with(PIPELINE);
    world.drain("a.1 b.0 other.0");
    let fields = json!({ "mem": "512MiB", "argv": ["y"] });
    let refused = world.retry_with("j", json!({ "fields": fields }), &[]);
    assert!(refused.unwrap_err().contains("one of a, other"));
    let options = json!({ "fields": fields, "tasks": { "step": "a" } });
    world.retry_with("j", options, &[]).unwrap();
    assert_eq!(world.drain(""), "a.1, b.0, c.0");
    let steps = world.status("j").steps.into_iter();
    let steps = Vec::from_iter(steps.map(|step| format!("{} {}", step.command, step.resources["mem"])));
    assert_eq!(steps, ["y 512", "x 999", "x 256", "x 256"]);
}

#[test]
fn a_new_file_cannot_change_the_meaning_of_indices() {
    let mut world = World::with("name: j, role: a, user: anna, command: x, array: [p, q], outputs: out");
    world.drain("main.1");
    for (job, field) in [
        (json!({ "command": "y", "array": ["q", "p"] }), "`array`"),
        (json!({ "command": "y", "outputs": ["more"] }), "`outputs`"),
        (json!({ "steps": [{ "name": "new", "command": "y" }] }), "`steps`"),
    ] {
        let refused = world.retry_with("j", json!({ "job": job }), &[]).unwrap_err();
        assert!(refused.starts_with(field), "{refused}");
    }
    let job = json!({ "name": "other", "role": "b", "command": "y" });
    world.retry_with("j", json!({ "job": job }), &[]).unwrap();
    assert_eq!(world.drain(""), "main.1");
    let file = Value::from(world.target("j").spec.to_file());
    let fields = ["role", "user", "command", "array", "outputs"].map(|field| &file[field]);
    assert_eq!(json!(fields), json!(["a", "anna", "y", ["p", "q"], ["out"]]));
}

#[test]
fn a_retry_repeats_a_step_with_at_most_once_only_by_force() {
    let steps = "{name: a, command: x}, {name: pay, command: x, always_after: a, at_most_once: true}";
    let mut world = World::with(&format!("name: j, steps: [{steps}]"));
    world.drain("a.0");
    assert!(
        world
            .retry("j")
            .unwrap_err()
            .contains("step pay, which has `at_most_once`")
    );
    assert_eq!(world.summary("j"), "failed: 1 succeeded, 1 failed");
    world.retry_with("j", json!({ "force": true }), &[]).unwrap();
    assert_eq!(world.drain("pay.0"), "a.0, pay.0");
    assert!(world.retry("j").unwrap_err().contains("--force"));
    world.retry_with("j", json!({ "force": true }), &[]).unwrap();
    assert_eq!(world.drain(""), "pay.0");
}

#[test]
fn a_retry_is_stored_completely_or_not_at_all() {
    for (writes, is_rejected) in (0..12).flat_map(|writes| [(writes, false), (writes, true)]) {
        let mut world = World::with(PIPELINE);
        world.drain("a.1");
        let (old, before) = (world.target("j").run.unwrap(), world.stored.clone());
        let options = serde_json::from_value(json!({ "fields": { "argv": ["y"] } })).unwrap();
        let run = world.queue.prepare_retry(old, &options, &BTreeSet::new());
        let new = world.queue.begin_retry(run.unwrap());
        if is_rejected {
            world.commit(writes);
            world.queue.finish_retry(old, new, false);
            assert_eq!(world.summary("j"), "failed: 5 succeeded, 1 failed");
            world.commit(usize::MAX);
            assert_eq!(world.stored, before);
            continue;
        }
        world.fail_over_after(writes);
        let expected = [("x", ""), ("y", "a.1, b.0, c.0")][usize::from(writes >= 4)];
        let command = world.status("j").steps.remove(0).command;
        assert_eq!((command.as_str(), world.drain("").as_str()), expected, "{writes}");
        assert_eq!(
            (world.queue.list(|_| true).len(), world.stored.len()),
            (1, before.len())
        );
    }
}

#[test]
fn max_failures_stops_an_array_and_a_retry_counts_anew() {
    let mut world = World::with("name: j, command: x, array: 1-1000000, parallel: 3, max_failures: 1");
    let ids = world.launch();
    world.finish(&ids[0], FAILED);
    assert!(world.queue.take_kills().is_empty());
    world.finish(&ids[1], FAILED);
    assert!(world.launch().is_empty());
    assert_eq!(world.queue.take_kills(), ids[2..]);
    world.finish(&ids[2], Err(Cause::Killed));
    assert_eq!(world.summary("j"), "failed: 2 failed, 999998 cancelled");
    assert_eq!(world.status("j").steps[0].exceeded_max_failures, Some(1));
    assert!(world.stored.len() == 3 && world.queue.tasks(1, true)[0].groups.len() == 3);
    let selection = json!({ "tasks": { "indices": "3-6" } });
    world.retry_with("j", selection, &[]).unwrap();
    assert_eq!(world.drain("main.3"), "main.3 main.4 main.5, main.6");
}

#[test]
fn single_tasks_are_cancelled_across_a_failover() {
    let steps = "{name: a, command: x, array: 1-4, parallel: 2, at_most_once: true},
        {name: b, command: x, after: a}, {name: clean, command: x, always_after: b}";
    let mut world = World::with(&format!("name: j, steps: [{steps}]"));
    let ids = world.launch();
    assert!(
        world
            .cancel_tasks("j", json!({ "step": "z" }))
            .contains("one of a, b, clean")
    );
    assert_eq!(world.cancel_tasks("j", json!({ "indices": "2-3" })), "2-3");
    // A cancelled step does not release later ones before its own turn.
    assert_eq!(world.cancel_tasks("j", json!({ "step": "b" })), "0");
    assert!(world.launch().is_empty());
    assert_eq!(world.queue.take_kills(), ids[1..]);
    world.finish(&ids[0], Ok(()));
    world.finish(&ids[1], Err(Cause::Killed));
    assert_eq!(world.drain(""), "a.4, clean.0");
    assert_eq!(world.summary("j"), "cancelled: 3 succeeded, 3 cancelled");
    // The killed task may have run.
    world.retry("j").unwrap();
    assert_eq!(world.drain(""), "a.3, clean.0");
}

#[test]
fn a_cancelled_member_stops_its_gang_without_a_retry() {
    let mut world = World::with("name: j, command: x, gang: 2, retries: 5, retry_delay: 0");
    let ids = world.launch();
    assert_eq!(world.cancel_tasks("j", json!({ "indices": "1" })), "0-1");
    world.finish(&ids[0], Err(Cause::Killed));
    world.finish(&ids[1], FAILED);
    assert_eq!(world.summary("j"), "failed: 1 failed, 1 cancelled");
}

#[test]
fn every_failed_index_is_listed() {
    let mut world = World::with("name: j, command: x, array: 1-300");
    world.round(|task| {
        if task.ends_with(['1', '5', '7', '9']) {
            FAILED
        } else {
            Ok(())
        }
    });
    assert!(world.status("j").steps[0].failures[0].indices.ends_with(",297,299"));
}

#[test]
fn a_retried_run_with_cancelled_tasks_and_a_paused_schedule_are_read() {
    let fixture: BTreeMap<String, Value> =
        serde_json::from_str(include_str!("../../../fixtures/state-2.json")).unwrap();
    let stored = fixture
        .into_iter()
        .map(|(key, value)| (key, value.to_string().into_bytes()));
    let mut world = World {
        stored: stored.collect(),
        ..World::default()
    };
    world.fail_over_after(0);
    let summary = "running: 1 succeeded, 1 failed, 1 cancelled, 1 running, 2 waiting";
    assert_eq!(world.summary("sweep"), summary);
    assert_eq!(world.queue.take_kills(), ["sweep.1.work.4.b"]);
    let progress = &world.queue.run(2).steps[0];
    assert_eq!(progress.may_have_run().to_string(), "1-2");
    assert_eq!(progress.manifests[&1], "0123456789abcdef");
    assert_eq!(world.round(|_| Ok(())), "work.5");
    assert!(world.status("hourly").schedule.unwrap().paused);
}

#[test]
fn a_refused_retry_names_the_flags_that_repeat_a_step() {
    let mut world = World::with(PIPELINE);
    world.drain("");
    let refusal = world.retry_with("j", json!({ "tasks": { "step": "b" } }), &[]);
    assert!(refusal.unwrap_err().contains("`--step b --index 0`"));
    let selection = json!({ "tasks": { "step": "b", "indices": "0" } });
    world.retry_with("j", selection, &[]).unwrap();
    assert_eq!(world.drain(""), "b.0, c.0");
}

#[test]
fn lost_retries_are_adopted_in_any_order() {
    let mut reports = [
        (2, "a", 1, Ok(())),
        (2, "b", 0, FAILED),
        (3, "a", 1, FAILED),
        (3, "a", 1, Ok(())),
        (3, "b", 0, Ok(())),
        (3, "c", 0, Ok(())),
    ];
    for round in 0..2 * reports.len() {
        reports.rotate_left(1);
        if round == reports.len() {
            reports.reverse();
        }
        let mut world = World::with(PIPELINE);
        world.drain("a.1");
        for _ in 0..2 {
            for (retry, step, index, outcome) in reports {
                world.report_retry(retry, step, index, outcome);
            }
            assert_eq!(world.summary("j"), "succeeded: 6 succeeded", "{reports:?}");
            assert_eq!(world.queue.run(1).steps[0].sandboxes[&1].0, "retry3", "{reports:?}");
        }
    }
}

#[test]
fn the_rest_of_a_lost_retry_does_not_run_without_its_changes() {
    for options in [json!({ "force": true }), json!({ "fields": { "argv": ["y"] } })] {
        let mut world = World::with(PIPELINE);
        world.drain("");
        world.report_retry(3, "a", 1, Ok(()));
        // This result comes from earlier inputs.
        world.report_retry(2, "b", 0, Ok(()));
        assert_eq!(world.queue.run(1).state(), RunState::Cancelled);
        assert_eq!(world.drain(""), "");
        assert!(world.retry("j").unwrap_err().contains("repeat their flags"));
        world.retry_with("j", options, &[]).unwrap();
        assert_eq!(world.drain(""), "b.0, c.0");
    }
}
