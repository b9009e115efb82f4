//! Scalar functions that are implemented outside the engine: by a Rust program, or by a model. Unlike built-in
//! functions, they can fail.

use std::error::Error;
use std::fmt;
use std::panic::{AssertUnwindSafe, RefUnwindSafe, UnwindSafe, catch_unwind};
use std::sync::Arc;

use arrow_array::{ArrayRef, new_empty_array};

use super::types::is_integer;
use super::{CallError, Expr, Function, Library, common_type, type_name};
use crate::batch::{DataType, EVENT_TIME, TIMESTAMP_MICROS};

/// The error of a [`ScalarFunction`]. It fails the job.
pub type FunctionError = Box<dyn Error + Send + Sync>;

/// A scalar function in Rust, for [`crate::sql::register_function`].
#[derive(Clone)]
pub struct ScalarFunction {
    pub(crate) name: String,
    pub(crate) parameters: Vec<DataType>,
    pub(crate) returns: DataType,
    pub(crate) is_deterministic: bool,
    /// For a model: its options. Models with equal signatures and options are equal.
    pub(crate) model_options: Option<String>,
    pub(crate) implementation: Arc<dyn Implementation>,
}

/// The code behind a [`ScalarFunction`].
pub(crate) trait Implementation: Send + Sync {
    /// Loads what this thread needs for calls. If `open` is not called, the first call loads it.
    fn open(&self) -> Result<(), FunctionError> {
        Ok(())
    }

    fn call(&self, arguments: &[ArrayRef], rows: usize) -> Result<ArrayRef, FunctionError>;
}

impl<F: Fn(&[ArrayRef], usize) -> Result<ArrayRef, FunctionError> + Send + Sync> Implementation for F {
    fn call(&self, arguments: &[ArrayRef], rows: usize) -> Result<ArrayRef, FunctionError> {
        self(arguments, rows)
    }
}

impl ScalarFunction {
    /// Creates a non-deterministic function. `body` gets one array for each parameter, of that parameter's type and
    /// with NULLs included, and the number of rows. It returns an array of that length and of the type `returns`. Any
    /// other result, an error or a panic fails the job.
    pub fn new(
        name: impl Into<String>,
        parameters: impl Into<Vec<DataType>>,
        returns: DataType,
        body: impl Fn(&[ArrayRef], usize) -> Result<ArrayRef, FunctionError> + Send + Sync + 'static,
    ) -> ScalarFunction {
        ScalarFunction {
            name: name.into(),
            parameters: parameters.into(),
            returns,
            is_deterministic: false,
            model_options: None,
            implementation: Arc::new(body),
        }
    }

    /// Declares that equal arguments always give equal results, also in later versions of the program. Only such a
    /// function can be applied to a changelog, because a retraction must equal the row that it retracts.
    #[must_use]
    pub fn deterministic(mut self) -> ScalarFunction {
        self.is_deterministic = true;
        self
    }

    pub(crate) fn is_model(&self) -> bool {
        self.model_options.is_some()
    }

    /// Calls the function, and checks the type and the length of its result.
    pub(super) fn call(&self, arguments: &[ArrayRef], rows: usize) -> Result<ArrayRef, CallError> {
        if rows == 0 {
            return Ok(new_empty_array(&self.returns));
        }
        self.catch_failure(|| {
            let result = self.implementation.call(arguments, rows)?;
            if *result.data_type() != self.returns {
                let (found, declared) = (result.data_type(), &self.returns);
                return Err(format!("wrong result type: expected {declared}, found {found}").into());
            }
            match result.len() {
                length if length == rows => Ok(result),
                length => {
                    Err(format!("wrong result length: found {length} values, expected {rows}, one per row").into())
                }
            }
        })
    }

