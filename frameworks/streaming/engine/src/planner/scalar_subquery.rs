//! Subqueries in expressions: scalar subqueries, EXISTS and IN.
//!
//! A subquery is planned first. While the enclosing expression is bound, a placeholder expression stands for the
//! subquery's result. The placeholder's arguments are the outer values: the values of the enclosing query that the
//! subquery uses. So GROUP BY and windows rewrite them like the arguments of any function. Finally the subquery is
//! left-joined to the enclosing query, and its result column replaces the placeholder.

use sqlparser::ast::{Expr as Ast, Query, Spanned};
use sqlparser::tokenizer::Span;

use super::aggregate_function::AggregateCall;
use super::binder::Binder;
use super::builder::Planner;
use super::decorrelation::{Decorrelated, KeyedRows, SubqueryUsage};
use super::error::{AtPosition, PlanError};
use super::join::JoinSide;
use super::relation::{Column, FIRST_AGGREGATE_COLUMN, FIRST_SUBQUERY_COLUMN, Relation, Windows, named_columns};
use super::select::Ctes;
use super::subquery_domain::{decode_key, encode_key};
use super::subquery_predicate::{not, numbered, predicate};
use crate::batch::DataType;
use crate::expr::{Comparison, Expr, Function, Nested, Value};
use crate::plan::{JoinKind, Kind, Window};

/// Each planned subquery is declared to the binder as a hidden column, whose expression is the placeholder. The
/// column's name is this prefix followed by the [`SubqueryUsage`] and the SQL text, so the binder can look it up.
const SUBQUERY_COLUMN_PREFIX: &str = "subquery: ";

/// A subquery that the binder found and that is not planned yet.
#[derive(Debug)]
pub(super) struct Subquery {
    usage: SubqueryUsage,
    query: Query,
}

/// A subquery that is planned but not joined yet.
#[derive(Debug)]
pub(super) struct PlannedSubquery {
    usage: SubqueryUsage,
    plan: Decorrelated,
    span: Span,
}

fn subquery_column_name(usage: SubqueryUsage, query: &Query) -> String {
    format!("{SUBQUERY_COLUMN_PREFIX}{usage:?} {query}")
}

fn is_subquery_column(column: &Column) -> bool {
    column.hidden && column.name.starts_with(SUBQUERY_COLUMN_PREFIX)
}

/// Builds a placeholder as `ROW(subquery, arguments...).subquery`. This expression has the type of the subquery's
/// result, and carries the arguments along. `subquery` is a column that identifies the subquery.
fn placeholder(subquery: Expr, arguments: impl IntoIterator<Item = Expr>) -> Expr {
    let data_type = subquery.data_type().clone();
    let arguments = arguments.into_iter().map(|argument| (String::new(), argument));
    let fields = std::iter::once(("subquery".to_owned(), subquery)).chain(arguments);
    let row = Expr::row(fields.collect());
    let match_case = true;
    let field = row
        .field("subquery", match_case)
        .filter(|_| data_type != DataType::Null);
    field.unwrap_or_else(|| Expr::null(data_type))
}

/// If `expr` is a placeholder, returns the column that identifies its subquery, and its arguments: the outer values,
/// then the left operand of IN or ANY.
fn as_placeholder(expr: &Expr) -> Option<(&Expr, &[Expr])> {
    let (Function::Nested(Nested::Field(0)), [row]) = expr.as_call()? else {
        return None;
    };
    match row.as_call()? {
        (Function::Nested(Nested::Row), [first, arguments @ ..])
            if first.as_column() >= Some(FIRST_SUBQUERY_COLUMN) =>
        {
            Some((first, arguments))
        }
        _ => None,
    }
}

/// Collects the placeholders that contain no other placeholder. Returns true if `expr` contains any placeholder.
fn collect_innermost(expr: &Expr, found: &mut Vec<Expr>) -> bool {
    let mut nested = false;
    for argument in expr.arguments() {
        nested |= collect_innermost(argument, found);
    }
    let is_placeholder = as_placeholder(expr).is_some();
    if is_placeholder && !nested {
        found.push(expr.clone());
    }
    nested || is_placeholder
}

