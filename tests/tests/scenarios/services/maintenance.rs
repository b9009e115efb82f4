//! Instances move off an agent before maintenance or a drain. The replacement starts first.

use anyhow::{Context as _, ensure};
use proffer_tests::{Cluster, DEADLINE, Teams, require_isolation};
use serde_json::{Value, json};

use super::Services;
use super::deployments::{expect, service};
use crate::{administer, succeed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn instances_leave_a_machine_before_it_is_maintained_or_drained() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-leaving").agents(2).start().await?;
    // Machines are identified by the host names of their agents.
    for agent in 0..2 {
        cluster.agent(agent).kill();
        cluster
            .agent(agent)
            .spec_mut()
            .args
            .push(format!("--hostname=machine{agent}"));
        cluster.agent(agent).restart()?;
        cluster.agent(agent).address(DEADLINE).await?;
    }
    let master = cluster.masters().to_string();
    until("both machines", async || Ok(hosts(&master).await?.len() == 2)).await?;
    let services = Services::start(&mut cluster).await?;
    let spec = json!({
        "id": "web", "command": "exec sleep 100000", "instances": 2, "mem": 32, "kill_grace_seconds": 1,
        "backoff": {"initial_ms": 50, "max_ms": 500}, "update": {"over_capacity": 0.5},
    });
    services.put("web", &spec).await?;
    services.running(2).await?;

    administer(&master, &["maintenance", "schedule", "machine0", "--in", "500"]).await?;
    let least = leaves(&services, "machine0").await?;
    ensure!(least == 2, "so many were ready at any time: {least}");
    until("nobody to be asked for the machine", async || {
        let rows: Value = serde_json::from_str(&succeed(&master, &["maintenance", "ls", "-o", "json"]).await?.0)?;
        let said = ["asked", "accepted", "declined"].map(|name| rows[0][name].as_array().map(Vec::len));
        Ok(said == [Some(0); 3])
    })
    .await?;

    // Both instances are on the drained agent, and wait until another one has room.
    administer(&master, &["agents", "deactivate", "machine0"]).await?;
    administer(&master, &["maintenance", "unschedule", "machine0"]).await?;
    administer(&master, &["agents", "drain", "machine1", "--no-wait"]).await?;
    until("the reason for the wait", async || {
        let (why, _) = succeed(&master, &["why", "web"]).await?;
        Ok(why.contains("for the drain of its agent") && why.contains("is deactivated"))
    })
    .await?;
    let reactivate = ["agents", "reactivate", "machine0"];
    let (least, _) = tokio::try_join!(leaves(&services, "machine1"), administer(&master, &reactivate))?;
    ensure!(least == 2, "so many were ready at any time: {least}");

    // The deadline stops instances that have no replacement.
    administer(&master, &["agents", "drain", "machine0", "--grace", "1"]).await?;
    administer(&master, &["agents", "reactivate", "machine1"]).await?;
    leaves(&services, "machine0").await?;
    let service = services.ask("GET", "/v1/services/web", "", 200).await?;
    let failures = service["instances"].as_array().into_iter().flatten();
    ensure!(
        failures.map(|one| &one["failures"]).all(|failures| *failures == 0),
        "{service:#}"
    );
    services.ask("DELETE", "/v1/services/web", "", 202).await?;
    services.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_drained_batch_task_does_not_take_the_room_for_a_service() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("services-move-first").agents(2).cpus(2.0)).await?;
    teams.start_services().await?;
    teams.start_jobs().await?;
    let admin = &teams.admin;
    let agents = admin.json(&["agents"]).await?;
    let drained = agents[0]["id"].as_str().context("no first agent")?;
    let other = agents[1]["id"].as_str().context("no second agent")?;
    let running = async || -> anyhow::Result<usize> {
        let tasks = admin.json(&["tasks"]).await?;
        let states = tasks
            .as_array()
            .into_iter()
            .flatten()
            .map(|task| task["state"].to_string());
        Ok(states.filter(|state| state.to_lowercase().contains("running")).count())
    };
    let batch = |name: &str| format!("job run --name={name} --cpus=0.8 --mem=32 -- sleep 1000");

    // Each agent fits two tasks, so the other one has room for either the service or the drained batch task.
    admin.succeed(&["agents", "deactivate", drained]).await?;
    expect(&teams.b, &batch("stays"), 0, &[]).await?;
    until("the first task", async || Ok(running().await? == 1)).await?;
    admin.succeed(&["agents", "deactivate", other]).await?;
    admin.succeed(&["agents", "reactivate", drained]).await?;
    expect(&teams.b, &batch("drained"), 0, &[]).await?;
    let file = service(&teams, "web", &json!({"command": "exec sleep 1000", "cpus": 0.8}))?;
    teams.a.succeed(&["service", "run", &file, "--wait"]).await?;
    until("all tasks", async || Ok(running().await? == 3)).await?;
    admin.succeed(&["agents", "reactivate", other]).await?;

    tokio::time::timeout(DEADLINE, admin.succeed(&["agents", "drain", drained])).await??;
    assert_eq!(teams.a.json(&["service", "ls"]).await?[0]["ready"], "1");

    // A surge instance serves until there is room for the original index too.
    expect(&teams.b, "job cancel drained", 0, &[]).await?;
    expect(&teams.b, "job cancel stays", 0, &[]).await?;
    expect(&teams.a, "service wait web --within 1m", 0, &["1 of 1 ready"]).await?;
    teams.stop().await
}

/// Waits until no instance is on this host. Returns the minimum of ready instances during the move.
async fn leaves(services: &Services, host: &str) -> anyhow::Result<u64> {
    let mut least = u64::MAX;
    until("the instances to be elsewhere", async || {
        let service = services.ask("GET", "/v1/services/web", "", 200).await?;
        let instances = service["instances"].as_array().cloned().unwrap_or_default();
        least = least.min(service["ready"].as_u64().unwrap_or_default());
        let away = instances.iter().all(|one| one["host"] != host && one["ready"] == true);
        Ok(away && instances.len() == 2 && service["update"]["state"] == "done")
    })
    .await?;
    Ok(least)
}

/// The active agents' host names and ids.
async fn hosts(master: &str) -> anyhow::Result<Vec<(String, String)>> {
    let rows: Value = serde_json::from_str(&succeed(master, &["agents", "-o", "json"]).await?.0)?;
    let rows = rows
        .as_array()
        .into_iter()
        .flatten()
        .filter(|row| row["state"] == "active");
    let rows = rows.filter_map(|row| Some((row["hostname"].as_str()?.to_owned(), row["id"].as_str()?.to_owned())));
    Ok(rows.filter(|(host, _)| host.starts_with("machine")).collect())
}
