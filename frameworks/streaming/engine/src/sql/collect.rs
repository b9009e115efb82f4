//! Aggregates that are made of others: of all values as an array, and of the greatest row.

use sqlparser::ast::{
    DuplicateTreatment, Function as Call, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments,
    OrderByExpr, Spanned,
};

use super::aggregate::Wanted;
use super::error::Refusal;
use super::expr::Binder;
use crate::batch::DataType;
use crate::expr::{CallError, Expr, Function as Scalar, Value, list_of, percentile, type_name};
use crate::plan::{Descending, Function, Order};

const NAMES: [&str; 19] = [
    "ARG_MAX",
    "ARG_MIN",
    "ARRAY_AGG",
    "BOOL_AND",
    "BOOL_OR",
    "EVERY",
    "GROUPING",
    "GROUPING_ID",
    "GROUP_CONCAT",
    "LISTAGG",
    "MAX_BY",
    "MEDIAN",
    "MIN_BY",
    "PERCENTILE_CONT",
    "STRING_AGG",
    "VARIANCE",
    "VAR_POP",
    "VAR_SAMP",
    "ANY_VALUE",
];

/// Whether an aggregate is made of others.
pub(super) fn is_collected(name: &str, call: &Call) -> bool {
    NAMES.contains(&name) || (["SUM", "AVG"].contains(&name) && is_distinct(call))
}

fn is_distinct(call: &Call) -> bool {
    let FunctionArguments::List(list) = &call.args else {
        return false;
    };
    list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
}

/// What stands between the parentheses, and behind them.
struct Given {
    values: Vec<Expr>,
    order: Vec<(Expr, Descending)>,
    filter: Option<Expr>,
    distinct: bool,
}

