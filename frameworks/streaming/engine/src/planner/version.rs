//! The choice of a planner version: by `SET planner_version`, or by the state that a job resumes from. Versions produce
//! different plans, and state only fits the plan that wrote it.
//!
//! A program plans its script before the job's snapshot is read, when the state's version is not known yet. Therefore a
//! plan carries its script. Inside [`with_version`], `Plan::graph` plans the script again if the state has another
//! version.

use std::cell::Cell;

use serde::{Deserialize, Serialize};

use super::error::PlanError;
use super::parse::Setting;
use crate::capabilities::Connectors;
use crate::expr::compat::{self, PlanVersion};
use crate::expr::legacy;
use crate::plan::{Annotation, Plan};

pub(super) const SETTING: &str = "planner_version";

/// A script was planned with a different version than the job's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the job's state has planner version {state}, but its script has version {script}; add `SET \
     planner_version = {state};` to the script, or run the job again without state",
    state = state.number(),
    script = script.number()
)]
#[non_exhaustive]
pub struct VersionConflict {
    /// The version of the job's state or, for a job without state, of the first script that the job planned.
    pub state: PlanVersion,
    /// The version of the script.
    pub script: PlanVersion,
}

/// The planner version in effect during a call of [`with_version`], and any mismatch found so far. When planning runs on
/// another thread, that thread gets a copy of the scope, and returns the updated copy.
#[derive(Debug, Clone, Copy)]
pub(super) struct VersionScope {
    version: Option<PlanVersion>,
    has_state: bool,
    /// The newest version that the caller can record.
    newest: PlanVersion,
    mismatch: Option<VersionConflict>,
}

thread_local! {
    pub(super) static VERSION_SCOPE: Cell<Option<VersionScope>> = const { Cell::new(None) };
}

/// The script of a plan, and the arguments that it was planned with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlanOrigin {
    pub(crate) script: String,
    pub(crate) mode: super::Mode,
    pub(crate) version: u32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_legacy_functions: bool,
}

/// Appends `SET planner_version` to a script, so that every later release plans it with this version. A version that
/// the script sets itself takes precedence.
pub fn pin(script: &str, version: PlanVersion) -> String {
    // Appended, so that errors keep their line and column.
    format!("{script}\n;SET {SETTING} = {};", version.number())
}

/// Calls `build`, which builds a job's graph. `state` is the planner version of the job's state, or `None` for a job
/// without state. All scripts that `build` plans or turns into a graph get that version. Returns the result of `build`,
/// and the version to record in the job's next snapshots.
///
/// ```
/// use proffer_stream_engine::sql::{self, PlanVersion};
///
/// let script = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
///               CREATE SINK o WITH (connector = 'blackhole') AS SELECT n FROM s;";
/// let plan = sql::plan(script)?;
/// assert_eq!(sql::with_version(None, || plan.graph())?.1, PlanVersion::CURRENT);
/// assert_eq!(sql::with_version(Some(PlanVersion::V1), || plan.graph())?.1, PlanVersion::V1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// A script sets a different version, or a plan of a different version was modified and so cannot be planned again.
pub fn with_version<T>(
    state: Option<PlanVersion>,
    build: impl FnOnce() -> T,
) -> Result<(T, PlanVersion), VersionConflict> {
    with_version_up_to(PlanVersion::CURRENT, state, build)
}

/// Like [`with_version`], for a caller that knows no version after `newest`.
pub(crate) fn with_version_up_to<T>(
    newest: PlanVersion,
    state: Option<PlanVersion>,
    build: impl FnOnce() -> T,
) -> Result<(T, PlanVersion), VersionConflict> {
    let outer = VERSION_SCOPE.replace(Some(VersionScope {
        version: state,
        has_state: state.is_some(),
        newest,
        mismatch: None,
    }));
    let built = build();
    let scope = VERSION_SCOPE
        .replace(outer)
        .expect("the planner version scope stays set during `with_version`");
    let version = scope.version.unwrap_or(newest);
    scope.mismatch.map_or(Ok((built, version)), Err)
}

