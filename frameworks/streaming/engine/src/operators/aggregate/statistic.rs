//! The accumulators for mean, variance and standard deviation. A *slot* is the index of a group of the GROUP BY.

use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array};
use arrow_buffer::i256;

use super::accumulator::{Accumulator, AccumulatorInput, digits, downcast, floats};
use crate::batch::DataType;
use crate::plan::Statistic;
use crate::state::codec::Reader;

/// Ten to the power of a DECIMAL's scale, or 1 for an integer type.
pub(super) fn scale_factor(data_type: &DataType) -> i256 {
    match data_type {
        DataType::Decimal128(_, scale) => i256::from(10).wrapping_pow(scale.unsigned_abs().into()),
        _ => i256::ONE,
    }
}

/// The DOUBLE nearest to `numerator / denominator`. Both must be below 2^254, and the denominator must be positive.
pub(super) fn ratio(numerator: i256, denominator: i256) -> f64 {
    let (mut rest, mut divisor) = (numerator.wrapping_abs(), denominator);
    if rest.max(divisor) <= i256::from(1_i64 << f64::MANTISSA_DIGITS) || rest == i256::ZERO {
        return numerator.as_i128() as f64 / denominator.min(i128::MAX.into()).as_i128() as f64;
    }
    // Long division to 64 bits. A remainder sets the last bit (a sticky bit), which avoids double rounding.
    let shift = divisor.leading_zeros() as i32 - rest.leading_zeros() as i32;
    match shift > 0 {
        true => divisor = divisor << shift as u8,
        false => rest = rest << -shift as u8,
    }
    let mut quotient = 0_u64;
    for _ in 0..u64::BITS {
        let fits = rest >= divisor;
        quotient = quotient << 1 | u64::from(fits);
        rest = (if fits { rest.wrapping_sub(divisor) } else { rest }) << 1;
    }
    let magnitude = (quotient | u64::from(rest != i256::ZERO)) as f64 * 2_f64.powi(shift - 63);
    if numerator.is_negative() { -magnitude } else { magnitude }
}

/// Exact count, sum and sum of squares of integers or DECIMALs. It is independent of row order, and supports
/// retractions.
///
/// The stored state of a group is the count (i64), the sum (i256) and, except for the mean, the sum of squares (i256).
#[derive(Debug)]
pub(super) struct ExactMoments {
    statistic: Statistic,
    unit: i256,
    sums: Vec<(i64, i256)>,
    /// The sum of squares of each group. It stays empty if the statistic is the mean.
    squares: Vec<i256>,
}

impl ExactMoments {
    pub(super) fn new(statistic: Statistic, argument: &DataType) -> ExactMoments {
        ExactMoments {
            statistic,
            unit: scale_factor(argument),
            sums: Vec::new(),
            squares: Vec::new(),
        }
    }

    fn result(&self, slot: usize) -> Option<f64> {
        let (count, sum) = self.sums[slot];
        let divisor = Some(self.statistic.divisor(count)).filter(|divisor| *divisor > 0)?;
        let units = self.unit.wrapping_mul(count.into());
        let Some(squares) = self.squares.get(slot) else {
            return Some(ratio(sum, units));
        };
        let deviations = squares.wrapping_mul(count.into()).wrapping_sub(sum.wrapping_mul(sum));
        let variance = ratio(deviations, units.wrapping_mul(self.unit).wrapping_mul(divisor.into()));
        Some(self.statistic.of_variance(variance))
    }

    #[inline]
    fn add(&mut self, slot: usize, added_count: i64, added: i256, squared: impl FnOnce() -> i256) {
        let (count, sum) = &mut self.sums[slot];
        *count += added_count;
        *sum = sum.wrapping_add(added);
        if let Some(squares) = self.squares.get_mut(slot) {
            *squares = squares.wrapping_add(squared());
        }
    }
}

