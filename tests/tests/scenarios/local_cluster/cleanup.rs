//! The remains of a cluster whose test fails or is killed.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};
use proffer::local::{cgroups_left, copy_for_all, is_open_to_all};
use proffer_proto::v1::TaskState;
use proffer_sdk::testing::LocalCluster;
use proffer_tests::cluster::built;
use proffer_tests::{DEADLINE, require_isolation, until};
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{subscribe, with_program};
use crate::kill::command_lines;

const NOBODY: u32 = 65_534;
const VICTIM_VARIABLE: &str = "IS_VICTIM";

/// Returns the processes and mounts that name a cluster's directory.
fn remains(directory: &Path) -> anyhow::Result<Vec<String>> {
    let mut lines = command_lines();
    lines.extend(fs::read_to_string("/proc/self/mounts")?.lines().map(str::to_owned));
    let programs = fs::read_dir("/proc")?
        .flatten()
        .flat_map(|process| process.path().join("exe").read_link());
    lines.extend(programs.map(|program| program.display().to_string()));
    lines.retain(|line| line.contains(&*directory.to_string_lossy()));
    Ok(lines)
}

fn assert_only_logs_remain(directory: &Path) -> anyhow::Result<()> {
    assert_eq!(remains(directory)?, [""; 0]);
    assert!(fs::read_to_string(directory.join("agent-0/log"))?.contains("listening"));
    Ok(fs::remove_dir_all(directory)?)
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn the_logs_are_kept_after_an_error_and_after_a_panic() -> anyhow::Result<()> {
    let builder = with_program(LocalCluster::builder())?;
    let mut directory = PathBuf::new();
    let failing = builder.clone().run(async |cluster| -> anyhow::Result<()> {
        directory = cluster.directory().to_owned();
        bail!("the test fails")
    });
    assert_eq!(failing.await.unwrap_err().to_string(), "the test fails");
    assert_only_logs_remain(&directory)?;

    let cluster = builder.start().await?;
    let directory = cluster.directory().to_owned();
    let panicking = std::thread::spawn(move || {
        let _cluster = cluster;
        panic!("the test panics");
    });
    assert!(panicking.join().is_err());
    assert_only_logs_remain(&directory)
}

/// Has stubborn tasks on a dead, a paused and a healthy agent, a paused master, and a paused scheduler with a daemon.
#[tokio::test]
#[ignore = "no test: the process that the other tests kill"]
async fn victim() -> anyhow::Result<()> {
    if std::env::var_os(VICTIM_VARIABLE).is_none() {
        return Ok(());
    }
    let mut cluster = LocalCluster::for_faults().agent_flag("--kill-grace=1h").start().await?;
    let shared = cluster.shared_directory();
    let stubborn = format!("trap '' TERM HUP; setsid sh -c 'mktemp -p {shared:?}; sleep 600; :' & sleep 600; :");
    let mut framework = subscribe(&cluster).await?;
    for agent in cluster.agent_ids() {
        let offer = framework
            .until("an offer", |framework| {
                framework.take_offer(|offer| offer.agent_id == *agent)
            })
            .await?;
        let line = format!("mkdir -p read/only; chmod 500 read; {stubborn}");
        let task = framework.launch(offer, crate::shell(&line).disk(32.0)).await?;
        framework.wait_for(&task, TaskState::TaskRunning).await?;
    }
    let scheduler = cluster.start_scheduler(Command::new("sh").args(["-c", &stubborn]))?;
    until("the daemons to start", async || Ok(fs::read_dir(&shared)?.count() == 4)).await?;
    cluster.agent(0).kill();
    cluster.agent(1).pause();
    cluster.master(0).pause();
    cluster.scheduler(scheduler).pause();

    println!("\ndirectory {}", cluster.directory().display());
    tokio::time::sleep(DEADLINE).await;
    bail!("this process was not killed")
}

async fn check_killed_test(mut command: Command, has_cgroups: bool) -> anyhow::Result<()> {
    command.args(["--ignored", "--exact", "--nocapture", "local_cluster::cleanup::victim"]);
    command
        .env(VICTIM_VARIABLE, "true")
        .env("PROFFER_PROGRAM", built("proffer-under-test")?);
    command.current_dir("/").stdout(Stdio::piped()).process_group(0);
    let mut victim = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(victim.stdout.take().context("it is piped")?).lines();
    let directory = loop {
        let line = lines.next_line().await?.context("the victim failed")?;
        if let Some(directory) = line.strip_prefix("directory ") {
            break PathBuf::from(directory);
        }
    };
    let processes = remains(&directory)?.join(" ");
    assert!(
        processes.contains("/shim-") && processes.contains("sleep 600"),
        "{processes}"
    );
    let (_, cgroup_root) = processes.split_once("--cgroup-root=").context("an agent runs")?;
    let cgroup_prefix = &cgroup_root[.."proffer-0123456789abcdef".len()];
    assert!(!has_cgroups || !cgroups_left(cgroup_prefix).is_empty());

    let group = victim.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    kill_process_group(group.context("it runs")?, Signal::KILL)?;
    victim.wait().await?;

    let is_removed = async || Ok(!directory.exists() && remains(&directory)?.is_empty());
    until("the cluster to be removed", is_removed)
        .await
        .with_context(|| format!("{directory:?}: {:?}", remains(&directory)))?;
    assert_eq!(cgroups_left(cgroup_prefix), Vec::<PathBuf>::new());
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn a_killed_test_of_root_leaves_nothing() -> anyhow::Result<()> {
    require_isolation!();
    let has_cgroups = true;
    check_killed_test(Command::new(std::env::current_exe()?), has_cgroups).await
}

#[tokio::test]
#[ignore = "run by .ci/run agent"]
async fn a_killed_test_of_an_ordinary_user_leaves_nothing() -> anyhow::Result<()> {
    let copies = tempfile::tempdir_in("/var/tmp")?;
    let mut program = std::env::current_exe()?;
    if !is_open_to_all(&program) {
        let copy = copies.path().join("bin/scenarios");
        copy_for_all(&program, &copy)?;
        program = copy;
    }
    let mut command = Command::new(program);
    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    let has_cgroups = false;
    check_killed_test(command, has_cgroups).await
}
