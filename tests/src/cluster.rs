//! A local cluster of real processes for one test.
//!
//! The processes listen on kernel-chosen ports and keep their state and logs in a test directory. [`Cluster::stop`]
//! removes it. If the test fails earlier, the directory is kept and its path is printed.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use proffer::local::{AgentOptions, ClusterOptions, ClusterProcesses, LocalProcess, ProcessSpec, cgroups_left};
use proffer_identity::Authority;
use proffer_proto::api::masters_client::MastersClient;
use proffer_proto::masters::{ListMasters, Master, MastersList};
use proffer_sdk::Masters;
use proffer_sdk::operator::{AccessClient, AgentClient, OperatorClient};

use crate::framework::TestFramework;
use crate::{Caller, credential, faults};

/// Each agent of a test process gets this many ports of its own.
const PORTS_PER_AGENT: u16 = 20;
/// Below the ephemeral port ranges.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// A follower under load always lags by some entries.
const BEHIND_MAX: u64 = 100;
/// Number of lines that a failed test prints from each log.
const LOG_LINES: usize = 40;

/// Keeps masters at registry level 3, which has no cluster key.
pub const AS_RELEASED: &str = "--compatibility=3";

/// A running test cluster.
#[derive(Debug)]
pub struct Cluster {
    name: String,
    local: Option<ClusterProcesses>,
    ports: Vec<(u16, u16)>,
    expected_errors: Vec<String>,
}

/// Configures a test cluster.
#[derive(Debug)]
pub struct Builder {
    name: String,
    masters: usize,
    agents: usize,
    cpus: f64,
    mem_mib: u64,
    disk_mib: u64,
    more_resources: String,
    master_args: Vec<String>,
    agent_args: Vec<String>,
    agent_address: Option<Ipv4Addr>,
    faults: bool,
    has_key: bool,
    roles: Vec<String>,
    is_administrator: bool,
    default_offer_patience: bool,
    program: Option<PathBuf>,
}

impl Builder {
    /// Sets the number of masters. The default is one.
    pub fn masters(mut self, masters: usize) -> Self {
        self.masters = masters;
        self
    }

    /// Sets the number of agents. The default is one.
    pub fn agents(mut self, agents: usize) -> Self {
        self.agents = agents;
        self
    }

    /// Sets the CPUs of each agent.
    pub fn cpus(mut self, cpus: f64) -> Self {
        self.cpus = cpus;
        self
    }

    /// The memory of each agent, MiB.
    pub fn mem(mut self, mem_mib: u64) -> Self {
        self.mem_mib = mem_mib;
        self
    }

    /// Sets the disk of each agent, in MiB. With zero, a task that uses a whole offer has no disk limit.
    pub fn disk(mut self, disk_mib: u64) -> Self {
        self.disk_mib = disk_mib;
        self
    }

    /// Further resources of each agent, such as `disk(db):1024`.
    pub fn more_resources(mut self, resources: &str) -> Self {
        self.more_resources = resources.to_owned();
        self
    }

    /// One more argument for every master.
    pub fn master_arg(mut self, arg: impl Into<String>) -> Self {
        self.master_args.push(arg.into());
        self
    }

    /// One more argument for every agent.
    pub fn agent_arg(mut self, arg: impl Into<String>) -> Self {
        self.agent_args.push(arg.into());
        self
    }

    /// Makes the agents listen on, and publish, another address than 127.0.0.1.
    pub fn agent_address(mut self, address: Ipv4Addr) -> Self {
        self.agent_address = Some(address);
        self
    }

    /// Grants the default principal a role in addition to `*`.
    pub fn role(mut self, role: &str) -> Self {
        self.roles.push(role.to_owned());
        self
    }

    /// Makes the administrator's token the default, for a test of administration itself. No principal is added.
    pub fn as_administrator(mut self) -> Self {
        self.is_administrator = true;
        self
    }

    /// Enables the failpoints of [`crate::faults`].
    pub fn faults(mut self) -> Self {
        self.faults = true;
        self
    }

    /// Starts the masters without `cluster.key`, like those of an older release.
    pub fn without_key(mut self) -> Self {
        self.has_key = false;
        self
    }

    /// Runs another build of `proffer-under-test`, for a comparison.
    pub fn program(mut self, program: Option<PathBuf>) -> Self {
        self.program = program;
        self
    }

    /// Runs the released program that `PROFFER_RELEASED` names, without credentials and at registry level 3. If the
    /// variable is unset, this build stands in.
    pub fn released(self) -> Self {
        self.without_key().master_arg(AS_RELEASED).program(released())
    }

    /// Leaves `--offer-patience` at its default. Other test clusters wait a minute for an answer to an offer.
    pub fn default_offer_patience(mut self) -> Self {
        self.default_offer_patience = true;
        self
    }

