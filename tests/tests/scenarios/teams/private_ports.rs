//! Private ports: who reaches them, on one host and across hosts, and while processes and links fail.

mod cost;
mod one_host;

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_tests::site::{Layout, Site};
use proffer_tests::{Caller, until};
use serde_json::{Value, json};

const LAYOUT: Layout = Layout {
    name: "private-ports",
    hosts: &[
        ("control", &["m1", "s1"]),
        ("one", &["a1"]),
        ("two", &["a2"]),
        ("plain", &["a3"]),
    ],
    master_flags: &[],
};

/// CNI networks of the machine would make the default network unavailable.
const NO_CNI: &str = "--cni-config-dir=/proc/nonexistent";
/// The host ports of the servers in the host's and in the default network.
const PORTS: [u16; 2] = [31_040, 31_041];

/// A TCP and UDP echo server on the port `$2`. It creates a file `$1-TEXT` for each text that it receives.
const SERVER: &str = r#"
import functools, select, socket, sys
def listen(kind):
    server = socket.socket(socket.AF_INET6, kind)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    server.bind(("::", int(sys.argv[2])))
    return server
@functools.cache
def seen(text):
    if text:
        open(sys.argv[1] + "-" + text.decode(), "w").close()
    return text
datagrams, server, connections = listen(socket.SOCK_DGRAM), listen(socket.SOCK_STREAM), []
server.listen(1000)
while True:
    for ready in select.select([datagrams, server, *connections], [], [])[0]:
        try:
            if ready is server:
                connections.append(server.accept()[0])
            elif ready is datagrams:
                text, peer = ready.recvfrom(99)
                ready.sendto(seen(text), peer)
            else:
                connections.remove(ready)
                with ready:
                    ready.send(seen(ready.recv(99)))
        except OSError:
            pass
"#;

/// A client that sends its name `$2` to the targets in the file `$1.request`, and writes the outcomes to `$1.response`.
/// In between it sends the name to the targets in its other arguments, without waiting.
const CLIENT: &str = r#"
import os, socket, sys, time
def send(target, kind, timeout):
    host, port = target.rsplit(":", 1)
    with socket.socket(socket.AF_INET6 if "[" in host else socket.AF_INET, kind) as client:
        address = (host.strip("[]"), int(port))
        client.settimeout(timeout)
        try:
            if kind == socket.SOCK_STREAM:
                client.connect(address)
            client.sendto(sys.argv[2].encode(), address)
            return "open" if client.recv(99) else "closed"
        except PermissionError:
            return "refused"
        except OSError:
            return "silent"
KINDS = [socket.SOCK_STREAM, socket.SOCK_DGRAM]
while True:
    if os.path.exists(sys.argv[1] + ".request"):
        targets = open(sys.argv[1] + ".request").read().split()
        os.remove(sys.argv[1] + ".request")
        with open(sys.argv[1] + ".new", "w") as file:
            for outcome in (send(target, kind, 1) for target in targets for kind in KINDS):
                print(outcome, file=file)
                if outcome == "silent":
                    break
        os.rename(sys.argv[1] + ".new", sys.argv[1] + ".response")
    for target in sys.argv[3:]:
        for kind in KINDS:
            send(target, kind, 0.002)
    time.sleep(0.05)
"#;

/// A running [`CLIENT`].
struct Client {
    name: String,
    role: &'static str,
    agent: &'static str,
    /// The endpoints at which it can reach the servers.
    targets: Vec<String>,
}

impl Client {
    /// Returns the outcome for each target, over TCP and over UDP, up to the first that is silent.
    async fn probe(&self, site: &Site) -> anyhow::Result<String> {
        let file = |suffix: &str| site.data.join("clients").join(format!("{}.{suffix}", self.name));
        fs::write(file("draft"), self.targets.join(" "))?;
        fs::rename(file("draft"), file("request"))?;
        until("the client's response", async || Ok(file("response").exists())).await?;
        let outcomes = fs::read_to_string(file("response"))?;
        fs::remove_file(file("response"))?;
        Ok(outcomes)
    }

    async fn wait_for(&self, site: &Site, outcome: &str) -> anyhow::Result<()> {
        let mut last = String::new();
        let waited = until(outcome, async || {
            last = self.probe(site).await?;
            Ok(last.lines().all(|other| other == outcome))
        });
        let waited = waited.await;
        waited.with_context(|| format!("{} got `{last}` from {:?}", self.name, self.targets))
    }
}

/// Submits a service that runs on one agent.
async fn run_on(site: &Site, caller: &Caller, agent: &str, mut spec: Value) -> anyhow::Result<()> {
    spec["constraints"] = json!([["hostname", "CLUSTER", site.ip(agent)]]);
    (spec["cpus"], spec["mem"], spec["limits"]) = (json!(0.1), json!(48), json!({"cpus": 2}));
    let file = site.data.join("service.json");
    fs::write(&file, spec.to_string())?;
    caller.succeed(&["service", "run", &file.display().to_string()]).await?;
    Ok(())
}

