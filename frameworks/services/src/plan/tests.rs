//! Transcript tests and model-based tests of the plan.

use super::*;
use crate::spec::{Backoff, Partition, UpdatePolicy};

mod members;
mod members_model;
mod model;

/// A service with a restart backoff of one millisecond.
fn spec(id: &str, instances: u32) -> ServiceSpec {
    let backoff = Backoff {
        initial_ms: 1,
        max_ms: 1,
        factor: 1.0,
        reset_after_seconds: 10.0,
    };
    ServiceSpec {
        instances,
        backoff,
        update: UpdatePolicy {
            minimum_healthy: Some(0.5),
            over_capacity: Some(0.0),
            ..UpdatePolicy::default()
        },
        ..ServiceSpec::command(id, "serve")
    }
}

fn launch(instance: &str, unique: &str, version: u64) -> Launch {
    let instance = InstanceId::from_task_id(&format!("{instance}.x")).unwrap();
    Launch::unknown(
        &instance.task_id(unique),
        instance.clone(),
        version,
        Some("a1".to_owned()),
    )
}

fn desired(spec: ServiceSpec, version: u64) -> Input {
    Input::Put(Box::new(DesiredService {
        spec,
        version,
        instance_version: version,
        rollback_reason: None,
        base: 0,
        is_stable: true,
        needs_room: false,
    }))
}

fn news(task_id: &str, state: ObservedState) -> TaskUpdate {
    TaskUpdate {
        task_id: task_id.to_owned(),
        agent_id: None,
        state,
        checks: CheckResults::default(),
        message: String::new(),
        image: None,
        addresses: Vec::new(),
    }
}

fn parse(line: &str) -> (Millis, Input) {
    let words: Vec<_> = line.split_whitespace().collect();
    let number = |index: usize| words[index].parse::<u64>().unwrap();
    let input = match words[1] {
        "put" => desired(spec(words[2], number(3) as u32), number(4)),
        "remove" => Input::Remove(words[2].to_owned()),
        "launch" => Input::Launched(vec![launch(words[2], words[3], number(4))]),
        "recover" => Input::Recovered(launch(words[2], words[3], number(4))),
        "task" => {
            let state = match words[3] {
                "starting" => ObservedState::Starting,
                "running" => ObservedState::Running,
                "unreachable" => ObservedState::Unreachable,
                "ended" => ObservedState::Ended,
                "vanished" => ObservedState::Lost,
                other => panic!("no such state: {other}"),
            };
            Input::Task(news(words[2], state))
        }
        "tick" => Input::Tick,
        other => panic!("no such input: {other}"),
    };
    (number(0), input)
}

fn show(effect: &Effect) -> String {
    match effect {
        Effect::Kill {
            task_id, drain_ms: 0, ..
        } => format!("kill {task_id}"),
        Effect::Kill { task_id, drain_ms, .. } => format!("kill {task_id} after {drain_ms}"),
        Effect::Revive => "revive".to_owned(),
        Effect::Suppress => "suppress".to_owned(),
        Effect::Forget(task_id) => format!("forget {task_id}"),
        Effect::Switch { service, base } => format!("switch {service} {base}"),
        Effect::SaveVolumeSet(volume_set) => {
            let exists = if volume_set.exists { " made" } else { "" };
            let obsolete = if volume_set.obsolete { " doomed" } else { "" };
            format!("home {} {}{exists}{obsolete}", volume_set.instance, volume_set.id)
        }
        Effect::SaveLaunches(launches) => format!("moved {}", launches.len()),
        Effect::DeleteVolumeSet(id) => format!("no home {id}"),
        Effect::Restarted { service, restarts } => format!("restarts {service} {restarts}"),
        Effect::Removed(id) => format!("removed {id}"),
        Effect::Completed { service, version } => format!("settled {service} {version}"),
        Effect::Failed { service, reason, .. } => format!("stuck {service}: {reason}"),
    }
}

/// Runs a script and compares the transcript: each input after `>`, then its effects and the pending instances.
#[track_caller]
fn check(transcript: &str) {
    let trimmed: Vec<_> = transcript
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    let mut plan = Plan::new(7);
    let mut got = Vec::new();
    for line in trimmed.iter().filter_map(|line| line.strip_prefix("> ")) {
        got.push(format!("> {line}"));
        let (now, input) = parse(line);
        let mut effects = Vec::new();
        plan.step(now, input, &mut effects);
        got.extend(effects.iter().map(show));
        let mut wanted: Vec<_> = plan.desired(now).map(|instance| instance.to_string()).collect();
        wanted.sort();
        if !wanted.is_empty() {
            got.push(format!("want {}", wanted.join(" ")));
        }
        // Update deadlines have their own tests.
        let wake = plan.wake_at(now).filter(|time| *time < 600_000);
        got.extend(wake.map(|time| format!("wake {time}")));
    }
    assert_eq!(got.join("\n"), trimmed.join("\n"));
}