    /// Starts it, and waits until its agents have registered.
    pub async fn start(mut self) -> anyhow::Result<Cluster> {
        // Manually driven frameworks hold offers while the test checks something else.
        let is_set = self.master_args.iter().any(|arg| arg.starts_with("--offer-patience"));
        if !is_set && !self.default_offer_patience {
            self.master_args.push("--offer-patience=1min".to_owned());
        }
        let ports: Vec<(u16, u16)> = (0..self.agents).map(|_| own_ports()).collect();
        let agents = ports
            .iter()
            .map(|(begin, end)| AgentOptions {
                resources: Some(format!(
                    "cpus:{};mem:{};disk:{};ports:[{begin}-{end}];{}",
                    self.cpus, self.mem_mib, self.disk_mib, self.more_resources
                )),
                args: self.agent_args.clone(),
                address: self.agent_address,
                ..AgentOptions::default()
            })
            .collect();
        let directory = PathBuf::from(format!("/var/tmp/proffer-test-{}-{}", std::process::id(), self.name));
        let mut environment = vec![("RUST_BACKTRACE".to_owned(), "1".to_owned())];
        if self.faults {
            environment.push(faults::file_below(&directory));
        }
        let options = ClusterOptions {
            program: self.program.map_or_else(|| built("proffer-under-test"), Ok)?,
            directory,
            masters: self.masters,
            master_listen: "127.0.0.1:0".to_owned(),
            master_args: self.master_args,
            agents,
            environment,
            has_key: self.has_key,
            own_process_group: false,
        };
        let local = ClusterProcesses::start(options).await?;
        let mut cluster = Cluster {
            name: self.name,
            local: Some(local),
            ports,
            expected_errors: Vec::new(),
        };
        let has_key = self.has_key && cluster.local().master_work_directory(0).join("cluster.key").exists();
        if has_key && !self.is_administrator {
            let mut access = AccessClient::new(cluster.local().masters()).timeout(crate::DEADLINE);
            let token = access
                .add(credential::PRINCIPAL, credential::grants(&self.roles), None)
                .await?;
            credential::set_default(cluster.local().directory(), &token)?;
        }
        for index in 0..self.agents {
            registered(cluster.agent(index)).await?;
        }
        Ok(cluster)
    }
}

impl Cluster {
    /// Creates a builder for the named test.
    pub fn builder(name: &str) -> Builder {
        Builder {
            name: name.to_owned(),
            masters: 1,
            agents: 1,
            cpus: 4.0,
            mem_mib: 1024,
            disk_mib: 1024,
            more_resources: String::new(),
            master_args: Vec::new(),
            agent_args: vec!["--allow-root-tasks".to_owned()],
            agent_address: None,
            faults: false,
            has_key: true,
            roles: vec!["*".to_owned()],
            is_administrator: false,
            default_offer_patience: false,
            program: None,
        }
    }

    /// The cluster's processes.
    pub fn local(&mut self) -> &mut ClusterProcesses {
        self.local.as_mut().expect("the cluster is running")
    }

    /// The process of the first master.
    pub fn master(&mut self) -> &mut LocalProcess {
        self.local().master()
    }

    /// The program of the first master, which also runs the schedulers.
    pub fn program(&mut self) -> PathBuf {
        self.master().spec().program.clone()
    }

    /// An agent's process.
    pub fn agent(&mut self, index: usize) -> &mut LocalProcess {
        self.local().agent(index)
    }

    /// The port range of an agent, inclusive.
    pub fn ports(&self, agent: usize) -> (u16, u16) {
        self.ports[agent]
    }

    /// Its masters, with the [default token](credential).
    pub fn masters(&mut self) -> Masters {
        credential::masters(&self.addresses()).expect("the addresses and the token are valid")
    }

    /// The addresses of its masters, as commands take them.
    pub fn addresses(&self) -> String {
        let local = self.local.as_ref().expect("the cluster is running");
        local.master_addresses().join(",")
    }

    /// A client with the administrator's token of the first master.
    pub fn administrator(&mut self) -> anyhow::Result<Caller> {
        let file = self.local().master_work_directory(0).join("admin");
        Caller::new("admin", &self.addresses(), Some(&format!("@{}", file.display())))
    }

    /// The cluster's certificate authority.
    pub fn authority(&mut self) -> anyhow::Result<Arc<Authority>> {
        let key = std::fs::read_to_string(self.local().master_work_directory(0).join("cluster.key"))?;
        Ok(Arc::new(Authority::from_pem(&key)?))
    }

    /// A client of the leading master's operator API.
    pub fn operator(&mut self) -> OperatorClient {
        OperatorClient::new(self.masters())
    }

