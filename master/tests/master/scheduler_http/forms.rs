//! Tests that the resource format depends on the framework's capabilities.

use serde_json::{Value, json};

use super::agent::Agent;
use super::calls::{launch, task};
use super::client::{JSON, PROTOBUF};
use super::scheduler::{Scheduler, framework};
use crate::common::master;

/// Returns a framework without any capabilities, like many simple frameworks.
fn plain(role: &str) -> Value {
    json!({"user": "nobody", "name": "plain", "role": role, "principal": "web", "failover_timeout": 60})
}

fn resource(offer: &Value, is: impl Fn(&Value) -> bool) -> &Value {
    let list = offer["resources"].as_array();
    list.into_iter()
        .flatten()
        .find(|one| is(one))
        .expect("there is such a resource")
}

#[tokio::test]
async fn a_framework_without_capabilities_sees_roles_and_no_allocations() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut agent = Agent::start(&server, "agent1").await?;
    for (number, media_type) in [JSON, PROTOBUF].into_iter().enumerate() {
        let mut scheduler = Scheduler::subscribe_by(&server, &plain("web"), media_type).await?;
        let offer = scheduler.offer().await?;
        assert_eq!(offer["allocation_info"], Value::Null);
        let cpus = json!({"name": "cpus", "type": "SCALAR", "role": "*", "scalar": {"value": 4.0}});
        assert_eq!(resource(&offer, |one| one["name"] == "cpus"), &cpus);

        // Reservations are returned in the format that the framework uses.
        let reserved = json!({
            "name": "cpus", "type": "SCALAR", "scalar": {"value": 1.0}, "role": "web",
            "reservation": {"principal": "web"},
        });
        let reserve = |kind: &str| {
            let payload = json!({"resources": [reserved]});
            json!({"type": kind.to_uppercase(), kind: payload})
        };
        let accept = |offer: &Value, operation: Value| json!({"offer_ids": [offer["id"]], "operations": [operation], "filters": {"refuse_seconds": 0}});
        scheduler.accepted("ACCEPT", accept(&offer, reserve("reserve"))).await?;
        let offer = loop {
            let offer = scheduler.offer().await?;
            let mut resources = offer["resources"].as_array().into_iter().flatten();
            if resources.any(|one| one["role"] == "web") {
                break offer;
            }
        };
        assert_eq!(resource(&offer, |one| one["role"] == "web"), &reserved);
        scheduler
            .accepted("ACCEPT", accept(&offer, reserve("unreserve")))
            .await?;

        // A task that copies the offer's resources is launched.
        let offer = scheduler.offer().await?;
        let id = format!("t{number}");
        let mut own = task(&offer, &id);
        own["resources"] = offer["resources"].clone();
        scheduler.accepted("ACCEPT", launch(&offer, &[own])).await?;
        assert_eq!(agent.launched().await?[0].task_id.value, id);
        scheduler.accepted("TEARDOWN", Value::Null).await?;
        let framework = scheduler.id["value"].as_str().unwrap_or_default();
        agent
            .update(framework, &id, proffer_proto::v1::TaskState::TaskKilled, 1)
            .await?;
    }
    server.stop().await
}

#[tokio::test]
async fn capabilities_that_are_added_change_the_form() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let _agent = Agent::start(&server, "agent1").await?;
    let mut scheduler = Scheduler::subscribe(&server, &plain("test")).await?;
    let offer = scheduler.offer().await?;
    let mut info = framework("plain");
    info["id"] = scheduler.id.clone();
    info["principal"] = json!("web");
    let answer = scheduler
        .call("UPDATE_FRAMEWORK", json!({"framework_info": info}))
        .await?;
    assert_eq!(answer.status(), 200, "{}", answer.text());
    let decline = json!({"offer_ids": [offer["id"]], "filters": {"refuse_seconds": 0}});
    scheduler.accepted("DECLINE", decline).await?;
    let offer = scheduler.offer().await?;
    let allocated = json!({"role": "test"});
    assert_eq!(offer["allocation_info"], allocated);
    let cpus = json!({"name": "cpus", "type": "SCALAR", "scalar": {"value": 4.0}, "allocation_info": allocated});
    assert_eq!(resource(&offer, |one| one["name"] == "cpus"), &cpus);
    server.stop().await
}
