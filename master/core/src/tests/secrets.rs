//! Agents get the secrets of tasks and executors, but API readers do not.

use proffer_proto::v1::environment::{Variable, variable};
use proffer_proto::v1::offer::{Operation, operation};
use proffer_proto::v1::{self, executor_info, health_check, master};

use super::malformed::{accept, operation, scalar, task, world};
use crate::{Answer, Caller, Effect, Input};

fn command() -> v1::CommandInfo {
    let variable = Variable {
        name: "TOKEN".to_owned(),
        r#type: Some(variable::Type::Secret as i32),
        secret: Some(proffer_proto::secrets::of(b"s3cret")),
        value: None,
    };
    v1::CommandInfo {
        environment: Some(v1::Environment {
            variables: vec![variable],
        }),
        ..super::command()
    }
}

fn holds_secret(message: &impl prost::Message) -> bool {
    message.encode_to_vec().windows(6).any(|part| part == b"s3cret")
}

#[test]
fn answers_hold_no_secret() {
    let mut world = world();
    let check = v1::HealthCheck {
        r#type: Some(health_check::Type::Command as i32),
        command: Some(command()),
        ..v1::HealthCheck::default()
    };
    let checked = v1::TaskInfo {
        health_check: Some(Box::new(check)),
        ..task(&world)
    };
    let executor = v1::ExecutorInfo {
        executor_id: "e1".into(),
        r#type: Some(executor_info::Type::Custom as i32),
        command: Some(command()),
        resources: vec![scalar("mem", 32.0)],
        ..v1::ExecutorInfo::default()
    };
    let executed = v1::TaskInfo {
        task_id: "twin".into(),
        command: None,
        executor: Some(Box::new(executor)),
        ..task(&world)
    };
    let launch = operation::Launch {
        task_infos: vec![checked, executed],
    };
    let call = accept(&world, |accept| {
        accept.operations = vec![Operation {
            launch: Some(launch),
            ..operation(operation::Type::Launch)
        }];
    });
    let input = Input::SchedulerCall {
        request: world.request(),
        stream: world.stream("f1"),
        call: Box::new(call),
    };
    let effects = world.step(input);
    let launches = effects.iter().filter(|effect| match effect {
        Effect::SendAgent { message, .. } => holds_secret(&**message),
        _ => false,
    });
    assert!(launches.count() > 0, "{effects:?}");
    for kind in [
        master::call::Type::GetState,
        master::call::Type::GetTasks,
        master::call::Type::GetExecutors,
        master::call::Type::GetFrameworks,
        master::call::Type::GetAgents,
        master::call::Type::GetOperations,
    ] {
        let call = Box::new(master::Call {
            r#type: Some(kind as i32),
            ..master::Call::default()
        });
        let request = world.request();
        let caller = Caller::default();
        let effects = world.step(Input::Operator { request, caller, call });
        let [
            Effect::Answer {
                answer: Answer::Response(response),
                ..
            },
        ] = effects.as_slice()
        else {
            panic!("{effects:?}");
        };
        assert!(!holds_secret(&**response), "{kind:?}");
    }
}
