//! Tests of declared outputs across restarts and power cuts, and of the space that fetches take.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_proto::results::{self, Declaration};
use proffer_proto::v1::TaskState::{TaskFailed, TaskFinished, TaskKilled, TaskRunning};
use proffer_proto::v1::{self, command_info::Uri};

use crate::support::{AgentProcess, FakeMaster, can_contain, has_program, read_file, requesting, shell, until};

fn with_output(mut task: v1::TaskInfo) -> v1::TaskInfo {
    let declaration = Declaration::new(vec!["out".to_owned()], "run".to_owned(), Duration::from_secs(3600));
    task.labels.get_or_insert_default().labels.extend(declaration.labels());
    task
}

fn sandbox(agent: &AgentProcess, task: &str) -> Option<PathBuf> {
    let mut runs = fs::read_dir(agent.work.join("sandboxes/framework-1").join(task)).ok()?;
    Some(runs.next()?.ok()?.path())
}

async fn read(agent: &AgentProcess, task: &str, file: &str) -> anyhow::Result<Vec<u8>> {
    Ok(agent
        .call(read_file(task, file))
        .await?
        .read_file
        .unwrap_or_default()
        .data)
}

fn run(script: &str, path: &Path) -> anyhow::Result<()> {
    let output = Command::new("sh").args(["-ec", script]).arg(path).output()?;
    ensure!(output.status.success(), "{script}: {output:?}");
    Ok(())
}

/// A mount point, which is unmounted lazily because the agent may still use it.
struct Mount(PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = run("umount --lazy $0", &self.0);
    }
}

