//! The snapshot coordinator on worker 0: decides when snapshots are complete, when epochs end, and when workers may
//! exit. It does no I/O, and returns the actions to take as [`Effect`]s.
//!
//! An *epoch* is the interval between two snapshots. Each worker starts epochs by its own clock, so a command to end an
//! epoch must name one that no worker has passed yet. A worker's epoch is at most the larger of two bounds: the last
//! commit plus `epochs_in_flight_max + 1`, and the last epoch that the coordinator has ended plus 1.
//!
//! Workers receive commands and commits in the order in which the coordinator returns them.

use proffer_stream_engine::dataflow::LAST;
use proffer_stream_engine::state::manifest::{Manifest, Report, SnapshotCollector};

use super::control_messages::FromCoordinator;
use crate::assignment::{Assignment, Ended};
use crate::report::Stop;

/// An action for worker 0 to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Effect {
    /// Send this to all workers, including this one.
    Broadcast(FromCoordinator),
    /// Commit this snapshot and report back. Only one commit runs at a time.
    Commit {
        manifest: Manifest,
        /// True to retain it as a savepoint.
        savepoint: bool,
    },
    /// Record the job's completion, then tell all workers to exit.
    End(Ended),
}

#[derive(Debug)]
pub(super) struct Coordinator {
    collector: SnapshotCollector,
    epochs_in_flight_max: u64,
    committed: u64,
    /// The latest epoch that all workers were told to end.
    last_ended_epoch: u64,
    /// The latest complete snapshot that is waiting for its commit.
    complete: Option<Manifest>,
    committing: bool,
    /// The epochs of requested savepoints. The first snapshot at or after each one is retained.
    savepoints: Vec<u64>,
    /// The epochs of the savepoints of earlier attempts. Epochs repeat after a return to a savepoint, but users name a
    /// savepoint by its epoch, so a new one avoids these.
    taken_epochs: Vec<u64>,
    stopping: Option<Stop>,
    /// Workers finish once they have published the first snapshot at or after this epoch.
    final_epoch: u64,
    ended: Vec<Option<Ended>>,
}

impl Coordinator {
    pub(super) fn new(assignment: &Assignment) -> Coordinator {
        let workers = assignment.peers.len();
        let start_epoch = assignment.begin.epoch;
        Coordinator {
            collector: SnapshotCollector::new(&*assignment.job, assignment.attempt, workers, start_epoch),
            epochs_in_flight_max: assignment.tuning.epochs_in_flight_max,
            // `LAST` is the final epoch of a finished job. If such a job restarts, it treats that epoch as uncommitted,
            // so that its sinks publish the output that they had staged.
            committed: if start_epoch == LAST { 0 } else { start_epoch },
            last_ended_epoch: 0,
            complete: None,
            committing: false,
            savepoints: Vec::new(),
            taken_epochs: Vec::from_iter(assignment.begin.savepoints.iter().map(|savepoint| savepoint.epoch)),
            stopping: None,
            final_epoch: LAST,
            ended: vec![None; workers],
        }
    }

    pub(super) fn stopping(&self) -> Option<Stop> {
        self.stopping
    }

    /// The epoch up to which every finished worker has published its output.
    pub(super) fn final_epoch(&self) -> u64 {
        self.final_epoch
    }

    pub(super) fn is_committing(&self) -> bool {
        self.committing
    }

    /// Records that a worker's part of a snapshot is durable.
    pub(super) fn on_part_written(&mut self, report: Report) -> Vec<Effect> {
        if let Some(manifest) = self.collector.report(report) {
            self.complete = Some(manifest);
        }
        self.commit()
    }

    fn commit(&mut self) -> Vec<Effect> {
        if self.committing {
            return Vec::new();
        }
        let Some(manifest) = self.complete.take() else {
            return Vec::new();
        };
        self.committing = true;
        let savepoint = self.is_savepoint(manifest.epoch);
        vec![Effect::Commit { manifest, savepoint }]
    }

