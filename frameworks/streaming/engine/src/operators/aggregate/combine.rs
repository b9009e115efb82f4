//! Puts rows of equal keys together on the worker where they are, so that few have to be sent to the owners of their keys, and
//! one key that most rows have is no burden for one worker alone.
//!
//! What it has of a slice of time goes out before the watermark may pass the end of any window of that slice, and at the end of
//! each epoch: between epochs it has no state. Rows that its own watermark has passed go out as they are, because only the owner
//! of their key knows whether they are late. So do all rows for a while where most had a group of their own.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch, TimestampMillisecondArray};

use super::pane::{Input, Pane, Shape};
use super::slices::Slices;
use crate::batch::{BEGINNING, DataType, END, EVENT_TIME, EventTime, Field, ROWS_MAX, Schema, SchemaRef};
use crate::key;
use crate::operator::{Combiner, Fault, Operator, Output};
use crate::plan::{Aggregate, Function};

/// The output of what was put together.
const GROUPS: usize = 1;

/// It is worth while where a group has so many of the rows that are looked at. Where the groups are more than a fourth of these,
/// the processor's caches do not hold them either.
const ROWS_PER_GROUP: u64 = 4;
const TRIED_ROWS: u64 = 1 << 18;

/// Where it was not, so many rows go out as they are until it is tried again; each time it is in vain, twice as many.
const REST_ROWS: u64 = 1 << 22;
const REST_ROWS_MAX: u64 = 1 << 28;

/// The operator.
#[derive(Debug)]
pub(super) struct Combine {
    shape: Shape,
    slicing: Option<(usize, Slices)>,
    schema: SchemaRef,
    panes: BTreeMap<i64, Collected>,
    /// One that knows the keys of an earlier slice: most come again.
    spare: Option<Pane>,
    watermark: EventTime,
    /// The least watermark that a pane must not outlive.
    due: EventTime,
    hashes: Vec<u64>,
    /// Of what has gone out since it was weighed whether this is worth while.
    rows: u64,
    groups: u64,
    rest_rows: u64,
    next_rest_rows: u64,
}

/// What has come of a slice.
#[derive(Debug)]
struct Collected {
    pane: Pane,
    rows: u64,
}

