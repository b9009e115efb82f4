//! The dataflow's access to the snapshot store, for large state that it reads and writes in pieces. Failures are retried
//! and reported like those of the rest of a snapshot.

use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use proffer_stream_engine::internal::PieceStore;
use proffer_stream_engine::state::store::{Store, StoreError};
use proffer_stream_engine::state::{Download, Restore};
use tokio::sync::mpsc;

use super::event_loop::Input;
use super::snapshots::{SLOW_OPERATION_THRESHOLD, open, retry};
use super::watchdog::Watchdog;
use super::{problem_reporter, recovery};
use crate::assignment::Assignment;
use crate::report::PIECES_PLACE;

#[derive(Debug)]
pub(super) struct RetryingStore {
    assignment: Assignment,
    input_tx: mpsc::UnboundedSender<Input>,
    /// The clients that no operation uses now.
    idle: Mutex<Vec<Store>>,
    /// Watches the time for which an operator writes pieces.
    writing: Watchdog,
}

impl RetryingStore {
    pub(super) fn new(assignment: &Assignment, input_tx: &mpsc::UnboundedSender<Input>) -> RetryingStore {
        RetryingStore {
            assignment: assignment.clone(),
            input_tx: input_tx.clone(),
            idle: Mutex::default(),
            writing: Watchdog::start(
                &assignment.store,
                SLOW_OPERATION_THRESHOLD,
                problem_reporter(PIECES_PLACE, input_tx),
            ),
        }
    }

    /// Runs an operation with a client and a watchdog of its own.
    fn run<T>(&self, place: &'static str, operation: impl FnOnce(&mut Option<Store>, &Watchdog) -> T) -> T {
        let report = problem_reporter(place, &self.input_tx);
        let watchdog = Watchdog::start(&self.assignment.store, SLOW_OPERATION_THRESHOLD, report);
        let mut store = self.idle.lock().pop();
        let result = operation(&mut store, &watchdog);
        self.idle.lock().extend(store);
        result
    }
}

impl PieceStore for RetryingStore {
    fn write_piece(&self, path: &str, bytes: Bytes) -> Result<(), StoreError> {
        self.run("snapshots", |store, watchdog| {
            retry(watchdog, || {
                open(store, &self.assignment.store)?.write_piece(path, bytes.clone())
            });
        });
        Ok(())
    }

    fn read_piece(&self, download: &mut Download) -> Result<Restore, String> {
        let deadline = Instant::now() + Duration::from_millis(self.assignment.tuning.connect_ms);
        let read = self.run("restore", |store, watchdog| {
            let operation = watchdog.begin();
            recovery::retry_reading(&self.assignment, deadline, &operation, || {
                recovery::finish_download(open(store, &self.assignment.store)?, download, &operation)
            })
        });
        read.map_err(|shutdown| {
            // This arrives before the dataflow's failure, and so decides the exit code.
            let text = shutdown.fatal_error.clone().unwrap_or_default();
            let _ = self.input_tx.send(Input::RestoreFailed(shutdown));
            text
        })
    }

    fn set_writing(&self, is_writing: bool) {
        self.writing.set_busy(is_writing);
    }
}
