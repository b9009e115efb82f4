//! The service behind nginx and the streaming job that must survive outages, and the conditions that scenarios wait for.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_proto::v1::TaskState;
use proffer_tests::http::{ask, request};
use proffer_tests::proxies::web;
use proffer_tests::site::{SERVICES_PORT, Site};
use proffer_tests::{DEADLINE, cluster};
use serde_json::Value;

use super::client::REQUEST_MAX;
use crate::{succeed, until};

const INSTANCES: u32 = 4;
/// The deadline for everything to be ready once the network is repaired.
const READY_WITHIN: Duration = Duration::from_secs(10);

/// Runs a service behind nginx, and returns the address for clients.
pub(super) async fn deploy(site: &mut Site) -> anyhow::Result<String> {
    let mut spec = web("web", INSTANCES)?;
    spec.labels = [("proxy.http.listen".to_owned(), "8080".to_owned())].into();
    let file = site.directory.join("web.json");
    std::fs::write(&file, serde_json::to_vec(&spec)?)?;
    let run = ["service", "run", &file.display().to_string(), "--wait", "60"];
    succeed(&site.masters, &run).await?;

    let at = site.directory.join("nginx");
    std::fs::create_dir_all(&at)?;
    let path = at.display();
    let whole = format!(
        "daemon off;\nworker_processes 1;\npid {path}/pid;\nerror_log {path}/error.log;\nevents {{}}\n\
         http {{\n    access_log off;\n    include {path}/services.conf;\n}}\n"
    );
    std::fs::write(at.join("nginx.conf"), whole)?;
    let nginx = format!("nginx -p {path} -e {path}/error.log -c {path}/nginx.conf");
    let render = format!(
        "exec {} service render --master {} --template nginx --out {path}/services.conf --check '{nginx} -t -q' \
         --reload 'test ! -s {path}/pid || kill -HUP $(cat {path}/pid)' --watch --interval 0.2",
        cluster::built("proffer-under-test")?.display(),
        site.masters
    );
    site.shell("proxy", "render", &render)?;
    let made = at.join("services.conf");
    until("nginx's configuration", async || Ok(made.is_file())).await?;
    site.shell("proxy", "nginx", &format!("exec {nginx}"))?;
    let proxy = format!("{}:8080", site.hosts.address("proxy"));
    // A connection is not enough: `nginx -t` opens the port too.
    let answers = async || Ok(matches!(request(&proxy, "GET", "/api/items/1", "").await, Ok((200, _))));
    until("nginx to answer", answers).await?;
    Ok(proxy)
}

/// Runs a job that counts.
pub(super) async fn deploy_job(site: &Site) -> anyhow::Result<()> {
    let out = site.data.join("numbers");
    let script = format!(
        "CREATE SOURCE source (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 100);
         CREATE SINK sink WITH (connector = 'files', path = '{}', format = 'json') AS SELECT n FROM source;",
        out.display()
    );
    let file = site.directory.join("numbers.sql");
    std::fs::write(&file, script)?;
    let file = file.display().to_string();
    let run = [
        "stream",
        "run",
        &file,
        "--workers",
        "2",
        "--cpus",
        "0.2",
        "--mem",
        "128",
    ];
    succeed(&site.masters, &[&run[..], &["--epoch-ms", "500", "--detach"]].concat()).await?;
    Ok(())
}

/// Waits until the masters have marked these agents unreachable.
pub(super) async fn given_up(site: &Site, agents: &[&str]) -> anyhow::Result<()> {
    let lost: Vec<String> = agents.iter().map(|agent| site.ip(agent)).collect();
    let mut operator = site.user.operator();
    let deadline = Instant::now() + 3 * DEADLINE;
    while Instant::now() < deadline {
        let known = operator.get_agents().await?.unreachable_agents;
        let is_given_up = |host: &String| known.iter().any(|agent| agent.agent_info.hostname == *host);
        if lost.iter().all(is_given_up) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    anyhow::bail!("the masters do not give up {agents:?}")
}

/// Heals the network of these hosts, and checks that everything is ready within the deadline.
pub(super) async fn healed(site: &Site, hosts: &[&str]) -> anyhow::Result<()> {
    for host in hosts {
        site.hosts.heal(host)?;
    }
    let healed = Instant::now();
    site.wait_for_agents().await?;
    ready(site).await?;
    let took = healed.elapsed();
    println!("ready {took:?} after {hosts:?} came back");
    ensure!(
        took <= READY_WITHIN,
        "{hosts:?} came back, and it took {took:?} until all was ready"
    );
    Ok(())
}

/// Waits until the masters know a running task for every instance, and all are ready.
pub(super) async fn replaced(site: &Site) -> anyhow::Result<()> {
    let mut operator = site.user.operator();
    let elsewhere = async || {
        let tasks = operator.get_state().await?.get_tasks.unwrap_or_default().tasks;
        let running = tasks.iter().filter(|task| task.state() == TaskState::TaskRunning);
        Ok(running.count() == INSTANCES as usize)
    };
    until("the replacements", elsewhere).await?;
    ready(site).await
}

/// Waits until all instances are ready.
pub(super) async fn ready(site: &Site) -> anyhow::Result<()> {
    let mut seen = Value::Null;
    let is_ready = async || {
        for scheduler in site.layout.all('s') {
            let control = site.address(scheduler, SERVICES_PORT);
            let asked = ask(&site.masters, &control, "GET", "/v1/services/web", "");
            if let Ok(Ok((200, service))) = tokio::time::timeout(REQUEST_MAX, asked).await {
                let is_ready = service["ready"] == INSTANCES;
                seen = service;
                return Ok(is_ready);
            }
        }
        Ok(false)
    };
    let waited = until("all instances", is_ready).await;
    waited.with_context(|| format!("the service: {seen:#}"))
}
