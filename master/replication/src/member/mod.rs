//! The raft member and its inputs.
//!
//! Besides the raft node, a member tracks pending writes and the messages that wait for them ([`PendingWrites`]),
//! proposals, reads, and a membership change. `ready.rs` produces the member's outputs.

mod early_election;
mod membership_change;
mod ready;
mod recovery;
mod stalled_disk;
mod status;

use raft::eraftpb::{Entry, HardState, Message, MessageType, Snapshot};
use raft::{RawNode, SnapshotStatus, StateRole, Storage as _};

use crate::config::Settings;
use crate::data_loss::DataLoss;
use crate::lag::Lags;
use crate::last_contact::LastContact;
use crate::memory_storage::MemoryStorage;
use crate::message_validation::{self, Verdict};
use crate::output::Outcome;
use crate::pending_writes::PendingWrites;
use crate::proposals::Proposals;
use crate::reads::Reads;
use crate::snapshot::{Position, SnapshotPosition};
use crate::wire::MessageError;
use crate::{election_timeout, logger};
use early_election::EarlyElection;
use membership_change::PendingChange;

pub use status::{Progress, Role, Status};

/// A member counts as unreachable after this many election timeouts without a reply: two seconds by default.
const CONTACT_TIMEOUTS: usize = 4;
/// A follower counts as behind if it lacks a committed entry for this many election timeouts: ten seconds by default.
const LAG_TIMEOUTS: usize = 20;

