//! Task bounds: who sets them, how they are inherited, and their effect on each way to launch a task.

use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::quota::{ListResponse, TaskBounds, UpdateRequest};
use proffer_proto::v1::offer::{Operation, operation};
use proffer_proto::v1::scheduler::call::{Accept, accept::Gang};
use proffer_proto::v1::{self, TaskInfo, executor_info, scheduler, value};

use super::authorization::caller;
use super::malformed::{operation, task};
use super::{World, command, resources};
use crate::{Answer, Config, Effect, Input, QuotaCall};

fn call(world: &mut World, who: &str, call: QuotaCall) -> Answer {
    world.last.clear();
    let (request, caller, call) = (world.request(), caller(who), Box::new(call));
    world.step(Input::Quotas { request, caller, call });
    let answer = world.last.iter().find_map(|effect| match effect {
        Effect::Answer { answer, .. } => Some(answer.clone()),
        _ => None,
    });
    answer.expect("an answer")
}

/// Parses `ROLE NAME=AMOUNT...`.
fn bounds(text: &str) -> TaskBounds {
    let amount = |name: &str| text.split(' ').find_map(|word| word.strip_prefix(name)?.parse().ok());
    TaskBounds {
        role: text.split(' ').next().expect("a role").to_owned(),
        disk_default: amount("default="),
        disk_max: amount("max="),
        cpus_limit_max: amount("cpus="),
        mem_limit_max: amount("mem="),
    }
}

fn set(world: &mut World, who: &str, texts: &[&str]) -> Answer {
    let update = UpdateRequest {
        update_quota: None,
        task_bounds: texts.iter().copied().map(bounds).collect(),
    };
    call(world, who, QuotaCall::Update(update))
}

fn list(world: &mut World, who: &str) -> ListResponse {
    match call(world, who, QuotaCall::ListTaskBounds) {
        Answer::TaskBounds(list) => *list,
        other => panic!("{other:?}"),
    }
}

/// A framework `f1` in the role `b/x`, with an offer of the agent `a1`.
fn world(texts: &[&str]) -> World {
    let mut world = World::new(Config::default());
    world.line("0ms level 5");
    assert_eq!(set(&mut world, "admin", texts), Answer::Accepted);
    world.line("0ms f1 subscribes roles=b/x");
    world.line("0ms a1 registers cpus:4;mem:1024;disk:1000");
    world
}

