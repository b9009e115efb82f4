//! Name resolution and type checking of aggregate functions.

use crate::batch::DataType;
use crate::expr::{Expr, Value, compat, type_name};
use crate::plan::{Function, Statistic};

pub(super) const NAMES: [&str; 33] = [
    "ANY_VALUE",
    "APPROX_COUNT_DISTINCT",
    "APPROX_PERCENTILE",
    "ARBITRARY",
    "ARG_MAX",
    "ARG_MIN",
    "ARRAY_AGG",
    "AVG",
    "BOOL_AND",
    "BOOL_OR",
    "COUNT",
    "COUNT_IF",
    "EVERY",
    "FIRST_VALUE",
    "GROUPING",
    "GROUPING_ID",
    "GROUP_CONCAT",
    "LAST_VALUE",
    "LISTAGG",
    "MAX",
    "MAX_BY",
    "MEDIAN",
    "MIN",
    "MIN_BY",
    "PERCENTILE_CONT",
    "STDDEV",
    "STDDEV_POP",
    "STDDEV_SAMP",
    "STRING_AGG",
    "SUM",
    "VARIANCE",
    "VAR_POP",
    "VAR_SAMP",
];

pub(super) fn is_aggregate(name: &str) -> bool {
    NAMES.contains(&name)
}

/// Returns true if the aggregate accepts ORDER BY or WITHIN GROUP.
pub(super) fn is_ordered(name: &str) -> bool {
    ["ARRAY_AGG", "GROUP_CONCAT", "LISTAGG", "PERCENTILE_CONT", "STRING_AGG"].contains(&name)
}

/// A bound call of an aggregate function.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct AggregateCall {
    pub(super) function: Function,
    pub(super) argument: Option<Expr>,
    pub(super) distinct: bool,
    pub(super) filter: Option<Expr>,
    pub(super) data_type: DataType,
    /// True for `GROUPING(argument)`, which is constant in each grouping set and needs no operator.
    pub(super) is_grouping: bool,
}

impl AggregateCall {
    pub(super) fn new(
        name: &str,
        mut values: Vec<Expr>,
        distinct: bool,
        filter: Option<Expr>,
    ) -> Result<AggregateCall, String> {
        let function = function(name, &mut values)?;
        let is_count = function == Function::Count;
        let distinct = distinct || name == "APPROX_COUNT_DISTINCT";
        let argument = match (values.pop(), values.is_empty()) {
            (argument @ Some(_), true) => argument,
            (None, _) if is_count && !distinct => None,
            _ => {
                let or_star = if is_count { ", or *" } else { "" };
                return Err(format!("{name} expects one argument{or_star}"));
            }
        };
        let supports_distinct = matches!(function, Function::Count | Function::Sum | Function::Statistic(_));
        let ignores_duplicates = matches!(function, Function::Min | Function::Max | Function::AnyValue);
        if distinct && !supports_distinct && !ignores_duplicates {
            return Err(format!(
                "{name} does not support DISTINCT; select the distinct rows in a subquery"
            ));
        }
        let (argument, data_type) = match argument {
            Some(argument) => coerce_argument(function, name, argument)?,
            None => (None, DataType::Int64),
        };
        // COUNT of a NOT NULL expression is COUNT(*).
        let is_count_star = |argument: &Expr| is_count && !distinct && !argument.nullable();
        Ok(AggregateCall {
            function,
            argument: argument.filter(|argument| !is_count_star(argument)),
            distinct: distinct && supports_distinct,
            filter,
            data_type,
            is_grouping: false,
        })
    }

    /// `GROUPING(key)`
    pub(super) fn grouping(key: Expr) -> AggregateCall {
        AggregateCall {
            function: Function::Count,
            argument: Some(key),
            distinct: false,
            filter: None,
            data_type: DataType::Int64,
            is_grouping: true,
        }
    }

    /// Makes an order-dependent aggregate order by `time`, for operators that do not read the event time themselves.
    pub(super) fn ordered_by_time(&self, time: &Expr) -> AggregateCall {
        let (function, value) = match (self.function, &self.argument) {
            (Function::FirstValue | Function::AnyValue, Some(value)) => (Function::FirstByTime, value),
            (Function::LastValue, Some(value)) => (Function::LastByTime, value),
            _ => return self.clone(),
        };
        let fields = [("time", time), ("value", value)].map(|(name, field)| (name.to_owned(), field.clone()));
        AggregateCall {
            function,
            argument: Some(Expr::row(fields.into())),
            ..self.clone()
        }
    }

    pub(super) fn nullable(&self) -> bool {
        self.function != Function::Count
    }
}

