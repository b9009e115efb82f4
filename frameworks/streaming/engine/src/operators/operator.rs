//! The [`Operator`] trait: a state machine over batches and watermarks, without I/O, clocks or threads.
//!
//! The worker that runs an operator takes a snapshot of its state at the end of each *epoch*, the interval between two
//! snapshots. All batches of one epoch are delivered before those of the next. A row that is older than the watermark
//! is *late*.
//!
//! Keys are hashed into a fixed number of key groups. Each worker owns a range of key groups, and stores the state of
//! their keys.

use std::fmt;
use std::ops::Range;

use arrow_array::ArrayRef;

use super::join::AsyncOperator;
use crate::batch::{END, EventTime, RecordBatch, SchemaRef, row_text};
use crate::expr::Value;
use crate::state::{Part, Writer};

/// A fatal error of an operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OperatorError(pub String);

impl From<arrow_schema::ArrowError> for OperatorError {
    fn from(error: arrow_schema::ArrowError) -> OperatorError {
        OperatorError(error.to_string())
    }
}

/// The warning for rows in which NULL replaces a value that the source omitted.
pub(crate) const UNKNOWN_VALUE: &str =
    "an update omitted an unchanged TOAST value, and the key has no earlier row (set REPLICA IDENTITY FULL)";

/// The warning for a retraction whose insertion has not arrived by the end of its epoch.
pub(crate) const UNMATCHED_RETRACTION: &str = "a retraction matches no row, so results may be wrong";

/// The reasons for which operators drop rows.
pub(crate) const TOO_LATE: &str = "late";
pub(crate) const NULL_TIME: &str = "the event time is NULL";
pub(crate) const NULL_KEY: &str = "the primary key contains NULL";

/// A warning about rows that an operator could not process fully.
#[derive(Debug)]
pub(crate) struct Warning {
    pub(crate) reason: &'static str,
    pub(crate) rows: u64,
    /// The first affected row, as an example.
    pub(crate) first: String,
}

/// Collects the batches that an operator emits.
#[derive(Debug, Default)]
pub struct Output {
    batches: Vec<(usize, RecordBatch)>,
    pub(crate) warnings: Vec<Warning>,
}

impl Output {
    /// Emits a batch to the main output, port 0.
    pub fn emit(&mut self, batch: RecordBatch) {
        self.emit_to(0, batch);
    }

    /// Emits a batch to an output port. Empty batches are dropped.
    pub fn emit_to(&mut self, port: usize, batch: RecordBatch) {
        if batch.num_rows() > 0 {
            self.batches.push((port, batch));
        }
    }

    pub(crate) fn warn(&mut self, reason: &'static str, rows: u64, first: String) {
        self.warnings.push(Warning { reason, rows, first });
    }

    /// Counts rows that the operator drops for `reason`.
    pub(crate) fn count_dropped(&mut self, reason: &'static str, rows: &RecordBatch) {
        if rows.num_rows() > 0 {
            self.warn(reason, rows.num_rows() as u64, row_text(rows, 0..rows.num_columns(), 0));
        }
    }

    /// Counts unmatched retractions. `first` has the columns of the first one, or the key of its group.
    pub(crate) fn count_unmatched(&mut self, rows: usize, first: &[ArrayRef]) {
        let values = first.iter().map(|column| Value::from_array(column, 0).to_string());
        self.warn(
            UNMATCHED_RETRACTION,
            rows as u64,
            format!("({})", Vec::from_iter(values).join(", ")),
        );
    }

    /// Removes the emitted batches in order, each with its port.
    pub fn drain(&mut self) -> impl Iterator<Item = (usize, RecordBatch)> + '_ {
        self.batches.drain(..)
    }

    /// Returns true if nothing was emitted.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }
}

/// A local pre-aggregation. It runs on the worker that has the rows, before they are sent to the workers that own their
/// keys, so that fewer rows are sent.
#[derive(Debug)]
pub struct Combiner {
    /// The combining operator. Output 0 passes rows through to port 0 of the main operator. Output 1 sends partial
    /// aggregates to its port 1.
    pub operator: Box<dyn Operator>,
    /// The schema of output 1.
    pub schema: SchemaRef,
    /// The key columns of output 1.
    pub keys: Vec<usize>,
}

/// An instance of an operator on one worker.
pub trait Operator: fmt::Debug {
    /// Loads what the operator needs to run, such as a model. Called first, on the worker. An error fails the job.
    fn open(&mut self) -> Result<(), OperatorError> {
        Ok(())
    }

    /// Tells the operator which key groups its worker owns. Called before the first batch. The range is empty if an
    /// earlier run of the job already emitted all results.
    fn owns(&mut self, groups: Range<usize>) {
        let _ = groups;
    }

