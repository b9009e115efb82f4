//! Status reports of a raft member and its peers.

use raft::eraftpb::ConfState;
use raft::{ProgressState, StateRole};

use crate::member::Member;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A follower, with or without a known leader.
    Follower,
    /// A candidate or pre-candidate.
    Candidate,
    Leader,
    /// Receives the log but does not vote.
    Learner,
    Removed,
}

/// A point-in-time report of a member's raft state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub id: u64,
    pub role: Role,
    pub term: u64,
    /// The known leader.
    pub leader: Option<u64>,
    /// The highest index known to be committed.
    pub committed: u64,
    /// The highest index delivered to the application.
    pub applied: u64,
    /// The index of the last log entry.
    pub last: u64,
    /// The voters, sorted.
    pub voters: Vec<u64>,
    /// The old voters of a joint configuration, sorted. Otherwise empty.
    pub voters_outgoing: Vec<u64>,
    /// The learners, sorted.
    pub learners: Vec<u64>,
    /// The leader's view of each member including itself, sorted by id. Empty on other members.
    pub progress: Vec<Progress>,
}

impl Status {
    /// Iterates over voters and learners. Some appear twice in a joint configuration.
    pub fn members(&self) -> impl Iterator<Item = u64> {
        let ids = [&self.voters, &self.voters_outgoing, &self.learners];
        ids.into_iter().flatten().copied()
    }
}

/// The replication progress of one member, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    pub id: u64,
    /// The number of entries that it lacks. Until it has acknowledged one to this leader, that is a lower bound.
    pub behind_entries: u64,
    /// True if its last reply is less than four election timeouts old.
    pub active: bool,
    /// The ticks for which it has lagged, if it takes at least twenty election timeouts to store a committed entry.
    pub behind_ticks: Option<usize>,
    /// True while a snapshot is being sent to it.
    pub snapshot: bool,
}

pub(crate) fn collect(member: &Member) -> Status {
    let raft = &member.node.raft;
    let state = member.node.store().conf_state();
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    Status {
        id: member.settings.id,
        role: role(member, state),
        term: raft.term,
        leader: (raft.leader_id != 0 && !member.removed).then_some(raft.leader_id),
        committed: raft.raft_log.committed,
        applied: member.applied,
        last: raft.raft_log.last_index(),
        voters: sorted(&state.voters),
        voters_outgoing: sorted(&state.voters_outgoing),
        learners: sorted(&state.learners),
        progress: progress(member),
    }
}

fn role(member: &Member, state: &ConfState) -> Role {
    let id = member.settings.id;
    match member.node.raft.state {
        _ if member.removed => Role::Removed,
        StateRole::Leader => Role::Leader,
        StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        StateRole::Follower if state.voters.contains(&id) || state.voters_outgoing.contains(&id) => Role::Follower,
        StateRole::Follower => Role::Learner,
    }
}

fn progress(member: &Member) -> Vec<Progress> {
    if !member.is_leader() {
        return Vec::new();
    }
    let peers = member.node.raft.prs().iter().map(|(id, progress)| Progress {
        id: *id,
        behind_entries: member.behind_entries(progress),
        active: member.is_reachable(*id),
        behind_ticks: member.behind_ticks(*id),
        snapshot: progress.state == ProgressState::Snapshot,
    });
    let mut peers: Vec<Progress> = peers.collect();
    peers.sort_unstable_by_key(|progress| progress.id);
    peers
}
