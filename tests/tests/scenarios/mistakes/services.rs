//! Services and packages. An edit has fields of the specification.

use anyhow::ensure;
use proffer_tests::{require_isolation, until};
use serde_json::{Value, json};

use super::runner::{STEPS, Workload, run};
use super::site::{Site, edited};
use super::traffic::{PROGRAM, Traffic};
use super::{Kind, Outcome};

struct Shop {
    kind: Kind,
    /// The status of the working version.
    original: Value,
    traffic: Traffic,
}

/// Writes the files of a version, and returns the path for the command.
fn write_version(site: &mut Site, kind: Kind, edit: &str, changes_cache: bool) -> anyhow::Result<String> {
    let common = json!({
        "id": "shop", "command": "exec python3 shop.py", "cpus": 0.5, "mem": 64, "ports": [{"name": "http"}],
        "files": [{"path": "shop.py", "content": PROGRAM}],
        "env": {"KEY": "{{secret.shop/key}}", "BACKLOG": "16"},
        "readiness": {"http": {"port": "http", "path": "/health"}, "interval_seconds": 0.2},
        "backoff": {"initial_ms": 10, "max_ms": 50},
        "update": {"min_ready_seconds": 1, "progress_deadline_seconds": 8},
    });
    let own = match kind {
        Kind::Stateless => "instances: 2, update: {minimum_healthy: 0.5}",
        _ => "volumes: [{path: data, persistent: {size: 16}}]",
    };
    let file = site.write("shop/shop.yaml", &edited(&edited(&common, own)?, edit)?.to_string())?;
    if kind != Kind::Package {
        return Ok(file);
    }

    // This service comes first. It would restart if a refused upgrade were applied in part.
    let cache = json!({
        "id": "shop-cache", "command": "exec sleep 9999", "cpus": 0.5, "env": {"CHANGED": changes_cache.to_string()},
        "update": {"min_ready_seconds": 0, "over_capacity": 0},
    });
    site.write("shop/cache.yaml", &cache.to_string())?;
    site.write("shop/package.yaml", "{name: shop, description: A shop}")?;
    Ok(file.trim_end_matches("/shop.yaml").to_owned())
}

impl Workload for Shop {
    const SCHEDULER: &str = "services";
    const STATUS: &str = "/v1/services/shop";

    async fn deploy(site: &mut Site, kind: Kind) -> anyhow::Result<Self> {
        let path = write_version(site, kind, "update: {progress_deadline_seconds: 60}", false)?;
        let command = if kind == Kind::Package {
            "package install"
        } else {
            "service run"
        };
        site.run(&format!("{command} {path} --role shop --wait 60")).await?;
        Ok(Self {
            kind,
            original: site.get(Self::STATUS).await?,
            traffic: Traffic::start(&site.control),
        })
    }

    fn command(&self, site: &mut Site, edit: &str, outcome: Outcome) -> anyhow::Result<String> {
        let path = write_version(site, self.kind, edit, outcome == Outcome::Refused)?;
        Ok(match self.kind {
            Kind::Package => format!("package upgrade shop --from {path} --allow-new-privileges --wait 90"),
            _ => format!("service run {path} --wait 90"),
        })
    }

    async fn verify(&mut self, site: &mut Site, outcome: Outcome) -> anyhow::Result<()> {
        if outcome == Outcome::Paused {
            site.run("service rollback shop --wait 60").await?;
        }
        let mut status = Value::Null;
        until("the working version", async || {
            status = site.get(Self::STATUS).await?;
            Ok(status["verdict"]["state"] == "done")
        })
        .await?;
        for part in ["/spec", "/instances/0/volumes"] {
            ensure!(
                status.pointer(part) == self.original.pointer(part),
                "{part} has changed: {status}"
            );
        }

        let writes = self.traffic.next_write().await?;
        if self.kind == Kind::Stateless {
            ensure!(writes.failed == 0, "no instance answered {} requests", writes.failed);
        } else {
            let mut stored = writes.stored.iter();
            let lost = writes
                .acknowledged
                .iter()
                .find(|number| !stored.any(|stored| stored == *number));
            ensure!(lost.is_none(), "the acknowledged write {lost:?} is lost");
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_stateless_service_survives_each_mistake() -> anyhow::Result<()> {
    require_isolation!();
    run::<Shop>(Kind::Stateless, &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_stateless_service_survives_each_mistake_through_takeovers() -> anyhow::Result<()> {
    require_isolation!();
    run::<Shop>(Kind::Stateless, STEPS).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_service_with_a_volume_survives_each_mistake() -> anyhow::Result<()> {
    require_isolation!();
    run::<Shop>(Kind::Volume, &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_service_with_a_volume_survives_each_mistake_through_takeovers() -> anyhow::Result<()> {
    require_isolation!();
    run::<Shop>(Kind::Volume, STEPS).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_package_survives_each_mistake() -> anyhow::Result<()> {
    require_isolation!();
    run::<Shop>(Kind::Package, &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_package_survives_each_mistake_through_takeovers() -> anyhow::Result<()> {
    require_isolation!();
    run::<Shop>(Kind::Package, STEPS).await
}