    /// A client of one agent's API. It uses the administrator's token, because it needs permissions for every role.
    pub async fn agent_client(&mut self, index: usize) -> anyhow::Result<AgentClient> {
        let address = self.local().agent_addresses()[index].clone();
        Ok(OperatorClient::new(self.local().masters()).agent(&address).await?)
    }

    /// Kills an agent with SIGKILL and restarts it.
    pub async fn restart_agent(&mut self, index: usize) -> anyhow::Result<()> {
        self.agent(index).kill();
        self.agent(index).restart()?;
        self.agent(index).address(crate::DEADLINE).await?;
        Ok(())
    }

    /// Kills the first master with SIGKILL and restarts it.
    pub async fn restart_master(&mut self) -> anyhow::Result<()> {
        self.master().kill();
        self.master().restart()?;
        self.master().address(crate::DEADLINE).await?;
        Ok(())
    }

    /// Waits until a master leads, and returns its index.
    pub async fn leader(&mut self) -> anyhow::Result<usize> {
        Ok(self.local().leader(crate::DEADLINE).await?)
    }

    /// Kills the leader with SIGKILL, and returns its index.
    pub async fn kill_leader(&mut self) -> anyhow::Result<usize> {
        let leader = self.leader().await?;
        self.local().kill_master(leader);
        Ok(leader)
    }

    /// The Raft group as the leader reports it.
    pub async fn group(&mut self) -> anyhow::Result<MastersList> {
        let leader = self.leader().await?;
        let address = self.local().master_addresses()[leader].clone();
        group_at(&address).await
    }

    /// Waits until the Raft group satisfies `holds`.
    pub async fn wait_for_group(&mut self, what: &str, holds: impl Fn(&MastersList) -> bool) -> anyhow::Result<()> {
        let deadline = Instant::now() + crate::DEADLINE;
        loop {
            let seen = self.group().await;
            if seen.as_ref().is_ok_and(&holds) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "waited for {what} in vain: {seen:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits until every member is connected to the leader and has caught up.
    pub async fn caught_up(&mut self) -> anyhow::Result<()> {
        let whole = |group: &MastersList| {
            let up = |master: &Master| master.leads || (master.reachable() && master.behind_entries() <= BEHIND_MAX);
            group.masters.iter().all(up)
        };
        self.wait_for_group("all masters to have caught up", whole).await
    }

    /// Starts an extra master that the cluster does not manage. Returns its process and address.
    pub async fn start_extra_master(&mut self, name: &str, args: &[String]) -> anyhow::Result<(LocalProcess, String)> {
        self.start_extra_master_with(name, args, Vec::new()).await
    }

    /// The same, with environment variables.
    pub async fn start_extra_master_with(
        &mut self,
        name: &str,
        args: &[String],
        environment: Vec<(String, String)>,
    ) -> anyhow::Result<(LocalProcess, String)> {
        let directory = self.local().directory().join(name);
        // It needs the cluster key to join.
        let key = self.local().master_work_directory(0).join("cluster.key");
        if key.exists() {
            std::fs::create_dir_all(directory.join("work"))?;
            std::fs::copy(key, directory.join("work/cluster.key"))?;
        }
        let mut all = vec![
            "master".to_owned(),
            format!("--listen={}", reserved_address()?),
            format!("--work-dir={}", directory.join("work").display()),
        ];
        all.extend_from_slice(args);
        let mut process = LocalProcess::start(ProcessSpec {
            name: name.to_owned(),
            program: built("proffer-under-test")?,
            args: all,
            environment,
            directory,
        })?;
        let address = process.address(crate::DEADLINE).await?;
        Ok((process, address))
    }

    /// Subscribes a test framework.
    pub async fn framework(&mut self, name: &str) -> anyhow::Result<TestFramework> {
        TestFramework::subscribe(self.masters(), proffer_sdk::Framework::new(name).build()).await
    }

    /// Allows ERROR log lines that contain this text.
    pub fn expect_error(&mut self, text: &str) {
        self.expected_errors.push(text.to_owned());
    }

    /// Stops all processes. Fails if one logged an unexpected ERROR line, or if a cgroup or process is left.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        let local = self.local.take().context("the cluster is running")?;
        let directory = local.directory().to_owned();
        let cgroups = local.cgroup_prefix();
        local.stop().await;
        if let Some(left) = cgroups_left(&cgroups).first() {
            bail!("a cgroup is left: {}", left.display());
        }
        let unannounced = self.unannounced_errors(&directory)?;
        if !unannounced.is_empty() {
            bail!("ERROR lines in {}:\n{}", directory.display(), unannounced.join("\n"));
        }
        std::fs::remove_dir_all(&directory).with_context(|| format!("cannot remove {}", directory.display()))?;
        Ok(())
    }

    fn unannounced_errors(&self, directory: &std::path::Path) -> anyhow::Result<Vec<String>> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(directory)? {
            let log = entry?.path().join("log");
            let text = String::from_utf8_lossy(&std::fs::read(&log).unwrap_or_default()).into_owned();
            let errors = text
                .lines()
                .filter(|line| line.contains(" ERROR ") || line.contains("panicked at"));
            found.extend(
                errors
                    .filter(|line| !self.expected_errors.iter().any(|expected| line.contains(expected)))
                    .map(|line| format!("{}: {line}", log.display())),
            );
        }
        Ok(found)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let Some(mut local) = self.local.take() else { return };
        eprintln!(
            "test {} did not stop its cluster: its files are in {}",
            self.name,
            local.directory().display()
        );
        show_logs(local.directory());
        // Tasks outlive a killed agent, so stop the agents gracefully first.
        let agents = local.agent_addresses().len();
        for index in 0..agents {
            let agent = local.agent(index);
            if !agent.is_running() {
                let _ = agent.restart();
            }
            agent.signal(rustix::process::Signal::USR1);
        }
        let began = std::time::Instant::now();
        while began.elapsed() < std::time::Duration::from_secs(10)
            && (0..agents).any(|index| local.agent(index).is_running())
        {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
}

/// Prints the tail of each log, because the files of a CI machine may be inaccessible.
fn show_logs(directory: &std::path::Path) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let Ok(text) = std::fs::read(entry.path().join("log")) else {
            continue;
        };
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        let last = &lines[lines.len().saturating_sub(LOG_LINES)..];
        eprintln!(
            "--- the end of {}'s log ---\n{}",
            entry.file_name().display(),
            last.join("\n")
        );
    }
}

