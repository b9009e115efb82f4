//! The sink operator and its two-phase commit. At the end of each *epoch* (the interval between two snapshots), the
//! sink stages its output and returns a commit *handle*: the bytes that it needs to commit that output later. The
//! handle is stored in the snapshot. The output is published when that snapshot is committed.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;

use super::context::{PendingCommits, WorkerContext};
use crate::batch::{END, EventTime, RecordBatch};
use crate::connect::{ConnectError, Sink};
use crate::operators::{Operator, OperatorError, Output};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Restore, Writer};

/// The retry interval for recovery.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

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
}

/// The recovery of a sink, which commits the output staged in the restored snapshot and aborts the rest. It is retried
/// without limit. Until it is done, the worker reports no snapshot, so no worker commits newer output.
struct Recovery {
    /// The handles that are not committed yet, or the error from reading them.
    handles: Result<VecDeque<Vec<u8>>, String>,
    retry_at: Instant,
}

impl Recovery {
    fn advance(&mut self, sink: &mut dyn Sink) -> Result<(), ConnectError> {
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
    pub(super) fn new(pending: Rc<RefCell<PendingCommits>>, shared: WorkerContext) -> SinkOperator {
        let recovery = (shared.index == 0).then(|| Recovery {
            handles: restored_handles(&pending.borrow().name, &shared.restore).map(VecDeque::from),
            retry_at: Instant::now(),
        });
        SinkOperator {
            pending,
            shared,
            recovery,
            backlog: VecDeque::new(),
            prepared: None,
            is_failing: false,
        }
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
    fn batch(&mut self, _: usize, batch: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        self.backlog.push_back(batch);
        self.is_ready().map(drop)
    }

    fn is_ready(&mut self) -> Result<bool, OperatorError> {
        if let Some(recovery) = &mut self.recovery {
            let recovered = recovery.advance(&mut *self.pending.borrow_mut().sink);
            if self.check_result(recovered)?.is_none() {
                return Ok(false);
            }
            self.recovery = None;
        }
        while let Some(batch) = self.backlog.front() {
            let written = self.pending.borrow_mut().sink.write(batch);
            if self.check_result(written)?.is_none() {
                return Ok(false);
            }
            self.backlog.pop_front();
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
        Ok(self.prepared.is_some())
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
