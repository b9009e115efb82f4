//! Join ordering: the order in which the tables of FROM are joined, and the join at which each condition is applied.
//!
//! Tables are joined in the written order, with one exception: a later table moves ahead if its join condition with the
//! tables joined so far is of a more selective kind, such as an equality. The order depends only on the script, so a
//! restarted job gets the same plan and finds its state. No table moves across a RIGHT or FULL JOIN.

use std::collections::BTreeSet;

use sqlparser::ast::{Expr as Ast, Ident};
use sqlparser::tokenizer::Span;

use super::binder::Binder;
use super::builder::{Planner, conjuncts};
use super::disjunction::{branches, factored, implied};
use super::error::{AtPosition, PlanError};
use super::join::JoinSide;
use super::join_columns::ColumnNumbering;
use super::join_keys::{equality_operands, is_always_false};
use super::relation::{Column, Relation};
use super::volatile::is_random;
use crate::expr::{Expr, Function, compat};
use crate::plan::JoinKind;
use crate::timestamp::is_timestamp;

/// A table of FROM, and how it is joined to the tables before it.
pub(super) struct FromItem<'a> {
    pub(super) relation: Relation,
    pub(super) join_type: JoinKind,
    pub(super) constraint: Constraint<'a>,
    /// The index of the table's first column after a comma of FROM: 0 if the table directly follows FROM or a comma,
    /// and `None` if it follows JOIN. It is greater only for a relation of several tables that are already joined.
    pub(super) comma: Option<usize>,
    /// The expression of FOR SYSTEM_TIME AS OF in a temporal join, over the columns of the preceding tables.
    pub(super) as_of_time: Option<Expr>,
    /// The conditions that join a correlated LATERAL subquery to the preceding tables. Columns are numbered as in
    /// [`ColumnNumbering`].
    pub(super) lateral: Vec<Expr>,
    pub(super) span: Span,
}

/// The written condition of a join.
pub(super) enum Constraint<'a> {
    None,
    On(&'a Ast),
    Using(Vec<Ident>),
    Natural,
}

impl FromItem<'_> {
    /// A table that follows FROM or a comma.
    pub(super) fn comma_joined(relation: Relation, span: Span) -> Self {
        FromItem {
            relation,
            join_type: JoinKind::Inner,
            constraint: Constraint::None,
            comma: Some(0),
            as_of_time: None,
            lateral: Vec::new(),
            span,
        }
    }

    /// Returns true for a RIGHT or FULL JOIN, whose unmatched rows have NULL in all columns of the preceding tables.
    pub(super) fn pads_left(&self) -> bool {
        matches!(self.join_type, JoinKind::Right | JoinKind::Full)
    }
}

impl ColumnNumbering {
    fn conjunct(&self, expr: Expr) -> Conjunct {
        Conjunct {
            tables: self.tables(&expr),
            expr,
        }
    }

    /// Derives single-table filters from an OR over several tables.
    fn implied(&self, conjunct: &Conjunct) -> Vec<Conjunct> {
        let branches = branches(&conjunct.expr);
        if branches.len() == 1 || conjunct.tables.len() == 1 || is_random(&conjunct.expr) {
            return Vec::new();
        }
        let filter_for = |table: &usize| implied(&branches, |item| self.tables(item).iter().eq([table]));
        let filters = conjunct.tables.iter().filter_map(filter_for);
        filters.map(|expr| self.conjunct(expr)).collect()
    }
}

/// A conjunct over the numbered columns, and the tables that it references.
struct Conjunct {
    expr: Expr,
    tables: BTreeSet<usize>,
}

/// The strength of the conditions between a table and the tables that are already joined, weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum JoinSelectivity {
    None,
    /// A condition without a key, so all pairs are compared.
    Condition,
    /// An equality, or a comparison of the event times.
    Key,
}

/// The state of join ordering for one FROM.
struct JoinOrder<'a> {
    numbering: ColumnNumbering,
    /// The tables that are not joined yet, by written position.
    unjoined: Vec<Option<FromItem<'a>>>,
    /// The conditions that belong to the join of one table.
    join_conditions: Vec<Vec<Conjunct>>,
    /// The conditions of WHERE and of inner joins: each is applied at the first inner join that has its tables.
    shared_conditions: Vec<Conjunct>,
    /// The conditions that are applied after all joins.
    final_filters: Vec<Expr>,
    /// True if WHERE is constantly false.
    discards_all_rows: bool,
    /// The tables up to this position are joined in the written order, and their joins take no shared conditions.
    fixed_prefix: usize,
    /// Which tables have an event time.
    has_event_time: Vec<bool>,
    /// The position of each numbered column in the join's output.
    output_positions: Vec<usize>,
}

