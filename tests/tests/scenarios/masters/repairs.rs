//! Masters that run but make no progress, and masters that start from an old copy of their work directory.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_master::faults::LOG_BEFORE_WRITE;
use proffer_sdk::state::State;
use proffer_tests::cluster::group_at;
use proffer_tests::{Cluster, DEADLINE, faults};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{command, post, work_directory};
use crate::{proffer, succeed, until};

/// Longer than the silence after which a leader may count as unreachable.
const OBSERVATION: Duration = Duration::from_secs(7);

async fn start(name: &str, masters: usize, agents: usize) -> anyhow::Result<Cluster> {
    let builder = Cluster::builder(name).as_administrator().faults();
    builder.masters(masters).agents(agents).start().await
}

fn hang_disk(cluster: &mut Cluster, master: usize) -> anyhow::Result<()> {
    faults::arm(
        cluster.local().master_at(master),
        &format!("{}=wait(600000)", LOG_BEFORE_WRITE.0),
    )
}

/// Waits until `proffer status` names the hung disk of a master, restarts that master, and waits until it is healthy.
async fn repair_reported_disk(cluster: &mut Cluster, master: usize) -> anyhow::Result<()> {
    let (masters, address) = (cluster.addresses(), cluster.local().master_addresses()[master].clone());
    let status = async || {
        let output = proffer(&masters, &["status", "--json"]).await?;
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let names_disk = |finding: &Value| finding["kind"] == "master-disk-stalled" && finding["names"][0] == *address;
        let mut findings = report["findings"].as_array().into_iter().flatten();
        anyhow::Ok((output.status.code(), findings.any(names_disk)))
    };
    until("the hung disk to be reported", async || {
        Ok(status().await? == (Some(7), true))
    })
    .await?;
    let (code, _) = cluster.administrator()?.http("GET", &address, "/readyz", "").await?;
    ensure!(code == 503, "a master with a hung disk is ready");
    cluster.local().kill_master(master);
    cluster.local().restart_master(master).await?;
    until("a healthy cluster", async || Ok(status().await? == (Some(0), false))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_leader_whose_disk_hangs_hands_over_and_is_reported() -> anyhow::Result<()> {
    let mut cluster = start("hung-leader", 3, 0).await?;
    cluster.caught_up().await?;
    let leader = cluster.leader().await?;
    hang_disk(&mut cluster, leader)?;
    let state = State::of(cluster.masters(), "hung").timeout(DEADLINE);
    until("a write", async || Ok(state.put("key", "value").await.is_ok())).await?;
    ensure!(cluster.leader().await? != leader);
    repair_reported_disk(&mut cluster, leader).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_single_master_reports_its_hung_disk() -> anyhow::Result<()> {
    let mut cluster = start("hung-master", 1, 0).await?;
    hang_disk(&mut cluster, 0)?;
    let state = State::of(cluster.masters(), "hung").timeout(DEADLINE);
    let write = tokio::spawn(async move { state.put("key", "value").await });
    repair_reported_disk(&mut cluster, 0).await?;
    write.abort();
    cluster.stop().await
}

/// A client that cannot reach the leader looks to the masters like one that never follows a redirect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_leader_hands_over_only_if_no_agent_or_client_reaches_it() -> anyhow::Result<()> {
    let mut cluster = start("unreachable-leader", 3, 1).await?;
    cluster.caught_up().await?;
    let index = (cluster.leader().await? + 1) % 3;
    let follower = cluster.local().master_addresses()[index].clone();
    let term = group_at(&follower).await?.term;

    let started = Instant::now();
    until("redirects while an idle agent is connected", async || {
        ensure!(post(&follower, "/api/v1/scheduler").await?.starts_with("HTTP/1.1 307 "));
        Ok(started.elapsed() > OBSERVATION)
    })
    .await?;

    cluster.agent(0).kill();
    let started = Instant::now();
    until("calls without a credential", async || {
        let mut stream = tokio::net::TcpStream::connect(&follower).await?;
        let request = format!("POST /api/v1/scheduler HTTP/1.1\r\nhost: {follower}\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        ensure!(response.starts_with("HTTP/1.1 401 "), "{response}");
        Ok(started.elapsed() > OBSERVATION)
    })
    .await?;
    ensure!(group_at(&follower).await?.term == term);

    until("the follower to lead", async || {
        post(&follower, "/api/v1/scheduler").await?;
        let group = group_at(&follower).await?;
        Ok(group
            .masters
            .iter()
            .any(|master| master.leads && master.address == follower))
    })
    .await?;
    cluster.restart_agent(0).await?;
    cluster.stop().await
}

/// Starts a master that must refuse to run, and returns its message.
async fn refusal(cluster: &mut Cluster, master: usize) -> anyhow::Result<String> {
    let process = cluster.local().master_at(master);
    process.restart()?;
    let has_failed = process.wait(DEADLINE).await.is_some_and(|status| !status.success());
    let log = process.log_tail();
    let message = log.lines().last().unwrap_or_default();
    ensure!(has_failed && message.contains("the raft log has lost entries"), "{log}");
    Ok(message.to_owned())
}

/// Returns the arguments of the `proffer masters` command in a message.
fn remedy<'a>(message: &'a str, verb: &str) -> anyhow::Result<Vec<&'a str>> {
    let mut commands = message
        .split('`')
        .filter_map(|text| text.strip_prefix("proffer masters "));
    let command = commands.find(|command| command.starts_with(verb));
    Ok(command
        .with_context(|| format!("no `{verb}` in {message}"))?
        .split(' ')
        .collect())
}

/// Moves a stopped master's work directory away, and creates one that has only the key.
fn empty(work: &Path) -> anyhow::Result<()> {
    let old = work.with_extension("old");
    std::fs::rename(work, &old)?;
    std::fs::create_dir(work)?;
    std::fs::copy(old.join("cluster.key"), work.join("cluster.key"))?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn an_old_copy_of_a_master_stays_refused_and_its_remedies_work() -> anyhow::Result<()> {
    let mut cluster = start("old-copy", 3, 0).await?;
    let masters = cluster.addresses();
    let state = State::of(cluster.masters(), "old-copy").timeout(DEADLINE);
    cluster.caught_up().await?;
    let leader = cluster.leader().await?;
    let (stale, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let work = work_directory(&mut cluster, stale);
    let copy = work.with_extension("copy");
    cluster.local().kill_master(stale);
    ensure!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([&work, &copy])
            .status()?
            .success()
    );
    cluster.local().restart_master(stale).await?;
    state.put("key", "acknowledged").await?;
    cluster.caught_up().await?;
    cluster.local().kill_master(stale);
    std::fs::remove_dir_all(&work)?;
    std::fs::rename(&copy, &work)?;
    refusal(&mut cluster, stale).await?;

    // The next leader does not know what this master has acknowledged.
    command(&masters, &["transfer"]).await?;
    let message = refusal(&mut cluster, stale).await?;

    let file = cluster.local().directory().join("backup").display().to_string();
    let run = async |verb: &str, directory: &Path| {
        let directory = directory.display().to_string();
        let mut args = vec!["masters"];
        args.extend(remedy(&message, verb)?.into_iter().map(|word| match word {
            "FILE" => &*file,
            "DIRECTORY" => &*directory,
            word => word,
        }));
        succeed(&masters, &args).await
    };
    let (_, warning) = run("backup", &work).await?;
    ensure!(warning.contains("this backup lacks acknowledged changes"), "{warning}");

    // The remedy for a group that has a leader.
    empty(&work)?;
    let args = &mut cluster.local().master_at(stale).spec_mut().args;
    args.retain(|arg| !arg.starts_with("--peers"));
    args.push(format!("--join={masters}"));
    cluster.local().restart_master(stale).await?;
    let has_learner = |group: &proffer_proto::masters::MastersList| {
        group.masters.iter().any(|master| master.role() == super::Role::Learner)
    };
    cluster.wait_for_group("the new member", has_learner).await?;
    command(&masters, &remedy(&message, "add")?).await?;
    cluster.caught_up().await?;

    // The remedy for a group without a quorum.
    [leader, stale, other]
        .into_iter()
        .for_each(|master| cluster.local().kill_master(master));
    let survivor = work_directory(&mut cluster, other);
    run("backup", &survivor).await?;
    empty(&survivor)?;
    run("restore", &survivor).await?;
    cluster.local().restart_master(other).await?;
    ensure!(
        state
            .get("key")
            .await?
            .is_some_and(|entry| entry.value == "acknowledged")
    );
    for expected in ["the raft log has lost entries", "which had this address before"] {
        cluster.expect_error(expected);
    }
    cluster.stop().await
}
