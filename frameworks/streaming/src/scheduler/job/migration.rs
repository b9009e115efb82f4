//! A job's migration: the first epoch after a change, in which steps are rebuilt and tables are reloaded. It can take
//! many minutes without a commit, and starts over whenever the workers are replaced.

use serde::Serialize;

use super::Job;
use crate::report::WorkerProblem;
use crate::scheduler::lineage::{Lineage, Migration};

/// An unfinished migration, as the HTTP API returns it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct MigrationStatus {
    /// The tables whose reload was requested.
    pub(crate) reloads: Vec<String>,
    /// The progress that the workers report. It has only names and counts, so it needs no redaction.
    pub(crate) progress: Vec<WorkerProblem>,
}

impl Job {
    pub(in crate::scheduler) fn set_lineage(&mut self, lineage: Lineage) {
        self.lineage = lineage;
    }

    pub(super) fn pending_rebuild(&self) -> Option<&Migration> {
        self.lineage
            .pending(&self.commit_entry)
            .filter(|pending| pending.rebuilds)
    }

    /// The migration whose results the sinks have not published yet, if any.
    pub(in crate::scheduler) fn migration(&self) -> Option<MigrationStatus> {
        let pending = self.pending_rebuild();
        let progress = self.active().map(|active| active.progress.clone()).unwrap_or_default();
        // Only a report from after the commit shows whether the sinks are still busy.
        let start = self.active().and_then(|active| active.migrated_epoch);
        let awaits_report = start
            .zip(self.status())
            .is_some_and(|(start, status)| status.committed == start);
        let reloads = pending.iter().flat_map(|pending| pending.reloads.keys());
        (pending.is_some() || awaits_report || !progress.is_empty()).then(|| MigrationStatus {
            reloads: reloads.cloned().collect(),
            progress,
        })
    }

    pub(super) fn is_migrating(&self) -> bool {
        self.migration().is_some()
    }
}