    /// Processes a batch from input `port`.
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError>;

    /// Deletes all rows of the table at input `port`, if the operator stores that table.
    fn truncate(&mut self, port: usize) {
        let _ = port;
    }

    /// Advances the watermark: all further rows are newer, or late. The values increase strictly. [`END`]
    /// follows the last row.
    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        let _ = (watermark, output);
        Ok(())
    }

    /// Advances processing time, in milliseconds since the Unix epoch. Returns the time of the next call that the
    /// operator needs.
    fn clock(&mut self, now_ms: i64, output: &mut Output) -> Result<Option<i64>, OperatorError> {
        let _ = (now_ms, output);
        Ok(None)
    }

    /// The next processing-time timer, or `i64::MAX` if none is set. `None` if the operator never sets timers from
    /// batches. An operator that returns `Some` also gets a call of [`Operator::clock`] before each batch.
    fn clock_timer(&self) -> Option<i64> {
        None
    }

    /// Returns true if the operator accepts batches now. Sinks return false to apply backpressure: the worker then
    /// neither reads nor computes, and polls again after a few milliseconds.
    fn is_ready(&mut self) -> Result<bool, OperatorError> {
        Ok(true)
    }

    /// Returns true once all external writes up to the end of `epoch` are flushed. Called before each snapshot, and
    /// polled like [`Operator::is_ready`].
    fn settle(&mut self, epoch: u64) -> Result<bool, OperatorError> {
        let _ = epoch;
        Ok(true)
    }

    /// Emits buffered output after the last row of an epoch.
    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        let _ = output;
        Ok(())
    }

    /// Returns true if [`Operator::end_epoch`] has more to emit. It is called again after other operators have run.
    fn is_ending(&self) -> bool {
        false
    }

    /// Returns true if the operator may emit rows after the current epoch is committed. That epoch is then not the last
    /// one, even if the input has ended.
    fn needs_another_epoch(&self) -> bool {
        false
    }

    /// Returns true if the last epoch must not end yet, because the commit of an earlier one may produce rows.
    fn awaits_commit(&self) -> bool {
        false
    }

    /// The number of output rows for each row of `batch`, or 0 if it varies. The driver splits the batch accordingly,
    /// to bound the output of one call.
    fn fan_out(&self, port: usize, batch: &RecordBatch) -> usize {
        let _ = (port, batch);
        0
    }

    /// The ports of bounded inputs. The operator gets no watermark until they have ended, and so holds back event time.
    /// Must be constant.
    fn bounded_inputs(&self) -> Vec<usize> {
        Vec::new()
    }

    /// Signals the end of one of the [`Operator::bounded_inputs`].
    fn end_input(&mut self, port: usize, output: &mut Output) -> Result<(), OperatorError> {
        let _ = (port, output);
        Ok(())
    }

    /// An optional local pre-aggregation. It is used if rows come from several workers and nothing consumes the late
    /// rows.
    fn combiner(&self) -> Option<Combiner> {
        None
    }

    /// Returns true if the side outputs carry late rows. Must be constant.
    fn tells_late(&self) -> bool {
        true
    }

    /// The maximum lag of emitted rows behind the watermark, or `i64::MAX` if it is unbounded. Must be constant.
    fn watermark_delay_ms(&self) -> i64 {
        0
    }

    /// A further upper bound on the output watermark, for rows that the operator may still emit. It may never fall below
    /// an output watermark that was already reached.
    fn watermark_hold(&self) -> EventTime {
        END
    }

    /// Returns true if the operator has state to snapshot. Must be constant.
    fn is_stateful(&self) -> bool {
        false
    }

    /// Writes the state: all of it if `writer` asks for a base snapshot, otherwise the changes since the last call.
    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let _ = writer;
        Ok(())
    }

    /// Restores one part of a snapshot. Parts arrive in the order of writing, each base before its deltas, and contain
    /// only this worker's key groups.
    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        let _ = part;
        Ok(())
    }

    /// Called after the last part is restored, if the next snapshot could continue the restored one. Returns true if
    /// the operator can write its changes since the restore as a delta. Otherwise it is asked for a base.
    fn continue_snapshot(&mut self) -> bool {
        false
    }

    /// The approximate memory size of the state, including spare capacity.
    fn state_bytes(&self) -> usize {
        0
    }

    /// The number of stored keys, rows and values, including deleted ones that still take memory. It may take time in
    /// proportion to the state.
    fn state_entries(&self) -> usize {
        0
    }

    /// Returns `Some` if the operator's rows wait for an external system. Must be constant.
    fn as_async(&mut self) -> Option<&mut dyn AsyncOperator> {
        None
    }
}
