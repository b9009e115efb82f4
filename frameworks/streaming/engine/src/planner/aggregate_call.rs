//! Binding of aggregate calls, for GROUP BY and OVER. A call such as `MAX_BY` is rewritten to an expression over the
//! basic aggregates that operators implement.
//!
//! The result of an aggregate is represented by a placeholder column, numbered from `FIRST_AGGREGATE_COLUMN`, until the
//! aggregate node exists.

use sqlparser::ast::{
    DuplicateTreatment, Function as Call, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments,
    NullTreatment, OrderByExpr, Spanned,
};

use super::aggregate_function::{self, AggregateCall};
use super::binder::{Binder, is_star};
use super::call_modifiers::null_treatment;
use super::error::{AtPosition, PlanError};
use super::relation::{FIRST_AGGREGATE_COLUMN, intern};
use crate::batch::DataType;
use crate::expr::{CallError, Expr, Function as Scalar, Value, compat, list_of, percentile, type_name};
use crate::plan::{Descending, Function, Order};

/// Limit on the expressions in the ORDER BY of an aggregate.
const ORDER_MAX: usize = 32;

/// The bound arguments and modifiers of a call.
pub(super) struct CallArguments {
    pub(super) values: Vec<Expr>,
    order: Vec<(Expr, Descending)>,
    filter: Option<Expr>,
    pub(super) distinct: bool,
    pub(super) nulls: Option<NullTreatment>,
}

impl Binder<'_> {
    /// Binds an aggregate without OVER.
    pub(super) fn aggregate(&mut self, name: &str, call: &Call) -> Result<Expr, PlanError> {
        let span = call.name.span();
        let Some(registered) = self.aggregates.take() else {
            return plan_err!(
                span,
                "aggregate function {name} is only allowed in SELECT and HAVING, and cannot be nested in another \
             aggregate"
            );
        };
        // Identical aggregates are computed once.
        let mut column = |aggregate: AggregateCall| {
            let index = FIRST_AGGREGATE_COLUMN + intern(registered, &aggregate);
            let is_array = aggregate.function.name() == "ARRAY_AGG";
            let label = if is_array { "ARRAY_AGG" } else { name }.to_lowercase();
            Expr::column_of(index, &label, aggregate.data_type.clone(), aggregate.nullable())
        };
        let arguments = self.bind_arguments(name, call);
        let result = arguments.and_then(|arguments| rewrite_call(name, arguments, &mut column).at(span));
        self.aggregates = Some(registered);
        result
    }

    pub(super) fn bind_arguments(&mut self, name: &str, call: &Call) -> Result<CallArguments, PlanError> {
        let unsupported = |feature: &str| plan_err!(call.name.span(), "{} does not support {feature}", call.name);
        let (mut values, mut by): (Vec<Expr>, Vec<&OrderByExpr>) = (Vec::new(), call.within_group.iter().collect());
        let mut distinct = false;
        if let FunctionArguments::List(list) = &call.args {
            distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
            for argument in list.args.iter().filter(|_| !is_star(call)) {
                match argument {
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => values.push(self.bind(expr)?),
                    _ => return unsupported("named or wildcard arguments"),
                }
            }
            for clause in &list.clauses {
                match clause {
                    FunctionArgumentClause::OrderBy(order) => by.extend(order),
                    FunctionArgumentClause::IgnoreOrRespectNulls(_) => {}
                    FunctionArgumentClause::Separator(text) => {
                        let text = text.value.clone().into_string().unwrap_or_default();
                        values.push(Expr::literal(Value::Text(text)));
                    }
                    _ => return unsupported("this clause; only ORDER BY may follow its arguments"),
                }
            }
        }
        let mut order = Vec::new();
        for by in by.into_iter().filter(|_| aggregate_function::is_ordered(name)) {
            self.bind_sort_key(by, &mut order)?;
        }
        let filter = call.filter.as_ref().filter(|_| aggregate_function::is_aggregate(name));
        Ok(CallArguments {
            values,
            order,
            filter: filter.map(|filter| self.condition(filter)).transpose()?,
            distinct,
            nulls: null_treatment(call),
        })
    }
}

/// Rewrites a call to an expression. `column` registers an aggregate and returns its column.
pub(super) fn rewrite_call(
    name: &str,
    arguments: CallArguments,
    column: &mut dyn FnMut(AggregateCall) -> Expr,
) -> Result<Expr, CallError> {
    let mut rewriter = CallRewriter {
        name,
        arguments,
        column,
    };
    if !compat::TYPED_AGGREGATES.applies()
        && let Some(expr) = rewriter.rewrite_version_1()?
    {
        return Ok(expr);
    }
    rewriter.rewrite()
}

struct CallRewriter<'a> {
    name: &'a str,
    arguments: CallArguments,
    column: &'a mut dyn FnMut(AggregateCall) -> Expr,
}

