//! The [`Accumulator`] trait, which computes an aggregate function. This file also has the accumulators for COUNT, and
//! for SUM, MIN and MAX over append-only input.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, Decimal128Type, Float64Type, Int32Type, Int64Type};
use arrow_array::{Array, ArrayRef, BooleanArray, Date32Array, Float64Array, Int32Array, Int64Array, StringArray};

use super::average::Average;
use super::collect::{Collect, RowMinMax};
use super::decimal::Decimals;
use super::first_last::{FirstOrLast, NthValue};
use super::multiset::{Multiset, MultisetFunction};
use super::sketch::Percentile;
use super::statistic::{ExactMoments, Moments};
use crate::batch::DataType;
use crate::expr::overflow;
use crate::plan::{Aggregate, Function, Statistic};
use crate::state::codec::{Reader, put_bytes};
use crate::timestamp;

/// The state of one aggregate function for all groups of a GROUP BY. Groups are numbered from 0, and the number of a
/// group is its *slot*.
pub(crate) trait Accumulator: Any + fmt::Debug {
    /// Sets the number of groups. New groups are empty.
    fn resize(&mut self, groups: usize);
    /// Adds each row to its group: `slots` has one slot per row. Skips rows that are filtered out or have a NULL
    /// argument.
    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>);
    /// Merges the group in slot `from` of `other` into the group in `slot`. Both accumulators must be for the same
    /// aggregate.
    fn merge(&mut self, slot: usize, other: &dyn Accumulator, from: usize);
    /// Computes the results of the groups in `slots`.
    fn finish(&self, slots: &[u32]) -> ArrayRef;
    /// Serializes the state of a group.
    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>);
    /// Writes a group to a snapshot: its whole state for a base, and otherwise at least its changes since the last call.
    fn snapshot(&mut self, slot: usize, is_base: bool, bytes: &mut Vec<u8>) {
        let _ = is_base;
        self.serialize(slot, bytes);
    }
    /// Deserializes the state of a group. Returns `None` if it is malformed.
    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()>;
    /// Returns true if the group is known to have a value that was retracted more often than inserted.
    fn has_unmatched(&self, slot: usize) -> bool {
        let _ = slot;
        false
    }
    /// The approximate memory size.
    fn bytes(&self) -> usize;
    /// The number of values stored for all groups, for an accumulator that stores a collection. Otherwise 0.
    fn stored_values(&self) -> u64 {
        0
    }
}

#[derive(Debug)]
pub(crate) struct AccumulatorInput<'a> {
    /// The aggregate's argument.
    pub(crate) argument: Option<&'a ArrayRef>,
    /// The FILTER clause: rows where it is not TRUE are skipped.
    pub(crate) filter: Option<&'a BooleanArray>,
    /// The event times of the rows, or their arrival order if they have none.
    pub(crate) times: &'a [i64],
    /// The changelog operation of each row; empty for append-only input. See [`crate::changes`].
    pub(crate) operations: &'a [i8],
}

