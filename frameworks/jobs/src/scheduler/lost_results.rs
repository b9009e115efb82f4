//! The results of runs that a restore of the masters has lost. Only agents know them, but they take their team's room.

use std::collections::BTreeMap;

use proffer_proto::roles::team;
use proffer_sdk::{Caller, Context};

use super::{Jobs, Request};
use crate::outputs::{Removal, ledger};

#[derive(Debug)]
pub(super) struct LostResults {
    /// `TEAM/NAME.RUN`.
    pub(super) run_id: String,
    pub(super) role: String,
    pub(super) group: String,
    pub(super) bytes: u64,
}

impl Jobs {
    pub(super) fn lost_results(&self) -> Vec<LostResults> {
        let mut by_group: BTreeMap<&String, LostResults> = BTreeMap::new();
        for (group, part) in self.results.ledger.groups() {
            if part.bytes > 0
                && self.queue.is_lost_group(group)
                && let Some((name, number, _)) = ledger::parse_group(group)
            {
                let lost = by_group.entry(group).or_insert_with(|| LostResults {
                    run_id: format!("{}/{name}.{number}", team(&part.role)),
                    role: part.role.clone(),
                    group: group.clone(),
                    bytes: 0,
                });
                lost.bytes += part.bytes;
            }
        }
        by_group.into_values().collect()
    }

    /// Locates the results for `job clean`, if `[TEAM/]NAME.RUN` names exactly one lost run that the caller may change.
    pub(super) fn plan_lost_removal(&self, context: &Context<Request>, caller: &Caller, id: &str) -> Option<Removal> {
        let mut found = self.lost_results();
        found.retain(|lost| lost.run_id == id || lost.run_id.ends_with(&format!("/{id}")));
        found.retain(|lost| caller.runs_in(&lost.role));
        let [lost] = found.as_slice() else { return None };

        caller.record_change(ledger::parse_group(&lost.group)?.0, &lost.role);
        tracing::info!(job = id, caller = caller.name(), "deleting the results of a lost run");
        Some(Removal {
            run_id: lost.run_id.clone(),
            framework_id: context.framework_id()?.value.clone(),
            groups: vec![lost.group.clone()],
            holders: self.results.ledger.holders(&lost.group).cloned().collect(),
        })
    }
}
