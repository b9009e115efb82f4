//! Aggregates that support retractions by keeping a sorted multiset of each group's values: MIN, MAX, percentiles,
//! DISTINCT aggregates and others. A *slot* is the index of one GROUP BY group.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, Float64Array, Int64Array};
use arrow_buffer::i256;

use super::accumulator::{self, Accumulator, AccumulatorInput, digits, downcast};
use super::change_log::ChangeLogs;
use super::first_last::times_and_values;
use super::statistic::{ratio, scale_factor};
use crate::batch::DataType;
use crate::operators::groups::{RowFormat, canonical_doubles};
use crate::plan::Aggregate;
use crate::state::codec::{Reader, put_bytes};

/// A percentile's fraction is rounded to a multiple of 1 / `FRACTION_SCALE`, so that 0.7 is exactly seven tenths and
/// not the nearest DOUBLE.
const FRACTION_SCALE: i128 = 1_000_000_000_000_000;

/// The function computed from the multiset.
#[derive(Debug)]
pub(super) enum MultisetFunction {
    Count,
    /// The least value. A ROW whose first field is NULL is skipped.
    Least,
    /// The greatest value. A ROW whose first field is NULL is skipped.
    Greatest,
    Any,
    /// The value with the earliest time or, if `last`, with the latest. Ties go to the least value or, if `last`, to
    /// the greatest.
    ByTime {
        last: bool,
    },
    Percentile(f64),
    /// An aggregate whose accumulator cannot retract. It is recomputed from all values for each result.
    Recomputed(Aggregate),
}

/// The stored state of a group has an entry for each value: the value in the row format, and its count (i64). See
/// [`ChangeLogs`].
#[derive(Debug)]
pub(super) struct Multiset {
    function: MultisetFunction,
    format: RowFormat,
    values: Vec<BTreeMap<Box<[u8]>, i64>>,
    /// The total length of the values.
    size: usize,
    /// The number of values that were retracted more often than inserted.
    negatives: usize,
    changes: ChangeLogs,
}

impl Multiset {
    pub(super) fn new(function: MultisetFunction, argument: Option<&DataType>) -> Multiset {
        let types = match (&function, argument) {
            (MultisetFunction::ByTime { .. }, Some(DataType::Struct(fields))) => {
                vec![DataType::Int64, fields[1].data_type().clone()]
            }
            _ => argument.into_iter().cloned().collect(),
        };
        let descending = false;
        Multiset {
            function,
            format: RowFormat::new(types.into_iter().map(|data_type| (data_type, descending))),
            values: Vec::new(),
            size: 0,
            negatives: 0,
            changes: ChangeLogs::default(),
        }
    }

    /// The values of a group in ascending order, with their counts.
    fn entries(&self, slot: u32) -> impl DoubleEndedIterator<Item = (&[u8], i64)> {
        let values = self.values[slot as usize].iter().filter(|(_, count)| **count > 0);
        values.map(|(value, count)| (&**value, *count))
    }

    fn column<'a>(&self, values: impl Iterator<Item = Option<&'a [u8]>>) -> ArrayRef {
        let null = self.format.null();
        let mut columns = self.format.columns(values.map(|value| value.unwrap_or(&null)));
        columns.pop().expect("the value is the last column")
    }

    /// The two values around a percentile, and the weight of the upper one in units of 1 / [`FRACTION_SCALE`].
    fn neighbours(&self, slot: u32, fraction: f64) -> Option<([&[u8]; 2], i128)> {
        let count: i64 = self.entries(slot).map(|(_, count)| count).sum();
        let position = (fraction * FRACTION_SCALE as f64).round() as i128 * i128::from(count - 1);
        let (rank, weight) = (position / FRACTION_SCALE, position % FRACTION_SCALE);
        let mut seen = 0;
        let mut values = self.entries(slot);
        let (below, _) = values.find(|(_, count)| {
            seen += i128::from(*count);
            seen > rank
        })?;
        let is_same = weight == 0 || seen > rank + 1;
        Some(([below, if is_same { below } else { values.next()?.0 }], weight))
    }

    fn percentiles(&self, slots: &[u32], fraction: f64) -> ArrayRef {
        let found: Vec<_> = slots.iter().map(|&slot| self.neighbours(slot, fraction)).collect();
        let side = |side: usize| self.column(found.iter().map(|found| found.map(|(values, _)| values[side])));
        let (below, above) = (side(0), side(1));
        let interpolate: Box<dyn Fn(usize, i128) -> f64> = match below.as_primitive_opt::<Float64Type>() {
            Some(below) => Box::new(|row, weight| {
                let (below, above) = (below.value(row), above.as_primitive::<Float64Type>().value(row));
                let weight = weight as f64 / FRACTION_SCALE as f64;
                if below == above {
                    below
                } else {
                    below * (1.0 - weight) + above * weight
                }
            }),
            None => {
                let (units, below, above) = (scale_factor(below.data_type()), digits(&below), digits(&above));
                let times = |value: i128, parts: i128| i256::from(value).wrapping_mul(parts.into());
                Box::new(move |row, weight| {
                    let parts = times(below(row), FRACTION_SCALE - weight).wrapping_add(times(above(row), weight));
                    ratio(parts, units.wrapping_mul(FRACTION_SCALE.into()))
                })
            }
        };
        let results = found.iter().enumerate();
        let results = results.map(|(row, found)| found.map(|(_, weight)| interpolate(row, weight)));
        Arc::new(results.collect::<Float64Array>())
    }

    fn recomputed(&self, slots: &[u32], aggregate: &Aggregate) -> ArrayRef {
        let (mut groups, mut values) = (Vec::new(), Vec::new());
        for (group, &slot) in (0..).zip(slots) {
            for (value, count) in self.entries(slot) {
                let count = if aggregate.distinct { 1 } else { count as usize };
                groups.extend(std::iter::repeat_n(group, count));
                values.extend(std::iter::repeat_n(Some(value), count));
            }
        }
        let values = self.column(values.into_iter());
        let without_distinct = Aggregate {
            distinct: false,
            ..aggregate.clone()
        };
        let mut accumulator = accumulator::new(&without_distinct, Some(values.data_type()));
        accumulator.resize(slots.len());
        accumulator.update(&groups, &AccumulatorInput::unfiltered(Some(&values)));
        accumulator.finish(&(0..slots.len() as u32).collect::<Vec<_>>())
    }

    fn accumulate(&mut self, slot: usize, value: &[u8], delta: i64) {
        self.changes.record(slot, |bytes| put_entry(bytes, value, delta));
        let values = &mut self.values[slot];
        let before = match values.get_mut(value) {
            Some(count) => std::mem::replace(count, *count + delta),
            None => {
                self.size += value.len();
                values.insert(value.into(), delta);
                0
            }
        };
        if before + delta == 0 {
            values.remove(value);
            self.size -= value.len();
        }
        self.negatives = self.negatives + usize::from(before + delta < 0) - usize::from(before < 0);
    }
}

