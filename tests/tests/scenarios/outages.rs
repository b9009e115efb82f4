//! Twelve hosts with a service behind a proxy and a streaming job, whose network and power fail while requests come.
//!
//! Whatever fails, a new request reaches an instance within two seconds while one can be reached. Only requests that were already
//! with a host that is lost may fail. Everything is ready again ten seconds after the network is whole, and the job never stands
//! still for more than ten seconds.
//!
//! The test command lets masters give up silent agents after some seconds. `PROFFER_OUTAGES=full` leaves them the time that they
//! have by default, and takes ten minutes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer::local::{LocalProcess, cgroups_left};
use proffer_identity::{Authority, JoinToken, Kind};
use proffer_sdk::operator::OperatorClient;
use proffer_tests::front::web;
use proffer_tests::hosts::{Hosts, can_have_hosts};
use proffer_tests::http::{ask, request};
use proffer_tests::{DEADLINE, cluster, require_isolation};
use rustix::process::Signal;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::{proffer, succeed, until};

const MASTERS: [&str; 3] = ["m1", "m2", "m3"];
const AGENTS: [&str; 4] = ["a1", "a2", "a3", "a4"];
const HOSTS: [&str; 12] = [
    "m1", "m2", "m3", "a1", "a2", "a3", "a4", "s1", "s2", "jobs", "proxy", "client",
];
const INSTANCES: u32 = 4;

/// Within which a new request is answered.
const REQUEST_MAX: Duration = Duration::from_secs(2);
/// Within which all is ready once the network is whole.
const READY_WITHIN: Duration = Duration::from_secs(10);
/// For how long the job may stand still.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);
/// How often a request begins.
const REQUEST_EVERY: Duration = Duration::from_millis(50);

#[test]
fn requests_are_answered_whatever_host_or_link_fails() -> anyhow::Result<()> {
    require_isolation!();
    if !can_have_hosts() {
        return Ok(());
    }
    let directory = PathBuf::from(format!("/var/tmp/proffer-test-{}-outages", std::process::id()));
    std::fs::create_dir_all(&directory)?;
    let hosts = Hosts::new(&directory, &HOSTS)?;
    // A thread of its own, and all threads that it starts, are on the client's host.
    let scenario = std::thread::spawn(move || {
        hosts.enter("client")?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(scenario(hosts, directory))
    });
    scenario.join().expect("the scenario does not panic")
}

async fn scenario(hosts: Hosts, directory: PathBuf) -> anyhow::Result<()> {
    let mut centre = Centre::start(hosts, directory).await?;
    centre.deploy().await?;
    let client = Client::start(centre.address("proxy", 8080));
    until("the first answers", async || Ok(client.answered() >= 20)).await?;
    let job = Watch::start(centre.masters.clone(), centre.address("jobs", 7100));

    client.fault("a1 is cut off", || centre.hosts.cut("a1", &[]))?;
    centre.given_up(&["a1"]).await?;
    centre.healed(&["a1"]).await?;

    client.fault("a2 has no power", || centre.hosts.power_off("a2"))?;
    centre.given_up(&["a2"]).await?;
    centre.restart("a2").await?;
    centre.healed(&["a2"]).await?;

    let leader = centre.leader().await?;
    client.fault("the leader is cut off", || centre.hosts.cut(leader, &[]))?;
    until("another leader", async || Ok(centre.leader().await? != leader)).await?;
    centre.healed(&[leader]).await?;
    job.finish(&centre).await?;

    // Workers write down with the masters which snapshot counts, so the job has to wait for them.
    client.fault("masters and agents do not see each other", || {
        AGENTS.iter().try_for_each(|agent| centre.hosts.cut(agent, &MASTERS))
    })?;
    // The next leader knows the agents from the registry alone.
    let leader = centre.leader().await?;
    centre.restart(leader).await?;
    centre.given_up(&AGENTS).await?;
    centre.healed(&AGENTS).await?;

    let job = Watch::start(centre.masters.clone(), centre.address("jobs", 7100));
    for host in ["m1", "a1", "s1", "m2", "a2", "jobs", "s2", "m3", "a3", "a4"] {
        centre.restart(host).await?;
        centre.ready().await?;
    }
    let a3 = centre.hosts.address("a3");
    succeed(&centre.masters, &["agents", "drain", &a3]).await?;
    centre.ready().await?;
    job.finish(&centre).await?;
    client.finish().await?;
    centre.stop().await
}

