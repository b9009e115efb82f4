//! The sink operator and its two-phase commit. At the end of each *epoch* (the interval between two snapshots), the
//! sink stages its output and returns a commit *handle*: the bytes that it needs to commit that output later. The
//! handle is stored in the snapshot. The output is published when that snapshot is committed.
//!
//! A sink with the option `dead_letter` emits the rows that it rejects. Some sinks find them only while they commit a
//! handle. Such rows are emitted in the epoch whose snapshot is the first without that handle. A restart from an earlier
//! snapshot commits the handle again, and gets the same rows, so each is emitted exactly once.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;

use super::context::{PendingCommits, WorkerContext};
use super::source::now_ms;
use crate::batch::{END, EventTime, ROWS_MAX, RecordBatch, row_text};
use crate::changes::{self, DELETE};
use crate::connect::{ConnectError, Rejected, Sink};
use crate::operators::{Operator, OperatorError, Output};
use crate::read_result::rejected_batch;
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Restore, Writer};

/// The retry interval for recovery.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
const DEAD_LETTER_PORT: usize = 1;

/// Adapts a sink to the [`Operator`] trait.
pub(super) struct SinkOperator {
    pending: Rc<RefCell<PendingCommits>>,
    shared: WorkerContext,
    /// `None` once the sink has recovered, and on all workers but the first.
    recovery: Option<Recovery>,
    /// Batches that the sink has not accepted yet, in order.
    backlog: VecDeque<RecordBatch>,
    /// The result of the sink's `prepare` for the epoch that has just ended: a commit handle, or `None` if nothing was
    /// staged. The outer `None` means that `prepare` has not succeeded yet.
    prepared: Option<Option<Vec<u8>>>,
    is_failing: bool,
    has_dead_letters: bool,
    /// The rejected rows that were not emitted yet.
    rejected: Vec<Rejected>,
    /// True if rows have arrived since the last snapshot.
    has_new_rows: bool,
    /// The epochs of the handles in the last snapshot.
    stored_epochs: Vec<u64>,
}

/// The recovery of a sink, which commits the output staged in the restored snapshot and aborts the rest. It is retried
/// without limit. Until it is done, the worker reports no snapshot, so no worker commits newer output.
pub(super) struct Recovery {
    /// The handles that are not committed yet, or the error from reading them.
    handles: Result<VecDeque<Vec<u8>>, String>,
    retry_at: Instant,
}

impl Recovery {
    pub(super) fn new(participant: &str, restore: &Restore) -> Recovery {
        Recovery {
            handles: restored_handles(participant, restore).map(VecDeque::from),
            retry_at: Instant::now(),
        }
    }

    /// Omits the handles that are known to be committed. This suits only sinks that stage output in another system.
    /// The others need their handles again, to finish a file or to return rejected rows.
    pub(super) fn skip_committed(&mut self, sink: &str, restore: &Restore) {
        if let (Ok(handles), Some(publication)) = (&mut self.handles, &restore.publication) {
            handles.retain(|handle| !publication.is_committed(sink, handle));
        }
    }

    pub(super) fn has_handles(&self) -> bool {
        !self.handles.as_ref().is_ok_and(VecDeque::is_empty)
    }

    pub(super) fn advance(&mut self, sink: &mut dyn Sink) -> Result<(), ConnectError> {
        if Instant::now() < self.retry_at {
            return Err(ConnectError::Busy);
        }
        let result = self.commit_restored_and_abort_rest(sink);
        if matches!(result, Err(ConnectError::Again { .. })) {
            self.retry_at = Instant::now() + RETRY_BACKOFF;
        }
        result
    }

    fn commit_restored_and_abort_rest(&mut self, sink: &mut dyn Sink) -> Result<(), ConnectError> {
        let handles = self
            .handles
            .as_mut()
            .map_err(|error| ConnectError::permanent_msg(&*error))?;
        while let Some(handle) = handles.front() {
            sink.commit(handle)?;
            handles.pop_front();
        }
        sink.sweep()
    }
}

