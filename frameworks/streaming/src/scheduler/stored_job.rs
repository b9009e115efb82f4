//! Everything that the scheduler stores about a job: the released [`Record`], and the private parts beside it.

use std::collections::BTreeSet;

use proffer_control_api::changes::{ChangeLog, ChangeState, Verdict};
use proffer_sdk::proto::internal::restore;
use proffer_stream_engine::state::manifest::attempt_of;
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;
use super::record::{Millis, Record};
use super::releases::Release;
use super::script::{self, ScriptFacts};
use super::spec::JobSpec;
use super::state_host::StateHost;
use super::worker_options::WorkerOptions;
use crate::assignment::{CommitEntry, Savepoint};
use crate::probes::Probes;

/// The number of discarded snapshots that stay savepoints.
pub(super) const DISCARDED_MAX: usize = 3;

#[derive(Debug, Clone)]
pub(super) struct StoredJob {
    pub(super) record: Record,
    pub(super) options: WorkerOptions,
    pub(super) lineage: Lineage,
    pub(super) rollout: Rollout,
}

/// The state of a job's changes. Older schedulers drop it, which leaves the current version as it is.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Rollout {
    pub(super) changes: ChangeLog,
    /// Set until the current version is proven.
    pub(super) trial: Option<Trial>,
    /// The digest of the current version's image, once a worker has run it.
    pub(super) image_digest: Option<String>,
    /// The last reported size of the state in memory, on all workers together.
    pub(super) state_bytes: u64,
    /// The manifests of the snapshots that `run` has discarded, oldest first.
    pub(super) discarded: Vec<String>,
    /// The host with the snapshots, if the store is a directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) state_host: Option<StateHost>,
    /// The release of the workers, for the latest attempt and for those whose snapshots may be restored.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) releases: Vec<AttemptRelease>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct AttemptRelease {
    pub(super) attempt: u64,
    pub(super) release: Release,
}

/// A version that has yet to prove that it works.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Trial {
    /// The last attempt before the change.
    pub(super) after_attempt: u64,
    /// The connectors that the previous workers could not probe.
    pub(super) probes: Probes,
    /// The steps that had a problem before the change, which is therefore not its fault.
    pub(super) known_problems: BTreeSet<String>,
    /// `None` if the job did not work before the change.
    pub(super) fallback: Option<Fallback>,
}

/// The version to which a failed change returns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Fallback {
    pub(super) version: u64,
    pub(super) program_version: u64,
    pub(super) updates: bool,
    pub(super) spec: JobSpec,
    pub(super) options: WorkerOptions,
    pub(super) workers: usize,
    pub(super) image_digest: Option<String>,
    pub(super) facts: ScriptFacts,
    /// Its latest snapshot, if the change starts from another one.
    pub(super) snapshot: Option<Savepoint>,
    /// True if it can also continue from the snapshots of the change, because every step keeps its state.
    pub(super) reads_new_snapshots: bool,
}

impl Trial {
    /// Returns true if the change has written the snapshot in `entry`.
    pub(super) fn has_committed(&self, entry: &CommitEntry) -> bool {
        entry.manifest.as_deref().and_then(attempt_of) > Some(self.after_attempt)
    }

    /// The fallback, unless returning to it would lose state or repeat output.
    pub(super) fn usable_fallback(&self, entry: &CommitEntry) -> Option<&Fallback> {
        let fallback = self.fallback.as_ref();
        fallback.filter(|fallback| fallback.reads_new_snapshots || !self.has_committed(entry))
    }
}

impl Rollout {
    /// Records the release of the attempt in `entry`, and forgets those that wrote none of its snapshots.
    pub(super) fn record_release(&mut self, entry: &CommitEntry, release: Option<Release>) {
        let savepoints = entry.savepoints.iter().map(|savepoint| &savepoint.manifest);
        let writers = BTreeSet::from_iter(savepoints.chain(&entry.manifest).filter_map(|path| attempt_of(path)));
        self.releases.retain(|known| writers.contains(&known.attempt));
        let attempt = entry.attempt;
        self.releases
            .extend(release.map(|release| AttemptRelease { attempt, release }));
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn fallback(&self) -> Option<&Fallback> {
        self.trial.as_ref()?.fallback.as_ref()
    }
}

impl From<Record> for StoredJob {
    fn from(record: Record) -> Self {
        Self {
            record,
            options: WorkerOptions::default(),
            lineage: Lineage::default(),
            rollout: Rollout::default(),
        }
    }
}

impl StoredJob {
    /// The checksum of the job's definition, by which the labels of its workers name it.
    pub(super) fn checksum(&self) -> u32 {
        restore::checksum(&(self.record.spec(), &self.options))
    }

    /// Completes the lineage, if the job's definition is the one that a restore of the masters has lost.
    pub(super) fn recognize_lost_script(&mut self) {
        let program = script::program(&self.record.versions);
        self.lineage.recognize(self.checksum(), program);
    }

    /// The specification and options with which the last attempt was launched, as far as they are known.
    pub(super) fn launched(&self) -> (&JobSpec, &WorkerOptions) {
        let running = self.record.attempt.as_ref().map(|attempt| attempt.program_version);
        match self.rollout.fallback() {
            Some(fallback) if running == Some(fallback.program_version) => (&fallback.spec, &fallback.options),
            _ => (self.record.spec(), &self.options),
        }
    }

    pub(super) fn to_fallback(&self, facts: &ScriptFacts) -> Fallback {
        let versions = &self.record.versions;
        Fallback {
            version: versions.version,
            program_version: versions.program_version,
            updates: versions.updates,
            spec: versions.spec.clone(),
            options: self.options.clone(),
            workers: self.record.workers,
            image_digest: self.rollout.image_digest.clone(),
            facts: facts.clone(),
            snapshot: None,
            reads_new_snapshots: true,
        }
    }

    /// Undoes the change that is on trial. The result is a new version, unless the change made none.
    pub(super) fn restore(&mut self, fallback: Fallback, reason: &str, now: Millis) {
        let versions = &mut self.record.versions;
        if versions.version != fallback.version {
            versions.changed(fallback.spec, versions.version + 1, now);
        }
        // Workers of the fallback that still run are current again.
        versions.program_version = fallback.program_version;
        versions.updates = fallback.updates;
        self.record.workers = fallback.workers;
        if let Some(snapshot) = fallback.snapshot {
            self.record.begin_at(snapshot);
        }

        self.options = fallback.options;
        self.lineage.set_migration(None);
        self.rollout.image_digest = fallback.image_digest;
        self.rollout.trial = None;
        self.rollout
            .changes
            .decide(&Verdict::new(ChangeState::RolledBack, reason));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn recorded_releases_are_read() {
        let rollout: Rollout =
            serde_json::from_str(include_str!("../../tests/fixtures/rollout-releases.json")).unwrap();
        assert_eq!(
            rollout.releases,
            [AttemptRelease {
                attempt: 7,
                release: [0, 1, 4]
            }]
        );
    }

    #[test]
    fn a_recorded_rollout_opens_whole() {
        let text = include_str!("../../tests/fixtures/rollout-1.json");
        let rollout: Rollout = serde_json::from_str(text).unwrap();
        assert_eq!(json!(rollout), serde_json::from_str::<Value>(text).unwrap());
    }
}