/// The hosts and what runs on them.
struct Centre {
    hosts: Hosts,
    directory: PathBuf,
    program: PathBuf,
    masters: String,
    join_token: String,
    processes: BTreeMap<&'static str, LocalProcess>,
    /// nginx, before what keeps its configuration.
    proxy: Vec<LocalProcess>,
}

impl Centre {
    async fn start(hosts: Hosts, directory: PathBuf) -> anyhow::Result<Self> {
        let masters = MASTERS
            .map(|master| format!("{}:5050", hosts.address(master)))
            .join(",");
        let mut centre = Self {
            hosts,
            directory,
            program: cluster::built("proffer-under-test")?,
            masters,
            join_token: String::new(),
            processes: BTreeMap::new(),
            proxy: Vec::new(),
        };
        let authority = Authority::generate();
        centre.join_token = JoinToken::new(Kind::Agent, None, None).sign(&authority).to_string();
        for master in MASTERS {
            let work = centre.directory.join(master).join("work");
            std::fs::create_dir_all(&work)?;
            std::fs::write(work.join("cluster.key"), authority.to_pem())?;
        }
        for host in MASTERS.into_iter().chain(AGENTS).chain(["s1", "s2", "jobs"]) {
            let args = centre.args(host);
            let process = centre.hosts.start(host, "proffer", &centre.program, &args)?;
            centre.processes.insert(host, process);
        }
        for process in centre.processes.values_mut() {
            process.address(DEADLINE).await?;
        }
        let all = async || Ok(centre.active().await?.len() == AGENTS.len());
        until("all agents", all).await?;
        for schedulers in ["service", "stream"] {
            let connected = async || Ok(proffer(&centre.masters, &[schedulers, "ls"]).await?.status.success());
            until("the schedulers", connected).await?;
        }
        Ok(centre)
    }