    /// Returns true if the snapshot that is being committed serves a request. A stop cannot wait for a later one.
    pub(super) fn is_savepoint(&self, epoch: u64) -> bool {
        let is_usable = !self.taken_epochs.contains(&epoch) || epoch >= self.final_epoch;
        is_usable && self.savepoints.iter().any(|wanted| *wanted <= epoch)
    }

    /// Records that the pending commit has succeeded.
    pub(super) fn on_committed(&mut self, epoch: u64) -> Vec<Effect> {
        self.committing = false;
        if self.committed < self.final_epoch {
            self.final_epoch = self.final_epoch.max(epoch);
        }
        self.committed = epoch;
        if self.is_savepoint(epoch) {
            self.savepoints.retain(|wanted| *wanted > epoch);
        }
        let mut effects = vec![Effect::Broadcast(FromCoordinator::Committed(epoch))];
        effects.extend(self.commit());
        effects
    }

    /// Ends the epoch for a savepoint. Returns the lowest epoch that the savepoint can have.
    pub(super) fn savepoint(&mut self) -> (u64, Vec<Effect>) {
        let epoch = self.end_epochs();
        (epoch, vec![Effect::Broadcast(FromCoordinator::EndThrough(epoch))])
    }

    fn end_epochs(&mut self) -> u64 {
        let furthest = self.committed.saturating_add(self.epochs_in_flight_max);
        self.last_ended_epoch = furthest.max(self.last_ended_epoch).saturating_add(1);
        while self.last_ended_epoch < LAST && self.taken_epochs.contains(&self.last_ended_epoch) {
            self.last_ended_epoch += 1;
        }
        self.savepoints.push(self.last_ended_epoch);
        self.last_ended_epoch
    }

    /// Stops the job. Returns `None` if it is already stopping in another mode. A savepoint interrupts a drain.
    pub(super) fn stop(&mut self, stop: Stop) -> Option<Vec<Effect>> {
        if self.stopping == Some(stop) {
            return Some(Vec::new());
        }
        if self.stopping.is_some_and(|mode| mode != Stop::Drain) && stop != Stop::Now {
            return None;
        }
        self.stopping = Some(stop);
        let command = match stop {
            Stop::Savepoint => {
                self.final_epoch = self.end_epochs();
                FromCoordinator::StopAfter(self.final_epoch)
            }
            Stop::Drain => FromCoordinator::Drain,
            Stop::Now => FromCoordinator::Stop,
        };
        Some(vec![Effect::Broadcast(command)])
    }

    /// Records that a worker has finished.
    pub(super) fn on_worker_finished(&mut self, worker: usize, ended: Ended) -> Vec<Effect> {
        if let Some(slot) = self.ended.get_mut(worker) {
            *slot = Some(ended);
        }
        match self.ended.iter().all(Option::is_some) {
            false => Vec::new(),
            true if self.stopping == Some(Stop::Now) => vec![Effect::Broadcast(FromCoordinator::Exit)],
            // All workers see the same commits, and so the same completion.
            true => vec![Effect::End(ended)],
        }
    }

