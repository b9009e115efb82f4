//! Planning of FROM and WHERE: tables, windowing table functions such as TUMBLE, subqueries, and their joins.

use sqlparser::ast::{Expr as Ast, FunctionArg, FunctionArgExpr, Join, Query, Select, Spanned, TableWithJoins};
use sqlparser::tokenizer::Span;

use super::binder::Binder;
use super::builder::{Planner, conjuncts};
use super::decorrelation::{self, SubqueryUsage};
use super::error::{AtPosition, PlanError, reject_if_strict};
use super::join::JoinSide;
use super::join_columns::ColumnNumbering;
use super::join_order::{Constraint, FromItem};
use super::relation::{
    Bounds, Column, ROW_NUMBER_COLUMN, Relation, WINDOW_START, WindowShape, Windows, append_fields, uses, window_end,
    window_start,
};
use super::scalar_subquery::find_subqueries;
use super::select::{Ctes, row_number_limit, unquoted_name};
use super::table_factor::{Alias, TableKind, TableRef, join_kind_and_constraint};
use super::unnest::UnnestClause;
use super::volatile::is_volatile;
use super::{relation, subquery_predicate, window};
use crate::batch::{DataType, Field};
use crate::expr::{Expr, Function, Value, compat};
use crate::plan::{Descending, JoinKind, Kind};

/// The tables of one FROM that are planned so far.
#[derive(Default)]
struct FromList<'a> {
    items: Vec<FromItem<'a>>,
    /// The WHERE condition, if its conjuncts may be applied before all tables are joined. `None` if a RIGHT or FULL
    /// JOIN forbids that. Always `None` in planner version 1, which older jobs still use.
    early_filter: Option<&'a Ast>,
}

impl Planner {
    /// Plans the FROM and WHERE of a SELECT.
    pub(super) fn from(&mut self, select: &Select, ctes: &Ctes, scope: &str) -> Result<Relation, PlanError> {
        let (predicates, selection) = match &select.selection {
            Some(condition) => subquery_predicate::split_subquery_predicates(condition),
            None => (Vec::new(), None),
        };
        let mut items = self.plan_items(&select.from, selection.as_ref(), ctes, scope)?;
        let (selection, mut with_subqueries) = split_subquery_conjuncts(selection.clone(), &items);
        let split = split_join_conditions(&items);
        for (index, plain, queries) in &split {
            items[*index].constraint = plain.as_ref().map_or(Constraint::None, Constraint::On);
            with_subqueries.extend(queries.iter().cloned());
        }
        let mut relation = if items.len() > 1 {
            self.join_all(items, selection.as_ref(), scope)?
        } else {
            let relation = items
                .pop()
                .map_or_else(|| self.one_row(scope), |item| Ok(item.relation))?;
            self.filter_single(relation, selection.as_ref(), scope)?
        };
        for predicate in &predicates {
            relation = self.filter_by_predicate(relation, predicate, ctes, scope)?;
        }
        for condition in &with_subqueries {
            relation = self.filter_with_subqueries(relation, condition, ctes, scope)?;
        }
        Ok(relation)
    }

    /// Plans each table of a FROM clause, and records its join type and condition.
    fn plan_items<'a>(
        &mut self,
        list: &'a [TableWithJoins],
        selection: Option<&'a Ast>,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Vec<FromItem<'a>>, PlanError> {
        // True for RIGHT and FULL JOIN, which pad the left side with NULLs.
        let pads_left = |join: &Join| join_kind_and_constraint(join).is_ok_and(|(kind, _)| kind.is_outer(1));
        let is_padded = list.first().is_some_and(|item| item.joins.iter().any(pads_left));
        let mut tables = FromList {
            items: Vec::new(),
            early_filter: selection.filter(|_| !is_padded && compat::JOIN_REORDERING.applies()),
        };
        for item in list {
            let TableWithJoins { relation, joins } = item;
            // A comma binds less tightly than JOIN, which matters for RIGHT and FULL JOIN.
            if !tables.items.is_empty() && joins.iter().any(pads_left) && compat::COMMA_PRECEDENCE.applies() {
                let joined = self.nested(item, ctes, scope)?;
                tables.items.push(FromItem::comma_joined(joined, relation.span()));
                continue;
            }
            self.add_item(&mut tables, &TableRef::of(relation)?, None, ctes, scope)?;
            for join in joins {
                let factor = TableRef::of(&join.relation)?;
                self.add_item(&mut tables, &factor, Some(join_kind_and_constraint(join)?), ctes, scope)?;
            }
        }
        Ok(tables.items)
    }

