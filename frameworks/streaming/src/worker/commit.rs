//! Says in the masters' state which snapshot of the job counts. Only the newest attempt can: every write is a compare-and-set on
//! an entry that names it.
//!
//! While no master answers the job goes on, and what it has done comes to count later.

use std::sync::mpsc as blocking;
use std::time::Duration;

use proffer_sdk::state::{Entry, Outcome, State};
use proffer_stream_engine::sql::PlannerVersion;
use proffer_stream_engine::state::manifest::Manifest;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::lead::Counted;
use super::rates::now_ms;
use super::recovery::{Ahead, Recorder};
use super::shell::Input;
use super::snapshots::Chore;
use crate::assignment::{Assignment, CommitEntry, Ended, Savepoint, VertexTotals, snapshot_key};

const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// What is to be written.
#[derive(Debug)]
pub(super) enum Wish {
    /// This snapshot counts, and is kept if it is a savepoint.
    Count {
        manifest: Manifest,
        planner: PlannerVersion,
        savepoint: bool,
    },
    /// The job has ended, and its steps had done this.
    End(Ended, Vec<VertexTotals>),
    /// The masters have lost this. The attempt ends when they have it again.
    CatchUp(Ahead),
}

/// Writes the entry of the job.
#[derive(Debug)]
pub(super) struct Committer {
    state: State,
    key: String,
    attempt: u64,
    current: CommitEntry,
    version: u64,
    recorder: Option<Recorder>,
    chores: blocking::Sender<Chore>,
    tell: mpsc::UnboundedSender<Input>,
}

/// Somebody else has the job now.
struct Fenced(String);

/// Why nothing more can come to count.
enum Stuck {
    Fenced(String),
    /// Nobody else would find the snapshots.
    Unshared(String),
}

impl From<Fenced> for Stuck {
    fn from(Fenced(why): Fenced) -> Stuck {
        Stuck::Fenced(why)
    }
}

impl Committer {
    pub(super) fn new(
        assignment: &Assignment,
        state: State,
        chores: blocking::Sender<Chore>,
        tell: mpsc::UnboundedSender<Input>,
    ) -> Committer {
        Committer {
            state,
            key: snapshot_key(&assignment.job),
            attempt: assignment.attempt,
            current: assignment.begin.clone(),
            version: assignment.version,
            recorder: Recorder::of(assignment),
            chores,
            tell,
        }
    }

    /// Does one wish after the other, until the job is fenced.
    pub(super) async fn serve(mut self, mut wishes: mpsc::UnboundedReceiver<Wish>) {
        while let Some(wish) = wishes.recv().await {
            let done = match wish {
                Wish::Count {
                    manifest,
                    planner,
                    savepoint,
                } => self.count(manifest, planner, savepoint).await,
                Wish::End(ended, totals) => {
                    let end = |current: &mut CommitEntry| {
                        current.ended = Some(ended);
                        current.totals.clone_from(&totals);
                    };
                    self.commit(end).await.map(|()| Input::EndKnown).map_err(Stuck::from)
                }
                Wish::CatchUp(ahead) => {
                    let written = self.write(|current| ahead.apply(current)).await;
                    written.map(|()| Input::CaughtUp).map_err(Stuck::from)
                }
            };
            let input = match done {
                Ok(input) => {
                    let _ = self.tell.send(input);
                    continue;
                }
                Err(Stuck::Fenced(why)) => Input::Fenced(why),
                Err(Stuck::Unshared(why)) => Input::Unshared(why),
            };
            let _ = self.tell.send(input);
            return;
        }
    }

    async fn count(&mut self, manifest: Manifest, planner: PlannerVersion, is_savepoint: bool) -> Result<Input, Stuck> {
        let (tell, kept) = oneshot::channel();
        let _ = self.chores.send(Chore::Keep(manifest.clone(), planner, tell));
        let path = match kept.await {
            Ok(path) => path.map_err(Stuck::Unshared)?,
            Err(_) => return Err(Stuck::Fenced("the thread that writes manifests has ended".to_owned())),
        };
        let before = self.current.epoch;
        let at_ms = now_ms();
        self.commit(|current| {
            current.epoch = manifest.epoch;
            // An earlier attempt may have ended, and the job was started again.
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
        let kept = savepoints.iter().map(|savepoint| savepoint.manifest.clone());
        let new = manifest.parts.iter().filter(|part| part.epoch > before);
        let counted = Counted {
            epoch: manifest.epoch,
            bytes: manifest.bytes(),
            new_bytes: new.map(|part| part.length).sum(),
            savepoints: savepoints.clone(),
        };
        let _ = self.chores.send(Chore::Sweep(manifest, kept.collect()));
        Ok(Input::Counted(counted))
    }

    /// Changes the entry, and then the [commit record](super::recovery) in the store.
    async fn commit(&mut self, change: impl Fn(&mut CommitEntry)) -> Result<(), Fenced> {
        self.write(change).await?;
        let Some(recorder) = self.recorder else { return Ok(()) };
        let (tell, written) = oneshot::channel();
        let _ = self.chores.send(Chore::Record(recorder.record(&self.current), tell));
        written
            .await
            .map_err(|_| Fenced("the thread that writes manifests has ended".to_owned()))
    }

    /// Changes the entry. `change` may be called again on what somebody else has made of it.
    async fn write(&mut self, change: impl Fn(&mut CommitEntry)) -> Result<(), Fenced> {
        let mut troubled = false;
        loop {
            let mut next = self.current.clone();
            change(&mut next);
            let value = serde_json::to_vec(&next).expect("the entry can be written as JSON");
            let written = self
                .state
                .compare_and_set(&*self.key, self.version, value.clone())
                .await;
            let present = match written {
                Ok(outcome) => {
                    if std::mem::take(&mut troubled) {
                        self.trouble(None);
                    }
                    match outcome {
                        Outcome::Done { version } => {
                            (self.current, self.version) = (next, version);
                            return Ok(());
                        }
                        Outcome::Conflict { present } | Outcome::Unknown { present } => present,
                    }
                }
                // The scheduler gives the next attempt a token of the new key.
                Err(proffer_sdk::state::StateError::Unavailable(_)) if self.state.saw_other_key().await => {
                    return Err(Fenced("the cluster has another key".to_owned()));
                }
                Err(error) => {
                    troubled = true;
                    self.trouble(Some(error.to_string()));
                    sleep(AGAIN_AFTER).await;
                    continue;
                }
            };
            self.learn(present)?;
            // An earlier call was carried out, and its answer lost.
            if self.current == next {
                return Ok(());
            }
        }
    }

    /// The entry is not as it was: by an own write whose answer was lost, by somebody who changed the savepoints, or because
    /// there is a newer attempt.
    fn learn(&mut self, present: Option<Entry>) -> Result<(), Fenced> {
        let entry = present.ok_or_else(|| Fenced("the job was removed".to_owned()))?;
        let current: CommitEntry = serde_json::from_slice(&entry.value)
            .map_err(|error| Fenced(format!("the job's entry in the masters' state is none: {error}")))?;
        if current.attempt != self.attempt {
            return Err(Fenced(format!("attempt {} has the job", current.attempt)));
        }
        // Masters that were restored from a backup lack the commits and savepoints since.
        if current.epoch >= self.current.epoch {
            self.current = current;
        }
        self.version = entry.version;
        Ok(())
    }

    fn trouble(&self, text: Option<String>) {
        let _ = self.tell.send(Input::Trouble {
            place: "masters".to_owned(),
            text,
        });
    }
}
