//! Subqueries that are planned as a single join: primary key lookups in a TABLE, and NOT EXISTS within an event-time
//! interval. Unlike general decorrelation, these joins neither retract outer rows nor store them forever.

use sqlparser::ast::{Distinct, GroupByExpr, Ident, Query, Select, SelectItem, SetExpr, Spanned};

use super::binder::Binder;
use super::builder::{Planner, conjunction, conjuncts};
use super::decorrelation::{Decorrelated, SubqueryPlan, SubqueryUsage, correlated_scope};
use super::error::PlanError;
use super::relation::{Relation, Windows, uses};
use super::scalar_subquery::join_input_columns;
use super::select::{Ctes, has_limit, reject_unsupported_clauses, reject_unsupported_query_clauses};
use super::subquery_predicate::{SubqueryPredicate, boolean_literal, not, split_and, three_valued};
use super::table_factor::{self, TableRef};
use crate::expr::{Comparison, Expr, Function, compat, is_widening};
use crate::plan::Kind;

/// A subquery of the form `SELECT select_list FROM table WHERE conditions`. Its expressions number the correlated
/// columns of the outer query first, and then the columns of the table.
#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) table: Relation,
    outer_column_count: usize,
    conditions: Vec<Expr>,
    select_list: Vec<Expr>,
    /// A column of the table that is never NULL in a matching row, so that NULL after a left join means no match.
    match_marker: usize,
    /// True for `x IN (SELECT id ...)` if `id` is a primary key column without an equality in WHERE.
    key_from_in_operand: bool,
}

impl Lookup {
    /// Converts a column index of the table's plan node to an index into `table.columns`.
    fn index_of(&self, column: usize) -> Option<usize> {
        let mut columns = self.table.columns.iter();
        columns.position(|other| other.expr.as_column() == Some(column))
    }

    /// Returns true if a condition equates the column with a constant or with outer values.
    fn has_equality_on(&self, column: usize) -> bool {
        let is_outer = |expr: &Expr| !uses(expr, |column| column >= self.outer_column_count);
        let equates = |left: &Expr, other: &Expr| left.as_column() == Some(column) && is_outer(other);
        self.conditions.iter().any(|condition| match condition.as_call() {
            Some((Function::Compare(Comparison::Equal), [left, other])) => equates(left, other) || equates(other, left),
            _ => false,
        })
    }

    /// Renumbers the table's columns in `expr` to follow `arguments`, the left side of the join: the correlated
    /// columns, then the left operands of IN or ANY.
    fn shift_table_columns(&self, expr: &Expr, arguments: &[Expr]) -> Expr {
        expr.remap(&|column| match column < self.outer_column_count {
            true => column,
            false => column - self.outer_column_count + arguments.len(),
        })
    }

    fn conditions(&self, arguments: &[Expr]) -> Vec<Expr> {
        let conditions = self.conditions.iter();
        conditions
            .map(|conjunct| self.shift_table_columns(conjunct, arguments))
            .collect()
    }

    fn comparisons(&self, usage: SubqueryUsage, arguments: &[Expr]) -> Result<Vec<Expr>, PlanError> {
        let SubqueryUsage::Any(comparison) = usage else {
            return Ok(Vec::new());
        };
        let operands = join_input_columns(arguments, &self.table)
            .0
            .into_iter()
            .skip(self.outer_column_count);
        let compare = |(operand, value)| {
            Ok(Expr::compare(
                comparison,
                operand,
                self.shift_table_columns(value, arguments),
            )?)
        };
        operands.zip(&self.select_list).map(compare).collect()
    }

    /// Returns the join condition that a table row must meet to make EXISTS or ANY true.
    pub(super) fn match_condition(&self, usage: SubqueryUsage, arguments: &[Expr]) -> Result<Vec<Expr>, PlanError> {
        Ok([self.comparisons(usage, arguments)?, self.conditions(arguments)].concat())
    }
}

impl Planner {
    /// Plans a predicate of WHERE as a lookup. Returns `None` if that is impossible, or if general decorrelation is
    /// needed for correct casts or NULL handling.
    pub(super) fn filter_lookup(
        &self,
        predicate: &SubqueryPredicate<'_>,
        operands: &[Expr],
        outer: &Relation,
        ctes: &Ctes,
    ) -> Option<Decorrelated> {
        let plan = self.lookup(predicate.query, predicate.usage, outer, ctes)?;
        let lookup = plan.as_lookup()?;
        if let (true, [operand], [key]) = (lookup.key_from_in_operand, operands, &plan.types[..]) {
            let casts_key = !is_widening(operand.data_type(), key);
            let is_inexact = predicate.negated && operand.nullable() && self.prefers_decorrelation(lookup, outer);
            if casts_key || (is_inexact && compat::NULL_AWARE_NOT_IN.applies()) {
                return None;
            }
        }
        Some(plan)
    }

