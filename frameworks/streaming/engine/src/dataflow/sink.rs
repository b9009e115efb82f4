//! The sink operator and its two-phase commit. At the end of each *epoch* (the interval between two snapshots), the
//! sink stages its output and returns a commit *handle*, which is stored in the snapshot. The output is published when
//! that snapshot is committed.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;

use super::context::{PendingCommits, WorkerContext};
use crate::batch::{END, EventTime, RecordBatch};
use crate::connect::ConnectError;
use crate::operators::{Operator, OperatorError, Output};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Restore, Writer};

/// The timeout and the retry interval for committing the output that was staged before a restart.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Adapts a sink to the [`Operator`] trait.
pub(super) struct SinkOperator {
    pending: Rc<RefCell<PendingCommits>>,
    shared: WorkerContext,
    /// Batches that the sink has not accepted yet, in order.
    backlog: VecDeque<RecordBatch>,
    /// The result of the sink's `prepare` for the epoch that has just ended: a commit handle, or `None` if nothing was
    /// staged. The outer `None` means that `prepare` has not succeeded yet.
    prepared: Option<Option<Vec<u8>>>,
    is_failing: bool,
}

impl fmt::Debug for SinkOperator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SinkOperator").field(&self.pending).finish()
    }
}

impl SinkOperator {
    pub(super) fn new(pending: Rc<RefCell<PendingCommits>>, shared: WorkerContext) -> SinkOperator {
        SinkOperator {
            pending,
            shared,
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
        writer.replace();
        writer.common(|bytes| {
            for (_, handle) in &pending.handles {
                put_bytes(bytes, handle);
            }
        });
        Ok(())
    }
}

/// Recovers a sink, on worker 0 only: commits the output staged in the restored snapshot, and aborts the rest.
pub(super) fn restore(name: &str, sink: &mut dyn crate::connect::Sink, shared: &WorkerContext) -> Result<(), String> {
    if shared.index > 0 {
        return Ok(());
    }
    for handle in restored_handles(name, &shared.restore)? {
        retry(name, shared, || sink.commit(&handle))?;
    }
    retry(name, shared, || sink.sweep())
}

/// Returns the commit handles of a sink in a snapshot, in order for each worker.
pub(super) fn restored_handles(name: &str, restore: &Restore) -> Result<Vec<Vec<u8>>, String> {
    let mut handles = Vec::new();
    for part in restore.parts(name) {
        let part: Part<'_> = part?;
        for block in &part.common {
            let mut reader = Reader(block);
            while !reader.is_empty() {
                handles.push(
                    reader
                        .bytes()
                        .ok_or("failed to restore the sink: its commit handles are truncated")?
                        .to_vec(),
                );
            }
        }
    }
    Ok(handles)
}

/// Retries for up to [`RESTORE_TIMEOUT`], so that a full disk or a broker outage does not cause a restart loop.
fn retry(
    name: &str,
    shared: &WorkerContext,
    mut attempt: impl FnMut() -> Result<(), ConnectError>,
) -> Result<(), String> {
    let started_at = Instant::now();
    let mut is_failing = false;
    loop {
        match attempt() {
            Ok(()) => {
                if is_failing {
                    shared.report_problem(name, None);
                }
                return Ok(());
            }
            Err(ConnectError::Busy) if started_at.elapsed() < RESTORE_TIMEOUT => {}
            Err(error @ ConnectError::Again { .. }) if started_at.elapsed() < RESTORE_TIMEOUT => {
                is_failing = true;
                shared.report_problem(name, Some(with_causes(&error)));
            }
            Err(error) => return Err(with_causes(&error)),
        }
        thread::sleep(RETRY_BACKOFF);
    }
}

impl PendingCommits {
    /// Commits the output that was staged up to `epoch`.
    pub(super) fn commit(&mut self, epoch: u64) -> Result<(), ConnectError> {
        while let Some((staged_epoch, handle)) = self.handles.first() {
            if *staged_epoch > epoch {
                break;
            }
            self.sink.commit(handle)?;
            self.handles.remove(0);
        }
        Ok(())
    }
}
