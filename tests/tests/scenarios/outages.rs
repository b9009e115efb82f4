//! Availability of a proxied service and a streaming job during network partitions and power failures.
//!
//! A new request must reach an instance within 2 s as long as one is reachable. Only requests in flight on a lost host
//! may fail. Everything must be ready 10 s after the network heals, and the job must never stall for more than 10 s.
//! `proffer status` must be accurate within 15 s.
//!
//! By default the masters use a short agent timeout. `PROFFER_OUTAGES=full` uses the real default, and takes ten
//! minutes.

mod client;
mod flapping;
mod full_disk;
mod status;
mod workloads;

use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_tests::http::ask;
use proffer_tests::site::{Layout, STREAMING_PORT, Site};

use crate::{succeed, until};
use client::{Client, REQUEST_EVERY, REQUEST_MAX};
use status::Status;
use workloads::{deploy, deploy_job, given_up, healed, ready, replaced};

/// Masters mark a silent agent unreachable after 20 s.
const PING_INTERVAL: &str = "--agent-ping-interval=1s";
const PING_MISSES: &str = "--agent-ping-misses=20";
/// The same timeout for agents that do not re-register after an election.
const REREGISTER_TIMEOUT: &str = "--agent-reregister-timeout=20s";

/// A host for each process.
const SEPARATE: Layout = Layout {
    name: "outages",
    hosts: &[
        ("m1", &["m1"]),
        ("m2", &["m2"]),
        ("m3", &["m3"]),
        ("a1", &["a1"]),
        ("a2", &["a2"]),
        ("a3", &["a3"]),
        ("a4", &["a4"]),
        ("s1", &["s1"]),
        ("s2", &["s2"]),
        ("jobs", &["jobs"]),
        ("proxy", &[]),
    ],
    master_flags: &[REREGISTER_TIMEOUT],
};
const MASTERS: [&str; 3] = ["m1", "m2", "m3"];
const AGENTS: [&str; 4] = ["a1", "a2", "a3", "a4"];

/// The layout of docs/guides/install-a-cluster.md: each machine runs a master, an agent and a scheduler.
const SHARED: Layout = Layout {
    name: "machines",
    hosts: &[
        ("n1", &["m1", "a1", "s1"]),
        ("n2", &["m2", "a2", "s2"]),
        ("n3", &["m3", "a3", "s3"]),
        ("proxy", &[]),
    ],
    master_flags: &[],
};

/// The maximum stall of the job.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);

#[test]
#[ignore = "run by .ci/run slow"]
fn requests_are_answered_whatever_host_or_link_fails() -> anyhow::Result<()> {
    shortened(SEPARATE, &[REREGISTER_TIMEOUT, PING_INTERVAL, PING_MISSES]).run(separate_hosts)
}

#[test]
#[ignore = "run by .ci/run frameworks"]
fn a_master_an_agent_and_a_scheduler_fail_together() -> anyhow::Result<()> {
    shortened(SHARED, &[PING_INTERVAL, PING_MISSES]).run(shared_machines)
}

/// The layout with these master flags, unless `PROFFER_OUTAGES` is set.
fn shortened(layout: Layout, master_flags: &'static [&'static str]) -> Layout {
    match std::env::var_os("PROFFER_OUTAGES") {
        Some(_) => layout,
        None => Layout { master_flags, ..layout },
    }
}

async fn separate_hosts(site: &mut Site) -> anyhow::Result<()> {
    let proxy = deploy(site).await?;
    deploy_job(site).await?;
    let client = Client::start(proxy);
    until("the first answers", async || Ok(client.answered() >= 20)).await?;
    let job = Watch::start(site.masters.clone(), site.address("jobs", STREAMING_PORT));
    let mut status = Status::start(site);

    status.expect(&["a1"]);
    client.fault("a1 is cut off", || site.hosts.cut("a1", &[]))?;
    given_up(site, &["a1"]).await?;
    status.expect(&[]);
    healed(site, &["a1"]).await?;

    status.expect(&["a2"]);
    client.fault("a2 has no power", || site.hosts.power_off("a2"))?;
    given_up(site, &["a2"]).await?;
    site.restart("a2").await?;
    status.expect(&[]);
    healed(site, &["a2"]).await?;

    let leader = site.leader().await?;
    status.expect(&[leader]);
    client.fault("the leader is cut off", || site.hosts.cut(leader, &[]))?;
    until("another leader", async || Ok(site.leader().await? != leader)).await?;
    status.expect(&[]);
    healed(site, &[leader]).await?;
    job.finish(site).await?;

    // Workers commit snapshots in the masters' store, so the job must wait for a leader.
    status.expect(&AGENTS);
    client.fault("masters and agents do not see each other", || {
        AGENTS.iter().try_for_each(|agent| site.hosts.cut(agent, &MASTERS))
    })?;
    // The next leader knows the agents from the registry alone.
    let leader = site.leader().await?;
    status.expect(&[&AGENTS[..], &[leader]].concat());
    site.restart(leader).await?;
    status.expect(&AGENTS);
    given_up(site, &AGENTS).await?;
    status.expect(&[]);
    healed(site, &AGENTS).await?;

    let job = Watch::start(site.masters.clone(), site.address("jobs", STREAMING_PORT));
    for process in ["m1", "a1", "s1", "m2", "a2", "jobs", "s2", "m3", "a3", "a4"] {
        status.expect(&[process]);
        site.restart(process).await?;
        status.expect(&[]);
        ready(site).await?;
    }
    site.admin.succeed(&["agents", "drain", &site.ip("a3")]).await?;
    ready(site).await?;
    job.finish(site).await?;
    status.finish().await?;
    client.finish().await
}

