//! The CAST kernel. Values that cannot be converted become NULL.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, TimestampMillisecondType};
use arrow_array::{Array, ArrayRef, Float64Array, ListArray, StringArray, StructArray, new_null_array};
use arrow_cast::{CastOptions, cast_with_options};

use super::{micros, time, time_of_day, time_text};
use crate::batch::{DataType, EVENT_TIME, TIME};
use crate::calendar::DAY;
use crate::encoding::json_nested::{is_nested, nested_from_json, nested_to_json};
use crate::encoding::text::{date_text, parse_double};
use crate::expr::legacy;
use crate::timestamp::is_timestamp;

pub(super) fn cast(array: &ArrayRef, data_type: &DataType) -> ArrayRef {
    let options = CastOptions {
        safe: true,
        ..CastOptions::default()
    };
    let convert = |array: &ArrayRef, data_type: &DataType| {
        cast_with_options(array, data_type, &options).unwrap_or_else(|_| new_null_array(data_type, array.len()))
    };
    match (array.data_type(), data_type) {
        (from, DataType::Utf8) if is_nested(from) => nested_to_json(array),
        (DataType::Utf8, to) if is_nested(to) => nested_from_json(array.as_string::<i32>().iter(), to),
        (DataType::Utf8, &EVENT_TIME | DataType::Date32 | DataType::Float64)
        | (_, DataType::List(_) | DataType::Struct(_))
            if legacy::is_active() =>
        {
            convert(array, data_type)
        }
        (DataType::Utf8, to) if is_timestamp(to) => time_text::timestamps(array, to),
        (DataType::Utf8, DataType::Date32) => time_text::dates(array),
        (DataType::Utf8, DataType::Float64) => {
            let texts = array.as_string::<i32>().iter();
            Arc::new(
                texts
                    .map(|text| parse_double(text?.trim().as_bytes()))
                    .collect::<Float64Array>(),
            )
        }
        // Arrow fails for the whole array if one date is beyond the year 262,143.
        (DataType::Date32, DataType::Utf8) => {
            let days = array.as_primitive::<Date32Type>().iter();
            Arc::new(days.map(|day| Some(date_text(day?.into()))).collect::<StringArray>())
        }
        (&EVENT_TIME, DataType::Date32) => {
            let timestamps = array.as_primitive::<TimestampMillisecondType>();
            Arc::new(timestamps.unary_opt::<_, Date32Type>(|ms| ms.div_euclid(DAY).try_into().ok()))
        }
        (from, to) if from == to => Arc::clone(array),
        (_, to) if let Some(converted) = cast_parts(array, to) => converted,
        (from, to) if let Some(converted) = micros::cast(array, from, to, cast) => converted,
        (from, DataType::Utf8) if *from == EVENT_TIME => time::texts(array),
        (from, DataType::Int32) if *from == EVENT_TIME => convert(&convert(array, &DataType::Int64), data_type),
        (DataType::Int32, to) if *to == EVENT_TIME => convert(&convert(array, &DataType::Int64), data_type),
        (DataType::Utf8, &TIME) => time_of_day::parsed(array),
        (&TIME, DataType::Utf8) => time_of_day::texts(array),
        (&EVENT_TIME, &TIME) => time_of_day::of_timestamps(array),
        (&TIME, &EVENT_TIME) => time_of_day::as_timestamps(array),
        _ => convert(array, data_type),
    }
}

/// Casts the elements of an ARRAY or the fields of a ROW. Returns `None` for other types.
fn cast_parts(array: &ArrayRef, data_type: &DataType) -> Option<ArrayRef> {
    Some(match data_type {
        DataType::List(item) => {
            let (_, offsets, values, nulls) = array.as_list_opt::<i32>()?.clone().into_parts();
            let values = cast(&values, item.data_type());
            Arc::new(ListArray::try_new(Arc::clone(item), offsets, values, nulls).ok()?)
        }
        DataType::Struct(fields) => {
            // Fields match by name if all do, and otherwise by position.
            let row = array.as_struct_opt()?;
            let named: Option<Vec<_>> = fields.iter().map(|field| row.column_by_name(field.name())).collect();
            let columns = named.unwrap_or_else(|| row.columns().iter().collect());
            let columns = columns.into_iter().zip(fields);
            let columns = columns.map(|(column, field)| cast(column, field.data_type()));
            Arc::new(StructArray::try_new(fields.clone(), columns.collect(), row.nulls().cloned()).ok()?)
        }
        _ => return None,
    })
}
