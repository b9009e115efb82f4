//! Kills that arrive while a new leader waits for the task's agent.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_proto::v1::TaskState;
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use crate::shell;
use crate::task_results::subscribe;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_kill_waits_for_the_agent() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("kill-in-election").start().await?;
    let administrator = cluster.administrator()?;
    let mut framework = subscribe(&mut cluster).await?;
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let offer = framework.next_offer().await?;
        let task = framework.launch(offer, shell("exec sleep 1000")).await?;
        framework.wait_for(&task, TaskState::TaskRunning).await?;
        tasks.push(task);
    }
    cluster.agent(0).kill();
    cluster.restart_master().await?;
    let mut framework = framework.fail_over().await?;

    framework.kill(&tasks[0], None).await?;
    framework.calls().kill(tasks[1].task_id.clone(), None, None).await?;
    let by_id = [
        "kill",
        "--no-wait",
        "--framework",
        &framework.id().value,
        &tasks[2].task_id.value,
    ];
    administrator.succeed(&by_id).await?;
    let mut command = administrator.command(&["kill", &tasks[3].task_id.value]);
    let mut command = command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(command.stderr.take().context("a pipe")?).lines();
    let notice = timeout(DEADLINE, lines.next_line()).await??.unwrap_or_default();
    ensure!(notice.contains("waiting"), "{notice}");

    cluster.restart_agent(0).await?;
    for task in &tasks {
        framework.wait_for(task, TaskState::TaskKilled).await?;
    }
    let result = timeout(DEADLINE, lines.next_line()).await??.unwrap_or_default();
    ensure!(result.ends_with("KILLED"), "{result}");
    ensure!(command.wait().await?.success());
    cluster.stop().await
}
