//! A cluster on hosts that can fail. Processes are named by their kind: `m1` is a master, `a1` an agent, `s1` a scheduler of
//! services, and `jobs` that of streaming jobs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer::local::{LocalProcess, cgroups_left};
use proffer_identity::{Authority, JoinToken, Kind};
use proffer_proto::v1::TaskState;
use proffer_sdk::operator::OperatorClient;
use proffer_tests::front::web;
use proffer_tests::hosts::{Hosts, can_have_hosts};
use proffer_tests::http::{ask, request};
use proffer_tests::{DEADLINE, cluster, require_isolation};
use rustix::process::Signal;
use serde_json::Value;

use super::client::REQUEST_MAX;
use crate::{proffer, succeed, until};

const INSTANCES: u32 = 4;
/// Within which all is ready once the network is whole.
const READY_WITHIN: Duration = Duration::from_secs(10);

/// Which processes run where.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub(super) name: &'static str,
    /// Each host with its processes. `proxy` and `client` are added.
    pub(super) hosts: &'static [(&'static str, &'static [&'static str])],
    pub(super) master_flags: &'static [&'static str],
}

impl Layout {
    /// Starts the cluster, and runs a scenario on the host `client`.
    pub(super) fn run(
        self,
        scenario: impl AsyncFnOnce(Centre) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        require_isolation!();
        if !can_have_hosts() {
            return Ok(());
        }
        let directory = PathBuf::from(format!("/var/tmp/proffer-test-{}-{}", std::process::id(), self.name));
        std::fs::create_dir_all(&directory)?;
        let names = self.hosts.iter().map(|(host, _)| *host);
        let hosts = Hosts::new(&directory, &names.chain(["proxy", "client"]).collect::<Vec<_>>())?;
        // A thread of its own, and all threads that it starts, are on the client's host.
        let scenario = std::thread::spawn(move || {
            hosts.enter("client")?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async { scenario(Centre::start(self, hosts, directory).await?).await })
        });
        scenario.join().expect("the scenario does not panic")
    }

    /// The processes whose names begin with this letter.
    pub(super) fn all(self, kind: char) -> impl Iterator<Item = &'static str> {
        let processes = self.hosts.iter().flat_map(|(_, processes)| *processes);
        processes.copied().filter(move |process| process.starts_with(kind))
    }

    /// The host of a process, and all processes there.
    pub(super) fn machine(self, process: &str) -> (&'static str, &'static [&'static str]) {
        let found = self.hosts.iter().find(|(_, processes)| processes.contains(&process));
        *found.expect("a process of the layout")
    }
}

/// The hosts and what runs on them.
pub(super) struct Centre {
    pub(super) layout: Layout,
    pub(super) hosts: Hosts,
    pub(super) directory: PathBuf,
    program: PathBuf,
    pub(super) masters: String,
    join_token: String,
    processes: BTreeMap<&'static str, LocalProcess>,
    /// nginx, before what keeps its configuration.
    proxy: Vec<LocalProcess>,
}

impl Centre {
    async fn start(layout: Layout, hosts: Hosts, directory: PathBuf) -> anyhow::Result<Self> {
        let authority = Authority::generate();
        let mut centre = Self {
            layout,
            hosts,
            directory,
            program: cluster::built("proffer-under-test")?,
            masters: String::new(),
            join_token: JoinToken::new(Kind::Agent, None, None).sign(&authority).to_string(),
            processes: BTreeMap::new(),
            proxy: Vec::new(),
        };
        let masters: Vec<String> = layout.all('m').map(|master| centre.address(master, 5050)).collect();
        centre.masters = masters.join(",");
        for master in layout.all('m') {
            let work = centre.directory.join(master).join("work");
            std::fs::create_dir_all(&work)?;
            std::fs::write(work.join("cluster.key"), authority.to_pem())?;
        }
        for name in "masj".chars().flat_map(|kind| layout.all(kind)) {
            let (host, _) = layout.machine(name);
            let process = centre.hosts.start(host, name, &centre.program, &centre.args(name))?;
            centre.processes.insert(name, process);
        }
        for process in centre.processes.values_mut() {
            process.address(DEADLINE).await?;
        }
        centre.all_agents().await?;
        for (kind, command) in [('s', "service"), ('j', "stream")] {
            if layout.all(kind).next().is_some() {
                let connected = async || Ok(proffer(&centre.masters, &[command, "ls"]).await?.status.success());
                until("the schedulers", connected).await?;
            }
        }
        Ok(centre)
    }

