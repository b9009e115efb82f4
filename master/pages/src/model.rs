//! The cluster model behind the pages: plain rows, built from the operator API's responses.

mod masters;
mod reached_share;
mod scheduler_process;
mod stall;
mod statuses;
mod stored_task;
mod task_list;
mod workload;

use std::collections::BTreeMap;
use std::ops::{Add, AddAssign};

use proffer_proto::task_labels;
use proffer_proto::v1::TaskState;

pub use masters::Master;
pub use reached_share::ReachedShare;
pub use scheduler_process::SchedulerProcess;
pub use stall::{Stall, StallKind};
pub use statuses::Statuses;
pub use stored_task::StoredTask;
pub use task_list::TaskList;
pub use workload::{BATCH_JOB, Instance, SERVICE, STREAMING_JOB, Workload, WorkloadMetric};

/// Milliseconds since the Unix epoch, or a duration in milliseconds.
pub type Millis = i64;

/// A snapshot of the cluster, as one master knows it.
#[derive(Debug, Clone, Default)]
pub struct Model {
    /// The time of the snapshot.
    pub at: Millis,
    pub cluster: String,
    /// The leader's address, if there is a leader.
    pub leader: Option<String>,
    /// When the leader was elected.
    pub elected: Option<Millis>,
    /// The raft term.
    pub term: u64,
    /// The group of masters.
    pub masters: Vec<Master>,
    pub agents: Vec<Agent>,
    /// The frameworks, without removed ones.
    pub frameworks: Vec<Framework>,
    /// The tasks, including recently completed ones.
    pub tasks: TaskList,
    /// The roles by name, including all ancestors of used roles.
    pub roles: BTreeMap<String, Role>,
    /// The outstanding offers.
    pub offers: Vec<Offer>,
    /// The machines with planned or ongoing maintenance.
    pub machines: Vec<Machine>,
    /// The workloads that frameworks have published.
    pub workloads: Vec<Workload>,
    /// The recent events, oldest first.
    pub events: Vec<Event>,
    /// The used and total bytes of framework state.
    pub state_bytes: Option<(u64, u64)>,
    /// `None` if the leader is too old to report them.
    pub backups: Option<Backups>,
    /// The leader's request queues that are overloaded.
    pub queue_delays: Vec<QueueDelay>,
    pub stalls: Vec<Stall>,
    pub reached_shares: Vec<ReachedShare>,
    /// The processes of all schedulers, including those of hidden frameworks. Only the leader has them.
    pub schedulers: Vec<SchedulerProcess>,
    /// True if the cluster key was rotated, and the leader still has the previous one.
    pub has_rotated_key: bool,
    /// The ids of the agents that have missed that rotation.
    pub outdated_agents: Vec<String>,
    /// The resources that are held for waiting tasks, by role. `None` stands for the roles that the viewer cannot see.
    pub held: Vec<(Option<String>, Amounts)>,
}

/// The state of the leader's daily backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backups {
    Off,
    Missing,
    Newest(Millis),
}

/// A standing delay in one of the leader's request queues: a waiting time that stays high, which shows overload.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueDelay {
    /// The queue's name, such as `agents`.
    pub queue: String,
    /// The waiting time of requests.
    pub delay: Millis,
    /// The start of the delay.
    pub since: Millis,
}

impl QueueDelay {
    pub(crate) fn format_delay(&self) -> String {
        format!("{:.1} s", self.delay as f64 / 1000.0)
    }
}

/// Amounts of the standard resources, in thousandths of a CPU, GPU or MiB. Ports are a plain count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amounts {
    pub cpus: u64,
    pub mem: u64,
    pub disk: u64,
    pub gpus: u64,
    pub ports: u64,
}

/// The resource names, each with its display name.
pub const RESOURCE_KINDS: [(&str, &str); 4] = [("cpus", "cpus"), ("mem", "memory"), ("disk", "disk"), ("gpus", "gpus")];

impl Amounts {
    /// Returns the amount of a resource.
    pub fn get(&self, kind: &str) -> u64 {
        match kind {
            "cpus" => self.cpus,
            "mem" => self.mem,
            "disk" => self.disk,
            "gpus" => self.gpus,
            "ports" => self.ports,
            _ => 0,
        }
    }

    /// Returns the dominant share of `total`, in thousandths.
    pub fn dominant_share(&self, total: &Self) -> u64 {
        self.dominant_resource(total).1
    }

