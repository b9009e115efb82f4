//! Join ordering: the order in which the tables of FROM are joined, and the join at which each condition is applied.
//!
//! Tables are joined in the written order, except that a table is deferred while another is better connected to those
//! joined so far. The order depends only on the script, so a restarted job finds its state. No table moves across a
//! RIGHT or FULL JOIN.

use std::collections::BTreeSet;
use std::ops::Range;

use sqlparser::ast::{Expr as Ast, Ident};
use sqlparser::tokenizer::Span;

use super::binder::Binder;
use super::builder::{Planner, conjuncts};
use super::disjunction::{branches, factored, implied};
use super::error::PlanError;
use super::join::Joined;
use super::join_keys::equated;
use super::relation::{self, Column, Relation};
use super::subquery_predicate::equal;
use super::volatile::is_random;
use crate::batch::EVENT_TIME;
use crate::expr::{Expr, Function, compat};
use crate::plan::JoinKind;

/// A table, and how it is joined to those before it.
pub(super) struct FromItem<'a> {
    pub(super) relation: Relation,
    pub(super) outer: JoinKind,
    pub(super) constraint: Constraint<'a>,
    /// True if it follows FROM or a comma, and not JOIN.
    pub(super) is_listed: bool,
    /// The event time of a temporal join, over the preceding columns.
    pub(super) versions: Option<Expr>,
    /// The join conditions of a correlated LATERAL subquery, over the numbered columns.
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
    pub(super) fn listed(relation: Relation, span: Span) -> Self {
        FromItem {
            relation,
            outer: JoinKind::Inner,
            constraint: Constraint::None,
            is_listed: true,
            versions: None,
            lateral: Vec::new(),
            span,
        }
    }

    /// Returns true if its unmatched rows pad the preceding tables with NULLs.
    fn pads_left(&self) -> bool {
        matches!(self.outer, JoinKind::Right | JoinKind::Full)
    }
}

/// The columns of all tables, numbered consecutively in the written order.
#[derive(Default)]
struct Numbering {
    /// The columns for name resolution. USING hides columns, and adds one in a FULL JOIN.
    columns: Vec<Column>,
    /// The exclusive end of each table's column numbers.
    ends: Vec<usize>,
    /// The index in `columns` at which the last item of the comma list starts.
    item: usize,
}

impl Numbering {
    /// Adds the columns of a table, and returns the conjuncts of its join condition.
    fn add(&mut self, part: &FromItem<'_>) -> Result<Vec<Expr>, PlanError> {
        let numbered = |number: usize, column: &Column, padded: bool| {
            let nullable = padded || column.expr.nullable();
            Expr::column_of(number, &column.name, column.expr.data_type().clone(), nullable)
        };
        for column in self.columns.iter_mut().filter(|_| part.pads_left()) {
            column.expr = column.expr.replaced(&mut |expr| {
                let nullable = Expr::column_of(expr.as_column()?, &column.name, expr.data_type().clone(), true);
                Some(nullable)
            });
        }
        let (begin, first) = (self.columns.len(), self.ends.last().copied().unwrap_or(0));
        let padded = matches!(part.outer, JoinKind::Left | JoinKind::Full);
        let columns = (first..).zip(&part.relation.columns).map(|(number, column)| Column {
            expr: numbered(number, column, padded),
            ..column.clone()
        });
        self.columns.extend(columns);
        self.ends.push(first + part.relation.columns.len());
        if part.is_listed {
            self.item = begin;
        }
        let mut on = Vec::new();
        match &part.constraint {
            Constraint::None => {}
            Constraint::On(ast) => conjuncts(Binder::new(&self.columns).condition(ast)?, &mut on),
            Constraint::Using(names) => on = self.using(names, part)?,
            Constraint::Natural => on = self.using(&self.common_names(begin, part.span), part)?,
        }
        on.extend(part.lateral.iter().cloned());
        Ok(on)
    }

    /// Returns the names for a NATURAL JOIN: those that the columns from `begin` on share with the left side.
    fn common_names(&self, begin: usize, span: Span) -> Vec<Ident> {
        let shown = |places: Range<usize>| self.columns[places].iter().filter(|column| !column.hidden);
        let is_common =
            |column: &&Column| shown(self.item..begin).any(|other| other.name.eq_ignore_ascii_case(&column.name));
        let common = shown(begin..self.columns.len()).filter(is_common);
        common.map(|column| Ident::with_span(span, &column.name)).collect()
    }

