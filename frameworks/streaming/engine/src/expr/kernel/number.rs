//! Arithmetic kernels. Integer arithmetic first checks if any row overflows, which is rare, and only then finds out
//! which.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Decimal128Type, DurationMillisecondType, Float64Type, Int32Type, Int64Type, TimestampMillisecondType,
};
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, Int32Array, PrimitiveArray, new_null_array};
use arrow_buffer::{ArrowNativeType, NullBuffer, i256};

use super::Operand;
use crate::batch::{DataType, EVENT_TIME, TimeUnit};
use crate::expr::function::{Function, Math};

/// Integer arithmetic. Each operation also returns true on overflow or division by zero.
trait CheckedInteger: Copy {
    fn add(self, other: Self) -> (Self, bool);
    fn subtract(self, other: Self) -> (Self, bool);
    fn multiply(self, other: Self) -> (Self, bool);
    fn divide(self, other: Self) -> (Self, bool);
    fn modulo(self, other: Self) -> (Self, bool);
}

macro_rules! whole {
    ($type:ty) => {
        impl CheckedInteger for $type {
            #[inline(always)]
            fn add(self, other: Self) -> (Self, bool) {
                self.overflowing_add(other)
            }

            #[inline(always)]
            fn subtract(self, other: Self) -> (Self, bool) {
                self.overflowing_sub(other)
            }

            #[inline(always)]
            fn multiply(self, other: Self) -> (Self, bool) {
                self.overflowing_mul(other)
            }

            #[inline(always)]
            fn divide(self, other: Self) -> (Self, bool) {
                if other == 0 {
                    (0, true)
                } else {
                    self.overflowing_div(other)
                }
            }

            // MIN % -1 is 0, which does not overflow.
            #[inline(always)]
            fn modulo(self, other: Self) -> (Self, bool) {
                if other == 0 {
                    (0, true)
                } else {
                    (self.wrapping_rem(other), false)
                }
            }
        }
    };
}

whole!(i32);
whole!(i64);

/// The values of an operand: a slice or a scalar.
#[derive(Clone, Copy)]
enum Side<'a, T> {
    Rows(&'a [T]),
    One(T),
}

