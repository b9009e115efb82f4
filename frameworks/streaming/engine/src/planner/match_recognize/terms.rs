//! Binding of DEFINE and MEASURES. Each value that they read from a match, such as `A.price` or `SUM(B.price)`, is a
//! *term*.
//!
//! A column is first bound to a placeholder, a *reference*, which identifies its variable. A navigation function or an
//! aggregate turns the references in its argument into a term. Any other reference reads the variable's last row.

use sqlparser::ast::{
    DuplicateTreatment, Expr as Ast, Function as Call, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Spanned,
};

use crate::batch::{DataType, Field};
use crate::expr::{Expr, Value, type_name};
use crate::plan::{Access, Aggregate, Variables};
use crate::planner::aggregate_function::{AggregateCall, is_aggregate};
use crate::planner::binder::{Binder, arguments, is_star};
use crate::planner::column_type::is_storable;
use crate::planner::error::{AtPosition, PlanError};
use crate::planner::parse::find_index;
use crate::planner::relation::{Column, uses};

/// The first placeholder column for terms. Lower column indexes are references.
pub(super) const FIRST_TERM_COLUMN: usize = 1 << 32;

/// Limit on the offset of PREV, because that many rows may be stored for each key.
const PREV_OFFSET_MAX: usize = 100;

/// The set of all pattern variables, which a column name without a qualifier refers to.
pub(super) const ALL_VARIABLES: Variables = Variables::MAX;

/// A term whose argument is an expression over the input.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct BoundTerm {
    pub(super) variables: Variables,
    pub(super) access: Access,
    pub(super) argument: Option<Expr>,
}

/// The names and terms of one MATCH_RECOGNIZE.
#[derive(Debug)]
pub(in crate::planner) struct PatternScope {
    pub(super) variables: Vec<String>,
    inputs: Vec<Column>,
    event_time: Expr,
    pub(super) terms: Vec<(BoundTerm, Field)>,
}

impl PatternScope {
    pub(super) fn new(variables: Vec<String>, inputs: Vec<Column>, event_time: Expr) -> PatternScope {
        PatternScope {
            variables,
            inputs,
            event_time,
            terms: Vec::new(),
        }
    }

    pub(super) fn variable(&self, name: &Ident) -> Result<usize, PlanError> {
        find_index(name, "pattern variable", self.variables.iter().map(String::as_str))
    }

    /// The references: first the input's columns without a variable, then those of each variable.
    pub(super) fn references(&self) -> Vec<Column> {
        let variables = std::iter::once(None).chain(self.variables.iter().map(Some));
        let pairs = variables.flat_map(|variable| self.inputs.iter().map(move |input| (variable, input)));
        let is_variable = |table: &String| self.variables.iter().any(|name| name.eq_ignore_ascii_case(table));
        let reference = |(index, (variable, input)): (usize, (Option<&String>, &Column))| {
            let name = variable.map_or_else(|| input.name.clone(), |variable| format!("{variable}.{}", input.name));
            let table = input.table.as_ref().filter(|table| !is_variable(table));
            Column {
                table: variable.or(table).cloned(),
                name: input.name.clone(),
                expr: Expr::column_of(index, &name, input.expr.data_type().clone(), true),
                hidden: variable.is_some(),
            }
        };
        pairs.enumerate().map(reference).collect()
    }