impl<'a> JoinOrder<'a> {
    fn new(
        items: Vec<FromItem<'a>>,
        condition: Option<&Ast>,
        has_event_time: Vec<bool>,
    ) -> Result<JoinOrder<'a>, PlanError> {
        // Planner version 1 keeps the written order, and takes join keys from WHERE only if all joins are inner ones.
        let fixed_prefix =
            if !compat::JOIN_REORDERING.applies() && items.iter().any(|item| item.join_type != JoinKind::Inner) {
                items.len()
            } else {
                items.iter().rposition(FromItem::pads_left).unwrap_or(0)
            };
        let simplified = |conditions: Vec<Expr>| {
            if compat::JOIN_REORDERING.applies() {
                factored(conditions)
            } else {
                conditions
            }
        };
        let (mut numbering, mut join_conditions, mut shared) = (ColumnNumbering::default(), Vec::new(), Vec::new());
        for (index, item) in items.iter().enumerate() {
            let mut on = simplified(numbering.add(item)?);
            if compat::JOIN_REORDERING.applies()
                && index > fixed_prefix
                && item.join_type == JoinKind::Inner
                && item.as_of_time.is_none()
            {
                shared.append(&mut on);
            }
            join_conditions.push(on.into_iter().map(|expr| numbering.conjunct(expr)).collect());
        }
        let mut discards_all_rows = false;
        if let Some(ast) = condition {
            let filters = conjuncts(Binder::new(&numbering.columns).condition(ast)?);
            discards_all_rows = filters.iter().any(is_always_false);
            shared.extend(simplified(filters));
        }
        // A random condition samples the joined rows, so it is applied last.
        let is_sampling =
            |expr: &Expr| compat::SINGLE_EVALUATION.applies() && is_random(expr) && equality_operands(expr).is_none();
        let (final_filters, shared): (Vec<Expr>, Vec<Expr>) = shared.into_iter().partition(is_sampling);
        let mut shared_conditions: Vec<Conjunct> = shared.into_iter().map(|expr| numbering.conjunct(expr)).collect();
        if compat::JOIN_REORDERING.applies() {
            let implied: Vec<Conjunct> = shared_conditions
                .iter()
                .flat_map(|conjunct| numbering.implied(conjunct))
                .collect();
            shared_conditions.extend(implied);
        }
        Ok(JoinOrder {
            output_positions: vec![0; numbering.width()],
            unjoined: items.into_iter().map(Some).collect(),
            numbering,
            join_conditions,
            shared_conditions,
            final_filters,
            discards_all_rows,
            fixed_prefix,
            has_event_time,
        })
    }

    /// Returns true if a conjunct references only joined tables and `table`.
    fn is_ready(&self, conjunct: &Conjunct, table: usize) -> bool {
        let mut tables = conjunct.tables.iter();
        tables.all(|other| *other == table || self.unjoined[*other].is_none())
    }

    /// Chooses the next table. A table for which `has_one_row` is true does not multiply rows, so it needs no
    /// condition.
    fn next(&self, has_one_row: impl Fn(usize) -> bool) -> Option<usize> {
        let first = self.unjoined.iter().position(Option::is_some)?;
        if first <= self.fixed_prefix || !compat::JOIN_REORDERING.applies() {
            return Some(first);
        }
        let mut best = (first, JoinSelectivity::None);
        for (table, item) in self.unjoined.iter().enumerate() {
            let Some(item) = item else { continue };
            let join_conditions = &self.join_conditions[table];
            let can_move =
                item.as_of_time.is_none() && join_conditions.iter().all(|conjunct| self.is_ready(conjunct, table));
            if table != first && !can_move {
                continue;
            }
            let shared = self
                .shared_conditions
                .iter()
                .filter(|_| item.join_type == JoinKind::Inner);
            let links = join_conditions
                .iter()
                .chain(shared)
                .map(|conjunct| self.selectivity(conjunct, table));
            match links.max().unwrap_or(JoinSelectivity::None) {
                JoinSelectivity::Key => return Some(table),
                _ if has_one_row(item.relation.node) => return Some(table),
                link if link > best.1 => best = (table, link),
                _ => {}
            }
        }
        Some(best.0)
    }

    fn selectivity(&self, conjunct: &Conjunct, table: usize) -> JoinSelectivity {
        if conjunct.tables.len() < 2 || !conjunct.tables.contains(&table) || !self.is_ready(conjunct, table) {
            return JoinSelectivity::None;
        }
        let splits = |(lhs, other): (&Expr, &Expr)| {
            let (lhs, other) = (self.numbering.tables(lhs), self.numbering.tables(other));
            let is_split = |own: &BTreeSet<usize>, rest: &BTreeSet<usize>| {
                own.iter().eq([&table]) && !rest.is_empty() && !rest.contains(&table)
            };
            is_split(&lhs, &other) || is_split(&other, &lhs)
        };
        let compares_times = matches!(conjunct.expr.as_call(), Some((Function::Compare(_), [lhs, _])) if is_timestamp(lhs.data_type()))
            && conjunct.tables.iter().all(|table| self.has_event_time[*table]);
        let has_key = |branch: &Vec<Expr>| branch.iter().filter_map(equality_operands).any(splits);
        match compares_times || branches(&conjunct.expr).iter().all(has_key) {
            true => JoinSelectivity::Key,
            false => JoinSelectivity::Condition,
        }
    }

    /// Removes a table whose columns will follow `width` others, and returns it with its join conditions.
    fn take(&mut self, table: usize, width: usize) -> (FromItem<'a>, Vec<Expr>) {
        let mut item = self.unjoined[table].take().expect("each table is joined once");
        for (index, number) in (width..).zip(self.numbering.numbers(table)) {
            self.output_positions[number] = index;
        }
        let mut on = std::mem::take(&mut self.join_conditions[table]);
        if table > self.fixed_prefix && item.join_type == JoinKind::Inner {
            let shared_conditions = std::mem::take(&mut self.shared_conditions).into_iter();
            let (ready, deferred): (Vec<_>, Vec<_>) =
                shared_conditions.partition(|conjunct| self.is_ready(conjunct, table));
            on.extend(ready);
            self.shared_conditions = deferred;
        }
        item.as_of_time = item.as_of_time.map(|time| self.to_output_order(&time));
        let on = on.iter().map(|conjunct| self.to_output_order(&conjunct.expr));
        (item, on.collect())
    }

    /// Rewrites an expression over the numbered columns to the column order of the joins.
    fn to_output_order(&self, expr: &Expr) -> Expr {
        expr.remap(&|number| self.output_positions[number])
    }
}

