//! Decorrelation, after Neumann and Kemper, "Unnesting Arbitrary Queries" (BTW 2015).
//!
//! A correlated subquery uses values of the enclosing query's row, called outer values. It is planned once for all
//! outer rows. Each row of the subquery gets extra key columns, which hold the outer values that the row was computed
//! for. GROUP BY, DISTINCT, OVER and LIMIT are then evaluated per key. The keys are found in one of two ways:
//! - If outer values appear only in equalities `inner = outer` of the subquery's WHERE, the inner sides are the keys.
//! - Otherwise the subquery is joined with its domain, a table of the distinct outer values (see `subquery_domain`).
//!   The domain's columns are the keys.

use sqlparser::ast::{
    BinaryOperator, Distinct, Expr as Ast, GroupByExpr, Ident, NamedWindowDefinition, NamedWindowExpr, OrderBy,
    OrderByExpr, OrderByKind, OrderByOptions, Query, Select, SelectItem, SetExpr, Spanned, Value as SqlValue,
    WindowSpec,
};

use super::binder::Binder;
use super::builder::Planner;
use super::error::PlanError;
use super::relation::{Column, Relation, inlined, uses};
use super::select::{Ctes, has_limit, limit, offset, order_by_keys, reject_unsupported_query_clauses};
use super::subquery_domain::{DependentSubquery, outer_column};
use super::subquery_lookup::Lookup;
use super::subquery_predicate::{all_of, numbered, split_and};
use crate::batch::DataType;
use crate::expr::{Comparison, Expr, Value, compat};
use crate::plan::{Function, Kind};

/// The name of an internal named window that partitions by the subquery's keys. Every OVER call in the subquery
/// inherits this partitioning.
pub(super) const KEY_WINDOW: &str = "subquery keys";

/// The role of a subquery in the enclosing query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SubqueryUsage {
    Scalar,
    Exists,
    Any(Comparison),
    Lateral,
}

/// A subquery that was rewritten so that it can be joined with the enclosing query.
#[derive(Debug)]
pub(super) struct Decorrelated {
    pub(super) rows: SubqueryPlan,
    /// The expressions of the enclosing query that the join compares with the subquery's keys.
    pub(super) outer: Vec<Expr>,
    /// The types of the columns that the subquery selects.
    pub(super) types: Vec<DataType>,
}

#[derive(Debug)]
pub(super) enum SubqueryPlan {
    Keyed(Box<KeyedRows>),
    /// The subquery needs a domain, so it is planned once the rows of the enclosing query are known.
    Dependent(Box<DependentSubquery>),
    Lookup(Box<Lookup>),
}

/// The rows of a subquery for all outer rows.
#[derive(Debug, Clone)]
pub(super) struct KeyedRows {
    /// The selected columns, followed by the key columns.
    pub(super) relation: Relation,
    /// The number of keys: one for each outer value.
    pub(super) key_count: usize,
    /// True if a NULL key matches a NULL outer value.
    pub(super) is_null_safe: bool,
    /// True if each key has at most one row.
    pub(super) is_unique: bool,
    /// The value of a scalar subquery for a key without rows, such as 0 for COUNT. `None` means NULL.
    pub(super) empty_value: Option<Expr>,
}

impl Decorrelated {
    fn keyed(rows: KeyedRows, outer: Vec<Expr>) -> Decorrelated {
        Decorrelated {
            types: rows.types(),
            rows: SubqueryPlan::Keyed(Box::new(rows)),
            outer,
        }
    }

    pub(super) fn as_lookup(&self) -> Option<&Lookup> {
        match &self.rows {
            SubqueryPlan::Lookup(lookup) => Some(lookup),
            _ => None,
        }
    }
}

impl KeyedRows {
    /// Wraps a relation whose last `key_count` columns come from the subquery's domain.
    pub(super) fn by_domain(relation: Relation, key_count: usize) -> KeyedRows {
        KeyedRows {
            relation,
            key_count,
            is_null_safe: true,
            is_unique: false,
            empty_value: None,
        }
    }

    pub(super) fn values(&self) -> &[Column] {
        &self.relation.columns[..self.relation.columns.len() - self.key_count]
    }

    pub(super) fn key_columns(&self) -> &[Column] {
        &self.relation.columns[self.values().len()..]
    }

    pub(super) fn types(&self) -> Vec<DataType> {
        let values = self.values().iter();
        values.map(|column| column.expr.data_type().clone()).collect()
    }

    /// Returns the join condition that equates outer values and keys. `left` begins with the outer values, and `right`
    /// ends with the keys.
    pub(super) fn condition(&self, left: &[Expr], right: &[Expr]) -> Result<Vec<Expr>, PlanError> {
        let pairs = left.iter().zip(&right[right.len() - self.key_count..]);
        pairs
            .map(|(outer, key)| same_key(outer.clone(), key.clone(), self.is_null_safe))
            .collect()
    }
}

