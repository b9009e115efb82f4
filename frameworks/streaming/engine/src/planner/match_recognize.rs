//! Planning of MATCH_RECOGNIZE: a projection of the columns that the pattern reads, and a [`Step::Pattern`]. The
//! columns of the result are expressions over the output of the pattern node. A *term* is a value that they or DEFINE
//! read from a match, such as `A.price` or `SUM(B.price)`.

mod binding;
mod order;
mod syntax;
mod terms;
mod tokens;

use std::sync::Arc;

use self::binding::BoundClause;
pub(super) use self::syntax::MatchClause;
pub(super) use self::terms::PatternScope;
use self::terms::{BoundTerm, CLASSIFIER, FIRST_TERM_COLUMN, LAST_ROW, MATCH_NUMBER};
pub(super) use self::tokens::{SUBQUERY, rewrite_tokens};
use super::builder::{Planner, check_column_count, conjunction, conjuncts};
use super::column_type::is_storable;
use super::error::{AtPosition, PlanError};
use super::relation::{Column, Relation, Windows, intern, named_columns, uses};
use super::table_factor::TableRef;
use crate::batch::{EVENT_TIME, Field, Schema, TIMESTAMP_MICROS};
use crate::expr::{Expr, compat, type_name};
use crate::plan::{
    Access, ChangelogNode, Condition, Descending, Index, Kind, Operand, Pattern, Progress, RowsPerMatch, Rules, Step,
    Term, Variable, Variables,
};

impl Planner {
    /// Plans the MATCH_RECOGNIZE clause of a FROM item, if it has one. `input` has the item's rows.
    pub(super) fn match_recognize(
        &mut self,
        mut input: Relation,
        factor: &TableRef<'_>,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let Some(clause) = &factor.pattern else {
            return Ok(input);
        };
        if let Some(alias) = &clause.input_alias {
            self.rename(&mut input, &alias.columns)?;
            input = input.named(alias.name);
        }
        let mut input = self.materialize_deferred(input, scope).at(factor.span)?;
        self.materialize_volatile(&mut input, scope)?;
        let order = self.bind_row_order(clause, &input)?;
        let bound = BoundClause::new(clause, &input.columns, order).at(factor.span)?;
        check_column_count(bound.keys.len() + bound.results.len(), factor.span)?;
        self.add_pattern(bound, input.node, scope).at(factor.span)
    }

    fn add_pattern(&mut self, mut bound: BoundClause, input: usize, scope: &str) -> Result<Relation, PlanError> {
        let mut measured = terms_of(bound.results.iter().map(|result| &result.expr));
        let first_time = measured.iter().copied().find(|term| bound.is_match_time(*term));
        // The operator keeps time in milliseconds. So a finer time is measured and sorted like any other value.
        let is_event_time = bound.order.progress == Progress::Watermark;
        let micros = bound.order.time.clone();
        let micros = micros.filter(|time| is_event_time && *time.data_type() == TIMESTAMP_MICROS);
        let measured_time = first_time.filter(|_| micros.is_some());
        measured.retain(|term| Some(*term) == measured_time || !bound.is_match_time(*term));
        bound
            .order
            .keys
            .splice(..0, micros.map(|time| (time, Descending(false))));

        let (mut pattern, inputs) = bound.pattern(&measured);
        if let Some(expr) = inputs.iter().find(|expr| !is_storable(expr.data_type())) {
            let found = type_name(expr.data_type());
            return Err(format!("MATCH_RECOGNIZE does not support the type {found} of {expr}").into());
        }
        let inputs = inputs.into_iter().map(|expr| (expr.to_string(), expr)).collect();
        let input = self.project(input, inputs, &format!("{scope}.pattern.input"))?;

        let key_field = |key: &Column| Field::new(&key.name, key.expr.data_type().clone(), key.expr.nullable());
        let mut fields: Vec<Field> = bound.keys.iter().map(key_field).collect();
        fields.extend(pattern.measures.iter().map(|term| term.field.clone()));
        let time_position = measured.iter().position(|term| Some(*term) == measured_time);
        let match_time = time_position.map_or(fields.len(), |position| bound.keys.len() + position);
        fields.push(Field::new("MATCH_ROWTIME()", EVENT_TIME, false));
        let schema = Arc::new(Schema::new(fields));
        let key_count = bound.keys.len();
        let mut output_column = |expr: &Expr| {
            let term = expr.as_column()? - FIRST_TERM_COLUMN;
            let position = measured.iter().position(|other| *other == term);
            let column = position.map_or(match_time, |position| key_count + position);
            Some(Expr::column(&schema, column))
        };
        let keys = named_columns(&schema).take(key_count);
        let mut columns: Vec<Column> = keys.map(|(name, expr)| Column::new(name, expr)).collect();
        for result in &bound.results {
            columns.push(Column::new(&result.name, result.expr.transform(&mut output_column)));
        }
        let rules = &mut pattern.rules;
        let has_event_time = is_event_time && (rules.within_ms.is_some() || compat::PATTERN_EVENT_TIME.applies());
        rules.holds_watermark = has_event_time && first_time.is_some() && rules.lag_ms().is_none();
        let step = Step::Pattern(Box::new(pattern));
        let kind = Kind::Changing(ChangelogNode { step, ttl_ms: None });
        let event_time = has_event_time.then_some(match_time);
        let node = self.push(&format!("{scope}.pattern"), vec![input], schema, event_time, kind)?;
        self.materialize_large(Relation::new(node, columns, Windows::None), scope)
    }
}

