//! From a function's name in SQL and its arguments to an expression with a type.

use std::sync::Arc;

use arrow_cast::can_cast_types;

use super::function::{Change, Comparison, Ends, Function, Keys, Math, Part, Set, Unit};
use super::matcher::Matcher;
use super::replacement::Replacement;
use super::types::{DIGITS_MAX, common_type, decimal_result, is_number, is_whole};
use super::value::{INTERVAL, Value, type_name};
use super::zone::Zone;
use super::{Expr, accepted, bytes, json_path, library, nested, time_of_day};
use crate::batch::{DataType, EVENT_TIME, TIME};
use crate::calendar::TimePattern;
use crate::format::is_nested;

/// Why a function cannot be computed of some arguments.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CallError {
    /// What is wrong, and what would be accepted.
    pub message: String,
    /// Which argument is wrong, from 0, if it is one.
    pub argument: Option<usize>,
}

impl CallError {
    pub(super) fn new(message: impl Into<String>) -> CallError {
        CallError {
            message: message.into(),
            argument: None,
        }
    }

    /// What is wrong with all of the arguments.
    pub(crate) fn plain(message: impl Into<String>) -> CallError {
        CallError::new(message)
    }

    pub(super) fn at(argument: usize, message: impl Into<String>) -> CallError {
        CallError {
            message: message.into(),
            argument: Some(argument),
        }
    }
}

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
struct Plain {
    name: &'static str,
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

static PLAIN: &[Plain] = &[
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

/// Functions that look at their arguments more closely.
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
    let mut names: Vec<&str> = PLAIN
        .iter()
        .map(|plain| plain.name)
        .chain(SPECIAL.iter().copied())
        .chain(nested::NAMES)
        .chain(library::names())
        .collect();
    names.sort_unstable();
    names
}

impl Expr {
    /// A function by its name in SQL.
    ///
    /// # Errors
    /// There is no such function, or it takes other arguments.
    pub fn call(name: &str, arguments: Vec<Expr>) -> Result<Expr, CallError> {
        let name = name.to_ascii_uppercase();
        if let Some(made) = bytes::call(&name, &arguments).or_else(|| time_of_day::call(&name, &arguments)) {
            return made;
        }
        if let Some(known) = PLAIN.iter().find(|plain| plain.name == name) {
            return known.call(arguments);
        }
        let count = |range: std::ops::RangeInclusive<usize>| {
            if range.contains(&arguments.len()) {
                return Ok(());
            }
            let (least, most) = range.into_inner();
            let expected = match least == most {
                true => format!("{least}"),
                false if most == usize::MAX => format!("at least {least}"),
                false => format!("{least} to {most}"),
            };
            let message = format!("{name} takes {expected} arguments; here are {}", arguments.len());
            Err(CallError::new(message))
        };
        let checked = match name.as_str() {
            "ABS" | "CEIL" | "CEILING" | "FLOOR" | "SIGN" => count(1..=1),
            "CURRENT_DATE" | "CURRENT_TIME" | "LOCALTIME" => count(0..=0),
            "UNIX_TIMESTAMP" => count(0..=2),
            "DAYOFWEEK" => count(1..=1),
            "ROUND" | "TRUNCATE" | "TO_DATE" | "TO_TIMESTAMP" | "TO_TIMESTAMP_LTZ" | "FROM_UNIXTIME" | "LOG" => {
                count(1..=2)
            }
            "MOD" | "NULLIF" | "IFNULL" | "DATE_FORMAT" | "JSON_VALUE" | "JSON_QUERY" | "REGEXP_LIKE" | "INSTR"
            | "LOCATE" | "DATEDIFF" | "DATE_PART" => count(2..=2),
            "DATE_TRUNC" => count(2..=3),
            "CONVERT_TZ" => count(3..=3),
            "REGEXP_EXTRACT" => count(2..=3),
            "IF" | "REGEXP_REPLACE" | "TIMESTAMPADD" | "TIMESTAMPDIFF" => count(3..=3),
            _ => count(1..=usize::MAX),
        };
        if SPECIAL.contains(&name.as_str()) {
            checked?;
        }
        match nested::call(&name, &arguments).or_else(|| library::call(&name, &arguments)) {
            Some(made) => made,
            None => special(&name, arguments),
        }
    }

    /// `left + right` and other calculations: [`Function::Add`] to [`Function::Modulo`]. Of two whole numbers that are the
    /// same for all rows comes one of the least type that has it.
    ///
    /// # Errors
    /// The types do not go together, or there is no result for any row.
    pub fn arithmetic(function: Function, left: Expr, right: Expr) -> Result<Expr, CallError> {
        let constant = |side: &Expr| side.as_literal().is_some_and(|value| *value != Value::Null);
        if !constant(&left) || !constant(&right) {
            return Expr::calculation(function, left, right);
        }
        let ints = left.data_type == DataType::Int32 && right.data_type == DataType::Int32;
        let (one, other) = match ints {
            true => (
                left.clone().cast_to(&DataType::Int64),
                right.clone().cast_to(&DataType::Int64),
            ),
            false => (left.clone(), right.clone()),
        };
        let result = Expr::calculation(function.clone(), one, other)?;
        match result.as_literal() {
            Some(Value::BigInt(value)) if ints => Ok(Expr::literal(whole(*value))),
            Some(Value::Null) if !accepted::is_accepted() => {
                let what = format!("{left} {} {right}", function.sign());
                let message = format!("{what} has no result: it does not fit, or is a division by zero");
                Err(CallError::new(message))
            }
            _ => Ok(result),
        }
    }

