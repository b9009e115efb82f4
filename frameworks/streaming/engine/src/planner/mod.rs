//! The SQL planner: parses a script, binds and optimizes its queries, and builds a [`Plan`].
//!
//! The planner is deterministic and does no I/O. It sees connectors only through [`Connectors`]. The public entry
//! points are in [`crate::sql`]. Where a method has a parameter `scope`, it is the name prefix of the plan nodes that
//! the method adds. A job keeps the *planner version* that wrote its state, so some code still produces the plans of
//! version 1: see `version.rs`.

/// Builds the `Err` of a planner error from its position and a format string.
macro_rules! plan_err {
    ($at:expr, $($message:tt)+) => {
        Err(PlanError::new($at, format!($($message)+)))
    };
}

mod aggregate_call;
mod aggregate_function;
mod aggregation;
mod assignment_cast;
mod binder;
mod builder;
mod calendar_window;
mod call_modifiers;
mod cast;
mod changelog;
mod column_pruning;
mod column_type;
mod connector_defaults;
mod credentials;
mod ddl;
mod decorrelation;
mod dialect_hints;
mod disjunction;
mod drain;
mod error;
mod flink_checks;
mod flink_options;
mod from;
#[cfg(test)]
mod function_index;
mod function_registry;
mod group_by;
mod insert;
mod join;
mod join_columns;
mod join_keys;
mod join_order;
mod json_constructor;
mod kafka_keys;
mod key_types;
mod literal;
mod match_recognize;
mod named_window;
mod over;
mod parameters;
mod parse;
mod predicate_pushdown;
mod relation;
mod routines;
mod scalar_subquery;
mod select;
mod set_operations;
mod subquery_domain;
mod subquery_lookup;
mod subquery_predicate;
mod table_factor;
mod type_parser;
mod unnest;
mod upsert_normalization;
mod values;
mod version;
mod volatile;
mod window;

use std::thread;

use sqlparser::tokenizer::Location;

use self::builder::{Planner, SinklessQuery};
use self::error::PlanError;
pub use self::error::SqlError;
pub use self::flink_checks::ignored_options;
pub use self::function_registry::{RegisterError, register_function};
pub use self::parameters::substitute;
use self::version::VERSION_SCOPE;
pub(crate) use self::version::{PlanOrigin, replanned, with_version_up_to};
pub use self::version::{VersionConflict, pin, with_version};
pub(crate) use self::volatile::is_volatile;
use crate::capabilities::Connectors;
use crate::expr::budget::{self, Exceeded, LIVE_BYTES_MAX, Limit, NAME_BYTES_MAX, TYPE_FIELDS_MAX};
use crate::expr::{compat, legacy};
use crate::plan::Plan;

/// The stack size of the planning thread. Planning is recursive, and its frames are large in a debug build.
const STACK_BYTES: usize = 64 << 20;

/// The planning mode. Each has its own entry point in [`crate::sql`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Mode {
    New,
    /// A query without a sink prints its rows.
    Printed,
    /// For a job that was accepted earlier: limits that later releases added do not apply.
    Accepted,
    /// Like `Accepted`, for a job that predates changelogs: a query without windows emits only at the end of the input.
    AtEnd,
}

pub(crate) fn plan(script: &str, mode: Mode, connectors: &'static dyn Connectors) -> Result<Plan, SqlError> {
    let (mut plan, version) = on_planner_thread(script, || {
        if matches!(mode, Mode::Accepted | Mode::AtEnd) {
            // A job that was accepted earlier must be able to restart, so the memory budget of planning does not apply.
            compat::mark_stored_job();
            budget::disable();
        }
        let (script, ignored) = parse_checked(script, mode)?;
        if let Some(at) = script.explain {
            return plan_err!(
                at,
                "a script with EXPLAIN cannot be run; remove it, or use `proffer stream plan`"
            );
        }
        let sinkless = if mode == Mode::Printed {
            SinklessQuery::Printed
        } else {
            SinklessQuery::Rejected
        };
        let (mut plan, _) = Planner::new(mode != Mode::AtEnd, connectors).plan(&script.statements, sinkless)?;
        drain::attach(&script.statements, &mut plan);
        flink_checks::attach(&ignored, &mut plan);
        Ok((plan, compat::planner_version().number()))
    })?;
    let script = script.to_owned();
    let origin = PlanOrigin {
        script,
        mode,
        version,
        has_legacy_functions: legacy::is_active(),
    };
    origin.attach(&mut plan);
    Ok(plan)
}

