//! Accumulators that support retractions, for aggregates over a changelog (a stream of insertions and retractions of
//! rows). A *slot* is the index of a group of the GROUP BY.
//!
//! Within an epoch (the interval between two snapshots), a retraction may arrive before its insertion. So counts can be
//! negative until the epoch ends.

use std::sync::Arc;

use arrow_array::{ArrayRef, Float64Array, Int64Array};

use super::accumulator::{Accumulator, AccumulatorInput, Count, digits, downcast, floats};
use super::decimal::decimal_column;
use super::multiset::{Multiset, MultisetFunction};
use super::sketch::Percentile;
use super::statistic::ExactMoments;
use crate::batch::DataType;
use crate::plan::{Aggregate, Function, Statistic};
use crate::state::codec::Reader;

pub(super) fn new(aggregate: &Aggregate, argument: Option<&DataType>) -> Box<dyn Accumulator> {
    let is_float = argument == Some(&DataType::Float64);
    let all_values = |function| Box::new(Multiset::new(function, argument));
    match (aggregate.function, argument) {
        (Function::Count, _) if aggregate.distinct => all_values(MultisetFunction::Count),
        (Function::Count, _) => Box::<Count>::default(),
        (Function::Min, _) => all_values(MultisetFunction::Least),
        (Function::Max, _) => all_values(MultisetFunction::Greatest),
        (Function::AnyValue, _) => all_values(MultisetFunction::Any),
        (Function::FirstByTime, _) => all_values(MultisetFunction::ByTime { last: false }),
        (Function::LastByTime, _) => all_values(MultisetFunction::ByTime { last: true }),
        (Function::Percentile(fraction), _) => all_values(MultisetFunction::Percentile(fraction)),
        (Function::ApproximatePercentile(fraction), _) => Box::new(Percentile::new(fraction)),
        (Function::Collect(_), _) => all_values(MultisetFunction::Recomputed(aggregate.clone())),
        (Function::Sum | Function::Statistic(_), _) if aggregate.distinct => {
            all_values(MultisetFunction::Recomputed(aggregate.clone()))
        }
        (Function::Sum, _) if !is_float => Box::new(ExactSum {
            data_type: aggregate.data_type.clone(),
            sums: Vec::new(),
        }),
        (Function::Statistic(statistic), Some(argument)) if !is_float => {
            Box::new(ExactMoments::new(statistic, argument))
        }
        (
            Function::Sum
            | Function::Avg
            | Function::StddevSample
            | Function::StddevPopulation
            | Function::Statistic(_),
            _,
        ) => Box::new(Moments {
            statistic: aggregate.function.statistic(),
            values: Vec::new(),
        }),
        (Function::FirstValue | Function::LastValue | Function::NthValue(_), _) => {
            unreachable!("the planner rejects {} over retractions", aggregate.function.name())
        }
    }
}

/// Exact SUM of integers or DECIMALs. The result is NULL for an empty group and on overflow.
#[derive(Debug)]
struct ExactSum {
    data_type: DataType,
    /// The count and the sum of each group. The sum uses wrapping arithmetic, so a later retraction undoes an overflow.
    sums: Vec<(i64, i128)>,
}

impl ExactSum {
    fn accumulate(&mut self, slot: usize, sign: i64, value: i128) {
        let (count, sum) = &mut self.sums[slot];
        *count += sign;
        *sum = sum.wrapping_add(value.wrapping_mul(i128::from(sign)));
    }
}

impl Accumulator for ExactSum {
    fn resize(&mut self, groups: usize) {
        self.sums.resize(groups, (0, 0));
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = digits(argument);
        rows.for_each(slots, |row, slot| self.accumulate(slot, rows.sign(row), values(row)));
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        let (added_count, added) = downcast::<ExactSum>(accumulator).sums[from];
        let (count, sum) = &mut self.sums[slot];
        *count += added_count;
        *sum = sum.wrapping_add(added);
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let sum = |slot: u32| Some(self.sums[slot as usize]).filter(|(count, _)| *count != 0);
        let sums = slots.iter().map(|&slot| sum(slot).map(|(_, sum)| sum));
        if matches!(self.data_type, DataType::Decimal128(..)) {
            return decimal_column(&self.data_type, sums);
        }
        Arc::new(sums.map(|sum| i64::try_from(sum?).ok()).collect::<Int64Array>())
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let (count, sum) = self.sums[slot];
        bytes.extend_from_slice(&count.to_le_bytes());
        bytes.extend_from_slice(&sum.to_le_bytes());
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        self.sums[slot] = (reader.i64()?, reader.i128()?);
        Some(())
    }

