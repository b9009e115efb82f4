//! Tests of an agent with a full disk: it logs the problem, waits for space, and loses nothing.

mod eviction;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use proffer_proto::v1::TaskState::*;

use crate::support::{AgentProcess, FakeMaster, can_contain, shell, until};

/// A small tmpfs.
struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    /// Returns `None`, and prints the skip reason, if the host cannot mount it.
    fn new(path: PathBuf) -> anyhow::Result<Option<Self>> {
        std::fs::create_dir_all(&path)?;
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=8m,nr_inodes=2000,mode=755", "proffer-test"])
            .arg(&path)
            .status()?;
        if !mounted.success() {
            proffer_skip::skip!("nothing can be mounted here");
            return Ok(None);
        }
        Ok(Some(Self { path }))
    }

    fn fill(&self) -> anyhow::Result<()> {
        let mut file = std::fs::File::create(self.path.join("filler"))?;
        for size in [1 << 16, 1 << 12, 1] {
            while file.write_all(&vec![1; size]).is_ok() {}
        }
        Ok(())
    }

    fn empty(&self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.path.join("filler"))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily, because the agent still uses it after a failed test.
        let _ = Command::new("umount").arg("--lazy").arg(&self.path).status();
    }
}

async fn said(log: &Path, text: &str, times: usize) -> anyhow::Result<()> {
    until(&format!("the agent says {text:?}"), || {
        let log = std::fs::read_to_string(log).ok()?;
        (log.matches(text).count() >= times).then_some(())
    })
    .await
}

const FULL: &str = "no task is started and no update is sent until there is space";

#[tokio::test]
async fn an_agent_with_a_full_disk_waits_for_room_and_loses_nothing() -> anyhow::Result<()> {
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
    for id in ["one", "two"] {
        master.launch(shell(id, "sleep 1000")).await?;
        master.update(id, TaskRunning).await?;
    }

    // Exceeds the journal's preallocated space.
    disk.fill()?;
    for id in ["a", "b", "c", "d"] {
        let mut large = shell(id, "sleep 1000");
        large.data = Some(vec![7; 400_000]);
        master.launch(large).await?;
    }
    said(&agent.path("log"), FULL, 1).await?;
    master.kill("one", Duration::from_millis(200)).await?;
    master.ping().await?;
    let ended = master.look(|state| {
        let mut updates = state.updates.iter();
        updates.any(|update| update.status.task_id.value == "one" && update.status.state() != TaskRunning)
    });
    ensure!(!ended, "what is not in the journal was said");

    // An agent that starts on the full disk recovers its journal and works.
    agent.kill().await?;
    agent.restart()?;
    let register = master.registered(2).await?;
    let known: Vec<&str> = register.tasks.iter().map(|task| task.task_id.value.as_str()).collect();
    ensure!(known.contains(&"one") && known.contains(&"two"), "{known:?}");
    said(&agent.path("log"), "using the journal without compaction", 1).await?;
    said(&agent.path("log"), "the disk is nearly full", 1).await?;
    for id in ["e", "f", "g", "h"] {
        let mut large = shell(id, "sleep 1000");
        large.data = Some(vec![7; 400_000]);
        master.launch(large).await?;
    }
    said(&agent.path("log"), FULL, 2).await?;
    master.kill("two", Duration::from_millis(200)).await?;

    disk.empty()?;
    master.update("two", TaskKilled).await?;
    master.kill("one", Duration::from_millis(200)).await?;
    master.update("one", TaskKilled).await?;
    master.update("h", TaskRunning).await?;
    said(&agent.path("log"), "the disk has space again", 1).await?;
    agent.signal(rustix::process::Signal::USR1)?;
    ensure!(agent.ended().await?.success(), "the agent did not leave in order");
    // Leaves nothing for the test's cleanup to kill.
    agent.work = agent.path("work");
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn launches_wait_while_the_disk_is_full_though_the_journal_has_room() -> anyhow::Result<()> {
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
    disk.fill()?;
    said(&agent.path("log"), "no task is started until there is free space", 1).await?;
    for id in ["waits", "killed"] {
        master.launch(shell(id, "echo hi")).await?;
    }
    master.kill("killed", Duration::ZERO).await?;
    master.update("killed", TaskKilled).await?;
    let has_run = |status: &proffer_proto::v1::TaskStatus| [TaskRunning, TaskFinished].contains(&status.state());
    ensure!(!master.look(|state| state.updates.iter().any(|update| has_run(&update.status))));

    disk.empty()?;
    master.update("waits", TaskFinished).await?;
    agent.signal(rustix::process::Signal::USR1)?;
    ensure!(agent.ended().await?.success(), "the agent did not leave in order");
    agent.work = agent.path("work");
    Ok(())
}
