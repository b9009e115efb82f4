//! Validation of a job's SQL script before a launch.
//!
//! A job's *planner version* is the version of the SQL planner that determines the layout of its state. The job keeps
//! it as long as it keeps its state.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_sdk::proto::Rejection;
use proffer_stream_engine::connect;
use proffer_stream_engine::internal::ignored_options;
use proffer_stream_engine::plan::{Kind, Plan};
use proffer_stream_engine::sql::{self, PlanVersion};
use serde::{Deserialize, Serialize};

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
fn check_for(spec: &JobSpec, state_version: Option<u32>) -> Result<u32, Rejection> {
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

/// The plans of one request. Planning can take seconds, so the event loop gets them ready-made.
#[derive(Debug, Default)]
pub(super) struct Plans {
    /// The results of [`check_for`] for the request's specification.
    checked: BTreeMap<Option<u32>, Result<u32, Rejection>>,
    planned: Vec<(Program, Planned)>,
}

/// `None` for a Rust job.
type Planned = Result<Option<Arc<Plan>>, Rejection>;

impl Plans {
    /// See [`check_for`].
    pub(super) fn check(&mut self, spec: &JobSpec, state_version: Option<u32>) -> Result<u32, Rejection> {
        self.checked
            .entry(state_version)
            .or_insert_with(|| check_for(spec, state_version))
            .clone()
    }

    /// Plans a program as its workers do.
    pub(super) fn plan(&mut self, program: &Program) -> Planned {
        if let Some((_, planned)) = self.planned.iter().find(|(known, _)| known == program) {
            return planned.clone();
        }
        let planned = program
            .plan()
            .map(|plan| plan.map(Arc::new))
            .map_err(|error| rejected(&error));
        self.planned.push((program.clone(), planned.clone()));
        planned
    }

    pub(super) fn facts(&mut self, versions: &Versions) -> ScriptFacts {
        let mut facts = ScriptFacts::default();
        let Ok(Some(plan)) = self.plan(&program(versions)) else {
            return facts;
        };
        facts.ignored_options = ignored_options(&plan).map(str::to_owned);
        if !plan.emits_on_drain() {
            facts.blocking_step = plan.endless().first().map(ToString::to_string);
        }
        for node in &plan.nodes {
            let Kind::Sink(sink) = &node.kind else { continue };
            facts.needs_cleanup |= connect::needs_cleanup(&sink.options);
            facts.sinks.extend(
                targets(&sink.options)
                    .into_iter()
                    .map(|target| (target, node.name.clone())),
            );
        }
        facts
    }
}

/// What the event loop needs to know about a script.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ScriptFacts {
    /// The first step that emits nothing until the job is drained, unless the script declares that as intended.
    pub(super) blocking_step: Option<String>,
    /// The options of a stored script that would change its results in Flink.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ignored_options: Option<String>,
    /// True if a sink's staged output needs a cleanup.
    pub(super) needs_cleanup: bool,
    /// The names of the sinks, by their [`targets`].
    sinks: BTreeMap<String, String>,
}

impl ScriptFacts {
    /// Rejects a script that only a stored job may keep: one with ignored options or a blocking step.
    pub(super) fn check_new(&self) -> Result<(), Rejection> {
        if let Some(options) = &self.ignored_options {
            return Err(rejected(options));
        }
        let Some(step) = &self.blocking_step else { return Ok(()) };
        let problem = format!("would never emit: {step}. {DRAIN_REMEDY}");
        Err(Rejection::new("sql", problem, "queries that emit while the job runs"))
    }

    /// The name of a sink that writes to the same place as one of `other`.
    pub(super) fn sink_shared_with(&self, other: &Self) -> Option<&String> {
        self.sinks
            .iter()
            .find_map(|(target, name)| other.sinks.contains_key(target).then_some(name))
    }
}

/// The names of the place to which a sink writes, without the usual differences in spelling. A topic has one for each
/// broker.
fn targets(options: &BTreeMap<String, String>) -> Vec<String> {
    let option = |key: &str| options.get(key).map_or("", String::as_str);
    let host = |text: &str| text.trim().to_ascii_lowercase().replace("localhost", "127.0.0.1");
    match option("connector") {
        "blackhole" | "print" => Vec::new(),
        "kafka" => option("brokers")
            .split(',')
            .map(|broker| format!("{} {}", host(broker), option("topic")))
            .collect(),
        "postgres" => {
            let port = options.get("port").map_or("5432", String::as_str);
            let table = option("table").replace('"', "").to_lowercase();
            let table = table.trim_start_matches("public.");
            vec![format!(
                "{}:{port} {} {table}",
                host(option("host")),
                option("database")
            )]
        }
        _ => {
            let place = ["s3.endpoint", "path", "url", "address"].map(option).join("/");
            vec![Vec::from_iter(place.split('/').filter(|part| !matches!(*part, "" | "."))).join("/")]
        }
    }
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
            let facts = Plans::default().facts(&Versions::first(JobSpec::sql("job", script), 1, 0));
            assert_eq!(facts.needs_cleanup, expected, "{sink}");
        }
    }
}
