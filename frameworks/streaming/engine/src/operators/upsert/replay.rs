//! The *replay* of a stored table: all its rows as insertions, for steps that start without state.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{BATCHES_PER_CALL, LastRows, RowStore};
use crate::batch::{ROWS_MAX, SchemaRef};
use crate::changes::{self, INSERT};
use crate::operators::{OperatorError, Output};

/// The output port that has the replay, and after it the table's changes.
pub(crate) const REPLAY_PORT: usize = 1;

/// The number of replayed rows, and of all rows. `None` until the replay begins.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplayProgress(Arc<Mutex<Option<(usize, usize)>>>);

impl ReplayProgress {
    // A `Cell` would make the public operators that contain a materializer lose `Send` and `Sync`.
    fn lock(&self) -> MutexGuard<'_, Option<(usize, usize)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Display for ReplayProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self.lock() {
            None => f.write_str("rebuilding: the replay has not begun"),
            Some((done, all)) if done < all => write!(f, "rebuilding: {done} of {all} rows replayed"),
            Some((_, all)) => write!(f, "rebuilding: all {all} rows replayed; committing the results"),
        }
    }
}

#[derive(Debug)]
pub(super) struct Replay {
    next_slot: u32,
    progress: ReplayProgress,
}

impl Replay {
    pub(super) fn new(progress: ReplayProgress) -> Replay {
        Replay { next_slot: 0, progress }
    }

    pub(super) fn is_running(&self) -> bool {
        self.progress.lock().is_some_and(|(done, all)| done < all)
    }

    pub(super) fn is_complete(&self) -> bool {
        self.progress.lock().is_some_and(|(done, all)| done == all)
    }

    /// Emits the next rows. `rows` must not change until the replay is complete.
    pub(super) fn advance(
        &mut self,
        rows: &LastRows,
        schema: &SchemaRef,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        if self.is_complete() {
            return Ok(());
        }
        let slots = (self.next_slot..rows.all_slots().end).filter(|slot| rows.has_row(*slot));
        let slots: Vec<u32> = slots.take(BATCHES_PER_CALL * ROWS_MAX).collect();
        for slots in slots.chunks(ROWS_MAX) {
            let batch = changes::batch(schema, rows.newest(slots), vec![INSERT; slots.len()])?;
            output.emit_to(REPLAY_PORT, batch);
        }
        self.next_slot = slots.last().map_or(0, |last| last + 1);
        let done = self.progress.lock().map_or(0, |(done, _)| done);
        *self.progress.lock() = Some((done + slots.len(), rows.count()));
        Ok(())
    }
}
