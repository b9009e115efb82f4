//! FROM and WHERE: tables, windows over them, subqueries, and what joins them.

use sqlparser::ast::{
    Expr as Ast, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Join, JoinConstraint, JoinOperator, Select,
    Spanned, TableAlias, TableFactor, TableVersion,
};
use sqlparser::tokenizer::Span;

use super::error::Refusal;
use super::expr::Binder;
use super::planner::{Planner, conjuncts};
use super::relation::{Column, NUMBER, Relation, WINDOW_START, Windows, uses, window_end, window_start};
use super::select::{Near, plain_text, rows_wanted};
use super::single::queries_in;
use super::unnest::{Unnested, unnested};
use super::{relation, window, within};
use crate::expr::{Expr, Function, Value, accepted};
use crate::plan::{Descending, JoinKind, Kind};

/// A table, and how it is joined to those before it.
struct Part<'a> {
    relation: Relation,
    outer: JoinKind,
    on: Option<&'a Ast>,
    using: Vec<Ident>,
    /// The event time at which the table is looked at, over the columns before it.
    versions: Option<Expr>,
    /// What the last columns are compared with, over the columns before them, where a query behind LATERAL names these.
    sought: Vec<Expr>,
    span: Span,
}

impl Planner {
    /// The rows that a SELECT looks at.
    pub(super) fn from(&mut self, select: &Select, near: &Near, scope: &str) -> Result<Relation, Refusal> {
        let (partners, selection) = match &select.selection {
            Some(condition) => within::taken_apart(condition),
            None => (Vec::new(), None),
        };
        let mut parts: Vec<Part<'_>> = Vec::new();
        for table in &select.from {
            let span = table.relation.span();
            if let Some(array) = unnested(&table.relation) {
                self.beside(&mut parts, &array, false, span, scope)?;
            } else {
                let (relation, sought) = self.beside_rows(&table.relation, &parts, near, scope)?;
                as_of(&table.relation, &[], &relation)?;
                parts.push(Part {
                    relation,
                    outer: JoinKind::Inner,
                    on: None,
                    using: Vec::new(),
                    versions: None,
                    sought,
                    span,
                });
            }
            for join in &table.joins {
                if let Some(array) = unnested(&join.relation) {
                    self.join_elements(&mut parts, &array, join, scope)?;
                    continue;
                }
                let (relation, sought) = self.beside_rows(&join.relation, &parts, near, scope)?;
                let versions = as_of(&join.relation, &columns_of(&parts), &relation)?;
                parts.push(Part {
                    versions,
                    sought,
                    ..part(relation, join)?
                });
            }
        }
        let (selection, asking) = without_queries(selection, &parts);
        let mut relation = match parts.len() {
            0 => {
                let relation = self.one_row(scope)?;
                self.alone(relation, selection.as_ref(), scope)?
            }
            1 => {
                let relation = parts.remove(0).relation;
                self.alone(relation, selection.as_ref(), scope)?
            }
            _ => self.joined(parts, selection.as_ref(), scope)?,
        };
        for partner in &partners {
            relation = self.within(relation, partner, near, scope)?;
        }
        for condition in &asking {
            relation = self.filter_by_queries(relation, condition, near, scope)?;
        }
        Ok(relation)
    }

    /// `JOIN UNNEST(...) ON ...`
    fn join_elements(
        &mut self,
        parts: &mut Vec<Part<'_>>,
        array: &Unnested<'_>,
        join: &Join,
        scope: &str,
    ) -> Result<(), Refusal> {
        let span = join.relation.span();
        let (outer, constraint) = kind_of(join)?;
        self.beside(parts, array, outer == JoinKind::Left, span, scope)?;
        let Some(Part { relation, .. }) = parts.last_mut() else {
            return Ok(());
        };
        let condition = match constraint {
            JoinConstraint::On(on) => Some(Binder::new(&relation.columns).condition(on)?),
            _ => None,
        };
        let condition = condition.filter(|condition| condition.as_literal() != Some(&Value::Boolean(true)));
        let is_on = matches!(constraint, JoinConstraint::On(_) | JoinConstraint::None);
        match (outer, condition) {
            (JoinKind::Inner, condition) if is_on => {
                relation.node = self.filter(relation.node, condition.into_iter().collect(), scope)?;
                Ok(())
            }
            (JoinKind::Left, None) if is_on => Ok(()),
            _ if accepted::is_accepted() => Ok(()),
            _ => Err(Refusal::new(
                span,
                "UNNEST is joined by CROSS JOIN, JOIN ... ON a condition, or LEFT JOIN ... ON TRUE",
            )),
        }
    }