/// A fatal replication error. The member must stop.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("raft failed to {action}")]
    Raft { action: &'static str, source: raft::Error },
    #[error(transparent)]
    DataLoss(DataLoss),
    #[error("the raft state on disk is inconsistent: {problem}")]
    InconsistentState { problem: &'static str },
}

/// The persisted state that a member starts from. A new member uses the default, and gets everything from the leader.
#[derive(Debug, Clone, Default)]
pub struct Start {
    /// The newest durable hard state.
    pub hard_state: HardState,
    /// The newest durable snapshot.
    pub snapshot: Snapshot,
    /// All entries after the snapshot, optionally preceded by retained earlier ones.
    pub entries: Vec<Entry>,
    /// An index that the application has already applied, which proves that it is committed. 0 if there is none.
    pub committed: u64,
}

/// One member of the raft group. See the crate documentation for its use.
pub struct Member {
    pub(crate) node: RawNode<MemoryStorage>,
    pub(crate) settings: Settings,
    pub(crate) disk: PendingWrites,
    pub(crate) proposals: Proposals,
    pub(crate) reads: Reads,
    pub(crate) contacts: LastContact,
    lags: Lags,
    pub(crate) change: Option<PendingChange>,
    early_election: Option<EarlyElection>,
    /// The last pre-vote request that arrived while a leader was known. It is handled again if that leader exits.
    deferred_pre_vote: Option<Message>,
    /// Outcomes that the next [`Member::drive`] returns first.
    pub(crate) outbox: Vec<Outcome>,
    pub(crate) applied: u64,
    /// The size of the entries delivered since the last snapshot.
    pub(crate) delivered_bytes: u64,
    /// The term in which the last `drive` saw this member lead, or 0.
    pub(crate) leader_term: u64,
    /// True once `BecameLeader` was reported for `leader_term`.
    pub(crate) leadership_reported: bool,
    pub(crate) reported_leader: u64,
    pub(crate) removed: bool,
    /// True until the first `drive`, in which a sole member campaigns immediately.
    pub(crate) is_first_drive: bool,
    /// The ticks until a snapshot may be requested again. Zero if none was requested.
    pub(crate) snapshot_retry_ticks: usize,
    /// The followers that wait for a newer snapshot.
    pub(crate) snapshot_waiters: Vec<u64>,
    /// Set if a leader's message has revealed lost data. The next `drive` then fails.
    pub(crate) data_loss: Option<DataLoss>,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member")
            .field("id", &self.settings.id)
            .field("term", &self.node.raft.term)
            .field("role", &self.node.raft.state)
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

impl Member {
    /// Starts from the persisted state. All committed entries after the snapshot are delivered again, beginning with
    /// the first [`Member::drive`]. A sole member campaigns immediately.
    ///
    /// # Errors
    /// The persisted state is inconsistent.
    pub fn start(start: Start, settings: Settings) -> Result<Self, Error> {
        let mut memory = recovery::build_storage(start, &settings)?;
        memory.serves_any_snapshot = settings.has_planted_bug(crate::config::PlantedBug::SnapshotIgnored);
        let applied = memory.snapshot_index();
        let node = RawNode::new(&settings.raft(applied), memory, &logger::logger()).map_err(|source| {
            let action = "start";
            Error::Raft { action, source }
        })?;
        let mut member = Self {
            disk: PendingWrites::new(node.raft.hard_state()),
            node,
            settings,
            proposals: Proposals::default(),
            reads: Reads::default(),
            contacts: LastContact::default(),
            lags: Lags::default(),
            change: None,
            early_election: None,
            deferred_pre_vote: None,
            outbox: Vec::new(),
            applied,
            delivered_bytes: 0,
            leader_term: 0,
            leadership_reported: false,
            reported_leader: 0,
            removed: false,
            is_first_drive: true,
            snapshot_retry_ticks: 0,
            snapshot_waiters: Vec::new(),
            data_loss: None,
        };
        member.reset_election_timeout();
        Ok(member)
    }

    /// Sends the leader's heartbeat without advancing time.
    pub fn send_heartbeat(&mut self) {
        if !self.removed && self.is_leader() {
            self.node.ping();
            self.reset_election_timeout();
        }
    }

    pub fn tick(&mut self) {
        if self.removed {
            return;
        }
        self.outbox.extend(self.disk.tick().map(Outcome::Write));
        self.reads.tick(2 * self.settings.heartbeat_ticks);
        self.contacts.tick(CONTACT_TIMEOUTS * self.settings.election_ticks);
        self.snapshot_retry_ticks = self.snapshot_retry_ticks.saturating_sub(1);
        if self.is_leader() || self.may_campaign() {
            self.node.tick();
            self.reset_election_timeout();
        }
        self.tick_early_election();
        self.tick_lags();
        self.transfer_if_disk_stalled();
    }

    fn tick_lags(&mut self) {
        let (raft, is_leader) = (&self.node.raft, self.is_leader());
        let followers = raft.prs().iter().filter(|(id, _)| is_leader && **id != raft.id);
        let matched = followers.map(|(id, progress)| (*id, progress.matched));
        let timeout_ticks = LAG_TIMEOUTS * self.settings.election_ticks;
        self.lags.tick(matched, raft.raft_log.committed, timeout_ticks);
    }

    /// Returns for how many ticks a follower has lagged, if it counts as behind.
    pub(crate) fn behind_ticks(&self, id: u64) -> Option<usize> {
        self.lags.behind_ticks(id, LAG_TIMEOUTS * self.settings.election_ticks)
    }

    /// Returns how many of the leader's entries a member lacks. It is 0 only if the member has acknowledged them all.
    pub(crate) fn behind_entries(&self, progress: &raft::Progress) -> u64 {
        let log = &self.node.raft.raft_log;
        if progress.matched > 0 {
            return log.last_index().saturating_sub(progress.matched);
        }
        // The member has acknowledged nothing to this leader, so it lacks at least the entries that are to be sent
        // next. The last index is no count of entries, because a restored log starts at a very high index.
        let first_lacking = progress.next_idx.max(log.first_index());
        log.last_index().saturating_sub(first_lacking) + 1
    }

    /// Handles a message from another member.
    ///
    /// # Errors
    /// No correct member of this group could have sent the message. Nothing is changed.
    pub fn receive(&mut self, message: Message) -> Result<(), MessageError> {
        if self.removed {
            return Err(MessageError::Removed);
        }
        match message_validation::validate(&self.node.raft, &message)? {
            Verdict::Accepted => {}
            Verdict::Ignored => return Ok(()),
            Verdict::Lost(loss) => {
                // The next `drive` returns the fatal error.
                self.data_loss.get_or_insert(loss);
                return Ok(());
            }
        }
        // Vote responses count too, so that a new leader does not begin with unreachable followers.
        if let MessageType::MsgAppendResponse
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgRequestVoteResponse = message.get_msg_type()
        {
            self.contacts.record_reply(message.from);
        }
        let is_premature = match message.get_msg_type() {
            MessageType::MsgTimeoutNow => !self.may_campaign(),
            // This member's vote request still waits for a disk write, so this message cannot be the response to it.
            MessageType::MsgRequestVoteResponse => self.disk.is_busy() && !self.skips_durability_wait(),
            MessageType::MsgRequestPreVoteResponse => self.disk.has_pending_log_write(),
            _ => false,
        };
        if !is_premature {
            self.step(message);
        }
        Ok(())
    }

    /// Appends non-empty data to the log. If this returns true, `Committed` or `Dropped` follows for the proposal
    /// number. It returns false if this member is not the leader, is transferring leadership, or has too much
    /// uncommitted data.
    #[must_use]
    pub fn propose(&mut self, proposal: u64, data: Vec<u8>) -> bool {
        self.propose_all(vec![(proposal, data)])
    }

    /// Like [`Member::propose`] for a batch: all entries are appended in order, or none is. One raft message for the
    /// batch is cheaper than one per entry.
    #[must_use]
    pub fn propose_all(&mut self, proposals: Vec<(u64, Vec<u8>)>) -> bool {
        // Otherwise raft would forward them to the leader, and their outcome would be unknown.
        if !self.is_established_leader() || proposals.is_empty() || proposals.iter().any(|(_, data)| data.is_empty()) {
            return false;
        }
        let entry = |data: Vec<u8>| Entry {
            data: data.into(),
            ..Entry::default()
        };
        let proposals = proposals.into_iter().map(|(number, data)| (number, entry(data)));
        let (numbers, entries): (Vec<_>, Vec<_>) = proposals.unzip();
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.settings.id;
        message.set_entries(entries.into());
        if self.node.raft.step(message).is_err() {
            return false;
        }
        // Raft does not return the indices that it assigned.
        let raft = &self.node.raft;
        let first = raft.raft_log.last_index() + 1 - numbers.len() as u64;
        for (index, number) in (first..).zip(numbers) {
            self.proposals.add(raft.term, index, number);
        }
        true
    }

    /// Requests a linearizable read under a unique number. `Readable` or `Unreadable` always follows.
    pub fn read(&mut self, read: u64) {
        if !self.is_established_leader() {
            self.outbox.push(Outcome::Unreadable { read });
            return;
        }
        if self.settings.has_planted_bug(crate::config::PlantedBug::StaleRead) {
            self.outbox.push(Outcome::Readable { read });
            return;
        }
        self.reads.enqueue(read);
    }

    /// Transfers leadership to a voter that has caught up, by default the one with the longest log. Returns false if
    /// this member is not the leader or there is no candidate. Raft aborts the transfer after an election timeout.
    pub fn transfer_leadership(&mut self, to: Option<u64>) -> bool {
        if !self.is_established_leader() {
            return false;
        }
        let Some(to) = self.successor(to) else { return false };
        self.node.transfer_leader(to);
        self.reset_election_timeout();
        true
    }

    /// Reports that a write and all earlier ones are durable.
    pub fn written(&mut self, number: u64) {
        if self.removed {
            return;
        }
        let durable = self.disk.written(number);
        if let Some(ready) = durable.ready {
            self.node.on_persist_ready(ready);
        }
        self.send(durable.messages);
        for restored in durable.restored {
            self.applied = restored.index;
            self.delivered_bytes = 0;
            self.node.advance_apply_to(restored.index);
            self.outbox.push(Outcome::Restored {
                index: restored.index,
                data: restored.data,
            });
        }
        self.reset_election_timeout();
    }

    /// Reports that messages to a member were lost.
    pub fn unreachable(&mut self, id: u64) {
        self.contacts.record_loss(id);
        if self.is_leader() {
            self.node.report_unreachable(id);
        }
    }

    /// Reports the result of sending a snapshot. Required for every `MsgSnapshot`, or replication to the receiver
    /// stalls.
    pub fn snapshot_sent(&mut self, id: u64, succeeded: bool) {
        if self.is_leader() {
            let status = if succeeded {
                SnapshotStatus::Finish
            } else {
                SnapshotStatus::Failure
            };
            self.node.report_snapshot(id, status);
        }
    }

    /// Compacts the log with the application state as of [`Member::applied`]. A tail of entries is kept for slightly
    /// lagging followers.
    pub fn compact(&mut self, data: Vec<u8>) {
        if let Some(mark) = self.mark() {
            self.compact_to(mark, data);
        }
    }

    /// Records the position of [`Member::applied`] for a later [`Member::compact_to`]. Returns `None` if nothing was
    /// applied since the last snapshot.
    pub fn mark(&self) -> Option<SnapshotPosition> {
        let store = self.node.store();
        if self.removed || self.applied <= store.snapshot_index() {
            return None;
        }
        Some(SnapshotPosition {
            position: Position {
                index: self.applied,
                term: store.term(self.applied).ok()?,
            },
            group: store.conf_state().clone(),
            delivered_bytes: self.delivered_bytes,
        })
    }

    /// Like [`Member::compact`], with the application state as of the mark. Does nothing if a newer snapshot has
    /// arrived from the leader meanwhile.
    pub fn compact_to(&mut self, mark: SnapshotPosition, data: Vec<u8>) {
        self.snapshot_retry_ticks = 0;
        if self.removed || mark.position.index <= self.node.store().snapshot_index() {
            return;
        }
        self.delivered_bytes = self.delivered_bytes.saturating_sub(mark.delivered_bytes);
        let snapshot = mark.snapshot(data);
        self.outbox.push(Outcome::Compact(snapshot.clone()));
        let (entries, bytes) = (self.settings.tail_entries_max, self.settings.tail_bytes_max);
        self.node.mut_store().compact(snapshot, entries, bytes);
        for id in std::mem::take(&mut self.snapshot_waiters) {
            if self.is_leader() && self.node.raft.prs().get(id).is_some() {
                self.node.raft.send_append(id);
            }
        }
    }

    /// Returns the index of the last delivered entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the number and size of the entries delivered since the last snapshot.
    pub fn since_snapshot(&self) -> (u64, u64) {
        let entries = self.applied.saturating_sub(self.node.store().snapshot_index());
        (entries, self.delivered_bytes)
    }

    /// Returns true in a group of one.
    pub fn is_alone(&self) -> bool {
        let state = self.node.store().conf_state();
        state.voters == [self.settings.id] && state.learners.is_empty() && state.voters_outgoing.is_empty()
    }

    pub fn is_removed(&self) -> bool {
        self.removed
    }

    pub fn status(&self) -> Status {
        status::collect(self)
    }

    /// Returns false, unless a test has enabled the deliberate bug `VoteBeforeDurable`.
    pub(crate) fn skips_durability_wait(&self) -> bool {
        self.settings
            .has_planted_bug(crate::config::PlantedBug::VoteBeforeDurable)
    }

    pub(crate) fn is_leader(&self) -> bool {
        !self.removed && self.node.raft.state == StateRole::Leader
    }

    /// Returns true for this member, and for any member with a recent reply.
    pub(crate) fn is_reachable(&self, id: u64) -> bool {
        id == self.settings.id || self.contacts.silent_ticks(id).is_some()
    }

    /// Returns true for another member that has replied within an election timeout.
    pub(crate) fn is_responsive(&self, id: u64) -> bool {
        let silent_ticks = self.contacts.silent_ticks(id);
        silent_ticks.is_some_and(|ticks| ticks < self.settings.election_ticks)
    }

    /// Returns true if this member leads and the last `drive` has seen that.
    pub(crate) fn is_established_leader(&self) -> bool {
        self.is_leader() && self.leader_term == self.node.raft.term
    }

    /// Returns true if raft may start an election. It may not while a snapshot from the leader is being written,
    /// because raft would read entries that the snapshot replaced. Nor may a sole voter with pending writes, which
    /// would lead with a log that is not durable.
    pub(crate) fn may_campaign(&self) -> bool {
        let is_sole_voter_writing = self.node.raft.prs().is_singleton() && self.disk.is_busy();
        !(is_sole_voter_writing || self.disk.is_restoring())
    }

    /// Overrides raft's random election timeout. Call it after anything that may change the term or role, because raft
    /// then draws a new one.
    pub(crate) fn reset_election_timeout(&mut self) {
        let Settings {
            seed,
            id,
            election_ticks,
            ..
        } = self.settings;
        let raft = &mut self.node.raft;
        let ticks = election_timeout::election_timeout(seed, id, raft.term, election_ticks);
        raft.set_randomized_election_timeout(ticks);
    }
}