    fn bytes(&self) -> usize {
        self.sums.capacity() * size_of::<(i64, i128)>()
    }
}

/// Running statistics of a group's DOUBLEs. NaN and infinities are counted separately, because they could not be
/// subtracted from a sum.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct FloatStats {
    count: i64,
    /// The sum and its compensation term (Neumaier).
    sum: f64,
    compensation: f64,
    /// The mean and the squared deviations from it (Welford).
    mean: f64,
    squares: f64,
    /// The numbers of NaN, positive infinity and negative infinity.
    non_finite: [i64; 3],
}

impl FloatStats {
    fn add(&mut self, value: f64) {
        let sum = self.sum + value;
        self.compensation += match self.sum.abs() >= value.abs() {
            true => (self.sum - sum) + value,
            false => (value - sum) + self.sum,
        };
        self.sum = sum;
    }

    fn accumulate(&mut self, sign: i64, value: f64) {
        if !value.is_finite() {
            let kind = if value.is_nan() {
                0
            } else {
                1 + usize::from(value < 0.0)
            };
            self.non_finite[kind] += sign;
            return;
        }
        self.add(value * sign as f64);
        let deviation = value - self.mean;
        self.count += sign;
        if self.count == 0 {
            // Discard the accumulated rounding error with the last value.
            (self.sum, self.compensation, self.mean, self.squares) = (0.0, 0.0, 0.0, 0.0);
            return;
        }
        self.mean += sign as f64 * deviation / self.count as f64;
        self.squares += sign as f64 * deviation * (value - self.mean);
    }

    /// Computes `statistic`, or the sum if it is `None`.
    fn result(&self, statistic: Option<Statistic>) -> Option<f64> {
        let [nans, infinite, negative_infinite] = self.non_finite;
        let total = self.count + nans + infinite + negative_infinite;
        let divisor = statistic.map_or(total, |statistic| statistic.divisor(total));
        if divisor <= 0 {
            return None;
        }
        let is_spread = !matches!(statistic, None | Some(Statistic::Mean));
        if nans != 0 || (infinite != 0 && negative_infinite != 0) || (is_spread && total != self.count) {
            return Some(f64::NAN);
        }
        let sum = match (infinite, negative_infinite) {
            (0, 0) => self.sum + self.compensation,
            (0, _) => f64::NEG_INFINITY,
            _ => f64::INFINITY,
        };
        Some(match statistic {
            None => sum,
            Some(Statistic::Mean) => sum / total as f64,
            Some(spread) => spread.of_variance(self.squares.max(0.0) / divisor as f64),
        })
    }
}

/// SUM or a statistic of DOUBLEs.
#[derive(Debug)]
struct Moments {
    statistic: Option<Statistic>,
    values: Vec<FloatStats>,
}

