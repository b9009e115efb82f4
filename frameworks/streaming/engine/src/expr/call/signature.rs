//! Function signatures: argument types, and the table of functions with fixed signatures.

use super::CallError;
use crate::batch::{DataType, EVENT_TIME, TIMESTAMP_MICROS};
use crate::expr::Expr;
use crate::expr::function::{Change, Function, Math, Part, TrimSides, Unit};
use crate::expr::types::{is_integer, is_number};
use crate::expr::value::{INTERVAL, type_name};

use ArgumentType::{Float, Integer, Text, Time};

/// The expected type of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ArgumentType {
    Text,
    Integer,
    Float,
    Time,
    /// Any type, which is cast to VARCHAR.
    Any,
}

impl ArgumentType {
    fn data_type(self) -> DataType {
        match self {
            ArgumentType::Text | ArgumentType::Any => DataType::Utf8,
            ArgumentType::Integer => DataType::Int64,
            ArgumentType::Float => DataType::Float64,
            ArgumentType::Time => EVENT_TIME,
        }
    }

    fn name(self) -> &'static str {
        match self {
            ArgumentType::Text => "VARCHAR",
            ArgumentType::Integer => "integer",
            ArgumentType::Float => "number",
            ArgumentType::Time => "TIMESTAMP",
            ArgumentType::Any => "value",
        }
    }

    pub(super) fn coerce(self, expr: Expr, argument: usize, name: &str) -> Result<Expr, CallError> {
        if self == ArgumentType::Time && expr.data_type == TIMESTAMP_MICROS {
            return Ok(expr);
        }
        if self.accepts(&expr.data_type) {
            return Ok(expr.cast_to(&self.data_type()));
        }
        let message = format!(
            "wrong argument type for {name}: expected {}, found {}",
            self.name(),
            type_name(&expr.data_type)
        );
        Err(CallError::at(argument, message))
    }

    fn accepts(self, data_type: &DataType) -> bool {
        match self {
            _ if *data_type == DataType::Null => true,
            ArgumentType::Text => *data_type == DataType::Utf8,
            ArgumentType::Integer => is_integer(data_type),
            ArgumentType::Float => is_number(data_type),
            ArgumentType::Time => *data_type == EVENT_TIME || *data_type == DataType::Date32,
            ArgumentType::Any => *data_type != INTERVAL,
        }
    }
}

/// A function whose arguments have fixed types.
pub(super) struct Signature {
    pub(super) name: &'static str,
    parameters: &'static [ArgumentType],
    /// The minimum number of arguments. With `variadic`, the last one may be repeated.
    arguments_min: usize,
    variadic: bool,
    function: Function,
    returns: DataType,
}

const fn signature(
    name: &'static str,
    parameters: &'static [ArgumentType],
    function: Function,
    returns: DataType,
) -> Signature {
    with_optional(name, parameters, parameters.len(), function, returns)
}

/// A signature whose last arguments are optional.
const fn with_optional(
    name: &'static str,
    parameters: &'static [ArgumentType],
    arguments_min: usize,
    function: Function,
    returns: DataType,
) -> Signature {
    Signature {
        name,
        parameters,
        arguments_min,
        variadic: false,
        function,
        returns,
    }
}

/// A signature with any number of arguments, which are cast to VARCHAR.
const fn variadic_text(name: &'static str, arguments_min: usize, function: Function) -> Signature {
    Signature {
        name,
        parameters: &[ArgumentType::Any],
        arguments_min,
        variadic: true,
        function,
        returns: DataType::Utf8,
    }
}

const fn math(name: &'static str, function: Math) -> Signature {
    signature(name, &[Float], Function::Math(function), DataType::Float64)
}

const fn trim(name: &'static str, start: bool, end: bool) -> Signature {
    let function = Function::Trim(TrimSides { start, end });
    with_optional(name, &[Text, Text], 1, function, DataType::Utf8)
}

const fn substring(name: &'static str) -> Signature {
    with_optional(name, &[Text, Integer, Integer], 2, Function::Substring, DataType::Utf8)
}

const fn split(name: &'static str, from_zero: bool) -> Signature {
    let function = Function::Split { from_zero };
    signature(name, &[Text, Text, Integer], function, DataType::Utf8)
}

const fn extract(name: &'static str, part: Part) -> Signature {
    signature(name, &[Time], Function::Part(part), DataType::Int64)
}

