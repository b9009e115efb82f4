//! Kernels for TIMESTAMP(6). Calendar functions run the TIMESTAMP kernel on the whole milliseconds, and then account
//! for the remaining microseconds.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{DurationMillisecondType, Int64Type, Time64MicrosecondType};
use arrow_array::{Array, ArrayRef, Int64Array, StringArray};

use super::Operand;
use crate::batch::{DataType, EVENT_TIME, TIME, TIMESTAMP_MICROS};
use crate::calendar::{DAY, TimePattern};
use crate::expr::call::library::Library;
use crate::expr::function::Function;
use crate::expr::value::INTERVAL;
use crate::timestamp;

type Kernel = fn(&Function, &[Operand], usize, &DataType) -> ArrayRef;

/// Evaluates a date or time function that takes or returns a TIMESTAMP(6). Returns `None` for any other call.
/// `millis_kernel` evaluates it for TIMESTAMPs.
pub(super) fn call(
    function: &Function,
    operands: &[Operand],
    rows: usize,
    data_type: &DataType,
    millis_kernel: Kernel,
) -> Option<ArrayRef> {
    let is_micros = |operand: &Operand| *operand.array.data_type() == TIMESTAMP_MICROS;
    if *data_type != TIMESTAMP_MICROS && !operands.iter().any(is_micros) {
        return None;
    }

    // Evaluates the function with its first operand rounded down to milliseconds.
    let call_on_millis = |data_type: &DataType| {
        let mut operands = operands.to_vec();
        operands[0].array = timestamp::convert(&operands[0].array, &EVENT_TIME);
        millis_kernel(function, &operands, rows, data_type)
    };
    let micros = |index: usize| as_micros(&operands[index].to_array(rows));

    Some(match function {
        Function::Add => timestamp::from_counts(&zip(&micros(0), &micros(1), i64::checked_add), data_type),
        Function::Subtract if *data_type == INTERVAL => {
            // An interval counts whole milliseconds.
            let difference = zip(&micros(0), &micros(1), |left, right| {
                Some(left.checked_sub(right)? / 1_000)
            });
            Arc::new(difference.reinterpret_cast::<DurationMillisecondType>())
        }
        Function::Subtract => timestamp::from_counts(&zip(&micros(0), &micros(1), i64::checked_sub), data_type),
        // These results do not depend on the microseconds.
        Function::Part(_) | Function::Floored(_) | Function::Library(Library::TruncateInZone(_)) => {
            call_on_millis(data_type)
        }
        // These shift a timestamp by months or by the offset of a time zone, and keep its microseconds.
        Function::AddMonths
        | Function::Clock(_)
        | Function::Moment(_)
        | Function::Library(Library::ToLocalTime | Library::FromLocalTime) => {
            let add_remainder = |ms: i64, micros: i64| ms.checked_mul(1_000)?.checked_add(micros.rem_euclid(1_000));
            let moved = timestamp::counts(&call_on_millis(&EVENT_TIME));
            timestamp::from_counts(&zip(&moved, &micros(0), add_remainder), data_type)
        }
        Function::Between(_) => {
            // Rounding both ends down could add a unit: from 0.9 ms to 1000.1 ms is less than a second. So the end
            // becomes the rounded start plus the whole milliseconds between the two.
            let end = |from: i64, to: i64| Some(from.div_euclid(1_000) + to.checked_sub(from)? / 1_000);
            let from = timestamp::convert(&operands[0].to_array(rows), &EVENT_TIME);
            let to = timestamp::from_counts(&zip(&micros(0), &micros(1), end), &EVENT_TIME);
            millis_kernel(function, &[from, to].map(Operand::rows), rows, data_type)
        }
        Function::Format(pattern) => formatted(&micros(0), pattern),
        Function::Parse(pattern) => {
            let texts = operands[0].texts();
            let parse = |row| timestamp::count_of(pattern.read_nanos(texts.get(row)?)?, data_type);
            timestamp::from_counts(&(0..rows).map(parse).collect(), data_type)
        }
        _ => return None,
    })
}

/// Converts timestamps or intervals to microseconds. A value out of range becomes NULL.
fn as_micros(array: &ArrayRef) -> Int64Array {
    match array.as_primitive_opt::<DurationMillisecondType>() {
        Some(intervals) => intervals.unary_opt::<_, Int64Type>(|ms| ms.checked_mul(1_000)),
        None => timestamp::counts(&timestamp::convert(array, &TIMESTAMP_MICROS)),
    }
}

/// Combines two columns row by row. A row is NULL if either input is, or if `combine` returns `None`.
fn zip(left: &Int64Array, right: &Int64Array, combine: impl Fn(i64, i64) -> Option<i64>) -> Int64Array {
    let pairs = left.iter().zip(right);
    pairs.map(|(left, right)| combine(left?, right?)).collect()
}

fn formatted(micros: &Int64Array, pattern: &TimePattern) -> ArrayRef {
    let format = |micros: i64| {
        let mut text = String::new();
        pattern.write_micros(micros.div_euclid(1_000), micros.rem_euclid(1_000), &mut text);
        text
    };
    Arc::new(micros.iter().map(|micros| micros.map(format)).collect::<StringArray>())
}

/// Casts from or to TIMESTAMP(6). Returns `None` for any other cast. `millis_cast` casts from or to TIMESTAMP.
pub(super) fn cast(
    array: &ArrayRef,
    from: &DataType,
    to: &DataType,
    millis_cast: fn(&ArrayRef, &DataType) -> ArrayRef,
) -> Option<ArrayRef> {
    if from == to {
        return None;
    }
    Some(match (from, to) {
        (&TIMESTAMP_MICROS, DataType::Utf8) => {
            let pattern = TimePattern::new("yyyy-MM-dd HH:mm:ss.SSSSSS").ok()?;
            formatted(&timestamp::counts(array), &pattern)
        }
        (&TIMESTAMP_MICROS, &TIME) => Arc::new(
            timestamp::counts(array).unary::<_, Time64MicrosecondType>(|micros| micros.rem_euclid(DAY * 1_000)),
        ),
        (&EVENT_TIME, &TIMESTAMP_MICROS) => timestamp::from_counts(&timestamp::micros(array), to),
        // An integer counts milliseconds in either precision.
        (&TIMESTAMP_MICROS, _) => millis_cast(&timestamp::convert(array, &EVENT_TIME), to),
        (_, &TIMESTAMP_MICROS) => {
            let millis = millis_cast(array, &EVENT_TIME);
            timestamp::convert(&millis, to)
        }
        _ => return None,
    })
}