    /// Arithmetic with a DATE. The difference of two is a number of days. Adding whole days, as a number or an INTERVAL, gives a DATE.
    fn of_days(function: &Function, left: &Expr, right: &Expr) -> Option<Result<Expr, CallError>> {
        let is_date = |side: &Expr| side.data_type == DataType::Date32;
        if !is_date(left) && !is_date(right) {
            return None;
        }
        let (left, right) = (&left.clone().day(), &right.clone().day());
        if is_date(left) && is_date(right) && *function == Function::Subtract {
            let number = |side: &Expr| side.clone().cast_to(&DataType::Int32);
            return Some(Expr::calculation(Function::Subtract, number(left), number(right)));
        }
        let (day, span) = match (is_date(left), is_date(right)) {
            (true, _) => (left, right),
            (_, true) => (right, left),
            _ => return None,
        };
        let moves = *function == Function::Add || (*function == Function::Subtract && is_date(left));
        if moves && is_whole(&span.data_type) {
            let days = Expr::calculation(function.clone(), day.clone().cast_to(&DataType::Int32), span.clone());
            return Some(days.map(|days| days.cast_to(&DataType::Int32).cast_to(&DataType::Date32)));
        }
        let whole_days = matches!(span.as_literal(), Some(Value::Interval(ms)) if ms % 86_400_000 == 0);
        let moment = |side: &Expr| match is_date(side) {
            true => side.clone().cast_to(&EVENT_TIME),
            false => side.clone(),
        };
        let made = (day.data_type == DataType::Date32 && span.data_type != DataType::Null)
            .then(|| Expr::calculation(function.clone(), moment(left), moment(right)))?;
        Some(made.map(|made| {
            if whole_days {
                made.cast_to(&DataType::Date32)
            } else {
                made
            }
        }))
    }

    fn calculation(function: Function, left: Expr, right: Expr) -> Result<Expr, CallError> {
        use Function::{Add, Divide, Multiply, Subtract};
        if left.data_type == TIME || right.data_type == TIME {
            return time_of_day::arithmetic(function, left, right);
        }
        if let Some(made) = Expr::of_days(&function, &left, &right) {
            return made;
        }
        let (mut left, mut right) = (left, right);
        if left.data_type == DataType::Null {
            left = Expr::null(right.data_type.clone());
        }
        if right.data_type == DataType::Null {
            right = Expr::null(left.data_type.clone());
        }
        let data_type = match (&function, &left.data_type, &right.data_type) {
            (_, left, right) if is_whole(left) && is_whole(right) => common_type(left, right),
            (_, one, other) if is_number(one) && is_number(other) => {
                if *one == DataType::Float64 || *other == DataType::Float64 {
                    Some(DataType::Float64)
                } else {
                    decimal_result(&function, &left, &right)
                }
            }
            (Add | Subtract, moment, interval) if *moment == EVENT_TIME && *interval == INTERVAL => Some(EVENT_TIME),
            (Add, interval, moment) if *moment == EVENT_TIME && *interval == INTERVAL => Some(EVENT_TIME),
            (Subtract, one, other) if *one == EVENT_TIME && *other == EVENT_TIME => Some(INTERVAL),
            (Add | Subtract, one, other) if *one == INTERVAL && *other == INTERVAL => Some(INTERVAL),
            (Multiply | Divide, interval, whole) if *interval == INTERVAL && is_whole(whole) => Some(INTERVAL),
            (Multiply, whole, interval) if *interval == INTERVAL && is_whole(whole) => Some(INTERVAL),
            _ => None,
        };
        let Some(data_type) = data_type else {
            let message = format!(
                "{} takes two numbers, or a TIMESTAMP or INTERVAL and an INTERVAL; here are {} and {}",
                function.sign(),
                type_name(&left.data_type),
                type_name(&right.data_type)
            );
            return Err(CallError::new(message));
        };
        if is_number(&data_type) && !matches!(data_type, DataType::Decimal128(..)) {
            left = left.cast_to(&data_type);
            right = right.cast_to(&data_type);
        }
        Ok(Expr::typed(function, vec![left, right], data_type, true))
    }

