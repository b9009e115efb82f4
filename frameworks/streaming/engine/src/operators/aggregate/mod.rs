//! Grouped aggregation over tumbling, hopping and processing-time windows, or without a window.
//!
//! A window fires when the watermark reaches its last millisecond. During the allowed lateness, the window still
//! accepts rows, and emits an updated result for them. If the output is a changelog (it has the column
//! [`changes::OPERATION`]), the old result is retracted first. Rows that arrive even later go unchanged to output 1.
//!
//! Rows are aggregated per *slice*, a time span whose rows all belong to the same windows; see [`slices`]. A *pane*
//! holds the groups of one slice. After a restart, the watermark starts again from its minimum. Snapshots therefore
//! include the watermark, so that a restored operator does not fire windows again.

pub(super) mod accumulator;
mod average;
mod change_log;
mod collect;
mod combine;
mod decimal;
mod distinct;
mod exact_float;
mod first_last;
#[cfg(test)]
mod fixture_tests;
mod float_moments;
mod multiset;
pub(super) mod pane;
pub(crate) mod restored_watermarks;
mod retract;
mod sketch;
pub(crate) mod slices;
mod statistic;
#[cfg(test)]
mod tests;
pub mod updating;
mod wide_sum;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{ArrayRef, BooleanArray, Int8Array, RecordBatch, TimestampMillisecondArray};
use arrow_select::filter::filter_record_batch;

use self::combine::Combine;
use self::pane::{AggregateSpec, Input, Pane};
use self::restored_watermarks::RestoredWatermarks;
use self::slices::Slices;
use crate::batch::{BEGINNING, END, EventTime, ROWS_MAX, SchemaRef, batch_with_rows};
use crate::changes::{self, DELETE, INSERT};
use crate::key;
use crate::operators::batches::columns_of;
use crate::operators::groups::NO_SLOT;
use crate::operators::restore;
use crate::operators::{Combiner, Operator, OperatorError, Output};
use crate::plan::{Aggregate, Window};
use crate::state::{Part, Writer};
use crate::timestamp;

/// The assignment of rows to slices.
#[derive(Debug, Clone, Copy)]
enum Slicing {
    /// By the event time in the column `time`.
    Event { time: usize, slices: Slices },
    /// By processing time.
    ProcessingTime { slices: Slices },
    /// No window: all rows are in one slice.
    Unwindowed,
}

/// The output port of late rows.
pub const LATE: usize = 1;

/// The input port of partial aggregates from [`Combine`].
const PARTIALS_PORT: usize = 1;

/// Aggregates by key and fixed-size window, or by key alone.
#[derive(Debug)]
pub struct WindowAggregate {
    spec: AggregateSpec,
    schema: SchemaRef,
    slicing: Slicing,
    lateness_ms: i64,
    panes: BTreeMap<i64, Pane>,
    watermark: EventTime,
    /// The lowest watermark at which a window fires or a slice expires.
    next_deadline: EventTime,
    now: i64,
    restored_watermarks: RestoredWatermarks,
    /// The highest of them, shared with the combiner. It must not combine late rows, which are counted one by one.
    restored_watermark: Arc<AtomicI64>,
    hashes: Vec<u64>,
    /// True for an aggregate without GROUP BY, which emits one row even for empty input.
    is_scalar: bool,
    /// True if this worker owns the single group of such an aggregate, and the result has not been emitted yet.
    owns_scalar_group: bool,
}

