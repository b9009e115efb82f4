//! Comparison kernels for columns, with the same results as `arrow_ord::cmp`.
//!
//! The `arrow_ord` crate also contains sort kernels for every Arrow type, and optimizing it takes a tenth of a release
//! build. So that crate is built without optimization, and this module has fast kernels for the SQL types. Other types
//! fall back to `arrow_ord`.

use arrow_array::cast::AsArray;
use arrow_array::{Array, BooleanArray, Datum};
use arrow_buffer::{ArrowNativeType, BooleanBuffer, Buffer, NullBuffer};
use arrow_ord::cmp;
use arrow_schema::{ArrowError, DataType};

type CompareResult = Result<BooleanArray, ArrowError>;

/// Computes `left = right` for each row. The result is NULL where either value is NULL.
pub(crate) fn equal(left: &dyn Datum, right: &dyn Datum) -> CompareResult {
    match Pair::of(left, right).and_then(|pair| pair.compare_with_nulls(Operator::Equal)) {
        Some(result) => Ok(result),
        None => cmp::eq(left, right),
    }
}

/// Computes `left < right` for each row. The result is NULL where either value is NULL.
pub(crate) fn less(left: &dyn Datum, right: &dyn Datum) -> CompareResult {
    match Pair::of(left, right).and_then(|pair| pair.compare_with_nulls(Operator::Less)) {
        Some(result) => Ok(result),
        None => cmp::lt(left, right),
    }
}

/// Computes `left IS DISTINCT FROM right`. The result is never NULL: two NULLs are equal, and differ from every value.
pub(crate) fn distinct(left: &dyn Datum, right: &dyn Datum) -> CompareResult {
    let result = Pair::of(left, right).and_then(|pair| {
        let differ = !&pair.test(Operator::Equal).or_else(|| pair.nested_equal())?;
        let (left, right) = (pair.left.nulls(pair.rows), pair.right.nulls(pair.rows));
        if left.is_none() && right.is_none() {
            return Some(differ);
        }
        let valid =
            |nulls: Option<NullBuffer>| nulls.map_or_else(|| BooleanBuffer::new_set(pair.rows), NullBuffer::into_inner);
        let (left, right) = (valid(left), valid(right));
        Some(&(&left ^ &right) | &(&differ & &left))
    });
    result.map_or_else(|| cmp::distinct(left, right), |result| Ok(result.into()))
}

#[derive(Clone, Copy)]
enum Operator {
    Equal,
    Less,
}

#[derive(Clone, Copy)]
struct Side<'a> {
    array: &'a dyn Array,
    /// True if the array holds one value that applies to all rows.
    is_scalar: bool,
}

impl Side<'_> {
    fn nulls(self, rows: usize) -> Option<NullBuffer> {
        match self.is_scalar {
            true => self.array.is_null(0).then(|| NullBuffer::new_null(rows)),
            false => self.array.nulls().cloned(),
        }
    }

    fn index(self, row: usize) -> usize {
        if self.is_scalar { 0 } else { row }
    }
}

/// Two operands of the same type and length.
struct Pair<'a> {
    left: Side<'a>,
    right: Side<'a>,
    rows: usize,
}

impl<'a> Pair<'a> {
    fn of(left: &'a dyn Datum, right: &'a dyn Datum) -> Option<Self> {
        let [left, right] = [left.get(), right.get()].map(|(array, is_scalar)| Side { array, is_scalar });
        let rows = if left.is_scalar { right } else { left }.array.len();
        let is_compatible =
            left.array.data_type() == right.array.data_type() && (right.is_scalar || right.array.len() == rows);
        is_compatible.then_some(Pair { left, right, rows })
    }

    fn compare_with_nulls(&self, operator: Operator) -> Option<BooleanArray> {
        let (left, right) = (self.left.nulls(self.rows), self.right.nulls(self.rows));
        Some(BooleanArray::new(
            self.test(operator)?,
            NullBuffer::union(left.as_ref(), right.as_ref()),
        ))
    }

    /// Compares the operands row by row. The result is arbitrary for NULL rows. Returns `None` for a type without a
    /// fast kernel.
    fn test(&self, operator: Operator) -> Option<BooleanBuffer> {
        let (left, right) = (self.left.array, self.right.array);
        Some(match (left.data_type(), operator) {
            (DataType::Int32 | DataType::Date32, _) => self.numbers::<i32>(operator),
            (DataType::Int64 | DataType::Timestamp(..) | DataType::Time64(_) | DataType::Duration(_), _) => {
                self.numbers::<i64>(operator)
            }
            // Arrow compares floats for equality by their bits.
            (DataType::Float64, Operator::Equal) => self.numbers::<i64>(operator),
            (DataType::Decimal128(..), _) => self.numbers::<i128>(operator),
            (DataType::Boolean, _) => {
                let (left, right) = (left.as_boolean(), right.as_boolean());
                self.compare_rows(operator, |row| left.value(row), |row| right.value(row))
            }
            (DataType::Utf8, _) => {
                let (left, right) = (left.as_string::<i32>(), right.as_string::<i32>());
                self.compare_rows(operator, |row| left.value(row), |row| right.value(row))
            }
            (DataType::Binary, _) => {
                let (left, right) = (left.as_binary::<i32>(), right.as_binary::<i32>());
                self.compare_rows(operator, |row| left.value(row), |row| right.value(row))
            }
            _ => return None,
        })
    }

