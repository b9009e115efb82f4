//! SUM, mean, variance and standard deviation of DOUBLEs that can be retracted. The sums are exact, so a result depends
//! only on the remaining values. A *slot* is the index of one GROUP BY group.
//!
//! ```text
//! exact:   i64::MIN · is lost u8 · sum · sum of squares · count i64 · counts of NaN, +∞, −∞ i64
//! rounded: count i64 · sum, compensation, mean, squared deviations f64 · counts of NaN, +∞, −∞ i64
//! ```
//!
//! Older releases wrote the rounded form. A group keeps it until it changes, because the operator must then retract
//! exactly the result that it emitted before.

use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array};

use super::accumulator::{Accumulator, AccumulatorInput, downcast, floats};
use super::exact_float::{ExactFloat, scaled};
use crate::plan::Statistic;
use crate::state::codec::Reader;

const EXACT: i64 = i64::MIN;

#[derive(Debug, Clone, Default, PartialEq)]
struct Group {
    /// The number of finite values. Only they are in the sums.
    count: i64,
    /// The numbers of NaN, positive infinity and negative infinity.
    non_finite: [i64; 3],
    sum: ExactFloat,
    squares: ExactFloat,
    /// The sums of the rounded form, which replace the exact ones.
    rounded: Option<Box<[f64; 4]>>,
    /// True if the rounded sums had overflowed. The result is NaN until no finite value is left.
    is_lost: bool,
}

impl Group {
    fn accumulate(&mut self, sign: i64, value: f64, has_squares: bool) {
        self.make_exact(has_squares);
        if !value.is_finite() {
            let kind = if value.is_nan() {
                0
            } else {
                1 + usize::from(value < 0.0)
            };
            self.non_finite[kind] += sign;
            return;
        }
        self.count += sign;
        if self.is_lost {
            self.is_lost = self.count != 0;
            return;
        }
        self.sum.add(value, sign);
        if has_squares {
            self.squares.add_square(value, sign);
        }
    }

    #[inline]
    fn make_exact(&mut self, has_squares: bool) {
        let Some(rounded) = self.rounded.take() else { return };
        let [sum, compensation, mean, deviations] = *rounded;
        let used = if has_squares { &rounded[..] } else { &rounded[..2] };
        self.is_lost = used.iter().any(|number| !number.is_finite());
        if self.is_lost {
            return;
        }
        self.sum.add(sum, 1);
        self.sum.add(compensation, 1);
        if has_squares {
            // Σx² = Σ(x − m)² + 2mΣx − nm²
            let mut center = ExactFloat::default();
            center.add(mean, 1);
            self.squares.add(deviations, 1);
            self.squares.add_product(&center, &self.sum, 2);
            self.squares.add_product(&center, &center, -self.count);
        }
    }

    /// Computes `statistic`, or the sum if it is `None`.
    fn result(&self, statistic: Option<Statistic>) -> Option<f64> {
        let [nans, infinite, negative_infinite] = self.non_finite;
        let total = self.count + nans + infinite + negative_infinite;
        let divisor = statistic.map_or(total, |statistic| statistic.divisor(total));
        if divisor <= 0 {
            return None;
        }
        let spread = statistic.filter(|statistic| *statistic != Statistic::Mean);
        let is_undefined = nans != 0 || (infinite != 0 && negative_infinite != 0);
        if is_undefined || self.is_lost || (spread.is_some() && total != self.count) {
            return Some(f64::NAN);
        }
        if let Some(spread) = spread {
            return Some(self.spread(spread, divisor as f64));
        }
        let (sum, exponent) = match (infinite, negative_infinite, self.rounded.as_deref()) {
            (0, 0, None) => self.sum.rounded(),
            (0, 0, Some([sum, compensation, ..])) => (sum + compensation, 0),
            (0, ..) => (f64::NEG_INFINITY, 0),
            _ => (f64::INFINITY, 0),
        };
        Some(scaled(statistic.map_or(sum, |_| sum / total as f64), exponent))
    }

