//! Canary and blue-green updates, and automatic rollback.

use std::collections::BTreeSet;

use anyhow::ensure;
use proffer_tests::{Cluster, require_isolation};
use serde_json::{Value, json};

use super::{Services, Tasks};
use crate::{proffer, succeed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_canary_that_fails_is_taken_back_and_a_new_side_takes_over_at_once() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-updates").agents(2).start().await?;
    let mut services = Services::start(&mut cluster).await?;
    let canary = json!({"canary": {"count": 1, "watch_seconds": 1}});
    put(&services, "exec sleep 100000", &canary).await?;
    let first = services.running(3).await?;

    // The canary becomes ready, and exits during its observation.
    put(&services, "sleep 0.3; exit 7", &canary).await?;
    until("the update to be taken back", async || {
        let service = services.ask("GET", "/v1/services/web", "", 200).await?;
        Ok(service["update"]["reverts"]
            .as_str()
            .is_some_and(|why| why.contains("exited or lost readiness")))
    })
    .await?;
    ensure!(services.running(3).await? == first, "nobody else noticed");
    put(&services, "exec sleep 200000", &canary).await?;
    let second = services.done(3).await?;
    ensure!(second.values().all(|task| !first.values().any(|old| old == task)));

    // Traffic switches to all new instances at once, even if the scheduler crashes meanwhile.
    let service = services.ask("GET", "/v1/services/web", "", 200).await?;
    let last = service["version"].as_u64();
    let blue_green = json!({"strategy": "blue-green"});
    put(&services, "exec sleep 300000", &blue_green).await?;
    services.restart().await?;
    let mut seen = BTreeSet::new();
    until("the update to be done", async || {
        let (status, service) = services.request("GET", "/v1/services/web", "").await?;
        let ready = ready(&service);
        if status == 200 && ready.len() == 3 {
            seen.insert(ready);
        }
        Ok(status == 200 && service["update"]["state"] == "done" && service["version"].as_u64() > last)
    })
    .await?;
    let third = services.done(3).await?;
    ensure!(third.values().all(|task| !second.values().any(|old| old == task)));
    let sides = [second, third].map(|tasks| tasks.into_values().collect::<BTreeSet<_>>());
    ensure!(seen.is_subset(&sides.into()), "{seen:?}");
    services.ask("DELETE", "/v1/services/web", "", 202).await?;
    services.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn with_default_settings_a_version_that_crashes_after_its_start_is_reverted() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-crashing-update").start().await?;
    let services = Services::start(&mut cluster).await?;
    let master = cluster.local().master_address().to_owned();
    let spec = "{id: web, command: exec sleep 100000, instances: 3, mem: 32, kill_grace_seconds: 1}";
    services.ask("PUT", "/v1/services/web", spec, 201).await?;
    let first = services.running(3).await?;
    // The minimum ready time is 10 s, which extends `--wait`.
    succeed(&master, &["service", "scale", "web", "3", "--wait", "5"]).await?;

    let update = [
        "service",
        "update",
        "web",
        "--set",
        "command=sleep 2; exit 1",
        "--wait",
        "60",
    ];
    let output = proffer(&master, &update).await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1), "{said}");
    ensure!(
        said.contains("version 2 was rolled back") && said.contains("did not stay ready for 10 s"),
        "{said}"
    );
    ensure!(services.done(3).await? == first, "no old instance has ended");
    let versions = services.ask("GET", "/v1/services/web/versions", "", 200).await?;
    ensure!(
        versions["history"][1]["done"] == false && versions["stable"] == 3,
        "{versions}"
    );
    // A retry has the instance version 2 again, but fails under its own number.
    let retried = String::from_utf8(proffer(&master, &update).await?.stderr)?;
    ensure!(
        retried.contains("version 4 was rolled back: version 4 did not stay ready"),
        "{retried}"
    );
    services.stop().await?;
    cluster.stop().await
}

async fn put(services: &Services, command: &str, update: &Value) -> anyhow::Result<()> {
    let spec = json!({
        "id": "web", "command": command, "instances": 3, "mem": 32, "kill_grace_seconds": 1, "update": update,
        "backoff": {"initial_ms": 50, "max_ms": 500},
    });
    services.put("web", &spec).await
}

fn ready(service: &Value) -> BTreeSet<String> {
    let instances = service["instances"].as_array().into_iter().flatten();
    let ready = instances.filter(|instance| instance["ready"] == true);
    ready
        .filter_map(|one| Some(one["task_id"].as_str()?.to_owned()))
        .collect()
}

impl Services {
    /// Waits for the update to finish, and returns the service's tasks.
    async fn done(&self, instances: usize) -> anyhow::Result<Tasks> {
        until("the update to be done", async || {
            let service = self.ask("GET", "/v1/services/web", "", 200).await?;
            Ok(service["update"]["state"] == "done")
        })
        .await?;
        self.running(instances).await
    }
}
