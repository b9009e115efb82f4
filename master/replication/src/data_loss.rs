//! Evidence that a member's disk, or the group, has lost what Raft requires to be durable.

/// Evidence of lost data. The member must never take part in the group again, also after a restart: most evidence
/// comes from one leader, and the next one lacks it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DataLoss {
    /// The log lacks entries that this member acknowledged or applied.
    #[error("the raft log has lost entries: it ends at entry {last}, but previously reached entry {known}")]
    LogTooShort { last: u64, known: u64 },
    /// The member acknowledged entries in a term that it does not remember.
    #[error("the raft log has lost entries: it ends in term {last}, but previously reached term {known}")]
    TermTooOld { last: u64, known: u64 },
    /// The leader's log contradicts a committed entry, so members that had lost that entry elected it.
    #[error(
        "the other masters have lost committed entries: the leader's log differs from this master's at entry \
         {index}. One of them was probably started from an old copy of its work directory. This work directory has \
         the lost changes, and lacks all later ones"
    )]
    Diverged { index: u64 },
}