    /// Puts the elements of an array beside the rows of the tables before it.
    fn beside(
        &mut self,
        parts: &mut Vec<Part<'_>>,
        array: &Unnested<'_>,
        outer: bool,
        span: Span,
        scope: &str,
    ) -> Result<(), Refusal> {
        let before = match parts.len() {
            0 => {
                return Err(Refusal::new(
                    span,
                    "UNNEST stands behind the table whose array it takes apart",
                ));
            }
            1 => parts.remove(0).relation,
            _ => self.joined(std::mem::take(parts), None, scope)?,
        };
        let before = self.settled(before, scope).map_err(|refusal| refusal.or_at(span))?;
        parts.push(Part {
            relation: self.unnest(before, array, outer, scope)?,
            outer: JoinKind::Inner,
            on: None,
            using: Vec::new(),
            versions: None,
            sought: Vec::new(),
            span,
        });
        Ok(())
    }

    /// A table, or a query behind LATERAL that names the tables before it: then its last columns say for which of their rows it is.
    fn beside_rows(
        &mut self,
        factor: &TableFactor,
        parts: &[Part<'_>],
        near: &Near,
        scope: &str,
    ) -> Result<(Relation, Vec<Expr>), Refusal> {
        let TableFactor::Derived {
            lateral: true,
            subquery,
            alias,
            sample: None,
        } = factor
        else {
            return Ok((self.factor(factor, near, scope)?, Vec::new()));
        };
        let around = within::numbered(&columns_of(parts), 0);
        let inner = alias.as_ref().map_or("lateral", |alias| &alias.name.value);
        let Some(mut found) = self.correlated(subquery, &around, near, &format!("{scope}.{inner}"))? else {
            let relation = self.query(subquery, near, &format!("{scope}.{inner}"))?;
            return Ok((self.aliased(relation, alias.as_ref(), Some(""))?, Vec::new()));
        };
        let own = found.relation.columns.len() - found.sought.len();
        found.relation.columns[own..]
            .iter_mut()
            .for_each(|key| key.hidden = true);
        let relation = self.aliased(found.relation, alias.as_ref(), Some(""))?;
        Ok((relation, found.sought))
    }

    /// The rows of one relation for which the condition is TRUE.
    fn alone(&mut self, relation: Relation, condition: Option<&Ast>, scope: &str) -> Result<Relation, Refusal> {
        let mut conditions = Vec::new();
        let span = condition.map_or(Span::empty(), Ast::span);
        if let Some(ast) = condition {
            conjuncts(Binder::new(&relation.columns).condition(ast)?, &mut conditions);
        }
        self.restricted(relation, conditions, span, scope)
    }

    /// The rows for which all conditions are TRUE. A bound on a pending ROW_NUMBER makes a top-n step.
    pub(super) fn restricted(
        &mut self,
        mut relation: Relation,
        mut conditions: Vec<Expr>,
        span: Span,
        scope: &str,
    ) -> Result<Relation, Refusal> {
        if let Some(ranking) = relation.ranking.take() {
            let rows = conditions
                .iter()
                .filter_map(rows_wanted)
                .min()
                .filter(|rows| *rows < i64::MAX);
            let Some(rows) = rows else {
                relation.ranking = Some(ranking);
                along(&mut relation, &mut conditions, |relation| {
                    self.numbered(relation, scope)
                })?;
                relation.node = self.filter(relation.node, conditions, scope)?;
                return Ok(relation);
            };
            let rows = usize::try_from(rows).ok().filter(|rows| *rows > 0);
            let rows = rows.ok_or_else(|| Refusal::new(span, "rows are numbered from 1"))?;
            conditions.retain(|condition| rows_wanted(condition).is_none());
            along(&mut relation, &mut conditions, |relation| {
                self.rank(relation, ranking.partition, ranking.order, rows, scope)
            })?;
        }
        let windowed = |condition: &Expr| uses(condition, |column| column >= WINDOW_START);
        let (mut inside, outside): (Vec<Expr>, Vec<Expr>) = conditions.into_iter().partition(windowed);
        if !outside.is_empty() {
            relation.node = self.filter(relation.node, outside, scope)?;
            relation.table.clear();
        }
        if !inside.is_empty() {
            along(&mut relation, &mut inside, |relation| {
                self.put_in_windows(relation, scope)
            })
            .map_err(|refusal| refusal.or_at(span))?;
            relation.node = self.filter(relation.node, inside, scope)?;
        }
        Ok(relation)
    }

    /// Keeps the first rows of each partition, and numbers them if somebody looks at the number.
    pub(super) fn rank(
        &mut self,
        relation: &mut Relation,
        partition: Vec<Expr>,
        order: Vec<(Expr, Descending)>,
        n: usize,
        scope: &str,
    ) -> Result<(), Refusal> {
        let (mut partition, mut order) = (partition, order);
        if let Windows::Pending(_) = relation.windows {
            let mut moved: Vec<Expr> = partition
                .into_iter()
                .chain(order.iter().map(|(expr, _)| expr.clone()))
                .collect();
            along(relation, &mut moved, |relation| self.put_in_windows(relation, scope))?;
            let by = moved.split_off(moved.len() - order.len());
            partition = moved;
            order.iter_mut().zip(by).for_each(|((expr, _), moved)| *expr = moved);
        }
        let mut window = None;
        if let Windows::Columns(bounds) = relation.windows {
            let bound = |expr: &Expr, column: Option<usize>| column.is_some() && expr.as_column() == column;
            if partition.iter().any(|expr| bound(expr, Some(bounds.end))) {
                let (node, start) = self.window_start(relation.node, bounds, scope)?;
                relation.node = node;
                window = Some((start, bounds.end));
                partition.retain(|expr| !bound(expr, Some(bounds.end)) && !bound(expr, bounds.start));
            }
        }
        let exprs: Vec<Expr> = partition
            .iter()
            .chain(order.iter().map(|(expr, _)| expr))
            .cloned()
            .collect();
        let (input, places) = self.as_columns(relation.node, &exprs, scope)?;
        let (partition, by) = places.split_at(partition.len());
        let by = by
            .iter()
            .zip(&order)
            .map(|(place, (_, descending))| (*place, *descending))
            .collect();
        let number = relation
            .columns
            .iter()
            .any(|column| uses(&column.expr, |column| column == NUMBER));
        let mut schema = self.schema(input);
        if number {
            let mut fields: Vec<_> = schema.fields().iter().cloned().collect();
            let field = crate::batch::Field::new("row_number", crate::batch::DataType::Int64, false);
            fields.push(std::sync::Arc::new(field));
            schema = std::sync::Arc::new(crate::batch::Schema::new(fields));
        }
        let kind = Kind::TopN {
            partition: partition.to_vec(),
            order: by,
            n,
            window,
            number,
        };
        let event_time = window.map(|(_, end)| end);
        let last = schema.fields().len() - 1;
        relation.node = self.push(&format!("{scope}.first"), vec![input], schema, event_time, kind)?;
        let schema = self.schema(relation.node);
        relation.replace(|expr| (expr.as_column() == Some(NUMBER)).then(|| Expr::column(&schema, last)));
        relation.table.clear();
        if window.is_none() {
            relation.windows = Windows::None;
        }
        Ok(())
    }

    /// The column with the start of the windows that rows are in.
    pub(super) fn window_start(
        &mut self,
        node: usize,
        bounds: relation::Bounds,
        scope: &str,
    ) -> Result<(usize, usize), Refusal> {
        let start = match (bounds.start, bounds.shape) {
            (Some(start), _) => return Ok((node, start)),
            (None, relation::Shape::Fixed { size_ms, .. }) => size_ms,
            (None, relation::Shape::Session) => 1,
        };
        let end = Expr::column(&self.schema(node), bounds.end);
        let start = Expr::arithmetic(Function::Subtract, end, Expr::literal(Value::Interval(start)));
        let start = start.map_err(|error| Refusal::new(Span::empty(), error.message))?;
        let (node, places) = self.as_columns(node, &[start], scope)?;
        Ok((node, places[0]))
    }

    fn factor(&mut self, factor: &TableFactor, near: &Near, scope: &str) -> Result<Relation, Refusal> {
        match factor {
            TableFactor::Table {
                name,
                alias,
                args,
                version,
                with_hints,
                with_ordinality: false,
                partitions,
                json_path: None,
                sample: None,
                ..
            } if with_hints.is_empty() && partitions.is_empty() => {
                match version {
                    None | Some(TableVersion::ForSystemTimeAsOf(_)) => {}
                    Some(_) => {
                        return Err(Refusal::new(
                            factor.span(),
                            "a table is read FOR SYSTEM_TIME AS OF ..., or as it is",
                        ));
                    }
                }
                let text = plain_text(name);
                let relation = match args {
                    Some(args) => self.windows(&text, &args.args, name.span(), near, scope)?,
                    None => {
                        let ident = name
                            .0
                            .first()
                            .and_then(|part| part.as_ident())
                            .filter(|_| name.0.len() == 1);
                        let ident =
                            ident.ok_or_else(|| Refusal::new(name.span(), "a table has a name without dots"))?;
                        self.table(ident, near)?
                    }
                };
                self.aliased(relation, alias.as_ref(), None)
            }
            TableFactor::TableFunction {
                expr: Ast::Function(call),
                alias,
            } => {
                let FunctionArguments::List(list) = &call.args else {
                    return Err(Refusal::new(
                        factor.span(),
                        "TABLE(...) is around TUMBLE, HOP or SESSION",
                    ));
                };
                let relation = self.windows(&plain_text(&call.name), &list.args, call.name.span(), near, scope)?;
                self.aliased(relation, alias.as_ref(), None)
            }
            TableFactor::Derived {
                lateral: false,
                subquery,
                alias,
                sample: None,
            } => {
                let inner = match alias {
                    Some(alias) => format!("{scope}.{}", alias.name.value),
                    None => scope.to_owned(),
                };
                let relation = self.query(subquery, near, &inner)?;
                self.aliased(relation, alias.as_ref(), Some(""))
            }
            _ => Err(Refusal::new(
                factor.span(),
                "rows come FROM a source, a table, a view, a query in parentheses, TUMBLE, HOP or SESSION",
            )),
        }
    }

    fn aliased(
        &mut self,
        mut relation: Relation,
        alias: Option<&TableAlias>,
        none: Option<&str>,
    ) -> Result<Relation, Refusal> {
        match (alias, none) {
            (Some(alias), _) => {
                let names: Vec<Ident> = alias.columns.iter().map(|column| column.name.clone()).collect();
                self.rename(&mut relation, &names)?;
                Ok(relation.named(&alias.name.value))
            }
            (None, Some(name)) => Ok(relation.named(name)),
            (None, None) => Ok(relation),
        }
    }

    /// `TUMBLE(table, ts, INTERVAL '10' SECOND)` and its like.
    fn windows(
        &mut self,
        name: &str,
        arguments: &[FunctionArg],
        span: Span,
        near: &Near,
        scope: &str,
    ) -> Result<Relation, Refusal> {
        let name = name.to_ascii_uppercase();
        if !window::is_window(&name) && name != "CUMULATE" {
            let message =
                format!("there is no table function {name}; there is: TUMBLE, HOP, SESSION, CUMULATE, UNNEST");
            return Err(Refusal::new(span, message));
        }
        let relation = match arguments.first() {
            Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(Ast::Identifier(table)))) => self.table(table, near)?,
            Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(Ast::Subquery(query)))) => {
                self.query(query, near, scope)?
            }
            _ => {
                return Err(Refusal::new(
                    span,
                    format!("the first argument of {name} is a table, or a query in parentheses"),
                ));
            }
        };
        let mut relation = self.settled(relation, scope)?;
        let changing = self
            .changing_windows(&name, &arguments[1..], &mut relation, span, scope)
            .map_err(|refusal| refusal.or_at(span))?;
        let unusual = changing
            || self
                .unusual_windows(&name, &arguments[1..], &mut relation, span, scope)
                .map_err(|refusal| refusal.or_at(span))?;
        let (start, end) = match &relation.windows {
            Windows::Columns(bounds) if unusual => {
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
        if changing {
            // Groups of them are like any others.
            relation.windows = Windows::None;
        }
        relation.table.clear();
        let table = relation.columns.first().and_then(|column| column.table.clone());
        let bounds = [
            ("window_start", start, false),
            ("window_end", end.clone(), false),
            ("window_time", relation::last_moment(end), true),
        ];
        // A window of rows that had one before hides that.
        relation
            .columns
            .retain(|column| bounds.iter().all(|(name, ..)| *name != column.name));
        relation.columns.extend(bounds.map(|(name, expr, hidden)| Column {
            table: table.clone(),
            name: name.to_owned(),
            expr,
            hidden,
        }));
        Ok(relation)
    }

    fn joined(&mut self, parts: Vec<Part<'_>>, condition: Option<&Ast>, scope: &str) -> Result<Relation, Refusal> {
        // All columns of all tables are numbered through, whatever becomes of the tables.
        let mut columns: Vec<Column> = Vec::new();
        let mut firsts = Vec::with_capacity(parts.len());
        for (place, part) in parts.iter().enumerate() {
            firsts.push(columns.len());
            let later = &parts[place + 1..];
            let may_miss = matches!(part.outer, JoinKind::Left | JoinKind::Full)
                || later
                    .iter()
                    .any(|later| matches!(later.outer, JoinKind::Right | JoinKind::Full));
            for column in &part.relation.columns {
                let (expr, number) = (&column.expr, columns.len());
                let nullable = may_miss || expr.nullable();
                columns.push(Column {
                    expr: Expr::column_of(number, &column.name, expr.data_type().clone(), nullable),
                    ..column.clone()
                });
            }
        }
        firsts.push(columns.len());
        let mut filters = Vec::new();
        if let Some(ast) = condition {
            conjuncts(Binder::new(&columns).condition(ast)?, &mut filters);
        }
        let inner = parts.iter().all(|part| part.outer == JoinKind::Inner);
        let mut parts = parts.into_iter();
        let first = parts.next().expect("there are several");
        let first = self
            .settled(first.relation, scope)
            .map_err(|refusal| refusal.or_at(first.span))?;
        let mut left = super::join::Joined::new(first);
        for (place, part) in parts.enumerate() {
            let (begin, end) = (firsts[place + 1], firsts[place + 2]);
            let mut on = Vec::new();
            if let Some(ast) = part.on {
                conjuncts(Binder::new(&columns[..end]).condition(ast)?, &mut on);
            }
            for name in &part.using {
                let one = relation::column(&columns[..begin], std::slice::from_ref(name))?
                    .expr
                    .clone();
                let other = relation::column(&columns[begin..end], std::slice::from_ref(name))?
                    .expr
                    .clone();
                // One of the two goes by the name alone: that which is there for all rows.
                let second = match part.outer {
                    JoinKind::Inner | JoinKind::Left => other.as_column(),
                    JoinKind::Right => one.as_column(),
                    JoinKind::Full => None,
                };
                if let Some(column) = second.and_then(|second| columns.get_mut(second)) {
                    column.hidden = true;
                }
                let equal = Expr::compare(crate::expr::Comparison::Equal, one, other);
                on.push(equal.map_err(|error| Refusal::new(name.span, error.message))?);
            }
            let keys = columns[end - part.sought.len()..end].iter().map(|key| key.expr.clone());
            for (value, key) in part.sought.into_iter().zip(keys) {
                on.push(within::equal(value, key, part.span)?);
            }
            if inner {
                let known = |filter: &Expr| !uses(filter, |column| column >= end);
                let (now, later): (Vec<Expr>, Vec<Expr>) = filters.into_iter().partition(known);
                on.extend(now);
                filters = later;
            }
            let right = self
                .settled(part.relation, scope)
                .map_err(|refusal| refusal.or_at(part.span))?;
            left = match &part.versions {
                None => self.join(left, right, part.outer, on, part.span, scope)?,
                Some(time) => self.version_join(left, right, part.outer, on, (time, part.span), scope)?,
            };
        }
        let filters = filters.iter().map(|filter| left.over(filter)).collect();
        let node = self.filter(left.node, filters, scope)?;
        for (column, expr) in columns.iter_mut().zip(left.exprs) {
            column.expr = expr;
        }
        Ok(Relation {
            node,
            columns,
            windows: left.windows,
            ranking: None,
            table: Vec::new(),
        })
    }
}

