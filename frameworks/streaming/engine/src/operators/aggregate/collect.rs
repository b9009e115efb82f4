//! The accumulators for ARRAY_AGG, and for MIN and MAX of ROW, BYTES and TIME values. Both keep values in Arrow's row
//! format, whose bytes sort like the values. A *slot* is the index of a group of the GROUP BY.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, ListArray};
use arrow_buffer::OffsetBuffer;
use std::sync::Arc;

use super::accumulator::{Accumulator, AccumulatorInput, downcast};
use super::change_log::ChangeLogs;
use crate::batch::DataType;
use crate::operators::groups::{RowFormat, canonical_doubles};
use crate::plan::Order;
use crate::state::codec::{Reader, put_bytes};

/// Collects the values of a group into an array, in arrival order or by ORDER BY. Each entry has the sort keys, then
/// the value.
#[derive(Debug)]
pub(super) struct Collect {
    order: Order,
    distinct: bool,
    data_type: DataType,
    format: RowFormat,
    values: Vec<Vec<Box<[u8]>>>,
    changes: ChangeLogs,
}

impl Collect {
    /// `argument` is a ROW of the sort keys and the value.
    pub(super) fn new(argument: Option<&DataType>, data_type: &DataType, order: Order, distinct: bool) -> Collect {
        let fields = match argument {
            Some(DataType::Struct(fields)) => fields.iter().map(|field| field.data_type().clone()).collect(),
            _ => Vec::new(),
        };
        Collect {
            order,
            distinct,
            data_type: data_type.clone(),
            format: RowFormat::new(
                (0..)
                    .zip(fields)
                    .map(|(index, field)| (field, order.is_descending(index))),
            ),
            values: Vec::new(),
            changes: ChangeLogs::default(),
        }
    }

    fn push(&mut self, slot: usize, value: &[u8]) {
        self.changes.record(slot, |bytes| put_bytes(bytes, value));
        self.values[slot].push(value.into());
    }

    fn result(&self, slot: usize) -> Vec<&[u8]> {
        let mut values: Vec<&[u8]> = self.values[slot].iter().map(AsRef::as_ref).collect();
        if self.order.columns > 0 || self.distinct {
            values.sort_unstable();
        }
        if self.distinct {
            values.dedup();
        }
        values
    }
}

impl Accumulator for Collect {
    fn resize(&mut self, groups: usize) {
        self.values.resize_with(groups, Vec::new);
        self.changes.truncate(groups);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let columns: Vec<ArrayRef> = argument.as_struct().columns().iter().map(canonical_doubles).collect();
        let values = self.format.rows(&columns);
        rows.for_each(slots, |row, slot| self.push(slot, values.row(row).data()));
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        for value in &downcast::<Collect>(accumulator).values[from] {
            self.push(slot, value);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let results: Vec<Vec<&[u8]>> = slots.iter().map(|slot| self.result(*slot as usize)).collect();
        let offsets = OffsetBuffer::from_lengths(results.iter().map(Vec::len));
        let values = self.format.columns(results.iter().flatten().copied()).pop();
        let nulls = results.iter().map(|values| !values.is_empty()).collect::<Vec<_>>();
        match (&self.data_type, values) {
            (DataType::List(item), Some(values)) => {
                Arc::new(ListArray::new(Arc::clone(item), offsets, values, Some(nulls.into())))
            }
            (other, _) => arrow_array::new_null_array(other, slots.len()),
        }
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&(self.values[slot].len() as u32).to_le_bytes());
        self.values[slot].iter().for_each(|value| put_bytes(bytes, value));
    }

    fn snapshot(&mut self, slot: usize, is_base: bool, bytes: &mut Vec<u8>) {
        if !self.changes.snapshot(slot, self.values[slot].len(), is_base, bytes) {
            self.serialize(slot, bytes);
        }
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        for _ in 0..self.changes.restore(slot, reader, || self.values[slot] = Vec::new())? {
            self.push(slot, reader.bytes()?);
        }
        Some(())
    }

    fn bytes(&self) -> usize {
        let lists = self.values.iter().map(|values| values.capacity() * 16);
        let values = self.values.iter().flatten().map(|value| value.len());
        self.values.capacity() * 24 + lists.chain(values).sum::<usize>() + self.changes.bytes()
    }

    fn stored_values(&self) -> u64 {
        self.values.iter().map(|values| values.len() as u64).sum()
    }
}

/// MIN or MAX in the row format. ROWs are compared field by field.
#[derive(Debug)]
pub(super) struct RowMinMax {
    data_type: DataType,
    format: RowFormat,
    values: Vec<Option<Box<[u8]>>>,
}

impl RowMinMax {
    pub(super) fn new(data_type: &DataType, is_max: bool) -> RowMinMax {
        let fields = match data_type {
            DataType::Struct(fields) => fields.iter().map(|field| field.data_type().clone()).collect(),
            other => vec![other.clone()],
        };
        RowMinMax {
            data_type: data_type.clone(),
            // In descending order, NULL would come first.
            format: RowFormat::new(fields.into_iter().map(|field| (field, is_max))),
            values: Vec::new(),
        }
    }

    fn accumulate(&mut self, slot: usize, value: &[u8]) {
        if self.values[slot].as_ref().is_none_or(|current| value < &**current) {
            self.values[slot] = Some(value.into());
        }
    }
}

impl Accumulator for RowMinMax {
    fn resize(&mut self, groups: usize) {
        self.values.resize(groups, None);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let columns = argument
            .as_struct_opt()
            .map_or(std::slice::from_ref(argument), |rows| rows.columns());
        let values = self.format.rows(columns);
        rows.for_each(slots, |row, slot| {
            if columns.first().is_some_and(|first| first.is_valid(row)) {
                self.accumulate(slot, values.row(row).as_ref());
            }
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        if let Some(value) = &downcast::<RowMinMax>(accumulator).values[from] {
            self.accumulate(slot, value);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let null = self.format.null();
        let values = slots.iter().map(|slot| self.values[*slot as usize].as_deref());
        let mut columns = self.format.columns(values.clone().map(|value| value.unwrap_or(&null)));
        let nulls: Vec<bool> = values.map(|value| value.is_some()).collect();
        let DataType::Struct(fields) = &self.data_type else {
            return columns.remove(0);
        };
        let rows = arrow_array::StructArray::try_new(fields.clone(), columns, Some(nulls.into()));
        rows.map_or_else(
            |_| arrow_array::new_null_array(&self.data_type, slots.len()),
            |rows| Arc::new(rows) as ArrayRef,
        )
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.values[slot].is_some()));
        put_bytes(bytes, self.values[slot].as_deref().unwrap_or_default());
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let some = reader.u8()? == 1;
        let value = reader.bytes()?;
        self.values[slot] = some.then(|| value.into());
        Some(())
    }

    fn bytes(&self) -> usize {
        let values = self.values.iter().flatten().map(|value| value.len());
        self.values.capacity() * 16 + values.sum::<usize>()
    }
}
