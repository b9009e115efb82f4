//! A local cluster: master and agent processes on this machine.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use proffer_files::atomic::write_private;
use proffer_files::modes;
use proffer_identity::join::AGENT_TOKEN_TTL;
use proffer_identity::{Authority, JoinToken, Kind, random};

use super::platform::{Signal, is_rootless};
use super::ports::ReservedPort;
use super::process::{LocalError, LocalProcess, ProcessSpec};
use crate::credential::{CREDENTIAL_VARIABLE, Credential};
use crate::masters::Masters;
use crate::operator::OperatorClient;
use crate::platform::proc_uid;

/// How long a process may take to start serving.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a process may take to shut down before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The cluster key in a master's work directory.
const KEY_FILE: &str = "cluster.key";
/// The variable that passes the browser login code to the masters.
const LOGIN_CODE_VARIABLE: &str = "PROFFER_MASTER_PAGE_CODE";

#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The multi-call `proffer` binary.
    pub program: PathBuf,
    /// The directory for the state of all processes.
    pub directory: PathBuf,
    /// Number of masters, at least one.
    pub masters: usize,
    /// Listen address of the first master; the others use the following ports. With port 0 the kernel chooses all
    /// ports.
    pub master_listen: String,
    pub master_args: Vec<String>,
    pub agents: Vec<AgentOptions>,
    /// Environment variables of all processes.
    pub environment: Vec<(String, String)>,
    /// If true, a group of several masters is given a shared cluster key. Masters of older releases need none.
    pub has_key: bool,
    /// If true, each master and agent has its own process group. Ctrl-C then reaches only the parent process, which
    /// stops them in order.
    pub own_process_group: bool,
}

impl ClusterOptions {
    /// Creates the cluster key and the directories of masters and agents ahead of the start, as this process's user.
    pub fn create_directories(&self) -> Result<(), LocalError> {
        share_key(self)?;
        let masters = (0..self.masters).map(|index| master_directory(&self.directory, index));
        let agents = (0..self.agents.len()).map(|index| agent_directory(&self.directory, index));
        for path in masters.chain(agents) {
            modes::create_directory(&path, modes::PUBLIC_DIRECTORY).map_err(LocalError::file("create", &path))?;
        }
        Ok(())
    }

    pub fn agent_work_directory(&self, index: usize) -> PathBuf {
        agent_directory(&self.directory, index).join("work")
    }

    /// Starts a killed agent without masters, and makes it leave. It then removes its containers, cgroups, mounts and
    /// networks.
    pub async fn clean_up_agent(&self, index: usize) -> Result<(), LocalError> {
        let no_master = ReservedPort::consecutive("127.0.0.1:0", 1)?;
        let masters = [no_master[0].address.to_string()];
        let mut spec = agent_spec(self, index, &masters, "127.0.0.1:0", join_token(self)?);
        // The agent's own log ends where the test did.
        spec.directory.push("cleanup");
        let mut agent = LocalProcess::start(spec)?;
        agent.address(READY_TIMEOUT).await?;
        stop_all(vec![&mut agent], Signal::USR1).await;
        Ok(())
    }
}

#[derive(Debug, Clone, Default)]
pub struct AgentOptions {
    /// The loopback address of the agent and its tasks; 127.0.0.1 when unset.
    pub address: Option<Ipv4Addr>,
    /// The resources as the agent's `--resources` takes them; detected when unset.
    pub resources: Option<String>,
    /// The attributes as the agent's `--attributes` takes them.
    pub attributes: Option<String>,
    pub args: Vec<String>,
}

/// A running local cluster; its processes are killed when it is dropped. Its agents are rootless if this process is.
#[derive(Debug)]
pub struct ClusterProcesses {
    options: ClusterOptions,
    masters: Vec<LocalProcess>,
    /// The agents' join token; `None` for older masters, which have no cluster key.
    join_token: Option<String>,
    /// The credential of clients. Without one they find their own.
    credential: Option<Credential>,
    /// The random code that a URL of the web UI carries to log a browser in.
    login_code: String,
    /// Held for the cluster's lifetime, so that a restarted master or agent finds its port free. Masters come first.
    ports: Vec<ReservedPort>,
    master_addresses: Vec<String>,
    agents: Vec<LocalProcess>,
    agent_addresses: Vec<String>,
}