    fn args(&self, name: &str) -> Vec<String> {
        let at = |port: u16| self.address(name, port);
        let below = |part: &str| self.directory.join(name).join(part).display().to_string();
        let masters = &self.masters;
        let mut args = match name.chars().next() {
            Some('m') => vec![
                "master".to_owned(),
                format!("--listen={}", at(5050)),
                format!("--work-dir={}", below("work")),
                format!("--peers={masters}"),
            ],
            Some('a') => vec![
                "agent".to_owned(),
                format!("--master={masters}"),
                format!("--listen={}", at(5051)),
                format!("--hostname={}", self.ip(name)),
                format!("--work-dir={}", below("work")),
                format!("--runtime-dir={}", below("run")),
                format!("--cgroup-root={}-{name}", self.cgroups()),
                format!("--writable={}", self.directory.display()),
                "--resources=cpus:4;mem:2048;disk:2048;ports:[31000-31049]".to_owned(),
                "--allow-root-tasks".to_owned(),
                format!("--join-token={}", self.join_token),
            ],
            Some('s') => vec![
                "services".to_owned(),
                format!("--master={masters}"),
                format!("--control={}", at(7000)),
            ],
            _ => vec![
                "streaming".to_owned(),
                format!("--master={masters}"),
                format!("--control={}", at(7100)),
                format!("--store={}", self.directory.join("snapshots").display()),
            ],
        };
        if name.starts_with('m') {
            args.extend(self.layout.master_flags.iter().map(|flag| (*flag).to_owned()));
            if std::env::var_os("PROFFER_OUTAGES").is_none() {
                args.extend(["--agent-ping-interval=1s", "--agent-ping-misses=20"].map(str::to_owned));
            }
        }
        args
    }

    fn cgroups(&self) -> String {
        format!("proffer-{}-{}", self.layout.name, std::process::id())
    }

    /// The IP address of the host of a process.
    pub(super) fn ip(&self, process: &str) -> String {
        self.hosts.address(self.layout.machine(process).0)
    }

    pub(super) fn address(&self, process: &str, port: u16) -> String {
        format!("{}:{port}", self.ip(process))
    }

