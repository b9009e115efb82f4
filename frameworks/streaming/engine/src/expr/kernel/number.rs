//! Arithmetic kernels. Integer arithmetic first computes all rows and records whether any overflowed. Only in that rare
//! case does a second pass find the overflowed rows and set them to NULL.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Decimal128Type, DurationMillisecondType, Float64Type, Int32Type, Int64Type, TimestampMillisecondType,
};
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, Int32Array, PrimitiveArray, new_null_array};
use arrow_buffer::{ArrowNativeType, NullBuffer, i256};

use super::Operand;
use crate::batch::{DataType, EVENT_TIME};
use crate::expr::function::{Function, Math};
use crate::expr::legacy;

/// Integer arithmetic. Each operation returns its result, and a flag that is true on overflow or division by zero.
trait CheckedInteger: Copy {
    fn add(self, y: Self) -> (Self, bool);
    fn subtract(self, y: Self) -> (Self, bool);
    fn multiply(self, y: Self) -> (Self, bool);
    fn divide(self, y: Self) -> (Self, bool);
    fn modulo(self, y: Self) -> (Self, bool);
}

macro_rules! impl_checked_integer {
    ($type:ty) => {
        impl CheckedInteger for $type {
            #[inline(always)]
            fn add(self, y: Self) -> (Self, bool) {
                self.overflowing_add(y)
            }

            #[inline(always)]
            fn subtract(self, y: Self) -> (Self, bool) {
                self.overflowing_sub(y)
            }

            #[inline(always)]
            fn multiply(self, y: Self) -> (Self, bool) {
                self.overflowing_mul(y)
            }

            #[inline(always)]
            fn divide(self, y: Self) -> (Self, bool) {
                if y == 0 {
                    (0, true)
                } else {
                    self.overflowing_div(y)
                }
            }

            // MIN % -1 is 0, which does not overflow.
            #[inline(always)]
            fn modulo(self, y: Self) -> (Self, bool) {
                if y == 0 {
                    (0, true)
                } else {
                    (self.wrapping_rem(y), false)
                }
            }
        }
    };
}

impl_checked_integer!(i32);
impl_checked_integer!(i64);

/// The values of an operand: a slice or a scalar.
#[derive(Clone, Copy)]
enum NumericOperand<'a, T> {
    Array(&'a [T]),
    Scalar(T),
}

