//! EXISTS, and IN, ANY and ALL with a subquery.
//!
//! Each of these predicates reduces to `EXISTS` or `x op ANY`, possibly negated. As top-level conjuncts of WHERE they
//! become semi joins and anti joins. Elsewhere they become mark joins, which add the predicate's value to each row as a
//! column. `x op ANY` is TRUE if a row matches, else NULL if a comparison is NULL, else FALSE.

use sqlparser::ast::{BinaryOperator, Expr as Ast, InTarget, Query, Spanned, UnaryOperator};
use sqlparser::tokenizer::Span;

use super::binder::Binder;
use super::builder::Planner;
use super::decorrelation::{Decorrelated, KeyedRows, SubqueryUsage};
use super::error::{AtPosition, PlanError};
use super::join::JoinSide;
use super::relation::{Column, Relation};
use super::scalar_subquery::{find_subqueries, join_input_columns, with_columns};
use super::select::Ctes;
use crate::batch::DataType;
use crate::expr::{Comparison, Expr, Function, Value, compat};
use crate::plan::JoinKind;

/// `[NOT] EXISTS (query)` or `[NOT] (operands op ANY (query))`.
pub(super) struct SubqueryPredicate<'a> {
    ast: &'a Ast,
    pub(super) usage: SubqueryUsage,
    /// The values on the left side of ANY.
    pub(super) operands: &'a [Ast],
    pub(super) query: &'a Query,
    pub(super) negated: bool,
}

/// Splits a condition into its conjuncts with subquery predicates, and the rest.
pub(super) fn split_subquery_predicates(condition: &Ast) -> (Vec<SubqueryPredicate<'_>>, Option<Ast>) {
    let (mut predicates, mut rest) = (Vec::new(), Vec::new());
    for part in split_and(condition) {
        match predicate(part) {
            Some(found) => predicates.push(found),
            None => rest.push(part),
        }
    }
    match predicates.is_empty() {
        true => (predicates, Some(condition.clone())),
        false => (predicates, all_of(rest.into_iter().cloned())),
    }
}

pub(super) fn predicate(ast: &Ast) -> Option<SubqueryPredicate<'_>> {
    let (usage, left, query, negated) = match ast {
        Ast::Nested(inner) => return predicate(inner),
        Ast::UnaryOp {
            op: UnaryOperator::Not,
            expr,
        } => {
            let inner = predicate(expr)?;
            let negated = !inner.negated;
            return Some(SubqueryPredicate { ast, negated, ..inner });
        }
        Ast::Exists { subquery, negated } => (SubqueryUsage::Exists, None, &**subquery, *negated),
        Ast::In {
            expr,
            target: InTarget::Subquery(query),
            negated,
            ..
        } => (SubqueryUsage::Any(Comparison::Equal), Some(&**expr), &**query, *negated),
        Ast::AnyOp {
            left,
            compare_op,
            right,
            ..
        }
        | Ast::AllOp {
            left,
            compare_op,
            right,
        } => {
            let Ast::Subquery(query) = &**right else { return None };
            // `x < ALL (query)` is equivalent to `NOT (x >= ANY (query))`.
            let is_all = matches!(ast, Ast::AllOp { .. });
            let (any, opposite) = comparisons(compare_op)?;
            let usage = SubqueryUsage::Any(if is_all { opposite } else { any });
            (usage, Some(&**left), &**query, is_all)
        }
        _ => return None,
    };
    let operands = match left {
        None => &[][..],
        Some(Ast::Tuple(values)) => values,
        Some(value) => std::slice::from_ref(value),
    };
    Some(SubqueryPredicate {
        ast,
        usage,
        operands,
        query,
        negated,
    })
}

