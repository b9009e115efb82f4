//! A hash join of two bounded inputs that picks its build side at run time: the input that ends first.
//!
//! A symmetric hash join would index the rows of both inputs until then. This operator only queues them. It works off
//! the queue once an input has ended, and at the end of each epoch, so its snapshots are those of [`StreamJoin`].

use std::collections::VecDeque;

use super::stream::StreamJoin;
use crate::batch::{EventTime, RecordBatch, sliced_bytes};
use crate::operators::{Operator, OperatorError, Output};
use crate::state::{Part, Writer};

#[derive(Debug)]
enum Call {
    Batch(usize, RecordBatch),
    EndInput(usize),
    Watermark(EventTime),
}

#[derive(Debug)]
pub(crate) struct DeferredJoin {
    join: StreamJoin,
    queue: VecDeque<Call>,
    has_build_side: bool,
    is_ending: bool,
}

impl DeferredJoin {
    pub(crate) fn new(join: StreamJoin) -> DeferredJoin {
        DeferredJoin {
            join,
            queue: VecDeque::new(),
            has_build_side: false,
            is_ending: false,
        }
    }

    /// Makes queued calls until one emits rows, which bounds the output.
    fn work(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        let mut emitted = Output::default();
        while emitted.is_empty()
            && let Some(call) = self.queue.pop_front()
        {
            match call {
                Call::Batch(port, batch) => self.join.batch(port, batch, &mut emitted)?,
                Call::EndInput(port) => self.join.end_input(port, &mut emitted)?,
                Call::Watermark(watermark) => self.join.watermark(watermark, &mut emitted)?,
            }
        }
        emitted.drain().for_each(|(_, batch)| output.emit(batch));
        output.warnings.append(&mut emitted.warnings);
        Ok(())
    }

    /// Moves the calls for one input to the front.
    fn prefer(&mut self, preferred: usize) {
        let is_other = |call: &Call| !matches!(call, Call::Batch(port, _) | Call::EndInput(port) if *port == preferred);
        self.queue.make_contiguous().sort_by_key(is_other);
    }
}

impl Operator for DeferredJoin {
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        self.queue.push_back(Call::Batch(port, batch));
        if self.has_build_side {
            // Two steps for each new batch, so that the queue shrinks.
            self.work(output)?;
            self.work(output)?;
        }
        Ok(())
    }

    fn bounded_inputs(&self) -> Vec<usize> {
        vec![0, 1]
    }

    fn end_input(&mut self, port: usize, _: &mut Output) -> Result<(), OperatorError> {
        self.queue.push_back(Call::EndInput(port));
        if !std::mem::replace(&mut self.has_build_side, true) {
            self.prefer(port);
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, _: &mut Output) -> Result<(), OperatorError> {
        self.queue.push_back(Call::Watermark(watermark));
        Ok(())
    }

    fn watermark_delay_ms(&self) -> i64 {
        i64::MAX
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        self.work(output)?;
        self.is_ending = !self.queue.is_empty();
        Ok(())
    }

    fn is_ending(&self) -> bool {
        self.is_ending
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.join.snapshot(writer)
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.join.restore(part)
    }

    fn continue_snapshot(&mut self) -> bool {
        self.join.continue_snapshot()
    }

    fn state_bytes(&self) -> usize {
        let queued = self.queue.iter().map(|call| match call {
            Call::Batch(_, batch) => sliced_bytes(batch),
            Call::EndInput(_) | Call::Watermark(_) => 0,
        });
        self.join.state_bytes() + queued.sum::<usize>()
    }

    fn state_entries(&self) -> usize {
        self.join.state_entries()
    }
}
