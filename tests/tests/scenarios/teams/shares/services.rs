//! The shared limits of the services scheduler.

use std::any::Any;

use anyhow::{bail, ensure};
use proffer_tests::Caller;
use serde_json::{Value, json};

use super::{Check, Row, World};

const LIMITS: Check = Check::Test {
    file: "frameworks/services/src/scheduler/shares.rs",
    name: "no_number_of_teams_exhausts_a_limit_of_the_scheduler",
};

pub(super) const ROWS: &[Row] = &[
    Row {
        limit: "instances",
        check: LIMITS,
    },
    Row {
        limit: "roles in one scheduler",
        check: LIMITS,
    },
    Row {
        limit: "services in one scheduler",
        check: LIMITS,
    },
    Row {
        limit: "labels of all services",
        check: Check::Cluster {
            exhaust: |world| Box::pin(exhaust(world, labels())),
            works: |world, caller| Box::pin(works(world, caller, labels())),
            finding: Some("the bytes of labels"),
        },
    },
    Row {
        limit: "stored services",
        check: Check::Cluster {
            exhaust: |world| Box::pin(exhaust(world, file())),
            works: |world, caller| Box::pin(works(world, caller, file())),
            finding: Some("the stored services"),
        },
    },
    Row {
        limit: "kept claims",
        check: Check::Test {
            file: "frameworks/services/src/claims/tests.rs",
            name: "a_team_evicts_only_its_own_kept_claims",
        },
    },
    Row {
        limit: "changes and plans of services",
        check: Check::Test {
            file: "sdk/src/internal/tests.rs",
            name: "a_team_at_its_share_waits_while_others_are_served",
        },
    },
    Row {
        limit: "discovery watchers",
        check: Check::Test {
            file: "frameworks/services/src/discovery/http/tests.rs",
            name: "a_team_at_its_share_of_watchers_leaves_room_for_the_others",
        },
    },
];

fn labels() -> Value {
    json!({"labels": {"note": "x".repeat(65_000)}})
}

fn file() -> Value {
    json!({"files": [{"path": "f", "content": "x".repeat(500_000)}]})
}

async fn put(world: &World, caller: &Caller, id: &str, role: &str, mut spec: Value) -> anyhow::Result<(u16, String)> {
    (spec["id"], spec["role"]) = (id.into(), role.into());
    (spec["command"], spec["instances"]) = ("true".into(), 0.into());
    caller
        .http("PUT", &world.services, &format!("/v1/services/{id}"), &spec.to_string())
        .await
}

async fn exhaust(world: &World, spec: Value) -> anyhow::Result<Box<dyn Any>> {
    let bert = &world.teams.b;
    for number in 0..100 {
        let (status, response) = put(world, bert, &format!("fill{number}"), "b", spec.clone()).await?;
        if status != 201 {
            ensure!(response.contains("the team b uses"), "{response}");
            bert.succeed(&["service", "restart", "fill0"]).await?;
            return Ok(Box::new(()));
        }
    }
    bail!("the team was never refused")
}

/// The administrator acts for the full team, and then removes all that the row has stored.
async fn works(world: &World, caller: &Caller, spec: Value) -> anyhow::Result<()> {
    let is_admin = caller.name == world.teams.admin.name;
    let role = if is_admin { "b" } else { "a" };
    let (status, response) = put(world, caller, &format!("fill-{role}"), role, spec).await?;
    ensure!(status == 201, "{response}");
    let (_, listed) = caller.http("GET", &world.services, "/v1/discovery?index=0", "").await?;
    let listed: Value = serde_json::from_str(&listed)?;
    ensure!(listed["services"].is_object(), "{listed}");
    if is_admin {
        for id in (0..100)
            .map(|number| format!("fill{number}"))
            .chain(["fill-a".into(), "fill-b".into()])
        {
            caller
                .http("DELETE", &world.services, &format!("/v1/services/{id}"), "")
                .await?;
        }
    }
    Ok(())
}