impl BoundClause {
    /// Returns true if a term of the result is the event time of the current row.
    fn is_match_time(&self, term: usize) -> bool {
        let ((term, _), shape) = (&self.scope.terms[term], &self.rules.automaton.shape);
        let is_last_row = term.access == LAST_ROW && shape.rows_min > 0;
        let is_current_row = match self.rules.rows_per_match {
            _ if term.access == Access::Current => true,
            RowsPerMatch::One => is_last_row && shape.last & !term.variables == 0,
            _ => is_last_row && !term.is_final && term.variables == Variables::MAX,
        };
        is_current_row && self.order.progress == Progress::Watermark && term.argument == self.order.time
    }

    /// Returns the node, which emits the terms `measured`, and its input columns.
    fn pattern(&self, measured: &[usize]) -> (Pattern, Vec<Expr>) {
        let (arguments, mut rules) = (self.arguments(measured), self.rules.clone());
        let variables = (0..self.variables.len()).map(|variable| self.variable(variable, &arguments, &mut rules));
        let variables = variables.collect();
        let measures: Vec<Term> = measured.iter().map(|term| self.term(*term, &arguments)).collect();
        let last = rules.automaton.shape.last;
        for term in &measures {
            let is_at_last_row = term.is_final || rules.rows_per_match == RowsPerMatch::One;
            record_reads(&mut rules, term, if is_at_last_row { last } else { Variables::MAX });
        }
        let needs_time = self.order.progress == Progress::Watermark || rules.within_ms.is_some();
        let mut inputs: Vec<Expr> = Vec::new();
        let mut index = |expr: &Expr| intern(&mut inputs, expr);
        let pattern = Pattern {
            variables,
            partition: self.keys.iter().map(|key| index(&key.expr)).collect(),
            time: self.order.time.as_ref().filter(|_| needs_time).map(&mut index),
            order: (self
                .order
                .keys
                .iter()
                .map(|(expr, descending)| (index(expr), *descending)))
            .collect(),
            arguments: arguments.iter().map(index).collect(),
            measures,
            rules,
            text: self.text.clone(),
        };
        (pattern, inputs)
    }

    /// The expressions to store for each row. Their order does not depend on where the clause mentions them, so that
    /// stored rows stay readable if it is edited.
    fn arguments(&self, measured: &[usize]) -> Vec<Expr> {
        let terms = terms_of(self.variables.iter().filter_map(|(_, condition)| condition.as_ref()));
        let mut distinct: Vec<Expr> = Vec::new();
        for term in terms.iter().chain(measured) {
            for expr in self.scope.terms[*term].0.operands() {
                operand(expr, &mut |stored| intern(&mut distinct, stored));
            }
        }
        distinct.sort_by_cached_key(Expr::to_string);
        distinct
    }

    fn term(&self, index: usize, arguments: &[Expr]) -> Term {
        let (term, field) = &self.scope.terms[index];
        let mut position = |stored: &Expr| {
            let position = arguments.iter().position(|argument| argument == stored);
            position.expect("the operands of all terms are stored")
        };
        Term {
            variables: term.variables,
            access: term.access.clone(),
            is_final: term.is_final,
            argument: term.argument.as_ref().map(|expr| operand(expr, &mut position)),
            filter: term.filter.as_ref().map(|expr| operand(expr, &mut position)),
            field: field.clone(),
        }
    }

