//! Function resolution. To bind a call is to resolve the function's name, check and coerce its arguments, and build a
//! typed expression.

mod arithmetic;
mod bytes;
mod cast;
mod datetime;
mod json_path;
pub(super) mod library;
pub(super) mod nested;
pub(super) mod numeric;
mod predicate;
mod signature;
mod text;
mod time_of_day;

pub(crate) use self::datetime::{unit, unit_names};
pub(super) use self::predicate::float_bits;
#[cfg(test)]
pub(crate) use self::signature::describe_signature;
pub(super) use self::signature::signature_name;

use self::arithmetic::rounding;
use self::predicate::{choice, comparable};
use self::signature::SIGNATURES;
use crate::expr::Expr;
use crate::expr::function::Function;
use crate::expr::value::Value;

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

/// The functions whose type checking needs more than a fixed signature, by their minimum and maximum number of
/// arguments.
const SPECIAL: &[(usize, usize, &[&str])] = &[
    (0, 0, &["CURRENT_DATE", "CURRENT_TIME", "LOCALTIME"]),
    (0, 2, &["UNIX_TIMESTAMP"]),
    (1, 1, &["ABS", "CEIL", "CEILING", "DAYOFWEEK", "FLOOR", "SIGN"]),
    (1, 2, &["LOG", "ROUND", "TRUNCATE"]),
    (1, 2, &["FROM_UNIXTIME", "TO_DATE", "TO_TIMESTAMP", "TO_TIMESTAMP_LTZ"]),
    (1, usize::MAX, &["COALESCE", "GREATEST", "LEAST"]),
    (2, 2, &["IFNULL", "MOD", "NULLIF"]),
    (2, 2, &["DATE_FORMAT", "DATE_PART", "DATEDIFF"]),
    (2, 2, &["INSTR", "JSON_QUERY", "JSON_VALUE", "LOCATE", "REGEXP_LIKE"]),
    (2, 3, &["DATE_TRUNC", "REGEXP_EXTRACT"]),
    (3, 3, &["IF", "REGEXP_REPLACE"]),
    (3, 3, &["CONVERT_TZ", "TIMESTAMPADD", "TIMESTAMPDIFF"]),
];

/// The names of all functions that [`Expr::call`] knows, sorted.
pub fn function_names() -> Vec<&'static str> {
    let mut names: Vec<&str> = SIGNATURES
        .iter()
        .map(|signature| signature.name)
        .chain(SPECIAL.iter().flat_map(|(.., names)| names.iter().copied()))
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
        if let ("CONCAT_WS", [separator, list]) = (&*name, &arguments[..])
            && matches!(list.data_type(), crate::batch::DataType::List(_))
            && super::compat::CONCAT_OF_ARRAYS.applies()
        {
            return Expr::call("ARRAY_JOIN", vec![list.clone(), separator.clone()]);
        }
        if let Some(found) = SIGNATURES.iter().find(|signature| signature.name == name) {
            return found.call(arguments);
        }
        if let Some(&(min, max, _)) = SPECIAL.iter().find(|(.., names)| names.contains(&name.as_str()))
            && !(min..=max).contains(&arguments.len())
        {
            let expected = match max {
                usize::MAX => format!("at least {min}"),
                _ if min == max => format!("{min}"),
                _ => format!("{min} to {max}"),
            };
            let found = arguments.len();
            let message = format!("wrong number of arguments for {name}: expected {expected}, found {found}");
            return Err(CallError::new(message));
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
    let error = || CallError::at(argument, format!("{description} must be an integer constant"));
    expr.as_integer().ok_or_else(error)
}

/// Binds a function of [`SPECIAL`], whose number of arguments is already checked. Any other name is unknown.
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
        "COALESCE" | "IFNULL" | "GREATEST" | "LEAST" => choice(name, args.collect()),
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
                Some(number) => numeric::logarithm(first, number),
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