impl<'a, T: ArrowNativeType> Side<'a, T> {
    fn new<P: ArrowPrimitiveType<Native = T>>(operand: &'a Operand) -> Side<'a, T> {
        let values = operand.array.as_primitive::<P>().values();
        match operand.one {
            true => Side::One(values[0]),
            false => Side::Rows(values),
        }
    }
}

#[inline(always)]
fn pairs<T: Copy, U: Copy, R>(left: Side<'_, T>, right: Side<'_, U>, mut of: impl FnMut(T, U) -> R) -> Vec<R> {
    match (left, right) {
        (Side::Rows(left), Side::Rows(right)) => left.iter().zip(right).map(|(&one, &other)| of(one, other)).collect(),
        (Side::Rows(left), Side::One(right)) => left.iter().map(|&one| of(one, right)).collect(),
        (Side::One(left), Side::Rows(right)) => right.iter().map(|&other| of(left, other)).collect(),
        (Side::One(left), Side::One(right)) => vec![of(left, right)],
    }
}

/// Combines the null masks of the operands. Scalar NULLs are handled by the caller.
fn nulls(operands: &[Operand]) -> Option<NullBuffer> {
    let each = operands
        .iter()
        .filter(|operand| !operand.one)
        .map(|operand| operand.array.nulls());
    each.fold(None, |all, one| NullBuffer::union(all.as_ref(), one))
}

/// Builds a column in which failed results are NULL.
fn built<P: ArrowPrimitiveType>(results: Vec<(P::Native, bool)>, nulls: Option<NullBuffer>) -> PrimitiveArray<P> {
    let fits = NullBuffer::from_iter(results.iter().map(|(_, failed)| !failed));
    let values: Vec<P::Native> = results.into_iter().map(|(value, _)| value).collect();
    PrimitiveArray::new(values.into(), NullBuffer::union(nulls.as_ref(), Some(&fits)))
}

pub(super) fn call(function: &Function, operands: &[Operand], rows: usize, data_type: &DataType) -> ArrayRef {
    match function {
        Function::Add | Function::Subtract | Function::Multiply | Function::Divide | Function::Modulo => {
            calculate(function, operands, data_type)
        }
        Function::Math(math) => functions(*math, operands),
        _ => unary(function, &operands[0], rows, data_type),
    }
}

fn calculate(function: &Function, operands: &[Operand], data_type: &DataType) -> ArrayRef {
    match data_type {
        DataType::Int32 => whole::<Int32Type>(function, operands),
        DataType::Int64 => whole::<Int64Type>(function, operands),
        DataType::Float64 => floats(function, operands),
        DataType::Decimal128(precision, scale) => decimals(function, operands, *precision, *scale),
        _ => temporal(function, operands, data_type),
    }
}

fn whole<P>(function: &Function, operands: &[Operand]) -> ArrayRef
where
    P: ArrowPrimitiveType,
    P::Native: CheckedInteger,
{
    match function {
        Function::Add => whole_by::<P>(operands, P::Native::add),
        Function::Subtract => whole_by::<P>(operands, P::Native::subtract),
        Function::Multiply => whole_by::<P>(operands, P::Native::multiply),
        Function::Divide => whole_by::<P>(operands, P::Native::divide),
        _ => whole_by::<P>(operands, P::Native::modulo),
    }
}

#[inline(always)]
fn whole_by<P: ArrowPrimitiveType>(
    operands: &[Operand],
    of: impl Fn(P::Native, P::Native) -> (P::Native, bool),
) -> ArrayRef {
    let (left, right) = (Side::new::<P>(&operands[0]), Side::new::<P>(&operands[1]));
    let mut failed = false;
    let values = pairs(left, right, |one, other| {
        let (value, fails) = of(one, other);
        failed |= fails;
        value
    });
    if !failed {
        return Arc::new(PrimitiveArray::<P>::new(values.into(), nulls(operands)));
    }
    Arc::new(built::<P>(pairs(left, right, of), nulls(operands)))
}

fn floats(function: &Function, operands: &[Operand]) -> ArrayRef {
    let (left, right) = (
        Side::new::<Float64Type>(&operands[0]),
        Side::new::<Float64Type>(&operands[1]),
    );
    let nulls = nulls(operands);
    let values = match function {
        Function::Add => pairs(left, right, |one, other| one + other),
        Function::Subtract => pairs(left, right, |one, other| one - other),
        Function::Multiply => pairs(left, right, |one, other| one * other),
        _ => {
            let of = |one: f64, other: f64| match function {
                Function::Divide => (one / other, other == 0.0),
                _ => (one % other, other == 0.0),
            };
            return Arc::new(built::<Float64Type>(pairs(left, right, of), nulls));
        }
    };
    Arc::new(PrimitiveArray::<Float64Type>::new(values.into(), nulls))
}

/// A DECIMAL or integer operand, as unscaled values with a precision and a scale.
struct Digits {
    values: Vec<i128>,
    one: bool,
    precision: u32,
    scale: u32,
}

impl Digits {
    fn new(operand: &Operand) -> Digits {
        let array = &operand.array;
        let (values, precision, scale) = match array.data_type() {
            DataType::Int32 => {
                let values = array.as_primitive::<Int32Type>().values();
                (values.iter().map(|&value| i128::from(value)).collect(), 10, 0)
            }
            DataType::Int64 => {
                let values = array.as_primitive::<Int64Type>().values();
                (values.iter().map(|&value| i128::from(value)).collect(), 19, 0)
            }
            DataType::Decimal128(precision, scale) => {
                let values = array.as_primitive::<Decimal128Type>().values();
                (values.to_vec(), u32::from(*precision), scale.unsigned_abs().into())
            }
            other => unreachable!("{other} is neither an integer nor a DECIMAL"),
        };
        Digits {
            values,
            one: operand.one,
            precision,
            scale,
        }
    }

    fn side(&self) -> Side<'_, i128> {
        match self.one {
            true => Side::One(self.values[0]),
            false => Side::Rows(&self.values),
        }
    }
}