impl<'a> AccumulatorInput<'a> {
    /// Unfiltered, append-only rows in arrival order.
    pub(crate) fn unfiltered(argument: Option<&'a ArrayRef>) -> AccumulatorInput<'a> {
        AccumulatorInput {
            argument,
            filter: None,
            times: &[],
            operations: &[],
        }
    }

    fn includes(&self, row: usize) -> bool {
        self.filter
            .is_none_or(|filter| filter.is_valid(row) && filter.value(row))
            && self.argument.is_none_or(|argument| argument.is_valid(row))
    }

    /// 1 for an insertion, -1 for a retraction.
    #[inline]
    pub(super) fn sign(&self, row: usize) -> i64 {
        self.operations
            .get(row)
            .map_or(1, |operation| i64::from(operation.signum()))
    }

    fn includes_all(&self) -> bool {
        self.filter.is_none() && self.argument.is_none_or(|argument| argument.null_count() == 0)
    }

    /// Calls `visit` with the index and slot of every row that is not skipped.
    #[inline]
    pub(super) fn for_each(&self, slots: &[u32], mut visit: impl FnMut(usize, usize)) {
        if self.includes_all() {
            slots
                .iter()
                .enumerate()
                .for_each(|(row, &slot)| visit(row, slot as usize));
        } else {
            let included = slots.iter().enumerate().filter(|(row, _)| self.includes(*row));
            included.for_each(|(row, &slot)| visit(row, slot as usize));
        }
    }
}

pub(crate) fn new(aggregate: &Aggregate, argument: Option<&DataType>) -> Box<dyn Accumulator> {
    let is_float = argument == Some(&DataType::Float64);
    let is_max = aggregate.function == Function::Max;
    match (aggregate.function, argument) {
        (Function::Collect(order), _) => {
            Box::new(Collect::new(argument, &aggregate.data_type, order, aggregate.distinct))
        }
        (
            Function::Min | Function::Max,
            Some(rows @ (DataType::Struct(_) | DataType::Binary | DataType::Time64(_))),
        ) => Box::new(RowMinMax::new(rows, is_max)),
        (Function::Min | Function::Max, Some(DataType::List(_))) => super::retract::new(aggregate, argument),
        (Function::Count, _) if aggregate.distinct => super::distinct::new(argument),
        (Function::Count, _) => Box::<Count>::default(),
        (Function::Sum | Function::Statistic(_), _) if aggregate.distinct => super::retract::new(aggregate, argument),
        (Function::Sum | Function::Min | Function::Max, Some(DataType::Decimal128(..))) => {
            Box::new(Decimals::new(aggregate.function, &aggregate.data_type))
        }
        (Function::Sum, _) if is_float => Box::<FloatSum>::default(),
        (Function::Sum, _) => Box::<IntegerSum>::default(),
        (Function::Min | Function::Max, Some(DataType::Utf8)) => Box::new(TextMinMax::new(is_max)),
        (Function::Min | Function::Max, Some(argument)) => Box::new(MinMax::new(argument, is_max)),
        (
            Function::FirstValue
            | Function::LastValue
            | Function::FirstByTime
            | Function::LastByTime
            | Function::AnyValue,
            _,
        ) => Box::new(FirstOrLast::new(aggregate.function, &aggregate.data_type)),
        (Function::NthValue(n), _) => Box::new(NthValue::new(n, &aggregate.data_type)),
        (Function::Statistic(statistic), Some(argument)) if !is_float => {
            Box::new(ExactMoments::new(statistic, argument))
        }
        (Function::Avg | Function::Statistic(Statistic::Mean), _) => Box::new(Average::default()),
        (Function::StddevSample, _) => Box::new(Moments::new(Statistic::StddevSample)),
        (Function::StddevPopulation, _) => Box::new(Moments::new(Statistic::StddevPopulation)),
        (Function::Statistic(statistic), _) => Box::new(Moments::new(statistic)),
        (Function::Percentile(fraction), _) => {
            Box::new(Multiset::new(MultisetFunction::Percentile(fraction), argument))
        }
        (Function::ApproximatePercentile(fraction), _) => Box::new(Percentile::new(fraction)),
        (Function::Min | Function::Max, None) => {
            unreachable!("the planner requires an argument for {}", aggregate.function.name())
        }
    }
}

pub(super) fn downcast<T: 'static>(other: &dyn Accumulator) -> &T {
    (other as &dyn Any)
        .downcast_ref()
        .expect("accumulators of one aggregate have the same type")
}

/// Reads numbers of any type as `f64`.
pub(super) fn floats<'a>(array: &'a ArrayRef) -> Box<dyn Fn(usize) -> f64 + 'a> {
    match array.data_type() {
        DataType::Float64 => {
            let values = array.as_primitive::<Float64Type>().values();
            Box::new(|row| values[row])
        }
        _ => {
            let values = integers(array);
            Box::new(move |row| values(row) as f64)
        }
    }
}

/// Reads integers, timestamps, dates and booleans as `i64`.
pub(super) fn integers<'a>(array: &'a ArrayRef) -> Box<dyn Fn(usize) -> i64 + 'a> {
    match array.data_type() {
        DataType::Int64 => {
            let values = array.as_primitive::<Int64Type>().values();
            Box::new(|row| values[row])
        }
        DataType::Int32 => {
            let values = array.as_primitive::<Int32Type>().values();
            Box::new(|row| i64::from(values[row]))
        }
        DataType::Timestamp(..) => {
            let values = timestamp::counts(array);
            Box::new(move |row| values.value(row))
        }
        DataType::Date32 => {
            let values = array.as_primitive::<Date32Type>().values();
            Box::new(|row| i64::from(values[row]))
        }
        DataType::Boolean => {
            let values = array.as_boolean();
            Box::new(|row| i64::from(values.value(row)))
        }
        other => unreachable!("the planner rejects arguments of type {other}"),
    }
}

/// Reads integers, or the unscaled values of DECIMALs.
pub(crate) fn digits<'a>(array: &'a ArrayRef) -> Box<dyn Fn(usize) -> i128 + 'a> {
    if let Some(values) = array.as_primitive_opt::<Decimal128Type>() {
        return Box::new(|row| values.value(row));
    }
    let values = integers(array);
    Box::new(move |row| values(row).into())
}

