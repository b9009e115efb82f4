//! User-defined routines: CREATE FUNCTION, CREATE MODEL, and the binding of their calls.
//!
//! The body of a function is bound once, with its parameters as columns, and each call inlines it. A body sees only
//! earlier declarations, so there is no recursion.
//!
//! Each script is planned on its own thread, and its routines are a thread-local of that thread, like its planner
//! version. Otherwise every `Binder` would need a reference to the planner.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use sqlparser::ast::{Expr as Ast, Function as Call, Ident, Spanned};
use sqlparser::tokenizer::Span;

use super::binder::{Binder, arguments};
use super::builder::check_column_count;
use super::column_type::{data_type, is_storable};
use super::error::{AtPosition, PlanError};
use super::function_registry::{self, check_function_name};
use super::parse::{DeclaredType, FunctionDeclaration, ModelDeclaration, find, validated_name};
use super::relation::{Column, inlined, uses};
use super::volatile;
use crate::batch::{DataType, Field};
use crate::expr::{CallError, Expr, ScalarFunction, budget, coerce_arguments, type_name};
use crate::models;
use crate::options::Options;

pub(super) const PREDICT: &str = "PREDICT";
/// Limits on the size and depth of an inlined call. Both can double with each function that calls another one twice.
const INLINED_NODES_MAX: usize = 10_000;
const INLINED_DEPTH_MAX: usize = 250;
/// Limit on the models of a script, because every worker loads all of them.
const MODELS_MAX: usize = 64;

thread_local! {
    static ROUTINES: RefCell<Routines> = RefCell::default();
}

#[derive(Default)]
struct Routines {
    /// By upper-case name. `None` while the function's body is still being bound.
    functions: BTreeMap<String, Option<Arc<SqlFunction>>>,
    models: Vec<Arc<ScalarFunction>>,
}

struct SqlFunction {
    parameters: Vec<DataType>,
    /// An expression whose columns are the parameters.
    body: Expr,
}

pub(super) fn declare_function(declaration: &FunctionDeclaration) -> Result<(), PlanError> {
    let name = &declaration.name;
    let key = check_function_name(&name.value).at(name.span)?;
    if ROUTINES
        .with_borrow_mut(|routines| routines.functions.insert(key.clone(), None))
        .is_some()
    {
        return plan_err!(name.span, "function `{name}` is declared more than once");
    }
    let fields = fields(name, &declaration.parameters)?;
    let column = |(index, field): (usize, &Field)| {
        let expr = Expr::column_of(index, field.name(), field.data_type().clone(), true);
        Column::new(field.name(), expr)
    };
    let columns: Vec<Column> = fields.iter().enumerate().map(column).collect();
    let body = Binder::new(&columns).bind(&declaration.body)?;
    if uses(&body, |column| column >= columns.len()) {
        return plan_err!(name.span, "a function cannot use window bounds; pass them as arguments");
    }
    let body = with_return_type(body, declaration)?;
    let parameters = fields.iter().map(|field| field.data_type().clone()).collect();
    let function = Arc::new(SqlFunction { parameters, body });
    ROUTINES.with_borrow_mut(|routines| routines.functions.insert(key, Some(function)));
    Ok(())
}

fn with_return_type(body: Expr, declaration: &FunctionDeclaration) -> Result<Expr, PlanError> {
    let found = type_name(body.data_type());
    let Some((returns, at)) = &declaration.returns else {
        return match is_storable(body.data_type()) {
            true => Ok(body),
            false => plan_err!(declaration.name.span, "a function cannot return type {found}"),
        };
    };
    let returns = data_type(returns).at(*at)?;
    body.coerce(&returns).ok_or_else(|| {
        let declared = type_name(&returns);
        let message =
            format!("the function returns {declared}, but its body has type {found}; use CAST(... AS {declared})");
        PlanError::new(*at, message)
    })
}

