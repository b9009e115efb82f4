//! Streaming jobs on hosts that do not share the snapshot directory: `docs/reference/streaming/operations.md`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use proffer_tests::site::{Layout, Site};
use proffer_tests::streams::seen;

use crate::{backup, until};

const fn layout(name: &'static str) -> Layout {
    Layout {
        name,
        hosts: &[("server", &["m1", "j1"]), ("first", &["a1"]), ("second", &["a2"])],
        master_flags: &[],
    }
}

/// The directory that the workers of an agent see at the path of the snapshot store.
fn store_of(site: &Site, agent: &str) -> PathBuf {
    site.directory.join(agent).join("store")
}

/// Gives each agent a snapshot directory of its own. The sinks stay shared.
async fn separate_stores(site: &mut Site) -> anyhow::Result<()> {
    let path = site.data.join("store");
    for agent in site.layout.all('a') {
        let store = store_of(site, agent);
        fs::create_dir(&store)?;
        fs::set_permissions(&store, Permissions::from_mode(0o1733))?;
        site.bind_mount(agent, &store, &path);
        site.restart(agent).await?;
    }
    site.wait_for_agents().await
}

/// Runs `proffer agents COMMAND` for one agent.
async fn change_agent(site: &Site, command: &str, agent: &str) -> anyhow::Result<()> {
    site.admin.retry(&["agents", command, &site.ip(agent)]).await.map(drop)
}

/// Creates or updates a job that publishes an endless sequence of numbers.
async fn submit(site: &Site, job: &str, release: u32) -> anyhow::Result<()> {
    let path = format!("{}/{job}", site.data.display());
    let script = format!(
        "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 10);
         CREATE SINK results WITH (connector = 'files', path = '{path}', format = 'csv', header = false)
         AS SELECT n, {release} AS version FROM numbers;"
    );
    let file = format!("{path}.sql");
    fs::write(&file, script)?;
    let update = ["stream", "update", &file, "--cpus=0.2", "--epoch-ms=200"];
    site.user.succeed(&update).await.map(drop)
}

/// The sorted numbers that a job has published.
fn numbers(site: &Site, job: &str) -> anyhow::Result<Vec<u64>> {
    let sink = site.data.join(job);
    let mut numbers = Vec::new();
    if sink.exists() {
        for line in seen(&sink)? {
            numbers.push(line.split_once(',').context("two columns")?.0.parse()?);
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Waits until a job has published more numbers, and all its numbers have no gaps or repeats.
async fn continues(site: &Site, job: &str) -> anyhow::Result<()> {
    let before = numbers(site, job)?.len();
    let has_continued = async || {
        let numbers = numbers(site, job)?;
        Ok(numbers.len() > before + 5 && numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]))
    };
    let waited = until("more output without gaps or repeats", has_continued).await;
    let shown = site.user.succeed(&["stream", "show", job]).await?;
    waited.with_context(|| format!("{:?}\n{shown}", numbers(site, job)))
}

/// Waits until `stream show` prints a text.
async fn shows(site: &Site, job: &str, text: &str) -> anyhow::Result<()> {
    let mut shown = String::new();
    let has_text = async || {
        shown = site.user.run(&["stream", "show", job]).await?.text();
        Ok(shown.contains(text))
    };
    let waited = until(text, has_text).await;
    waited.context(shown)
}

async fn waits_for(site: &Site, job: &str, agent: &str) -> anyhow::Result<()> {
    let reason = format!("the job stays on {}, which has its state", site.ip(agent));
    shows(site, job, &reason).await
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn a_job_waits_for_the_host_with_its_state_until_the_directory_is_copied() -> anyhow::Result<()> {
    layout("local-store").run(async |site| {
        separate_stores(site).await?;
        change_agent(site, "deactivate", "a2").await?;
        submit(site, "job", 1).await?;
        continues(site, "job").await?;
        shows(site, "job", &format!("the job stays on {} and", site.ip("a1"))).await?;
        until("the note", async || {
            let status = site.user.run(&["status", "--json"]).await?;
            Ok(status.stdout.contains("job-local-state"))
        })
        .await?;

        // The scheduler tries the other host, where the worker finds no snapshot.
        change_agent(site, "reactivate", "a2").await?;
        change_agent(site, "drain", "a1").await?;
        shows(site, "job", "which other hosts do not share").await?;
        waits_for(site, "job", "a1").await?;
        change_agent(site, "reactivate", "a1").await?;
        continues(site, "job").await?;

        change_agent(site, "drain", "a1").await?;
        waits_for(site, "job", "a1").await?;
        let (source, target) = (store_of(site, "a1").join("."), store_of(site, "a2"));
        ensure!(Command::new("cp").arg("-a").args([source, target]).status()?.success());
        site.user.succeed(&["stream", "restart", "job"]).await?;
        continues(site, "job").await
    })
}

#[test]
#[ignore = "run by .ci/run streaming"]
fn after_a_restore_a_job_waits_for_the_host_with_its_latest_state() -> anyhow::Result<()> {
    layout("restored-store").run(async |site| {
        separate_stores(site).await?;
        let recreated = ["accepted", "submitted"];
        let jobs = ["accepted", "added", "submitted", "updated"];
        change_agent(site, "deactivate", "a2").await?;
        for job in recreated {
            submit(site, job, 1).await?;
            continues(site, job).await?;
        }
        change_agent(site, "deactivate", "a1").await?;
        change_agent(site, "reactivate", "a2").await?;
        submit(site, "updated", 1).await?;
        continues(site, "updated").await?;
        let saved = site.directory.join("backup").display().to_string();
        site.admin.succeed(&["masters", "backup", &saved]).await?;

        // The backup names the first host for these jobs, but their successors have their state on the second.
        for job in recreated {
            site.user.succeed(&["stream", "stop", job, "--wait=30"]).await?;
            site.user.succeed(&["stream", "rm", job]).await?;
            fs::remove_dir_all(site.data.join(job))?;
        }
        for job in jobs {
            submit(site, job, if job == "accepted" { 1 } else { 2 }).await?;
            shows(site, job, "running").await?;
            continues(site, job).await?;
        }

        site.process("j1").kill();
        site.process("m1").kill();
        backup::restore(&site.directory.join("m1/work"), &saved).await?;
        site.restart("m1").await?;
        site.restart("j1").await?;
        until("the holds", async || {
            let status = site.admin.run(&["status", "--json"]).await?.stdout;
            Ok(jobs.iter().all(|job| status.contains(&format!("\"streaming/{job}\""))))
        })
        .await?;

        // Only the host without their latest state has room.
        change_agent(site, "deactivate", "a2").await?;
        change_agent(site, "reactivate", "a1").await?;
        let accept = ["masters", "accept-backup", "streaming/accepted"];
        site.admin.succeed(&accept).await?;
        for job in ["added", "submitted", "updated"] {
            submit(site, job, 2).await?;
        }
        for job in jobs {
            waits_for(site, job, "a2").await?;
        }
        change_agent(site, "reactivate", "a2").await?;
        for job in jobs {
            continues(site, job).await?;
        }
        Ok(())
    })
}