pub(super) static SIGNATURES: &[Signature] = &[
    signature("LOWER", &[Text], Function::Change(Change::Lower), DataType::Utf8),
    signature("UPPER", &[Text], Function::Change(Change::Upper), DataType::Utf8),
    signature("REVERSE", &[Text], Function::Change(Change::Reverse), DataType::Utf8),
    signature("INITCAP", &[Text], Function::Change(Change::Capital), DataType::Utf8),
    signature("MD5", &[Text], Function::Change(Change::Md5), DataType::Utf8),
    signature("SHA256", &[Text], Function::Change(Change::Sha256), DataType::Utf8),
    with_optional("LPAD", &[Text, Integer, Text], 2, Function::Pad(true), DataType::Utf8),
    with_optional("RPAD", &[Text, Integer, Text], 2, Function::Pad(false), DataType::Utf8),
    signature("REPEAT", &[Text, Integer], Function::Repeat, DataType::Utf8),
    signature("UUID", &[], Function::Uuid, DataType::Utf8),
    signature("RAND", &[], Function::Random, DataType::Float64),
    signature("RANDOM", &[], Function::Random, DataType::Float64),
    signature("LENGTH", &[Text], Function::Length, DataType::Int32),
    signature("CHAR_LENGTH", &[Text], Function::Length, DataType::Int32),
    signature("CHARACTER_LENGTH", &[Text], Function::Length, DataType::Int32),
    signature("OCTET_LENGTH", &[Text], Function::Bytes, DataType::Int32),
    trim("TRIM", true, true),
    trim("BTRIM", true, true),
    trim("LTRIM", true, false),
    trim("RTRIM", false, true),
    substring("SUBSTRING"),
    substring("SUBSTR"),
    signature("LEFT", &[Text, Integer], Function::Left(true), DataType::Utf8),
    signature("RIGHT", &[Text, Integer], Function::Left(false), DataType::Utf8),
    variadic_text("CONCAT", 1, Function::Concat),
    variadic_text("CONCAT_WS", 2, Function::ConcatWith),
    signature("REPLACE", &[Text, Text, Text], Function::Replace, DataType::Utf8),
    signature("POSITION", &[Text, Text], Function::Position, DataType::Int32),
    split("SPLIT_PART", false),
    split("SPLIT_INDEX", true),
    signature("STARTS_WITH", &[Text, Text], Function::StartsWith, DataType::Boolean),
    signature("ENDS_WITH", &[Text, Text], Function::EndsWith, DataType::Boolean),
    signature("CONTAINS", &[Text, Text], Function::Contains, DataType::Boolean),
    signature("POWER", &[Float, Float], Function::Math(Math::Power), DataType::Float64),
    signature("ATAN2", &[Float, Float], Function::Math(Math::Atan2), DataType::Float64),
    math("SQRT", Math::Sqrt),
    math("EXP", Math::Exp),
    math("LN", Math::Ln),
    math("LOG10", Math::Log10),
    math("LOG2", Math::Log2),
    math("SIN", Math::Sin),
    math("COS", Math::Cos),
    math("TAN", Math::Tan),
    math("ASIN", Math::Asin),
    math("ACOS", Math::Acos),
    math("ATAN", Math::Atan),
    math("DEGREES", Math::Degrees),
    math("RADIANS", Math::Radians),
    extract("EPOCH_MS", Part::EpochMs),
    extract("YEAR", Part::Of(Unit::Year)),
    extract("MONTH", Part::Of(Unit::Month)),
    extract("HOUR", Part::Of(Unit::Hour)),
    extract("MINUTE", Part::Of(Unit::Minute)),
    extract("SECOND", Part::Of(Unit::Second)),
    extract("QUARTER", Part::Of(Unit::Quarter)),
    extract("WEEK", Part::Of(Unit::Week)),
    extract("DAYOFMONTH", Part::Of(Unit::Day)),
    extract("DAYOFYEAR", Part::DayOfYear),
    signature("NOW", &[], Function::Now, EVENT_TIME),
    signature("PROCTIME", &[], Function::Now, EVENT_TIME),
    signature("CURRENT_TIMESTAMP", &[], Function::Now, EVENT_TIME),
    signature("LOCALTIMESTAMP", &[], Function::Now, EVENT_TIME),
];

/// The SQL name of a function with a fixed signature. Of several names, the first in [`SIGNATURES`] is used. That name
/// can be part of a column name in stored state, so add a new alias after the existing names.
pub(in crate::expr) fn signature_name(function: &Function) -> Option<&'static str> {
    let signature = SIGNATURES.iter().find(|signature| signature.function == *function);
    signature.map(|signature| signature.name)
}

/// The parameters and the result of a function with a fixed signature, and the first of its names.
#[cfg(test)]
pub(crate) fn describe_signature(name: &str) -> Option<(String, &'static str)> {
    let signature = SIGNATURES.iter().find(|signature| signature.name == name)?;
    let mut parameters = String::new();
    for (index, parameter) in signature.parameters.iter().enumerate() {
        let text = format!("{}{}", if index == 0 { "" } else { ", " }, parameter.name());
        parameters += &if index < signature.arguments_min {
            text
        } else {
            format!(" [{text}]")
        };
    }
    let (variadic, returns) = (
        if signature.variadic { ", ..." } else { "" },
        type_name(&signature.returns),
    );
    Some((
        format!("`({parameters}{variadic})` → {returns}"),
        signature_name(&signature.function)?,
    ))
}

impl Signature {
    pub(super) fn call(&self, arguments: Vec<Expr>) -> Result<Expr, CallError> {
        let arguments_max = if self.variadic {
            usize::MAX
        } else {
            self.parameters.len()
        };
        if !(self.arguments_min..=arguments_max).contains(&arguments.len()) {
            let parameters: Vec<&str> = self.parameters.iter().map(|parameters| parameters.name()).collect();
            let variadic = if self.variadic { ", ..." } else { "" };
            let message = format!(
                "wrong number of arguments for {}({}{variadic}): found {}",
                self.name,
                parameters.join(", "),
                arguments.len()
            );
            return Err(CallError::new(message));
        }
        let last = self.parameters.last().copied().unwrap_or(ArgumentType::Any);
        let parameters = self.parameters.iter().copied().chain(std::iter::repeat(last));
        let mut typed = Vec::with_capacity(arguments.len());
        for (index, (argument, parameter)) in arguments.into_iter().zip(parameters).enumerate() {
            typed.push(parameter.coerce(argument, index, self.name)?);
        }
        let (function, nullable) = (self.function.clone(), self.function != Function::Now);
        Ok(Expr::new_call(function, typed, self.returns.clone(), nullable))
    }
}