/// The comparison of an operator, and its negation.
pub(super) fn comparisons(operator: &BinaryOperator) -> Option<(Comparison, Comparison)> {
    Some(match operator {
        BinaryOperator::Eq => (Comparison::Equal, Comparison::NotEqual),
        BinaryOperator::NotEq => (Comparison::NotEqual, Comparison::Equal),
        BinaryOperator::Lt => (Comparison::Less, Comparison::GreaterEqual),
        BinaryOperator::LtEq => (Comparison::LessEqual, Comparison::Greater),
        BinaryOperator::Gt => (Comparison::Greater, Comparison::LessEqual),
        BinaryOperator::GtEq => (Comparison::GreaterEqual, Comparison::Less),
        _ => return None,
    })
}

impl Planner {
    pub(super) fn filter_by_predicate(
        &mut self,
        relation: Relation,
        predicate: &SubqueryPredicate<'_>,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let is_nested = |ast: &Ast| !find_subqueries(&relation.columns, |binder| binder.bind(ast)).is_empty();
        let is_join = matches!(
            predicate.usage,
            SubqueryUsage::Exists | SubqueryUsage::Any(Comparison::Equal)
        );
        if !is_join || predicate.operands.iter().any(is_nested) {
            return self.filter_with_subqueries(relation, predicate.ast, ctes, scope);
        }
        let filtered = self.filter_by_join(relation, predicate, ctes, scope);
        filtered.map_err(|error| error.or_at(predicate.ast.span()))
    }

    fn filter_by_join(
        &mut self,
        relation: Relation,
        predicate: &SubqueryPredicate<'_>,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let mut relation = self.materialize_deferred(relation, scope)?;
        let scope = &format!("{scope}.in");
        if (predicate.usage, predicate.negated) == (SubqueryUsage::Exists, true)
            && compat::INTERVAL_ANTI_JOINS.applies()
            && let Some(unmatched) = self.interval_anti_join(&relation, predicate.query, ctes, scope)
        {
            return Ok(unmatched);
        }
        let operands = Binder::new(&relation.columns).bind_all(predicate.operands)?;
        let plan = match self.filter_lookup(predicate, &operands, &relation, ctes) {
            Some(plan) => plan,
            None => self.decorrelate_rows(predicate.query, predicate.usage, &relation.columns, ctes, scope)?,
        };
        let arguments = check_operands(predicate.usage, &plan, &[plan.outer.clone(), operands].concat())?;
        let condition = match (plan.as_lookup(), predicate.negated) {
            (Some(lookup), false) => {
                let on = lookup.match_condition(predicate.usage, &arguments)?;
                return self.semi_join(relation, &arguments, lookup.table.clone(), on, scope);
            }
            (Some(_), true) => not(self.mark_join(&mut relation, predicate.usage, &plan, &arguments, scope)?)?,
            (None, false) => {
                let rows = self.distinct_rows(&plan, &relation, &arguments, scope)?;
                let on = match_condition(&rows, &arguments)?;
                return self.semi_join(relation, &arguments, rows.relation, on, scope);
            }
            (None, true) => {
                let rows = self.distinct_rows(&plan, &relation, &arguments, scope)?;
                let mut unmatched = vec![not(self.join_match(&mut relation, &rows, &arguments, scope)?)?];
                if !compat::NULL_AWARE_NOT_IN.applies() && rows.values().len() == 1 && rows.key_count == 0 {
                    // Planner version 1 does not count the subquery's rows, so `NULL NOT IN` an empty subquery is not
                    // TRUE.
                    unmatched.push(not(arguments[0].clone().is_null())?);
                }
                relation.node = self.filter(relation.node, unmatched, scope)?;
                let count_rows = compat::NULL_AWARE_NOT_IN.applies() || rows.key_count > 0;
                not(self.join_unknown(&mut relation, &rows, &arguments, count_rows, scope)?)?
            }
        };
        if condition.as_literal() != Some(&Value::Boolean(true)) {
            relation.node = self.filter(relation.node, vec![condition], scope)?;
        }
        Ok(relation)
    }

