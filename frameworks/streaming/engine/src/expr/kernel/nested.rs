//! Kernels for ARRAY and ROW.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::builder::{ListBuilder, StringBuilder};
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type, Int64Type, TimestampMillisecondType};
use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, BooleanArray, Float64Array, Int32Array, ListArray, StructArray,
    TimestampMillisecondArray, UInt32Array, new_null_array,
};
use arrow_buffer::OffsetBuffer;
use arrow_buffer::i256;
use arrow_cast::cast;
use arrow_schema::ArrowError;
use arrow_select::interleave::interleave;
use arrow_select::take::take;

use super::{Operand, timestamps};
use crate::batch::{DataType, EVENT_TIME, Field};
use crate::expr::call::nested::Nested;
use crate::expr::overflow;

/// Limit on the parts of a split string.
const PARTS_MAX: usize = 1 << 20;

pub(super) fn call(function: Nested, operands: &[Operand], rows: usize, data_type: &DataType) -> ArrayRef {
    let result = match function {
        Nested::Array => array(operands, rows, data_type),
        Nested::Row => row(operands, rows, data_type),
        Nested::Field(index) => field(&operands[0].array, index),
        Nested::Split => Ok(split(operands, rows)),
        Nested::Start { size_ms } => {
            let times = operands[0].values::<TimestampMillisecondType>();
            Ok(timestamps(rows, |row| Some(start(times.get(row)?, size_ms))))
        }
        Nested::Ends { size_ms, step_ms } => cumulate_ends(&operands[0], rows, size_ms, step_ms),
        _ => array_function(function, operands, rows, data_type),
    };
    result.unwrap_or_else(|_| new_null_array(data_type, rows))
}

fn array(operands: &[Operand], rows: usize, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    let DataType::List(item) = data_type else {
        return Ok(new_null_array(data_type, rows));
    };
    let columns: Vec<ArrayRef> = operands.iter().map(|operand| operand.to_array(rows)).collect();
    let arrays: Vec<&dyn Array> = columns.iter().map(AsRef::as_ref).collect();
    let indices: Vec<(usize, usize)> = (0..rows)
        .flat_map(|row| (0..columns.len()).map(move |column| (column, row)))
        .collect();
    let values = match columns.is_empty() {
        true => new_null_array(item.data_type(), 0),
        false => interleave(&arrays, &indices)?,
    };
    let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(columns.len(), rows));
    Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, values, None)?))
}

fn row(operands: &[Operand], rows: usize, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    let DataType::Struct(fields) = data_type else {
        return Ok(new_null_array(data_type, rows));
    };
    let columns = operands.iter().map(|operand| operand.to_array(rows)).collect();
    let array = StructArray::try_new_with_length(fields.clone(), columns, None, rows)?;
    Ok(Arc::new(array))
}

fn field(array: &ArrayRef, index: usize) -> Result<ArrayRef, ArrowError> {
    let row_array = array.as_struct();
    let column = row_array.column(index);
    if row_array.null_count() == 0 {
        return Ok(Arc::clone(column));
    }
    // A field of a NULL row is NULL.
    let rows = (0..row_array.len()).map(|row| row_array.is_valid(row).then_some(row as u32));
    take(column, &rows.collect::<UInt32Array>(), None)
}

fn split(operands: &[Operand], rows: usize) -> ArrayRef {
    let (texts, separator) = (operands[0].texts(), operands[1].texts());
    let mut builder = ListBuilder::new(StringBuilder::new());
    for row in 0..rows {
        let (Some(text), Some(separator)) = (texts.get(row), separator.get(row)) else {
            builder.append(false);
            continue;
        };
        match separator {
            "" => builder.values().append_value(text),
            separator => {
                let parts = text.split(separator).take(PARTS_MAX);
                parts.for_each(|part| builder.values().append_value(part));
            }
        }
        builder.append(true);
    }
    Arc::new(builder.finish())
}

/// The start of the CUMULATE windows that contain a timestamp.
fn start(time: i64, size_ms: i64) -> i64 {
    time.saturating_sub(time.rem_euclid(size_ms))
}

fn cumulate_ends(times: &Operand, rows: usize, size_ms: i64, step_ms: i64) -> Result<ArrayRef, ArrowError> {
    let times = times.values::<TimestampMillisecondType>();
    let (mut values, mut lengths) = (Vec::new(), Vec::with_capacity(rows));
    for row in 0..rows {
        let len_before = values.len();
        if let Some(time) = times.get(row) {
            let start = start(time, size_ms);
            let first = (time - start) / step_ms + 1;
            let steps = first..=(size_ms / step_ms);
            values.extend(steps.map(|step| start.saturating_add(step * step_ms)));
        }
        lengths.push(values.len() - len_before);
    }
    let values = Arc::new(TimestampMillisecondArray::from(values));
    let item = Arc::new(Field::new_list_field(EVENT_TIME, true));
    let offsets = OffsetBuffer::from_lengths(lengths);
    Ok(Arc::new(ListArray::try_new(item, offsets, values, None)?))
}

