//! A test cluster with streaming schedulers, for the chaos test and the recovery benchmark.

pub mod chaos;
mod database;
mod updating;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use proffer::local::{LocalProcess, ProcessSpec};
use proffer_streaming::scheduler::{JobPhase, JobStatus};
use serde_json::Value;

use crate::chaos::SplitMix;
use crate::http::ask;
use crate::{Cluster, DEADLINE, cluster};

/// The timeout for a job that restarts repeatedly.
const SETTLE_DEADLINE: Duration = Duration::from_secs(180);
/// The timeout of one request.
const ANSWER_DEADLINE: Duration = Duration::from_secs(20);

/// The number of splits of the `generator` source.
const SPLITS: u64 = 5;
const AUCTIONS: u64 = 37;

/// A cluster and its streaming schedulers.
#[derive(Debug)]
pub struct Streams {
    pub cluster: Cluster,
    agents: usize,
    schedulers: Vec<LocalProcess>,
    controls: Vec<String>,
    store: String,
}

impl Streams {
    /// Starts the schedulers. Jobs store their snapshots under `store`.
    pub async fn start(cluster: Cluster, agents: usize, schedulers: usize, store: &Path) -> anyhow::Result<Streams> {
        let mut streams = Streams {
            cluster,
            agents,
            schedulers: Vec::new(),
            controls: Vec::new(),
            store: store.display().to_string(),
        };
        for number in 0..schedulers {
            streams.start_scheduler(number).await?;
        }
        Ok(streams)
    }

    async fn start_scheduler(&mut self, number: usize) -> anyhow::Result<()> {
        let masters = self.cluster.masters().to_string();
        let args = [
            "streaming",
            "--control=127.0.0.1:0",
            "--master",
            &masters,
            "--store",
            &self.store,
        ];
        let name = format!("streaming-{number}");
        let mut process = LocalProcess::start(ProcessSpec {
            name: name.clone(),
            program: self.cluster.program(),
            args: args.map(str::to_owned).into(),
            environment: crate::credential::environment(&masters),
            directory: self.cluster.local().directory().join(name),
        })?;
        self.controls.push(process.address(DEADLINE).await?);
        self.schedulers.push(process);
        Ok(())
    }

    /// Kills a scheduler with SIGKILL and restarts it.
    pub async fn restart_scheduler(&mut self, number: usize) -> anyhow::Result<()> {
        let process = &mut self.schedulers[number];
        process.kill();
        process.restart()?;
        self.controls[number] = process.address(DEADLINE).await?;
        Ok(())
    }

    /// Stops a scheduler and starts this build instead.
    pub async fn upgrade_scheduler(&mut self, number: usize) -> anyhow::Result<()> {
        self.controls[number] = cluster::upgrade(&mut self.schedulers[number]).await?;
        Ok(())
    }

    /// Returns a job's web page, as the administrator sees it.
    async fn page(&mut self, name: &str) -> anyhow::Result<String> {
        let (administrator, masters) = (self.cluster.administrator()?, self.cluster.addresses());
        let suffix = format!("/{name}");
        let began = Instant::now();
        loop {
            for master in masters.split(',') {
                if let Ok((200, list)) = administrator.http("GET", master, "/ui/streaming", "").await
                    && let Some(link) = list.split('"').find(|text| text.ends_with(&suffix))
                    && let Ok((200, page)) = administrator.http("GET", master, link, "").await
                {
                    return Ok(page);
                }
            }
            ensure!(began.elapsed() < SETTLE_DEADLINE, "job {name} has no page");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Sends a request to the active scheduler, and retries until one responds.
    pub async fn ask(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        let (began, masters) = (Instant::now(), self.cluster.addresses());
        loop {
            for control in &self.controls {
                let asked = ask(&masters, control, method, path, body);
                match tokio::time::timeout(ANSWER_DEADLINE, asked).await {
                    Ok(Ok((200..300, answer))) => return Ok(answer),
                    Ok(Ok((status @ 400..500, answer))) => bail!("{method} {path}: status {status}: {answer}"),
                    _ => {}
                }
            }
            ensure!(
                began.elapsed() < SETTLE_DEADLINE,
                "no scheduler answers {method} {path}"
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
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
        let began = Instant::now();
        loop {
            let job = self.job(name).await?;
            if holds(&job) {
                return Ok(job);
            }
            let waits = began.elapsed() < SETTLE_DEADLINE && job.outcome.is_none();
            ensure!(waits, "waited for {what} in vain: {job:#?}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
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
        for mut process in self.schedulers {
            process.kill();
        }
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
    let hash = SplitMix(number).number();
    (
        hash % AUCTIONS,
        1 + ((hash >> 40) & 0xf_ffff),
        number / SPLITS * SPLITS / 100,
    )
}

/// The sorted output that [`totals`] must produce for the first `rows` bids.
pub fn expected(rows: u64) -> Vec<String> {
    let mut windows: BTreeMap<(u64, u64), (u64, u64)> = BTreeMap::new();
    for (auction, price, time) in (0..rows).map(bid) {
        let (count, sum) = windows.entry((auction, time / 100 * 100)).or_default();
        *count += 1;
        *sum += price;
    }
    let row = |((auction, start), (count, sum))| format!("{auction},{start},{count},{sum}");
    let mut rows: Vec<String> = windows.into_iter().map(row).collect();
    rows.sort();
    rows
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
