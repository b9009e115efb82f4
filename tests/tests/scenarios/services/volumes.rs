//! A service's data in persistent volumes survives crashes, restarts and updates.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use serde_json::{Value, json};
use tokio::process::Command;

use super::{Services, kill_instance};
use crate::{proffer, succeed, until};

const REDIS: &str = "/usr/bin/redis-server";
const REDIS_CLI: &str = "/usr/bin/redis-cli";

/// The number of rows written between faults.
const ROWS: u64 = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_database_has_every_row_after_restarts_an_update_and_a_kill() -> anyhow::Result<()> {
    require_isolation!();
    if !Path::new(REDIS).exists() || !Path::new(REDIS_CLI).exists() {
        proffer_skip::skip!("{REDIS} and {REDIS_CLI} are not there (Debian: redis-server)");
        return Ok(());
    }
    let mut cluster = Cluster::builder("services-volumes")
        .role("db")
        .agents(2)
        .start()
        .await?;
    let mut services = Services::start_with(&mut cluster, "services", &["--role", "db"]).await?;
    put(&services, 64, 1, "keep").await?;
    let mut database = Database::of(&services, "").await?;
    let home = database.agent.clone();
    let mut rows = 0;
    database.write(&mut rows).await?;

    let agent = agent_of(&mut cluster, &home).await?;
    cluster.restart_agent(agent).await?;
    database.write(&mut rows).await?;

    put(&services, 65, 1, "keep").await?;
    database = Database::of(&services, &database.task).await?;
    ensure!(
        database.rows().await? == rows,
        "after an update: {} of {rows}",
        database.rows().await?
    );
    database.write(&mut rows).await?;

    kill_instance(&mut cluster, &database.task).await?;
    database = Database::of(&services, &database.task).await?;
    ensure!(
        database.rows().await? == rows,
        "after a kill: {} of {rows}",
        database.rows().await?
    );

    put_sized(&services, 65, 1, "keep", 80).await?;
    until("80 MiB of reserved disk", async || {
        Ok(reserved_disk(&mut cluster).await?.iter().sum::<f64>() == 80.0)
    })
    .await?;
    ensure!(
        Database::of(&services, "").await?.task == database.task,
        "it keeps running"
    );

    services.restart().await?;
    services.ask("POST", "/v1/services/db/restart", "", 200).await?;
    database = Database::of(&services, &database.task).await?;
    ensure!(
        database.rows().await? == rows,
        "after all of it: {} of {rows}",
        database.rows().await?
    );
    ensure!(database.agent == home, "it is where its volume is");
    ensure!(
        reserved_disk(&mut cluster).await? == [80.0],
        "the added disk is part of the volume"
    );

    // The volume is kept at zero instances and reused. Finally it is deleted.
    put(&services, 65, 0, "keep").await?;
    let kept = kept(&services, 0).await?;
    ensure!(kept["agent_id"] == home.as_str(), "{kept}");
    put(&services, 65, 1, "keep").await?;
    database = Database::of(&services, "").await?;
    ensure!(
        database.rows().await? == rows,
        "after nothing ran: {} of {rows}",
        database.rows().await?
    );
    put(&services, 65, 0, "delete").await?;
    until("no volume", async || {
        let agents = cluster.operator().get_agents().await?.agents;
        let all = agents.iter().flat_map(|agent| &agent.total_resources);
        Ok(all.into_iter().all(|resource| resource.reservations.is_empty()))
    })
    .await?;
    services.ask("DELETE", "/v1/services/db", "", 202).await?;
    services.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn wait_names_a_pending_growth_and_succeeds_without_one() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-growth").role("db").start().await?;
    let services = Services::start_with(&mut cluster, "services", &["--role", "db"]).await?;
    let masters = cluster.masters().to_string();
    let spec = json!({
        "id": "db", "command": "exec sleep 1000", "mem": 32, "update": {"min_ready_seconds": 0},
        "volumes": [{"persistent": {"size": 16}, "path": "data"}],
    });
    services.put("db", &spec).await?;
    succeed(&masters, &["service", "scale", "db", "1", "--wait", "60"]).await?;
    let update = async |size: &str, seconds: &str| {
        let size = format!("volumes[0].persistent.size={size}");
        proffer(
            &masters,
            &["service", "update", "db", "--set", &size, "--wait", seconds],
        )
        .await
    };
    crate::administer(&masters, &["quota", "set", "db", "--limit", "disk:32"]).await?;
    let pending = update("64MiB", "1").await?;
    let message = String::from_utf8_lossy(&pending.stderr);
    ensure!(
        pending.status.code() == Some(1) && message.contains("db.0 waits: its volume `data` has not grown"),
        "{pending:?}"
    );
    let withdrawn = update("16MiB", "60").await?;
    ensure!(withdrawn.status.success(), "{withdrawn:?}");
    services.stop().await?;
    cluster.stop().await
}

