//! Tests of rejected requests and their status codes.

use serde_json::{Value, json};

use super::client::{Connection, JSON, PATH, PROTOBUF, post};
use super::scheduler::{Scheduler, framework, subscribe};
use crate::common::{basic, master};
use crate::formation::Group;

/// The expected status, and the request's headers and body.
type Case<'a> = (u16, &'a [(&'a str, &'a str)], &'a [u8]);

#[tokio::test]
async fn what_is_no_call_is_refused_by_its_kind() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let address = server.address();
    let whole = subscribe(&framework("refused")).to_string();
    let json = ("Content-Type", JSON);
    let mut other_id = subscribe(&framework("refused"));
    other_id["framework_id"] = json!({"value": "other"});
    let other_id = other_id.to_string();
    let no_payload = br#"{"type": "SUBSCRIBE"}"#.as_slice();
    let cases: [Case<'_>; 12] = [
        (400, &[], whole.as_bytes()),
        (415, &[("Content-Type", "text/plain")], whole.as_bytes()),
        (406, &[json, ("Accept", "text/html")], whole.as_bytes()),
        (400, &[json, ("Mesos-Stream-Id", "1")], whole.as_bytes()),
        (400, &[json], b"{"),
        (400, &[json], b"[]"),
        (400, &[json], b""),
        (400, &[json], b"{}"),
        (400, &[json], no_payload),
        (
            400,
            &[json],
            br#"{"type": "SUBSCRIBE", "subscribe": {"framework_info": {"name": "x"}}}"#,
        ),
        (400, &[json], other_id.as_bytes()),
        (400, &[("Content-Type", PROTOBUF)], b"\xff\xff"),
    ];
    for (status, headers, body) in cases {
        let answer = post(address, headers, body).await?;
        let shown = String::from_utf8_lossy(body);
        assert_eq!(answer.status(), status, "{headers:?} {shown}: {}", answer.text());
        assert!(!answer.body.is_empty(), "{headers:?} {shown}: the answer says why");
    }
    let mut connection = Connection::open(address).await?;
    connection
        .write(
            format!(
                "GET {PATH} HTTP/1.1\r\nHost: master\r\nAuthorization: {}\r\n\r\n",
                basic()
            )
            .as_bytes(),
        )
        .await?;
    let answer = connection.answer().await?;
    assert_eq!((answer.status(), answer.head.header("Allow")), (405, Some("POST")));
    server.stop().await
}

#[tokio::test]
async fn a_call_without_a_subscription_is_rejected() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let scheduler = Scheduler::subscribe(&server, &framework("first")).await?;
    let revive = json!({"type": "REVIVE", "framework_id": scheduler.id}).to_string();
    let json = ("Content-Type", JSON);
    let other = ("Mesos-Stream-Id", "11111111-2222-3333-4444-555555555555");
    let own = ("Mesos-Stream-Id", scheduler.stream_id.as_str());
    assert_eq!(uuid::Uuid::parse_str(own.1)?.get_version_num(), 4);
    for (status, headers) in [(400, vec![json]), (400, vec![json, other]), (202, vec![json, own])] {
        let answer = post(server.address(), &headers, revive.as_bytes()).await?;
        assert_eq!(answer.status(), status, "{headers:?}: {}", answer.text());
    }
    let unknown = json!({"type": "REVIVE", "framework_id": {"value": "nobody"}}).to_string();
    assert_eq!(
        post(server.address(), &[json, own], unknown.as_bytes()).await?.status(),
        400
    );
    let short = json!({"agent_id": {"value": "a"}, "task_id": {"value": "t"}, "uuid": "AAAA"});
    assert_eq!(scheduler.call("ACKNOWLEDGE", short).await?.status(), 400);
    assert_eq!(scheduler.call("KILL", Value::Null).await?.status(), 400);
    // After the stream ends, the framework is no longer subscribed.
    let Scheduler {
        connection, stream_id, ..
    } = scheduler;
    drop(connection);
    let own = ("Mesos-Stream-Id", stream_id.as_str());
    let refused = loop {
        let answer = post(server.address(), &[json, own], revive.as_bytes()).await?;
        if answer.status() != 202 {
            break answer;
        }
    };
    assert_eq!(refused.status(), 403, "{}", refused.text());
    server.stop().await
}

/// A rejected subscription is reported as an event, because Mesos clients look nowhere else.
#[tokio::test]
async fn a_subscription_that_is_refused_hears_why_and_ends() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let scheduler = Scheduler::subscribe(&server, &framework("first")).await?;
    scheduler.accepted("TEARDOWN", Value::Null).await?;
    let mut removed = framework("first");
    removed["id"] = scheduler.id.clone();
    let mut wrong = framework("wrong");
    wrong["failover_timeout"] = json!(-1);
    for (info, text) in [(removed, "Framework has been removed"), (wrong, "failover_timeout")] {
        let body = subscribe(&info).to_string();
        let answer = post(server.address(), &[("Content-Type", JSON)], body.as_bytes()).await?;
        assert_eq!(answer.status(), 200, "{}", answer.text());
        uuid::Uuid::parse_str(answer.head.header("Mesos-Stream-Id").unwrap_or_default())?;
        let event: Value = serde_json::from_slice(super::scheduler::record(&answer.body)?)?;
        assert_eq!(event["type"], "ERROR");
        let message = event["error"]["message"].as_str().unwrap_or_default();
        assert!(message.contains(text), "{message}");
        assert!(text != "Framework has been removed" || message == text, "{message}");
    }
    server.stop().await
}

/// An UPDATE_FRAMEWORK that is pending while the framework is removed fails with a conflict.
#[tokio::test]
async fn an_update_that_meets_a_removal_is_a_conflict() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    loop {
        let scheduler = Scheduler::subscribe(&server, &framework("first")).await?;
        let mut info = framework("second");
        info["id"] = scheduler.id.clone();
        let payload = json!({"framework_info": info});
        let (teardown, update) = tokio::join!(
            scheduler.call("TEARDOWN", Value::Null),
            scheduler.call("UPDATE_FRAMEWORK", payload)
        );
        assert_eq!(teardown?.status(), 202);
        match update?.status() {
            409 => break,
            // The update arrived before the removal, or long after it.
            status => assert!([200, 400].contains(&status), "{status}"),
        }
    }
    server.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn a_follower_knows_the_way_and_without_a_leader_there_is_none() -> anyhow::Result<()> {
    let mut group = Group::formed(3).await?;
    let leader = group.leader().await?;
    let follower = (leader + 1) % 3;
    let body = subscribe(&framework("lost")).to_string();
    for path in [PATH, "/master/api/v1/scheduler"] {
        let mut connection = Connection::open(group.0[follower].address).await?;
        connection
            .post(path, &[("Content-Type", JSON)], body.as_bytes())
            .await?;
        let answer = connection.answer().await?;
        let way = format!("//{}{path}", group.0[leader].address);
        assert_eq!(
            (answer.status(), answer.head.header("Location")),
            (307, Some(way.as_str()))
        );
    }
    for place in (0..3).filter(|place| *place != follower) {
        group.0[place].stop().await?;
    }
    let status = loop {
        let answer = post(group.0[follower].address, &[("Content-Type", JSON)], body.as_bytes()).await?;
        // It redirects until it notices that the leader is gone, or while it considers itself the leader.
        if answer.status() != 307 {
            break answer.status();
        }
    };
    assert_eq!(status, 503);
    group.stop().await
}