    /// Plans a subquery in an expression as a lookup, if that is possible and exact.
    pub(super) fn expression_lookup(
        &self,
        query: &Query,
        usage: SubqueryUsage,
        outer: &Relation,
        ctes: &Ctes,
    ) -> Option<Decorrelated> {
        let plan = self.lookup(query, usage, outer, ctes)?;
        let lookup = plan.as_lookup()?;
        (!lookup.key_from_in_operand || !self.prefers_decorrelation(lookup, outer)).then_some(plan)
    }

    /// Returns true if both sides are bounded and the outer rows have no event time. General decorrelation then costs
    /// no more than a lookup, and is more exact: `NULL IN (subquery)` is FALSE for an empty subquery, which a lookup
    /// cannot detect.
    fn prefers_decorrelation(&self, lookup: &Lookup, outer: &Relation) -> bool {
        self.is_bounded(outer.node) && self.is_bounded(lookup.table.node) && self.nodes[outer.node].event_time.is_none()
    }

    /// Returns a lookup if the subquery's conditions determine the whole primary key of a TABLE.
    fn lookup(&self, query: &Query, usage: SubqueryUsage, outer: &Relation, ctes: &Ctes) -> Option<Decorrelated> {
        let (mut lookup, outer) = self.bind_lookup(query, usage, outer, ctes)?;
        let keys = lookup.table.primary_key.iter().map(|key| lookup.index_of(*key));
        let keys = keys.collect::<Option<Vec<usize>>>()?;
        lookup.match_marker = *keys.first()?;
        let unbound_keys = keys.iter().map(|key| lookup.outer_column_count + key);
        let unbound_keys: Vec<usize> = unbound_keys.filter(|key| !lookup.has_equality_on(*key)).collect();
        lookup.key_from_in_operand = match (&unbound_keys[..], &lookup.select_list[..]) {
            ([], _) => false,
            ([key], [value]) if usage == SubqueryUsage::Any(Comparison::Equal) && value.as_column() == Some(*key) => {
                true
            }
            _ => return None,
        };
        Some(Decorrelated {
            types: lookup
                .select_list
                .iter()
                .map(|value| value.data_type().clone())
                .collect(),
            rows: SubqueryPlan::Lookup(Box::new(lookup)),
            outer,
        })
    }

    /// Plans NOT EXISTS as an interval join, if its WHERE bounds the subquery's event time relative to the event time
    /// of the outer rows.
    pub(super) fn interval_anti_join(
        &mut self,
        relation: &Relation,
        query: &Query,
        ctes: &Ctes,
        scope: &str,
    ) -> Option<Relation> {
        let (mut lookup, outer) = self.bind_lookup(query, SubqueryUsage::Exists, relation, ctes)?;
        let time = self.nodes[lookup.table.node].event_time;
        lookup.match_marker = lookup.index_of(time.filter(|_| lookup.table.primary_key.is_empty())?)?;
        let mut relation = relation.clone();
        let planned = self.try_or_roll_back(|planner| {
            let found = planner.join_predicate_lookup(&mut relation, SubqueryUsage::Exists, &lookup, &outer, scope)?;
            match planner.nodes[relation.node].kind {
                Kind::IntervalJoin { .. } => planner.filter(relation.node, vec![not(found)?], scope),
                _ => plan_err!(query.span(), "NOT EXISTS does not bound the event times of both sides"),
            }
        });
        relation.node = planned.ok()?;
        Some(relation)
    }