/// The Raft group as the master at this address reports it.
pub async fn group_at(address: &str) -> anyhow::Result<MastersList> {
    let line = credential::connect(address).await?;
    let list = MastersClient::new(line).list(ListMasters {}).await?;
    Ok(list.into_inner())
}

/// Allocates a port range that no other cluster of this process uses. Concurrent test processes start at different
/// offsets.
fn own_ports() -> (u16, u16) {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let blocks = (PORTS.end - PORTS.start) / PORTS_PER_AGENT;
    let offset = (std::process::id() % u32::from(blocks)) as u16;
    let block = (offset + NEXT.fetch_add(1, Ordering::Relaxed)) % blocks;
    let begin = PORTS.start + block * PORTS_PER_AGENT;
    (begin, begin + PORTS_PER_AGENT - 1)
}

/// Returns a free port outside the ephemeral range.
pub fn free_port() -> anyhow::Result<u16> {
    let (begin, end) = own_ports();
    let is_free = |port: &u16| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok();
    (begin..=end).find(is_free).context("none of twenty ports is free")
}

/// Waits until an agent has registered. It reads the log, because some tests count the calls that masters receive.
async fn registered(agent: &LocalProcess) -> anyhow::Result<()> {
    let deadline = Instant::now() + crate::DEADLINE;
    while !String::from_utf8_lossy(&std::fs::read(agent.log_file())?).contains("registered with the master") {
        ensure!(
            Instant::now() < deadline,
            "an agent does not register:\n{}",
            agent.log_tail()
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Reserves an address for a master. No other test gets it even after the master exits, since its peers and agents
/// still dial it.
pub fn reserved_address() -> anyhow::Result<String> {
    // Linux assigns a port that is bound this way only to a process that requests it by number.
    let socket = tokio::net::TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(([127, 0, 0, 1], 0).into())?;
    let address = socket.local_addr()?.to_string();
    std::mem::forget(socket);
    Ok(address)
}

/// The released program, if `tests/upgrade-from-release` has built it.
pub fn released() -> Option<PathBuf> {
    std::env::var_os("PROFFER_RELEASED").map(PathBuf::from)
}

/// Stops a process of [`Builder::released`] gracefully and starts this build instead. Returns its address.
pub async fn upgrade(process: &mut LocalProcess) -> anyhow::Result<String> {
    process.signal(rustix::process::Signal::TERM);
    let status = process.wait(crate::DEADLINE).await;
    ensure!(status.is_some_and(|status| status.success()), "{}", process.log_tail());
    process.spec_mut().program = built("proffer-under-test")?;
    process.spec_mut().args.retain(|arg| arg != AS_RELEASED);
    process.restart()?;
    Ok(process.address(crate::DEADLINE).await?)
}

/// The path of a binary that was built with the test, in a location that tasks can access.
pub fn built(name: &str) -> anyhow::Result<PathBuf> {
    let test = std::env::current_exe()?;
    let directory = test
        .parent()
        .and_then(std::path::Path::parent)
        .context("the test binary has no directory")?;
    let binary = directory.join(name);
    if !binary.is_file() {
        bail!(
            "{} is not there; `cargo test --workspace --no-run` builds it",
            binary.display()
        );
    }
    crate::task_binaries::for_tasks(binary)
}