    /// Turns an error or a panic of the implementation into an error that names the function.
    fn catch_failure<T>(&self, action: impl FnOnce() -> Result<T, FunctionError>) -> Result<T, CallError> {
        let problem = match catch_unwind(AssertUnwindSafe(action)) {
            Ok(Ok(result)) => return Ok(result),
            Ok(Err(error)) => proffer_errors::with_causes(&*error),
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
                format!("panicked: {}", text.unwrap_or("no message"))
            }
        };
        Err(CallError::new(format!("{self}: {problem}")))
    }
}

impl fmt::Display for ScalarFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_model() { "model" } else { "function" };
        write!(f, "{kind} `{}`", self.name)
    }
}

impl fmt::Debug for ScalarFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Compares declarations, so that two plans of one script are equal. A registered name identifies its implementation.
impl PartialEq for ScalarFunction {
    fn eq(&self, other: &ScalarFunction) -> bool {
        self.name == other.name
            && self.parameters == other.parameters
            && self.returns == other.returns
            && self.model_options == other.model_options
    }
}

// `Expr` and `Plan` are unwind safe, and a trait object would take that away. Panics stop at `catch_failure`.
impl UnwindSafe for ScalarFunction {}
impl RefUnwindSafe for ScalarFunction {}

impl Expr {
    /// Binds a call of a scalar function. It is never folded, because the planner must not run foreign code.
    pub(crate) fn call_scalar(function: &Arc<ScalarFunction>, arguments: Vec<Expr>) -> Result<Expr, CallError> {
        let arguments = coerce_arguments(function, &function.parameters, arguments)?;
        Ok(Function::Library(Library::Scalar(Arc::clone(function))).apply(arguments, function.returns.clone()))
    }

    /// Converts to a declared type, as INSERT does: numbers may be widened. Returns `None` if that needs a CAST.
    pub(crate) fn coerce(self, to: &DataType) -> Option<Expr> {
        let is_exact = is_integer(&self.data_type) || matches!(self.data_type, DataType::Decimal128(..));
        let is_to_decimal = is_exact && matches!(to, DataType::Decimal128(..));
        let is_rounded = self.data_type == TIMESTAMP_MICROS && *to == EVENT_TIME;
        (is_to_decimal || is_rounded || common_type(&self.data_type, to).as_ref() == Some(to)).then(|| self.cast_to(to))
    }

    /// Returns the scalar functions that the expression calls.
    pub(crate) fn scalar_functions(&self) -> Vec<&ScalarFunction> {
        let (mut found, mut stack) = (Vec::new(), vec![self]);
        while let Some(expr) = stack.pop() {
            if let Some((Function::Library(Library::Scalar(function)), _)) = expr.as_call() {
                found.push(&**function);
            }
            stack.extend(expr.arguments());
        }
        found
    }

    /// Loads the models of the expression for this thread.
    pub(crate) fn open(&self) -> Result<(), CallError> {
        let mut functions = self.scalar_functions().into_iter();
        functions.try_for_each(|function| function.catch_failure(|| function.implementation.open()))
    }
}

/// Converts the arguments of a call to the declared types of the parameters.
pub(crate) fn coerce_arguments(
    callee: &dyn fmt::Display,
    parameters: &[DataType],
    arguments: Vec<Expr>,
) -> Result<Vec<Expr>, CallError> {
    if arguments.len() != parameters.len() {
        let (expected, found) = (parameters.len(), arguments.len());
        let message = format!("wrong number of arguments for {callee}: expected {expected}, found {found}");
        return Err(CallError::new(message));
    }
    let coerce = |(index, (argument, parameter)): (usize, (Expr, &DataType))| {
        let found = argument.data_type.clone();
        argument.coerce(parameter).ok_or_else(|| {
            let (expected, found) = (type_name(parameter), type_name(&found));
            let message = format!("{callee} expects {expected} here, found {found}; use CAST(... AS {expected})");
            CallError::at(index, message)
        })
    };
    arguments.into_iter().zip(parameters).enumerate().map(coerce).collect()
}
