//! The state of a job's lead worker (worker 0). The leader coordinates snapshots, collects the metrics of all workers,
//! and sends completed snapshots to the *committer*, a Tokio task. An *epoch* is the interval between two snapshots.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proffer_http::HttpError;
use proffer_sdk::state::State;
use tokio::sync::{mpsc, oneshot};

use super::commit::{CommitRequest, Committer};
use super::control_messages::{ToCoordinator, WorkerMetrics};
use super::coordinator::{Coordinator, Effect};
use super::event_loop::Input;
use super::http_api::conflict;
use super::{problem_reporter, snapshots};
use crate::assignment::{Assignment, Savepoint};
use crate::report::{Snapshot, Stop};

pub(super) type SavepointReply = oneshot::Sender<Result<Savepoint, HttpError>>;

#[derive(Debug)]
pub(super) struct CommittedSnapshot {
    pub(super) epoch: u64,
    pub(super) bytes: u64,
    pub(super) new_bytes: u64,
    pub(super) savepoints: Vec<Savepoint>,
}

#[derive(Debug)]
pub(super) struct Leader {
    pub(super) coordinator: Coordinator,
    pub(super) worker_metrics: Vec<WorkerMetrics>,
    pub(super) savepoints: Vec<Savepoint>,
    pub(super) snapshot: Option<Snapshot>,
    commit_requests: mpsc::UnboundedSender<CommitRequest>,
    /// Pending savepoint requests, with their epochs.
    pending_savepoints: Vec<(u64, SavepointReply)>,
    /// For each uncommitted epoch, the time at which this worker completed it.
    complete_at: BTreeMap<u64, Instant>,
    last_progress_at: Instant,
}

impl Leader {
    /// Starts the committer.
    pub(super) fn new(assignment: &Assignment, state: &State, input_tx: &mpsc::UnboundedSender<Input>) -> Leader {
        let store_tasks = snapshots::manifest_writer(assignment, problem_reporter("manifests", input_tx));
        let (commit_requests, commit_rx) = mpsc::unbounded_channel();
        tokio::spawn(Committer::new(assignment, state.clone(), store_tasks, input_tx.clone()).serve(commit_rx));
        Leader {
            coordinator: Coordinator::new(assignment),
            worker_metrics: vec![WorkerMetrics::default(); assignment.peers.len()],
            savepoints: assignment.begin.savepoints.clone(),
            snapshot: None,
            commit_requests,
            pending_savepoints: Vec::new(),
            complete_at: BTreeMap::new(),
            last_progress_at: Instant::now(),
        }
    }

    /// Records that an epoch is complete on worker 0.
    pub(super) fn on_epoch_complete(&mut self, epoch: u64) {
        self.complete_at.insert(epoch, Instant::now());
    }

    /// Handles a message from a worker.
    pub(super) fn on_message(&mut self, worker: usize, message: ToCoordinator) -> Vec<Effect> {
        match message {
            ToCoordinator::Heartbeat => Vec::new(),
            ToCoordinator::Metrics(metrics) => {
                if let Some(previous) = self.worker_metrics.get_mut(worker) {
                    let row_count = |metrics: &WorkerMetrics| -> u64 {
                        let vertices = metrics.vertices.iter();
                        vertices.map(|vertex| vertex.rows_in + vertex.rows_out).sum()
                    };
                    if row_count(previous) != row_count(&metrics) {
                        self.last_progress_at = Instant::now();
                    }
                    *previous = *metrics;
                }
                Vec::new()
            }
            ToCoordinator::Written(report) => {
                self.last_progress_at = Instant::now();
                self.coordinator.on_part_written(report)
            }
            ToCoordinator::Ended(ended) => self.coordinator.on_worker_finished(worker, ended),
            ToCoordinator::Terminated => self.coordinator.stop(Stop::Savepoint).unwrap_or_default(),
        }
    }

    /// The time for which the job has made no progress without a known reason.
    pub(super) fn stalled_for(&mut self, is_running: bool) -> Duration {
        // A worker that waits for a store, the masters or another system reports that as a problem, so the wait is not
        // a stall.
        let has_problem = self.worker_metrics.iter().any(|metrics| !metrics.troubles.is_empty());
        // A worker sends its first metrics only after it has loaded its state, which can take long.
        let is_loading = self.worker_metrics.iter().any(|metrics| metrics.vertices.is_empty());
        if has_problem || is_loading || !is_running || self.coordinator.is_committing() {
            self.last_progress_at = Instant::now();
        }
        self.last_progress_at.elapsed()
    }

    pub(super) fn request_commit(&self, request: CommitRequest) {
        // A send error can be ignored: the committer stops only after it has reported a fatal error to the event loop.
        let _ = self.commit_requests.send(request);
    }

    pub(super) fn savepoint(&mut self, reply: SavepointReply) -> Vec<Effect> {
        let (epoch, effects) = self.coordinator.savepoint();
        self.pending_savepoints.push((epoch, reply));
        effects
    }

    pub(super) fn on_committed(&mut self, snapshot: CommittedSnapshot) -> Vec<Effect> {
        let CommittedSnapshot { epoch, bytes, .. } = snapshot;
        self.savepoints = snapshot.savepoints;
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
            new_bytes: snapshot.new_bytes,
        });
        let newest = self.savepoints.iter().rfind(|savepoint| savepoint.epoch == epoch);
        let newest = newest.filter(|_| self.coordinator.is_savepoint(epoch));
        // The scheduler may drop the savepoint of a stop when the job continues.
        let is_temporary =
            self.coordinator.stopping() == Some(Stop::Savepoint) && epoch >= self.coordinator.final_epoch();
        for (wanted, reply) in std::mem::take(&mut self.pending_savepoints) {
            match newest {
                _ if is_temporary => {
                    drop(reply.send(Err(conflict("the job is stopping; take the savepoint when it runs"))))
                }
                Some(savepoint) if wanted <= epoch => drop(reply.send(Ok(savepoint.clone()))),
                _ => self.pending_savepoints.push((wanted, reply)),
            }
        }
        self.coordinator.on_committed(epoch)
    }
}