/// Selects the planner version of a script: the value of its first `SET planner_version`, or else the version of the
/// job's state.
pub(super) fn select(setting: Option<Setting>) -> Result<(), PlanError> {
    let newest = VERSION_SCOPE.get().map_or(PlanVersion::CURRENT, |scope| scope.newest);
    let requested = setting.map(|setting| {
        let version = setting.value.parse().ok().and_then(PlanVersion::from_number);
        let message = format!("{SETTING}: expected a number from 1 to {}", newest.number());
        let version = version.filter(|version| *version <= newest);
        version.ok_or_else(|| PlanError::new(setting.at, message))
    });
    let version = requested.transpose()?.or_else(state_version);
    compat::set_planner_version(version.unwrap_or(compat::planner_version().min(newest)));
    record(compat::planner_version());
    Ok(())
}

pub(super) fn has_state() -> bool {
    VERSION_SCOPE.get().is_some_and(|scope| scope.has_state)
}

fn state_version() -> Option<PlanVersion> {
    VERSION_SCOPE.get()?.version
}

fn record(script: PlanVersion) {
    let Some(mut scope) = VERSION_SCOPE.get() else { return };
    let state = *scope.version.get_or_insert(script);
    if state != script {
        scope.mismatch = Some(VersionConflict { state, script });
    }
    VERSION_SCOPE.set(Some(scope));
}

impl PlanOrigin {
    pub(super) fn attach(&self, plan: &mut Plan) {
        let text = serde_json::to_string(self).expect("an origin has only strings and numbers");
        plan.annotate(Annotation::Origin, text);
    }

    pub(crate) fn without_credentials(self) -> Option<PlanOrigin> {
        let script = super::credentials::without_credentials(&self.script)?;
        Some(PlanOrigin { script, ..self })
    }

    /// Plans the script again, with its own version and functions.
    pub(crate) fn replan(&self, connectors: &'static dyn Connectors) -> Option<Plan> {
        let _functions = legacy::scope(self.has_legacy_functions);
        self.plan(PlanVersion::from_number(self.version)?, connectors)
    }

    pub(crate) fn of(plan: &Plan) -> Option<PlanOrigin> {
        serde_json::from_str(plan.annotation(Annotation::Origin)?).ok()
    }

    fn plan(&self, version: PlanVersion, connectors: &'static dyn Connectors) -> Option<Plan> {
        let planned = with_version(Some(version), || super::plan(&self.script, self.mode, connectors));
        planned.ok()?.0.ok()
    }
}

