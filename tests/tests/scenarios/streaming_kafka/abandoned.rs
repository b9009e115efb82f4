//! Transactions that no restart continues: those of savepoints, ended jobs, renamed sinks and failed versions.

use std::net::TcpListener;

use super::*;
use crate::{proffer, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run kafka"]
async fn old_transactions_neither_stay_open_nor_stop_the_job() -> anyhow::Result<()> {
    require_isolation!();
    let Some(mut world) = World::start("streaming-kafka-abandoned", 1).await? else {
        return Ok(());
    };
    world.preview().await?;
    world.roll_back_an_added_sink().await?;
    world.cancel_during_a_rename().await?;
    world.streams.ask("POST", &format!("{PATH}/stop"), "").await?;
    world.resume_much_later("stop").await?;
    world.return_to_a_savepoint().await?;
    world.streams.ask("DELETE", PATH, "").await?;
    world.streams.end().stop().await
}

impl World {
    async fn preview(&mut self) -> anyhow::Result<()> {
        let path = self.streams.cluster.local().directory().join("preview.sql");
        let script = self
            .script()
            .replace("look_ms = 500", "end = 'latest', group = 'watched'");
        std::fs::write(&path, script.replace("rate = 50", "rows = 2"))?;
        let masters = self.streams.cluster.masters().to_string();
        let output = proffer(&masters, &["stream", "try", "--preview", &path.to_string_lossy()]).await?;
        ensure!(output.status.success(), "{output:?}");
        ensure!(String::from_utf8(output.stdout)?.matches("copies | {").count() as u64 == self.produced);
        ensure!(block_in_place(|| self.kafka.group_offsets("watched")).is_empty());
        self.progress("a preview").await
    }

    async fn roll_back_an_added_sink(&mut self) -> anyhow::Result<()> {
        // The server never responds, so the new version commits no snapshot.
        let server = TcpListener::bind("127.0.0.1:0")?;
        let script = format!(
            "{} CREATE SINK added WITH ({}, topic = 'ticks') AS SELECT n FROM clock;
             CREATE SINK stuck WITH (connector = 'http', url = 'http://{}/') AS SELECT n FROM clock;",
            self.script(),
            self.connection(),
            server.local_addr()?
        );
        self.until_proven().await?;
        self.submit_script(&script, 1).await?;
        let is_open = |world: &World| world.kafka.open_transactions().iter().any(|id| id.contains(".added."));
        block_in_place(|| wait_for("the added sink", || is_open(self).then_some(())));
        self.kill_worker(Signal::ABORT).await?;
        self.progress("a rollback").await?;
        ensure!(!block_in_place(|| is_open(self)));
        Ok(())
    }

    async fn cancel_during_a_rename(&mut self) -> anyhow::Result<()> {
        // The old version cannot stop with a savepoint.
        self.kill_worker(Signal::STOP).await?;
        self.submit_script(&self.script().replace("SINK ticks", "SINK renamed"), 5)
            .await?;
        self.streams.ask("POST", &format!("{PATH}/cancel"), "").await?;
        self.resume_much_later("cancel").await
    }

    async fn resume_much_later(&mut self, end: &str) -> anyhow::Result<()> {
        let job = self.streams.until(JOB, "its end", |job| job.outcome.is_some()).await?;
        let attempt = job.attempt.context("it has run")?.number;
        let store = self.streams.cluster.local().directory().join("streams");
        let is_recorded = async || {
            let mut jobs = std::fs::read_dir(&store)?.flatten();
            Ok(jobs.any(|job| job.path().join(format!("attempt-{attempt}/published")).exists()))
        };
        until("the publication record", is_recorded).await?;
        self.check_ended(end)?;
        block_in_place(|| self.kafka.forget_transactions());
        self.restart(json!({})).await?;
        self.progress(end).await
    }

    async fn return_to_a_savepoint(&mut self) -> anyhow::Result<()> {
        let savepoint = self.streams.ask("POST", &format!("{PATH}/savepoint"), "").await?;
        let epoch = savepoint["epoch"].as_u64().context("a savepoint has an epoch")?;
        // The second return finds the savepoint in an earlier attempt than the latest snapshot.
        for _ in 0..2 {
            self.streams
                .until(JOB, "reused transactional ids", |job| job.committed > epoch + 8)
                .await?;
            self.restart(json!({ "savepoint": epoch })).await?;
        }
        self.progress("a return to a savepoint").await
    }

    async fn restart(&self, body: Value) -> anyhow::Result<()> {
        let failures = self.streams.job(JOB).await?.restarts;
        self.streams
            .ask("POST", &format!("{PATH}/restart"), &body.to_string())
            .await?;
        self.until_proven().await?;
        let job = self.streams.job(JOB).await?;
        ensure!(job.restarts == failures, "{job:#?}");
        Ok(())
    }

    async fn until_proven(&self) -> anyhow::Result<()> {
        let is_done = async || Ok(self.streams.ask("GET", PATH, "").await?["verdict"]["state"] == "done");
        until("the change to be done", is_done).await
    }
}