    /// Splits the condition of a variable in two, and records both parts in the rules. The row condition reads only the
    /// current row and its neighbours. The match condition also reads the partial match.
    fn variable(&self, variable: usize, arguments: &[Expr], rules: &mut Rules) -> Variable {
        let ((name, condition), own): (_, Variables) = (&self.variables[variable], 1 << variable);
        let parts = condition.clone().map_or_else(Vec::new, conjuncts);
        let reads_match = |column: usize| {
            let term: &BoundTerm = &self.scope.terms[column - FIRST_TERM_COLUMN].0;
            let is_at_current_row = match term.access {
                Access::Row { index, .. } => index == Index::Last(0) && term.variables & own != 0,
                ref other => *other == Access::Current,
            };
            !is_at_current_row || term.operands().any(depends_on_match)
        };
        let (match_parts, row_parts) = parts.into_iter().partition(|part| uses(part, reads_match));
        let [row_condition, match_condition] = [row_parts, match_parts].map(|parts| {
            let expr = conjunction(parts)?;
            let terms = terms_of([&expr]);
            Some(Condition {
                expr: expr.remap(&|column| terms.partition_point(|term| *term < column - FIRST_TERM_COLUMN)),
                terms: terms.iter().map(|term| self.term(*term, arguments)).collect(),
            })
        });
        rules.row_conditions |= if row_condition.is_some() { own } else { 0 };
        rules.match_conditions |= if match_condition.is_some() { own } else { 0 };
        for condition in row_condition.iter().chain(&match_condition) {
            condition.terms.iter().for_each(|term| record_reads(rules, term, own));
        }
        Variable {
            name: name.value.clone(),
            classifier: match name.quote_style {
                Some(_) => name.value.clone(),
                None => name.value.to_uppercase(),
            },
            row_condition,
            match_condition,
        }
    }
}

fn depends_on_match(expr: &Expr) -> bool {
    uses(expr, |column| column == CLASSIFIER || column == MATCH_NUMBER)
}

/// Splits the argument of a term into the parts that are stored with each row, and those that depend on the match.
/// `stored` returns the index of a stored part.
fn operand(expr: &Expr, stored: &mut dyn FnMut(&Expr) -> usize) -> Operand {
    match expr.as_column() {
        Some(CLASSIFIER) => Operand::Classifier,
        Some(MATCH_NUMBER) => Operand::MatchNumber,
        _ if !depends_on_match(expr) => Operand::Stored(stored(expr)),
        _ => {
            let mut operands = Vec::new();
            let computed = expr.transform(&mut |part| {
                let is_stored = !depends_on_match(part) && part.as_literal().is_none() && is_storable(part.data_type());
                (is_stored || part.as_column().is_some()).then(|| {
                    let index = intern(&mut operands, &operand(part, stored));
                    Expr::column_of(index, &part.to_string(), part.data_type().clone(), true)
                })
            });
            Operand::Computed(Box::new(computed), operands)
        }
    }
}

/// Records in the rules what a term reads beyond the rows of its match. `current` has the variables that the current
/// row can have.
fn record_reads(rules: &mut Rules, term: &Term, current: Variables) {
    let mut operands = term.argument.iter().chain(&term.filter);
    rules.numbers_matches |= operands.any(|operand| operand.contains(&Operand::MatchNumber));
    match term.access {
        Access::Row {
            shift: Some(shift @ 1..),
            ..
        } => rules.lookahead = rules.lookahead.max(shift.unsigned_abs()),
        Access::Row {
            index,
            shift: Some(shift),
        } => {
            let reads_current = index == Index::Last(0) && current & !term.variables == 0;
            rules.extend_lookback(
                if reads_current { current } else { term.variables },
                shift.unsigned_abs(),
            );
        }
        _ => {}
    }
}

/// The indexes of the terms in expressions, in ascending order.
fn terms_of<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Vec<usize> {
    let mut terms = Vec::new();
    for expr in exprs {
        expr.visit_columns(&mut |column| terms.push(column - FIRST_TERM_COLUMN));
    }
    terms.sort_unstable();
    terms.dedup();
    terms
}
