//! A cluster of real processes for integration tests. It is started with `proffer dev`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use crate::credential::{CREDENTIAL_VARIABLE, Credential};
use crate::masters::Masters;
use crate::operator::OperatorClient;

/// The variable with the path of the `proffer` program.
const PROGRAM_VARIABLE: &str = "PROFFER_PROGRAM";
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Longer than `proffer dev` waits for its agents and masters.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The ports of tasks come from this range, which is below the ephemeral ports.
const PORTS: std::ops::Range<u32> = 10_000..19_000;
const PORTS_PER_AGENT: u32 = 20;

/// A master and its agents on this machine. It needs Linux and the `proffer` program, but not root.
///
/// Each cluster has its own ports and a temporary directory, so tests can run in parallel. Dropping it stops all
/// processes and tasks, and so does the death of the test's process. The directory is kept if the test panics.
///
/// ```no_run
/// # async fn example() -> anyhow::Result<()> {
/// use proffer_sdk::testing::LocalCluster;
/// use proffer_sdk::{Framework, Options};
///
/// let cluster = LocalCluster::builder().agents(2).start().await?;
/// let options = Options::new(cluster.masters(), Framework::new("mine"));
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct LocalCluster {
    masters: Masters,
    process: DevProcess,
}

/// The settings of a [`LocalCluster`].
#[derive(Debug, Clone)]
#[must_use]
pub struct LocalClusterBuilder {
    program: OsString,
    agents: u8,
    resources: String,
    agent_flags: Vec<String>,
}