    /// Keeps the rows that match a row of `right`, which has at most one match. The column indexes in `on` refer to
    /// `arguments` first, then to the columns of `right`.
    fn semi_join(
        &mut self,
        mut relation: Relation,
        arguments: &[Expr],
        right: Relation,
        on: Vec<Expr>,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        // An inner join may swap its sides, so the columns must be mapped through it.
        let mut left = with_columns(&relation, arguments);
        left.columns.splice(0..0, relation.columns.iter().cloned());
        let on = on
            .iter()
            .map(|part| part.remap(&|column| column + relation.columns.len()));
        let (left, right) = (JoinSide::new(left), JoinSide::new(right));
        let joined = self.join(left, right, JoinKind::Inner, on.collect(), Span::empty(), scope)?;
        for (column, expr) in relation.columns.iter_mut().zip(joined.exprs) {
            column.expr = expr;
        }
        relation.node = joined.node;
        relation.windows = joined.windows;
        relation.primary_key.clear();
        Ok(relation)
    }

    /// Joins the subquery of EXISTS or ANY, and returns the truth value. `arguments` are the outer values, then the operands.
    pub(super) fn mark_join(
        &mut self,
        relation: &mut Relation,
        usage: SubqueryUsage,
        plan: &Decorrelated,
        arguments: &[Expr],
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let arguments = &check_operands(usage, plan, arguments)?;
        if let Some(lookup) = plan.as_lookup() {
            return self.join_predicate_lookup(relation, usage, lookup, arguments, scope);
        }
        if let SubqueryUsage::Any(comparison) = usage
            && comparison != Comparison::Equal
        {
            let rows = self.comparable_rows(plan, relation, arguments, scope)?;
            return self.join_min_max(relation, comparison, &rows, arguments, scope);
        }
        let rows = self.distinct_rows(plan, relation, arguments, scope)?;
        let found = self.join_match(relation, &rows, arguments, scope)?;
        let unknown = self.join_unknown(relation, &rows, arguments, true, scope)?;
        three_valued(found, unknown)
    }

    /// The rows of a subquery, with one value for each operand.
    fn comparable_rows(
        &mut self,
        plan: &Decorrelated,
        relation: &Relation,
        arguments: &[Expr],
        scope: &str,
    ) -> Result<KeyedRows, PlanError> {
        let (outer, operands) = arguments.split_at(plan.outer.len());
        let mut rows = self.keyed_rows(plan, relation, outer, scope)?;
        let values = rows.values().len();
        rows.relation.columns.drain(operands.len()..values);
        for (value, operand) in rows.relation.columns.iter_mut().zip(operands) {
            if *value.expr.data_type() == DataType::Null {
                value.expr = Expr::null(operand.data_type().clone());
            }
        }
        Ok(rows)
    }

    fn distinct_rows(
        &mut self,
        plan: &Decorrelated,
        relation: &Relation,
        arguments: &[Expr],
        scope: &str,
    ) -> Result<KeyedRows, PlanError> {
        let mut rows = self.comparable_rows(plan, relation, arguments, scope)?;
        self.distinct(&mut rows.relation, scope)?;
        Ok(rows)
    }

    /// Left-joins distinct rows by their keys and values, and returns whether one matched.
    fn join_match(
        &mut self,
        relation: &mut Relation,
        rows: &KeyedRows,
        arguments: &[Expr],
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let on = match_condition(rows, arguments)?;
        let mut right = rows.relation.clone();
        // A column that is compared by `=` is NULL only without a match.
        let marker = match rows.values().is_empty() && (rows.key_count == 0 || rows.is_null_safe) {
            true => {
                right.columns.push(Column::new("found", boolean_literal(true)));
                rows.key_count
            }
            false => 0,
        };
        let joined = self.left_join(relation, arguments, right, on, scope)?;
        not(joined.exprs[arguments.len() + marker].clone().is_null())
    }

