//! Mixed clusters of the last release and this version. `tests/upgrade-from-release` runs these tests with the released
//! program.

use std::fmt::Write as _;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::ensure;
use proffer_proto::v1::TaskState;
use proffer_sdk::operator::{MissingReason, SandboxState, TaskQuery};
use proffer_sdk::state::State;
use proffer_streaming::scheduler::{JobPhase, JobStatus};
use proffer_tests::cluster::upgrade;
use proffer_tests::streams::{Streams, bid, expected, seen, totals};
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use serde_json::json;
use tokio::process::Command;

use crate::{shell, succeed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn masters_of_both_versions_lead_in_turn() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("two-versions").masters(3).agents(2).released();
    let mut cluster = builder.master_arg("--snapshot-entries=5").start().await?;
    let (masters, released) = (cluster.addresses(), cluster.program());
    cluster
        .wait_for_group("the released level", |group| group.level == 3)
        .await?;
    let state = State::of(cluster.masters(), "two-versions").timeout(DEADLINE);
    let mut framework = cluster.framework("two-versions").await?;
    upgrade(cluster.agent(0)).await?;
    let mut tasks = Vec::new();
    for upgraded in 0..3 {
        upgrade(cluster.local().master_at(upgraded)).await?;
        // The last master is upgraded last.
        for leader in [upgraded, 2] {
            cluster.caught_up().await?;
            let address = cluster.local().master_addresses()[leader].clone();
            until("that master to lead", async || {
                crate::proffer(&masters, &["masters", "transfer", &address]).await?;
                Ok(cluster.leader().await? == leader)
            })
            .await?;
            if upgraded < 2 && proffer_tests::cluster::released().is_some() {
                until("the note about mixed versions", async || {
                    let status = crate::proffer(&masters, &["status"]).await?;
                    Ok(String::from_utf8(status.stdout)?.contains("The cluster runs 2 versions."))
                })
                .await?;
            }
            framework = framework.fail_over().await?;
            // Each agent runs one task, whatever its version.
            let first = framework.next_offer().await?;
            let other = |framework: &mut proffer_tests::TestFramework| {
                framework.take_offer(|offer| offer.agent_id != first.agent_id)
            };
            let second = framework.until("an offer of the other agent", other).await?;
            for offer in [first, second] {
                let id = format!("task-{}.", tasks.len());
                let task = framework.launch(offer, shell("sleep 1000").with_id(&*id)).await?;
                framework.wait_for(&task, TaskState::TaskRunning).await?;
                state.put(&id, "runs").await?;
                tasks.push(task);
            }
            ensure!(state.list("").await?.len() == tasks.len());
            let old = Command::new(&released)
                .args(["tasks", "--master", &masters])
                .output()
                .await?;
            for listed in [String::from_utf8(old.stdout)?, succeed(&masters, &["tasks"]).await?.0] {
                ensure!(
                    tasks.iter().all(|task| listed.contains(&task.task_id.value)),
                    "{listed}"
                );
            }
        }
    }
    // Without a key, the registry stays readable for the release.
    cluster.local().kill_master(0);
    cluster.master().spec_mut().program = released;
    cluster.local().restart_master(0).await?;
    cluster.caught_up().await?;
    upgrade(cluster.agent(1)).await?;
    framework = framework.fail_over().await?;
    for task in &tasks {
        framework.kill(task, None).await?;
        framework.wait_for(task, TaskState::TaskKilled).await?;
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_finished_task_of_the_release_is_found_during_an_upgrade() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("two-versions-history").released().start().await?;
    // The history of tasks came with 0.1.3. All earlier releases report themselves as 0.1.0.
    let version = Command::new(cluster.program()).arg("--version").output().await?;
    let lacks_history = version.stdout == b"proffer 0.1.0\n";
    let mut framework = cluster.framework("history").await?;
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("echo old").with_id("old")).await?;
    framework.wait_for(&task, TaskState::TaskFinished).await?;
    let (mut operator, mut query) = (cluster.operator(), TaskQuery::default());
    query.id = Some("old".to_owned());
    let page = operator.search_tasks(&query).await?;
    ensure!(
        page.tasks.len() == 1 && page.is_from_older_master == lacks_history,
        "{page:?}"
    );
    upgrade(cluster.master()).await?;
    until("the agent to register", async || {
        let missing = operator.search_tasks(&query).await?.missing_agents;
        Ok(missing.first().map(|agent| agent.reason) == lacks_history.then_some(MissingReason::TooOld))
    })
    .await?;
    upgrade(cluster.agent(0)).await?;
    until("the sandbox to be found", async || {
        let tasks = operator.search_tasks(&query).await?.tasks;
        Ok(matches!(&tasks[..], [only] if only.sandbox == SandboxState::Available))
    })
    .await?;
    ensure!(succeed(&cluster.addresses(), &["logs", "old"]).await?.0 == "old\n");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_job_goes_on_from_the_snapshot_of_the_release() -> anyhow::Result<()> {
    /// Half of this count ends inside a window.
    const ROWS: u64 = 50_000;
    require_isolation!();
    let directory = tempfile::tempdir_in("/var/tmp")?;
    std::fs::set_permissions(directory.path(), Permissions::from_mode(0o755))?;
    let (input, out) = (directory.path().join("bids.json"), directory.path().join("out"));
    let append = |numbers: std::ops::Range<u64>| {
        let mut lines = String::new();
        for (auction, price, ts) in numbers.map(bid) {
            writeln!(lines, "{}", json!({"auction": auction, "price": price, "ts": ts}))?;
        }
        let mut file = std::fs::File::options().append(true).create(true).open(&input)?;
        anyhow::Ok(std::io::Write::write_all(&mut file, lines.as_bytes())?)
    };
    append(0..ROWS / 2)?;
    let writable = format!("--writable={}", directory.path().display());
    let cluster = Cluster::builder("two-versions-job").released().agent_arg(writable);
    let mut streams = Streams::start(cluster.start().await?, 1, 1, &directory.path().join("store")).await?;
    let source = format!("connector = 'files', path = '{}', format = 'json'", input.display());
    let spec = json!({"name": "bids", "sql": totals(&source, &out), "workers": 1, "mem": 256});
    streams.ask("PUT", "/v1/jobs/bids?new=true", &spec.to_string()).await?;
    until("the first windows", async || {
        Ok(seen(&out).is_ok_and(|rows| !rows.is_empty()))
    })
    .await?;

    let job_directories = || {
        let entries = directory.path().join("store").read_dir()?;
        let mut paths = (entries.map(|entry| Ok(entry?.path()))).collect::<anyhow::Result<Vec<_>>>()?;
        paths.retain(|path| path.is_dir() && path.file_stem() == Some("bids".as_ref()));
        anyhow::Ok(paths)
    };
    let before = job_directories()?;
    upgrade(streams.cluster.master()).await?;
    upgrade(streams.cluster.agent(0)).await?;
    streams.upgrade_scheduler(0).await?;
    streams.running_after("bids", 0).await?;
    let masters = streams.cluster.addresses();
    succeed(&masters, &["stream", "rescale", "bids", "2"]).await?;
    let grown = |job: &JobStatus| job.phase == JobPhase::Running && job.workers() == 2;
    streams.until("bids", "workers of this version", grown).await?;
    append(ROWS / 2..ROWS)?;
    succeed(&masters, &["stream", "drain", "bids"]).await?;
    streams
        .until("bids", "its end", |job| job.phase == JobPhase::Ended)
        .await?;
    ensure!(seen(&out)? == expected(ROWS), "{:?}", seen(&out)?);
    // The job has kept the path that the release gave it, and its mode was corrected.
    ensure!(before.len() == 1 && job_directories()? == before, "{before:?}");
    ensure!(before[0].metadata()?.permissions().mode() & 0o777 == 0o700);
    streams.end().stop().await
}
