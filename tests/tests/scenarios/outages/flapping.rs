//! Workloads that are down most of the time, although each outage is shorter than the grace period of its finding.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_tests::site::{Layout, Site};
use serde_json::Value;

use super::workloads::deploy_job;
use crate::until;

const LAYOUT: Layout = Layout {
    name: "flapping",
    hosts: &[("n1", &["m1", "a1", "s1", "j1"])],
    master_flags: &[],
};
const OUTAGE: Duration = Duration::from_secs(8);
const CYCLES_MAX: usize = 12;

#[test]
#[ignore = "run by .ci/run slow"]
fn a_flapping_service_and_job_are_reported_even_while_they_are_up() -> anyhow::Result<()> {
    LAYOUT.run(scenario)
}

async fn scenario(site: &mut Site) -> anyhow::Result<()> {
    let ready = site.data.join("ready");
    std::fs::write(&ready, "")?;
    let file = site.directory.join("app.yaml").display().to_string();
    let readiness = format!("{{command: test -e {}}}", ready.display());
    std::fs::write(
        &file,
        format!("{{id: app, command: exec sleep 1000, readiness: {readiness}}}"),
    )?;
    site.user.succeed(&["service", "run", &file]).await?;
    deploy_job(site).await?;

    let agent = site.ip("a1");
    let mut report = Value::Null;
    for _ in 0..CYCLES_MAX {
        let worker = until_up(site).await?;
        report = serde_json::from_str(&site.user.run(&["status", "-o", "json"]).await?.stdout)?;
        if flapping(&report).len() == 2 {
            break;
        }
        std::fs::remove_file(&ready)?;
        site.admin.succeed(&["agents", "deactivate", &agent]).await?;
        site.user.succeed(&["kill", &worker]).await?;
        tokio::time::sleep(OUTAGE).await;
        std::fs::write(&ready, "")?;
        site.admin.succeed(&["agents", "reactivate", &agent]).await?;
    }

    ensure!(flapping(&report).len() == 2, "{report:#}");
    for finding in flapping(&report) {
        ensure!(finding["severity"] == "bad", "{finding}");
        let command = finding["command"].as_str().context("a command")?;
        site.user.succeed(&Vec::from_iter(command.split(' ').skip(1))).await?;
    }
    // The findings clear within a minute, which is also the deadline of each wait.
    let is_clear = async || Ok(!site.user.run(&["status"]).await?.stdout.contains("is flapping"));
    tokio::time::sleep(2 * OUTAGE).await;
    until("the recovery", is_clear).await
}

fn flapping(report: &Value) -> Vec<&Value> {
    let findings = report["findings"].as_array().into_iter().flatten();
    findings
        .filter(|finding| finding["sentence"].to_string().contains("is flapping"))
        .collect()
}

/// Waits until both workloads are up, and returns the task of a worker.
async fn until_up(site: &Site) -> anyhow::Result<String> {
    let mut job = Value::Null;
    until("both workloads", async || {
        job = site.user.json(&["stream", "show", "numbers"]).await?;
        Ok(job["phase"] == "running" && site.user.json(&["service", "show", "app"]).await?[0]["ready"] == true)
    })
    .await?;
    // A shorter uptime could fall between two samples of a scheduler.
    tokio::time::sleep(Duration::from_secs(1)).await;
    Ok(job["attempt"]["workers"][0]["task_id"]
        .as_str()
        .context("a worker")?
        .to_owned())
}
