//! What worker 0 has beside what all workers have: the view of the whole job, and the way to the masters.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proffer_sdk::state::State;
use tokio::sync::{mpsc, oneshot};

use super::commit::{Committer, Wish};
use super::control_messages::{Tally, Up};
use super::coordination::{Crew, Effect};
use super::pages::Refusal;
use super::shell::Input;
use super::{snapshots, troubles_of};
use crate::assignment::{Assignment, Savepoint};
use crate::report::Snapshot;

/// What is answered when a savepoint counts.
pub(super) type SavepointAnswer = oneshot::Sender<Result<Savepoint, Refusal>>;

/// A snapshot that came to count.
#[derive(Debug)]
pub(super) struct Counted {
    pub(super) epoch: u64,
    pub(super) bytes: u64,
    pub(super) new_bytes: u64,
    pub(super) savepoints: Vec<Savepoint>,
}

/// The first of the workers.
#[derive(Debug)]
pub(super) struct Lead {
    pub(super) crew: Crew,
    pub(super) tallies: Vec<Tally>,
    pub(super) savepoints: Vec<Savepoint>,
    pub(super) snapshot: Option<Snapshot>,
    wishes: mpsc::UnboundedSender<Wish>,
    /// Who waits for the savepoint of an epoch.
    waiting: Vec<(u64, SavepointAnswer)>,
    /// When epochs that do not count yet were complete here.
    complete_at: BTreeMap<u64, Instant>,
    moved_at: Instant,
}

impl Lead {
    /// Starts what commits snapshots.
    pub(super) fn new(assignment: &Assignment, state: &State, tell: &mpsc::UnboundedSender<Input>) -> Lead {
        let chores = snapshots::keeper(assignment, troubles_of("manifests", tell));
        let (wishes, wished) = mpsc::unbounded_channel();
        tokio::spawn(Committer::new(assignment, state.clone(), chores, tell.clone()).serve(wished));
        Lead {
            crew: Crew::new(assignment),
            tallies: vec![Tally::default(); assignment.peers.len()],
            savepoints: assignment.begin.savepoints.clone(),
            snapshot: None,
            wishes,
            waiting: Vec::new(),
            complete_at: BTreeMap::new(),
            moved_at: Instant::now(),
        }
    }

    /// Worker 0 has its part of an epoch.
    pub(super) fn complete(&mut self, epoch: u64) {
        self.complete_at.insert(epoch, Instant::now());
    }

    /// Hears a worker.
    pub(super) fn hear(&mut self, worker: usize, up: Up) -> Vec<Effect> {
        match up {
            Up::Beat => Vec::new(),
            Up::Tally(tally) => {
                if let Some(known) = self.tallies.get_mut(worker) {
                    let counts = |tally: &Tally| -> u64 {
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
            Up::Written(report) => {
                self.moved_at = Instant::now();
                self.crew.written(report)
            }
            Up::Ended(ended) => self.crew.ended(worker, ended),
        }
    }

    /// For how long nothing has moved, though it could.
    pub(super) fn stands_still(&mut self, computes: bool) -> Duration {
        // Whoever waits for a store, for the masters or for another system has said so.
        let is_known = self.tallies.iter().any(|tally| !tally.troubles.is_empty());
        // A worker sends its first measures when it has loaded its state, which takes as long as the state is large.
        let is_loading = self.tallies.iter().any(|tally| tally.vertices.is_empty());
        if is_known || is_loading || !computes || self.crew.is_committing() {
            self.moved_at = Instant::now();
        }
        self.moved_at.elapsed()
    }

    pub(super) fn wish(&self, wish: Wish) {
        // The committer ends only when the job is fenced, which it has told then.
        let _ = self.wishes.send(wish);
    }

    pub(super) fn savepoint(&mut self, answer: SavepointAnswer) -> Vec<Effect> {
        let (epoch, effects) = self.crew.savepoint();
        self.waiting.push((epoch, answer));
        effects
    }

    pub(super) fn counted(&mut self, counted: Counted) -> Vec<Effect> {
        let Counted { epoch, bytes, .. } = counted;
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
        self.crew.committed_now(epoch)
    }
}
