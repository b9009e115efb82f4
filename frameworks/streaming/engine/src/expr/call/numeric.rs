//! The numeric functions of planner version 3, and the conversions of numbers that use them.

use super::CallError;
use super::library::Library;
use super::signature::ArgumentType;
use crate::batch::DataType;
use crate::expr::function::Function;
use crate::expr::types::{common_type, is_number, is_widening, may_overflow};
use crate::expr::value::{Value, type_name};
use crate::expr::{Expr, compat};

/// A numeric function. The *digits* of a DOUBLE are those of the shortest decimal number that denotes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Numeric {
    /// The logarithm of the second argument to the base of the first.
    Log,
    /// Rounds the digits of a DOUBLE to this many places.
    Round(i32),
    /// Truncates the digits of a DOUBLE to this many places.
    Truncate(i32),
    /// Casts to DECIMAL, from the digits of a DOUBLE or from the result of [`Numeric::SaturatingCast`].
    Cast,
    /// Casts without counting overflows.
    TryCast,
    /// Casts to a DECIMAL of 38 digits. A value that does not fit becomes ±10^38 units, which is beyond all values of
    /// the type, and so compares correctly with them.
    SaturatingCast,
    /// Returns an INT if it fits this many bits.
    SmallInteger(u8),
}

impl Numeric {
    pub(super) fn apply(self, arguments: Vec<Expr>, data_type: DataType) -> Expr {
        Function::Library(Library::Numeric(self)).apply(arguments, data_type)
    }

    pub(in crate::expr) fn sql_name(self) -> &'static str {
        match self {
            Numeric::Log => "LOG",
            Numeric::Round(_) => "ROUND",
            Numeric::Truncate(_) => "TRUNCATE",
            Numeric::Cast | Numeric::SmallInteger(_) => "CAST",
            Numeric::TryCast => "TRY_CAST",
            Numeric::SaturatingCast => "SATURATING_CAST",
        }
    }

    /// The SQL that follows the arguments of a call.
    pub(in crate::expr) fn sql_suffix(self, data_type: &DataType) -> String {
        match self {
            Numeric::Log => String::new(),
            Numeric::Round(places) | Numeric::Truncate(places) => format!(", {places}"),
            Numeric::SmallInteger(8) => " AS TINYINT".to_owned(),
            Numeric::SmallInteger(_) => " AS SMALLINT".to_owned(),
            Numeric::Cast | Numeric::TryCast | Numeric::SaturatingCast => format!(" AS {}", type_name(data_type)),
        }
    }
}

/// `LOG(base, number)`
pub(super) fn logarithm(base: Expr, number: Expr) -> Result<Expr, CallError> {
    if !compat::EXACT_LOGARITHM.applies() {
        let (number, base) = (Expr::call("LN", vec![number])?, Expr::call("LN", vec![base])?);
        return Expr::arithmetic(Function::Divide, number, base);
    }
    let base = ArgumentType::Float.coerce(base, 0, "LOG")?;
    let number = ArgumentType::Float.coerce(number, 1, "LOG")?;
    Ok(Numeric::Log.apply(vec![base, number], DataType::Float64))
}

/// Converts the string literals among expressions that need a common type, if the others are numbers or BOOLEANs.
pub(super) fn with_typed_literals(exprs: &mut [&mut Expr]) -> Result<(), CallError> {
    let is_string = |expr: &Expr| matches!(expr.as_literal(), Some(Value::Text(_)));
    let mut others = exprs.iter().filter(|expr| !is_string(expr));
    let common = others.try_fold(DataType::Null, |common, expr| common_type(&common, &expr.data_type));
    let Some(common) = common.filter(|common| is_number(common) || *common == DataType::Boolean) else {
        return Ok(());
    };
    for (index, expr) in exprs.iter_mut().enumerate() {
        let Some(Value::Text(text)) = expr.as_literal() else {
            continue;
        };
        let value = match common {
            // It keeps its own digits, which the other type might round.
            DataType::Decimal128(..) => Value::exact_number(text.trim()),
            _ => {
                let text = Expr::literal(Value::Text(text.trim().to_owned()));
                text.cast_to(&common).as_literal().cloned()
            }
        };
        let Some(value) = value.filter(|value| *value != Value::Null) else {
            return Err(CallError::at(
                index,
                format!("{expr} is not a valid {}", type_name(&common)),
            ));
        };
        **expr = Expr::literal(value);
    }
    Ok(())
}

impl Value {
    /// Parses a number without an exponent: an integer, or a DECIMAL of the written scale.
    pub(crate) fn exact_number(text: &str) -> Option<Value> {
        if let Ok(number) = text.parse::<i64>() {
            return Some(i32::try_from(number).map_or(Value::BigInt(number), Value::Int));
        }
        let (integer_part, fraction_part) = text.split_once('.').unwrap_or((text, ""));
        let digits: i128 = format!("{integer_part}{fraction_part}").parse().ok()?;
        let count = digits.unsigned_abs().checked_ilog10().map_or(1, |log| log as usize + 1);
        let count = count.max(fraction_part.len());
        (count <= 38 && !fraction_part.starts_with(['+', '-'])).then_some(Value::Decimal {
            digits,
            precision: count as u8,
            scale: fraction_part.len() as i8,
        })
    }
}

impl Expr {
    /// Like [`Expr::cast`], but a number that does not fit is not counted as an overflow.
    pub(crate) fn try_cast(self, data_type: &DataType) -> Result<Expr, CallError> {
        let has_numbers = is_number(data_type) || data_type.is_nested();
        if !compat::COUNTED_OVERFLOWS.applies() || !has_numbers || is_widening(&self.data_type, data_type) {
            return self.cast(data_type);
        }
        self.clone().cast(data_type)?;
        Ok(Numeric::TryCast.apply(vec![self], data_type.clone()))
    }

    /// Limits an INT to the range of TINYINT or SMALLINT, which has `bits` bits.
    pub(crate) fn into_small_integer(self, bits: u8) -> Expr {
        Numeric::SmallInteger(bits).apply(vec![self], DataType::Int32)
    }

    /// Returns true if a cast to a common type can overflow.
    pub(super) fn may_overflow(&self, common: &DataType) -> bool {
        let fits = || self.as_literal().is_some() && self.clone().cast_to(common).as_literal().is_some();
        may_overflow(&self.data_type, common) && !fits()
    }

    /// Casts to a common type, with [`Numeric::SaturatingCast`] if the value may not fit.
    pub(super) fn saturating_cast(self, common: &DataType) -> Expr {
        if !self.may_overflow(common) {
            return self.cast_to(common);
        }
        let (function, nullable) = (Library::Numeric(Numeric::SaturatingCast), self.nullable);
        Expr::new_call(Function::Library(function), vec![self], common.clone(), nullable)
    }
}
