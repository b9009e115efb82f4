//! etcd and ZooKeeper under a write load: a killed member, a rolling update, drains and a power cut.
//!
//! All of it happens on a cluster that another role keeps full.

use anyhow::{Context as _, ensure};
use proffer_proto::v1::TaskState;
use proffer_tests::http::ask;
use proffer_tests::site::{Layout, SERVICES_PORT, Site};
use proffer_tests::until;
use serde_json::{Value, json};

use super::clients::Database;
use super::example;
use super::load::Load;

const HOSTS: &[(&str, &[&str])] = &[
    ("n1", &["m1", "a1", "s1"]),
    ("n2", &["m2", "a2"]),
    ("n3", &["m3", "a3"]),
];

/// The id, CPUs, desired instances and running instances of the batch services. They take every CPU beside the members, and
/// the lowest free ports. Each waiting instance would fit in the place of a member.
const BATCH: [(&str, f64, u32, u32); 2] = [("large", 3.4, 3, 3), ("small", 0.2, 20, 6)];

#[test]
#[ignore = "run by .ci/run databases"]
fn etcd_keeps_every_acknowledged_write() -> anyhow::Result<()> {
    run("etcd", Database::Etcd, "/usr/bin/etcd", "etcd-server", "etcd")
}

#[test]
#[ignore = "run by .ci/run databases"]
fn zookeeper_keeps_every_acknowledged_write() -> anyhow::Result<()> {
    let jar = "/usr/share/java/zookeeper.jar";
    run("zookeeper", Database::ZooKeeper, jar, "zookeeper", "java")
}

fn run(
    id: &'static str,
    database: Database,
    program: &str,
    package: &str,
    command: &'static str,
) -> anyhow::Result<()> {
    let Some(file) = example(id, program, package) else {
        return Ok(());
    };
    let layout = Layout {
        name: id,
        hosts: HOSTS,
        master_flags: &[],
    };
    layout.run(async move |site| {
        let result = scenario(site, id, database, &file, command).await;
        let shown = site.user.run(&["service", "show", id]).await?;
        result.with_context(|| shown.text())
    })
}

async fn scenario(site: &mut Site, id: &str, database: Database, file: &str, command: &str) -> anyhow::Result<()> {
    site.user.succeed(&["service", "run", file]).await?;
    let first = ready(site, id).await?;
    let load = Load::start(
        database,
        first
            .iter()
            .map(client_address)
            .collect::<Option<_>>()
            .context("ports")?,
    );
    fill_cluster(site).await?;
    updated(site, id).await?;
    load.verify("start", 0).await?;

    ensure!(site.hosts.kill("n2", command)? == 1, "each host has one member");
    replaced(site, id, &first, 1).await?;
    load.verify("killed member", 1).await?;

    let before = ready(site, id).await?;
    site.user
        .succeed(&["service", "update", id, "--set", "env.RELEASE=two"])
        .await?;
    for count in 1..=3 {
        replaced(site, id, &before, count).await?;
    }
    updated(site, id).await?;
    load.verify("rolling update", 1).await?;

    drain_two_agents(site, id, &load).await?;
    load.verify("drains", 1).await?;
    ensure!(failed_tasks(site, id).await? == 1, "only the killed member has failed");

    let before = ready(site, id).await?;
    ensure!(site.power_cycle().await? == 3, "each member has a mounted volume");
    replaced(site, id, &before, 3).await?;
    load.verify("power cut", 3).await?;
    ensure!(failed_tasks(site, id).await? == 0, "no start fails after the power cut");
    Ok(())
}