impl<'a, T: ArrowNativeType> NumericOperand<'a, T> {
    fn new<P: ArrowPrimitiveType<Native = T>>(operand: &'a Operand) -> NumericOperand<'a, T> {
        let values = operand.array.as_primitive::<P>().values();
        match operand.is_scalar {
            true => NumericOperand::Scalar(values[0]),
            false => NumericOperand::Array(values),
        }
    }

    #[inline(always)]
    fn map<R>(self, op: impl Fn(T) -> R) -> Vec<R> {
        zip_with(self, NumericOperand::Scalar(()), |x, ()| op(x))
    }
}

#[inline(always)]
fn zip_with<T: Copy, U: Copy, R>(
    left: NumericOperand<'_, T>,
    right: NumericOperand<'_, U>,
    mut op: impl FnMut(T, U) -> R,
) -> Vec<R> {
    match (left, right) {
        (NumericOperand::Array(left), NumericOperand::Array(right)) => {
            left.iter().zip(right).map(|(&x, &y)| op(x, y)).collect()
        }
        (NumericOperand::Array(left), NumericOperand::Scalar(right)) => left.iter().map(|&x| op(x, right)).collect(),
        (NumericOperand::Scalar(left), NumericOperand::Array(right)) => right.iter().map(|&y| op(left, y)).collect(),
        (NumericOperand::Scalar(left), NumericOperand::Scalar(right)) => vec![op(left, right)],
    }
}

/// Combines the null masks of the array operands. The caller handles scalar NULLs.
fn nulls(operands: &[Operand]) -> Option<NullBuffer> {
    let items = operands
        .iter()
        .filter(|operand| !operand.is_scalar)
        .map(|operand| operand.array.nulls());
    items.fold(None, |all, x| NullBuffer::union(all.as_ref(), x))
}

/// Builds a column in which failed results are NULL.
fn with_failures_as_null<P: ArrowPrimitiveType>(
    results: Vec<(P::Native, bool)>,
    nulls: Option<NullBuffer>,
) -> PrimitiveArray<P> {
    let fits = NullBuffer::from_iter(results.iter().map(|(_, failed)| !failed));
    let values: Vec<P::Native> = results.into_iter().map(|(value, _)| value).collect();
    PrimitiveArray::new(values.into(), NullBuffer::union(nulls.as_ref(), Some(&fits)))
}

pub(super) fn call(function: &Function, operands: &[Operand], rows: usize, data_type: &DataType) -> ArrayRef {
    match function {
        Function::Add | Function::Subtract | Function::Multiply | Function::Divide | Function::Modulo => {
            calculate(function, operands, data_type)
        }
        Function::Math(math) => math_function(*math, operands),
        _ => unary(function, &operands[0], rows, data_type),
    }
}

fn calculate(function: &Function, operands: &[Operand], data_type: &DataType) -> ArrayRef {
    match data_type {
        DataType::Int32 => integers::<Int32Type>(function, operands),
        DataType::Int64 => integers::<Int64Type>(function, operands),
        DataType::Float64 => floats(function, operands),
        DataType::Decimal128(precision, scale) => decimals(function, operands, *precision, *scale),
        _ => temporal(function, operands, data_type),
    }
}

fn integers<P>(function: &Function, operands: &[Operand]) -> ArrayRef
where
    P: ArrowPrimitiveType,
    P::Native: CheckedInteger,
{
    match function {
        Function::Add => integers_with::<P>(operands, P::Native::add),
        Function::Subtract => integers_with::<P>(operands, P::Native::subtract),
        Function::Multiply => integers_with::<P>(operands, P::Native::multiply),
        Function::Divide => integers_with::<P>(operands, P::Native::divide),
        _ => integers_with::<P>(operands, P::Native::modulo),
    }
}

#[inline(always)]
fn integers_with<P: ArrowPrimitiveType>(
    operands: &[Operand],
    op: impl Fn(P::Native, P::Native) -> (P::Native, bool),
) -> ArrayRef {
    let left = NumericOperand::new::<P>(&operands[0]);
    let right = NumericOperand::new::<P>(&operands[1]);
    let mut failed = false;
    let values = zip_with(left, right, |x, y| {
        let (value, overflowed) = op(x, y);
        failed |= overflowed;
        value
    });
    if !failed {
        return Arc::new(PrimitiveArray::<P>::new(values.into(), nulls(operands)));
    }
    Arc::new(with_failures_as_null::<P>(zip_with(left, right, op), nulls(operands)))
}

fn floats(function: &Function, operands: &[Operand]) -> ArrayRef {
    let left = NumericOperand::new::<Float64Type>(&operands[0]);
    let right = NumericOperand::new::<Float64Type>(&operands[1]);
    let nulls = nulls(operands);
    let values = match function {
        Function::Add => zip_with(left, right, |x, y| x + y),
        Function::Subtract => zip_with(left, right, |x, y| x - y),
        Function::Multiply => zip_with(left, right, |x, y| x * y),
        _ => {
            let op = |x: f64, y: f64| match function {
                Function::Divide => (x / y, y == 0.0),
                _ => (x % y, y == 0.0),
            };
            return Arc::new(with_failures_as_null::<Float64Type>(zip_with(left, right, op), nulls));
        }
    };
    Arc::new(PrimitiveArray::<Float64Type>::new(values.into(), nulls))
}

/// A DECIMAL or integer operand, as unscaled values with a precision and a scale.
struct Unscaled {
    values: Vec<i128>,
    is_scalar: bool,
    precision: u32,
    scale: u32,
}

impl Unscaled {
    fn new(operand: &Operand) -> Unscaled {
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
        Unscaled {
            values,
            is_scalar: operand.is_scalar,
            precision,
            scale,
        }
    }

    fn side(&self) -> NumericOperand<'_, i128> {
        match self.is_scalar {
            true => NumericOperand::Scalar(self.values[0]),
            false => NumericOperand::Array(&self.values),
        }
    }
}

