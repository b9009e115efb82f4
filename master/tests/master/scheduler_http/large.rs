//! Tests of 10 MB calls and events.

use proffer_proto::internal::link::agent_message::Body;
use proffer_proto::internal::link::{ExecutorMessage, master_message};
use serde_json::json;

use super::agent::Agent;
use super::client::{JSON, PROTOBUF, post};
use super::scheduler::{Scheduler, framework};
use crate::common::master;

const BYTES: usize = 10_000_000;

#[tokio::test]
async fn ten_megabytes_pass_in_one_record() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut agent = Agent::start(&server, "agent1").await?;
    for media_type in [JSON, PROTOBUF] {
        let mut scheduler = Scheduler::subscribe_by(&server, &framework("large"), media_type).await?;
        let id = scheduler.id["value"].as_str().unwrap_or_default();
        let message = ExecutorMessage {
            framework_id: id.into(),
            executor_id: "e1".into(),
            data: vec![b'x'; BYTES],
        };
        agent.say(Body::ExecutorMessage(message)).await?;
        let event = scheduler.until("MESSAGE").await?;
        let data = event["message"]["data"].as_str().unwrap_or_default().to_owned();
        assert_eq!(data.len(), BYTES.div_ceil(3) * 4);

        // The agent link accepts equally large messages in the other direction.
        let agent_id = json!({"value": agent.id});
        let payload = json!({"agent_id": agent_id, "executor_id": {"value": "e1"}, "data": &data[..4_000_000]});
        scheduler.accepted("MESSAGE", payload).await?;
        let master_message::Body::FrameworkMessage(message) = agent.heard().await? else {
            anyhow::bail!("no message");
        };
        assert_eq!(message.data.len(), 3_000_000);
    }
    let too_long = vec![b' '; (16 << 20) + 1];
    let answer = post(server.address(), &[("Content-Type", JSON)], &too_long).await?;
    assert_eq!(answer.status(), 413, "{}", answer.text());
    server.stop().await
}
