//! Tests of the v1 operator API over HTTP.

use std::net::SocketAddr;

use proffer_proto::v1::TaskState;
use proffer_proto::v1::master::{Call, Response, call};
use prost::Message as _;
use serde_json::{Value, json};

use crate::cluster::{Cluster, SECRET};
use crate::common::{framework, master, operator, scheduler, subscribed};
use crate::formation::Group;
use crate::plain::{Answer, ask};

const JSON: (&str, &str) = ("content-type", "application/json");

async fn call(address: SocketAddr, call: &Value) -> anyhow::Result<Answer> {
    ask(address, "POST /api/v1", &[JSON], call.to_string().as_bytes()).await
}

/// Returns a long-poll call for the events after `after`, with the given timeout.
fn listen(after: u64, nanoseconds: i64) -> Value {
    json!({ "type": "GET_EVENTS", "get_events": { "after": after, "wait": { "nanoseconds": nanoseconds } } })
}

#[tokio::test]
async fn the_next_event_can_be_waited_for() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let address = cluster.address();
    let known = call(address, &json!({ "type": "GET_EVENTS" })).await?.json()?;
    let last = known["get_events"]["last"].as_u64().unwrap_or_default();
    assert!(last > 0, "{known}");
    let none = call(address, &listen(last, 1_000_000)).await?.json()?;
    assert_eq!(none["get_events"], json!({ "last": last }), "nothing happened");
    let next = tokio::spawn(async move { call(address, &listen(last, 10_000_000_000)).await?.json() });
    subscribed(&mut scheduler(&cluster.server).await?, framework("second", 60.0)).await?;
    let next = next.await??;
    assert_eq!(next["get_events"]["events"][0]["kind"], "framework-joined", "{next}");
    let wrong = call(address, &listen(last, -1)).await?;
    assert_eq!(wrong.status, 400);
    assert!(wrong.text().contains("get_events.wait.nanoseconds"), "{}", wrong.text());
    cluster.stop().await
}

/// Every read-only call gets a response of the same type.
#[tokio::test]
async fn every_question_has_its_answer() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let address = cluster.address();
    for name in [
        "GET_HEALTH",
        "GET_FLAGS",
        "GET_VERSION",
        "GET_METRICS",
        "GET_LOGGING_LEVEL",
        "GET_STATE",
        "GET_AGENTS",
        "GET_FRAMEWORKS",
        "GET_EXECUTORS",
        "GET_OPERATIONS",
        "GET_TASKS",
        "GET_ROLES",
        "GET_WEIGHTS",
        "GET_MASTER",
        "GET_MAINTENANCE_STATUS",
        "GET_MAINTENANCE_SCHEDULE",
        "GET_QUOTA",
    ] {
        let answer = call(address, &json!({ "type": name })).await?;
        let body = answer.json()?;
        assert_eq!((answer.status, &body["type"]), (200, &name.into()), "{body}");
        assert!(body[name.to_lowercase()].is_object(), "{body}");
        assert_eq!(answer.header("content-type"), Some("application/json"));
        assert!(!answer.text().contains(SECRET), "{name} shows a secret");
    }
    let tasks = call(address, &json!({ "type": "GET_TASKS" })).await?.json()?;
    assert_eq!(tasks["get_tasks"]["tasks"][0]["task_id"]["value"], "t1");
    let master = call(address, &json!({ "type": "GET_MASTER" })).await?.json()?;
    assert!(
        master["get_master"]["start_time"]
            .as_f64()
            .is_some_and(|time| time > 1e9),
        "{master}"
    );
    let metrics = call(address, &json!({ "type": "GET_METRICS" })).await?.json()?;
    let metrics = metrics["get_metrics"]["metrics"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    assert!(
        metrics.contains(&json!({ "name": "master/tasks_running", "value": 1.0 })),
        "{metrics:?}"
    );
    cluster.stop().await
}