/// Evaluates a function whose first argument is an array.
fn array_function(
    function: Nested,
    operands: &[Operand],
    rows: usize,
    data_type: &DataType,
) -> Result<ArrayRef, ArrowError> {
    let array = operands[0].to_array(rows);
    let list = array.as_list::<i32>();
    let range = |row: usize| {
        let offsets = list.value_offsets();
        list.is_valid(row)
            .then(|| offsets[row] as usize..offsets[row + 1] as usize)
    };
    let values = list.values();
    Ok(match function {
        Nested::Cardinality => {
            let lengths = (0..rows).map(|row| range(row).map(|range| range.len() as i32));
            Arc::new(lengths.collect::<Int32Array>())
        }
        Nested::Element => {
            let target = operands[1].values::<Int64Type>();
            let index = |row: usize| {
                let (range, target) = (range(row)?, target.get(row)?);
                let index = range.start.checked_add(usize::try_from(target.checked_sub(1)?).ok()?)?;
                range.contains(&index).then_some(index as u32)
            };
            take(values, &(0..rows).map(index).collect::<UInt32Array>(), None)?
        }
        Nested::Contains => {
            // The row that each element belongs to.
            let owners = (0..rows).flat_map(|row| range(row).into_iter().flatten().map(move |_| row as u32));
            let owners: Vec<u32> = owners.collect();
            let indices = (0..rows).flat_map(|row| range(row).into_iter().flatten().map(|index| index as u32));
            let elements = take(values, &indices.collect::<UInt32Array>(), None)?;
            let target = operands[1].to_array(rows);
            let targets = take(&target, &UInt32Array::from(owners.clone()), None)?;
            let equal = crate::compare::equal(&elements, &targets)?;
            let mut found = vec![false; rows];
            for (index, owner) in owners.iter().enumerate() {
                found[*owner as usize] |= equal.is_valid(index) && equal.value(index);
            }
            let valid = |row: usize| (list.is_valid(row) && target.is_valid(row)).then_some(found[row]);
            Arc::new((0..rows).map(valid).collect::<BooleanArray>())
        }
        Nested::Joined => {
            let texts = super::cast::cast(values, &DataType::Utf8);
            let (texts, separator) = (texts.as_string::<i32>(), operands[1].texts());
            super::text::texts(rows, |row, out| {
                let (range, separator) = (range(row)?, separator.get(row)?);
                for (index, element) in range.filter(|index| texts.is_valid(*index)).enumerate() {
                    out.push_str(if index > 0 { separator } else { "" });
                    out.push_str(texts.value(element));
                }
                Some(())
            })
        }
        Nested::Sum => sums(values, (0..rows).map(range), data_type)?,
        Nested::Percentile(fraction) => {
            let numbers = cast(values, &DataType::Float64)?;
            let numbers = numbers.as_primitive::<Float64Type>();
            let value_at = |row: usize| {
                let valid = range(row)?.filter(|index| numbers.is_valid(*index));
                let mut sorted: Vec<f64> = valid.map(|index| numbers.value(index)).collect();
                sorted.sort_unstable_by(f64::total_cmp);
                let index = fraction * sorted.len().checked_sub(1)? as f64;
                let (below, above) = (sorted[index.floor() as usize], sorted[index.ceil() as usize]);
                Some(below + (above - below) * index.fract())
            };
            Arc::new((0..rows).map(value_at).collect::<Float64Array>())
        }
        other => unreachable!("{other:?} is not a function of an array"),
    })
}

/// Sums each array. `arrays` has the range of its elements in `values`, or `None` for a NULL array.
fn sums(
    values: &ArrayRef,
    arrays: impl Iterator<Item = Option<Range<usize>>>,
    data_type: &DataType,
) -> Result<ArrayRef, ArrowError> {
    Ok(match data_type {
        DataType::Float64 => {
            let sums = arrays.map(|range| sum::<Float64Type, f64>(values, range?, |sum, value| sum + value));
            Arc::new(sums.collect::<Float64Array>())
        }
        DataType::Decimal128(..) => {
            let add = |sum: i256, value: i128| sum.wrapping_add(value.into());
            let sums = arrays.map(|range| sum::<Decimal128Type, i256>(values, range?, add));
            overflow::exact_sums(
                data_type,
                sums.map(|sum| Some(sum?.to_i128().unwrap_or(overflow::OVERFLOWED))),
            )
        }
        _ => {
            let values = cast(values, &DataType::Int64)?;
            let add = |sum: i128, value: i64| sum + i128::from(value);
            overflow::exact_sums(
                data_type,
                arrays.map(|range| sum::<Int64Type, i128>(&values, range?, add)),
            )
        }
    })
}

/// Sums a range of values, skipping NULLs. Returns `None` if there is no other value.
fn sum<T: ArrowPrimitiveType, S: Default>(
    values: &ArrayRef,
    range: Range<usize>,
    add: impl Fn(S, T::Native) -> S,
) -> Option<S> {
    let values = values.as_primitive::<T>();
    let valid = range.filter(|index| values.is_valid(*index));
    valid.fold(None, |sum, index| {
        Some(add(sum.unwrap_or_default(), values.value(index)))
    })
}
