//! Set operations: UNION, EXCEPT and INTERSECT.

use std::sync::Arc;

use sqlparser::ast::{SetExpr, SetOperator, SetQuantifier, Spanned, Values};
use sqlparser::tokenizer::Span;

use super::aggregate_function::AggregateCall;
use super::aggregation::NamedAggregate;
use super::builder::Planner;
use super::column_type::is_storable;
use super::error::{AtPosition, PlanError};
use super::relation::{Column, Relation, Windows, row_number};
use super::select::Ctes;
use crate::batch::{Field, Schema};
use crate::expr::{Comparison, Expr, Value, common_type, type_name};
use crate::plan::Kind;

impl Planner {
    /// Plans a query body: a SELECT, VALUES or a set operation.
    pub(super) fn query_body(&mut self, body: &SetExpr, ctes: &Ctes, scope: &str) -> Result<Relation, PlanError> {
        let (op, set_quantifier, sides) = match body {
            SetExpr::Select(select) => return self.select(select, &[], ctes, scope),
            SetExpr::Query(query) => return self.query(query, ctes, scope),
            // The ignored fields only record the spellings `ROW(...)` and `VALUE`.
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
                return plan_err!(body.span(), "a query must start with SELECT, VALUES or WITH");
            }
        };
        let all = match set_quantifier {
            SetQuantifier::All => true,
            SetQuantifier::None | SetQuantifier::Distinct => false,
            SetQuantifier::ByName | SetQuantifier::AllByName | SetQuantifier::DistinctByName => {
                return plan_err!(
                    body.span(),
                    "BY NAME is not supported; {op} and {op} ALL match columns by position"
                );
            }
        };
        match op {
            SetOperator::Union => {}
            SetOperator::Intersect => {
                return self.intersect_or_except(sides, /* is_intersect */ true, all, body.span(), ctes, scope);
            }
            SetOperator::Except | SetOperator::Minus => {
                return self.intersect_or_except(sides, /* is_intersect */ false, all, body.span(), ctes, scope);
            }
        }
        let mut parts = Vec::new();
        self.flatten_union(body, set_quantifier, ctes, scope, &mut parts)?;
        let mut relation = self.union(parts, body.span(), scope)?;
        if !all {
            self.distinct(&mut relation, scope)?;
        }
        Ok(relation)
    }

    /// Plans INTERSECT or EXCEPT: tags each row with its side, takes the union, and groups by all columns.
    fn intersect_or_except(
        &mut self,
        sides: [&SetExpr; 2],
        is_intersect: bool,
        all: bool,
        span: Span,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let mut parts = Vec::new();
        for (side, body) in (0..).zip(sides) {
            let relation = self.query_body(body, ctes, scope)?;
            let mut relation = self.materialize_deferred(relation, scope).at(body.span())?;
            relation.columns.retain(|column| !column.hidden);
            if all {
                // With ALL, number the duplicates of each row, so that the nth one matches the nth one of the other
                // side.
                let by = relation.exprs();
                relation.columns.push(Column::new("number", row_number()));
                self.rank(&mut relation, by, Vec::new(), usize::MAX, scope)?;
            }
            relation
                .columns
                .push(Column::new("side", Expr::literal(Value::Int(side))));
            parts.push(relation);
        }
        let mut relation = self.union(parts, span, scope)?;
        let side = relation.columns.pop().map(|column| column.expr);
        let by: Vec<Expr> = relation.exprs();
        let bound = |name: &str| -> Result<NamedAggregate, PlanError> {
            let call = AggregateCall::new(name, side.iter().cloned().collect(), false, None).at(span)?;
            Ok((name.to_lowercase(), call))
        };
        let grouped = self
            .group(&relation, Some(by), &[bound("MIN")?, bound("MAX")?], scope)
            .at(span)?;
        grouped.rewrite_columns(&mut relation.columns).at(span)?;
        let [first, last] = [0, 1].map(|index| grouped.aggregates[index].clone());
        let condition = match is_intersect {
            true => Expr::compare(Comparison::Less, first, last),
            false => Expr::compare(Comparison::Equal, last, Expr::literal(Value::Int(0))),
        };
        relation.node = self.filter(grouped.node, vec![condition.at(span)?], scope)?;
        relation.windows = grouped.windows;
        if all {
            relation.columns.pop();
        }
        Ok(relation)
    }

    /// Flattens a chain of UNIONs with the same quantifier.
    fn flatten_union(
        &mut self,
        body: &SetExpr,
        quantifier: SetQuantifier,
        ctes: &Ctes,
        scope: &str,
        parts: &mut Vec<Relation>,
    ) -> Result<(), PlanError> {
        if let SetExpr::SetOperation {
            op: SetOperator::Union,
            set_quantifier,
            left,
            right,
        } = body
            && *set_quantifier == quantifier
        {
            self.flatten_union(left, quantifier, ctes, scope, parts)?;
            return self.flatten_union(right, quantifier, ctes, scope, parts);
        }
        let relation = self.query_body(body, ctes, scope)?;
        parts.push(self.materialize_deferred(relation, scope).at(body.span())?);
        Ok(())
    }

    pub(super) fn union(&mut self, parts: Vec<Relation>, span: Span, scope: &str) -> Result<Relation, PlanError> {
        let visible: Vec<Vec<&Column>> = parts.iter().map(|part| part.visible().collect()).collect();
        let mut fields = Vec::new();
        for (index, column) in visible[0].iter().enumerate() {
            let (mut common, mut nullable) = (column.expr.data_type().clone(), false);
            for columns in &visible {
                if columns.len() != visible[0].len() {
                    return plan_err!(
                        span,
                        "each query of a set operation must have the same number of columns, found {} and {}",
                        visible[0].len(),
                        columns.len()
                    );
                }
                let other = columns[index].expr.data_type();
                let Some(widened) = common_type(&common, other) else {
                    let (name, left, right) = (&column.name, type_name(&common), type_name(other));
                    return plan_err!(
                        span,
                        "column `{name}` has incompatible types in a set operation: {left} and {right}"
                    );
                };
                common = widened;
                nullable |= columns[index].expr.nullable() || *other != common;
            }
            if !is_storable(&common) {
                return plan_err!(
                    span,
                    "column `{}` has type {} in all queries of a set operation; use CAST to give it a column type",
                    column.name,
                    type_name(&common)
                );
            }
            fields.push(Field::new(&column.name, common, nullable));
        }
        let schema = Arc::new(Schema::new(fields));
        let mut inputs = Vec::new();
        for part in &parts {
            let exprs = part
                .visible()
                .zip(schema.fields())
                .map(|(column, field)| (field.name().clone(), column.expr.clone().cast_to(field.data_type())));
            inputs.push(self.project(part.node, exprs.collect(), &format!("{scope}.select"))?);
        }
        let times = inputs.iter().map(|input| self.nodes[*input].event_time);
        let first = self.nodes[inputs[0]].event_time;
        let event_time = first.filter(|_| times.clone().all(|time| time == first));
        // The windows are preserved if all inputs have the same ones.
        let windows = self.common_windows(&parts, &inputs);
        let name = format!("{scope}.union");
        let node = self.push(&name, inputs, Arc::clone(&schema), event_time, Kind::Union)?;
        Ok(Relation::of_node(node, &schema, windows))
    }

    fn common_windows(&self, parts: &[Relation], inputs: &[usize]) -> Windows {
        let all_bounds = parts.iter().zip(inputs).map(|(part, input)| {
            let Windows::Columns(mut bounds) = part.windows else {
                return None;
            };
            let index = |column: usize| {
                part.visible()
                    .position(|visible| visible.expr.as_column() == Some(column))
            };
            bounds.start = bounds.start.and_then(index);
            bounds.end = index(bounds.end)?;
            (self.nodes[*input].event_time == Some(bounds.end)).then_some(bounds)
        });
        let all_bounds: Option<Vec<_>> = all_bounds.collect();
        match all_bounds.as_deref() {
            Some([first, others @ ..]) if others.iter().all(|other| other == first) => Windows::Columns(*first),
            _ => Windows::None,
        }
    }
}