async fn shared_machines(site: &mut Site) -> anyhow::Result<()> {
    let client = Client::start(deploy(site).await?);
    until("the first answers", async || Ok(client.answered() >= 20)).await?;
    let mut status = Status::start(site);

    // The new leader has never seen that agent, but marks it unreachable after the normal timeout.
    let (machine, processes) = SHARED.machine(site.leader().await?);
    status.expect(processes);
    client.fault("the leader's machine has no power", || site.hosts.power_off(machine))?;
    status.agrees().await?;
    given_up(site, &[processes[1]]).await?;
    replaced(site).await?;
    power_on(site, &mut status, &[(machine, processes)]).await?;

    let leader = site.leader().await?;
    let follower = MASTERS
        .into_iter()
        .find(|master| *master != leader)
        .expect("a follower");
    let (machine, processes) = SHARED.machine(follower);
    status.expect(processes);
    client.fault("a follower's machine has no power", || site.hosts.power_off(machine))?;
    status.agrees().await?;
    client.finish().await?;

    let second = SHARED.machine(leader);
    status.expect(&[processes, second.1].concat());
    site.hosts.power_off(second.0)?;
    status.agrees().await?;
    power_on(site, &mut status, &[(machine, processes), second]).await?;

    let agents: Vec<&str> = SHARED.all('a').collect();
    status.expect(&agents);
    for agent in &agents {
        site.process(agent).kill();
    }
    status.agrees().await?;
    status.expect_restarts();
    for agent in &agents {
        site.restart(agent).await?;
    }
    status.expect(&[]);
    healed(site, &[]).await?;
    status.finish().await
}

/// Restarts these machines, the only ones that are down, and waits until the cluster is healthy.
async fn power_on(site: &mut Site, status: &mut Status, machines: &[(&str, &[&str])]) -> anyhow::Result<()> {
    status.expect_restarts();
    for (machine, processes) in machines {
        site.hosts.heal(machine)?;
        for process in *processes {
            site.restart(process).await?;
        }
    }
    status.expect(&[]);
    status.agrees().await?;
    ready(site).await
}

/// Monitors the job's progress.
struct Watch {
    end: tokio::sync::oneshot::Sender<()>,
    looking: tokio::task::JoinHandle<Duration>,
}

impl Watch {
    fn start(masters: String, control: String) -> Self {
        let (end, mut ended) = tokio::sync::oneshot::channel();
        let looking = tokio::spawn(async move {
            let (mut committed, mut since, mut longest) = (0, Instant::now(), Duration::ZERO);
            while ended.try_recv().is_err() {
                let asked = ask(&masters, &control, "GET", "/v1/jobs/numbers", "");
                if let Ok(Ok((200, job))) = tokio::time::timeout(REQUEST_MAX, asked).await {
                    let now = job["committed"].as_u64().unwrap_or_default();
                    if now > committed {
                        if committed > 0 {
                            longest = longest.max(since.elapsed());
                        }
                        (committed, since) = (now, Instant::now());
                    }
                }
                tokio::time::sleep(REQUEST_EVERY).await;
            }
            longest.max(since.elapsed())
        });
        Self { end, looking }
    }

    /// Waits for further progress, and checks the longest stall.
    async fn finish(self, site: &Site) -> anyhow::Result<()> {
        let _ = self.end.send(());
        let standstill = self.looking.await?;
        let told = succeed(&site.masters, &["stream", "show", "numbers"]).await?.0;
        println!("the job stood still for {standstill:?} at most");
        ensure!(
            standstill <= STANDSTILL_MAX,
            "the job stood still for {standstill:?}: {told}"
        );
        Ok(())
    }
}
