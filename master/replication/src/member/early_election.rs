//! The early election, which starts when the leader's process has exited, without waiting for the election timeout.
//!
//! A follower that learns of the exit forgets the leader, and keeps its term and vote. That ends the follower's
//! *lease*: the period after a leader's message in which a follower ignores vote requests. The remaining voters then
//! take turns to start a pre-vote, ranked by id, until the term changes or an election timeout has passed. The ordinary
//! election timer keeps running.
//!
//! A false report of the leader's exit is harmless. A pre-vote changes no term, and succeeds only if a majority has no
//! lease. Reads do not rely on leases.

use std::cmp::Reverse;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use crate::member::Member;

/// The length of a turn. The members' ticks are not aligned, so a turn of one tick could end immediately.
const TURN_TICKS: usize = 2;

/// An early election in progress.
#[derive(Debug)]
pub(crate) struct EarlyElection {
    /// The term of the lost leader.
    term: u64,
    /// The ticks until this member's next turn.
    wait_ticks: usize,
    /// The ticks in which every voter has one turn.
    round_ticks: usize,
    /// The ticks until only the ordinary election timer applies.
    remaining_ticks: usize,
}

impl Member {
    /// Reports that a member's process has exited: its connection closed, and a new one was refused. If it was the
    /// leader, an election starts. Call this after the last message from that connection, which would renew the lease.
    pub fn peer_down(&mut self, id: u64) {
        let raft = &mut self.node.raft;
        if self.removed || raft.state != StateRole::Follower || raft.leader_id != id || id == raft::INVALID_ID {
            return;
        }
        if self.settings.has_planted_bug(crate::config::PlantedBug::PreVoteSkipped) {
            return self.campaign_without_pre_vote(id);
        }
        raft.leader_id = raft::INVALID_ID;
        let voters = raft.prs().conf().voters().ids();
        let candidates: Vec<u64> = voters.iter().filter(|voter| *voter != id).collect();
        if candidates.contains(&self.settings.id) {
            let rank = candidates.iter().filter(|voter| **voter < self.settings.id).count();
            self.early_election = Some(EarlyElection {
                term: raft.term,
                wait_ticks: rank * TURN_TICKS,
                round_ticks: candidates.len() * TURN_TICKS,
                remaining_ticks: self.settings.election_ticks,
            });
        }
        if let Some(request) = self.deferred_pre_vote.take() {
            self.step(request);
        }
    }

    pub(super) fn tick_early_election(&mut self) {
        if let Some(election) = &mut self.early_election {
            election.wait_ticks = election.wait_ticks.saturating_sub(1);
            election.remaining_ticks = election.remaining_ticks.saturating_sub(1);
        }
    }

    /// Passes a message to raft, and adjusts the turns if it is a rival's pre-vote request.
    pub(super) fn step(&mut self, mut message: Message) {
        if message.get_msg_type() == MessageType::MsgRequestPreVote && message.term > self.node.raft.term {
            // Raft would adopt the sender's commit index without its term. A delayed append of an earlier leader
            // could then contradict a committed entry, which counts as evidence of lost data.
            if message.term > self.node.raft.term + 1 {
                message.commit = 0;
            }
            self.observe_pre_vote(&message);
        }
        // An error only means that the message is obsolete.
        let _ = self.node.step(message);
        self.reset_election_timeout();
    }

    fn observe_pre_vote(&mut self, request: &Message) {
        let raft = &mut self.node.raft;
        if raft.leader_id != raft::INVALID_ID {
            // The sender may have noticed the leader's exit first. Raft ignores the request during the lease.
            self.deferred_pre_vote = Some(request.clone());
            return;
        }
        let Some(election) = &mut self.early_election else {
            return;
        };
        let own_log = (raft.raft_log.last_term(), raft.raft_log.last_index());
        let rival_log = (request.log_term, request.index);
        let is_rival_preferred = (rival_log, Reverse(request.from)) > (own_log, Reverse(raft.id));
        match raft.state {
            // The rival does not get this vote, so do not wait for its turn to end.
            StateRole::Follower if rival_log < own_log => {
                election.wait_ticks = election.wait_ticks.saturating_sub(TURN_TICKS);
            }
            // The requests crossed. If both pre-votes succeeded, the vote would be split.
            StateRole::PreCandidate if is_rival_preferred => raft.become_follower(raft.term, raft::INVALID_ID),
            _ => {}
        }
    }

    /// Starts a pre-vote if it is this member's turn, or ends the early election if it is over. Every `Ready` must
    /// have been processed, or [`Member::may_campaign`] would overlook entries and snapshots that are not yet durable.
    pub(super) fn campaign_if_due(&mut self) {
        let (raft, may_campaign) = (&self.node.raft, self.early_election.is_some() && self.may_campaign());
        self.early_election.take_if(|election| {
            election.term != raft.term || raft.leader_id != raft::INVALID_ID || election.remaining_ticks == 0
        });
        if let Some(election) = &mut self.early_election
            && election.wait_ticks == 0
            && may_campaign
            && raft.promotable()
        {
            election.wait_ticks = election.round_ticks;
            let _ = self.node.campaign();
            self.reset_election_timeout();
        }
    }

    fn campaign_without_pre_vote(&mut self, leader: u64) {
        let mut transfer = Message::default();
        transfer.set_msg_type(MessageType::MsgTimeoutNow);
        (transfer.from, transfer.to, transfer.term) = (leader, self.settings.id, self.node.raft.term);
        let _ = self.receive(transfer);
    }
}