    /// `-self`.
    ///
    /// # Errors
    /// It is no number.
    pub fn negated(self) -> Result<Expr, CallError> {
        // The least number has no positive one beside it.
        if let Some(Value::Int(value)) = self.as_literal() {
            return Ok(Expr::literal(whole(-i64::from(*value))));
        }
        if !is_number(&self.data_type) && self.data_type != INTERVAL {
            let message = format!("- takes a number; this is {}", type_name(&self.data_type));
            return Err(CallError::at(0, message));
        }
        let data_type = self.data_type.clone();
        Ok(Expr::typed(Function::Negate, vec![self], data_type, true))
    }

    /// `left = right` and its like.
    ///
    /// # Errors
    /// The two cannot be compared.
    pub fn compare(comparison: Comparison, left: Expr, right: Expr) -> Result<Expr, CallError> {
        let (left, right) = comparable(left, right)?;
        let nullable = left.nullable || right.nullable;
        Ok(Expr::typed(
            Function::Compare(comparison),
            vec![left, right],
            DataType::Boolean,
            nullable,
        ))
    }

    /// `left IS DISTINCT FROM right`, or, with `not`, IS NOT DISTINCT FROM: NULL is like NULL.
    ///
    /// # Errors
    /// The two cannot be compared.
    pub fn distinct(not: bool, left: Expr, right: Expr) -> Result<Expr, CallError> {
        let (left, right) = comparable(left, right)?;
        Ok(Expr::typed(
            Function::Distinct { not },
            vec![left, right],
            DataType::Boolean,
            false,
        ))
    }

    /// `left AND right`.
    ///
    /// # Errors
    /// One is no condition.
    pub fn and(left: Expr, right: Expr) -> Result<Expr, CallError> {
        Expr::both(Function::And, left, right)
    }

    /// `left OR right`.
    ///
    /// # Errors
    /// One is no condition.
    pub fn or(left: Expr, right: Expr) -> Result<Expr, CallError> {
        Expr::both(Function::Or, left, right)
    }

    pub(super) fn both(function: Function, left: Expr, right: Expr) -> Result<Expr, CallError> {
        let (left, right) = (left.condition(0, &function)?, right.condition(1, &function)?);
        let decides = Value::Boolean(function == Function::Or);
        for (one, other) in [(&left, &right), (&right, &left)] {
            match one.as_literal() {
                Some(value) if *value == decides => return Ok(one.clone()),
                Some(Value::Boolean(_)) => return Ok(other.clone()),
                _ => {}
            }
        }
        let nullable = left.nullable || right.nullable;
        Ok(Expr::typed(function, vec![left, right], DataType::Boolean, nullable))
    }

    /// `NOT self`.
    ///
    /// # Errors
    /// It is no condition.
    pub fn opposite(self) -> Result<Expr, CallError> {
        let condition = self.condition(0, &Function::Not)?;
        let nullable = condition.nullable;
        Ok(Expr::typed(Function::Not, vec![condition], DataType::Boolean, nullable))
    }

    fn condition(self, argument: usize, function: &Function) -> Result<Expr, CallError> {
        match self.data_type {
            DataType::Boolean => Ok(self),
            DataType::Null => Ok(Expr::null(DataType::Boolean)),
            other => {
                let message = format!("{} takes conditions; this is {}", function.sign(), type_name(&other));
                Err(CallError::at(argument, message))
            }
        }
    }

    /// `self IS NULL`.
    pub fn is_null(self) -> Expr {
        Expr::typed(Function::IsNull, vec![self], DataType::Boolean, false)
    }

    /// `self IS TRUE`, or `self IS FALSE`.
    ///
    /// # Errors
    /// It is no condition.
    pub fn is(self, truth: bool) -> Result<Expr, CallError> {
        let condition = self.condition(0, &Function::Is(truth))?;
        Ok(Expr::typed(
            Function::Is(truth),
            vec![condition],
            DataType::Boolean,
            false,
        ))
    }

    /// `self IN (list)`.
    ///
    /// # Errors
    /// The values cannot be compared.
    pub fn in_list(self, list: Vec<Expr>) -> Result<Expr, CallError> {
        let mut common = self.data_type.clone();
        for (place, item) in list.iter().enumerate() {
            let text = item.data_type == DataType::Utf8 && example_literal(&self.data_type).is_some();
            if text && item.as_literal().is_some() && !accepted::is_accepted() {
                comparable(self.clone(), item.clone()).map_err(|error| CallError::at(place + 1, error.message))?;
            }
            common = match common_type(&common, &item.data_type) {
                Some(common) => common,
                None if text => common,
                None => return Err(CallError::at(place + 1, incomparable(&self.data_type, &item.data_type))),
            };
        }
        if list.iter().all(|item| item.as_literal().is_some()) {
            let list = list.into_iter().map(|item| item.cast_to(&common));
            let values: Vec<Value> = list.filter_map(|item| item.as_literal().cloned()).collect();
            if let Some(set) = Set::new(values) {
                return Ok(Expr::typed(
                    Function::In(set),
                    vec![self.cast_to(&common)],
                    DataType::Boolean,
                    true,
                ));
            }
            return Ok(Expr::null(DataType::Boolean));
        }
        let mut any = Expr::literal(Value::Boolean(false));
        for item in list {
            any = Expr::or(any, Expr::compare(Comparison::Equal, self.clone(), item)?)?;
        }
        Ok(any)
    }