fn ten(power: u32) -> i256 {
    i256::from_i128(10).wrapping_pow(power)
}

/// The fast path for a BIGINT column times a DECIMAL constant that fits 64 bits, as in currency conversion.
fn multiply_by_constant(operands: &[Operand], precision: u8, scale: i8) -> Option<ArrayRef> {
    let (rows, one) = match operands {
        [rows, one] if !rows.one && one.one => (rows, one),
        [one, rows] if !rows.one && one.one => (rows, one),
        _ => return None,
    };
    let rows = rows.array.as_primitive_opt::<Int64Type>()?;
    let one = one.array.as_primitive_opt::<Decimal128Type>()?;
    let by = i64::try_from(one.value(0)).ok()?;
    let exact = one.scale() == scale && 19 + one.precision() <= 38;
    let values = rows.values().iter().map(|&value| i128::from(value) * i128::from(by));
    let array = PrimitiveArray::<Decimal128Type>::new(exact.then(|| values.collect())?, rows.nulls().cloned());
    Some(Arc::new(array.with_precision_and_scale(precision, scale).ok()?))
}

fn decimals(function: &Function, operands: &[Operand], precision: u8, scale: i8) -> ArrayRef {
    if let (Function::Multiply, Some(array)) = (function, multiply_by_constant(operands, precision, scale)) {
        return array;
    }
    let (left, right) = (Digits::new(&operands[0]), Digits::new(&operands[1]));
    let wanted = u32::from(scale.unsigned_abs());
    let nulls = nulls(operands);
    let exact = *function == Function::Multiply && left.scale + right.scale == wanted;
    // If the result type can hold every result, no overflow check is needed.
    let sum = matches!(function, Function::Add | Function::Subtract);
    let array = if exact && left.precision + right.precision <= 38 {
        let values = pairs(left.side(), right.side(), i128::wrapping_mul);
        PrimitiveArray::<Decimal128Type>::new(values.into(), nulls)
    } else if sum && precision < 38 {
        let sign = if *function == Function::Add { 1 } else { -1 };
        let (by, other_by) = (
            10_i128.pow(wanted - left.scale),
            sign * 10_i128.pow(wanted - right.scale),
        );
        let of = |one: i128, other: i128| one.wrapping_mul(by).wrapping_add(other.wrapping_mul(other_by));
        PrimitiveArray::<Decimal128Type>::new(pairs(left.side(), right.side(), of).into(), nulls)
    } else {
        let most = ten(u32::from(precision));
        let of = |one: i128, other: i128| {
            let result = wide_arithmetic(function, (one, left.scale), (other, right.scale), wanted);
            let fits = result.filter(|value| *value < most && *value > most.wrapping_neg());
            match fits.and_then(i256::to_i128) {
                Some(value) => (value, false),
                None => (0, true),
            }
        };
        built::<Decimal128Type>(pairs(left.side(), right.side(), of), nulls)
    };
    match array.with_precision_and_scale(precision, scale) {
        Ok(array) => Arc::new(array),
        Err(_) => new_null_array(&DataType::Decimal128(precision, scale), 1),
    }
}

/// Computes with 256 bits, and rounds half away from zero.
fn wide_arithmetic(function: &Function, left: (i128, u32), right: (i128, u32), wanted: u32) -> Option<i256> {
    let ((one, one_scale), (other, other_scale)) = (left, right);
    let (one, other) = (i256::from_i128(one), i256::from_i128(other));
    match function {
        Function::Multiply => rescaled(one.checked_mul(other)?, one_scale + other_scale, wanted),
        Function::Divide => {
            // One extra digit, for rounding.
            let more = (wanted + 1 + other_scale).saturating_sub(one_scale);
            let dropped = (one_scale).saturating_sub(wanted + 1 + other_scale);
            let one = one.checked_mul(ten(more))?;
            rescaled(one.checked_div(other)?, wanted + 1 + dropped, wanted)
        }
        _ => {
            let scale = one_scale.max(other_scale);
            let one = one.checked_mul(ten(scale - one_scale))?;
            let other = other.checked_mul(ten(scale - other_scale))?;
            let result = match function {
                Function::Add => one.checked_add(other),
                Function::Subtract => one.checked_sub(other),
                _ => one.checked_rem(other),
            };
            rescaled(result?, scale, wanted)
        }
    }
}

