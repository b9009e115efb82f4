//! A test cluster with streaming schedulers, for the chaos test and the recovery benchmark.

pub mod chaos;
mod database;
mod updating;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, ensure};
use proffer_skip::bids;
use proffer_streaming::scheduler::{JobPhase, JobStatus};
use serde_json::Value;

use crate::Cluster;
use crate::scheduler::{SETTLE, SETTLE_DEADLINE, Schedulers};

/// The number of splits of the `generator` source.
const SPLITS: u64 = 5;
const AUCTIONS: u64 = 37;

/// A cluster and its streaming schedulers.
#[derive(Debug)]
pub struct Streams {
    pub cluster: Cluster,
    agents: usize,
    schedulers: Schedulers,
}

impl Streams {
    /// Starts the schedulers. Jobs store their snapshots under `store`.
    pub async fn start(
        mut cluster: Cluster,
        agents: usize,
        schedulers: usize,
        store: &Path,
    ) -> anyhow::Result<Streams> {
        let args = ["streaming", "--store", &store.display().to_string()];
        let schedulers = Schedulers::start(&mut cluster, schedulers, &args).await?;
        Ok(Streams {
            cluster,
            agents,
            schedulers,
        })
    }

    /// Kills a scheduler with SIGKILL and restarts it.
    pub async fn restart_scheduler(&mut self, number: usize) -> anyhow::Result<()> {
        self.schedulers.restart(number).await
    }

    /// Stops a scheduler and starts this build instead.
    pub async fn upgrade_scheduler(&mut self, number: usize) -> anyhow::Result<()> {
        self.schedulers.upgrade(number).await
    }

    /// Returns a job's web page, as the administrator sees it.
    async fn page(&mut self, name: &str) -> anyhow::Result<String> {
        let (administrator, masters) = (self.cluster.administrator()?, self.cluster.addresses());
        let suffix = format!("/{name}");
        let poll = async || {
            for master in masters.split(',') {
                if let Ok((200, list)) = administrator.http("GET", master, "/ui/streaming", "").await
                    && let Some(link) = list.split('"').find(|text| text.ends_with(&suffix))
                    && let Ok((200, page)) = administrator.http("GET", master, link, "").await
                {
                    return Ok(Some(page));
                }
            }
            Ok(None)
        };
        SETTLE.until(&format!("the page of job {name}"), poll).await
    }

    /// Sends a request to the active scheduler, and retries until one responds.
    pub async fn ask(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        self.schedulers.ask(method, path, body).await
    }

    /// The status of a job.
    pub async fn job(&self, name: &str) -> anyhow::Result<JobStatus> {
        let answer = self.ask("GET", &format!("/v1/jobs/{name}"), "").await?;
        Ok(serde_json::from_value(answer)?)
    }

    /// Polls a job until its status satisfies the condition.
    pub async fn until(
        &self,
        name: &str,
        what: &str,
        mut holds: impl FnMut(&JobStatus) -> bool,
    ) -> anyhow::Result<JobStatus> {
        let poll = async || {
            let job = self.job(name).await?;
            if holds(&job) {
                return Ok(Ok(job));
            }
            ensure!(job.outcome.is_none(), "the job terminated before {what}: {job:#?}");
            Ok(Err(format!("{job:#?}")))
        };
        SETTLE.every_ms(2).until(what, poll).await
    }

    /// Waits until an attempt after `attempt` is running, and returns the job's status.
    pub async fn running_after(&self, name: &str, attempt: u64) -> anyhow::Result<JobStatus> {
        let runs = |job: &JobStatus| {
            let number = job.attempt.as_ref().map_or(0, |attempt| attempt.number);
            job.phase == JobPhase::Running && number > attempt
        };
        self.until(name, "it to run", runs).await
    }

    /// The pids of a job's workers, by task id.
    pub async fn workers(&mut self, name: &str) -> anyhow::Result<BTreeMap<String, u32>> {
        let mut found = BTreeMap::new();
        for agent in 0..self.agents {
            let answer = self.cluster.agent_client(agent).await?.get_containers().await?;
            for container in answer.containers {
                let task = container.executor_id.context("a container has an executor")?.value;
                let pid = container.container_status.and_then(|status| status.executor_pid);
                if let Some(pid) = pid.filter(|_| task.split('.').next() == Some(name)) {
                    found.insert(task, pid);
                }
            }
        }
        Ok(found)
    }

    /// Stops the schedulers and returns the cluster. All jobs should have finished.
    pub fn end(self) -> Cluster {
        self.schedulers.kill();
        self.cluster
    }
}

/// A job that counts and sums bids by auction in 100 ms windows, and writes files under `out`. `source` has the
/// connector options.
pub fn totals(source: &str, out: &Path) -> String {
    let out = out.display();
    format!(
        "CREATE SOURCE bid (auction BIGINT, price BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '0.04' SECOND)
         WITH ({source});
         CREATE SINK totals WITH (connector = 'files', path = '{out}', format = 'csv') AS
         SELECT auction, window_start, COUNT(*) AS bids, SUM(price) AS total
         FROM TUMBLE(bid, ts, INTERVAL '0.1' SECOND) GROUP BY auction, window_start, window_end;"
    )
}

/// The options of a `generator` source with an optional row limit, and a rate in rows per second.
pub fn generator(rows: Option<u64>, rate: u64) -> String {
    let rows = rows.map_or_else(String::new, |rows| format!(", rows = {rows}"));
    format!("connector = 'generator', kind = 'bids', splits = {SPLITS}, keys = {AUCTIONS}, rate = {rate}{rows}")
}

/// The auction, price and time of a bid, as the generator defines them.
pub fn bid(number: u64) -> (u64, u64, u64) {
    bids::bid(AUCTIONS, SPLITS, number)
}

/// The sorted output that [`totals`] must produce for the first `rows` bids.
pub fn expected(rows: u64) -> Vec<String> {
    bids::totals((0..rows).map(bid), 100, |auction, start, count, sum| {
        format!("{auction},{start},{count},{sum}")
    })
}

/// The sorted lines of the committed files in a directory.
pub fn seen(out: &Path) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    for entry in std::fs::read_dir(out).with_context(|| format!("read {}", out.display()))? {
        let path = entry?.path();
        if path.extension().is_some_and(|kind| kind == "csv") {
            lines.extend(std::fs::read_to_string(path)?.lines().map(str::to_owned));
        }
    }
    lines.sort();
    Ok(lines)
}
