//! Vectorized kernels that evaluate functions over the columns of a batch, one file per family. Kernels never fail: a
//! row without a result is NULL.

mod bytes;
mod cast;
mod json;
mod library;
mod logic;
mod micros;
mod nested;
mod number;
mod numeric;
mod text;
mod three_valued;
pub(super) mod time;
mod time_of_day;
mod time_text;
mod url;
mod zoned;

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, BooleanArray, Datum, PrimitiveArray, Scalar, StringArray, new_null_array,
};

use super::function::{Change, Function};
use crate::batch::{DataType, TIME};
use crate::expr::call::library::Library;
use crate::expr::call::nested::Nested;

/// An evaluated argument: one value per row, or a scalar for all rows.
#[derive(Debug, Clone)]
pub(super) struct Operand {
    pub(super) array: ArrayRef,
    pub(super) is_scalar: bool,
}

impl Operand {
    pub(super) fn rows(array: ArrayRef) -> Operand {
        Operand {
            array,
            is_scalar: false,
        }
    }

    pub(super) fn scalar(array: ArrayRef) -> Operand {
        Operand { array, is_scalar: true }
    }

    fn datum(&self) -> Box<dyn Datum> {
        match self.is_scalar {
            true => Box::new(Scalar::new(Arc::clone(&self.array))),
            false => Box::new(Arc::clone(&self.array)),
        }
    }

    /// Returns an array with one value per row, repeating a scalar.
    pub(super) fn to_array(&self, rows: usize) -> ArrayRef {
        if !self.is_scalar || rows == 1 {
            return Arc::clone(&self.array);
        }
        let indices = arrow_array::UInt64Array::from(vec![0; rows]);
        arrow_select::take::take(&self.array, &indices, None)
            .unwrap_or_else(|_| new_null_array(self.array.data_type(), rows))
    }

    fn is_null(&self) -> bool {
        self.is_scalar && self.array.is_null(0)
    }

    fn texts(&self) -> StringOperand<'_> {
        StringOperand {
            array: self.array.as_string::<i32>(),
            is_scalar: self.is_scalar,
        }
    }

    fn values<T: ArrowPrimitiveType>(&self) -> Values<'_, T> {
        Values {
            array: self.array.as_primitive::<T>(),
            is_scalar: self.is_scalar,
        }
    }

    fn to_booleans(&self, rows: usize) -> BooleanArray {
        self.to_array(rows).as_boolean().clone()
    }
}

/// Row access to a string operand.
#[derive(Clone, Copy)]
struct StringOperand<'a> {
    array: &'a StringArray,
    is_scalar: bool,
}

impl<'a> StringOperand<'a> {
    #[inline]
    fn get(&self, row: usize) -> Option<&'a str> {
        let row = if self.is_scalar { 0 } else { row };
        self.array.is_valid(row).then(|| self.array.value(row))
    }
}

/// Row access to a primitive operand.
#[derive(Clone, Copy)]
struct Values<'a, T: ArrowPrimitiveType> {
    array: &'a PrimitiveArray<T>,
    is_scalar: bool,
}

impl<T: ArrowPrimitiveType> Values<'_, T> {
    #[inline]
    fn get(&self, row: usize) -> Option<T::Native> {
        let row = if self.is_scalar { 0 } else { row };
        self.array.is_valid(row).then(|| self.array.value(row))
    }
}

/// Evaluates a function for `rows` rows. The operands already have the expected types.
pub(super) fn call(function: &Function, operands: &[Operand], rows: usize, data_type: &DataType) -> ArrayRef {
    let strict = !matches!(
        function,
        Function::And
            | Function::Or
            | Function::IsNull
            | Function::Is(_)
            | Function::Distinct { .. }
            | Function::Case
            | Function::Coalesce
            | Function::NullIf
            | Function::Greatest(_)
            | Function::Concat
            | Function::ConcatWith
            | Function::Nested(Nested::Array | Nested::Row)
            | Function::Library(Library::JsonObject { .. } | Library::JsonArray { .. } | Library::EqualsAny)
    );
    if strict && operands.iter().any(Operand::is_null) {
        return new_null_array(data_type, rows);
    }
    let first_is = |data_type: DataType| {
        operands
            .first()
            .is_some_and(|first| *first.array.data_type() == data_type)
    };
    if let Some(result) = micros::call(function, operands, rows, data_type, call) {
        return result;
    }
    match function {
        Function::Add | Function::Subtract if first_is(TIME) => time_of_day::calculate(function, operands, rows),
        Function::Bytes | Function::Change(Change::Md5 | Change::Sha256) | Function::Join | Function::Substring
            if first_is(DataType::Binary) =>
        {
            bytes::call(function, operands, rows)
        }
        Function::Add
        | Function::Subtract
        | Function::Multiply
        | Function::Divide
        | Function::Modulo
        | Function::Negate
        | Function::Abs
        | Function::Sign
        | Function::Round(_)
        | Function::Truncate(_)
        | Function::Floor
        | Function::Ceil
        | Function::Math(_) => number::call(function, operands, rows, data_type),
        Function::Compare(_)
        | Function::Distinct { .. }
        | Function::And
        | Function::Or
        | Function::Not
        | Function::IsNull
        | Function::Is(_)
        | Function::In(_)
        | Function::Case
        | Function::Coalesce
        | Function::NullIf
        | Function::Greatest(_) => logic::call(function, operands, rows, data_type),
        Function::Cast => cast::cast(&operands[0].array, data_type),
        Function::Part(_)
        | Function::Floored(_)
        | Function::AddMonths
        | Function::Between(_)
        | Function::Format(_)
        | Function::Parse(_)
        | Function::Clock(_)
        | Function::Moment(_)
        | Function::Now => time::call(function, operands, rows),
        Function::Random | Function::Uuid => random(function, rows),
        Function::Nested(function) => nested::call(*function, operands, rows, data_type),
        Function::Library(function) => library::call(function, operands, rows, data_type),
        _ => text::call(function, operands, rows),
    }
}

fn random(function: &Function, rows: usize) -> ArrayRef {
    let ids = (0..rows).map(|_| uuid::Uuid::new_v4());
    match function {
        Function::Uuid => Arc::new(StringArray::from_iter_values(ids.map(|id| id.to_string()))),
        // A DOUBLE has 53 bits of precision.
        _ => {
            let number = |id: uuid::Uuid| (id.as_u64_pair().1.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 11) as f64;
            let numbers = ids.map(|id| number(id) / (1_u64 << 53) as f64);
            Arc::new(arrow_array::Float64Array::from_iter_values(numbers))
        }
    }
}

/// Builds a TIMESTAMP column from a function of the row index.
fn timestamps(rows: usize, value_at: impl FnMut(usize) -> Option<i64>) -> ArrayRef {
    let values: PrimitiveArray<TimestampMillisecondType> = (0..rows).map(value_at).collect();
    Arc::new(values)
}
