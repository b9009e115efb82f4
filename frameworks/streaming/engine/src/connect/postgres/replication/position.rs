//! The read position of the PostgreSQL source, which job snapshots store as JSON with a format version.
//!
//! A position names a state of the table: its rows at `lsn`, plus the first `changes` changes of the transaction that
//! commits there. The job has every row of that state whose key the initial load has reached. Rows with later keys may
//! still be missing.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::definition::{Definition, Refresh};
use super::history::{Anchor, Server};
use crate::connect::ConnectError;
use crate::connect::postgres::decode::Conversion;

/// Version 1 lacks the optional fields, and those that have a default.
const VERSION: u32 = 2;

/// A log sequence number: an offset in the write-ahead log (WAL).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Lsn(pub(super) u64);

impl Lsn {
    /// PostgreSQL's invalid LSN, which precedes all others.
    pub(super) const NONE: Lsn = Lsn(0);

    /// Parses the form `16/B374D848`.
    pub(super) fn parse(text: &str) -> Option<Lsn> {
        let (high, low) = text.split_once('/')?;
        let half = |text| u32::from_str_radix(text, 16).ok().map(u64::from);
        Some(Lsn(half(high)? << 32 | half(low)?))
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    version: u32,
    /// All transactions whose commit record begins before this LSN were read. [`Lsn::NONE`] until the load starts.
    pub(super) lsn: Lsn,
    /// The number of the table's changes that were read from the transaction whose commit record begins at `lsn`. For a
    /// partitioned table, all changes of the publication count.
    pub(super) changes: u64,
    pub(super) load: Load,
    pub(super) definition: Definition,
    /// The conversion of the rows that were read.
    #[serde(default)]
    pub(super) conversion: Conversion,
    pub(super) server: Option<Server>,
    pub(super) anchor: Option<Anchor>,
    #[serde(default)]
    pub(super) slot: SlotClaim,
    /// The rows that must be read again.
    pub(super) refresh: Option<Refresh>,
    /// The hashes of the keys whose rows were rejected. The job may have no row for such a key.
    #[serde(default)]
    pub(super) rejected: BTreeSet<u8>,
    /// The reason why the source stays stopped until a reload.
    pub(super) stopped: Option<String>,
}

/// The job's ownership of a replication slot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SlotClaim {
    #[default]
    Unrecorded,
    Owned(String),
    /// The slot was found missing, so one with its name belongs to another job.
    Lost,
}

/// The progress of the initial load, which reads the table in key order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Load {
    Pending,
    /// The last key that release 0.1.2 read, in PostgreSQL's binary format.
    After(Vec<Vec<u8>>),
    /// The last key that was read.
    AfterText(Vec<String>),
    Complete,
}

impl Position {
    pub(super) fn new(definition: Definition, conversion: Conversion) -> Position {
        Position {
            version: VERSION,
            lsn: Lsn::NONE,
            changes: 0,
            load: Load::Pending,
            definition,
            conversion,
            server: None,
            anchor: None,
            slot: SlotClaim::Unrecorded,
            refresh: None,
            rejected: BTreeSet::new(),
            stopped: None,
        }
    }

    /// Returns true if rows must be read from the table.
    pub(super) fn needs_load(&self) -> bool {
        self.load != Load::Complete || self.refresh.is_some()
    }

    /// Moves to the LSN of a database snapshot, without reading the stream up to there.
    pub(super) fn start_at(&mut self, lsn: Lsn) {
        (self.lsn, self.changes, self.anchor) = (lsn, 0, Some(Anchor::Start(lsn)));
    }

    /// Moves to `lsn`, unless the position is there or later already.
    pub(super) fn advance(&mut self, lsn: Lsn) {
        if lsn > self.lsn {
            (self.lsn, self.changes) = (lsn, 0);
        }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a PostgreSQL read position has only string keys")
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Position, ConnectError> {
        let position = serde_json::from_slice::<Position>(bytes).ok();
        let position = position.filter(|position| (1..=VERSION).contains(&position.version));
        let position = position.ok_or_else(|| {
            ConnectError::permanent_msg("the stored position was written by another connector or by a newer release")
        })?;
        Ok(Position {
            version: VERSION,
            ..position
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = concat!(
        r#"{"version":1,"lsn":97500059720,"changes":3,"load":{"after":[[0,7]]},"definition":{"table":16384,"#,
        r#""file":16390,"key":["id"],"columns":{"id":{"number":1,"type_oid":21,"modifier":-1,"xmin":725}},"#,
        r#""publication":[16400,730,16401]}}"#
    );

    const VERSION_2: &str = concat!(
        r#"{"version":2,"lsn":900,"changes":0,"load":{"after_text":["7"]},"definition":{"table":16384,"file":0,"#,
        r#""toast":0,"key":["id"],"columns":{"id":{"number":1,"type_oid":16380,"modifier":-1,"xmin":725,"#,
        r#""type_parts":{"724":2}}},"partitions":{"16390":{"file":16390,"xmin":726}},"publication":[16400,730,0],"#,
        r#""membership":[0,725]},"conversion":"exact","server":{"system":7590000000000000001,"timeline":2},"#,
        r#""anchor":{"commit":{"lsn":800,"xid":740,"time":851990400000000}},"slot":{"owned":"s"},"#,
        r#""refresh":{"partitions":[16390]},"rejected":[9],"stopped":"a reason"}"#
    );

    #[test]
    fn version_2_is_read_and_written() {
        let position = Position::from_bytes(VERSION_2.as_bytes()).unwrap();
        assert_eq!(String::from_utf8(position.to_bytes()).unwrap(), VERSION_2);
    }

    #[test]
    fn version_1_is_read() {
        let position = Position::from_bytes(VERSION_1.as_bytes()).unwrap();
        assert_eq!(position.lsn.to_string(), "16/B374D848");
        assert_eq!(Lsn::parse("16/B374D848"), Some(position.lsn));
        assert_eq!((position.changes, &position.load), (3, &Load::After(vec![vec![0, 7]])));
        assert_eq!(position.conversion, Conversion::Legacy);
    }

    #[test]
    fn other_versions_are_refused() {
        let newer = VERSION_1.replace(r#""version":1"#, r#""version":3"#);
        assert!(Position::from_bytes(newer.as_bytes()).is_err());
    }
}