/// Returns the plan from which to build the dataflow graph instead of `plan`, if the job's state has another version
/// or other functions.
pub(crate) fn replanned(plan: &Plan, connectors: &'static dyn Connectors) -> Option<Plan> {
    let scope = VERSION_SCOPE.get()?;
    let origin = PlanOrigin::of(plan)?;
    let version = PlanVersion::from_number(origin.version)?;
    let target = scope.version.unwrap_or(version.min(scope.newest));
    if (target != version || origin.has_legacy_functions != legacy::is_active())
        && let (Some(original), Some(mut replanned)) = (origin.replan(connectors), origin.plan(target, connectors))
    {
        if original == *plan {
            record(target);
            return Some(replanned);
        }
        // A modified plan cannot be planned again. It fits the state if both versions plan its script alike.
        origin.attach(&mut replanned);
        if replanned == original {
            record(target);
            return None;
        }
    }
    record(version);
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql;

    const SCRIPT: &str = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
                          CREATE SINK o WITH (connector = 'blackhole') AS SELECT CAST(n AS TIMESTAMP(6)) AS t FROM s -- no semicolon";

    fn lowered(plan: &Plan, state: Option<PlanVersion>) -> Result<PlanVersion, VersionConflict> {
        with_version(state, || plan.graph().unwrap()).map(|(_, version)| version)
    }

    #[test]
    fn a_plan_takes_the_version_of_the_state_unless_it_names_one_or_was_modified() {
        use PlanVersion::{V1, V3};
        let mismatch = Err(VersionConflict { state: V1, script: V3 });
        let mut plan = sql::plan(SCRIPT).unwrap();
        assert_eq!([lowered(&plan, None), lowered(&plan, Some(V1))], [Ok(V3), Ok(V1)]);
        let replanned = with_version(Some(V1), || replanned(&plan, &crate::connect::BuiltinConnectors))
            .unwrap()
            .0
            .unwrap();
        assert_eq!(PlanOrigin::of(&replanned).unwrap().version, 1);
        plan.nodes[0].name.push('2');
        assert_eq!([lowered(&plan, Some(V3)), lowered(&plan, Some(V1))], [Ok(V3), mismatch]);

        let mut alike = sql::plan(&SCRIPT.replace("(6)", "(3)")).unwrap();
        alike.nodes[0].name.push('2');
        assert_eq!(lowered(&alike, Some(PlanVersion::V2)), Ok(PlanVersion::V2));

        let stored = sql::plan_accepted(SCRIPT).unwrap();
        assert_eq!([lowered(&stored, None), lowered(&stored, Some(V3))], [Ok(V1), Ok(V3)]);
        let pinned = sql::plan_accepted(&pin(SCRIPT, V3)).unwrap();
        assert_eq!([lowered(&pinned, None), lowered(&pinned, Some(V1))], [Ok(V3), mismatch]);
        let requested = sql::plan(&pin(&format!("SET planner_version = 1; {SCRIPT}"), V3)).unwrap();
        assert_eq!(lowered(&requested, None), Ok(V1));
    }

    #[test]
    #[allow(deprecated)]
    fn the_released_functions_stay_at_version_2() {
        let plan = sql::plan(SCRIPT).unwrap();
        let build = || replanned(&plan, &crate::connect::BuiltinConnectors).unwrap();
        let (replanned, version) = sql::for_state(None, build).unwrap();
        assert_eq!(version, sql::PlannerVersion::CURRENT);
        assert_eq!(PlanOrigin::of(&replanned).unwrap().version, 2);
        let planned = sql::for_state(None, || sql::plan(SCRIPT).unwrap()).unwrap();
        assert_eq!(planned, (replanned, version));
    }

    #[test]
    fn workers_plan_a_pinned_script_as_a_new_one() {
        let source = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 9);";
        for query in [
            "SELECT n FROM s ORDER BY 1 DESC LIMIT 3",
            "SELECT COUNT(DISTINCT n) OVER () AS c, 1 / 0 AS z FROM s",
        ] {
            let script = format!("{source} CREATE SINK o WITH (connector = 'blackhole') AS {query}");
            let explain = |plan: Plan| plan.explain();
            let pinned = sql::plan_accepted(&pin(&script, PlanVersion::CURRENT));
            assert_eq!(pinned.map(explain).ok(), sql::plan(&script).map(explain).ok());
        }
    }

    #[test]
    fn the_queries_of_a_program_share_one_version() {
        use PlanVersion::{V1, V3};
        let query = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence'); SELECT n FROM s";
        let old = pin(query, V1);
        let version = |state, scripts: [&str; 2]| {
            let planned = with_version(state, || scripts.map(|script| sql::query(script).unwrap()));
            planned.map(|(_, version)| version)
        };
        assert_eq!(version(None, [query, query]), Ok(V3));
        assert_eq!(version(Some(V1), [query, &old]), Ok(V1));
        assert_eq!(version(None, [&old, query]), Ok(V1));
        assert_eq!(
            version(None, [query, &old]),
            Err(VersionConflict { state: V3, script: V1 })
        );
    }
}