    /// `CASE WHEN condition THEN result ... ELSE otherwise END`.
    ///
    /// # Errors
    /// A condition is none, or the results have no type in common.
    pub fn case(branches: Vec<(Expr, Expr)>, otherwise: Option<Expr>) -> Result<Expr, CallError> {
        let otherwise = otherwise.unwrap_or_else(|| Expr::literal(Value::Null));
        let results = branches.iter().map(|(_, result)| result).chain([&otherwise]);
        let common = common(results, "the results of CASE")?;
        let mut arguments = Vec::with_capacity(branches.len() * 2 + 1);
        let mut nullable = otherwise.nullable;
        for (condition, result) in branches {
            nullable |= result.nullable;
            arguments.push(condition.condition(arguments.len(), &Function::Case)?);
            arguments.push(result.cast_to(&common));
        }
        arguments.push(otherwise.cast_to(&common));
        Ok(Expr::typed(Function::Case, arguments, common, nullable))
    }

    /// `self LIKE pattern`, without regard to case where `any_case`.
    ///
    /// # Errors
    /// It is no text, or the pattern is not a value that is one.
    pub fn like(self, pattern: &Expr, escape: Option<char>, any_case: bool) -> Result<Expr, CallError> {
        let pattern = constant_text(pattern, 1, "the pattern of LIKE")?;
        let matcher = Matcher::like(&pattern, escape, any_case).map_err(|message| CallError::at(1, message))?;
        matches(self, matcher)
    }

    /// The value as another type; NULL where it has none.
    ///
    /// # Errors
    /// No value of the type can be one of the other.
    pub fn cast(self, data_type: &DataType) -> Result<Expr, CallError> {
        bytes::check_cast(&self, data_type)?;
        let from = &self.data_type;
        let text = |one: &DataType| *one == DataType::Utf8;
        let time = |one: &DataType| *one == EVENT_TIME;
        let day = |one: &DataType| *one == DataType::Date32;
        let alike = matches!(
            (from, data_type),
            (DataType::List(_), DataType::List(_)) | (DataType::Struct(_), DataType::Struct(_))
        );
        let possible = from == data_type
            || (time(from) && (day(data_type) || *data_type == TIME))
            || (day(from) && time(data_type))
            || (alike && can_cast_types(from, data_type))
            || *from == DataType::Null
            || (text(from) && *data_type != INTERVAL)
            || (text(data_type) && *from != INTERVAL)
            || (is_number(from) && is_number(data_type))
            || (is_whole(from) && (time(data_type) || *data_type == DataType::Boolean))
            || ((time(from) || *from == DataType::Boolean) && is_whole(data_type));
        if possible {
            return Ok(self.cast_to(data_type));
        }
        let message = format!("{} cannot be made {}", type_name(from), type_name(data_type));
        Err(CallError::at(0, message))
    }

    pub(crate) fn cast_to(self, data_type: &DataType) -> Expr {
        if self.data_type == *data_type {
            return self;
        }
        if self.as_literal() == Some(&Value::Null) {
            return Expr::null(data_type.clone());
        }
        let wider = matches!(
            (&self.data_type, data_type),
            (DataType::Int32, DataType::Int64 | DataType::Float64) | (DataType::Int64, DataType::Float64)
        );
        let nullable = self.nullable || !wider;
        Expr::typed(Function::Cast, vec![self], data_type.clone(), nullable)
    }
}

impl Plain {
    fn call(&self, arguments: Vec<Expr>) -> Result<Expr, CallError> {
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

impl Set {
    /// None where there is nothing but NULL.
    fn new(values: Vec<Value>) -> Option<Set> {
        let some = || values.iter().filter(|value| **value != Value::Null);
        let keys = match some().next()? {
            Value::Text(_) => Keys::Texts(some().filter_map(text_of).collect()),
            Value::Bytes(_) => Keys::Bytes(some().filter_map(bytes_of).collect()),
            Value::Double(_) => Keys::Floats(sorted(some().filter_map(float_bits_of))),
            _ => Keys::Numbers(sorted(some().filter_map(number_of))),
        };
        Some(Set {
            keys: Arc::new(keys),
            values,
        })
    }
}

fn sorted<T: Ord>(keys: impl Iterator<Item = T>) -> Vec<T> {
    let mut keys: Vec<T> = keys.collect();
    keys.sort_unstable();
    keys
}

fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) => Some(text.clone()),
        _ => None,
    }
}

fn bytes_of(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Bytes(bytes) => Some(bytes.clone()),
        _ => None,
    }
}

/// The bits of a DOUBLE, such that equal ones have the same.
pub(super) fn float_bits(value: f64) -> u64 {
    if value.is_nan() {
        f64::NAN.to_bits()
    } else {
        (value + 0.0).to_bits()
    }
}