    /// Compares arrays and rows. Two NULLs within them are equal.
    fn nested_equal(&self) -> Option<BooleanBuffer> {
        let value = |side: Side<'_>, row: usize| side.array.slice(side.index(row), 1).to_data();
        let is_equal = |row: usize| value(self.left, row) == value(self.right, row);
        let is_nested = self.left.array.data_type().is_nested();
        is_nested.then(|| BooleanBuffer::collect_bool(self.rows, is_equal))
    }

    fn compare_rows<T: Ord>(
        &self,
        operator: Operator,
        left: impl Fn(usize) -> T,
        right: impl Fn(usize) -> T,
    ) -> BooleanBuffer {
        let values = |row| (left(self.left.index(row)), right(self.right.index(row)));
        match operator {
            Operator::Equal => {
                BooleanBuffer::collect_bool(self.rows, |row| matches!(values(row), (left, right) if left == right))
            }
            Operator::Less => {
                BooleanBuffer::collect_bool(self.rows, |row| matches!(values(row), (left, right) if left < right))
            }
        }
    }

    fn numbers<T: ArrowNativeType + Ord>(&self, operator: Operator) -> BooleanBuffer {
        match operator {
            Operator::Equal => self.compare_chunks(|left: T, right| left == right),
            Operator::Less => self.compare_chunks(|left: T, right| left < right),
        }
    }

    /// Tests 64 rows at a time, in a loop without branches.
    fn compare_chunks<T: ArrowNativeType>(&self, operator: impl Fn(T, T) -> bool) -> BooleanBuffer {
        let (left, right) = (self.left.array.to_data(), self.right.array.to_data());
        let (left, right) = (left.buffer::<T>(0), right.buffer::<T>(0));
        let repeated = |side: Side<'_>, values: &[T]| side.is_scalar.then(|| [values[0]; 64]);
        let (left_scalar, right_scalar) = (repeated(self.left, left), repeated(self.right, right));
        let word = |start: usize| {
            let rows = start..self.rows.min(start + 64);
            let left = left_scalar
                .as_ref()
                .map_or_else(|| &left[rows.clone()], |all| &all[..rows.len()]);
            let right = right_scalar
                .as_ref()
                .map_or_else(|| &right[rows.clone()], |all| &all[..rows.len()]);
            let bit = |word: u64, (left, right): (&T, &T)| word << 1 | u64::from(operator(*left, *right));
            left.iter().zip(right).rev().fold(0, bit).to_le()
        };
        let words: Vec<u64> = (0..self.rows).step_by(64).map(word).collect();
        BooleanBuffer::new(Buffer::from_vec(words), 0, self.rows)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{ArrayRef, Int32Array, Int64Array, Scalar};
    use arrow_schema::TimeUnit;
    use proptest::prelude::*;

    use super::*;

    const TYPES: [DataType; 11] = [
        DataType::Int32,
        DataType::Int64,
        DataType::Date32,
        DataType::Timestamp(TimeUnit::Millisecond, None),
        DataType::Duration(TimeUnit::Millisecond),
        DataType::Float64,
        DataType::Decimal128(20, 2),
        DataType::Boolean,
        DataType::Utf8,
        DataType::Binary,
        DataType::Int16,
    ];

    /// Returns the values after the first as a column, or the first as a scalar.
    fn side(values: &[Option<i32>], data_type: &DataType, is_scalar: bool) -> Box<dyn Datum> {
        let wide = arrow_cast::cast(&Int32Array::from(values.to_vec()), &DataType::Int64).unwrap();
        let array = arrow_cast::cast(&wide, data_type).unwrap();
        match is_scalar {
            true => Box::new(Scalar::new(array.slice(0, 1))),
            false => Box::new(array.slice(1, values.len() - 1)),
        }
    }

    proptest! {
        #[test]
        fn results_are_those_of_arrow(
            rows in prop::collection::vec((prop::option::weighted(0.9, -2..3), prop::option::weighted(0.9, -2..3)), 1..200),
            (left_is_one, right_is_one, has_nulls) in any::<(bool, bool, bool)>(),
        ) {
            let fill = |value: Option<i32>| value.or((!has_nulls).then_some(0));
            let (left, right): (Vec<_>, Vec<_>) = rows.into_iter().map(|(left, right)| (fill(left), fill(right))).unzip();
            for data_type in &TYPES {
                let (left, right) = (side(&left, data_type, left_is_one), side(&right, data_type, right_is_one));
                let (left, right) = (left.as_ref(), right.as_ref());
                prop_assert_eq!(equal(left, right).unwrap(), cmp::eq(left, right).unwrap());
                prop_assert_eq!(less(left, right).unwrap(), cmp::lt(left, right).unwrap());
                prop_assert_eq!(distinct(left, right).unwrap(), cmp::distinct(left, right).unwrap());
            }
        }
    }

    #[test]
    fn mismatched_columns_are_rejected() {
        let two: ArrayRef = Arc::new(Int64Array::from(vec![1, 2]));
        assert!(equal(&two, &two.slice(0, 1)).is_err());
        assert!(less(&two, &Int32Array::from(vec![1, 2])).is_err());
    }
}
