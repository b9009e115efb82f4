//! The cluster of `docs/reference/cluster/manual-setup.md` on simulated machines, and the commands that an operator runs on it.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::machine::{Machines, Outcome};
use super::retry;
use crate::systemd::page::Shell;

/// The machines with a master and an agent. The first two also have a scheduler of each kind.
pub(super) const HOSTS: [&str; 3] = ["n1", "n2", "n3"];
pub(super) const SCHEDULERS: [&str; 3] = ["services", "jobs", "streaming"];
/// A machine that is powered off, except while it has a copy of another one's disk, or a moved member.
pub(super) const SPARE: &str = "n4";
/// The machine of the operator and the clients. No fault affects it.
pub(super) const CLIENT: &str = "client";

const AS_ADMINISTRATOR: &str = "export PROFFER_CREDENTIAL=@/srv/admin";
const OPERATION_SECONDS: u32 = 150;
const QUERY_SECONDS: u32 = 10;

const MASTER: &str = r#"
peers = ["n1:5050", "n2:5050", "n3:5050"]
listen = "0.0.0.0:5050"
agent_ping_interval = "2s"
snapshot_entries = 2000
"#;
const AGENT: &str = r#"
join_token = "@/srv/join-token"
listen = "0.0.0.0:5051"
resources = "cpus:2;mem:2048;disk:3000;ports:[31000-31099]"
writable = ["/srv/streams", "/srv/out"]
gc_delay = "2min"
"#;
const SCHEDULER_SETTINGS: [&str; 3] = [
    "control = \"0.0.0.0:8090\"",
    "control = \"0.0.0.0:5054\"",
    "control = \"0.0.0.0:5053\"\nstore = \"/srv/streams\"",
];
const MASTERS: &str = r#"master = ["n1:5050", "n2:5050", "n3:5050"]"#;

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) machines: Machines,
    /// The operator's commands and their output.
    transcript: File,
}

impl Cluster {
    /// Starts masters, agents and schedulers. The calling thread joins the network of [`CLIENT`].
    pub(super) fn start(directory: &Path, program: &Path) -> anyhow::Result<Self> {
        let machines = Machines::new(directory, &[&HOSTS[..], &[SPARE, CLIENT]].concat(), program)?;
        machines.network.enter(CLIENT)?;
        let transcript = File::create(directory.join("operator.log"))?;
        let cluster = Self { machines, transcript };
        for host in HOSTS.into_iter().chain([CLIENT]) {
            cluster.machines.power_on(host)?;
        }
        cluster.start_masters()?;
        for host in HOSTS.into_iter().chain([SPARE]) {
            let root = cluster.machines.cgroup_root(host);
            cluster.configure(host, "agent.toml", &format!("{MASTERS}{AGENT}cgroup_root = \"{root}\""))?;
        }
        for (kind, settings) in SCHEDULERS.into_iter().zip(SCHEDULER_SETTINGS) {
            let token = cluster.operate(&format!("proffer access add {kind} --scheduler"))?;
            let settings = format!("{MASTERS}\nrole = \"web\"\nuser = \"nobody\"\n{settings}");
            for host in &HOSTS[..2] {
                cluster.configure(host, &format!("{kind}.toml"), &settings)?;
                cluster.configure(host, &format!("{kind}.env"), &format!("PROFFER_CREDENTIAL={token}"))?;
            }
        }
        HOSTS.iter().try_for_each(|host| cluster.start_units(host))?;
        let schedulers = "proffer service ls; proffer job ls; proffer stream ls";
        retry("the schedulers", || cluster.query(schedulers))?;
        Ok(cluster)
    }

    fn start_masters(&self) -> anyhow::Result<()> {
        self.run(
            "n1",
            "install -d -m 1733 /srv/streams; install -d -m 777 /srv/out /srv/out/batch
            umask 077; proffer access key | tee cluster.key > /srv/cluster.key
            proffer access join --key cluster.key --ttl none --token > /srv/join-token",
        )?;
        for host in HOSTS {
            self.configure(host, "master.toml", MASTER)?;
            self.run(
                host,
                "install -d -m 700 -o proffer-master /var/lib/proffer/master
                install -m 600 -o proffer-master /srv/cluster.key /var/lib/proffer/master
                sync -f /var/lib; systemctl start proffer-master",
            )?;
        }
        self.until(
            "n1",
            "cp /var/lib/proffer/master/admin /srv; proffer access require-auth",
        )?;
        Ok(())
    }

    /// Writes a file in `/etc/proffer`, before the machine first reads it.
    fn configure(&self, host: &str, file: &str, text: &str) -> anyhow::Result<()> {
        let directory = self.machines.directory.join(host).join("etc/proffer");
        fs::create_dir_all(&directory)?;
        Ok(fs::write(directory.join(file), text)?)
    }

    /// Starts the units that a machine has settings for.
    pub(super) fn start_units(&self, host: &str) -> anyhow::Result<()> {
        let script = "for file in /etc/proffer/*.toml; do systemctl start proffer-$(basename $file .toml); done";
        self.run(host, script).map(drop)
    }

    pub(super) fn boot(&self, host: &str) -> anyhow::Result<()> {
        self.note(&format!("{host} boots"));
        self.machines.power_on(host)?;
        self.start_units(host)
    }

