//! Local pre-aggregation (a combiner). It merges rows with equal keys before they are sent to the worker that owns the
//! key. That reduces traffic, and spreads the load of a hot key.
//!
//! Rows are aggregated per *slice*, a time span whose rows all belong to the same windows. A *pane* holds the groups of
//! one slice. A pane is flushed before the watermark passes the end of any of its windows, and before each snapshot, so
//! this operator stores no state.
//!
//! Rows that are older than this worker's watermark pass through unchanged, because only the worker that owns their key
//! knows whether they are late. If combining does not reduce the number of rows enough, it is bypassed for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arrow_array::{ArrayRef, RecordBatch, TimestampMillisecondArray};

use super::pane::{AggregateSpec, Input, Pane};
use super::slices::Slices;
use crate::batch::{BEGINNING, DataType, END, EVENT_TIME, EventTime, Field, ROWS_MAX, Schema, SchemaRef};
use crate::key;
use crate::operators::{Combiner, Operator, OperatorError, Output};
use crate::plan::{Aggregate, Function};

/// The output port of partial aggregates.
const PARTIALS_PORT: usize = 1;

/// Combining pays off only with at least this many rows per group, measured over a sample of [`SAMPLE_ROWS`] rows.
/// Fewer rows per group also mean more groups than fit into the CPU caches.
const MIN_ROWS_PER_GROUP: u64 = 4;
const SAMPLE_ROWS: u64 = 1 << 18;

/// The number of rows that bypass the combiner after a sample has shown it to be ineffective. It doubles after each
/// such sample.
const BYPASS_ROWS: u64 = 1 << 22;
const BYPASS_ROWS_MAX: u64 = 1 << 28;

#[derive(Debug)]
pub(super) struct Combine {
    spec: AggregateSpec,
    slicing: Option<(usize, Slices)>,
    schema: SchemaRef,
    panes: BTreeMap<i64, PartialSlice>,
    /// A flushed pane, reused because most keys recur in the next slice.
    spare_pane: Option<Pane>,
    watermark: EventTime,
    /// The highest watermark that the main operator on this worker has restored.
    restored_watermark: Arc<AtomicI64>,
    /// The lowest watermark at which a pane must be flushed.
    next_flush: EventTime,
    hashes: Vec<u64>,
    /// The numbers of input rows and of groups that were flushed during the current sample.
    rows: u64,
    groups: u64,
    bypass_rows: u64,
    next_bypass_rows: u64,
}

/// The partial aggregates of a slice, and its number of input rows.
#[derive(Debug)]
struct PartialSlice {
    pane: Pane,
    rows: u64,
}

/// Returns true if an aggregate may be combined. Its result must be bit-identical for any order and partitioning of the
/// input.
fn is_order_independent((aggregate, argument): &(Aggregate, Option<DataType>)) -> bool {
    match aggregate.function {
        Function::Count | Function::Min | Function::Max | Function::ApproximatePercentile(_) => true,
        // DISTINCT aggregates keep all their values, so combining saves little.
        Function::Sum | Function::Statistic(_) if aggregate.distinct => false,
        Function::Sum | Function::Statistic(_) => *argument != Some(DataType::Float64),
        Function::Avg
        | Function::StddevSample
        | Function::StddevPopulation
        | Function::Collect(_)
        | Function::Percentile(_)
        | Function::AnyValue
        | Function::NthValue(_)
        | Function::FirstByTime
        | Function::LastByTime
        | Function::FirstValue
        | Function::LastValue => false,
    }
}

impl Combine {
    /// Creates a combiner if all aggregates allow it. `slicing` has the time column and the slices of a windowed
    /// aggregation.
    pub(super) fn combiner(
        spec: &AggregateSpec,
        slicing: Option<(usize, Slices)>,
        restored_watermark: Arc<AtomicI64>,
    ) -> Option<Combiner> {
        if !spec.aggregates.iter().all(is_order_independent) {
            return None;
        }
        let keys = spec.key_types.iter().enumerate();
        let mut fields: Vec<Field> = keys
            .map(|(index, data_type)| Field::new(format!("key {index}"), data_type.clone(), true))
            .collect();
        fields.push(Field::new("slice", EVENT_TIME, false));
        fields.push(Field::new("known", DataType::Binary, false));
        let schema = Arc::new(Schema::new(fields));
        let combine = Combine {
            spec: spec.clone(),
            slicing,
            schema: Arc::clone(&schema),
            panes: BTreeMap::new(),
            spare_pane: None,
            watermark: BEGINNING,
            restored_watermark,
            next_flush: END,
            hashes: Vec::new(),
            rows: 0,
            groups: 0,
            bypass_rows: 0,
            next_bypass_rows: BYPASS_ROWS,
        };
        Some(Combiner {
            operator: Box::new(combine),
            schema,
            keys: (0..spec.keys.len()).collect(),
        })
    }

