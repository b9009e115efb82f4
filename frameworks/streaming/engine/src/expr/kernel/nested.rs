//! Kernels for ARRAY and ROW.

use std::sync::Arc;

use arrow_array::builder::{ListBuilder, StringBuilder};
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float64Type, Int64Type, TimestampMillisecondType};
use arrow_array::{
    Array, ArrayRef, BooleanArray, Decimal128Array, Float64Array, Int32Array, Int64Array, ListArray, StructArray,
    TimestampMillisecondArray, UInt32Array, new_null_array,
};
use arrow_buffer::OffsetBuffer;
use arrow_cast::cast;
use arrow_schema::ArrowError;
use arrow_select::interleave::interleave;
use arrow_select::take::take;

use super::{Operand, timestamps};
use crate::batch::DataType;
use crate::expr::call::nested::Nested;

/// Limit on the parts of a split string.
const PARTS_MAX: usize = 1 << 20;

pub(super) fn call(function: Nested, operands: &[Operand], rows: usize, data_type: &DataType) -> ArrayRef {
    let result = match function {
        Nested::Array => array(operands, rows, data_type),
        Nested::Row => row(operands, rows, data_type),
        Nested::Field(place) => field(&operands[0].array, place),
        Nested::Split => Ok(split(operands, rows)),
        Nested::Start { size_ms } => {
            let times = operands[0].values::<TimestampMillisecondType>();
            Ok(timestamps(rows, |row| Some(start(times.get(row)?, size_ms))))
        }
        Nested::Ends { size_ms, step_ms } => Ok(ends(operands, rows, size_ms, step_ms, data_type)),
        _ => of_list(function, operands, rows, data_type),
    };
    result.unwrap_or_else(|_| new_null_array(data_type, rows))
}

