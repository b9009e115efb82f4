//! Tests of undocumented request variants that real clients send.

use serde_json::{Value, json};

use super::agent::Agent;
use super::calls::{launch, task};
use super::client::{Connection, JSON, PATH, post};
use super::scheduler::{Scheduler, framework, subscribe};
use crate::common::{basic, master};

#[tokio::test]
async fn a_call_may_come_in_chunks_and_with_headers_in_any_letters() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let scheduler = Scheduler::subscribe(&server, &framework("chunked")).await?;
    let body = json!({"type": "REVIVE", "framework_id": scheduler.id}).to_string();
    let (first, second) = body.split_at(9);
    let mut connection = Connection::open(server.address()).await?;
    let request = format!(
        "POST {PATH} HTTP/1.1\r\nhOsT: master\r\ncontent-TYPE: application/json; charset=utf-8\r\n\
         AUTHORIZATION: {}\r\nMESOS-stream-ID: {}\r\nTRANSFER-encoding: chunked\r\n\r\n{:x}\r\n{first}\r\n{:x}\r\n{second}\r\n0\r\n\r\n",
        basic(),
        scheduler.stream_id,
        first.len(),
        second.len(),
    );
    connection.write(request.as_bytes()).await?;
    assert_eq!(connection.answer().await?.status(), 202);
    // The connection can be reused.
    let headers = [("Content-Type", JSON), ("Mesos-Stream-Id", &scheduler.stream_id)];
    connection
        .post("/master/api/v1/scheduler", &headers, body.as_bytes())
        .await?;
    assert_eq!(connection.answer().await?.status(), 202);
    server.stop().await
}

#[tokio::test]
async fn json_may_be_loose() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut agent = Agent::start(&server, "agent1").await?;
    // Explicit nulls, an empty id, unknown fields, an unknown capability, and a number as a string.
    let info = json!({
        "user": "nobody", "name": "loose", "id": null, "failover_timeout": "60", "checkpoint": null, "webui": {"a": [1]},
        "capabilities": [{"type": "FROM_THE_FUTURE"}, {"type": "PARTITION_AWARE"}],
    });
    let mut scheduler = Scheduler::subscribe(&server, &info).await?;
    let offer = scheduler.offer().await?;

    // Integers for doubles, ports as strings, no role or allocation, and the legacy name of the agent id field.
    let mut loose = task(&offer, "t1");
    let fields = loose.as_object_mut().expect("a task is an object");
    let agent_id = fields.remove("agent_id").unwrap_or_default();
    fields.insert("slave_id".to_owned(), agent_id.clone());
    fields.insert("executor".to_owned(), Value::Null);
    let port = json!({"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": "31000", "end": 31000.0}]}});
    let cpus = json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": 1}, "disk": null});
    let mem = json!({"name": "mem", "type": "SCALAR", "scalar": {"value": "64"}});
    fields.insert("resources".to_owned(), json!([port, cpus, mem]));
    scheduler.accepted("ACCEPT", launch(&offer, &[loose])).await?;
    let launched = agent.launched().await?;
    assert_eq!(launched[0].agent_id.value, agent.id);
    assert_eq!(launched[0].resources.len(), 3, "{launched:?}");

    // KILL without an agent id, then with both field names, as sent by clients that support old and new masters.
    scheduler.accepted("KILL", json!({"task_id": {"value": "t1"}})).await?;
    assert!(format!("{:?}", agent.heard().await?).starts_with("Kill"));
    for payload in [
        json!({"slave_id": agent_id, "executor_id": {"value": "e1"}, "data": "aGk="}),
        json!({"slave_id": agent_id, "agent_id": agent_id, "executor_id": {"value": "e1"}, "data": "aGk"}),
        json!({"agent_id": agent_id, "slave_id": agent_id, "executor_id": {"value": "e1"}, "data": "aGk="}),
    ] {
        scheduler.accepted("MESSAGE", payload).await?;
        let proffer_proto::internal::link::master_message::Body::FrameworkMessage(message) = agent.heard().await?
        else {
            anyhow::bail!("no message");
        };
        assert_eq!(message.data, b"hi");
    }
    server.stop().await
}

#[tokio::test]
async fn the_accept_header_is_optional_and_may_name_several() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let body = subscribe(&framework("accepting")).to_string();
    for (accept, chosen) in [
        (None, JSON),
        (Some("*/*"), JSON),
        (Some("application/x-protobuf, application/json"), JSON),
        (Some("application/x-protobuf"), super::client::PROTOBUF),
    ] {
        let mut headers = vec![("Content-Type", JSON)];
        headers.extend(accept.map(|accept| ("Accept", accept)));
        let mut connection = Connection::open(server.address()).await?;
        connection.post(PATH, &headers, body.as_bytes()).await?;
        let head = connection.head().await?;
        assert_eq!(
            (head.status, head.header("Content-Type")),
            (200, Some(chosen)),
            "{accept:?}"
        );
    }
    // Calls have no response body, so any `Accept` header works.
    let scheduler = Scheduler::subscribe(&server, &framework("calling")).await?;
    let call = json!({"type": "REVIVE", "framework_id": scheduler.id}).to_string();
    let headers = [
        ("Content-Type", JSON),
        ("Accept", "text/html"),
        ("Mesos-Stream-Id", &scheduler.stream_id),
    ];
    assert_eq!(post(server.address(), &headers, call.as_bytes()).await?.status(), 202);
    server.stop().await
}

/// Some frameworks have a configured id, or come from another cluster.
#[tokio::test]
async fn a_framework_may_bring_its_id() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut info = framework("own");
    info["id"] = json!({"value": "own-id"});
    let scheduler = Scheduler::subscribe(&server, &info).await?;
    assert_eq!(scheduler.id, info["id"]);
    server.stop().await
}
