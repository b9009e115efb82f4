//! Chaos test for services: kills random processes with SIGKILL during rolling updates. In the end, each desired
//! instance must run exactly once at the desired version.
//!
//! The agents' containers are the ground truth, whatever masters and schedulers report. A seed chooses the victims and
//! the timing, but the run itself is not deterministic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::json;

use crate::Cluster;
use crate::scheduler::{SETTLE, SETTLE_DEADLINE, Schedulers};

/// Parameters of a chaos run.
#[derive(Clone, Copy, Debug)]
pub struct Campaign {
    pub seed: u64,
    /// Number of processes to kill.
    pub kills: usize,
    pub instances: usize,
    pub agents: usize,
    /// Sidecars per instance.
    pub sidecars: usize,
}

/// Results of a chaos run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Kill counts of schedulers, masters and agents.
    pub killed: BTreeMap<&'static str, usize>,
    /// Number of updates started.
    pub updates: usize,
    /// Number of full checks.
    pub looks: usize,
    /// Instances that ran twice at any check.
    pub duplicates: usize,
    /// Instances that were missing, surplus or at the wrong version at any check.
    pub wrong: usize,
    /// The longest time to converge, in seconds.
    pub settled_max_seconds: f64,
}

/// The processes that may be killed.
struct ChaosRun {
    cluster: Cluster,
    schedulers: Schedulers,
    masters: usize,
    campaign: Campaign,
    chance: SplitMix,
    /// The desired version.
    version: usize,
    outcome: Outcome,
}

/// Runs a chaos campaign.
pub async fn run(mut cluster: Cluster, masters: usize, campaign: Campaign) -> anyhow::Result<(Cluster, Outcome)> {
    let schedulers = Schedulers::start(&mut cluster, 2, &["services"]).await?;
    let mut world = ChaosRun {
        cluster,
        schedulers,
        masters,
        campaign,
        chance: SplitMix(campaign.seed),
        version: 0,
        outcome: Outcome::default(),
    };
    world.update().await?;
    world.look().await?;
    let mut killed = 0;
    while killed < campaign.kills {
        world.update().await?;
        for _ in 0..world.chance.below(4) + 1 {
            tokio::time::sleep(Duration::from_millis(world.chance.below(700))).await;
            world.kill().await?;
            killed += 1;
            if killed == campaign.kills {
                break;
            }
        }
        // Most updates are superseded by the next one. Some run to completion and are checked.
        if world.chance.below(4) == 0 {
            world.look().await?;
        }
    }
    world.look().await?;
    world.end().await
}

impl ChaosRun {
    /// Requests a new version, with a random update strategy.
    async fn update(&mut self) -> anyhow::Result<()> {
        self.version += 1;
        let mut policy = match self.chance.below(4) {
            0 => json!({"strategy": "blue-green"}),
            1 => json!({"canary": {"count": 1, "watch_seconds": 0.2, "max_failures": 1000}}),
            2 => json!({"minimum_healthy": 0.5, "over_capacity": 0}),
            _ => json!({}),
        };
        policy["min_ready_seconds"] = 0.into();
        let command = self.command();
        let sidecar = |number: usize| {
            json!({
                "name": format!("beside-{number}"), "command": format!("exec sleep {command} {number}"), "mem": 16, "cpus": 0.01,
            })
        };
        let spec = json!({
            "id": "web", "command": format!("exec sleep {command}"), "instances": self.campaign.instances,
            "sidecars": (0..self.campaign.sidecars).map(sidecar).collect::<Vec<_>>(), "mem": 32, "cpus": 0.05, "kill_grace_seconds": 1, "update": policy,
            "backoff": {"initial_ms": 20, "max_ms": 200},
        });
        self.schedulers
            .retry("PUT", "/v1/services/web", &spec.to_string())
            .await?;
        self.outcome.updates += 1;
        Ok(())
    }

    /// The command argument that identifies instances of the desired version.
    fn command(&self) -> usize {
        1_000_000 + self.version
    }

    /// Kills one process and starts it again.
    async fn kill(&mut self) -> anyhow::Result<()> {
        let kinds = ["scheduler", "master", "agent"];
        let kind = kinds[self.chance.below(3) as usize];
        *self.outcome.killed.entry(kind).or_default() += 1;
        match kind {
            "scheduler" => {
                let number = self.chance.below(2) as usize;
                self.schedulers.restart(number).await?;
            }
            "master" => {
                let number = self.chance.below(self.masters as u64) as usize;
                self.cluster.local().kill_master(number);
                self.cluster.local().restart_master(number).await?;
            }
            _ => {
                let number = self.chance.below(self.campaign.agents as u64) as usize;
                self.cluster.restart_agent(number).await?;
            }
        }
        Ok(())
    }

    /// Waits for the update to finish, and checks every container.
    async fn look(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        let updated = async || {
            let service = self.schedulers.retry("GET", "/v1/services/web", "").await?;
            let instances = service["instances"].as_array().map_or(0, Vec::len);
            let whole = instances == self.campaign.instances && service["ready"] == self.campaign.instances;
            let is_done = whole && service["update"]["state"] == "done";
            Ok(if is_done {
                Ok(service)
            } else {
                Err(format!("{service:#}"))
            })
        };
        let service = SETTLE.until("the update", updated).await?;
        let known: BTreeSet<String> = service["instances"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|one| Some(one["task_id"].as_str()?.to_owned()))
            .collect();
        // A killed task needs time to exit, but an orphan never does.
        let mut containers = self.containers().await?;
        let parts = 1 + self.campaign.sidecars;
        let whole = |lines: &Vec<String>| lines.len() == parts;
        while began.elapsed() < SETTLE_DEADLINE
            && !(containers.keys().cloned().collect::<BTreeSet<_>>() == known && containers.values().all(whole))
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
            containers = self.containers().await?;
        }
        // The shell may not have executed the command yet.
        let wanted = self.command().to_string();
        let is_right = |lines: &&Vec<String>| whole(lines) && lines.iter().all(|line| line.contains(&wanted));
        let right = containers.values().filter(is_right).count();
        let places: BTreeSet<&str> = containers
            .keys()
            .filter_map(|task| task.rsplit_once('.'))
            .map(|task| task.0)
            .collect();
        self.outcome.looks += 1;
        self.outcome.duplicates += containers.len() - places.len();
        self.outcome.wrong += containers.len().abs_diff(self.campaign.instances) + (containers.len() - right);
        let seconds = began.elapsed().as_secs_f64();
        self.outcome.settled_max_seconds = self.outcome.settled_max_seconds.max(seconds);
        Ok(())
    }

    /// The command lines of the containers of each instance.
    async fn containers(&mut self) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
        let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for agent in 0..self.campaign.agents {
            let answer = self.cluster.agent_client(agent).await?.get_containers().await?;
            for container in answer.containers {
                let task = container.executor_id.context("a container has an executor")?.value;
                let pid = container.container_status.and_then(|status| status.executor_pid);
                let line = pid.and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok());
                found.entry(task).or_default().push(line.unwrap_or_default());
            }
        }
        Ok(found)
    }

    async fn end(mut self) -> anyhow::Result<(Cluster, Outcome)> {
        self.schedulers.retry("DELETE", "/v1/services/web", "").await?;
        let no_containers = async || Ok(self.containers().await?.is_empty());
        SETTLE.until("the removal of all containers", no_containers).await?;
        self.schedulers.kill();
        Ok((self.cluster, self.outcome))
    }
}

/// A seeded random number generator (splitmix64).
#[derive(Debug)]
pub struct SplitMix(pub u64);

impl SplitMix {
    pub(crate) fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.number() % bound
    }
}
