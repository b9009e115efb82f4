//! A test scheduler that uses JSON or protobuf, and converts all events to JSON.

use std::net::SocketAddr;

use anyhow::Context as _;
use proffer_master::Server;
use proffer_proto::json;
use proffer_proto::v1::scheduler::{Call, Event};
use prost::Message as _;
use serde_json::{Value, json};

use crate::common::PATIENCE;

use super::client::{Answer, Connection, JSON, PATH, PROTOBUF, post};

/// Returns a multi-role framework that supports all resource formats.
pub(super) fn framework(name: &str) -> Value {
    json!({
        "user": "nobody", "name": name, "roles": ["test"], "failover_timeout": 60,
        "capabilities": [{"type": "MULTI_ROLE"}, {"type": "RESERVATION_REFINEMENT"}, {"type": "PARTITION_AWARE"}],
    })
}

/// Returns a SUBSCRIBE call for this framework, with its id if it has one.
pub(super) fn subscribe(framework: &Value) -> Value {
    let mut call = json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": framework}});
    if let Some(id) = framework.get("id") {
        call["framework_id"] = id.clone();
    }
    call
}

/// Encodes a call as a request body.
pub(super) fn encode(call: &Value, media_type: &str) -> anyhow::Result<Vec<u8>> {
    let text = call.to_string().into_bytes();
    Ok(match media_type {
        PROTOBUF => json::decode::<Call>(&text)?.encode_to_vec(),
        _ => text,
    })
}

/// A subscribed scheduler.
#[derive(Debug)]
pub(super) struct Scheduler {
    pub(super) address: SocketAddr,
    pub(super) id: Value,
    pub(super) stream_id: String,
    pub(super) connection: Connection,
    media_type: &'static str,
}

impl Scheduler {
    pub(super) async fn subscribe(server: &Server, framework: &Value) -> anyhow::Result<Self> {
        Self::subscribe_by(server, framework, JSON).await
    }

    /// Subscribes, and reads SUBSCRIBED.
    pub(super) async fn subscribe_by(
        server: &Server,
        framework: &Value,
        media_type: &'static str,
    ) -> anyhow::Result<Self> {
        let mut connection = Connection::open(server.address()).await?;
        let headers = [("Content-Type", media_type), ("Accept", media_type)];
        let body = encode(&subscribe(framework), media_type)?;
        connection.post(PATH, &headers, &body).await?;
        let head = connection.head().await?;
        anyhow::ensure!(head.status == 200, "{}", head.status);
        anyhow::ensure!(head.header("Content-Type") == Some(media_type), "{head:?}");
        anyhow::ensure!(head.header("Transfer-Encoding") == Some("chunked"), "{head:?}");
        let stream_id = head.header("Mesos-Stream-Id").context("there is a stream id")?;
        let mut scheduler = Self {
            address: server.address(),
            id: Value::Null,
            stream_id: stream_id.to_owned(),
            connection,
            media_type,
        };
        let first = scheduler.next().await?.context("there is an event")?;
        anyhow::ensure!(first["type"] == "SUBSCRIBED", "{first}");
        scheduler.id = first["subscribed"]["framework_id"].clone();
        Ok(scheduler)
    }

    /// Returns the next event, or `None` at the end of the stream.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<Value>> {
        let Some(chunk) = self.connection.chunk().await? else {
            return Ok(None);
        };
        let record = record(&chunk)?;
        if self.media_type == PROTOBUF {
            let event = Event::decode(record)?;
            return Ok(Some(serde_json::from_slice(&json::encode(&event))?));
        }
        anyhow::ensure!(record.is_ascii(), "JSON is escaped to ASCII");
        Ok(Some(serde_json::from_slice(record)?))
    }

    /// Returns the next event of this type, skipping others.
    pub(super) async fn until(&mut self, kind: &str) -> anyhow::Result<Value> {
        // Bound the loop, because heartbeats never end.
        let mut passed = Vec::new();
        let looking = async {
            loop {
                let event = self.next().await?.context("the stream ends")?;
                if event["type"] == kind {
                    return anyhow::Ok(event);
                }
                passed.push(event);
            }
        };
        let found = tokio::time::timeout(PATIENCE, looking).await;
        found
            .unwrap_or_else(|_| Err(anyhow::anyhow!("nothing else came")))
            .with_context(|| format!("{kind} was waited for, after {passed:?}"))
    }

    /// Returns the next offer.
    pub(super) async fn offer(&mut self) -> anyhow::Result<Value> {
        let offers = self.until("OFFERS").await?;
        Ok(offers["offers"]["offers"][0].clone())
    }

    /// Sends a call with the required ids. The payload field is named after the call type.
    pub(super) async fn call(&self, kind: &str, payload: Value) -> anyhow::Result<Answer> {
        let mut call = json!({"type": kind, "framework_id": self.id});
        if !payload.is_null() {
            call[kind.to_lowercase()] = payload;
        }
        self.send(&call).await
    }

    /// Like [`Self::call`], and asserts that the call is accepted.
    pub(super) async fn accepted(&self, kind: &str, payload: Value) -> anyhow::Result<()> {
        let answer = self.call(kind, payload).await?;
        anyhow::ensure!(answer.status() == 202, "{kind}: {} {}", answer.status(), answer.text());
        anyhow::ensure!(answer.body.is_empty(), "{kind}: the body is empty");
        Ok(())
    }

    pub(super) async fn send(&self, call: &Value) -> anyhow::Result<Answer> {
        let headers = [("Content-Type", self.media_type), ("Mesos-Stream-Id", &self.stream_id)];
        post(self.address, &headers, &encode(call, self.media_type)?).await
    }
}

/// Extracts the record from a chunk, which must hold exactly one length-prefixed record.
pub(super) fn record(chunk: &[u8]) -> anyhow::Result<&[u8]> {
    let line = chunk
        .iter()
        .position(|byte| *byte == b'\n')
        .context("there is a length")?;
    let length: usize = std::str::from_utf8(&chunk[..line])?.parse()?;
    let record = &chunk[line + 1..];
    anyhow::ensure!(
        record.len() == length,
        "a chunk of {} bytes has a record of {length}",
        chunk.len()
    );
    Ok(record)
}
