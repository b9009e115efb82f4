//! A *stage*: the driver of one operator chain. It delivers batches in epoch order, advances the watermark, and takes a
//! snapshot at the end of each *epoch* (the interval between two snapshots).
//!
//! Batches of a later epoch wait in the *stash* until the current epoch is complete, as in Flink's barrier alignment.
//! The *frontier* of an input is the lower bound on the timestamps that can still arrive, as tracked by the `timely`
//! library. The operator's watermark is the minimum of the frontiers and the timestamps of stashed batches. A watermark
//! from the frontiers alone would overtake stashed rows, and windows would fire twice.
//!
//! Each batch is stamped with the watermark of its sender. If all batches come from one operator on the same worker,
//! each is processed at that watermark. Whether a row is late then depends only on the data, not on when the frontier
//! advances.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use arrow_array::TimestampMillisecondArray;
use arrow_cast::display::array_value_to_string;
use timely::dataflow::operators::Capability;
use timely::progress::frontier::MutableAntichain;

use super::batch_message::BatchMessage;
use super::context::WorkerContext;
use super::dropped_rows::DroppedRows;
use super::graph::run_chain;
use super::metrics::Meter;
use super::source::now_ms;
use super::timestamp::{Time, min_frontier};
use crate::batch::{BEGINNING, END, EventTime, ROWS_MAX, RecordBatch, row_text};
use crate::operators::{Operator, OperatorError, Output};
use crate::state::LAST;
use crate::{changes, key};

/// The number of joined rows that a join may produce in one activation (one call by timely's scheduler) before it
/// yields to downstream operators.
const JOIN_ROWS_PER_ACTIVATION: usize = 16 * ROWS_MAX;

/// The interval between two measurements of the state, as a multiple of the time that one takes.
const MEASUREMENT_SPACING: u32 = 200;

/// A batch that waits for its epoch, or for the next activation.
struct StashedBatch {
    port: usize,
    watermark: EventTime,
    message: BatchMessage,
}

/// One worker's instance of an operator chain or a sink. `operator` is the first of the chain, and `chained` are the
/// stateless operators after it. `participant` is its index in the snapshot tracker, if it has state.
pub(super) struct Stage {
    name: String,
    operator: Box<dyn Operator>,
    chained: Vec<Box<dyn Operator>>,
    participant: Option<usize>,
    shared: WorkerContext,
    meter: Meter,
    epoch: u64,
    watermark: EventTime,
    delay_ms: i64,
    /// True if all batches come from one operator, in order.
    in_order: bool,
    stash: BTreeMap<u64, Vec<StashedBatch>>,
    /// The remaining budget of [`JOIN_ROWS_PER_ACTIVATION`].
    join_row_budget: usize,
    /// The ports of the operator's bounded inputs that have not ended yet.
    open_bounded_inputs: Vec<usize>,
    /// True while the operator is blocked on external I/O.
    is_blocked: bool,
    next_timer: Option<i64>,
    scheduled_timer: Option<i64>,
    /// The time of the next measurement of the state's size.
    measure_at: Instant,
    output: Output,
}

impl Stage {
    pub(super) fn new(
        name: String,
        operators: Vec<Box<dyn Operator>>,
        in_order: bool,
        shared: WorkerContext,
    ) -> Result<Stage, String> {
        let mut operators = operators.into_iter();
        let mut operator = operators.next().ok_or("the job graph has a vertex without operators")?;
        let restore = shared.restore.borrow();
        operator.owns(match restore.is_finished() {
            true => 0..0,
            false => key::owned(shared.index, shared.peers),
        });
        let participant = operator.is_stateful().then(|| shared.tracker.borrow_mut().add(&name));
        let mut part_count = 0;
        restore.for_each_part(&name, |part| {
            part_count += 1;
            operator.restore(&part).map_err(|error| error.to_string())
        })?;
        if let Some((participant, chain)) = participant.zip(restore.chain(&name))
            && !shared.migration.truncations.contains_key(&name)
            && operator.continue_snapshot()
        {
            shared.tracker.borrow_mut().inherit(participant, chain, part_count);
        }
        drop(restore);
        if let Some(port) = shared.migration.truncations.get(&name) {
            operator.truncate(*port);
        }
        Ok(Stage {
            meter: shared.meter(&name),
            epoch: shared.epoch.get(),
            name,
            delay_ms: operator.watermark_delay_ms(),
            join_row_budget: JOIN_ROWS_PER_ACTIVATION,
            open_bounded_inputs: operator.bounded_inputs(),
            operator,
            chained: operators.collect(),
            participant,
            shared,
            watermark: BEGINNING,
            in_order,
            stash: BTreeMap::new(),
            is_blocked: false,
            next_timer: Some(0),
            scheduled_timer: None,
            measure_at: Instant::now(),
            output: Output::default(),
        })
    }

