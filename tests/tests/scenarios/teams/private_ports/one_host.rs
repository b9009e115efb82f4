//! Two agents on one host: a pod with a private port, requests that an agent makes for a task, and network grants.

use anyhow::ensure;
use proffer_tests::{Cluster, Teams, require_isolation, until};

use super::{NO_CNI, wait_for_text};

const SERVICE: &str = "
id: web
command: exec sleep 1000
cpus: 0.1
mem: 16
ports: [{name: http, allow: {}}]
readiness: {http: {port: http, path: /}, interval_seconds: 0.1}
sidecars: [{name: server, command: exec /usr/bin/python3 -m http.server $PORT0, cpus: 0.5, mem: 64}]
";

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn agents_of_one_host_keep_a_pod_private_and_grant_networks() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("private_ports_one_host").agents(2).agent_arg(NO_CNI);
    let mut teams = Teams::start(builder.agent_arg("--network-roles=default=a")).await?;
    for index in 0..2 {
        teams
            .cluster
            .agent(index)
            .spec_mut()
            .args
            .push(format!("--attributes=name:agent{index}"));
        teams.cluster.restart_agent(index).await?;
    }
    teams.start_services().await?;
    let (a, b) = (&teams.a, &teams.b);
    a.succeed(&["service", "run", "--wait=60", &teams.file("web.yaml", SERVICE)?])
        .await?;
    let shown = a.json(&["service", "show", "web"]).await?;
    let text = |field: &str| shown[0][field].as_str().unwrap_or_default();
    let (host, port) = (text("host"), text("ports").trim_start_matches("http:"));

    let connect = format!("import socket; socket.create_connection(('{host}', {port}), 30)");
    for index in 0..2 {
        let constraint = format!("name:CLUSTER:agent{index}");
        let run = [
            "run",
            "--mem=64",
            "--constraint",
            &constraint,
            "--",
            "/usr/bin/python3",
            "-c",
            &connect,
        ];
        a.succeed(&run).await?;
        let refused = b.run(&run).await?;
        let is_explained = refused.stderr.contains("which does not allow the role b");
        ensure!(refused.code == 1 && is_explained, "{refused:?}");
    }
    let url = format!("http://{host}:{port}/secret");
    let fetched = b.run(&["run", "--fetch", &url, "--", "true"]).await?;
    ensure!(fetched.text().contains("is a private port"), "{fetched:?}");

    let joined = b.run(&["run", "--network=default", "--", "true"]).await?;
    ensure!(joined.text().contains("is not granted to the role b"), "{joined:?}");
    let file = teams.file("guest.yaml", "{id: guest, command: sleep 1000, network: default}")?;
    b.succeed(&["service", "run", &file]).await?;
    wait_for_text(b, &["why", "guest"], "grant the network `default` to the role b").await?;

    // The port is public again for its next owner.
    a.succeed(&["service", "stop", "web"]).await?;
    let run = ["run", "--mem=64", "--", "/usr/bin/python3", "-c", &connect];
    let is_free = async || Ok(b.run(&run).await?.stderr.contains("ConnectionRefusedError"));
    until("the port to be public", is_free).await?;
    teams.stop().await
}
