//! Kernels for TIME, which is a number of microseconds since midnight.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Date32Type, DurationMillisecondType, Time64MicrosecondType, TimestampMillisecondType};
use arrow_array::{ArrayRef, DurationMillisecondArray, StringArray, Time64MicrosecondArray};

use super::{Operand, time_text, timestamps};
use crate::batch::DataType;
use crate::calendar::DAY;
use crate::encoding::text;
use crate::expr::function::Function;
use crate::expr::legacy;
use crate::timestamp::NANOS_PER_MS;

/// Computes TIME + DATE, TIME - TIME, or TIME plus or minus an INTERVAL. A result that is a TIME wraps around at
/// midnight.
pub(super) fn calculate(function: &Function, operands: &[Operand], rows: usize) -> ArrayRef {
    let times = operands[0].values::<Time64MicrosecondType>();
    match operands[1].array.data_type() {
        DataType::Date32 => {
            let dates = operands[1].values::<Date32Type>();
            timestamps(rows, |row| {
                Some(i64::from(dates.get(row)?) * DAY + times.get(row)? / 1_000)
            })
        }
        DataType::Time64(_) => {
            let others = operands[1].values::<Time64MicrosecondType>();
            let difference = |row| Some((times.get(row)? - others.get(row)?) / 1_000);
            Arc::new((0..rows).map(difference).collect::<DurationMillisecondArray>())
        }
        _ => {
            let intervals = operands[1].values::<DurationMillisecondType>();
            let factor = if *function == Function::Add { 1_000 } else { -1_000 };
            let moved = |row| Some((times.get(row)? + intervals.get(row)? % DAY * factor).rem_euclid(DAY * 1_000));
            Arc::new((0..rows).map(moved).collect::<Time64MicrosecondArray>())
        }
    }
}

/// `CAST(varchar AS TIME)`. The text may also be a timestamp.
pub(super) fn parsed(array: &ArrayRef) -> ArrayRef {
    let parse = |value: &str| {
        let of_timestamp = || {
            if legacy::is_active() {
                return Some(text::parse_timestamp(value.trim().as_bytes())?.rem_euclid(DAY) * 1_000);
            }
            Some((time_text::parse(value)?.rem_euclid(i128::from(DAY) * NANOS_PER_MS) / 1_000) as i64)
        };
        text::parse_time(value.trim().as_bytes()).or_else(of_timestamp)
    };
    let times = array.as_string::<i32>().iter().map(|value| parse(value?));
    Arc::new(times.collect::<Time64MicrosecondArray>())
}

/// `CAST(time AS VARCHAR)`.
pub(super) fn texts(array: &ArrayRef) -> ArrayRef {
    let times = array.as_primitive::<Time64MicrosecondType>().iter();
    Arc::new(times.map(|time| time.map(text::time_text)).collect::<StringArray>())
}

/// `CAST(timestamp AS TIME)`.
pub(super) fn of_timestamps(array: &ArrayRef) -> ArrayRef {
    let timestamps = array.as_primitive::<TimestampMillisecondType>();
    Arc::new(timestamps.unary::<_, Time64MicrosecondType>(|ms| ms.rem_euclid(DAY) * 1_000))
}

/// Converts each TIME to the timestamp of that time on 1970-01-01.
pub(super) fn as_timestamps(array: &ArrayRef) -> ArrayRef {
    let times = array.as_primitive::<Time64MicrosecondType>();
    Arc::new(times.unary::<_, TimestampMillisecondType>(|micros| micros / 1_000))
}
