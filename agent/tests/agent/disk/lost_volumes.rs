//! Tests of an agent that has lost a volume's data, or its records of a volume.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use proffer_proto::internal::link::{self, master_message, problem};
use proffer_proto::v1::TaskState::{TaskFailed, TaskFinished};
use proffer_proto::v1::volume::Mode;
use rustix::mount::UnmountFlags;

use super::volumes::{layout, place, volume, with_volume};
use crate::support::{AgentProcess, FakeMaster, can_contain, until};

/// An agent whose volume `v` holds a file.
struct Setup {
    master: FakeMaster,
    agent: AgentProcess,
    directory: PathBuf,
    registrations: usize,
    tasks: usize,
}

impl Setup {
    async fn new(back_end: &str) -> anyhow::Result<Self> {
        let master = FakeMaster::start().await?;
        let agent = AgentProcess::start_as(&master.address, &["--disk-isolation", back_end])?;
        master.registered(1).await?;
        let applied = master.lay_out(layout(1, &[("v", 8.0)], &[])).await?;
        ensure!(applied.created.len() == 1, "{applied:?}");
        let mut setup = Self {
            directory: place(&agent, "v")?,
            master,
            agent,
            registrations: 1,
            tasks: 0,
        };
        setup.run("echo kept > data/file").await?.map_err(anyhow::Error::msg)?;
        setup.inspected().await?;
        Ok(setup)
    }

    /// Waits until the agent has cleaned up after its tasks, which includes an inspection of their volumes.
    async fn inspected(&self) -> anyhow::Result<()> {
        until("the cleanup", || self.agent.cgroups_left().is_empty().then_some(())).await
    }

    /// Runs a task on the volume, and returns the message of its failure.
    async fn run(&mut self, command: &str) -> anyhow::Result<Result<(), String>> {
        self.tasks += 1;
        let id = format!("task-{}", self.tasks);
        self.master
            .launch(with_volume(&id, command, volume("v", 8.0, Mode::Rw)))
            .await?;
        match self.master.terminal(&id).await? {
            (TaskFinished, _) => Ok(Ok(())),
            (TaskFailed, message) => Ok(Err(message.unwrap_or_default())),
            other => anyhow::bail!("{other:?}"),
        }
    }

    /// Restarts the agent with its volume unmounted, as after a reboot, and runs `damage` in between.
    async fn reboot(&mut self, damage: impl FnOnce(&Path) -> std::io::Result<()>) -> anyhow::Result<link::Register> {
        self.agent.kill().await?;
        let _ = rustix::mount::unmount(&self.directory, UnmountFlags::DETACH);
        damage(&self.agent.path("work"))?;
        self.agent.restart()?;
        self.registrations += 1;
        self.master.registered(self.registrations).await
    }

    /// Waits until the agent reports this loss, or none.
    async fn reports(&self, loss: Option<&str>) -> anyhow::Result<()> {
        let lost = |state: &mut crate::support::State| {
            let mut problems = state.problems.iter();
            problems
                .find(|problem| problem.kind() == problem::Kind::VolumeLost)
                .cloned()
        };
        until("the report", || match (self.master.look(lost), loss) {
            (Some(problem), Some(loss)) => problem.detail().contains(loss).then_some(()),
            (problem, loss) => (problem.is_none() && loss.is_none()).then_some(()),
        })
        .await
    }

    /// Asserts that a launch fails, and that the loss is reported.
    async fn is_lost(&mut self, layout: link::Layout, loss: &str) -> anyhow::Result<()> {
        self.master.lay_out(layout).await?;
        let message = self.run("true").await?.err().context("the task has started")?;
        ensure!(
            message.starts_with("the persistent volume `v`") && message.contains(loss),
            "{message}"
        );
        self.reports(Some(loss)).await
    }

    async fn has_its_data(&mut self) -> anyhow::Result<()> {
        self.run("grep -q kept data/file").await?.map_err(anyhow::Error::msg)
    }

    async fn finish(self) -> anyhow::Result<()> {
        let mut destroy = layout(100, &[], &[("v", 100)]);
        destroy.lineage = self
            .master
            .look(|state| state.applied.last().map_or(0, |applied| applied.lineage));
        self.master.lay_out(destroy).await?;
        ensure!(!self.directory.exists(), "the volume is left");
        self.reports(None).await
    }
}

fn listed() -> link::Layout {
    layout(1, &[("v", 8.0)], &[])
}

