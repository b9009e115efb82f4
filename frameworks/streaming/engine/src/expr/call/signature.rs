//! Function signatures: argument types, and the table of functions with fixed signatures.

use super::CallError;
use crate::batch::{DataType, EVENT_TIME};
use crate::expr::Expr;
use crate::expr::function::{Change, Ends, Function, Math, Part, Unit};
use crate::expr::types::{is_number, is_whole};
use crate::expr::value::{INTERVAL, type_name};

use Takes::{Float, Text, Time, Whole};

/// What an argument must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Takes {
    Text,
    Whole,
    Float,
    Time,
    /// Anything: it is made a text.
    Any,
}

impl Takes {
    fn data_type(self) -> DataType {
        match self {
            Takes::Text | Takes::Any => DataType::Utf8,
            Takes::Whole => DataType::Int64,
            Takes::Float => DataType::Float64,
            Takes::Time => EVENT_TIME,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Takes::Text => "VARCHAR",
            Takes::Whole => "whole number",
            Takes::Float => "number",
            Takes::Time => "TIMESTAMP",
            Takes::Any => "value",
        }
    }

    fn accepts(self, data_type: &DataType) -> bool {
        match self {
            _ if *data_type == DataType::Null => true,
            Takes::Text => *data_type == DataType::Utf8,
            Takes::Whole => is_whole(data_type),
            Takes::Float => is_number(data_type),
            Takes::Time => *data_type == EVENT_TIME || *data_type == DataType::Date32,
            Takes::Any => *data_type != INTERVAL,
        }
    }
}

/// A function whose arguments have fixed types.
pub(super) struct Plain {
    pub(super) name: &'static str,
    takes: &'static [Takes],
    /// How many arguments there must be; the last may be repeated where `more`.
    least: usize,
    more: bool,
    function: Function,
    gives: DataType,
}

const fn plain(name: &'static str, takes: &'static [Takes], function: Function, gives: DataType) -> Plain {
    ranged(name, takes, takes.len(), function, gives)
}

/// The last arguments may be left out.
const fn ranged(
    name: &'static str,
    takes: &'static [Takes],
    least: usize,
    function: Function,
    gives: DataType,
) -> Plain {
    Plain {
        name,
        takes,
        least,
        more: false,
        function,
        gives,
    }
}

/// Any number of texts, or what is made one.
const fn many(name: &'static str, least: usize, function: Function) -> Plain {
    Plain {
        name,
        takes: &[Takes::Any],
        least,
        more: true,
        function,
        gives: DataType::Utf8,
    }
}

const fn math(name: &'static str, function: Math) -> Plain {
    plain(name, &[Float], Function::Math(function), DataType::Float64)
}

const fn trim(name: &'static str, start: bool, end: bool) -> Plain {
    ranged(
        name,
        &[Text, Text],
        1,
        Function::Trim(Ends { start, end }),
        DataType::Utf8,
    )
}

const fn of_time(name: &'static str, part: Part) -> Plain {
    plain(name, &[Time], Function::Part(part), DataType::Int64)
}

