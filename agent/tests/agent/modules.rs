//! Tests of isolator modules: a script that records its calls, and the example `exclusive-cores`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_proto::v1::TaskState::*;
use proffer_proto::v1::executor_info::Type;
use serde_json::{Value, json};

use crate::executors::{executor, said_within};
use crate::images::output;
use crate::mesos_http;
use crate::sessions::running;
use crate::support::{AgentProcess, FakeMaster, can_contain, has_program, requesting, shell, until};

/// Records each call. A file `on-COMMAND` beside it replaces the answer.
const RECORDER: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
cat > "$1.request"
[ "$1" = describe ] || echo "$1" >> calls.log
[ -e "on-$1" ] && . "./on-$1"
case $1 in
describe) echo '{"version": 1, "scope": "requested", "resources": {"slots": ["a", "b"], "watts": 90.5},
    "commands": ["prepare", "isolate", "update", "cleanup"]}' ;;
prepare) echo '{"containerEdits": {"env": ["FROM=module"],
    "deviceNodes": [{"path": "/dev/extra/log", "hostPath": "/dev/kmsg"}],
    "mounts": [{"hostPath": "'"$PWD"'/calls.log", "containerPath": "calls", "options": ["ro"]}]}}' ;;
isolate) echo 123 > "/proc/$(sed 's/.*"pid":\([0-9]*\).*/\1/' isolate.request)/oom_score_adj" ;;
esac
"#;
const HANG: &str = "echo $$ > hung.pid; exec sleep 1000";

struct Fixture {
    master: FakeMaster,
    agent: AgentProcess,
    directory: PathBuf,
}

impl Fixture {
    /// Prepares an agent with one module.
    async fn new(name: &str, program: &str) -> anyhow::Result<Option<Self>> {
        if !can_contain()? {
            return Ok(None);
        }
        let master = FakeMaster::start().await?;
        let mut agent = AgentProcess::prepare(&master.address)?;
        let directory = agent.path("modules");
        fs::create_dir(&directory)?;
        fs::write(directory.join(name), program)?;
        for path in [&directory, &directory.join(name)] {
            fs::set_permissions(path, PermissionsExt::from_mode(0o755))?;
        }
        agent.flags = vec![format!("--module-dir={}", directory.display())];
        Ok(Some(Fixture {
            master,
            agent,
            directory,
        }))
    }

    fn replace(&self, command: &str, script: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.directory.join(format!("on-{command}")), script)?)
    }

    fn request(&self, command: &str) -> anyhow::Result<Value> {
        let path = self.directory.join(format!("{command}.request"));
        Ok(serde_json::from_slice(&fs::read(path)?)?)
    }

    /// Waits until no container has a record, and removes the log of calls.
    async fn take_calls(&self) -> anyhow::Result<String> {
        let records = self.agent.path("run/edits");
        until("the cleanup", || {
            fs::read_dir(&records).ok()?.next().is_none().then_some(())
        })
        .await?;
        let calls = fs::read_to_string(self.directory.join("calls.log"))?;
        fs::remove_file(self.directory.join("calls.log"))?;
        Ok(calls.trim().replace('\n', " "))
    }

    /// Launches a task that uses the module, and returns the message of its failure.
    async fn failure(&self, task: &str) -> anyhow::Result<String> {
        let info = requesting(shell(task, "echo started"), "slots", 2.0);
        self.master.launch(info).await?;
        let status = self.master.update(task, TaskFailed).await?;
        Ok(status.message().to_owned())
    }
}

