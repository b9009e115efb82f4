//! Tests of the documented format of each event type.

use proffer_proto::internal::link::agent_message::Body;
use proffer_proto::internal::link::{ExecutorMessage, master_message};
use proffer_proto::v1::TaskState;
use serde_json::{Value, json};

use super::agent::Agent;
use super::calls::{launch, task};
use super::scheduler::{Scheduler, framework, subscribe};
use crate::common::{master, operator};

#[tokio::test]
async fn offers_updates_messages_and_failures_are_told() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut scheduler = Scheduler::subscribe(&server, &framework("tasks")).await?;
    let mut agent = Agent::start(&server, "agent1").await?;
    let id = scheduler.id["value"].as_str().unwrap_or_default().to_owned();

    let offer = scheduler.offer().await?;
    assert_eq!(offer["agent_id"]["value"], agent.id);
    assert_eq!(offer["framework_id"], scheduler.id);
    assert_eq!(offer["hostname"], "agent1");
    let address = json!({"hostname": "agent1", "ip": "127.0.0.1", "port": 5051});
    assert_eq!(offer["url"]["address"], address);
    let ports = offer["resources"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|one| one["name"] == "ports");
    let range = &ports.expect("there are ports")["ranges"]["range"][0];
    assert_eq!(
        range,
        &json!({"begin": 31000, "end": 31001}),
        "64-bit integers are numbers"
    );

    scheduler
        .accepted("ACCEPT", launch(&offer, &[task(&offer, "t1")]))
        .await?;
    agent.launched().await?;
    agent.update(&id, "t1", TaskState::TaskRunning, 1).await?;
    let update = scheduler.until("UPDATE").await?;
    let status = &update["update"]["status"];
    assert_eq!(status["state"], "TASK_RUNNING");
    assert_eq!(status["uuid"], "AQEBAQEBAQEBAQEBAQEBAQ==", "bytes are base64");
    let acknowledge = json!({"agent_id": status["agent_id"], "task_id": status["task_id"], "uuid": status["uuid"]});
    scheduler.accepted("ACKNOWLEDGE", acknowledge).await?;
    let master_message::Body::Acknowledge(acknowledged) = agent.heard().await? else {
        anyhow::bail!("no acknowledgement");
    };
    assert_eq!(acknowledged.uuid, [1; 16]);

    scheduler.accepted("RECONCILE", json!({"tasks": []})).await?;
    let told = scheduler.until("UPDATE").await?["update"]["status"].clone();
    assert_eq!(
        (&told["reason"], &told["uuid"]),
        (&json!("REASON_RECONCILIATION"), &Value::Null)
    );

    let message = ExecutorMessage {
        framework_id: id.as_str().into(),
        executor_id: "e1".into(),
        data: vec![0, 255],
    };
    agent.say(Body::ExecutorMessage(message)).await?;
    let message = scheduler.until("MESSAGE").await?["message"].clone();
    let expected = json!({"agent_id": {"value": agent.id}, "executor_id": {"value": "e1"}, "data": "AP8="});
    assert_eq!(message, expected);

    // The agent's remaining resources are offered again, then it disconnects.
    let agent_id = agent.id.clone();
    agent
        .say(Body::Unregister(proffer_proto::internal::link::Unregister {}))
        .await?;
    scheduler.until("RESCIND").await?;
    let failure = scheduler.until("FAILURE").await?;
    assert_eq!(failure["failure"]["agent_id"]["value"], agent_id);
    server.stop().await
}

#[tokio::test]
async fn the_status_of_operations_is_told() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut agent = Agent::start(&server, "agent1").await?;
    let mut scheduler = Scheduler::subscribe(&server, &framework("operations")).await?;
    let offer = scheduler.offer().await?;
    let reserved = json!({
        "name": "cpus", "type": "SCALAR", "scalar": {"value": 1},
        "reservations": [{"type": "DYNAMIC", "role": "test"}],
    });
    let accept = json!({
        "offer_ids": [offer["id"]],
        "operations": [{"type": "RESERVE", "id": {"value": "op1"}, "reserve": {"resources": [reserved]}}],
    });
    scheduler.accepted("ACCEPT", accept).await?;
    let event = tokio::select! {
        event = scheduler.until("UPDATE_OPERATION_STATUS") => event?,
        other = agent.heard() => anyhow::bail!("the agent has nothing else to hear than its layout: {other:?}"),
    };
    let status = event["update_operation_status"]["status"].clone();
    assert_eq!(
        (&status["operation_id"]["value"], &status["state"]),
        (&json!("op1"), &json!("OPERATION_FINISHED"))
    );
    let acknowledge = json!({
        "agent_id": status["agent_id"], "operation_id": status["operation_id"], "uuid": status["uuid"]["value"],
    });
    scheduler.accepted("ACKNOWLEDGE_OPERATION_STATUS", acknowledge).await?;
    server.stop().await
}

