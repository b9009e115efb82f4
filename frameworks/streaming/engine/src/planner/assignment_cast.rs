//! Assignment casts: the conversions that INSERT applies without an explicit CAST.

use super::builder::Planner;
use super::relation::Column;
use crate::batch::{DataType, EVENT_TIME, Field, TIMESTAMP_MICROS};
use crate::expr::{Expr, Function, common_type, compat, type_name};
use crate::plan::{Kind, OverFunction, SinkSpec, Statistic};

/// Rejects the implicit rounding of a sink's key, which would merge distinct rows.
pub(super) fn check_key_precision(sink: &SinkSpec, column: &Column, field: &Field) -> Result<(), String> {
    let name = field.name();
    let is_key = |names: &String| names.split(',').any(|key| key.trim() == name);
    let (from, to) = (column.expr.data_type(), field.data_type());
    let is_rounded = match (from, to) {
        (DataType::Decimal128(_, from), DataType::Decimal128(_, to)) => from > to && compat::EXACT_DECIMALS.applies(),
        _ => *from == TIMESTAMP_MICROS && *to == EVENT_TIME,
    };
    let (from, to) = (type_name(from), type_name(to));
    match is_rounded && sink.options.get("key").is_some_and(is_key) {
        true => Err(format!(
            "key column `{name}` has type {to}, but the query returns {from}, so distinct keys could merge; declare \
             the column as {from}"
        )),
        false => Ok(()),
    }
}

impl Planner {
    /// Converts a column of `node` to the type of a sink column. Numbers may be widened.
    pub(super) fn assignment_cast(&self, node: usize, column: &Column, field: &Field) -> Result<Expr, String> {
        let date = column.expr.clone().midnight_to_date();
        if *field.data_type() == DataType::Date32 && *date.data_type() == DataType::Date32 {
            return Ok(date);
        }
        let (from, to) = (column.expr.data_type(), field.data_type());
        if let Some(converted) = column.expr.clone().coerce(to) {
            return Ok(converted);
        }
        // In Flink, the AVG of integers is an integer. For compatibility, such an average may be inserted into an
        // integer column.
        let averaged = column
            .expr
            .as_column()
            .and_then(|index| self.integer_average_type(node, index));
        if averaged.is_some_and(|from| common_type(&from, to).as_ref() == Some(to)) {
            return Ok(column.expr.clone().cast_to(to));
        }
        let (from, to) = (type_name(from), type_name(to));
        Err(format!(
            "column `{}` has type {to}, but the query returns {from}; use CAST(... AS {to})",
            field.name()
        ))
    }

    /// If a column of a node is the AVG of an integer column, returns the type of that integer column.
    fn integer_average_type(&self, node: usize, column: usize) -> Option<DataType> {
        let node = &self.nodes[node];
        let input = *node.inputs.first()?;
        let width = self.width(input);
        // The results of aggregates and OVER calls are the last columns of a node.
        let computed_index = |count: usize| (column + count).checked_sub(node.schema.fields().len());
        let (function, argument) = match &node.kind {
            Kind::Project(exprs) => return self.integer_average_type(input, exprs[column].as_column()?),
            Kind::Aggregate { aggregates, .. } => {
                let aggregate = &aggregates[computed_index(aggregates.len())?];
                (aggregate.function, aggregate.argument?)
            }
            Kind::Over { calls, .. } if column >= width => {
                let call = &calls[computed_index(calls.len())?];
                let OverFunction::Aggregate(function, _) = call.function else {
                    return None;
                };
                (function, call.argument?)
            }
            Kind::Filter(_) | Kind::TopN { .. } | Kind::Over { .. } if column < width => {
                return self.integer_average_type(input, column);
            }
            _ => return None,
        };
        let is_mean = function.statistic() == Some(Statistic::Mean);
        let input_type = self.type_before_cast(input, argument);
        (is_mean && matches!(input_type, DataType::Int32 | DataType::Int64)).then_some(input_type)
    }

    /// Returns the type of a column, or of its operand if the node is a projection that casts it.
    fn type_before_cast(&self, node: usize, column: usize) -> DataType {
        let node = &self.nodes[node];
        match &node.kind {
            Kind::Project(exprs) if let Some((Function::Cast, [value])) = exprs[column].as_call() => {
                value.data_type().clone()
            }
            _ => node.schema.field(column).data_type().clone(),
        }
    }
}
