//! What the pages know of a cluster: plain rows, made of the answers of a master at one moment.

mod statuses;
mod subject;
mod task_list;

use std::collections::BTreeMap;
use std::ops::{Add, AddAssign};

use proffer_proto::v1::TaskState;

pub use statuses::Statuses;
pub use subject::{Figure, JOB, Part, SERVICE, Subject};
pub use task_list::TaskList;

/// Milliseconds since 1970.
pub type Millis = i64;

/// A cluster as one master knows it.
#[derive(Debug, Clone, Default)]
pub struct Model {
    /// When it was read.
    pub at: Millis,
    /// The cluster's name.
    pub cluster: String,
    /// Where the leader is reached; none while nobody leads.
    pub leader: Option<String>,
    /// When it was elected.
    pub elected: Option<Millis>,
    /// The term of the election.
    pub term: u64,
    /// The group of masters.
    pub masters: Vec<Master>,
    /// The agents.
    pub agents: Vec<Agent>,
    /// The frameworks that are not removed.
    pub frameworks: Vec<Framework>,
    /// The tasks, also those that have ended and are remembered.
    pub tasks: TaskList,
    /// The roles by their names, with every role above one that is used.
    pub roles: BTreeMap<String, Role>,
    /// The offers that are not answered.
    pub offers: Vec<Offer>,
    /// The machines whose maintenance is planned or under way.
    pub machines: Vec<Machine>,
    /// What frameworks say that they run.
    pub subjects: Vec<Subject>,
    /// What happened lately, the latest last.
    pub events: Vec<Event>,
    /// How much of the space for the state of frameworks is used, and how much there is, in bytes.
    pub state_bytes: Option<(u64, u64)>,
}

/// Amounts of the resources that all agents have, in thousandths; memory and disk in MiB. Ports are counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amounts {
    /// Processors.
    pub cpus: u64,
    /// Memory.
    pub mem: u64,
    /// Disk space.
    pub disk: u64,
    /// Graphics processors.
    pub gpus: u64,
    /// Ports.
    pub ports: u64,
}

/// The kinds of resources, as operators name them and as people read them.
pub const KINDS: [(&str, &str); 4] = [("cpus", "cpus"), ("mem", "memory"), ("disk", "disk"), ("gpus", "gpus")];

impl Amounts {
    /// The amount of a kind.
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

    /// The largest part that this is of what there is of any kind, in thousandths.
    pub fn largest_share(&self, of: &Self) -> u64 {
        self.largest(of).1
    }

    /// The kind of which this is the largest part, and that part in thousandths.
    pub fn largest(&self, of: &Self) -> (&'static str, u64) {
        let shares = KINDS.map(|(kind, _)| (kind, crate::text::share(self.get(kind), of.get(kind))));
        shares.into_iter().max_by_key(|(_, share)| *share).unwrap_or_default()
    }

    /// What is left without the other.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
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

/// A master of the group.
#[derive(Debug, Clone, Default)]
pub struct Master {
    /// Where it is reached, `host:port`.
    pub address: String,
    /// Its part: `voter`, `learner` or `leaving`.
    pub role: &'static str,
    /// Whether it leads.
    pub leads: bool,
    /// Its version.
    pub version: String,
    /// The newest format of the registry that it understands.
    pub level: u32,
    /// Whether the leader heard of it lately; only the leader knows.
    pub answers: Option<bool>,
    /// How many entries of the log it lacks.
    pub behind: Option<u64>,
    /// Since when it does not answer, if it was seen to stop.
    pub away_since: Option<Millis>,
}

/// Where an agent stands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AgentState {
    /// Unreachable.
    NoAnswer,
    /// It does not answer, and is not yet unreachable.
    Disconnected,
    /// It starts no tasks, because its disk is full.
    DiskFull,
    /// Its tasks are being ended.
    Draining,
    /// Not heard of since the election.
    NotBack,
    /// Its tasks have ended, and it is not offered.
    Drained,
    /// It is not offered.
    Deactivated,
    /// Connected and offered.
    #[default]
    Works,
}