/// The powers of ten up to 10^38, the largest that has 128 bits.
const POWERS_OF_TEN: [i128; 39] = {
    let (mut powers, mut index) = ([1; 39], 1);
    while index < powers.len() {
        powers[index] = powers[index - 1] * 10;
        index += 1;
    }
    powers
};

/// `value * 10^power`, for a value of 128 bits and a power of at most 76.
fn shifted(value: i256, power: u32) -> Option<i256> {
    let factor = |power: u32| i256::from_i128(POWERS_OF_TEN[power as usize]);
    match power {
        0 => Some(value),
        1..=38 => Some(value.wrapping_mul(factor(power))),
        _ => value.wrapping_mul(factor(38)).checked_mul(factor(power - 38)),
    }
}

/// The fast path for a BIGINT column times a DECIMAL constant that fits 64 bits, as in currency conversion.
fn multiply_by_constant(operands: &[Operand], precision: u8, scale: i8) -> Option<ArrayRef> {
    let (rows, constant) = match operands {
        [rows, constant] if !rows.is_scalar && constant.is_scalar => (rows, constant),
        [constant, rows] if !rows.is_scalar && constant.is_scalar => (rows, constant),
        _ => return None,
    };
    let rows = rows.array.as_primitive_opt::<Int64Type>()?;
    let constant = constant.array.as_primitive_opt::<Decimal128Type>()?;
    let factor = i64::try_from(constant.value(0)).ok()?;
    let exact = constant.scale() == scale && 19 + constant.precision() <= 38;
    let values = rows
        .values()
        .iter()
        .map(|&value| i128::from(value) * i128::from(factor));
    let array = PrimitiveArray::<Decimal128Type>::new(exact.then(|| values.collect())?, rows.nulls().cloned());
    Some(Arc::new(array.with_precision_and_scale(precision, scale).ok()?))
}

fn decimals(function: &Function, operands: &[Operand], precision: u8, scale: i8) -> ArrayRef {
    if let (Function::Multiply, Some(array)) = (function, multiply_by_constant(operands, precision, scale)) {
        return array;
    }
    let (left, right) = (Unscaled::new(&operands[0]), Unscaled::new(&operands[1]));
    let target_scale = u32::from(scale.unsigned_abs());
    let nulls = nulls(operands);
    let exact = *function == Function::Multiply && left.scale + right.scale == target_scale;
    // If the result type can hold every result, no overflow check is needed.
    let sum = matches!(function, Function::Add | Function::Subtract);
    let array = if exact && left.precision + right.precision <= 38 {
        let values = zip_with(left.side(), right.side(), i128::wrapping_mul);
        PrimitiveArray::<Decimal128Type>::new(values.into(), nulls)
    } else if sum && precision < 38 {
        let sign = if *function == Function::Add { 1 } else { -1 };
        let (factor, right_factor) = (
            10_i128.pow(target_scale - left.scale),
            sign * 10_i128.pow(target_scale - right.scale),
        );
        let op = |x: i128, y: i128| x.wrapping_mul(factor).wrapping_add(y.wrapping_mul(right_factor));
        PrimitiveArray::<Decimal128Type>::new(zip_with(left.side(), right.side(), op).into(), nulls)
    } else {
        let max = POWERS_OF_TEN[usize::from(precision)].unsigned_abs();
        let op = |x: i128, y: i128| {
            let result = wide_arithmetic(function, (x, left.scale), (y, right.scale), target_scale);
            match result
                .and_then(i256::to_i128)
                .filter(|value| value.unsigned_abs() < max)
            {
                Some(value) => (value, false),
                None => (0, true),
            }
        };
        with_failures_as_null::<Decimal128Type>(zip_with(left.side(), right.side(), op), nulls)
    };
    match array.with_precision_and_scale(precision, scale) {
        Ok(array) => Arc::new(array),
        Err(_) => new_null_array(&DataType::Decimal128(precision, scale), 1),
    }
}

