//! Groups rows by keys and windows, and computes something for each group.
//!
//! The row of a window comes out when the watermark reaches the window's last millisecond. Rows that come later are
//! late, and go unchanged to output 1. With a lateness, a window takes rows for longer, and each of them makes its row
//! come out again. If the output schema has [`changes::OPERATION`], the old row is retracted first.
//!
//! State is kept by slice ([`slices`]) and written by key group. A snapshot also has the watermark. So an operator that
//! takes groups over does not repeat what was given out, however low its own watermark is at first.

pub(super) mod accumulator;
mod average;
mod collect;
mod combine;
mod decimal;
mod distinct;
#[cfg(test)]
mod fixture_tests;
pub(crate) mod floors;
mod multiset;
pub(super) mod pane;
mod pick;
mod retract;
mod sketch;
pub(crate) mod slices;
mod statistic;
#[cfg(test)]
mod tests;
pub mod updating;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{ArrayRef, BooleanArray, Int8Array, RecordBatch, TimestampMillisecondArray};
use arrow_select::filter::filter_record_batch;

use self::combine::Combine;
use self::floors::Floors;
use self::pane::{Input, Pane, Shape};
use self::slices::Slices;
use crate::batch::{BEGINNING, END, EventTime, ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT};
use crate::key;
use crate::operator::{Combiner, Fault, Operator, Output};
use crate::operators::groups::NO_SLOT;
use crate::operators::restored;
use crate::plan::{Aggregate, Window};
use crate::state::{Part, Writer};

/// How rows are put into slices.
#[derive(Debug, Clone, Copy)]
enum Slicing {
    /// By their event time.
    Event { time: usize, slices: Slices },
    /// By the wall clock.
    Clock { slices: Slices },
    /// All into one.
    Nowhere,
}

/// The output at which late rows come out.
pub const LATE: usize = 1;

/// The input of groups that [`Combine`] has put together.
const COMBINED: usize = 1;

/// What is said of state or of another worker's groups that cannot be read.
fn broken() -> Fault {
    Fault("what was written down or sent is not what this version reads".to_owned())
}

/// Groups by keys and windows of a fixed size, or by keys alone.
#[derive(Debug)]
pub struct WindowAggregate {
    shape: Shape,
    schema: SchemaRef,
    slicing: Slicing,
    lateness_ms: i64,
    panes: BTreeMap<i64, Pane>,
    watermark: EventTime,
    /// The least watermark at which there is something to do.
    due: EventTime,
    now: i64,
    floors: Option<Floors>,
    hashes: Vec<u64>,
    /// Whether all rows are one group, which is there though none comes.
    is_all: bool,
    /// Whether that group is this worker's, and was not given out before.
    owns_all: bool,
}