    /// Binds an expression with `bind`. The result has only terms as its columns.
    pub(super) fn bind(
        &mut self,
        references: &[Column],
        bind: impl FnOnce(&mut Binder<'_>) -> Result<Expr, PlanError>,
    ) -> Result<Expr, PlanError> {
        let mut binder = Binder::new(references);
        binder.pattern = Some(self);
        Ok(bind(&mut binder)?.transform(&mut |expr| {
            let reference = expr.as_column().filter(|column| *column < FIRST_TERM_COLUMN)?;
            let term = BoundTerm {
                variables: self.variables_of(reference),
                access: Access::Last(0),
                argument: Some(self.input_of(reference)),
            };
            Some(self.register(term, &expr.to_string(), expr.data_type()))
        }))
    }

    /// Returns true if a term of a complete match is the event time of its last row.
    pub(super) fn is_match_time(&self, term: &BoundTerm, last_variables: Variables) -> bool {
        let reads_last_row = term.access == Access::Last(0) && last_variables & !term.variables == 0;
        reads_last_row && term.argument.as_ref() == Some(&self.event_time)
    }

    fn variables_of(&self, reference: usize) -> Variables {
        (reference / self.inputs.len())
            .checked_sub(1)
            .map_or(ALL_VARIABLES, |variable| 1 << variable)
    }

    fn input_of(&self, reference: usize) -> Expr {
        self.inputs[reference % self.inputs.len()].expr.clone()
    }

    /// Returns the placeholder of a term.
    fn register(&mut self, term: BoundTerm, name: &str, data_type: &DataType) -> Expr {
        let existing = self.terms.iter().position(|(other, _)| *other == term);
        let index = existing.unwrap_or_else(|| {
            self.terms.push((term, Field::new(name, data_type.clone(), true)));
            self.terms.len() - 1
        });
        Expr::column_of(FIRST_TERM_COLUMN + index, name, data_type.clone(), true)
    }

    /// Registers a call whose argument has only references as its columns.
    fn call(&mut self, call: &Call, access: Access, argument: &Expr, data_type: &DataType) -> Result<Expr, PlanError> {
        let (name, span) = (&call.name, call.name.span());
        if uses(argument, |column| column >= FIRST_TERM_COLUMN) {
            return plan_err!(
                span,
                "the argument of {name} cannot contain FIRST, LAST, PREV or an aggregate"
            );
        }
        if !is_storable(argument.data_type()) {
            return plan_err!(
                span,
                "{name} does not support the type {}",
                type_name(argument.data_type())
            );
        }
        let mut variables = Vec::new();
        argument.visit_columns(&mut |reference| variables.push(self.variables_of(reference)));
        variables.dedup();
        if variables.len() > 1 {
            return plan_err!(
                span,
                "the columns in the argument of {name} must all have the same pattern variable"
            );
        }
        let term = BoundTerm {
            variables: variables.pop().unwrap_or(ALL_VARIABLES),
            access,
            argument: Some(argument.transform(&mut |expr| Some(self.input_of(expr.as_column()?)))),
        };
        Ok(self.register(term, &call.to_string(), data_type))
    }
}

impl Binder<'_> {
    /// Binds a function that reads the rows of a match. Returns `None` for any other, and outside MATCH_RECOGNIZE.
    pub(in crate::planner) fn pattern_function(&mut self, name: &str, call: &Call) -> Result<Option<Expr>, PlanError> {
        if self.pattern.is_none() || call.over.is_some() {
            return Ok(None);
        }
        let span = call.name.span();
        let term = match name {
            "FIRST" => self.navigation(call, Access::First, 0),
            "LAST" => self.navigation(call, Access::Last, 0),
            "PREV" => self.navigation(call, Access::Previous, 1),
            "COUNT" | "SUM" | "MIN" | "MAX" | "AVG" => self.pattern_aggregate(name, call),
            "MATCH_ROWTIME" if arguments(call)?.is_empty() => {
                let scope = self.pattern_scope();
                let term = BoundTerm {
                    variables: ALL_VARIABLES,
                    access: Access::Last(0),
                    argument: Some(scope.event_time.clone()),
                };
                let data_type = scope.event_time.data_type().clone();
                Ok(scope.register(term, "MATCH_ROWTIME()", &data_type))
            }
            _ if is_aggregate(name) || ["NEXT", "CLASSIFIER", "MATCH_NUMBER"].contains(&name) => plan_err!(
                span,
                "MATCH_RECOGNIZE does not support {name}; supported: FIRST, LAST, PREV, COUNT, SUM, MIN, MAX, AVG, \
                 MATCH_ROWTIME"
            ),
            _ => return Ok(None),
        };
        term.map(Some)
    }

    fn pattern_scope(&mut self) -> &mut PatternScope {
        self.pattern
            .as_mut()
            .expect("pattern functions are bound only inside MATCH_RECOGNIZE")
    }

    fn navigation(&mut self, call: &Call, access: fn(usize) -> Access, default: usize) -> Result<Expr, PlanError> {
        let (value, offset) = match arguments(call)?[..] {
            [value] => (value, default),
            [value, offset] => (value, self.navigation_offset(offset)?),
            _ => return plan_err!(call.name.span(), "{} expects a value and an optional offset", call.name),
        };
        let access = access(offset);
        if matches!(access, Access::Previous(offset) if offset > PREV_OFFSET_MAX) {
            return plan_err!(call.name.span(), "the offset of PREV must be at most {PREV_OFFSET_MAX}");
        }
        let value = self.bind(value)?;
        self.pattern_scope().call(call, access, &value, value.data_type())
    }

    fn navigation_offset(&mut self, ast: &Ast) -> Result<usize, PlanError> {
        match self.bind(ast)?.as_literal() {
            Some(Value::Int(offset @ 0..)) => Ok(offset.unsigned_abs() as usize),
            _ => plan_err!(ast.span(), "an offset must be an integer constant that is not negative"),
        }
    }

    fn pattern_aggregate(&mut self, name: &str, call: &Call) -> Result<Expr, PlanError> {
        let span = call.name.span();
        let mut all_rows_of = is_star(call).then_some(ALL_VARIABLES);
        if let FunctionArguments::List(list) = &call.args {
            if list.duplicate_treatment == Some(DuplicateTreatment::Distinct) || call.filter.is_some() {
                return plan_err!(
                    span,
                    "MATCH_RECOGNIZE does not support aggregates with DISTINCT or FILTER"
                );
            }
            if let [FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(qualifier))] = &list.args[..]
                && let [variable] = &qualifier.0[..]
                && let Some(variable) = variable.as_ident()
            {
                all_rows_of = Some(1 << self.pattern_scope().variable(variable)?);
            }
        }
        let values = match all_rows_of {
            Some(_) => Vec::new(),
            None => self.bind_all(arguments(call)?)?,
        };
        let written = values.first().cloned();
        let aggregate = AggregateCall::new(name, values, false, None).at(span)?;
        let access = Access::Aggregate(Aggregate {
            function: aggregate.function,
            argument: Some(0),
            distinct: false,
            filter: None,
            data_type: aggregate.data_type.clone(),
        });
        // COUNT of a value that is never NULL has lost its argument, which names the variable.
        if let Some(argument) = aggregate.argument.or(written) {
            return self.pattern_scope().call(call, access, &argument, &aggregate.data_type);
        }
        let term = BoundTerm {
            variables: all_rows_of.unwrap_or(ALL_VARIABLES),
            access,
            argument: None,
        };
        Ok(self
            .pattern_scope()
            .register(term, &call.to_string(), &aggregate.data_type))
    }
}
