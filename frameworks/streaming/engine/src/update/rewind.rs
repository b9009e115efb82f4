//! The keyed sinks that may not converge when a job returns to an earlier snapshot.
//!
//! A sink still has the rows that were written since then, but the restored state does not know them. The replay has
//! other epochs, and an updating query emits only the net changes of each. So a key that came and went, or a sum that
//! rose and fell, may never be written again.

use crate::capabilities::{self, ChangelogMode};
use crate::plan::{Aggregate, Function, Kind, Plan, Properties, Step, UpdateMode, Window};
use crate::planner::is_volatile;

/// Returns the names of the keyed sinks that may keep outdated rows. `has_diverged` means that the output since the
/// snapshot is not simply that of this plan, continued from there.
pub fn sinks_with_stale_rows(plan: &Plan, has_diverged: bool) -> Vec<String> {
    let properties = Properties::derive_all(&plan.nodes);
    let repeats = repeats_its_rows(plan);
    let mut names = Vec::new();
    for node in &plan.nodes {
        let Kind::Sink(sink) = &node.kind else { continue };
        let ChangelogMode::Keys(key) = capabilities::accepts(&sink.schema, &sink.options) else {
            continue;
        };
        let converges = |input: &usize| {
            properties[*input].mode == UpdateMode::Append
                || monotonic_group_input(plan, *input, sink.schema.fields().len(), &key)
                    .is_some_and(|rows| properties[rows].mode == UpdateMode::Append)
        };
        if has_diverged || !node.inputs.iter().all(|input| repeats[*input] && converges(input)) {
            names.push(node.name.clone());
        }
    }
    names
}

/// For each node: true if its result depends only on input that can be read again, and not on the time of reading.
fn repeats_its_rows(plan: &Plan) -> Vec<bool> {
    let mut repeats: Vec<bool> = Vec::new();
    for node in &plan.nodes {
        let is_deterministic = match &node.kind {
            Kind::Source(spec) => {
                let is_replayable = ["files", "generator", "kafka"]
                    .iter()
                    .any(|name| spec.has_option("connector", name));
                is_replayable && !spec.computed.iter().any(|(_, expr)| is_volatile(expr))
            }
            Kind::Filter(expr) => !is_volatile(expr),
            Kind::Project(exprs) => !exprs.iter().any(is_volatile),
            Kind::Aggregate { window, .. } => !matches!(window, Window::Processing { .. }),
            Kind::Changing(changing) => changing.ttl_ms.is_none() && !matches!(changing.step, Step::First { .. }),
            Kind::TableJoin { .. } | Kind::Late => false,
            _ => true,
        };
        repeats.push(is_deterministic && node.inputs.iter().all(|input| repeats[*input]));
    }
    repeats
}

/// Returns the input of a GROUP BY, if the node `index` has one row for each group, and if added rows can never return
/// that row to an earlier value.
fn monotonic_group_input(plan: &Plan, mut index: usize, width: usize, sink_key: &[usize]) -> Option<usize> {
    // For each column of the sink, the column of the current node that it copies.
    let mut columns: Vec<Option<usize>> = (0..width).map(Some).collect();
    let (keys, aggregates) = loop {
        match &plan.nodes[index].kind {
            Kind::Project(exprs) => columns = columns.iter().map(|column| exprs[(*column)?].as_column()).collect(),
            Kind::Changing(changing) => match &changing.step {
                Step::Deliver { .. } => {}
                Step::Group { keys, aggregates, .. } => break (keys.len(), aggregates),
                _ => return None,
            },
            _ => return None,
        }
        index = plan.nodes[index].inputs[0];
    };

    let aggregate = |column: &Option<usize>| aggregates.get((*column)?.checked_sub(keys)?);
    let is_group_key = |column: &Option<usize>| column.is_some_and(|column| column < keys);
    let counts_all_rows = |call: &Aggregate| call.argument.is_none() && call.filter.is_none();
    let is_monotonic = |call: &Aggregate| matches!(call.function, Function::Count | Function::Min | Function::Max);
    let never_returns = columns.iter().filter_map(aggregate).any(counts_all_rows)
        || columns
            .iter()
            .all(|column| is_group_key(column) || aggregate(column).is_some_and(is_monotonic));
    let has_group_key = sink_key.len() == keys && sink_key.iter().all(|column| is_group_key(&columns[*column]));
    (never_returns && has_group_key).then(|| plan.nodes[index].inputs[0])
}

#[cfg(all(test, feature = "kafka"))]
mod tests {
    use super::*;

    #[test]
    fn a_keyed_sink_converges_only_if_the_replay_writes_every_changed_key() {
        for (query, converges) in [
            ("SELECT k, v FROM s", true),
            (
                "SELECT k, COUNT(*) AS n, SUM(v) + 1 AS v FROM s WHERE v <> 0 GROUP BY k",
                true,
            ),
            ("SELECT MAX(v) AS v, k FROM s GROUP BY k", true),
            ("SELECT UUID() AS k, v FROM s", false),
            ("SELECT k, SUM(v) AS v FROM s GROUP BY k", false),
            ("SELECT k, COUNT(*) % 2 AS n FROM s GROUP BY k", false),
            ("SELECT k, COUNT(*) AS n FROM s GROUP BY k HAVING COUNT(*) = 3", false),
            ("SELECT v AS k, COUNT(*) AS n FROM t GROUP BY v", false),
            (
                "SELECT n AS k, COUNT(*) AS c FROM (SELECT COUNT(*) AS n FROM s GROUP BY k) AS g GROUP BY n",
                false,
            ),
        ] {
            let plan = crate::sql::plan(&format!(
                "CREATE SOURCE s (k INT, v INT) WITH (connector = 'files', path = '/s.json');
                 CREATE TABLE t (k INT PRIMARY KEY, v INT) WITH (connector = 'files', path = '/t.json');
                 CREATE SINK p WITH (connector = 'print') AS {query};
                 CREATE SINK o WITH (connector = 'kafka', brokers = '127.0.0.1:9', topic = 'o', key = 'k') AS {query};"
            ));
            let plan = plan.unwrap();
            assert_eq!(sinks_with_stale_rows(&plan, false).is_empty(), converges, "{query}");
            assert_eq!(sinks_with_stale_rows(&plan, true), ["o"]);
        }
    }
}