impl WindowAggregate {
    /// An operator that gives out rows of `schema` (keys, start and end of the window if there is one, aggregates) for rows of
    /// `input`.
    ///
    /// # Panics
    /// If the window is a session: those have an operator of their own.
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
            Window::Processing { size_ms } => Slicing::Clock {
                slices: Slices::tumble(size_ms, 0),
            },
            Window::Global | Window::All => Slicing::Nowhere,
            Window::Session { .. } => unreachable!("sessions have an operator of their own"),
        };
        let data_type = |column: usize| input.field(column).data_type().clone();
        WindowAggregate {
            is_all: window == Window::All,
            owns_all: false,
            shape: Shape {
                keys: keys.to_vec(),
                key_types: keys.iter().map(|&key| data_type(key)).collect(),
                aggregates: aggregates
                    .iter()
                    .map(|aggregate| (aggregate.clone(), aggregate.argument.map(data_type)))
                    .collect(),
                takes_back: false,
            },
            schema,
            slicing,
            lateness_ms,
            panes: BTreeMap::new(),
            watermark: BEGINNING,
            due: END,
            now: 0,
            floors: None,
            hashes: Vec::new(),
        }
    }

    fn slices(&self) -> Option<Slices> {
        match self.slicing {
            Slicing::Event { slices, .. } | Slicing::Clock { slices } => Some(slices),
            Slicing::Nowhere => None,
        }
    }

    /// The watermark at which nothing of a slice is needed any more.
    fn closes(&self, slices: Slices, slice: i64) -> Option<EventTime> {
        let last = slices.windows_of(slice).last()?;
        Some((slices.end_of_window(last) - 1).saturating_add(self.lateness_ms))
    }

    /// Takes rows that are all of one slice.
    fn take(&mut self, slice: i64, batch: RecordBatch, output: &mut Output) {
        let Some(slices) = self.slices() else {
            return self.take_nowhere(&batch, output);
        };
        let Some(closes) = self.closes(slices, slice) else {
            return;
        };
        if closes <= self.watermark {
            return output.give_at(LATE, batch);
        }
        key::hashes(&batch, &self.shape.keys, &mut self.hashes);
        let keys = std::mem::take(&mut self.shape.keys);
        let rest = self.part_late(&batch, &keys, closes, output);
        self.shape.keys = keys;
        let batch = rest.unwrap_or(batch);
        if batch.num_rows() == 0 {
            return;
        }
        if changes::are_in(&self.schema) {
            self.give_fired(slices, slice, &batch, DELETE, output);
        }
        self.update(slice, &batch);
        self.give_fired(slices, slice, &batch, INSERT, output);
    }

    /// Where another worker's groups were taken over, some may be further than this worker's watermark: splits off their rows.
    fn part_late(
        &mut self,
        batch: &RecordBatch,
        keys: &[usize],
        closes: EventTime,
        output: &mut Output,
    ) -> Option<RecordBatch> {
        let floors = self.floors.as_ref()?;
        let late: BooleanArray = self
            .hashes
            .iter()
            .map(|&hash| Some(floors.of(hash) >= closes))
            .collect();
        if late.true_count() == 0 {
            return None;
        }
        let split =
            |chosen: &BooleanArray| filter_record_batch(batch, chosen).expect("there is one value for each row");
        output.give_at(LATE, split(&late));
        let rest = split(&late.iter().map(|late| late.map(|late| !late)).collect());
        key::hashes(&rest, keys, &mut self.hashes);
        Some(rest)
    }

    fn update(&mut self, slice: i64, batch: &RecordBatch) {
        self.open(slice);
        let times = match self.slicing {
            Slicing::Event { time, .. } => batch.column(time).as_primitive::<TimestampMillisecondType>().values(),
            _ => &[][..],
        };
        let input = Input {
            batch,
            hashes: &self.hashes,
            times,
            operations: &[],
        };
        if let Some(pane) = self.panes.get_mut(&slice) {
            pane.update(&self.shape, &input);
        }
    }

    /// Makes a pane for a slice, unless there is one.
    fn open(&mut self, slice: i64) {
        if self.panes.contains_key(&slice) {
            return;
        }
        let first = self.slices().and_then(|slices| {
            let ends = slices.windows_of(slice).map(|window| slices.end_of_window(window) - 1);
            ends.filter(|end| *end > self.watermark).min()
        });
        self.due = self.due.min(first.unwrap_or(END));
        let before = self.panes.range(..slice).next_back();
        let pane = before.map_or_else(|| Pane::new(&self.shape), |(_, before)| before.next(&self.shape));
        self.panes.insert(slice, pane);
    }

    fn take_nowhere(&mut self, batch: &RecordBatch, output: &mut Output) {
        key::hashes(batch, &self.shape.keys, &mut self.hashes);
        let before = self.panes.get(&0).map_or(0, |pane| pane.groups.len());
        self.update(0, batch);
        if self.shape.aggregates.is_empty() {
            let pane = &self.panes[&0];
            let new: Vec<u32> = (before as u32..pane.groups.len() as u32).collect();
            self.give(pane, &new, None, output);
        }
    }

    /// Gives the present rows of a batch's groups, in the windows of its slice that have fired and still take rows.
    fn give_fired(&self, slices: Slices, slice: i64, batch: &RecordBatch, operation: i8, output: &mut Output) {
        if self.lateness_ms == 0 {
            return;
        }
        let keys: Vec<ArrayRef> = self
            .shape
            .keys
            .iter()
            .map(|&key| Arc::clone(batch.column(key)))
            .collect();
        let furthest = self
            .floors
            .as_ref()
            .map_or(BEGINNING, Floors::highest)
            .max(self.watermark);
        let mut slots = Vec::new();
        for window in slices.windows_of(slice) {
            // A slice outlives all but its last window. The others have lost slices once their lateness is over.
            let last = slices.end_of_window(window) - 1;
            let takes_rows = last..last.saturating_add(self.lateness_ms);
            if furthest < takes_rows.start || self.watermark >= takes_rows.end {
                continue;
            }
            let merged = (!slices.is_one()).then(|| self.merged(slices, window));
            let Some(pane) = merged.as_ref().or_else(|| self.panes.get(&window)) else {
                continue;
            };
            pane.groups.find(&keys, &self.hashes, &mut slots);
            slots
                .retain(|&slot| slot != NO_SLOT && takes_rows.contains(&self.reached(pane.groups.hash(slot as usize))));
            slots.sort_unstable();
            slots.dedup();
            self.give_as(operation, pane, &slots, Some((slices, window)), output);
        }
    }

    /// How far the watermark has come for the groups of a hash.
    fn reached(&self, hash: u64) -> EventTime {
        let floor = self.floors.as_ref().map_or(BEGINNING, |floors| floors.of(hash));
        self.watermark.max(floor)
    }

    fn merged(&self, slices: Slices, window: i64) -> Pane {
        let mut merged = Pane::new(&self.shape);
        for pane in slices.slices_of(window).filter_map(|slice| self.panes.get(&slice)) {
            merged.merge(pane, 0..pane.groups.len());
        }
        merged
    }

    /// Gives out the rows of a window whose time has come.
    fn fire(&self, slices: Slices, window: i64, output: &mut Output) {
        let last = slices.end_of_window(window) - 1;
        let made;
        let pane = if slices.is_one() {
            let Some(pane) = self.panes.get(&window) else { return };
            pane
        } else {
            made = self.merged(slices, window);
            &made
        };
        let all = 0..pane.groups.len() as u32;
        let slots: Vec<u32> = match &self.floors {
            None => all.collect(),
            Some(floors) => all
                .filter(|&slot| floors.of(pane.groups.hash(slot as usize)) < last)
                .collect(),
        };
        self.give(pane, &slots, Some((slices, window)), output);
    }

    fn give(&self, pane: &Pane, slots: &[u32], window: Option<(Slices, i64)>, output: &mut Output) {
        self.give_as(INSERT, pane, slots, window, output);
    }

    fn give_as(&self, operation: i8, pane: &Pane, slots: &[u32], window: Option<(Slices, i64)>, output: &mut Output) {
        for slots in slots.chunks(ROWS_MAX) {
            let mut columns = pane.groups.columns(slots);
            if let Some((slices, window)) = window {
                let bound =
                    |bound: i64| Arc::new(TimestampMillisecondArray::from(vec![bound; slots.len()])) as ArrayRef;
                columns.extend([bound(window), bound(slices.end_of_window(window))]);
            }
            columns.extend(pane.results(slots));
            if changes::are_in(&self.schema) {
                columns.push(Arc::new(Int8Array::from(vec![operation; slots.len()])));
            }
            // DISTINCT of constants has no columns.
            let rows = arrow_array::RecordBatchOptions::new().with_row_count(Some(slots.len()));
            let batch = RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &rows);
            output.give(batch.expect("the columns are those that were planned"));
        }
    }

    /// Gives out all windows that end by `watermark`, forgets what is not needed any more, and finds what is due next.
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
        let closes: Vec<(i64, Option<EventTime>)> = self
            .panes
            .keys()
            .map(|&slice| (slice, self.closes(slices, slice)))
            .collect();
        for (slice, closes) in closes {
            if closes.is_none_or(|closes| closes <= watermark) {
                self.panes.remove(&slice);
            }
        }
        self.due = self.next_due(slices);
    }

    fn next_due(&self, slices: Slices) -> EventTime {
        let ends = self.panes.keys().flat_map(|&slice| {
            let ends = slices
                .windows_of(slice)
                .map(move |window| slices.end_of_window(window) - 1);
            ends.chain(self.closes(slices, slice))
        });
        ends.filter(|&end| end > self.watermark).min().unwrap_or(END)
    }

    /// Takes groups that were put together on the workers where their rows came, all of one slice.
    fn take_combined(&mut self, batch: RecordBatch, output: &mut Output) -> Option<()> {
        let count = self.shape.keys.len();
        let slice = batch.column(count).as_primitive::<TimestampMillisecondType>().values()[0];
        let keys: Vec<usize> = (0..count).collect();
        key::hashes(&batch, &keys, &mut self.hashes);
        let batch = match self.slices().and_then(|slices| self.closes(slices, slice)) {
            Some(closes) => self.part_late(&batch, &keys, closes, output).unwrap_or(batch),
            None => batch,
        };
        if batch.num_rows() == 0 {
            return Some(());
        }
        let told = batch.column(count + 1).as_binary();
        self.open(slice);
        let pane = self.panes.get_mut(&slice)?;
        pane.take_combined(&self.shape, &batch.columns()[..count], &self.hashes, told)
    }
}