impl Planner {
    /// Joins one or more tables and applies the WHERE condition.
    pub(super) fn join_all(
        &mut self,
        items: Vec<FromItem<'_>>,
        condition: Option<&Ast>,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let is_timed = |item: &FromItem<'_>| self.nodes[item.relation.node].event_time.is_some();
        let has_event_time = items.iter().map(is_timed).collect();
        let mut order = JoinOrder::new(items, condition, has_event_time)?;
        let (first, _) = order.take(0, 0);
        let first = self.materialize_deferred(first.relation, scope).at(first.span)?;
        let mut left = JoinSide::new(first);
        while let Some(table) = order.next(|node| self.has_one_row(node)) {
            let (item, on) = order.take(table, left.exprs.len());
            let right = JoinSide::new(self.materialize_deferred(item.relation, scope).at(item.span)?);
            left.is_discarded = order.discards_all_rows;
            left = match &item.as_of_time {
                None => self.join(left, right, item.join_type, on, item.span, scope)?,
                Some(time) => self.temporal_join(left, right, item.join_type, on, (time, item.span), scope)?,
            };
        }
        let over = |expr: &Expr| left.resolve(&order.to_output_order(expr));
        let unapplied = order.shared_conditions.iter().map(|conjunct| &conjunct.expr);
        let filters = unapplied.chain(&order.final_filters);
        let node = self.filter(left.node, filters.map(over).collect(), scope)?;
        let columns = order.numbering.columns.iter().map(|column| Column {
            expr: over(&column.expr),
            ..column.clone()
        });
        Ok(Relation::new(node, columns.collect(), left.windows.clone()))
    }
}
