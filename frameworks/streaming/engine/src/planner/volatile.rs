//! Volatile functions: RAND(), UUID() and NOW() return a different result on each evaluation.
//!
//! The planner copies expressions: a column of a view is inlined wherever it is named, and BETWEEN compares its operand
//! twice. All copies of a call must have the same value in a row, so the call is computed into a column before it is
//! copied. For this, the planner gives calls an internal argument:
//! - `RAND(n)` and `UUID(n)` carry the call's position in the script, so that only copies of one call are equal.
//! - `NOW(column)` returns the clock reading that is stored in the column. Windows, OVER and FOR SYSTEM_TIME AS OF
//!   still recognize it as processing time.
//!
//! Calls of ML models and of non-deterministic registered functions are volatile too: their results can change when a
//! job is updated.

use sqlparser::tokenizer::{Location, Span};

use super::builder::Planner;
use super::changelog::ChangelogSettings;
use super::error::PlanError;
use super::relation::{Column, Relation, Windows, append_fields, intern};
use crate::batch::{Field, SchemaRef};
use crate::expr::{Expr, Function, Value, compat};
use crate::plan::{Kind, Plan, Properties, SourceSpec, UpdateMode, Window};

/// If `expr` is a call of RAND() or UUID(), adds its script position as an argument, which identifies the call.
pub(super) fn with_call_identity(expr: Expr, at: Span) -> Expr {
    match expr.as_call() {
        Some((Function::Random | Function::Uuid, [])) if compat::SINGLE_EVALUATION.applies() => {
            expr.with_arguments(vec![Expr::literal(Value::BigInt(position(at)))])
        }
        _ => expr,
    }
}

/// Mixes the position at which a user-defined function is called into the identities of RAND() and UUID() in its body,
/// so that two calls of the function get different values.
pub(super) fn with_caller_identity(body: &Expr, at: Span) -> Expr {
    body.transform(&mut |expr| {
        let (Function::Random | Function::Uuid, [identity]) = expr.as_call()? else {
            return None;
        };
        let Value::BigInt(identity) = identity.as_literal()? else {
            return None;
        };
        let identity = crate::key::mix(identity.cast_unsigned()).cast_signed() ^ position(at);
        Some(expr.with_arguments(vec![Expr::literal(Value::BigInt(identity))]))
    })
}

fn position(at: Span) -> i64 {
    (at.start.line << 32 | at.start.column).cast_signed()
}

/// Compares two expressions, ignoring the script positions in RAND() and UUID(). Used to match SELECT items to GROUP BY
/// keys.
pub(super) fn equals_ignoring_identity(left: &Expr, right: &Expr) -> bool {
    let without_identity = |expr: &Expr| {
        expr.transform(&mut |subexpr| is_random_call(subexpr).then(|| subexpr.with_arguments(Vec::new())))
    };
    left == right || (is_random(left) && without_identity(left) == without_identity(right))
}

fn is_random_call(expr: &Expr) -> bool {
    matches!(expr.as_call(), Some((Function::Random | Function::Uuid, _)))
}

fn is_volatile_call(expr: &Expr) -> bool {
    is_random_call(expr) || matches!(expr.as_call(), Some((Function::Now, [])))
}

/// Returns the calls of RAND(), UUID() and NOW() whose values are not stored yet.
fn calls<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Vec<&'a Expr> {
    let (mut found, mut stack): (Vec<&Expr>, Vec<&Expr>) = (Vec::new(), exprs.into_iter().collect());
    while let Some(expr) = stack.pop() {
        match is_volatile_call(expr) {
            true => found.push(expr),
            false => stack.extend(expr.arguments()),
        }
    }
    found.reverse();
    found
}

pub(super) fn is_random(expr: &Expr) -> bool {
    calls([expr]).into_iter().any(is_random_call)
}

/// Returns true if an expression may have another result when it is evaluated again for the same row.
pub(crate) fn is_volatile(expr: &Expr) -> bool {
    !calls([expr]).is_empty() || calls_volatile_function(expr)
}

fn calls_volatile_function(expr: &Expr) -> bool {
    expr.scalar_functions()
        .iter()
        .any(|function| !function.is_deterministic)
}

/// Returns the error message for a volatile expression on a changelog.
pub(super) fn changelog_error(expr: &Expr) -> String {
    let functions = expr.scalar_functions();
    match functions.iter().find(|function| !function.is_deterministic) {
        Some(model) if model.is_model() => format!(
            "{model} cannot be applied to updating rows, because a new version could not retract the results of the \
             old one; apply it to the source rows, or to the results of OVER or of a window without lateness"
        ),
        Some(function) => format!(
            "{function} is not registered as deterministic and cannot be applied to updating rows; compute it on \
             the source rows, before grouping or joining"
        ),
        None => format!(
            "{expr} is non-deterministic and cannot be applied to updating rows; compute it on the source rows, \
             before grouping or joining"
        ),
    }
}