impl Operator for WindowAggregate {
    fn owns(&mut self, groups: Range<usize>) {
        self.owns_all = groups.contains(&usize::from(key::group(0)));
    }

    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), Fault> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        if port == COMBINED {
            let taken = self.take_combined(batch, output);
            return taken.ok_or_else(|| Fault("what another worker has put together cannot be read".to_owned()));
        }
        match self.slicing {
            Slicing::Event { time, slices } => {
                for (slice, part) in slices.split(batch, time) {
                    match slice {
                        Some(slice) => self.take(slice, part, output),
                        // A row without a time lies in no window.
                        None => output.give_at(LATE, part),
                    }
                }
            }
            Slicing::Clock { slices } => self.take(slices.slice_of(self.now), batch, output),
            Slicing::Nowhere => self.take(0, batch, output),
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), Fault> {
        match self.slicing {
            Slicing::Event { slices, .. } if watermark >= self.due => self.advance(slices, watermark, output),
            Slicing::Event { .. } => self.watermark = watermark,
            Slicing::Clock { slices } if watermark == END => self.advance(slices, watermark, output),
            Slicing::Nowhere if watermark == END => {
                let none = (self.is_all && self.owns_all).then(|| Pane::of_no_rows(&self.shape));
                if let Some(pane) = self
                    .panes
                    .remove(&0)
                    .or(none)
                    .filter(|_| !self.shape.aggregates.is_empty())
                {
                    let reached = |slot: &u32| self.reached(pane.groups.hash(*slot as usize));
                    let slots: Vec<u32> = (0..pane.groups.len() as u32)
                        .filter(|slot| reached(slot) < END)
                        .collect();
                    self.give(&pane, &slots, None, output);
                }
                self.watermark = END;
            }
            Slicing::Clock { .. } | Slicing::Nowhere => {}
        }
        if self.floors.as_ref().is_some_and(|floors| floors.highest() <= watermark) {
            self.floors = None;
        }
        Ok(())
    }

    fn clock(&mut self, now_ms: i64, output: &mut Output) -> Result<Option<i64>, Fault> {
        let Slicing::Clock { slices } = self.slicing else {
            return Ok(None);
        };
        self.now = self.now.max(now_ms);
        // A window of the clock is over when a moment behind it has come.
        let over = slices.slice_of(self.now) - 1;
        if over >= self.due {
            self.advance(slices, over, output);
        }
        Ok(Some(slices.end_of_slice(slices.slice_of(self.now))))
    }

    fn combiner(&self) -> Option<Combiner> {
        let slicing = match self.slicing {
            Slicing::Event { time, slices } => Some((time, slices)),
            // Each new group is given out at once.
            Slicing::Nowhere if !self.shape.aggregates.is_empty() => None,
            Slicing::Clock { .. } | Slicing::Nowhere => return None,
        };
        (self.lateness_ms == 0).then(|| Combine::combiner(&self.shape, slicing))?
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), Fault> {
        let (watermark, owned) = (self.watermark, writer.owned());
        writer.for_owners(|bytes| Floors::put(self.floors.as_ref(), owned, watermark, bytes));
        let all = writer.is_base();
        for (slice, pane) in &mut self.panes {
            let slots = pane.take_changed(all);
            for slots in slots.chunk_by(|(one, _), (other, _)| one == other) {
                writer.block(slots[0].0, |bytes| {
                    bytes.extend_from_slice(&slice.to_le_bytes());
                    slots.iter().for_each(|(_, slot)| pane.put(*slot, bytes));
                });
            }
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), Fault> {
        Floors::take_over(&mut self.floors, part)?;
        restored::blocks(part, |reader| {
            let pane = self.panes.entry(reader.i64()?);
            let pane = pane.or_insert_with(|| Pane::new(&self.shape));
            while !reader.is_empty() {
                pane.get(reader)?;
            }
            Some(())
        })?;
        self.due = self.slices().map_or(END, |slices| self.next_due(slices));
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.panes.values().map(Pane::bytes).sum()
    }
}
