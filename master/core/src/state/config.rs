//! What an operator may set of the core.

use std::time::Duration;

use proffer_proto::v1;

/// The settings of a master's core. `Config::default()` has the documented defaults.
#[derive(Debug, Clone)]
pub struct Config {
    /// Answers GET_VERSION.
    pub version: String,
    /// Answers GET_MASTER and is told to schedulers when they subscribe.
    pub master_info: Option<v1::MasterInfo>,
    /// How often agents are pinged.
    pub ping_interval: Duration,
    /// An agent that leaves so many pings unanswered in a row is disconnected and marked unreachable.
    pub ping_misses: u32,
    /// An agent whose stream broke is marked unreachable when it has not come back for so long.
    pub agent_timeout: Duration,
    /// After an election, agents that have not come back for so long are marked unreachable.
    pub agent_reregister_timeout: Duration,
    /// After an election, no framework is removed for not coming back before so long.
    pub framework_resubscribe_timeout: Duration,
    /// How often schedulers get a HEARTBEAT.
    pub heartbeat_interval: Duration,
    /// What a framework declines is not offered to it again before so long, even when it refuses for a shorter time:
    /// else it could be offered and decline the same without end.
    pub decline_pause: Duration,
    /// Offers that are neither accepted nor declined for so long are rescinded; never if unset.
    pub offer_timeout: Option<Duration>,
    /// Offers that are held for so long are rescinded as soon as another framework waits for them; never early if unset.
    pub contended_offer_timeout: Option<Duration>,
    /// The driver sends `Input::Probe`, and offers age only as probes arrive. Otherwise they age with real time.
    pub probes: bool,
    /// What is kept for somebody is lent to others when nobody who refused it may want it within so long.
    pub idle_after: Duration,
    /// What was lent is taken back by force so long after the borrower was asked for it.
    pub revocable_grace: Duration,
    /// No gang waits longer for its last members.
    pub gang_wait_max: Duration,
    /// In which order roles and frameworks are served.
    pub allocator: Policy,
    /// In which order agents are given away.
    pub agent_order: AgentOrder,
    /// How many removed frameworks are remembered.
    pub completed_frameworks_max: usize,
    /// How many agents marked gone are remembered.
    pub gone_agents_max: usize,
    /// How many ended tasks are remembered of each framework.
    pub completed_tasks_max: usize,
    /// Of how many of its tasks a framework is told in one step, where it asks after many.
    pub told_at_once: usize,
    /// How much state frameworks may keep, in bytes of namespaces, keys and values of all entries, and 64 for each entry.
    pub state_bytes_max: u64,
    /// Nothing that a later level of the registry introduced is proposed.
    pub level: u32,
    /// A known bug, for tests that show that it is found.
    #[cfg(feature = "planted-bugs")]
    pub planted: Option<PlantedBug>,
}

/// A bug that a master could have. Each breaks one promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "planted-bugs"), allow(unreachable_pub))]
pub enum PlantedBug {
    /// What a rescinded offer held stays in use.
    RescindedStaysInUse,
    /// When no offer is open, the numbers of offers begin anew.
    OfferNumbersAgain,
    /// Tasks are launched on the other agents, too.
    LaunchedEverywhere,
    /// The tasks of an agent are written off when its stream ends.
    WrittenOffAtOnce,
    /// A new agent is told its id before that is committed.
    AdmittedTooEarly,
    /// A framework is removed when its stream ends, whatever its failover timeout is.
    RemovedAtOnce,
    /// An operation destroys all volumes that the agent had before.
    VolumesDestroyed,
    /// Masters that do not lead pass over changes that say that a framework is away.
    FollowersPassOver,
    /// Agents never hear that their updates are acknowledged.
    AcknowledgementsKeptBack,
    /// The limits of a quota mean nothing.
    LimitsIgnored,
    /// One member of a gang is forgotten.
    GangsInPart,
    /// Schedulers that do not keep up with their events are offered more.
    SlowReadersFlooded,
    /// Calls that make no sense are accepted.
    NonsenseAccepted,
}

impl Config {
    /// Whether a known bug is switched on. Never without the feature.
    pub(crate) fn plants(&self, bug: PlantedBug) -> bool {
        #[cfg(feature = "planted-bugs")]
        return self.planted == Some(bug);
        #[cfg(not(feature = "planted-bugs"))]
        {
            let _ = bug;
            false
        }
    }
}

/// The newest level of the registry that this version understands. Level 2 introduced members, levels, the
/// frameworks' state, and the operator's orders for agents: standing and maintenance; level 3 the quotas and weights of roles,
/// and layouts: reservations and persistent volumes; level 4 who may call the cluster: principals, tokens, and agents' certificates.
pub const LEVEL: u32 = 4;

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
            decline_pause: Duration::from_secs(1),
            offer_timeout: Some(Duration::from_secs(300)),
            contended_offer_timeout: Some(Duration::from_secs(1)),
            probes: false,
            idle_after: Duration::from_secs(60),
            revocable_grace: Duration::from_secs(10),
            gang_wait_max: Duration::from_secs(3600),
            allocator: Policy::default(),
            agent_order: AgentOrder::default(),
            completed_frameworks_max: 1000,
            gone_agents_max: 10_000,
            completed_tasks_max: 1000,
            told_at_once: 1000,
            state_bytes_max: 128 << 20,
            level: LEVEL,
            #[cfg(feature = "planted-bugs")]
            planted: None,
        }
    }
}

/// In which order roles and frameworks are served.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Policy {
    /// Hierarchical weighted dominant resource fairness: the lowest share, divided by its weight, comes first.
    ///
    /// After Ghodsi et al., "Dominant Resource Fairness" (NSDI 2011). Shares are fixed-point numbers, so that they are
    /// the same on every machine.
    #[default]
    Drf,
    /// Of the roles beside each other the one with the largest weight comes first, whatever it holds; among equal
    /// weights, and among the frameworks of a role, the lowest share does.
    Priority,
}

/// In which order agents are given away, where several are free at once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AgentOrder {
    /// In the order of their slots.
    #[default]
    Slot,
    /// The fullest first, so that work is packed on few agents.
    Pack,
    /// The emptiest first, so that work is spread over many.
    Spread,
}
