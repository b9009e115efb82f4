//! The `blackhole` sink, which counts and discards rows.

use super::{ConnectError, Sink};
use crate::batch::RecordBatch;

/// Counts and discards rows.
#[derive(Debug, Default)]
pub struct Blackhole {
    rows: u64,
}

impl Blackhole {
    /// The number of rows written.
    pub fn rows(&self) -> u64 {
        self.rows
    }
}

impl Sink for Blackhole {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        self.rows += batch.num_rows() as u64;
        Ok(())
    }

    fn prepare(&mut self, _epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        Ok(None)
    }

    /// Does nothing, because `prepare` never returns a transaction to commit.
    fn commit(&mut self, _handle: &[u8]) -> Result<(), ConnectError> {
        Ok(())
    }
}