    /// Plans a table with its joins as a unit, as if they were in parentheses.
    fn nested(&mut self, joins: &TableWithJoins, ctes: &Ctes, scope: &str) -> Result<Relation, PlanError> {
        let items = self.plan_items(std::slice::from_ref(joins), None, ctes, scope)?;
        self.join_all(items, None, scope)
    }

    /// Adds a FROM item. `join` is `None` for the first item and after a comma.
    fn add_item<'a>(
        &mut self,
        tables: &mut FromList<'a>,
        factor: &TableRef<'_>,
        join: Option<(JoinKind, Constraint<'a>)>,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<(), PlanError> {
        let (alias, span, follows_comma) = (factor.alias.as_ref(), factor.span, join.is_none());
        let (outer, constraint) = join.unwrap_or((JoinKind::Inner, Constraint::None));
        let (mut as_of_time, mut lateral) = (None, Vec::new());
        let relation = match factor.rows {
            TableKind::Unnest { array, with_ordinality } => {
                let array = UnnestClause {
                    array,
                    alias,
                    with_ordinality,
                };
                let comma = last_comma(&tables.items, follows_comma);
                let relation = self.join_unnest(tables, &array, (outer, constraint), span, scope)?;
                tables.items.push(FromItem {
                    comma,
                    ..FromItem::comma_joined(relation, span)
                });
                return Ok(());
            }
            TableKind::Named { name, as_of: time } => {
                let relation = self.table(name, ctes)?;
                if let Some(time) = time {
                    let preceding = if follows_comma { &[][..] } else { &tables.items };
                    as_of_time = as_of(time, preceding, &relation)?;
                }
                relation
            }
            TableKind::Function { name, arguments } => {
                self.windows(&unquoted_name(name), arguments, name.span(), ctes, scope)?
            }
            TableKind::Joins(joins) => {
                let mut relation = self.nested(joins, ctes, scope)?;
                // An alias or a pattern hides the names of the joined tables.
                let is_renamed = alias.is_some() || factor.pattern.is_some();
                relation.columns.retain(|column| !(is_renamed && column.is_merged));
                relation
            }
            TableKind::Query { query, lateral: false } => {
                let inner = alias.map_or_else(|| scope.to_owned(), |alias| format!("{scope}.{}", alias.name));
                self.query(query, ctes, &inner)?.named("")
            }
            TableKind::Query { query, lateral: true } => {
                let inner = format!("{scope}.{}", alias.map_or("lateral", |alias| alias.name));
                let relation;
                (relation, lateral) = self.lateral(query, tables, ctes, &inner)?;
                if !lateral.is_empty() && outer.is_outer(1) {
                    let message = "a LATERAL subquery that uses the preceding tables requires JOIN or LEFT JOIN";
                    reject_if_strict(span, message)?;
                }
                relation.named("")
            }
        };
        let relation = self.match_recognize(relation, factor, scope)?;
        tables.items.push(FromItem {
            relation: self.aliased(relation, alias)?,
            join_type: outer,
            constraint,
            comma: follows_comma.then_some(0),
            as_of_time,
            lateral,
            span,
        });
        Ok(())
    }