/// A streamed response equals the encoding of the whole message.
#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn long_answers_are_the_same_however_they_are_asked_for() -> anyhow::Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.launch("t2").await?;
    cluster.update("t2", TaskState::TaskFinished).await?;
    let mut over_grpc = operator(&cluster.server).await?;
    let protobuf = [
        ("content-type", "application/x-protobuf"),
        ("accept", "application/x-protobuf"),
    ];
    for kind in [
        call::Type::GetState,
        call::Type::GetAgents,
        call::Type::GetFrameworks,
        call::Type::GetExecutors,
        call::Type::GetTasks,
    ] {
        let asked = Call {
            r#type: Some(kind as i32),
            ..Call::default()
        };
        let answer = ask(cluster.address(), "POST /api/v1", &protobuf, &asked.encode_to_vec()).await?;
        let response = Response::decode(answer.body.as_slice())?;
        assert_eq!(response.encode_to_vec(), answer.body, "{kind:?}");
        assert_eq!(
            answer.header("content-length"),
            Some(answer.body.len().to_string().as_str())
        );
        let answer = call(cluster.address(), &json!({ "type": kind.as_str_name() })).await?;
        assert_eq!(
            answer.text(),
            String::from_utf8(proffer_proto::json::encode(&response))?
        );
        assert_eq!(over_grpc.submit(asked).await?.into_inner(), response, "{kind:?}");
    }
    cluster.stop().await
}

#[tokio::test]
async fn each_path_and_encoding_gives_the_same() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let asked = Call {
        r#type: Some(call::Type::GetVersion as i32),
        ..Call::default()
    };
    let protobuf = ("content-type", "application/x-protobuf");
    for path in ["/api/v1", "/api/v1/", "/api/v1/operator", "/master/api/v1"] {
        let accept = ("accept", "application/x-protobuf");
        let request = format!("POST {path}");
        let answer = ask(server.address(), &request, &[protobuf, accept], &asked.encode_to_vec()).await?;
        assert_eq!(answer.header("content-type"), Some("application/x-protobuf"), "{path}");
        let response = Response::decode(answer.body.as_slice())?;
        let version = response.get_version.unwrap_or_default().version_info.version;
        let answer = ask(server.address(), &request, &[JSON], br#"{"type": "GET_VERSION"}"#).await?;
        assert_eq!(
            answer.json()?["get_version"]["version_info"]["version"],
            version,
            "{path}"
        );
    }
    server.stop().await
}

/// A request line, headers and body, and the expected status.
type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a str, u16);

#[tokio::test]
async fn statuses_are_those_of_the_v1_api() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let address = cluster.address();
    let unknown = json!({ "type": "TEARDOWN", "teardown": { "framework_id": { "value": "nobody" } } });
    let cases: [Case<'_>; 10] = [
        ("GET /api/v1", &[], "", 405),
        ("PUT /api/v1", &[JSON], "{}", 405),
        ("POST /api/v1", &[], "{}", 400),
        ("POST /api/v1", &[("content-type", "text/xml")], "{}", 415),
        (
            "POST /api/v1",
            &[JSON, ("accept", "text/html")],
            r#"{"type": "GET_HEALTH"}"#,
            406,
        ),
        ("POST /api/v1", &[JSON], "{", 400),
        ("POST /api/v1", &[JSON], "{}", 400),
        ("POST /api/v1", &[JSON], r#"{"type": "NO_SUCH_CALL"}"#, 400),
        ("POST /api/v1", &[JSON], r#"{"type": "TEARDOWN"}"#, 400),
        ("POST /api/v1", &[JSON], &unknown.to_string(), 400),
    ];
    for (request, headers, body, status) in cases {
        let answer = ask(address, request, headers, body.as_bytes()).await?;
        assert_eq!(answer.status, status, "{request} {headers:?} {body}: {}", answer.text());
        assert!(answer.json()?["error"].is_string(), "{request}: {}", answer.text());
        assert_eq!(answer.header("allow"), (status == 405).then_some("POST"), "{request}");
    }
    // Mutating calls return no content. The agent applies reservations asynchronously.
    let agent_id = json!({ "value": cluster.agent_id });
    let reserved = json!({
        "name": "cpus", "type": "SCALAR", "scalar": { "value": 1.0 },
        "reservations": [{ "type": "DYNAMIC", "role": "test" }],
    });
    let weights = json!({ "weight_infos": [{ "role": "test", "weight": 2.0 }] });
    for (order, status) in [
        (json!({ "type": "UPDATE_WEIGHTS", "update_weights": weights }), 200),
        (
            json!({ "type": "RESERVE_RESOURCES", "reserve_resources": { "agent_id": agent_id, "resources": [reserved] } }),
            202,
        ),
        (
            json!({ "type": "DEACTIVATE_AGENT", "deactivate_agent": { "agent_id": agent_id } }),
            200,
        ),
    ] {
        let answer = call(address, &order).await?;
        assert_eq!((answer.status, answer.text()), (status, String::new()), "{order}");
    }
    cluster.stop().await
}

#[tokio::test]
async fn a_master_has_no_files_and_says_where_its_log_is() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let list = |path: &str| json!({ "type": "LIST_FILES", "list_files": { "path": path } });
    let answer = call(server.address(), &list("/")).await?;
    assert_eq!((answer.status, &answer.json()?["type"]), (200, &"LIST_FILES".into()));
    let read = json!({ "type": "READ_FILE", "read_file": { "path": "/master/log", "offset": 0 } });
    for asked in [list("/master/log"), read] {
        let answer = call(server.address(), &asked).await?;
        assert_eq!(answer.status, 404);
        assert!(answer.text().contains("standard error"), "{}", answer.text());
    }
    server.stop().await
}