async fn run_servers(site: &Site, log: &str, role: &str) -> anyhow::Result<()> {
    let log = site.data.join("seen").join(log);
    for (id, port, inner) in [("db", PORTS[0], PORTS[0]), ("box", PORTS[1], 80)] {
        let allow = json!({"roles": [role], "networks": [site.hosts.address("client")]});
        let mut spec = json!({
            "id": id, "argv": ["/usr/bin/python3", "-c", SERVER, log, inner.to_string()],
            "ports": [{"name": "client", "port": port, "allow": allow}],
            "readiness": {"tcp": {"port": "client"}, "interval_seconds": 0.1},
            "drain_seconds": 0, "update": {"minimum_healthy": 0, "min_ready_seconds": 0},
        });
        if port != inner {
            let mapping = |protocol| json!({"port": "client", "container_port": inner, "protocol": protocol});
            spec["port_mappings"] = json!(["tcp", "udp"].map(mapping));
        }
        run_on(site, &site.user, "a1", spec).await?;
    }
    Ok(())
}

/// Waits until a command prints a text.
async fn wait_for_text(caller: &Caller, args: &[&str], text: &str) -> anyhow::Result<()> {
    let mut last = String::new();
    let waited = until(text, async || {
        last = caller.run(args).await?.text();
        Ok(last.contains(text))
    });
    let waited = waited.await;
    waited.with_context(|| format!("{args:?} printed {last}"))
}

/// Restarts an agent without the isolator that private ports need.
async fn disable_enforcement(site: &mut Site, agent: &str) -> anyhow::Result<()> {
    let isolation = "--isolation=cpu,memory,pids,devices,network,namespaces,filesystem,volumes,capabilities,user";
    site.process(agent).spec_mut().args.push(isolation.to_owned());
    site.restart(agent).await?;
    site.wait_for_agents().await
}

