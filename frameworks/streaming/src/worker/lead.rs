//! The extra state of worker 0: the coordinator, the metrics of all workers, and the committer.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proffer_sdk::state::State;
use tokio::sync::{mpsc, oneshot};

use super::commit::{CommitRequest, Committer};
use super::control_messages::{ToCoordinator, WorkerMetrics};
use super::coordinator::{Coordinator, Effect};
use super::event_loop::Input;
use super::http_api::HttpError;
use super::{snapshots, troubles_of};
use crate::assignment::{Assignment, Savepoint};
use crate::report::Snapshot;

/// The reply channel of a savepoint request.
pub(super) type SavepointAnswer = oneshot::Sender<Result<Savepoint, HttpError>>;

#[derive(Debug)]
pub(super) struct CommittedSnapshot {
    pub(super) epoch: u64,
    pub(super) bytes: u64,
    pub(super) new_bytes: u64,
    pub(super) savepoints: Vec<Savepoint>,
}

/// The leader role of worker 0.
#[derive(Debug)]
pub(super) struct Lead {
    pub(super) coordinator: Coordinator,
    pub(super) tallies: Vec<WorkerMetrics>,
    pub(super) savepoints: Vec<Savepoint>,
    pub(super) snapshot: Option<Snapshot>,
    wishes: mpsc::UnboundedSender<CommitRequest>,
    /// Pending savepoint requests, with their epochs.
    waiting: Vec<(u64, SavepointAnswer)>,
    /// When each uncommitted epoch was complete on this worker.
    complete_at: BTreeMap<u64, Instant>,
    moved_at: Instant,
}

impl Lead {
    /// Starts the committer.
    pub(super) fn new(assignment: &Assignment, state: &State, tell: &mpsc::UnboundedSender<Input>) -> Lead {
        let chores = snapshots::manifest_writer(assignment, troubles_of("manifests", tell));
        let (wishes, wished) = mpsc::unbounded_channel();
        tokio::spawn(Committer::new(assignment, state.clone(), chores, tell.clone()).serve(wished));
        Lead {
            coordinator: Coordinator::new(assignment),
            tallies: vec![WorkerMetrics::default(); assignment.peers.len()],
            savepoints: assignment.begin.savepoints.clone(),
            snapshot: None,
            wishes,
            waiting: Vec::new(),
            complete_at: BTreeMap::new(),
            moved_at: Instant::now(),
        }
    }

    /// Records that an epoch is complete on worker 0.
    pub(super) fn complete(&mut self, epoch: u64) {
        self.complete_at.insert(epoch, Instant::now());
    }

    /// Handles a message from a worker.
    pub(super) fn hear(&mut self, worker: usize, up: ToCoordinator) -> Vec<Effect> {
        match up {
            ToCoordinator::Beat => Vec::new(),
            ToCoordinator::Tally(tally) => {
                if let Some(known) = self.tallies.get_mut(worker) {
                    let counts = |tally: &WorkerMetrics| -> u64 {
                        let vertices = tally.vertices.iter();
                        vertices.map(|vertex| vertex.rows_in + vertex.rows_out).sum()
                    };
                    if counts(known) != counts(&tally) {
                        self.moved_at = Instant::now();
                    }
                    *known = tally;
                }
                Vec::new()
            }
            ToCoordinator::Written(report) => {
                self.moved_at = Instant::now();
                self.coordinator.written(report)
            }
            ToCoordinator::Ended(ended) => self.coordinator.ended(worker, ended),
        }
    }

    /// How long the job has made no progress without a known reason.
    pub(super) fn stalled_for(&mut self, computes: bool) -> Duration {
        // A worker that waits for a store, the masters or another system reports a problem.
        let is_known = self.tallies.iter().any(|tally| !tally.troubles.is_empty());
        // A worker sends its first metrics only after it has loaded its state, which can take long.
        let is_loading = self.tallies.iter().any(|tally| tally.vertices.is_empty());
        if is_known || is_loading || !computes || self.coordinator.is_committing() {
            self.moved_at = Instant::now();
        }
        self.moved_at.elapsed()
    }

    pub(super) fn request_commit(&self, request: CommitRequest) {
        // The committer stops only after it has reported that the attempt is fenced.
        let _ = self.wishes.send(request);
    }

    pub(super) fn savepoint(&mut self, answer: SavepointAnswer) -> Vec<Effect> {
        let (epoch, effects) = self.coordinator.savepoint();
        self.waiting.push((epoch, answer));
        effects
    }

    pub(super) fn counted(&mut self, counted: CommittedSnapshot) -> Vec<Effect> {
        let CommittedSnapshot { epoch, bytes, .. } = counted;
        self.savepoints = counted.savepoints;
        let later = epoch.checked_add(1).map(|next| self.complete_at.split_off(&next));
        let since = self
            .complete_at
            .values()
            .next_back()
            .map_or(Duration::ZERO, Instant::elapsed);
        self.complete_at = later.unwrap_or_default();
        self.snapshot = Some(Snapshot {
            epoch,
            took_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
            bytes,
            new_bytes: counted.new_bytes,
        });
        let newest = self.savepoints.iter().rfind(|savepoint| savepoint.epoch == epoch);
        for (wanted, answer) in std::mem::take(&mut self.waiting) {
            match newest {
                Some(savepoint) if wanted <= epoch => drop(answer.send(Ok(savepoint.clone()))),
                _ => self.waiting.push((wanted, answer)),
            }
        }
        self.coordinator.committed_now(epoch)
    }
}