/// An agent.
#[derive(Debug, Clone, Default)]
pub struct Agent {
    /// Its id.
    pub id: String,
    /// Its host name.
    pub host: String,
    /// Where it serves, `host:port`; empty while that is not known.
    pub address: String,
    /// Its version.
    pub version: String,
    /// Where it stands.
    pub state: AgentState,
    /// Since when it does not answer, or is being drained.
    pub since: Option<Millis>,
    /// Whether its disk is full, whatever its state is.
    pub disk_full: bool,
    /// How long its tasks have to end while it is being drained, where the operator said so.
    pub grace: Option<Millis>,
    /// When it registered.
    pub registered: Option<Millis>,
    /// All that it has.
    pub total: Amounts,
    /// What tasks and executors have of it.
    pub allocated: Amounts,
    /// What they use of that.
    pub used: Amounts,
    /// What is in offers.
    pub offered: Amounts,
    /// What is reserved, by role.
    pub reserved: BTreeMap<String, Amounts>,
    /// What its operator says of it, in the order of the names.
    pub attributes: BTreeMap<String, String>,
    /// How many tasks run there.
    pub tasks: u64,
}

impl Agent {
    /// Its zone, or nothing.
    pub fn zone(&self) -> &str {
        self.attributes.get("zone").map_or("", String::as_str)
    }

    /// Its rack, or nothing.
    pub fn rack(&self) -> &str {
        self.attributes.get("rack").map_or("", String::as_str)
    }
}

/// Where a framework stands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FrameworkState {
    /// Its scheduler left.
    Away,
    /// Its scheduler held offers that others waited for, or reads its events too slowly.
    HeldBack,
    /// Not heard of since the election.
    NotBack,
    /// It is being removed.
    Ending,
    /// Its scheduler is connected.
    #[default]
    Works,
}

/// A framework.
#[derive(Debug, Clone, Default)]
pub struct Framework {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The Unix user of its tasks.
    pub user: String,
    /// As whom its scheduler called.
    pub principal: String,
    /// Where its scheduler runs, as it says.
    pub host: String,
    /// Its own web page.
    pub page: String,
    /// Where it stands.
    pub state: FrameworkState,
    /// Since when.
    pub since: Option<Millis>,
    /// How long its tasks outlive its scheduler.
    pub failover_timeout: Millis,
    /// When it first subscribed.
    pub registered: Option<Millis>,
    /// Its roles.
    pub roles: Vec<String>,
    /// Whether it is a shared scheduler, which runs the workloads of many principals.
    pub is_shared: bool,
    /// What it declares to understand.
    pub capabilities: Vec<String>,
    /// What its tasks and executors have.
    pub allocated: Amounts,
    /// How many offers it holds.
    pub offers: u64,
    /// How many of its tasks run.
    pub tasks: u64,
}

/// A state of a task, and what was said about it.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// The state.
    pub state: TaskState,
    /// When.
    pub at: Option<Millis>,
    /// Who says so: `master`, `agent` or `executor`.
    pub source: &'static str,
    /// The reason, as the API names it without its first word.
    pub reason: &'static str,
    /// In words.
    pub message: String,
    /// How the program ended, as waitpid(2) tells it.
    pub exit: Option<i32>,
    /// Whether its health check succeeded.
    pub healthy: Option<bool>,
}

/// A task.
#[derive(Debug, Clone, Default)]
pub struct Task {
    /// Its id, which is its framework's alone.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its framework's place in [`Model::frameworks`].
    pub framework: Option<usize>,
    /// Its framework's id.
    pub framework_id: String,
    /// Its agent's place in [`Model::agents`].
    pub agent: Option<usize>,
    /// Its agent's id.
    pub agent_id: String,
    /// The role whose resources it has.
    pub role: String,
    /// Its state.
    pub state: TaskState,
    /// What it has.
    pub resources: Amounts,
    /// The numbers of its ports.
    pub ports: Vec<u64>,
    /// Its executor's id, where it has one of its own framework.
    pub executor: Option<String>,
    /// Whether its sandbox is in that of its pod.
    pub in_pod: bool,
    /// What it was told.
    pub statuses: Statuses,
    /// Its labels.
    pub labels: Vec<(String, String)>,
}

impl Task {
    /// When it was first heard of.
    pub fn began(&self) -> Option<Millis> {
        self.statuses.iter().find_map(|status| status.at)
    }

    /// When its last state began.
    pub fn changed(&self) -> Option<Millis> {
        self.statuses.changed()
    }

