//! Kernels for comparisons, Boolean operators and conditionals.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, DurationMillisecondType, Float64Type, Int32Type, Int64Type, Time64MicrosecondType,
    TimestampMicrosecondType, TimestampMillisecondType,
};
use arrow_array::{Array, ArrayRef, BooleanArray, new_null_array};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_schema::ArrowError;
use arrow_select::nullif::nullif;
use arrow_select::zip::zip;

use super::three_valued::{and, is, is_not_null, not, or};
use super::{Operand, Values};
use crate::batch::{DataType, TIMESTAMP_MICROS};
use crate::compare;
use crate::expr::Value;
use crate::expr::call::float_bits;
use crate::expr::function::{Comparison, Function, Keys, Set};

pub(super) fn call(function: &Function, operands: &[Operand], rows: usize, data_type: &DataType) -> ArrayRef {
    let result = match function {
        Function::Compare(comparison) => into_array(compare(*comparison, &operands[0], &operands[1], rows)),
        Function::Distinct { not } => into_array(distinct(*not, &operands[0], &operands[1], rows)),
        Function::And => into_array(Ok(and(&operands[0].to_booleans(rows), &operands[1].to_booleans(rows)))),
        Function::Or => into_array(Ok(or(&operands[0].to_booleans(rows), &operands[1].to_booleans(rows)))),
        Function::Not => into_array(Ok(not(&operands[0].to_booleans(rows)))),
        Function::IsNull => into_array(Ok((!&is_not_null(&operands[0].array)).into())),
        Function::Is(truth) => into_array(Ok(is(&operands[0].to_booleans(rows), *truth).into())),
        Function::In(set) => Ok(Arc::new(in_set(set, &operands[0], rows)) as ArrayRef),
        Function::Case => case(operands, rows),
        Function::Coalesce => coalesce(operands, rows),
        Function::NullIf => compare(Comparison::Equal, &operands[1], &operands[2], rows)
            .and_then(|equal| nullif(&operands[0].to_array(rows), &equal)),
        _ => greatest(*function == Function::GREATEST, operands, rows),
    };
    result.unwrap_or_else(|_| new_null_array(data_type, rows))
}

fn into_array(array: Result<BooleanArray, ArrowError>) -> Result<ArrayRef, ArrowError> {
    array.map(|array| Arc::new(array) as ArrayRef)
}

fn compare(comparison: Comparison, left: &Operand, right: &Operand, rows: usize) -> Result<BooleanArray, ArrowError> {
    if left.is_null() || right.is_null() {
        return Ok(BooleanArray::new_null(rows));
    }
    if *left.array.data_type() == DataType::Float64 {
        return Ok(compare_floats(comparison, left, right, rows));
    }
    let (left, right) = (left.datum(), right.datum());
    let (left, right) = (left.as_ref(), right.as_ref());
    match comparison {
        Comparison::Equal => compare::equal(left, right),
        Comparison::NotEqual => Ok(not(&compare::equal(left, right)?)),
        Comparison::Less => compare::less(left, right),
        Comparison::LessEqual => Ok(not(&compare::less(right, left)?)),
        Comparison::Greater => compare::less(right, left),
        Comparison::GreaterEqual => Ok(not(&compare::less(left, right)?)),
    }
}

/// Compares DOUBLEs. NaN equals itself and is greater than all numbers. Negative zero equals zero.
fn compare_floats(comparison: Comparison, left: &Operand, right: &Operand, rows: usize) -> BooleanArray {
    let (lhs, rhs) = (left.values::<Float64Type>(), right.values::<Float64Type>());
    let value = |side: &Values<'_, Float64Type>, row: usize| side.array.value(if side.is_scalar { 0 } else { row });
    let test_rows =
        |op: fn(f64, f64) -> bool| BooleanBuffer::collect_bool(rows, |row| op(value(&lhs, row), value(&rhs, row)));
    let values = match comparison {
        Comparison::Equal => test_rows(floats_equal),
        Comparison::NotEqual => test_rows(|lhs, rhs| !floats_equal(lhs, rhs)),
        Comparison::Less => test_rows(float_less),
        Comparison::LessEqual => test_rows(|lhs, rhs| !float_less(rhs, lhs)),
        Comparison::Greater => test_rows(|lhs, rhs| float_less(rhs, lhs)),
        Comparison::GreaterEqual => test_rows(|lhs, rhs| !float_less(lhs, rhs)),
    };
    let nulls = |side: &Operand| side.array.nulls().filter(|_| !side.is_scalar).cloned();
    BooleanArray::new(values, NullBuffer::union(nulls(left).as_ref(), nulls(right).as_ref()))
}

fn floats_equal(lhs: f64, rhs: f64) -> bool {
    lhs == rhs || (lhs.is_nan() && rhs.is_nan())
}

fn float_less(lhs: f64, rhs: f64) -> bool {
    lhs < rhs || (rhs.is_nan() && !lhs.is_nan())
}

