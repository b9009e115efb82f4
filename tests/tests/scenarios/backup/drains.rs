//! A restore does not repeat a drain or a maintenance that has ended since the backup.

use anyhow::{Context as _, ensure};
use proffer_proto::lifecycle::ORDERED_DRAIN_LABEL;
use proffer_proto::v1::{TaskId, TaskState};
use proffer_sdk::Task;
use proffer_tests::{Cluster, DEADLINE, TestFramework, require_isolation};
use serde_json::Value;

use super::restore;
use crate::{proffer, shell, succeed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_restore_cancels_the_drain_in_the_backup() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("backup-drain").as_administrator().start().await?;
    let masters = cluster.masters().to_string();
    let mut framework = cluster.framework("drained").await?;
    let ordered = launch(&mut framework, shell("sleep 1000").label(ORDERED_DRAIN_LABEL, "true")).await?;
    let id = agent_field(&masters, "id").await?;

    succeed(&masters, &["agents", "drain", &id, "--mark-gone", "--no-wait"]).await?;
    let backup = back_up(&mut cluster).await?;
    succeed(&masters, &["agents", "reactivate", &id]).await?;
    let mut framework = framework.fail_over().await?;
    let later = launch(&mut framework, shell("sleep 1000")).await?;

    let message = restore_master(&mut cluster, &backup).await?;
    await_state(&masters, "deactivated").await?;
    run_remedy(&masters, &message, "agents reactivate").await?;
    await_state(&masters, "active").await?;
    ensure_still_running(&mut cluster, framework, &[ordered, later]).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_waiting_drain_fails_when_a_restore_cancels_it() -> anyhow::Result<()> {
    require_isolation!();
    let message = interrupt_drain("backup-waiting", BackupTime::DuringDrain).await?;
    ensure!(message.contains("was cancelled, for example by a restore"), "{message}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_waiting_drain_fails_when_a_restore_loses_it() -> anyhow::Result<()> {
    require_isolation!();
    let message = interrupt_drain("backup-before-drain", BackupTime::BeforeDrain).await?;
    ensure!(message.contains("the masters were restored"), "{message}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn a_restore_admits_a_machine_that_was_down_in_the_backup() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("backup-down").as_administrator().start().await?;
    let masters = cluster.masters().to_string();
    let framework = cluster.framework("maintained").await?;
    let host = agent_field(&masters, "hostname").await?;

    cluster.expect_error("the master rejected this agent");
    succeed(&masters, &["maintenance", "schedule", &host]).await?;
    succeed(&masters, &["maintenance", "start", &host]).await?;
    let backup = back_up(&mut cluster).await?;
    succeed(&masters, &["maintenance", "stop", &host]).await?;
    await_state(&masters, "active").await?;
    let mut framework = framework.fail_over().await?;
    let later = launch(&mut framework, shell("sleep 1000")).await?;

    let message = restore_master(&mut cluster, &backup).await?;
    await_state(&masters, "active").await?;
    run_remedy(&masters, &message, "maintenance unschedule").await?;
    ensure!(cluster.operator().get_maintenance_schedule().await?.windows.is_empty());
    ensure_still_running(&mut cluster, framework, &[later]).await?;
    cluster.stop().await
}

enum BackupTime {
    BeforeDrain,
    DuringDrain,
}

/// Restores the master while a drain waits, and returns the message with which the drain fails.
async fn interrupt_drain(name: &str, backup_time: BackupTime) -> anyhow::Result<String> {
    let mut cluster = Cluster::builder(name).as_administrator().start().await?;
    let masters = cluster.masters().to_string();
    let mut framework = cluster.framework("drained").await?;
    launch(&mut framework, shell("sleep 1000").label(ORDERED_DRAIN_LABEL, "true")).await?;
    let id = agent_field(&masters, "id").await?;
    let earlier_backup = match backup_time {
        BackupTime::BeforeDrain => Some(back_up(&mut cluster).await?),
        BackupTime::DuringDrain => None,
    };

    let drain = ["agents", "drain", &id];
    let restore_meanwhile = async {
        await_state(&masters, "draining").await?;
        let backup = match earlier_backup {
            Some(backup) => backup,
            None => back_up(&mut cluster).await?,
        };
        restore_master(&mut cluster, &backup).await
    };
    let (output, _) = tokio::try_join!(proffer(&masters, &drain), restore_meanwhile)?;
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(!output.status.success(), "{message}");
    cluster.stop().await?;
    Ok(message)
}

async fn launch(framework: &mut TestFramework, task: Task) -> anyhow::Result<TaskId> {
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, task).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    Ok(task.task_id)
}

async fn back_up(cluster: &mut Cluster) -> anyhow::Result<String> {
    let path = cluster.local().directory().join("saved").display().to_string();
    succeed(&cluster.masters().to_string(), &["masters", "backup", &path]).await?;
    Ok(path)
}

/// Restarts the master from a backup, and returns the messages of the restore.
async fn restore_master(cluster: &mut Cluster, backup: &str) -> anyhow::Result<String> {
    cluster.master().kill();
    let message = restore(&cluster.local().directory().join("master/work"), backup).await?;
    cluster.master().restart()?;
    cluster.master().address(DEADLINE).await?;
    Ok(message)
}

/// Returns a field of the only agent, or an empty string while there is none.
async fn agent_field(masters: &str, name: &str) -> anyhow::Result<String> {
    let rows: Value = serde_json::from_str(&succeed(masters, &["agents", "-o", "json"]).await?.0)?;
    Ok(rows[0][name].as_str().unwrap_or_default().to_owned())
}

async fn await_state(masters: &str, state: &str) -> anyhow::Result<()> {
    let has_state = async || Ok(agent_field(masters, "state").await? == state);
    until(&format!("the agent to be {state}"), has_state).await
}

async fn run_remedy(masters: &str, message: &str, start: &str) -> anyhow::Result<()> {
    let mut commands = message.split('`').filter_map(|part| part.strip_prefix("proffer "));
    let command = commands.find(|command| command.starts_with(start));
    let command = command.with_context(|| format!("no `{start}` in: {message}"))?;
    succeed(masters, &Vec::from_iter(command.split(' '))).await.map(drop)
}

/// The agent gets a new launch after any kill that the restored master has sent.
async fn ensure_still_running(cluster: &mut Cluster, framework: TestFramework, ids: &[TaskId]) -> anyhow::Result<()> {
    let mut framework = framework.fail_over().await?;
    launch(&mut framework, shell("sleep 1000")).await?;
    let tasks = cluster.operator().get_tasks().await?.tasks;
    for id in ids {
        let state = tasks.iter().find(|task| task.task_id == *id).map(|task| task.state());
        ensure!(state == Some(TaskState::TaskRunning), "{id:?} is {state:?}");
    }
    Ok(())
}
