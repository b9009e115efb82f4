//! Parameters of a simulation.

use proffer_master_core::PlantedBug as CoreBug;
use proffer_replication::PlantedBug;

/// The parameters that the seed does not decide.
#[derive(Debug, Clone)]
pub struct Options {
    /// The initial number of masters. If unset, the seed chooses 3 or 5.
    pub masters: Option<usize>,
    pub agents: usize,
    pub frameworks: usize,
    /// The number of tasks that each framework must finish.
    pub tasks: u64,
    /// The number of clients of the framework state store.
    pub state_clients: usize,
    /// The number of calls that each client must complete.
    pub state_calls: u64,
    /// The duration of the fault phase, in virtual milliseconds.
    pub faults_ms: u64,
    /// The time allowed for recovery afterwards, in virtual milliseconds.
    pub settle_ms: u64,
    /// Injects only one fault, repeatedly: the leader refuses one follower's connections. That leader must stay.
    pub only_refused_link: bool,
    /// A known bug to inject, which shows that the checkers detect it.
    pub planted: Option<Planted>,
    /// Prints the trace to standard error.
    pub print: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            masters: None,
            agents: 3,
            frameworks: 2,
            tasks: 6,
            state_clients: 3,
            state_calls: 16,
            faults_ms: 8_000,
            settle_ms: 60_000,
            only_refused_link: false,
            planted: None,
            print: false,
        }
    }
}

/// A known bug that can be injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A bug in the Raft member.
    Member(PlantedBug),
    /// A bug in the master's core.
    Core(CoreBug),
    /// Disks acknowledge a sync before the data is durable.
    LyingDisk,
    /// An agent forgets a status update as soon as it is sent, as if it had been acknowledged.
    LostAcknowledgement,
}

impl Planted {
    /// All of them, by name.
    pub const ALL: [(&str, Planted); 22] = [
        ("removed-leader-stays", Planted::Member(PlantedBug::RemovedLeaderStays)),
        ("vote-before-durable", Planted::Member(PlantedBug::VoteBeforeDurable)),
        ("snapshot-ignored", Planted::Member(PlantedBug::SnapshotIgnored)),
        ("pre-vote-skipped", Planted::Member(PlantedBug::PreVoteSkipped)),
        ("stale-read", Planted::Member(PlantedBug::StaleRead)),
        ("rescinded-stays-in-use", Planted::Core(CoreBug::RescindLeaksResources)),
        ("offer-numbers-again", Planted::Core(CoreBug::OfferIdsReused)),
        ("launched-everywhere", Planted::Core(CoreBug::LaunchedEverywhere)),
        ("written-off-at-once", Planted::Core(CoreBug::TasksLostOnDisconnect)),
        ("admitted-too-early", Planted::Core(CoreBug::AdmittedTooEarly)),
        ("removed-at-once", Planted::Core(CoreBug::RemovedAtOnce)),
        ("volumes-destroyed", Planted::Core(CoreBug::VolumesDestroyed)),
        ("followers-pass-over", Planted::Core(CoreBug::FollowersSkipChanges)),
        (
            "acknowledgements-kept-back",
            Planted::Core(CoreBug::AcknowledgementsDropped),
        ),
        ("updates-not-retried", Planted::Core(CoreBug::UpdatesNotRetried)),
        ("limits-ignored", Planted::Core(CoreBug::LimitsIgnored)),
        ("gangs-in-part", Planted::Core(CoreBug::PartialGangs)),
        ("slow-readers-flooded", Planted::Core(CoreBug::SlowReadersFlooded)),
        ("nonsense-accepted", Planted::Core(CoreBug::InvalidCallsAccepted)),
        ("results-overtaken", Planted::Core(CoreBug::ResultsOvertaken)),
        ("lying-disk", Planted::LyingDisk),
        ("lost-acknowledgement", Planted::LostAcknowledgement),
    ];
}