    /// Returns whether `operands = values` is NULL for one of the rows, given that it is TRUE for none.
    fn join_unknown(
        &mut self,
        relation: &mut Relation,
        rows: &KeyedRows,
        arguments: &[Expr],
        count_rows: bool,
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let (outer, operands) = arguments.split_at(rows.key_count);
        let ([operand], [value]) = (operands, rows.values()) else {
            return self.join_partial_match(relation, rows, arguments, scope);
        };
        if count_rows && !operand.nullable() && !value.expr.nullable() {
            return Ok(boolean_literal(false));
        }
        let mut counts = vec![("unknown", "COUNT", None, Some(value.expr.clone().is_null()))];
        counts.extend(count_rows.then_some(("rows", "COUNT", None, None)));
        let summary = self.aggregate_per_key(rows, counts, scope)?;
        let counts = self.join_keyed(relation, &summary, outer, &format!("{scope}.value"))?;
        match count_rows {
            true => is_unknown(operand, &counts[0], &counts[1]),
            false => is_positive(&counts[0]),
        }
    }

    /// For row values: returns whether a row has NULL on either side, and is equal to the operands elsewhere.
    fn join_partial_match(
        &mut self,
        relation: &mut Relation,
        rows: &KeyedRows,
        arguments: &[Expr],
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let (left, right) = join_input_columns(arguments, &rows.relation);
        let (operands, values) = (&left[rows.key_count..], &right[..rows.values().len()]);
        let mut unknown = boolean_literal(false);
        // Each of the two joins pairs all rows of a key, but takes only those with a NULL from one side.
        for side in [operands, values] {
            let mut nullable = side.iter().filter(|expr| expr.nullable());
            let has_null = nullable.try_fold(boolean_literal(false), |any, expr| {
                Expr::or(any, expr.clone().is_null())
            })?;
            if has_null.as_literal().is_some() {
                continue;
            }
            let mut on = rows.condition(&left, &right)?;
            on.push(has_null);
            for (operand, value) in operands.iter().zip(values) {
                on.push(not(equal(operand.clone(), value.clone(), Span::empty())?.is(false)?)?);
            }
            let mut probes = with_columns(relation, arguments);
            self.distinct(&mut probes, scope)?;
            let exprs = probes.exprs();
            let mut matched = self.semi_join(probes, &exprs, rows.relation.clone(), on, scope)?;
            self.distinct(&mut matched, scope)?;
            let matched = KeyedRows::by_domain(matched, arguments.len());
            unknown = Expr::or(unknown, self.join_match(relation, &matched, arguments, scope)?)?;
        }
        Ok(unknown)
    }

    /// Plans `x < ANY` and similar, which only need the minimum or maximum.
    fn join_min_max(
        &mut self,
        relation: &mut Relation,
        comparison: Comparison,
        rows: &KeyedRows,
        arguments: &[Expr],
        scope: &str,
    ) -> Result<Expr, PlanError> {
        let (outer, operand) = (&arguments[..rows.key_count], &arguments[rows.key_count]);
        let value = &rows.values()[0].expr;
        let extremes: &[&str] = match comparison {
            Comparison::Less | Comparison::LessEqual => &["MAX"],
            Comparison::Greater | Comparison::GreaterEqual => &["MIN"],
            Comparison::Equal | Comparison::NotEqual => &["MIN", "MAX"],
        };
        let mut aggregates = vec![
            ("unknown", "COUNT", None, Some(value.clone().is_null())),
            ("rows", "COUNT", None, None),
        ];
        aggregates.extend(extremes.iter().map(|name| (*name, *name, Some(value.clone()), None)));
        let summary = self.aggregate_per_key(rows, aggregates, scope)?;
        let joined = self.join_keyed(relation, &summary, outer, scope)?;
        let mut found = boolean_literal(false);
        for extreme in &joined[2..2 + extremes.len()] {
            let is_satisfied = Expr::compare(comparison, operand.clone(), extreme.clone())?;
            found = Expr::or(found, is_satisfied.is(true)?)?;
        }
        three_valued(found, is_unknown(operand, &joined[0], &joined[1])?)
    }
}

