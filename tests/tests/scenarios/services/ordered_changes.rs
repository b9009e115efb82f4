//! The members of a service stop one at a time, for restarts, drains, replacements and scale-downs.

use anyhow::{Context as _, ensure};
use proffer_tests::{Cluster, require_isolation};
use serde_json::{Value, json};

use super::Services;
use crate::{administer, proffer, proffer_as_administrator, succeed, until};

/// Fails until the test creates a file in the member's volume.
const GATE: &str = "test -e data/open || { echo closed in member {{instance}}; exit 3; }";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn members_stop_one_at_a_time_after_their_gate() -> anyhow::Result<()> {
    require_isolation!();
    let cluster = Cluster::builder("services-ordered").role("data").agents(3).cpus(1.0);
    let mut cluster = cluster.start().await?;
    let master = &cluster.masters().to_string();
    let mut services = Services::start_with(&mut cluster, "services", &["--role", "data"]).await?;
    let spec = json!({
        "id": "db", "command": "exec sleep 100000", "instances": 3, "cpus": 0.6, "mem": 32, "drain_seconds": 0,
        "volumes": [{"persistent": {"size": 16}, "path": "data"}],
        "members": {"gate": GATE, "start": "serial"},
        "before_stop": "echo $STOP_REASON >> data/stops",
        "after_ready": [{"name": "seed", "command": format!("{GATE}; echo seeded >> data/steps")}],
    });
    services.put("db", &spec).await?;

    waits(master, "db.0", &["after_ready step `seed`", "closed in member 0"]).await?;
    let waited = proffer(master, &["service", "scale", "db", "3", "--wait", "0"]).await?;
    ensure!(waited.status.code() == Some(1), "{waited:?}");
    exec(master, "db.0", "touch data/open").await?;
    succeed(master, &["service", "scale", "db", "3", "--wait", "60"]).await?;

    // A request waits for the gate, and survives the scheduler.
    let old = member(&services, 1).await?;
    succeed(master, &["service", "restart", "db.1"]).await?;
    services.restart().await?;
    waits(master, "db.1", &["to be restarted", "gate", "closed in member 1"]).await?;
    exec(master, "db.1", "touch data/open").await?;
    until("db.1 to be restarted", async || {
        let new = member(&services, 1).await?;
        Ok(new["ready"] == true && new["task_id"] != old["task_id"])
    })
    .await?;
    ensure!(exec(master, "db.1", "cat data/stops").await? == "restart\n");

    // The second drain waits until the first member is back.
    exec(master, "db.2", "touch data/open").await?;
    let last = member(&services, 2).await?;
    let text = |value: &Value| value.as_str().map(str::to_owned).context("a string");
    let (first, second, host) = (text(&old["agent_id"])?, text(&last["agent_id"])?, text(&last["host"])?);
    administer(master, &["agents", "drain", &first]).await?;
    administer(master, &["agents", "drain", &second, "--no-wait"]).await?;
    waits(master, "db.2", &["for the drain of its agent when db.1 is ready"]).await?;
    administer(master, &["maintenance", "schedule", &host]).await?;
    let refused = proffer_as_administrator(master, &["maintenance", "start", &host]).await?;
    let message = String::from_utf8_lossy(&refused.stderr);
    let names_both = message.contains(&text(&last["task_id"])?) && message.contains("volumes that would be lost");
    ensure!(refused.status.code() == Some(5) && names_both, "{message}");
    administer(master, &["maintenance", "unschedule", &host]).await?;
    ensure!(member(&services, 2).await?["state"] == "running");
    administer(master, &["agents", "reactivate", &first]).await?;
    administer(master, &["agents", "drain", &second]).await?;
    ensure!(member(&services, 1).await?["ready"] == true);
    administer(master, &["agents", "reactivate", &second]).await?;

    let unconfirmed = proffer(master, &["service", "replace", "db.1"]).await?;
    let message = String::from_utf8_lossy(&unconfirmed.stderr);
    ensure!(
        !unconfirmed.status.success() && message.contains("--destroy-volumes"),
        "{message}"
    );
    succeed(
        master,
        &["service", "replace", "db.1", "--destroy-volumes", "--wait", "60"],
    )
    .await?;
    exec(master, "db.1", "test ! -e data/open").await?;

    for instances in ["2", "3"] {
        succeed(master, &["service", "scale", "db", instances, "--wait", "60"]).await?;
    }
    ensure!(exec(master, "db.2", "cat data/stops").await? == "restart\nremove\n");
    ensure!(exec(master, "db.0", "cat data/steps").await? == "seeded\n");
    services.ask("DELETE", "/v1/services/db", "", 202).await?;
    services.stop().await?;
    cluster.stop().await
}

async fn member(services: &Services, index: usize) -> anyhow::Result<Value> {
    Ok(services.ask("GET", "/v1/services/db", "", 200).await?["instances"][index].take())
}

async fn exec(master: &str, instance: &str, line: &str) -> anyhow::Result<String> {
    let arguments = ["service", "exec", instance, "--", "/bin/sh", "-c", line];
    Ok(succeed(master, &arguments).await?.0)
}

/// Waits until `proffer why` has all these words in the line of an instance.
async fn waits(master: &str, instance: &str, words: &[&str]) -> anyhow::Result<()> {
    until(&format!("{instance} to wait with {words:?}"), async || {
        let output = String::from_utf8(proffer(master, &["why", "db"]).await?.stdout)?;
        let mut lines = output.lines().filter(|line| line.starts_with(instance));
        Ok(lines.any(|line| words.iter().all(|word| line.contains(word))))
    })
    .await
}