    /// Returns the dominant resource and its share, in thousandths.
    pub fn dominant_resource(&self, total: &Self) -> (&'static str, u64) {
        let shares = RESOURCE_KINDS.map(|(kind, _)| (kind, crate::text::share(self.get(kind), total.get(kind))));
        shares.into_iter().max_by_key(|(_, share)| *share).unwrap_or_default()
    }

    /// Subtracts `other`, saturating at zero.
    #[must_use]
    pub fn saturating_sub(&self, other: &Self) -> Self {
        Self {
            cpus: self.cpus.saturating_sub(other.cpus),
            mem: self.mem.saturating_sub(other.mem),
            disk: self.disk.saturating_sub(other.disk),
            gpus: self.gpus.saturating_sub(other.gpus),
            ports: self.ports.saturating_sub(other.ports),
        }
    }
}

impl Add for Amounts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            cpus: self.cpus.saturating_add(other.cpus),
            mem: self.mem.saturating_add(other.mem),
            disk: self.disk.saturating_add(other.disk),
            gpus: self.gpus.saturating_add(other.gpus),
            ports: self.ports.saturating_add(other.ports),
        }
    }
}

impl AddAssign for Amounts {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl std::iter::Sum for Amounts {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::default(), Add::add)
    }
}

/// The state of an agent, from worst to best.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AgentState {
    /// Marked unreachable.
    Unreachable,
    /// Unresponsive, but not yet marked unreachable.
    Disconnected,
    /// It starts no tasks, because its disk is full.
    DiskFull,
    /// Its tasks are being stopped.
    Draining,
    /// Not reregistered since the election.
    Recovered,
    /// Its tasks have stopped, and its resources are not offered.
    Drained,
    /// Its resources are not offered.
    Deactivated,
    /// Connected and offered.
    #[default]
    Active,
}

#[derive(Debug, Clone, Default)]
pub struct Agent {
    pub id: String,
    /// Its host name.
    pub host: String,
    /// Its `host:port`; empty if unknown.
    pub address: String,
    pub version: String,
    pub state: AgentState,
    /// When it became unresponsive, or its drain started.
    pub since: Option<Millis>,
    /// True if its disk is full, in any state.
    pub disk_full: bool,
    pub problems: Vec<proffer_proto::internal::link::Problem>,
    /// The drain's maximum grace period, if one was set.
    pub grace: Option<Millis>,
    /// When it registered.
    pub registered: Option<Millis>,
    pub total: Amounts,
    /// The resources allocated to tasks and executors.
    pub allocated: Amounts,
    /// The resources actually in use.
    pub used: Amounts,
    /// The resources in outstanding offers.
    pub offered: Amounts,
    /// The reserved resources, by role.
    pub reserved: BTreeMap<String, Amounts>,
    pub attributes: BTreeMap<String, String>,
    /// The number of active tasks.
    pub tasks: u64,
}

impl Agent {
    /// Returns its zone, or an empty string.
    pub fn zone(&self) -> &str {
        self.attributes.get("zone").map_or("", String::as_str)
    }

    /// Returns its rack, or an empty string.
    pub fn rack(&self) -> &str {
        self.attributes.get("rack").map_or("", String::as_str)
    }
}

/// The state of a framework, from worst to best.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FrameworkState {
    /// Its scheduler is disconnected.
    Disconnected,
    /// Its scheduler held contended offers, or has a backlog of events, offers, launches or updates.
    Throttled,
    /// Not resubscribed since the election.
    Recovered,
    /// It is being removed.
    Removing,
    /// Its scheduler is connected.
    #[default]
    Active,
}

#[derive(Debug, Clone, Default)]
pub struct Framework {
    pub id: String,
    pub name: String,
    /// The Unix user of its tasks.
    pub user: String,
    /// Its scheduler's principal.
    pub principal: String,
    /// Its scheduler's self-reported host.
    pub host: String,
    /// The URL of its own web UI.
    pub page: String,
    pub state: FrameworkState,
    /// When it entered that state.
    pub since: Option<Millis>,
    /// How long its tasks outlive its scheduler.
    pub failover_timeout: Millis,
    /// When it first subscribed.
    pub registered: Option<Millis>,
    pub roles: Vec<String>,
    /// True if it is a shared scheduler, which runs the workloads of many principals.
    pub is_shared: bool,
    pub capabilities: Vec<String>,
    /// The resources allocated to its tasks and executors.
    pub allocated: Amounts,
    /// How many offers it holds.
    pub offers: u64,
    /// The number of active tasks.
    pub tasks: u64,
}