impl WindowAggregate {
    /// Creates the operator. `schema` has the keys, the window's start and end if there is a window, and the
    /// aggregates.
    ///
    /// # Panics
    /// If `window` is a session window, which has its own operator.
    pub fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        window: Window,
        keys: &[usize],
        aggregates: &[Aggregate],
        lateness_ms: i64,
    ) -> WindowAggregate {
        let slicing = match window {
            Window::Tumble {
                time,
                size_ms,
                offset_ms,
            } => Slicing::Event {
                time,
                slices: Slices::tumble(size_ms, offset_ms),
            },
            Window::Hop {
                time,
                size_ms,
                slide_ms,
            } => Slicing::Event {
                time,
                slices: Slices::hop(size_ms, slide_ms),
            },
            Window::Processing { size_ms } => Slicing::ProcessingTime {
                slices: Slices::tumble(size_ms, 0),
            },
            Window::Global | Window::All => Slicing::Unwindowed,
            Window::Session { .. } => unreachable!("session windows have their own operator"),
        };

        WindowAggregate {
            is_scalar: window == Window::All,
            owns_scalar_group: false,
            spec: AggregateSpec::new(input, keys, aggregates, false),
            schema,
            slicing,
            lateness_ms,
            panes: BTreeMap::new(),
            watermark: BEGINNING,
            next_deadline: END,
            now: 0,
            restored_watermarks: RestoredWatermarks::default(),
            restored_watermark: Arc::new(BEGINNING.into()),
            hashes: Vec::new(),
        }
    }

    fn slices(&self) -> Option<Slices> {
        match self.slicing {
            Slicing::Event { slices, .. } | Slicing::ProcessingTime { slices } => Some(slices),
            Slicing::Unwindowed => None,
        }
    }

    /// The watermark at which a slice expires.
    fn expiry(&self, slices: Slices, slice: i64) -> Option<EventTime> {
        let last = slices.windows_of(slice).last()?;
        Some((slices.end_of_window(last) - 1).saturating_add(self.lateness_ms))
    }

    /// Processes rows that all belong to `slice`.
    fn process_slice(&mut self, slice: i64, batch: RecordBatch, output: &mut Output) {
        let Some(slices) = self.slices() else {
            return self.add_unwindowed(&batch, output);
        };
        let Some(expires_at) = self.expiry(slices, slice) else {
            return;
        };
        if expires_at <= self.watermark {
            return output.emit_to(LATE, batch);
        }
        key::hashes(&batch, &self.spec.keys, &mut self.hashes);
        let keys = std::mem::take(&mut self.spec.keys);
        let rest = self.split_off_late(&batch, &keys, expires_at, output);
        self.spec.keys = keys;
        let batch = rest.unwrap_or(batch);
        if batch.num_rows() == 0 {
            return;
        }
        if changes::has_operation_column(&self.schema) {
            self.emit_late_updates(slices, slice, &batch, DELETE, output);
        }
        self.update(slice, &batch);
        self.emit_late_updates(slices, slice, &batch, INSERT, output);
    }

    /// Emits as late the rows whose key group has a restored watermark past `expires_at`. Returns the other rows, or
    /// `None` if none is late.
    fn split_off_late(
        &mut self,
        batch: &RecordBatch,
        keys: &[usize],
        expires_at: EventTime,
        output: &mut Output,
    ) -> Option<RecordBatch> {
        if self.restored_watermarks.is_empty() {
            return None;
        }
        let is_late = |&hash: &u64| Some(self.restored_watermarks.has_passed(hash, expires_at));
        let late: BooleanArray = self.hashes.iter().map(is_late).collect();
        if late.true_count() == 0 {
            return None;
        }
        let split = |mask: &BooleanArray| filter_record_batch(batch, mask).expect("the mask has one value per row");
        output.emit_to(LATE, split(&late));
        let rest = split(&late.iter().map(|late| late.map(|late| !late)).collect());
        key::hashes(&rest, keys, &mut self.hashes);
        Some(rest)
    }

    fn update(&mut self, slice: i64, batch: &RecordBatch) {
        self.ensure_pane(slice);
        let times = match self.slicing {
            Slicing::Event { time, .. } => Some(timestamp::counts(batch.column(time))),
            _ => None,
        };
        let times = times.as_ref().map_or(&[][..], |times| times.values());
        let input = Input {
            batch,
            hashes: &self.hashes,
            times,
            operations: &[],
        };
        if let Some(pane) = self.panes.get_mut(&slice) {
            pane.update(&self.spec, &input);
        }
    }

    /// Creates the pane of a slice if it is missing.
    fn ensure_pane(&mut self, slice: i64) {
        if self.panes.contains_key(&slice) {
            return;
        }
        let first = self.slices().and_then(|slices| {
            let ends = slices.windows_of(slice).map(|window| slices.end_of_window(window) - 1);
            ends.filter(|end| *end > self.watermark).min()
        });
        self.next_deadline = self.next_deadline.min(first.unwrap_or(END));
        let previous = self.panes.range(..slice).next_back();
        let pane = previous.map_or_else(
            || Pane::new(&self.spec),
            |(_, previous)| previous.next_slice(&self.spec),
        );
        self.panes.insert(slice, pane);
    }

    fn add_unwindowed(&mut self, batch: &RecordBatch, output: &mut Output) {
        key::hashes(batch, &self.spec.keys, &mut self.hashes);
        let previous = self.panes.get(&0).map_or(0, |pane| pane.groups.len());
        self.update(0, batch);
        if self.spec.aggregates.is_empty() {
            let pane = &self.panes[&0];
            let new: Vec<u32> = (previous as u32..pane.groups.len() as u32).collect();
            self.emit(INSERT, pane, &new, None, output);
        }
    }

    /// Emits the current results of the batch's groups, for the windows of `slice` that have fired and are within the
    /// allowed lateness.
    fn emit_late_updates(&self, slices: Slices, slice: i64, batch: &RecordBatch, operation: i8, output: &mut Output) {
        if self.lateness_ms == 0 {
            return;
        }
        let keys = columns_of(batch, &self.spec.keys);
        let highest_watermark = self.restored_watermarks.highest().max(self.watermark);
        let mut slots = Vec::new();
        for window in slices.windows_of(slice) {
            // A slice outlives all but its last window. An earlier window whose allowed lateness is over may already
            // lack some slices, so it is not updated.
            let last = slices.end_of_window(window) - 1;
            let lateness_range = last..last.saturating_add(self.lateness_ms);
            if highest_watermark < lateness_range.start || self.watermark >= lateness_range.end {
                continue;
            }
            let merged = (!slices.has_one_slice_per_window()).then(|| self.merged(slices, window));
            let Some(pane) = merged.as_ref().or_else(|| self.panes.get(&window)) else {
                continue;
            };
            pane.groups.keys().find(&keys, &self.hashes, &mut slots);
            slots.retain(|&slot| {
                slot != NO_SLOT
                    && lateness_range.contains(&self.effective_watermark(pane.groups.keys().hash(slot as usize)))
            });
            slots.sort_unstable();
            slots.dedup();
            self.emit(operation, pane, &slots, Some((slices, window)), output);
        }
    }

    /// The effective watermark for the key with this hash.
    fn effective_watermark(&self, hash: u64) -> EventTime {
        self.restored_watermarks.effective(self.watermark, hash)
    }

    fn merged(&self, slices: Slices, window: i64) -> Pane {
        let mut merged = Pane::new(&self.spec);
        for pane in slices.slices_of(window).filter_map(|slice| self.panes.get(&slice)) {
            merged.merge(pane, 0..pane.groups.len());
        }
        merged
    }

    /// Emits the results of a window.
    fn fire(&self, slices: Slices, window: i64, output: &mut Output) {
        let last = slices.end_of_window(window) - 1;
        let merged = (!slices.has_one_slice_per_window()).then(|| self.merged(slices, window));
        let Some(pane) = merged.as_ref().or_else(|| self.panes.get(&window)) else {
            return;
        };
        let mut slots: Vec<u32> = (0..pane.groups.len() as u32).collect();
        let restored = &self.restored_watermarks;
        if !restored.is_empty() {
            slots.retain(|&slot| !restored.has_passed(pane.groups.keys().hash(slot as usize), last));
        }
        self.emit(INSERT, pane, &slots, Some((slices, window)), output);
    }

    fn emit(&self, operation: i8, pane: &Pane, slots: &[u32], window: Option<(Slices, i64)>, output: &mut Output) {
        for slots in slots.chunks(ROWS_MAX) {
            let mut columns = pane.groups.keys().columns(slots);
            if let Some((slices, window)) = window {
                let bound =
                    |bound: i64| Arc::new(TimestampMillisecondArray::from(vec![bound; slots.len()])) as ArrayRef;
                columns.extend([bound(window), bound(slices.end_of_window(window))]);
            }
            columns.extend(pane.results(slots));
            if changes::has_operation_column(&self.schema) {
                columns.push(Arc::new(Int8Array::from(vec![operation; slots.len()])));
            }
            // DISTINCT of constants has no columns.
            let batch = batch_with_rows(&self.schema, columns, slots.len());
            output.emit(batch.expect("the columns match the planned schema"));
        }
    }

    /// Fires the windows that end by `watermark`, drops expired slices, and computes the next deadline.
    fn advance(&mut self, slices: Slices, watermark: EventTime, output: &mut Output) {
        let windows: BTreeSet<i64> = self
            .panes
            .keys()
            .flat_map(|&slice| slices.windows_of(slice))
            .filter(|&window| {
                let last = slices.end_of_window(window) - 1;
                self.watermark < last && last <= watermark
            })
            .collect();
        for window in windows {
            self.fire(slices, window, output);
        }
        self.watermark = watermark;
        let mut panes = std::mem::take(&mut self.panes);
        panes.retain(|&slice, _| {
            self.expiry(slices, slice)
                .is_some_and(|expires_at| expires_at > watermark)
        });
        self.panes = panes;
        self.next_deadline = self.next_due(slices);
    }

    fn next_due(&self, slices: Slices) -> EventTime {
        let ends = self.panes.keys().flat_map(|&slice| {
            let ends = slices
                .windows_of(slice)
                .map(move |window| slices.end_of_window(window) - 1);
            ends.chain(self.expiry(slices, slice))
        });
        ends.filter(|&end| end > self.watermark).min().unwrap_or(END)
    }

    /// Merges partial aggregates from a combiner. They all belong to one slice.
    fn merge_combined(&mut self, batch: RecordBatch, output: &mut Output) -> Option<()> {
        let count = self.spec.keys.len();
        let slice = batch.column(count).as_primitive::<TimestampMillisecondType>().values()[0];
        let keys: Vec<usize> = (0..count).collect();
        key::hashes(&batch, &keys, &mut self.hashes);
        let batch = match self.slices().and_then(|slices| self.expiry(slices, slice)) {
            Some(expires_at) => self.split_off_late(&batch, &keys, expires_at, output).unwrap_or(batch),
            None => batch,
        };
        if batch.num_rows() == 0 {
            return Some(());
        }
        let partials = batch.column(count + 1).as_binary();
        self.ensure_pane(slice);
        let pane = self.panes.get_mut(&slice)?;
        pane.merge_combined(&self.spec, &batch.columns()[..count], &self.hashes, partials)
    }
}

