//! Snapshot manifests, and the collection of worker reports into complete snapshots.
//!
//! An *epoch* is the numbered interval between two snapshots. A snapshot consists of *parts*, each written by one
//! *participant* (an operator, a source or a sink) on one worker. An *attempt* is one run of the job; each restart
//! begins a new attempt.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::chain::split_name;
#[allow(deprecated)]
pub use crate::deprecated::{Gathering, PartPlace};
use crate::key::KeyGroup;

/// The location and origin of a snapshot part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartLocation {
    /// The name of the operator, source or sink that wrote the part.
    pub participant: String,
    /// The index of the worker that wrote it.
    pub worker: usize,
    /// The epoch at whose end it was written.
    pub epoch: u64,
    /// True if it replaces all earlier parts of this participant and worker.
    pub base: bool,
    /// The first and last key group (hash bucket of keys) in the part, or `None` if all workers need the part.
    pub groups: Option<(KeyGroup, KeyGroup)>,
    /// The path of the object that contains it.
    pub path: String,
    /// Its byte offset in the object.
    pub offset: u64,
    /// Its length in bytes.
    pub length: u64,
}

/// A worker's acknowledgement that its state for an epoch is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The index of the worker.
    pub worker: usize,
    /// The epoch, or `u64::MAX` if the worker has finished.
    pub epoch: u64,
    /// The new parts, in the order of writing.
    pub parts: Vec<PartLocation>,
}

/// The index of a complete snapshot: all parts that a job needs to resume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The job's id.
    pub job: String,
    /// The attempt that wrote it.
    pub attempt: u64,
    /// The last epoch that it covers, or `u64::MAX` if the job has finished.
    pub epoch: u64,
    /// The number of workers that wrote it.
    pub workers: usize,
    /// The parts of the snapshot. The parts of one participant and worker are in the order in which they must be
    /// restored.
    pub parts: Vec<PartLocation>,
}

impl Manifest {
    /// The path of the manifest in its store.
    pub fn path(&self) -> String {
        format!("{}/attempt-{}/{}.json", self.job, self.attempt, self.epoch)
    }

    /// The paths of the objects that contain its parts.
    pub fn objects(&self) -> BTreeSet<&str> {
        self.parts.iter().map(|part| &*part.path).collect()
    }

    /// The total size of its parts.
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.length).sum()
    }
}

/// The attempt that wrote the object at `path`.
pub fn attempt_of(path: &str) -> Option<u64> {
    let directory = path.split('/').nth(1)?;
    directory.strip_prefix("attempt-")?.parse().ok()
}

/// Collects the reports of an attempt's workers, and detects complete snapshots.
#[derive(Debug)]
pub struct SnapshotCollector {
    job: String,
    attempt: u64,
    /// For each worker, the parts of the epochs that not all workers have reported yet.
    waiting: Vec<VecDeque<PartLocation>>,
    /// For each worker, the newest reported epoch.
    reported: Vec<u64>,
    /// For each participant and worker, the parts of the latest complete snapshot, in restore order.
    chains: BTreeMap<(String, usize), Vec<PartLocation>>,
    /// The latest epoch that all workers have reported.
    complete: u64,
    /// True if the restored job had already read all input.
    finished: bool,
}

impl SnapshotCollector {
    /// Creates the collector for an attempt that resumed after the epoch `restored`. If the job had finished, epochs
    /// restart at zero, and only the final one completes a snapshot.
    pub fn new(job: impl Into<String>, attempt: u64, workers: usize, restored: u64) -> SnapshotCollector {
        let finished = restored == u64::MAX;
        let restored = if finished { 0 } else { restored };
        SnapshotCollector {
            job: job.into(),
            attempt,
            waiting: vec![VecDeque::new(); workers],
            reported: vec![restored; workers],
            chains: BTreeMap::new(),
            complete: restored,
            finished,
        }
    }

