//! The outputs of a Raft group member: events and I/O requests.

use bytes::Bytes;
use raft::eraftpb::{Entry, HardState, Message, Snapshot};

use crate::snapshot::Position;

/// An event in the group, or an action for the caller. Outcomes must be handled in order.
#[derive(Debug, Clone)]
pub enum Outcome {
    /// Send the message to its `to` member. It may be lost, duplicated or reordered. A `MsgSnapshot` must be followed
    /// by [`crate::Member::snapshot_sent`].
    Send(Box<Message>),
    /// Make this durable after all earlier writes, then call [`crate::Member::written`].
    Write(Write),
    /// Make this local snapshot durable after all earlier writes. The entries that it covers may then be deleted.
    /// Nothing waits for it.
    Compact(Snapshot),
    /// A new member needs a snapshot whose configuration lists that member. The caller must take one with
    /// [`crate::Member::compact`]. The request is repeated after a while.
    SnapshotWanted,
    /// An entry is committed, and this outcome delivers it to the caller. `proposal` is set if this member proposed
    /// the entry in its current term.
    Committed {
        index: u64,
        proposal: Option<u64>,
        data: Bytes,
    },
    /// A proposal's outcome is unknown: it may or may not be in the log.
    Dropped {
        proposal: u64,
    },
    /// This member is the leader, and has delivered everything committed before its term.
    BecameLeader {
        term: u64,
    },
    LostLeadership,
    /// The known leader has changed.
    Leader {
        id: Option<u64>,
    },
    /// A durable snapshot from the leader replaces everything delivered so far.
    Restored {
        index: u64,
        /// The state of the application.
        data: Bytes,
    },
    /// The linearizable read may proceed: everything committed before it was requested has been delivered.
    Readable {
        read: u64,
    },
    /// The linearizable read failed, because this member is not the leader.
    Unreadable {
        read: u64,
    },
    /// A new membership configuration is committed, and this member has applied it.
    GroupChanged {
        index: u64,
        /// True for a joint configuration, which the leader ends automatically.
        joint: bool,
    },
    /// A membership change that was requested on this member is complete.
    ChangeDone {
        change: u64,
    },
    /// The outcome of a membership change is unknown: it may or may not take effect.
    ChangeDropped {
        change: u64,
    },
    /// This member was removed from the group. It has emitted its last write, and does nothing more.
    Removed,
}

/// A write to make durable. Its parts are written in this order, and atomically with respect to a crash.
#[derive(Debug, Clone, Default)]
pub struct Write {
    /// The sequence number, which increases by one per write.
    pub number: u64,
    /// A snapshot that replaces the log.
    pub snapshot: Option<Snapshot>,
    /// Entries to append. One with an existing index replaces that entry and all later ones.
    pub entries: Vec<Entry>,
    /// Replaces the hard state.
    pub hard_state: Option<HardState>,
    /// True if something waits for this write. If false, the write only advances the commit index, and may be merged
    /// with the next write.
    pub must_sync: bool,
}

impl Write {
    pub fn snapshot_position(&self) -> Option<Position> {
        self.snapshot.as_ref().map(crate::snapshot::position)
    }
}
