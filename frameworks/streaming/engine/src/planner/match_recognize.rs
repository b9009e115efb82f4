//! Planning of MATCH_RECOGNIZE: a projection of the columns that the pattern reads, and a [`Step::Pattern`]. The
//! measures are expressions over the output of the pattern node. A *term* is a value that DEFINE or MEASURES reads from
//! a match, such as `A.price` or `SUM(B.price)`.

mod syntax;
mod terms;
mod tokens;

use std::sync::Arc;

use sqlparser::ast::{Expr as Ast, Spanned};

pub(super) use self::syntax::MatchClause;
pub(super) use self::terms::PatternScope;
use self::terms::{BoundTerm, FIRST_TERM_COLUMN};
pub(super) use self::tokens::{SUBQUERY, rewrite_tokens};
use super::binder::Binder;
use super::builder::{Planner, check_column_count, conjunction, conjuncts};
use super::column_type::is_storable;
use super::error::{AtPosition, PlanError};
use super::relation::{Column, Relation, Windows, intern, is_last_millisecond, named_columns, uses};
use super::table_factor::TableRef;
use crate::batch::{EVENT_TIME, Field, Schema, TIMESTAMP_MICROS};
use crate::expr::{Expr, type_name};
use crate::key::can_be_key;
use crate::plan::{
    Access, Automaton, ChangelogNode, Condition, Descending, Kind, Pattern, Rules, Step, Term, Variable, Variables,
};

/// The clause after name resolution. Each column reference in a condition or measure stands for a term.
struct BoundClause {
    keys: Vec<Column>,
    time: Expr,
    /// The sort keys after the event time, which break ties.
    tie_breakers: Vec<(Expr, Descending)>,
    scope: PatternScope,
    /// The condition of each variable.
    conditions: Vec<Option<Expr>>,
    measures: Vec<Column>,
    rules: Rules,
    text: String,
}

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
        let bound = self.bind_clause(clause, &input).at(factor.span)?;
        check_column_count(bound.keys.len() + bound.measures.len(), factor.span)?;
        self.add_pattern(bound, input.node, scope).at(factor.span)
    }

    fn bind_clause(&self, clause: &MatchClause<'_>, input: &Relation) -> Result<BoundClause, PlanError> {
        let (time, tie_breakers) = self.bind_order(clause, input)?;
        let mut variables = Vec::new();
        let regex = syntax::regex(clause.pattern, &mut variables);
        let automaton = regex
            .and_then(|regex| Automaton::new(&regex))
            .at(clause.pattern_span())?;
        let mut conditions = vec![None; variables.len()];
        let mut scope = PatternScope::new(variables, input.columns.clone(), time.clone());
        let rules = Rules::new(automaton, clause.skip(&scope)?, clause.within_ms()?).at(clause.pattern_span())?;
        let references = scope.references();
        for definition in clause.definitions() {
            let name = &definition.symbol;
            let condition = scope.bind(&references, |binder| binder.condition(&definition.definition))?;
            if conditions[scope.variable(name)?].replace(condition).is_some() {
                return plan_err!(name.span, "pattern variable `{name}` is defined more than once");
            }
        }
        let keys = clause.partition_by.iter().map(|key| bind_key(key, input));
        let keys: Vec<Column> = keys.collect::<Result<_, _>>()?;
        let mut measures: Vec<Column> = Vec::new();
        for measure in clause.measures {
            let name = &measure.alias;
            if keys.iter().chain(&measures).any(|other| other.name == name.value) {
                return plan_err!(name.span, "the result of MATCH_RECOGNIZE already has a column `{name}`");
            }
            let expr = scope.bind(&references, |binder| binder.bind(&measure.expr))?;
            measures.push(Column::new(&name.value, expr));
        }
        if keys.is_empty() && measures.is_empty() {
            return plan_err!(
                clause.pattern_span(),
                "MATCH_RECOGNIZE requires PARTITION BY or MEASURES"
            );
        }
        Ok(BoundClause {
            keys,
            time,
            tie_breakers,
            scope,
            conditions,
            measures,
            rules,
            text: clause.text(),
        })
    }

    /// Returns the event time, and the further sort keys.
    fn bind_order(
        &self,
        clause: &MatchClause<'_>,
        input: &Relation,
    ) -> Result<(Expr, Vec<(Expr, Descending)>), PlanError> {
        let span = clause
            .order_by
            .first()
            .map_or(clause.pattern_span(), |by| by.expr.span());
        let Some(column) = self.nodes[input.node].event_time else {
            return plan_err!(
                span,
                "the input of MATCH_RECOGNIZE has no event time; declare one on the source with WATERMARK FOR ts AS \
                 ts - INTERVAL '4' SECOND"
            );
        };
        let is_time = |expr: &Expr| {
            expr.as_column() == Some(column)
                || self.window_ends.contains(&input.node) && is_last_millisecond(expr, column)
        };
        let mut order = Vec::new();
        for by in clause.order_by {
            Binder::new(&input.columns).bind_sort_key(by, &mut order)?;
        }
        match order.split_first() {
            Some(((time, Descending(false)), tie_breakers)) if is_time(time) => {
                Ok((time.clone(), tie_breakers.to_vec()))
            }
            _ => {
                let schema = self.schema(input.node);
                let named = input.columns.iter().find(|column| is_time(&column.expr));
                let name = named.map_or(schema.field(column).name(), |column| &column.name);
                plan_err!(
                    span,
                    "the ORDER BY of MATCH_RECOGNIZE must start with the event time column, `{name}`, ascending"
                )
            }
        }
    }

    fn add_pattern(&mut self, mut bound: BoundClause, input: usize, scope: &str) -> Result<Relation, PlanError> {
        let last_variables = bound.rules.automaton.last_variables();
        let is_match_time = |term: &BoundTerm| bound.scope.is_match_time(term, last_variables);
        let mut measured = terms_of(bound.measures.iter().map(|measure| &measure.expr));
        let is_match_time = |term: &usize| is_match_time(&bound.scope.terms[*term].0);
        // The operator keeps time in milliseconds. So a finer time is measured and sorted like any other value.
        let has_micros = *bound.time.data_type() == TIMESTAMP_MICROS;
        let measured_time = measured.iter().copied().find(|term| has_micros && is_match_time(term));
        measured.retain(|term| Some(*term) == measured_time || !is_match_time(term));
        if has_micros {
            bound.tie_breakers.insert(0, (bound.time.clone(), Descending(false)));
        }
        let arguments = bound.arguments(&measured);

        let mut inputs: Vec<Expr> = Vec::new();
        let mut index = |expr: &Expr| intern(&mut inputs, expr);
        let variables = (0..bound.conditions.len()).map(|variable| bound.variable(variable, &arguments));
        let mut pattern = Pattern {
            variables: variables.collect(),
            partition: bound.keys.iter().map(|key| index(&key.expr)).collect(),
            time: index(&bound.time),
            order: bound
                .tie_breakers
                .iter()
                .map(|(expr, descending)| (index(expr), *descending))
                .collect(),
            arguments: arguments.iter().map(index).collect(),
            measures: measured.iter().map(|term| bound.term(*term, &arguments)).collect(),
            rules: bound.rules,
            text: bound.text,
        };
        for term in &pattern.measures {
            extend_lookback(&mut pattern.rules, term, last_variables);
        }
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
        for measure in &bound.measures {
            columns.push(Column::new(&measure.name, measure.expr.transform(&mut output_column)));
        }
        let event_time = pattern.rules.within_ms.map(|_| match_time);
        let step = Step::Pattern(Box::new(pattern));
        let kind = Kind::Changing(ChangelogNode { step, ttl_ms: None });
        let node = self.push(&format!("{scope}.pattern"), vec![input], schema, event_time, kind)?;
        self.materialize_large(Relation::new(node, columns, Windows::None), scope)
    }
}

