//! Services whose number of instances follows the agents or the load.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use proffer::local::AgentOptions;
use proffer_sdk::CREDENTIAL_VARIABLE;
use proffer_tests::{Cluster, require_isolation, scheduler};
use serde_json::{Value, json};

use super::Services;
use crate::{administer, succeed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_per_agent_service_follows_agents_that_join_fill_up_and_leave() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-per-agent").agents(1).start().await?;
    let master = cluster.masters().to_string();
    add_agent(&mut cluster, "node-a", 1.0).await?;
    let mut services = start_scheduler(&mut cluster).await?;
    let spec = json!({
        "id": "logs", "command": "exec sleep 100000", "instances": "per-agent", "cpus": 0.5, "mem": 32,
        "constraints": [["hostname", "LIKE", "node-.*"]], "update": {"min_ready_seconds": 0},
    });
    let file = cluster.local().directory().join("logs.json").display().to_string();
    std::fs::write(&file, spec.to_string())?;
    prints(&master, &["service", "plan", &file], "starts logs.0 on node-a").await?;
    prints(&master, &["service", "run", &file, "--wait", "60"], "1 of 1 ready").await?;

    add_agent(&mut cluster, "node-b", 1.0).await?;
    add_agent(&mut cluster, "node-small", 0.25).await?;
    let before = tasks_on(&services, &["node-a", "node-b"], 3).await?;
    eventually_prints(
        &master,
        &["why", "logs"],
        "its agent node-small has less than 0.5 cpus free",
    )
    .await?;
    let refusal = services
        .ask("POST", "/v1/services/logs/scale", r#"{"instances": 5}"#, 400)
        .await?;
    ensure!(refusal.to_string().contains("per-agent"), "{refusal}");

    services.restart().await?;
    assert_eq!(tasks_on(&services, &["node-a", "node-b"], 3).await?, before);

    // The agent without room does not block the update.
    succeed(&master, &["service", "update", "logs", "--set", "env.STEP=2"]).await?;
    wait_for(&services, "logs", "the update", |logs| {
        logs["version"] == 2 && logs["update"]["state"] == "done" && logs["ready"] == 2
    })
    .await?;
    let updated = tasks_on(&services, &["node-a", "node-b"], 3).await?;
    assert!(updated.iter().all(|(host, task)| before[host] != *task));

    administer(&master, &["agents", "drain", "node-small"]).await?;
    administer(&master, &["agents", "drain", "node-a"]).await?;
    assert_eq!(tasks_on(&services, &["node-b"], 1).await?["node-b"], updated["node-b"]);
    administer(&master, &["agents", "reactivate", "node-a"]).await?;
    let returned = tasks_on(&services, &["node-a", "node-b"], 2).await?;

    cluster.expect_error("was marked gone by an operator");
    administer(&master, &["agents", "gone", "node-b"]).await?;
    assert_eq!(tasks_on(&services, &["node-a"], 1).await?["node-a"], returned["node-a"]);
    services.ask("DELETE", "/v1/services/logs", "", 202).await?;
    services.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn services_scale_by_cpu_use_and_by_a_reported_number_across_a_failover() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("services-autoscale").agents(1).start().await?;
    let master = cluster.masters().to_string();
    let mut services = start_scheduler(&mut cluster).await?;
    // In both services, instance 0 has all the load until the test removes it.
    let busy = json!({
        "id": "busy", "cpus": 0.05, "mem": 32,
        "command": "while [ $INSTANCE_INDEX = 0 ] && [ ! -e idle ]; do :; done; exec sleep 100000",
        "autoscale": {"min": 1, "max": 2, "cpu": 0.2, "scale_down_after_seconds": 2},
    });
    let queue = json!({
        "id": "queue", "cpus": 0.5, "ports": [{"name": "http"}],
        "command": "echo $((INSTANCE_INDEX == 0 ? 250 : 0)) > load; exec python3 -m http.server $PORT_HTTP",
        "readiness": {"tcp": {"port": "http"}, "interval_seconds": 0.2},
        "autoscale": {
            "min": 1, "max": 5, "scale_down_after_seconds": 2,
            "metric": {"port": "http", "path": "/load", "target": 100},
        },
    });
    services.put("busy", &busy).await?;
    services.put("queue", &queue).await?;
    wait_for(&services, "busy", "a scale-up by CPU use", |busy| busy["ready"] == 2).await?;
    wait_for(&services, "queue", "a scale-up by the metric", |queue| {
        queue["ready"] == 3
    })
    .await?;

    services.restart().await?;
    let status = wait_for(&services, "queue", "the failover", |queue| queue["ready"] == 3).await?;
    assert_eq!((&status["version"], &status["wanted"]), (&json!(1), &json!(3)));
    services.put("queue", &queue).await?;
    let status = services.ask("GET", "/v1/services/queue", "", 200).await?;
    assert_eq!(status["wanted"], 3, "the same file keeps the number");
    prints(
        &master,
        &["service", "show", "queue"],
        "from 1 to 3 instances at a load of 250",
    )
    .await?;
    eventually_prints(&master, &["service", "show", "queue"], "load 83.33, target 100").await?;

    for (instance, command) in [("busy.0", "touch idle"), ("queue.0", "echo 0 > load")] {
        succeed(&master, &["service", "exec", instance, "--", "/bin/sh", "-c", command]).await?;
    }
    for id in ["busy", "queue"] {
        let is_alone = |service: &Value| service["instances"].as_array().is_some_and(|all| all.len() == 1);
        wait_for(&services, id, "a scale-down", is_alone).await?;
    }
    eventually_prints(&master, &["events"], "from 3 to 1 instances").await?;
    services.stop().await?;
    cluster.stop().await
}

/// Starts the scheduler with the token that an installation gives it, which has no permission but `run`.
async fn start_scheduler(cluster: &mut Cluster) -> anyhow::Result<Services> {
    let master = cluster.local().master_address().to_owned();
    let (token, _) = administer(&master, &["access", "add", "services", "--scheduler"]).await?;
    let mut spec = scheduler::spec(cluster, &master, "services", &["services"]);
    spec.environment = vec![(CREDENTIAL_VARIABLE.to_owned(), token.trim().to_owned())];
    let (process, control) = scheduler::start(spec).await?;
    let services = Services {
        process,
        control,
        master,
    };
    until("the scheduler to subscribe", async || {
        Ok(services.request("GET", "/health", "").await?.0 == 200)
    })
    .await?;
    Ok(services)
}

/// Starts an agent, and waits until the masters list it.
async fn add_agent(cluster: &mut Cluster, host: &str, cpus: f64) -> anyhow::Result<()> {
    let options = AgentOptions {
        resources: Some(format!("cpus:{cpus};mem:256;disk:256")),
        args: vec![format!("--hostname={host}")],
        ..AgentOptions::default()
    };
    cluster.local().add_agent(options).await?;
    let mut operator = cluster.operator();
    until("the agent to register", async || {
        let agents = operator.get_agents().await?.agents;
        Ok(agents
            .iter()
            .any(|agent| agent.active && agent.agent_info.hostname == host))
    })
    .await
}

/// Waits until the status of a service satisfies a condition, and returns it.
async fn wait_for(services: &Services, id: &str, what: &str, holds: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
    let mut status = Value::Null;
    let waited = until(what, async || {
        (_, status) = services.request("GET", &format!("/v1/services/{id}"), "").await?;
        Ok(holds(&status))
    })
    .await;
    waited.with_context(|| format!("{status:#}"))?;
    Ok(status)
}

/// Waits until `logs` wants this many instances, and those on exactly these hosts are ready. Returns their tasks by
/// host.
async fn tasks_on(services: &Services, hosts: &[&str], wanted: usize) -> anyhow::Result<BTreeMap<String, Value>> {
    let ready_tasks = |logs: &Value| -> BTreeMap<String, Value> {
        let instances = logs["instances"].as_array().into_iter().flatten();
        let ready = instances.filter(|instance| instance["ready"] == true);
        ready
            .filter_map(|instance| Some((instance["host"].as_str()?.to_owned(), instance["task_id"].clone())))
            .collect()
    };
    let status = wait_for(services, "logs", &format!("instances on {hosts:?}"), |logs| {
        let listed = logs["instances"].as_array().map(Vec::len);
        logs["wanted"] == wanted && listed == Some(wanted) && ready_tasks(logs).keys().eq(hosts)
    })
    .await?;
    Ok(ready_tasks(&status))
}

async fn prints(master: &str, args: &[&str], expected: &str) -> anyhow::Result<()> {
    let (output, _) = succeed(master, args).await?;
    ensure!(output.contains(expected), "{args:?}: {output}");
    Ok(())
}

async fn eventually_prints(master: &str, args: &[&str], expected: &str) -> anyhow::Result<()> {
    let mut output = String::new();
    let waited = until(expected, async || {
        (output, _) = succeed(master, args).await?;
        Ok(output.contains(expected))
    })
    .await;
    waited.context(output)
}
