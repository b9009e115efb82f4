//! The accumulator for exact SUM, MIN and MAX of DECIMALs. A *slot* is the index of one GROUP BY group.

use arrow_array::ArrayRef;
use arrow_array::cast::AsArray;
use arrow_array::types::Decimal128Type;

use super::accumulator::{Accumulator, AccumulatorInput, downcast};
use crate::batch::DataType;
use crate::expr::overflow::{self, OVERFLOWED};
use crate::plan::Function;
use crate::state::codec::Reader;

/// SUM, MIN or MAX over the unscaled values, which all have the same scale.
#[derive(Debug)]
pub(super) struct Decimals {
    function: Function,
    data_type: DataType,
    values: Vec<Option<i128>>,
}

impl Decimals {
    /// `data_type` is the type of the result.
    pub(super) fn new(function: Function, data_type: &DataType) -> Decimals {
        Decimals {
            function,
            data_type: data_type.clone(),
            values: Vec::new(),
        }
    }

    fn accumulate(&mut self, slot: usize, value: i128) {
        let current = &mut self.values[slot];
        *current = Some(match (*current, self.function) {
            (None, _) => value,
            (Some(current), Function::Min) => current.min(value),
            (Some(current), Function::Max) => current.max(value),
            (Some(current), _) if current == OVERFLOWED || value == OVERFLOWED => OVERFLOWED,
            (Some(current), _) => current.checked_add(value).unwrap_or(OVERFLOWED),
        });
    }
}

impl Accumulator for Decimals {
    fn resize(&mut self, groups: usize) {
        self.values.resize(groups, None);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = argument.as_primitive::<Decimal128Type>().values();
        rows.for_each(slots, |row, slot| self.accumulate(slot, values[row]));
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        if let Some(value) = downcast::<Decimals>(accumulator).values[from] {
            self.accumulate(slot, value);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let values = slots.iter().map(|&slot| self.values[slot as usize]);
        overflow::exact_sums(&self.data_type, values)
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.values[slot].is_some()));
        bytes.extend_from_slice(&self.values[slot].unwrap_or(0).to_le_bytes());
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let is_some = reader.u8()? == 1;
        self.values[slot] = is_some.then_some(reader.i128()?);
        Some(())
    }

    fn bytes(&self) -> usize {
        self.values.capacity() * size_of::<Option<i128>>()
    }
}
