//! Aggregates by their names in SQL.

use crate::batch::DataType;
use crate::expr::{Expr, Value, type_name};
use crate::plan::Function;

const NAMES: [&str; 12] = [
    "APPROX_PERCENTILE",
    "AVG",
    "COUNT",
    "FIRST_VALUE",
    "LAST_VALUE",
    "MAX",
    "MIN",
    "STDDEV",
    "STDDEV_POP",
    "STDDEV_SAMP",
    "SUM",
    "APPROX_COUNT_DISTINCT",
];

/// Whether a function is of many rows.
pub(super) fn is_aggregate(name: &str) -> bool {
    NAMES.contains(&name)
}

/// An aggregate that a query asks for.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Wanted {
    pub(super) function: Function,
    pub(super) argument: Option<Expr>,
    pub(super) distinct: bool,
    pub(super) filter: Option<Expr>,
    pub(super) data_type: DataType,
    /// Whether it is `GROUPING(argument)`: a constant of each grouping set, which no step computes.
    pub(super) is_grouping: bool,
}

impl Wanted {
    pub(super) fn new(
        name: &str,
        mut values: Vec<Expr>,
        distinct: bool,
        filter: Option<Expr>,
    ) -> Result<Wanted, String> {
        let function = match name {
            "COUNT" | "APPROX_COUNT_DISTINCT" => Function::Count,
            "SUM" => Function::Sum,
            "MIN" => Function::Min,
            "MAX" => Function::Max,
            "AVG" => Function::Avg,
            "FIRST_VALUE" => Function::FirstValue,
            "LAST_VALUE" => Function::LastValue,
            "STDDEV" | "STDDEV_SAMP" => Function::StddevSample,
            "STDDEV_POP" => Function::StddevPopulation,
            _ => match values.pop().as_ref().and_then(Expr::as_literal).and_then(fraction) {
                Some(fraction) => Function::ApproximatePercentile(fraction),
                None => {
                    return Err(
                        "APPROX_PERCENTILE takes a number and a fraction from 0 to 1: (price, 0.99)".to_owned(),
                    );
                }
            },
        };
        let counts = function == Function::Count;
        let distinct = distinct || name == "APPROX_COUNT_DISTINCT";
        let argument = match (values.pop(), values.is_empty()) {
            (argument @ Some(_), true) => argument,
            (None, _) if counts && !distinct => None,
            _ => {
                return Err(format!(
                    "{name} takes one value{}",
                    if counts { ", or * for all rows" } else { "" }
                ));
            }
        };
        let whole = matches!(function, Function::Min | Function::Max);
        if distinct && !counts && !whole {
            return Err(format!("DISTINCT goes with COUNT, not with {name}"));
        }
        let (argument, data_type) = match argument {
            Some(argument) => typed(function, name, argument)?,
            None => (None, DataType::Int64),
        };
        // What is never NULL always counts.
        let counted = |argument: &Expr| counts && !distinct && !argument.nullable();
        Ok(Wanted {
            function,
            argument: argument.filter(|argument| !counted(argument)),
            distinct: distinct && counts,
            filter,
            data_type,
            is_grouping: false,
        })
    }

    /// `GROUPING(key)`
    pub(super) fn grouping(key: Expr) -> Wanted {
        Wanted {
            function: Function::Count,
            argument: Some(key),
            distinct: false,
            filter: None,
            data_type: DataType::Int64,
            is_grouping: true,
        }
    }

    pub(super) fn nullable(&self) -> bool {
        self.function != Function::Count
    }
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

/// Whether the result for DECIMALs is one.
fn exact(function: Function) -> bool {
    matches!(
        function,
        Function::Count | Function::Sum | Function::Min | Function::Max
    )
}

/// The argument as the aggregate takes it, and the type of the result.
fn typed(function: Function, name: &str, argument: Expr) -> Result<(Option<Expr>, DataType), String> {
    let given = argument.data_type().clone();
    let number = matches!(
        given,
        DataType::Int32 | DataType::Int64 | DataType::Float64 | DataType::Decimal128(..)
    );
    let argument = match given {
        DataType::Null => Expr::null(DataType::Int64),
        DataType::Decimal128(..) if !exact(function) => argument.cast_to(&DataType::Float64),
        DataType::Duration(_) => return Err(format!("{name} takes no INTERVAL; TIMESTAMPDIFF makes it a number")),
        _ => argument,
    };
    let data_type = match function {
        Function::Count => DataType::Int64,
        Function::Min | Function::Max | Function::FirstValue | Function::LastValue => argument.data_type().clone(),
        _ if !number && given != DataType::Null => {
            return Err(format!("{name} takes a number; this is {}", type_name(&given)));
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
