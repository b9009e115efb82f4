//! Commits snapshots by compare-and-set writes to the job's *commit entry*: the key in the masters' state that names
//! the latest committed snapshot.
//!
//! The entry also names the latest *attempt* (execution of the job). An older attempt finds a different attempt number
//! in the entry, and cannot commit: it is *fenced*.
//!
//! While no master responds, the job keeps running and commits later.

use std::sync::mpsc as blocking;
use std::time::Duration;

use proffer_sdk::state::{Entry, Outcome, State};
use proffer_stream_engine::sql::PlanVersion;
use proffer_stream_engine::state::manifest::Manifest;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::event_loop::Input;
use super::lead::CommittedSnapshot;
use super::rates::now_ms;
use super::recovery::{CommitRecorder, LostProgress};
use super::snapshots::StoreTask;
use crate::assignment::{Assignment, CommitEntry, Ended, Savepoint, VertexTotals, snapshot_key};
use crate::diagnostics::{Diagnostics, DroppedCount};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A write to the commit entry.
#[derive(Debug)]
pub(super) enum CommitRequest {
    /// Commit this snapshot, and retain it if it is a savepoint.
    Snapshot {
        manifest: Manifest,
        planner: PlanVersion,
        savepoint: bool,
    },
    /// Record in the store that all output up to this epoch is published.
    Publication(u64),
    /// Record the job's completion and final counters.
    End(Ended, Vec<VertexTotals>, Vec<DroppedCount>),
    /// Masters that were restored from a backup have lost the job's latest commit. Write it again, and stop the attempt.
    RepairCommitEntry(LostProgress),
}

/// The stored form of the commit entry. Other writers drop the diagnostics.
#[derive(Serialize)]
struct StoredEntry<'a> {
    #[serde(flatten)]
    entry: &'a CommitEntry,
    #[serde(flatten)]
    diagnostics: &'a Diagnostics,
}

/// The task on worker 0 that writes the commit entry. No other worker of the attempt writes it.
#[derive(Debug)]
pub(super) struct Committer {
    state: State,
    key: String,
    attempt: u64,
    current: CommitEntry,
    /// The dropped rows of a completed job. Empty until then.
    diagnostics: Diagnostics,
    version: u64,
    recorder: Option<CommitRecorder>,
    store_tasks: blocking::Sender<StoreTask>,
    input_tx: mpsc::UnboundedSender<Input>,
}

/// The reason why no further commit is possible.
enum CommitError {
    /// This attempt no longer owns the job.
    Fenced(String),
    /// The snapshot store is not shared between hosts.
    StoreNotShared(String),
}

impl Committer {
    pub(super) fn new(
        assignment: &Assignment,
        state: State,
        store_tasks: blocking::Sender<StoreTask>,
        input_tx: mpsc::UnboundedSender<Input>,
    ) -> Committer {
        Committer {
            state,
            key: snapshot_key(&assignment.job),
            attempt: assignment.attempt,
            current: assignment.begin.clone(),
            diagnostics: Diagnostics::default(),
            version: assignment.version,
            recorder: CommitRecorder::of(assignment),
            store_tasks,
            input_tx,
        }
    }

    /// Handles requests in order, until the attempt is fenced.
    pub(super) async fn serve(mut self, mut requests: mpsc::UnboundedReceiver<CommitRequest>) {
        while let Some(request) = requests.recv().await {
            let result = match request {
                CommitRequest::Snapshot {
                    manifest,
                    planner,
                    savepoint,
                } => self.commit_snapshot(manifest, planner, savepoint).await,
                CommitRequest::Publication(epoch) => {
                    // The scheduler kills the workers once the completion is committed, so that must wait.
                    let (reply, written) = oneshot::channel();
                    let _ = self.store_tasks.send(StoreTask::Publication(epoch, reply));
                    let _ = written.await;
                    continue;
                }
                CommitRequest::End(ended, totals, dropped_rows) => {
                    self.diagnostics.dropped_rows = dropped_rows;
                    let end = |current: &mut CommitEntry| {
                        current.ended = Some(ended);
                        current.totals.clone_from(&totals);
                    };
                    self.commit(end).await.map(|()| Input::CompletionCommitted)
                }
                CommitRequest::RepairCommitEntry(lost_progress) => {
                    let written = self.write(|current| lost_progress.apply(current)).await;
                    written.map(|()| Input::CommitEntryRepaired)
                }
            };
            let input = match result {
                Ok(input) => {
                    let _ = self.input_tx.send(input);
                    continue;
                }
                Err(CommitError::Fenced(reason)) => Input::Fenced(reason),
                Err(CommitError::StoreNotShared(reason)) => Input::StoreNotShared(reason),
            };
            let _ = self.input_tx.send(input);
            return;
        }
    }