fn float_bits_of(value: &Value) -> Option<u64> {
    match value {
        Value::Double(value) => Some(float_bits(*value)),
        _ => None,
    }
}

fn number_of(value: &Value) -> Option<i128> {
    Some(match value {
        Value::Boolean(value) => i128::from(*value),
        Value::Int(value) => i128::from(*value),
        Value::BigInt(value) | Value::Timestamp(value) | Value::Time(value) | Value::Interval(value) => {
            i128::from(*value)
        }
        Value::Date(value) => i128::from(*value),
        Value::Decimal { digits, .. } => *digits,
        Value::Null | Value::Double(_) | Value::Text(_) | Value::Bytes(_) | Value::Nested(_) => return None,
    })
}

/// A whole number of the least type that has it.
pub(crate) fn whole(value: i64) -> Value {
    i32::try_from(value).map_or(Value::BigInt(value), Value::Int)
}

fn incomparable(left: &DataType, right: &DataType) -> String {
    format!(
        "{} and {} cannot be compared; CAST(... AS ...) makes one the other",
        type_name(left),
        type_name(right)
    )
}

/// An example of a value, for the types that a string literal is coerced to in a comparison.
fn example_literal(data_type: &DataType) -> Option<&'static str> {
    match *data_type {
        EVENT_TIME => Some("'2026-01-31 12:00:00'"),
        DataType::Date32 => Some("'2026-01-31'"),
        TIME => Some("'12:00:00'"),
        DataType::Binary => Some("X'00ff'"),
        _ => None,
    }
}

/// Two expressions as one type. A string literal beside a TIMESTAMP, a DATE, a TIME or BYTES is cast to that type.
fn comparable(left: Expr, right: Expr) -> Result<(Expr, Expr), CallError> {
    for (text, moment, place) in [(&left, &right, 0), (&right, &left, 1)] {
        let literal = matches!(text.as_literal(), Some(Value::Text(_)));
        if literal && let Some(example) = example_literal(&moment.data_type) {
            let read = text
                .clone()
                .cast(&moment.data_type)
                .map_err(|error| CallError::at(place, error.message))?;
            if read.as_literal() == Some(&Value::Null) {
                let message = format!("{text} is no {}; {example} is one", type_name(&moment.data_type));
                return Err(CallError::at(place, message));
            }
            return Ok(if place == 0 {
                (read, right.clone())
            } else {
                (left.clone(), read)
            });
        }
    }
    match common_type(&left.data_type, &right.data_type) {
        Some(common) if is_nested(&common) => {
            let message = format!("{} cannot be compared; its parts can: a[1], r.name", type_name(&common));
            Err(CallError::new(message))
        }
        Some(common) => Ok((left.cast_to(&common), right.cast_to(&common))),
        None => Err(CallError::new(incomparable(&left.data_type, &right.data_type))),
    }
}

fn common<'a>(exprs: impl Iterator<Item = &'a Expr> + Clone, what: &str) -> Result<DataType, CallError> {
    let mut common = DataType::Null;
    let has_days = exprs.clone().any(|expr| expr.data_type == DataType::Date32);
    for expr in exprs {
        let day = expr.clone().day();
        let data_type = if has_days { &day.data_type } else { &expr.data_type };
        common = common_type(&common, data_type).ok_or_else(|| {
            let (one, other) = (type_name(&common), type_name(data_type));
            CallError::new(format!("{what} must have one type; here are {one} and {other}"))
        })?;
    }
    Ok(common)
}

pub(super) fn constant_text(expr: &Expr, argument: usize, what: &str) -> Result<String, CallError> {
    match expr.as_literal() {
        Some(Value::Text(text)) => Ok(text.clone()),
        _ => {
            let message = format!("{what} must be a text in single quotes, the same for all rows");
            Err(CallError::at(argument, message))
        }
    }
}

fn constant_whole(expr: &Expr, argument: usize, what: &str) -> Result<i64, CallError> {
    match expr.as_literal() {
        Some(Value::Int(value)) => Ok(i64::from(*value)),
        Some(Value::BigInt(value)) => Ok(*value),
        _ => Err(CallError::at(
            argument,
            format!("{what} must be a whole number, the same for all rows"),
        )),
    }
}

fn matches(text: Expr, matcher: Matcher) -> Result<Expr, CallError> {
    let text = Takes::Text.take(text, 0, matcher.word)?;
    Ok(Expr::typed(
        Function::Matches(matcher),
        vec![text],
        DataType::Boolean,
        true,
    ))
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

fn regex(expr: &Expr, name: &str) -> Result<Matcher, CallError> {
    let pattern = constant_text(expr, 1, &format!("the pattern of {name}"))?;
    Matcher::regex(&pattern).map_err(|message| CallError::at(1, message))
}

/// The unit that a name stands for.
pub(crate) fn unit(name: &str) -> Option<Unit> {
    let name = name.to_ascii_uppercase();
    let name = name.strip_suffix('S').unwrap_or(&name);
    Unit::ALL
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, unit)| *unit)
}

