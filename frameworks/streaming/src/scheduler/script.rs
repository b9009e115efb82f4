//! Validation of a job's SQL script before a launch.
//!
//! A job's *planner version* is the version of the SQL planner that determines the layout of its state. The job keeps
//! it as long as it keeps its state.

use proffer_sdk::proto::Rejection;
use proffer_stream_engine::connect;
use proffer_stream_engine::plan::{Kind, Node, Plan};
use proffer_stream_engine::sql::{self, PlanVersion};

use super::record::Versions;
use super::spec::JobSpec;
use crate::assignment::Program;

/// The remedy for a step that never emits, besides the one that the planner names.
pub(super) const DRAIN_REMEDY: &str =
    "If you will end the job with `proffer stream drain`, add `SET emit_on_drain = TRUE;` to the script";

/// Plans the job's script, if any, and validates its connector options. No external system is contacted.
///
/// ```
/// use proffer_streaming::scheduler::{JobSpec, script};
///
/// let rejection = script::check(&JobSpec::sql("clicks", "CREATE SOURCE")).unwrap_err();
/// assert!(rejection.to_string().starts_with("`sql` cannot be planned: line 1, column"));
/// ```
///
/// # Errors
/// The rejection names the problem and its position.
pub fn check(spec: &JobSpec) -> Result<(), Rejection> {
    check_for(spec, None).map(drop)
}

/// Like [`check`], and also returns the planner version that the job gets. `state_version` is the planner version of
/// the job's existing state, or `None` if it has no state.
pub(super) fn check_for(spec: &JobSpec, state_version: Option<u32>) -> Result<u32, Rejection> {
    let check = || {
        let Some(script) = &spec.sql else { return Ok(()) };
        let plan = sql::plan(script).map_err(|error| rejected(&error))?;
        plan.graph().map(drop).map_err(|error| rejected(&error))
    };
    if state_version == Some(PlanVersion::V1.number()) {
        // Version 1 silently ignores clauses that version 2 rejects. Later versions have other types, so their errors
        // may not apply. A conflict means that the script sets its version itself.
        if let Ok((checked, _)) = sql::with_version(Some(PlanVersion::V2), check) {
            checked?;
        }
    }
    let checked = sql::with_version(state_version.and_then(PlanVersion::from_number), check);
    let (checked, version) = checked.map_err(|mismatch| rejected(&mismatch))?;
    checked.map(|()| version.number())
}

/// Describes the first step of a job's script that emits nothing until the job is drained, unless the script declares
/// that as intended.
pub(super) fn blocking_step(versions: &Versions) -> Option<String> {
    let plan = plan(&program(versions)).ok()??;
    let step = plan.endless().into_iter().next();
    step.filter(|_| !plan.emits_on_drain()).map(|step| step.to_string())
}

/// Rejects a job with a [blocking step](blocking_step).
pub(super) fn check_emits(versions: &Versions) -> Result<(), Rejection> {
    let Some(step) = blocking_step(versions) else {
        return Ok(());
    };
    let problem = format!("would never emit: {step}. {DRAIN_REMEDY}");
    Err(Rejection::new("sql", problem, "queries that emit while the job runs"))
}

/// Plans a program as its workers do. Returns `None` for a Rust job.
pub(super) fn plan(program: &Program) -> Result<Option<Plan>, Rejection> {
    let plan = match program {
        Program::Sql(script) => sql::plan_at_end(script),
        Program::UpdatingSql(script) => sql::plan_accepted(script),
        Program::Own => return Ok(None),
    };
    plan.map(Some).map_err(|error| rejected(&error))
}

fn rejected(error: &dyn std::fmt::Display) -> Rejection {
    let accepted = "a SQL script that passes `proffer stream plan`";
    Rejection::new("sql", format!("cannot be planned: {error}"), accepted)
}

/// Returns the program for the workers of a job. The planner version is written into the script (*pinned*). Version 1
/// is not pinned, because workers of older releases cannot run a script with a pin.
pub(super) fn program(versions: &Versions) -> Program {
    let Some(script) = &versions.spec.sql else {
        return Program::Own;
    };
    match PlanVersion::from_number(versions.planner_version) {
        _ if !versions.updates => Program::Sql(script.clone()),
        // If this scheduler does not know the version, the workers read it from the snapshot.
        Some(PlanVersion::V1) | None => Program::UpdatingSql(script.clone()),
        Some(version) => Program::UpdatingSql(sql::pin(script, version)),
    }
}

/// Returns true if a script has a sink whose staged output needs a cleanup.
pub(super) fn needs_cleanup(script: &str) -> bool {
    let has_staged_output =
        |node: &Node| matches!(&node.kind, Kind::Sink(sink) if connect::needs_cleanup(&sink.options));
    sql::plan_accepted(script)
        .or_else(|_| sql::plan(script))
        .is_ok_and(|plan| plan.nodes.iter().any(has_staged_output))
}

#[cfg(all(test, feature = "kafka", feature = "s3"))]
mod tests {
    use super::*;

    #[test]
    fn only_kafka_transactions_and_s3_objects_need_a_cleanup() {
        let kafka = "connector = 'kafka', brokers = '127.0.0.1:9', topic = 't'";
        for (sink, expected) in [
            (kafka, true),
            (&format!("{kafka}, guarantee = 'at-least-once'"), false),
            ("connector = 'files', path = 's3://bucket/out'", true),
            ("connector = 'files', path = '/srv/out'", false),
        ] {
            let script = format!(
                "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
                 CREATE SINK o WITH ({sink}) AS SELECT n FROM s;"
            );
            assert_eq!(needs_cleanup(&script), expected, "{sink}");
        }
    }
}
