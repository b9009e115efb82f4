//! What worker 0 decides for the whole job: which snapshots are complete, when epochs end, and when everybody may go home. It
//! does nothing itself: what is to be done is returned.
//!
//! Workers begin epochs by their own clocks. An order about an epoch names one that nobody can be past: a worker is at most
//! `epochs_in_flight_max + 1` epochs ahead of the last commit that it has heard of, or one behind the last epoch that it was
//! ordered to end; and it hears of orders and commits in the order in which they are returned here.

use proffer_stream_engine::dataflow::LAST;
use proffer_stream_engine::state::manifest::{Manifest, Report, SnapshotCollector};

use super::control_messages::Down;
use crate::assignment::{Assignment, Ended};
use crate::report::Stop;

/// What is to be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Effect {
    /// Tell this to all workers, this one included.
    Tell(Down),
    /// Make this snapshot the one that counts, and say when it is. Nothing else is to be committed meanwhile.
    Commit {
        manifest: Manifest,
        /// It is to be kept.
        savepoint: bool,
    },
    /// Write down that the job has ended, and then tell everybody to go home.
    End(Ended),
}

/// Worker 0's view of all workers.
#[derive(Debug)]
pub(super) struct Crew {
    gathering: SnapshotCollector,
    epochs_in_flight_max: u64,
    committed: u64,
    /// The newest epoch that all were ordered to end.
    ordered: u64,
    /// The newest complete snapshot that is not being committed.
    complete: Option<Manifest>,
    committing: bool,
    /// Epochs whose snapshots, or the first ones behind them, are to be kept.
    savepoints: Vec<u64>,
    stopping: Option<Stop>,
    ended: Vec<Option<Ended>>,
}

impl Crew {
    pub(super) fn new(assignment: &Assignment) -> Crew {
        let workers = assignment.peers.len();
        let begun = assignment.begin.epoch;
        Crew {
            gathering: SnapshotCollector::new(&*assignment.job, assignment.attempt, workers, begun),
            epochs_in_flight_max: assignment.tuning.epochs_in_flight_max,
            // A job that had finished begins anew, and has nothing to do but to show what its sinks had staged.
            committed: if begun == LAST { 0 } else { begun },
            ordered: 0,
            complete: None,
            committing: false,
            savepoints: Vec::new(),
            stopping: None,
            ended: vec![None; workers],
        }
    }

    /// How the job was told to end.
    pub(super) fn stopping(&self) -> Option<Stop> {
        self.stopping
    }

    /// Whether a snapshot is complete that does not count yet.
    pub(super) fn is_committing(&self) -> bool {
        self.committing
    }

