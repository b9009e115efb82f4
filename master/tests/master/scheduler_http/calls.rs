//! Tests of the status of each call type. Accepted calls have an empty response body.

use proffer_proto::v1::TaskState;
use serde_json::{Value, json};

use super::agent::Agent;
use super::client::{JSON, PROTOBUF};
use super::scheduler::{Scheduler, framework};
use crate::common::master;

/// Returns a shell task for this offer.
pub(super) fn task(offer: &Value, id: &str) -> Value {
    json!({
        "name": id, "task_id": {"value": id}, "agent_id": offer["agent_id"],
        "command": {"value": "sleep 1000"},
        "resources": [
            {"name": "cpus", "type": "SCALAR", "scalar": {"value": 1}},
            {"name": "mem", "type": "SCALAR", "scalar": {"value": 64}},
        ],
    })
}

/// Returns the payload of an ACCEPT that launches these tasks.
pub(super) fn launch(offer: &Value, tasks: &[Value]) -> Value {
    json!({
        "offer_ids": [offer["id"]], "filters": {"refuse_seconds": 0},
        "operations": [{"type": "LAUNCH", "launch": {"task_infos": tasks}}],
    })
}

#[tokio::test]
async fn each_type_of_call_is_accepted_in_json_and_in_protobuf() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut agent = Agent::start(&server, "agent1").await?;
    for media_type in [JSON, PROTOBUF] {
        let mut scheduler = Scheduler::subscribe_by(&server, &framework("calls"), media_type).await?;
        let offer = scheduler.offer().await?;
        scheduler
            .accepted("ACCEPT", launch(&offer, &[task(&offer, "t1")]))
            .await?;
        assert_eq!(agent.launched().await?.len(), 1);
        let rest = scheduler.offer().await?;
        let id = scheduler.id["value"].as_str().unwrap_or_default().to_owned();
        agent.update(&id, "t1", TaskState::TaskRunning, 7).await?;
        let update = scheduler.until("UPDATE").await?;
        let uuid = update["update"]["status"]["uuid"].clone();
        let (agent_id, task_id) = (&offer["agent_id"], json!({"value": "t1"}));
        let mut info = framework("renamed");
        info["id"] = scheduler.id.clone();
        let calls = [
            (
                "DECLINE",
                json!({"offer_ids": [rest["id"]], "filters": {"refuse_seconds": 0}}),
            ),
            (
                "ACKNOWLEDGE",
                json!({"agent_id": agent_id, "task_id": task_id, "uuid": uuid}),
            ),
            ("RECONCILE", json!({"tasks": [{"task_id": task_id}]})),
            ("RECONCILE", json!({"tasks": []})),
            ("SUPPRESS", json!({"roles": ["test"]})),
            ("SUPPRESS", Value::Null),
            ("REVIVE", json!({"roles": ["test"]})),
            ("REVIVE", Value::Null),
            (
                "MESSAGE",
                json!({"agent_id": agent_id, "executor_id": {"value": "e1"}, "data": "aGVsbG8="}),
            ),
            (
                "SHUTDOWN",
                json!({"agent_id": agent_id, "executor_id": {"value": "e1"}}),
            ),
            ("REQUEST", json!({"requests": []})),
            ("RECONCILE_OPERATIONS", json!({"operations": []})),
            ("KILL", json!({"agent_id": agent_id, "task_id": task_id})),
        ];
        for (kind, payload) in calls {
            scheduler.accepted(kind, payload).await?;
        }
        let update = scheduler
            .call("UPDATE_FRAMEWORK", json!({"framework_info": info}))
            .await?;
        assert_eq!((update.status(), update.body.len()), (200, 0), "{}", update.text());
        scheduler.accepted("TEARDOWN", Value::Null).await?;
        // Drain the events that were in flight.
        while scheduler.next().await?.is_some() {}
        // The calls have reached the agent.
        let mut heard = Vec::new();
        while heard
            .last()
            .is_none_or(|last: &String| !last.starts_with("ShutdownFramework"))
        {
            heard.push(format!("{:?}", agent.heard().await?));
        }
        for kind in [
            "Acknowledge",
            "FrameworkMessage",
            "ShutdownExecutor",
            "Kill",
            "UpdateFramework",
        ] {
            assert!(
                heard.iter().any(|message| message.starts_with(kind)),
                "{kind}: {heard:?}"
            );
        }
        agent.update(&id, "t1", TaskState::TaskKilled, 8).await?;
    }
    server.stop().await
}
/// Mesos ignores obsolete calls, and its clients treat any other status as fatal.
#[tokio::test]
async fn calls_that_have_no_effect_are_accepted() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let scheduler = Scheduler::subscribe(&server, &framework("late")).await?;
    let nothing = json!({"value": "nothing"});
    let uuid = "AAAAAAAAAAAAAAAAAAAAAA==";
    for (kind, payload) in [
        ("DECLINE", json!({"offer_ids": [nothing]})),
        ("DECLINE", json!({"offer_ids": []})),
        ("ACCEPT", json!({"offer_ids": [nothing], "operations": []})),
        (
            "ACKNOWLEDGE",
            json!({"agent_id": nothing, "task_id": nothing, "uuid": uuid}),
        ),
        ("KILL", json!({"agent_id": nothing, "task_id": nothing})),
        (
            "MESSAGE",
            json!({"agent_id": nothing, "executor_id": nothing, "data": ""}),
        ),
        ("SHUTDOWN", json!({"agent_id": nothing, "executor_id": nothing})),
        ("SUPPRESS", json!({"roles": ["another"]})),
        ("REVIVE", json!({"roles": ["another"]})),
        ("ACCEPT_INVERSE_OFFERS", json!({"inverse_offer_ids": [nothing]})),
        ("DECLINE_INVERSE_OFFERS", json!({"inverse_offer_ids": []})),
        (
            "ACKNOWLEDGE_OPERATION_STATUS",
            json!({"agent_id": nothing, "operation_id": nothing, "uuid": uuid}),
        ),
    ] {
        scheduler.accepted(kind, payload).await?;
    }
    server.stop().await
}
