//! The [`Sink`] trait and its two-phase commit. An *epoch* is the interval between two snapshots. An *attempt* is one
//! run of the job's workers, and each restart begins a new one.

use std::fmt;

use super::{ConnectError, Rejected};
use crate::batch::RecordBatch;

/// The job and worker for which a sink is opened.
#[derive(Debug, Clone)]
pub struct SinkContext {
    /// The job's [id](crate::job_id) without its secret part, so that it can appear in output.
    pub job: String,
    /// The sequence number of the attempt.
    pub attempt: u64,
    /// The sink's name within the job.
    pub sink: String,
    /// The index of this worker.
    pub index: usize,
    /// The number of workers.
    pub peers: usize,
    /// The last epoch of the restored snapshot, or zero for a new job. The output of later epochs is written again.
    pub restored: u64,
}

/// The validated options of a built-in sink.
pub(super) trait SinkFactory {
    /// Opens the sink on a worker.
    fn open(self: Box<Self>, context: &SinkContext) -> Result<Box<dyn Sink>, ConnectError>;

    /// Runs the sink's [probe](super::probe).
    fn probe(self: Box<Self>) -> Result<(), ConnectError>;
}

/// A sink that needs no I/O to open is its own factory.
impl<S: Sink + 'static> SinkFactory for S {
    fn open(self: Box<Self>, _: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        Ok(self)
    }

    fn probe(self: Box<Self>) -> Result<(), ConnectError> {
        Ok(())
    }
}

/// One worker's instance of a sink.
///
/// An exactly-once sink stages its output, and returns a commit *handle* at the end of each epoch: opaque bytes that
/// identify the staged output, and are stored in the snapshot. Once the snapshot is committed, the handle is passed to
/// [`Sink::commit`], which publishes the output. After a restart, a worker of the new attempt gets the handle instead,
/// possibly more than once. Any other sink is at-least-once: it writes immediately, and repeats some rows after a
/// failure.
///
/// Methods may block only about as long as disk I/O. A call that fails with [`ConnectError::Again`] or
/// [`ConnectError::Busy`] is retried, and the worker reads no more input until it succeeds.
pub trait Sink: fmt::Debug + Send {
    /// Writes a batch atomically: all rows or, on failure, none.
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError>;

    /// Signals the end of the input. One more [`Sink::prepare`] follows.
    fn end(&mut self) {}

    /// Pre-commits: makes the output since the last call durable but invisible, and returns its handle. Returns `None`
    /// if there was no output, or if the sink is at-least-once, in which case everything must be delivered by now.
    /// `epoch` is the epoch that ended, or [`crate::dataflow::LAST`] after the last row.
    fn prepare(&mut self, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError>;

    /// Publishes the output of a handle. Must be idempotent, and accept handles of earlier attempts.
    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError>;

    /// Aborts the staged output of earlier attempts that is in no snapshot. Called on one worker, after all commits of
    /// a restore.
    fn sweep(&mut self) -> Result<(), ConnectError> {
        Ok(())
    }

    /// Fails if staged output is about to expire. The attempt then ends, so that no snapshot is committed with its
    /// handle, and the next attempt writes the rows again. Called about twice a second.
    fn check_expiry(&mut self) -> Result<(), ConnectError> {
        Ok(())
    }

    /// Returns true if staged output blocks other clients of the external system, as an open Kafka transaction does. If
    /// the job is cancelled, fails or returns to a savepoint, such a sink is opened once more for [`Sink::commit`] and
    /// [`Sink::sweep`]. A restart omits its handles that are known to be committed.
    fn needs_cleanup(&self) -> bool {
        false
    }

    /// Signals that the sink has the option `dead_letter`, before any other call. It may then skip rows that the
    /// external system rejects, and return them from [`Sink::take_rejected`].
    fn enable_dead_letters(&mut self) {}

    /// Removes the rows that were skipped. Those of an epoch must be here once [`Sink::prepare`] has succeeded or, with
    /// [`Sink::rejects_at_commit`], each time that a commit of its handle has succeeded.
    fn take_rejected(&mut self) -> Vec<Rejected> {
        Vec::new()
    }

    /// Returns true if [`Sink::commit`] can skip rows. Must be constant.
    fn rejects_at_commit(&self) -> bool {
        false
    }

    /// Called with a single row that [`Sink::write`] has rejected, and that becomes a dead letter. A keyed sink deletes
    /// the row that it should have replaced.
    fn delete_replaced(&mut self, row: &RecordBatch) -> Result<(), ConnectError> {
        let _ = row;
        Ok(())
    }
}