fn distinct(not: bool, left: &Operand, right: &Operand, rows: usize) -> Result<BooleanArray, ArrowError> {
    if *left.array.data_type() == DataType::Float64 {
        let (lhs, rhs) = (left.values::<Float64Type>(), right.values::<Float64Type>());
        let same = |row| match (lhs.get(row), rhs.get(row)) {
            (Some(lhs), Some(rhs)) => floats_equal(lhs, rhs),
            (lhs, rhs) => lhs.is_none() && rhs.is_none(),
        };
        return Ok(BooleanBuffer::collect_bool(rows, |row| same(row) == not).into());
    }
    let (left, right) = (left.datum(), right.datum());
    let differ = compare::distinct(left.as_ref(), right.as_ref())?;
    Ok(if not { (!differ.values()).into() } else { differ })
}

fn in_set(set: &Set, operand: &Operand, rows: usize) -> BooleanArray {
    let array = &operand.array;
    let numbers = |op: &dyn Fn(usize) -> i128| {
        let Keys::Numbers(keys) = &*set.keys else {
            return BooleanBuffer::new_unset(rows);
        };
        match keys.len() {
            0..=8 => BooleanBuffer::collect_bool(rows, |row| keys.contains(&op(row))),
            _ => BooleanBuffer::collect_bool(rows, |row| keys.binary_search(&op(row)).is_ok()),
        }
    };
    macro_rules! integers {
        ($type:ty) => {{
            let values = array.as_primitive::<$type>().values();
            numbers(&|row| i128::from(values[row]))
        }};
    }
    let found = match (&*set.keys, array.data_type()) {
        (Keys::Texts(keys), _) => {
            let values = array.as_string::<i32>();
            BooleanBuffer::collect_bool(rows, |row| keys.contains(values.value(row)))
        }
        (Keys::Bytes(keys), _) => {
            let values = array.as_binary::<i32>();
            BooleanBuffer::collect_bool(rows, |row| keys.contains(values.value(row)))
        }
        (Keys::Floats(keys), _) => {
            let values = array.as_primitive::<Float64Type>().values();
            BooleanBuffer::collect_bool(rows, |row| keys.binary_search(&float_bits(values[row])).is_ok())
        }
        (_, DataType::Int32) => integers!(Int32Type),
        (_, DataType::Int64) => integers!(Int64Type),
        (_, &TIMESTAMP_MICROS) => integers!(TimestampMicrosecondType),
        (_, DataType::Timestamp(..)) => integers!(TimestampMillisecondType),
        (_, DataType::Time64(_)) => integers!(Time64MicrosecondType),
        (_, DataType::Date32) => integers!(Date32Type),
        (_, DataType::Duration(..)) => integers!(DurationMillisecondType),
        (_, DataType::Decimal128(..)) => integers!(Decimal128Type),
        (_, DataType::Boolean) => {
            let values = array.as_boolean();
            numbers(&|row| i128::from(values.value(row)))
        }
        _ => BooleanBuffer::new_unset(rows),
    };
    // If the list contains NULL, a value that is not found yields NULL.
    let unknown = set
        .values
        .contains(&Value::Null)
        .then(|| NullBuffer::new(found.clone()));
    let nulls = NullBuffer::union(array.nulls(), unknown.as_ref());
    BooleanArray::new(found, nulls)
}

fn case(operands: &[Operand], rows: usize) -> Result<ArrayRef, ArrowError> {
    let Some((otherwise, branches)) = operands.split_last() else {
        return Err(ArrowError::ComputeError("CASE has no branches".to_owned()));
    };
    let mut result = otherwise.clone();
    for branch in branches.rchunks_exact(2) {
        let chosen = is(&branch[0].to_booleans(rows), true).into();
        result = Operand::rows(zip(&chosen, branch[1].datum().as_ref(), result.datum().as_ref())?);
    }
    Ok(result.to_array(rows))
}

fn coalesce(operands: &[Operand], rows: usize) -> Result<ArrayRef, ArrowError> {
    let Some((last, earlier)) = operands.split_last() else {
        return Err(ArrowError::ComputeError("COALESCE has no arguments".to_owned()));
    };
    let mut result = last.clone();
    for operand in earlier.iter().rev() {
        if operand.array.null_count() == 0 {
            result = operand.clone();
            continue;
        }
        let is_present = is_not_null(&operand.to_array(rows)).into();
        result = Operand::rows(zip(&is_present, operand.datum().as_ref(), result.datum().as_ref())?);
    }
    Ok(result.to_array(rows))
}

fn greatest(greatest: bool, operands: &[Operand], rows: usize) -> Result<ArrayRef, ArrowError> {
    let comparison = if greatest {
        Comparison::Greater
    } else {
        Comparison::Less
    };
    let mut result = Operand::rows(operands[0].to_array(rows));
    for operand in &operands[1..] {
        let is_better = is(&compare(comparison, operand, &result, rows)?, true);
        let replace = (&is_better | &!&is_not_null(&result.array)).into();
        result = Operand::rows(zip(&replace, operand.datum().as_ref(), result.datum().as_ref())?);
    }
    Ok(result.array)
}