impl fmt::Debug for SinkOperator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SinkOperator").field(&self.pending).finish()
    }
}

impl SinkOperator {
    pub(super) fn new(
        pending: Rc<RefCell<PendingCommits>>,
        has_dead_letters: bool,
        shared: WorkerContext,
    ) -> SinkOperator {
        if has_dead_letters {
            pending.borrow_mut().sink.enable_dead_letters();
        }
        let recovery = (shared.index == 0).then(|| {
            let PendingCommits { name, sink, .. } = &*pending.borrow();
            let restore = shared.restore.borrow();
            let mut recovery = Recovery::new(name, &restore);
            if sink.needs_cleanup() && !sink.rejects_at_commit() {
                recovery.skip_committed(name, &restore);
            }
            recovery
        });
        SinkOperator {
            pending,
            shared,
            recovery,
            backlog: VecDeque::new(),
            prepared: None,
            is_failing: false,
            has_dead_letters,
            rejected: Vec::new(),
            has_new_rows: false,
            stored_epochs: Vec::new(),
        }
    }

    /// Writes the first batch of the backlog. If a row is rejected, the batch is halved until that row is alone.
    fn write_first(&mut self) -> Result<(), ConnectError> {
        let sink = &mut *self.pending.borrow_mut().sink;
        let batch = self.backlog[0].clone();
        let written = sink.write(&batch);
        let row_error = written.as_ref().err().and_then(ConnectError::row_error);
        match (row_error.filter(|_| self.has_dead_letters), batch.num_rows()) {
            (None, _) | (_, 0) => written?,
            (Some(error), 1) => {
                let (row, operations) = changes::split(batch.clone());
                let is_delete = operations.is_some_and(|operations| operations.value(0) == DELETE);
                if !is_delete {
                    sink.delete_replaced(&batch)?;
                }
                self.rejected.push(Rejected {
                    reason: format!("{}{}", if is_delete { "cannot delete: " } else { "" }, error.reason),
                    place: error.place.clone(),
                    record: row_text(&row, 0..row.num_columns(), 0).into(),
                });
            }
            (Some(_), rows) => {
                self.backlog[0] = batch.slice(rows / 2, rows - rows / 2);
                self.backlog.push_front(batch.slice(0, rows / 2));
                return Ok(());
            }
        }
        self.backlog.pop_front();
        Ok(())
    }

    fn collect_rejected(&mut self) {
        self.rejected
            .append(&mut self.pending.borrow_mut().sink.take_rejected());
    }

    fn emit_rejected(&mut self, output: &mut Output) {
        self.collect_rejected();
        if self.rejected.is_empty() {
            return;
        }
        let (name, rejected) = (&self.pending.borrow().name, std::mem::take(&mut self.rejected));
        if let Some((_, meter)) = self.shared.meters.borrow().iter().find(|(vertex, _)| vertex == name) {
            meter.update(|metrics| metrics.rejected += rejected.len() as u64);
        }
        self.shared.count_rejected(name, &rejected);
        for rejected in rejected.chunks(ROWS_MAX) {
            output.emit_to(DEAD_LETTER_PORT, rejected_batch(name, rejected, now_ms()));
        }
    }

    fn emits_after_commit(&self) -> bool {
        self.has_dead_letters && self.pending.borrow().sink.rejects_at_commit()
    }

    /// Classifies the result of a sink call. A retriable error is reported, and yields `None`.
    fn check_result<T>(&mut self, result: Result<T, ConnectError>) -> Result<Option<T>, OperatorError> {
        let (result, problem) = match result {
            Ok(result) => (Some(result), None),
            Err(ConnectError::Busy) => return Ok(None),
            Err(error @ ConnectError::Again { .. }) => (None, Some(with_causes(&error))),
            Err(error @ (ConnectError::Lost { .. } | ConnectError::Hopeless { .. })) => {
                return Err(OperatorError(with_causes(&error)));
            }
        };
        if self.is_failing != problem.is_some() {
            self.is_failing = problem.is_some();
            self.shared.report_problem(&self.pending.borrow().name, problem);
        }
        Ok(result)
    }
}

