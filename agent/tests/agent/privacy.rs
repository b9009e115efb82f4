//! Tests of file permissions, and of the isolation between tasks of the same Unix user.

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Context as _, ensure};
use proffer_proto::v1;
use proffer_proto::v1::TaskState::{TaskFailed, TaskFinished, TaskRunning};
use proffer_proto::v1::volume::Mode;
use rustix::fs::{CWD, RenameFlags};

use crate::support::{AgentProcess, FRAMEWORK, FakeMaster, can_contain, shell, until};
use crate::volumes::{host, secret, volume, with_volumes};

const MARKER: &str = "m4rker";
/// Stores the marker, and uses the sandbox by its absolute path when the file `go` appears.
const VICTIM: &str = "echo m4rker > note; echo ready; until [ -e go ]; do sleep 0.05; done; touch $MESOS_SANDBOX/done";

/// An agent whose tasks may mount all of its directories.
fn start(master: &FakeMaster, umask: &'static str, flags: &[&str]) -> anyhow::Result<AgentProcess> {
    let mut agent = AgentProcess::prepare(&master.address)?;
    agent.umask = Some(umask);
    agent.flags = vec![format!("--host-volumes={}", agent.path("").display())];
    agent.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    agent.restart()?;
    Ok(agent)
}

/// Returns its sandbox and its pid.
async fn victim(master: &FakeMaster, agent: &AgentProcess, id: &str) -> anyhow::Result<(PathBuf, u32)> {
    let volumes = vec![volume("key", Mode::Ro, secret(MARKER.as_bytes()))];
    master.launch(with_volumes(id, VICTIM, volumes)).await?;
    let running = master.update(id, TaskRunning).await?;
    agent.printed(id, "ready").await?;
    let runs = agent.path("work/sandboxes").join(FRAMEWORK).join(id);
    let sandbox = runs.read_dir()?.next().context("its sandbox")??.path();
    Ok((
        sandbox,
        running.container_status.context("its container")?.executor_pid(),
    ))
}

async fn output_of(master: &FakeMaster, agent: &AgentProcess, task: v1::TaskInfo) -> anyhow::Result<String> {
    let id = task.task_id.value.clone();
    master.launch(task).await?;
    master.update(&id, TaskFinished).await?;
    agent.output(&id).await
}

fn mounting(id: &str, command: &str, path: &Path) -> v1::TaskInfo {
    with_volumes(id, command, vec![volume("v", Mode::Ro, host(path))])
}

#[tokio::test]
async fn a_task_cannot_reach_another_task_s_files() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let agent = start(&master, "000", &[])?;
    master.registered(1).await?;
    let (sandbox, pid) = victim(&master, &agent, "victim").await?;
    let (top, note) = (agent.path(""), sandbox.join("note"));
    let container = sandbox.file_name().context("its container")?;
    let key = agent.path("run/secrets").join(container).join("0");
    ensure!(std::fs::read_to_string(&key)? == MARKER && std::fs::read_to_string(&note)?.contains(MARKER));

    // Directly, and through a host volume that encloses the work directory.
    let script = format!(
        "cat {note} v/{inner}; find {top}/work {top}/run v/work v/run; grep -rs 'm4rke[r]' {top}/work {top}/run v/work v/run; true",
        note = note.display(),
        inner = note.strip_prefix(&top)?.display(),
        top = top.display()
    );
    let seen = output_of(&master, &agent, mounting("looks", &script, &top)).await?;
    ensure!(seen.contains("/looks/") && seen.contains("v/work/sandboxes"), "{seen}");
    ensure!(!seen.contains(MARKER) && !seen.contains("victim"), "{seen}");

    symlink(sandbox.strip_prefix(&top)?, top.join("link"))?;
    let environment = PathBuf::from(format!("/proc/{pid}/environ"));
    for (index, source) in [&note, &key, &top.join("link/note"), &environment]
        .into_iter()
        .enumerate()
    {
        let id = format!("fetches-{index}");
        let mut task = shell(&id, "true");
        task.command.as_mut().context("a command")?.uris = vec![v1::command_info::Uri {
            value: source.display().to_string(),
            ..Default::default()
        }];
        master.launch(task).await?;
        master.update(&id, TaskFailed).await?;
    }
    for (index, source) in [&sandbox, &note, &key, &top.join("link")].into_iter().enumerate() {
        let id = format!("mounts-{index}");
        master.launch(mounting(&id, "true", source)).await?;
        let failed = master.update(&id, TaskFailed).await?;
        ensure!(failed.message().contains("holds the data of other tasks"), "{failed:?}");
    }

    // A directory and the link change places while tasks are launched.
    let (directory, link) = (top.join("directory"), top.join("link"));
    std::fs::create_dir(&directory)?;
    let is_over = Arc::new(AtomicBool::new(false));
    let swapping = std::thread::spawn({
        let (directory, is_over) = (directory.clone(), Arc::clone(&is_over));
        move || {
            let swap = || rustix::fs::renameat_with(CWD, &directory, CWD, &link, RenameFlags::EXCHANGE);
            while !is_over.load(Relaxed) && swap().is_ok() {
                std::thread::yield_now();
            }
        }
    });
    for index in 0..20 {
        let id = format!("races-{index}");
        master
            .launch(mounting(&id, "! test -e v/note || exit 77", &directory))
            .await?;
        let ended = until("the task ends", || {
            master.look(|state| {
                let mut own = state.updates.iter().map(|update| &update.status);
                own.find(|status| status.task_id.value == id && status.state().is_terminal())
                    .cloned()
            })
        });
        ensure!(
            ended.await?.message() != "exited with code 77",
            "it mounted the sandbox"
        );
    }
    is_over.store(true, Relaxed);
    ensure!(swapping.join().is_ok());

    std::fs::write(sandbox.join("go"), "")?;
    master.update("victim", TaskFinished).await?;
    Ok(())
}