/// Plans a script that ends with a query. Also returns the node that produces the query's rows.
pub(crate) fn query(script: &str, connectors: &'static dyn Connectors) -> Result<(Plan, usize), SqlError> {
    on_planner_thread(script, || {
        let (script, ignored) = parse_checked(script, Mode::New)?;
        // The scheduler does not know the queries of a Rust job, so it cannot warn.
        for option in ignored {
            tracing::warn!(reason = option.message, "a query has an option that is ignored");
        }
        let queries = script.statements.iter().filter_map(|statement| match statement {
            parse::Statement::Query(_, at) => Some(*at),
            _ => None,
        });
        let queries: Vec<_> = queries.collect();
        if let Some(at) = script.explain.or(queries.get(1).copied()) {
            return plan_err!(
                at,
                "the script must have exactly one query without a sink, and no EXPLAIN"
            );
        }
        // The consumer cannot handle retractions.
        let (plan, roots) = Planner::new(false, connectors).plan(&script.statements, SinklessQuery::Explained)?;
        match roots.first() {
            Some(&node) => Ok((plan, node)),
            None => plan_err!(Location::new(1, 1), "the script must end with a query"),
        }
    })
}

pub(crate) fn explain(script: &str, connectors: &'static dyn Connectors) -> Result<String, SqlError> {
    on_planner_thread(script, || {
        let (script, _) = parse_checked(script, Mode::New)?;
        let (plan, _) = Planner::new(true, connectors).plan(&script.statements, SinklessQuery::Explained)?;
        Ok(plan.explain())
    })
}

/// Parses a script, and refuses options that would change its results in Flink. A job that is stored or has state must
/// still start, so its errors are returned as warnings.
fn parse_checked(script: &str, mode: Mode) -> Result<(parse::Script, Vec<PlanError>), PlanError> {
    let is_existing_job = matches!(mode, Mode::Accepted | Mode::AtEnd) || version::has_state();
    let script = parse::parse(script)?;
    let mut errors = flink_checks::check(&script);
    if !is_existing_job && !errors.is_empty() {
        return Err(errors.remove(0));
    }
    Ok((script, errors))
}

/// Runs `work` within the planning budget, on a new thread with a large stack. Its errors refer to `script`.
fn on_planner_thread<T: Send>(script: &str, work: impl FnOnce() -> Result<T, PlanError> + Send) -> Result<T, SqlError> {
    let spawn_error = |_| {
        let message = "failed to start the planner thread; the host may have reached its thread limit";
        PlanError::new(Location::new(1, 1), message)
    };
    let versions = VERSION_SCOPE.get();
    let has_legacy_functions = legacy::is_active();
    let work = move || {
        let _functions = legacy::scope(has_legacy_functions);
        VERSION_SCOPE.set(versions);
        let result = budget::with_budget(work).unwrap_or_else(|exceeded| Err(over_budget(exceeded)));
        (result, VERSION_SCOPE.get())
    };
    thread::scope(|scope| {
        let planner_thread = thread::Builder::new().name("sql".to_owned()).stack_size(STACK_BYTES);
        let planner_thread = planner_thread.spawn_scoped(scope, work).map_err(spawn_error)?;
        let (result, versions) = planner_thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        VERSION_SCOPE.set(versions);
        result
    })
    .map_err(|error| error.with_script(script))
}

fn over_budget(Exceeded { limit, at }: Exceeded) -> PlanError {
    let message = match limit {
        Limit::Memory => format!(
            "script is too complex: planning exceeds {} MiB; CASE x WHEN, BETWEEN and NULLIF copy their \
             operand, so compute a large operand in a view",
            LIVE_BYTES_MAX >> 20
        ),
        Limit::NameLength => format!("name is too long: the maximum is {NAME_BYTES_MAX} bytes"),
        Limit::TypeFields => {
            format!("type is too large: it has more than {TYPE_FIELDS_MAX} fields, including nested ones")
        }
    };
    PlanError::new(at, message)
}
