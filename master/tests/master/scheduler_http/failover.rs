//! Tests of scheduler failover while the old scheduler is still connected.

use proffer_proto::v1::TaskState;
use serde_json::{Value, json};

use super::agent::Agent;
use super::calls::{launch, task};
use super::client::{JSON, PROTOBUF};
use super::scheduler::{Scheduler, framework};
use crate::common::master;

#[tokio::test]
async fn the_older_stream_is_told_and_ends_and_nothing_is_lost() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut agent = Agent::start(&server, "agent1").await?;
    let mut first = Scheduler::subscribe_by(&server, &framework("lasting"), PROTOBUF).await?;
    let offer = first.offer().await?;
    first.accepted("ACCEPT", launch(&offer, &[task(&offer, "t1")])).await?;
    agent.launched().await?;
    let id = first.id["value"].as_str().unwrap_or_default().to_owned();
    agent.update(&id, "t1", TaskState::TaskRunning, 1).await?;
    first.until("UPDATE").await?;

    let mut info = framework("lasting");
    info["id"] = first.id.clone();
    let mut second = Scheduler::subscribe_by(&server, &info, JSON).await?;
    assert_eq!(second.id, first.id);
    assert_ne!(second.stream_id, first.stream_id);
    let error = first.until("ERROR").await?;
    assert_eq!(error["error"]["message"], "Framework failed over");
    assert_eq!(first.next().await?, None, "the stream ends as it should");

    // Unacknowledged updates are resent, and only the new stream may send calls.
    let update = second.until("UPDATE").await?;
    assert_eq!(update["update"]["status"]["uuid"], "AQEBAQEBAQEBAQEBAQEBAQ==");
    assert_eq!(first.call("REVIVE", Value::Null).await?.status(), 400);
    second.accepted("KILL", json!({"task_id": {"value": "t1"}})).await?;
    server.stop().await
}
