//! The accumulators for FIRST_VALUE, LAST_VALUE and NTH_VALUE over append-only input. A *slot* is the index of a group
//! of the GROUP BY.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, Int64Array};

use super::accumulator::{Accumulator, AccumulatorInput, deserialize_option, downcast, serialize_option};
use crate::batch::DataType;
use crate::operators::groups::RowFormat;
use crate::plan::Function;
use crate::state::codec::{Reader, put_bytes};
use crate::timestamp;

/// Splits an argument of the form ROW(time, value) into its columns. A NULL time is replaced by the earliest time if
/// the `last` value is wanted, and otherwise by the latest, so that it never wins.
pub(super) fn times_and_values(argument: &ArrayRef, last: bool) -> (Int64Array, &ArrayRef) {
    let rows = argument.as_struct();
    let missing = if last { i64::MIN } else { i64::MAX };
    let times = timestamp::counts(rows.column(0));
    let times = Int64Array::from_iter_values(times.iter().map(|time| time.unwrap_or(missing)));
    (times, rows.column(1))
}

/// Keeps the value with the earliest time or, if `last`, with the latest. Among equal times, the first or the last row
/// to arrive wins.
#[derive(Debug)]
pub(super) struct FirstOrLast {
    last: bool,
    /// True if the argument is ROW(time, value).
    has_time_column: bool,
    format: RowFormat,
    values: Vec<Option<(i64, Box<[u8]>)>>,
}

impl FirstOrLast {
    pub(super) fn new(function: Function, data_type: &DataType) -> FirstOrLast {
        let descending = false;
        FirstOrLast {
            last: matches!(function, Function::LastValue | Function::LastByTime),
            has_time_column: matches!(function, Function::FirstByTime | Function::LastByTime),
            format: RowFormat::new([(data_type.clone(), descending)]),
            values: Vec::new(),
        }
    }

    fn accumulate(&mut self, slot: usize, time: i64, value: &[u8]) {
        let replaces = self.values[slot].as_ref().is_none_or(|(current_time, _)| {
            if self.last {
                time >= *current_time
            } else {
                time < *current_time
            }
        });
        if replaces {
            self.values[slot] = Some((time, value.into()));
        }
    }
}

impl Accumulator for FirstOrLast {
    fn resize(&mut self, groups: usize) {
        self.values.resize(groups, None);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let timed = self.has_time_column.then(|| times_and_values(argument, self.last));
        let (times, argument) = match &timed {
            Some((times, values)) => (&times.values()[..], *values),
            None => (rows.times, argument),
        };
        let values = self.format.rows(std::slice::from_ref(argument));
        rows.for_each(slots, |row, slot| {
            if argument.is_valid(row) {
                self.accumulate(slot, times.get(row).copied().unwrap_or(0), values.row(row).data());
            }
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        if let Some((time, value)) = &downcast::<FirstOrLast>(accumulator).values[from] {
            self.accumulate(slot, *time, value);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        // The row format has its own encoding for NULL.
        let null = self.format.null();
        let values = slots.iter().map(|&slot| match &self.values[slot as usize] {
            Some((_, value)) => &**value,
            None => &*null,
        });
        self.format.columns(values).remove(0)
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let (time, value) = match &self.values[slot] {
            Some((time, value)) => (Some(*time), &**value),
            None => (None, &[][..]),
        };
        serialize_option(time, bytes);
        put_bytes(bytes, value);
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let time = deserialize_option(reader)?;
        let value = reader.bytes()?;
        self.values[slot] = time.map(|time| (time, value.into()));
        Some(())
    }

    fn bytes(&self) -> usize {
        let values = self.values.iter().flatten().map(|(_, value)| value.len());
        self.values.capacity() * 32 + values.sum::<usize>()
    }
}

/// The nth value in arrival order.
#[derive(Debug)]
pub(super) struct NthValue {
    n: usize,
    format: RowFormat,
    /// The first n values of each group.
    values: Vec<Vec<Box<[u8]>>>,
}

impl NthValue {
    pub(super) fn new(n: u32, data_type: &DataType) -> NthValue {
        NthValue {
            n: n as usize,
            format: RowFormat::new([(data_type.clone(), false)]),
            values: Vec::new(),
        }
    }

    fn accumulate(&mut self, slot: usize, value: &[u8]) {
        if self.values[slot].len() < self.n {
            self.values[slot].push(value.into());
        }
    }
}

impl Accumulator for NthValue {
    fn resize(&mut self, groups: usize) {
        self.values.resize_with(groups, Vec::new);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = self.format.rows(std::slice::from_ref(argument));
        rows.for_each(slots, |row, slot| self.accumulate(slot, values.row(row).data()));
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        for value in &downcast::<NthValue>(accumulator).values[from] {
            self.accumulate(slot, value);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let null = self.format.null();
        let nth = |&slot: &u32| &**self.values[slot as usize].get(self.n.wrapping_sub(1)).unwrap_or(&null);
        self.format.columns(slots.iter().map(nth)).remove(0)
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&(self.values[slot].len() as u32).to_le_bytes());
        self.values[slot].iter().for_each(|value| put_bytes(bytes, value));
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let values = (0..reader.u32()?).map(|_| reader.bytes().map(Into::into));
        self.values[slot] = values.collect::<Option<_>>()?;
        Some(())
    }

    fn bytes(&self) -> usize {
        let values = self.values.iter().flatten().map(|value| 16 + value.len());
        self.values.capacity() * 24 + values.sum::<usize>()
    }
}