    fn spread(&self, statistic: Statistic, divisor: f64) -> f64 {
        if let Some([.., deviations]) = self.rounded.as_deref() {
            return statistic.of_variance(deviations.max(0.0) / divisor);
        }
        // nΣ(x − m)² = nΣx² − (Σx)²
        let mut deviations = ExactFloat::default();
        deviations.add_multiple(&self.squares, self.count);
        deviations.add_product(&self.sum, &self.sum, -1);
        let (mantissa, exponent) = deviations.rounded();
        let variance = mantissa.max(0.0) / (self.count as f64 * divisor);
        match statistic {
            Statistic::StddevSample | Statistic::StddevPopulation => scaled(variance.sqrt(), exponent / 2),
            _ => scaled(variance, exponent),
        }
    }
}

/// SUM or a statistic of DOUBLEs.
#[derive(Debug)]
pub(super) struct FloatMoments {
    statistic: Option<Statistic>,
    has_squares: bool,
    groups: Vec<Group>,
}

impl FloatMoments {
    /// Computes `statistic`, or the sum if it is `None`.
    pub(super) fn new(statistic: Option<Statistic>) -> FloatMoments {
        FloatMoments {
            statistic,
            has_squares: !matches!(statistic, None | Some(Statistic::Mean)),
            groups: Vec::new(),
        }
    }
}

impl Accumulator for FloatMoments {
    fn resize(&mut self, groups: usize) {
        self.groups.resize_with(groups, Group::default);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = floats(argument);
        rows.for_each(slots, |row, slot| {
            self.groups[slot].accumulate(rows.sign(row), values(row), self.has_squares);
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        let mut other = downcast::<FloatMoments>(accumulator).groups[from].clone();
        let group = &mut self.groups[slot];
        if *group == Group::default() {
            *group = other;
            return;
        }
        group.make_exact(self.has_squares);
        other.make_exact(self.has_squares);
        group.count += other.count;
        for (count, other) in group.non_finite.iter_mut().zip(other.non_finite) {
            *count += other;
        }
        group.sum.add_multiple(&other.sum, 1);
        group.squares.add_multiple(&other.squares, 1);
        group.is_lost |= other.is_lost;
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let result = |&slot: &u32| self.groups[slot as usize].result(self.statistic);
        Arc::new(slots.iter().map(result).collect::<Float64Array>())
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let group = &self.groups[slot];
        if let Some(rounded) = &group.rounded {
            bytes.extend_from_slice(&group.count.to_le_bytes());
            bytes.extend(rounded.iter().flat_map(|number| number.to_le_bytes()));
        } else {
            bytes.extend_from_slice(&EXACT.to_le_bytes());
            bytes.push(u8::from(group.is_lost));
            group.sum.serialize(bytes);
            group.squares.serialize(bytes);
            bytes.extend_from_slice(&group.count.to_le_bytes());
        }
        bytes.extend(group.non_finite.iter().flat_map(|count| count.to_le_bytes()));
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let mut group = Group {
            count: reader.i64()?,
            ..Group::default()
        };
        if group.count == EXACT {
            group.is_lost = reader.u8()? == 1;
            group.sum = ExactFloat::deserialize(reader)?;
            group.squares = ExactFloat::deserialize(reader)?;
            group.count = reader.i64()?;
        } else {
            let mut number = || reader.u64().map(f64::from_bits);
            group.rounded = Some(Box::new([number()?, number()?, number()?, number()?]));
        }
        group.non_finite = [reader.i64()?, reader.i64()?, reader.i64()?];
        self.groups[slot] = group;
        Some(())
    }

    fn bytes(&self) -> usize {
        let digits = |group: &Group| group.sum.heap_bytes() + group.squares.heap_bytes();
        self.groups.capacity() * size_of::<Group>() + self.groups.iter().map(digits).sum::<usize>()
    }
}