    /// Runs a service behind nginx, and returns the address for clients.
    pub(super) async fn deploy(&mut self) -> anyhow::Result<String> {
        let mut spec = web("web", INSTANCES)?;
        spec.labels = [("proxy.http.listen".to_owned(), "8080".to_owned())].into();
        let file = self.directory.join("web.json");
        std::fs::write(&file, serde_json::to_vec(&spec)?)?;
        let run = ["service", "run", &file.display().to_string(), "--wait", "60"];
        succeed(&self.masters, &run).await?;

        let at = self.directory.join("nginx");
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
            self.program.display(),
            self.masters
        );
        self.shell("render", render)?;
        let made = at.join("services.conf");
        until("nginx's configuration", async || Ok(made.is_file())).await?;
        self.shell("nginx", format!("exec {nginx}"))?;
        let proxy = format!("{}:8080", self.hosts.address("proxy"));
        // A connection is not enough: `nginx -t` opens the port too.
        let answers = async || Ok(matches!(request(&proxy, "GET", "/api/items/1", "").await, Ok((200, _))));
        until("nginx to answer", answers).await?;
        Ok(proxy)
    }

    /// Runs a job that counts.
    pub(super) async fn deploy_job(&self) -> anyhow::Result<()> {
        let out = self.directory.join("numbers");
        let script = format!(
            "CREATE SOURCE source (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 100);
             CREATE SINK sink WITH (connector = 'files', path = '{}', format = 'json') AS SELECT n FROM source;",
            out.display()
        );
        let file = self.directory.join("numbers.sql");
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
        succeed(&self.masters, &[&run[..], &["--epoch-ms", "500", "--detach"]].concat()).await?;
        Ok(())
    }

    fn shell(&mut self, name: &str, line: String) -> anyhow::Result<()> {
        // What follows are parameters of the shell, which no line looks at.
        let args = ["-c".to_owned(), line];
        let process = self.hosts.start("proxy", name, "/bin/sh".as_ref(), &args)?;
        self.proxy.insert(0, process);
        Ok(())
    }

    /// Waits until the masters can use every agent.
    async fn all_agents(&self) -> anyhow::Result<()> {
        let mut operator = OperatorClient::new(self.masters.parse()?).timeout(DEADLINE);
        let all = async || {
            let agents = operator.get_agents().await?.agents;
            Ok(agents.iter().filter(|agent| agent.active).count() == self.layout.all('a').count())
        };
        until("all agents", all).await
    }

    /// Waits until the masters have given these agents up, not only missed them.
    pub(super) async fn given_up(&self, agents: &[&str]) -> anyhow::Result<()> {
        let lost: Vec<String> = agents.iter().map(|agent| self.ip(agent)).collect();
        let mut operator = OperatorClient::new(self.masters.parse()?).timeout(DEADLINE);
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

    pub(super) async fn leader(&self) -> anyhow::Result<&'static str> {
        let mut operator = OperatorClient::new(self.masters.parse()?).timeout(DEADLINE);
        operator.get_master().await?;
        let leader = operator.leader().context("a leader has an address")?;
        let is_it = |master: &&str| self.address(master, 5050) == leader;
        self.layout.all('m').find(is_it).context("the leader is one of ours")
    }

    /// Mends the network of these hosts, and waits until everything is ready as soon as it has to be.
    pub(super) async fn healed(&self, hosts: &[&str]) -> anyhow::Result<()> {
        for host in hosts {
            self.hosts.heal(host)?;
        }
        let healed = Instant::now();
        self.all_agents().await?;
        self.ready().await?;
        let took = healed.elapsed();
        println!("ready {took:?} after {hosts:?} came back");
        ensure!(
            took <= READY_WITHIN,
            "{hosts:?} came back, and it took {took:?} until all was ready"
        );
        Ok(())
    }

    /// Waits until the masters know a running task for every instance, and all are ready.
    pub(super) async fn replaced(&self) -> anyhow::Result<()> {
        let mut operator = OperatorClient::new(self.masters.parse()?).timeout(DEADLINE);
        let elsewhere = async || {
            let tasks = operator.get_state().await?.get_tasks.unwrap_or_default().tasks;
            let running = tasks.iter().filter(|task| task.state() == TaskState::TaskRunning);
            Ok(running.count() == INSTANCES as usize)
        };
        until("the replacements", elsewhere).await?;
        self.ready().await
    }

    /// Waits until all instances are ready.
    pub(super) async fn ready(&self) -> anyhow::Result<()> {
        let mut seen = Value::Null;
        let ready = async || {
            for scheduler in self.layout.all('s') {
                let control = self.address(scheduler, 7000);
                let asked = ask(&self.masters, &control, "GET", "/v1/services/web", "");
                if let Ok(Ok((200, service))) = tokio::time::timeout(REQUEST_MAX, asked).await {
                    let is_ready = service["ready"] == INSTANCES;
                    seen = service;
                    return Ok(is_ready);
                }
            }
            Ok(false)
        };
        let waited = until("all instances", ready).await;
        waited.with_context(|| format!("the service: {seen:#}"))
    }

    pub(super) fn process(&mut self, name: &str) -> &mut LocalProcess {
        self.processes.get_mut(name).expect("a process of the layout")
    }

    /// Starts a process again; stops it in order before, if it runs.
    pub(super) async fn restart(&mut self, name: &str) -> anyhow::Result<()> {
        let process = self.process(name);
        process.signal(Signal::TERM);
        process.wait(DEADLINE).await;
        process.restart()?;
        process.address(DEADLINE).await?;
        Ok(())
    }

    /// Ends the tasks with their agents, then the rest, and looks whether anything is left.
    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
        for process in &mut self.proxy {
            process.signal(Signal::TERM);
            process.wait(DEADLINE).await;
        }
        for agent in self.layout.all('a') {
            self.process(agent).signal(Signal::USR1);
        }
        for agent in self.layout.all('a') {
            self.process(agent).wait(DEADLINE).await;
        }
        let cgroups = self.cgroups();
        drop(self.processes);
        drop(self.hosts);
        let left = cgroups_left(&cgroups);
        ensure!(left.is_empty(), "cgroups are left: {left:?}");
        std::fs::remove_dir_all(&self.directory)?;
        Ok(())
    }
}
