//! The *commit handle* of the PostgreSQL sink: the rows that arrived between two snapshots. The later snapshot stores
//! the handle, and the sink writes its rows to the table once that snapshot is committed.
//!
//! A handle is the version byte 1 and three length-prefixed parts: a [`Header`] as JSON, the deleted keys and the
//! written rows. Keys and rows are tuples in the binary COPY format. A handle names its own table and columns, so it
//! can be committed after an update of the job has changed them.

use serde::{Deserialize, Serialize};
use tokio_postgres::types::Type;

use super::super::connection::TableName;
use super::tuples;
use crate::connect::{ConnectError, Rejected};
use crate::state::codec::{Reader, put_bytes};

const VERSION: u8 = 1;

/// The destination of a sink's rows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) table: TableName,
    pub(super) commit_table: TableName,
    /// The name of each column, and the OID of the built-in type in which it is sent.
    pub(super) columns: Vec<(String, u32)>,
    /// The indices of the key columns. Without any, rows are appended.
    pub(super) key: Vec<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    /// The random id of the sink instance that staged the rows.
    pub(super) writer: String,
    /// The sequence number of the handle, counted per `writer`.
    pub(super) sequence: i64,
    pub(super) target: Target,
    /// The number of keys, at the end of the deleted ones, whose new rows became dead letters before they were staged.
    #[serde(default)]
    pub(super) replaced: usize,
}

/// A tuple of a handle that the table has rejected.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Rejection {
    pub(super) is_delete: bool,
    /// The index among the deleted keys, or among the rows.
    pub(super) index: u32,
    pub(super) reason: String,
}

#[derive(Debug)]
pub(super) struct Tuples<'a> {
    pub(super) deletes: Vec<&'a [u8]>,
    pub(super) rows: Vec<&'a [u8]>,
}

#[derive(Debug)]
pub(super) struct Handle<'a> {
    pub(super) header: Header,
    pub(super) deletes: &'a [u8],
    pub(super) rows: &'a [u8],
}

impl<'a> Handle<'a> {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let header = serde_json::to_vec(&self.header).expect("a header has only strings and numbers");
        let mut bytes = vec![VERSION];
        for part in [&header, self.deletes, self.rows] {
            put_bytes(&mut bytes, part);
        }
        bytes
    }

    pub(super) fn parse(bytes: &'a [u8]) -> Result<Handle<'a>, ConnectError> {
        let parse = || {
            let mut reader = Reader(bytes.strip_prefix(&[VERSION])?);
            let handle = Handle {
                header: serde_json::from_slice(reader.bytes()?).ok()?,
                deletes: reader.bytes()?,
                rows: reader.bytes()?,
            };
            let Target { columns, key, .. } = &handle.header.target;
            let has_types = columns.iter().all(|(_, oid)| Type::from_oid(*oid).is_some());
            let has_key = key.iter().all(|index| *index < columns.len());
            (reader.is_empty() && has_types && has_key).then_some(handle)
        };
        parse().ok_or_else(corrupt)
    }

    pub(super) fn tuples(&self) -> Result<Tuples<'a>, ConnectError> {
        let Target { columns, key, .. } = &self.header.target;
        Ok(Tuples {
            deletes: tuples::split(self.deletes, key.len()).ok_or_else(corrupt)?,
            rows: tuples::split(self.rows, columns.len()).ok_or_else(corrupt)?,
        })
    }

    pub(super) fn dead_letter(&self, tuples: &Tuples<'_>, rejection: Rejection) -> Result<Rejected, ConnectError> {
        let Target { columns, key, .. } = &self.header.target;
        let Rejection { index, reason, .. } = rejection;
        let (reason, record) = if rejection.is_delete {
            let tuple = tuples.deletes.get(index as usize).ok_or_else(corrupt)?;
            let record = tuples::text(tuple, key.iter().map(|index| &columns[*index]));
            (format!("cannot delete: {reason}"), record)
        } else {
            let tuple = tuples.rows.get(index as usize).ok_or_else(corrupt)?;
            (reason, tuples::text(tuple, columns.iter()))
        };
        let (place, record) = (self.header.target.place(), record.into());
        Ok(Rejected { reason, place, record })
    }
}

impl Target {
    /// The place of its dead letters.
    pub(super) fn place(&self) -> String {
        format!("table {}", self.table)
    }
}

fn corrupt() -> ConnectError {
    let message = "the snapshot contains a PostgreSQL commit handle that is corrupt, or from a newer release";
    ConnectError::permanent_msg(message)
}
