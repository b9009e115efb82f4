//! The configuration of a raft member.

/// The maximum size of the committed entries in one batch.
const COMMITTED_BYTES_MAX: u64 = 16 << 20;

/// The configuration of a [`Member`](crate::Member).
#[derive(Debug, Clone)]
pub struct Settings {
    /// The raft id. It must be non-zero, and never reused.
    pub id: u64,
    /// The seed for election timeouts.
    pub seed: u64,
    /// The election timeout is between one and two times this many ticks.
    pub election_ticks: usize,
    /// The leader's heartbeat interval, in ticks.
    pub heartbeat_ticks: usize,
    /// The size limit of an append message.
    pub message_bytes_max: u64,
    /// The maximum number of append messages in flight to one member.
    pub messages_in_flight_max: usize,
    /// Proposals are dropped while this many bytes are uncommitted.
    pub uncommitted_bytes_max: u64,
    /// The number of entries that compaction keeps for slightly lagging followers.
    pub tail_entries_max: usize,
    /// The size limit of the entries that compaction keeps.
    pub tail_bytes_max: u64,
    /// A learner that lags by more than this many entries is not promoted to voter.
    pub behind_entries_max: u64,
    /// A deliberate bug, to test that the correctness checks of the test suite detect it.
    pub planted: Option<PlantedBug>,
}

/// A deliberate bug that the correctness checks of the test suite must detect. Each has occurred in this or another
/// Raft implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlantedBug {
    /// A removed leader keeps leading.
    RemovedLeaderStays,
    /// Votes and acknowledgements are sent before their state is durable.
    VoteBeforeDurable,
    /// A snapshot is sent although its configuration lacks the receiver, which ignores it.
    SnapshotIgnored,
    /// Reads are served without confirming leadership.
    StaleRead,
    /// A follower whose connection the leader refuses starts an election without a pre-vote.
    PreVoteSkipped,
}

impl Settings {
    /// Returns the documented defaults, for a tick of 50 ms.
    pub fn new(id: u64, seed: u64) -> Self {
        Self {
            id,
            seed,
            election_ticks: 10,
            heartbeat_ticks: 2,
            message_bytes_max: 1 << 20,
            messages_in_flight_max: 256,
            uncommitted_bytes_max: 64 << 20,
            tail_entries_max: 4096,
            tail_bytes_max: 8 << 20,
            behind_entries_max: 1000,
            planted: None,
        }
    }

    /// Builds the raft-rs configuration. The library's defaults lack pre-vote, the quorum check, batching and size
    /// limits.
    pub(crate) fn raft(&self, applied: u64) -> raft::Config {
        raft::Config {
            id: self.id,
            applied,
            election_tick: self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            pre_vote: true,
            check_quorum: true,
            read_only_option: raft::ReadOnlyOption::Safe,
            batch_append: true,
            max_size_per_msg: self.message_bytes_max,
            max_inflight_msgs: self.messages_in_flight_max,
            max_uncommitted_size: self.uncommitted_bytes_max,
            max_committed_size_per_ready: COMMITTED_BYTES_MAX,
            ..raft::Config::default()
        }
    }

    /// Returns true if the bug is enabled. Always false in a release build.
    pub(crate) fn has_planted_bug(&self, bug: PlantedBug) -> bool {
        cfg!(debug_assertions) && self.planted == Some(bug)
    }
}