#[test]
fn a_discoverable_instance_drains_before_it_is_killed() {
    let mut plan = Plan::new(7);
    let mut step = |input: Input| {
        let mut effects = Vec::new();
        plan.step(1, input, &mut effects);
        let kills = effects.iter().filter(|effect| matches!(effect, Effect::Kill { .. }));
        kills.map(show).collect::<Vec<_>>()
    };
    let mut wanted = spec("web", 3);
    wanted.drain_seconds = 3.0;
    step(desired(wanted, 1));
    step(Input::Launched(vec![launch("web.0", "a", 1), launch("web.1", "b", 1)]));
    step(Input::Task(news("web.0.a", ObservedState::Running)));
    step(Input::Recovered(launch("web.2", "c", 1)));
    let kills = step(Input::Remove("web".to_owned()));
    assert_eq!(
        kills,
        ["kill web.0.a after 3000", "kill web.1.b", "kill web.2.c after 3000"]
    );
    assert!(step(Input::Tick).is_empty());
}

#[test]
fn a_service_starts_and_ends() {
    check(
        "> 0 put web 2 1
         revive
         want web.0 web.1
         > 1 launch web.0 a 1
         want web.1
         > 1 launch web.1 b 1
         suppress
         > 2 task web.0.a starting
         > 3 task web.0.a running
         > 3 task web.1.b running
         settled web 1
         > 9 remove web
         kill web.0.a
         kill web.1.b
         > 10 task web.1.b ended
         forget web.1.b
         > 11 task web.0.a ended
         forget web.0.a
         removed web",
    );
}

#[test]
fn an_instance_that_was_stable_is_replaced_at_once_and_another_waits() {
    check(
        "> 0 put web 2 1
         revive
         want web.0 web.1
         > 0 launch web.0 a 1
         want web.1
         > 0 launch web.1 b 1
         suppress
         > 0 task web.0.a running
         > 9000 task web.1.b running
         settled web 1
         > 10000 task web.0.a ended
         restarts web 1
         forget web.0.a
         revive
         want web.0
         > 10000 task web.1.b ended
         restarts web 2
         forget web.1.b
         want web.0
         wake 10001
         > 10001 tick
         revive
         want web.0 web.1",
    );
}

#[test]
fn scale_down_kills_the_highest_indexes_and_scale_up_waits_for_them() {
    check(
        "> 0 put web 2 1
         revive
         want web.0 web.1
         > 0 launch web.0 a 1
         want web.1
         > 0 launch web.1 b 1
         suppress
         > 1 task web.1.b running
         > 2 put web 1 1
         kill web.1.b
         > 3 put web 2 1
         > 4 task web.1.b ended
         forget web.1.b
         revive
         want web.1",
    );
}

#[test]
fn a_change_takes_one_running_instance_at_a_time() {
    check(
        "> 0 put web 2 1
         revive
         want web.0 web.1
         > 0 launch web.0 a 1
         want web.1
         > 0 launch web.1 b 1
         suppress
         > 1 task web.0.a running
         > 1 task web.1.b running
         settled web 1
         > 2 put web 2 2
         kill web.0.a
         > 3 task web.0.a ended
         forget web.0.a
         revive
         want web.0
         > 4 launch web.0 c 2
         suppress
         > 5 task web.0.c starting
         > 6 task web.0.c running
         kill web.1.b
         > 7 task web.1.b ended
         forget web.1.b
         revive
         want web.1",
    );
}

#[test]
fn recovered_tasks_are_adopted() {
    check(
        "> 0 put web 2 1
         revive
         want web.0 web.1
         > 0 recover web.1 new 1
         want web.0
         > 0 recover web.1 old 1
         kill web.1.old
         want web.0
         > 0 recover gone.0 a 1
         kill gone.0.a
         want web.0
         > 0 recover web.5 a 1
         kill web.5.a
         want web.0
         > 2 task web.1.new running
         want web.0
         > 3 task web.1.old vanished
         forget web.1.old
         want web.0
         > 4 task web.5.a ended
         forget web.5.a
         want web.0
         > 5 task web.0.nobodys running
         settled web 1
         suppress",
    );
}

