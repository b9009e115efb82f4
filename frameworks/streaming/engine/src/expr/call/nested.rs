//! Type checking of the functions for ARRAY and ROW.

use std::sync::Arc;

use arrow_schema::Fields;

use super::CallError;
use crate::batch::{DataType, Field};
use crate::encoding::json_nested::is_nested;
use crate::expr::function::Function;
use crate::expr::types::{common_type, is_integer, is_number, is_widening};
use crate::expr::value::type_name;
use crate::expr::{Expr, Value};

/// A function that builds or reads an ARRAY or a ROW.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Nested {
    /// `ARRAY[a, b, ...]`
    Array,
    /// `ROW(a, b, ...)`
    Row,
    /// `a[n]`. The first element has index 1.
    Element,
    /// `r.name`, by the field's index.
    Field(usize),
    /// The number of elements.
    Cardinality,
    /// Tests if an array contains a value.
    Contains,
    /// Joins the elements with a separator, omitting NULLs.
    Joined,
    /// Splits a string at a separator.
    Split,
    /// The sum of the elements.
    Sum,
    /// The interpolated percentile of the elements. The value is a fraction, such as 0.5 for the median.
    Percentile(f64),
    /// The ends of the CUMULATE windows that contain a timestamp.
    Ends {
        /// The size of the largest window.
        size_ms: i64,
        /// The step by which the windows grow.
        step_ms: i64,
    },
    /// The start of the CUMULATE windows that contain a timestamp.
    Start {
        /// The size of the largest window.
        size_ms: i64,
    },
}

pub(in crate::expr) const NAMES: [&str; 13] = [
    "ARRAY",
    "ARRAY_CONTAINS",
    "ARRAY_JOIN",
    "ARRAY_LENGTH",
    "ARRAY_TO_STRING",
    "CARDINALITY",
    "ELEMENT_AT",
    "ROW",
    "SPLIT",
    "STRING_TO_ARRAY",
    "STRUCT",
    "ARRAY_SUM",
    "ARRAY_PERCENTILE",
];

pub(crate) fn list_of(element: DataType) -> DataType {
    DataType::List(Arc::new(Field::new_list_field(element, true)))
}

/// Binds an ARRAY or ROW function. Returns `None` for any other name.
pub(in crate::expr) fn call(name: &str, arguments: &[Expr]) -> Option<Result<Expr, CallError>> {
    NAMES.contains(&name).then(|| bind(name, arguments))
}

fn bind(name: &str, arguments: &[Expr]) -> Result<Expr, CallError> {
    let count = arguments.len();
    let mut args = arguments.iter().cloned();
    let mut next = || args.next().unwrap_or_else(|| Expr::literal(Value::Null));
    let check_count = |expected: usize, usage: &str| match count == expected {
        true => Ok(()),
        false => Err(CallError::new(format!(
            "wrong number of arguments for {name}({usage}): found {count}"
        ))),
    };
    match name {
        "ARRAY" => Expr::array(args.collect()),
        "ROW" | "STRUCT" => Ok(Expr::row(args.map(|value| (String::new(), value)).collect())),
        "CARDINALITY" | "ARRAY_LENGTH" => {
            check_count(1, "ARRAY")?;
            let list = next();
            element_type(&list, name)?;
            Ok(nested(Nested::Cardinality, vec![list], DataType::Int32))
        }
        "ARRAY_CONTAINS" => {
            check_count(2, "ARRAY, value")?;
            let (list, value) = (next(), next());
            let element = element_type(&list, name)?;
            if is_nested(&element) || !is_widening(&value.data_type, &element) {
                let message = format!(
                    "cannot search an array of {} for a value of type {}",
                    type_name(&element),
                    type_name(&value.data_type)
                );
                return Err(CallError::at(1, message));
            }
            let value = value.cast_to(&element);
            Ok(nested(Nested::Contains, vec![list, value], DataType::Boolean))
        }
        "ELEMENT_AT" => {
            check_count(2, "ARRAY, index")?;
            Expr::element(next(), next())
        }
        "ARRAY_JOIN" | "ARRAY_TO_STRING" => {
            check_count(2, "ARRAY, separator")?;
            let (list, separator) = (next(), next());
            element_type(&list, name)?;
            let separator = separator.cast(&DataType::Utf8)?;
            Ok(nested(Nested::Joined, vec![list, separator], DataType::Utf8))
        }
        "ARRAY_SUM" => {
            check_count(1, "ARRAY")?;
            let list = next();
            let element = element_type(&list, name)?;
            let sum = match element {
                DataType::Int32 | DataType::Int64 => DataType::Int64,
                DataType::Decimal128(_, scale) => DataType::Decimal128(38, scale),
                DataType::Float64 => DataType::Float64,
                _ => return Err(CallError::at(0, "ARRAY_SUM expects an array of numbers")),
            };
            Ok(nested(Nested::Sum, vec![list], sum))
        }
        "ARRAY_PERCENTILE" => {
            check_count(2, "ARRAY, fraction")?;
            let (list, fraction) = (next(), next().cast_to(&DataType::Float64));
            let Some(Value::Double(fraction)) = fraction.as_literal() else {
                return Err(CallError::at(
                    1,
                    "the fraction of ARRAY_PERCENTILE must be a constant between 0 and 1",
                ));
            };
            percentile(list, *fraction)
        }
        _ => {
            check_count(2, "VARCHAR, separator")?;
            let (text, separator) = (next(), next());
            let parts = vec![text.cast(&DataType::Utf8)?, separator.cast(&DataType::Utf8)?];
            Ok(nested(Nested::Split, parts, list_of(DataType::Utf8)))
        }
    }
}