impl Operator for WindowAggregate {
    fn owns(&mut self, groups: Range<usize>) {
        self.owns_scalar_group = groups.contains(&usize::from(key::group(0)));
    }

    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        if port == PARTIALS_PORT {
            let merged = self.merge_combined(batch, output);
            return merged
                .ok_or_else(|| OperatorError("failed to decode partial aggregates from another worker".to_owned()));
        }
        match self.slicing {
            Slicing::Event { time, slices } => {
                for (slice, part) in slices.split(batch, time) {
                    match slice {
                        Some(slice) => self.process_slice(slice, part, output),
                        // A row with a NULL event time belongs to no window.
                        None => output.emit_to(LATE, part),
                    }
                }
            }
            Slicing::ProcessingTime { slices } => self.process_slice(slices.slice_of(self.now), batch, output),
            Slicing::Unwindowed => self.process_slice(0, batch, output),
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        match self.slicing {
            Slicing::Event { slices, .. } if watermark >= self.next_deadline => self.advance(slices, watermark, output),
            Slicing::Event { .. } => self.watermark = watermark,
            Slicing::ProcessingTime { slices } if watermark == END => self.advance(slices, watermark, output),
            Slicing::Unwindowed if watermark == END => {
                let empty_pane = (self.is_scalar && self.owns_scalar_group).then(|| Pane::with_empty_group(&self.spec));
                let pane = self.panes.remove(&0).or(empty_pane);
                if let Some(pane) = pane.filter(|_| !self.spec.aggregates.is_empty()) {
                    let effective_watermark =
                        |slot: &u32| self.effective_watermark(pane.groups.keys().hash(*slot as usize));
                    let slots: Vec<u32> = (0..pane.groups.len() as u32)
                        .filter(|slot| effective_watermark(slot) < END)
                        .collect();
                    self.emit(INSERT, &pane, &slots, None, output);
                }
                self.watermark = END;
            }
            Slicing::ProcessingTime { .. } | Slicing::Unwindowed => {}
        }
        self.restored_watermarks.release(watermark);
        Ok(())
    }

