//! The configuration of the master's state machine.

use std::time::Duration;

use proffer_proto::v1;

#[derive(Debug, Clone)]
pub struct Config {
    /// The response to GET_VERSION.
    pub version: String,
    /// Returned by GET_MASTER, and sent to schedulers when they subscribe.
    pub master_info: Option<v1::MasterInfo>,
    /// How often agents are pinged.
    pub ping_interval: Duration,
    /// An agent that misses this many consecutive pings is disconnected and marked unreachable.
    pub ping_misses: u32,
    /// A disconnected agent is marked unreachable after this time.
    pub agent_timeout: Duration,
    /// After an election, agents that have not reregistered within this time are marked unreachable.
    pub agent_reregister_timeout: Duration,
    /// After an election, every framework has at least this long to resubscribe.
    pub framework_resubscribe_timeout: Duration,
    /// How often schedulers get a HEARTBEAT.
    pub heartbeat_interval: Duration,
    /// The minimum duration of an offer filter. It prevents a busy loop of offers and declines.
    pub filter_duration_min: Duration,
    /// Unanswered offers are rescinded after this time. `None` disables the timeout.
    pub offer_timeout: Option<Duration>,
    /// After this time, an offer is rescinded as soon as another framework waits for it. `None` disables the timeout.
    pub contended_offer_timeout: Option<Duration>,
    /// If true, offer timeouts use a clock that only `Input::Probe` advances, so offers do not expire while the master
    /// is overloaded. If false, they use real time.
    pub probes: bool,
    /// Admission control: a framework gets no offers while its backlog has this size. The backlog is the sum of its
    /// unanswered offers, unreported launches and unacknowledged updates. Frameworks that are throttled at the same
    /// time share the limit.
    pub backlog_max: u64,
    /// Reserved resources are lent to other roles only if their owner has declined them, and that offer filter will
    /// stay in effect for at least this long from now.
    pub idle_after: Duration,
    /// The grace period of a preemption: the time from asking a framework to stop its revocable tasks until they are
    /// killed.
    pub revocable_grace: Duration,
    /// The maximum time that a gang (a group of tasks that launch all at once or not at all) may wait for resources.
    pub gang_wait_max: Duration,
    /// The order in which roles and frameworks are served.
    pub allocator: Policy,
    /// The order in which agents are allocated.
    pub agent_order: AgentOrder,
    /// The number of removed frameworks to retain.
    pub completed_frameworks_max: usize,
    /// The number of gone agents to retain.
    pub gone_agents_max: usize,
    /// The number of completed tasks to retain per framework and team.
    pub completed_tasks_max: usize,
    /// The maximum number of task statuses sent to a framework per step during reconciliation or replay.
    pub statuses_per_step_max: usize,
    /// The size limit of the framework state. An entry counts as its namespace, key and value, plus 64 bytes.
    pub state_bytes_max: u64,
    /// The highest *registry level* (format version of the replicated state) whose changes this master may propose.
    pub level: u32,
    /// A deliberate bug, to test that the invariant checkers detect it.
    pub planted: Option<PlantedBug>,
}

/// A deliberate bug for testing the checkers. Each violates one guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlantedBug {
    /// The resources of a rescinded offer are not freed.
    RescindLeaksResources,
    /// Offer numbers restart when no offer is outstanding.
    OfferIdsReused,
    /// Tasks are also launched on agents other than the one that was offered.
    LaunchedEverywhere,
    /// An agent's tasks are marked lost as soon as it disconnects.
    TasksLostOnDisconnect,
    /// A new agent gets its id before the admission is committed.
    AdmittedTooEarly,
    /// A framework is removed as soon as it disconnects, regardless of its failover timeout.
    RemovedAtOnce,
    /// An operation destroys all existing volumes of the agent.
    VolumesDestroyed,
    /// Followers skip the changes that mark a framework as disconnected.
    FollowersSkipChanges,
    /// Acknowledgements are not forwarded to agents.
    AcknowledgementsDropped,
    /// Updates that a connected scheduler does not acknowledge are never retried.
    UpdatesNotRetried,
    /// Reconciliation reports a terminal state before the scheduler has received the terminal update.
    ResultsOvertaken,
    /// Quota limits are not enforced.
    LimitsIgnored,
    /// A gang is launched without one of its members.
    PartialGangs,
    /// No resources are held for declared demand.
    NothingHeld,
    /// Resources that are held for declared demand are never offered.
    HeldForever,
    /// The resources of a terminated long-running task are offered to any role.
    VacanciesOffered,
    /// Schedulers that lag behind their event stream still get offers.
    SlowReadersFlooded,
    /// Invalid calls are accepted.
    InvalidCallsAccepted,
}

impl Config {
    /// Returns true if the bug is enabled. Always false in a release build.
    pub(crate) fn has_planted_bug(&self, bug: PlantedBug) -> bool {
        cfg!(debug_assertions) && self.planted == Some(bug)
    }
}

/// The highest registry level that this version supports.
///
/// - Level 2 added members, levels, framework state, agent deactivation and draining, and maintenance.
/// - Level 3 added quotas, weights and layouts (reservations and persistent volumes).
/// - Level 4 added principals, tokens and agent certificates.
/// - Level 5 added task bounds.
pub const LEVEL: u32 = 5;

impl Default for Config {
    fn default() -> Self {
        Config {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            master_info: None,
            ping_interval: Duration::from_secs(15),
            ping_misses: 5,
            agent_timeout: Duration::from_secs(75),
            agent_reregister_timeout: Duration::from_secs(600),
            framework_resubscribe_timeout: Duration::from_secs(60),
            heartbeat_interval: Duration::from_secs(15),
            filter_duration_min: Duration::from_secs(1),
            offer_timeout: Some(Duration::from_secs(300)),
            contended_offer_timeout: Some(Duration::from_secs(1)),
            probes: false,
            backlog_max: 2000,
            idle_after: Duration::from_secs(60),
            revocable_grace: Duration::from_secs(10),
            gang_wait_max: Duration::from_secs(3600),
            allocator: Policy::default(),
            agent_order: AgentOrder::default(),
            completed_frameworks_max: 1000,
            gone_agents_max: 10_000,
            completed_tasks_max: 1000,
            statuses_per_step_max: 1000,
            state_bytes_max: 300 << 20,
            level: LEVEL,
            planted: None,
        }
    }
}

/// The order in which roles and frameworks are served.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Policy {
    /// Hierarchical weighted dominant resource fairness: the lowest share, divided by its weight, comes first.
    ///
    /// After Ghodsi et al., "Dominant Resource Fairness" (NSDI 2011). Shares are fixed-point numbers, so that they are
    /// the same on every machine.
    #[default]
    Drf,
    /// Strict priority: among sibling roles, the largest weight comes first regardless of share. Among equal weights,
    /// and among the frameworks of a role, the lowest share comes first.
    Priority,
}

/// The order in which agents are allocated when several have free resources.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AgentOrder {
    /// In the order of their slots.
    #[default]
    Slot,
    /// Fullest first, to pack work onto few agents.
    Pack,
    /// Emptiest first, to spread work over many agents.
    Spread,
}
