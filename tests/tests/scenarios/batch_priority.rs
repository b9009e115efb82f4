//! The CPU priority of batch work, from a framework's label to the task's cgroup.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use proffer_agent::container::cgroups::parse_mounts;
use proffer_proto::v1::TaskState;
use proffer_sdk::Pod;
use proffer_sdk::offers::Matcher;
use proffer_skip::wait::Wait;
use proffer_tests::{Cluster, DEADLINE, Teams, require_isolation, until};
use rustix::process::Signal;

use crate::shell;

const SLEEP: &str = "exec sleep 1000";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_have_batch_priority_unless_they_opt_out() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("batch-priority-jobs")).await?;
    teams.start_jobs().await?;
    for flags in [&["--name=urgent", "--latency-sensitive"][..], &["--name=plain"]] {
        let args = [
            &["job", "run", "--cpus=0.25", "--mem=32"],
            flags,
            &["--", "sleep", "1000"],
        ]
        .concat();
        teams.a.succeed(&args).await?;
    }
    let urgent = cpu_cgroup(&mut teams.cluster, "urgent").await?;
    let plain = cpu_cgroup(&mut teams.cluster, "plain").await?;
    if sleeping_tasks_can_yield(&plain) {
        until("the job's task to yield", async || is_idle(&plain)).await?;
        ensure!(!is_idle(&urgent)?);
    }
    teams.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn tasks_and_pods_keep_batch_priority_over_restarts_of_their_agent() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("batch-priority-restart").start().await?;
    let mut framework = cluster.framework("batch").await?;
    let normal = |id: &str| shell(SLEEP).with_id(id);
    let batch = |id: &str| normal(id).batch_priority();

    let offers = [framework.next_offer().await?];
    let mut matcher = Matcher::new(&offers);
    let single = batch("single");
    let placement = matcher.place(single.shape()).context("no room")?;
    let single = single.at(&placement);
    let mut operations = vec![proffer_sdk::operations::launch(vec![single.clone()])];
    for pod in [
        Pod::new("pure", batch("first")).sidecar(batch("second")),
        Pod::new("mixed", batch("indexer")).sidecar(normal("server")),
    ] {
        let placement = matcher.place(&pod.shape()).context("no room")?;
        operations.extend(pod.at(&placement));
    }
    framework.accept(&offers[0], operations).await?;
    framework.wait_for(&single, TaskState::TaskRunning).await?;

    let single = cpu_cgroup(&mut cluster, "single").await?;
    let first = cpu_cgroup(&mut cluster, "first").await?;
    let indexer = cpu_cgroup(&mut cluster, "indexer").await?;
    let server = cpu_cgroup(&mut cluster, "server").await?;
    if !sleeping_tasks_can_yield(&single) {
        return cluster.stop().await;
    }
    let cgroups = [single, first.join(".."), first, indexer, server.join(".."), server];
    let idle = || -> anyhow::Result<Vec<bool>> { cgroups.iter().map(|cgroup| is_idle(cgroup)).collect() };
    let only_batch_yields = async || Ok(idle()? == [true, true, true, true, false, false]);
    until("batch priority", only_batch_yields).await?;

    // Only an agent that has adopted the idle cgroups of a killed one restores their weights when it stops.
    cluster.restart_agent(0).await?;
    until("batch priority after a crash", only_batch_yields).await?;
    cluster.agent(0).signal(Signal::TERM);
    cluster.agent(0).wait(DEADLINE).await;
    assert_eq!(idle()?, [false; 6]);

    cluster.restart_agent(0).await?;
    until("batch priority after a restart", only_batch_yields).await?;
    cluster.stop().await
}

/// Waits for the running task whose id has this prefix, and returns its cgroup of the controller `cpu`.
async fn cpu_cgroup(cluster: &mut Cluster, prefix: &str) -> anyhow::Result<PathBuf> {
    let mut operator = cluster.operator();
    let poll = async || {
        let tasks = operator.get_tasks().await?.tasks.into_iter();
        let tasks = tasks.filter(|task| task.task_id.value.starts_with(prefix));
        let mut statuses = tasks.flat_map(|task| task.statuses);
        Ok(statuses.find_map(|status| status.container_status?.executor_pid))
    };
    let pid = Wait::up_to(DEADLINE).until(&format!("the task {prefix}"), poll).await?;

    // The agent uses the same path in every hierarchy.
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let path = cgroups.lines().find_map(|line| line.strip_prefix("0::/"));
    let mounted = parse_mounts(&std::fs::read_to_string("/proc/self/mountinfo")?);
    let v1 = mounted.v1.into_iter().find(|(controller, _)| controller == "cpu");
    let mount = v1.map(|(_, mount)| mount).or(mounted.v2).context("no cgroup mount")?;
    Ok(mount.join(path.context("no cgroup")?))
}

fn sleeping_tasks_can_yield(cgroup: &Path) -> bool {
    let is_supported = cgroup.join("cpu.idle").exists() && std::fs::read("/proc/pressure/cpu").is_ok();
    if !is_supported {
        proffer_skip::skip!("the kernel lacks cpu.idle or pressure stall information");
    }
    is_supported
}

fn is_idle(cgroup: &Path) -> anyhow::Result<bool> {
    Ok(std::fs::read_to_string(cgroup.join("cpu.idle"))?.trim() == "1")
}
