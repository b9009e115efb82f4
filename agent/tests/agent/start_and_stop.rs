//! Tests of the agent's startup warnings and shutdown modes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use proffer_proto::v1;
use proffer_proto::v1::TaskState::{TaskKilled, TaskRunning};
use rustix::process::Signal;

use crate::support::{AgentProcess, FakeMaster, can_contain, shell};

#[tokio::test]
async fn tasks_end_with_an_agent_that_is_set_so() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start_as(&master.address, &["--stop-tasks-on-exit"])?;
    master.registered(1).await?;
    master.launch(shell("task", "sleep 1000")).await?;
    master.update("task", TaskRunning).await?;
    agent.signal(Signal::TERM)?;
    ensure!(agent.ended().await?.success());
    master.update("task", TaskKilled).await?;
    ensure!(agent.cgroups_left().is_empty(), "{:?}", agent.cgroups_left());
    Ok(())
}

#[tokio::test]
async fn a_second_signal_leaves_the_tasks_that_have_not_ended() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start_as(&master.address, &["--stop-tasks-on-exit"])?;
    master.registered(1).await?;
    let end = agent.path("end");
    let script = format!(
        "trap 'echo asked' TERM; echo ready; until [ -e {} ]; do sleep 0.05; done; echo lived",
        end.display()
    );
    let hour = v1::DurationInfo {
        nanoseconds: 3_600_000_000_000,
    };
    let mut task = shell("slow", &script);
    task.kill_policy = Some(v1::KillPolicy {
        grace_period: Some(hour),
    });
    master.launch(task).await?;
    master.update("slow", TaskRunning).await?;
    agent.printed("slow", "ready").await?;
    agent.signal(Signal::TERM)?;
    agent.printed("slow", "asked").await?;
    agent.signal(Signal::TERM)?;
    ensure!(agent.ended().await?.success());
    fs::write(end, "")?;
    agent.restart()?;
    master.registered(2).await?;
    agent.printed("slow", "lived").await
}

#[tokio::test]
async fn term_after_usr1_still_kills_the_tasks() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start_as(&master.address, &[])?;
    master.registered(1).await?;
    let script = "trap 'echo asked' TERM; echo ready; for i in $(seq 2000); do sleep 0.05; done";
    let mut task = shell("slow", script);
    task.kill_policy = Some(v1::KillPolicy {
        grace_period: Some(v1::DurationInfo {
            nanoseconds: 1_000_000_000,
        }),
    });
    master.launch(task).await?;
    master.update("slow", TaskRunning).await?;
    agent.printed("slow", "ready").await?;
    agent.signal(Signal::USR1)?;
    agent.printed("slow", "asked").await?;
    agent.signal(Signal::TERM)?;
    ensure!(agent.ended().await?.success());
    ensure!(agent.cgroups_left().is_empty(), "{:?}", agent.cgroups_left());
    Ok(())
}

#[tokio::test]
async fn a_directory_that_tasks_cannot_enter_is_named() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::prepare(&master.address)?;
    let closed = agent.path("closed");
    fs::create_dir(&closed)?;
    fs::set_permissions(&closed, Permissions::from_mode(0o700))?;
    agent.work = closed.join("work");
    agent.restart()?;
    let line = agent.says("lacks the permission o+x").await?;
    ensure!(
        line.contains("WARN") && line.ends_with(&*closed.to_string_lossy()),
        "{line}"
    );
    master.registered(1).await.map(drop)
}

#[tokio::test]
async fn an_unknown_volume_is_named_and_left_alone() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::prepare(&master.address)?;
    let volume = agent.work.join("volumes/db/data/1-1");
    fs::create_dir_all(&volume)?;
    fs::write(volume.join("rows"), "precious")?;
    agent.restart()?;
    let line = agent
        .says("persistent volume on disk that is not in the agent's journal")
        .await?;
    ensure!(line.contains(&*volume.to_string_lossy()), "{line}");
    master.registered(1).await?;
    agent.signal(Signal::USR1)?;
    agent.ended().await?;
    ensure!(fs::read_to_string(volume.join("rows"))? == "precious");
    Ok(())
}

#[tokio::test]
async fn a_cgroup_with_other_processes_is_named() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    if !Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        proffer_skip::skip!("the controllers are those of cgroup v1");
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::prepare(&master.address)?;
    let cgroup = Path::new("/sys/fs/cgroup").join(&agent.cgroup_root);
    fs::create_dir(&cgroup)?;
    let mut other = Command::new("sleep").arg("1000").spawn()?;
    fs::write(cgroup.join("cgroup.procs"), other.id().to_string())?;
    agent.restart()?;
    let ended = agent.ended().await;
    other.kill()?;
    other.wait()?;
    ensure!(!ended?.success());
    let line = agent.says("holds processes besides the agent").await?;
    ensure!(line.contains(&*cgroup.to_string_lossy()), "{line}");
    Ok(())
}
