//! Planning of queries: WITH, SELECT, ORDER BY and LIMIT.

mod items;

use sqlparser::ast::{
    Cte, Distinct, Expr as Ast, Fetch, Ident, LimitClause, ObjectName, Offset, OrderBy, OrderByExpr, OrderByKind,
    Query, Select, SelectFlavor, SetExpr, Spanned, TableAlias, TableAliasColumnDef, Value as SqlValue, With,
};

use self::items::SelectList;
use super::binder::{Binder, add_order};
use super::builder::{Planner, check_column_count, conjuncts};
use super::error::{AtPosition, PlanError, reject_if_strict};
use super::group_by::{self, GroupingSet};
use super::named_window;
use super::over::BoundOver;
use super::parse::check_distinct;
use super::relation::{
    Column, FIRST_OVER_COLUMN, FIRST_SUBQUERY_COLUMN, ROW_NUMBER_COLUMN, Ranking, Relation, WINDOW_END, WINDOW_START,
    Windows, row_number, uses,
};
use super::subquery_domain::check_aggregates;
use crate::expr::{Comparison, Expr, Function, Value, compat};
use crate::plan::{JoinKind, Kind, Window};

/// The name of the hidden column that holds the condition of QUALIFY.
const QUALIFY: &str = "QUALIFY ";

/// The common table expressions in scope, outermost first.
pub(super) type Ctes = [(String, Relation)];

impl Planner {
    /// Plans a query. The names of its nodes start with `scope`.
    pub(super) fn query(&mut self, query: &Query, ctes: &Ctes, scope: &str) -> Result<Relation, PlanError> {
        reject_unsupported_query_clauses(query)?;
        let in_scope = self.plan_ctes(query.with.as_ref(), ctes, scope)?;
        let order = order_by_keys(query)?;
        let relation = match &*query.body {
            SetExpr::Select(select) => self.select(select, order, &in_scope, scope)?,
            body => self.query_body(body, &in_scope, scope)?,
        };
        self.apply_limit(relation, query, order, 0, scope)
    }