pub(super) static PLAIN: &[Plain] = &[
    plain("LOWER", &[Text], Function::Change(Change::Lower), DataType::Utf8),
    plain("UPPER", &[Text], Function::Change(Change::Upper), DataType::Utf8),
    plain("REVERSE", &[Text], Function::Change(Change::Reverse), DataType::Utf8),
    plain("INITCAP", &[Text], Function::Change(Change::Capital), DataType::Utf8),
    plain("MD5", &[Text], Function::Change(Change::Md5), DataType::Utf8),
    plain("SHA256", &[Text], Function::Change(Change::Sha256), DataType::Utf8),
    ranged("LPAD", &[Text, Whole, Text], 2, Function::Pad(true), DataType::Utf8),
    ranged("RPAD", &[Text, Whole, Text], 2, Function::Pad(false), DataType::Utf8),
    plain("REPEAT", &[Text, Whole], Function::Repeat, DataType::Utf8),
    plain("UUID", &[], Function::Uuid, DataType::Utf8),
    plain("RAND", &[], Function::Random, DataType::Float64),
    plain("RANDOM", &[], Function::Random, DataType::Float64),
    plain("LENGTH", &[Text], Function::Length, DataType::Int32),
    plain("CHAR_LENGTH", &[Text], Function::Length, DataType::Int32),
    plain("CHARACTER_LENGTH", &[Text], Function::Length, DataType::Int32),
    plain("OCTET_LENGTH", &[Text], Function::Bytes, DataType::Int32),
    trim("TRIM", true, true),
    trim("BTRIM", true, true),
    trim("LTRIM", true, false),
    trim("RTRIM", false, true),
    ranged(
        "SUBSTRING",
        &[Text, Whole, Whole],
        2,
        Function::Substring,
        DataType::Utf8,
    ),
    ranged("SUBSTR", &[Text, Whole, Whole], 2, Function::Substring, DataType::Utf8),
    plain("LEFT", &[Text, Whole], Function::Left(true), DataType::Utf8),
    plain("RIGHT", &[Text, Whole], Function::Left(false), DataType::Utf8),
    many("CONCAT", 1, Function::Concat),
    many("CONCAT_WS", 2, Function::ConcatWith),
    plain("REPLACE", &[Text, Text, Text], Function::Replace, DataType::Utf8),
    plain("POSITION", &[Text, Text], Function::Position, DataType::Int32),
    plain(
        "SPLIT_PART",
        &[Text, Text, Whole],
        Function::Split { from_zero: false },
        DataType::Utf8,
    ),
    plain(
        "SPLIT_INDEX",
        &[Text, Text, Whole],
        Function::Split { from_zero: true },
        DataType::Utf8,
    ),
    plain("STARTS_WITH", &[Text, Text], Function::StartsWith, DataType::Boolean),
    plain("ENDS_WITH", &[Text, Text], Function::EndsWith, DataType::Boolean),
    plain("CONTAINS", &[Text, Text], Function::Contains, DataType::Boolean),
    plain("POWER", &[Float, Float], Function::Math(Math::Power), DataType::Float64),
    plain("ATAN2", &[Float, Float], Function::Math(Math::Atan2), DataType::Float64),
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
    of_time("EPOCH_MS", Part::EpochMs),
    of_time("YEAR", Part::Of(Unit::Year)),
    of_time("MONTH", Part::Of(Unit::Month)),
    of_time("HOUR", Part::Of(Unit::Hour)),
    of_time("MINUTE", Part::Of(Unit::Minute)),
    of_time("SECOND", Part::Of(Unit::Second)),
    of_time("QUARTER", Part::Of(Unit::Quarter)),
    of_time("WEEK", Part::Of(Unit::Week)),
    of_time("DAYOFMONTH", Part::Of(Unit::Day)),
    of_time("DAYOFYEAR", Part::DayOfYear),
    plain("NOW", &[], Function::Now, EVENT_TIME),
    plain("PROCTIME", &[], Function::Now, EVENT_TIME),
    plain("CURRENT_TIMESTAMP", &[], Function::Now, EVENT_TIME),
    plain("LOCALTIMESTAMP", &[], Function::Now, EVENT_TIME),
];

impl Plain {
    pub(super) fn call(&self, arguments: Vec<Expr>) -> Result<Expr, CallError> {
        let most = if self.more { usize::MAX } else { self.takes.len() };
        if !(self.least..=most).contains(&arguments.len()) {
            let takes: Vec<&str> = self.takes.iter().map(|takes| takes.name()).collect();
            let more = if self.more { ", ..." } else { "" };
            let message = format!(
                "{} takes ({}{more}); here are {} arguments",
                self.name,
                takes.join(", "),
                arguments.len()
            );
            return Err(CallError::new(message));
        }
        let last = self.takes.last().copied().unwrap_or(Takes::Any);
        let takes = self.takes.iter().copied().chain(std::iter::repeat(last));
        let mut typed = Vec::with_capacity(arguments.len());
        for (place, (argument, takes)) in arguments.into_iter().zip(takes).enumerate() {
            if !takes.accepts(&argument.data_type) {
                let (name, found) = (self.name, type_name(&argument.data_type));
                let message = format!("{name} takes a {} here; this is {found}", takes.name());
                return Err(CallError::at(place, message));
            }
            typed.push(argument.cast_to(&takes.data_type()));
        }
        let nullable = self.function != Function::Now;
        Ok(Expr::typed(self.function.clone(), typed, self.gives.clone(), nullable))
    }
}

impl Takes {
    pub(super) fn take(self, expr: Expr, argument: usize, name: &str) -> Result<Expr, CallError> {
        if self.accepts(&expr.data_type) {
            return Ok(expr.cast_to(&self.data_type()));
        }
        let message = format!(
            "{name} takes a {} here; this is {}",
            self.name(),
            type_name(&expr.data_type)
        );
        Err(CallError::at(argument, message))
    }
}
