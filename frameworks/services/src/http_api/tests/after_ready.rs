//! Tests of `after_ready` steps against a scripted agent.

use proffer_proto::lifecycle::{EXECUTOR_ID, Reply, Request as AgentRequest};
use proffer_proto::v1::scheduler::{Event, event};

use super::*;

/// Waits for a request to run `line` that is not among `seen`, and answers it.
async fn answer(bench: &mut Bench, seen: &mut Vec<String>, line: &str, error: Option<&str>) {
    let (task_id, id, command) = loop {
        let message = bench.master.call(call::Type::Message).await.message.unwrap();
        match AgentRequest::decode(&message.data) {
            Some(AgentRequest::Run {
                task_id, id, command, ..
            }) if !seen.contains(&id) => break (task_id, id, command),
            _ => {}
        }
    };
    assert_eq!(command, line);
    seen.push(id.clone());
    let reply = Reply::Ran {
        task_id,
        id,
        error: error.map(str::to_owned),
        output: "MARKER\nof a step".to_owned(),
    };
    bench.master.send(Event {
        r#type: Some(event::Type::Message.into()),
        message: Some(event::Message {
            agent_id: "a1".into(),
            executor_id: EXECUTOR_ID.into(),
            data: reply.encode(),
        }),
        ..Event::default()
    });
}

#[tokio::test]
async fn steps_run_in_order_are_retried_and_show_their_output_only_to_readers() {
    let (mut bench, mut seen) = (Bench::start().await, Vec::new());
    let fields = "command: x, after_ready: [{name: a, command: 'seed {{service}}'}, {name: b, command: next}]";
    assert_eq!(bench.put(&anna(), "shop", fields).await.0, 201);
    assert_eq!(bench.status("shop").pending[0].index, None);
    let task = bench.launch_on("a").await.remove(0);
    let running = testing::status(&task.task_id, "a1", TaskState::TaskRunning);
    bench.master.update(running);

    answer(&mut bench, &mut seen, "seed shop", Some("exited with code 1")).await;
    bench
        .until(|catalogue| catalogue.services["shop"].pending[0].output.is_some())
        .await;
    let (_, own) = bench.ask(&anna(), "GET /v1/services/shop", "").await;
    assert_eq!(
        own["instances"][0]["waits_for"],
        "the after_ready step `a` has not succeeded yet; it failed: exited with code 1; its output: MARKER of a step"
    );
    let lister = caller(Right::List, &["all"], "nobody");
    let listed = bench.ask(&lister, "GET /v1/services/shop", "").await.1.to_string();
    assert!(listed.contains("code 1") && !listed.contains("MARKER"), "{listed}");

    answer(&mut bench, &mut seen, "seed shop", None).await;
    answer(&mut bench, &mut seen, "next", None).await;
    bench
        .until(|catalogue| catalogue.services["shop"].pending.is_empty())
        .await;
    assert_eq!(bench.ask(&anna(), "POST /v1/services/shop/restart", "").await.0, 200);
    assert_eq!(bench.status("shop").pending, []);
    let (_, versions) = bench.ask(&anna(), "GET /v1/services/shop/versions", "").await;
    assert_eq!(versions["after_ready_done"], json!(["a", "b"]));
}
