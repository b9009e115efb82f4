//! The members of a service know each other from their first start, and keep their addresses and resources.

use anyhow::ensure;
use proffer_tests::credential::environment;
use proffer_tests::{Cluster, require_isolation};
use serde_json::{Value, json};

use super::{AGENTS, Services, kill_instance};
use crate::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn members_keep_their_addresses_and_resources_on_a_full_cluster() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("services-members").role("db").role("batch");
    let mut cluster = builder.agents(AGENTS).cpus(2.0).start().await?;
    let mut services = Services::start_with(&mut cluster, "services", &["--role", "db"]).await?;
    // The filler holds the lowest ports while the members get theirs.
    let mut filler = json!({
        "id": "filler", "command": "exec sleep 100000", "instances": 2, "mem": 16, "ports": [{"name": "p"}],
        "constraints": [["@agent", "UNIQUE"]], "kill_grace_seconds": 0,
    });
    services.put("filler", &filler).await?;
    settled(&services, "filler", |_| true).await?;
    let mut db = json!({
        "id": "db", "instances": 3, "cpus": 0.5, "mem": 16, "ports": [{"name": "peer"}],
        "command": "echo \"$LIST $PEERS\" >> data/starts; exec sleep 100000",
        "env": {"LIST": "{{members \"{index+1}={port.peer}\" \";\"}}", "PEERS": "{{peers.peer}}"},
        "readiness": {"command": "test -s data/starts", "interval_seconds": 0.2},
        "volumes": [{"persistent": {"size": 8}, "path": "data"}], "persistence": {"scale_down": "delete"},
        "kill_grace_seconds": 0, "backoff": {"initial_ms": 1000, "max_ms": 1000},
    });
    services.put("db", &db).await?;
    let first = settled(&services, "db", |_| true).await?;
    let addresses = addresses(&first);
    for index in 0..3 {
        let expected = start_line(&addresses, index);
        ensure!(starts(&mut cluster, index).await? == [expected]);
    }

    // Work of the same role and of another one waits for every cpu and port that becomes free.
    services.ask("DELETE", "/v1/services/filler", "", 202).await?;
    for role in ["batch", "db"] {
        (filler["id"], filler["role"]) = (format!("{role}-work").into(), role.into());
        (filler["instances"], filler["cpus"], filler["constraints"]) = (6.into(), 0.5.into(), json!([]));
        services.put(&format!("{role}-work"), &filler).await?;
    }
    until("a full cluster", async || {
        let all = services.ask("GET", "/v1/services", "", 200).await?;
        let running = ["batch-work", "db-work"].map(|id| all[id]["running"].as_u64().unwrap_or_default());
        Ok(running.iter().sum::<u64>() == 5)
    })
    .await?;
    let task = &first[0]["task_id"];
    kill_instance(&mut cluster, task.as_str().unwrap_or_default()).await?;
    let second = settled(&services, "db", |instances| instances[0]["task_id"] != *task).await?;
    ensure!(self::addresses(&second) == addresses, "{second:?}");
    ensure!(
        second[1]["task_id"] == first[1]["task_id"],
        "the member list is the same"
    );

    // A scale-down gives the remaining members the new list, also after a failover of the scheduler.
    services.restart().await?;
    db["instances"] = 2.into();
    services.put("db", &db).await?;
    let is_rolled = |now: &[Value]| {
        now.iter()
            .zip(&second)
            .all(|(now, old)| now["task_id"] != old["task_id"])
    };
    settled(&services, "db", is_rolled).await?;
    let expected = [start_line(&addresses, 1), start_line(&addresses[..2], 1)];
    let actual = starts(&mut cluster, 1).await?;
    ensure!(actual == expected, "{actual:?}");

    for id in ["batch-work", "db-work"] {
        services.ask("DELETE", &format!("/v1/services/{id}"), "", 202).await?;
    }
    until("free agents", async || {
        let all = services.ask("GET", "/v1/services", "", 200).await?;
        Ok(all["batch-work"].is_null() && all["db-work"].is_null())
    })
    .await?;

    // A replacement returns to the agent that it frees, and does not join the other member.
    let before = settled(&services, "db", |_| true).await?;
    proffer(&mut cluster, &["replace", "db.1", "--destroy-volumes"]).await?;
    let after = settled(&services, "db", |now| {
        now[1]["volumes"]["volumes"] != before[1]["volumes"]["volumes"]
    })
    .await?;
    ensure!(after[1]["agent_id"] == before[1]["agent_id"], "{after:?}");

    services.ask("DELETE", "/v1/services/db", "", 202).await?;
    until("no reservation", async || {
        let agents = cluster.operator().get_agents().await?.agents;
        let mut all = agents.iter().flat_map(|agent| &agent.total_resources);
        Ok(all.all(|resource| resource.reservations.is_empty()))
    })
    .await?;
    services.stop().await?;
    cluster.stop().await
}

/// Waits until the update of a service is done and its ready instances meet a condition. Returns the instances.
async fn settled(services: &Services, id: &str, holds: impl Fn(&[Value]) -> bool) -> anyhow::Result<Vec<Value>> {
    let mut instances = Vec::new();
    until(&format!("`{id}` to settle"), async || {
        let service = services.ask("GET", &format!("/v1/services/{id}"), "", 200).await?;
        instances = service["instances"].as_array().cloned().unwrap_or_default();
        let is_ready = instances.iter().all(|instance| instance["ready"] == true);
        Ok(is_ready && service["update"]["state"] == "done" && holds(&instances))
    })
    .await?;
    Ok(instances)
}

fn addresses(instances: &[Value]) -> Vec<(String, String)> {
    let address = |instance: &Value| {
        let host = instance["host"].as_str().unwrap_or_default();
        (host.to_owned(), instance["ports"][0]["port"].to_string())
    };
    instances.iter().map(address).collect()
}

/// The line that a member writes at its start.
fn start_line(addresses: &[(String, String)], index: usize) -> String {
    let all = addresses.iter().enumerate();
    let list: Vec<String> = all
        .clone()
        .map(|(at, (_, port))| format!("{}={port}", at + 1))
        .collect();
    let others = all.filter(|(at, _)| *at != index);
    let peers: Vec<String> = others.map(|(_, (host, port))| format!("{host}:{port}")).collect();
    format!("{} {}", list.join(";"), peers.join(","))
}

/// The lines that a member has written to its volume.
async fn starts(cluster: &mut Cluster, index: usize) -> anyhow::Result<Vec<String>> {
    let text = proffer(cluster, &["exec", &format!("db.{index}"), "--", "cat", "data/starts"]).await?;
    Ok(text.lines().map(str::to_owned).collect())
}

/// Runs `proffer service` and returns its output.
async fn proffer(cluster: &mut Cluster, arguments: &[&str]) -> anyhow::Result<String> {
    let master = cluster.local().master_address().to_owned();
    let mut command = tokio::process::Command::new(cluster.program());
    command.envs(environment(&master)).arg("service").args(arguments);
    let output = command.stdin(std::process::Stdio::null()).output().await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}