#[test]
fn a_task_that_returns_is_kept_only_where_it_was_not_replaced() {
    check(
        "> 0 put web 2 1
         revive
         want web.0 web.1
         > 0 launch web.0 a 1
         want web.1
         > 0 launch web.1 b 1
         suppress
         > 1 task web.0.a running
         > 1 task web.1.b running
         settled web 1
         > 2 task web.0.a unreachable
         restarts web 1
         revive
         want web.0
         > 2 task web.1.b unreachable
         restarts web 2
         revive
         want web.0 web.1
         > 3 launch web.1 c 1
         want web.0
         > 4 task web.0.a running
         suppress
         > 4 task web.1.b running
         kill web.1.b
         > 5 task web.1.b running
         > 6 task web.1.b ended
         forget web.1.b",
    );
}

#[test]
fn tasks_with_unknown_ids_are_killed() {
    check(
        "> 0 task sleeper running
         kill sleeper
         suppress
         > 1 task sleeper ended
         forget sleeper
         > 2 task web.0.a starting
         kill web.0.a",
    );
}

#[test]
fn an_unreachable_instance_is_replaced_after_the_configured_timeout() {
    let patient = ServiceSpec {
        partition: Partition::Replace {
            replace_after_seconds: 60.0,
        },
        ..spec("web", 1)
    };
    let mut plan = Plan::new(1);
    let step = |plan: &mut Plan, now, input| plan.step(now, input, &mut Vec::new());
    step(&mut plan, 0, desired(patient, 1));
    step(&mut plan, 0, Input::Launched(vec![launch("web.0", "a", 1)]));
    step(&mut plan, 5, parse("5 task web.0.a running").1);
    step(&mut plan, 10, parse("10 task web.0.a unreachable").1);
    assert_eq!(plan.wake_at(10), Some(60_010));
    step(&mut plan, 60_009, Input::Tick);
    assert!(plan.desired(60_009).next().is_none());
    step(&mut plan, 60_010, Input::Tick);
    assert_eq!(plan.desired(60_010).count(), 1);
}

#[test]
fn backoff_grows_to_its_maximum_and_resets() {
    let backoff = Backoff {
        initial_ms: 100,
        max_ms: 1_000,
        factor: 2.0,
        reset_after_seconds: 5.0,
    };
    let mut plan = Plan::new(3);
    plan.step(
        0,
        desired(
            ServiceSpec {
                backoff,
                ..spec("web", 1)
            },
            1,
        ),
        &mut Vec::new(),
    );
    let mut now = 0;
    for (ran_ms, wait) in [
        (0, 100),
        (10, 200),
        (10, 400),
        (10, 800),
        (10, 1_000),
        (10, 1_000),
        (5_000, 0),
        (10, 100),
    ] {
        let launch = launch("web.0", &now.to_string(), 1);
        let task = format!("{now} task {}", launch.task_id);
        plan.step(now, Input::Launched(vec![launch]), &mut Vec::new());
        plan.step(now, parse(&format!("{task} running")).1, &mut Vec::new());
        now += ran_ms;
        plan.step(now, parse(&format!("{task} ended")).1, &mut Vec::new());
        let Phase::Missing { due } = plan.services()["web"].slots[&0].phase else {
            panic!("not missing")
        };
        assert!(
            (wait / 2..=wait).contains(&(due - now)),
            "waits {} of {wait}",
            due - now
        );
        now = due;
    }
}

#[test]
fn a_lost_launch_does_not_increase_the_backoff() {
    let mut plan = Plan::new(3);
    plan.step(0, desired(spec("web", 1), 1), &mut Vec::new());
    for now in 0..100 {
        let launch = launch("web.0", &now.to_string(), 1);
        let task_id = launch.task_id.clone();
        plan.step(now, Input::Launched(vec![launch]), &mut Vec::new());
        plan.step(now, parse(&format!("{now} task {task_id} vanished")).1, &mut Vec::new());
    }
    assert_eq!(plan.services()["web"].slots[&0].failures, 0);
}

#[test]
fn recovered_tasks_are_not_killed_before_reconciliation() {
    check(
        "> 0 put web 2 2
         revive
         want web.0 web.1
         > 0 recover web.0 a 1
         want web.1
         > 0 recover web.1 b 1
         suppress
         > 1 tick
         > 2 task web.1.b running
         > 3 task web.0.a running
         kill web.0.a",
    );
}
