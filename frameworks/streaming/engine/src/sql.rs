//! Streaming SQL: turns a script into a [`Plan`] that uses the built-in connectors.
//!
//! Planning is deterministic and does no I/O, and its time and memory are bounded for any script.

use crate::connect::BuiltinConnectors;
#[allow(deprecated)]
pub use crate::deprecated::{PlannerVersion, VersionMismatch, for_state, pin_version};
pub use crate::expr::compat::PlanVersion;
pub use crate::expr::{FunctionError, ScalarFunction};
use crate::plan::Plan;
use crate::planner::{self, Mode};
pub use crate::planner::{RegisterError, SqlError, VersionConflict, pin, register_function, substitute, with_version};

/// Plans the script of a new job.
///
/// # Errors
/// The script is invalid. The error has the position and, where possible, a hint.
pub fn plan(script: &str) -> Result<Plan, SqlError> {
    planner::plan(script, Mode::New, &BuiltinConnectors)
}

/// Like [`plan`], but a query without a sink prints its rows as a table.
///
/// # Errors
/// See [`plan`].
pub fn plan_printed(script: &str) -> Result<Plan, SqlError> {
    planner::plan(script, Mode::Printed, &BuiltinConnectors)
}

/// Like [`plan`], for the script of a job that a scheduler accepted earlier. Such a job must be able to restart, so
/// limits on scripts that were added in later releases do not apply. The script is planned with [`PlanVersion::V1`]
/// unless it sets a version: see [`pin`].
///
/// # Errors
/// See [`plan`].
pub fn plan_accepted(script: &str) -> Result<Plan, SqlError> {
    planner::plan(script, Mode::Accepted, &BuiltinConnectors)
}

/// Like [`plan_accepted`], for a job that was submitted before the engine could emit changelogs. As in those releases,
/// a query without windows emits its rows only at the end of the input.
///
/// # Errors
/// See [`plan`].
pub fn plan_at_end(script: &str) -> Result<Plan, SqlError> {
    planner::plan(script, Mode::AtEnd, &BuiltinConnectors)
}

/// Plans a script that ends with a query. Returns the plan and the index of the node that produces the query's rows.
///
/// # Errors
/// See [`plan`]. Also fails unless the script has exactly one query without a sink.
pub fn query(script: &str) -> Result<(Plan, usize), SqlError> {
    planner::query(script, &BuiltinConnectors)
}

/// Plans a script and formats the plan as a tree. The script may contain EXPLAIN and queries without a sink.
///
/// # Errors
/// See [`plan`].
pub fn explain(script: &str) -> Result<String, SqlError> {
    planner::explain(script, &BuiltinConnectors)
}