impl Operator for SinkOperator {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        self.has_new_rows = true;
        self.backlog.push_back(batch);
        self.is_ready()?;
        self.emit_rejected(output);
        Ok(())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        self.emit_rejected(output);
        Ok(())
    }

    fn needs_another_epoch(&self) -> bool {
        self.has_new_rows && self.emits_after_commit()
    }

    fn awaits_commit(&self) -> bool {
        self.emits_after_commit() && !self.pending.borrow().handles.is_empty()
    }

    fn tells_late(&self) -> bool {
        false
    }

    fn is_ready(&mut self) -> Result<bool, OperatorError> {
        if let Some(recovery) = &mut self.recovery {
            // This sink would abort the output that a former one of its name has yet to commit.
            if self
                .shared
                .former_sinks
                .borrow()
                .is_recovering(&self.pending.borrow().name)
            {
                return Ok(false);
            }
            let recovered = recovery.advance(&mut *self.pending.borrow_mut().sink);
            if self.check_result(recovered)?.is_none() {
                return Ok(false);
            }
            self.recovery = None;
        }
        match self
            .shared
            .former_sinks
            .borrow_mut()
            .take_rejected(&self.pending.borrow().name)
        {
            Some(rejected) => self.rejected.extend(rejected),
            None => return Ok(false),
        }
        while !self.backlog.is_empty() {
            let written = self.write_first();
            if self.check_result(written)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn settle(&mut self, epoch: u64) -> Result<bool, OperatorError> {
        if !self.is_ready()? {
            return Ok(false);
        }
        if self.prepared.is_none() {
            let prepared = self.pending.borrow_mut().sink.prepare(epoch);
            self.prepared = self.check_result(prepared)?;
        }
        // Rejected rows belong to this epoch. `end_epoch` is called again, and emits them.
        self.collect_rejected();
        Ok(self.prepared.is_some() && self.rejected.is_empty())
    }

    fn watermark(&mut self, watermark: EventTime, _: &mut Output) -> Result<(), OperatorError> {
        if watermark == END {
            self.pending.borrow_mut().sink.end();
        }
        Ok(())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    /// Writes all uncommitted handles, including those of earlier epochs.
    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let handle = self.prepared.take().flatten();
        let pending = &mut *self.pending.borrow_mut();
        let epoch = writer.epoch();
        pending.handles.extend(handle.map(|handle| (epoch, handle)));
        self.has_new_rows = false;
        // A large handle can take many epochs to commit, and is not written again for each of them.
        let epochs: Vec<u64> = pending.handles.iter().map(|(epoch, _)| *epoch).collect();
        if epochs == self.stored_epochs && !writer.is_base() {
            return Ok(());
        }
        self.stored_epochs = epochs;
        writer.force_base();
        writer.common(|bytes| {
            for (_, handle) in &pending.handles {
                put_bytes(bytes, handle);
            }
        });
        Ok(())
    }
}

/// Returns the commit handles of a sink in a snapshot, in order for each worker.
pub(super) fn restored_handles(name: &str, restore: &Restore) -> Result<Vec<Vec<u8>>, String> {
    let mut handles = Vec::new();
    for part in restore.parts(name) {
        let part: Part<'_> = part?;
        for block in &part.common {
            let mut reader = Reader(block);
            while !reader.is_empty() {
                let handle = reader.bytes();
                let handle = handle.ok_or("failed to restore the sink: its commit handles are truncated")?;
                handles.push(handle.to_vec());
            }
        }
    }
    Ok(handles)
}

impl PendingCommits {
    /// Commits the output that was staged up to `epoch`.
    pub(super) fn commit(&mut self, epoch: u64) -> Result<(), ConnectError> {
        while let Some((staged_epoch, handle)) = self.handles.first()
            && *staged_epoch <= epoch
        {
            self.sink.commit(handle)?;
            self.handles.remove(0);
        }
        Ok(())
    }
}