async fn put(services: &Services, mem: u64, instances: u64, scale_down: &str) -> anyhow::Result<()> {
    put_sized(services, mem, instances, scale_down, 64).await
}

async fn put_sized(
    services: &Services,
    mem: u64,
    instances: u64,
    scale_down: &str,
    size_mib: u64,
) -> anyhow::Result<()> {
    let spec = json!({
        "id": "db",
        "command": format!(
            "exec {REDIS} --port $PORT0 --bind 127.0.0.1 --dir $MESOS_SANDBOX/data --appendonly yes --appendfsync always --save ''"
        ),
        "init": [{"name": "look", "command": "test -d data"}, {"name": "count", "argv": ["touch", "data/started"]}],
        "instances": instances, "mem": mem, "cpus": 0.2, "ports": [{"name": "redis"}],
        "volumes": [{"persistent": {"size": size_mib}, "path": "data"}],
        "persistence": {"scale_down": scale_down},
        "readiness": {"command": format!("{REDIS_CLI} -p $PORT0 ping | grep -q PONG"), "interval_seconds": 0.2},
        "backoff": {"initial_ms": 50, "max_ms": 500},
    });
    services.put("db", &spec).await
}

/// The current database instance.
struct Database {
    task: String,
    agent: String,
    port: String,
}

impl Database {
    /// Waits until an instance other than `task` is ready.
    async fn of(services: &Services, task: &str) -> anyhow::Result<Self> {
        let mut found = None;
        until("the database to be ready", async || {
            let service = services.ask("GET", "/v1/services/db", "", 200).await?;
            let instance = &service["instances"][0];
            let known = instance["task_id"].as_str().unwrap_or_default();
            if instance["ready"] == true && known != task && service["update"]["state"] == "done" {
                found = Some(Self {
                    task: known.to_owned(),
                    agent: instance["agent_id"].as_str().context("an agent")?.to_owned(),
                    port: instance["ports"][0]["port"].to_string(),
                });
            }
            Ok(found.is_some())
        })
        .await?;
        found.context("it is ready")
    }

    async fn ask(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(REDIS_CLI);
        command
            .args(["-e", "-p", &self.port])
            .args(arguments)
            .stdin(Stdio::null());
        let output = tokio::time::timeout(DEADLINE, command.output()).await??;
        ensure!(output.status.success(), "{arguments:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    async fn write(&self, rows: &mut u64) -> anyhow::Result<()> {
        let script = "for i = ARGV[1], ARGV[2] do redis.call('SET', 'row:' .. i, i) end return ARGV[2]";
        let (first, last) = ((*rows + 1).to_string(), (*rows + ROWS).to_string());
        self.ask(&["EVAL", script, "0", &first, &last]).await?;
        *rows += ROWS;
        ensure!(self.rows().await? == *rows, "all rows were written");
        Ok(())
    }

    async fn rows(&self) -> anyhow::Result<u64> {
        Ok(self.ask(&["DBSIZE"]).await?.parse()?)
    }
}

/// The sizes of all persistent volumes and other disk reservations, in MiB.
async fn reserved_disk(cluster: &mut Cluster) -> anyhow::Result<Vec<f64>> {
    let agents = cluster.operator().get_agents().await?.agents;
    let all = agents.iter().flat_map(|agent| &agent.total_resources);
    let volumes = all.filter(|resource| resource.name == "disk" && !resource.reservations.is_empty());
    Ok(volumes
        .filter_map(|volume| Some(volume.scalar.as_ref()?.value))
        .collect())
}

/// The retained volumes of an index without an instance.
async fn kept(services: &Services, index: u64) -> anyhow::Result<Value> {
    let mut found = Value::Null;
    until("volumes without an instance", async || {
        let service = services.ask("GET", "/v1/services/db", "", 200).await?;
        let kept = service["kept_volumes"].as_array().cloned().unwrap_or_default();
        found = kept.into_iter().find(|one| one["index"] == index).unwrap_or_default();
        Ok(found.is_object())
    })
    .await?;
    Ok(found)
}

/// The index of the agent with this id.
async fn agent_of(cluster: &mut Cluster, id: &str) -> anyhow::Result<usize> {
    let agents = cluster.operator().get_agents().await?.agents;
    let agent = agents
        .iter()
        .find(|agent| agent.agent_info.id.as_ref().is_some_and(|known| known.value == id));
    let port = agent.and_then(|agent| agent.agent_info.port).context("a port")?;
    let addresses = cluster.local().agent_addresses();
    let index = addresses
        .iter()
        .position(|address| address.ends_with(&format!(":{port}")));
    index.context("an agent of the cluster")
}