impl BoundClause {
    /// The expressions to store for each row. Their order does not depend on where the clause mentions them, so that
    /// stored rows stay readable if it is edited.
    fn arguments(&self, measured: &[usize]) -> Vec<Expr> {
        let terms = terms_of(self.conditions.iter().flatten());
        let arguments = terms.iter().chain(measured);
        let mut distinct: Vec<Expr> = Vec::new();
        for argument in arguments.filter_map(|term| self.scope.terms[*term].0.argument.as_ref()) {
            intern(&mut distinct, argument);
        }
        distinct.sort_by_cached_key(Expr::to_string);
        distinct
    }

    fn term(&self, index: usize, arguments: &[Expr]) -> Term {
        let (term, field) = &self.scope.terms[index];
        Term {
            variables: term.variables,
            access: term.access.clone(),
            argument: arguments
                .iter()
                .position(|argument| Some(argument) == term.argument.as_ref()),
            field: field.clone(),
        }
    }

    /// Splits the condition of a variable in two, and records both parts in the rules. The row condition reads only the
    /// current row and PREV. The match condition also reads the partial match.
    fn variable(&mut self, variable: usize, arguments: &[Expr]) -> Variable {
        let own: Variables = 1 << variable;
        let parts = self.conditions[variable].clone().map_or_else(Vec::new, conjuncts);
        let reads_match = |column: usize| {
            let (term, _) = &self.scope.terms[column - FIRST_TERM_COLUMN];
            term.variables & own == 0 || !matches!(term.access, Access::Last(0) | Access::Previous(_))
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
        self.rules.row_conditions |= if row_condition.is_some() { own } else { 0 };
        self.rules.match_conditions |= if match_condition.is_some() { own } else { 0 };
        for term in row_condition
            .iter()
            .chain(&match_condition)
            .flat_map(|condition| &condition.terms)
        {
            extend_lookback(&mut self.rules, term, own);
        }
        Variable {
            name: self.scope.variables[variable].clone(),
            row_condition,
            match_condition,
        }
    }
}

/// Adds the row that a term reads with PREV to the rules. `latest` has the variables that the latest row can have.
fn extend_lookback(rules: &mut Rules, term: &Term, latest: Variables) {
    if let Access::Previous(offset) = term.access {
        let reads_latest = latest & !term.variables == 0;
        rules.extend_lookback(if reads_latest { latest } else { term.variables }, offset);
    }
}

fn bind_key(ast: &Ast, input: &Relation) -> Result<Column, PlanError> {
    let name = match ast {
        Ast::Identifier(name) => std::slice::from_ref(name),
        Ast::CompoundIdentifier(path) => &path[..],
        _ => return plan_err!(ast.span(), "PARTITION BY expects a column; compute {ast} in a subquery"),
    };
    let key = Binder::new(&input.columns).bind(ast)?;
    if !can_be_key(key.data_type()) {
        return plan_err!(
            ast.span(),
            "cannot partition by {ast}, which has type {}",
            type_name(key.data_type())
        );
    }
    // A column keeps its declared spelling. A field of a ROW is named as it is written.
    let declared = super::relation::column(&input.columns, name).map(|column| &column.name);
    Ok(Column::new(declared.unwrap_or(&name[name.len() - 1].value), key))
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