fn rescaled(value: i256, scale: u32, wanted: u32) -> Option<i256> {
    if wanted >= scale {
        return value.checked_mul(ten(wanted - scale));
    }
    let by = ten(scale - wanted);
    let half = by.wrapping_div(i256::from_i128(2));
    let away = if value < i256::ZERO { half.wrapping_neg() } else { half };
    value.checked_add(away)?.checked_div(by)
}

/// Arithmetic on timestamps and intervals.
fn temporal(function: &Function, operands: &[Operand], data_type: &DataType) -> ArrayRef {
    let numbers = |operand: &Operand| {
        let array = &operand.array;
        let values: Vec<i64> = match array.data_type() {
            DataType::Int32 => array
                .as_primitive::<Int32Type>()
                .values()
                .iter()
                .map(|&value| i64::from(value))
                .collect(),
            DataType::Int64 => array.as_primitive::<Int64Type>().values().to_vec(),
            DataType::Timestamp(TimeUnit::Millisecond, _) => {
                array.as_primitive::<TimestampMillisecondType>().values().to_vec()
            }
            _ => array.as_primitive::<DurationMillisecondType>().values().to_vec(),
        };
        values
    };
    let (left, right) = (numbers(&operands[0]), numbers(&operands[1]));
    let side = |one: bool, values: &[i64]| one.then(|| values[0]);
    let left_side = side(operands[0].one, &left).map_or(Side::Rows(&left), Side::One);
    let right_side = side(operands[1].one, &right).map_or(Side::Rows(&right), Side::One);
    let of: fn(i64, i64) -> (i64, bool) = match function {
        Function::Add => i64::add,
        Function::Subtract => i64::subtract,
        Function::Multiply => i64::multiply,
        _ => i64::divide,
    };
    let results = pairs(left_side, right_side, of);
    match *data_type == EVENT_TIME {
        true => Arc::new(built::<TimestampMillisecondType>(results, nulls(operands))),
        false => Arc::new(built::<DurationMillisecondType>(results, nulls(operands))),
    }
}

fn functions(math: Math, operands: &[Operand]) -> ArrayRef {
    let one = Side::new::<Float64Type>(&operands[0]);
    let other = operands.get(1).map_or(Side::One(0.0), Side::new::<Float64Type>);
    let of = |one: f64, other: f64| {
        let result = match math {
            Math::Power => one.powf(other),
            Math::Sqrt => one.sqrt(),
            Math::Exp => one.exp(),
            Math::Ln => one.ln(),
            Math::Log10 => one.log10(),
            Math::Log2 => one.log2(),
            Math::Sin => one.sin(),
            Math::Cos => one.cos(),
            Math::Tan => one.tan(),
            Math::Asin => one.asin(),
            Math::Acos => one.acos(),
            Math::Atan => one.atan(),
            Math::Atan2 => one.atan2(other),
            Math::Degrees => one.to_degrees(),
            Math::Radians => one.to_radians(),
        };
        // A finite argument with a non-finite result is outside the function's domain or range.
        (result, !result.is_finite() && one.is_finite())
    };
    Arc::new(built::<Float64Type>(pairs(one, other, of), nulls(operands)))
}