    /// Returns true if backpressure pauses the operator, so that it must be polled again later.
    pub(super) fn must_wait(&mut self) -> bool {
        let ready = self.operator.is_ready();
        self.record_readiness(ready);
        self.is_blocked || self.shared.is_paused_in(self.epoch)
    }

    /// Returns true if the operator's input has ended, and it must be polled until its earlier epochs are committed.
    pub(super) fn awaits_commit(&self) -> bool {
        self.watermark == END && self.operator.awaits_commit()
    }

    /// Returns true if the operator has more output for an epoch that has ended.
    pub(super) fn is_ending(&self) -> bool {
        self.operator.is_ending()
    }

    /// Returns true if batches of the current epoch wait for the next activation.
    pub(super) fn has_backlog(&self) -> bool {
        self.stash.contains_key(&self.epoch)
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    fn record_readiness(&mut self, ready: Result<bool, OperatorError>) -> bool {
        let ready = ready.unwrap_or_else(|error| {
            self.shared.fail(&self.name, error);
            false
        });
        let blocked = self.shared.blocked.get() - usize::from(self.is_blocked);
        self.is_blocked = !ready;
        if self.is_blocked {
            self.shared.blocked_epoch.set(self.epoch);
        }
        self.shared.blocked.set(blocked + usize::from(self.is_blocked));
        ready
    }

    /// Processes or stashes an incoming batch.
    pub(super) fn receive_batch(
        &mut self,
        port: usize,
        time: Time,
        mut message: BatchMessage,
        emitter: &mut Emitter<'_>,
    ) {
        if time.epoch > self.epoch || self.join_row_budget == 0 || self.has_backlog() {
            return self.stash_batch(port, time, message);
        }
        if message.size_bytes > 0 {
            (self.shared.acknowledge)(message.origin, message.size_bytes);
        }
        let Some(mut batch) = message.take() else { return };
        if changes::is_truncation(&batch) {
            return match self.participant {
                Some(_) => self.operator.truncate(port),
                None => emitter.emit(0, batch),
            };
        }
        let fan_out = self.operator.fan_out(port, &batch);
        let rows = self.join_row_budget.checked_div(fan_out).unwrap_or(usize::MAX).max(1);
        if rows < batch.num_rows() {
            let rest = batch.slice(rows, batch.num_rows() - rows);
            self.stash_batch(port, time, BatchMessage::new(rest));
            batch = batch.slice(0, rows);
        }
        self.join_row_budget = self.join_row_budget.saturating_sub(batch.num_rows() * fan_out);
        if self.in_order && time.watermark > self.watermark {
            self.set_watermark(time.watermark, emitter);
            emitter.downgrade(self.output_frontier());
        }
        self.meter.update(|metrics| metrics.rows_in += batch.num_rows() as u64);
        self.run_operator(emitter, |stage, output| stage.operator.batch(port, batch, output));
    }

    /// Advances the watermark and the epoch as far as the frontiers allow. Returns false once all input has ended.
    pub(super) fn advance(&mut self, frontiers: &[MutableAntichain<Time>], emitter: &mut Emitter<'_>) -> bool {
        let frontier = min_frontier(frontiers);
        self.join_row_budget = JOIN_ROWS_PER_ACTIVATION;
        self.process_stash(emitter);
        loop {
            self.end_inputs(frontiers, emitter);
            self.advance_watermark(frontier.watermark, emitter);
            emitter.downgrade(self.output_frontier());
            if self.participant.is_some() && Instant::now() >= self.measure_at {
                self.measure_state();
            }
            if frontier.epoch <= self.epoch || self.has_backlog() {
                return true;
            }
            let next = match self.stash.keys().next().copied().unwrap_or(LAST).min(frontier.epoch) {
                LAST if self.operator.needs_another_epoch() => self.epoch + 1,
                LAST if self.awaits_commit() => return true,
                next => next,
            };
            let through = if next == LAST { LAST } else { next - 1 };
            self.run_operator(emitter, |stage, output| stage.operator.end_epoch(output));
            if self.is_ending() {
                return true;
            }
            let settled = self.operator.settle(through);
            if !self.record_readiness(settled) {
                return true;
            }
            self.snapshot(through);
            if next == LAST {
                return false;
            }
            self.epoch = next;
            emitter.downgrade(self.output_frontier());
            self.process_stash(emitter);
        }
    }

    /// Stashes a batch for its epoch, or for the next activation.
    fn stash_batch(&mut self, port: usize, time: Time, mut message: BatchMessage) {
        // A stashed batch uses flow-control credit, even if it came from this worker. Otherwise sources would keep
        // reading, and the stash would grow.
        if message.size_bytes == 0 {
            message.set_origin(self.shared.index as u32);
            self.shared.credit.sent(message.size_bytes);
        }
        let stashed = StashedBatch {
            port,
            watermark: time.watermark,
            message,
        };
        self.stash.entry(time.epoch.max(self.epoch)).or_default().push(stashed);
    }

    fn stashed(&self) -> impl Iterator<Item = &StashedBatch> {
        self.stash.values().flatten()
    }

    /// Processes the stashed batches of the current epoch.
    fn process_stash(&mut self, emitter: &mut Emitter<'_>) {
        for stashed in self.stash.remove(&self.epoch).unwrap_or_default() {
            let time = Time {
                epoch: self.epoch,
                watermark: stashed.watermark,
            };
            self.receive_batch(stashed.port, time, stashed.message, emitter);
        }
    }

    /// Calls the operator's `end_input` once for each bounded input that is fully processed.
    fn end_inputs(&mut self, frontiers: &[MutableAntichain<Time>], emitter: &mut Emitter<'_>) {
        for port in std::mem::take(&mut self.open_bounded_inputs) {
            match frontiers[port].is_empty() && self.stashed().all(|batch| batch.port != port) {
                true => self.run_operator(emitter, |stage, output| stage.operator.end_input(port, output)),
                false => self.open_bounded_inputs.push(port),
            }
        }
    }

    /// The lower bound of the timestamps of all future output.
    fn output_frontier(&self) -> Time {
        Time {
            epoch: self.epoch,
            watermark: match self.delay_ms {
                i64::MAX => BEGINNING,
                delay_ms => (self.watermark.min(END - 1).saturating_sub(delay_ms)).min(self.operator.watermark_hold()),
            },
        }
    }

    fn advance_watermark(&mut self, frontier: EventTime, emitter: &mut Emitter<'_>) {
        let stashed = self.stashed().map(|batch| batch.watermark).min();
        let watermark = frontier.min(stashed.unwrap_or(END));
        if watermark > self.watermark && self.open_bounded_inputs.is_empty() {
            self.set_watermark(watermark, emitter);
        }
    }

    fn set_watermark(&mut self, watermark: EventTime, emitter: &mut Emitter<'_>) {
        self.watermark = watermark;
        self.run_operator(emitter, |stage, output| stage.operator.watermark(watermark, output));
        self.meter.set_watermark(watermark);
    }

    /// Calls the operator's `clock` if it is due.
    pub(super) fn clock(&mut self, emitter: &mut Emitter<'_>) {
        let now = now_ms();
        if self.next_timer.is_some_and(|at| now >= at) || self.operator.clock_timer().is_some() {
            let mut next = None;
            self.run_operator(emitter, |stage, output| {
                next = stage.operator.clock(now, output)?;
                Ok(())
            });
            self.next_timer = next;
        }
    }

    /// The delay until the operator's next timer, unless an activation is already scheduled for it.
    pub(super) fn timer_delay(&mut self) -> Option<Duration> {
        let timer = self.operator.clock_timer().filter(|at| *at < i64::MAX);
        let at = self.next_timer.into_iter().chain(timer).min()?;
        if self.scheduled_timer.replace(at) == Some(at) {
            return None;
        }
        let remaining_ms = at.saturating_sub(now_ms()).max(1);
        Some(Duration::from_millis(remaining_ms.unsigned_abs()))
    }

    fn snapshot(&mut self, through: u64) {
        let Some(participant) = self.participant else { return };
        let started_at = Instant::now();
        let mut tracker = self.shared.tracker.borrow_mut();
        let mut writer = tracker.writer(participant, self.epoch);
        match self.operator.snapshot(&mut writer) {
            Ok(()) => tracker.deliver(participant, through, writer),
            Err(error) => self.shared.fail(&self.name, error),
        }
        drop(tracker);
        self.measure_state();
        self.meter.record_busy_time(started_at);
    }

    /// Measures the state. Watermark alignment needs its size within an epoch, but a measurement can take long.
    fn measure_state(&mut self) {
        let started_at = Instant::now();
        let state_bytes = self.operator.state_bytes() as u64;
        self.meter.update(|metrics| metrics.state_bytes = state_bytes);
        self.measure_at = started_at + started_at.elapsed() * MEASUREMENT_SPACING;
    }

    /// Describes the first late row of a batch.
    fn describe_late(&self, batch: &RecordBatch) -> String {
        let row = row_text(batch, 0..batch.num_columns(), 0);
        let watermark = TimestampMillisecondArray::from(vec![self.watermark]);
        match array_value_to_string(&watermark, 0) {
            Ok(watermark) => format!("{row}, at watermark {watermark}"),
            Err(_) => row,
        }
    }

    fn run_operator(
        &mut self,
        emitter: &mut Emitter<'_>,
        call: impl FnOnce(&mut Stage, &mut Output) -> Result<(), OperatorError>,
    ) {
        let started_at = Instant::now();
        let mut output = std::mem::take(&mut self.output);
        let mut result = call(self, &mut output);
        let mut chain_output = Output::default();
        let mut late_rows = 0;
        for (port, batch) in output.drain() {
            if port > 0 && self.operator.tells_late() {
                let rows = batch.num_rows() as u64;
                late_rows += rows;
                let mut dropped_rows = self.shared.dropped_rows.borrow_mut();
                dropped_rows.add(&self.name, DroppedRows::LATE, rows, || self.describe_late(&batch));
            }
            if port > 0 || self.chained.is_empty() {
                chain_output.emit_to(port, batch);
            } else if let Err(error) = run_chain(&mut self.chained, batch, &mut chain_output) {
                result = Err(error);
            }
        }
        self.shared.count_warnings(&self.name, &self.meter, &mut output);
        self.shared.count_warnings(&self.name, &self.meter, &mut chain_output);
        self.output = output;
        let mut rows = 0;
        for (port, batch) in chain_output.drain() {
            rows += batch.num_rows() as u64;
            emitter.emit(port, batch);
        }
        self.meter.update(|metrics| {
            metrics.rows_out += rows - late_rows;
            metrics.late += late_rows;
        });
        if let Err(error) = result {
            self.shared.fail(&self.name, error);
        }
        self.meter.record_busy_time(started_at);
    }
}

/// Emits an operator's output under the capabilities of its vertex: timely's permits to send at a timestamp.
pub(super) struct Emitter<'a> {
    pub(super) capabilities: &'a mut Vec<Capability<Time>>,
    pub(super) emit: &'a mut dyn FnMut(&Capability<Time>, usize, RecordBatch),
}

impl Emitter<'_> {
    fn emit(&mut self, port: usize, batch: RecordBatch) {
        if let Some(capability) = self.capabilities.get(port) {
            (self.emit)(capability, port, batch);
        }
    }

    fn downgrade(&mut self, time: Time) {
        for capability in self.capabilities.iter_mut() {
            if *capability.time() != time {
                capability.downgrade(&time);
            }
        }
    }
}