#[tokio::test]
async fn outputs_are_checked_also_if_the_task_exits_while_the_agent_is_down() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start(&master)?;
    master.registered(1).await?;
    let stopped = "trap 'touch out; exit 0' TERM; echo ready; while :; do sleep 0.02; done";
    master.launch(with_output(shell("stopped", stopped))).await?;
    master.update("stopped", TaskRunning).await?;
    agent.printed("stopped", "ready").await?;
    master.kill("stopped", Duration::from_secs(3600)).await?;
    assert_eq!(results::manifest(&master.update("stopped", TaskKilled).await?), None);

    for (task, then) in [("good", "touch out"), ("empty", "true")] {
        let script = format!("until [ -e go ]; do sleep 0.02; done; {then}");
        master.launch(with_output(shell(task, &script))).await?;
        master.update(task, TaskRunning).await?;
    }
    agent.kill().await?;
    for task in ["good", "empty"] {
        let sandbox = sandbox(&agent, task).context("a sandbox")?;
        fs::write(sandbox.join("go"), "")?;
        let script = format!(
            "find $0 -path '*{}/exit' | grep -q .",
            sandbox.file_name().unwrap_or_default().display()
        );
        until("the exit file", || run(&script, &agent.path("run")).ok()).await?;
    }
    agent.restart()?;
    ensure!(results::manifest(&master.update("good", TaskFinished).await?).is_some());
    let failed = master.update("empty", TaskFailed).await?;
    assert_eq!(
        failed.message(),
        "exited with code 0, but the output `out` does not exist"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn a_time_limit_applies_to_the_exit_however_late_the_agent_sees_it() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start(&master)?;
    master.registered(1).await?;
    for outage in ["frozen", "killed"] {
        let cases = [
            (0, true, TaskFinished),
            (0, false, TaskFinished),
            (6, true, TaskFailed),
            (6, false, TaskFailed),
        ];
        let ids = Vec::from_iter((0..cases.len()).map(|number| format!("{outage}{number}")));
        for (id, (seconds, has_output, _)) in ids.iter().zip(cases) {
            let mut task = shell(
                id,
                &format!("truncate -s 32M out; until [ -e go ]; do sleep 0.02; done; sleep {seconds}"),
            );
            task.max_completion_time = Some(v1::DurationInfo {
                nanoseconds: 5_000_000_000,
            });
            task.kill_policy.get_or_insert_default().grace_period = Some(v1::DurationInfo { nanoseconds: 0 });
            master.launch(if has_output { with_output(task) } else { task }).await?;
            master.update(id, TaskRunning).await?;
        }

        agent.signal(rustix::process::Signal::STOP)?;
        for id in &ids {
            fs::write(sandbox(&agent, id).context("a sandbox")?.join("go"), "")?;
        }
        let all_exited = "test $(find $0 -name exit | wc -l) -ge 4";
        until("the exit files", || run(all_exited, &agent.path("run")).ok()).await?;
        if outage == "frozen" {
            agent.signal(rustix::process::Signal::CONT)?;
        } else {
            agent.kill().await?;
            agent.restart()?;
        }
        for (id, (.., expected)) in ids.iter().zip(cases) {
            assert_eq!(master.terminal(id).await?.0, expected, "{id}");
        }
        until("the cleanup", || {
            run("! find $0 -name exit | grep -q .", &agent.path("run")).ok()
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn results_survive_a_power_cut_and_garbage_collection() -> anyhow::Result<()> {
    if !can_contain()? || !has_program("mkfs.ext4") || !has_program("xfs_io") {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::prepare(&master.address)?;
    let disk = Mount(agent.path("disk"));
    run(
        "mkdir $0; truncate -s 128M $0.img; mkfs.ext4 -q -b 4096 $0.img; mount -o loop $0.img $0",
        &disk.0,
    )?;
    agent.work = disk.0.join("work");
    agent.restart()?;
    master.registered(1).await?;
    let script = "touch scratch; mkdir -p out/deep; seq 10000 > out/deep/numbers";
    master
        .launch(with_output(shell("failed", "echo why >&2; exit 1")))
        .await?;
    let is_record = |entry: &fs::DirEntry| entry.path().extension().is_some_and(|ending| ending == "json");
    let records = agent.work.join("results");
    until("the logs are kept", || {
        fs::read_dir(&records).ok()?.flatten().find(is_record)
    })
    .await?;
    let tasks = [
        shell("plain", script),
        shell(
            "linked",
            "mkdir -p real/deep; ln -s real out; seq 10000 > out/deep/numbers; touch scratch",
        ),
        requesting(shell("image", script), "disk", 8.0),
    ];
    // The power is cut after each task, so that a later sync cannot save an earlier one.
    let expected: String = (1..=10_000).map(|number| format!("{number}\n")).collect();
    for (boot, task) in tasks.into_iter().enumerate() {
        let id = task.name.clone();
        master.launch(with_output(task)).await?;
        master.update(&id, TaskFinished).await?;
        run("xfs_io -x -c shutdown $0; cp --sparse=always $0.img $0.new", &disk.0)?;
        agent.kill().await?;
        run("umount --lazy $0; mv $0.new $0.img; mount -o loop $0.img $0", &disk.0)?;
        agent.flags = vec!["--gc-delay=1s".to_owned()];
        agent.restart()?;
        master.registered(boot + 2).await?;
        ensure!(
            read(&agent, &id, "out/deep/numbers").await? == expected.as_bytes(),
            "{id}"
        );
    }
    for id in ["plain", "linked", "image"] {
        let is_trimmed = async || Ok(read(&agent, id, "scratch").await.err());
        proffer_skip::wait::Wait::up_to(Duration::from_secs(60))
            .until("the sandbox is trimmed", is_trimmed)
            .await?;
        ensure!(
            read(&agent, id, "out/deep/numbers").await? == expected.as_bytes(),
            "{id}"
        );
    }
    assert_eq!(read(&agent, "failed", "stderr").await?, b"why\n");
    Ok(())
}

#[tokio::test]
async fn copies_do_not_fill_the_disk_and_a_fetch_reclaims_old_sandboxes() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::prepare(&master.address)?;
    let disk = Mount(agent.path("disk"));
    run("mkdir $0; mount -t tmpfs -o size=32m,mode=755 proffer-test $0", &disk.0)?;
    agent.work = disk.0.join("work");
    agent.restart()?;
    master.registered(1).await?;
    let artifact = agent.path("table");
    fs::write(&artifact, vec![1; 16 << 20])?;
    let fetch = async |id: &str, script: &str| {
        let mut task = shell(id, script);
        task.command.get_or_insert_default().uris.push(Uri {
            value: artifact.display().to_string(),
            ..Uri::default()
        });
        master.launch(task).await?;
        assert_eq!(master.terminal(id).await?, (TaskFinished, None));
        sandbox(&agent, id).context("a sandbox")
    };
    let first = fetch("first", "test -s table").await?;
    until("the copy is removed", || (!first.join("table").exists()).then_some(())).await?;
    let old = agent.work.join("sandboxes/framework-1/old/run");
    run(
        "mkdir -p $0; head -c 18M /dev/zero > $0/data; touch -d '-1 hour' $0",
        &old,
    )?;
    fetch("second", "test -s table").await?;
    ensure!(!old.exists() && first.exists());
    Ok(())
}
