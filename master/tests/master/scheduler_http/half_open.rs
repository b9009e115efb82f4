//! Tests of half-closed connections and incomplete requests.

use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use super::client::{Connection, JSON, PATH, post};
use super::scheduler::{Scheduler, framework};
use crate::common::master;

#[tokio::test]
async fn a_scheduler_that_closes_its_side_is_away() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut scheduler = Scheduler::subscribe(&server, &framework("closing")).await?;
    scheduler.connection.socket.shutdown().await?;
    // The master closes the stream, and later calls are rejected.
    assert!(scheduler.until("nothing").await.is_err());
    let revive = json!({"type": "REVIVE", "framework_id": scheduler.id}).to_string();
    let headers = [("Content-Type", JSON), ("Mesos-Stream-Id", &scheduler.stream_id)];
    while post(server.address(), &headers, revive.as_bytes()).await?.status() != 403 {}
    server.stop().await
}

#[tokio::test]
async fn half_a_call_costs_nobody_else_anything() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut waiting = Vec::new();
    for sent in ["POST ", "POST /api/v1/scheduler HTTP/1.1\r\nHost: master\r\n"] {
        let mut connection = Connection::open(server.address()).await?;
        connection.write(sent.as_bytes()).await?;
        waiting.push(connection);
    }
    let mut connection = Connection::open(server.address()).await?;
    let head =
        format!("POST {PATH} HTTP/1.1\r\nHost: master\r\nContent-Type: {JSON}\r\nContent-Length: 1000\r\n\r\n{{");
    connection.write(head.as_bytes()).await?;
    waiting.push(connection);
    Scheduler::subscribe(&server, &framework("other")).await?;
    drop(waiting);
    server.stop().await
}
