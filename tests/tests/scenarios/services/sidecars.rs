//! An instance and its sidecars are discovered, replaced and updated together.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use proffer_tests::credential::environment;
use proffer_tests::http::request;
use proffer_tests::{Cluster, DEADLINE, cluster, require_isolation};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{Services, Tasks, containers};
use crate::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_web_service_and_the_reader_of_its_log_live_and_end_together() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-sidecars").agents(2).start().await?;
    let mut services = Services::start(&mut cluster).await?;
    put(&services, "one").await?;
    let first = services.running(2).await?;
    let master = cluster.local().master_address().to_owned();

    // The sidecar reads what the main task writes.
    let service = services.ask("GET", "/v1/services/web", "", 200).await?;
    let port = service["instances"][0]["ports"][0]["port"]
        .as_u64()
        .context("it has a port")?;
    // The response is not JSON.
    let _ = request(&format!("127.0.0.1:{port}"), "GET", "/", "").await;
    let logs = ["logs", "web.0", "--member", "tail"];
    until("the request in the log of the sidecar", async || {
        Ok(said(&master, &logs).await?.contains(r#""instance":"web.0""#))
    })
    .await?;
    let exec = ["exec", "web.0", "--member", "tail", "--", "/bin/cat", "shared/port"];
    ensure!(said(&master, &exec).await?.trim() == port.to_string());
    let shown = said(&master, &["show", "web"]).await?;
    ensure!(shown.contains("web.0 has sidecars: tail running, once "), "{shown}");
    let missing = said(&master, &["logs", "web.0", "--member", "none"]).await;
    ensure!(missing.is_err_and(|error| error.to_string().contains("the sidecar `none`")));

    let tail = format!("{}.tail", first[&0]);
    let pids = pids(&mut cluster).await?;
    let pid = pids.get(&tail).and_then(|pid| Pid::from_raw(pid.cast_signed()));
    kill_process(pid.with_context(|| format!("{tail} in {pids:?}"))?, Signal::KILL)?;
    let second = services.running_without(2, &first[&0]).await?;
    ensure!(second[&1] == first[&1], "the other instance went on");
    let service = services.ask("GET", "/v1/services/web", "", 200).await?;
    let last_end = service["instances"][0]["last_end"].as_str().unwrap_or_default();
    ensure!(last_end.contains("sidecar tail terminated"), "{last_end}");

    let before = pids_of(&mut cluster, &second).await?;
    services.restart().await?;
    ensure!(services.running(2).await? == second);
    ensure!(
        pids_of(&mut cluster, &second).await? == before,
        "a scheduler that comes back changes nothing"
    );

    put(&services, "two").await?;
    until("the update to be done", async || {
        let service = services.ask("GET", "/v1/services/web", "", 200).await?;
        Ok(service["update"]["state"] == "done")
    })
    .await?;
    let third = services.running(2).await?;
    ensure!(third.values().all(|task| !second.values().any(|old| old == task)));
    until("the old ones to be gone", async || {
        Ok(containers(&mut cluster).await? == third.values().cloned().collect())
    })
    .await?;
    for index in ["web.0", "web.1"] {
        let arguments = ["exec", index, "--member", "tail", "--", "/bin/sh", "-c", "echo $STEP"];
        ensure!(said(&master, &arguments).await?.trim() == "two");
    }
    services.ask("DELETE", "/v1/services/web", "", 202).await?;
    until("no container", async || Ok(containers(&mut cluster).await?.is_empty())).await?;
    services.stop().await?;
    cluster.stop().await
}

async fn put(services: &Services, step: &str) -> anyhow::Result<()> {
    let program = cluster::built("proffer-under-test")?.display().to_string();
    let spec = json!({
        "id": "web", "instances": 2, "mem": 32, "kill_grace_seconds": 1, "shared_disk": 8,
        "command": format!("exec {program} example-web --access-log shared/access.log"),
        "ports": [{"name": "http"}],
        "readiness": {"http": {"port": "http", "path": "/health"}, "interval_seconds": 0.2},
        "sidecars": [
            {
                "name": "tail", "mem": 16, "cpus": 0.05, "env": {"STEP": step},
                "command": "echo $PORT_HTTP > shared/port; exec tail -n +1 -F shared/access.log",
                "health": {"http": {"port": "http", "path": "/health"}},
            },
            {"name": "once", "mem": 16, "cpus": 0.05, "command": "exit 3", "optional": true},
        ],
        "backoff": {"initial_ms": 50, "max_ms": 500},
    });
    services.put("web", &spec).await
}

/// Runs `proffer service` and returns its output. It must succeed.
async fn said(master: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new(cluster::built("proffer-under-test")?);
    command.envs(environment(master)).arg("service").args(arguments);
    let output = tokio::time::timeout(2 * DEADLINE, command.output()).await??;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{arguments:?}: {stderr}");
    Ok(String::from_utf8(output.stdout)?)
}

/// The pids of the running tasks.
async fn pids(cluster: &mut Cluster) -> anyhow::Result<BTreeMap<String, u32>> {
    let tasks = cluster.operator().get_tasks().await?.tasks;
    let pids = tasks.into_iter().filter_map(|task| {
        let mut statuses = task.statuses.iter().rev();
        let pid = statuses.find_map(|status| status.container_status.as_ref()?.executor_pid)?;
        Some((task.task_id.value, pid))
    });
    Ok(pids.collect())
}

/// The pids of these instances' tasks, once the master knows them.
async fn pids_of(cluster: &mut Cluster, tasks: &Tasks) -> anyhow::Result<BTreeMap<String, u32>> {
    let mut found = BTreeMap::new();
    until("the master to know all tasks", async || {
        found = pids(cluster).await?;
        found.retain(|task, _| tasks.values().any(|main| task.starts_with(main.as_str())) && !task.ends_with(".once"));
        Ok(found.len() == 2 * tasks.len())
    })
    .await?;
    Ok(found)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn an_instance_with_a_volume_comes_back_to_it_when_its_sidecar_is_sick() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-sick-sidecar")
        .role("db")
        .agents(2)
        .start()
        .await?;
    let services = Services::start_with(&mut cluster, "services", &["--role", "db"]).await?;
    let master = cluster.local().master_address().to_owned();
    let spec = json!({
        "id": "web", "mem": 32, "kill_grace_seconds": 1, "backoff": {"initial_ms": 50, "max_ms": 500},
        "command": "touch shared/well && echo $INSTANCE >> data/starts && exec sleep 100000",
        "volumes": [{"persistent": {"size": 16}, "path": "data"}],
        "sidecars": [{
            "name": "doctor", "mem": 16, "cpus": 0.05, "command": "exec sleep 100000",
            "health": {"command": "test -e shared/well", "interval_seconds": 0.2, "failures": 1},
        }],
    });
    services.put("web", &spec).await?;
    let first = services.running(1).await?;
    let starts = ["exec", "web.0", "--", "/bin/cat", "data/starts"];
    until("one start", async || Ok(said(&master, &starts).await? == "web.0\n")).await?;
    // It must first become healthy.
    until("the sidecar to be healthy", async || {
        let tasks = cluster.operator().get_tasks().await?.tasks;
        let doctor = tasks.iter().find(|task| task.task_id.value.ends_with(".doctor"));
        let healthy = doctor.and_then(|task| task.statuses.last()?.healthy);
        Ok(healthy == Some(true))
    })
    .await?;
    said(&master, &["exec", "web.0", "--", "/bin/rm", "shared/well"]).await?;
    let second = services.running_without(1, &first[&0]).await?;
    ensure!(second[&0] != first[&0]);
    until("a second start", async || {
        Ok(said(&master, &starts).await? == "web.0\nweb.0\n")
    })
    .await?;
    services.ask("DELETE", "/v1/services/web", "", 202).await?;
    until("no container", async || Ok(containers(&mut cluster).await?.is_empty())).await?;
    services.stop().await?;
    cluster.stop().await
}
