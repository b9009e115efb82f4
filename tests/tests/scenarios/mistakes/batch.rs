//! A scheduled batch job, whose changes are only admitted. An edit has fields of the specification.

use anyhow::ensure;
use proffer_tests::require_isolation;
use serde_json::json;

use super::runner::{STEPS, Workload, run};
use super::site::{Site, edited};
use super::{Kind, Outcome};

struct Report {
    original: String,
}

fn submission(site: &mut Site, edit: &str) -> anyhow::Result<String> {
    let job =
        json!({"name": "shop", "role": "shop", "command": "true", "cpus": 0.5, "schedule": {"cron": "0 3 29 2 *"}});
    Ok(format!(
        "job run {}",
        site.write("shop.json", &edited(&job, edit)?.to_string())?
    ))
}

impl Workload for Report {
    const SCHEDULER: &str = "jobs";
    const STATUS: &str = "/v1/jobs/shop";

    async fn deploy(site: &mut Site, _: Kind) -> anyhow::Result<Self> {
        let line = submission(site, "")?;
        site.run(&line).await?;
        Ok(Self {
            original: site.run("job spec shop").await?,
        })
    }

    fn command(&self, site: &mut Site, edit: &str, _: Outcome) -> anyhow::Result<String> {
        submission(site, edit)
    }

    async fn verify(&mut self, site: &mut Site, _: Outcome) -> anyhow::Result<()> {
        let current = site.run("job spec shop").await?;
        ensure!(current == self.original, "the schedule has changed: {current}");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_schedule_survives_each_mistake() -> anyhow::Result<()> {
    require_isolation!();
    run::<Report>(Kind::Batch, &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_schedule_survives_each_mistake_through_takeovers() -> anyhow::Result<()> {
    require_isolation!();
    run::<Report>(Kind::Batch, STEPS).await
}
