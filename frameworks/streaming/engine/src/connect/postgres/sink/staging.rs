//! The temporary tables into which a commit handle's tuples are copied. They are dropped with their transaction, so
//! none stays on a pooled connection.

use std::io::Cursor;
use std::pin::pin;

use futures_util::SinkExt as _;
use tokio_postgres::{Client, Error};

use super::tuples;

/// The signature, the flags and the length of the header extension of binary COPY, and its trailer.
const COPY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
const COPY_TRAILER: &[u8] = b"\xff\xff";
const COPY_CHUNK_BYTES: usize = 64 << 10;

/// A temporary table. Its first column, `n`, is the index of each tuple.
#[derive(Debug)]
pub(super) struct StagingTable {
    pub(super) name: String,
    pub(super) create: String,
}

impl StagingTable {
    pub(super) fn new(purpose: &str, column_definitions: &str) -> StagingTable {
        let name = format!("pg_temp.proffer_{purpose}");
        let create = format!("CREATE TEMPORARY TABLE {name} (n pg_catalog.int4, {column_definitions}) ON COMMIT DROP");
        StagingTable { name, create }
    }

    /// Copies the tuples with these indices.
    pub(super) async fn copy(&self, client: &Client, tuples: &[&[u8]], indices: &[u32]) -> Result<(), Error> {
        let statement = format!("COPY {} FROM STDIN (FORMAT binary)", self.name);
        let mut input = pin!(client.copy_in(&statement).await?);
        let mut chunk = COPY_HEADER.to_vec();
        for &index in indices {
            tuples::put_numbered(tuples[index as usize], index, &mut chunk);
            if chunk.len() >= COPY_CHUNK_BYTES {
                input.feed(Cursor::new(std::mem::take(&mut chunk))).await?;
            }
        }
        chunk.extend_from_slice(COPY_TRAILER);
        input.feed(Cursor::new(chunk)).await?;
        input.finish().await.map(drop)
    }

    /// Returns a FROM item named `staged`, with the tuples of these indices. They are in ascending order, and at least
    /// one.
    pub(super) fn select(&self, indices: &[u32]) -> String {
        let (first, last) = (indices[0], indices[indices.len() - 1]);
        let condition = if (last - first) as usize + 1 == indices.len() {
            format!("n BETWEEN {first} AND {last}")
        } else {
            let indices: Vec<String> = indices.iter().map(u32::to_string).collect();
            format!("n = ANY ('{{{}}}')", indices.join(","))
        };
        format!("(SELECT * FROM {} WHERE {condition}) AS staged", self.name)
    }

    /// Returns a FROM item named `staged`, with all tuples.
    pub(super) fn all(&self) -> String {
        format!("{} AS staged", self.name)
    }
}
