//! A sink in the dataflow: writes what comes, and stages it at the end of each epoch until the snapshot of that epoch counts.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use proffer_errors::with_causes;

use super::worker::{PendingCommits, Shared};
use crate::batch::{END, EventTime, RecordBatch};
use crate::connect::ConnectError;
use crate::operator::{Fault, Operator, Output};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Restore, Writer};

/// How long a sink may take to show what an earlier attempt had staged, and when that is tried again.
const RESTORE_WITHIN: Duration = Duration::from_secs(30);
const AGAIN_AFTER: Duration = Duration::from_millis(50);

/// The operator of a sink.
pub(super) struct SinkOperator {
    pending: Rc<RefCell<PendingCommits>>,
    shared: Shared,
    /// Batches that the sink could not take yet, in order.
    waiting: VecDeque<RecordBatch>,
    /// What was staged in the present epoch, once it has ended.
    prepared: Option<Option<Vec<u8>>>,
    troubled: bool,
}

impl fmt::Debug for SinkOperator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SinkOperator").field(&self.pending).finish()
    }
}

impl SinkOperator {
    pub(super) fn new(pending: Rc<RefCell<PendingCommits>>, shared: Shared) -> SinkOperator {
        SinkOperator {
            pending,
            shared,
            waiting: VecDeque::new(),
            prepared: None,
            troubled: false,
        }
    }

    /// What was done, if it was. What may work later is told, and is none.
    fn done<T>(&mut self, done: Result<T, ConnectError>) -> Result<Option<T>, Fault> {
        let (done, trouble) = match done {
            Ok(done) => (Some(done), None),
            Err(ConnectError::Busy) => return Ok(None),
            Err(error @ ConnectError::Again { .. }) => (None, Some(with_causes(&error))),
            Err(error @ (ConnectError::Lost { .. } | ConnectError::Hopeless { .. })) => {
                return Err(Fault(with_causes(&error)));
            }
        };
        if self.troubled != trouble.is_some() {
            self.troubled = trouble.is_some();
            self.shared.trouble(&self.pending.borrow().name, trouble);
        }
        Ok(done)
    }
}

impl Operator for SinkOperator {
    fn batch(&mut self, _: usize, batch: RecordBatch, _: &mut Output) -> Result<(), Fault> {
        self.waiting.push_back(batch);
        self.is_ready().map(drop)
    }

    fn is_ready(&mut self) -> Result<bool, Fault> {
        while let Some(batch) = self.waiting.front() {
            let written = self.pending.borrow_mut().sink.write(batch);
            if self.done(written)?.is_none() {
                return Ok(false);
            }
            self.waiting.pop_front();
        }
        Ok(true)
    }

    fn settle(&mut self, epoch: u64) -> Result<bool, Fault> {
        if !self.is_ready()? {
            return Ok(false);
        }
        if self.prepared.is_none() {
            let prepared = self.pending.borrow_mut().sink.prepare(epoch);
            self.prepared = self.done(prepared)?;
        }
        Ok(self.prepared.is_some())
    }

    fn watermark(&mut self, watermark: EventTime, _: &mut Output) -> Result<(), Fault> {
        if watermark == END {
            self.pending.borrow_mut().sink.end();
        }
        Ok(())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    /// Every handle that is not known to be committed: one of an earlier epoch may still be under way.
    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), Fault> {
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

/// Commits what a snapshot that counts has staged, and removes what none names. On the worker that is restored first.
pub(super) fn restore(name: &str, sink: &mut dyn crate::connect::Sink, shared: &Shared) -> Result<(), String> {
    if shared.index > 0 {
        return Ok(());
    }
    for handle in restored_handles(name, &shared.restore)? {
        insist(name, shared, || sink.commit(&handle))?;
    }
    insist(name, shared, || sink.sweep())
}

/// Returns the handles that a snapshot names for a sink, those of each worker in order.
pub(super) fn restored_handles(name: &str, restore: &Restore) -> Result<Vec<Vec<u8>>, String> {
    let mut handles = Vec::new();
    for part in restore.parts(name) {
        let part: Part<'_> = part?;
        for block in &part.common {
            let mut reader = Reader(block);
            while !reader.is_empty() {
                handles.push(reader.bytes().ok_or("its handles are cut off")?.to_vec());
            }
        }
    }
    Ok(handles)
}

/// Tries until it is done: a full disk or a broker that is away is no reason to begin anew again and again.
fn insist(name: &str, shared: &Shared, mut attempt: impl FnMut() -> Result<(), ConnectError>) -> Result<(), String> {
    let begun = Instant::now();
    let mut troubled = false;
    loop {
        match attempt() {
            Ok(()) => {
                if troubled {
                    shared.trouble(name, None);
                }
                return Ok(());
            }
            Err(ConnectError::Busy) if begun.elapsed() < RESTORE_WITHIN => {}
            Err(error @ ConnectError::Again { .. }) if begun.elapsed() < RESTORE_WITHIN => {
                troubled = true;
                shared.trouble(name, Some(with_causes(&error)));
            }
            Err(error) => return Err(with_causes(&error)),
        }
        thread::sleep(AGAIN_AFTER);
    }
}

impl PendingCommits {
    /// The snapshot of `epoch` counts: shows what was staged through it.
    pub(super) fn commit(&mut self, epoch: u64) -> Result<(), ConnectError> {
        while let Some((staged, handle)) = self.handles.first() {
            if *staged > epoch {
                break;
            }
            self.sink.commit(handle)?;
            self.handles.remove(0);
        }
        Ok(())
    }
}