/// The names of all units.
pub(crate) fn unit_names() -> String {
    Unit::ALL.map(|(name, _)| name).join(", ")
}

fn constant_unit(expr: &Expr, name: &str) -> Result<Unit, CallError> {
    let text = constant_text(expr, 0, &format!("the unit of {name}"))?;
    unit(&text).ok_or_else(|| CallError::at(0, format!("there is no unit '{text}'; there is: {}", unit_names())))
}

fn special(name: &str, arguments: Vec<Expr>) -> Result<Expr, CallError> {
    let mut given = arguments.into_iter();
    let mut next = || given.next().unwrap_or_else(|| Expr::literal(Value::Null));
    match name {
        "ABS" | "CEIL" | "CEILING" | "FLOOR" | "SIGN" | "ROUND" | "TRUNCATE" => {
            let number = next();
            rounding(name, number, given.next())
        }
        "MOD" => Expr::arithmetic(Function::Modulo, next(), next()),
        "IF" => {
            let branch = (next(), next());
            Expr::case(vec![branch], Some(next()))
        }
        "COALESCE" | "IFNULL" | "GREATEST" | "LEAST" => {
            let all: Vec<Expr> = given.collect();
            let common = common(all.iter(), &format!("the arguments of {name}"))?;
            if is_nested(&common) && matches!(name, "GREATEST" | "LEAST") {
                return Err(CallError::new(format!(
                    "{name} takes what can be compared, not {}",
                    type_name(&common)
                )));
            }
            let nullable = all.iter().all(Expr::nullable);
            let all = all.into_iter().map(|one| one.cast_to(&common)).collect();
            let function = match name {
                "GREATEST" => Function::Greatest(true),
                "LEAST" => Function::Greatest(false),
                _ => Function::Coalesce,
            };
            Ok(Expr::typed(function, all, common, nullable))
        }
        "NULLIF" => {
            let first = next();
            let (left, right) = comparable(first.clone(), next())?;
            let data_type = first.data_type.clone();
            // The first argument as it was, and the two as they are compared.
            Ok(Expr::typed(Function::NullIf, vec![first, left, right], data_type, true))
        }
        "REGEXP_LIKE" => {
            let text = next();
            matches(text, regex(&next(), name)?)
        }
        "REGEXP_EXTRACT" => {
            let text = Takes::Text.take(next(), 0, name)?;
            let pattern = regex(&next(), name)?;
            let group = given
                .next()
                .map(|group| constant_whole(&group, 2, "the number of the group"));
            let groups = pattern.as_regex().map_or(1, regex::Regex::captures_len);
            let group = group.transpose()?.unwrap_or(i64::from(groups > 1));
            let group = usize::try_from(group).ok().filter(|group| *group < groups);
            let group = group.ok_or_else(|| {
                CallError::at(2, format!("the pattern has no such group; it has 0 to {}", groups - 1))
            })?;
            Ok(Expr::typed(
                Function::Extract(pattern, group),
                vec![text],
                DataType::Utf8,
                true,
            ))
        }
        "REGEXP_REPLACE" => {
            let text = Takes::Text.take(next(), 0, name)?;
            let pattern = regex(&next(), name)?;
            let by = Takes::Text.take(next(), 2, name)?;
            if let (Some(Value::Text(by)), Some(regex), false) =
                (by.as_literal(), pattern.as_regex(), accepted::is_accepted())
            {
                Replacement::check(by, regex).map_err(|message| CallError::at(2, message))?;
            }
            Ok(Expr::typed(
                Function::ReplaceMatches(pattern),
                vec![text, by],
                DataType::Utf8,
                true,
            ))
        }
        "JSON_VALUE" | "JSON_QUERY" => {
            let text = Takes::Text.take(next(), 0, name)?;
            let steps = json_path::of_argument(&next(), name)?;
            let whole = name == "JSON_QUERY";
            Ok(Expr::typed(
                Function::Json { steps, whole },
                vec![text],
                DataType::Utf8,
                true,
            ))
        }
        "DATE_PART" => {
            let part = constant_text(&next(), 0, "the part of a time")?;
            let known = Part::ALL.iter().find(|(known, _)| part.eq_ignore_ascii_case(known));
            let known = known.ok_or_else(|| {
                let names = Part::ALL.map(|(name, _)| name).join(", ");
                CallError::at(0, format!("there is no part '{part}'; there is: {names}"))
            })?;
            next().part(known.1)
        }
        "DATE_TRUNC" => {
            let unit = constant_unit(&next(), name)?;
            let moment = next();
            match given.next() {
                None => moment.floored(unit),
                Some(zone) => moment.local_time(&zone, 2)?.floored(unit)?.utc_time(&zone, 2),
            }
        }
        "CONVERT_TZ" => {
            let moment = next();
            let is_text = moment.data_type == DataType::Utf8;
            let moment = moment.cast(&EVENT_TIME)?;
            let made = moment.utc_time(&next(), 1)?.local_time(&next(), 2)?;
            match is_text {
                true => formatted(made, "yyyy-MM-dd HH:mm:ss"),
                false => Ok(made),
            }
        }
        "CURRENT_DATE" => Ok(Expr::call("NOW", Vec::new())?.cast_to(&DataType::Date32)),
        "CURRENT_TIME" | "LOCALTIME" => Ok(Expr::call("NOW", Vec::new())?.cast_to(&TIME)),
        "DATEDIFF" => {
            let day = |expr: Expr| expr.cast(&DataType::Date32);
            Expr::arithmetic(Function::Subtract, day(next())?, day(next())?)
        }
        "DAYOFWEEK" => {
            // Sunday is 1 here.
            let day = next().part(Part::DayOfWeek)?;
            Expr::arithmetic(Function::Add, day, Expr::literal(Value::BigInt(1)))
        }
        "FROM_UNIXTIME" => {
            let seconds = Takes::Whole.take(next(), 0, name)?;
            let ms = Expr::arithmetic(Function::Multiply, seconds, Expr::literal(Value::BigInt(1_000)))?;
            let pattern = match given.next() {
                Some(pattern) => constant_text(&pattern, 1, "the pattern")?,
                None => "yyyy-MM-dd HH:mm:ss".to_owned(),
            };
            formatted(ms.cast_to(&EVENT_TIME), &pattern)
        }
        "UNIX_TIMESTAMP" => {
            let moment = match (given.next(), given.next()) {
                (None, _) => Expr::call("NOW", Vec::new())?,
                (Some(text), None) => text.cast(&EVENT_TIME)?,
                (Some(text), Some(pattern)) => Expr::call("TO_TIMESTAMP", vec![text, pattern])?,
            };
            moment.part(Part::Epoch)
        }
        "INSTR" => {
            let (text, part) = (next(), next());
            Expr::call("POSITION", vec![part, text])
        }
        "LOCATE" => Expr::call("POSITION", vec![next(), next()]),
        "LOG" => {
            let first = next();
            match given.next() {
                None => Expr::call("LN", vec![first]),
                Some(number) => {
                    let (number, base) = (Expr::call("LN", vec![number])?, Expr::call("LN", vec![first])?);
                    Expr::arithmetic(Function::Divide, number, base)
                }
            }
        }
        "TO_DATE" => {
            let text = next();
            match given.next() {
                None => text.cast(&DataType::Date32),
                Some(pattern) => Ok(Expr::call("TO_TIMESTAMP", vec![text, pattern])?.cast_to(&DataType::Date32)),
            }
        }
        "TIMESTAMPADD" => {
            let unit = constant_unit(&next(), name)?;
            let count = Takes::Whole.take(next(), 1, name)?;
            let moment = Takes::Time.take(next(), 2, name)?;
            moment.plus(count, unit)
        }
        "TIMESTAMPDIFF" => {
            let unit = constant_unit(&next(), name)?;
            let (from, to) = (Takes::Time.take(next(), 1, name)?, Takes::Time.take(next(), 2, name)?);
            Ok(Expr::typed(
                Function::Between(unit),
                vec![from, to],
                DataType::Int64,
                true,
            ))
        }
        "DATE_FORMAT" => {
            let moment = Takes::Time.take(next(), 0, name)?;
            let pattern = time_pattern(&next())?;
            Ok(Expr::typed(
                Function::Format(pattern),
                vec![moment],
                DataType::Utf8,
                true,
            ))
        }
        "TO_TIMESTAMP" => {
            let text = Takes::Text.take(next(), 0, name)?;
            let Some(pattern) = given.next() else {
                return text.cast(&EVENT_TIME);
            };
            let pattern = time_pattern(&pattern)?;
            pattern.check_reading().map_err(|message| CallError::at(1, message))?;
            Ok(Expr::typed(Function::Parse(pattern), vec![text], EVENT_TIME, true))
        }
        "TO_TIMESTAMP_LTZ" => {
            let number = Takes::Whole.take(next(), 0, name)?;
            let places = given
                .next()
                .map_or(Ok(3), |places| constant_whole(&places, 1, "the unit"))?;
            let factor = match places {
                0 => 1_000,
                3 => 1,
                _ => return Err(CallError::at(1, "the unit is 0 for seconds, or 3 for milliseconds")),
            };
            let ms = Expr::arithmetic(Function::Multiply, number, Expr::literal(Value::BigInt(factor)))?;
            Ok(ms.cast_to(&EVENT_TIME))
        }
        _ => {
            let near = super::nearest::functions(name, function_names());
            let message = match near.is_empty() {
                true => format!("there is no function {name}, and none with a name like that"),
                false => format!("there is no function {name}; there is: {}", near.join(", ")),
            };
            Err(CallError::new(message))
        }
    }
}