/// Computes with 256 bits, and rounds half away from zero.
fn wide_arithmetic(function: &Function, left: (i128, u32), right: (i128, u32), target_scale: u32) -> Option<i256> {
    let ((x, x_scale), (y, y_scale)) = (left, right);
    let (x, y) = (i256::from_i128(x), i256::from_i128(y));
    // The exact result is `numerator / denominator` at `scale`.
    let (numerator, denominator, scale) = match function {
        Function::Multiply => (x.wrapping_mul(y), i256::ONE, x_scale + y_scale),
        Function::Divide => {
            let scale = x_scale.max(target_scale + y_scale);
            (shifted(x, scale - x_scale)?, y, scale - y_scale)
        }
        _ => {
            let scale = x_scale.max(y_scale);
            let (x, y) = (shifted(x, scale - x_scale)?, shifted(y, scale - y_scale)?);
            let result = match function {
                Function::Add => x.checked_add(y),
                Function::Subtract => x.checked_sub(y),
                _ => x.checked_rem(y),
            };
            (result?, i256::ONE, scale)
        }
    };
    let denominator = shifted(denominator, scale.checked_sub(target_scale)?)?;
    if denominator == i256::ONE {
        return Some(numerator);
    }
    let half = denominator.wrapping_abs() >> 1_u8;
    let rounding = if numerator.is_negative() {
        half.wrapping_neg()
    } else {
        half
    };
    numerator.checked_add(rounding)?.checked_div(denominator)
}

/// Arithmetic on timestamps and intervals.
fn temporal(function: &Function, operands: &[Operand], data_type: &DataType) -> ArrayRef {
    let [left, right] = [&operands[0], &operands[1]].map(|operand| Operand {
        array: super::cast::cast(&operand.array, &DataType::Int64),
        is_scalar: operand.is_scalar,
    });
    let [left, right] = [&left, &right].map(NumericOperand::new::<Int64Type>);
    let op: fn(i64, i64) -> (i64, bool) = match function {
        Function::Add => i64::add,
        Function::Subtract => i64::subtract,
        Function::Multiply => i64::multiply,
        _ => i64::divide,
    };
    let (results, nulls) = (zip_with(left, right, op), nulls(operands));
    match *data_type == EVENT_TIME {
        true => Arc::new(with_failures_as_null::<TimestampMillisecondType>(results, nulls)),
        false => Arc::new(with_failures_as_null::<DurationMillisecondType>(results, nulls)),
    }
}

fn math_function(math: Math, operands: &[Operand]) -> ArrayRef {
    let x = NumericOperand::new::<Float64Type>(&operands[0]);
    let y = operands
        .get(1)
        .map_or(NumericOperand::Scalar(0.0), NumericOperand::new::<Float64Type>);
    let is_legacy = legacy::is_active();
    let op = |x: f64, y: f64| {
        let result = match math {
            Math::Power => x.powf(y),
            Math::Sqrt => x.sqrt(),
            Math::Exp => x.exp(),
            Math::Ln => x.ln(),
            Math::Log10 => x.log10(),
            Math::Log2 => x.log2(),
            Math::Sin => x.sin(),
            Math::Cos => x.cos(),
            Math::Tan => x.tan(),
            Math::Asin => x.asin(),
            Math::Acos => x.acos(),
            Math::Atan => x.atan(),
            Math::Atan2 => x.atan2(y),
            Math::Degrees => x.to_degrees(),
            Math::Radians => x.to_radians(),
        };
        if is_legacy {
            return (result, !result.is_finite() && x.is_finite());
        }
        let is_outside_domain = result.is_nan() && !x.is_nan() && !y.is_nan();
        let is_outside_range = result.is_infinite() && x.is_finite() && y.is_finite();
        (result, is_outside_domain || is_outside_range)
    };
    let results = zip_with(x, y, op);
    Arc::new(with_failures_as_null::<Float64Type>(results, nulls(operands)))
}