/// A layout of another admission, which knows that the volume exists.
fn adopted() -> link::Layout {
    link::Layout {
        lineage: 8,
        created: vec![link::VolumeName {
            role: "web/etl".into(),
            volume_id: "v".into(),
        }],
        ..listed()
    }
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn a_missing_or_damaged_image_stops_launches_until_it_is_back() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let mut setup = Setup::new("image").await?;
    let image = setup.agent.path("work/volume-images/web%2Fetl/v/7-1.ext4");
    let saved = setup.agent.path("saved");
    setup.reboot(|_| fs::rename(&image, &saved)).await?;
    setup.is_lost(listed(), "7-1.ext4 is missing").await?;
    setup.reboot(|_| fs::write(&image, [0; 8192])).await?;
    setup.is_lost(listed(), "cannot be mounted").await?;
    fs::rename(&saved, &image)?;
    fs::remove_dir(&setup.directory)?;
    setup.has_its_data().await?;
    setup.reports(None).await?;
    setup.finish().await
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn a_directory_may_become_empty_only_through_a_task() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let mut setup = Setup::new("du").await?;
    let (file, saved) = (setup.directory.join("file"), setup.agent.path("saved"));
    fs::rename(&file, &saved)?;
    setup.reports(Some("is empty now")).await?;
    setup.is_lost(listed(), "is empty now").await?;
    fs::rename(&saved, &file)?;
    setup.reports(None).await?;
    for command in ["rm data/file", "true"] {
        setup.run(command).await?.map_err(anyhow::Error::msg)?;
    }
    setup.finish().await
}

#[tokio::test]
async fn a_volume_is_not_created_again_when_all_records_of_the_agent_are_lost_with_it() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let mut setup = Setup::new("du").await?;
    let register = setup
        .reboot(|work| {
            fs::remove_dir_all(work.join("volumes"))?;
            fs::remove_file(work.join("volume-catalog"))?;
            fs::remove_file(work.join("journal"))
        })
        .await?;
    ensure!(
        register.agent.id.is_some() && register.volumes.is_none(),
        "{register:?}"
    );
    setup.is_lost(adopted(), "is missing").await?;
    setup.finish().await
}

#[tokio::test]
async fn volumes_are_reported_and_attached_without_the_journal_and_without_the_catalog() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let mut setup = Setup::new("image").await?;
    for lost in [&["journal"][..], &["journal", "volume-catalog", "identity"]] {
        let damage = |work: &Path| lost.iter().try_for_each(|name| fs::remove_file(work.join(name)));
        let register = setup.reboot(damage).await?;
        let reported = register.volumes.context("no volumes")?.volumes;
        ensure!(
            reported.len() == 1 && reported[0].resources == [volume("v", 8.0, Mode::Rw)],
            "{reported:?}"
        );
        setup.master.lay_out(adopted()).await?;
        setup.has_its_data().await?;
    }
    setup.finish().await
}

#[tokio::test]
async fn an_agent_remembers_that_it_was_refused_as_a_copy() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start(&master)?;
    let first = master.registered(1).await?.starts.context("no starts")?;
    ensure!(first.is_new() && first.ids.len() == 1, "{first:?}");
    let rejected = link::Rejected {
        is_copy: Some(true),
        ..link::Rejected::default()
    };
    master.send(master_message::Body::Rejected(rejected)).await?;
    master.registered(2).await?;
    agent.kill().await?;
    agent.restart()?;
    let next = master.registered(3).await?.starts.context("no starts")?;
    ensure!(next.is_copy() && !next.is_new(), "{next:?}");
    ensure!(next.ids.len() == 2 && next.ids[0] == first.ids[0], "{next:?}");
    Ok(())
}

/// `fixtures/work-2` has the records of an agent whose volume `table` of role `db` held a file.
#[tokio::test]
async fn the_stored_identity_catalog_and_starts_are_read() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/work-2");
    for (files, starts) in [(&["journal"][..], 2), (&["identity", "volume-catalog"], 1)] {
        let master = FakeMaster::start().await?;
        let mut agent = AgentProcess::prepare(&master.address)?;
        fs::create_dir_all(agent.path("work"))?;
        for file in files {
            fs::copy(fixture.join(file), agent.path("work").join(file))?;
        }
        agent.restart()?;
        let register = master.registered(1).await?;
        ensure!(
            register.agent.id.is_some_and(|id| id.value.ends_with("-A0001")),
            "{files:?}"
        );
        ensure!(
            register.starts.is_some_and(|found| found.ids.len() == starts),
            "{files:?}"
        );
        let volumes = register.volumes.context("no volumes")?.volumes;
        let resources = proffer_proto::resources::Resources::from_wire(&volumes[0].resources)?;
        ensure!(
            resources
                .reserved_for("db")
                .iter()
                .any(|entry| entry.key().volume_id() == Some("table")),
            "{resources}"
        );
    }
    Ok(())
}
