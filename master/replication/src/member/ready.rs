//! Processes the `Ready` batches of raft-rs into `Outcome`s: the messages to send, the disk writes and the committed
//! entries that the caller must handle.
//!
//! The order within a `Ready`:
//! 1. A leader's messages are sent immediately, in parallel with the write.
//! 2. New entries and any snapshot are written to disk. Raft reads them from a copy in memory, without waiting.
//! 3. A follower's messages wait for the write.
//! 4. Committed entries are delivered, that is, returned to the application. Raft releases them only once they are
//!    durable on the local disk.

use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeV2, Entry, EntryType, Message, MessageType};
use raft::{Ready, StateRole};

use crate::member::{Error, Member};
use crate::output::Outcome;

impl Member {
    /// Appends the pending outcomes. Call it after each call of a method that changes the member.
    ///
    /// # Errors
    /// A fatal error: the member must stop.
    pub fn drive(&mut self, outcomes: &mut Vec<Outcome>) -> Result<(), Error> {
        if let Some(loss) = self.data_loss {
            return Err(Error::DataLoss(loss));
        }
        while !self.removed {
            while !self.removed && self.node.has_ready() {
                outcomes.append(&mut self.outbox);
                let ready = self.node.ready();
                self.process_ready(ready, outcomes);
            }
            self.observe_leadership(outcomes);
            if self.removed || !self.start_internal_work() {
                break;
            }
        }
        outcomes.append(&mut self.outbox);
        self.reads.release(self.applied, outcomes);
        self.request_snapshot(outcomes);
        let leader = if self.removed { 0 } else { self.node.raft.leader_id };
        if leader != self.reported_leader {
            self.reported_leader = leader;
            let id = (leader != 0).then_some(leader);
            outcomes.push(Outcome::Leader { id });
        }
        Ok(())
    }

    fn process_ready(&mut self, mut ready: Ready, outcomes: &mut Vec<Outcome>) {
        let write = self.disk.write(&mut ready);
        let is_leader = self.node.raft.state == StateRole::Leader;
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        if !self.skips_durability_wait() {
            messages = self.disk.hold(messages, is_leader);
        }
        self.send(messages);
        outcomes.append(&mut self.outbox);
        if let Some(write) = write {
            if let Some(snapshot) = &write.snapshot {
                self.node.mut_store().install(snapshot.clone());
            }
            self.node.mut_store().append(&write.entries);
            outcomes.push(Outcome::Write(write));
        }
        let (number, committed) = (ready.number(), ready.take_committed_entries());
        for read in ready.take_read_states() {
            self.reads.confirm(&read.request_ctx, read.index);
        }
        self.node.advance_append_async(ready);
        if !self.disk.is_busy() {
            // Raft tracks every `Ready` until it is reported as durable, even if it has nothing to write.
            self.node.on_persist_ready(number);
        }
        if !committed.is_empty() {
            self.deliver(committed, outcomes);
            if !self.removed {
                self.node.advance_apply_to(self.applied);
            }
        }
        self.reset_election_timeout();
    }

    /// Starts the member's own work: campaigning, leaving a joint configuration, and read rounds. Returns true if there
    /// is a new `Ready`.
    fn start_internal_work(&mut self) -> bool {
        if std::mem::take(&mut self.is_first_drive) && self.is_alone() && self.may_campaign() {
            // No other member could lead, so do not wait for an election timeout.
            let _ = self.node.campaign();
            self.reset_election_timeout();
        }
        self.campaign_if_due();
        if self.is_established_leader() {
            self.leave_joint();
            if self.reads.wants_round() && self.node.raft.commit_to_current_term() {
                let context = self.reads.begin(self.settings.id, self.node.raft.term);
                self.node.read_index(context);
            }
        }
        self.node.has_ready()
    }

    fn deliver(&mut self, entries: Vec<Entry>, outcomes: &mut Vec<Outcome>) {
        for entry in entries {
            if entry.term > self.leader_term {
                // Report the loss of leadership before entries from a later leader.
                self.observe_leadership(outcomes);
            }
            self.applied = entry.index;
            self.delivered_bytes += entry.data.len() as u64;
            match entry.get_entry_type() {
                // A new leader's first entry is empty.
                EntryType::EntryNormal if entry.data.is_empty() => self.drop_change_if_overwritten(&entry, outcomes),
                EntryType::EntryNormal => outcomes.push(Outcome::Committed {
                    index: entry.index,
                    proposal: self.proposals.take(entry.term, entry.index),
                    data: entry.data,
                }),
                EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => self.apply_change(&entry, outcomes),
            }
            if self.removed {
                return;
            }
            if !self.leadership_reported && self.is_leader() && self.leader_term == entry.term {
                self.leadership_reported = true;
                outcomes.push(Outcome::BecameLeader { term: entry.term });
            }
        }
    }

