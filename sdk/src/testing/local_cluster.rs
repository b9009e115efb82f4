//! A cluster of real processes for integration tests.

mod builder;
mod error;
mod guard;
mod process;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;
use proffer_proto::v1::{AgentId, DrainState};

pub use self::builder::LocalClusterBuilder;
pub use self::error::LocalClusterError;
use self::guard::Guard;
pub use self::process::Process;
use self::process::ProcessId;
use crate::calls::CallError;
use crate::credential::CREDENTIAL_VARIABLE;
use crate::internal::local::guard_protocol::MARKER_VARIABLE;
use crate::internal::local::{ClusterProcesses, LocalProcess};
use crate::masters::Masters;
use crate::operator::OperatorClient;

/// The variable with the path of the `proffer` program.
const PROGRAM_VARIABLE: &str = "PROFFER_PROGRAM";
/// The timeout of each wait. It is long because test machines are busy.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// With short timeouts: how long a scheduler waits for an unreachable task.
pub(super) const LOST_AFTER: Duration = Duration::from_secs(1);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Masters and agents on this machine. It needs Linux and the `proffer` program, but not root.
///
/// Each cluster has its own ports and a temporary directory, so tests can run in parallel. Dropping it removes all
/// processes, tasks and files, and so does the death of the test's process. The directory is kept after a panic or a
/// failed operation. With [`LocalClusterBuilder::run`], it is kept whenever the test fails.
///
/// ```no_run
/// # async fn example() -> anyhow::Result<()> {
/// use std::process::Command;
///
/// use proffer_sdk::testing::LocalCluster;
///
/// let mut cluster = LocalCluster::builder().masters(3).agents(2).start().await?;
/// let scheduler = cluster.start_scheduler(&Command::new("target/debug/mine"))?;
/// let leader = cluster.leader().await?;
/// cluster.master(leader).kill();
/// cluster.agent(0).restart().await?;
/// assert!(cluster.scheduler(scheduler).wait().await?.success());
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct LocalCluster {
    schedulers: Vec<LocalProcess>,
    processes: ClusterProcesses,
    agent_ids: Vec<AgentId>,
    pub(super) has_short_timeouts: bool,
    /// It is dropped last, after the processes have been killed and reaped.
    guard: Guard,
}

// A `Command` may hold closures, which makes it opt out. The cluster's commands hold none.
impl std::panic::UnwindSafe for LocalCluster {}
impl std::panic::RefUnwindSafe for LocalCluster {}

impl LocalCluster {
    /// Starts a master and one agent, with the defaults of [`builder`](Self::builder).
    ///
    /// # Errors
    /// The program is missing, or the cluster does not start.
    pub async fn start() -> Result<Self, LocalClusterError> {
        Self::builder().start().await
    }

    /// Returns the default settings: one master, and one agent with 4 CPUs, 4 GiB of memory, 4 GiB of disk and 20
    /// ports. The program is the one that `PROFFER_PROGRAM` names, or else `proffer` in `PATH`.
    pub fn builder() -> LocalClusterBuilder {
        LocalClusterBuilder::new()
    }

    /// Returns the settings for the [standard faults](super::StandardFaults): three masters, three agents and short
    /// timeouts.
    pub fn for_faults() -> LocalClusterBuilder {
        Self::builder().masters(3).agents(3).short_timeouts()
    }

    /// Returns the masters' addresses, with the administrator's credential.
    pub fn masters(&self) -> Masters {
        self.processes.masters()
    }

    /// Returns a client of the operator API, with the administrator's credential.
    pub fn operator(&self) -> OperatorClient {
        OperatorClient::new(self.masters()).timeout(TIMEOUT)
    }

    /// Returns the directory with the logs and the sandboxes. Tasks may write to it, if file permissions allow it.
    pub fn directory(&self) -> &Path {
        self.processes.directory()
    }

    /// Returns a directory that the test, its schedulers and the tasks of every user can write to.
    pub fn shared_directory(&self) -> PathBuf {
        self.directory().join("shared")
    }

    /// Returns the file that the [standard faults](super::StandardFaults) create after the last fault. A task that waits
    /// for it runs through all faults, however slow the machine is.
    pub fn faults_over_file(&self) -> PathBuf {
        self.shared_directory().join("faults-over")
    }

    /// Returns the id of each agent, by index.
    pub fn agent_ids(&self) -> &[AgentId] {
        &self.agent_ids
    }

