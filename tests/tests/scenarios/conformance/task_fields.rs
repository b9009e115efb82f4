//! Every entry point accepts the same task fields and units, and launches the same task from them.

use anyhow::{Context as _, ensure};
use proffer::local::AgentOptions;
use proffer_proto::resources::Resources;
use proffer_proto::v1::{Task, TaskState, volume};
use proffer_sdk::operator::OperatorClient;
use proffer_tests::credential::environment;
use proffer_tests::{Cluster, cluster, require_isolation, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::process::Command;

use super::schedulers::{KINDS, Scheduler};

/// The role of `proffer run`.
const RUN: &str = "run";
const RACKS: [&str; 2] = ["r0", "r1"];
/// It keeps running only if the volume is mounted and writable.
const LINE: &str = "touch data/written && exec sleep 600";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_entry_point_reads_the_same_fields() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("task_fields").agents(0).role(RUN);
    let builder = KINDS.iter().fold(builder, |builder, kind| builder.role(kind.role()));
    let mut cluster = builder.start().await?;
    let shared = tempfile::tempdir()?;
    std::fs::set_permissions(shared.path(), std::os::unix::fs::PermissionsExt::from_mode(0o777))?;
    let host = shared.path().to_str().context("a path")?;
    for rack in RACKS {
        let port = cluster::free_port()?;
        let options = AgentOptions {
            resources: Some(format!("cpus:2;mem:1024;disk:1024;licenses:2;ports:[{port}-{port}]")),
            args: vec![
                format!("--attributes=rack:{rack}"),
                format!("--host-volumes={host}"),
                "--devices=gpus=/dev/full".to_owned(),
                "--allow-root-tasks".to_owned(),
            ],
            ..AgentOptions::default()
        };
        cluster.local().add_agent(options).await?;
    }
    let mut operator = cluster.operator();
    for kind in KINDS {
        let mut scheduler = Scheduler::start(&mut cluster, kind).await?;
        for rack in RACKS {
            let fields = json!({
                "cpus": 0.2, "mem": "0.125GiB", "disk": "32MiB", "gpus": 1, "resources": {"licenses": 1},
                "limits": {"cpus": 1, "mem": "0.25GiB"}, "constraints": [["rack", "LIKE", rack]],
                "volumes": [{"host": host, "path": "data", "mode": "rw"}],
            });
            // A scheduler of jobs rejects submissions until it has subscribed.
            let mut result = Ok(());
            let accepted = until("the fields to be accepted", async || {
                result = scheduler.submit(LINE, fields.clone()).await;
                Ok(result.is_ok())
            })
            .await;
            result.and(accepted).context(kind.role())?;
            check_task(&mut operator, rack).await.context(kind.role())?;
            take_written(host).await.context(kind.role())?;
            scheduler.remove().await?;
            until_no_task_runs(&mut operator).await?;
        }
        scheduler.stop().await?;
    }
    for rack in RACKS {
        let flags = "run --role=run --cpus=0.2 --mem=0.125GiB --disk=32MiB --gpus=1 --resource=licenses=1 \
                     --cpus-limit=1 --mem-limit=0.25GiB";
        let mut run = Command::new(cluster.program())
            .args(flags.split(' '))
            .args([
                format!("--constraint=rack:LIKE:{rack}"),
                format!("--volume={host}:data:rw"),
            ])
            .args(["--", "sh", "-c", LINE])
            .envs(environment(&cluster.addresses()))
            .kill_on_drop(true)
            .spawn()?;
        check_task(&mut operator, rack).await.context(RUN)?;
        take_written(host).await.context(RUN)?;
        let pid = run.id().and_then(|pid| Pid::from_raw(pid as i32));
        kill_process(pid.context("a pid")?, Signal::INT)?;
        until_no_task_runs(&mut operator).await?;
        run.wait().await?;
    }
    cluster.stop().await
}

async fn check_task(operator: &mut OperatorClient, rack: &str) -> anyhow::Result<()> {
    let mut running: Option<Task> = None;
    until("a running task", async || {
        let mut tasks = operator.get_tasks().await?.tasks.into_iter();
        running = tasks.find(|task| task.state() == TaskState::TaskRunning);
        Ok(running.is_some())
    })
    .await?;
    let task = running.context("a task")?;
    let resources = Resources::from_wire(&task.resources)?;
    let amounts = ["cpus", "mem", "disk", "gpus", "licenses"].map(|name| resources.scalar(name).as_f64());
    ensure!(amounts == [0.2, 128.0, 32.0, 1.0, 1.0], "{amounts:?}");
    let limits = ["cpus", "mem"].map(|name| task.limits.get(name).map(|limit| limit.value));
    ensure!(limits == [Some(1.0), Some(256.0)], "{limits:?}");
    let mut volumes = task.container.iter().flat_map(|container| &container.volumes);
    ensure!(volumes.any(|volume| volume.container_path == "data" && volume.mode() == volume::Mode::Rw));
    let mut agents = operator.get_agents().await?.agents.into_iter();
    let agent = agents.find(|agent| agent.agent_info.id.as_ref() == Some(&task.agent_id));
    let attributes = agent.context("its agent")?.agent_info.attributes;
    let mut values = attributes.iter().filter_map(|attribute| attribute.text.as_ref());
    ensure!(values.any(|text| text.value == rack), "{attributes:?}");
    Ok(())
}

async fn take_written(directory: &str) -> anyhow::Result<()> {
    until("a file in the volume", async || {
        Ok(std::fs::remove_file(format!("{directory}/written")).is_ok())
    })
    .await
}

async fn until_no_task_runs(operator: &mut OperatorClient) -> anyhow::Result<()> {
    until("the task to terminate", async || {
        let tasks = operator.get_tasks().await?.tasks;
        Ok(tasks.iter().all(|task| task.state().is_terminal()))
    })
    .await
}
