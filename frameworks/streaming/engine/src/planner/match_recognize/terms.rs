//! Binding of DEFINE and MEASURES. Each value that they read from a match, such as `A.price` or `SUM(B.price)`, is a
//! *term*.
//!
//! A column or a call of CLASSIFIER is first bound to a placeholder, a *reference*, which identifies its variable. A
//! navigation function or an aggregate turns the references in its argument into a term. Any other reference reads the
//! variable's last row.

use sqlparser::ast::{Expr as Ast, Function as Call, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Spanned};

use crate::batch::{DataType, Field};
use crate::expr::{Expr, Value, type_name};
use crate::plan::{Access, Aggregate, Index, VARIABLES_MAX, Variables};
use crate::planner::aggregate_call::rewrite_call;
use crate::planner::aggregate_function::{AggregateCall, is_aggregate};
use crate::planner::binder::{Binder, arguments};
use crate::planner::call_modifiers;
use crate::planner::column_type::is_storable;
use crate::planner::error::{AtPosition, PlanError};
use crate::planner::parse::find_index;
use crate::planner::relation::{Column, uses};

/// The placeholder columns for CLASSIFIER and MATCH_NUMBER in the argument of a term. The latter is a reference too.
pub(super) const CLASSIFIER: usize = 1 << 31;
pub(super) const MATCH_NUMBER: usize = CLASSIFIER + 1;
/// The first placeholder column for terms. Lower column indexes are references.
pub(super) const FIRST_TERM_COLUMN: usize = 1 << 32;

/// Limit on the offset of PREV and NEXT, because that many rows may be stored for each key.
const SHIFT_MAX: usize = 100;

/// The set of all pattern variables, which a column name without a qualifier refers to.
const ALL_VARIABLES: Variables = Variables::MAX;

pub(super) const LAST_ROW: Access = Access::Row {
    index: Index::Last(0),
    shift: None,
};

/// A term whose argument and filter are expressions over the input, [`CLASSIFIER`] and [`MATCH_NUMBER`].
#[derive(Debug, Clone, PartialEq)]
pub(super) struct BoundTerm {
    pub(super) variables: Variables,
    pub(super) access: Access,
    pub(super) is_final: bool,
    pub(super) argument: Option<Expr>,
    pub(super) filter: Option<Expr>,
}

impl BoundTerm {
    pub(super) fn new(access: Access, argument: Option<Expr>) -> BoundTerm {
        BoundTerm {
            variables: ALL_VARIABLES,
            access,
            is_final: false,
            argument,
            filter: None,
        }
    }

    pub(super) fn operands(&self) -> impl Iterator<Item = &Expr> {
        self.argument.iter().chain(&self.filter)
    }
}

/// The names and terms of one MATCH_RECOGNIZE.
#[derive(Debug)]
pub(in crate::planner) struct PatternScope {
    /// The pattern's variables, then its subsets.
    names: Vec<(String, Variables)>,
    inputs: Vec<Column>,
    /// The term of MATCH_ROWTIME, if the rows are ordered by a time column.
    match_time: Option<BoundTerm>,
    /// True in MEASURES.
    pub(super) allows_final: bool,
    pub(super) terms: Vec<(BoundTerm, Field)>,
}

impl PatternScope {
    pub(super) fn new(variables: &[Ident], inputs: Vec<Column>, match_time: Option<BoundTerm>) -> PatternScope {
        let names = variables.iter().enumerate();
        PatternScope {
            names: names.map(|(index, name)| (name.value.clone(), 1 << index)).collect(),
            inputs,
            match_time,
            allows_final: false,
            terms: Vec::new(),
        }
    }

    pub(super) fn add_subset(&mut self, name: &Ident, members: Variables) -> Result<(), PlanError> {
        if self.name_index(name).is_ok() {
            return plan_err!(name.span, "`{name}` is already a pattern variable or a subset");
        }
        if self.names.len() == 2 * VARIABLES_MAX {
            let limit = 2 * VARIABLES_MAX;
            return plan_err!(name.span, "a pattern can have at most {limit} variables and subsets");
        }
        self.names.push((name.value.clone(), members));
        Ok(())
    }