fn array(operands: &[Operand], rows: usize, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    let DataType::List(item) = data_type else {
        return Ok(new_null_array(data_type, rows));
    };
    let columns: Vec<ArrayRef> = operands.iter().map(|operand| operand.to_array(rows)).collect();
    let arrays: Vec<&dyn Array> = columns.iter().map(AsRef::as_ref).collect();
    let places: Vec<(usize, usize)> = (0..rows)
        .flat_map(|row| (0..columns.len()).map(move |column| (column, row)))
        .collect();
    let values = match columns.is_empty() {
        true => new_null_array(item.data_type(), 0),
        false => interleave(&arrays, &places)?,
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

fn field(array: &ArrayRef, place: usize) -> Result<ArrayRef, ArrowError> {
    let structure = array.as_struct();
    let column = structure.column(place);
    if structure.null_count() == 0 {
        return Ok(Arc::clone(column));
    }
    // A field of a NULL row is NULL.
    let rows = (0..structure.len()).map(|row| structure.is_valid(row).then_some(row as u32));
    take(column, &rows.collect::<UInt32Array>(), None)
}

fn split(operands: &[Operand], rows: usize) -> ArrayRef {
    let (texts, between) = (operands[0].texts(), operands[1].texts());
    let mut builder = ListBuilder::new(StringBuilder::new());
    for row in 0..rows {
        let (Some(text), Some(between)) = (texts.get(row), between.get(row)) else {
            builder.append(false);
            continue;
        };
        match between {
            "" => builder.values().append_value(text),
            between => {
                let parts = text.split(between).take(PARTS_MAX);
                parts.for_each(|part| builder.values().append_value(part));
            }
        }
        builder.append(true);
    }
    Arc::new(builder.finish())
}

fn start(time: i64, size_ms: i64) -> i64 {
    time.saturating_sub(time.rem_euclid(size_ms))
}

fn ends(operands: &[Operand], rows: usize, size_ms: i64, step_ms: i64, data_type: &DataType) -> ArrayRef {
    let DataType::List(item) = data_type else {
        return new_null_array(data_type, rows);
    };
    let times = operands[0].values::<TimestampMillisecondType>();
    let (mut values, mut lengths) = (Vec::new(), Vec::with_capacity(rows));
    for row in 0..rows {
        let before = values.len();
        if let Some(time) = times.get(row) {
            let start = start(time, size_ms);
            let first = (time - start) / step_ms + 1;
            let steps = first..=(size_ms / step_ms);
            values.extend(steps.map(|step| start.saturating_add(step * step_ms)));
        }
        lengths.push(values.len() - before);
    }
    let values = Arc::new(TimestampMillisecondArray::from(values));
    let list = ListArray::try_new(Arc::clone(item), OffsetBuffer::from_lengths(lengths), values, None);
    list.map_or_else(|_| new_null_array(data_type, rows), |list| Arc::new(list) as ArrayRef)
}

/// Evaluates a function whose first argument is an array.
fn of_list(function: Nested, operands: &[Operand], rows: usize, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    let to_array = operands[0].to_array(rows);
    let list = to_array.as_list::<i32>();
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
            let wanted = operands[1].values::<Int64Type>();
            let place = |row: usize| {
                let (range, wanted) = (range(row)?, wanted.get(row)?);
                let place = range.start.checked_add(usize::try_from(wanted.checked_sub(1)?).ok()?)?;
                range.contains(&place).then_some(place as u32)
            };
            take(values, &(0..rows).map(place).collect::<UInt32Array>(), None)?
        }
        Nested::Contains => {
            let owners: Vec<u32> = (0..rows)
                .flat_map(|row| range(row).into_iter().flatten().map(move |place| (place, row as u32)))
                .map(|(_, row)| row)
                .collect();
            let places = (0..rows).flat_map(|row| range(row).into_iter().flatten().map(|place| place as u32));
            let elements = take(values, &places.collect::<UInt32Array>(), None)?;
            let wanted = operands[1].to_array(rows);
            let of_owner = take(&wanted, &UInt32Array::from(owners.clone()), None)?;
            let equal = crate::compare::equal(&elements, &of_owner)?;
            let mut found = vec![false; rows];
            for (place, owner) in owners.iter().enumerate() {
                found[*owner as usize] |= equal.is_valid(place) && equal.value(place);
            }
            let there = |row: usize| (list.is_valid(row) && wanted.is_valid(row)).then_some(found[row]);
            Arc::new((0..rows).map(there).collect::<BooleanArray>())
        }
        Nested::Joined => {
            let texts = super::cast::cast(values, &DataType::Utf8);
            let (texts, between) = (texts.as_string::<i32>(), operands[1].texts());
            super::text::texts(rows, |row, into| {
                let (range, between) = (range(row)?, between.get(row)?);
                for (place, element) in range.filter(|place| texts.is_valid(*place)).enumerate() {
                    into.push_str(if place > 0 { between } else { "" });
                    into.push_str(texts.value(element));
                }
                Some(())
            })
        }
        Nested::Sum => sums(values, rows, &range, data_type)?,
        Nested::Percentile(fraction) => {
            let numbers = cast(values, &DataType::Float64)?;
            let numbers = numbers.as_primitive::<Float64Type>();
            let of = |row: usize| {
                let there = range(row)?.filter(|place| numbers.is_valid(*place));
                let mut sorted: Vec<f64> = there.map(|place| numbers.value(place)).collect();
                sorted.sort_unstable_by(f64::total_cmp);
                let place = fraction * sorted.len().checked_sub(1)? as f64;
                let (below, above) = (sorted[place.floor() as usize], sorted[place.ceil() as usize]);
                Some(below + (above - below) * place.fract())
            };
            Arc::new((0..rows).map(of).collect::<Float64Array>())
        }
        other => unreachable!("{other:?} is not a function of an array"),
    })
}

fn sums(
    values: &ArrayRef,
    rows: usize,
    range: &dyn Fn(usize) -> Option<std::ops::Range<usize>>,
    data_type: &DataType,
) -> Result<ArrayRef, ArrowError> {
    macro_rules! sum {
        ($array:expr, $zero:expr, $add:expr) => {{
            let numbers = $array;
            let of = |row: usize| {
                let there = range(row)?.filter(|place| numbers.is_valid(*place));
                there.fold(None, |sum, place| {
                    Some($add(sum.unwrap_or($zero), numbers.value(place)))
                })
            };
            (0..rows).map(of)
        }};
    }
    Ok(match data_type {
        DataType::Float64 => {
            let sums = sum!(values.as_primitive::<Float64Type>(), 0.0, |one: f64, other: f64| one
                + other);
            Arc::new(sums.collect::<Float64Array>())
        }
        DataType::Decimal128(precision, scale) => {
            let sums = sum!(values.as_primitive::<Decimal128Type>(), 0_i128, i128::wrapping_add);
            let sums = sums.collect::<Decimal128Array>();
            Arc::new(sums.with_precision_and_scale(*precision, *scale)?)
        }
        _ => {
            let numbers = cast(values, &DataType::Int64)?;
            let wide = |one: i128, other: i64| one + i128::from(other);
            let sums = sum!(numbers.as_primitive::<Int64Type>(), 0_i128, wide);
            let sums = sums.map(|sum| sum.and_then(|sum| i64::try_from(sum).ok()));
            Arc::new(sums.collect::<Int64Array>())
        }
    })
}