    /// Returns true if a worker has finished and may exit.
    pub(super) fn has_ended(&self, worker: usize) -> bool {
        self.ended.get(worker).is_some_and(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::{CommitEntry, Program, Tuning};

    fn coordinator(workers: usize, begin: u64) -> Coordinator {
        Coordinator::new(&Assignment {
            job: "clicks".to_owned(),
            attempt: 2,
            index: 0,
            peers: vec!["a:1".to_owned(); workers],
            token: "t".to_owned(),
            program: Program::Own,
            epoch_ms: 1_000,
            store: "/s".to_owned(),
            masters: "m:1".to_owned(),
            namespace: "n".to_owned(),
            begin: CommitEntry {
                epoch: begin,
                ..CommitEntry::default()
            },
            version: 1,
            tuning: Tuning::default(),
        })
    }

    fn written(coordinator: &mut Coordinator, worker: usize, epoch: u64) -> Vec<Effect> {
        coordinator.on_part_written(Report {
            worker,
            epoch,
            parts: Vec::new(),
        })
    }

    fn commits(effects: &[Effect]) -> Vec<(u64, bool)> {
        let commit = |effect: &Effect| match effect {
            Effect::Commit { manifest, savepoint } => Some((manifest.epoch, *savepoint)),
            _ => None,
        };
        effects.iter().filter_map(commit).collect()
    }

    #[test]
    fn snapshots_commit_in_order_and_stale_ones_are_skipped() {
        let mut coordinator = coordinator(2, 5);
        assert_eq!(written(&mut coordinator, 0, 6), []);
        assert_eq!(commits(&written(&mut coordinator, 1, 6)), [(6, false)]);
        for epoch in 7..10 {
            assert_eq!(written(&mut coordinator, 0, epoch), []);
            assert_eq!(written(&mut coordinator, 1, epoch), []);
        }
        let effects = coordinator.on_committed(6);
        assert_eq!(effects[0], Effect::Broadcast(FromCoordinator::Committed(6)));
        assert_eq!(commits(&effects), [(9, false)]);
    }

    #[test]
    fn a_savepoint_uses_an_epoch_that_no_worker_has_passed() {
        let mut coordinator = coordinator(1, 5);
        // Workers are in epoch 10 at most: 5 is committed, 4 may be in flight, and one has begun.
        let (first, effects) = coordinator.savepoint();
        assert_eq!(
            (first, &effects[..]),
            (10, &[Effect::Broadcast(FromCoordinator::EndThrough(10))][..])
        );
        // Now they are in epoch 11.
        let (second, _) = coordinator.savepoint();
        assert_eq!(second, 11);
        assert_eq!(commits(&written(&mut coordinator, 0, 10)), [(10, true)]);
        assert_eq!(commits(&coordinator.on_committed(10)), []);
        assert_eq!(commits(&written(&mut coordinator, 0, 11)), [(11, true)]);
        coordinator.on_committed(11);
        assert_eq!(commits(&written(&mut coordinator, 0, 12)), [(12, false)]);
    }

    #[test]
    fn workers_exit_after_the_last_has_committed_its_output() {
        let mut coordinator = coordinator(2, 0);
        assert_eq!(
            coordinator.stop(Stop::Drain),
            Some(vec![Effect::Broadcast(FromCoordinator::Drain)])
        );
        assert_eq!(coordinator.stop(Stop::Drain), Some(vec![]));
        assert_eq!(
            coordinator.stop(Stop::Savepoint),
            Some(vec![Effect::Broadcast(FromCoordinator::StopAfter(5))])
        );
        assert_eq!(coordinator.stop(Stop::Drain), None);
        assert_eq!(coordinator.on_worker_finished(1, Ended::Finished), []);
        assert!(coordinator.has_ended(1) && !coordinator.has_ended(0));
        assert_eq!(
            coordinator.on_worker_finished(0, Ended::Finished),
            [Effect::End(Ended::Finished)]
        );
        assert_eq!(
            coordinator.stop(Stop::Now),
            Some(vec![Effect::Broadcast(FromCoordinator::Stop)])
        );
        assert_eq!(
            coordinator.on_worker_finished(0, Ended::Savepoint),
            [Effect::Broadcast(FromCoordinator::Exit)]
        );
    }

    #[test]
    fn a_job_that_had_finished_commits_nothing_but_its_end_again() {
        let mut coordinator = coordinator(1, LAST);
        assert_eq!(written(&mut coordinator, 0, 1), []);
        assert_eq!(commits(&written(&mut coordinator, 0, LAST)), [(LAST, false)]);
    }

    #[test]
    fn a_savepoint_avoids_the_epochs_of_earlier_ones() {
        let (next, _) = coordinator(1, 6).savepoint();
        let mut coordinator = coordinator(1, 6);
        coordinator.taken_epochs = vec![next, next + 2];
        assert_eq!(coordinator.savepoint().0, next + 1);

        // A slow commit can skip the requested epoch.
        assert!(!coordinator.is_savepoint(next + 2));
        coordinator.on_committed(next + 2);
        assert!(coordinator.is_savepoint(next + 3));
    }
}