    /// Adds a report. If all workers have now reported one or more further epochs, returns the manifest of the newest
    /// of those epochs.
    pub fn report(&mut self, report: Report) -> Option<Manifest> {
        let worker = report.worker;
        let last_epoch = self.reported.get_mut(worker)?;
        if report.epoch <= *last_epoch {
            return None;
        }
        *last_epoch = report.epoch;
        self.waiting[worker].extend(report.parts);
        let complete = self.reported.iter().copied().min()?;
        if complete <= self.complete || (self.finished && complete < u64::MAX) {
            return None;
        }
        self.complete = complete;
        for waiting in &mut self.waiting {
            while waiting.front().is_some_and(|part| part.epoch <= complete) {
                let Some(part) = waiting.pop_front() else { break };
                let (participant, bundled_since) = split_name(&part.participant);
                let chain = self.chains.entry((participant.to_owned(), part.worker)).or_default();
                chain.retain(|earlier| bundled_since.is_none_or(|epoch| earlier.epoch < epoch));
                if part.base {
                    chain.clear();
                }
                chain.push(part);
            }
        }
        Some(self.manifest())
    }

    fn manifest(&self) -> Manifest {
        Manifest {
            job: self.job.clone(),
            attempt: self.attempt,
            epoch: self.complete,
            workers: self.waiting.len(),
            parts: self.chains.values().flatten().cloned().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(worker: usize, epoch: u64, base: bool) -> PartLocation {
        PartLocation {
            participant: "count".to_owned(),
            worker,
            epoch,
            base,
            groups: None,
            path: format!("{epoch}-{worker}"),
            offset: 0,
            length: 10,
        }
    }

    fn report(worker: usize, epoch: u64, base: bool) -> Report {
        Report {
            worker,
            epoch,
            parts: vec![part(worker, epoch, base)],
        }
    }

    #[test]
    fn a_snapshot_is_complete_when_all_workers_have_reported_it() {
        let mut gathering = SnapshotCollector::new("job", 1, 2, 0);
        assert_eq!(gathering.report(report(0, 1, true)), None);
        assert_eq!(gathering.report(report(0, 2, false)), None);
        let manifest = gathering.report(report(1, 1, true)).unwrap();
        assert_eq!(manifest.epoch, 1);
        assert_eq!(manifest.objects(), BTreeSet::from(["1-0", "1-1"]));
        let manifest = gathering.report(report(1, 2, false)).unwrap();
        assert_eq!(manifest.objects(), BTreeSet::from(["1-0", "1-1", "2-0", "2-1"]));
        assert_eq!(gathering.report(report(1, 3, true)), None);
        let manifest = gathering.report(report(0, u64::MAX, true)).unwrap();
        assert_eq!((manifest.epoch, manifest.bytes()), (3, 30));
        let manifest = gathering.report(report(1, u64::MAX, true)).unwrap();
        assert_eq!(manifest.epoch, u64::MAX);
        assert_eq!(manifest.parts.len(), 2);
    }

    #[test]
    fn a_snapshot_omits_the_later_parts_of_a_faster_worker() {
        let mut gathering = SnapshotCollector::new("job", 1, 2, 0);
        gathering.report(report(0, 1, true));
        gathering.report(report(1, 1, true));
        // Worker 0 had no changes between epochs 2 and 3, and worker 1 is slower.
        gathering.report(report(0, 2, false));
        gathering.report(report(0, 4, false));
        let manifest = gathering.report(report(1, 3, false)).unwrap();
        assert_eq!(manifest.epoch, 3);
        assert_eq!(manifest.objects(), BTreeSet::from(["1-0", "2-0", "1-1", "3-1"]));
        let manifest = gathering.report(report(1, 4, true)).unwrap();
        assert_eq!(manifest.objects(), BTreeSet::from(["1-0", "2-0", "4-0", "4-1"]));
    }

    #[test]
    fn stale_reports_and_unknown_workers_are_ignored() {
        let mut gathering = SnapshotCollector::new("job", 1, 1, 5);
        assert_eq!(gathering.report(report(0, 5, true)), None);
        assert_eq!(gathering.report(report(7, 6, true)), None);
        assert!(gathering.report(report(0, 6, true)).is_some());
        assert_eq!(gathering.report(report(0, 6, true)), None);
        let mut gathering = SnapshotCollector::new("job", 2, 1, u64::MAX);
        assert_eq!(gathering.report(report(0, 1, true)), None);
        assert!(gathering.report(report(0, u64::MAX, true)).is_some());
    }
}