pub(super) fn same_key(outer: Expr, key: Expr, is_null_safe: bool) -> Result<Expr, PlanError> {
    Ok(match is_null_safe && outer.nullable() && key.nullable() {
        true => Expr::distinct(true, outer, key)?,
        false => Expr::compare(Comparison::Equal, outer, key)?,
    })
}

pub(super) fn key_name(key: usize) -> String {
    format!("key {}", key + 1)
}

impl Planner {
    pub(super) fn decorrelate(
        &mut self,
        query: &Query,
        usage: SubqueryUsage,
        outer: &Relation,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Decorrelated, PlanError> {
        match self.expression_lookup(query, usage, outer, ctes) {
            Some(plan) => Ok(plan),
            None => self.decorrelate_rows(query, usage, &outer.columns, ctes, scope),
        }
    }

    pub(super) fn decorrelate_rows(
        &mut self,
        query: &Query,
        usage: SubqueryUsage,
        outer: &[Column],
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Decorrelated, PlanError> {
        let query = &normalized(query, usage);
        let unresolved = match self.try_or_roll_back(|planner| planner.uncorrelated(query, ctes, scope)) {
            Ok(rows) => return Ok(Decorrelated::keyed(rows, Vec::new())),
            Err(error) => error.or_at(query.span()),
        };
        outer_column(outer, &unresolved)?;
        let mut needs_domain = false;
        let by_equalities = self.try_or_roll_back(|planner| {
            let plan = planner.decorrelate_by_equalities(query, usage, outer, ctes, scope)?;
            needs_domain = plan.is_none();
            plan.ok_or_else(|| unresolved.clone())
        });
        match by_equalities {
            Err(error) if needs_domain || error.unresolved.is_some() => {
                self.plan_dependent(query, outer, unresolved, ctes, scope)
            }
            other => other.map_err(|error| error.or_at(query.span())),
        }
    }

    /// Returns the rows of a subquery for all rows of `relation`. `outer` has the outer values, as expressions over
    /// `relation`.
    pub(super) fn keyed_rows(
        &mut self,
        plan: &Decorrelated,
        relation: &Relation,
        outer: &[Expr],
        scope: &str,
    ) -> Result<KeyedRows, PlanError> {
        match &plan.rows {
            SubqueryPlan::Keyed(rows) => Ok(rows.as_ref().clone()),
            SubqueryPlan::Dependent(dependent) => self.plan_over_domain(dependent, relation, outer, scope),
            SubqueryPlan::Lookup(_) => unreachable!("a lookup joins its table directly"),
        }
    }

    fn uncorrelated(&mut self, query: &Query, ctes: &Ctes, scope: &str) -> Result<KeyedRows, PlanError> {
        let relation = self.query(query, ctes, scope)?;
        let relation = visible(self.materialize_deferred(relation, scope)?);
        Ok(KeyedRows {
            is_unique: self.has_one_row(relation.node),
            is_null_safe: false,
            ..KeyedRows::by_domain(relation, 0)
        })
    }

    /// Decorrelates a subquery by its equalities. Returns `None` if it needs a domain.
    fn decorrelate_by_equalities(
        &mut self,
        query: &Query,
        usage: SubqueryUsage,
        outer: &[Column],
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Option<Decorrelated>, PlanError> {
        let SetExpr::Select(select) = &*query.body else {
            return Ok(None);
        };
        let ctes = &self.plan_ctes(query.with.as_ref(), ctes, scope)?;
        let Some(inner) = self.inner_columns(select, ctes, scope) else {
            return Ok(None);
        };
        let mut select = select.as_ref().clone();
        let (keys, outer): (Vec<Ast>, Vec<Expr>) = take_equalities(&mut select, &inner, outer).into_iter().unzip();
        // A column of a view can be a constant too.
        let is_constant = |key: &Ast| Binder::new(&inner).bind(key).is_ok_and(|key| !uses(&key, |_| true));
        if keys.is_empty() || (keys.iter().all(is_constant) && compat::UNIFORM_DECORRELATION.applies()) {
            return Ok(None);
        }
        if usage == SubqueryUsage::Exists && !compat::UNIFORM_DECORRELATION.applies() {
            select.projection.clear();
        }
        let order = order_by_keys(query)?;
        let is_global = self.add_keys(
            &mut select,
            order,
            &keys,
            compat::UNIFORM_DECORRELATION.applies(),
            ctes,
            scope,
        )?;
        let relation = self.select(&select, order, ctes, scope)?;
        let mut rows = self.limit_per_key(relation, query, keys.len(), is_global, scope)?;
        rows.is_null_safe = false;
        if is_global {
            // An aggregate without GROUP BY has a row even for a key without rows. Only a scalar subquery can add that
            // row after the join.
            let row = self
                .empty_row(rows.relation.node)
                .filter(|_| usage == SubqueryUsage::Scalar);
            let has_no_domain = !compat::UNIFORM_DECORRELATION.applies() && !matches!(usage, SubqueryUsage::Any(_));
            if row.is_none() && !has_no_domain {
                return Ok(None);
            }
            let empty = row.map(|row| inlined(&rows.relation.columns[0].expr, &row));
            rows.empty_value = empty.filter(|empty| empty.as_literal() != Some(&Value::Null));
        }
        Ok(Some(Decorrelated::keyed(rows, outer)))
    }

    /// Returns the columns of a subquery's FROM, or `None` if the FROM depends on the outer rows.
    pub(super) fn inner_columns(&mut self, select: &Select, ctes: &Ctes, scope: &str) -> Option<Vec<Column>> {
        let mut columns = |from: &[_]| {
            let select = Select {
                from: from.to_vec(),
                selection: None,
                ..select.clone()
            };
            self.dry_run(|planner| Ok(planner.from(&select, ctes, scope)?.columns))
        };
        // A comma join of streams cannot be planned without its WHERE, so plan each table alone.
        columns(&select.from).ok().or_else(|| {
            let per_table = select.from.chunks(1).map(|from| columns(from).ok());
            Some(per_table.collect::<Option<Vec<_>>>()?.concat())
        })
    }

    /// Makes a SELECT compute its rows per key, and appends the keys to its select list. Returns true if the SELECT was
    /// an aggregate without GROUP BY. If `partitions` is true, OVER and DISTINCT ON are partitioned by the keys too.
    pub(super) fn add_keys(
        &mut self,
        select: &mut Select,
        order: &[OrderByExpr],
        keys: &[Ast],
        partitions: bool,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<bool, PlanError> {
        let is_simple = select.projection.iter().all(is_plain_item) && select.having.is_none() && order.is_empty();
        let names = (0..keys.len()).map(|key| Ident::with_quote('"', key_name(key)));
        let items = keys.iter().cloned().zip(names.clone());
        select
            .projection
            .extend(items.map(|(expr, alias)| SelectItem::ExprWithAlias { expr, alias }));
        if partitions {
            if let Some(Distinct::On(exprs)) = &mut select.distinct {
                exprs.extend(names.map(Ast::Identifier));
            }
            let window = NamedWindowExpr::WindowSpec(WindowSpec {
                window_name: None,
                partition_by: keys.to_vec(),
                order_by: Vec::new(),
                window_frame: None,
            });
            let name = Ident::with_quote('"', KEY_WINDOW);
            select.named_window.push(NamedWindowDefinition(name, window));
        }
        let is_global = match &select.group_by {
            // Avoid a dry run, which doubles the work at each level of nesting.
            GroupByExpr::Expressions(by, _) if by.is_empty() && is_simple => return Ok(false),
            GroupByExpr::Expressions(by, _) if by.is_empty() => {
                // The keys are plain columns, so selecting them fails exactly if the SELECT aggregates.
                match self.dry_run(|planner| planner.select(select, order, ctes, scope)) {
                    Ok(_) => return Ok(false),
                    Err(error) if error.unresolved.is_some() => return Err(error),
                    Err(_) => true,
                }
            }
            GroupByExpr::Expressions(by, _) if partitions && by.iter().any(is_grouping_sets) => {
                return plan_err!(
                    select.span(),
                    "ROLLUP, CUBE and GROUPING SETS are not supported in a correlated subquery; use UNION ALL"
                );
            }
            _ => false,
        };
        if let GroupByExpr::Expressions(by, _) = &mut select.group_by {
            by.extend(group_keys(keys));
        }
        Ok(is_global)
    }

    /// Applies the LIMIT of a subquery to the rows of each key.
    pub(super) fn limit_per_key(
        &mut self,
        relation: Relation,
        query: &Query,
        keys: usize,
        is_global: bool,
        scope: &str,
    ) -> Result<KeyedRows, PlanError> {
        let mut relation = self.materialize_deferred(relation, scope)?;
        if has_limit(query) {
            relation = self.apply_limit(relation, query, order_by_keys(query)?, keys, scope)?;
        }
        Ok(KeyedRows {
            is_unique: is_global || limit(query) == Some(1),
            ..KeyedRows::by_domain(visible(relation), keys)
        })
    }

    /// Returns the row of an aggregate over no input, with NULL keys. Returns `None` if later nodes make it depend on
    /// other rows.
    pub(super) fn empty_row(&self, node: usize) -> Option<Vec<Expr>> {
        let node = &self.nodes[node];
        match &node.kind {
            Kind::Aggregate { aggregates, .. } if !aggregates.is_empty() => {
                let fields = node.schema.fields().iter();
                let mut row: Vec<Expr> = fields.map(|field| Expr::null(field.data_type().clone())).collect();
                for (value, aggregate) in row.iter_mut().rev().zip(aggregates.iter().rev()) {
                    if aggregate.function == Function::Count {
                        *value = Expr::literal(Value::BigInt(0));
                    }
                }
                Some(row)
            }
            Kind::Project(exprs) => {
                let row = self.empty_row(node.inputs[0])?;
                Some(exprs.iter().map(|expr| inlined(expr, &row)).collect())
            }
            Kind::TopN { number: false, .. } => self.empty_row(node.inputs[0]),
            _ => None,
        }
    }
}

/// Wraps the keys in parentheses, so that GROUP BY does not read a number as a position.
pub(super) fn group_keys(keys: &[Ast]) -> impl Iterator<Item = Ast> {
    keys.iter().map(|key| Ast::Nested(Box::new(key.clone())))
}

/// Returns true for a column, a literal or `*`.
fn is_plain_item(item: &SelectItem) -> bool {
    match item {
        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
            matches!(expr, Ast::Identifier(_) | Ast::CompoundIdentifier(_) | Ast::Value(_))
        }
        other => matches!(other, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)),
    }
}

fn is_grouping_sets(ast: &Ast) -> bool {
    matches!(ast, Ast::Rollup(_) | Ast::Cube(_) | Ast::GroupingSets(_))
}

fn visible(mut relation: Relation) -> Relation {
    relation.columns.retain(|column| !column.hidden);
    relation.primary_key.clear();
    relation
}

/// Removes parentheses around a subquery, and clauses that do not affect EXISTS. LIMIT without ORDER BY gets a constant
/// order.
fn normalized(query: &Query, usage: SubqueryUsage) -> Query {
    if let SetExpr::Query(inner) = &*query.body
        && query.with.is_none()
        && query.order_by.is_none()
        && !has_limit(query)
        && (!compat::STRICT_SYNTAX.applies() || reject_unsupported_query_clauses(query).is_ok())
    {
        return normalized(inner, usage);
    }
    let mut query = query.clone();
    if usage == SubqueryUsage::Exists && offset(&query) == Some(0) && (!has_limit(&query) || limit(&query).is_some()) {
        (query.order_by, query.limit_clause, query.fetch) = (None, None, None);
    }
    if has_limit(&query) && query.order_by.is_none() {
        let constant = OrderByExpr {
            expr: Ast::Value(SqlValue::Boolean(true).with_empty_span()),
            options: OrderByOptions::default(),
            with_fill: None,
        };
        query.order_by = Some(OrderBy {
            kind: OrderByKind::Expressions(vec![constant]),
            interpolate: None,
        });
    }
    query
}

/// The columns of a subquery, numbered after the outer ones. The outer columns are hidden, so that an inner name takes
/// precedence.
pub(super) fn correlated_scope(outer: &[Column], inner: &[Column]) -> Vec<Column> {
    let mut columns = numbered(outer, 0);
    columns.iter_mut().for_each(|column| column.hidden = true);
    columns.extend(numbered(inner, outer.len()));
    columns
}

/// Removes the equalities `inner = outer` from a WHERE, and returns their sides.
fn take_equalities(select: &mut Select, inner: &[Column], outer: &[Column]) -> Vec<(Ast, Expr)> {
    let Some(condition) = select.selection.take() else {
        return Vec::new();
    };
    let all_columns = correlated_scope(outer, inner);
    let is_inner = |ast: &Ast| Binder::new(inner).bind(ast).is_ok();
    let as_outer = |ast: &Ast| {
        let bound = Binder::new(&all_columns).bind(ast);
        let is_mixed = bound.is_ok_and(|expr| uses(&expr, |column| column >= outer.len()));
        Binder::new(outer)
            .bind(ast)
            .ok()
            .filter(|_| !is_mixed && !is_inner(ast))
    };
    let (mut rest, mut equalities) = (Vec::new(), Vec::new());
    for part in split_and(&condition) {
        let equality = match part {
            Ast::BinaryOp {
                left,
                op: BinaryOperator::Eq,
                right,
            } => [(left, right), (right, left)]
                .into_iter()
                .filter(|(side, _)| is_inner(side))
                .find_map(|(side, other)| Some((side.as_ref().clone(), as_outer(other)?))),
            _ => None,
        };
        match equality {
            Some(equality) => equalities.push(equality),
            None => rest.push(part.clone()),
        }
    }
    select.selection = all_of(rest);
    equalities
}
