//! Rows of several queries together: UNION, EXCEPT and INTERSECT.

use std::sync::Arc;

use sqlparser::ast::{SetExpr, SetOperator, SetQuantifier, Spanned, Values};
use sqlparser::tokenizer::Span;

use super::aggregate::AggregateCall;
use super::builder::Planner;
use super::column_type::storable;
use super::error::Refusal;
use super::group::Named;
use super::relation::{AGGREGATES, Column, Relation, Windows, number};
use super::select::Near;
use crate::batch::{DataType, Field, Schema};
use crate::expr::{Comparison, Expr, Value, common_type, type_name};
use crate::plan::Kind;

impl Planner {
    /// One SELECT, or what joins several.
    pub(super) fn set(&mut self, body: &SetExpr, near: &Near, scope: &str) -> Result<Relation, Refusal> {
        let (op, set_quantifier, sides) = match body {
            SetExpr::Select(select) => return self.select(select, &[], near, scope),
            SetExpr::Query(query) => return self.query(query, near, scope),
            // ROW(...) and VALUE are other spellings of the same.
            SetExpr::Values(Values {
                explicit_row: _,
                value_keyword: _,
                rows,
            }) => return self.values(rows, body.span(), scope),
            SetExpr::SetOperation {
                op,
                set_quantifier,
                left,
                right,
            } => (op, *set_quantifier, [&**left, &**right]),
            SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_) | SetExpr::Table(_) => {
                return Err(Refusal::new(body.span(), "a query begins with SELECT, VALUES or WITH"));
            }
        };
        let all = match set_quantifier {
            SetQuantifier::All => true,
            SetQuantifier::None | SetQuantifier::Distinct => false,
            SetQuantifier::ByName | SetQuantifier::AllByName | SetQuantifier::DistinctByName => {
                let message = format!("columns are joined by their places: {op}, or {op} ALL");
                return Err(Refusal::new(body.span(), message));
            }
        };
        match op {
            SetOperator::Union => {}
            SetOperator::Intersect => return self.compared(sides, true, all, body.span(), near, scope),
            SetOperator::Except | SetOperator::Minus => {
                return self.compared(sides, false, all, body.span(), near, scope);
            }
        }
        let mut parts = Vec::new();
        self.parts(body, set_quantifier, near, scope, &mut parts)?;
        let mut relation = self.union(parts, body.span(), scope)?;
        if !all {
            self.distinct(&mut relation, scope)?;
        }
        Ok(relation)
    }

    /// The rows that are on both sides, or on the left one alone. They are put together, each with its side, and grouped by all
    /// that they have.
    fn compared(
        &mut self,
        sides: [&SetExpr; 2],
        is_both: bool,
        all: bool,
        span: Span,
        near: &Near,
        scope: &str,
    ) -> Result<Relation, Refusal> {
        let mut parts = Vec::new();
        for (side, body) in (0..).zip(sides) {
            let relation = self.set(body, near, scope)?;
            let mut relation = self
                .materialize_deferred(relation, scope)
                .map_err(|refusal| refusal.or_at(body.span()))?;
            relation.columns.retain(|column| !column.hidden);
            if all {
                // The second of some equal rows has the second of the other side as its like.
                let by = relation.columns.iter().map(|column| column.expr.clone()).collect();
                relation.columns.push(Column::new("number", number()));
                self.rank(&mut relation, by, Vec::new(), usize::MAX, scope)?;
            }
            relation
                .columns
                .push(Column::new("side", Expr::literal(Value::Int(side))));
            parts.push(relation);
        }
        let mut relation = self.union(parts, span, scope)?;
        let side = relation.columns.pop().map(|column| column.expr);
        let by: Vec<Expr> = relation.columns.iter().map(|column| column.expr.clone()).collect();
        let bound = |name: &str| -> Result<Named, Refusal> {
            let wanted = AggregateCall::new(name, side.iter().cloned().collect(), false, None);
            let wanted = wanted.map_err(|message| Refusal::new(span, message))?;
            Ok((name.to_lowercase(), wanted))
        };
        let grouped = self
            .group(&relation, Some(by), &[bound("MIN")?, bound("MAX")?], scope)
            .map_err(|refusal| refusal.or_at(span))?;
        let refuse = |message: String| Refusal::new(span, message);
        for column in &mut relation.columns {
            column.expr = grouped.rewritten(&column.expr).map_err(refuse)?;
        }
        let of = |place: usize| {
            let aggregate = Expr::column_of(AGGREGATES + place, "side", DataType::Int32, true);
            grouped.rewritten(&aggregate).map_err(refuse)
        };
        let (first, last) = (of(0)?, of(1)?);
        let condition = match is_both {
            true => Expr::compare(Comparison::Less, first, last),
            false => Expr::compare(Comparison::Equal, last, Expr::literal(Value::Int(0))),
        };
        let condition = condition.map_err(|error| refuse(error.message))?;
        relation.node = self.filter(grouped.node, vec![condition], scope)?;
        relation.windows = grouped.windows;
        if all {
            relation.columns.pop();
        }
        Ok(relation)
    }

    /// The queries that a chain of equal UNIONs joins.
    fn parts(
        &mut self,
        body: &SetExpr,
        wanted: SetQuantifier,
        near: &Near,
        scope: &str,
        parts: &mut Vec<Relation>,
    ) -> Result<(), Refusal> {
        if let SetExpr::SetOperation {
            op: SetOperator::Union,
            set_quantifier,
            left,
            right,
        } = body
            && *set_quantifier == wanted
        {
            self.parts(left, wanted, near, scope, parts)?;
            return self.parts(right, wanted, near, scope, parts);
        }
        let relation = self.set(body, near, scope)?;
        let relation = self
            .materialize_deferred(relation, scope)
            .map_err(|refusal| refusal.or_at(body.span()))?;
        parts.push(relation);
        Ok(())
    }

    pub(super) fn union(&mut self, parts: Vec<Relation>, span: Span, scope: &str) -> Result<Relation, Refusal> {
        let shown: Vec<Vec<&Column>> = parts.iter().map(|part| part.shown().collect()).collect();
        let mut fields = Vec::new();
        for (place, column) in shown[0].iter().enumerate() {
            let (mut common, mut nullable) = (column.expr.data_type().clone(), false);
            for columns in &shown {
                if columns.len() != shown[0].len() {
                    let message = format!("one side has {} columns, another {}", shown[0].len(), columns.len());
                    return Err(Refusal::new(span, message));
                }
                let other = columns[place].expr.data_type();
                common = common_type(&common, other).ok_or_else(|| {
                    let (one, other) = (type_name(&common), type_name(other));
                    Refusal::new(
                        span,
                        format!("{} is {one} on one side and {other} on another", column.name),
                    )
                })?;
                nullable |= columns[place].expr.nullable() || *other != common;
            }
            if !storable(&common) {
                let message = format!("{} is {} on all sides: CAST it", column.name, type_name(&common));
                return Err(Refusal::new(span, message));
            }
            fields.push(Field::new(&column.name, common, nullable));
        }
        let schema = Arc::new(Schema::new(fields));
        let mut inputs = Vec::new();
        for part in &parts {
            let exprs = part
                .shown()
                .zip(schema.fields())
                .map(|(column, field)| (field.name().clone(), column.expr.clone().cast_to(field.data_type())));
            inputs.push(self.project(part.node, exprs.collect(), &format!("{scope}.select"))?);
        }
        let times = inputs.iter().map(|input| self.nodes[*input].event_time);
        let first = self.nodes[inputs[0]].event_time;
        let event_time = first.filter(|_| times.clone().all(|time| time == first));
        // Rows stay in their windows if those are the same on all sides.
        let windows = self.windows_of(&parts, &inputs);
        let node = self.push(
            &format!("{scope}.union"),
            inputs,
            Arc::clone(&schema),
            event_time,
            Kind::Union,
        )?;
        let column = |(place, field): (usize, &Arc<Field>)| Column::new(field.name(), Expr::column(&schema, place));
        Ok(Relation {
            node,
            columns: schema.fields().iter().enumerate().map(column).collect(),
            windows,
            ranking: None,
            table: Vec::new(),
        })
    }

    fn windows_of(&self, parts: &[Relation], inputs: &[usize]) -> Windows {
        let each = parts.iter().zip(inputs).map(|(part, input)| {
            let Windows::Columns(mut bounds) = part.windows else {
                return None;
            };
            let place = |column: usize| part.shown().position(|shown| shown.expr.as_column() == Some(column));
            bounds.start = bounds.start.and_then(place);
            bounds.end = place(bounds.end)?;
            (self.nodes[*input].event_time == Some(bounds.end)).then_some(bounds)
        });
        let each: Option<Vec<_>> = each.collect();
        match each.as_deref() {
            Some([first, others @ ..]) if others.iter().all(|other| other == first) => Windows::Columns(*first),
            _ => Windows::None,
        }
    }
}