    fn name_index(&self, name: &Ident) -> Result<usize, PlanError> {
        find_index(name, "pattern variable", self.names.iter().map(|(name, _)| &**name))
    }

    /// Resolves a variable or a subset.
    pub(super) fn variables_named(&self, name: &Ident) -> Result<Variables, PlanError> {
        Ok(self.names[self.name_index(name)?].1)
    }

    /// The number of references of each name: the input's columns, then CLASSIFIER.
    fn width(&self) -> usize {
        self.inputs.len() + 1
    }

    /// The references to columns: first those without a variable, then those of each variable and subset.
    pub(super) fn references(&self) -> Vec<Column> {
        let is_variable = |table: &&String| self.names.iter().any(|(name, _)| name.eq_ignore_ascii_case(table));
        let variables = std::iter::once(None).chain(self.names.iter().map(|(name, _)| Some(name)));
        let mut references = Vec::new();
        for (number, variable) in variables.enumerate() {
            for (index, input) in (number * self.width()..).zip(&self.inputs) {
                let name = variable.map_or_else(|| input.name.clone(), |variable| format!("{variable}.{}", input.name));
                let table = input.table.as_ref().filter(|table| !is_variable(table));
                let expr = Expr::column_of(index, &name, input.expr.data_type().clone(), true);
                references.push(Column {
                    table: variable.or(table).cloned(),
                    hidden: variable.is_some(),
                    ..Column::new(&input.name, expr)
                });
            }
        }
        references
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
            let term = match self.variables_of(reference) {
                Some(variables) => BoundTerm {
                    variables,
                    ..BoundTerm::new(LAST_ROW, Some(self.resolve(expr)))
                },
                None => BoundTerm::new(Access::Current, Some(expr.clone())),
            };
            Some(self.register(term, &expr.to_string(), expr.data_type()))
        }))
    }

    /// The variables of a reference. MATCH_NUMBER has none.
    fn variables_of(&self, reference: usize) -> Option<Variables> {
        let name = || (reference / self.width()).checked_sub(1);
        (reference != MATCH_NUMBER).then(|| name().map_or(ALL_VARIABLES, |name| self.names[name].1))
    }

    /// Replaces references by the values that they read from a row.
    fn resolve(&self, expr: &Expr) -> Expr {
        expr.transform(&mut |expr| {
            let reference = expr.as_column().filter(|column| *column != MATCH_NUMBER)?;
            Some(match self.inputs.get(reference % self.width()) {
                Some(input) => input.expr.clone(),
                None => expr.reference(CLASSIFIER, "CLASSIFIER()"),
            })
        })
    }

    /// Returns the placeholder of a term.
    pub(super) fn register(&mut self, term: BoundTerm, name: &str, data_type: &DataType) -> Expr {
        let existing = self.terms.iter().position(|(other, _)| *other == term);
        let index = existing.unwrap_or_else(|| {
            self.terms.push((term, Field::new(name, data_type.clone(), true)));
            self.terms.len() - 1
        });
        Expr::column_of(FIRST_TERM_COLUMN + index, name, data_type.clone(), true)
    }

    /// Registers a call whose operands still have references as their columns. These must agree on their variable,
    /// also with that of `term` if it has one.
    fn call(&mut self, call: &Call, mut term: BoundTerm, data_type: &DataType) -> Result<Expr, PlanError> {
        let (name, span) = (&call.name, call.name.span());
        let mut variables = Vec::from_iter(Some(term.variables).filter(|variables| *variables != ALL_VARIABLES));
        for operand in term.operands() {
            if uses(operand, |column| column >= FIRST_TERM_COLUMN) {
                return plan_err!(
                    span,
                    "the argument of {name} cannot contain FIRST, LAST, PREV, NEXT or an aggregate; only PREV and NEXT \
                     can take FIRST or LAST, as their whole argument"
                );
            }
            if !is_storable(operand.data_type()) {
                let found = type_name(operand.data_type());
                return plan_err!(span, "{name} does not support the type {found}");
            }
            operand.visit_columns(&mut |reference| variables.extend(self.variables_of(reference)));
        }
        variables.dedup();
        if variables.len() > 1 {
            return plan_err!(
                span,
                "the columns in the argument of {name} must all have the same pattern variable"
            );
        }
        term.variables = variables.pop().unwrap_or(ALL_VARIABLES);
        for operand in term.argument.iter_mut().chain(&mut term.filter) {
            *operand = self.resolve(operand);
        }
        Ok(self.register(term, &call.to_string(), data_type))
    }

    fn classifier(&self, call: &Call) -> Result<Expr, PlanError> {
        let number = match arguments(call)?[..] {
            [] => 0,
            [Ast::Identifier(name)] => 1 + self.name_index(name)?,
            _ => {
                return plan_err!(
                    call.name.span(),
                    "CLASSIFIER expects no argument, or a pattern variable"
                );
            }
        };
        let reference = number * self.width() + self.inputs.len();
        Ok(Expr::column_of(reference, &call.to_string(), DataType::Utf8, true))
    }

    /// Binds MATCH_ROWTIME. Its optional argument is the time column.
    fn match_time(&mut self, call: &Call, values: &[Expr]) -> Result<Expr, PlanError> {
        let span = call.name.span();
        let Some(term @ BoundTerm { argument: Some(_), .. }) = self.match_time.clone() else {
            return plan_err!(
                span,
                "MATCH_ROWTIME requires an ORDER BY that starts with a time column; for processing time, use \
                 MATCH_PROCTIME()"
            );
        };
        let is_reference = |value: &Expr| !uses(value, |column| column >= FIRST_TERM_COLUMN);
        let is_time = |value: &Expr| is_reference(value) && term.argument == Some(self.resolve(value));
        if values.len() > 1 || !values.iter().all(is_time) {
            return plan_err!(
                span,
                "MATCH_ROWTIME expects no argument, or the first column of ORDER BY"
            );
        }
        let data_type = term
            .operands()
            .next()
            .map_or(DataType::Null, |time| time.data_type().clone());
        Ok(self.register(term, "MATCH_ROWTIME()", &data_type))
    }
}

