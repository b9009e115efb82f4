//! Updates: how a job continues from a snapshot that another script wrote.
//!
//! After an update, each keyed sink converges to what the new script gives on the current tables. An update that cannot
//! achieve this *loses state*, and needs the user's consent.
//!
//! | module | task |
//! |---|---|
//! | `meaning` | finds out which rows and columns of two plans are the same |
//! | `analysis`, `sinks` | decide what keeps its state, starts again, is reloaded or is rewritten |
//! | `reset` | checks the reset of a source, and restarts the steps that depend on its watermark |
//! | `report` | explains these decisions |
//! | `migration` | builds the graph whose first epoch carries them out |
//! | `rewind` | finds the sinks that a return to an earlier snapshot may not correct |
//! | `descriptor` | tells the next attempt which script wrote a snapshot |

mod analysis;
pub(crate) mod descriptor;
mod meaning;
mod migration;
mod report;
pub(crate) mod reset;
pub(crate) mod rewind;
mod sinks;

use self::analysis::Analysis;
pub use self::report::{Action, StepChange, Update};
pub use crate::dataflow::{PROGRESS_PREFIX, Resume, Script, SourceReset};
use crate::plan::{Kind, Plan, SourceSpec};

/// Returns what happens to each step if a job continues with the plan `new` from a snapshot of the plan `old`.
///
/// ```
/// use proffer_stream_engine::{sql, update};
///
/// let script = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
///               CREATE SINK o WITH (connector = 'print') AS SELECT SUM(n) AS total FROM s";
/// let (old, new) = (sql::plan(script)?, sql::plan(&script.replace("SUM", "MAX"))?);
/// assert!(update::compare(&old, &new).loses_state());
/// # Ok::<(), sql::SqlError>(())
/// ```
pub fn compare(old: &Plan, new: &Plan) -> Update {
    Analysis::new(Some(old), new, &[]).report()
}

/// Checks that a job can reload one of its tables.
///
/// # Errors
/// The job reads no such table, or the reload would lose state.
pub fn check_reload(plan: &Plan, table: &str, allow_state_loss: bool) -> Result<(), String> {
    let names: Vec<&str> = tables(plan).map(|spec| spec.name.as_str()).collect();
    if names.is_empty() {
        return Err(format!("the job stores no TABLE, so it cannot reload `{table}`"));
    } else if !names.contains(&table) {
        return Err(format!("the job has no TABLE `{table}`; it reads {}", names.join(", ")));
    }
    let update = Analysis::new(Some(plan), plan, &[table]).report();
    match update.loses_state() && !allow_state_loss {
        true => Err(format!(
            "reloading `{table}` loses state: {}; to reload it anyway, add --allow-state-loss",
            update.losses()
        )),
        false => Ok(()),
    }
}

/// The names of the tables that follow a database by a replication slot, which cannot be rewound.
pub fn captured_tables(plan: &Plan) -> Vec<String> {
    let captured = tables(plan).filter(|spec| is_captured(spec));
    captured.map(|spec| spec.name.clone()).collect()
}

pub(crate) fn tables(plan: &Plan) -> impl Iterator<Item = &SourceSpec> {
    plan.nodes.iter().filter_map(|node| match &node.kind {
        Kind::Source(spec) if !spec.primary_key.is_empty() && !spec.has_option("lookup", "true") => Some(spec),
        _ => None,
    })
}

fn is_captured(spec: &SourceSpec) -> bool {
    spec.is_cdc() && spec.has_option("connector", "postgres")
}