#[tokio::test]
async fn a_module_offers_resources_and_sets_up_the_containers_that_request_them() -> anyhow::Result<()> {
    let Some(mut fixture) = Fixture::new("recorder", RECORDER).await? else {
        return Ok(());
    };
    fs::write(fixture.directory.join("recorder.json"), r#"{"rack": 7}"#)?;
    fixture.agent.restart()?;
    let Fixture { master, agent, .. } = &fixture;
    master.offers("slots", 2.0).await?;
    master.offers("watts", 90.5).await?;
    master.launch(shell("other", "echo $FROM.")).await?;
    master.update("other", TaskFinished).await?;
    assert_eq!(output(agent, "other").await?, ".\n");

    let script = "echo $FROM; cat calls /proc/self/oom_score_adj; : >>/dev/extra/log && echo opened";
    let task = requesting(requesting(shell("user", script), "slots", 1.0), "watts", 2.5);
    master.launch(task).await?;
    assert_eq!(master.terminal("user").await?, (TaskFinished, None));
    assert_eq!(output(agent, "user").await?, "module\nprepare\nisolate\n123\nopened\n");
    assert_eq!(fixture.take_calls().await?, "prepare isolate cleanup");
    let prepare = fixture.request("prepare")?;
    let container = &prepare["container"];
    assert_eq!(prepare["config"], json!({"rack": 7}));
    assert_eq!(prepare["environment"]["USER"], "nobody");
    let resources = json!({"cpus": 0.5, "mem": 64.0, "slots": 1.0, "watts": 2.5});
    assert_eq!(container["resources"], resources);
    assert_eq!(container["assigned"], json!({"slots": ["a"]}));
    assert_eq!(&fixture.request("cleanup")?["container"], container);

    // An executor's container grows with its tasks.
    let mut info = executor("grows", Type::Custom, Some("exec sleep 1000"));
    info.resources = requesting(shell("", ""), "slots", 1.0).resources;
    let task = |id: &str| proffer_proto::v1::TaskInfo {
        command: None,
        ..shell(id, "")
    };
    master.launch_on(info.clone(), vec![task("first")], false, true).await?;
    let has_slots = |command: &str, slots: Value| {
        let request = fixture.request(command).ok()?;
        (request["container"]["assigned"]["slots"] == slots && request["container"]["id"] != container["id"])
            .then_some(())
    };
    until("the executor starts", || has_slots("isolate", json!(["a"]))).await?;
    let second = requesting(task("second"), "slots", 1.0);
    master.launch_on(info, vec![second], false, false).await?;
    until("the update", || has_slots("update", json!(["a", "b"]))).await
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn a_failing_module_fails_the_task_with_its_message() -> anyhow::Result<()> {
    let Some(mut fixture) = Fixture::new("recorder", RECORDER).await? else {
        return Ok(());
    };
    fixture.agent.flags.push("--module-timeout=3s".into());
    fixture.agent.restart()?;
    fixture.master.offers("slots", 2.0).await?;
    let cases = [
        ("prepare", r#"echo '{"msg": "no license"}'; exit 1"#, "no license"),
        (
            "prepare",
            "echo rubbish; exit",
            "the plugin's output is not a JSON object",
        ),
        (
            "prepare",
            r#"echo '{"env": []}'; exit"#,
            "invalid response: unknown field `env`",
        ),
        (
            "isolate",
            "echo crashed >&2; exit 7",
            "failed with exit status: 7: crashed",
        ),
        ("isolate", HANG, "timed out after 3 s"),
    ];
    for (number, (command, script, expected)) in cases.into_iter().enumerate() {
        fixture.replace(command, script)?;
        let task = format!("task-{number}");
        let message = fixture.failure(&task).await?;
        assert!(
            message.contains(&format!("module recorder: {command}: {expected}")),
            "{message}"
        );
        assert!(fixture.take_calls().await?.ends_with(&format!("{command} cleanup")));
        assert!(
            !fixture
                .agent
                .output(&task)
                .await
                .unwrap_or_default()
                .contains("started")
        );
        fixture.replace(command, "")?;
    }

    // The units of a failed cleanup are not offered until a retry succeeds.
    fixture.replace("cleanup", "exit 1")?;
    let task = requesting(shell("dirty", "true"), "slots", 1.0);
    fixture.master.launch(task).await?;
    fixture.master.update("dirty", TaskFinished).await?;
    fixture.master.offers("slots", 1.0).await?;
    fixture.replace("cleanup", "")?;
    fixture.master.offers("slots", 2.0).await?;

    fs::set_permissions(fixture.directory.join("recorder"), PermissionsExt::from_mode(0o777))?;
    assert!(fixture.failure("unsafe").await?.contains("writable only by its owner"));
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn a_restarted_agent_finishes_the_cleanup_and_survives_a_broken_module() -> anyhow::Result<()> {
    let Some(mut fixture) = Fixture::new("recorder", RECORDER).await? else {
        return Ok(());
    };
    fixture.agent.flags.push("--module-timeout=1min".into());
    fixture.agent.restart()?;
    fixture.master.registered(1).await?;
    let survivor = requesting(shell("survivor", "exec sleep 1000"), "watts", 40.0);
    fixture.master.launch(survivor).await?;
    fixture.master.update("survivor", TaskRunning).await?;
    fixture.replace("isolate", HANG)?;
    let interrupted = requesting(shell("interrupted", "echo started"), "slots", 2.0);
    fixture.master.launch(interrupted).await?;
    let hung = || {
        fs::read_to_string(fixture.directory.join("hung.pid"))
            .ok()?
            .trim()
            .parse::<u32>()
            .ok()
    };
    let hung = until("the module hangs", hung).await?;

    fixture.agent.kill().await?;
    fixture.replace("describe", "echo no driver >&2; exit 1")?;
    fixture.agent.restart()?;
    fixture.master.registered(2).await?;
    let environment = fs::read(format!("/proc/{hung}/environ")).unwrap_or_default();
    assert!(environment.is_empty(), "the module still runs");
    assert_ne!(fixture.master.terminal("interrupted").await?.0, TaskFinished);
    assert!(!fixture.agent.output("interrupted").await?.contains("started"));
    assert_eq!(
        fixture.request("cleanup")?["container"]["assigned"],
        json!({"slots": ["a", "b"]})
    );
    fixture.master.offers("watts", 40.0).await?;

    // Nobody knows which tasks the module would isolate.
    fixture.master.launch(shell("any", "true")).await?;
    let failed = fixture.master.update("any", TaskFailed).await?;
    assert!(
        failed
            .message()
            .contains("describe: failed with exit status: 1: no driver"),
        "{failed:?}"
    );
    fixture.replace("describe", "")?;
    fixture.master.offers("slots", 2.0).await?;
    fixture.master.kill("survivor", Duration::ZERO).await?;
    assert_eq!(
        fixture.take_calls().await?,
        "prepare isolate prepare isolate cleanup cleanup"
    );
    Ok(())
}

/// An agent that `unshare` or `nsenter` has started cannot see its own process group.
#[test]
fn orphans_are_killed_from_a_process_group_outside_the_pid_namespace() -> anyhow::Result<()> {
    use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
    use std::process::Command;

    if std::process::id() == 1 {
        let mut orphan = Command::new("sh")
            .args(["-c", "echo; read line"])
            .env("ORPHAN_OF", "/agent")
            .process_group(0)
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()?;
        std::io::Read::read_exact(orphan.stdout.as_mut().expect("a pipe"), &mut [0])?;
        proffer_plugins::kill_orphans("ORPHAN_OF", Path::new("/agent"));
        assert_eq!(orphan.wait()?.signal(), Some(9));
        return Ok(());
    }

    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", "--mount-proc"]);
        command
    };
    if !unshare()
        .arg("true")
        .output()
        .is_ok_and(|output| output.status.success())
    {
        proffer_skip::skip!("cannot create a PID namespace");
        return Ok(());
    }
    let output = unshare()
        .arg(std::env::current_exe()?)
        .arg("orphans_are_killed_from_a_process_group")
        .output()?;
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"),
        "{output:?}"
    );
    Ok(())
}

#[tokio::test]
async fn the_example_pins_tasks_to_exclusive_cores() -> anyhow::Result<()> {
    let program = include_str!("../../../examples/modules/exclusive-cores");
    let Some(mut fixture) = Fixture::new("exclusive-cores", program).await? else {
        return Ok(());
    };
    let cpuset = Path::new("/sys/fs/cgroup/cpuset");
    let cpus = fs::read_to_string(cpuset.join("cpuset.effective_cpus"))
        .or_else(|_| fs::read_to_string("/sys/fs/cgroup/cpuset.cpus.effective"));
    if !has_program("python3") || !cpus.is_ok_and(|cpus| cpus.starts_with("0-")) {
        proffer_skip::skip!("no cpuset controller with CPUs 0 and 1");
        return Ok(());
    }
    fs::write(fixture.directory.join("exclusive-cores.json"), r#"{"cores": "0"}"#)?;
    fixture.agent.restart()?;
    let Fixture { master, agent, .. } = &fixture;
    master.offers("cores", 1.0).await?;
    // The task asks for all CPUs, and gets those of its cpuset.
    let look = "echo $EXCLUSIVE_CORES $(taskset ffffffff sed -n 's/Cpus_allowed_list://p' /proc/self/status)";
    let pinned = shell("pinned", &format!("{look}; exec sleep 1000"));
    master.launch(requesting(pinned, "cores", 1.0)).await?;
    let container = running(master, "pinned").await?;
    agent.printed("pinned", "0 0\n").await?;
    assert_eq!(said_within(agent, container.clone(), look).await?, "0 0\n");
    let containers = mesos_http::json(agent, "/containers").await?;
    assert_eq!(containers[0]["modules"]["exclusive-cores"]["cores"], 1, "{containers}");

    master.launch(shell("other", look)).await?;
    assert_eq!(master.terminal("other").await?, (TaskFinished, None));
    let shared = output(agent, "other").await?;
    assert!(shared == "1\n" || shared.starts_with("1-"), "{shared}");

    // The next task gets the core as soon as the cleanup has released it.
    master.kill("pinned", Duration::ZERO).await?;
    master.update("pinned", TaskKilled).await?;
    master.launch(requesting(shell("next", look), "cores", 1.0)).await?;
    assert_eq!(master.terminal("next").await?, (TaskFinished, None));
    assert_eq!(output(agent, "next").await?, "0 0\n");
    assert!(!cpuset.join(format!("proffer-{}", container.value)).exists());
    let records = agent.path("run/edits");
    until("the cleanup", || {
        fs::read_dir(&records).ok()?.next().is_none().then_some(())
    })
    .await
}
