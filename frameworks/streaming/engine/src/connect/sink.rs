//! Where rows go. What a sink was given in an epoch becomes visible when the snapshot of that epoch counts.

use std::fmt;

use super::ConnectError;
use crate::batch::RecordBatch;

/// What a sink is told about the worker that writes it.
#[derive(Debug, Clone)]
pub struct SinkContext {
    /// The public part of the job's [id](crate::job_id).
    pub job: String,
    /// The attempt.
    pub attempt: u64,
    /// The sink's name within the job.
    pub sink: String,
    /// Which of the job's workers this is, from 0.
    pub index: usize,
    /// How many workers the job has.
    pub peers: usize,
    /// The epoch that the job goes on behind; zero at its beginning. What earlier attempts wrote behind it comes again.
    pub restored: u64,
}

/// A sink of a job on one worker.
///
/// A sink that can take part in a snapshot stages what it is given, names it by a *handle* when the epoch ends, and makes it
/// visible when it is told that the snapshot counts. A worker of a later attempt may be given that handle instead, and again.
/// Any other sink is at-least-once: it writes at once, and after a failure some rows come twice.
///
/// Its methods do not block for longer than a disk does. What fails with [`ConnectError::Again`] or [`ConnectError::Busy`] is
/// tried again, and until then the worker reads nothing more.
pub trait Sink: fmt::Debug + Send {
    /// Takes rows: all of them or, where it fails, none.
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError>;

    /// Learns that no more rows will come. One more [`Sink::prepare`] follows.
    fn end(&mut self) {}

    /// Makes what was written since the last call durable but not visible, and names it. None if nothing was written, or
    /// if this sink is at-least-once: then everything must have arrived. `epoch` is the one that ended;
    /// [`crate::dataflow::LAST`] behind the last row.
    fn prepare(&mut self, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError>;

    /// Makes visible what a handle names. The handle may be one of an earlier attempt, and may be committed already.
    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError>;

    /// Removes what workers of earlier attempts have left and no snapshot names. Called on one worker, after all commits of a restart.
    fn sweep(&mut self) -> Result<(), ConnectError> {
        Ok(())
    }

    /// Fails if staged rows are about to expire. The attempt then ends, so that no snapshot is committed with their handle, and the
    /// next one writes them again. Called about twice a second.
    fn check_expiry(&mut self) -> Result<(), ConnectError> {
        Ok(())
    }

    /// Whether staged rows hinder others, as an open Kafka transaction does. If the job is cancelled or fails, such a sink is opened
    /// once more for [`Sink::commit`] and [`Sink::sweep`].
    fn needs_cleanup(&self) -> bool {
        false
    }
}
