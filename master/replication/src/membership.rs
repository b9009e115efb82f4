//! Requests to change the group's membership, and their errors. A member joins as a non-voting learner, a voter is
//! replaced by joint consensus, and the leader never removes itself.

/// A requested change of the group's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupChange {
    /// Adds a learner, which receives the log but does not vote. Its id must be new: a member with a removed id would
    /// find its removal in the log and stop.
    AddLearner(u64),
    /// Promotes a learner that has caught up. It can replace a voter in the same change.
    Promote {
        id: u64,
        /// The voter to remove.
        replaces: Option<u64>,
    },
    Remove(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GroupChangeError {
    #[error("this member is not the leader")]
    NotLeader,
    #[error("another membership change is in progress; try again when it is done")]
    Busy,
    /// The leader would remove itself.
    #[error("member {0} is the leader: transfer the leadership first")]
    IsLeader(u64),
    #[error("member {0} is not in the group")]
    NotMember(u64),
    #[error("member {0} is in the group already")]
    AlreadyMember(u64),
    #[error("member {0} is already a voter")]
    AlreadyVoter(u64),
    /// The learner lags too far behind to vote.
    #[error("member {id} still lacks {behind} raft log entries; try again when it has caught up")]
    Behind {
        id: u64,
        /// The number of entries that it lacks.
        behind: u64,
    },
    /// The group would lose its quorum.
    #[error(
        "only {reachable} of the {voters} voters after this change are reachable, which is not a majority; \
         start or remove the unreachable voters first"
    )]
    NoMajority {
        /// The number of reachable voters after the change.
        reachable: usize,
        /// The number of voters after the change.
        voters: usize,
    },
    #[error("member {0} is the last voter, and cannot be removed")]
    LastVoter(u64),
}
