//! The CAST kernel. Values that cannot be converted become NULL.

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, new_null_array};
use arrow_cast::{CastOptions, cast_with_options};

use super::{micros, time, time_of_day};
use crate::batch::{DataType, EVENT_TIME, TIME};
use crate::encoding::json_nested::{is_nested, nested_from_json, nested_to_json};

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
