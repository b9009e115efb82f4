//! Tests of the records of finished tasks.

use proffer_proto::internal::tasks::Sandboxes;

use super::*;

pub(super) fn is_record(effect: &Effect) -> bool {
    matches!(effect, Effect::Checkpoint(record) if matches!(record.body, Some(RecordBody::Finished(_))))
}

fn finished(script: &str) -> Vec<String> {
    let describe = |record: Record| match record.body? {
        RecordBody::Finished(record) => Some(format!(
            "{} {}..{} {} {:?}",
            state(record.task.state),
            (record.started_us() + 500) / 1000,
            (record.ended_us() + 500) / 1000,
            record.sandbox_path().trim_start_matches("/frameworks/f/executors/"),
            record.sandbox(),
        )),
        _ => None,
    };
    let records = written(&format!("0 attach\n0 registered\n{script}"));
    records.into_iter().filter_map(describe).collect()
}

#[test]
fn every_end_of_a_command_task_is_recorded_once() {
    for (script, expected) in [
        (
            "2 started c1 42\n5 exit c1 code 0\n6 restart",
            "finished 1..5 t/runs/c1 Collected",
        ),
        ("2 failed c1 no such program", "failed 1..2 t/runs/c1 NeverCreated"),
        (
            "2 started c1 42\n8 restart\n9 found c1 code 3 4",
            "failed 1..4 t/runs/c1 Collected",
        ),
        (
            "2 started c1 42\n3 reboot\n4 found c1 unknown",
            "lost 1..4 t/runs/c1 Collected",
        ),
        (
            "2 started c1 42\n3 remove\n4 exit c1 signal 15",
            "killed 1..4 t/runs/c1 Collected",
        ),
        (
            "2 started c1 42\n3 gone\n4 exit c1 signal 15",
            "killed 1..4 t/runs/c1 Collected",
        ),
    ] {
        assert_eq!(finished(&format!("1 launch t\n{script}")), [expected], "{script}");
    }
}

#[test]
fn tasks_of_pods_and_custom_executors_are_recorded_with_their_sandboxes() {
    let records = finished(
        "1 group p new t1
         2 started c1.c2 42
         3 exit c1.c2 code 0
         4 custom e new e1 e2
         5 started c3 44
         6 subscribe e 7
         7 update e e1 finished 9
         8 exit c3 code 1",
    );
    let expected = [
        "finished 1..3 p/runs/c1/tasks/t1 Collected",
        "finished 4..7 e/runs/c3 Collected",
        "failed 4..8 e/runs/c3 NeverCreated",
    ];
    assert_eq!(records, expected);
}

#[test]
fn a_task_of_a_removed_framework_is_listed_while_it_terminates() {
    let core = play("0 attach\n0 registered\n1 launch t\n2 started c1 42\n3 remove").core;
    let records = core.unlisted_tasks();
    assert_eq!(
        (records.len(), records[0].ended_us, records[0].run()),
        (1, None, Some("c1"))
    );
    let owners = |executor: &str| {
        let (framework_id, executor_id) = ("f".to_owned(), Some(executor.to_owned()));
        core.active_owners(&Sandboxes {
            framework_id,
            executor_id,
        })
        .len()
    };
    assert_eq!((owners("t"), owners("other")), (1, 0));
}
