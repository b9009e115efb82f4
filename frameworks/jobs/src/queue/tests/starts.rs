//! Tasks that do not start, and changes of runs that wait.

use super::*;
use crate::cause::StartProblem;

/// Lets every start fail for up to 50 minutes. Returns the number of rounds with a launch.
fn failing_rounds(job: &str, problem: StartProblem, cause: Cause) -> usize {
    let mut world = World::with(job);
    let mut round = || {
        world.now += MINUTE;
        let ids = world.launch();
        let Some((first, others)) = ids.split_first() else {
            return false;
        };
        world.queue.report_start_problem(first, problem, "no luck");
        world.finish(first, Err(cause));
        for other in others {
            world.finish(other, Err(Cause::Killed));
        }
        true
    };
    (0..50).filter(|_| round()).count()
}

#[test]
fn a_task_that_never_started_is_queued_again_without_a_retry() {
    use StartProblem::*;
    for (field, problem, cause, expected) in [
        ("retries: 0", Aborted, Cause::LaunchFailed, 4),
        ("retries: 2", Aborted, Cause::LaunchFailed, 6),
        ("gang: 3", Aborted, Cause::LaunchFailed, 4),
        ("retries: 0", Unknown, Cause::LaunchFailed, 4),
        ("retries: 0", Permanent, Cause::LaunchFailed, 1),
        ("at_most_once: true", Aborted, Cause::LaunchFailed, 4),
        ("at_most_once: true", Unknown, Cause::LaunchFailed, 1),
        ("at_most_once: true", Refused, Cause::Dropped, 50),
        ("gang: 3", Refused, Cause::Dropped, 50),
    ] {
        let job = format!("name: a, command: x, {field}");
        assert_eq!(failing_rounds(&job, problem, cause), expected, "{field} {problem:?}");
    }
}

#[test]
fn refusals_hold_back_the_rest_of_an_array_and_are_shown() {
    let mut world = World::with("name: a, command: x, array: 1-1000, parallel: 40");
    for id in world.launch() {
        world
            .queue
            .report_start_problem(&id, StartProblem::Refused, "it is full");
        world.finish(&id, Err(Cause::Dropped));
    }
    assert!(world.queue.launchable(0).is_empty());
    assert_eq!(world.queue.launchable(MINUTE)[0].count, 40);
    assert_eq!(
        world.status("a").steps[0].reason.as_deref(),
        Some("task 40 has not started: it is full")
    );
}

#[test]
fn a_waiting_run_is_changed_without_repeating_a_task() {
    let mut world =
        World::with("name: a, steps: [{name: one, command: x}, {name: two, command: x, cpus: 99, after: one}]");
    let change = json!({ "fields": { "cpus": 2, "priority": 7 } });
    let ids = world.launch();
    assert!(world.retry_with("a", change.clone(), &[]).is_err());
    world.finish(&ids[0], Ok(()));
    assert!(world.retry("a").is_err());
    world.retry_with("a", change, &[]).unwrap();
    assert_eq!(world.round(|_| Ok(())), "two.0");
    let status = world.status("a.1");
    let cpus = Vec::from_iter(status.steps.iter().map(|step| step.resources["cpus"]));
    assert_eq!((status.priority, cpus), (7, vec![1.0, 2.0]));
}
