//! The part of a dataflow that computes: a state machine over batches and watermarks, without I/O, clock or threads.
//!
//! Whoever drives an operator gives it the batches of one epoch after the other, never a row older than what the watermark
//! said unless it is late, and asks for its state between two epochs.

use std::fmt;
use std::ops::Range;

use crate::batch::{EventTime, RecordBatch, SchemaRef};
use crate::state::{Part, Writer};

/// What an operator cannot go on with.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Fault(pub String);

/// The reason of the warning about rows that have NULL in place of a value.
pub(crate) const UNKNOWN_VALUE: &str =
    "Debezium left out an unchanged value, and the key has no earlier row (set REPLICA IDENTITY FULL)";

/// Rows that an operator could not process in full.
#[derive(Debug)]
pub(crate) struct Warning {
    pub(crate) reason: &'static str,
    pub(crate) rows: u64,
    /// The first of the rows.
    pub(crate) first: String,
}

/// Collects what an operator gives out.
#[derive(Debug, Default)]
pub struct Output {
    batches: Vec<(usize, RecordBatch)>,
    pub(crate) warnings: Vec<Warning>,
}

impl Output {
    /// Gives out a batch at the main output.
    pub fn give(&mut self, batch: RecordBatch) {
        self.give_at(0, batch);
    }

    /// Gives out a batch at one of the outputs. Empty batches are dropped.
    pub fn give_at(&mut self, port: usize, batch: RecordBatch) {
        if batch.num_rows() > 0 {
            self.batches.push((port, batch));
        }
    }

    pub(crate) fn warn(&mut self, reason: &'static str, rows: u64, first: String) {
        self.warnings.push(Warning { reason, rows, first });
    }

    /// Takes what was given out, in order, each with the number of its output.
    pub fn drain(&mut self) -> impl Iterator<Item = (usize, RecordBatch)> + '_ {
        self.batches.drain(..)
    }

    /// Whether nothing was given out.
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }
}

/// An operator that takes the rows of another one on the workers where they are, and puts together what can be: so little has to
/// be sent to the owners of the keys.
#[derive(Debug)]
pub struct Combiner {
    /// The operator. At output 0 it gives out rows as they came, for port 0 of the other one, and what it has put together at
    /// output 1, for port 1.
    pub operator: Box<dyn Operator>,
    /// The schema of output 1.
    pub schema: SchemaRef,
    /// The columns of output 1 that make the key.
    pub keys: Vec<usize>,
}

/// One operator of a job on one worker.
pub trait Operator: fmt::Debug {
    /// Learns, before anything else, which key groups this worker owns: none where all was given out by an attempt before.
    fn owns(&mut self, groups: Range<usize>) {
        let _ = groups;
    }

    /// Takes a batch that came in at `port`.
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), Fault>;

    /// Learns that all rows to come are later than `watermark`, unless they are late: called only with a higher one than
    /// before. [`crate::batch::END`] follows the last row.
    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), Fault> {
        let _ = (watermark, output);
        Ok(())
    }

    /// Learns the time of the wall clock, in milliseconds since the Unix epoch, and says when it wants to be told again.
    fn clock(&mut self, now_ms: i64, output: &mut Output) -> Result<Option<i64>, Fault> {
        let _ = (now_ms, output);
        Ok(None)
    }

    /// The next moment at which it wants to know the time, for an operator whose batches set timers: `i64::MAX` while there is
    /// none. It is told the time before each batch, too. None for all others.
    fn clock_timer(&self) -> Option<i64> {
        None
    }

    /// Whether it takes batches now. One that writes to the world outside may have to wait for that: it is asked again some
    /// milliseconds later, and until then its worker reads nothing and computes nothing.
    fn is_ready(&mut self) -> Result<bool, Fault> {
        Ok(true)
    }

    /// Whether all that it did until the end of `epoch` is settled outside. Called before each snapshot, and again as for
    /// [`Operator::is_ready`].
    fn settle(&mut self, epoch: u64) -> Result<bool, Fault> {
        let _ = epoch;
        Ok(true)
    }

    /// Gives out what is still held back of an epoch: all of its rows have come.
    fn end_epoch(&mut self, output: &mut Output) -> Result<(), Fault> {
        let _ = output;
        Ok(())
    }

    /// Whether [`Operator::end_epoch`] has more to give out: it is called again when others have had their turn.
    fn is_ending(&self) -> bool {
        false
    }

    /// With how many rows each row of a batch would be paired, if that is the same for all; otherwise 0. The driver divides the batch by
    /// it, so that the output of one call is bounded.
    fn fan_out(&self, port: usize, batch: &RecordBatch) -> usize {
        let _ = (port, batch);
        0
    }

    /// The ports of bounded inputs. The operator gets no watermark until they have ended, and so holds back event time. What this
    /// returns does not change.
    fn bounded_inputs(&self) -> Vec<usize> {
        Vec::new()
    }

    /// Learns that no more rows come at one of the [`Operator::bounded_inputs`].
    fn end_input(&mut self, port: usize, output: &mut Output) -> Result<(), Fault> {
        let _ = (port, output);
        Ok(())
    }

    /// What may take its rows first, where they come from several workers and nobody wants to see those that are late.
    fn combiner(&self) -> Option<Combiner> {
        None
    }

    /// Whether rows at its further outputs are those that came too late. What this returns does not change.
    fn tells_late(&self) -> bool {
        true
    }

    /// How far behind the watermark rows that are given out may be, in milliseconds: `i64::MAX` where they may be of any time. What this
    /// returns does not change.
    fn watermark_delay_ms(&self) -> i64 {
        0
    }

    /// Whether there is state to write down. What this returns does not change.
    fn is_stateful(&self) -> bool {
        false
    }

    /// Writes its state down: all of it where `writer` asks for a base, else what changed since it was asked before.
    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), Fault> {
        let _ = writer;
        Ok(())
    }

    /// Takes over a part of the state that was written down; the parts come in the order in which they were written, each
    /// base before its changes, with nothing but the key groups that this worker owns.
    fn restore(&mut self, part: &Part<'_>) -> Result<(), Fault> {
        let _ = part;
        Ok(())
    }

    /// How many bytes of memory the state takes, about.
    fn state_bytes(&self) -> usize {
        0
    }
}