/// Rejects models and non-deterministic registered functions on any changelog of a finished plan. Changelog planning
/// does not check the filters and projections behind a window with lateness.
pub(super) fn check_retractions(plan: &Plan, settings: &ChangelogSettings) -> Result<(), PlanError> {
    for (node, properties) in plan.nodes.iter().zip(Properties::derive_all(&plan.nodes)) {
        let exprs = match &node.kind {
            _ if properties.mode != UpdateMode::Retract => continue,
            Kind::Filter(condition) => std::slice::from_ref(condition),
            Kind::Project(exprs) => exprs,
            _ => continue,
        };
        if let Some(expr) = exprs.iter().find(|expr| calls_volatile_function(expr)) {
            let statement = node.name.split('.').next().unwrap_or_default();
            let at = settings.position(statement, 0).unwrap_or(Location::new(1, 1));
            return Err(PlanError::new(at, changelog_error(expr)));
        }
    }
    Ok(())
}

/// Returns the calls of RAND() and UUID() that occur more than once in the expressions.
pub(super) fn duplicated_calls<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Vec<Expr> {
    if !compat::SINGLE_EVALUATION.applies() {
        return Vec::new();
    }
    let calls = calls(exprs);
    let is_repeated = |(index, call): &(usize, &&Expr)| is_random_call(call) && calls[..*index].contains(call);
    let repeated = calls.iter().enumerate().filter(is_repeated);
    repeated.map(|(_, call)| (*call).clone()).collect()
}

fn distinct_calls<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Vec<Expr> {
    let mut found: Vec<Expr> = Vec::new();
    for call in calls(exprs).into_iter().filter(|_| compat::SINGLE_EVALUATION.applies()) {
        intern(&mut found, call);
    }
    found
}

/// Returns the replacement for a volatile call whose value is stored in a column.
fn stored_reference(call: &Expr, column: Expr) -> Expr {
    match is_random_call(call) {
        true => column,
        false => call.with_arguments(vec![column]),
    }
}

/// Makes a source evaluate the volatile calls of its computed columns, and appends them to `output`.
pub(super) fn materialize_at_source(spec: &mut SourceSpec, output: &mut SchemaRef, columns: &mut [Column]) {
    for call in distinct_calls(columns.iter().map(|column| &column.expr)) {
        let name = call.to_string();
        *output = append_fields(output, [Field::new(&name, call.data_type().clone(), call.nullable())]);
        let value = stored_reference(&call, Expr::column(output, output.fields().len() - 1));
        for column in &mut *columns {
            column.expr = column
                .expr
                .transform(&mut |expr| (*expr == call).then(|| value.clone()));
        }
        spec.computed.push((name, call));
    }
}

impl Planner {
    /// Computes the volatile calls in the columns of a relation, so that every later use reads the same value.
    pub(super) fn materialize_volatile(&mut self, relation: &mut Relation, scope: &str) -> Result<(), PlanError> {
        let calls = distinct_calls(relation.columns.iter().map(|column| &column.expr));
        let has_random = calls.iter().any(is_random_call);
        // The processing time of a TABLE's row is that of the lookup.
        if calls.is_empty() || (!has_random && !relation.primary_key.is_empty()) {
            return Ok(());
        }
        // A row is in several windows, and has its own values in each.
        if has_random
            && matches!(&relation.windows, Windows::Pending(pending) if matches!(pending.window, Window::Hop { .. }))
        {
            self.assign_windows(relation, scope)?;
        }
        let (node, replace) = self.materialize_calls(relation.node, calls, scope)?;
        relation.node = node;
        relation.primary_key.clear();
        relation.replace(replace);
        Ok(())
    }

    /// Materializes the calls that were copied within `conditions`. Returns the node that the conditions now refer to.
    pub(super) fn materialize_duplicated_calls(
        &mut self,
        node: usize,
        conditions: &mut [Expr],
        scope: &str,
    ) -> Result<usize, PlanError> {
        let calls = duplicated_calls(&*conditions);
        if calls.is_empty() {
            return Ok(node);
        }
        let (node, mut replace) = self.materialize_calls(node, calls, scope)?;
        for condition in conditions {
            *condition = condition.transform(&mut replace);
        }
        Ok(node)
    }

    /// Adds a column for each call. Returns the new node and a function that replaces the calls.
    fn materialize_calls(
        &mut self,
        node: usize,
        calls: Vec<Expr>,
        scope: &str,
    ) -> Result<(usize, impl FnMut(&Expr) -> Option<Expr> + use<>), PlanError> {
        let (node, indices) = self.materialize(node, &calls, scope)?;
        let schema = self.schema(node);
        let replace = move |expr: &Expr| {
            let index = calls.iter().position(|call| call == expr)?;
            Some(stored_reference(expr, Expr::column(&schema, indices[index])))
        };
        Ok((node, replace))
    }
}