    async fn commit_snapshot(
        &mut self,
        manifest: Manifest,
        planner: PlanVersion,
        is_savepoint: bool,
    ) -> Result<Input, CommitError> {
        let (reply, written) = oneshot::channel();
        let _ = self
            .store_tasks
            .send(StoreTask::WriteManifest(manifest.clone(), planner, reply));
        let path = written
            .await
            .map_err(writer_stopped)?
            .map_err(CommitError::StoreNotShared)?;
        let before = self.current.epoch;
        let at_ms = now_ms();
        self.commit(|current| {
            current.epoch = manifest.epoch;
            // The job may have been restarted after an earlier attempt completed.
            current.ended = None;
            current.totals.clear();
            current.manifest = Some(path.clone());
            if is_savepoint && current.savepoints.iter().all(|savepoint| savepoint.manifest != path) {
                current.savepoints.push(Savepoint {
                    epoch: manifest.epoch,
                    manifest: path.clone(),
                    at_ms,
                });
            }
        })
        .await?;
        let savepoints = self.current.savepoints.clone();
        let retained = savepoints.iter().map(|savepoint| savepoint.manifest.clone());
        let new = manifest.parts.iter().filter(|part| part.epoch > before);
        let committed = CommittedSnapshot {
            epoch: manifest.epoch,
            bytes: manifest.bytes(),
            new_bytes: new.map(|part| part.length).sum(),
            savepoints: savepoints.clone(),
        };
        let _ = self.store_tasks.send(StoreTask::Sweep(manifest, retained.collect()));
        Ok(Input::CommittedSnapshot(committed))
    }

    /// Updates the entry, and then the [commit record](super::recovery) in the store.
    async fn commit(&mut self, change: impl Fn(&mut CommitEntry)) -> Result<(), CommitError> {
        self.write(change).await?;
        let Some(recorder) = self.recorder else { return Ok(()) };
        let (reply, written) = oneshot::channel();
        let _ = self
            .store_tasks
            .send(StoreTask::Record(recorder.record(&self.current), reply));
        written.await.map_err(writer_stopped)
    }

    /// Updates the entry. After a conflict, `change` is applied again to the new value.
    async fn write(&mut self, change: impl Fn(&mut CommitEntry)) -> Result<(), CommitError> {
        let mut has_reported_problem = false;
        loop {
            let mut next = self.current.clone();
            change(&mut next);
            let (entry, diagnostics) = (&next, &self.diagnostics);
            let value =
                serde_json::to_vec(&StoredEntry { entry, diagnostics }).expect("a commit entry is serializable");
            let written = self
                .state
                .compare_and_set(&*self.key, self.version, value.clone())
                .await;
            let present = match written {
                Ok(outcome) => {
                    if std::mem::take(&mut has_reported_problem) {
                        self.report_masters_problem(None);
                    }
                    match outcome {
                        Outcome::Done { version } => {
                            (self.current, self.version) = (next, version);
                            return Ok(());
                        }
                        Outcome::Conflict { present } | Outcome::Unknown { present } => present,
                    }
                }
                // The scheduler gives the next attempt a token signed with the new key.
                Err(proffer_sdk::state::StateError::Unavailable(_)) if self.state.saw_other_key().await => {
                    return Err(CommitError::Fenced("the cluster's key was rotated".to_owned()));
                }
                Err(error) => {
                    has_reported_problem = true;
                    self.report_masters_problem(Some(error.to_string()));
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            self.handle_conflict(present)?;
            // An earlier write succeeded, but its response was lost.
            if self.current == next {
                return Ok(());
            }
        }
    }

    /// Handles a conflict, which has one of three causes: an earlier write of this committer whose response was lost, a
    /// change of the savepoints, or a newer attempt.
    fn handle_conflict(&mut self, present: Option<Entry>) -> Result<(), CommitError> {
        let entry = present.ok_or_else(|| CommitError::Fenced("the job was removed".to_owned()))?;
        let current: CommitEntry = serde_json::from_slice(&entry.value)
            .map_err(|error| CommitError::Fenced(format!("failed to parse the job's commit entry: {error}")))?;
        if current.attempt != self.attempt {
            return Err(CommitError::Fenced(format!(
                "attempt {} has taken over the job",
                current.attempt
            )));
        }
        // Restored masters lack the commits and savepoints since their backup.
        if current.epoch >= self.current.epoch {
            self.current = current;
        }
        self.version = entry.version;
        Ok(())
    }

    fn report_masters_problem(&self, text: Option<String>) {
        let _ = self.input_tx.send(Input::Problem {
            place: "masters".to_owned(),
            text,
        });
    }
}

fn writer_stopped(_: oneshot::error::RecvError) -> CommitError {
    CommitError::Fenced("the thread that writes manifests has stopped".to_owned())
}