fn rounding(name: &str, number: Expr, places: Option<Expr>) -> Result<Expr, CallError> {
    let places = places.map_or(Ok(0), |places| constant_whole(&places, 1, "the number of places"))?;
    let places = i32::try_from(places.clamp(-38, 38)).unwrap_or(0);
    let number = if number.data_type == DataType::Null {
        Expr::null(DataType::Float64)
    } else {
        number
    };
    if !is_number(&number.data_type) {
        let message = format!("{name} takes a number; this is {}", type_name(&number.data_type));
        return Err(CallError::at(0, message));
    }
    // What is rounded up may have one digit more.
    let carried = |places: i32| match number.data_type {
        DataType::Decimal128(precision, scale) if i32::from(scale) > places => {
            DataType::Decimal128((precision + 1).min(DIGITS_MAX), scale)
        }
        ref other => other.clone(),
    };
    let (function, data_type) = match name {
        "ABS" => (Function::Abs, number.data_type.clone()),
        "SIGN" => (Function::Sign, DataType::Int32),
        "ROUND" => (Function::Round(places), carried(places)),
        "TRUNCATE" => (Function::Truncate(places), number.data_type.clone()),
        "FLOOR" => (Function::Floor, carried(0)),
        _ => (Function::Ceil, carried(0)),
    };
    Ok(Expr::typed(function, vec![number], data_type, true))
}