/// Builds a column of `data_type` from 64-bit representations.
fn column(data_type: &DataType, values: impl Iterator<Item = Option<i64>>) -> ArrayRef {
    fn build<T, A>(values: impl Iterator<Item = Option<i64>>, convert: fn(i64) -> T) -> ArrayRef
    where
        A: arrow_array::Array + FromIterator<Option<T>> + 'static,
    {
        Arc::new(values.map(|value| value.map(convert)).collect::<A>())
    }

    match data_type {
        DataType::Int32 => build::<_, Int32Array>(values, |value| value as i32),
        DataType::Timestamp(..) => timestamp::from_counts(&values.collect(), data_type),
        DataType::Date32 => build::<_, Date32Array>(values, |value| value as i32),
        DataType::Boolean => build::<_, BooleanArray>(values, |value| value != 0),
        DataType::Float64 => build::<_, Float64Array>(values, |value| f64::from_bits(value as u64)),
        _ => Arc::new(values.collect::<Int64Array>()),
    }
}

#[derive(Debug, Default)]
pub(super) struct Count {
    counts: Vec<i64>,
}

impl Accumulator for Count {
    fn resize(&mut self, groups: usize) {
        self.counts.resize(groups, 0);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        match &mut self.counts[..] {
            [only] if rows.includes_all() && rows.operations.is_empty() => *only += slots.len() as i64,
            counts => rows.for_each(slots, |row, slot| counts[slot] += rows.sign(row)),
        }
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        self.counts[slot] += downcast::<Count>(accumulator).counts[from];
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        Arc::new(Int64Array::from_iter_values(
            slots.iter().map(|&slot| self.counts[slot as usize]),
        ))
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.counts[slot].to_le_bytes());
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        self.counts[slot] = reader.i64()?;
        Some(())
    }

    fn bytes(&self) -> usize {
        self.counts.capacity() * 8
    }
}

/// Exact SUM of integers. The result is NULL only if the final sum overflows.
#[derive(Debug, Default)]
struct IntegerSum {
    sums: Vec<Option<i128>>,
}

impl Accumulator for IntegerSum {
    fn resize(&mut self, groups: usize) {
        self.sums.resize(groups, None);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = integers(argument);
        rows.for_each(slots, |row, slot| {
            *self.sums[slot].get_or_insert(0) += i128::from(values(row));
        });
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        if let Some(sum) = downcast::<IntegerSum>(accumulator).sums[from] {
            *self.sums[slot].get_or_insert(0) += sum;
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        overflow::exact_sums(&DataType::Int64, slots.iter().map(|&slot| self.sums[slot as usize]))
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.sums[slot].is_some()));
        bytes.extend_from_slice(&self.sums[slot].unwrap_or(0).to_le_bytes());
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let is_some = reader.u8()? == 1;
        self.sums[slot] = is_some.then_some(reader.i128()?);
        Some(())
    }

    fn bytes(&self) -> usize {
        self.sums.capacity() * size_of::<Option<i128>>()
    }
}

#[derive(Debug, Default)]
struct FloatSum {
    sums: Vec<Option<f64>>,
}

impl Accumulator for FloatSum {
    fn resize(&mut self, groups: usize) {
        self.sums.resize(groups, None);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = floats(argument);
        rows.for_each(slots, |row, slot| *self.sums[slot].get_or_insert(0.0) += values(row));
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        if let Some(sum) = downcast::<FloatSum>(accumulator).sums[from] {
            *self.sums[slot].get_or_insert(0.0) += sum;
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let sums = slots.iter().map(|&slot| self.sums[slot as usize]);
        Arc::new(sums.collect::<Float64Array>())
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        serialize_option(self.sums[slot].map(|sum| sum.to_bits() as i64), bytes);
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        self.sums[slot] = deserialize_option(reader)?.map(|bits| f64::from_bits(bits as u64));
        Some(())
    }

    fn bytes(&self) -> usize {
        self.sums.capacity() * 16
    }
}

/// MIN or MAX of numbers, timestamps or booleans, stored as order-preserving `i64`s.
#[derive(Debug)]
struct MinMax {
    data_type: DataType,
    is_max: bool,
    values: Vec<Option<i64>>,
}

/// Maps a DOUBLE to an `i64` with the same order. NaN is the greatest value.
pub(crate) fn to_ordered(value: f64) -> i64 {
    let bits = if value.is_nan() {
        f64::NAN.to_bits()
    } else {
        value.to_bits()
    } as i64;
    bits ^ ((bits >> 63) as u64 >> 1) as i64
}

fn from_ordered(value: i64) -> i64 {
    value ^ ((value >> 63) as u64 >> 1) as i64
}

impl MinMax {
    fn new(data_type: &DataType, is_max: bool) -> MinMax {
        MinMax {
            data_type: data_type.clone(),
            is_max,
            values: Vec::new(),
        }
    }