    fn join_unnest(
        &mut self,
        tables: &mut FromList<'_>,
        array: &UnnestClause<'_>,
        (outer, constraint): (JoinKind, Constraint<'_>),
        span: Span,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let preceding = self.join_preceding(tables, span, scope)?;
        let mut relation = self.unnest(preceding, array, outer == JoinKind::Left, scope)?;
        let condition = match constraint {
            Constraint::On(on) => Some(Binder::new(&relation.columns).condition(on)?),
            _ => None,
        };
        let condition = condition.filter(|condition| condition.as_literal() != Some(&Value::Boolean(true)));
        let is_on = matches!(constraint, Constraint::On(_) | Constraint::None);
        match (outer, condition) {
            (JoinKind::Inner, condition) if is_on => {
                relation.node = self.filter(relation.node, condition.into_iter().collect(), scope)?;
            }
            (JoinKind::Left, None) if is_on => {}
            _ if !compat::CLAUSE_CHECKS.applies() => {}
            _ => {
                return plan_err!(
                    span,
                    "UNNEST only supports CROSS JOIN, JOIN ... ON, and LEFT JOIN ... ON TRUE"
                );
            }
        }
        Ok(relation)
    }

    /// Plans a LATERAL subquery. Also returns the conditions that join its keys to the preceding tables.
    fn lateral(
        &mut self,
        query: &Query,
        tables: &mut FromList<'_>,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<(Relation, Vec<Expr>), PlanError> {
        if let Ok(relation) = self.try_or_roll_back(|planner| planner.query(query, ctes, scope)) {
            return Ok((relation, Vec::new()));
        }
        let outer = numbered_columns(&tables.items);
        let mut plan = self.decorrelate_rows(query, SubqueryUsage::Lateral, &outer, ctes, scope)?;
        let mut rows = match plan.rows {
            decorrelation::SubqueryPlan::Keyed(rows) => *rows,
            _ => {
                // The domain is taken from the joined tables.
                let comma = last_comma(&tables.items, false);
                let preceding = self.join_preceding(tables, query.span(), scope)?;
                let outer = subquery_predicate::numbered(&preceding.columns, 0);
                plan = self.decorrelate_rows(query, SubqueryUsage::Lateral, &outer, ctes, scope)?;
                let joined = JoinSide::new(preceding.clone());
                let values: Vec<Expr> = plan.outer.iter().map(|value| joined.resolve(value)).collect();
                let rows = self.keyed_rows(&plan, &preceding, &values, scope)?;
                tables.items.push(FromItem {
                    comma,
                    ..FromItem::comma_joined(preceding, query.span())
                });
                rows
            }
        };
        let columns = subquery_predicate::numbered(&rows.relation.columns, columns_of(&tables.items).len());
        let columns: Vec<Expr> = columns.into_iter().map(|column| column.expr).collect();
        let on = rows.condition(&plan.outer, &columns);
        let keys = rows.relation.columns.iter_mut().rev().take(rows.key_count);
        keys.for_each(|key| key.hidden = true);
        Ok((rows.relation, on.at(query.span())?))
    }

    /// Removes the tables planned so far and joins them. Without tables, the result is one row.
    fn join_preceding(&mut self, tables: &mut FromList<'_>, span: Span, scope: &str) -> Result<Relation, PlanError> {
        let mut items = std::mem::take(&mut tables.items);
        let joined = match items.len() {
            0 => self.one_row(scope)?,
            1 => items.remove(0).relation,
            _ => {
                let early_filter = tables
                    .early_filter
                    .and_then(|condition| applicable_conjuncts(condition, &items));
                self.join_all(items, early_filter.as_ref(), scope)?
            }
        };
        self.materialize_deferred(joined, scope).at(span)
    }

    fn filter_single(
        &mut self,
        relation: Relation,
        condition: Option<&Ast>,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let span = condition.map_or(Span::empty(), Ast::span);
        let bound = condition.map(|ast| Binder::new(&relation.columns).condition(ast));
        let conditions = bound.transpose()?.map_or_else(Vec::new, conjuncts);
        self.apply_filters(relation, conditions, span, scope)
    }

    /// Filters a relation. An upper bound on a deferred ROW_NUMBER becomes a top-N node.
    pub(super) fn apply_filters(
        &mut self,
        mut relation: Relation,
        mut conditions: Vec<Expr>,
        span: Span,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        if let Some(ranking) = relation.ranking.take() {
            let rows = conditions
                .iter()
                .filter_map(row_number_limit)
                .min()
                .filter(|rows| *rows < i64::MAX);
            let Some(rows) = rows else {
                relation.ranking = Some(ranking);
                relation
                    .rewrite_with_exprs(&mut conditions, |relation| self.materialize_row_number(relation, scope))?;
                relation.node = self.filter(relation.node, conditions, scope)?;
                return Ok(relation);
            };
            let rows = usize::try_from(rows).ok().filter(|rows| *rows > 0);
            let rows = rows
                .ok_or_else(|| PlanError::new(span, "this condition is never true, because ROW_NUMBER starts at 1"))?;
            conditions.retain(|condition| row_number_limit(condition).is_none());
            relation.rewrite_with_exprs(&mut conditions, |relation| {
                self.rank(relation, ranking.partition, ranking.order, rows, scope)
            })?;
        }
        let uses_bounds = |condition: &Expr| uses(condition, |column| column >= WINDOW_START);
        let (mut on_bounds, on_rows): (Vec<Expr>, Vec<Expr>) = conditions.into_iter().partition(uses_bounds);
        if !on_rows.is_empty() {
            relation.node = self.filter(relation.node, on_rows, scope)?;
            relation.primary_key.clear();
        }
        if !on_bounds.is_empty() {
            self.assign_windows_with_exprs(&mut relation, &mut on_bounds, scope)
                .at(span)?;
            relation.node = self.filter(relation.node, on_bounds, scope)?;
        }
        Ok(relation)
    }

    /// Adds a top-N node. It emits the row number only if a column uses it.
    pub(super) fn rank(
        &mut self,
        relation: &mut Relation,
        mut partition: Vec<Expr>,
        mut order: Vec<(Expr, Descending)>,
        n: usize,
        scope: &str,
    ) -> Result<(), PlanError> {
        let sort_keys = order.iter_mut().map(|(by, _)| by);
        self.assign_windows_with_exprs(relation, partition.iter_mut().chain(sort_keys), scope)?;
        let mut window = None;
        if let Windows::Columns(bounds) = relation.windows {
            let bound = |expr: &Expr, column: Option<usize>| column.is_some() && expr.as_column() == column;
            if partition.iter().any(|expr| bound(expr, Some(bounds.end))) {
                let start = self.window_start(&mut relation.node, bounds, scope)?;
                window = Some((start, bounds.end));
                partition.retain(|expr| !bound(expr, Some(bounds.end)) && !bound(expr, bounds.start));
            }
        }
        let (sort_keys, directions): (Vec<Expr>, Vec<Descending>) = order.into_iter().unzip();
        let partition_len = partition.len();
        let exprs: Vec<Expr> = partition.into_iter().chain(sort_keys).collect();
        let (input, indices) = self.materialize(relation.node, &exprs, scope)?;
        let (partition, sort_keys) = indices.split_at(partition_len);
        let number = relation
            .columns
            .iter()
            .any(|column| uses(&column.expr, |column| column == ROW_NUMBER_COLUMN));
        let mut schema = self.schema(input);
        if number {
            schema = append_fields(&schema, [Field::new("row_number", DataType::Int64, false)]);
        }
        let kind = Kind::TopN {
            partition: partition.to_vec(),
            order: sort_keys.iter().copied().zip(directions).collect(),
            n,
            window,
            number,
        };
        let event_time = window.map(|(_, end)| end);
        let last = schema.fields().len() - 1;
        relation.node = self.push(&format!("{scope}.first"), vec![input], schema, event_time, kind)?;
        let schema = self.schema(relation.node);
        relation.replace(|expr| (expr.as_column() == Some(ROW_NUMBER_COLUMN)).then(|| Expr::column(&schema, last)));
        relation.primary_key.clear();
        if window.is_none() {
            relation.windows = Windows::None;
        }
        Ok(())
    }

    /// Returns the index of a node's window start column. If it has none, `node` becomes a projection that computes it.
    pub(super) fn window_start(&mut self, node: &mut usize, bounds: Bounds, scope: &str) -> Result<usize, PlanError> {
        let size_ms = match (bounds.start, bounds.shape) {
            (Some(start), _) => return Ok(start),
            (None, WindowShape::Fixed { size_ms, .. }) => size_ms,
            (None, WindowShape::Irregular) => 1,
        };
        let end = Expr::column(&self.schema(*node), bounds.end);
        let start = Expr::arithmetic(Function::Subtract, end, Expr::literal(Value::Interval(size_ms)))?;
        let (projection, indices) = self.materialize(*node, &[start], scope)?;
        *node = projection;
        Ok(indices[0])
    }

    fn aliased(&self, mut relation: Relation, alias: Option<&Alias<'_>>) -> Result<Relation, PlanError> {
        let Some(Alias { name, columns }) = alias else {
            return Ok(relation);
        };
        self.rename(&mut relation, columns)?;
        Ok(relation.named(name))
    }

    /// Plans a window table function such as `TUMBLE(table, ts, INTERVAL '10' SECOND)`.
    fn windows(
        &mut self,
        name: &str,
        arguments: &[FunctionArg],
        span: Span,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let name = name.to_ascii_uppercase();
        if !window::is_window(&name) && name != "CUMULATE" {
            return plan_err!(
                span,
                "unknown table function {name}; supported: TUMBLE, HOP, SESSION, CUMULATE, UNNEST"
            );
        }
        let relation = match arguments.first() {
            Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(Ast::Identifier(table)))) => self.table(table, ctes)?,
            Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(Ast::Subquery(query)))) => {
                self.query(query, ctes, scope)?
            }
            _ => {
                return plan_err!(span, "the first argument of {name} must be a table name or a subquery");
            }
        };
        let mut relation = self.materialize_deferred(relation, scope)?;
        self.choose_event_time(&name, &arguments[1..], &mut relation, span)?;
        let is_changelog = self
            .changelog_windows(&name, &arguments[1..], &mut relation, span, scope)
            .at(span)?;
        let has_bound_columns = is_changelog
            || self
                .variable_length_windows(&name, &arguments[1..], &mut relation, span, scope)
                .at(span)?;
        let (start, end) = match &relation.windows {
            Windows::Columns(bounds) if has_bound_columns => {
                let schema = self.schema(relation.node);
                let start = bounds
                    .start
                    .map_or_else(window_start, |start| Expr::column(&schema, start));
                (start, Expr::column(&schema, bounds.end))
            }
            _ => {
                let pending = self.window(&name, &arguments[1..], &mut relation, span, scope)?;
                relation.windows = Windows::Pending(Box::new(pending));
                (window_start(), window_end())
            }
        };
        if is_changelog {
            // Over a changelog, the window bounds are ordinary grouping keys.
            relation.windows = Windows::None;
        }
        relation.primary_key.clear();
        let table = relation.columns.first().and_then(|column| column.table.clone());
        let bounds = [
            ("window_start", start, false),
            ("window_end", end.clone(), false),
            ("window_time", relation::last_millisecond(end), true),
        ];
        // The new window columns replace those of an earlier window.
        relation
            .columns
            .retain(|column| bounds.iter().all(|(name, ..)| *name != column.name));
        relation.columns.extend(bounds.map(|(name, expr, hidden)| Column {
            table: table.clone(),
            hidden,
            ..Column::new(name, expr)
        }));
        Ok(relation)
    }
}

