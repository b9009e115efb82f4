//! Durable storage of the raft log and hard state.
//!
//! [`LogStore`] is the interface, [`Wal`] the write-ahead log that implements it, and [`Writer`] the thread that
//! performs the writes. `docs/decisions/0001-raft-log.md` explains why the log is custom. `frame.rs` and `segment.rs`
//! describe the format.

mod disk;
mod frame;
mod recover;
mod segment;
pub mod snapshots;
mod wal;
mod writer;

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod writer_tests;

use std::io;

use proffer_replication::eraftpb::{Entry, HardState};

pub use disk::{Directory, Disk, FreeSpace};
pub use proffer_replication::Position;
pub use wal::{Options, Wal};
pub use writer::{Totals, WriteError, WriteProgress, Writer};

/// The data that one raft step must make durable.
#[derive(Debug, Clone, Copy, Default)]
pub struct Batch<'a> {
    /// Restarts the log after this snapshot, which is already durable, and discards all entries.
    pub snapshot: Option<Position>,
    /// Entries to append. An existing index is overwritten, along with all later entries.
    pub entries: &'a [Entry],
    /// Replaces the hard state.
    pub hard_state: Option<&'a HardState>,
}

/// The contents of the log at startup.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Recovered {
    /// The last hard state.
    pub hard_state: HardState,
    /// The position of the last snapshot that the log references.
    pub snapshot: Position,
    /// Every entry after the snapshot.
    pub entries: Vec<Entry>,
}

/// Durable storage of the raft log and hard state.
pub trait LogStore: Send {
    /// Writes the batches atomically and in order, with one write and one sync. After an error the state on disk is
    /// unknown, so all further writes fail.
    fn append(&mut self, batches: &[Batch<'_>]) -> Result<(), Error>;

    /// Removes the entries that a durable snapshot covers. A snapshot older than the log's current one is ignored.
    fn compact(&mut self, snapshot: Position, snapshot_bytes: u64) -> Result<(), Error>;

    /// Measures the free space on the log's disk.
    fn free_space(&self) -> Option<FreeSpace> {
        None
    }
}

/// A failure to read or write the log.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to {action} {name} of the raft log")]
    Io {
        action: &'static str,
        name: String,
        source: io::Error,
    },
    /// The log is corrupt in a way that a crash cannot cause.
    #[error("the raft log is corrupt: {name} at byte {offset}: {problem}. {ADVICE}")]
    Damaged {
        name: String,
        offset: u64,
        /// The kind of corruption.
        problem: String,
    },
    /// Entries are missing.
    #[error("the raft log is incomplete: {problem}. {ADVICE}")]
    Incomplete {
        /// The missing part.
        problem: String,
    },
    #[error("the raft log rejects writes because an earlier write failed")]
    Failed,
}

/// The recovery instructions for a work directory that has lost data.
pub const ADVICE: &str = "This master will not start, because acknowledged changes may be lost. Never start it from a \
 copy of its work directory. If the other masters can elect a leader, rejoin as a new member: start with --join and a \
 work directory that has only cluster.key, then run `proffer masters add ADDRESS --replaces OLD_ID`. Otherwise \
 restore the cluster with `proffer masters restore FILE --work-dir DIRECTORY`, into an empty directory. FILE is a \
 backup; `proffer masters backup --work-dir DIRECTORY FILE` makes one from the stopped master with the newest data";
