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
    values: Vec<Total>,
}

/// The number `low + carry * 2^128`. A sum may leave 128 bits and return, so that the order of rows does not matter.
#[derive(Debug, Clone, Copy, Default)]
struct Total {
    is_set: bool,
    low: i128,
    carry: i64,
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

    fn accumulate(&mut self, slot: usize, value: i128, carry: i64) {
        let total = &mut self.values[slot];
        total.low = match self.function {
            _ if !std::mem::replace(&mut total.is_set, true) => value,
            Function::Min => total.low.min(value),
            Function::Max => total.low.max(value),
            _ => {
                let (sum, wraps) = total.low.overflowing_add(value);
                total.carry = total.carry.saturating_add(i64::from(wraps) * value.signum() as i64);
                sum
            }
        };
        total.carry = total.carry.saturating_add(carry);
    }
}

impl Accumulator for Decimals {
    fn resize(&mut self, groups: usize) {
        self.values.resize(groups, Total::default());
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = argument.as_primitive::<Decimal128Type>().values();
        rows.for_each(slots, |row, slot| self.accumulate(slot, values[row], 0));
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        let total = downcast::<Decimals>(accumulator).values[from];
        if total.is_set {
            self.accumulate(slot, total.low, total.carry);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let totals = slots.iter().map(|&slot| self.values[slot as usize]);
        let values = totals.map(|total| {
            total
                .is_set
                .then_some(if total.carry == 0 { total.low } else { OVERFLOWED })
        });
        overflow::exact_sums(&self.data_type, values)
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let Total { is_set, low, carry } = self.values[slot];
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
        let is_set = tag != 0;
        self.values[slot] = Total { is_set, low, carry };
        Some(())
    }

    fn bytes(&self) -> usize {
        self.values.capacity() * size_of::<Total>()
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
        (0..4).for_each(|_| sums.accumulate(0, -(1 << 126), 0));
        assert_eq!(sums.finish(&[0]).as_primitive::<Decimal128Type>().value(0), 5);
    }
}