/// Resolves a function name. Removes a constant parameter, such as a fraction, from `values`.
fn function(name: &str, values: &mut Vec<Expr>) -> Result<Function, String> {
    let mut parameter = || values.pop().and_then(|last| last.as_literal().cloned());
    Ok(match name {
        "COUNT" | "APPROX_COUNT_DISTINCT" => Function::Count,
        "SUM" => Function::Sum,
        "MIN" => Function::Min,
        "MAX" => Function::Max,
        "FIRST_VALUE" => Function::FirstValue,
        "LAST_VALUE" => Function::LastValue,
        "ANY_VALUE" if !compat::TYPED_AGGREGATES.applies() => Function::FirstValue,
        "AVG" if !compat::TYPED_AGGREGATES.applies() => Function::Avg,
        "STDDEV" | "STDDEV_SAMP" if !compat::TYPED_AGGREGATES.applies() => Function::StddevSample,
        "STDDEV_POP" if !compat::TYPED_AGGREGATES.applies() => Function::StddevPopulation,
        "ANY_VALUE" | "ARBITRARY" => Function::AnyValue,
        "AVG" => Function::Statistic(Statistic::Mean),
        "STDDEV" | "STDDEV_SAMP" => Function::Statistic(Statistic::StddevSample),
        "STDDEV_POP" => Function::Statistic(Statistic::StddevPopulation),
        "VARIANCE" | "VAR_SAMP" => Function::Statistic(Statistic::VarianceSample),
        "VAR_POP" => Function::Statistic(Statistic::VariancePopulation),
        "MEDIAN" | "PERCENTILE_CONT" => {
            let fraction = parameter().as_ref().and_then(fraction);
            Function::Percentile(fraction.ok_or("PERCENTILE_CONT expects a fraction between 0 and 1")?)
        }
        "NTH_VALUE" => match parameter() {
            Some(Value::Int(n @ 1..=10_000)) => Function::NthValue(n.unsigned_abs()),
            _ => {
                return Err(
                    "NTH_VALUE expects a value and a constant between 1 and 10000, as in NTH_VALUE(price, 2)"
                        .to_owned(),
                );
            }
        },
        _ => {
            let usage = "APPROX_PERCENTILE expects a number and a fraction between 0 and 1, as in APPROX_PERCENTILE(price, \
             0.99)";
            Function::ApproximatePercentile(parameter().as_ref().and_then(fraction).ok_or(usage)?)
        }
    })
}

fn fraction(value: &Value) -> Option<f64> {
    let fraction = match value {
        Value::Double(value) => *value,
        Value::Int(value) => f64::from(*value),
        Value::Decimal { digits, scale, .. } => *digits as f64 / 10_f64.powi(i32::from(*scale)),
        _ => return None,
    };
    (0.0..=1.0).contains(&fraction).then_some(fraction)
}

/// Returns true if the function computes on DECIMALs of this precision without converting them to DOUBLE.
fn supports_decimals(function: Function, precision: u8) -> bool {
    match function {
        Function::Avg | Function::StddevSample | Function::StddevPopulation | Function::ApproximatePercentile(_) => {
            false
        }
        Function::FirstValue | Function::LastValue => compat::TYPED_AGGREGATES.applies(),
        Function::Statistic(statistic) => statistic == Statistic::Mean || precision <= Statistic::SQUARED_DIGITS_MAX,
        _ => true,
    }
}

/// Returns the coerced argument and the result type.
fn coerce_argument(function: Function, name: &str, argument: Expr) -> Result<(Option<Expr>, DataType), String> {
    let input_type = argument.data_type().clone();
    let is_numeric = crate::expr::is_number(&input_type);
    let argument = match input_type {
        DataType::Null => Expr::null(DataType::Int64),
        DataType::Decimal128(precision, _) if !supports_decimals(function, precision) => {
            argument.cast_to(&DataType::Float64)
        }
        DataType::Duration(_) => {
            return Err(format!(
                "{name} does not support INTERVAL; convert it to a number with TIMESTAMPDIFF"
            ));
        }
        _ => argument,
    };
    let data_type = match function {
        Function::Count => DataType::Int64,
        Function::Min
        | Function::Max
        | Function::FirstValue
        | Function::LastValue
        | Function::NthValue(_)
        | Function::AnyValue => argument.data_type().clone(),
        _ if !is_numeric && input_type != DataType::Null => {
            return Err(format!("{name} expects a number, found {}", type_name(&input_type)));
        }
        Function::Sum => match *argument.data_type() {
            DataType::Float64 => DataType::Float64,
            DataType::Decimal128(_, scale) => DataType::Decimal128(38, scale),
            _ => DataType::Int64,
        },
        _ => DataType::Float64,
    };
    Ok((Some(argument), data_type))
}
