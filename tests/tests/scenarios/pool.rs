//! `proffer pool` on a shared cluster. `tests/platform` tests its protocol and its clients.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_tests::cluster::built;
use proffer_tests::credential::environment;
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::{administer, succeed};

pub(crate) struct Pool {
    child: Child,
    events: Lines<BufReader<ChildStdout>>,
}

impl Pool {
    pub(crate) fn open(masters: &str, flags: &[&str]) -> anyhow::Result<Self> {
        let mut child = Command::new(built("proffer-under-test")?)
            .args(["pool", "--name=workers"])
            .args(flags)
            .envs(environment(masters))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let events = BufReader::new(child.stdout.take().context("no output")?).lines();
        Ok(Pool { child, events })
    }

    pub(crate) async fn start(&mut self, id: &str, cpus: f64) -> anyhow::Result<()> {
        let line = json!({"type": "start", "id": id, "command": "exec sleep 600", "cpus": cpus, "mem": "32MiB"});
        let input = self.child.stdin.as_mut().context("no input")?;
        Ok(input.write_all(format!("{line}\n").as_bytes()).await?)
    }

    /// Skips to the next event of a type.
    pub(crate) async fn next(&mut self, kind: &str) -> anyhow::Result<Value> {
        loop {
            let line = tokio::time::timeout(DEADLINE, self.events.next_line()).await;
            let line = line.with_context(|| format!("no `{kind}` event"))??;
            let event: Value = serde_json::from_str(&line.context("the pool has exited")?)?;
            if event["type"] == kind {
                return Ok(event);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_elastic_pool_yields_to_a_newcomer() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("pool_elastic").cpus(4.0).role("early").role("late");
    let cluster = builder.start().await?;
    let master = cluster.addresses();
    let mut pool = Pool::open(&master, &["--role=early", "--elastic", "--elastic-notice=500ms"])?;
    for id in ["1", "2", "3", "4"] {
        pool.start(id, 1.0).await?;
        pool.next("running").await?;
    }

    succeed(
        &master,
        &["run", "--role=late", "--cpus=2", "--mem=32MiB", "--", "true"],
    )
    .await?;
    for _ in 0..2 {
        let notice = pool.next("leave").await?;
        ensure!(notice["cause"] == "preemption", "{notice}");
    }
    for _ in 0..2 {
        let ended = pool.next("ended").await?;
        ensure!(ended["reason"] == "preempted", "{ended}");
    }

    // The other two workers have stayed, and count against a new limit.
    administer(&master, &["quota", "set", "early", "--limit", "cpus:3"]).await?;
    pool.start("large", 2.0).await?;
    let waiting = pool.next("waiting").await?;
    let expected = "waiting for resources: the quota of role early has 3 cpus; 2 are in use, and the worker needs 2";
    ensure!(waiting["message"] == expected, "{waiting}");
    pool.start("small", 1.0).await?;
    ensure!(pool.next("running").await?["id"] == "small");
    drop(pool.child.stdin.take());
    ensure!(tokio::time::timeout(DEADLINE, pool.child.wait()).await??.success());
    cluster.stop().await
}