/// The failed start of a [`LocalCluster`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocalClusterError {
    /// The program cannot be executed.
    #[error("failed to run {}; install `proffer`, or set {PROGRAM_VARIABLE} to its path", program.display())]
    Program {
        /// The program's name or path.
        program: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The cluster's log file cannot be created.
    #[error("failed to create {}", path.display())]
    Log {
        /// The file's path.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The cluster exited, or was not ready in time.
    #[error("the local cluster did not start: {reason}; its output:\n{output}")]
    NotReady {
        /// The cause.
        reason: String,
        /// The output of `proffer dev`.
        output: String,
    },
}

impl LocalCluster {
    /// Starts a master and one agent, with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// The program is missing, or the cluster does not start.
    pub async fn start() -> Result<Self, LocalClusterError> {
        Self::builder().start().await
    }

    /// Returns the default settings: one agent with 4 CPUs, 4 GiB of memory, 4 GiB of disk and 20 ports. The program is
    /// the one that `PROFFER_PROGRAM` names, or else `proffer` in `PATH`.
    pub fn builder() -> LocalClusterBuilder {
        LocalClusterBuilder {
            program: std::env::var_os(PROGRAM_VARIABLE).unwrap_or_else(|| "proffer".into()),
            agents: 1,
            resources: "cpus:4;mem:4096;disk:4096".to_owned(),
            agent_flags: Vec::new(),
        }
    }

    /// Returns the master's address, with the administrator's credential.
    pub fn masters(&self) -> Masters {
        self.masters.clone()
    }

    /// Returns the directory with the logs and the sandboxes. Tasks may write to it, if file permissions allow it.
    pub fn directory(&self) -> &Path {
        &self.process.directory
    }
}

impl LocalClusterBuilder {
    /// Sets the path of the `proffer` program.
    pub fn program(mut self, program: impl Into<PathBuf>) -> Self {
        self.program = program.into().into();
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

    /// Starts the cluster, and waits until its agents have registered.
    ///
    /// # Errors
    /// The program is missing, or the cluster does not start.
    pub async fn start(self) -> Result<LocalCluster, LocalClusterError> {
        let mut process = self.spawn()?;
        let ready = tokio::time::timeout(START_TIMEOUT, process.wait_for_agents(self.agents.into())).await;
        match ready.unwrap_or_else(|_| Err(format!("timed out after {START_TIMEOUT:?}"))) {
            Ok(masters) => Ok(LocalCluster { masters, process }),
            Err(reason) => Err(LocalClusterError::NotReady {
                reason,
                output: fs::read_to_string(&process.log).unwrap_or_default(),
            }),
        }
    }

    fn spawn(&self) -> Result<DevProcess, LocalClusterError> {
        // `proffer dev` creates the directory, because its mode depends on whether tasks run as other users.
        let directory = std::env::temp_dir().join(format!("proffer-{:016x}", uuid::Uuid::new_v4().as_u64_pair().1));
        let log = directory.with_extension("log");
        let output = File::create_new(&log).map_err(|source| LocalClusterError::Log {
            path: log.clone(),
            source,
        })?;
        let mut command = Command::new(&self.program);
        command.args(["dev", "--listen=127.0.0.1:0", "--no-schedulers", "--until-eof"]);
        // A framework's tasks run as the user of its process by default, who may be root.
        command.arg("--allow-root-tasks").arg("--dir").arg(&directory);
        command.arg("--address-file").arg(directory.join("address"));
        command.arg(format!("--agents={}", self.agents));
        command.arg(format!("--resources={}", self.resources));
        command.arg(format!("--ports={}", port_range(self.agents)));
        command.arg("--").args(&self.agent_flags);
        // The cluster neither uses the user's credentials nor leaves files in the user's directories.
        command.env_remove(CREDENTIAL_VARIABLE).env_remove("XDG_RUNTIME_DIR");
        command.env("XDG_STATE_HOME", &directory);
        match command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(output)
            .spawn()
        {
            Ok(child) => Ok(DevProcess { child, directory, log }),
            Err(source) => {
                let _ = fs::remove_file(log);
                let program = self.program.clone().into();
                Err(LocalClusterError::Program { program, source })
            }
        }
    }
}

/// Returns the next ports of this process. Concurrent test processes start at different offsets.
fn port_range(agents: u8) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let count = PORTS_PER_AGENT * u32::from(agents.max(1));
    let offset = std::process::id()
        .wrapping_mul(997)
        .wrapping_add(NEXT.fetch_add(count, Ordering::Relaxed));
    let first = PORTS.start + offset % (PORTS.end - PORTS.start);
    format!("{first}-{}", first + count - 1)
}

/// A running `proffer dev`, which stops when its standard input closes.
#[derive(Debug)]
struct DevProcess {
    child: Child,
    directory: PathBuf,
    log: PathBuf,
}

impl DevProcess {
    async fn wait_for_agents(&mut self, agents: usize) -> Result<Masters, String> {
        loop {
            if let Some(status) = self.child.try_wait().map_err(|error| error.to_string())? {
                return Err(format!("`proffer dev` exited ({status})"));
            }
            if let Ok(address) = fs::read_to_string(self.directory.join("address")) {
                let token = format!("@{}", self.directory.join("master/work/admin").display());
                let credential = Credential::read(&token).map_err(|error| error.to_string())?;
                let masters = address.parse::<Masters>().map_err(|error| error.to_string())?;
                let masters = masters.with_credential(Some(credential));
                let listed = OperatorClient::new(masters.clone()).get_agents().await;
                if listed.is_ok_and(|listed| listed.agents.len() >= agents) {
                    return Ok(masters);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for DevProcess {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let deadline = Instant::now() + STOP_TIMEOUT;
        while matches!(self.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        if std::thread::panicking() || Instant::now() >= deadline {
            eprintln!("the files of the local cluster are in {}", self.directory.display());
            return;
        }
        let _ = fs::remove_dir_all(&self.directory);
        let _ = fs::remove_file(&self.log);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_start_names_its_cause() {
        let start = async |program| LocalCluster::builder().program(program).start().await.unwrap_err();
        let missing = start("/nonexistent/proffer").await.to_string();
        assert!(missing.contains("set PROFFER_PROGRAM"), "{missing}");
        // A shell fails to open the script `dev`, and reports that.
        let exited = start("sh").await.to_string();
        assert!(
            exited.contains("exited (exit status") && exited.contains("sh: "),
            "{exited}"
        );
    }
}