/// A way to launch a task, with the resources of its executor.
#[derive(Debug, Clone, Copy)]
enum Way {
    Command,
    Gang,
    Executor(&'static str),
    Pod(&'static str),
}

const WAYS: [Way; 4] = [Way::Command, Way::Gang, Way::Executor("mem:32"), Way::Pod("mem:32")];

fn accept(way: Way, info: TaskInfo) -> Accept {
    let executor = |text: &str, kind: executor_info::Type| v1::ExecutorInfo {
        executor_id: "e1".into(),
        r#type: Some(kind as i32),
        command: (kind == executor_info::Type::Custom).then(command),
        resources: resources(text),
        ..v1::ExecutorInfo::default()
    };
    let launch = |info| Operation {
        launch: Some(operation::Launch { task_infos: vec![info] }),
        ..operation(operation::Type::Launch)
    };
    let mut accept = Accept::default();
    match way {
        Way::Command => accept.operations.push(launch(info)),
        Way::Gang => {
            let gang = Gang {
                id: "g1".to_owned(),
                members: vec![info],
                ..Gang::default()
            };
            accept.gang = Some(gang);
        }
        Way::Executor(text) => accept.operations.push(launch(TaskInfo {
            command: None,
            executor: Some(Box::new(executor(text, executor_info::Type::Custom))),
            ..info
        })),
        Way::Pod(text) => accept.operations.push(Operation {
            launch_group: Some(Box::new(operation::LaunchGroup {
                executor: executor(text, executor_info::Type::Default),
                task_group: v1::TaskGroupInfo { tasks: vec![info] },
            })),
            ..operation(operation::Type::LaunchGroup)
        }),
    }
    accept
}

/// Returns the default disk that the agent gets, or the refusal.
fn submit(world: &mut World, framework: &str, way: Way, info: TaskInfo) -> Result<Option<f64>, String> {
    let offers = world.open_offers(framework);
    let call = scheduler::Call {
        framework_id: Some(world.id(framework).into()),
        r#type: Some(scheduler::call::Type::Accept as i32),
        accept: Some(Accept {
            offer_ids: offers.iter().map(|(offer, _)| world.offer_id(offer)).collect(),
            ..accept(way, info)
        }),
        ..scheduler::Call::default()
    };
    let (request, stream, call) = (world.request(), world.stream(framework), Box::new(call));
    let effects = world.step(Input::SchedulerCall { request, stream, call });
    let outcome = effects.iter().find_map(|effect| match effect {
        Effect::SendAgent { message, .. } => match &message.body {
            Some(ToAgent::Launch(launch)) => Some(Ok(launch.tasks[0].limits.get("disk").map(|disk| disk.value))),
            _ => None,
        },
        Effect::SendEvent { event, .. } => Some(Err(event.update.as_ref()?.status.message().to_owned())),
        Effect::Answer {
            answer: Answer::Rejected(rejection),
            ..
        } => Some(Err(rejection.to_string())),
        _ => None,
    });
    outcome.unwrap_or_else(|| panic!("{effects:?}"))
}

fn launch(mut world: World, way: Way, requested: &str, limits: &[(&str, f64)]) -> Result<Option<f64>, String> {
    let limit = |(name, value): &(&str, f64)| ((*name).to_owned(), value::Scalar { value: *value });
    let info = TaskInfo {
        resources: resources(requested),
        limits: limits.iter().map(limit).collect(),
        ..task(&world)
    };
    submit(&mut world, "f1", way, info)
}

#[track_caller]
fn assert_refused(outcome: Result<Option<f64>, String>, text: &str) {
    assert!(
        outcome.as_ref().is_err_and(|message| message.contains(text)),
        "{outcome:?}"
    );
}

#[test]
fn bounds_hold_for_every_way_to_launch() {
    let world = || world(&["b default=10 max=100 cpus=1 mem=64"]);
    for way in WAYS {
        assert_eq!(
            launch(world(), way, "mem:32", &[("mem", 64.0)]),
            Ok(Some(10.0)),
            "{way:?}"
        );
        assert_eq!(
            launch(world(), way, "mem:90", &[("mem", 90.0)]),
            Ok(Some(10.0)),
            "{way:?}"
        );
        let refusal = "`proffer quota set b --disk-max 101`";
        assert_refused(launch(world(), way, "mem:32;disk:101", &[]), refusal);
        for (resource, limit, refusal) in [
            ("mem", 65.0, "is 65, but the role b has mem_limit_max 64"),
            ("mem", f64::INFINITY, "--mem-limit-max none"),
            ("cpus", 1.5, "--cpus-limit-max 1.5"),
            ("cpus", f64::INFINITY, "--cpus-limit-max none"),
            ("disk", 500.0, "limits of `cpus` and `mem` only"),
        ] {
            assert_refused(launch(world(), way, "mem:32", &[(resource, limit)]), refusal);
        }
    }
    for way in [Way::Executor("disk:101"), Way::Pod("disk:101")] {
        assert_refused(
            launch(world(), way, "mem:32", &[]),
            "executor.resources` contain disk:101",
        );
    }
}

#[test]
fn the_default_goes_to_every_directory_without_a_limit() {
    for (way, requested, default) in [
        (Way::Command, "mem:32;disk:50", None),
        (Way::Executor("disk:50"), "mem:32", None),
        (Way::Pod("disk:50"), "mem:32", Some(10.0)),
        (Way::Pod("mem:32"), "mem:32;disk:50", Some(10.0)),
        (Way::Pod("disk:50"), "mem:32;disk:50", None),
    ] {
        assert_eq!(
            launch(world(&["b default=10"]), way, requested, &[]),
            Ok(default),
            "{way:?}"
        );
    }
    for way in WAYS {
        assert_refused(launch(world(&["b default=0"]), way, "mem:32", &[]), "contain no `disk`");
    }
    let in_pod = launch(world(&["b default=0"]), Way::Pod("mem:32"), "mem:32;disk:50", &[]);
    assert_eq!(in_pod, Ok(Some(50.0)));
}

#[test]
fn the_nearest_default_applies_within_the_lowest_maximum() {
    let default = |texts: &[&str]| launch(world(texts), Way::Command, "mem:32", &[]);
    assert_eq!(default(&["a default=10", "b/x/y default=10", "b/xy max=10"]), Ok(None));
    assert_eq!(default(&["b max=30"]), Ok(Some(30.0)));
    assert_eq!(default(&["b default=10", "b/x default=20"]), Ok(Some(20.0)));
    assert_eq!(default(&["b max=15", "b/x default=20 max=50"]), Ok(Some(15.0)));
    let refused = launch(
        world(&["b mem=64", "b/x mem=500"]),
        Way::Command,
        "mem:32",
        &[("mem", 99.0)],
    );
    assert_refused(refused, "the role b has mem_limit_max 64");
}

#[test]
fn an_older_agent_gets_no_task_with_a_default_disk() {
    let mut world = world(&["b default=10"]);
    let leader = world.master.leader.as_mut().expect("a leader");
    let slot = leader.agents.iter().next().expect("an agent").0;
    leader.agents[slot].version = "0.1.0".to_owned();
    assert_refused(launch(world, Way::Command, "mem:32", &[]), "upgrade the agent");
}

#[test]
fn a_team_sees_its_bounds_but_cannot_lift_them() {
    let mut world = world(&["a max=5", "b max=10"]);
    world.line("as admin");
    world.line("0ms access add bert manage=b run=b");
    world.line("0ms access add xena run=b/x");
    for who in ["bert", "xena"] {
        for text in ["b", "b/x default=99"] {
            assert!(matches!(set(&mut world, who, &[text]), Answer::Forbidden(_)));
        }
        let listed = list(&mut world, who);
        assert_eq!(listed.task_bounds, [bounds("b max=10")]);
        assert!(listed.read_only_reason.is_some());
    }
    assert_eq!(list(&mut world, "admin").read_only_reason, None);
}

#[test]
fn the_released_calls_keep_the_bounds_and_so_does_a_snapshot() {
    let mut world = world(&["b max=10"]);
    for line in ["0ms operator quotas b=/cpus,9", "0ms operator quotas b=/"] {
        assert_eq!(world.answer(line), Answer::Accepted);
        assert_eq!(list(&mut world, "admin").task_bounds, [bounds("b max=10")]);
    }
    let stored = world.master.registry().quotas;
    assert_eq!(stored[0].task_bounds.and_then(|bounds| bounds.disk_max), Some(10_000));
    assert_eq!(set(&mut world, "admin", &["b"]), Answer::Accepted);
    assert_eq!(world.master.registry().quotas, []);
}

#[test]
fn bounds_need_masters_that_enforce_them_and_valid_amounts() {
    let mut world = World::new(Config::default());
    world.line("0ms level 4");
    assert!(matches!(
        set(&mut world, "admin", &["b max=10"]),
        Answer::FailedPrecondition(_)
    ));
    assert!(list(&mut world, "admin").read_only_reason.is_some());
    world.line("0ms level 5");
    for invalid in [
        "b max=0",
        "b default=0.5",
        "b default=9 max=8",
        "b mem=inf",
        "b cpus=-1",
        "b/ max=5",
    ] {
        assert!(
            matches!(set(&mut world, "admin", &["a max=5", invalid]), Answer::Rejected(_)),
            "{invalid}"
        );
    }
    assert_eq!(list(&mut world, "admin").task_bounds, []);
}

#[test]
fn large_metadata_of_one_team_leaves_room_for_another() {
    let mut world = World::new(Config::default());
    world.line("0ms a1 registers cpus:4;mem:1024");
    let mut launched = Vec::new();
    for (number, team) in (1..).zip(["a", "a", "a", "a", "a/x", "b"]) {
        let framework = format!("f{number}");
        world.line(&format!("0ms {framework} subscribes roles={team} timeout=10"));
        let info = TaskInfo {
            name: "n".repeat(3 << 20),
            resources: resources("mem:32"),
            ..task(&world)
        };
        launched.push(submit(&mut world, &framework, Way::Command, info).is_ok());
        world.out.clear();
    }
    assert_eq!(launched, [true, true, true, true, false, true]);
}
