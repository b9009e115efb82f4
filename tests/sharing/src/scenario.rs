//! The input of a simulation: agents, roles, jobs and incidents.

use std::collections::BTreeMap;

use proffer_master_core::PlantedBug;

/// The model framework that runs a job. One framework of each kind serves all roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FrameworkKind {
    /// Declares an ordered queue of requests with ids, time limits and gangs, and uses dedicated offers.
    Batch,
    /// Declares only shapes and counts.
    Shapes,
    /// Declares nothing. It revives and suppresses offers.
    Undeclared,
    /// Submits each job as a gang in an ACCEPT that waits in the master.
    AcceptGangs,
    /// Like `Batch`, with long-running tasks.
    Services,
    /// Like `Services`, with elastic tasks. A worker that had to leave is requested again.
    Pool,
    /// Declares each job as a workload, and requests its task without an id, as the services scheduler does.
    Instances,
    /// Declares each job as a workload, and requests its tasks as a gang, as the streaming scheduler does.
    Streaming,
}

impl FrameworkKind {
    pub fn is_long_running(self) -> bool {
        matches!(self, Self::Services | Self::Pool) || self.declares_workloads()
    }

    pub fn declares_workloads(self) -> bool {
        matches!(self, Self::Instances | Self::Streaming)
    }
}

/// The notice period of elastic tasks.
pub const NOTICE_MS: u64 = 5000;

/// One task, or one gang.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    pub framework: FrameworkKind,
    pub role: String,
    pub submit_ms: u64,
    pub run_ms: u64,
    /// The time limit, which is at least `run_ms`.
    pub limit_ms: Option<u64>,
    /// The number of tasks, which start together.
    pub members: u32,
    /// The CPUs of each member.
    pub cpus: u32,
    /// The memory of each member, in MiB.
    pub memory: u32,
    /// The time after a crash until the job is queued again.
    pub backoff_ms: u64,
    /// Single tasks of one array share a request, so they must have the same role, size and time limit.
    pub array: Option<u32>,
}

impl Job {
    /// Returns a single batch task without a time limit.
    pub fn task(role: &str, submit_ms: u64, cpus: u32, run_ms: u64) -> Self {
        Job {
            framework: FrameworkKind::Batch,
            role: role.to_owned(),
            submit_ms,
            run_ms,
            limit_ms: None,
            members: 1,
            cpus,
            memory: 64,
            backoff_ms: 0,
            array: None,
        }
    }

    /// The CPUs of all members.
    pub fn width(&self) -> u32 {
        self.members * self.cpus
    }

    /// Returns true if all members fit wherever `taken` of the free CPUs are gone.
    pub fn fits_beside(&self, free: &[u32], taken: u32) -> bool {
        // An agent has room for a member until all but `self.cpus - 1` of its free CPUs are gone.
        let spare = free.iter().map(|cpus| cpus.saturating_sub(self.cpus - 1));
        self.fits(free) && (taken == 0 || spare.sum::<u32>() > taken + self.width() - self.cpus)
    }

    /// Returns true if all members fit into the free CPUs of some agents.
    pub fn fits(&self, free: &[u32]) -> bool {
        free.iter().map(|cpus| cpus / self.cpus).sum::<u32>() >= self.members
    }
}

/// The weight and the quota of a role, in CPUs. Only top-level roles may have a guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoleSettings {
    pub weight: u32,
    pub guarantee: u32,
    pub limit: Option<u32>,
}

impl Default for RoleSettings {
    fn default() -> Self {
        RoleSettings {
            weight: 1,
            guarantee: 0,
            limit: None,
        }
    }
}

/// A change of the cluster. Incidents of agents, masters and schedulers must be at least two seconds apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incident {
    /// A new agent with this many CPUs registers.
    AgentJoins(u32),
    /// The agent with this index dies with its tasks, and is marked gone.
    AgentDies(usize),
    /// Another master takes over. Agents and frameworks reconnect within a second.
    Failover,
    /// A scheduler dies, and its standby subscribes three seconds later.
    Takeover(FrameworkKind),
    /// One task of the job with this index fails.
    Crash(usize),
    /// The scheduler kills the tasks of the job with this index, to start them again.
    Update(usize),
}

#[derive(Debug, Clone)]
pub struct Scenario {
    /// The CPUs of each agent.
    pub agents: Vec<u32>,
    /// The memory of the first agents, in MiB. The others have so much that CPUs are the dominant resource.
    pub memory: Vec<u32>,
    pub roles: BTreeMap<String, RoleSettings>,
    /// The jobs. Within a framework and role, an earlier one is more urgent.
    pub jobs: Vec<Job>,
    pub incidents: Vec<(u64, Incident)>,
    /// The delay of each message between a framework and the master.
    pub latency_ms: u64,
    /// The simulation stops at this time, or when all jobs have finished.
    pub until_ms: u64,
    /// If true, long periods without a change cost little: the master's timer fires late in them, and frameworks with
    /// dedicated offers decline ordinary ones for a day.
    pub skips_idle_time: bool,
    /// If true, the master's own invariants are checked after every step.
    pub checks_invariants: bool,
    pub planted: Option<PlantedBug>,
}

impl Scenario {
    pub fn new(agents: Vec<u32>, jobs: Vec<Job>, until_ms: u64) -> Self {
        Scenario {
            agents,
            memory: Vec::new(),
            roles: BTreeMap::new(),
            jobs,
            incidents: Vec::new(),
            latency_ms: 1,
            until_ms,
            skips_idle_time: false,
            checks_invariants: false,
            planted: None,
        }
    }

    pub fn settings(&self, role: &str) -> RoleSettings {
        self.roles.get(role).copied().unwrap_or_default()
    }
}