/// A task status update.
#[derive(Debug, Clone, Default)]
pub struct Status {
    pub state: TaskState,
    pub at: Option<Millis>,
    /// The source: `master`, `agent` or `executor`.
    pub source: &'static str,
    /// The API's reason, without the prefix `REASON_`.
    pub reason: &'static str,
    pub message: String,
    /// The exit status, as from waitpid(2).
    pub exit: Option<i32>,
    /// The result of its health check.
    pub healthy: Option<bool>,
    /// The task's CPU time, in a terminal status.
    pub cpu_time: Option<Millis>,
    /// The task's peak memory usage in bytes, in a terminal status.
    pub memory_peak: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub struct Task {
    /// Its id, unique within its framework.
    pub id: String,
    pub name: String,
    /// Its framework's index in [`Model::frameworks`].
    pub framework: Option<usize>,
    pub framework_id: String,
    /// Its agent's index in [`Model::agents`].
    pub agent: Option<usize>,
    pub agent_id: String,
    /// The role that its resources are allocated to.
    pub role: String,
    pub state: TaskState,
    pub resources: Amounts,
    pub ports: Vec<u64>,
    /// Its executor's id, if it has a custom executor.
    pub executor: Option<String>,
    /// True if its sandbox is nested in a pod's.
    pub in_pod: bool,
    /// Its status history.
    pub statuses: Statuses,
    pub labels: Vec<(String, String)>,
    /// The agent's report of ports that the task was not allowed to bind.
    pub refused_binds: Option<String>,
    /// Set if it was found by the search for finished tasks.
    pub stored: Option<Box<StoredTask>>,
}

impl Task {
    /// Returns the time of its first status.
    pub fn start_time(&self) -> Option<Millis> {
        let stored = self.stored.as_ref().and_then(|stored| stored.started);
        stored.or_else(|| self.statuses.iter().find_map(|status| status.at))
    }

    /// Returns true if it has finished. The sandbox of an older agent has, although its state is unknown.
    pub fn has_finished(&self) -> bool {
        self.stored.is_some() || self.state.is_terminal()
    }

    /// Returns the time of its latest status.
    pub fn update_time(&self) -> Option<Millis> {
        let stored = self.stored.as_ref().map(|stored| stored.ended);
        stored.or(self.statuses.update_time())
    }

    /// Returns the value of a label.
    pub fn label(&self, key: &str) -> Option<&str> {
        let label = self.labels.iter().find(|(candidate, _)| candidate == key);
        label.map(|(_, value)| value.as_str())
    }

    /// Returns the kind and name of its workload, from the labels that the bundled schedulers set.
    pub fn workload(&self) -> Option<(&'static str, &str)> {
        task_labels::workload_with(&self.id, |key| self.label(key))
    }

    /// Returns its instance or worker, such as `web.2` for the task `web.2.1f3a`. For a batch job, it returns the job's
    /// task of which this task is one attempt.
    pub fn instance(&self) -> Option<&str> {
        let (kind, name) = self.workload()?;
        if kind == BATCH_JOB {
            return Some(self.id.rsplit_once('.')?.0);
        }
        let (index, _) = self.id.strip_prefix(name)?.strip_prefix('.')?.split_once('.')?;
        index.parse::<u32>().ok()?;
        Some(&self.id[..name.len() + 1 + index.len()])
    }