async fn fill_cluster(site: &Site) -> anyhow::Result<()> {
    let team = site.admin.add("batch", &["--role", "batch"]).await?;
    let (file, control) = (site.directory.join("batch.json"), site.address("s1", SERVICES_PORT));
    for (id, cpus, instances, running) in BATCH {
        let spec = json!({
            "id": id, "cpus": cpus, "instances": instances, "ports": [{"name": "a"}], "argv": ["sleep", "1000"],
            // The cluster has no room for replacements, so a drain would otherwise wait.
            "update": {"minimum_healthy": 0},
        });
        std::fs::write(&file, spec.to_string())?;
        team.succeed(&["service", "run", &file.to_string_lossy()]).await?;
        let is_running = async || {
            let tls = proffer_tests::http::to_scheduler(team.token().unwrap_or_default())?;
            let request = team.request("GET", &control, &format!("/v1/services/{id}"));
            let (_, service) = proffer_tests::http::send(request.over(Some(tls))).await?;
            Ok(service["running"] == running)
        };
        until("a full cluster", is_running).await?;
    }
    Ok(())
}

/// The second agent keeps its member until the member of the first is back.
async fn drain_two_agents(site: &Site, id: &str, load: &Load) -> anyhow::Result<()> {
    let (first, second) = (site.ip("a2"), site.ip("a3"));
    let before = ready(site, id).await?;
    site.admin.succeed(&["agents", "drain", &first]).await?;
    site.admin.succeed(&["agents", "drain", &second, "--no-wait"]).await?;
    let only_member_left = async || {
        let tasks = site.admin.operator().get_tasks().await?.tasks;
        let member = before
            .iter()
            .find(|member| member["host"] == *second)
            .context("a member")?;
        let there = tasks.iter().filter(|task| member["agent_id"] == *task.agent_id.value);
        Ok(there
            .map(|task| &task.task_id.value)
            .eq([member["task_id"].as_str().unwrap_or_default()]))
    };
    until("the drain to stop everything but the member", only_member_left).await?;
    load.progress().await?;
    site.admin.succeed(&["agents", "reactivate", &first]).await?;
    site.admin.succeed(&["agents", "drain", &second]).await?;
    site.admin.succeed(&["agents", "reactivate", &second]).await?;
    replaced(site, id, &before, 2).await
}

/// The status of the service, or null while its scheduler does not respond.
async fn status(site: &Site, id: &str) -> Value {
    let (control, path) = (site.address("s1", SERVICES_PORT), format!("/v1/services/{id}"));
    let response = ask(&site.masters, &control, "GET", &path, "").await;
    response.map(|(_, status)| status).unwrap_or_default()
}

/// Waits until three members are ready, and returns them.
async fn ready(site: &Site, id: &str) -> anyhow::Result<Vec<Value>> {
    let mut last = Value::Null;
    until("three ready members", async || {
        last = status(site, id).await;
        Ok(last["ready"] == 3)
    })
    .await?;
    last["instances"].as_array().cloned().context("a service has instances")
}

async fn updated(site: &Site, id: &str) -> anyhow::Result<()> {
    until("the end of the update", async || {
        Ok(status(site, id).await["update"]["state"] == "done")
    })
    .await
}

/// Waits until at least `count` members are ready with another task than `before`.
async fn replaced(site: &Site, id: &str, before: &[Value], count: usize) -> anyhow::Result<()> {
    let is_new =
        |member: &&Value| member["ready"] == true && before.iter().all(|old| old["task_id"] != member["task_id"]);
    until("restarted members", async || {
        let status = status(site, id).await;
        Ok(status["instances"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(is_new)
            .count()
            >= count)
    })
    .await
}

fn client_address(member: &Value) -> Option<String> {
    let port = member["ports"]
        .as_array()?
        .iter()
        .find(|port| port["name"] == "client")?;
    Some(format!("{}:{}", member["host"].as_str()?, port["port"]))
}

/// The number of the service's tasks that the leading master has seen fail or be rejected.
async fn failed_tasks(site: &Site, id: &str) -> anyhow::Result<usize> {
    let mut tasks = site.user.operator().get_tasks().await?.completed_tasks;
    tasks.retain(|task| task.task_id.value.starts_with(id));
    tasks.retain(|task| {
        matches!(
            task.state(),
            TaskState::TaskFailed | TaskState::TaskError | TaskState::TaskFinished
        )
    });
    Ok(tasks.len())
}
