//! Tests of the operator API's SUBSCRIBE: a snapshot, followed by every change.

use std::net::SocketAddr;

use proffer_proto::api::scheduler_client::SchedulerClient;
use proffer_proto::recordio::Decoder;
use proffer_proto::v1::{TaskState, TaskStatus};
use serde_json::{Value, json};

use crate::agent_link::register;
use crate::cluster::{Cluster, SECRET};
use crate::common::{framework, link, scheduler, subscribed};
use crate::formation::Group;
use crate::plain::{Stream, ask};

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

struct Events {
    stream: Stream,
    records: Decoder,
}

impl Events {
    async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = Stream::open(address, "POST /api/v1", &JSON, br#"{"type": "SUBSCRIBE"}"#).await?;
        anyhow::ensure!(stream.status == 200, "{}", stream.status);
        assert_eq!(stream.header("content-type"), Some("application/json"));
        Ok(Self {
            stream,
            records: Decoder::default(),
        })
    }

    /// Returns the next event of this type, skipping others.
    async fn next(&mut self, kind: &str) -> anyhow::Result<Value> {
        loop {
            while let Some(record) = self.records.next_record()? {
                let mut event: Value = serde_json::from_slice(&record)?;
                anyhow::ensure!(!event.to_string().contains(SECRET), "{kind} shows a secret");
                if event["type"] == kind {
                    return Ok(event[kind.to_lowercase()].take());
                }
            }
            let chunk = self.stream.chunk().await?;
            self.records
                .push(&chunk.ok_or_else(|| anyhow::anyhow!("the stream ended before {kind}"))?);
        }
    }
}

#[tokio::test]
async fn subscribers_hear_of_every_change() -> anyhow::Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut events = Events::open(cluster.address()).await?;
    let subscribed_to = events.next("SUBSCRIBED").await?;
    assert_eq!(
        subscribed_to["get_state"]["get_tasks"]["tasks"][0]["task_id"]["value"],
        "t1"
    );
    assert!(subscribed_to["heartbeat_interval_seconds"].as_f64() > Some(0.0));

    cluster.update("t1", TaskState::TaskFinished).await?;
    let updated = events.next("TASK_UPDATED").await?;
    assert_eq!(
        (&updated["status"]["task_id"]["value"], &updated["state"]),
        (&"t1".into(), &"TASK_FINISHED".into())
    );
    cluster.launch("t2").await?;
    assert_eq!(events.next("TASK_ADDED").await?["task"]["task_id"]["value"], "t2");

    let second = subscribed(&mut scheduler(&cluster.server).await?, framework("second", 60.0)).await?;
    let added = events.next("FRAMEWORK_ADDED").await?;
    assert_eq!(added["framework"]["framework_info"]["id"]["value"], second.id.value);
    let id = second.id.value.clone();
    drop(second);
    let updated = events.next("FRAMEWORK_UPDATED").await?;
    assert_eq!(updated["framework"]["connected"], false, "{updated}");
    let teardown = json!({ "type": "TEARDOWN", "teardown": { "framework_id": { "value": id } } });
    let answer = ask(
        cluster.address(),
        "POST /api/v1",
        &JSON,
        teardown.to_string().as_bytes(),
    )
    .await?;
    assert_eq!(answer.status, 200, "{}", answer.text());
    assert_eq!(
        events.next("FRAMEWORK_REMOVED").await?["framework_info"]["id"]["value"],
        id
    );

    let (to_master, outgoing) = tokio::sync::mpsc::channel(8);
    let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
    to_master.send(register(None)).await?;
    let _messages = link(&cluster.server).await?.attach(outgoing).await?;
    let agent = events.next("AGENT_ADDED").await?["agent"]["agent_info"]["id"].take();
    let gone = json!({ "type": "MARK_AGENT_GONE", "mark_agent_gone": { "agent_id": agent } });
    let answer = ask(cluster.address(), "POST /api/v1", &JSON, gone.to_string().as_bytes()).await?;
    assert_eq!(answer.status, 200, "{}", answer.text());
    assert_eq!(events.next("AGENT_REMOVED").await?["agent_id"], agent);
    cluster.stop().await
}

/// The buffer of a subscriber that does not read is bounded; when it is full, the connection is closed.
#[tokio::test]
async fn a_subscriber_that_does_not_read_is_disconnected() -> anyhow::Result<()> {
    const SENT_MIB: u8 = 48;
    // 16 MiB in the master, plus the kernel's socket buffers at both ends.
    const READ_MIB_MAX: usize = 32;
    let mut cluster = Cluster::start().await?;
    let mut slow = Events::open(cluster.address()).await?;
    for number in 0..SENT_MIB {
        let status = TaskStatus {
            task_id: "t1".into(),
            state: TaskState::TaskRunning as i32,
            uuid: Some(vec![number; 16]),
            message: Some("x".repeat(1 << 20)),
            ..TaskStatus::default()
        };
        cluster.tell(status).await?;
    }
    let mut read = 0;
    let broken = loop {
        match slow.stream.chunk().await {
            Ok(Some(chunk)) => read += chunk.len(),
            Ok(None) => anyhow::bail!("the stream ends as if all was said"),
            Err(error) => break error,
        }
        assert!(read < READ_MIB_MAX << 20, "{read} bytes waited for a subscriber");
    };
    assert!(!broken.to_string().contains("in time"), "{broken}");
    let mut next = Events::open(cluster.address()).await?;
    next.next("SUBSCRIBED").await?;
    cluster.stop().await
}

/// A follower proxies the stream without buffering it.
#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn subscribers_of_a_follower_hear_of_every_change() -> anyhow::Result<()> {
    let group = Group::formed(3).await?;
    let leader = group.leader().await?;
    let follower = &group.0[(leader + 1) % 3];
    let mut events = Events::open(follower.address).await?;
    let begun = events.next("SUBSCRIBED").await?;
    assert!(begun["get_state"]["get_agents"].is_object(), "{begun}");
    let mut scheduler = SchedulerClient::new(group.0[leader].channel().await?);
    let first = subscribed(&mut scheduler, framework("first", 60.0)).await?;
    let added = events.next("FRAMEWORK_ADDED").await?;
    assert_eq!(added["framework"]["framework_info"]["id"]["value"], first.id.value);
    group.stop().await
}
