//! Subqueries that are planned as a direct join, without general decorrelation. The rows of the enclosing (outer) query
//! are then neither stored forever nor retracted. There are two cases: primary key lookups in a TABLE, and NOT EXISTS
//! within an event-time interval.

use sqlparser::ast::{GroupByExpr, Ident, Query, Select, SelectItem, SetExpr, Spanned};

use super::binder::Binder;
use super::builder::{Planner, conjunction, conjuncts};
use super::decorrelation::{Decorrelated, Rows, SubqueryUsage, scoped};
use super::error::PlanError;
use super::relation::{Relation, Windows, uses};
use super::scalar_subquery::sides;
use super::select::{Ctes, has_limit};
use super::subquery_predicate::{SubqueryPredicate, not, split_and, three_valued, truth};
use super::table_factor::{self, TableRef};
use crate::expr::{Comparison, Expr, Function, common_type, compat};
use crate::plan::Kind;

/// A subquery that filters a single table. `conditions` is its WHERE, and `values` is its select list. In both, column
/// indexes below `outer` refer to values of the outer query, and the table's columns follow.
#[derive(Debug)]
pub(super) struct Lookup {
    pub(super) table: Relation,
    outer: usize,
    conditions: Vec<Expr>,
    values: Vec<Expr>,
    /// A column of the table that is never NULL in a matching row, so that NULL after a left join means no match.
    key: usize,
    /// True for `x IN (SELECT key ...)`, where `x` supplies a primary key column that WHERE leaves open.
    is_by_operand: bool,
}

impl Lookup {
    /// Converts a column index of the table's plan node to an index into `table.columns`.
    fn index_of(&self, column: usize) -> Option<usize> {
        let mut columns = self.table.columns.iter();
        columns.position(|other| other.expr.as_column() == Some(column))
    }

    /// Returns true if a condition equates the column with a constant or with outer values.
    fn constrains(&self, column: usize) -> bool {
        let is_outer = |expr: &Expr| !uses(expr, |column| column >= self.outer);
        let constrains = |left: &Expr, other: &Expr| left.as_column() == Some(column) && is_outer(other);
        self.conditions.iter().any(|condition| match condition.as_call() {
            Some((Function::Compare(Comparison::Equal), [left, other])) => {
                constrains(left, other) || constrains(other, left)
            }
            _ => false,
        })
    }

    /// Shifts the table's column indexes in `expr`, so that they start at `arguments.len()` instead of `self.outer`.
    fn shifted(&self, expr: &Expr, arguments: &[Expr]) -> Expr {
        expr.remap(&|column| match column < self.outer {
            true => column,
            false => column - self.outer + arguments.len(),
        })
    }

    fn conditions(&self, arguments: &[Expr]) -> Vec<Expr> {
        let conditions = self.conditions.iter();
        conditions.map(|conjunct| self.shifted(conjunct, arguments)).collect()
    }

