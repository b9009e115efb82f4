//! The accumulator for exact SUM, MIN and MAX of DECIMALs. A *slot* is the index of one GROUP BY group.

use arrow_array::ArrayRef;
use arrow_array::cast::AsArray;
use arrow_array::types::Decimal128Type;

use super::accumulator::{Accumulator, AccumulatorInput, downcast};
use super::wide_sum::WideSum;
use crate::batch::DataType;
use crate::expr::overflow::{self, OVERFLOWED};
use crate::plan::Function;
use crate::state::codec::Reader;

/// SUM, MIN or MAX over the unscaled values, which all have the same scale.
#[derive(Debug)]
pub(super) struct Decimals {
    function: Function,
    data_type: DataType,
    values: Vec<Option<WideSum>>,
}

/// The first byte of a stored total that is followed by a carry.
const WITH_CARRY: u8 = 2;

impl Decimals {
    /// `data_type` is the type of the result.
    pub(super) fn new(function: Function, data_type: &DataType) -> Decimals {
        Decimals {
            function,
            data_type: data_type.clone(),
            values: Vec::new(),
        }
    }

    fn accumulate(&mut self, slot: usize, value: WideSum) {
        match (&mut self.values[slot], &self.function) {
            (None, _) => self.values[slot] = Some(value),
            (Some(total), Function::Min) => total.low = i128::min(total.low, value.low),
            (Some(total), Function::Max) => total.low = i128::max(total.low, value.low),
            (Some(total), _) => total.add(value),
        }
    }
}

impl Accumulator for Decimals {
    fn resize(&mut self, groups: usize) {
        self.values.resize(groups, None);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = argument.as_primitive::<Decimal128Type>().values();
        rows.for_each(slots, |row, slot| self.accumulate(slot, values[row].into()));
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        if let Some(total) = downcast::<Decimals>(accumulator).values[from] {
            self.accumulate(slot, total);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let values = slots.iter().map(|&slot| self.values[slot as usize].map(WideSum::value));
        overflow::exact_sums(&self.data_type, values)
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let is_set = self.values[slot].is_some();
        let WideSum { low, high: carry } = self.values[slot].unwrap_or_default();
        let has_carry = carry != 0 || low == OVERFLOWED;
        bytes.push(if has_carry { WITH_CARRY } else { u8::from(is_set) });
        bytes.extend_from_slice(&low.to_le_bytes());
        if has_carry {
            bytes.extend_from_slice(&carry.to_le_bytes());
        }
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let (tag, low) = (reader.u8()?, reader.i128()?);
        let carry = match tag {
            WITH_CARRY => reader.i64()?,
            // An earlier release has lost this sum.
            _ if low == OVERFLOWED => i64::MAX,
            _ => 0,
        };
        self.values[slot] = (tag != 0).then_some(WideSum { low, high: carry });
        Some(())
    }

    fn bytes(&self) -> usize {
        self.values.capacity() * size_of::<Option<WideSum>>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_sum_keeps_its_carry() {
        // 2^128 + 5, as it is stored.
        let stored = [&[2, 5][..], &[0; 15], &[1], &[0; 7]].concat();
        let mut sums = Decimals::new(Function::Sum, &DataType::Decimal128(38, 0));
        sums.resize(1);
        sums.deserialize(0, &mut Reader(&stored)).unwrap();
        let mut written = Vec::new();
        sums.serialize(0, &mut written);
        assert_eq!(written, stored);
        assert_eq!(sums.finish(&[0]).null_count(), 1);
        (0..4).for_each(|_| sums.accumulate(0, (-(1_i128 << 126)).into()));
        assert_eq!(sums.finish(&[0]).as_primitive::<Decimal128Type>().value(0), 5);
    }
}