impl CallRewriter<'_> {
    fn rewrite(&mut self) -> Result<Expr, CallError> {
        let (name, values) = (self.name, self.arguments.values.clone());
        match name {
            "ARRAY_AGG" => {
                let [value] = self.values("value [ORDER BY ...]")?;
                if self.arguments.nulls == Some(NullTreatment::IgnoreNulls) && compat::NULL_TREATMENT.applies() {
                    self.skip_nulls(&value)?;
                }
                self.array_agg(value)
            }
            "STRING_AGG" | "LISTAGG" | "GROUP_CONCAT" => {
                if values.len() == 1 {
                    self.arguments.values.push(Expr::literal(Value::Text(",".to_owned())));
                }
                let [value, separator] = self.values("value, separator [ORDER BY ...]")?;
                if *value.data_type() == DataType::Binary {
                    let message =
                        format!("{name} does not support BYTES; convert it with TO_BASE64 or CAST(... AS VARCHAR)");
                    return Err(CallError::new(message));
                }
                let value = value.cast(&DataType::Utf8)?;
                self.skip_nulls(&value)?;
                Expr::call("ARRAY_JOIN", vec![self.array_agg(value)?, separator])
            }
            "MEDIAN" | "PERCENTILE_CONT" => {
                let (value, fraction) = self.percentile()?;
                self.builtin(name, vec![value, Expr::literal(Value::Double(fraction))])
            }
            "BOOL_OR" => self.builtin("MAX", vec![self.condition()?]),
            "BOOL_AND" | "EVERY" => self.builtin("MIN", vec![self.condition()?]),
            "COUNT_IF" => {
                self.add_filter(self.condition()?)?;
                self.builtin("COUNT", Vec::new())
            }
            "COUNT" if self.arguments.distinct && values.len() > 1 => {
                values.iter().try_for_each(|value| self.skip_nulls(value))?;
                let row = Expr::row(values.into_iter().map(|value| (String::new(), value)).collect());
                self.builtin(name, vec![row])
            }
            "FIRST_VALUE" | "LAST_VALUE" | "NTH_VALUE"
                if self.arguments.nulls == Some(NullTreatment::RespectNulls)
                    && (name == "NTH_VALUE" || compat::NULL_TREATMENT.applies()) =>
            {
                // Aggregates skip NULLs, and a ROW around a value is never NULL.
                let mut values = values;
                if let Some(value) = values.first_mut() {
                    *value = Expr::row(vec![("value".to_owned(), value.clone())]);
                }
                value_field(self.builtin(name, values)?)
            }
            "MAX_BY" | "ARG_MAX" | "MIN_BY" | "ARG_MIN" => {
                let [value, by] = self.values("value, key")?;
                let row = Expr::row(vec![("by".to_owned(), by), ("value".to_owned(), value)]);
                value_field(self.builtin(if name.contains("MAX") { "MAX" } else { "MIN" }, vec![row])?)
            }
            "GROUPING" | "GROUPING_ID" => self.grouping(values),
            _ => self.builtin(name, values),
        }
    }

    /// Rewrites the aggregates that planner version 1 computed from the state of other aggregates.
    fn rewrite_version_1(&mut self) -> Result<Option<Expr>, CallError> {
        Ok(Some(match self.name {
            "SUM" | "AVG" if self.arguments.distinct => {
                let [value] = self.values("number")?;
                self.skip_nulls(&value)?;
                let array = self.array_agg(value)?;
                let sum = Expr::call("ARRAY_SUM", vec![array.clone()])?;
                if self.name == "SUM" {
                    return Ok(Some(sum));
                }
                let count = Expr::call("CARDINALITY", vec![array])?;
                Expr::arithmetic(Scalar::Divide, sum.cast(&DataType::Float64)?, count)?
            }
            "MEDIAN" | "PERCENTILE_CONT" => {
                let (value, fraction) = self.percentile()?;
                (self.arguments.order, self.arguments.distinct) = (Vec::new(), false);
                self.skip_nulls(&value)?;
                percentile(self.array_agg(value)?, fraction)?
            }
            "VARIANCE" | "VAR_SAMP" | "VAR_POP" => {
                let stddev_name = match self.name {
                    "VAR_POP" => "STDDEV_POP",
                    _ => "STDDEV_SAMP",
                };
                self.arguments.distinct = false;
                let deviation = self.builtin(stddev_name, self.arguments.values.clone())?;
                Expr::call("POWER", vec![deviation, Expr::literal(Value::Int(2))])?
            }
            "ANY_VALUE" => {
                self.arguments.distinct = false;
                return Ok(None);
            }
            _ => return Ok(None),
        }))
    }

    fn values<const N: usize>(&self, usage: &str) -> Result<[Expr; N], CallError> {
        let (name, count) = (self.name, self.arguments.values.len());
        let values = self.arguments.values.clone().try_into();
        values.map_err(|_| CallError::new(format!("{name} expects the arguments ({usage}), found {count}")))
    }

    fn condition(&self) -> Result<Expr, CallError> {
        let [value] = self.values("condition")?;
        if !matches!(value.data_type(), DataType::Boolean | DataType::Null) {
            let (name, found) = (self.name, type_name(value.data_type()));
            return Err(CallError::new(format!("{name} expects a BOOLEAN, found {found}")));
        }
        Ok(value.cast_to(&DataType::Boolean))
    }

    /// Returns the value and the fraction of MEDIAN or PERCENTILE_CONT.
    fn percentile(&self) -> Result<(Expr, f64), CallError> {
        if self.name == "MEDIAN" {
            let [value] = self.values("number")?;
            return Ok((value, 0.5));
        }
        let usage = || CallError::new("expected PERCENTILE_CONT(fraction) WITHIN GROUP (ORDER BY value)");
        // NULLS FIRST and NULLS LAST add a sort key before the value. Percentiles ignore NULLs, so skip it.
        let mut order = self.arguments.order.iter().filter(|(by, _)| !is_null_test(by));
        let (Some((value, Descending(descending))), None) = (order.next(), order.next()) else {
            return Err(usage());
        };
        let [fraction] = self.values("fraction").map_err(|_| usage())?;
        match fraction.cast_to(&DataType::Float64).as_literal() {
            Some(Value::Double(fraction)) => Ok((value.clone(), if *descending { 1.0 - fraction } else { *fraction })),
            _ => Err(CallError::new("PERCENTILE_CONT expects a fraction between 0 and 1")),
        }
    }

    /// Builds the bit mask of GROUPING: a bit is 1 if the grouping set omits that key. The last key is the lowest bit.
    fn grouping(&mut self, keys: Vec<Expr>) -> Result<Expr, CallError> {
        if !(1..64).contains(&keys.len()) || self.arguments.filter.is_some() {
            return Err(CallError::new(format!(
                "{} expects 1 to 63 GROUP BY keys and does not support FILTER",
                self.name
            )));
        }
        let mut bits = Expr::literal(Value::BigInt(0));
        for key in keys {
            let shifted = Expr::arithmetic(Scalar::Multiply, bits, Expr::literal(Value::BigInt(2)))?;
            bits = Expr::arithmetic(Scalar::Add, shifted, (self.column)(AggregateCall::grouping(key)))?;
        }
        Ok(bits)
    }

    fn add_filter(&mut self, condition: Expr) -> Result<(), CallError> {
        self.arguments.filter = Some(match self.arguments.filter.take() {
            Some(filter) => Expr::and(filter, condition)?,
            None => condition,
        });
        Ok(())
    }

    fn skip_nulls(&mut self, value: &Expr) -> Result<(), CallError> {
        self.add_filter(value.clone().is_null().logical_not()?)
    }

    /// Registers an aggregate that operators implement directly.
    fn builtin(&mut self, name: &str, values: Vec<Expr>) -> Result<Expr, CallError> {
        let aggregate = AggregateCall::new(name, values, self.arguments.distinct, self.arguments.filter.clone());
        Ok((self.column)(aggregate.map_err(CallError::new)?))
    }

    fn array_agg(&mut self, value: Expr) -> Result<Expr, CallError> {
        let (name, CallArguments { order, distinct, .. }) = (self.name, &self.arguments);
        if compat::CLAUSE_CHECKS.applies() {
            if order.len() > ORDER_MAX {
                return Err(CallError::new(format!(
                    "{name} supports at most {ORDER_MAX} ORDER BY expressions"
                )));
            }
            let is_value = |by: &Expr| by.clone().cast(value.data_type()).is_ok_and(|by| by == value);
            let sorts_by_value = |by: &Expr| {
                is_value(by) || is_null_test(by) && by.as_call().is_some_and(|(_, operands)| is_value(&operands[0]))
            };
            if *distinct && !order.iter().all(|(by, _)| sorts_by_value(by)) {
                return Err(CallError::new(format!(
                    "in {name} with DISTINCT, ORDER BY may only use the aggregated value"
                )));
            }
        }
        let element = match value.data_type() {
            DataType::Null => DataType::Utf8,
            other => other.clone(),
        };
        let descending = (0..ORDER_MAX).zip(order).filter(|(_, (_, by))| by.0);
        let by = Order {
            columns: order.len() as u8,
            descending: descending.fold(0, |bits, (index, _)| bits | 1 << index),
        };
        let row = (1_usize..)
            .zip(order)
            .map(|(index, (by, _))| (format!("by_{index}"), by.clone()));
        let aggregate = AggregateCall {
            function: Function::Collect(by),
            argument: Some(Expr::row(row.chain([("value".to_owned(), value)]).collect())),
            distinct: *distinct,
            filter: self.arguments.filter.clone(),
            data_type: list_of(element),
            is_grouping: false,
        };
        Ok((self.column)(aggregate))
    }
}

fn is_null_test(expr: &Expr) -> bool {
    matches!(expr.as_call(), Some((Scalar::IsNull, _)))
}

fn value_field(row: Expr) -> Result<Expr, CallError> {
    let value = row.field("value", true);
    value.ok_or_else(|| CallError::new("missing argument: expected the value to aggregate"))
}
