//! Log positions, the metadata of snapshots in progress, and the snapshot that a new group starts from.

use raft::eraftpb::{ConfState, Entry, Snapshot};

/// A position in the log: an entry's index and term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Position {
    pub index: u64,
    pub term: u64,
}

impl Position {
    pub fn of(entry: &Entry) -> Self {
        Position {
            index: entry.index,
            term: entry.term,
        }
    }
}

/// The log position and configuration that a snapshot in progress will cover.
#[derive(Debug, Clone, PartialEq)]
pub struct SnapshotPosition {
    pub(crate) position: Position,
    pub(crate) group: ConfState,
    /// The size of the entries delivered since the previous snapshot.
    pub(crate) delivered_bytes: u64,
}

impl SnapshotPosition {
    /// Builds the snapshot from the application state at this mark.
    pub(crate) fn snapshot(self, data: Vec<u8>) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.position.index;
        metadata.term = self.position.term;
        metadata.set_conf_state(self.group);
        snapshot.data = data.into();
        snapshot
    }
}

/// Builds the snapshot that all initial members start from, at index 1 and term 1. The initial voters are listed only
/// in this snapshot, so a new member that replayed just the log would not learn them.
pub fn bootstrap(voters: &[u64], data: Vec<u8>) -> Snapshot {
    let group = ConfState {
        voters: voters.to_vec(),
        ..ConfState::default()
    };
    let mark = SnapshotPosition {
        position: Position { index: 1, term: 1 },
        group,
        delivered_bytes: 0,
    };
    mark.snapshot(data)
}

pub fn position(snapshot: &Snapshot) -> Position {
    Position {
        index: snapshot.get_metadata().index,
        term: snapshot.get_metadata().term,
    }
}