pub(crate) fn percentile(list: Expr, fraction: f64) -> Result<Expr, CallError> {
    let element = element_type(&list, "a percentile")?;
    match is_number(&element) && (0.0..=1.0).contains(&fraction) {
        true => Ok(nested(Nested::Percentile(fraction), vec![list], DataType::Float64)),
        false => Err(CallError::new(
            "a percentile expects numbers and a fraction between 0 and 1",
        )),
    }
}

pub(in crate::expr) fn element_type(list: &Expr, name: &str) -> Result<DataType, CallError> {
    match list.data_type() {
        DataType::List(item) => Ok(item.data_type().clone()),
        other => {
            let message = format!("{name} expects an ARRAY, found {}", type_name(other));
            Err(CallError::at(0, message))
        }
    }
}

fn nested(function: Nested, arguments: Vec<Expr>, data_type: DataType) -> Expr {
    Function::Nested(function).apply(arguments, data_type)
}

impl Expr {
    /// `ARRAY[a, b, ...]`
    pub(crate) fn array(elements: Vec<Expr>) -> Result<Expr, CallError> {
        let mut common = DataType::Null;
        for (index, element) in elements.iter().enumerate() {
            common = common_type(&common, element.data_type()).ok_or_else(|| {
                let (left, other) = (type_name(&common), type_name(element.data_type()));
                CallError::at(
                    index,
                    format!("the elements of an ARRAY must have a common type, found {left} and {other}"),
                )
            })?;
        }
        if common == DataType::Null {
            common = DataType::Utf8;
        }
        let elements = elements.into_iter().map(|element| element.cast_to(&common)).collect();
        Ok(nested(Nested::Array, elements, list_of(common)))
    }

    /// `ROW(a, b, ...)`. Fields are named after their columns, or f0, f1 and so on.
    pub(crate) fn row(fields: Vec<(String, Expr)>) -> Expr {
        let mut names: Vec<Field> = Vec::with_capacity(fields.len());
        for (index, (name, value)) in fields.iter().enumerate() {
            let column = match (&value.kind, name.as_str()) {
                (crate::expr::Kind::Column { name, .. }, "") => name.clone(),
                (_, name) => name.to_owned(),
            };
            let needs_name = column.is_empty() || names.iter().any(|existing| *existing.name() == column);
            let name = if needs_name { format!("f{index}") } else { column };
            let data_type = match value.data_type() {
                DataType::Null => DataType::Utf8,
                other => other.clone(),
            };
            names.push(Field::new(name, data_type, true));
        }
        let values = fields.into_iter().zip(&names);
        let values = values
            .map(|((_, value), field)| value.cast_to(field.data_type()))
            .collect();
        let data_type = DataType::Struct(Fields::from(names));
        Expr::new_call(Function::Nested(Nested::Row), values, data_type, false)
    }

    /// `list[n]`, from 1. NULL where there is no such element.
    pub(crate) fn element(list: Expr, index: Expr) -> Result<Expr, CallError> {
        let element = element_type(&list, "[...]")?;
        if !is_integer(index.data_type()) {
            return Err(CallError::at(1, "an array index must be an integer, starting at 1"));
        }
        let index = index.cast_to(&DataType::Int64);
        Ok(nested(Nested::Element, vec![list, index], element))
    }

    /// `row.name`. Unless `exact` is true, the name's case is ignored. Returns `None` if there is no such field.
    pub(crate) fn field(self, name: &str, exact: bool) -> Option<Expr> {
        let DataType::Struct(fields) = self.data_type() else {
            return None;
        };
        let matches_name = |existing: &&str| *existing == name || (!exact && existing.eq_ignore_ascii_case(name));
        let index = fields.iter().position(|field| matches_name(&field.name().as_str()))?;
        let data_type = fields[index].data_type().clone();
        Some(nested(Nested::Field(index), vec![self], data_type))
    }

    /// Returns the start and the ends of the CUMULATE windows that contain a timestamp.
    pub(crate) fn cumulate_windows(self, size_ms: i64, step_ms: i64) -> (Expr, Expr) {
        let time = crate::batch::EVENT_TIME;
        let start = nested(Nested::Start { size_ms }, vec![self.clone()], time.clone());
        let ends = nested(Nested::Ends { size_ms, step_ms }, vec![self], list_of(time));
        (start, ends)
    }
}

impl Nested {
    pub(in crate::expr) fn sql_name(self) -> &'static str {
        match self {
            Nested::Array => "ARRAY",
            Nested::Row => "ROW",
            Nested::Element => "ELEMENT_AT",
            Nested::Field(_) => "FIELD",
            Nested::Cardinality => "CARDINALITY",
            Nested::Contains => "ARRAY_CONTAINS",
            Nested::Joined => "ARRAY_JOIN",
            Nested::Split => "SPLIT",
            Nested::Sum => "ARRAY_SUM",
            Nested::Percentile(_) => "ARRAY_PERCENTILE",
            Nested::Ends { .. } => "ENDS",
            Nested::Start { .. } => "START",
        }
    }
}