    /// Adds a line to the transcript, with the time of day in UTC.
    pub(super) fn note(&self, text: &str) {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let (hour, minute, second) = (now / 3600 % 24, now / 60 % 60, now % 60);
        let _ = writeln!(
            &self.transcript,
            "{hour:02}:{minute:02}:{second:02} {}",
            text.trim_end()
        );
    }

    /// Runs a script that may fail, and records it in the transcript.
    pub(super) fn attempt(&self, host: &str, script: &str) -> anyhow::Result<Outcome> {
        self.note(&format!("{host}$ {script}"));
        let credential = if host == CLIENT { AS_ADMINISTRATOR } else { "" };
        let outcome = self
            .machines
            .run(host, OPERATION_SECONDS, &format!("{credential}\n{script}"))?;
        self.note(&format!(
            "exit code {:?}\n{}{}",
            outcome.code, outcome.stdout, outcome.stderr
        ));
        Ok(outcome)
    }

    /// Runs a script as the administrator.
    pub(super) fn operate(&self, script: &str) -> anyhow::Result<String> {
        self.run(CLIENT, script)
    }

    /// Runs a short script as the administrator, without a record.
    pub(super) fn try_query(&self, script: &str) -> anyhow::Result<Outcome> {
        self.machines
            .run(CLIENT, QUERY_SECONDS, &format!("{AS_ADMINISTRATOR}\n{script}"))
    }

    /// The same, for a script that must succeed.
    pub(super) fn query(&self, script: &str) -> anyhow::Result<String> {
        self.try_query(script)?.success().with_context(|| script.to_owned())
    }

    /// The rows that a command prints as JSON.
    pub(super) fn list(&self, command: &str) -> anyhow::Result<Vec<Value>> {
        Ok(serde_json::from_str(&self.query(&format!("{command} -o json"))?)?)
    }

    /// A path below `/srv/out`, where tasks write.
    pub(super) fn output(&self, path: &str) -> PathBuf {
        self.machines.directory.join("shared/out").join(path)
    }

    /// The row of a machine's voting master in `proffer masters ls`.
    pub(super) fn master(&self, host: &str) -> anyhow::Result<Value> {
        let masters = self.list("proffer masters ls")?;
        let is_it = |master: &Value| master["address"] == format!("{host}:5050") && master["role"] == "voter";
        masters
            .into_iter()
            .find(is_it)
            .with_context(|| format!("{host} has no voter"))
    }

    /// The machine of the leading master.
    pub(super) fn leader(&self) -> anyhow::Result<&'static str> {
        retry("a leader", || {
            let masters = self.list("proffer masters ls")?;
            let leader = masters.iter().find(|master| master["leads"] == true);
            host_of(&leader.context("no master leads")?["address"])
        })
    }

    /// The id of the active agent on a machine.
    pub(super) fn agent_id(&self, host: &str) -> anyhow::Result<String> {
        let agents = self.list("proffer agents")?;
        let is_it = |agent: &&Value| agent["hostname"] == host && agent["state"] == "active";
        let agent = agents
            .iter()
            .find(is_it)
            .with_context(|| format!("{host} has no active agent"))?;
        Ok(text(&agent["id"]).to_owned())
    }

    /// The instances of a service, by index.
    pub(super) fn instances(&self, service: &str) -> anyhow::Result<Vec<Value>> {
        let mut instances = self.list(&format!("proffer service show {service}"))?;
        instances.sort_by_key(|instance| text(&instance["index"]).to_owned());
        Ok(instances)
    }

    /// The client addresses of a service. Fails unless exactly `count` instances exist and are ready.
    pub(super) fn ready_addresses(&self, service: &str, count: usize) -> anyhow::Result<Vec<SocketAddr>> {
        let instances = self.instances(service)?;
        let is_ready = instances.len() == count && instances.iter().all(|instance| instance["ready"] == true);
        ensure!(is_ready, "{service} is not ready: {}", Value::from(instances));
        let address = |instance: &Value| {
            let ip = self.machines.network.address(host_of(&instance["host"])?);
            Ok(format!("{ip}:{}", port(instance, "client")?).parse()?)
        };
        instances.iter().map(address).collect()
    }

    /// The machine of the single-copy database.
    pub(super) fn database_host(&self) -> anyhow::Result<&'static str> {
        retry("the host of the database", || {
            host_of(&self.instances("db")?.first().context("db has no instance")?["host"])
        })
    }
}

impl Shell for Cluster {
    fn run(&self, host: &str, script: &str) -> anyhow::Result<String> {
        let outcome = self.attempt(host, script)?;
        outcome.success().with_context(|| format!("on {host}: {script}"))
    }

    fn until(&self, host: &str, script: &str) -> anyhow::Result<String> {
        retry("a command to succeed", || self.run(host, script))
    }
}

/// A JSON string, or the empty string.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The machine of a host name or an address.
pub(super) fn host_of(value: &Value) -> anyhow::Result<&'static str> {
    let found = HOSTS.into_iter().find(|host| text(value).starts_with(host));
    found.with_context(|| format!("{value} is no machine of the cluster"))
}

/// The number of an instance's named port.
pub(super) fn port<'a>(instance: &'a Value, name: &str) -> anyhow::Result<&'a str> {
    let mut ports = text(&instance["ports"]).split([',', ' ']);
    let number = ports.find_map(|port| port.strip_prefix(name)?.strip_prefix(':'));
    number.with_context(|| format!("{instance} has no port {name}"))
}