    /// Plans the common table expressions of WITH, and appends them to those in scope.
    pub(super) fn plan_ctes(
        &mut self,
        with: Option<&With>,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Vec<(String, Relation)>, PlanError> {
        let mut in_scope = ctes.to_vec();
        let Some(with) = with else { return Ok(in_scope) };
        let With {
            with_token: _,
            recursive,
            cte_tables,
        } = with;
        if *recursive {
            return plan_err!(with.span(), "WITH RECURSIVE is not supported");
        }
        check_distinct(cte_tables.iter().map(|table| &table.alias.name), "WITH query")?;
        for table in cte_tables {
            // MATERIALIZED is only a hint.
            let Cte {
                alias,
                query,
                from,
                materialized: _,
                closing_paren_token: _,
            } = table;
            let TableAlias {
                explicit: _,
                name,
                columns,
                at,
            } = alias;
            let (mut names, mut is_unsupported) = (Vec::<Ident>::new(), from.is_some() || at.is_some());
            for TableAliasColumnDef { name, data_type } in columns {
                names.push(name.clone());
                is_unsupported |= data_type.is_some();
            }
            if is_unsupported && compat::CLAUSE_CHECKS.applies() {
                return plan_err!(
                    name.span,
                    "unsupported WITH syntax; expected WITH t (a, b) AS (SELECT ...), without column types"
                );
            }
            let inner = format!("{scope}.{}", name.value);
            let mut relation = self.query(query, &in_scope, &inner)?;
            self.rename(&mut relation, &names)?;
            let relation = self.materialize_large(relation, &inner)?;
            in_scope.push((name.value.clone(), relation.named(&name.value)));
        }
        Ok(in_scope)
    }

    /// Plans `ORDER BY ... LIMIT n OFFSET m`. In a correlated subquery, the relation's last `keys` columns identify the
    /// outer row, and the limit applies per outer row. Elsewhere `keys` is 0.
    pub(super) fn apply_limit(
        &mut self,
        relation: Relation,
        query: &Query,
        order: &[OrderByExpr],
        keys: usize,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let has_limit = has_limit(query);
        let is_distinct_on =
            matches!(&*query.body, SetExpr::Select(select) if matches!(select.distinct, Some(Distinct::On(_))));
        if !has_limit && (order.is_empty() || is_distinct_on) {
            return Ok(without_sort_columns(relation));
        }
        if let ([], Some(rows), Some(0)) = (order, limit(query), offset(query))
            && self.row_count_max(relation.node).is_some_and(|count| count <= rows)
            && !matches!(relation.windows, Windows::Pending(_))
        {
            return Ok(without_sort_columns(relation));
        }
        // ORDER BY without LIMIT sorts all rows.
        let rows = if has_limit { limit(query) } else { Some(usize::MAX) };
        let (Some(rows), Some(skipped), false) = (rows, offset(query), order.is_empty()) else {
            return plan_err!(
                query.span(),
                "LIMIT requires a positive integer, and an ORDER BY if the query can have more rows. For WITH TIES, \
                 use QUALIFY RANK()"
            );
        };
        let relation = self.materialize_deferred(relation, scope)?;
        let mut by = Vec::with_capacity(order.len());
        for ast in order {
            add_order(resolve_sort_key(&relation, &ast.expr)?, ast, &mut by)?;
        }
        let mut relation = without_sort_columns(relation);
        let partition = relation.visible().skip(relation.visible().count() - keys);
        let partition = partition.map(|key| key.expr.clone()).collect();
        if skipped == 0 {
            self.rank(&mut relation, partition, by, rows, scope)?;
            return Ok(relation);
        }
        relation.columns.push(Column::new("number", row_number()));
        self.rank(&mut relation, partition, by, rows.saturating_add(skipped), scope)?;
        let number = relation.columns.pop().map(|column| column.expr);
        let skipped = Expr::literal(Value::BigInt(i64::try_from(skipped).unwrap_or(i64::MAX)));
        let after_offset = number.map(|number| Expr::compare(Comparison::Greater, number, skipped));
        let after_offset = after_offset.and_then(Result::ok).into_iter().collect();
        relation.node = self.filter(relation.node, after_offset, scope)?;
        Ok(relation)
    }

    /// Returns an upper bound on the rows of a node at any time, if the plan alone gives one.
    fn row_count_max(&self, node: usize) -> Option<usize> {
        let mut counts: Vec<Option<usize>> = Vec::with_capacity(node + 1);
        for node in &self.nodes[..=node] {
            let inputs: Option<Vec<usize>> = node.inputs.iter().map(|input| counts[*input]).collect();
            counts.push(match (&node.kind, inputs.as_deref()) {
                _ if self.has_one_row(counts.len()) => Some(1),
                (Kind::Source(spec), _) if spec.has_option("kind", "sequence") => {
                    spec.options.get("rows").and_then(|rows| rows.parse().ok())
                }
                (
                    Kind::TopN {
                        partition,
                        n,
                        window: None,
                        ..
                    },
                    _,
                ) if partition.is_empty() => Some(*n),
                (
                    Kind::Join {
                        outer: JoinKind::Inner, ..
                    },
                    Some([left, right]),
                ) => left.checked_mul(*right),
                (
                    Kind::Join {
                        outer: JoinKind::Full, ..
                    },
                    Some([left, right]),
                ) => Some(left.saturating_mul(*right).max(left.saturating_add(*right))),
                (Kind::Join { .. }, Some([left, right])) => left.max(&1).checked_mul(*right.max(&1)),
                (Kind::TableJoin { .. }, _) => counts[node.inputs[0]],
                (
                    Kind::Filter(_)
                    | Kind::Project(_)
                    | Kind::Over { .. }
                    | Kind::TopN { .. }
                    | Kind::Union
                    | Kind::Aggregate {
                        window: Window::Global, ..
                    },
                    Some(inputs),
                ) => inputs.iter().copied().try_fold(0, usize::checked_add),
                _ => None,
            });
        }
        counts[node]
    }

    /// Plans a SELECT. Sort keys that are not selected become hidden columns.
    pub(super) fn select(
        &mut self,
        select: &Select,
        order: &[OrderByExpr],
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        reject_unsupported_clauses(select)?;
        let sets = group_by::grouping_sets(select)?;
        if let [only] = &sets[..]
            && !only.is_explicit
        {
            let selected = self.plan_through_having(select, order, only, ctes, scope)?;
            return self.finish(selected, select, order, scope);
        }
        let mut parts = Vec::with_capacity(sets.len());
        if !compat::STANDARD_GROUPING.applies() {
            // Planner version 1 has separate OVER and DISTINCT nodes for each grouping set.
            if let Some(qualify) = &select.qualify {
                return plan_err!(
                    qualify.span(),
                    "QUALIFY with grouping sets requires planner version 2; run the job again without state"
                );
            }
            for set in &sets {
                let selected = self.plan_through_having(select, &[], set, ctes, scope)?;
                let relation = self.finish(selected, select, &[], scope)?;
                parts.push(self.materialize_deferred(relation, scope)?);
            }
            return self.union(parts, select.span(), scope);
        }
        let mut outer = None;
        for set in &sets {
            let selected = self.plan_through_having(select, order, set, ctes, scope)?;
            parts.push(self.materialize_deferred(selected.relation, scope)?);
            outer = selected.outer;
        }
        let relation = self.union(parts, select.span(), scope)?;
        let (relation, over_calls) = outer.map_or((relation.clone(), Vec::new()), |outer| outer.over(relation));
        let outer = None;
        self.finish(
            SelectedRows {
                relation,
                over_calls,
                outer,
            },
            select,
            order,
            scope,
        )
    }

    /// Plans FROM, WHERE, GROUP BY and HAVING for one grouping set.
    fn plan_through_having(
        &mut self,
        select: &Select,
        order: &[OrderByExpr],
        set: &GroupingSet,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<SelectedRows, PlanError> {
        self.count_select(select.span())?;
        let mut relation = self.from(select, ctes, scope)?;
        let keys = self.group_by(select, set, &mut relation, scope)?;
        // Subqueries are planned first, because the type of an expression depends on the types of its subqueries.
        let find = |relation: &Relation| {
            let mut queries = Vec::new();
            let _ = SelectList::of(select, order, relation, Some(&mut queries));
            queries
        };
        let subqueries = self.subqueries(&mut relation, find, ctes, scope)?;
        let mut select_list = SelectList::of(select, order, &relation, None)?;
        check_column_count(select_list.items.len(), select.span())?;
        let outer = (set.is_explicit && compat::STANDARD_GROUPING.applies()).then(|| select_list.split_off_outer());
        let SelectList {
            items,
            mut having,
            mut aggregates,
            mut ranking,
            mut over_calls,
        } = select_list;
        check_aggregates(&relation, &aggregates, ctes, select.span())?;
        self.join_aggregated_subqueries(&mut relation, &subqueries, &mut aggregates, scope)?;
        let spans: Vec<_> = items.iter().map(|item| item.span).collect();
        let mut columns: Vec<Column> = items.into_iter().map(items::Item::column).collect();
        if keys.is_grouped || !aggregates.is_empty() || having.is_some() {
            let span = spans.first().copied().unwrap_or(select.span());
            if keys.by.is_none() && matches!(relation.windows, Windows::Pending(_)) {
                return plan_err!(
                    select.span(),
                    "aggregating over a window function requires GROUP BY window_start, window_end"
                );
            }
            let grouped = self
                .group_with_aggregates(&relation, keys, &columns, aggregates, scope)
                .at(span)?;
            // From here on, expressions are over the groups instead of the input rows.
            let mut others: Vec<&mut Expr> = having.iter_mut().collect();
            others.extend(ranking.iter_mut().flat_map(Ranking::exprs));
            others.extend(over_calls.iter_mut().flat_map(BoundOver::exprs));
            let selected_exprs = columns.iter_mut().map(|column| &mut column.expr).zip(spans);
            for (expr, span) in selected_exprs.chain(others.into_iter().map(|expr| (expr, span))) {
                *expr = grouped.rewrite_expr(expr).at(span)?;
            }
            (relation.node, relation.windows) = (grouped.node, grouped.windows);
        }
        relation.columns = columns;
        relation.ranking = ranking;
        relation.primary_key.clear();
        self.add_empty_groups(&mut relation, select, ctes, scope)?;
        let others = having
            .iter_mut()
            .chain(over_calls.iter_mut().flat_map(BoundOver::exprs));
        self.join_subqueries(&mut relation, &subqueries, others.collect(), scope)?;
        relation.node = self.filter(relation.node, having.map_or_else(Vec::new, conjuncts), scope)?;
        Ok(SelectedRows {
            relation,
            over_calls,
            outer,
        })
    }

    /// Plans what follows HAVING: OVER, QUALIFY and DISTINCT.
    fn finish(
        &mut self,
        selected: SelectedRows,
        select: &Select,
        order: &[OrderByExpr],
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let (mut relation, span) = (selected.relation, select.span());
        if !selected.over_calls.is_empty() {
            self.plan_over_calls(&mut relation, selected.over_calls, scope)
                .at(span)?;
        }
        let uses_window_bounds =
            |column: &Column| uses(&column.expr, |column| column == WINDOW_START || column == WINDOW_END);
        if !matches!(relation.windows, Windows::Pending(_)) && relation.columns.iter().any(uses_window_bounds) {
            return plan_err!(
                span,
                "window bounds require a window: use FROM TUMBLE(...) or GROUP BY TUMBLE(...)"
            );
        }
        if let Some(qualify) = &select.qualify {
            let is_qualify = |column: &mut Column| column.hidden && column.name == QUALIFY;
            let columns = relation.columns.extract_if(.., is_qualify);
            let conditions = columns.flat_map(|column| conjuncts(column.expr)).collect();
            relation = self
                .apply_filters(relation, conditions, qualify.span(), scope)
                .at(span)?;
        }
        match &select.distinct {
            None | Some(Distinct::All) => {}
            Some(Distinct::Distinct) if is_unique_by_row_number(&relation) => {}
            Some(Distinct::Distinct) => {
                self.materialize_row_number(&mut relation, scope).map_err(|error| {
                    let message = "DISTINCT with ROW_NUMBER over an unbounded input requires a limit in the same SELECT, \
                     such as QUALIFY n <= 10";
                    PlanError::new(error.at, message)
                })?;
                self.distinct(&mut relation, scope).at(span)?;
            }
            Some(Distinct::On(exprs)) => {
                relation = self.materialize_deferred(relation, scope)?;
                let by = exprs.iter().map(|ast| resolve_sort_key(&relation, ast));
                let (by, mut first) = (by.collect::<Result<Vec<Expr>, PlanError>>()?, Vec::new());
                for ast in order.iter().filter(|ast| !exprs.contains(&ast.expr)) {
                    add_order(resolve_sort_key(&relation, &ast.expr)?, ast, &mut first)?;
                }
                self.rank(&mut relation, by, first, 1, scope)?;
            }
        }
        self.materialize_large(relation, scope)
    }
}

/// The rows of a SELECT after HAVING.
struct SelectedRows {
    relation: Relation,
    /// The OVER calls that are not planned yet.
    over_calls: Vec<BoundOver>,
    /// For one of several grouping sets: the part that is computed over their union.
    outer: Option<items::OuterSelect>,
}

fn has_over(expr: &Expr) -> bool {
    uses(expr, |column| {
        column == ROW_NUMBER_COLUMN || (FIRST_OVER_COLUMN..FIRST_SUBQUERY_COLUMN).contains(&column)
    })
}

/// Returns true if the columns include a ROW_NUMBER and its whole partition, so that all rows are distinct.
fn is_unique_by_row_number(relation: &Relation) -> bool {
    let is_selected = |expr: &Expr| relation.visible().any(|column| column.expr == *expr);
    let ranking = relation.ranking.as_ref();
    ranking.is_some_and(|ranking| is_selected(&row_number()) && ranking.partition.iter().all(is_selected))
}

pub(super) fn reject_unsupported_query_clauses(query: &Query) -> Result<(), PlanError> {
    // Patterns in this file list every field, so that a new field in the parser's AST must be handled or rejected.
    let Query {
        with: _,
        body: _,
        order_by: _,
        limit_clause: _,
        fetch: _,
        locks,
        for_clause,
        settings,
        format_clause,
        pipe_operators,
    } = query;
    let is_unsupported = !locks.is_empty()
        || for_clause.is_some()
        || settings.is_some()
        || format_clause.is_some()
        || !pipe_operators.is_empty();
    match is_unsupported {
        true => plan_err!(
            query.span(),
            "unsupported clause; a query may use WITH, SELECT, set operations, ORDER BY and LIMIT"
        ),
        false => Ok(()),
    }
}

pub(super) fn reject_unsupported_clauses(select: &Select) -> Result<(), PlanError> {
    // Hints do not affect results. The flags only record the order of the clauses.
    let Select {
        select_token: _,
        optimizer_hints: _,
        top_before_distinct: _,
        window_before_qualify: _,
        distinct: _,
        projection: _,
        from: _,
        selection: _,
        group_by: _,
        having: _,
        named_window: _,
        qualify: _,
        select_modifiers,
        top,
        exclude,
        into,
        lateral_views,
        prewhere,
        connect_by,
        cluster_by,
        distribute_by,
        sort_by,
        value_table_mode,
        flavor,
    } = select;
    let unsupported = [
        (top.is_some(), "TOP; use ORDER BY ... LIMIT"),
        (into.is_some(), "SELECT INTO; use INSERT INTO"),
        (!lateral_views.is_empty(), "LATERAL VIEW"),
        (prewhere.is_some(), "PREWHERE; use WHERE"),
        (!connect_by.is_empty(), "CONNECT BY"),
        (!cluster_by.is_empty() || !distribute_by.is_empty(), "CLUSTER BY"),
        (!sort_by.is_empty(), "SORT BY; use ORDER BY ... LIMIT"),
        (select_modifiers.is_some(), "a SELECT modifier other than DISTINCT"),
        (exclude.is_some(), "EXCLUDE; list the columns"),
        (value_table_mode.is_some(), "SELECT AS STRUCT; use ROW(...)"),
        (*flavor != SelectFlavor::Standard, "FROM before SELECT"),
    ];
    match unsupported.iter().find(|(is_present, _)| *is_present) {
        Some((_, clause)) => plan_err!(select.span(), "unsupported syntax: {clause}"),
        None => named_window::check_definitions(&select.named_window),
    }
}

pub(super) fn has_limit(query: &Query) -> bool {
    query.limit_clause.is_some() || query.fetch.is_some()
}

pub(super) fn order_by_keys(query: &Query) -> Result<&[OrderByExpr], PlanError> {
    let Some(order) = &query.order_by else { return Ok(&[]) };
    let OrderBy { kind, interpolate } = order;
    match (kind, interpolate) {
        (OrderByKind::Expressions(exprs), None) if !exprs.is_empty() => {
            let is_misread = |by: &&OrderByExpr| is_number_or_string(&by.expr) && whole_number(&by.expr).is_none();
            if let Some(by) = exprs.iter().find(is_misread) {
                let message = "a constant in ORDER BY must be a position in the select list; quote a name with \"...\"";
                reject_if_strict(by.expr.span(), message)?;
            }
            Ok(exprs)
        }
        _ => plan_err!(order.span(), "unsupported ORDER BY; expected a list of expressions"),
    }
}

fn is_number_or_string(ast: &Ast) -> bool {
    match ast {
        Ast::Value(value) => matches!(value.value, SqlValue::Number(..) | SqlValue::SingleQuotedString(_)),
        Ast::UnaryOp { op: _, expr } => is_number_or_string(expr),
        _ => false,
    }
}

/// Returns the values of LIMIT and OFFSET, or `None` for an unsupported form.
fn limit_and_offset(query: &Query) -> Option<(Option<&Ast>, Option<&Ast>)> {
    match &query.limit_clause {
        None => Some((None, None)),
        Some(LimitClause::LimitOffset {
            limit,
            offset,
            limit_by,
        }) => {
            let offset = offset.as_ref().map(|Offset { value, rows: _ }| value);
            limit_by.is_empty().then_some((limit.as_ref(), offset))
        }
        Some(LimitClause::OffsetCommaLimit { offset, limit }) => Some((Some(limit), Some(offset))),
    }
}

pub(super) fn limit(query: &Query) -> Option<usize> {
    let rows = match (limit_and_offset(query)?.0, &query.fetch) {
        (Some(limit), None) => whole_number(limit)?,
        (
            None,
            Some(Fetch {
                with_ties: false,
                percent: false,
                quantity,
            }),
        ) => quantity.as_ref().map_or(Some(1), whole_number)?,
        (None, None) if has_limit(query) => usize::MAX,
        _ => return None,
    };
    (rows > 0).then_some(rows)
}

pub(super) fn offset(query: &Query) -> Option<usize> {
    limit_and_offset(query)?.1.map_or(Some(0), whole_number)
}

pub(super) fn whole_number(ast: &Ast) -> Option<usize> {
    match ast {
        Ast::Value(value) if let SqlValue::Number(number, _) = &value.value => number.parse().ok(),
        _ => None,
    }
}

fn sort_column_name(ast: &Ast) -> String {
    format!("ORDER BY {ast}")
}

/// Resolves a sort key: a position, a hidden sort column, or an expression over the result.
fn resolve_sort_key(relation: &Relation, ast: &Ast) -> Result<Expr, PlanError> {
    // Stored jobs of planner version 1 treat the position as a constant.
    if let Some(index) = whole_number(ast).filter(|_| compat::ORDER_BY_POSITION.applies()) {
        let Some(column) = index.checked_sub(1).and_then(|index| relation.visible().nth(index)) else {
            let count = relation.visible().count();
            return plan_err!(
                ast.span(),
                "position {index} is not in the select list, which has {count} columns"
            );
        };
        return Ok(column.expr.clone());
    }
    let name = sort_column_name(ast);
    let mut columns = relation.columns.iter();
    match columns.find(|column| column.hidden && column.name == name) {
        Some(column) => Ok(column.expr.clone()),
        None => Binder::new(&relation.columns).bind(ast),
    }
}

fn without_sort_columns(mut relation: Relation) -> Relation {
    relation.columns.retain(|column| !is_sort_column(column));
    relation
}

pub(super) fn is_sort_column(column: &Column) -> bool {
    column.hidden && column.name.starts_with("ORDER BY ")
}

pub(super) fn unquoted_name(name: &ObjectName) -> String {
    let part = |part: &sqlparser::ast::ObjectNamePart| match part.as_ident() {
        Some(ident) => ident.value.clone(),
        None => part.to_string(),
    };
    name.0.iter().map(part).collect::<Vec<_>>().join(".")
}

/// Returns the limit that a comparison puts on ROW_NUMBER, or `None` for any other condition.
pub(super) fn row_number_limit(condition: &Expr) -> Option<i64> {
    let (Function::Compare(comparison), [left, right]) = condition.as_call()? else {
        return None;
    };
    let is_number = |expr: &Expr| expr.as_column() == Some(ROW_NUMBER_COLUMN);
    let (comparison, bound) = match (is_number(left), is_number(right)) {
        (true, false) => (*comparison, right.as_integer()?),
        (false, true) => (comparison.swapped(), left.as_integer()?),
        _ => return None,
    };
    match comparison {
        Comparison::LessEqual => Some(bound),
        Comparison::Less => bound.checked_sub(1),
        Comparison::Equal if bound == 1 => Some(1),
        Comparison::GreaterEqual if bound <= 1 => Some(i64::MAX),
        _ => None,
    }
}