impl ClusterProcesses {
    /// Starts the masters, waits until one leads, starts the agents, and waits until all serve.
    ///
    /// # Errors
    /// A port is in use; a process failed to start, exited early or timed out (the error has the end of its log); or
    /// the directory holds a cluster with another number of masters.
    pub async fn start(options: ClusterOptions) -> Result<Self, LocalError> {
        let mut cluster = Self::start_masters(options).await?;
        cluster.start_agents().await?;
        Ok(cluster)
    }

    /// Starts the masters, and waits until they serve.
    pub(crate) async fn start_masters(options: ClusterOptions) -> Result<Self, LocalError> {
        check_masters(&options)?;
        let ports = ReservedPort::consecutive(&options.master_listen, options.masters)?;
        let master_addresses: Vec<String> = ports.iter().map(|port| port.address.to_string()).collect();
        share_key(&options)?;
        let login_code = proffer_units::hex(&random::<16>());
        let mut masters = Vec::new();
        for index in 0..options.masters {
            let mut spec = master_spec(&options, index, &master_addresses);
            spec.environment
                .push((LOGIN_CODE_VARIABLE.to_owned(), login_code.clone()));
            masters.push(LocalProcess::start_with_process_group(spec, options.own_process_group)?);
        }
        let mut cluster = ClusterProcesses {
            options,
            masters,
            join_token: None,
            credential: None,
            login_code,
            ports,
            master_addresses,
            agents: Vec::new(),
            agent_addresses: Vec::new(),
        };
        for master in &mut cluster.masters {
            master.address(READY_TIMEOUT).await?;
        }
        Ok(cluster)
    }

    /// Agents start after the election, so that their first attempt finds a leader.
    pub(crate) async fn start_agents(&mut self) -> Result<(), LocalError> {
        self.leader(READY_TIMEOUT).await?;
        self.join_token = join_token(&self.options)?;
        for index in 0..self.options.agents.len() {
            let agent = self.start_agent(index)?;
            self.agents.push(agent);
        }
        for agent in &mut self.agents {
            self.agent_addresses.push(agent.address(READY_TIMEOUT).await?);
        }
        Ok(())
    }

    pub(crate) fn set_credential(&mut self, credential: Credential) {
        self.credential = Some(credential);
    }

    /// The masters' addresses, as `host:port`.
    pub fn master_addresses(&self) -> &[String] {
        &self.master_addresses
    }

    /// The first master's address, as `host:port`.
    pub fn master_address(&self) -> &str {
        &self.master_addresses[0]
    }

    /// Returns a URL that opens a master's web UI and logs the browser in. It is valid while that master runs.
    pub fn pages(&self, index: usize) -> String {
        let address = self.ports[index].address;
        // The code could be intercepted on the way to a remote host.
        let is_local = address.ip().is_loopback() || address.ip().is_unspecified();
        let scheme = if is_local { "http" } else { "https" };
        format!("{scheme}://{address}/ui/login?code={}", self.login_code)
    }

    /// Returns the address list for clients.
    pub fn masters(&self) -> Masters {
        let list = self.master_addresses.join(",");
        let masters: Masters = list.parse().expect("socket addresses are valid master addresses");
        match &self.credential {
            Some(credential) => masters.with_credential(Some(credential.clone())),
            None => masters,
        }
    }

    pub fn master(&mut self) -> &mut LocalProcess {
        self.master_at(0)
    }

    pub fn master_at(&mut self, index: usize) -> &mut LocalProcess {
        &mut self.masters[index]
    }

    /// Waits until a master leads and answers calls; returns its index.
    ///
    /// # Errors
    /// No master led in time. The error has the end of the first master's log.
    pub async fn leader(&mut self, timeout: Duration) -> Result<usize, LocalError> {
        let mut operator = OperatorClient::new(self.masters()).timeout(timeout);
        let response = operator.get_master().await;
        let leader = response.is_ok().then(|| operator.leader()).flatten();
        let index = leader.and_then(|leader| self.master_addresses.iter().position(|address| address == leader));
        index.ok_or_else(|| LocalError::NoLeader {
            waited: timeout,
            log: self.masters[0].log_file().display().to_string(),
            tail: self.masters[0].log_tail(),
        })
    }

    /// Kills a master as `kill -9` does.
    pub fn kill_master(&mut self, index: usize) {
        self.masters[index].kill();
    }

    /// Restarts a stopped master at the same address, and waits until it serves, possibly as a follower.
    pub async fn restart_master(&mut self, index: usize) -> Result<(), LocalError> {
        self.masters[index].restart()?;
        self.masters[index].address(READY_TIMEOUT).await.map(drop)
    }

