//! Function resolution. To bind a call is to resolve the function's name, check and coerce its arguments, and build a
//! typed expression.

mod arithmetic;
mod bytes;
mod cast;
mod datetime;
mod json_path;
pub(super) mod library;
pub(super) mod nested;
mod predicate;
mod signature;
mod text;
mod time_of_day;

pub(crate) use self::arithmetic::integer_value;
pub(crate) use self::datetime::{unit, unit_names};
pub(super) use self::predicate::float_bits;

use self::arithmetic::rounding;
use self::predicate::{common, comparable};
use self::signature::SIGNATURES;
use crate::encoding::json_nested::is_nested;
use crate::expr::Expr;
use crate::expr::function::Function;
use crate::expr::value::{Value, type_name};

/// A function cannot be applied to its arguments.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CallError {
    /// The problem and, where possible, a hint.
    pub message: String,
    /// The index of the offending argument, if there is one.
    pub argument: Option<usize>,
}

impl CallError {
    pub(crate) fn new(message: impl Into<String>) -> CallError {
        CallError {
            message: message.into(),
            argument: None,
        }
    }

    pub(super) fn at(argument: usize, message: impl Into<String>) -> CallError {
        CallError {
            message: message.into(),
            argument: Some(argument),
        }
    }
}

/// The functions whose type checking needs more than a fixed signature.
const SPECIAL: &[&str] = &[
    "ABS",
    "CEIL",
    "CEILING",
    "COALESCE",
    "CONVERT_TZ",
    "CURRENT_DATE",
    "CURRENT_TIME",
    "DATE_FORMAT",
    "DATE_PART",
    "DATE_TRUNC",
    "DATEDIFF",
    "DAYOFWEEK",
    "FLOOR",
    "FROM_UNIXTIME",
    "GREATEST",
    "IF",
    "IFNULL",
    "INSTR",
    "JSON_QUERY",
    "JSON_VALUE",
    "LEAST",
    "LOCALTIME",
    "LOCATE",
    "LOG",
    "MOD",
    "NULLIF",
    "REGEXP_EXTRACT",
    "REGEXP_LIKE",
    "REGEXP_REPLACE",
    "ROUND",
    "SIGN",
    "TIMESTAMPADD",
    "TIMESTAMPDIFF",
    "TO_DATE",
    "TO_TIMESTAMP",
    "TO_TIMESTAMP_LTZ",
    "TRUNCATE",
    "UNIX_TIMESTAMP",
];

/// The names of all functions that [`Expr::call`] knows, sorted.
pub fn function_names() -> Vec<&'static str> {
    let mut names: Vec<&str> = SIGNATURES
        .iter()
        .map(|signature| signature.name)
        .chain(SPECIAL.iter().copied())
        .chain(nested::NAMES)
        .chain(library::names())
        .collect();
    names.sort_unstable();
    names
}

impl Expr {
    /// Binds a function by its SQL name.
    ///
    /// # Errors
    /// The function is unknown, or does not accept these arguments.
    pub fn call(name: &str, arguments: Vec<Expr>) -> Result<Expr, CallError> {
        let name = name.to_ascii_uppercase();
        if let Some(result) = bytes::call(&name, &arguments).or_else(|| time_of_day::call(&name, &arguments)) {
            return result;
        }
        if let Some(found) = SIGNATURES.iter().find(|signature| signature.name == name) {
            return found.call(arguments);
        }
        let check_count = |range: std::ops::RangeInclusive<usize>| {
            if range.contains(&arguments.len()) {
                return Ok(());
            }
            let (min, max) = range.into_inner();
            let expected = match min == max {
                true => format!("{min}"),
                false if max == usize::MAX => format!("at least {min}"),
                false => format!("{min} to {max}"),
            };
            let message = format!(
                "wrong number of arguments for {name}: expected {expected}, found {}",
                arguments.len()
            );
            Err(CallError::new(message))
        };
        let checked = match name.as_str() {
            "ABS" | "CEIL" | "CEILING" | "FLOOR" | "SIGN" => check_count(1..=1),
            "CURRENT_DATE" | "CURRENT_TIME" | "LOCALTIME" => check_count(0..=0),
            "UNIX_TIMESTAMP" => check_count(0..=2),
            "DAYOFWEEK" => check_count(1..=1),
            "ROUND" | "TRUNCATE" | "TO_DATE" | "TO_TIMESTAMP" | "TO_TIMESTAMP_LTZ" | "FROM_UNIXTIME" | "LOG" => {
                check_count(1..=2)
            }
            "MOD" | "NULLIF" | "IFNULL" | "DATE_FORMAT" | "JSON_VALUE" | "JSON_QUERY" | "REGEXP_LIKE" | "INSTR"
            | "LOCATE" | "DATEDIFF" | "DATE_PART" => check_count(2..=2),
            "DATE_TRUNC" => check_count(2..=3),
            "CONVERT_TZ" => check_count(3..=3),
            "REGEXP_EXTRACT" => check_count(2..=3),
            "IF" | "REGEXP_REPLACE" | "TIMESTAMPADD" | "TIMESTAMPDIFF" => check_count(3..=3),
            _ => check_count(1..=usize::MAX),
        };
        if SPECIAL.contains(&name.as_str()) {
            checked?;
        }
        match nested::call(&name, &arguments).or_else(|| library::call(&name, &arguments)) {
            Some(result) => result,
            None => bind_special(&name, arguments),
        }
    }
}

