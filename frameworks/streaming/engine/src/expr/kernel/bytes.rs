//! Kernels of the functions of BYTES.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, BinaryArray, Int32Array, StringArray};
use sha2::Digest as _;

use super::Operand;
use crate::encoding::text::hex;
use crate::expr::function::{Change, Function};

pub(super) fn call(function: &Function, operands: &[Operand], rows: usize) -> ArrayRef {
    let values = (0..rows).map(|row| value(&operands[0], row));
    let digests = |digest: fn(&[u8]) -> String| -> ArrayRef {
        Arc::new(values.clone().map(|bytes| bytes.map(digest)).collect::<StringArray>())
    };
    match function {
        Function::Bytes => Arc::new(values.map(|bytes| Some(bytes?.len() as i32)).collect::<Int32Array>()),
        Function::Change(Change::Md5) => digests(|bytes| hex(&md5::Md5::digest(bytes))),
        Function::Change(Change::Sha256) => digests(|bytes| hex(&sha2::Sha256::digest(bytes))),
        Function::Join => {
            let joined = |row| Some([value(&operands[0], row)?, value(&operands[1], row)?].concat());
            binaries((0..rows).map(joined))
        }
        Function::Substring => binaries((0..rows).map(|row| substring(operands, row))),
        other => unreachable!("{other:?} is not a function of BYTES"),
    }
}

fn value(operand: &Operand, row: usize) -> Option<&[u8]> {
    let array = operand.array.as_binary::<i32>();
    let row = if operand.is_scalar { 0 } else { row };
    array.is_valid(row).then(|| array.value(row))
}

/// Builds a BYTES column. Values that would overflow the column's 32-bit offsets become NULL.
fn binaries<T: AsRef<[u8]>>(values: impl Iterator<Item = Option<T>>) -> ArrayRef {
    let mut remaining = i32::MAX as usize;
    let mut fits = |value: &T| {
        remaining
            .checked_sub(value.as_ref().len())
            .map(|left| remaining = left)
            .is_some()
    };
    Arc::new(values.map(|value| value.filter(&mut fits)).collect::<BinaryArray>())
}

/// Evaluates SUBSTRING for one row. Positions count from 1, and positions outside the value select no bytes.
fn substring(operands: &[Operand], row: usize) -> Option<&[u8]> {
    let bytes = value(&operands[0], row)?;
    let start = operands[1].values::<Int64Type>().get(row)?.saturating_sub(1);
    let end = match operands.get(2) {
        Some(length) => start.saturating_add(length.values::<Int64Type>().get(row).filter(|length| *length >= 0)?),
        None => i64::MAX,
    };
    let clamped = |position: i64| position.clamp(0, bytes.len() as i64) as usize;
    Some(&bytes[clamped(start)..clamped(end)])
}
