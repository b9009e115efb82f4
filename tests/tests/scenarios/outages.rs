//! Hosts with a service behind a proxy and a streaming job, whose network and power fail while requests come.
//!
//! Whatever fails, a new request reaches an instance within two seconds while one can be reached. Only requests that were already
//! with a host that is lost may fail. Everything is ready again ten seconds after the network is whole, and the job never stands
//! still for more than ten seconds. `proffer status` agrees with the truth within 15 s.
//!
//! The test command lets masters give up silent agents after some seconds. `PROFFER_OUTAGES=full` leaves them the time that they
//! have by default, and takes ten minutes.

mod centre;
mod client;
mod full_disk;
mod status;

use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_tests::http::ask;

use crate::{succeed, until};
use centre::{Centre, Layout};
use client::{Client, REQUEST_EVERY, REQUEST_MAX};
use status::Status;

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
    ],
    // Also for an election after which no agent comes back.
    master_flags: &["--agent-reregister-timeout=20s"],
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
    ],
    master_flags: &[],
};

/// For how long the job may stand still.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);

#[test]
fn requests_are_answered_whatever_host_or_link_fails() -> anyhow::Result<()> {
    SEPARATE.run(separate_hosts)
}

#[test]
fn a_master_an_agent_and_a_scheduler_fail_together() -> anyhow::Result<()> {
    SHARED.run(shared_machines)
}

async fn separate_hosts(mut centre: Centre) -> anyhow::Result<()> {
    let proxy = centre.deploy().await?;
    centre.deploy_job().await?;
    let client = Client::start(proxy);
    until("the first answers", async || Ok(client.answered() >= 20)).await?;
    let job = Watch::start(centre.masters.clone(), centre.address("jobs", 7100));
    let mut status = Status::start(&centre);

    status.expect(&["a1"]);
    client.fault("a1 is cut off", || centre.hosts.cut("a1", &[]))?;
    centre.given_up(&["a1"]).await?;
    status.expect(&[]);
    centre.healed(&["a1"]).await?;

    status.expect(&["a2"]);
    client.fault("a2 has no power", || centre.hosts.power_off("a2"))?;
    centre.given_up(&["a2"]).await?;
    centre.restart("a2").await?;
    status.expect(&[]);
    centre.healed(&["a2"]).await?;

    let leader = centre.leader().await?;
    status.expect(&[leader]);
    client.fault("the leader is cut off", || centre.hosts.cut(leader, &[]))?;
    until("another leader", async || Ok(centre.leader().await? != leader)).await?;
    status.expect(&[]);
    centre.healed(&[leader]).await?;
    job.finish(&centre).await?;

    // Workers write down with the masters which snapshot counts, so the job has to wait for them.
    status.expect(&AGENTS);
    client.fault("masters and agents do not see each other", || {
        AGENTS.iter().try_for_each(|agent| centre.hosts.cut(agent, &MASTERS))
    })?;
    // The next leader knows the agents from the registry alone.
    let leader = centre.leader().await?;
    status.expect(&[&AGENTS[..], &[leader]].concat());
    centre.restart(leader).await?;
    status.expect(&AGENTS);
    centre.given_up(&AGENTS).await?;
    status.expect(&[]);
    centre.healed(&AGENTS).await?;

    let job = Watch::start(centre.masters.clone(), centre.address("jobs", 7100));
    for process in ["m1", "a1", "s1", "m2", "a2", "jobs", "s2", "m3", "a3", "a4"] {
        status.expect(&[process]);
        centre.restart(process).await?;
        status.expect(&[]);
        centre.ready().await?;
    }
    succeed(&centre.masters, &["agents", "drain", &centre.ip("a3")]).await?;
    centre.ready().await?;
    job.finish(&centre).await?;
    status.finish().await?;
    client.finish().await?;
    centre.stop().await
}

async fn shared_machines(mut centre: Centre) -> anyhow::Result<()> {
    let client = Client::start(centre.deploy().await?);
    until("the first answers", async || Ok(client.answered() >= 20)).await?;
    let mut status = Status::start(&centre);

    // The new leader has never heard its agent, and gives it up after the ordinary timeout all the same.
    let (machine, processes) = SHARED.machine(centre.leader().await?);
    status.expect(processes);
    client.fault("the leader's machine has no power", || centre.hosts.power_off(machine))?;
    status.agrees().await?;
    centre.given_up(&[processes[1]]).await?;
    centre.replaced().await?;
    power_on(&mut centre, &mut status, &[(machine, processes)]).await?;

    let leader = centre.leader().await?;
    let follower = MASTERS
        .into_iter()
        .find(|master| *master != leader)
        .expect("a follower");
    let (machine, processes) = SHARED.machine(follower);
    status.expect(processes);
    client.fault("a follower's machine has no power", || centre.hosts.power_off(machine))?;
    status.agrees().await?;
    client.finish().await?;

    let second = SHARED.machine(leader);
    status.expect(&[processes, second.1].concat());
    centre.hosts.power_off(second.0)?;
    status.agrees().await?;
    power_on(&mut centre, &mut status, &[(machine, processes), second]).await?;

    let agents: Vec<&str> = SHARED.all('a').collect();
    status.expect(&agents);
    for agent in &agents {
        centre.process(agent).kill();
    }
    status.agrees().await?;
    for agent in &agents {
        centre.restart(agent).await?;
    }
    status.expect(&[]);
    centre.healed(&[]).await?;
    status.finish().await?;
    centre.stop().await
}

/// Starts these machines, which are all that are down, and waits until the cluster is healthy.
async fn power_on(centre: &mut Centre, status: &mut Status, machines: &[(&str, &[&str])]) -> anyhow::Result<()> {
    for (machine, processes) in machines {
        centre.hosts.heal(machine)?;
        for process in *processes {
            centre.restart(process).await?;
        }
    }
    status.expect(&[]);
    status.agrees().await?;
    centre.ready().await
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
    async fn finish(self, centre: &Centre) -> anyhow::Result<()> {
        let _ = self.end.send(());
        let standstill = self.looking.await?;
        let told = succeed(&centre.masters, &["stream", "show", "numbers"]).await?.0;
        println!("the job stood still for {standstill:?} at most");
        ensure!(
            standstill <= STANDSTILL_MAX,
            "the job stood still for {standstill:?}: {told}"
        );
        Ok(())
    }
}
