//! A job between topics of Apache Kafka, while workers and brokers are killed. Kafka's Java consumer must see each row once.

mod abandoned;

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_streaming::scheduler::{JobPhase, JobStatus, Outcome};
use proffer_test_kafka::{Kafka, Record, wait_for};
use proffer_tests::streams::Streams;
use proffer_tests::{Cluster, require_isolation};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::task::block_in_place;

const JOB: &str = "copy";
const PATH: &str = "/v1/jobs/copy";
/// Each split of the generator counts in steps of this.
const SPLITS: u64 = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run kafka"]
async fn each_row_is_seen_once_with_one_broker() -> anyhow::Result<()> {
    require_isolation!();
    let Some(mut world) = World::start("streaming-kafka", 1).await? else {
        return Ok(());
    };
    world.kill_worker(Signal::KILL).await?;
    world.add_partitions(4).await?;
    world.outage(Duration::ZERO).await?;
    world.end_in_every_way().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run long"]
async fn each_row_is_seen_once_with_three_brokers_and_a_long_outage() -> anyhow::Result<()> {
    require_isolation!();
    let Some(mut world) = World::start("streaming-kafka-long", 3).await? else {
        return Ok(());
    };
    for broker in 0..3 {
        world.move_leaders().await?;
        world.kafka.kill_broker(broker);
        if broker != 1 {
            world.kill_worker(Signal::KILL).await?;
        }
        world.progress(&format!("the kill of broker {broker}")).await?;
        block_in_place(|| world.kafka.start_brokers());
        world.add_partitions(4 + broker).await?;
    }
    world.outage(Duration::from_secs(300)).await?;
    world.end_in_every_way().await
}

/// Returns true if the workers run, or have started and report why they wait.
fn has_started_workers(job: &JobStatus) -> bool {
    let reports_trouble = job.report.as_ref().is_some_and(|report| !report.troubles.is_empty());
    job.phase == JobPhase::Running || (job.phase == JobPhase::Starting && reports_trouble)
}

/// The job copies the topic `in` to `copies`. It also writes numbers to `ticks`, so that transactions are open at every fault.
struct World {
    kafka: Kafka,
    brokers: usize,
    streams: Streams,
    /// The number of records in `in`.
    produced: u64,
    began: Instant,
}

impl World {
    async fn start(name: &str, brokers: usize) -> anyhow::Result<Option<World>> {
        let Some(kafka) = block_in_place(|| Kafka::builder().brokers(brokers).start()) else {
            return Ok(None);
        };
        block_in_place(|| ["in", "copies", "ticks"].map(|topic| kafka.create_topic(topic, 3)));
        let mut cluster = Cluster::builder(name).agents(1).start().await?;
        let store = cluster.local().directory().join("streams");
        let mut world = World {
            streams: Streams::start(cluster, 1, 1, &store).await?,
            kafka,
            brokers,
            produced: 0,
            began: Instant::now(),
        };
        world.submit(5).await?;
        world.progress("the start").await?;
        Ok(Some(world))
    }

    async fn submit(&self, failures_max: u32) -> anyhow::Result<()> {
        self.submit_script(&self.script(), failures_max).await
    }

    fn connection(&self) -> String {
        format!("connector = 'kafka', brokers = '{}'", self.kafka.bootstrap())
    }

    fn script(&self) -> String {
        let kafka = self.connection();
        format!(
            "CREATE SOURCE input (n BIGINT) WITH ({kafka}, topic = 'in', look_ms = 500);
             CREATE SOURCE clock (n BIGINT) WITH (connector = 'generator', kind = 'sequence', splits = {SPLITS}, rate = 50);
             CREATE SINK copies WITH ({kafka}, topic = 'copies', key = 'n') AS SELECT n FROM input;
             CREATE SINK ticks WITH ({kafka}, topic = 'ticks', key = 'n') AS SELECT n FROM clock;"
        )
    }

    async fn submit_script(&self, sql: &str, failures_max: u32) -> anyhow::Result<()> {
        let spec = json!({
            "name": JOB, "sql": sql, "workers": 2, "epoch_ms": 500, "cpus": 0.1, "mem": 256, "silence_ms": 30_000,
            "restart": {"failures_max": failures_max},
        });
        self.streams.ask("PUT", PATH, &spec.to_string()).await.map(drop)
    }

    fn produce(&mut self) {
        let record = |n: u64| Record {
            key: Some(n.to_string()),
            ..Record::new(json!({"n": n}).to_string())
        };
        let numbers = self.produced..self.produced + 200;
        self.produced = numbers.end;
        block_in_place(|| self.kafka.produce("in", numbers.map(record)));
    }

    /// The sorted numbers that the Java consumer sees.
    fn seen(&self, topic: &str) -> Vec<u64> {
        let number = |record: Record| serde_json::from_str::<Value>(&record.value?).ok()?["n"].as_u64();
        let records = self.kafka.consume(topic).into_iter();
        let mut numbers: Vec<_> = records.map(|record| number(record).unwrap()).collect();
        numbers.sort_unstable();
        numbers
    }

    /// Waits until new input has been copied, and checks both topics.
    async fn progress(&mut self, after: &str) -> anyhow::Result<()> {
        self.produce();
        let has_all = || {
            let copies = self.seen("copies");
            (copies.len() as u64 >= self.produced).then_some(copies)
        };
        let copies = block_in_place(|| wait_for(&format!("the copies after {after}"), has_all));
        ensure!(copies.iter().copied().eq(0..self.produced), "after {after}: {copies:?}");
        let attempt = self.streams.job(JOB).await?.attempt.map(|attempt| attempt.number);
        let elapsed = self.began.elapsed();
        eprintln!(
            "{elapsed:.0?}: {} copies after {after}, attempt {attempt:?}",
            copies.len()
        );
        Ok(())
    }

    /// Kills a worker of the running job.
    async fn kill_worker(&mut self, signal: Signal) -> anyhow::Result<()> {
        let is_running = |job: &JobStatus| job.phase == JobPhase::Running;
        self.kill_worker_when(is_running, signal).await.map(drop)
    }

    /// Kills a worker once the job meets the condition. Returns the number of restarts before the kill.
    async fn kill_worker_when(&mut self, condition: fn(&JobStatus) -> bool, signal: Signal) -> anyhow::Result<u64> {
        let began = Instant::now();
        // The workers may be between two attempts.
        while began.elapsed() < Duration::from_secs(120) {
            let job = self.streams.until(JOB, "its workers", condition).await?;
            let task = &job.attempt.context("a job with workers has an attempt")?.workers[1].task_id;
            let pid = self.streams.workers(JOB).await?.remove(task);
            if pid
                .and_then(|pid| Pid::from_raw(pid as i32))
                .is_some_and(|pid| kill_process(pid, signal).is_ok())
            {
                return Ok(job.restarts);
            }
        }
        anyhow::bail!("no worker runs")
    }

    async fn move_leaders(&mut self) -> anyhow::Result<()> {
        block_in_place(|| ["in", "copies", "ticks"].map(|topic| self.kafka.move_leaders(topic)));
        self.progress("moved leaders").await
    }

    async fn add_partitions(&mut self, count: usize) -> anyhow::Result<()> {
        block_in_place(|| ["in", "ticks"].map(|topic| self.kafka.set_partitions(topic, count)));
        self.progress("added partitions").await
    }

    /// Kills all brokers for at least `duration`. A worker is killed meanwhile.
    async fn outage(&mut self, duration: Duration) -> anyhow::Result<()> {
        self.produce();
        (0..self.brokers).for_each(|broker| self.kafka.kill_broker(broker));
        let (began, bootstrap) = (Instant::now(), self.kafka.bootstrap());
        let names_kafka = |job: &JobStatus, text: &str| {
            let mut troubles = job.report.iter().flat_map(|report| &report.troubles);
            troubles.any(|trouble| trouble.text.contains(&format!("{text} Kafka at {bootstrap}")))
        };
        self.streams.until(JOB, "a trouble", |job| names_kafka(job, "")).await?;
        tokio::time::sleep_until((began + duration / 2).into()).await;
        // If a record was in flight, its delivery timeout has restarted the job, whose new workers wait for Kafka.
        let before = self.kill_worker_when(has_started_workers, Signal::KILL).await?;
        let waits = |job: &JobStatus| {
            job.phase == JobPhase::Starting && job.restarts > before && names_kafka(job, "failed to connect to")
        };
        self.streams.until(JOB, "workers that wait", waits).await?;
        tokio::time::sleep_until((began + duration).into()).await;
        let job = self.streams.job(JOB).await?;
        ensure!(waits(&job), "{job:#?}");
        block_in_place(|| self.kafka.start_brokers());
        self.progress(&format!("an outage of {:.0?}", began.elapsed())).await
    }

    async fn end_in_every_way(mut self) -> anyhow::Result<()> {
        self.streams.ask("POST", &format!("{PATH}/cancel"), "").await?;
        self.check_ended("cancel")?;

        self.submit(1).await?;
        self.progress("a cancel").await?;
        self.kill_worker(Signal::ABORT).await?;
        let job = self.streams.until(JOB, "its end", |job| job.outcome.is_some()).await?;
        ensure!(matches!(job.outcome, Some(Outcome::Failed(_))), "{job:#?}");
        self.check_ended("failure")?;

        self.submit(5).await?;
        self.progress("a failure").await?;
        self.streams.ask("DELETE", PATH, "").await?;
        self.check_ended("removal")?;
        self.streams.end().stop().await
    }

    /// No transaction stays open, and no tick is missing or there twice.
    fn check_ended(&self, how: &str) -> anyhow::Result<()> {
        let ticks = block_in_place(|| {
            let none_is_open = || self.kafka.open_transactions().is_empty().then_some(());
            wait_for(&format!("the end of all transactions after the {how}"), none_is_open);
            self.seen("ticks")
        });
        for split in 0..SPLITS {
            let counted: Vec<u64> = ticks
                .iter()
                .filter(|n| *n % SPLITS == split)
                .map(|n| n / SPLITS)
                .collect();
            let is_gapless = counted.iter().copied().eq(0..counted.len() as u64);
            ensure!(is_gapless && !counted.is_empty(), "after the {how}: {counted:?}");
        }
        eprintln!("{} ticks after the {how}", ticks.len());
        Ok(())
    }
}