impl Binder<'_> {
    pub(super) fn scalar_subquery(&mut self, query: &Query) -> Result<Expr, PlanError> {
        self.subquery(SubqueryUsage::Scalar, query, Vec::new())
    }

    /// Binds EXISTS, or IN, ANY or ALL with a subquery.
    pub(super) fn subquery_predicate(&mut self, ast: &Ast) -> Result<Expr, PlanError> {
        let Some(predicate) = predicate(ast) else {
            return plan_err!(
                ast.span(),
                "ANY and ALL require a subquery and one of = <> < <= > >=; an ARRAY is only supported with = ANY"
            );
        };
        let operands = self.bind_all(predicate.operands)?;
        let result = self.subquery(predicate.usage, predicate.query, operands)?;
        if predicate.negated { not(result) } else { Ok(result) }
    }

    fn subquery(&mut self, usage: SubqueryUsage, query: &Query, operands: Vec<Expr>) -> Result<Expr, PlanError> {
        let name = subquery_column_name(usage, query);
        if let Some(resolved) = self.columns.iter().find(|column| column.hidden && column.name == name) {
            return Ok(match as_placeholder(&resolved.expr) {
                Some((subquery, outer)) => placeholder(subquery.clone(), outer.iter().cloned().chain(operands)),
                None => resolved.expr.clone(),
            });
        }
        let Some(queries) = &mut self.queries else {
            return plan_err!(
                query.span(),
                "subqueries are only allowed in SELECT, WHERE, HAVING, ORDER BY and the ON of an inner join; \
             select it in a subquery in FROM, and use that column here"
            );
        };
        let query = query.clone();
        queries.push(Subquery { usage, query });
        Ok(Expr::null(match usage {
            SubqueryUsage::Scalar => DataType::Null,
            _ => DataType::Boolean,
        }))
    }
}

