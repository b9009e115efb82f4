//! The list of a job's splits for users: `stream show --partitions`.

use serde::{Deserialize, Serialize};

use super::split::SplitReader;
use super::watermark::WatermarkGenerator;
use crate::batch::BEGINNING;
use crate::connect::Source;

/// The most splits that a worker lists of one source, and that a job lists.
pub const LISTED_SPLITS_MAX: usize = 500;

/// The status of a partition or file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SplitStatus {
    /// The name of the source.
    pub source: String,
    /// `topic/number`, or the path of a file.
    pub partition: String,
    /// The index of the worker that reads it.
    pub worker: usize,
    /// Its place in the life cycle.
    pub state: SplitState,
    /// See [`crate::connect::Split::offset`].
    pub offset: Option<u64>,
    /// Its watermark, in milliseconds since the Unix epoch.
    pub watermark_ms: Option<i64>,
}

/// The life cycle of a split, ordered by the need for attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SplitState {
    /// Its last read has failed.
    Failing,
    /// It is not open yet.
    Discovered,
    /// It is being read, or waits for rows.
    Active,
    /// It has had no rows for the idle timeout.
    Idle,
    /// It has no more rows.
    Ended,
}

impl SplitState {
    fn of(split: &SplitReader, times: Option<&WatermarkGenerator>) -> SplitState {
        if split.is_finished() {
            SplitState::Ended
        } else if split.retry_at.is_some() {
            SplitState::Failing
        } else if split.split.is_none() {
            SplitState::Discovered
        } else if times
            .zip(split.idle_since)
            .is_some_and(|(times, since)| times.is_idle(since))
        {
            SplitState::Idle
        } else {
            SplitState::Active
        }
    }
}

/// Lists the splits of the source `name` that most need attention.
pub(super) fn list(
    name: &str,
    worker: usize,
    source: &dyn Source,
    splits: &mut [SplitReader],
    times: Option<&WatermarkGenerator>,
) -> Vec<SplitStatus> {
    let mut splits = Vec::from_iter(splits.iter_mut().map(|split| (SplitState::of(split, times), split)));
    if splits.len() > LISTED_SPLITS_MAX {
        splits.select_nth_unstable_by_key(LISTED_SPLITS_MAX, |(state, split)| (*state, split.max_event_time));
        splits.truncate(LISTED_SPLITS_MAX);
    }
    let statuses = splits.into_iter().map(|(state, split)| {
        // The name of a removed file costs a search of its directory.
        if split.label.is_empty() || !split.is_finished() {
            split.label = label(source, &split.name);
        }
        let watermark = times.map(|times| times.watermark_for(split.max_event_time));
        SplitStatus {
            source: name.to_owned(),
            partition: split.label.clone(),
            worker,
            state,
            offset: split.split.as_ref().and_then(|split| split.offset()),
            watermark_ms: watermark.filter(|_| split.max_event_time > BEGINNING),
        }
    });
    statuses.collect()
}

/// The name of a split for users. The stored names of files and objects are their identities, not their paths.
pub(super) fn label(source: &dyn Source, split: &str) -> String {
    match source.describe(split).split_once(' ') {
        Some(("file" | "object", path)) => path.to_owned(),
        _ => split.to_owned(),
    }
}