pub(super) fn declare_model(declaration: &ModelDeclaration) -> Result<(), PlanError> {
    let span = declaration.name.span;
    let name = validated_name(&declaration.name)?;
    let features = fields(&declaration.name, &declaration.features)?;
    let returns = data_type(&declaration.returns.0).at(declaration.returns.1)?;
    let (options, _) = super::ddl::options(&declaration.options, None)?;
    let model = models::declare(name, features, returns, Options::new(options)).map_err(|error| {
        let setting = declaration.options.iter().find(|setting| setting.key == error.key);
        PlanError::new(setting.map_or(span.start, |setting| setting.at), error.to_string())
    })?;
    ROUTINES.with_borrow_mut(|Routines { models, .. }| {
        if models.iter().any(|other| other.name.eq_ignore_ascii_case(&model.name)) {
            return plan_err!(span, "{model} is declared more than once");
        }
        if models.len() >= MODELS_MAX {
            return plan_err!(span, "too many models; the maximum is {MODELS_MAX}");
        }
        models.push(Arc::new(model));
        Ok(())
    })
}

fn fields(routine: &Ident, parameters: &[(Ident, DeclaredType)]) -> Result<Vec<Field>, PlanError> {
    check_column_count(parameters.len(), routine.span)?;
    let mut fields: Vec<Field> = Vec::new();
    for (name, (sql_type, at)) in parameters {
        if fields
            .iter()
            .any(|field| field.name().eq_ignore_ascii_case(&name.value))
        {
            return plan_err!(name.span, "parameter `{name}` is declared more than once");
        }
        fields.push(Field::new(&name.value, data_type(sql_type).at(*at)?, true));
    }
    Ok(fields)
}

/// Binds a call of a declared, a registered or a built-in function. `name` is in upper case.
pub(super) fn call(name: &str, arguments: Vec<Expr>, at: Span) -> Result<Expr, CallError> {
    match ROUTINES.with_borrow(|routines| routines.functions.get(name).cloned()) {
        Some(Some(function)) => function.inline(name, arguments, at),
        Some(None) => Err(CallError::new(format!("function {name} cannot call itself"))),
        None => match function_registry::find(name) {
            Some(function) => Expr::call_scalar(&function, arguments),
            None => Expr::call(name, arguments).map(|expr| volatile::with_call_identity(expr, at)),
        },
    }
}

impl SqlFunction {
    fn inline(&self, name: &str, arguments: Vec<Expr>, at: Span) -> Result<Expr, CallError> {
        budget::set_position(at.start);
        let arguments = coerce_arguments(&name, &self.parameters, arguments)?;
        let too_large = || {
            CallError::new(format!(
                "the call of {name} is too large when inlined: the maximum is {INLINED_NODES_MAX} operations and \
                 {INLINED_DEPTH_MAX} levels; compute large arguments in a view"
            ))
        };
        let sizes: Vec<usize> = arguments.iter().map(Expr::size).collect();
        let mut size = self.body.size();
        self.body.visit_columns(&mut |parameter| size += sizes[parameter] - 1);
        if size > INLINED_NODES_MAX {
            return Err(too_large());
        }
        let expr = inlined(&volatile::with_caller_identity(&self.body, at), &arguments);
        match expr.depth() <= INLINED_DEPTH_MAX {
            true => Ok(expr),
            false => Err(too_large()),
        }
    }
}

impl Binder<'_> {
    /// `PREDICT(model, feature, ...)`
    pub(super) fn predict(&mut self, call: &Call) -> Result<Expr, PlanError> {
        let (arguments, span) = (arguments(call)?, call.name.span());
        let Some((Ast::Identifier(name), features)) = arguments.split_first() else {
            return plan_err!(span, "expected the name of a model first: PREDICT(model, feature, ...)");
        };
        let model = ROUTINES.with_borrow(|routines| {
            let models = routines.models.iter().map(|model| (model.name.as_str(), model));
            find(name, "model", models).cloned()
        })?;
        Expr::call_scalar(&model, self.bind_all(features.iter().copied())?).map_err(|error| {
            let position = error.argument.map_or(span, |index| features[index].span());
            PlanError::new(position, error.message).or_at(span)
        })
    }
}
