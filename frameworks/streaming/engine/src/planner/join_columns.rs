//! The columns of a FROM clause: their numbers, and the common columns of USING and NATURAL.

use std::collections::BTreeSet;
use std::ops::Range;

use sqlparser::ast::Ident;
use sqlparser::tokenizer::Span;

use super::binder::Binder;
use super::builder::conjuncts;
use super::error::{AtPosition, PlanError};
use super::join_order::{Constraint, FromItem};
use super::parse::check_distinct;
use super::relation::{self, Column};
use super::subquery_predicate::{boolean_literal, equal};
use crate::expr::{Expr, common_type, compat};
use crate::plan::JoinKind;

/// The columns of all tables, numbered consecutively in the written order.
#[derive(Default)]
pub(super) struct ColumnNumbering {
    /// The columns for name resolution and `*`. USING adds common columns, which have no number of their own.
    pub(super) columns: Vec<Column>,
    /// For each table, the exclusive end of its columns' numbers.
    ends: Vec<usize>,
    /// The index in `columns` of the first column after the most recent comma of FROM.
    pub(super) list_item_start: usize,
}

impl ColumnNumbering {
    /// Numbers the columns of tables without binding their ON conditions.
    pub(super) fn of(items: &[FromItem<'_>]) -> Result<ColumnNumbering, PlanError> {
        let mut numbering = ColumnNumbering::default();
        for item in items {
            numbering.add_columns(item)?;
        }
        Ok(numbering)
    }

    /// Adds the columns of a table, and returns the conjuncts of its join condition.
    pub(super) fn add(&mut self, item: &FromItem<'_>) -> Result<Vec<Expr>, PlanError> {
        let mut on = self.add_columns(item)?;
        if let Constraint::On(ast) = item.constraint {
            on = conjuncts(Binder::new(&self.columns).condition(ast)?);
        }
        on.extend(item.lateral.iter().cloned());
        Ok(on)
    }

    /// Adds the columns of a table, and returns the equalities of its USING or NATURAL.
    fn add_columns(&mut self, item: &FromItem<'_>) -> Result<Vec<Expr>, PlanError> {
        for column in self.columns.iter_mut().filter(|_| item.pads_left()) {
            column.expr = column.expr.transform(&mut |expr| {
                let nullable = Expr::column_of(expr.as_column()?, &column.name, expr.data_type().clone(), true);
                Some(nullable)
            });
            // The cast of a common column keeps the nullability that its operand had.
            if !column.expr.nullable() {
                column.expr = Expr::case(vec![(boolean_literal(true), column.expr.clone())], None)?;
            }
        }
        let (start, first) = (self.columns.len(), self.width());
        let padded = matches!(item.join_type, JoinKind::Left | JoinKind::Full);
        let columns = (first..).zip(&item.relation.columns).map(|(number, column)| {
            let (data_type, nullable) = (column.expr.data_type().clone(), padded || column.expr.nullable());
            Column {
                expr: Expr::column_of(number, &column.name, data_type, nullable),
                ..column.clone()
            }
        });
        self.columns.extend(columns);
        self.ends.push(first + item.relation.columns.len());
        if let Some(offset) = item.comma {
            self.list_item_start = start + offset;
        }
        let names = match &item.constraint {
            Constraint::None | Constraint::On(_) => return Ok(Vec::new()),
            Constraint::Using(names) => {
                check_distinct(names, "column")?;
                names.clone()
            }
            Constraint::Natural => self.common_names(start, item.span),
        };
        if compat::STANDARD_USING.applies() {
            self.using(&names, start, item.join_type)
        } else {
            self.legacy_using(&names, item)
        }
    }

    /// Returns the column names of a NATURAL JOIN: those on both sides, in the order of the left side. The right side's
    /// columns begin at `start`.
    fn common_names(&self, start: usize, span: Span) -> Vec<Ident> {
        let mut sides = [self.list_item_start..start, start..self.columns.len()];
        if !compat::STANDARD_USING.applies() {
            sides.reverse();
        }
        let [first, second] = sides.map(|side| self.columns[side].iter().filter(|column| column.is_visible()));
        let is_common = |column: &&Column| {
            second
                .clone()
                .any(|other| other.name.eq_ignore_ascii_case(&column.name))
        };
        let common = first.filter(is_common);
        common.map(|column| Ident::with_span(span, &column.name)).collect()
    }

    /// Returns the equalities of `USING (names)`, and puts a common column for each before those of both sides. It has
    /// the value of the side that an outer join preserves. The right side's columns begin at `start`.
    fn using(&mut self, names: &[Ident], start: usize, join_type: JoinKind) -> Result<Vec<Expr>, PlanError> {
        let (mut on, mut common) = (Vec::with_capacity(names.len()), Vec::with_capacity(names.len()));
        for name in names {
            let left = self.find(self.list_item_start..start, name)?;
            let right = self.find(start..self.columns.len(), name)?;
            let [lhs, rhs] = [left, right].map(|index| self.columns[index].expr.clone());
            on.push(equal(lhs.clone(), rhs.clone(), name.span)?);
            let data_type = common_type(lhs.data_type(), rhs.data_type());
            let mut value = match join_type {
                JoinKind::Inner if data_type.as_ref() != Some(lhs.data_type()) => rhs,
                JoinKind::Inner | JoinKind::Left => lhs,
                JoinKind::Right => rhs,
                JoinKind::Full => Expr::call("COALESCE", vec![lhs, rhs]).at(name.span)?,
            };
            if let Some(data_type) = data_type {
                value = value.cast_to(&data_type);
            }
            common.push(Column {
                hidden: self.columns[left].hidden && self.columns[right].hidden,
                ..Column::new(&self.columns[left].name, value)
            });
            (self.columns[left].is_merged, self.columns[right].is_merged) = (true, true);
        }
        self.columns.splice(self.list_item_start..self.list_item_start, common);
        Ok(on)
    }

    /// Like [`ColumnNumbering::using`], for planner versions 1 and 2. They hide one column of each pair, and leave the
    /// other in its place. The state and the sinks of their jobs depend on these positions.
    fn legacy_using(&mut self, names: &[Ident], item: &FromItem<'_>) -> Result<Vec<Expr>, PlanError> {
        let mut on = Vec::with_capacity(names.len());
        for name in names {
            let (start, end) = (self.columns.len() - item.relation.columns.len(), self.columns.len());
            let left = self
                .find(self.list_item_start..start, name)
                .or_else(|_| self.find(0..start, name))?;
            let right = self.find(start..end, name)?;
            let both = [left, right].map(|index| self.columns[index].expr.clone());
            on.push(equal(both[0].clone(), both[1].clone(), name.span)?);
            match item.join_type {
                JoinKind::Inner | JoinKind::Left => self.columns[right].hidden = true,
                JoinKind::Right => self.columns[left].hidden = true,
                JoinKind::Full if !compat::FULL_JOIN_USING.applies() => {}
                JoinKind::Full => {
                    let coalesced = Expr::call("COALESCE", both.into()).at(name.span)?;
                    (self.columns[left].hidden, self.columns[right].hidden) = (true, true);
                    let coalesced = Column::new(&self.columns[left].name, coalesced);
                    self.columns.insert(left, coalesced);
                }
            }
        }
        Ok(on)
    }

    fn find(&self, range: Range<usize>, name: &Ident) -> Result<usize, PlanError> {
        let columns = &self.columns[range.clone()];
        let found = relation::column(columns, std::slice::from_ref(name)).map_err(|mut error| {
            // A name in USING never refers to an enclosing query.
            error.unresolved.take_if(|_| compat::STANDARD_USING.applies());
            error
        })?;
        let index = columns.iter().position(|column| std::ptr::eq(column, found));
        Ok(range.start + index.unwrap_or_default())
    }

    /// The count of numbered columns.
    pub(super) fn width(&self) -> usize {
        self.ends.last().copied().unwrap_or(0)
    }

    pub(super) fn numbers(&self, table: usize) -> Range<usize> {
        table.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[table]
    }

    /// The tables whose columns an expression uses.
    pub(super) fn tables(&self, expr: &Expr) -> BTreeSet<usize> {
        let mut tables = BTreeSet::new();
        expr.visit_columns(&mut |column| {
            tables.insert(self.ends.partition_point(|end| *end <= column));
        });
        tables
    }
}
