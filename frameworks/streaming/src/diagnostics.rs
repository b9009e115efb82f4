//! The diagnostics of a job for which the frozen [`Status`](crate::report::Status) has no room: dropped rows with their
//! reasons, paused sources, partitions, and the memory that a worker needs.

use std::collections::BTreeMap;

use proffer_sdk::HIDDEN;
use proffer_stream_engine::dataflow::{DroppedRowCounters, DroppedRows};
use proffer_stream_engine::internal::{LISTED_SPLITS_MAX, SplitStatus};
use serde::{Deserialize, Serialize};

/// The size limit of a reason or an example. The final counters are stored in the masters' state.
const TEXT_BYTES_MAX: usize = 300;

/// The diagnostics of one worker, or of all. Workers of older releases report none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Diagnostics {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) dropped_rows: Vec<DroppedCount>,
    /// The sources that watermark alignment has paused, each with what it waits for.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) paused_sources: BTreeMap<String, String>,
    /// Each has `source`, `partition`, `worker`, `state`, `offset` and `watermark_ms`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(with = "Vec<serde_json::Map<String, serde_json::Value>>"))]
    pub(crate) partitions: Vec<SplitStatus>,
    /// The need of the worker that needs the most.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) memory_need: Option<MemoryNeed>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) readiness: Option<Readiness>,
}

/// The evidence that workers do their job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Readiness {
    /// True once the sinks have published a snapshot of this attempt.
    pub(crate) has_published: bool,
    /// True if, in addition, every source has reached its input, and no source or commit is failing.
    pub(crate) is_working: bool,
}

/// The serialized form of [`DroppedRows`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct DroppedCount {
    vertex: String,
    reason: String,
    rows: u64,
    first: String,
}

/// The memory that a worker needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct MemoryNeed {
    pub(crate) worker: usize,
    /// The expected peak, when its state next grows or is compacted.
    pub(crate) bytes: u64,
    /// The largest step that grows or, if none does, the largest. `None` if the state is a small part of the memory.
    pub(crate) vertex: Option<String>,
    pub(crate) state_bytes: u64,
    pub(crate) is_growing: bool,
}

impl From<DroppedRows> for DroppedCount {
    fn from(dropped: DroppedRows) -> DroppedCount {
        let truncated = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        DroppedCount {
            reason: truncated(&dropped.reason),
            first: truncated(&dropped.first),
            vertex: dropped.vertex,
            rows: dropped.rows,
        }
    }
}

impl From<&DroppedCount> for DroppedRows {
    fn from(count: &DroppedCount) -> Self {
        let DroppedCount {
            vertex,
            reason,
            rows,
            first,
        } = count.clone();
        Self {
            vertex,
            reason,
            rows,
            first,
        }
    }
}

impl Diagnostics {
    /// Combines the diagnostics of all workers.
    pub(crate) fn of_job<'a>(workers: impl Iterator<Item = &'a Diagnostics> + Clone) -> Diagnostics {
        let mut counters = DroppedRowCounters::default();
        for count in workers.clone().flat_map(|worker| &worker.dropped_rows) {
            counters.add(&count.vertex, &count.reason, count.rows, || count.first.clone());
        }
        let dropped_rows = counters.take_changed().into_iter().flatten();
        let needs = workers.clone().filter_map(|worker| worker.memory_need.as_ref());
        let readiness = || workers.clone().map(|worker| worker.readiness.unwrap_or_default());
        let mut partitions = Vec::from_iter(workers.clone().flat_map(|worker| &worker.partitions));
        partitions.sort_by_key(|partition| (partition.state, partition.watermark_ms));
        Diagnostics {
            partitions: partitions.into_iter().take(LISTED_SPLITS_MAX).cloned().collect(),
            readiness: Some(Readiness {
                has_published: readiness().all(|worker| worker.has_published),
                is_working: readiness().all(|worker| worker.is_working),
            }),
            dropped_rows: dropped_rows.map(DroppedCount::from).collect(),
            memory_need: needs.max_by_key(|need| need.bytes).cloned(),
            paused_sources: workers.flat_map(|worker| worker.paused_sources.clone()).collect(),
        }
    }

    /// Hides the texts that can quote data. The others have only names and counts.
    pub(crate) fn redact(&mut self) {
        self.partitions
            .iter_mut()
            .for_each(|status| HIDDEN.clone_into(&mut status.partition));
        for count in &mut self.dropped_rows {
            HIDDEN.clone_into(&mut count.first);
            if count.reason != DroppedRows::LATE {
                HIDDEN.clone_into(&mut count.reason);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn counts_are_summed_over_workers_and_their_texts_can_be_redacted() {
        let worker = |bytes: u64| -> Diagnostics {
            let count = json!({ "vertex": "s", "reason": "bad password", "rows": 2, "first": "secret" });
            serde_json::from_value(json!({ "dropped_rows": [count], "memory_need": { "bytes": bytes } })).unwrap()
        };
        let mut job = Diagnostics::of_job([worker(9), worker(5), Diagnostics::default()].iter());
        job.redact();
        let expected = json!([{ "vertex": "s", "reason": HIDDEN, "rows": 4, "first": HIDDEN }]);
        assert_eq!((json!(job.dropped_rows), job.memory_need.unwrap().bytes), (expected, 9));
    }
}
