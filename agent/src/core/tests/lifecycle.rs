//! Transcript tests of stop signals, before-stop commands and the requests of schedulers.

use proffer_proto::internal::link::{self, master_message};
use proffer_proto::lifecycle::{BEFORE_STOP_VARIABLE, EXECUTOR_ID, Request, STOP_SIGNAL_LABEL, StopReason};
use proffer_proto::{secrets, v1};

use super::run;
use crate::core::{CommandKind, CommandResult, Input};
use crate::spec::ContainerId;

/// - `request f t id`: the framework `f` asks to run a command in the task `t`
/// - `removes t`: the framework sets the stop reason `remove`
/// - `finished c1 id [error]`: the result of a command; the ID `stop` is the before-stop command
pub(super) fn input(verb: &str, arguments: &[&str]) -> Option<Input> {
    let (framework, request) = match verb {
        "request" => {
            let request = Request::Run {
                task_id: arguments[1].into(),
                id: arguments[2].into(),
                command: "gate".into(),
                timeout_ms: 3000,
            };
            (arguments[0], request)
        }
        "removes" => {
            let (task_id, reason) = (arguments[0].into(), StopReason::Remove);
            ("f", Request::SetStopReason { task_id, reason })
        }
        "finished" => {
            let kind = match arguments[1] {
                "stop" => CommandKind::BeforeStop(StopReason::Restart),
                id => CommandKind::Requested(id.into()),
            };
            let result = CommandResult {
                error: arguments.get(2).map(|error| (*error).into()),
                output: "out".into(),
                has_container_exited: false,
            };
            return Some(Input::CommandFinished(ContainerId(arguments[0].into()), kind, result));
        }
        _ => return None,
    };
    let body = master_message::Body::FrameworkMessage(link::FrameworkMessage {
        framework_id: framework.into(),
        executor_id: EXECUTOR_ID.into(),
        data: request.encode(),
    });
    Some(Input::Message(1, link::MasterMessage { body: Some(body) }))
}

/// Adds the before-stop command `flush`, and the stop signal that follows `db` in the task's ID.
pub(super) fn add_stop_settings(task: &mut v1::TaskInfo) {
    task.labels.get_or_insert_default().labels.push(v1::Label {
        key: STOP_SIGNAL_LABEL.into(),
        value: Some(task.task_id.value[2..].into()),
    });
    let environment = task.command.get_or_insert_default().environment.get_or_insert_default();
    environment.variables.push(v1::environment::Variable {
        name: BEFORE_STOP_VARIABLE.into(),
        r#type: Some(v1::environment::variable::Type::Secret.into()),
        secret: Some(secrets::of(b"flush")),
        value: None,
    });
}

const RUNNING: &str = "0 attach\n0 registered\n0 launch dbINT health\n0 started c1 42\n0 ack dbINT u1\n";

/// Runs `setup`, then the inputs of a transcript. Compares only the effects that these tests are about.
fn check(setup: &str, expected: &str) {
    let expected: Vec<&str> = expected.lines().map(str::trim).collect();
    let script: Vec<&str> = expected.iter().filter_map(|line| line.strip_prefix("> ")).collect();
    let transcript = run(&format!("{setup}\n{}", script.join("\n")));
    let is_relevant = |line: &&str| {
        let prefixes = [
            ">",
            "run ",
            "terminate ",
            "destroy ",
            "send message",
            "send u2 dbINT killed",
        ];
        prefixes.iter().any(|prefix| line.starts_with(prefix))
    };
    let lines = transcript[run(setup).len()..].lines().filter(is_relevant);
    let lines: Vec<String> = lines.map(|line| line.replace(" of proffer.lifecycle:", "")).collect();
    assert_eq!(lines, expected, "\n{transcript}");
}

#[test]
fn the_signal_follows_the_before_stop_command_and_its_failure_is_reported() {
    check(
        RUNNING,
        "> 0 kill dbINT
           run `flush` in c1 as BeforeStop(Restart) for 4s
         > 1 kill dbINT
         > 10 finished c1 stop refused
           terminate c1 by 2
         > 4000 tick
         > 4001 exit c1 code 0
           send u2 dbINT killed (killed on request; exited with code 0; its before-stop command failed: refused)",
    );
}