pub(super) fn constant_text(expr: &Expr, argument: usize, description: &str) -> Result<String, CallError> {
    match expr.as_literal() {
        Some(Value::Text(text)) => Ok(text.clone()),
        _ => {
            let message = format!("{description} must be a string literal");
            Err(CallError::at(argument, message))
        }
    }
}

pub(super) fn constant_integer(expr: &Expr, argument: usize, description: &str) -> Result<i64, CallError> {
    match expr.as_literal() {
        Some(Value::Int(value)) => Ok(i64::from(*value)),
        Some(Value::BigInt(value)) => Ok(*value),
        _ => Err(CallError::at(
            argument,
            format!("{description} must be an integer constant"),
        )),
    }
}

fn bind_special(name: &str, arguments: Vec<Expr>) -> Result<Expr, CallError> {
    let mut args = arguments.into_iter();
    let mut next = || args.next().unwrap_or_else(|| Expr::literal(Value::Null));
    match name {
        "ABS" | "CEIL" | "CEILING" | "FLOOR" | "SIGN" | "ROUND" | "TRUNCATE" => {
            let number = next();
            rounding(name, number, args.next())
        }
        "MOD" => Expr::arithmetic(Function::Modulo, next(), next()),
        "IF" => {
            let branch = (next(), next());
            Expr::case(vec![branch], Some(next()))
        }
        "COALESCE" | "IFNULL" | "GREATEST" | "LEAST" => {
            let values: Vec<Expr> = args.collect();
            let common = common(values.iter(), &format!("the arguments of {name}"))?;
            if is_nested(&common) && matches!(name, "GREATEST" | "LEAST") {
                return Err(CallError::new(format!(
                    "{name} expects comparable values, found {}",
                    type_name(&common)
                )));
            }
            let nullable = values.iter().all(Expr::nullable);
            let values = values.into_iter().map(|value| value.cast_to(&common)).collect();
            let function = match name {
                "GREATEST" => Function::Greatest(true),
                "LEAST" => Function::Greatest(false),
                _ => Function::Coalesce,
            };
            Ok(Expr::new_call(function, values, common, nullable))
        }
        "NULLIF" => {
            let first = next();
            let (left, right) = comparable(first.clone(), next())?;
            let data_type = first.data_type.clone();
            // The original first argument, then both arguments in their common type.
            Ok(Function::NullIf.apply(vec![first, left, right], data_type))
        }
        "LOG" => {
            let first = next();
            match args.next() {
                None => Expr::call("LN", vec![first]),
                Some(number) => {
                    let (number, base) = (Expr::call("LN", vec![number])?, Expr::call("LN", vec![first])?);
                    Expr::arithmetic(Function::Divide, number, base)
                }
            }
        }
        "REGEXP_LIKE" | "REGEXP_EXTRACT" | "REGEXP_REPLACE" | "JSON_VALUE" | "JSON_QUERY" | "INSTR" | "LOCATE" => {
            text::call(name, args)
        }
        "DATE_PART" | "DATE_TRUNC" | "CONVERT_TZ" | "CURRENT_DATE" | "CURRENT_TIME" | "LOCALTIME" | "DATEDIFF"
        | "DAYOFWEEK" | "FROM_UNIXTIME" | "UNIX_TIMESTAMP" | "TO_DATE" | "TIMESTAMPADD" | "TIMESTAMPDIFF"
        | "DATE_FORMAT" | "TO_TIMESTAMP" | "TO_TIMESTAMP_LTZ" => datetime::call(name, args),
        _ => {
            let similar = super::suggestions::functions(name, function_names());
            let message = match similar.is_empty() {
                true => format!("unknown function {name}"),
                false => format!("unknown function {name}; similar functions: {}", similar.join(", ")),
            };
            Err(CallError::new(message))
        }
    }
}