    /// Returns the equalities of `USING (names)`. Afterwards each unqualified name refers to the side that is never
    /// padded.
    fn using(&mut self, names: &[Ident], part: &FromItem<'_>) -> Result<Vec<Expr>, PlanError> {
        let mut on = Vec::with_capacity(names.len());
        for name in names {
            let (begin, end) = (self.columns.len() - part.relation.columns.len(), self.columns.len());
            let left = self
                .find(self.item..begin, name)
                .or_else(|_| self.find(0..begin, name))?;
            let right = self.find(begin..end, name)?;
            let both = [left, right].map(|place| self.columns[place].expr.clone());
            on.push(equal(both[0].clone(), both[1].clone(), name.span)?);
            match part.outer {
                JoinKind::Inner | JoinKind::Left => self.columns[right].hidden = true,
                JoinKind::Right => self.columns[left].hidden = true,
                JoinKind::Full if compat::is_version_1() => {}
                JoinKind::Full => {
                    let either = Expr::call("COALESCE", both.into());
                    let either = either.map_err(|error| PlanError::new(name.span, error.message))?;
                    (self.columns[left].hidden, self.columns[right].hidden) = (true, true);
                    let either = Column::new(&self.columns[left].name, either);
                    self.columns.insert(left, either);
                }
            }
        }
        Ok(on)
    }

    fn find(&self, places: Range<usize>, name: &Ident) -> Result<usize, PlanError> {
        let columns = &self.columns[places.clone()];
        let found = relation::column(columns, std::slice::from_ref(name))?;
        let place = columns.iter().position(|column| std::ptr::eq(column, found));
        Ok(places.start + place.unwrap_or_default())
    }

    fn numbers(&self, table: usize) -> Range<usize> {
        table.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[table]
    }

    fn tables(&self, expr: &Expr) -> BTreeSet<usize> {
        let mut tables = BTreeSet::new();
        expr.each_column(&mut |column| {
            tables.insert(self.ends.partition_point(|end| *end <= column));
        });
        tables
    }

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
        let of = |table: &usize| implied(&branches, |part| self.tables(part).iter().eq([table]));
        let filters = conjunct.tables.iter().filter_map(of);
        filters.map(|expr| self.conjunct(expr)).collect()
    }
}

/// A conjunct over the numbered columns, and the tables that it references.
struct Conjunct {
    expr: Expr,
    tables: BTreeSet<usize>,
}

/// How well conditions connect a table to those that are already joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    None,
    /// A condition without a key, so all pairs are compared.
    Condition,
    /// An equality, or a comparison of the event times.
    Key,
}

/// The state of join ordering for one FROM.
struct JoinOrder<'a> {
    numbering: Numbering,
    /// The tables that are not joined yet, by written position.
    waiting: Vec<Option<FromItem<'a>>>,
    /// The conditions that belong to the join of one table.
    own: Vec<Vec<Conjunct>>,
    /// The conditions of WHERE and of inner joins: each is applied at the first inner join that has its tables.
    pool: Vec<Conjunct>,
    /// The conditions that are applied after all joins.
    last: Vec<Expr>,
    /// The tables up to this position are joined in the written order, without the pool.
    fixed: usize,
    /// Which tables have an event time.
    timed: Vec<bool>,
    /// The position of each numbered column in the join's output.
    places: Vec<usize>,
}