    /// Returns the virtual path of its sandbox in the agent's file API.
    pub fn sandbox(&self) -> String {
        if let Some(stored) = &self.stored {
            return stored.sandbox_path.clone();
        }
        let executor = self.executor.as_ref().unwrap_or(&self.id);
        let pod_suffix = match self.in_pod {
            true => format!("/tasks/{}", self.id),
            false => String::new(),
        };
        format!(
            "/frameworks/{}/executors/{executor}/runs/latest{pod_suffix}",
            self.framework_id
        )
    }
}

/// Returns true for the terminal states that indicate a failure.
pub(crate) fn is_failed(state: TaskState) -> bool {
    matches!(
        state,
        TaskState::TaskFailed | TaskState::TaskError | TaskState::TaskLost | TaskState::TaskDropped
    )
}

/// A role. Its amounts include its child roles.
#[derive(Debug, Clone, Default)]
pub struct Role {
    /// Its weight among its siblings, in thousandths.
    pub weight: u64,
    /// The ids of the frameworks that are subscribed to exactly this role.
    pub frameworks: Vec<String>,
    /// The resources allocated to tasks and executors.
    pub allocated: Amounts,
    /// The resources actually in use.
    pub in_use: Amounts,
    /// The resources in outstanding offers.
    pub offered: Amounts,
    /// The number of active tasks.
    pub tasks: u64,
    /// Its weighted fair share of the cluster, in thousandths. `None` if the role is unused, or the viewer cannot see
    /// all roles.
    pub fair_share: Option<u64>,
    /// Its quota guarantees by resource name, in thousandths.
    pub guarantees: BTreeMap<String, u64>,
    /// Its quota limits.
    pub limits: BTreeMap<String, u64>,
    /// The amounts counted against its quota.
    pub used: BTreeMap<String, u64>,
    /// How many of its frameworks want offers and have none.
    pub waiting: u64,
    /// When they started waiting, if that was observed.
    pub waiting_since: Option<Millis>,
}

/// An outstanding offer.
#[derive(Debug, Clone, Default)]
pub struct Offer {
    pub id: String,
    /// Its framework's index in [`Model::frameworks`].
    pub framework: usize,
    pub agent_id: String,
    /// Its agent's host name.
    pub host: String,
    /// The role that it is allocated to.
    pub role: String,
    pub resources: Amounts,
    /// When it is rescinded at the latest.
    pub until: Option<Millis>,
}

/// A machine with planned or ongoing maintenance.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    /// Its host name, or else its address.
    pub name: String,
    /// The start of the maintenance window.
    pub from: Option<Millis>,
    /// The window's duration.
    pub duration: Option<Millis>,
    pub down: bool,
    /// How many tasks and executors run there.
    pub running: u64,
    /// The frameworks that accepted the inverse offer.
    pub accepted: Vec<String>,
    /// The frameworks that declined it.
    pub declined: Vec<String>,
}

/// A cluster event.
#[derive(Debug, Clone, Default)]
pub struct Event {
    /// Its sequence number.
    pub number: u64,
    pub at: Millis,
    /// The kind, such as `agent-unreachable`.
    pub kind: String,
    /// The name of the affected object.
    pub subject: String,
    /// The details.
    pub message: String,
    /// The agent, if it is about one.
    pub agent_id: Option<String>,
    /// The framework, if it is about one or was reported by one.
    pub framework_id: Option<String>,
    /// That framework's name.
    pub framework: Option<String>,
}

/// Returns true if an event of a framework is about a workload, or about one of its runs or tasks.
pub fn is_about_workload(kind: &str, subject: &str, workload: &str) -> bool {
    let suffix = subject.strip_prefix(workload);
    !kind.starts_with("framework-") && suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('.'))
}

impl Model {
    /// Returns the total resources of all agents that are not unreachable.
    pub fn capacity(&self) -> Amounts {
        let reachable = self
            .agents
            .iter()
            .filter(|agent| agent.state != AgentState::Unreachable);
        reachable.map(|agent| agent.total).sum()
    }

    /// Returns the masters that count towards the quorum.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Master> {
        self.masters.iter().filter(|master| master.role != "learner")
    }

    /// Counts the agents in a state.
    pub fn count_agents(&self, state: AgentState) -> u64 {
        self.agents.iter().filter(|agent| agent.state == state).count() as u64
    }

    /// Counts the unresponsive agents, however briefly they have been so.
    pub fn unresponsive_agents(&self) -> u64 {
        let states = [AgentState::Unreachable, AgentState::Disconnected, AgentState::Recovered];
        states.map(|state| self.count_agents(state)).iter().sum()
    }

    /// Counts the running tasks.
    pub fn running(&self) -> u64 {
        self.tasks.running()
    }

    pub fn task(&self, framework_id: &str, id: &str) -> Option<&Task> {
        let mut tasks = self.tasks.iter();
        tasks.find(|task| task.id == id && task.framework_id == framework_id)
    }

    pub fn agent(&self, id: &str) -> Option<&Agent> {
        self.agents.iter().find(|agent| agent.id == id)
    }

    pub fn framework(&self, id: &str) -> Option<&Framework> {
        self.frameworks.iter().find(|framework| framework.id == id)
    }
}