#[tokio::test]
async fn a_task_that_started_with_shared_sandboxes_keeps_its_path_and_is_hidden_from_new_tasks() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = start(&master, "077", &["--shared-sandboxes"])?;
    master.registered(1).await?;
    let (sandbox, _) = victim(&master, &agent, "old").await?;
    let script = format!(
        "cat {}/*/old/*/note {}/note; true",
        agent.path("work/sandboxes").display(),
        sandbox.display()
    );
    ensure!(output_of(&master, &agent, shell("before", &script)).await? == "m4rker\nm4rker\n");

    agent.kill().await?;
    agent.flags.pop();
    agent.restart()?;
    master.registered(2).await?;
    ensure!(output_of(&master, &agent, shell("after", &script)).await?.is_empty());
    let ended = agent.path("work/sandboxes").join(FRAMEWORK).join("before");
    ensure!(ended.metadata()?.mode() & 0o777 == 0o700);
    std::fs::write(sandbox.join("go"), "")?;
    master.update("old", TaskFinished).await?;
    Ok(())
}

/// Collects the paths and modes under a directory, with `CONTAINER` in place of that ID.
fn modes(directory: &Path, top: &Path, container: &str, found: &mut Vec<String>) -> anyhow::Result<()> {
    let status = directory.symlink_metadata()?;
    let name = directory.strip_prefix(top)?.display().to_string();
    // The pool of disk images grows in the background.
    if name.starts_with("work/images/") || name.starts_with("run/containers/.") {
        return Ok(());
    }
    found.push(format!(
        "{} {:o}",
        name.replace(container, "CONTAINER"),
        status.mode() & 0o7777
    ));
    for entry in status
        .is_dir()
        .then(|| directory.read_dir())
        .transpose()?
        .into_iter()
        .flatten()
    {
        modes(&entry?.path(), top, container, found)?;
    }
    Ok(())
}

#[tokio::test]
async fn modes_do_not_depend_on_the_umask() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let mut all = Vec::new();
    for umask in ["000", "077"] {
        let master = FakeMaster::start().await?;
        let agent = start(&master, umask, &[])?;
        master.registered(1).await?;
        let (sandbox, _) = victim(&master, &agent, "t").await?;
        let container = sandbox.file_name().context("its container")?.to_string_lossy();
        let mut found = Vec::new();
        for name in ["work", "run", "address"] {
            modes(&agent.path(name), &agent.path(""), &container, &mut found)?;
        }
        found.sort();
        all.push(found);
    }
    assert_eq!(all[0], all[1]);
    let parent = format!("work/sandboxes/{FRAMEWORK}/t 700");
    for line in [
        "work 755",
        "work/lock 600",
        "work/volumes 700",
        "work/sandboxes 711",
        &parent,
        "run 700",
    ] {
        ensure!(all[0].iter().any(|found| found == line), "{line}: {:#?}", all[0]);
    }
    Ok(())
}