    /// The watermark at which the first window of a slice fires.
    fn first_firing(&self, slice: i64) -> Option<EventTime> {
        let Some((_, slices)) = self.slicing else {
            return Some(END);
        };
        let first = slices.windows_of(slice).next()?;
        Some(slices.end_of_window(first) - 1)
    }

    fn add_rows(&mut self, slice: i64, batch: RecordBatch, output: &mut Output) {
        let watermark = self.watermark.max(self.restored_watermark.load(Ordering::Relaxed));
        let Some(end) = self.first_firing(slice).filter(|end| *end > watermark) else {
            return output.emit(batch);
        };
        self.next_flush = self.next_flush.min(end);
        key::hashes(&batch, &self.spec.keys, &mut self.hashes);
        let input = Input {
            batch: &batch,
            hashes: &self.hashes,
            times: &[],
            operations: &[],
        };
        let partial = self.panes.entry(slice).or_insert_with(|| PartialSlice {
            pane: self.spare_pane.take().unwrap_or_else(|| Pane::new(&self.spec)),
            rows: 0,
        });
        partial.pane.update(&self.spec, &input);
        let previous_rows = partial.rows;
        partial.rows += batch.num_rows() as u64;
        let is_sampled = previous_rows < SAMPLE_ROWS && partial.rows >= SAMPLE_ROWS;
        if is_sampled && partial.rows < partial.pane.touched_entries() * MIN_ROWS_PER_GROUP {
            self.flush(END, output);
        }
    }

    /// Emits the slices whose first window fires at or before `watermark`.
    fn flush(&mut self, watermark: EventTime, output: &mut Output) {
        let all = std::mem::take(&mut self.panes);
        self.next_flush = END;
        for (slice, partial) in all {
            let end = self.first_firing(slice).unwrap_or(BEGINNING);
            if end <= watermark {
                self.emit(slice, partial, output);
            } else {
                self.next_flush = self.next_flush.min(end);
                self.panes.insert(slice, partial);
            }
        }
    }

    fn emit(&mut self, slice: i64, partial: PartialSlice, output: &mut Output) {
        let PartialSlice { mut pane, rows } = partial;
        let entries = pane.touched_entries();
        let slots = pane.groups.take_changed();
        for slots in slots.chunks(ROWS_MAX) {
            let mut columns = pane.groups.keys().columns(slots);
            let slices = TimestampMillisecondArray::from(vec![slice; slots.len()]);
            columns.extend([Arc::new(slices) as ArrayRef, Arc::new(pane.serialize_partials(slots))]);
            let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns);
            output.emit_to(PARTIALS_PORT, batch.expect("the columns match the schema"));
        }
        if slots.len() * 2 > pane.groups.len() {
            pane.clear_accumulators();
            self.spare_pane = Some(pane);
        }
        self.update_sample(rows, entries);
    }

    /// Updates the sample, and backs off if combining did not reduce the rows enough.
    fn update_sample(&mut self, rows: u64, groups: u64) {
        self.rows += rows;
        self.groups += groups;
        if self.rows < SAMPLE_ROWS {
            return;
        }
        if self.rows < self.groups * MIN_ROWS_PER_GROUP {
            self.bypass_rows = self.next_bypass_rows;
            self.next_bypass_rows = (self.next_bypass_rows * 2).min(BYPASS_ROWS_MAX);
            self.spare_pane = None;
        } else {
            self.next_bypass_rows = BYPASS_ROWS;
        }
        (self.rows, self.groups) = (0, 0);
    }
}

impl Operator for Combine {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        match self.slicing {
            _ if self.bypass_rows > 0 || batch.num_rows() == 0 => {
                self.bypass_rows = self.bypass_rows.saturating_sub(batch.num_rows() as u64);
                output.emit(batch);
            }
            Some((time, slices)) => {
                for (slice, part) in slices.split(batch, time) {
                    match slice {
                        Some(slice) => self.add_rows(slice, part, output),
                        None => output.emit(part),
                    }
                }
            }
            None => self.add_rows(0, batch, output),
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), OperatorError> {
        if watermark >= self.next_flush {
            self.flush(watermark, output);
        }
        self.watermark = watermark;
        Ok(())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        self.flush(END, output);
        Ok(())
    }

    fn tells_late(&self) -> bool {
        false
    }

    fn state_bytes(&self) -> usize {
        let partial = self.panes.values().map(|partial| &partial.pane);
        partial.chain(&self.spare_pane).map(Pane::bytes).sum()
    }

    fn state_entries(&self) -> usize {
        let partial = self.panes.values().map(|partial| &partial.pane);
        partial.chain(&self.spare_pane).map(Pane::entries).sum()
    }
}