    /// The agents' addresses, as `host:port`.
    pub fn agent_addresses(&self) -> &[String] {
        &self.agent_addresses
    }

    pub fn agent(&mut self, index: usize) -> &mut LocalProcess {
        &mut self.agents[index]
    }

    pub async fn add_agent(&mut self, agent: AgentOptions) -> Result<usize, LocalError> {
        self.options.agents.push(agent);
        let index = self.agents.len();
        let mut process = self.start_agent(index)?;
        self.agent_addresses.push(process.address(READY_TIMEOUT).await?);
        self.agents.push(process);
        Ok(index)
    }

    fn start_agent(&mut self, index: usize) -> Result<LocalProcess, LocalError> {
        // A restarted agent must keep its address.
        let ip = self.options.agents[index].address.unwrap_or(Ipv4Addr::LOCALHOST);
        let port = ReservedPort::consecutive(&format!("{ip}:0"), 1)?.remove(0);
        let address = port.address.to_string();
        self.ports.push(port);
        let spec = agent_spec(
            &self.options,
            index,
            &self.master_addresses,
            &address,
            self.join_token.clone(),
        );
        LocalProcess::start_with_process_group(spec, self.options.own_process_group)
    }

    pub fn master_work_directory(&self, index: usize) -> PathBuf {
        master_directory(&self.options.directory, index).join("work")
    }

    /// The directory of an agent's state; its sandboxes are under it.
    pub fn agent_work_directory(&self, index: usize) -> PathBuf {
        agent_directory(&self.options.directory, index).join("work")
    }

    pub fn agent_runtime_directory(&self, index: usize) -> PathBuf {
        runtime_directory(&self.options.directory, index)
    }

    /// The name prefix of the agents' cgroups.
    pub fn cgroup_prefix(&self) -> String {
        cgroup_prefix(&self.options.directory)
    }

    pub fn directory(&self) -> &Path {
        &self.options.directory
    }

    /// Stops the agents with their tasks, then the masters. A process that does not exit in time is killed.
    pub async fn stop(self) {
        self.stop_keeping(&[]).await;
    }

    /// Like [`Self::stop`], but the agents with these addresses stay members of the cluster: they stop after the
    /// masters, so the masters never see them leave.
    pub async fn stop_keeping(mut self, members: &[Ipv4Addr]) {
        let is_member = |agent: &AgentOptions| agent.address.is_some_and(|address| members.contains(&address));
        let agents = self.agents.iter_mut().zip(&self.options.agents);
        let (staying, leaving): (Vec<_>, Vec<_>) = agents.partition(|(_, options)| is_member(options));
        stop_all(leaving.into_iter().map(|(agent, _)| agent).collect(), Signal::USR1).await;
        stop_all(self.masters.iter_mut().collect(), Signal::TERM).await;
        stop_all(staying.into_iter().map(|(agent, _)| agent).collect(), Signal::USR1).await;
        drop(self.ports);
    }
}

async fn stop_all(mut processes: Vec<&mut LocalProcess>, signal: Signal) {
    for process in &mut processes {
        process.signal(signal);
    }
    for process in processes {
        process.wait(STOP_TIMEOUT).await;
    }
}

/// Rejects a directory with another number of masters, because a Raft group is bootstrapped only once.
fn check_masters(options: &ClusterOptions) -> Result<(), LocalError> {
    let existing = (0..)
        .take_while(|&index| master_directory(&options.directory, index).exists())
        .count();
    if existing == 0 || existing == options.masters {
        return Ok(());
    }
    Err(LocalError::MasterCountMismatch {
        directory: options.directory.display().to_string(),
        existing,
        wanted: options.masters,
    })
}

fn key_file(options: &ClusterOptions, index: usize) -> PathBuf {
    master_directory(&options.directory, index).join("work").join(KEY_FILE)
}

/// Gives all masters of a new group the same cluster key.
fn share_key(options: &ClusterOptions) -> Result<(), LocalError> {
    if options.masters == 1 || !options.has_key || master_directory(&options.directory, 0).exists() {
        return Ok(());
    }
    let key = Authority::generate().to_pem();
    for index in 0..options.masters {
        let path = key_file(options, index);
        let written = modes::create_directory(path.parent().unwrap_or(&path), modes::PRIVATE_DIRECTORY)
            .and_then(|()| write_private(&path, &key));
        written.map_err(LocalError::file("write", &path))?;
    }
    Ok(())
}

