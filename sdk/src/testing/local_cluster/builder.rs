//! The settings and the start of a local cluster.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use proffer_files::modes;

use super::error::not_ready;
use super::guard::Guard;
use super::{LocalCluster, LocalClusterError, PROGRAM_VARIABLE, administrator_token};
use crate::credential::{CREDENTIAL_VARIABLE, Credential};
use crate::internal::local::guard_protocol::MARKER_VARIABLE;
use crate::internal::local::{AgentOptions, ClusterOptions, ClusterProcesses, is_rootless};

/// The ports of tasks come from this range, which is below the ephemeral ports.
const PORTS: std::ops::Range<u32> = 10_000..19_000;
const PORTS_PER_AGENT: u32 = 20;
/// They are variables, so that a flag of the test overrides them.
const SHORT_TIMEOUTS: [(&str, &str); 3] = [
    ("PROFFER_MASTER_AGENT_PING_INTERVAL", "1s"),
    ("PROFFER_MASTER_AGENT_REREGISTER_TIMEOUT", "10s"),
    ("PROFFER_AGENT_KILL_GRACE", "2s"),
];

/// The settings of a [`LocalCluster`].
#[derive(Debug, Clone)]
#[must_use]
pub struct LocalClusterBuilder {
    program: PathBuf,
    masters: u8,
    agents: u8,
    resources: String,
    master_flags: Vec<String>,
    agent_flags: Vec<String>,
    has_short_timeouts: bool,
}

impl LocalClusterBuilder {
    pub(super) fn new() -> Self {
        LocalClusterBuilder {
            program: std::env::var_os(PROGRAM_VARIABLE).map_or_else(|| "proffer".into(), PathBuf::from),
            masters: 1,
            agents: 1,
            resources: "cpus:4;mem:4096;disk:4096".to_owned(),
            master_flags: Vec::new(),
            agent_flags: Vec::new(),
            has_short_timeouts: false,
        }
    }

    /// Sets the path of the `proffer` program.
    pub fn program(mut self, program: impl Into<PathBuf>) -> Self {
        self.program = program.into();
        self
    }

    /// Sets the number of agents, from 1 to 50.
    pub fn agents(mut self, agents: u8) -> Self {
        self.agents = agents;
        self
    }

    /// Sets the resources of each agent, such as `cpus:2;mem:1024`.
    pub fn resources(mut self, resources: impl Into<String>) -> Self {
        self.resources = resources.into();
        self
    }

    /// Adds a flag for every agent, such as `--attributes=rack:r1`.
    pub fn agent_flag(mut self, flag: impl Into<String>) -> Self {
        self.agent_flags.push(flag.into());
        self
    }

    /// Sets the number of masters, from 1 to 9. Three survive the loss of one.
    pub fn masters(mut self, masters: u8) -> Self {
        self.masters = masters;
        self
    }

    /// Adds a flag for every master, such as `--offer-timeout=10s`.
    pub fn master_flag(mut self, flag: impl Into<String>) -> Self {
        self.master_flags.push(flag.into());
        self
    }

    /// Makes a silent agent unreachable after 5 s instead of 75 s, and gives killed tasks 2 s to exit. Schedulers that
    /// the cluster starts get `PROFFER_LOST_AFTER=1s`.
    pub fn short_timeouts(mut self) -> Self {
        self.has_short_timeouts = true;
        self
    }

    /// Starts the cluster, runs a test on it, and stops it. If the test returns an error or panics, the cluster's
    /// directory is kept and its path is printed.
    ///
    /// # Errors
    /// The cluster does not start, or the test fails.
    pub async fn run<T, E>(self, test: impl AsyncFnOnce(&mut LocalCluster) -> Result<T, E>) -> Result<T, E>
    where
        E: From<LocalClusterError>,
    {
        let mut cluster = self.start().await?;
        // A timeout around this call drops the cluster before the test returns.
        cluster.guard.keeps_directory = true;
        let result = test(&mut cluster).await;
        cluster.guard.keeps_directory = result.is_err();
        result
    }

    /// Starts the cluster, and waits until its agents have registered.
    ///
    /// # Errors
    /// The program is missing, or the cluster does not start.
    pub async fn start(self) -> Result<LocalCluster, LocalClusterError> {
        self.validate()?;
        let mut options = self.options();
        let mut guard = Guard::start(&options).await?;
        if guard.is_rootless {
            options
                .environment
                .push(("PROFFER_AGENT_ROOTLESS".to_owned(), "true".to_owned()));
        }
        let processes = start_processes(options)
            .await
            .inspect_err(|_| guard.keeps_directory = true)?;
        let mut cluster = LocalCluster {
            schedulers: Vec::new(),
            processes,
            agent_ids: Vec::new(),
            has_short_timeouts: self.has_short_timeouts,
            guard,
        };

        // Tasks may run as any user.
        let path = cluster.shared_directory();
        modes::create_directory(&path, 0o777).map_err(|source| LocalClusterError::Log { path, source })?;
        cluster.wait_for_agents().await?;
        Ok(cluster)
    }