/// Whether the result is the same to the last bit in whatever order and by whatever parts an aggregate is computed.
fn is_exact((aggregate, argument): &(Aggregate, Option<DataType>)) -> bool {
    match aggregate.function {
        Function::Count | Function::Min | Function::Max | Function::ApproximatePercentile(_) => true,
        // These keep all their values, so combining saves little.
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
    /// What puts together rows for aggregates that allow it, in slices of the time that is in a column, or without any.
    pub(super) fn combiner(shape: &Shape, slicing: Option<(usize, Slices)>) -> Option<Combiner> {
        if !shape.aggregates.iter().all(is_exact) {
            return None;
        }
        let keys = shape.key_types.iter().enumerate();
        let mut fields: Vec<Field> = keys
            .map(|(place, kind)| Field::new(format!("key {place}"), kind.clone(), true))
            .collect();
        fields.push(Field::new("slice", EVENT_TIME, false));
        fields.push(Field::new("known", DataType::Binary, false));
        let schema = Arc::new(Schema::new(fields));
        let combine = Combine {
            shape: shape.clone(),
            slicing,
            schema: Arc::clone(&schema),
            panes: BTreeMap::new(),
            spare: None,
            watermark: BEGINNING,
            due: END,
            hashes: Vec::new(),
            rows: 0,
            groups: 0,
            rest_rows: 0,
            next_rest_rows: REST_ROWS,
        };
        Some(Combiner {
            operator: Box::new(combine),
            schema,
            keys: (0..shape.keys.len()).collect(),
        })
    }

    /// The watermark at which the first window of a slice is over.
    fn first_end(&self, slice: i64) -> Option<EventTime> {
        let Some((_, slices)) = self.slicing else {
            return Some(END);
        };
        let first = slices.windows_of(slice).next()?;
        Some(slices.end_of_window(first) - 1)
    }

    fn take(&mut self, slice: i64, batch: RecordBatch, output: &mut Output) {
        let Some(end) = self.first_end(slice).filter(|end| *end > self.watermark) else {
            return output.give(batch);
        };
        self.due = self.due.min(end);
        key::hashes(&batch, &self.shape.keys, &mut self.hashes);
        let input = Input {
            batch: &batch,
            hashes: &self.hashes,
            times: &[],
            operations: &[],
        };
        let collected = self.panes.entry(slice).or_insert_with(|| Collected {
            pane: self.spare.take().unwrap_or_else(|| Pane::new(&self.shape)),
            rows: 0,
        });
        collected.pane.update(&self.shape, &input);
        let before = collected.rows;
        collected.rows += batch.num_rows() as u64;
        let is_tried = before < TRIED_ROWS && collected.rows >= TRIED_ROWS;
        if is_tried && collected.rows < collected.pane.touched_entries() * ROWS_PER_GROUP {
            self.flush(END, output);
        }
    }

    /// Gives out the slices that no watermark up to this one may find here.
    fn flush(&mut self, watermark: EventTime, output: &mut Output) {
        let all = std::mem::take(&mut self.panes);
        self.due = END;
        for (slice, collected) in all {
            let end = self.first_end(slice).unwrap_or(BEGINNING);
            if end <= watermark {
                self.give(slice, collected, output);
            } else {
                self.due = self.due.min(end);
                self.panes.insert(slice, collected);
            }
        }
    }

    fn give(&mut self, slice: i64, collected: Collected, output: &mut Output) {
        let Collected { mut pane, rows } = collected;
        let (slots, entries) = (pane.touched(), pane.touched_entries());
        for slots in slots.chunks(ROWS_MAX) {
            let mut columns = pane.groups.columns(slots);
            let slices = TimestampMillisecondArray::from(vec![slice; slots.len()]);
            columns.extend([Arc::new(slices) as ArrayRef, Arc::new(pane.combined(slots))]);
            let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns);
            output.give_at(GROUPS, batch.expect("the columns are those of the schema"));
        }
        if slots.len() * 2 > pane.groups.len() {
            pane.begin_anew();
            self.spare = Some(pane);
        }
        self.weigh(rows, entries);
    }

    /// Looks now and then whether few groups came of many rows, and rests for a while if not.
    fn weigh(&mut self, rows: u64, groups: u64) {
        self.rows += rows;
        self.groups += groups;
        if self.rows < TRIED_ROWS {
            return;
        }
        if self.rows < self.groups * ROWS_PER_GROUP {
            self.rest_rows = self.next_rest_rows;
            self.next_rest_rows = (self.next_rest_rows * 2).min(REST_ROWS_MAX);
            self.spare = None;
        } else {
            self.next_rest_rows = REST_ROWS;
        }
        (self.rows, self.groups) = (0, 0);
    }
}

impl Operator for Combine {
    fn batch(&mut self, _: usize, batch: RecordBatch, output: &mut Output) -> Result<(), Fault> {
        match self.slicing {
            _ if self.rest_rows > 0 || batch.num_rows() == 0 => {
                self.rest_rows = self.rest_rows.saturating_sub(batch.num_rows() as u64);
                output.give(batch);
            }
            Some((time, slices)) => {
                for (slice, part) in slices.split(batch, time) {
                    match slice {
                        Some(slice) => self.take(slice, part, output),
                        None => output.give(part),
                    }
                }
            }
            None => self.take(0, batch, output),
        }
        Ok(())
    }

    fn watermark(&mut self, watermark: EventTime, output: &mut Output) -> Result<(), Fault> {
        if watermark >= self.due {
            self.flush(watermark, output);
        }
        self.watermark = watermark;
        Ok(())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), Fault> {
        self.flush(END, output);
        Ok(())
    }

    fn tells_late(&self) -> bool {
        false
    }

    fn state_bytes(&self) -> usize {
        let collected = self.panes.values().map(|collected| &collected.pane);
        collected.chain(&self.spare).map(Pane::bytes).sum()
    }
}