/// Fails if a client whose name begins with one of `prefixes` has reached the servers that log as `log`.
fn ensure_unseen(site: &Site, log: &str, prefixes: &[&str]) -> anyhow::Result<()> {
    for entry in fs::read_dir(site.data.join("seen"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_forbidden = prefixes
            .iter()
            .any(|prefix| name.starts_with(&format!("{log}-{prefix}")));
        ensure!(!is_forbidden, "a server has received {name}");
    }
    Ok(())
}

async fn start_clients(site: &Site) -> anyhow::Result<(Vec<Client>, Caller)> {
    let public = PORTS.map(|port| site.address("a1", port));
    let analyst = site.admin.add("anna", &["--role", "analytics/etl"]).await?;
    let other = site.admin.add("bert", &["--role", "b"]).await?;
    let mut clients = Vec::new();
    for (role, caller) in [("analytics", &analyst), ("b", &other)] {
        for (agent, network) in [
            ("a1", "host"),
            ("a1", "default"),
            ("a2", "host"),
            ("a2", "default"),
            ("a3", "host"),
        ] {
            let name = format!("{role}-{agent}-{network}");
            let mut targets = public.to_vec();
            match (agent, network) {
                ("a1", "host") => {
                    targets.extend(
                        ["127.0.0.1", "127.9.9.9"]
                            .map(|ip| PORTS.map(|port| format!("{ip}:{port}")))
                            .concat(),
                    );
                    targets.extend(["[::1]", "[fd76::1]", "[::ffff:127.0.0.1]"].map(|ip| format!("{ip}:{}", PORTS[0])));
                }
                ("a1", _) => targets.extend(PORTS.map(|port| format!("169.254.1.1:{port}"))),
                ("a2", "host") => targets.push(format!("[fd76::1]:{}", PORTS[0])),
                _ => {}
            }
            let files = site.data.join("clients").join(&name).display().to_string();
            let argv = ["/usr/bin/python3", "-c", CLIENT, &files, &name].map(str::to_owned);
            let argv = [&argv[..], &public[..]].concat();
            run_on(
                site,
                caller,
                agent,
                json!({"id": name, "argv": argv, "network": network}),
            )
            .await?;
            clients.push(Client {
                name,
                role,
                agent,
                targets,
            });
        }
    }
    Ok((clients, other))
}

/// Waits until the clients on agents that enforce private ports get the outcome of their role.
async fn wait_for_all(site: &Site, clients: &[Client], allowed: &str) -> anyhow::Result<()> {
    for client in clients.iter().filter(|client| client.agent != "a3") {
        client
            .wait_for(site, if client.role == allowed { "open" } else { "refused" })
            .await?;
    }
    Ok(())
}

#[test]
#[ignore = "run by .ci/run teams"]
fn a_private_port_admits_only_its_roles_and_networks() -> anyhow::Result<()> {
    LAYOUT.run(async |site: &mut Site| {
        for name in ["clients", "seen"] {
            fs::create_dir(site.data.join(name))?;
            fs::set_permissions(
                site.data.join(name),
                std::os::unix::fs::PermissionsExt::from_mode(0o777),
            )?;
        }
        for (host, address) in [("one", "fd76::1/64"), ("two", "fd76::2/64")] {
            let mut command = Command::new("nsenter");
            command.arg(format!("--net={}", site.hosts.namespace_file(host).display()));
            command.args(["ip", "address", "add", address, "dev", "eth0", "nodad"]);
            ensure!(command.status()?.success(), "failed to add {address}");
        }
        for agent in ["a1", "a2"] {
            site.process(agent).spec_mut().args.push(NO_CNI.to_owned());
            site.restart(agent).await?;
        }
        disable_enforcement(site, "a3").await?;
        // The clients send from before the servers' first second.
        let (mut clients, other) = start_clients(site).await?;
        run_servers(site, "first", "analytics").await?;
        wait_for_all(site, &clients, "analytics").await?;
        check_other_paths(site, &mut clients).await?;
        check_reports(site, &other).await?;

        // The kernel keeps enforcing without agents and masters, and so do the agents before they find a master.
        for process in ["a1", "a2", "m1"] {
            site.process(process).kill();
        }
        wait_for_all(site, &clients, "analytics").await?;
        for process in ["a1", "a2", "m1"] {
            site.restart(process).await?;
            wait_for_all(site, &clients, "analytics").await?;
        }
        site.wait_for_agents().await?;
        site.user.retry(&["service", "ls"]).await?;

        // An agent that is cut off from the masters still has the old rule, so the servers do not admit its host.
        site.hosts.cut("two", &["control"])?;
        run_servers(site, "second", "b").await?;
        let (near, far): (Vec<Client>, Vec<Client>) = clients.into_iter().partition(|client| client.agent == "a1");
        wait_for_all(site, &near, "b").await?;
        far[0].wait_for(site, "silent").await?;
        site.hosts.heal("two")?;
        wait_for_all(site, &far, "b").await?;
        ensure_unseen(site, "first", &["b-", "analytics-a3"])?;
        ensure_unseen(site, "second", &["analytics-", "b-a3"])
    })
}

/// Checks a container's own address, an agent that does not enforce, and hosts outside the cluster.
async fn check_other_paths(site: &Site, clients: &mut [Client]) -> anyhow::Result<()> {
    let inside = ["service", "exec", "box", "--"];
    let address = site.user.succeed(&[&inside[..], &["hostname", "-I"]].concat()).await?;
    let own_loopback = [
        "/usr/bin/python3",
        "-c",
        "import socket; socket.create_connection(('127.0.0.1', 80), 30)",
    ];
    site.user.succeed(&[&inside[..], &own_loopback].concat()).await?;
    for client in clients.iter_mut().filter(|client| client.name.ends_with("a1-host")) {
        client.targets.push(format!("{}:80", address.trim()));
        client
            .wait_for(site, if client.role == "b" { "refused" } else { "open" })
            .await?;
        client.targets.pop();
    }
    for port in PORTS {
        let address: SocketAddr = site.address("a1", port).parse()?;
        let connects = || TcpStream::connect_timeout(&address, Duration::from_millis(300)).is_ok();
        until("a client in `networks`", async || Ok(connects())).await?;
        let from_control = std::thread::scope(|scope| {
            let thread = scope.spawn(|| site.hosts.enter("control").map(|()| connects()));
            thread.join().expect("a connection attempt does not panic")
        });
        ensure!(!from_control?, "a host outside `networks` has reached {address}");
    }
    Ok(())
}

async fn check_reports(site: &Site, other: &Caller) -> anyhow::Result<()> {
    wait_for_text(
        other,
        &["service", "show", "b-a2-host"],
        "which does not allow the role b (",
    )
    .await?;
    wait_for_text(
        &site.user,
        &["service", "show", "db"],
        "refused a connection to its private port 31040",
    )
    .await?;
    for id in ["db", "box"] {
        let is_ready = async || {
            Ok(site
                .user
                .json(&["service", "show", id])
                .await?
                .to_string()
                .contains("\"ready\":true"))
        };
        until("a readiness check of a private port", is_ready).await?;
    }
    let spec = json!({"id": "misplaced", "command": "sleep 1000", "ports": [{"name": "a", "allow": {}}]});
    run_on(site, &site.user, "a3", spec).await?;
    wait_for_text(&site.user, &["why", "misplaced"], "cannot enforce private ports").await
}