    fn args(&self, host: &str) -> Vec<String> {
        let at = |port: u16| format!("{}:{port}", self.hosts.address(host));
        let below = |name: &str| self.directory.join(host).join(name).display().to_string();
        let masters = &self.masters;
        let mut args = match host.chars().next() {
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
                format!("--hostname={}", self.hosts.address(host)),
                format!("--work-dir={}", below("work")),
                format!("--runtime-dir={}", below("run")),
                format!("--cgroup-root={}-{host}", self.cgroups()),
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
        if host.starts_with('m') {
            // Whoever leads, silent agents are given up.
            args.push("--agent-reregister-timeout=20s".to_owned());
            if std::env::var_os("PROFFER_OUTAGES").is_none() {
                args.extend(["--agent-ping-interval=1s", "--agent-ping-misses=20"].map(str::to_owned));
            }
        }
        args
    }

    fn cgroups(&self) -> String {
        format!("proffer-outages-{}", std::process::id())
    }

    fn address(&self, host: &str, port: u16) -> String {
        format!("{}:{port}", self.hosts.address(host))
    }

    /// A service behind nginx, and a job that counts.
    async fn deploy(&mut self) -> anyhow::Result<()> {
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
        let proxy = self.address("proxy", 8080);
        until("nginx to listen", async || Ok(TcpStream::connect(&proxy).await.is_ok())).await?;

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

    /// The addresses of the agents that the masters can use.
    async fn active(&self) -> anyhow::Result<Vec<String>> {
        let mut operator = OperatorClient::new(self.masters.parse()?).timeout(DEADLINE);
        let agents = operator.get_agents().await?.agents;
        let active = agents.into_iter().filter(|agent| agent.active);
        Ok(active.map(|agent| agent.agent_info.hostname).collect())
    }

    /// Waits until the masters have given these agents up, not only missed them.
    async fn given_up(&self, agents: &[&str]) -> anyhow::Result<()> {
        let lost: Vec<String> = agents.iter().map(|agent| self.hosts.address(agent)).collect();
        let mut operator = OperatorClient::new(self.masters.parse()?).timeout(DEADLINE);
        let patience = Instant::now() + 3 * DEADLINE;
        while Instant::now() < patience {
            let known = operator.get_agents().await?.unreachable_agents;
            let is_given_up = |host: &String| known.iter().any(|agent| agent.agent_info.hostname == *host);
            if lost.iter().all(is_given_up) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        anyhow::bail!("the masters do not give up {agents:?}")
    }

    async fn leader(&self) -> anyhow::Result<&'static str> {
        let mut operator = OperatorClient::new(self.masters.parse()?).timeout(DEADLINE);
        operator.get_master().await?;
        let leader = operator.leader().context("a leader has an address")?;
        let is_it = |master: &&str| self.address(master, 5050) == leader;
        MASTERS.into_iter().find(is_it).context("the leader is one of ours")
    }

    /// Mends the network of these hosts, and waits until everything is ready as soon as it has to be.
    async fn healed(&self, hosts: &[&str]) -> anyhow::Result<()> {
        for host in hosts {
            self.hosts.heal(host)?;
        }
        let healed = Instant::now();
        let all = async || Ok(self.active().await?.len() == AGENTS.len());
        until("all agents", all).await?;
        self.ready().await?;
        let took = healed.elapsed();
        println!("ready {took:?} after {hosts:?} came back");
        ensure!(
            took <= READY_WITHIN,
            "{hosts:?} came back, and it took {took:?} until all was ready"
        );
        Ok(())
    }

    /// Waits until all agents are there and all instances are ready.
    async fn ready(&self) -> anyhow::Result<()> {
        let mut seen = Value::Null;
        let ready = async || {
            for scheduler in ["s1", "s2"] {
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

    /// Starts what runs on a host again; ends it in order before, where it runs.
    async fn restart(&mut self, host: &'static str) -> anyhow::Result<()> {
        let process = self.processes.get_mut(host).context("a host with a process")?;
        process.signal(Signal::TERM);
        process.wait(DEADLINE).await;
        process.restart()?;
        process.address(DEADLINE).await?;
        Ok(())
    }

    /// Ends the tasks with their agents, then the rest, and looks whether anything is left.
    async fn stop(mut self) -> anyhow::Result<()> {
        for process in &mut self.proxy {
            process.signal(Signal::TERM);
            process.wait(DEADLINE).await;
        }
        for agent in AGENTS {
            self.processes.get_mut(agent).context("an agent")?.signal(Signal::USR1);
        }
        for agent in AGENTS {
            self.processes.get_mut(agent).context("an agent")?.wait(DEADLINE).await;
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

/// One request.
#[derive(Debug, Clone)]
struct Sample {
    began: Instant,
    took: Duration,
    /// Why it failed.
    failure: Option<String>,
}

/// Somebody who asks again and again, each time on a new connection.
struct Client {
    samples: Arc<Mutex<Vec<Sample>>>,
    /// What was done to the hosts, and when it began and was done.
    faults: Mutex<Vec<(&'static str, Instant, Instant)>>,
    asking: tokio::task::JoinHandle<()>,
}

impl Client {
    fn start(proxy: String) -> Self {
        let samples: Arc<Mutex<Vec<Sample>>> = Arc::default();
        let of_task = samples.clone();
        let asking = tokio::spawn(async move {
            let mut next = tokio::time::interval(REQUEST_EVERY);
            loop {
                next.tick().await;
                let (proxy, samples) = (proxy.clone(), of_task.clone());
                tokio::spawn(async move {
                    let began = Instant::now();
                    let asked = request(&proxy, "GET", "/api/items/1", "");
                    let answer = tokio::time::timeout(5 * REQUEST_MAX, asked).await;
                    let sample = Sample {
                        began,
                        took: began.elapsed(),
                        failure: match answer {
                            Ok(Ok((200, _))) => None,
                            Ok(Ok((status, _))) => Some(format!("status {status}")),
                            Ok(Err(error)) => Some(format!("{error:#}")),
                            Err(_) => Some("no answer".to_owned()),
                        },
                    };
                    samples.lock().unwrap_or_else(PoisonError::into_inner).push(sample);
                });
            }
        });
        Self {
            samples,
            faults: Mutex::default(),
            asking,
        }
    }

    fn samples(&self) -> Vec<Sample> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn answered(&self) -> usize {
        self.samples().iter().filter(|sample| sample.failure.is_none()).count()
    }

    /// Lets something fail, and remembers when.
    fn fault(&self, what: &'static str, make: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let began = Instant::now();
        make()?;
        let fault = (what, began, Instant::now());
        self.faults.lock().unwrap_or_else(PoisonError::into_inner).push(fault);
        println!("{what}");
        Ok(())
    }

    /// Ends the requests and judges all of them.
    async fn finish(self) -> anyhow::Result<()> {
        // Those that are under way end by themselves.
        self.asking.abort();
        tokio::time::sleep(REQUEST_MAX).await;
        let faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let samples = self.samples();
        let was_there = |sample: &Sample| {
            let under_way = |(_, began, done): &(_, Instant, Instant)| {
                sample.began <= *done && sample.began + sample.took >= *began
            };
            faults.iter().any(under_way)
        };
        let is_wrong = |sample: &&Sample| (sample.failure.is_some() || sample.took > REQUEST_MAX) && !was_there(sample);
        let wrong: Vec<String> = samples
            .iter()
            .filter(is_wrong)
            .map(|sample| {
                let before = faults.iter().rev().find(|(_, began, _)| *began <= sample.began);
                let since = before.map(|(what, began, _)| (*what, sample.began - *began));
                let outcome = sample.failure.as_deref().unwrap_or("answered");
                format!("{outcome}, took {:?}, since {since:?}", sample.took)
            })
            .collect();
        let slowest = samples.iter().map(|sample| sample.took).max().unwrap_or_default();
        println!("{} requests, the slowest took {slowest:?}", samples.len());
        ensure!(
            wrong.is_empty(),
            "{} of {} requests failed or took too long:\n{}",
            wrong.len(),
            samples.len(),
            wrong.iter().take(30).cloned().collect::<Vec<_>>().join("\n")
        );
        Ok(())
    }
}

/// Looks how the job gets on.
struct Watch {
    end: tokio::sync::oneshot::Sender<()>,
    looking: tokio::task::JoinHandle<Duration>,
}

impl Watch {
    fn start(masters: String, control: String) -> Self {
        let (end, mut ended) = tokio::sync::oneshot::channel();
        let looking = tokio::spawn(async move {
            let (mut committed, mut since, mut longest) = (0, Instant::now(), Duration::ZERO);
            while ended.try_recv().is_err() {
                let asked = ask(&masters, &control, "GET", "/v1/jobs/numbers", "");
                if let Ok(Ok((200, job))) = tokio::time::timeout(REQUEST_MAX, asked).await {
                    let now = job["committed"].as_u64().unwrap_or_default();
                    if now > committed {
                        if committed > 0 {
                            longest = longest.max(since.elapsed());
                        }
                        (committed, since) = (now, Instant::now());
                    }
                }
                tokio::time::sleep(REQUEST_EVERY).await;
            }
            longest.max(since.elapsed())
        });
        Self { end, looking }
    }

    /// Waits until it has gone on since, and looks for how long it did nothing at most.
    async fn finish(self, centre: &Centre) -> anyhow::Result<()> {
        let _ = self.end.send(());
        let standstill = self.looking.await?;
        let told = succeed(&centre.masters, &["stream", "show", "numbers"]).await?.0;
        println!("the job stood still for {standstill:?} at most");
        ensure!(
            standstill <= STANDSTILL_MAX,
            "the job stood still for {standstill:?}: {told}"
        );
        Ok(())
    }
}
