//! Benchmark of streaming job start-up and recovery: after `stream run`, after a worker is killed or paused, and after
//! rescaling. It also measures the memory of an idle worker.
//!
//! `cargo bench -p proffer-tests --bench streaming-recovery [-- --quick | --samples=N | --only=run|kill|stop|rescale|memory]`
//!
//! Three masters, two agents and a scheduler run as processes. Jobs read 10,000 rows per second, with a snapshot every
//! second. A job counts as running when its scheduler reports that all workers are connected, restored and reading.
//!
//! Workers run the program of the scheduler, or the one whose path is in `PROFFER_STREAMING_WORKER`.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use proffer_streaming::scheduler::JobStatus;
use proffer_tests::streams::{Streams, generator, totals};
use proffer_tests::{Cluster, bench};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

const BENCH: &str = "streaming-recovery";
const JOB: &str = "measured";
const MASTERS: usize = 3;
const AGENTS: usize = 2;
const RATE: u64 = 10_000;
const EPOCH: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let samples = bench::number("--samples=")?;
    let few = |quick: usize, usual: usize| samples.unwrap_or(if bench::is_quick() { quick } else { usual });
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let cluster = Cluster::builder(BENCH).masters(MASTERS).agents(AGENTS);
    let writable = format!("--writable={}", directory.path().display());
    let cluster = cluster.agent_arg(writable).start().await?;
    let streams = Streams::start(cluster, AGENTS, 1, &directory.path().join("store")).await?;
    let mut measured = RecoveryBench {
        streams,
        out: directory.path().join("out"),
    };
    if bench::wants("run") {
        measured.run(few(3, 30)).await?;
    }
    if bench::wants("kill") {
        measured.kill(few(3, 30)).await?;
    }
    if bench::wants("stop") {
        measured.stop(few(1, 5)).await?;
    }
    if bench::wants("rescale") {
        measured.rescale(few(1, 10)).await?;
    }
    if bench::wants("memory") {
        measured.memory().await?;
    }
    measured.streams.end().stop().await
}

struct RecoveryBench {
    streams: Streams,
    out: std::path::PathBuf,
}

impl RecoveryBench {
    /// Starts the job, and waits until it runs.
    async fn begin(&mut self, workers: usize, rate: u64) -> anyhow::Result<JobStatus> {
        let spec = json!({
            "name": JOB, "sql": totals(&generator(None, rate), &self.out), "workers": workers,
            "epoch_ms": EPOCH.as_millis(), "cpus": 0.1, "mem": 128,
        });
        let path = format!("/v1/jobs/{JOB}?new=true");
        self.streams.ask("PUT", &path, &spec.to_string()).await?;
        self.streams.running_after(JOB, 0).await
    }

    /// Stops the job, and waits until its workers are gone.
    async fn end(&mut self) -> anyhow::Result<()> {
        self.streams.ask("DELETE", &format!("/v1/jobs/{JOB}"), "").await?;
        while !self.streams.workers(JOB).await?.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    async fn run(&mut self, samples: usize) -> anyhow::Result<()> {
        let mut took = Vec::new();
        for _ in 0..samples {
            let began = Instant::now();
            self.begin(2, RATE).await?;
            took.push(millis(began.elapsed()));
            self.end().await?;
        }
        bench::print_percentiles(BENCH, "run_to_running", "ms", &mut took);
        Ok(())
    }

    /// Waits until the current attempt has committed a snapshot, and signals one of its workers.
    async fn strike(&mut self, worker: usize, signal: Signal) -> anyhow::Result<(JobStatus, Instant)> {
        let before = self.streams.job(JOB).await?.committed;
        let job = self
            .streams
            .until(JOB, "a snapshot", |job| job.committed > before)
            .await?;
        let attempt = job.attempt.as_ref().context("it has workers")?;
        let task = &attempt.workers[worker % attempt.workers.len()].task_id;
        let workers = self.streams.workers(JOB).await?;
        let process = workers.get(task).and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let struck = Instant::now();
        kill_process(process.context("the worker runs")?, signal)?;
        Ok((job, struck))
    }

    async fn kill(&mut self, samples: usize) -> anyhow::Result<()> {
        self.begin(2, RATE).await?;
        let (mut running, mut snapshot) = (Vec::new(), Vec::new());
        for sample in 0..samples {
            let (job, struck) = self.strike(sample, Signal::KILL).await?;
            self.streams.running_after(JOB, number(&job)).await?;
            running.push(millis(struck.elapsed()));
            let committed = self.streams.job(JOB).await?.committed;
            self.streams
                .until(JOB, "a snapshot", |job| job.committed > committed)
                .await?;
            snapshot.push(millis(struck.elapsed()));
        }
        bench::print_percentiles(BENCH, "killed_to_running", "ms", &mut running);
        bench::print_percentiles(BENCH, "killed_to_next_snapshot", "ms", &mut snapshot);
        self.end().await
    }

    async fn stop(&mut self, samples: usize) -> anyhow::Result<()> {
        self.begin(2, RATE).await?;
        let (mut noticed, mut running) = (Vec::new(), Vec::new());
        for sample in 0..samples {
            let (job, struck) = self.strike(sample, Signal::STOP).await?;
            let restarts = job.restarts;
            self.streams
                .until(JOB, "a failure", |job| job.restarts > restarts)
                .await?;
            noticed.push(millis(struck.elapsed()));
            self.streams.running_after(JOB, number(&job)).await?;
            running.push(millis(struck.elapsed()));
        }
        bench::print_percentiles(BENCH, "stopped_to_noticed", "ms", &mut noticed);
        bench::print_percentiles(BENCH, "stopped_to_running", "ms", &mut running);
        self.end().await
    }

    async fn rescale(&mut self, samples: usize) -> anyhow::Result<()> {
        let (mut gaps, mut took) = (Vec::new(), Vec::new());
        for _ in 0..samples {
            let job = self.begin(2, RATE).await?;
            self.streams.until(JOB, "a snapshot", |job| job.committed > 0).await?;
            let began = Instant::now();
            self.streams
                .ask(
                    "POST",
                    &format!("/v1/jobs/{JOB}/rescale"),
                    &json!({"workers": 4}).to_string(),
                )
                .await?;
            let job = self.streams.running_after(JOB, number(&job)).await?;
            took.push(millis(began.elapsed()));
            gaps.push(job.last_gap_ms.context("it was interrupted")? as f64);
            anyhow::ensure!(job.workers() == 4, "{job:#?}");
            self.end().await?;
        }
        bench::print_percentiles(BENCH, "rescale_2_to_4_gap", "ms", &mut gaps);
        bench::print_percentiles(BENCH, "rescale_2_to_4_from_request", "ms", &mut took);
        Ok(())
    }

    async fn memory(&mut self) -> anyhow::Result<()> {
        self.begin(2, 1).await?;
        self.streams.until(JOB, "snapshots", |job| job.committed > 2).await?;
        let workers = self.streams.workers(JOB).await?;
        // Most resident memory is the executable, which all its processes share.
        for (figure, mib) in [
            ("idle_worker_memory.max.mib", bench::anonymous_mib as fn(u32) -> _),
            ("idle_worker_resident.max.mib", bench::resident_mib),
        ] {
            let memory = workers.values().map(|pid| mib(*pid));
            let memory = memory.collect::<anyhow::Result<Vec<f64>>>()?;
            let most = memory.iter().copied().fold(0.0, f64::max);
            bench::print(BENCH, figure, most, "MiB", memory.len());
        }
        self.end().await
    }
}

fn number(job: &JobStatus) -> u64 {
    job.attempt.as_ref().map_or(0, |attempt| attempt.number)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}
