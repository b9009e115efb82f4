//! Hosts with a service behind a proxy and a streaming job, whose network and power fail while requests come.
//!
//! Whatever fails, a new request reaches an instance within two seconds while one can be reached. Only requests that were already
//! with a host that is lost may fail. Everything is ready again ten seconds after the network is whole, and the job never stands
//! still for more than ten seconds. `proffer status` agrees with the truth within 15 s.
//!
//! The test command lets masters give up silent agents after some seconds. `PROFFER_OUTAGES=full` leaves them the time that they
//! have by default, and takes ten minutes.

mod client;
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
/// The same for an election after which no agent comes back.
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

/// That of docs/first-cluster.md: a master, an agent and a scheduler share each machine.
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

/// For how long the job may stand still.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);

#[test]
fn requests_are_answered_whatever_host_or_link_fails() -> anyhow::Result<()> {
    shortened(SEPARATE, &[REREGISTER_TIMEOUT, PING_INTERVAL, PING_MISSES]).run(separate_hosts)
}

#[test]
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

    // Workers write down with the masters which snapshot counts, so the job has to wait for them.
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

    // The new leader has never heard its agent, and gives it up after the ordinary timeout all the same.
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
    for agent in &agents {
        site.restart(agent).await?;
    }
    status.expect(&[]);
    healed(site, &[]).await?;
    status.finish().await
}

/// Starts these machines, which are all that are down, and waits until the cluster is healthy.
async fn power_on(site: &mut Site, status: &mut Status, machines: &[(&str, &[&str])]) -> anyhow::Result<()> {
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

/// Looks how the job gets on.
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

    /// Waits until it has gone on since, and looks for how long it did nothing at most.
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