    fn comparisons(&self, usage: SubqueryUsage, arguments: &[Expr]) -> Result<Vec<Expr>, PlanError> {
        let SubqueryUsage::Any(comparison) = usage else {
            return Ok(Vec::new());
        };
        let operands = sides(arguments, &self.table).0.into_iter().skip(self.outer);
        let compare = |(operand, value)| Ok(Expr::compare(comparison, operand, self.shifted(value, arguments))?);
        operands.zip(&self.values).map(compare).collect()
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
        if let (true, [operand], [key]) = (lookup.is_by_operand, operands, &plan.types[..]) {
            let casts_key = common_type(operand.data_type(), key).as_ref() != Some(key);
            let is_inexact = predicate.negated && operand.nullable() && self.is_batch(lookup, outer);
            if casts_key || (is_inexact && !compat::is_version_1()) {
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
        (!lookup.is_by_operand || !self.is_batch(lookup, outer)).then_some(plan)
    }

    /// Returns true if both sides are bounded and the outer rows have no event time. General decorrelation then costs
    /// no more than a lookup, and is more exact: `NULL IN (subquery)` is FALSE for an empty subquery, which a lookup
    /// cannot detect.
    fn is_batch(&self, lookup: &Lookup, outer: &Relation) -> bool {
        self.is_bounded(outer.node) && self.is_bounded(lookup.table.node) && self.nodes[outer.node].event_time.is_none()
    }

    /// Returns a lookup if the subquery's conditions determine the whole primary key of a TABLE.
    fn lookup(&self, query: &Query, usage: SubqueryUsage, outer: &Relation, ctes: &Ctes) -> Option<Decorrelated> {
        let (mut lookup, outer) = self.bind_lookup(query, usage, outer, ctes)?;
        let keys = lookup.table.primary_key.iter().map(|key| lookup.index_of(*key));
        let keys = keys.collect::<Option<Vec<usize>>>()?;
        lookup.key = *keys.first()?;
        let unbound_keys = keys.iter().map(|key| lookup.outer + key);
        let unbound_keys: Vec<usize> = unbound_keys.filter(|key| !lookup.constrains(*key)).collect();
        lookup.is_by_operand = match (&unbound_keys[..], &lookup.values[..]) {
            ([], _) => false,
            ([key], [value]) if usage == SubqueryUsage::Any(Comparison::Equal) && value.as_column() == Some(*key) => {
                true
            }
            _ => return None,
        };
        Some(Decorrelated {
            types: lookup.values.iter().map(|value| value.data_type().clone()).collect(),
            rows: Rows::Lookup(Box::new(lookup)),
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
        lookup.key = lookup.index_of(time.filter(|_| lookup.table.primary_key.is_empty())?)?;
        let mut relation = relation.clone();
        let planned = self.attempt(|planner| {
            let found = planner.lookup_truth(&mut relation, SubqueryUsage::Exists, &lookup, &outer, scope)?;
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
        let columns = scoped(&outer.columns, &table.columns);
        let count = outer.columns.len();
        let (mut conditions, mut values) = (Vec::new(), Vec::new());
        // A hidden column of the table also takes precedence over an outer one.
        let bind = |ast| {
            let inner = Binder::new(&columns[count..]).bind(ast);
            inner.or_else(|_| Binder::new(&columns).bind(ast)).ok()
        };
        for conjunct in select.selection.iter().flat_map(split_and) {
            conditions.extend(conjuncts(Expr::and(truth(true), bind(conjunct)?).ok()?));
        }
        for item in &select.projection {
            match item {
                SelectItem::UnnamedExpr(ast) | SelectItem::ExprWithAlias { expr: ast, .. } => values.push(bind(ast)?),
                _ if usage == SubqueryUsage::Exists => {}
                _ => return None,
            }
        }
        let exprs = || conditions.iter().chain(&values);
        let is_used = |outer: &usize| exprs().any(|expr| uses(expr, |column| column == *outer));
        let used: Vec<usize> = (0..count).filter(is_used).collect();
        let renumber = |column: usize| match used.iter().position(|outer| *outer == column) {
            Some(index) => index,
            None => column - count + used.len(),
        };
        let lookup = Lookup {
            outer: used.len(),
            conditions: conditions.iter().map(|conjunct| conjunct.remap(&renumber)).collect(),
            values: values.iter().map(|value| value.remap(&renumber)).collect(),
            key: 0,
            is_by_operand: false,
            table,
        };
        let outer_values = used.iter().map(|index| outer.columns[*index].expr.clone());
        Some((lookup, outer_values.collect()))
    }

    pub(super) fn lookup_value(
        &mut self,
        relation: &mut Relation,
        lookup: &Lookup,
        outer: &[Expr],
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let joined = self.left_join(relation, outer, lookup.table.clone(), lookup.conditions(outer), scope)?;
        let value = joined.resolve(&lookup.values[0]);
        if lookup.values[0].as_column() >= Some(outer.len()) {
            return Ok(value);
        }
        let found = not(joined.exprs[outer.len() + lookup.key].clone().is_null())?;
        Ok(Expr::case(vec![(found, value)], None)?)
    }

    /// Joins the lookup of EXISTS or ANY, and returns the truth value.
    pub(super) fn lookup_truth(
        &mut self,
        relation: &mut Relation,
        usage: SubqueryUsage,
        lookup: &Lookup,
        arguments: &[Expr],
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let on = match lookup.is_by_operand {
            true => lookup.match_condition(usage, arguments)?,
            false => lookup.conditions(arguments),
        };
        let joined = self.left_join(relation, arguments, lookup.table.clone(), on, scope)?;
        let found = not(joined.exprs[arguments.len() + lookup.key].clone().is_null())?;
        if lookup.is_by_operand {
            return three_valued(found, joined.exprs[lookup.outer].clone().is_null());
        }
        let comparison = conjunction(lookup.comparisons(usage, arguments)?).unwrap_or_else(|| truth(true));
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
    let [from] = &select.from[..] else { return None };
    let factor = TableRef::of(&from.relation)
        .ok()
        .filter(|factor| factor.pattern.is_none())?;
    let table_factor::Rows::Named { name, as_of: None } = factor.rows else {
        return None;
    };
    let renames = factor.alias.as_ref().is_some_and(|alias| !alias.columns.is_empty());
    let alias_name = factor.alias.map_or(name.value.as_str(), |alias| alias.name);
    (is_plain && !renames && from.joins.is_empty()).then_some((select, name, alias_name))
}
