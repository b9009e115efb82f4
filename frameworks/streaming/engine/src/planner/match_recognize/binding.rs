//! Name resolution and type checking of a MATCH_RECOGNIZE clause.

use sqlparser::ast::{Expr as Ast, Ident, Spanned};

use super::order::RowOrder;
use super::syntax::{self, MatchClause};
use super::terms::{BoundTerm, LAST_ROW, PatternScope};
use crate::batch::DataType;
use crate::expr::{Expr, type_name};
use crate::key::can_be_key;
use crate::plan::{Access, Automaton, Progress, RowsPerMatch, Rules};
use crate::planner::binder::Binder;
use crate::planner::error::{AtPosition, PlanError};
use crate::planner::parse::find_index;
use crate::planner::relation::{self, Column};

/// The clause after name resolution. Each column reference in a condition or a result stands for a term.
pub(super) struct BoundClause {
    pub(super) keys: Vec<Column>,
    pub(super) order: RowOrder,
    pub(super) scope: PatternScope,
    /// Each variable, with its condition.
    pub(super) variables: Vec<(Ident, Option<Expr>)>,
    /// The columns of the result after the keys.
    pub(super) results: Vec<Column>,
    pub(super) rules: Rules,
    pub(super) text: String,
}

impl BoundClause {
    pub(super) fn new(clause: &MatchClause<'_>, inputs: &[Column], order: RowOrder) -> Result<BoundClause, PlanError> {
        let mut names = Vec::new();
        let regex = syntax::regex(clause.pattern, &mut names);
        let automaton = regex
            .and_then(|regex| Automaton::new(&regex))
            .at(clause.pattern_span())?;
        let variable = |name: &Ident| find_index(name, "pattern variable", names.iter().map(|name| &*name.value));
        let has_last_row = clause.rows_per_match() == RowsPerMatch::One && automaton.shape.rows_min > 0;
        let current_row = if has_last_row { LAST_ROW } else { Access::Current };
        let match_time = order.time.clone().map(|time| BoundTerm::new(current_row, Some(time)));
        let mut scope = PatternScope::new(&names, inputs.to_vec(), match_time);
        for (name, mut members) in clause.subsets() {
            let members = members.try_fold(0, |set, member| variable(member).map(|index| set | 1 << index))?;
            scope.add_subset(name, members)?;
        }
        let rules = rules(clause, automaton, &scope, &order)?;
        let references = scope.references();
        let mut conditions = vec![None; names.len()];
        for definition in clause.definitions() {
            let name = &definition.symbol;
            let condition = scope.bind(&references, |binder| binder.condition(&definition.definition))?;
            if conditions[variable(name)?].replace(condition).is_some() {
                return plan_err!(name.span, "pattern variable `{name}` is defined more than once");
            }
        }
        let keys = clause.partition_by.iter().map(|key| bind_key(key, inputs));
        let mut bound = BoundClause {
            keys: keys.collect::<Result<_, _>>()?,
            order,
            scope,
            variables: names.into_iter().zip(conditions).collect(),
            results: Vec::new(),
            rules,
            text: clause.text(),
        };
        bound.bind_results(clause, inputs, &references)?;
        Ok(bound)
    }

    /// With ALL ROWS PER MATCH, the columns of ORDER BY precede the measures, and the input's other columns follow.
    fn bind_results(
        &mut self,
        clause: &MatchClause<'_>,
        inputs: &[Column],
        references: &[Column],
    ) -> Result<(), PlanError> {
        let mut others = Vec::new();
        if self.rules.rows_per_match != RowsPerMatch::One {
            let named = |ast: &Ast| relation::column(inputs, path(ast)?).ok();
            let sorted: Vec<&Column> = clause.order_by.iter().filter_map(|by| named(&by.expr)).collect();
            let leading = clause
                .partition_by
                .iter()
                .filter_map(named)
                .chain(sorted.iter().copied());
            let leading: Vec<&Column> = leading.collect();
            let is_other =
                |input: &&Column| !input.hidden && !leading.iter().any(|column| std::ptr::eq(*column, *input));
            self.results = sorted.iter().map(|column| self.current_value(column)).collect();
            others = inputs
                .iter()
                .filter(is_other)
                .map(|column| self.current_value(column))
                .collect();
        }
        self.scope.allows_final = true;
        for measure in clause.measures {
            let name = &measure.alias;
            let mut existing = self.keys.iter().chain(&self.results).chain(&others);
            if existing.any(|other| other.name == name.value) {
                return plan_err!(name.span, "the result of MATCH_RECOGNIZE already has a column `{name}`");
            }
            let mut expr = self.scope.bind(references, |binder| binder.bind(&measure.expr))?;
            if self.rules.rows_per_match == RowsPerMatch::AllWithUnmatched {
                let term = BoundTerm::new(Access::IsMatched, None);
                let is_matched = self.scope.register(term, "is_matched", &DataType::Boolean);
                expr = Expr::case(vec![(is_matched, expr)], None).at(name.span)?;
            }
            self.results.push(Column::new(&name.value, expr));
        }
        self.results.extend(others);
        if self.keys.is_empty() && self.results.is_empty() {
            return plan_err!(
                clause.pattern_span(),
                "MATCH_RECOGNIZE requires PARTITION BY or MEASURES"
            );
        }
        Ok(())
    }

    /// A column of the result that has the value of an input column in the emitted row.
    fn current_value(&mut self, Column { name, expr, .. }: &Column) -> Column {
        if expr.as_literal().is_some() {
            return Column::new(name, expr.clone());
        }
        let term = BoundTerm::new(Access::Current, Some(expr.clone()));
        Column::new(name, self.scope.register(term, name, expr.data_type()))
    }
}

fn rules(
    clause: &MatchClause<'_>,
    automaton: Automaton,
    scope: &PatternScope,
    order: &RowOrder,
) -> Result<Rules, PlanError> {
    let (span, rows_per_match, within_ms) = (clause.pattern_span(), clause.rows_per_match(), clause.within_ms()?);
    if rows_per_match == RowsPerMatch::AllWithUnmatched && automaton.has_exclusion() {
        return plan_err!(span, "a pattern cannot have exclusions WITH UNMATCHED ROWS");
    }
    if within_ms.is_some() && order.progress == Progress::EndOfInput && order.time.is_none() {
        return plan_err!(
            span,
            "WITHIN requires an ORDER BY that starts with a timestamp, ascending"
        );
    }
    Ok(Rules {
        rows_per_match,
        progress: order.progress,
        ..Rules::new(automaton, clause.skip(scope)?, within_ms).at(span)?
    })
}

fn path(ast: &Ast) -> Option<&[Ident]> {
    match ast {
        Ast::Identifier(name) => Some(std::slice::from_ref(name)),
        Ast::CompoundIdentifier(path) => Some(path),
        _ => None,
    }
}

fn bind_key(ast: &Ast, inputs: &[Column]) -> Result<Column, PlanError> {
    let Some(name) = path(ast) else {
        return plan_err!(ast.span(), "PARTITION BY expects a column; compute {ast} in a subquery");
    };
    let key = Binder::new(inputs).bind(ast)?;
    if !can_be_key(key.data_type()) {
        return plan_err!(
            ast.span(),
            "cannot partition by {ast}, which has type {}",
            type_name(key.data_type())
        );
    }
    // A column keeps its declared spelling. A field of a ROW is named as it is written.
    let declared = relation::column(inputs, name).map(|column| &column.name);
    Ok(Column::new(declared.unwrap_or(&name[name.len() - 1].value), key))
}
