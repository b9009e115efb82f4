//! The runtime's part of a *migration*: the first epoch after a job's script has changed, or a reload was requested.
//! [`crate::update`] plans it.
//!
//! Sources are paused until that epoch is committed. A source that reloads its table reads it completely within that
//! epoch. So a migration takes effect at once or not at all, and a crash repeats it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::context::WorkerContext;
use super::former_sinks::FormerSink;
use crate::operators::upsert::ReplayProgress;
use crate::state::LAST;

/// The prefix of the vertex in an [`Event::Trouble`](super::Event::Trouble) that reports the progress of a migration.
/// Its text has only names and counts.
pub const PROGRESS_PREFIX: &str = "migration of ";

/// The snapshot participant that holds the descriptor. No step of a job can have this name.
pub(crate) const DESCRIPTOR: &str = "/descriptor";

/// For each step with state, by name: the names and types of its columns.
pub(crate) type Layouts = BTreeMap<String, Vec<(String, String)>>;

/// The options with which a job continues from a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Resume {
    /// True if the job may continue although it loses state.
    pub allow_state_loss: bool,
    /// The tables to reload, each with the number of the request. Snapshots record it, so a request is served once.
    pub reloads: BTreeMap<String, u64>,
    /// The resets of sources, in order. Each run applies them, so remove them once it has committed a snapshot.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resets: Vec<SourceReset>,
    /// The script that wrote the snapshot, for a snapshot that has none. It is ignored if the snapshot has the hash of
    /// another script.
    pub previous: Option<Script>,
    /// True to take a snapshot every second until the job works, however long its epochs are.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub early_snapshot: bool,
    /// True if snapshots must not have the script, whose text can be confidential. The next run then needs `previous`.
    #[serde(skip)]
    pub omit_script: bool,
}

/// A change of a source's read positions or watermark.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SourceReset {
    /// The name of the source.
    pub source: String,
    /// The new position: `earliest` or, for Kafka, also `latest`, an offset or a time. `None` keeps the positions.
    pub to: Option<String>,
    /// The one partition or file to move. `None` moves all.
    pub partition: Option<String>,
    /// True to forget the event time of the source. The steps that wait for its watermark start empty.
    pub watermark: bool,
}

/// The script of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Script {
    /// The SQL text.
    pub text: String,
    /// True if its queries without windows emit only at the end of their input.
    pub at_end: bool,
}

impl Script {
    /// Creates a script.
    pub fn new(text: impl Into<String>, at_end: bool) -> Script {
        let text = text.into();
        Script { text, at_end }
    }
}

/// The work of a worker besides running the graph. By default there is none.
#[derive(Debug, Default)]
pub(crate) struct Migration {
    /// The descriptor for the job's snapshots.
    pub(crate) descriptor: Option<Vec<u8>>,
    /// The sources that read their whole input again.
    pub(crate) reloads: BTreeSet<String>,
    pub(crate) resets: Vec<SourceReset>,
    /// The vertices whose restored table is truncated, each with the table's input port.
    pub(crate) truncations: BTreeMap<String, usize>,
    /// The vertices that replay their table.
    pub(crate) replays: Vec<(String, ReplayProgress)>,
    pub(crate) former_sinks: Vec<FormerSink>,
    pub(crate) allow_state_loss: bool,
    /// True if the scheduler waits for the first snapshot, which must not wait for a long epoch to end.
    pub(crate) needs_proof: bool,
    /// See [`crate::expr::legacy`].
    pub(crate) has_legacy_functions: bool,
}

impl Migration {
    pub(super) fn pauses_sources(&self) -> bool {
        !self.reloads.is_empty() || !self.replays.is_empty()
    }
}

impl WorkerContext {
    /// Adds the descriptor to the first snapshot. All later ones keep that part.
    pub(super) fn write_descriptor(&self) {
        let Some(descriptor) = self.migration.descriptor.as_ref().filter(|_| self.index == 0) else {
            return;
        };
        let mut tracker = self.tracker.borrow_mut();
        let participant = tracker.add(DESCRIPTOR);
        let mut writer = tracker.writer(participant, self.epoch.get());
        writer.common(|bytes| bytes.extend_from_slice(descriptor));
        tracker.deliver(participant, LAST, writer);
    }

    /// Reports the progress of each table on this worker, or that the migration is over.
    pub(super) fn report_migration(&self, is_over: bool) {
        let report = |name: &str, text: String| {
            self.report_problem(&format!("{PROGRESS_PREFIX}{name}"), (!is_over).then_some(text));
        };
        for (name, progress) in &self.migration.replays {
            report(name, progress.to_string());
        }
        let meters = self.meters.borrow();
        for (name, meter) in meters.iter().filter(|(name, _)| self.migration.reloads.contains(name)) {
            report(
                name,
                format!("loading the table: {} rows read", meter.metrics().rows_in),
            );
        }
    }
}