/// Evaluates a unary function. The result has the argument's kind of type, except for SIGN.
fn unary(function: &Function, operand: &Operand, rows: usize, data_type: &DataType) -> ArrayRef {
    let nulls = nulls(std::slice::from_ref(operand));
    match operand.array.data_type() {
        DataType::Float64 => {
            let values = NumericOperand::new::<Float64Type>(operand);
            if *function == Function::Sign {
                let signs = values.map(|x| if x == 0.0 { 0 } else { x.signum() as i32 });
                return Arc::new(Int32Array::new(signs.into(), nulls));
            }
            let results = values.map(|x| unary_float(function, x));
            Arc::new(PrimitiveArray::<Float64Type>::new(results.into(), nulls))
        }
        DataType::Duration(_) => {
            let results = NumericOperand::new::<DurationMillisecondType>(operand).map(i64::overflowing_neg);
            Arc::new(with_failures_as_null::<DurationMillisecondType>(results, nulls))
        }
        _ => {
            let unscaled = Unscaled::new(operand);
            let results = unscaled.side().map(|x| unary_unscaled(function, x, unscaled.scale));
            let results = results.into_iter();
            match data_type {
                DataType::Int32 => with_nulls::<Int32Type>(results.map(|x| i32::try_from(x?).ok()).collect(), nulls),
                DataType::Int64 => with_nulls::<Int64Type>(results.map(|x| i64::try_from(x?).ok()).collect(), nulls),
                DataType::Decimal128(precision, scale) => {
                    let max = 10_i128.pow(u32::from(*precision)) - 1;
                    // The result type may lack places, which are zeros by now.
                    let removed = POWERS_OF_TEN[unscaled.scale as usize - scale.unsigned_abs() as usize];
                    let results = results.map(|x| Some(x? / removed).filter(|x| (-max..=max).contains(x)));
                    let array = results.collect::<PrimitiveArray<Decimal128Type>>();
                    match array.with_precision_and_scale(*precision, *scale) {
                        Ok(array) => with_nulls(array, nulls),
                        Err(_) => new_null_array(data_type, rows),
                    }
                }
                _ => new_null_array(data_type, rows),
            }
        }
    }
}

fn with_nulls<P: ArrowPrimitiveType>(array: PrimitiveArray<P>, nulls: Option<NullBuffer>) -> ArrayRef {
    let (data_type, values, existing) = array.into_parts();
    let nulls = NullBuffer::union(existing.as_ref(), nulls.as_ref());
    Arc::new(PrimitiveArray::<P>::new(values, nulls).with_data_type(data_type))
}

/// Since planner version 3, ROUND and TRUNCATE with places use [`super::numeric`].
fn unary_float(function: &Function, value: f64) -> f64 {
    let at_places = |places: i32, op: fn(f64) -> f64| {
        let factor = 10_f64.powi(places);
        let result = op(value * factor) / factor;
        // If scaling overflows, the number has no digits to remove.
        if result.is_finite() { result } else { value }
    };
    match function {
        Function::Negate => -value,
        Function::Abs => value.abs(),
        Function::Floor => value.floor(),
        Function::Ceil => value.ceil(),
        Function::Truncate(places) => at_places(*places, f64::trunc),
        Function::Round(places) => at_places(*places, f64::round),
        other => unreachable!("{other:?} is not a unary numeric function"),
    }
}

/// Evaluates a unary function on an unscaled value. It may be any number, because NULL rows are computed too.
fn unary_unscaled(function: &Function, value: i128, scale: u32) -> Option<i128> {
    // Replaces the last `count` digits by zeros.
    let round_digits = |count: i64, round: fn(i128, i128) -> Option<i128>| {
        let Ok(count) = u32::try_from(count) else {
            return Some(value);
        };
        match 10_i128.checked_pow(count) {
            Some(factor) => round(value, factor)?.checked_mul(factor),
            None => Some(0),
        }
    };
    let places = |places: i32| i64::from(scale) - i64::from(places);
    match function {
        Function::Negate => value.checked_neg(),
        Function::Abs => value.checked_abs(),
        Function::Sign => Some(value.signum()),
        Function::Floor => round_digits(scale.into(), |value, factor| Some(value.div_euclid(factor))),
        Function::Ceil => round_digits(scale.into(), |value, factor| {
            value.checked_neg()?.div_euclid(factor).checked_neg()
        }),
        Function::Truncate(to) => round_digits(places(*to), |value, factor| Some(value / factor)),
        Function::Round(to) => round_digits(places(*to), |value, factor| {
            Some(value.checked_add(value.signum() * (factor / 2))? / factor)
        }),
        other => unreachable!("{other:?} is not a unary numeric function"),
    }
}