    fn clock(&mut self, now_ms: i64, output: &mut Output) -> Result<Option<i64>, OperatorError> {
        let Slicing::ProcessingTime { slices } = self.slicing else {
            return Ok(None);
        };
        self.now = self.now.max(now_ms);
        // A processing-time window fires once the clock has passed its end.
        let last_closed = slices.slice_of(self.now) - 1;
        if last_closed >= self.next_deadline {
            self.advance(slices, last_closed, output);
        }
        Ok(Some(slices.end_of_slice(slices.slice_of(self.now))))
    }

    fn combiner(&self) -> Option<Combiner> {
        let slicing = match self.slicing {
            Slicing::Event { time, slices } => Some((time, slices)),
            // Without aggregates (DISTINCT), each new group is emitted at once, so there is no combiner.
            Slicing::Unwindowed if !self.spec.aggregates.is_empty() => None,
            Slicing::ProcessingTime { .. } | Slicing::Unwindowed => return None,
        };
        (self.lateness_ms == 0).then(|| Combine::combiner(&self.spec, slicing, Arc::clone(&self.restored_watermark)))?
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.restored_watermarks.snapshot(self.watermark, writer);
        for (slice, pane) in &mut self.panes {
            pane.snapshot(&slice.to_le_bytes(), writer);
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.restored_watermarks.restore(part)?;
        self.restored_watermark
            .store(self.restored_watermarks.highest(), Ordering::Relaxed);
        restore::blocks(part, |reader| {
            let pane = self.panes.entry(reader.i64()?);
            let pane = pane.or_insert_with(|| Pane::new(&self.spec));
            restore::entries(reader, |reader| pane.deserialize(reader))
        })?;
        self.next_deadline = self.slices().map_or(END, |slices| self.next_due(slices));
        Ok(())
    }

    fn continue_snapshot(&mut self) -> bool {
        true
    }

    fn state_bytes(&self) -> usize {
        self.panes.values().map(Pane::bytes).sum()
    }

    fn state_entries(&self) -> usize {
        self.panes.values().map(Pane::entries).sum()
    }
}