    fn apply_change(&mut self, entry: &Entry, outcomes: &mut Vec<Outcome>) {
        let result = match entry.get_entry_type() {
            EntryType::EntryConfChangeV2 => ConfChangeV2::parse_from_bytes(&entry.data)
                .map_err(raft::Error::from)
                .and_then(|change| self.node.apply_conf_change(&change)),
            _ => ConfChange::parse_from_bytes(&entry.data)
                .map_err(raft::Error::from)
                .and_then(|change| self.node.apply_conf_change(&change)),
        };
        let mut state = match result {
            Ok(state) => state,
            Err(error) => {
                // Every member rejects it the same way, and the entry counts as applied.
                tracing::warn!(%error, index = entry.index, "failed to apply a membership change");
                self.drop_change_if_overwritten(entry, outcomes);
                return;
            }
        };
        state.voters.sort_unstable();
        state.learners.sort_unstable();
        state.voters_outgoing.sort_unstable();
        self.node.mut_store().set_conf_state(state);
        let joint = self.node.store().is_joint();
        let index = entry.index;
        outcomes.push(Outcome::GroupChanged { index, joint });
        self.on_change_applied(entry, outcomes);
        if !self.node.store().is_member(self.settings.id) {
            self.leave_group(outcomes);
        } else if self.is_leader() && !self.node.raft.promotable() {
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, 0);
        }
    }

    /// Stops a member that was removed. Otherwise raft would keep leading, and panic later.
    fn leave_group(&mut self, outcomes: &mut Vec<Outcome>) {
        if self
            .settings
            .has_planted_bug(crate::config::PlantedBug::RemovedLeaderStays)
        {
            return;
        }
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, 0);
        self.observe_leadership(outcomes);
        // A final write, so that the removal is known after a restart.
        outcomes.push(Outcome::Write(self.disk.last_write(self.node.raft.hard_state())));
        self.removed = true;
        outcomes.push(Outcome::Removed);
    }

    /// Detects a leadership change, and fails the proposals, reads and membership change of the old term.
    pub(crate) fn observe_leadership(&mut self, outcomes: &mut Vec<Outcome>) {
        let raft = &self.node.raft;
        let leader_term = if raft.state == StateRole::Leader { raft.term } else { 0 };
        if leader_term == self.leader_term {
            return;
        }
        self.leader_term = leader_term;
        if std::mem::take(&mut self.leadership_reported) {
            outcomes.push(Outcome::LostLeadership);
        }
        let dropped = self.proposals.drain();
        outcomes.extend(dropped.map(|proposal| Outcome::Dropped { proposal }));
        self.reads.fail(outcomes);
        self.drop_change(outcomes);
        self.snapshot_waiters.clear();
        self.snapshot_retry_ticks = 0;
    }

    /// Requests a snapshot from the application while a new member needs one, repeating until it arrives.
    fn request_snapshot(&mut self, outcomes: &mut Vec<Outcome>) {
        let snapshot_waiters = self.node.store().take_snapshot_waiters();
        if !self.is_established_leader() || snapshot_waiters.is_empty() {
            return;
        }
        for id in snapshot_waiters {
            if !self.snapshot_waiters.contains(&id) {
                self.snapshot_waiters.push(id);
            }
        }
        if self.snapshot_retry_ticks == 0 {
            self.snapshot_retry_ticks = self.settings.election_ticks;
            outcomes.push(Outcome::SnapshotWanted);
        }
    }

    pub(crate) fn send(&mut self, messages: Vec<Message>) {
        for message in messages.into_iter().filter(is_consistent) {
            split_append(message, self.settings.message_bytes_max, |part| {
                self.outbox.push(Outcome::Send(Box::new(part)));
            });
        }
    }
}

/// Emits a message in parts of at most `bytes_max` of entries, or of one entry. Raft ignores its size limit when it
/// batches appends.
fn split_append(mut message: Message, bytes_max: u64, mut emit: impl FnMut(Message)) {
    let size = |entry: &Entry| u64::from(entry.compute_size());
    if message.entries.iter().map(size).sum::<u64>() <= bytes_max {
        return emit(message);
    }
    let mut bytes = 0;
    for entry in message.take_entries() {
        if let Some(last) = message.entries.last()
            && bytes + size(&entry) > bytes_max
        {
            let previous = (last.index, last.term);
            let entries = message.take_entries();
            emit(Message {
                entries,
                ..message.clone()
            });
            ((message.index, message.log_term), bytes) = (previous, 0);
        }
        bytes += size(&entry);
        message.entries.push(entry);
    }
    emit(message);
}

/// Returns false for an inconsistent append. Raft adds entries to a message that is not sent yet, even if it has
/// meanwhile moved that follower's next index back. Such a message is treated as lost.
fn is_consistent(message: &Message) -> bool {
    let first = message.entries.first();
    message.get_msg_type() != MessageType::MsgAppend || first.is_none_or(|entry| entry.index == message.index + 1)
}
