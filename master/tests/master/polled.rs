//! Tests that large, repeatedly polled responses include every earlier change.

use std::collections::BTreeMap;

use proffer_proto::v1::TaskState;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::plain::ask;

/// Enough tasks for a large response.
const TASKS: usize = 2_100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn each_answer_has_the_changes_before_it() -> anyhow::Result<()> {
    let mut cluster = Cluster::start().await?;
    let ids: Vec<String> = (0..TASKS).map(|number| format!("many-{number}")).collect();
    cluster.launch_all(&ids, (0.001, 0.01)).await?;
    let mut expected: BTreeMap<&str, &str> = ids.iter().map(|id| (id.as_str(), "TASK_STAGING")).collect();
    expected.insert("t1", "TASK_RUNNING");
    let questions = [
        (
            ("POST /api/v1", r#"{"type":"GET_STATE"}"#),
            ("/get_state/get_tasks/tasks", "/task_id/value"),
        ),
        (("GET /state", ""), ("/frameworks/0/tasks", "/id")),
    ];
    let mut changed = ids.iter().step_by(TASKS / 30);
    for ((line, body), (list, id)) in questions {
        for (round, task) in changed.by_ref().take(12).enumerate() {
            let state = [TaskState::TaskRunning, TaskState::TaskFailed][round % 2];
            cluster.update(task, state).await?;
            expected.insert(task, state.as_str_name());
            let headers = [("content-type", "application/json")];
            let answer = ask(cluster.address(), line, &headers, body.as_bytes()).await?;
            let answer: Value = serde_json::from_slice(&answer.body)?;
            let tasks = answer.pointer(list).and_then(Value::as_array).expect("a list");
            let told = tasks
                .iter()
                .filter_map(|task| task.pointer(id)?.as_str().zip(task["state"].as_str()));
            assert_eq!(tasks.len(), expected.len());
            let told: BTreeMap<_, _> = told.collect();
            let wrong = expected.iter().filter(|(id, state)| told.get(*id) != Some(state));
            let wrong = Vec::from_iter(wrong.map(|(id, state)| (id, state, told.get(id))));
            assert!(wrong.is_empty(), "{line}, round {round}: {wrong:?}");
        }
    }
    cluster.stop().await
}