    /// Binds a subquery that only filters one table. Also returns the outer values that it uses.
    fn bind_lookup(
        &self,
        query: &Query,
        usage: SubqueryUsage,
        outer: &Relation,
        ctes: &Ctes,
    ) -> Option<(Lookup, Vec<Expr>)> {
        let (select, name, alias) = plain_select(query)?;
        let table = self.table(name, ctes).ok()?.named(alias);
        if table.ranking.is_some() || matches!(table.windows, Windows::Pending(_)) {
            return None;
        }
        let columns = correlated_scope(&outer.columns, &table.columns);
        let count = outer.columns.len();
        let (mut conditions, mut select_list) = (Vec::new(), Vec::new());
        // A hidden column of the table also takes precedence over an outer one.
        let bind = |ast| {
            let inner = Binder::new(&columns[count..]).bind(ast);
            inner.or_else(|_| Binder::new(&columns).bind(ast)).ok()
        };
        for conjunct in select.selection.iter().flat_map(split_and) {
            conditions.extend(conjuncts(Expr::and(boolean_literal(true), bind(conjunct)?).ok()?));
        }
        for item in &select.projection {
            match item {
                SelectItem::UnnamedExpr(ast) | SelectItem::ExprWithAlias { expr: ast, .. } => {
                    select_list.push(bind(ast)?)
                }
                _ if usage == SubqueryUsage::Exists => {}
                _ => return None,
            }
        }
        let exprs = || conditions.iter().chain(&select_list);
        let is_used = |outer: &usize| exprs().any(|expr| uses(expr, |column| column == *outer));
        let used: Vec<usize> = (0..count).filter(is_used).collect();
        let renumber = |column: usize| match used.iter().position(|outer| *outer == column) {
            Some(index) => index,
            None => column - count + used.len(),
        };
        let lookup = Lookup {
            outer_column_count: used.len(),
            conditions: conditions.iter().map(|conjunct| conjunct.remap(&renumber)).collect(),
            select_list: select_list.iter().map(|value| value.remap(&renumber)).collect(),
            match_marker: 0,
            key_from_in_operand: false,
            table,
        };
        let outer_values = used.iter().map(|index| outer.columns[*index].expr.clone());
        Some((lookup, outer_values.collect()))
    }

    pub(super) fn join_scalar_lookup(
        &mut self,
        relation: &mut Relation,
        lookup: &Lookup,
        outer: &[Expr],
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let joined = self.left_join(relation, outer, lookup.table.clone(), lookup.conditions(outer), scope)?;
        let value = joined.resolve(&lookup.select_list[0]);
        if lookup.select_list[0].as_column() >= Some(outer.len()) {
            return Ok(value);
        }
        let found = not(joined.exprs[outer.len() + lookup.match_marker].clone().is_null())?;
        Ok(Expr::case(vec![(found, value)], None)?)
    }

    /// Joins the lookup of EXISTS or ANY, and returns the truth value.
    pub(super) fn join_predicate_lookup(
        &mut self,
        relation: &mut Relation,
        usage: SubqueryUsage,
        lookup: &Lookup,
        arguments: &[Expr],
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let on = match lookup.key_from_in_operand {
            true => lookup.match_condition(usage, arguments)?,
            false => lookup.conditions(arguments),
        };
        let joined = self.left_join(relation, arguments, lookup.table.clone(), on, scope)?;
        let found = not(joined.exprs[arguments.len() + lookup.match_marker].clone().is_null())?;
        if lookup.key_from_in_operand {
            return three_valued(found, joined.exprs[lookup.outer_column_count].clone().is_null());
        }
        let comparison = conjunction(lookup.comparisons(usage, arguments)?).unwrap_or_else(|| boolean_literal(true));
        Ok(Expr::and(found, joined.resolve(&comparison))?)
    }
}

/// Matches a query that only filters one table. Returns its SELECT, the table's name and its alias.
fn plain_select(query: &Query) -> Option<(&Select, &Ident, &str)> {
    let SetExpr::Select(select) = &*query.body else {
        return None;
    };
    let is_plain = query.with.is_none()
        && !has_limit(query)
        && matches!(&select.group_by, GroupByExpr::Expressions(by, _) if by.is_empty())
        && select.having.is_none()
        && select.qualify.is_none();
    // Planner versions 1 and 2 ignore these clauses in a lookup.
    let has_other_clauses = matches!(select.distinct, Some(Distinct::On(_)))
        || matches!(&select.group_by, GroupByExpr::Expressions(_, modifiers) if !modifiers.is_empty())
        || reject_unsupported_query_clauses(query).is_err()
        || reject_unsupported_clauses(select).is_err();
    if has_other_clauses && compat::STRICT_SYNTAX.applies() {
        return None;
    }
    let [from] = &select.from[..] else { return None };
    let factor = TableRef::of(&from.relation)
        .ok()
        .filter(|factor| factor.pattern.is_none())?;
    let table_factor::TableKind::Named { name, as_of: None } = factor.rows else {
        return None;
    };
    let renames = factor.alias.as_ref().is_some_and(|alias| !alias.columns.is_empty());
    let alias_name = factor.alias.map_or(name.value.as_str(), |alias| alias.name);
    (is_plain && !renames && from.joins.is_empty()).then_some((select, name, alias_name))
}
