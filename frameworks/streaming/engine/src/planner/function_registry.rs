//! The scalar functions that the program has registered for SQL.
//!
//! The registry belongs to the process, and an entry is never replaced or removed. So a script that was planned once
//! gets the same functions when [`super::replanned`] or another worker thread plans it again.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::{aggregate_function, json_constructor, over, routines, window};
use crate::batch::{DataType, EVENT_TIME, TIME, TIMESTAMP_MICROS};
use crate::expr::{ScalarFunction, function_names, list_of};

/// By upper-case name.
static REGISTRY: RwLock<BTreeMap<String, Arc<ScalarFunction>>> = RwLock::new(BTreeMap::new());

/// Built-in names that are in no list of functions, because the parser or the binder handles them.
const KEYWORDS: [&str; 21] = [
    "ALL",
    "ANY",
    "ARRAY",
    "CASE",
    "CAST",
    "CLASSIFIER",
    "CONVERT",
    "EXISTS",
    "EXTRACT",
    "FIRST",
    "INTERVAL",
    "LAST",
    "NOT",
    "OVERLAY",
    "POSITION",
    "PREV",
    "SAFE_CAST",
    "SUBSTR",
    "TRY_CAST",
    "UNNEST",
    routines::PREDICT,
];

/// A function that cannot be registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to register a function: {0}")]
pub struct RegisterError(String);

/// Makes a function available to all scripts that this process plans from now on. Call it once, at the start of `main`.
/// A script's own function of the same name takes precedence.
///
/// ```
/// use std::sync::Arc;
///
/// use proffer_stream_engine::arrow_array::cast::AsArray;
/// use proffer_stream_engine::arrow_array::types::Int64Type;
/// use proffer_stream_engine::batch::DataType;
/// use proffer_stream_engine::sql::{self, ScalarFunction};
///
/// let bit_count = ScalarFunction::new("bit_count", [DataType::Int64], DataType::Int64, |arguments, _| {
///     let numbers = arguments[0].as_primitive::<Int64Type>();
///     Ok(Arc::new(numbers.unary::<_, Int64Type>(|number| number.count_ones().into())))
/// });
/// sql::register_function(bit_count.deterministic())?;
/// sql::plan(
///     "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
///      CREATE SINK o WITH (connector = 'print') AS SELECT bit_count(n) AS bits FROM s;",
/// )?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// The name is invalid, built in or already registered, or a parameter or the result has no SQL type.
pub fn register_function(function: ScalarFunction) -> Result<(), RegisterError> {
    let key = check_function_name(&function.name).map_err(RegisterError)?;
    let mut types = function.parameters.iter().chain(std::iter::once(&function.returns));
    if let Some(unsupported) = types.find(|data_type| !is_sql_type(data_type)) {
        return Err(RegisterError(format!(
            "{function} has the Arrow type {unsupported}, which represents no SQL type"
        )));
    }
    let mut registry = REGISTRY.write();
    if registry.contains_key(&key) {
        return Err(RegisterError(format!("{function} is already registered")));
    }
    registry.insert(key, Arc::new(function));
    Ok(())
}

pub(super) fn find(name: &str) -> Option<Arc<ScalarFunction>> {
    REGISTRY.read().get(name).cloned()
}

/// Validates the name of a new function, and returns it in upper case.
pub(super) fn check_function_name(name: &str) -> Result<String, String> {
    let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_word || name.len() > 100 || !name.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return Err("invalid function name: use a letter, and then at most 99 letters, digits and _".to_owned());
    }
    let key = name.to_ascii_uppercase();
    let is_built_in = KEYWORDS.contains(&key.as_str())
        || function_names().contains(&key.as_str())
        || aggregate_function::is_aggregate(&key)
        || json_constructor::is_constructor(&key)
        || over::requires_over(&key)
        || window::is_window(&key)
        || window::bound(&key).is_some();
    match is_built_in {
        true => Err(format!("{key} is a built-in function; choose another name")),
        false => Ok(key),
    }
}

fn is_sql_type(data_type: &DataType) -> bool {
    match data_type {
        DataType::Boolean | DataType::Int32 | DataType::Int64 | DataType::Float64 => true,
        DataType::Utf8 | DataType::Binary | DataType::Date32 | &EVENT_TIME | &TIMESTAMP_MICROS | &TIME => true,
        DataType::Decimal128(precision @ 1..=38, scale @ 0..) => scale.unsigned_abs() <= *precision,
        DataType::List(item) => *data_type == list_of(item.data_type().clone()) && is_sql_type(item.data_type()),
        DataType::Struct(fields) => fields
            .iter()
            .all(|field| field.is_nullable() && is_sql_type(field.data_type())),
        _ => false,
    }
}