impl Accumulator for ExactMoments {
    fn resize(&mut self, groups: usize) {
        self.sums.resize(groups, (0, i256::ZERO));
        if self.statistic != Statistic::Mean {
            self.squares.resize(groups, i256::ZERO);
        }
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = digits(argument);
        rows.for_each(slots, |row, slot| {
            let (sign, value) = (rows.sign(row), values(row));
            let signed = i256::from(if sign < 0 { -value } else { value });
            self.add(slot, sign, signed, || signed.wrapping_mul(value.into()));
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        let other = downcast::<ExactMoments>(accumulator);
        let (count, sum) = other.sums[from];
        self.add(slot, count, sum, || other.squares[from]);
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let results = slots.iter().map(|&slot| self.result(slot as usize));
        Arc::new(results.collect::<Float64Array>())
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let (count, sum) = self.sums[slot];
        bytes.extend_from_slice(&count.to_le_bytes());
        bytes.extend_from_slice(&sum.to_le_bytes());
        if let Some(squares) = self.squares.get(slot) {
            bytes.extend_from_slice(&squares.to_le_bytes());
        }
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let count = reader.i64()?;
        let mut read_i256 = || Some(i256::from_le_bytes(reader.take(32)?.try_into().ok()?));
        self.sums[slot] = (count, read_i256()?);
        if let Some(squares) = self.squares.get_mut(slot) {
            *squares = read_i256()?;
        }
        Some(())
    }

    fn bytes(&self) -> usize {
        self.sums.capacity() * size_of::<(i64, i256)>() + self.squares.capacity() * size_of::<i256>()
    }
}

/// Count, mean and squared deviations of append-only DOUBLEs (Welford; merged as by Chan, Golub and LeVeque).
#[derive(Debug)]
pub(super) struct Moments {
    statistic: Statistic,
    values: Vec<(u64, f64, f64)>,
}

impl Moments {
    pub(super) fn new(statistic: Statistic) -> Moments {
        Moments {
            statistic,
            values: Vec::new(),
        }
    }

    fn result(&self, slot: usize) -> Option<f64> {
        let (count, _, squares) = self.values[slot];
        let divisor = self.statistic.divisor(count as i64);
        (divisor > 0).then(|| self.statistic.of_variance(squares / divisor as f64))
    }
}

impl Accumulator for Moments {
    fn resize(&mut self, groups: usize) {
        self.values.resize(groups, (0, 0.0, 0.0));
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = floats(argument);
        rows.for_each(slots, |row, slot| {
            let value = values(row);
            let (count, mean, squares) = &mut self.values[slot];
            *count += 1;
            let deviation = value - *mean;
            *mean += deviation / *count as f64;
            // The product is negative only if it overflows.
            *squares += (deviation * (value - *mean)).abs();
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        let (added_count, other_mean, other_squares) = downcast::<Moments>(accumulator).values[from];
        let (count, mean, squares) = &mut self.values[slot];
        let total = *count + added_count;
        if added_count == 0 {
            return;
        }
        if *count == 0 {
            (*count, *mean, *squares) = (added_count, other_mean, other_squares);
            return;
        }
        let mean_difference = other_mean - *mean;
        *squares +=
            other_squares + mean_difference * mean_difference * (*count as f64 * added_count as f64 / total as f64);
        *mean += mean_difference * (added_count as f64 / total as f64);
        *count = total;
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let results = slots.iter().map(|&slot| self.result(slot as usize));
        Arc::new(results.collect::<Float64Array>())
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let (count, mean, squares) = self.values[slot];
        for number in [count, mean.to_bits(), squares.to_bits()] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let count = reader.u64()?;
        let (mean, squares) = (f64::from_bits(reader.u64()?), f64::from_bits(reader.u64()?));
        self.values[slot] = (count, mean, squares);
        Some(())
    }

    fn bytes(&self) -> usize {
        self.values.capacity() * 24
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_rounded_once() {
        let wide = i256::from(10).wrapping_pow(50);
        for (numerator, denominator) in [
            (1, 3),
            (-15, 100),
            (7, 7),
            (0, 9),
            ((1_i64 << 53) - 1, 10),
            (2, 1_i64 << 52),
        ] {
            let found = ratio(
                wide.wrapping_mul(numerator.into()),
                wide.wrapping_mul(denominator.into()),
            );
            assert_eq!(found, numerator as f64 / denominator as f64);
        }
        // Just above the middle between two DOUBLEs.
        let middle = i256::from((1_i64 << 53) + 1).wrapping_mul(wide);
        assert_eq!(ratio(middle, wide), 9_007_199_254_740_992.0);
        assert_eq!(ratio(middle.wrapping_add(i256::ONE), wide), 9_007_199_254_740_994.0);
    }
}