/// Returns the subqueries that `bind` meets and that `columns` does not declare yet.
pub(super) fn find_subqueries<T>(
    columns: &[Column],
    bind: impl FnOnce(&mut Binder<'_>) -> Result<T, PlanError>,
) -> Vec<Subquery> {
    let mut queries = Vec::new();
    let mut binder = Binder::new(columns);
    binder.queries = Some(&mut queries);
    // Errors are reported once the types of all subqueries are known.
    let _ = bind(&mut binder);
    queries
}

impl Planner {
    pub(super) fn filter_with_subqueries(
        &mut self,
        relation: Relation,
        condition: &Ast,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let mut relation = self.materialize_deferred(relation, scope).at(condition.span())?;
        let find = |relation: &Relation| find_subqueries(&relation.columns, |binder| binder.condition(condition));
        let subqueries = self.subqueries(&mut relation, find, ctes, scope)?;
        let mut condition = Binder::new(&relation.columns).condition(condition)?;
        self.join_subqueries(&mut relation, &subqueries, vec![&mut condition], scope)?;
        relation.node = self.filter(relation.node, vec![condition], scope)?;
        Ok(relation)
    }

    /// Plans the subqueries that `find` returns, and declares their placeholders as hidden columns of the relation.
    pub(super) fn subqueries(
        &mut self,
        relation: &mut Relation,
        find: impl Fn(&Relation) -> Vec<Subquery>,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Vec<PlannedSubquery>, PlanError> {
        let (mut subqueries, outer) = (Vec::new(), relation.clone());
        // Binding may stop at a subquery whose type is unknown, before it reaches the next one.
        loop {
            let count_before = subqueries.len();
            for Subquery { usage, query } in find(relation) {
                let name = subquery_column_name(usage, &query);
                if relation.columns.iter().any(|column| column.name == name) {
                    continue;
                }
                let span = query.span();
                let plan = self.decorrelate(&query, usage, &outer, ctes, &format!("{scope}.value"))?;
                let data_type = match (usage, &plan.types[..]) {
                    (SubqueryUsage::Scalar, [data_type]) => data_type.clone(),
                    (SubqueryUsage::Scalar, types) => {
                        return plan_err!(span, "a scalar subquery must return one column, found {}", types.len());
                    }
                    _ => DataType::Boolean,
                };
                let subquery = Expr::column_of(FIRST_SUBQUERY_COLUMN + subqueries.len(), "subquery", data_type, true);
                relation.columns.push(Column {
                    hidden: true,
                    ..Column::new(name, placeholder(subquery, plan.outer.clone()))
                });
                subqueries.push(PlannedSubquery { usage, plan, span });
            }
            if subqueries.len() == count_before {
                return Ok(subqueries);
            }
        }
    }

    pub(super) fn has_one_row(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        match &node.kind {
            Kind::Aggregate {
                window: Window::All, ..
            } => true,
            Kind::TopN {
                partition,
                n: 1,
                window: None,
                ..
            } => partition.is_empty(),
            Kind::Project(_) | Kind::Filter(_) => self.has_one_row(node.inputs[0]),
            _ => false,
        }
    }

    /// Joins the subqueries in the arguments of aggregates, before the rows are grouped.
    pub(super) fn join_aggregated_subqueries(
        &mut self,
        relation: &mut Relation,
        subqueries: &[PlannedSubquery],
        calls: &mut [AggregateCall],
        scope: &str,
    ) -> Result<(), PlanError> {
        let nested = calls
            .iter_mut()
            .flat_map(|call| call.argument.iter_mut().chain(&mut call.filter));
        let nested: Vec<&mut Expr> = nested.collect();
        if !nested.iter().any(|expr| collect_innermost(expr, &mut Vec::new())) {
            return Ok(());
        }
        if let (Windows::Pending(_), [first, ..]) = (&relation.windows, subqueries) {
            return plan_err!(
                first.span,
                "a subquery is not allowed in the argument of a window aggregate; select it in the window's \
                 input query"
            );
        }
        self.join_subqueries(relation, subqueries, nested, scope)
    }

    /// Joins a relation with the subqueries that its columns and `others` use, and replaces their placeholders there.
    pub(super) fn join_subqueries(
        &mut self,
        relation: &mut Relation,
        subqueries: &[PlannedSubquery],
        mut others: Vec<&mut Expr>,
        scope: &str,
    ) -> Result<(), PlanError> {
        if subqueries.is_empty() {
            return Ok(());
        }
        relation.columns.retain(|column| !is_subquery_column(column));
        self.assign_windows_with_exprs(relation, others.iter_mut().map(|expr| &mut **expr), scope)?;
        relation.primary_key.clear();
        let scope = format!("{scope}.value");
        loop {
            let mut found = Vec::new();
            relation.replace(|expr| {
                collect_innermost(expr, &mut found);
                Some(expr.clone())
            });
            for other in &others {
                collect_innermost(other, &mut found);
            }
            let placeholders = found.iter().filter_map(|expr| {
                let (subquery, arguments) = as_placeholder(expr)?;
                Some((subquery.as_column()? - FIRST_SUBQUERY_COLUMN, arguments, expr))
            });
            let Some((number, arguments, next)) = placeholders.min_by_key(|(number, ..)| *number) else {
                return Ok(());
            };
            let PlannedSubquery { usage, plan, span } = &subqueries[number];
            let value = match usage {
                SubqueryUsage::Scalar => self.join_scalar(relation, plan, arguments, *span, &scope),
                _ => self.mark_join(relation, *usage, plan, arguments, &scope),
            };
            let value = value.at(*span)?;
            let mut resolved = |expr: &Expr| (expr == next).then(|| value.clone());
            relation.replace(&mut resolved);
            for other in &mut others {
                **other = other.transform(&mut resolved);
            }
        }
    }

    fn join_scalar(
        &mut self,
        relation: &mut Relation,
        plan: &Decorrelated,
        outer: &[Expr],
        span: Span,
        scope: &str,
    ) -> Result<Expr, PlanError> {
        if let Some(lookup) = plan.as_lookup() {
            return self.join_scalar_lookup(relation, lookup, outer, scope);
        }
        let rows = self.keyed_rows(plan, relation, outer, scope)?;
        let value = rows.relation.columns[0].expr.clone();
        if !rows.is_unique {
            return self.join_single_row(relation, &rows, outer, span, scope);
        }
        let joined = self.join_keyed(relation, &rows, outer, scope)?;
        let Some(empty) = rows.empty_value else {
            return Ok(joined[0].clone());
        };
        if !value.nullable() {
            return Ok(Expr::call("COALESCE", vec![joined[0].clone(), empty])?);
        }
        // The value replaces its column, so later nodes need not keep the key as well.
        let value = Expr::case(vec![(joined[1].clone().is_null(), empty)], Some(joined[0].clone()))?;
        let index = joined[0].as_column().unwrap_or_default();
        let mut columns: Vec<(String, Expr)> = named_columns(&self.schema(relation.node)).collect();
        columns[index].1 = value;
        relation.node = self.project(relation.node, columns, &format!("{scope}.empty"))?;
        Ok(Expr::column(&self.schema(relation.node), index))
    }

    /// Joins a scalar subquery that may have several rows for a key. The job fails if an outer row finds more than one.
    fn join_single_row(
        &mut self,
        relation: &mut Relation,
        rows: &KeyedRows,
        outer: &[Expr],
        span: Span,
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let value = &rows.relation.columns[0].expr;
        let aggregates = vec![
            ("value", "MIN", Some(encode_key(value)), None),
            ("rows", "COUNT", None, None),
        ];
        let summary = self.aggregate_per_key(rows, aggregates, scope)?;
        let joined = self.join_keyed(relation, &summary, outer, scope)?;
        let has_many_rows = Expr::compare(Comparison::Greater, joined[1].clone(), Expr::literal(Value::Int(1)))?;
        let message = format!(
            "the scalar subquery in line {} returned more than one row; use an aggregate, or ORDER BY ... LIMIT 1",
            span.start.line
        );
        let check = not(has_many_rows.is(true)?)?.with_assertion(message);
        relation.node = self.filter(relation.node, vec![check], scope)?;
        Ok(decode_key(joined[0].clone(), value.data_type()))
    }

    /// Aggregates the rows of each key. Each aggregate is given as column name, function, argument and filter.
    pub(super) fn aggregate_per_key(
        &mut self,
        rows: &KeyedRows,
        aggregates: Vec<(&str, &str, Option<Expr>, Option<Expr>)>,
        scope: &str,
    ) -> Result<KeyedRows, PlanError> {
        let (mut calls, mut columns) = (Vec::new(), Vec::new());
        for (name, function, argument, filter) in aggregates {
            let aggregate = AggregateCall::new(function, argument.into_iter().collect(), false, filter)?;
            let index = FIRST_AGGREGATE_COLUMN + calls.len();
            let expr = Expr::column_of(index, name, aggregate.data_type.clone(), true);
            columns.push(Column::new(name, expr));
            calls.push((name.to_owned(), aggregate));
        }
        columns.extend(rows.key_columns().iter().cloned());
        let by = (rows.key_count > 0).then(|| rows.key_columns().iter().map(|key| key.expr.clone()).collect());
        let grouped = self.group(&rows.relation, by, &calls, scope)?;
        grouped.rewrite_columns(&mut columns)?;
        let relation = Relation {
            node: grouped.node,
            columns,
            windows: grouped.windows,
            ..rows.relation.clone()
        };
        Ok(KeyedRows {
            relation,
            is_unique: true,
            ..rows.clone()
        })
    }

    /// Left-joins rows by their keys, and returns their columns.
    pub(super) fn join_keyed(
        &mut self,
        relation: &mut Relation,
        rows: &KeyedRows,
        outer: &[Expr],
        scope: &str,
    ) -> Result<Vec<Expr>, PlanError> {
        let (left, right) = join_input_columns(outer, &rows.relation);
        let on = rows.condition(&left, &right)?;
        let mut joined = self.left_join(relation, outer, rows.relation.clone(), on, scope)?;
        Ok(joined.exprs.split_off(outer.len()))
    }

    /// Left-joins another relation. The column indexes in `on` refer to `arguments` first, then to the columns of
    /// `right`. The left node's column indexes do not change.
    pub(super) fn left_join(
        &mut self,
        relation: &mut Relation,
        arguments: &[Expr],
        right: Relation,
        on: Vec<Expr>,
        scope: &str,
    ) -> Result<JoinSide, PlanError> {
        let left = JoinSide::new(with_columns(relation, arguments));
        let joined = self.join(left, JoinSide::new(right), JoinKind::Left, on, Span::empty(), scope)?;
        relation.node = joined.node;
        relation.windows = joined.windows.clone();
        relation.primary_key.clear();
        Ok(joined)
    }
}

/// Returns the relation with unnamed columns for `exprs` instead of its own.
pub(super) fn with_columns(relation: &Relation, exprs: &[Expr]) -> Relation {
    Relation {
        columns: exprs.iter().map(|expr| Column::new("", expr.clone())).collect(),
        ranking: None,
        ..relation.clone()
    }
}

/// Numbers the columns of both sides as a join condition needs them.
pub(super) fn join_input_columns(left: &[Expr], right: &Relation) -> (Vec<Expr>, Vec<Expr>) {
    let right = numbered(&right.columns, left.len())
        .into_iter()
        .map(|column| column.expr);
    let left = left.iter().zip(0..).map(|(expr, index)| expr.reference(index, "outer"));
    (left.collect(), right.collect())
}
