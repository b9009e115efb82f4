//! Tests of eviction under disk pressure.

use anyhow::ensure;
use proffer_proto::v1::TaskState::{TaskFailed, TaskFinished, TaskRunning};
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, executor_info};

use super::{FULL, SmallDisk, said};
use crate::support::{AgentProcess, FakeMaster, can_contain, requesting, shell, until};

const WRITER: &str = "while :; do cat /dev/zero >>data 2>&-; sleep 0.1; done";

/// Runs a test on a small disk, beside a task with a small sandbox that must survive it.
async fn beside_innocent(
    test: impl AsyncFnOnce(&FakeMaster, &AgentProcess, &SmallDisk) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::prepare(&master.address)?;
    agent.work = agent.path("disk").join("work");
    let Some(disk) = SmallDisk::new(agent.path("disk"))? else {
        return Ok(());
    };
    agent.restart()?;
    master.registered(1).await?;
    master
        .launch(shell(
            "innocent",
            "head -c 300K /dev/zero >data; echo written; sleep 1000",
        ))
        .await?;
    master.update("innocent", TaskRunning).await?;
    agent.printed("innocent", "written").await?;

    let result = test(&master, &agent, &disk).await;
    let is_innocent_evicted = has_failed(&master, "innocent");
    agent.signal(rustix::process::Signal::USR1)?;
    agent.ended().await?;
    agent.work = agent.path("work");
    ensure!(!is_innocent_evicted);
    result
}

fn has_failed(master: &FakeMaster, task: &str) -> bool {
    master.look(|state| {
        let mut statuses = state.updates.iter().map(|update| &update.status);
        statuses.any(|status| status.task_id.value == task && status.state() == TaskFailed)
    })
}

async fn evicted(master: &FakeMaster, task: &str) -> anyhow::Result<()> {
    let status = master.update(task, TaskFailed).await?;
    ensure!(status.reason() == Reason::ContainerLimitationDisk, "{status:?}");
    ensure!(status.message().contains("disk was nearly full"), "{status:?}");
    Ok(())
}

async fn half_free(disk: &SmallDisk) -> anyhow::Result<()> {
    until("free space and inodes", || {
        let status = rustix::fs::statvfs(&disk.path).ok()?;
        (status.f_bavail > status.f_blocks / 2 && status.f_favail > status.f_files / 2).then_some(())
    })
    .await
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn a_task_is_evicted_however_it_fills_the_disk_and_keeps_its_logs() -> anyhow::Result<()> {
    beside_innocent(async |master, agent, disk| {
        for (task, command) in [
            ("writer", WRITER),
            (
                "fallocate",
                "fallocate -l $(($(stat -f -c '%a * %S' .) - 100000)) /tmp/data",
            ),
            ("inodes", "seq 3000 | xargs touch 2>&-"),
            (
                "deleted",
                "( (exec 3>data; rm data; cat /dev/zero >&3; sleep 1000) 2>&- & )",
            ),
        ] {
            let script = format!("echo started; until [ -s stdout ]; do sleep 0.1; done; {command}; sleep 1000");
            master.launch(shell(task, &script)).await?;
            evicted(master, task).await?;
            half_free(disk).await?;
            agent.printed(task, "started").await?;
        }

        let pod = v1::ExecutorInfo {
            executor_id: "pod".into(),
            r#type: Some(executor_info::Type::Default.into()),
            ..Default::default()
        };
        master.launch_on(pod, vec![shell("member", WRITER)], true, true).await?;
        evicted(master, "member").await?;
        half_free(disk).await?;

        master.launch(shell("exits", "cat /dev/zero >stdout.copy 2>&-")).await?;
        master.update("exits", TaskFailed).await?;
        half_free(disk).await
    })
    .await
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn the_largest_sandbox_is_not_evicted_if_it_has_disk() -> anyhow::Result<()> {
    beside_innocent(async |master, agent, _| {
        let large = shell(
            "large",
            "head -c 3500K /dev/urandom >data; sync data; echo written; sleep 1000",
        );
        master.launch(requesting(large, "disk", 5.0)).await?;
        master.update("large", TaskRunning).await?;
        agent.printed("large", "written").await?;
        master.launch(shell("writer", WRITER)).await?;
        evicted(master, "writer").await?;
        ensure!(!has_failed(master, "large"));
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn nothing_is_evicted_for_another_program_and_eviction_needs_no_journal() -> anyhow::Result<()> {
    beside_innocent(async |master, agent, disk| {
        master.launch(shell("late", "sleep 1000")).await?;
        master.update("late", TaskRunning).await?;
        disk.fill()?;
        said(&agent.path("log"), "no task is started until there is free space", 1).await?;
        for id in ["a", "b", "c", "d"] {
            let mut large = shell(id, "true");
            large.data = Some(vec![7; 400_000]);
            master.launch(large).await?;
        }
        said(&agent.path("log"), FULL, 1).await?;
        ensure!(!std::fs::read_to_string(agent.path("log"))?.contains("evicting"));

        // The task becomes the culprit while the journal waits for space.
        for run in std::fs::read_dir(agent.work.join("sandboxes/framework-1/late"))? {
            std::fs::rename(disk.path.join("filler"), run?.path().join("filler"))?;
        }
        evicted(master, "late").await?;
        master.update("d", TaskFinished).await.map(drop)
    })
    .await
}