#[test]
fn a_slow_command_leaves_a_fifth_of_the_grace_period_to_the_signal() {
    check(
        RUNNING,
        "> 0 kill dbINT 60000
           run `flush` in c1 as BeforeStop(Restart) for 48s
         > 1000 kill dbINT 1000
         > 1799 tick
         > 1800 tick
           terminate c1 by 2
         > 1900 finished c1 stop
         > 2000 tick
           destroy c1",
    );
    check(RUNNING, "> 0 kill dbINT 0\ndestroy c1");
}

#[test]
fn the_stop_reason_and_the_command_survive_a_restart() {
    check(
        RUNNING,
        r#"> 0 removes dbINT
             send message {"type":"stop_reason_set","task_id":"dbINT","reason":"remove"}
           > 0 kill dbINT
             run `flush` in c1 as BeforeStop(Remove) for 4s
           > 2500 restart
           > 2500 found c1 running
             run `flush` in c1 as BeforeStop(Remove) for 2s
           > 2600 finished c1 stop
             terminate c1 by 2
           > 2700 restart
           > 2700 found c1 running
             terminate c1 by 2"#,
    );
}

#[test]
fn a_failed_health_check_is_a_restart_whatever_the_scheduler_has_set() {
    check(
        &format!("{RUNNING}0 removes dbINT\n4000 tick\n4000 checked c1 health 1 refused\n4500 tick"),
        "> 4500 checked c1 health 2 refused
           run `flush` in c1 as BeforeStop(Restart) for 4s",
    );
}

#[test]
fn a_task_of_a_group_runs_its_command_when_another_fails() {
    let transcript = run("0 attach
         0 registered
         0 group p new dbQUIT side
         0 started c1.c2 42
         0 started c1.c3 43
         1 exit c1.c3 code 1
         2 finished c1.c2 stop");
    assert!(transcript.contains("run `flush` in c1.c2"), "{transcript}");
    assert!(transcript.ends_with("terminate c1.c2 by 3\n"), "{transcript}");
}

#[test]
fn an_unknown_stop_signal_is_rejected() {
    let transcript = run("0 attach\n0 registered\n0 launch dbSTOPP");
    let error = "error task_invalid (labels: proffer/stop-signal is `STOPP`";
    assert!(transcript.contains(error), "{transcript}");
}

#[test]
fn a_repeated_request_does_not_run_twice() {
    check(
        RUNNING,
        r#"> 0 request f dbINT a
             run `gate` in c1 as Requested("a") for 3s
           > 1 request f dbINT a
           > 2 finished c1 a
             send message {"type":"ran","task_id":"dbINT","id":"a","error":null,"output":"out"}
           > 3 request f dbINT b
             run `gate` in c1 as Requested("b") for 3s
           > 4 restart
           > 4 found c1 running
           > 4 attach
           > 4 registered
           > 5 request f dbINT a
             send message {"type":"ran","task_id":"dbINT","id":"a","error":null,"output":"out"}
           > 6 request f dbINT b
             send message {"type":"ran","task_id":"dbINT","id":"b","error":"the agent restarted while the command ran","output":""}"#,
    );
}

#[test]
fn a_framework_reaches_only_its_own_running_tasks() {
    check(
        &format!("{RUNNING}0 launch t"),
        r#"> 0 request other dbINT a
             send message {"type":"ran","task_id":"dbINT","id":"a","error":"the task is not running","output":""}
           > 0 request f t a
             send message {"type":"ran","task_id":"t","id":"a","error":"the task is not running","output":""}"#,
    );
}

#[test]
fn running_commands_are_limited_and_never_forgotten() {
    let finished: String = (0..20)
        .map(|id| format!("0 request f dbINT {id}\n0 finished c1 {id}\n"))
        .collect();
    let running = "0 request f dbINT b\n0 request f dbINT c\n0 request f dbINT d";
    check(
        &format!("{RUNNING}0 request f dbINT a\n{finished}{running}"),
        r#"> 1 request f dbINT a
           > 1 request f dbINT e
             send message {"type":"ran","task_id":"dbINT","id":"e","error":"too many running commands: the limit is 4","output":""}"#,
    );
}
