//! The accumulator for AVG over append-only input. It keeps one state for each group of a GROUP BY, indexed by the
//! group's number (its *slot*).

use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array};

use super::accumulator::{Accumulator, AccumulatorInput, downcast, floats};
use crate::state::codec::Reader;

/// Divides the sum by the count, so the average of integers is exact while their sum is below 2^53.
#[derive(Debug, Default)]
pub(super) struct Average {
    groups: Vec<Group>,
}

/// The state of one group. The mean is stored beside the sum, because after a restore the operator must retract exactly
/// the result that it last emitted, bit for bit.
#[derive(Debug, Default, Clone, Copy)]
struct Group {
    count: u64,
    mean: f64,
    sum: f64,
}

impl Group {
    fn add(&mut self, added: Group) {
        if self.count == 0 {
            *self = added;
        } else if added.count > 0 {
            self.count += added.count;
            self.sum += added.sum;
            let share = added.count as f64 / self.count as f64;
            self.mean = match self.sum.is_finite() {
                true => self.sum / self.count as f64,
                // The mean of finite values is finite, also where their sum overflows.
                false => self.mean * (1.0 - share) + added.mean * share,
            };
        }
    }
}

impl Accumulator for Average {
    fn resize(&mut self, groups: usize) {
        self.groups.resize(groups, Group::default());
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = floats(argument);
        rows.for_each(slots, |row, slot| {
            let value = values(row);
            self.groups[slot].add(Group {
                count: 1,
                mean: value,
                sum: value,
            });
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        self.groups[slot].add(downcast::<Average>(accumulator).groups[from]);
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let groups = slots.iter().map(|&slot| self.groups[slot as usize]);
        Arc::new(
            groups
                .map(|group| (group.count > 0).then_some(group.mean))
                .collect::<Float64Array>(),
        )
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let Group { count, mean, sum } = self.groups[slot];
        for number in [count, mean.to_bits(), sum.to_bits()] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let count = reader.u64()?;
        let (mean, stored) = (f64::from_bits(reader.u64()?), f64::from_bits(reader.u64()?));
        // Older versions stored the sum of squared deviations where the sum is now. In such state, the stored number
        // does not yield the mean, so the sum is computed from the mean.
        let is_sum = stored / count as f64 == mean;
        let sum = if is_sum { stored } else { mean * count as f64 };
        self.groups[slot] = Group { count, mean, sum };
        Some(())
    }

    fn bytes(&self) -> usize {
        self.groups.capacity() * size_of::<Group>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(value: f64) -> Group {
        Group {
            count: 1,
            mean: value,
            sum: value,
        }
    }

    #[test]
    fn state_of_older_versions_keeps_its_result_and_continues() {
        let old: Vec<u8> = [4, 2.5_f64.to_bits(), 5.0_f64.to_bits()].map(u64::to_le_bytes).concat();
        let mut average = Average::default();
        average.resize(1);
        average.deserialize(0, &mut Reader(&old)).unwrap();
        assert_eq!(average.groups[0].mean, 2.5);
        average.groups[0].add(of(5.0));
        assert_eq!(average.groups[0].mean, 3.0);
    }

    #[test]
    fn a_sum_that_overflows_has_a_finite_mean() {
        for (values, mean) in [([f64::MAX, f64::MAX], f64::MAX), ([f64::INFINITY, 1.0], f64::INFINITY)] {
            let mut group = Group::default();
            values.into_iter().for_each(|value| group.add(of(value)));
            assert_eq!(group.mean, mean);
        }
    }
}