    #[inline]
    fn accumulate(&mut self, slot: usize, value: i64) {
        let current = &mut self.values[slot];
        *current = Some(match *current {
            None => value,
            Some(current) if self.is_max => current.max(value),
            Some(current) => current.min(value),
        });
    }
}

impl Accumulator for MinMax {
    fn resize(&mut self, groups: usize) {
        self.values.resize(groups, None);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        match argument.data_type() {
            DataType::Int64 => {
                let values = argument.as_primitive::<Int64Type>().values();
                if self.values.len() > 1 || !rows.includes_all() {
                    return rows.for_each(slots, |row, slot| self.accumulate(slot, values[row]));
                }
                // Fast path: all rows belong to one group.
                let value = match self.is_max {
                    true => values.iter().fold(i64::MIN, |most, &value| most.max(value)),
                    false => values.iter().fold(i64::MAX, |least, &value| least.min(value)),
                };
                if !values.is_empty() {
                    self.accumulate(0, value);
                }
            }
            DataType::Float64 => {
                let values = argument.as_primitive::<Float64Type>().values();
                rows.for_each(slots, |row, slot| self.accumulate(slot, to_ordered(values[row])));
            }
            _ => {
                let values = integers(argument);
                rows.for_each(slots, |row, slot| self.accumulate(slot, values(row)));
            }
        }
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        if let Some(value) = downcast::<MinMax>(accumulator).values[from] {
            self.accumulate(slot, value);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let is_float = self.data_type == DataType::Float64;
        let values = slots.iter().map(|&slot| self.values[slot as usize]);
        column(
            &self.data_type,
            values.map(|value| value.map(|value| if is_float { from_ordered(value) } else { value })),
        )
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        serialize_option(self.values[slot], bytes);
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        self.values[slot] = deserialize_option(reader)?;
        Some(())
    }

    fn bytes(&self) -> usize {
        self.values.capacity() * 16
    }
}

pub(super) fn serialize_option(value: Option<i64>, bytes: &mut Vec<u8>) {
    bytes.push(u8::from(value.is_some()));
    bytes.extend_from_slice(&value.unwrap_or(0).to_le_bytes());
}

pub(super) fn deserialize_option(reader: &mut Reader<'_>) -> Option<Option<i64>> {
    let (is_some, value) = (reader.u8()? == 1, reader.i64()?);
    Some(is_some.then_some(value))
}

/// MIN or MAX of strings.
#[derive(Debug)]
struct TextMinMax {
    is_max: bool,
    values: Vec<Option<Box<str>>>,
}

impl TextMinMax {
    fn new(is_max: bool) -> TextMinMax {
        TextMinMax {
            is_max,
            values: Vec::new(),
        }
    }

    fn accumulate(&mut self, slot: usize, value: &str) {
        let current = &mut self.values[slot];
        let better = current
            .as_deref()
            .is_none_or(|current| (value > current) == self.is_max && value != current);
        if better {
            *current = Some(value.into());
        }
    }
}

impl Accumulator for TextMinMax {
    fn resize(&mut self, groups: usize) {
        self.values.resize(groups, None);
    }

    fn update(&mut self, slots: &[u32], rows: &AccumulatorInput<'_>) {
        let Some(argument) = rows.argument else { return };
        let values = argument.as_string::<i32>();
        rows.for_each(slots, |row, slot| self.accumulate(slot, values.value(row)));
    }

    fn merge(&mut self, slot: usize, accumulator: &dyn Accumulator, from: usize) {
        if let Some(value) = &downcast::<TextMinMax>(accumulator).values[from] {
            self.accumulate(slot, value);
        }
    }

    fn finish(&self, slots: &[u32]) -> ArrayRef {
        let values = slots.iter().map(|&slot| self.values[slot as usize].as_deref());
        Arc::new(values.collect::<StringArray>())
    }

    fn serialize(&self, slot: usize, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.values[slot].is_some()));
        put_bytes(bytes, self.values[slot].as_deref().unwrap_or("").as_bytes());
    }

    fn deserialize(&mut self, slot: usize, reader: &mut Reader<'_>) -> Option<()> {
        let is_some = reader.u8()? == 1;
        let text = std::str::from_utf8(reader.bytes()?).ok()?;
        self.values[slot] = is_some.then(|| text.into());
        Some(())
    }

    fn bytes(&self) -> usize {
        let texts = self.values.iter().flatten().map(|text| text.len());
        self.values.capacity() * 16 + texts.sum::<usize>()
    }
}
