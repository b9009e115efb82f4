//! The driver of an [`AsyncOperator`] and the stateless operators after it.
//!
//! Each input batch keeps its *capabilities* (in timely dataflow, the right to emit at a timestamp) until all its rows
//! are complete. So the results have the timestamp of their input batch, and no watermark or snapshot overtakes them.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use arrow_array::cast::AsArray as _;
use proffer_errors::with_causes;
use timely::dataflow::operators::Capability;

use super::backpressure::Gate;
use super::context::WorkerContext;
use super::graph::run_chain;
use super::metrics::Meter;
use super::timestamp::Time;
use crate::batch::{END, EventTime, RecordBatch};
use crate::connect::Waker;
use crate::operators::join::AsyncOperator;
use crate::operators::{Operator, OperatorError, Output};

/// The capabilities of an input batch, for the rows and for the dead letters.
pub(super) type Capabilities = [Capability<Time>; 2];
type Emit<'a> = dyn FnMut(&Capability<Time>, usize, RecordBatch) + 'a;

pub(super) struct AsyncStage {
    name: String,
    operator: Box<dyn Operator>,
    chained: Vec<Box<dyn Operator>>,
    shared: WorkerContext,
    meter: Meter,
    /// The backpressure signal to upstream vertices. It is closed while the operator accepts no batches.
    gate: Rc<Gate>,
    /// The batches that the operator has not accepted yet.
    backlog: VecDeque<(Capabilities, RecordBatch)>,
    /// The accepted batches, each with the number of its incomplete rows.
    pending: VecDeque<(Capabilities, usize)>,
    reported_problem: Option<String>,
}

impl AsyncStage {
    pub(super) fn new(
        name: String,
        mut operators: Vec<Box<dyn Operator>>,
        gate: Rc<Gate>,
        waker: Waker,
        shared: WorkerContext,
    ) -> Result<AsyncStage, OperatorError> {
        let mut operator = operators.remove(0);
        asynchronous(&mut operator).start(waker)?;
        Ok(AsyncStage {
            meter: shared.meter(&name),
            name,
            operator,
            chained: operators,
            shared,
            gate,
            backlog: VecDeque::new(),
            pending: VecDeque::new(),
            reported_problem: None,
        })
    }

    pub(super) fn receive_batch(&mut self, capabilities: Capabilities, batch: RecordBatch) {
        if batch.num_rows() > 0 {
            self.backlog.push_back((capabilities, batch));
        }
    }

    /// Passes batches to the operator, and emits the completed rows. `watermark` is the input watermark.
    pub(super) fn poll(&mut self, watermark: EventTime, emit: &mut Emit<'_>) {
        let started_at = Instant::now();
        self.poll_operator();
        if let Err(error) = self.process(emit) {
            self.shared.fail(&self.name, error);
        }
        let oldest = self.pending.front().map(|([rows, _], _)| rows.time().watermark);
        self.meter.set_watermark(watermark.min(oldest.unwrap_or(END)));
        let state_bytes = self.operator.state_bytes() as u64;
        self.meter.update(|metrics| metrics.state_bytes = state_bytes);
        self.meter.record_busy_time(started_at);
    }

    /// Polls the operator for responses. Reports a new error, or that the previous error has cleared.
    fn poll_operator(&mut self) {
        let error = asynchronous(&mut self.operator).poll();
        let problem = error.map(|error| with_causes(error));
        if problem != self.reported_problem {
            match error {
                Some(error) => self.shared.report_error(&self.name, "", error),
                None => self.shared.report_problem(&self.name, None),
            }
            self.reported_problem = problem;
        }
    }

    fn process(&mut self, emit: &mut Emit<'_>) -> Result<(), OperatorError> {
        let mut output = Output::default();
        loop {
            while self.operator.is_ready()?
                && let Some((capabilities, batch)) = self.backlog.pop_front()
            {
                self.meter.update(|metrics| metrics.rows_in += batch.num_rows() as u64);
                self.pending.push_back((capabilities, batch.num_rows()));
                self.operator.batch(0, batch, &mut output)?;
            }
            let oldest = self
                .pending
                .front()
                .map(|(capabilities, _)| capabilities[0].time().epoch);
            if self.shared.is_paused_in(oldest.unwrap_or(u64::MAX)) || !self.emit_completed(&mut output, emit)? {
                break;
            }
        }
        self.gate.set_open(self.operator.is_ready()?);
        Ok(())
    }

    /// Emits results of the oldest batch. Returns false if its next row is incomplete.
    fn emit_completed(&mut self, output: &mut Output, emit: &mut Emit<'_>) -> Result<bool, OperatorError> {
        let completed = asynchronous(&mut self.operator).emit_completed(output)?;
        if completed == 0 {
            return Ok(false);
        }
        let mut chain_output = Output::default();
        for (port, batch) in output.drain() {
            match port {
                0 => run_chain(&mut self.chained, batch, &mut chain_output)?,
                _ => chain_output.emit_to(port, batch),
            }
        }
        let (capabilities, incomplete) = self
            .pending
            .pop_front()
            .expect("an asynchronous operator completes only rows of a pending batch");
        self.shared.count_warnings(&self.name, &self.meter, &mut chain_output);
        for (port, batch) in chain_output.drain() {
            match port {
                0 => self.meter.update(|metrics| metrics.rows_out += batch.num_rows() as u64),
                _ => self.count_dead_letters(&batch),
            }
            emit(&capabilities[port], port, batch);
        }
        if completed < incomplete {
            self.pending.push_front((capabilities, incomplete - completed));
        }
        Ok(true)
    }

    fn count_dead_letters(&self, batch: &RecordBatch) {
        self.meter.update(|metrics| metrics.rejected += batch.num_rows() as u64);
        let [reasons, places] = ["reason", "place"].map(|name| batch[name].as_string::<i32>());
        let mut dropped_rows = self.shared.dropped_rows.borrow_mut();
        for row in 0..batch.num_rows() {
            dropped_rows.add(&self.name, reasons.value(row), 1, || places.value(row).to_owned());
        }
    }
}

fn asynchronous(operator: &mut Box<dyn Operator>) -> &mut dyn AsyncOperator {
    operator
        .as_async()
        .expect("the stage is built for an asynchronous operator")
}