    /// A worker's part of a snapshot is durable.
    pub(super) fn written(&mut self, report: Report) -> Vec<Effect> {
        if let Some(manifest) = self.gathering.report(report) {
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
        let savepoint = self.savepoints.iter().any(|epoch| *epoch <= manifest.epoch);
        vec![Effect::Commit { manifest, savepoint }]
    }

    /// The snapshot that was to be committed counts.
    pub(super) fn committed_now(&mut self, epoch: u64) -> Vec<Effect> {
        self.committing = false;
        self.committed = epoch;
        self.savepoints.retain(|wanted| *wanted > epoch);
        let mut effects = vec![Effect::Tell(Down::Committed(epoch))];
        effects.extend(self.commit());
        effects
    }

    /// Ends the epoch for a snapshot that is kept. Returns the epoch that it will have, or a later one.
    pub(super) fn savepoint(&mut self) -> (u64, Vec<Effect>) {
        let epoch = self.end_epochs();
        (epoch, vec![Effect::Tell(Down::EndThrough(epoch))])
    }

    fn end_epochs(&mut self) -> u64 {
        let ahead = self.committed.saturating_add(self.epochs_in_flight_max);
        self.ordered = ahead.max(self.ordered).saturating_add(1);
        self.savepoints.push(self.ordered);
        self.ordered
    }

    /// Ends the job. None if it is ending in another way already.
    pub(super) fn stop(&mut self, stop: Stop) -> Option<Vec<Effect>> {
        if self.stopping == Some(stop) {
            return Some(Vec::new());
        }
        if self.stopping.is_some() && stop != Stop::Now {
            return None;
        }
        self.stopping = Some(stop);
        let order = match stop {
            Stop::Savepoint => Down::StopBehind(self.end_epochs()),
            Stop::Drain => Down::Drain,
            Stop::Now => Down::Stop,
        };
        Some(vec![Effect::Tell(order)])
    }

    /// A worker has nothing left to do.
    pub(super) fn ended(&mut self, worker: usize, ended: Ended) -> Vec<Effect> {
        if let Some(place) = self.ended.get_mut(worker) {
            *place = Some(ended);
        }
        match self.ended.iter().all(Option::is_some) {
            false => Vec::new(),
            true if self.stopping == Some(Stop::Now) => vec![Effect::Tell(Down::Home)],
            // All see the same commits, and so the same end.
            true => vec![Effect::End(ended)],
        }
    }

    /// Whether a worker has nothing left to do, and may go.
    pub(super) fn has_ended(&self, worker: usize) -> bool {
        self.ended.get(worker).is_some_and(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assignment::{CommitEntry, Program, Tuning};

    fn crew(workers: usize, begin: u64) -> Crew {
        Crew::new(&Assignment {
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

    fn written(crew: &mut Crew, worker: usize, epoch: u64) -> Vec<Effect> {
        crew.written(Report {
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
    fn one_snapshot_is_committed_after_the_other_and_what_is_out_of_date_is_left_out() {
        let mut crew = crew(2, 5);
        assert_eq!(written(&mut crew, 0, 6), []);
        assert_eq!(commits(&written(&mut crew, 1, 6)), [(6, false)]);
        for epoch in 7..10 {
            assert_eq!(written(&mut crew, 0, epoch), []);
            assert_eq!(written(&mut crew, 1, epoch), []);
        }
        let effects = crew.committed_now(6);
        assert_eq!(effects[0], Effect::Tell(Down::Committed(6)));
        assert_eq!(commits(&effects), [(9, false)]);
    }

    #[test]
    fn a_savepoint_has_an_epoch_that_nobody_is_past() {
        let mut crew = crew(1, 5);
        // Workers are in epoch 10 at most: 5 counts, 4 may be in flight, and one has begun.
        let (first, effects) = crew.savepoint();
        assert_eq!((first, &effects[..]), (10, &[Effect::Tell(Down::EndThrough(10))][..]));
        // Now they are in epoch 11.
        let (second, _) = crew.savepoint();
        assert_eq!(second, 11);
        assert_eq!(commits(&written(&mut crew, 0, 10)), [(10, true)]);
        assert_eq!(commits(&crew.committed_now(10)), []);
        assert_eq!(commits(&written(&mut crew, 0, 11)), [(11, true)]);
        crew.committed_now(11);
        assert_eq!(commits(&written(&mut crew, 0, 12)), [(12, false)]);
    }

    #[test]
    fn all_go_home_when_the_last_has_shown_its_output() {
        let mut crew = crew(2, 0);
        assert_eq!(crew.stop(Stop::Drain), Some(vec![Effect::Tell(Down::Drain)]));
        assert_eq!(crew.stop(Stop::Drain), Some(vec![]));
        assert_eq!(crew.stop(Stop::Savepoint), None);
        assert_eq!(crew.ended(1, Ended::Finished), []);
        assert!(crew.has_ended(1) && !crew.has_ended(0));
        assert_eq!(crew.ended(0, Ended::Finished), [Effect::End(Ended::Finished)]);
        assert_eq!(crew.stop(Stop::Now), Some(vec![Effect::Tell(Down::Stop)]));
        assert_eq!(crew.ended(0, Ended::Savepoint), [Effect::Tell(Down::Home)]);
    }

    #[test]
    fn a_job_that_had_finished_commits_nothing_but_its_end_again() {
        let mut crew = crew(1, LAST);
        assert_eq!(written(&mut crew, 0, 1), []);
        assert_eq!(commits(&written(&mut crew, 0, LAST)), [(LAST, false)]);
    }
}