impl Binder<'_> {
    /// Binds a function that reads the rows of a match. Returns `None` for any other, and outside MATCH_RECOGNIZE.
    pub(in crate::planner) fn pattern_function(&mut self, name: &str, call: &Call) -> Result<Option<Expr>, PlanError> {
        if self.pattern.is_none() || call.over.is_some() {
            return Ok(None);
        }
        let span = call.name.span();
        let (is_final, name) = match name.strip_prefix("FINAL ") {
            Some(name) => (true, name),
            None => (false, name.strip_prefix("RUNNING ").unwrap_or(name)),
        };
        if is_final && !self.pattern_scope().allows_final {
            return plan_err!(
                span,
                "FINAL is only allowed in MEASURES; a condition reads a partial match"
            );
        }
        call_modifiers::check(name, call)?;
        let term = match name {
            "FIRST" => self.logical_navigation(call, Index::First, is_final),
            "LAST" => self.logical_navigation(call, Index::Last, is_final),
            "PREV" => self.physical_navigation(call, -1),
            "NEXT" => self.physical_navigation(call, 1),
            "CLASSIFIER" => self.pattern_scope().classifier(call),
            "MATCH_NUMBER" | "MATCH_PROCTIME" if !arguments(call)?.is_empty() => {
                plan_err!(span, "{name} expects no arguments")
            }
            "MATCH_NUMBER" => Ok(Expr::column_of(MATCH_NUMBER, "MATCH_NUMBER()", DataType::Int64, true)),
            "MATCH_PROCTIME" => Expr::call("PROCTIME", Vec::new()).at(span),
            "MATCH_ROWTIME" => {
                let values = self.bind_all(arguments(call)?)?;
                self.pattern_scope().match_time(call, &values)
            }
            "GROUPING" | "GROUPING_ID" => plan_err!(span, "{name} requires GROUP BY"),
            _ if is_aggregate(name) => self.pattern_aggregate(name, call, is_final),
            _ => return Ok(None),
        };
        term.map(Some)
    }

    fn pattern_scope(&mut self) -> &mut PatternScope {
        self.pattern
            .as_mut()
            .expect("pattern functions are bound only inside MATCH_RECOGNIZE")
    }

    /// Binds FIRST or LAST.
    fn logical_navigation(
        &mut self,
        call: &Call,
        index: fn(usize) -> Index,
        is_final: bool,
    ) -> Result<Expr, PlanError> {
        let (value, offset) = self.navigation_arguments(call, 0)?;
        let (index, data_type) = (index(offset), value.data_type().clone());
        let term = BoundTerm {
            is_final,
            ..BoundTerm::new(Access::Row { index, shift: None }, Some(value))
        };
        self.pattern_scope().call(call, term, &data_type)
    }

    /// Binds PREV or NEXT, whose argument can be a call of FIRST or LAST.
    fn physical_navigation(&mut self, call: &Call, direction: isize) -> Result<Expr, PlanError> {
        let (value, offset) = self.navigation_arguments(call, 1)?;
        if offset > SHIFT_MAX {
            return plan_err!(
                call.name.span(),
                "the offset of {} must be at most {SHIFT_MAX}",
                call.name
            );
        }
        let (shift, data_type) = (Some(direction * offset.cast_signed()), value.data_type().clone());
        let scope = self.pattern_scope();
        let nested = value
            .as_column()
            .and_then(|column| column.checked_sub(FIRST_TERM_COLUMN));
        if let Some(mut term) = nested.map(|nested| scope.terms[nested].0.clone())
            && let Access::Row { index, shift: None } = term.access
        {
            term.access = Access::Row { index, shift };
            return Ok(scope.register(term, &call.to_string(), &data_type));
        }
        let index = Index::Last(0);
        scope.call(
            call,
            BoundTerm::new(Access::Row { index, shift }, Some(value)),
            &data_type,
        )
    }

    fn navigation_arguments(&mut self, call: &Call, default_offset: usize) -> Result<(Expr, usize), PlanError> {
        let (value, offset) = match arguments(call)?[..] {
            [value] => return Ok((self.bind(value)?, default_offset)),
            [value, offset] => (value, offset),
            _ => return plan_err!(call.name.span(), "{} expects a value and an optional offset", call.name),
        };
        match self.bind(offset)?.as_literal() {
            Some(Value::Int(offset @ 0..)) => Ok((self.bind(value)?, offset.unsigned_abs() as usize)),
            _ => plan_err!(
                offset.span(),
                "an offset must be an integer constant that is not negative"
            ),
        }
    }

    fn pattern_aggregate(&mut self, name: &str, call: &Call, is_final: bool) -> Result<Expr, PlanError> {
        // `COUNT(A.*)` is `COUNT(*)` over the rows of `A`.
        let (mut unqualified, mut variables) = (call.clone(), ALL_VARIABLES);
        if let FunctionArguments::List(list) = &mut unqualified.args
            && let [FunctionArg::Unnamed(argument)] = &mut list.args[..]
            && let FunctionArgExpr::QualifiedWildcard(qualifier) = &*argument
            && let [variable] = &qualifier.0[..]
            && let Some(variable) = variable.as_ident()
        {
            variables = self.pattern_scope().variables_named(variable)?;
            *argument = FunctionArgExpr::Wildcard;
        }
        let arguments = self.bind_arguments(name, &unqualified)?;
        // COUNT of a value that is never NULL loses its argument, which names the variable.
        let counted = arguments.values.first().filter(|_| name == "COUNT").cloned();
        let (scope, mut error) = (self.pattern_scope(), None);
        let mut column = |aggregate: AggregateCall| {
            let data_type = aggregate.data_type;
            let term = BoundTerm {
                variables,
                access: Access::Aggregate(Aggregate {
                    function: aggregate.function,
                    argument: Some(0),
                    distinct: aggregate.distinct,
                    filter: None,
                    data_type: data_type.clone(),
                }),
                is_final,
                argument: aggregate.argument.or_else(|| counted.clone()),
                filter: aggregate.filter,
            };
            scope.call(call, term, &data_type).unwrap_or_else(|failure| {
                error = Some(failure);
                Expr::null(data_type)
            })
        };
        let rewritten = rewrite_call(name, arguments, &mut column).at(call.name.span());
        error.map_or(rewritten, Err)
    }
}