impl Binder<'_> {
    /// An aggregate that is made of others: the expression that computes it of them.
    pub(super) fn collected(&mut self, name: &str, call: &Call) -> Result<Expr, Refusal> {
        let span = call.name.span();
        let Some(wanted) = self.aggregates.take() else {
            let message = format!("{name} is of many rows: it stands in SELECT and HAVING, and not within another one");
            return Err(Refusal::new(span, message));
        };
        let given = self.given(call);
        self.aggregates = Some(wanted);
        let made = self.collect(name, given?);
        made.map_err(|error| Refusal::new(span, error.message))
    }

    fn given(&mut self, call: &Call) -> Result<Given, Refusal> {
        let (mut values, mut by): (Vec<Expr>, Vec<&OrderByExpr>) = (Vec::new(), call.within_group.iter().collect());
        if let FunctionArguments::List(list) = &call.args {
            for argument in &list.args {
                match argument {
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => values.push(self.bind(expr)?),
                    _ => return Err(Refusal::new(call.name.span(), format!("{} takes values", call.name))),
                }
            }
            for clause in &list.clauses {
                match clause {
                    FunctionArgumentClause::OrderBy(order) => by.extend(order),
                    FunctionArgumentClause::Separator(text) => {
                        let text = text.value.clone().into_string().unwrap_or_default();
                        values.push(Expr::literal(Value::Text(text)));
                    }
                    _ => {
                        let message = format!("{} takes values, and ORDER BY behind them", call.name);
                        return Err(Refusal::new(call.name.span(), message));
                    }
                }
            }
        }
        let mut order = Vec::new();
        for by in by {
            self.ordered(by, &mut order)?;
        }
        let filter = call.filter.as_ref().map(|filter| self.condition(filter)).transpose()?;
        Ok(Given {
            values,
            order,
            filter,
            distinct: is_distinct(call),
        })
    }

    fn collect(&mut self, name: &str, given: Given) -> Result<Expr, CallError> {
        let Given {
            values,
            order,
            filter,
            distinct,
        } = given;
        let count = values.len();
        let mut values = values.into_iter();
        let mut next = || values.next().unwrap_or_else(|| Expr::literal(Value::Null));
        let takes = |least: usize, most: usize, what: &str| match (least..=most).contains(&count) {
            true => Ok(()),
            false => Err(CallError::plain(format!(
                "{name} takes ({what}); here are {count} values"
            ))),
        };
        match name {
            "ARRAY_AGG" => {
                takes(1, 1, "value [ORDER BY ...]")?;
                Ok(self.array_of(next(), order, filter, distinct))
            }
            "STRING_AGG" | "LISTAGG" | "GROUP_CONCAT" => {
                takes(1, 2, "value, text between the values [ORDER BY ...]")?;
                let value = next().cast(&DataType::Utf8)?;
                let between = if count == 2 {
                    next()
                } else {
                    Expr::literal(Value::Text(",".to_owned()))
                };
                let there = not_null(&value, filter)?;
                let array = self.array_of(value, order, there, distinct);
                Expr::call("ARRAY_JOIN", vec![array, between])
            }
            "SUM" | "AVG" => {
                takes(1, 1, "number")?;
                let value = next();
                let there = not_null(&value, filter)?;
                let sum = Expr::call(
                    "ARRAY_SUM",
                    vec![self.array_of(value.clone(), Vec::new(), there.clone(), true)],
                )?;
                if name == "SUM" {
                    return Ok(sum);
                }
                let number = Expr::call("CARDINALITY", vec![self.array_of(value, Vec::new(), there, true)])?;
                Expr::arithmetic(Scalar::Divide, sum.cast(&DataType::Float64)?, number)
            }
            "MEDIAN" | "PERCENTILE_CONT" => {
                let (value, fraction) = match (name, order.into_iter().next()) {
                    ("MEDIAN", _) => (next(), 0.5),
                    (_, Some((value, Descending(descending)))) => {
                        let Some(Value::Double(fraction)) = next().cast_to(&DataType::Float64).as_literal().cloned()
                        else {
                            return Err(CallError::plain("PERCENTILE_CONT takes a fraction from 0 to 1"));
                        };
                        (value, if descending { 1.0 - fraction } else { fraction })
                    }
                    _ => {
                        let usage = "PERCENTILE_CONT is written PERCENTILE_CONT(0.95) WITHIN GROUP (ORDER BY x)";
                        return Err(CallError::plain(usage));
                    }
                };
                let there = not_null(&value, filter)?;
                percentile(self.array_of(value, Vec::new(), there, false), fraction)
            }
            "VARIANCE" | "VAR_SAMP" | "VAR_POP" => {
                takes(1, 1, "number")?;
                let root = if name == "VAR_POP" { "STDDEV_POP" } else { "STDDEV_SAMP" };
                let deviation = self.plain(root, next(), filter)?;
                Expr::call("POWER", vec![deviation, Expr::literal(Value::Int(2))])
            }
            "BOOL_OR" | "BOOL_AND" | "EVERY" => {
                takes(1, 1, "condition")?;
                let value = next();
                if !matches!(value.data_type(), DataType::Boolean | DataType::Null) {
                    let message = format!("{name} takes a condition; this is {}", type_name(value.data_type()));
                    return Err(CallError::plain(message));
                }
                self.plain(if name == "BOOL_OR" { "MAX" } else { "MIN" }, value, filter)
            }
            "GROUPING" | "GROUPING_ID" => {
                takes(1, 63, "key, ...")?;
                let mut bits = self.column_of_aggregate(name, Wanted::grouping(next()));
                for _ in 1..count {
                    let shifted = Expr::arithmetic(Scalar::Multiply, bits, Expr::literal(Value::BigInt(2)))?;
                    let bit = self.column_of_aggregate(name, Wanted::grouping(next()));
                    bits = Expr::arithmetic(Scalar::Add, shifted, bit)?;
                }
                Ok(bits)
            }
            "ANY_VALUE" => {
                takes(1, 1, "value")?;
                self.plain("FIRST_VALUE", next(), filter)
            }
            _ => {
                takes(2, 2, "value, by what")?;
                let (value, by) = (next(), next());
                let row = Expr::row(vec![("by".to_owned(), by), ("value".to_owned(), value)]);
                let greatest = name.contains("MAX");
                let row = self.plain(if greatest { "MAX" } else { "MIN" }, row, filter)?;
                row.field("value", true)
                    .ok_or_else(|| CallError::plain("there is no such value"))
            }
        }
    }

    /// An aggregate that there is under its name.
    fn plain(&mut self, name: &str, value: Expr, filter: Option<Expr>) -> Result<Expr, CallError> {
        let wanted = Wanted::new(name, vec![value], false, filter).map_err(CallError::plain)?;
        Ok(self.column_of_aggregate(name, wanted))
    }

    /// All values as an array.
    fn array_of(&mut self, value: Expr, order: Vec<(Expr, Descending)>, filter: Option<Expr>, distinct: bool) -> Expr {
        let element = match value.data_type() {
            DataType::Null => DataType::Utf8,
            other => other.clone(),
        };
        let descending = (0..32).zip(&order).filter(|(_, (_, by))| by.0);
        let by = Order {
            columns: order.len() as u8,
            descending: descending.fold(0, |bits, (place, _)| bits | 1 << place),
        };
        let mut row: Vec<(String, Expr)> = Vec::with_capacity(order.len() + 1);
        row.extend(
            (1..)
                .zip(order)
                .map(|(place, (by, _)): (i32, _)| (format!("by_{place}"), by)),
        );
        row.push(("value".to_owned(), value));
        let wanted = Wanted {
            function: Function::Collect(by),
            argument: Some(Expr::row(row)),
            distinct,
            filter,
            data_type: list_of(element),
            is_grouping: false,
        };
        self.column_of_aggregate("ARRAY_AGG", wanted)
    }
}

/// A condition that leaves out what is NULL as well.
fn not_null(value: &Expr, filter: Option<Expr>) -> Result<Option<Expr>, CallError> {
    let there = value.clone().is_null().opposite()?;
    Ok(Some(match filter {
        Some(filter) => Expr::and(filter, there)?,
        None => there,
    }))
}