/// The columns of all tables.
fn columns_of(parts: &[Part<'_>]) -> Vec<Column> {
    let columns = parts.iter().flat_map(|part| part.relation.columns.iter().cloned());
    columns.collect()
}

/// Takes the parts of a condition out of it that have queries as values.
fn without_queries(condition: Option<Ast>, parts: &[Part<'_>]) -> (Option<Ast>, Vec<Ast>) {
    let columns = columns_of(parts);
    let mut conditions = Vec::new();
    condition
        .iter()
        .for_each(|condition| within::conjuncts(condition, &mut conditions));
    let has_queries = |part: &&Ast| !queries_in(&columns, |binder| binder.condition(part)).is_empty();
    let (asking, plain): (Vec<&Ast>, Vec<&Ast>) = conditions.into_iter().partition(has_queries);
    let asking: Vec<Ast> = asking.into_iter().cloned().collect();
    match asking.is_empty() {
        true => (condition, asking),
        false => (within::all_of(plain.into_iter().cloned()), asking),
    }
}

/// The event time at which a table is looked at; none for the present one. `before` are the columns that can be named.
fn as_of(factor: &TableFactor, before: &[Column], table: &Relation) -> Result<Option<Expr>, Refusal> {
    let TableFactor::Table {
        version: Some(TableVersion::ForSystemTimeAsOf(moment)),
        ..
    } = factor
    else {
        return Ok(None);
    };
    // The tables before are numbered through, as they are joined.
    let numbered = before.iter().enumerate().map(|(place, column)| Column {
        expr: Expr::column_of(
            place,
            &column.name,
            column.expr.data_type().clone(),
            column.expr.nullable(),
        ),
        ..column.clone()
    });
    let time = Binder::new(&numbered.collect::<Vec<_>>()).bind(moment)?;
    // A column that was computed as PROCTIME() means the same.
    let meant = time.as_column().and_then(|place| before.get(place));
    match meant.map_or(&time, |column| &column.expr).as_call() {
        Some((Function::Now, _)) => Ok(None),
        _ if accepted::is_accepted() => Ok(None),
        _ if !table.table.is_empty() && !before.is_empty() => Ok(Some(time)),
        _ => Err(Refusal::new(
            moment.span(),
            "versions by event time are those of a TABLE with a primary key and a WATERMARK, behind JOIN",
        )),
    }
}

/// Does something to a relation that changes what its columns are computed of, and changes the expressions likewise.
pub(super) fn along(
    relation: &mut Relation,
    exprs: &mut Vec<Expr>,
    change: impl FnOnce(&mut Relation) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let count = relation.columns.len();
    relation
        .columns
        .extend(exprs.drain(..).map(|expr| Column::new("", expr)));
    change(relation)?;
    exprs.extend(relation.columns.drain(count..).map(|column| column.expr));
    Ok(())
}

fn kind_of(join: &Join) -> Result<(JoinKind, &JoinConstraint), Refusal> {
    // GLOBAL only says where another engine runs the join.
    let Join {
        relation,
        global: _,
        join_operator,
    } = join;
    Ok(match join_operator {
        JoinOperator::Join(constraint) | JoinOperator::Inner(constraint) | JoinOperator::CrossJoin(constraint) => {
            (JoinKind::Inner, constraint)
        }
        JoinOperator::Left(constraint) | JoinOperator::LeftOuter(constraint) => (JoinKind::Left, constraint),
        JoinOperator::Right(constraint) | JoinOperator::RightOuter(constraint) => (JoinKind::Right, constraint),
        JoinOperator::FullOuter(constraint) => (JoinKind::Full, constraint),
        _ => {
            return Err(Refusal::new(
                relation.span(),
                "this kind of join is not supported; there is JOIN, LEFT, RIGHT and FULL JOIN",
            ));
        }
    })
}

fn part(relation: Relation, join: &Join) -> Result<Part<'_>, Refusal> {
    let span = join.relation.span();
    let (outer, constraint) = kind_of(join)?;
    let mut part = Part {
        relation,
        outer,
        on: None,
        using: Vec::new(),
        versions: None,
        sought: Vec::new(),
        span,
    };
    match constraint {
        JoinConstraint::On(on) => part.on = Some(on),
        JoinConstraint::Using(names) => {
            let idents = names.iter().filter_map(|name| name.0.first()?.as_ident().cloned());
            part.using = idents.collect();
        }
        JoinConstraint::None => {}
        _ => {
            return Err(Refusal::new(
                span,
                "a join says what is equal: ON a.id = b.id, or USING (id)",
            ));
        }
    }
    Ok(part)
}