/// Followers proxy requests to the leader.
#[tokio::test]
#[ignore = "run by .ci/run master"]
async fn followers_hand_requests_on() -> anyhow::Result<()> {
    let group = Group::formed(3).await?;
    let leader = group.leader().await?;
    let address = group.0[leader].address;
    let weights =
        json!({ "type": "UPDATE_WEIGHTS", "update_weights": { "weight_infos": [{ "role": "a", "weight": 3.0 }] } });
    for place in group.0.iter().filter(|place| place.address != address) {
        let answer = call(place.address, &weights).await?;
        assert_eq!(answer.status, 200, "{}", answer.text());
        let answer = call(place.address, &json!({ "type": "GET_WEIGHTS" })).await?.json()?;
        assert_eq!(answer["get_weights"]["weight_infos"][0]["weight"], 3.0, "{answer}");
        let master = call(place.address, &json!({ "type": "GET_MASTER" })).await?.json()?;
        assert_eq!(master["get_master"]["master_info"]["port"], address.port(), "{master}");
        // The follower's origin is accepted like the leader's.
        let own = format!("http://{}", place.address);
        let headers = [JSON, ("origin", own.as_str())];
        let answer = ask(place.address, "POST /api/v1", &headers, br#"{"type": "GET_HEALTH"}"#).await?;
        assert_eq!(answer.status, 200, "{}", answer.text());
        // A request that another master forwarded is not forwarded again.
        let headers = [JSON, ("proffer-forwarded-by", "10.0.0.1:5050")];
        let answer = ask(place.address, "POST /api/v1", &headers, br#"{"type": "GET_HEALTH"}"#).await?;
        assert_eq!(answer.status, 503, "{}", answer.text());
    }
    group.stop().await
}

#[tokio::test]
async fn without_a_leader_the_answer_says_so() -> anyhow::Result<()> {
    let mut group = Group::formed(3).await?;
    let leader = group.leader().await?;
    for index in (0..3).filter(|index| *index != leader) {
        group.0[index].stop().await?;
    }
    let address = group.0[leader].address;
    let deadline = std::time::Instant::now() + crate::common::PATIENCE;
    let refused = loop {
        let answer = call(address, &json!({ "type": "GET_WEIGHTS" })).await?;
        if answer.text().contains("there is no leader") {
            break answer;
        }
        anyhow::ensure!(std::time::Instant::now() < deadline, "{}", answer.text());
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    };
    assert_eq!(refused.status, 503);
    let ready = ask(address, "GET /readyz", &[], b"").await?;
    assert_eq!(
        (ready.status, &ready.json()?["reason"]),
        (503, &"there is no leader".into())
    );
    assert_eq!(ask(address, "GET /livez", &[], b"").await?.status, 200);
    group.stop().await
}

/// Only validation is tested, because the test process does not use the master's logger.
#[tokio::test]
async fn logging_levels_are_checked() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    for (level, nanoseconds, status) in [(3, 1, 400), (1, -1, 400), (1, 1, 409)] {
        let level = json!({ "level": level, "duration": { "nanoseconds": nanoseconds } });
        let order = json!({ "type": "SET_LOGGING_LEVEL", "set_logging_level": level });
        let answer = call(server.address(), &order).await?;
        assert_eq!(answer.status, status, "{}", answer.text());
    }
    server.stop().await
}

#[tokio::test]
async fn tasks_that_have_ended_are_counted() -> anyhow::Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.update("t1", TaskState::TaskFinished).await?;
    let tasks = call(cluster.address(), &json!({ "type": "GET_TASKS" })).await?.json()?;
    assert_eq!(tasks["get_tasks"]["tasks"][0]["state"], "TASK_FINISHED", "{tasks}");
    cluster.stop().await
}