/// Replaces the maintenance schedule.
async fn schedule(server: &proffer_master::Server, windows: Value) -> anyhow::Result<()> {
    let call = json!({"type": "UPDATE_MAINTENANCE_SCHEDULE", "update_maintenance_schedule": {"schedule": {"windows": windows}}});
    let call: proffer_proto::v1::master::Call = serde_json::from_value(call)?;
    operator(server).await?.submit(call).await?;
    Ok(())
}

#[tokio::test]
async fn inverse_offers_come_with_maintenance_and_are_taken_back() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut agent = Agent::start(&server, "agent1").await?;
    let mut scheduler = Scheduler::subscribe(&server, &framework("maintained")).await?;
    let offer = scheduler.offer().await?;
    scheduler
        .accepted("ACCEPT", launch(&offer, &[task(&offer, "t1")]))
        .await?;
    agent.launched().await?;
    let start = 4_000_000_000_000_000_000_i64;
    let windows = json!([{
        "machine_ids": [{"hostname": "agent1"}],
        "unavailability": {"start": {"nanoseconds": start}},
    }]);
    schedule(&server, windows.clone()).await?;
    let event = scheduler.until("INVERSE_OFFERS").await?;
    let inverse = &event["inverse_offers"]["inverse_offers"][0];
    assert_eq!(inverse["unavailability"]["start"]["nanoseconds"], start);
    schedule(&server, json!([])).await?;
    let event = scheduler.until("RESCIND_INVERSE_OFFER").await?;
    assert_eq!(event["rescind_inverse_offer"]["inverse_offer_id"], inverse["id"]);
    schedule(&server, windows).await?;
    let event = scheduler.until("INVERSE_OFFERS").await?;
    let id = event["inverse_offers"]["inverse_offers"][0]["id"].clone();
    let decline = json!({"inverse_offer_ids": [id], "filters": {"refuse_seconds": 0}});
    scheduler.accepted("DECLINE_INVERSE_OFFERS", decline).await?;
    let event = scheduler.until("INVERSE_OFFERS").await?;
    let id = event["inverse_offers"]["inverse_offers"][0]["id"].clone();
    scheduler
        .accepted("ACCEPT_INVERSE_OFFERS", json!({"inverse_offer_ids": [id]}))
        .await?;
    server.stop().await
}

/// Clients count missed heartbeats, so the announced interval must hold. The first is sent immediately, because some
/// clients detect the end of an event only when the next one begins.
#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn heartbeats_come_as_often_as_announced() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut connection = super::client::Connection::open(server.address()).await?;
    let body = subscribe(&framework("idle")).to_string();
    let headers = [("Content-Type", super::client::JSON)];
    connection.post(super::client::PATH, &headers, body.as_bytes()).await?;
    assert_eq!(connection.head().await?.status, 200);
    let first = connection.chunk().await?.unwrap_or_default();
    let first: Value = serde_json::from_slice(super::scheduler::record(&first)?)?;
    assert_eq!(first["subscribed"]["heartbeat_interval_seconds"], 8.0);
    assert_eq!(first["subscribed"]["master_info"]["port"], server.address().port());
    let heartbeat = b"20\n{\"type\":\"HEARTBEAT\"}";
    let after_the_event = connection.chunk().await?.unwrap_or_default();
    assert_eq!(after_the_event, heartbeat);
    let began = std::time::Instant::now();
    let next = connection.chunk().await?.unwrap_or_default();
    assert_eq!(next, heartbeat);
    let seconds = began.elapsed().as_secs_f64();
    assert!((7.0..15.0).contains(&seconds), "{seconds} s");
    server.stop().await
}
