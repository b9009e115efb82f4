//! Databases and their clients on `proffer dev`: volumes, fixed ports, names, and reports of refused binds.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::ensure;
use proffer_http::client::Request;
use proffer_tests::{DEADLINE, require_isolation};
use tokio::net::UdpSocket;

use super::Dev;
use crate::networks::on_hosts;
use crate::{proffer, succeed};

const RESOURCES: [&str; 2] = ["--resources", "cpus:2;mem:1024;disk:512"];

impl Dev {
    async fn submit(&self, spec: &str, flags: &[&str]) -> anyhow::Result<()> {
        let file = self.directory.join("service.yaml").display().to_string();
        std::fs::write(&file, spec)?;
        succeed(&self.master, &[&["service", "run", &file], flags].concat()).await?;
        Ok(())
    }

    /// Repeats a command until its standard output contains the text.
    async fn until_output(&self, args: &[&str], text: &str) -> anyhow::Result<String> {
        let started = std::time::Instant::now();
        loop {
            let output = proffer(&self.master, args).await?;
            let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
            if stdout.contains(text) {
                return Ok(stdout);
            }
            ensure!(started.elapsed() < DEADLINE, "no {text:?} from {args:?}: {output:?}");
        }
    }

    /// Returns the file `starts` of the member on each agent.
    async fn starts(&self) -> anyhow::Result<Vec<String>> {
        self.until_output(&["why", "store"], "2 of 2 instances").await?;
        let mut files = Vec::new();
        for agent in &self.agents {
            let response = Request::get(format!("{agent}:2181"), "/starts").send().await?;
            files.push(String::from_utf8_lossy(&response.body).into_owned());
        }
        Ok(files)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn members_share_a_fixed_port_and_keep_their_volumes_over_a_restart() -> anyhow::Result<()> {
    require_isolation!();
    let args = [&RESOURCES[..], &["--agents", "2"]].concat();
    let dev = Dev::start("dev-members", &args).await?;
    // The server binds a wildcard, and its own check asks for localhost.
    let spec = r#"
        id: store
        command: cd data && echo {{host}} >> starts && exec python3 -m http.server 2181
        instances: 2
        mem: 64
        ports: [{name: client, port: 2181}, {name: other}]
        volumes: [{path: data, persistent: {size: 16}}]
        health: {http: {port: client, path: /starts}}
        readiness: {command: "python3 -c 'import socket; socket.create_connection((\"127.0.0.1\", 2181))'"}
        update: {min_ready_seconds: 0}
    "#;
    dev.submit(spec, &["--wait", "60"]).await?;
    let agents = dev.agents.clone();
    let expected = |starts| Vec::from_iter(agents.iter().map(|agent| format!("{agent}\n").repeat(starts)));
    assert_eq!(dev.starts().await?, expected(1));
    let (shown, _) = succeed(&dev.master, &["service", "show", "store"]).await?;
    ensure!(
        shown.contains("other:31000") && shown.contains("other:31500"),
        "{shown}"
    );

    dev.interrupt().await?;
    let dev = Dev::start("dev-members", &args).await?;
    assert_eq!(dev.starts().await?, expected(2));
    dev.stop().await
}

/// Starts a resolver on the loopback interface that gives every name this address.
async fn resolver(address: Ipv4Addr) -> anyhow::Result<SocketAddr> {
    let socket = UdpSocket::bind("127.0.0.1:0").await?;
    let listening = socket.local_addr()?;
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let name_bytes = buffer[12..length].iter().take_while(|byte| **byte != 0).count();
            let mut response = buffer[..12 + name_bytes + 5].to_vec();
            let is_type_a = response.ends_with(&[0, 1, 0, 1]);
            response[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, is_type_a.into(), 0, 0, 0, 0]);
            if is_type_a {
                response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4]);
                response.extend(address.octets());
            }
            let _ = socket.send_to(&response, client).await;
        }
    });
    Ok(listening)
}

/// Runs on a simulated host, because the default network changes the host's network.
#[test]
#[ignore = "run by .ci/run frameworks"]
fn tasks_resolve_services_and_other_names_with_any_image_and_network() -> anyhow::Result<()> {
    require_isolation!();
    on_hosts("dev-names-hosts", |_| resolve_names())
}

async fn resolve_names() -> anyhow::Result<()> {
    let images = tempfile::tempdir_in("/var/tmp")?;
    proffer::local::pack(Path::new("/usr/bin/getent"), &images.path().join("getent"))?;
    let other = Ipv4Addr::new(127, 38, 0, 7);
    let (images, resolver) = (images.path().display().to_string(), resolver(other).await?.to_string());
    let no_networks = format!("--cni-config-dir={images}");
    let flags = ["--image-dir", &images, "--", "--container-dns", &resolver, &no_networks];
    let dev = Dev::start("dev-names", &[&RESOURCES[..], &flags].concat()).await?;
    let spec =
        "{id: zk, command: exec sleep 1000, mem: 32, members: {publish_unready: true}, readiness: {command: 'false'}}";
    dev.submit(spec, &[]).await?;

    let agent = format!("{} ", dev.agents[0]);
    let command = [
        "--",
        "/usr/bin/getent",
        "hosts",
        "0.zk.services.proffer",
        "other.example",
    ];
    for place in [
        &[][..],
        &["--network", "default"],
        &["--image", "getent"],
        &["--image", "getent", "--network", "default"],
    ] {
        let found = dev.until_output(&[&["run"], place, &command].concat(), &agent).await?;
        let addresses = Vec::from_iter(found.lines().filter_map(|line| line.split(' ').next()));
        assert_eq!(addresses, [agent.trim(), &other.to_string()], "{place:?}");
    }
    dev.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_refused_bind_is_reported() -> anyhow::Result<()> {
    require_isolation!();
    const REPORT: &str = "tried to bind port 6066, which is not among its ports";
    const BIND: &str = r#"python3 -c 'import socket; socket.socket().bind(("127.0.0.1", 6066))'"#;
    let dev = Dev::start("dev-binds", &RESOURCES).await?;

    let (_, errors) = succeed(&dev.master, &["run", "--", "sh", "-c", &format!("{BIND}; true")]).await?;
    ensure!(errors.matches(REPORT).count() == 1, "{errors}");
    let log = std::fs::read_to_string(dev.directory.join("agent-0/log"))?;
    ensure!(log.contains(REPORT), "{log}");

    let spec = |id, command: String| serde_json::json!({"id": id, "command": command, "mem": 64}).to_string();
    dev.submit(&spec("spark", format!("{BIND}; {BIND}; exec sleep 1000")), &[])
        .await?;
    dev.submit(&spec("strict", BIND.to_owned()), &[]).await?;
    let twice = format!("{REPORT} (2 attempts)");
    dev.until_output(&["service", "show", "spark"], &format!("spark.0 {twice}"))
        .await?;
    dev.until_output(&["why", "spark"], &twice).await?;
    dev.until_output(&["service", "show", "strict"], &format!("exited with code 1; {REPORT}"))
        .await?;
    dev.stop().await
}