impl Accumulator for Moments {
    fn resize(&mut self, groups: usize) {
        self.values.resize(groups, FloatStats::default());
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = floats(argument);
        rows.for_each(slots, |row, slot| {
            self.values[slot].accumulate(rows.sign(row), values(row))
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        let other = downcast::<Moments>(accumulator).values[from];
        let stats = &mut self.values[slot];
        for (count, other) in stats.non_finite.iter_mut().zip(other.non_finite) {
            *count += other;
        }
        let total = stats.count + other.count;
        if other.count == 0 || total == 0 {
            return;
        }
        stats.add(other.sum);
        stats.compensation += other.compensation;
        let mean_difference = other.mean - stats.mean;
        stats.squares += other.squares
            + mean_difference * mean_difference * (stats.count as f64 * other.count as f64 / total as f64);
        stats.mean += mean_difference * (other.count as f64 / total as f64);
        stats.count = total;
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let results = slots
            .iter()
            .map(|&slot| self.values[slot as usize].result(self.statistic));
        Arc::new(results.collect::<Float64Array>())
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let stats = &self.values[slot];
        bytes.extend_from_slice(&stats.count.to_le_bytes());
        for number in [stats.sum, stats.compensation, stats.mean, stats.squares] {
            bytes.extend_from_slice(&number.to_bits().to_le_bytes());
        }
        for count in stats.non_finite {
            bytes.extend_from_slice(&count.to_le_bytes());
        }
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let count = reader.i64()?;
        let mut number = || reader.u64().map(f64::from_bits);
        let (sum, compensation, mean, squares) = (number()?, number()?, number()?, number()?);
        self.values[slot] = FloatStats {
            count,
            sum,
            compensation,
            mean,
            squares,
            non_finite: [reader.i64()?, reader.i64()?, reader.i64()?],
        };
        Some(())
    }

    fn bytes(&self) -> usize {
        self.values.capacity() * size_of::<FloatStats>()
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::cast::AsArray;
    use arrow_array::types::Float64Type;

    use super::*;

    /// The result of one group after each step.
    fn results(function: Function, distinct: bool, steps: &[(f64, i8)]) -> Vec<Option<f64>> {
        let data_type = match function {
            Function::Count => DataType::Int64,
            _ => DataType::Float64,
        };
        let aggregate = Aggregate {
            function,
            argument: Some(0),
            distinct,
            filter: None,
            data_type,
        };
        let mut accumulator = new(&aggregate, Some(&DataType::Float64));
        accumulator.resize(1);
        let step = |&(value, operation): &(f64, i8)| {
            let argument: ArrayRef = Arc::new(Float64Array::from(vec![value]));
            let rows = AccumulatorInput {
                argument: Some(&argument),
                filter: None,
                times: &[],
                operations: &[operation],
            };
            accumulator.update(&[0], &rows);
            // Round-trip the state through serialization.
            let mut bytes = Vec::new();
            accumulator.serialize(0, &mut bytes);
            let mut reader = Reader(&bytes);
            accumulator.deserialize(0, &mut reader).unwrap();
            assert!(reader.is_empty());
            let result = arrow_cast::cast(&accumulator.finish(&[0]), &DataType::Float64).unwrap();
            result.as_primitive::<Float64Type>().iter().next().flatten()
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn retractions_undo_insertions() {
        let steps = [
            (1.0, 1),
            (f64::INFINITY, 1),
            (f64::INFINITY, -1),
            (3.0, 1),
            (1.0, -1),
            (3.0, -1),
        ];
        let some = |values: [f64; 5]| values.into_iter().map(Some).chain([None]).collect::<Vec<_>>();
        assert_eq!(
            results(Function::Sum, false, &steps),
            some([1.0, f64::INFINITY, 1.0, 4.0, 3.0])
        );
        assert_eq!(
            results(Function::Avg, false, &steps),
            some([1.0, f64::INFINITY, 1.0, 2.0, 3.0])
        );
        assert_eq!(
            results(Function::Max, false, &steps),
            some([1.0, f64::INFINITY, 1.0, 3.0, 3.0])
        );
        assert_eq!(results(Function::Min, false, &steps), some([1.0, 1.0, 1.0, 1.0, 3.0]));
        let counts = |distinct, steps: &[(f64, i8)]| results(Function::Count, distinct, steps);
        assert_eq!(
            counts(true, &[(2.0, 1), (2.0, 1), (2.0, -1), (2.0, -1)]),
            [1.0, 1.0, 1.0, 0.0].map(Some)
        );
        assert_eq!(
            counts(false, &[(2.0, -1), (2.0, 1), (2.0, 1)]),
            [-1.0, 0.0, 1.0].map(Some)
        );
        let deviations = results(
            Function::StddevSample,
            false,
            &[(1.0, 1), (3.0, 1), (3.0, -1), (3.0, 1)],
        );
        assert_eq!(deviations, [None, Some(2.0_f64.sqrt()), None, Some(2.0_f64.sqrt())]);
        // The sum is right in the end, although a double cannot represent it in between.
        let sums = results(Function::Sum, false, &[(1e20, 1), (1.0, 1), (1e20, -1)]);
        assert_eq!(sums, [Some(1e20), Some(1e20), Some(1.0)]);
    }
}