    /// Returns a master by its index, from 0.
    pub fn master(&mut self, index: usize) -> Process<'_> {
        self.process(ProcessId::Master(index))
    }

    /// Returns an agent by its index, from 0.
    pub fn agent(&mut self, index: usize) -> Process<'_> {
        self.process(ProcessId::Agent(index))
    }

    /// Returns a scheduler by the index from [`start_scheduler`](Self::start_scheduler).
    pub fn scheduler(&mut self, index: usize) -> Process<'_> {
        self.process(ProcessId::Scheduler(index))
    }

    /// Starts a scheduler program with `PROFFER_MASTER` and `PROFFER_CREDENTIAL`, and returns its index.
    ///
    /// Only the command's program, arguments, variables and working directory are used. Its variables take precedence.
    ///
    /// # Errors
    /// The program cannot be executed.
    pub fn start_scheduler(&mut self, command: &Command) -> Result<usize, LocalClusterError> {
        let index = self.schedulers.len();
        let name = format!("scheduler-{index}");
        let directory = self.directory().join(&name);
        let process = LocalProcess::start_custom(name, directory, self.scheduler_command(command));
        let process = process.map_err(|error| self.failure(with_causes(&error)))?;
        self.schedulers.push(process);
        Ok(index)
    }

    /// Waits until a master leads, and returns its index.
    ///
    /// # Errors
    /// No master leads within 60 s.
    pub async fn leader(&mut self) -> Result<usize, LocalClusterError> {
        let leader = self.processes.leader(TIMEOUT).await;
        leader.map_err(|error| self.failure(with_causes(&error)))
    }

    /// Drains an agent, and waits until its tasks have stopped and their schedulers have acknowledged that.
    ///
    /// # Errors
    /// The drain is rejected, or does not finish within 60 s.
    pub async fn drain(&mut self, agent: usize) -> Result<(), LocalClusterError> {
        let id = self.agent_ids[agent].clone();
        let mut operator = self.operator();
        let mark_gone = false;
        self.check_call(operator.drain_agent(id.clone(), None, mark_gone).await)?;

        let wait = Wait::new("the agent to be drained", TIMEOUT);
        loop {
            let agents = self.check_call(operator.get_agents().await)?.agents;
            let agent = agents
                .into_iter()
                .find(|agent| agent.agent_info.id.as_ref() == Some(&id));
            let drain = agent.and_then(|agent| agent.drain_info);
            if drain.is_some_and(|drain| drain.state() == DrainState::Drained) {
                return Ok(());
            }
            wait.tick(self).await?;
        }
    }

    /// Offers the resources of a drained agent again.
    ///
    /// # Errors
    /// The call is rejected, or no master leads.
    pub async fn reactivate(&mut self, agent: usize) -> Result<(), LocalClusterError> {
        let id = self.agent_ids[agent].clone();
        let result = self.operator().reactivate_agent(id).await;
        self.check_call(result)
    }

    /// Returns an error that names the logs, and keeps them.
    pub(super) fn failure(&mut self, reason: impl Into<String>) -> LocalClusterError {
        self.guard.keeps_directory = true;
        LocalClusterError::Operation {
            reason: reason.into(),
            logs: self.directory().to_owned(),
        }
    }

    pub(super) fn check_call<T>(&mut self, result: Result<T, CallError>) -> Result<T, LocalClusterError> {
        result.map_err(|error| self.failure(format!("a call to the masters failed: {}", with_causes(&error))))
    }

    fn process(&mut self, id: ProcessId) -> Process<'_> {
        Process { cluster: self, id }
    }

    fn scheduler_command(&self, template: &Command) -> Command {
        let mut command = Command::new(template.get_program());
        command.args(template.get_args());
        if let Some(directory) = template.get_current_dir() {
            command.current_dir(directory);
        }
        command.env(MARKER_VARIABLE, self.directory());
        command.env("PROFFER_MASTER", self.masters().to_string());
        command.env(CREDENTIAL_VARIABLE, administrator_token(&self.processes));
        if self.has_short_timeouts {
            command.env("PROFFER_LOST_AFTER", format!("{}s", LOST_AFTER.as_secs()));
        }
        for (name, value) in template.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    /// Waits until all agents have registered, and records their ids.
    async fn wait_for_agents(&mut self) -> Result<(), LocalClusterError> {
        let mut operator = self.operator();
        let wait = Wait::new("the agents to register", TIMEOUT);
        loop {
            let agents = self.check_call(operator.get_agents().await)?.agents;
            let id_at = |address: &String| {
                let agent = agents
                    .iter()
                    .find(|agent| crate::operator::agent_address(agent) == *address)?;
                agent.agent_info.id.clone()
            };
            if let Some(ids) = self.processes.agent_addresses().iter().map(id_at).collect() {
                self.agent_ids = ids;
                return Ok(());
            }
            wait.tick(self).await?;
        }
    }
}

/// The pace and the deadline of a polling loop.
pub(super) struct Wait<'a> {
    what: &'a str,
    timeout: Duration,
    started: Instant,
}

impl<'a> Wait<'a> {
    pub(super) fn new(what: &'a str, timeout: Duration) -> Self {
        Wait {
            what,
            timeout,
            started: Instant::now(),
        }
    }

    /// Sleeps until the next poll, or fails after the timeout.
    pub(super) async fn tick(&self, cluster: &mut LocalCluster) -> Result<(), LocalClusterError> {
        if self.started.elapsed() > self.timeout {
            return Err(cluster.failure(format!("timed out after {:?} waiting for {}", self.timeout, self.what)));
        }
        // A long wait polls less often, which leaves the CPU to the cluster.
        let interval = self.started.elapsed() / 4;
        tokio::time::sleep(interval.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        Ok(())
    }
}

/// Returns the administrator's token as `@FILE`.
fn administrator_token(processes: &ClusterProcesses) -> String {
    format!("@{}", processes.master_work_directory(0).join("admin").display())
}