/// Issues a join token for the agents. Returns `None` for older masters, which have no cluster key.
fn join_token(options: &ClusterOptions) -> Result<Option<String>, LocalError> {
    let path = key_file(options, 0);
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(LocalError::file("read", &path)(error)),
    };
    let authority = Authority::from_pem(&text).map_err(std::io::Error::other);
    let authority = authority.map_err(LocalError::file("read", &path))?;
    let expiry = SystemTime::now() + AGENT_TOKEN_TTL;
    let token = JoinToken::new(Kind::Agent, Some(expiry), None).sign(&authority);
    Ok(Some(token.to_string()))
}

fn master_name(index: usize) -> String {
    match index {
        0 => "master".to_owned(),
        index => format!("master-{index}"),
    }
}

fn master_directory(directory: &Path, index: usize) -> PathBuf {
    directory.join(master_name(index))
}

fn master_spec(options: &ClusterOptions, index: usize, addresses: &[String]) -> ProcessSpec {
    let directory = master_directory(&options.directory, index);
    let mut args = vec![
        "master".to_owned(),
        format!("--listen={}", addresses[index]),
        format!("--work-dir={}", directory.join("work").display()),
    ];
    if addresses.len() > 1 {
        args.push(format!("--peers={}", addresses.join(",")));
    }
    args.extend(options.master_args.iter().cloned());
    ProcessSpec {
        name: master_name(index),
        program: options.program.clone(),
        args,
        environment: options.environment.clone(),
        directory,
    }
}

fn agent_directory(directory: &Path, index: usize) -> PathBuf {
    directory.join(format!("agent-{index}"))
}

fn runtime_directory(directory: &Path, index: usize) -> PathBuf {
    agent_directory(directory, index).join("run")
}

/// Derives the prefix from the directory, so that a restarted cluster finds its containers.
fn cgroup_prefix(directory: &Path) -> String {
    let bytes = directory.as_os_str().as_encoded_bytes();
    // FNV-1a.
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("proffer-{hash:016x}")
}

fn agent_spec(
    options: &ClusterOptions,
    index: usize,
    masters: &[String],
    listen: &str,
    join_token: Option<String>,
) -> ProcessSpec {
    let mut environment = options.environment.clone();
    // Set it even if empty, so that the agent does not inherit this process's credential.
    environment.push((CREDENTIAL_VARIABLE.to_owned(), join_token.unwrap_or_default()));
    // The agents share the host, so each would offer the same devices and cores.
    for name in ["PROFFER_AGENT_CDI_SPEC_DIRS", "PROFFER_AGENT_MODULE_DIR"] {
        if std::env::var_os(name).is_none() {
            environment.insert(0, (name.to_owned(), String::new()));
        }
    }
    ProcessSpec {
        name: format!("agent-{index}"),
        program: options.program.clone(),
        args: agent_args(options, index, masters, listen),
        environment,
        directory: agent_directory(&options.directory, index),
    }
}

fn agent_args(options: &ClusterOptions, index: usize, masters: &[String], listen: &str) -> Vec<String> {
    let agent = &options.agents[index];
    let shared = std::path::absolute(&options.directory).unwrap_or_else(|_| options.directory.clone());
    let mut args = vec![
        "agent".to_owned(),
        format!("--master={}", masters.join(",")),
        format!("--listen={listen}"),
        format!("--work-dir={}", options.agent_work_directory(index).display()),
        format!(
            "--runtime-dir={}",
            runtime_directory(&options.directory, index).display()
        ),
        format!("--cgroup-root={}-{index}", cgroup_prefix(&options.directory)),
        // Tasks keep shared files in the cluster's directory.
        format!("--writable={}", shared.display()),
    ];
    if let Some(resources) = &agent.resources {
        args.push(format!("--resources={resources}"));
    }
    if let Some(attributes) = &agent.attributes {
        args.push(format!("--attributes={attributes}"));
    }
    args.extend(agent.args.iter().cloned());
    if is_rootless() {
        // Tasks run as the agent's user, who may be the root of an unprivileged container.
        let as_root = (proc_uid() == Some(0)).then_some("--allow-root-tasks");
        for flag in std::iter::once("--rootless").chain(as_root) {
            if !args.iter().any(|arg| arg.split('=').next() == Some(flag)) {
                args.push(flag.to_owned());
            }
        }
    }
    args
}