fn put_entry(bytes: &mut Vec<u8>, value: &[u8], count: i64) {
    put_bytes(bytes, value);
    bytes.extend_from_slice(&count.to_le_bytes());
}

impl Accumulator for Multiset {
    fn resize(&mut self, groups: usize) {
        for (value, count) in self.values.iter().skip(groups).flatten() {
            self.size -= value.len();
            self.negatives -= usize::from(*count < 0);
        }
        self.values.resize_with(groups, BTreeMap::new);
        self.changes.truncate(groups);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        // Rows in which `null_source` is NULL are skipped.
        let (columns, null_source) = match (&self.function, argument.as_struct_opt()) {
            (MultisetFunction::ByTime { last }, _) => {
                let (times, values) = times_and_values(argument, *last);
                (vec![Arc::new(times) as ArrayRef, Arc::clone(values)], values)
            }
            (MultisetFunction::Least | MultisetFunction::Greatest, Some(rows)) => {
                (vec![Arc::clone(argument)], rows.columns().first().unwrap_or(argument))
            }
            _ => (vec![canonical_doubles(argument)], argument),
        };
        let values = self.format.rows(&columns);
        rows.for_each(slots, |row, slot| {
            if null_source.is_valid(row) {
                self.accumulate(slot, values.row(row).data(), rows.sign(row));
            }
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        for (value, count) in &downcast::<Multiset>(accumulator).values[from] {
            self.accumulate(slot, value, *count);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        match &self.function {
            MultisetFunction::Count => {
                let count = |&slot: &u32| match self.negatives {
                    0 => self.values[slot as usize].len() as i64,
                    _ => self.entries(slot).count() as i64,
                };
                Arc::new(Int64Array::from_iter_values(slots.iter().map(count)))
            }
            MultisetFunction::Least | MultisetFunction::Any | MultisetFunction::ByTime { last: false } => {
                self.column(slots.iter().map(|&slot| Some(self.entries(slot).next()?.0)))
            }
            MultisetFunction::Greatest | MultisetFunction::ByTime { last: true } => {
                self.column(slots.iter().map(|&slot| Some(self.entries(slot).next_back()?.0)))
            }
            MultisetFunction::Percentile(fraction) => self.percentiles(slots, *fraction),
            MultisetFunction::Recomputed(aggregate) => self.recomputed(slots, aggregate),
        }
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let values = &self.values[slot];
        bytes.extend_from_slice(&(values.len() as u32).to_le_bytes());
        for (value, count) in values {
            put_entry(bytes, value, *count);
        }
    }

    fn snapshot(&mut self, slot: usize, is_base: bool, bytes: &mut Vec<u8>) {
        if !self.changes.snapshot(slot, self.values[slot].len(), is_base, bytes) {
            self.serialize(slot, bytes);
        }
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let clear = || {
            for (value, count) in std::mem::take(&mut self.values[slot]) {
                self.size -= value.len();
                self.negatives -= usize::from(count < 0);
            }
        };
        for _ in 0..self.changes.restore(slot, reader, clear)? {
            let (value, count) = (reader.bytes()?, reader.i64()?);
            self.accumulate(slot, value, count);
        }
        Some(())
    }

    fn bytes(&self) -> usize {
        // A tree's first node takes 280 bytes. Further nodes are about two thirds full.
        let trees = self.values.iter().filter(|values| !values.is_empty());
        let trees: usize = trees.map(|values| (values.len() * 40).max(280)).sum();
        self.values.capacity() * 24 + trees + self.size + self.changes.bytes()
    }

    fn has_unmatched(&self, slot: usize) -> bool {
        self.negatives > 0 && self.values[slot].values().any(|count| *count < 0)
    }

    fn stored_values(&self) -> u64 {
        self.values.iter().map(|values| values.len() as u64).sum()
    }
}