/// Evaluates a unary function. The result has the argument's type, except for SIGN.
fn unary(function: &Function, operand: &Operand, rows: usize, data_type: &DataType) -> ArrayRef {
    let array = &operand.array;
    let operands = std::slice::from_ref(operand);
    match array.data_type() {
        DataType::Float64 => {
            let side = Side::new::<Float64Type>(operand);
            if *function == Function::Sign {
                let signs = |row: f64| if row == 0.0 { 0 } else { row.signum() as i32 };
                let values = pairs(side, Side::One(()), |one, ()| signs(one));
                return Arc::new(Int32Array::new(values.into(), nulls(operands)));
            }
            let values = pairs(side, Side::One(()), |one, ()| float(function, one));
            Arc::new(PrimitiveArray::<Float64Type>::new(values.into(), nulls(operands)))
        }
        DataType::Duration(_) => {
            let side = Side::new::<DurationMillisecondType>(operand);
            let results = pairs(side, Side::One(()), |one, ()| one.overflowing_neg());
            Arc::new(built::<DurationMillisecondType>(results, nulls(operands)))
        }
        _ => {
            let digits = Digits::new(operand);
            let of = |one: i128, ()| digit(function, one, digits.scale);
            let results = pairs(digits.side(), Side::One(()), of);
            let narrow =
                |result: &Option<i128>, least: i128, most: i128| result.filter(|value| (least..=most).contains(value));
            match data_type {
                DataType::Int32 => {
                    let each = results
                        .iter()
                        .map(|one| narrow(one, i32::MIN.into(), i32::MAX.into()).map(|one| one as i32));
                    with_nulls(each.collect::<PrimitiveArray<Int32Type>>(), nulls(operands))
                }
                DataType::Int64 => {
                    let each = results
                        .iter()
                        .map(|one| narrow(one, i64::MIN.into(), i64::MAX.into()).map(|one| one as i64));
                    with_nulls(each.collect::<PrimitiveArray<Int64Type>>(), nulls(operands))
                }
                DataType::Decimal128(precision, scale) => {
                    let most = 10_i128.pow(u32::from(*precision)) - 1;
                    let each = results.iter().map(|one| narrow(one, -most, most));
                    let array = each.collect::<PrimitiveArray<Decimal128Type>>();
                    match array.with_precision_and_scale(*precision, *scale) {
                        Ok(array) => with_nulls(array, nulls(operands)),
                        Err(_) => new_null_array(data_type, rows),
                    }
                }
                _ => new_null_array(data_type, rows),
            }
        }
    }
}

fn with_nulls<P: ArrowPrimitiveType>(array: PrimitiveArray<P>, nulls: Option<NullBuffer>) -> ArrayRef {
    let (data_type, values, own) = array.into_parts();
    let nulls = NullBuffer::union(own.as_ref(), nulls.as_ref());
    Arc::new(PrimitiveArray::<P>::new(values, nulls).with_data_type(data_type))
}

fn float(function: &Function, value: f64) -> f64 {
    let at = |places: i32, of: fn(f64) -> f64| {
        let factor = 10_f64.powi(places);
        let result = of(value * factor) / factor;
        // If scaling overflows, the number has no digits to remove.
        if result.is_finite() { result } else { value }
    };
    match function {
        Function::Negate => -value,
        Function::Abs => value.abs(),
        Function::Floor => value.floor(),
        Function::Ceil => value.ceil(),
        Function::Truncate(places) => at(*places, f64::trunc),
        Function::Round(places) => at(*places, f64::round),
        other => unreachable!("{other:?} is not a unary numeric function"),
    }
}

/// Evaluates a unary function on an unscaled value. It may be any number, because NULL rows are computed too.
fn digit(function: &Function, value: i128, scale: u32) -> Option<i128> {
    // Replaces the last `count` digits by zeros.
    let cut = |count: i64, toward: fn(i128, i128) -> Option<i128>| {
        let Ok(count) = u32::try_from(count) else {
            return Some(value);
        };
        match 10_i128.checked_pow(count) {
            Some(by) => toward(value, by)?.checked_mul(by),
            None => Some(0),
        }
    };
    let places = |places: i32| i64::from(scale) - i64::from(places);
    match function {
        Function::Negate => value.checked_neg(),
        Function::Abs => value.checked_abs(),
        Function::Sign => Some(value.signum()),
        Function::Floor => cut(scale.into(), |value, by| Some(value.div_euclid(by))),
        Function::Ceil => cut(scale.into(), |value, by| {
            value.checked_neg()?.div_euclid(by).checked_neg()
        }),
        Function::Truncate(to) => cut(places(*to), |value, by| Some(value / by)),
        Function::Round(to) => cut(places(*to), |value, by| {
            Some(value.checked_add(value.signum() * (by / 2))? / by)
        }),
        other => unreachable!("{other:?} is not a unary numeric function"),
    }
}