impl<'a> JoinOrder<'a> {
    fn new(parts: Vec<FromItem<'a>>, condition: Option<&Ast>, timed: Vec<bool>) -> Result<JoinOrder<'a>, PlanError> {
        // Version 1 keeps the written order, and takes join keys from WHERE only if all joins are inner ones.
        let is_old = compat::is_version_1();
        let fixed = match is_old && parts.iter().any(|part| part.outer != JoinKind::Inner) {
            true => parts.len(),
            false => parts.iter().rposition(FromItem::pads_left).unwrap_or(0),
        };
        let simplified = |conditions: Vec<Expr>| if is_old { conditions } else { factored(conditions) };
        let (mut numbering, mut own, mut shared) = (Numbering::default(), Vec::new(), Vec::new());
        for (place, part) in parts.iter().enumerate() {
            let mut on = simplified(numbering.add(part)?);
            if !is_old && place > fixed && part.outer == JoinKind::Inner && part.versions.is_none() {
                shared.append(&mut on);
            }
            own.push(on.into_iter().map(|expr| numbering.conjunct(expr)).collect());
        }
        if let Some(ast) = condition {
            let mut filters = Vec::new();
            conjuncts(Binder::new(&numbering.columns).condition(ast)?, &mut filters);
            shared.extend(simplified(filters));
        }
        // A random condition samples the joined rows, so it is applied last.
        let samples = |expr: &Expr| !is_old && is_random(expr) && equated(expr).is_none();
        let (last, shared): (Vec<Expr>, Vec<Expr>) = shared.into_iter().partition(samples);
        let mut pool: Vec<Conjunct> = shared.into_iter().map(|expr| numbering.conjunct(expr)).collect();
        if !is_old {
            let implied: Vec<Conjunct> = pool.iter().flat_map(|conjunct| numbering.implied(conjunct)).collect();
            pool.extend(implied);
        }
        Ok(JoinOrder {
            places: vec![0; numbering.ends.last().copied().unwrap_or(0)],
            waiting: parts.into_iter().map(Some).collect(),
            numbering,
            own,
            pool,
            last,
            fixed,
            timed,
        })
    }

    /// Returns true if a conjunct references only joined tables and `table`.
    fn is_ready(&self, conjunct: &Conjunct, table: usize) -> bool {
        let mut tables = conjunct.tables.iter();
        tables.all(|other| *other == table || self.waiting[*other].is_none())
    }

    /// Chooses the next table. A table for which `has_one_row` is true does not multiply rows, so it needs no
    /// condition.
    fn next(&self, has_one_row: impl Fn(usize) -> bool) -> Option<usize> {
        let first = self.waiting.iter().position(Option::is_some)?;
        if first <= self.fixed || compat::is_version_1() {
            return Some(first);
        }
        let mut best = (first, Link::None);
        for (table, part) in self.waiting.iter().enumerate() {
            let Some(part) = part else { continue };
            let own = &self.own[table];
            let can_move = part.versions.is_none() && own.iter().all(|conjunct| self.is_ready(conjunct, table));
            if table != first && !can_move {
                continue;
            }
            let shared = self.pool.iter().filter(|_| part.outer == JoinKind::Inner);
            let links = own.iter().chain(shared).map(|conjunct| self.link(conjunct, table));
            match links.max().unwrap_or(Link::None) {
                Link::Key => return Some(table),
                _ if has_one_row(part.relation.node) => return Some(table),
                link if link > best.1 => best = (table, link),
                _ => {}
            }
        }
        Some(best.0)
    }

    fn link(&self, conjunct: &Conjunct, table: usize) -> Link {
        if conjunct.tables.len() < 2 || !conjunct.tables.contains(&table) || !self.is_ready(conjunct, table) {
            return Link::None;
        }
        let splits = |(one, other): (&Expr, &Expr)| {
            let (one, other) = (self.numbering.tables(one), self.numbering.tables(other));
            let is_split = |own: &BTreeSet<usize>, rest: &BTreeSet<usize>| {
                own.iter().eq([&table]) && !rest.is_empty() && !rest.contains(&table)
            };
            is_split(&one, &other) || is_split(&other, &one)
        };
        let compares_times = matches!(conjunct.expr.as_call(), Some((Function::Compare(_), [one, _])) if *one.data_type() == EVENT_TIME)
            && conjunct.tables.iter().all(|table| self.timed[*table]);
        let has_key = |branch: &Vec<Expr>| branch.iter().filter_map(equated).any(splits);
        match compares_times || branches(&conjunct.expr).iter().all(has_key) {
            true => Link::Key,
            false => Link::Condition,
        }
    }

    /// Removes a table whose columns will follow `width` others, and returns it with its join conditions.
    fn take(&mut self, table: usize, width: usize) -> (FromItem<'a>, Vec<Expr>) {
        let mut part = self.waiting[table].take().expect("each table is joined once");
        for (place, number) in (width..).zip(self.numbering.numbers(table)) {
            self.places[number] = place;
        }
        let mut on = std::mem::take(&mut self.own[table]);
        if table > self.fixed && part.outer == JoinKind::Inner {
            let pool = std::mem::take(&mut self.pool).into_iter();
            let (now, later): (Vec<_>, Vec<_>) = pool.partition(|conjunct| self.is_ready(conjunct, table));
            on.extend(now);
            self.pool = later;
        }
        part.versions = part.versions.map(|time| self.placed(&time));
        (part, on.iter().map(|conjunct| self.placed(&conjunct.expr)).collect())
    }

    /// Rewrites an expression over the numbered columns to the column order of the joins.
    fn placed(&self, expr: &Expr) -> Expr {
        expr.moved(&|number| self.places[number])
    }
}

impl Planner {
    /// Joins one or more tables and applies the WHERE condition.
    pub(super) fn joined(
        &mut self,
        parts: Vec<FromItem<'_>>,
        condition: Option<&Ast>,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let is_timed = |part: &FromItem<'_>| self.nodes[part.relation.node].event_time.is_some();
        let timed = parts.iter().map(is_timed).collect();
        let mut joining = JoinOrder::new(parts, condition, timed)?;
        let (first, _) = joining.take(0, 0);
        let first = self
            .materialize_deferred(first.relation, scope)
            .map_err(|error| error.or_at(first.span))?;
        let mut left = Joined::new(first);
        while let Some(table) = joining.next(|node| self.has_one_row(node)) {
            let (part, on) = joining.take(table, left.exprs.len());
            let right = self
                .materialize_deferred(part.relation, scope)
                .map_err(|error| error.or_at(part.span))?;
            left = match &part.versions {
                None => self.join(left, right, part.outer, on, part.span, scope)?,
                Some(time) => self.version_join(left, right, part.outer, on, (time, part.span), scope)?,
            };
        }
        let over = |expr: &Expr| left.over(&joining.placed(expr));
        let filters = joining.pool.iter().map(|conjunct| &conjunct.expr).chain(&joining.last);
        let node = self.filter(left.node, filters.map(over).collect(), scope)?;
        let columns = joining.numbering.columns.iter().map(|column| Column {
            expr: over(&column.expr),
            ..column.clone()
        });
        Ok(Relation::new(node, columns.collect(), left.windows.clone()))
    }
}
