//! Tests of stop signals, before-stop commands and requested commands in real containers, with a fake master.

use proffer_proto::lifecycle::{BEFORE_STOP_VARIABLE, Reply, Request, STOP_SIGNAL_LABEL, StopReason};
use proffer_proto::v1::TaskState::{TaskKilled, TaskRunning};
use proffer_proto::{secrets, v1};

use crate::support::{AgentProcess, FakeMaster, PATIENCE, can_contain, shell, until, with_label};

/// A task that prints the file `hook` and exits at `SIGINT`.
fn database(id: &str, before_stop: &str) -> v1::TaskInfo {
    let script = "trap 'cat hook; exit 0' INT; echo up; while :; do sleep 0.05; done";
    let mut task = with_label(shell(id, script), STOP_SIGNAL_LABEL, "INT");
    let environment = task.command.get_or_insert_default().environment.get_or_insert_default();
    environment.variables.push(v1::environment::Variable {
        name: BEFORE_STOP_VARIABLE.into(),
        r#type: Some(v1::environment::variable::Type::Secret.into()),
        secret: Some(secrets::of(before_stop.as_bytes())),
        value: None,
    });
    task
}

async fn launch(master: &FakeMaster, agent: &AgentProcess, task: v1::TaskInfo) -> anyhow::Result<()> {
    let id = task.name.clone();
    master.launch(task).await?;
    master.update(&id, TaskRunning).await?;
    agent.printed(&id, "up\n").await
}

#[tokio::test]
async fn the_before_stop_command_precedes_the_signal_even_across_a_restart() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start(&master)?;
    master.registered(1).await?;

    // The first run hangs until the agent is killed.
    let hook = "echo $STOP_REASON $(id -un) >> hook; test -e again || { touch again; sleep 1000; }";
    launch(&master, &agent, database("removed", hook)).await?;
    let (task_id, reason) = ("removed".into(), StopReason::Remove);
    master.request(&Request::SetStopReason { task_id, reason }).await?;
    master.kill("removed", PATIENCE * 10).await?;
    let runs = agent.path("work/sandboxes/framework-1/removed");
    let mark = runs.read_dir()?.next().expect("a sandbox")?.path().join("again");
    until("the command runs", || mark.exists().then_some(())).await?;
    agent.kill().await?;
    agent.restart()?;
    master.registered(2).await?;
    let killed = master.update("removed", TaskKilled).await?;
    assert_eq!(killed.message(), "killed on request; exited with code 0");
    assert_eq!(agent.output("removed").await?, "up\nremove nobody\nremove nobody\n");

    let hook = "echo $STOP_REASON > hook; echo no quorum >&2; exit 3";
    launch(&master, &agent, database("failing", hook)).await?;
    master.kill("failing", PATIENCE).await?;
    let killed = master.update("failing", TaskKilled).await?;
    let message = "killed on request; exited with code 0; its before-stop command failed: exited with code 3";
    assert_eq!((killed.message(), killed.data()), (message, &b"no quorum"[..]));
    assert_eq!(agent.output("failing").await?, "up\nrestart\n");

    // A command that stops the program itself has not failed.
    let mut task = database("stopping", "touch stop; sleep 1000");
    task.command.get_or_insert_default().value = Some("echo up; until [ -e stop ]; do sleep 0.05; done".into());
    launch(&master, &agent, task).await?;
    master.kill("stopping", PATIENCE).await?;
    let killed = master.update("stopping", TaskKilled).await?;
    assert_eq!(killed.message(), "killed on request; exited with code 0");
    Ok(())
}

#[tokio::test]
async fn a_requested_command_runs_once_with_a_timeout_and_bounded_output() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start(&master)?;
    master.registered(1).await?;
    launch(&master, &agent, shell("t", "echo up; exec sleep 1000")).await?;
    let run = async |id: &str, command: &str, timeout_ms| {
        let request = Request::Run {
            task_id: "t".into(),
            id: id.into(),
            command: command.into(),
            timeout_ms,
        };
        match master.request(&request).await? {
            Reply::Ran { error, output, .. } => Ok((error, output)),
            other => anyhow::bail!("{other:?}"),
        }
    };
    let count = "echo $MESOS_TASK_ID $(id -un) >> runs; cat runs";
    assert_eq!(run("a", count, u64::MAX).await?, (None, "t nobody".into()));
    agent.kill().await?;
    agent.restart()?;
    master.registered(2).await?;
    assert_eq!(run("a", count, 60_000).await?, (None, "t nobody".into()));
    assert_eq!(run("b", count, 60_000).await?, (None, "t nobody\nt nobody".into()));

    let (error, output) = run("c", "seq 100000; exit 7", 60_000).await?;
    assert_eq!(error.as_deref(), Some("exited with code 7"));
    assert!(output.len() <= 2048 && output.ends_with("\n100000"), "{output}");
    let (error, _) = run("d", "sleep 1000", 200).await?;
    assert!(error.is_some_and(|error| error.starts_with("timed out after")));
    Ok(())
}