fn columns_of(items: &[FromItem<'_>]) -> Vec<Column> {
    let columns = items.iter().flat_map(|item| item.relation.columns.iter().cloned());
    columns.collect()
}

/// Returns the columns of tables with the common ones of USING and NATURAL, if there are any.
fn with_common_columns(items: &[FromItem<'_>]) -> Option<Vec<Column>> {
    let merges = |item: &FromItem<'_>| matches!(item.constraint, Constraint::Using(_) | Constraint::Natural);
    if !compat::STANDARD_USING.applies() || !items.iter().any(merges) {
        return None;
    }
    // An error is reported when the tables are joined.
    Some(ColumnNumbering::of(items).ok()?.columns)
}

/// Returns the columns that a later item of FROM can name, numbered as in the output of the joins.
fn numbered_columns(items: &[FromItem<'_>]) -> Vec<Column> {
    with_common_columns(items).unwrap_or_else(|| subquery_predicate::numbered(&columns_of(items), 0))
}

/// Returns [`FromItem::comma`] for the join of `items` and one more table.
fn last_comma(items: &[FromItem<'_>], follows_comma: bool) -> Option<usize> {
    let numbering = ColumnNumbering::of(items).ok();
    Some(match numbering.filter(|_| compat::STANDARD_USING.applies()) {
        Some(numbering) if follows_comma => numbering.columns.len(),
        Some(numbering) => numbering.list_item_start,
        None => 0,
    })
}

/// Returns the conjuncts that use only the tables in `items` and are safe to evaluate twice.
fn applicable_conjuncts(condition: &Ast, items: &[FromItem<'_>]) -> Option<Ast> {
    let columns = numbered_columns(items);
    let conditions = subquery_predicate::split_and(condition);
    let is_applicable = |item: &&Ast| {
        Binder::new(&columns)
            .condition(item)
            .is_ok_and(|expr| !is_volatile(&expr))
    };
    subquery_predicate::all_of(conditions.into_iter().filter(is_applicable).cloned())
}

/// Takes the conjuncts with subqueries out of a condition.
fn split_subquery_conjuncts(condition: Option<Ast>, items: &[FromItem<'_>]) -> (Option<Ast>, Vec<Ast>) {
    let columns = with_common_columns(items).unwrap_or_else(|| columns_of(items));
    let conditions = condition.iter().flat_map(subquery_predicate::split_and);
    let has_queries = |item: &&Ast| !find_subqueries(&columns, |binder| binder.condition(item)).is_empty();
    let (with_subqueries, plain): (Vec<&Ast>, Vec<&Ast>) = conditions.partition(has_queries);
    let with_subqueries: Vec<Ast> = with_subqueries.into_iter().cloned().collect();
    match with_subqueries.is_empty() {
        true => (condition, with_subqueries),
        false => (subquery_predicate::all_of(plain.into_iter().cloned()), with_subqueries),
    }
}

/// Finds inner joins whose ON has subqueries. Returns the index of each, the rest of its condition, and the conjuncts
/// that move to WHERE.
fn split_join_conditions(items: &[FromItem<'_>]) -> Vec<(usize, Option<Ast>, Vec<Ast>)> {
    // A condition cannot move across a RIGHT or FULL join, which pads the preceding rows with NULLs.
    let first = items.iter().rposition(FromItem::pads_left).unwrap_or(0);
    let split = |(index, item): (usize, &FromItem<'_>)| {
        let (JoinKind::Inner, Constraint::On(on)) = (item.join_type, &item.constraint) else {
            return None;
        };
        let (plain, queries) = split_subquery_conjuncts(Some((*on).clone()), &items[..=index]);
        (!queries.is_empty()).then_some((index, plain, queries))
    };
    items.iter().enumerate().skip(first).filter_map(split).collect()
}

/// Binds FOR SYSTEM_TIME AS OF against the tables before it in FROM. Returns `None` for processing time.
fn as_of(time_ast: &Ast, preceding: &[FromItem<'_>], table: &Relation) -> Result<Option<Expr>, PlanError> {
    let time = Binder::new(&numbered_columns(preceding)).bind(time_ast)?;
    let preceding = columns_of(preceding);
    // A column that is computed as PROCTIME() also means processing time.
    let source_column = time.as_column().and_then(|index| preceding.get(index));
    match source_column.map_or(&time, |column| &column.expr).as_call() {
        Some((Function::Now, _)) => Ok(None),
        _ if !compat::TEMPORAL_JOINS.applies() => Ok(None),
        _ if !table.primary_key.is_empty() && !preceding.is_empty() => Ok(Some(time)),
        _ => plan_err!(
            time_ast.span(),
            "FOR SYSTEM_TIME AS OF an event time requires a TABLE with a primary key and a WATERMARK, on the \
             right side of a JOIN"
        ),
    }
}
