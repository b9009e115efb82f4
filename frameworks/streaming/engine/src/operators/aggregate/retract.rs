//! Accumulators that support retractions, for aggregates over a changelog (a stream of insertions and retractions of
//! rows). A *slot* is the index of a group of the GROUP BY.
//!
//! Within an epoch (the interval between two snapshots), a retraction may arrive before its insertion. So counts can be
//! negative until the epoch ends.

use arrow_array::ArrayRef;

use super::accumulator::{Accumulator, AccumulatorInput, Count, digits, downcast};
use super::float_moments::FloatMoments;
use super::multiset::{Multiset, MultisetFunction};
use super::sketch::Percentile;
use super::statistic::ExactMoments;
use super::wide_sum::WideSum;
use crate::batch::DataType;
use crate::expr::overflow;
use crate::plan::{Aggregate, Function};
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
        ) => Box::new(FloatMoments::new(aggregate.function.statistic())),
        (Function::FirstValue | Function::LastValue | Function::NthValue(_), _) => {
            unreachable!("the planner rejects {} over retractions", aggregate.function.name())
        }
    }
}

/// Exact SUM of integers or DECIMALs. The result is NULL for an empty group and on overflow.
///
/// The stored state of a group is the count (i64) and the low part (i128). If the high part is not zero, [`WIDE`] and
/// the high part (i64) precede them.
#[derive(Debug)]
struct ExactSum {
    data_type: DataType,
    /// The number of values of each group, and their sum.
    sums: Vec<(i64, WideSum)>,
}

const WIDE: i64 = i64::MIN;

impl Accumulator for ExactSum {
    fn resize(&mut self, groups: usize) {
        self.sums.resize(groups, Default::default());
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = digits(argument);
        rows.for_each(slots, |row, slot| {
            let sign = rows.sign(row);
            let (count, sum) = &mut self.sums[slot];
            *count += sign;
            sum.add(values(row).wrapping_mul(sign.into()));
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        let (count, sum) = downcast::<ExactSum>(accumulator).sums[from];
        self.sums[slot].0 += count;
        self.sums[slot].1.add(sum);
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let sum = |&slot: &u32| {
            let (count, sum) = self.sums[slot as usize];
            (count != 0).then_some(sum.value())
        };
        overflow::exact_sums(&self.data_type, slots.iter().map(sum))
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        let (count, WideSum { high, low }) = self.sums[slot];
        if high != 0 {
            bytes.extend_from_slice(&WIDE.to_le_bytes());
            bytes.extend_from_slice(&high.to_le_bytes());
        }
        bytes.extend_from_slice(&count.to_le_bytes());
        bytes.extend_from_slice(&low.to_le_bytes());
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let (high, count) = match reader.i64()? {
            WIDE => (reader.i64()?, reader.i64()?),
            count => (0, count),
        };
        let low = reader.i128()?;
        self.sums[slot] = (count, WideSum { high, low });
        Some(())
    }

    fn bytes(&self) -> usize {
        self.sums.capacity() * size_of::<(i64, WideSum)>()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::Float64Array;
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