    fn validate(&self) -> Result<(), LocalClusterError> {
        let reason = if !cfg!(target_os = "linux") {
            "it needs Linux"
        } else if !(1..=9).contains(&self.masters) {
            "the number of masters must be from 1 to 9"
        } else if !(1..=50).contains(&self.agents) {
            "the number of agents must be from 1 to 50"
        } else {
            return Ok(());
        };
        Err(LocalClusterError::NotReady {
            reason: reason.to_owned(),
            output: String::new(),
        })
    }

    fn options(&self) -> ClusterOptions {
        let random = uuid::Uuid::new_v4().as_u64_pair().1;
        let directory = parent_directory().join(format!("proffer-{random:016x}"));
        let path = directory.display().to_string();
        let mut variables = vec![
            (MARKER_VARIABLE, path.as_str()),
            // The cluster neither uses the user's credentials nor leaves files in the user's directories.
            (CREDENTIAL_VARIABLE, ""),
            ("XDG_RUNTIME_DIR", ""),
            ("XDG_STATE_HOME", path.as_str()),
        ];
        if self.has_short_timeouts {
            variables.extend(SHORT_TIMEOUTS);
        }
        ClusterOptions {
            program: self.program.clone(),
            directory,
            masters: self.masters.into(),
            master_listen: "127.0.0.1:0".to_owned(),
            master_args: self.master_flags.clone(),
            agents: (0..self.agents).map(|index| self.agent_options(index)).collect(),
            environment: variables
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            has_key: true,
            own_process_group: true,
        }
    }

    fn agent_options(&self, index: u8) -> AgentOptions {
        let mut resources = format!("--resources={}", self.resources);
        if !self.resources.contains("ports") {
            resources += &format!(";ports:[{}]", next_ports());
        }
        // A framework's tasks run as the user of its process by default, who may be root.
        let mut args = vec![resources, "--allow-root-tasks".to_owned()];
        // A minimal container may lack the directory.
        if std::path::Path::new("/var/tmp").is_dir() {
            args.push("--writable=/var/tmp".to_owned());
        }
        args.extend(self.agent_flags.iter().cloned());
        AgentOptions {
            // The address is also the host name, by which frameworks spread their tasks.
            address: Some(Ipv4Addr::new(127, 0, 0, index + 1)),
            args,
            ..AgentOptions::default()
        }
    }
}

/// Returns a temporary directory that tasks can see. Those of root's agents have a private `/tmp`.
fn parent_directory() -> PathBuf {
    let temporary = std::env::temp_dir();
    if temporary.starts_with("/tmp") && !is_rootless() {
        return "/var/tmp".into();
    }
    temporary
}

async fn start_processes(options: ClusterOptions) -> Result<ClusterProcesses, LocalClusterError> {
    let mut processes = ClusterProcesses::start_masters(options).await.map_err(not_ready)?;
    let credential =
        Credential::read(&administrator_token(&processes)).map_err(|error| LocalClusterError::NotReady {
            reason: error.to_string(),
            output: processes.master().log_tail(),
        })?;
    processes.set_credential(credential);
    processes.start_agents().await.map_err(not_ready)?;
    Ok(processes)
}

/// Returns the ports of this process's next agent. Concurrent test processes start at different offsets.
fn next_ports() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let offset = std::process::id()
        .wrapping_mul(997)
        .wrapping_add(NEXT.fetch_add(PORTS_PER_AGENT, Ordering::Relaxed));
    let first = PORTS.start + offset % (PORTS.end - PORTS.start);
    format!("{first}-{}", first + PORTS_PER_AGENT - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_start_names_its_cause() {
        let start = async |program| LocalCluster::builder().program(program).start().await.unwrap_err();
        let missing = start("/nonexistent/proffer").await.to_string();
        assert!(missing.contains("set PROFFER_PROGRAM"), "{missing}");
        // A shell fails to open the script `guard-cluster`, and reports that.
        let exited = start("sh").await.to_string();
        assert!(
            exited.contains("exited (exit status") && exited.contains("sh: "),
            "{exited}"
        );
    }
}