    /// The path of its sandbox, under which its agent shows files.
    pub fn sandbox(&self) -> String {
        let executor = self.executor.as_ref().unwrap_or(&self.id);
        let within = match self.in_pod {
            true => format!("/tasks/{}", self.id),
            false => String::new(),
        };
        format!(
            "/frameworks/{}/executors/{executor}/runs/latest{within}",
            self.framework_id
        )
    }
}

/// Whether a task ended by a fault.
pub(crate) fn is_failed(state: TaskState) -> bool {
    matches!(
        state,
        TaskState::TaskFailed | TaskState::TaskError | TaskState::TaskLost | TaskState::TaskDropped
    )
}

/// A role. What roles below it have counts, too.
#[derive(Debug, Clone, Default)]
pub struct Role {
    /// Its weight among the roles beside it, in thousandths.
    pub weight: u64,
    /// The ids of the frameworks that have the role itself.
    pub frameworks: Vec<String>,
    /// What tasks and executors have.
    pub allocated: Amounts,
    /// What they use of that.
    pub in_use: Amounts,
    /// What is in offers.
    pub offered: Amounts,
    /// How many tasks run.
    pub tasks: u64,
    /// Its part of the cluster if all roles took what their weights allow, in thousandths.
    /// `None` if the role is not in use, or the reader does not see all roles.
    pub fair: Option<u64>,
    /// What its quota guarantees, by the names of resources, in thousandths.
    pub guarantees: BTreeMap<String, u64>,
    /// What its quota limits it to.
    pub limits: BTreeMap<String, u64>,
    /// What of the quota is used.
    pub used: BTreeMap<String, u64>,
    /// How many of its frameworks want offers and have none.
    pub waiting: u64,
    /// Since when some do, if they were seen to begin.
    pub waiting_since: Option<Millis>,
}

/// An offer that is not answered.
#[derive(Debug, Clone, Default)]
pub struct Offer {
    /// Its id.
    pub id: String,
    /// Its framework's place in [`Model::frameworks`].
    pub framework: usize,
    /// Its agent's id.
    pub agent_id: String,
    /// Its agent's host name.
    pub host: String,
    /// The role that it is made to.
    pub role: String,
    /// What is offered.
    pub resources: Amounts,
    /// When it is taken back at the latest.
    pub until: Option<Millis>,
}

/// A machine whose maintenance is planned or under way.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    /// Its host name, or else its address.
    pub name: String,
    /// When it goes down.
    pub from: Option<Millis>,
    /// How long that is meant to last.
    pub lasts: Option<Millis>,
    /// Whether it is down.
    pub down: bool,
    /// How many tasks and executors run there.
    pub running: u64,
    /// The names of frameworks that will leave.
    pub accepted: Vec<String>,
    /// The names of those that will not.
    pub declined: Vec<String>,
}

/// Something that happened.
#[derive(Debug, Clone, Default)]
pub struct Event {
    /// Its number among all events.
    pub number: u64,
    /// When.
    pub at: Millis,
    /// What, such as `agent-unreachable`.
    pub kind: String,
    /// To whom.
    pub subject: String,
    /// More about it.
    pub message: String,
    /// The agent, if it is about one.
    pub agent_id: Option<String>,
    /// The framework, if it is about one or was reported by one.
    pub framework_id: Option<String>,
    /// Its name.
    pub framework: Option<String>,
}

impl Model {
    /// What the agents have that are not given up.
    pub fn capacity(&self) -> Amounts {
        let there = self.agents.iter().filter(|agent| agent.state != AgentState::NoAnswer);
        there.map(|agent| agent.total).sum()
    }

    /// How many agents stand there.
    pub fn agents_that(&self, state: AgentState) -> u64 {
        self.agents.iter().filter(|agent| agent.state == state).count() as u64
    }

    /// How many agents do not answer, however briefly.
    pub fn silent_agents(&self) -> u64 {
        let states = [AgentState::NoAnswer, AgentState::Disconnected, AgentState::NotBack];
        states.map(|state| self.agents_that(state)).iter().sum()
    }

    /// The number of tasks that run.
    pub fn running(&self) -> u64 {
        self.tasks.running()
    }

    /// The task with that id.
    pub fn task(&self, framework_id: &str, id: &str) -> Option<&Task> {
        let mut tasks = self.tasks.iter();
        tasks.find(|task| task.id == id && task.framework_id == framework_id)
    }

    /// The framework with that id.
    pub fn framework(&self, id: &str) -> Option<&Framework> {
        self.frameworks.iter().find(|framework| framework.id == id)
    }
}