/// Checks that the subquery has a column for each operand. An operand that is a plain NULL gets the type of its column.
fn check_operands(usage: SubqueryUsage, plan: &Decorrelated, arguments: &[Expr]) -> Result<Vec<Expr>, PlanError> {
    let mut arguments = arguments.to_vec();
    let SubqueryUsage::Any(comparison) = usage else {
        return Ok(arguments);
    };
    let operands = &mut arguments[plan.outer.len()..];
    if operands.len() != plan.types.len() {
        let (left, right) = (operands.len(), plan.types.len());
        return plan_err!(
            Span::empty(),
            "the left side of this predicate has {left} columns, but its subquery returns {right}"
        );
    }
    if operands.len() > 1 && comparison != Comparison::Equal {
        return plan_err!(
            Span::empty(),
            "a row value can only be compared with a subquery by IN, NOT IN, = ANY or <> ALL"
        );
    }
    for (operand, data_type) in operands.iter_mut().zip(&plan.types) {
        if operand.as_literal() == Some(&Value::Null) {
            *operand = Expr::null(match data_type {
                DataType::Null => DataType::Boolean,
                other => other.clone(),
            });
        }
    }
    Ok(arguments)
}

/// The join condition under which a row has the outer values as its keys, and the operands as its values.
fn match_condition(rows: &KeyedRows, arguments: &[Expr]) -> Result<Vec<Expr>, PlanError> {
    let (left, right) = join_input_columns(arguments, &rows.relation);
    let mut on = rows.condition(&left, &right)?;
    for (operand, value) in left[rows.key_count..].iter().zip(right) {
        on.push(equal(operand.clone(), value, Span::empty())?);
    }
    Ok(on)
}

/// Returns whether comparing an operand with `rows` rows, of which `nulls` are NULL, yields a NULL.
fn is_unknown(operand: &Expr, nulls: &Expr, rows: &Expr) -> Result<Expr, PlanError> {
    let by_operand = Expr::and(operand.clone().is_null(), is_positive(rows)?)?;
    Ok(Expr::or(is_positive(nulls)?, by_operand)?)
}

fn is_positive(count: &Expr) -> Result<Expr, PlanError> {
    Ok(Expr::compare(Comparison::Greater, count.clone(), Expr::literal(Value::Int(0)))?.is(true)?)
}

/// TRUE if `found`, else NULL if `unknown`, else FALSE.
pub(super) fn three_valued(found: Expr, unknown: Expr) -> Result<Expr, PlanError> {
    Ok(Expr::or(found, Expr::and(unknown, Expr::null(DataType::Boolean))?)?)
}

pub(super) fn boolean_literal(value: bool) -> Expr {
    Expr::literal(Value::Boolean(value))
}

pub(super) fn not(condition: Expr) -> Result<Expr, PlanError> {
    match condition.as_call() {
        Some((Function::Not, [inner])) => Ok(inner.clone()),
        _ => Ok(condition.logical_not()?),
    }
}

/// Splits an unbound condition at each AND.
pub(super) fn split_and(condition: &Ast) -> Vec<&Ast> {
    match condition {
        Ast::Nested(inner) => split_and(inner),
        Ast::BinaryOp {
            left,
            op: BinaryOperator::And,
            right,
        } => [split_and(left), split_and(right)].concat(),
        other => vec![other],
    }
}

/// Combines unbound conditions with AND.
pub(super) fn all_of(conditions: impl IntoIterator<Item = Ast>) -> Option<Ast> {
    conditions.into_iter().reduce(|left, right| Ast::BinaryOp {
        left: Box::new(left),
        op: BinaryOperator::And,
        right: Box::new(right),
    })
}

/// Numbers columns consecutively from `first`, dropping their expressions.
pub(super) fn numbered(columns: &[Column], first: usize) -> Vec<Column> {
    let renumbered = columns.iter().zip(first..).map(|(column, index)| Column {
        expr: column.expr.reference(index, &column.name),
        ..column.clone()
    });
    renumbered.collect()
}

pub(super) fn equal(value: Expr, key: Expr, span: Span) -> Result<Expr, PlanError> {
    Expr::compare(Comparison::Equal, value, key).at(span)
}