/// A moment as a text.
fn formatted(moment: Expr, pattern: &str) -> Result<Expr, CallError> {
    let pattern = Expr::literal(Value::Text(pattern.to_owned()));
    Expr::call("DATE_FORMAT", vec![moment, pattern])
}

fn time_pattern(expr: &Expr) -> Result<TimePattern, CallError> {
    let pattern = constant_text(expr, 1, "the pattern")?;
    TimePattern::new(&pattern).map_err(|message| CallError::at(1, message))
}

impl Expr {
    /// What the clocks of a zone show at a moment.
    pub(crate) fn in_zone(self, zone: Zone) -> Result<Expr, CallError> {
        let moment = Takes::Time.take(self, 0, "AT TIME ZONE")?;
        if zone.is_utc() {
            return Ok(moment);
        }
        Ok(Expr::typed(Function::Clock(zone), vec![moment], EVENT_TIME, true))
    }

    /// The moment at which the clocks of a zone show this.
    pub(crate) fn out_of_zone(self, zone: Zone) -> Expr {
        if zone.is_utc() {
            return self;
        }
        Expr::typed(Function::Moment(zone), vec![self], EVENT_TIME, true)
    }

    /// A moment, cut off to a unit.
    pub(crate) fn floored(self, unit: Unit) -> Result<Expr, CallError> {
        if self.data_type == TIME {
            return time_of_day::truncated(self, unit);
        }
        let moment = Takes::Time.take(self, 1, "DATE_TRUNC")?;
        Ok(Expr::typed(Function::Floored(unit), vec![moment], EVENT_TIME, true))
    }

    /// A DATE in place of a literal that is a midnight. Only planner version 1 needs it, whose DATE literals are TIMESTAMPs.
    pub(crate) fn day(self) -> Expr {
        match self.as_literal() {
            Some(Value::Timestamp(ms)) if ms % 86_400_000 == 0 && accepted::is_version_1() => {
                self.cast_to(&DataType::Date32)
            }
            _ => self,
        }
    }

    /// A part of a moment.
    pub(crate) fn part(self, part: Part) -> Result<Expr, CallError> {
        if self.data_type == TIME {
            return time_of_day::part(self, part);
        }
        let moment = Takes::Time.take(self, 0, "EXTRACT")?;
        Ok(Expr::typed(Function::Part(part), vec![moment], DataType::Int64, true))
    }

    /// A moment and so many units later.
    pub(crate) fn plus(self, count: Expr, unit: Unit) -> Result<Expr, CallError> {
        let times = |length: i64| Expr::arithmetic(Function::Multiply, count, Expr::literal(Value::BigInt(length)));
        match unit.length() {
            Ok(ms) => {
                let span = Expr::typed(Function::Cast, vec![times(ms)?], INTERVAL, true);
                Expr::arithmetic(Function::Add, self, span)
            }
            Err(months) => {
                let is_date = self.data_type == DataType::Date32;
                let moment = Takes::Time.take(self, 0, "+ INTERVAL")?;
                let months = times(months)?.cast_to(&DataType::Int64);
                let made = Expr::typed(Function::AddMonths, vec![moment, months], EVENT_TIME, true);
                Ok(if is_date { made.cast_to(&DataType::Date32) } else { made })
            }
        }
    }

    /// `left || right`.
    pub(crate) fn joined(left: Expr, right: Expr) -> Result<Expr, CallError> {
        if left.data_type == DataType::Binary || right.data_type == DataType::Binary {
            return bytes::concatenated(left, right);
        }
        let left = Takes::Any.take(left, 0, "||")?;
        let right = Takes::Any.take(right, 1, "||")?;
        let mut parts = Vec::new();
        for side in [left, right] {
            match side.as_call() {
                Some((Function::Join, before)) => parts.extend(before.iter().cloned()),
                _ => parts.push(side),
            }
        }
        Ok(Expr::typed(Function::Join, parts, DataType::Utf8, true))
    }
}
