//! The progress of sources: the activity and the watermark of each source on each worker, shared among all workers. A
//! source consists of *splits*, such as files or partitions, which are divided among the workers.
//!
//! A worker that reads nothing from a source must not hold back the watermark, so it *follows* the other workers: it
//! adopts their watermarks. If no worker has input, the watermark advances to the highest watermark of any split. A
//! source that has been idle for longer than its option `idle_ms` also follows its *co-inputs*, the other sources that
//! feed the same stateful operator.

mod backlogs;

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

pub(super) use self::backlogs::Floor;
use self::backlogs::{Backlogs, Report};
use super::source_dependencies::SourceDependencies;
use crate::batch::{BEGINNING, END, EventTime};

/// The interval between updates to a worker that follows this worker's watermark.
const FOLLOWER_UPDATE_INTERVAL: Duration = Duration::from_millis(5);
/// The interval between updates to all other workers, which need them only to diagnose a stalled watermark.
const BROADCAST_INTERVAL: Duration = Duration::from_millis(500);

/// The activity of a source on one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Activity {
    /// The source is reading, or may have unread input.
    Reading,
    /// The source has nothing to read.
    Paused,
    /// The source has had nothing to read for longer than its idle timeout, so other sources need not wait for it.
    Idle,
}

/// The progress of a source on one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SourceProgress {
    pub(super) activity: Activity,
    pub(super) watermark: EventTime,
    /// The epoch (snapshot interval) in which the source had read all data that existed at the start of the job.
    pub(super) caught_up_epoch: Option<u64>,
    /// The number of discovered splits that are assigned to the worker.
    pub(super) splits: usize,
    pub(super) coverage: TimeCoverage,
    /// True once the worker has no more input to read.
    pub(super) is_exhausted: bool,
}

/// The event-time range that a source's splits have produced on one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TimeCoverage {
    /// The earliest event time in the first batch of any split.
    pub(super) earliest: EventTime,
    /// The highest watermark of any split.
    pub(super) max_watermark: EventTime,
    /// The latest start of any split that was read to its end. The start of a split is the earliest event time in its
    /// first batch.
    pub(super) completed_start: EventTime,
    /// The highest watermark that a split had when it was first read to its end.
    pub(super) completed_watermark: EventTime,
}

impl TimeCoverage {
    pub(super) const NONE: TimeCoverage = TimeCoverage {
        earliest: END,
        max_watermark: BEGINNING,
        completed_start: BEGINNING,
        completed_watermark: BEGINNING,
    };
}

/// The combined progress of a source on all workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GlobalProgress {
    /// The watermark that a worker without input may adopt.
    pub(super) adoptable: EventTime,
    /// The maximum of [`TimeCoverage::max_watermark`].
    pub(super) max_watermark: EventTime,
    /// The maximum of [`TimeCoverage::completed_start`].
    pub(super) completed_start: EventTime,
    /// The maximum of [`TimeCoverage::completed_watermark`].
    pub(super) completed_watermark: EventTime,
}

impl GlobalProgress {
    pub(super) const NONE: GlobalProgress = GlobalProgress {
        adoptable: BEGINNING,
        max_watermark: BEGINNING,
        completed_start: BEGINNING,
        completed_watermark: BEGINNING,
    };
}

/// The event-time range that a source and its co-inputs have read: from the `earliest` event time to the highest
/// watermark, `ahead`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lag {
    pub(super) earliest: EventTime,
    pub(super) ahead: EventTime,
}

impl SourceProgress {
    /// The assumed progress of a worker that has not reported yet.
    const UNKNOWN: SourceProgress = SourceProgress {
        activity: Activity::Reading,
        watermark: BEGINNING,
        caught_up_epoch: None,
        splits: 0,
        coverage: TimeCoverage::NONE,
        is_exhausted: false,
    };
}

/// A progress update from one worker to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProgressUpdate {
    pub(super) to: usize,
    from: usize,
    source: usize,
    change: Change,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Change {
    Progress(SourceProgress),
    Backlog(Report),
}

pub(super) type SendUpdate = Box<dyn Fn(ProgressUpdate)>;

/// One worker's view of the progress of all sources on all workers.
pub(super) struct ProgressBoard {
    index: usize,
    peers: usize,
    sources: RefCell<Vec<SourceState>>,
    send: SendUpdate,
    backlogs_due_at: Cell<Instant>,
    changes: Cell<u64>,
}

struct SourceState {
    dependencies: SourceDependencies,
    /// The progress on each worker.
    workers: Vec<SourceProgress>,
    /// The last update sent to each worker.
    sent: Vec<SourceProgress>,
    sent_at: Vec<Instant>,
    global_progress: GlobalProgress,
    /// When this worker last learned that some worker has a new split.
    discovered_at: Instant,
    backlogs: Backlogs,
}

impl SourceState {
    /// The lowest watermark among the reading workers, and the first worker that has it.
    fn slowest(&self) -> Option<(EventTime, usize)> {
        let workers = self.workers.iter().enumerate();
        let reading = workers.filter(|(_, progress)| progress.activity == Activity::Reading);
        reading.map(|(worker, progress)| (progress.watermark, worker)).min()
    }

    /// The watermark of the whole source.
    fn watermark(&self) -> EventTime {
        let max_watermark = self.workers.iter().map(|progress| progress.coverage.max_watermark);
        let slowest = self.slowest().map(|(watermark, _)| watermark);
        slowest.or_else(|| max_watermark.max()).unwrap_or(BEGINNING)
    }

    fn is_idle(&self) -> bool {
        self.workers.iter().all(|progress| progress.activity == Activity::Idle)
    }
}

impl ProgressBoard {
    pub(super) fn new(
        index: usize,
        peers: usize,
        dependencies: Vec<SourceDependencies>,
        send: SendUpdate,
    ) -> ProgressBoard {
        let state = |dependencies| SourceState {
            dependencies,
            workers: vec![SourceProgress::UNKNOWN; peers],
            sent: vec![SourceProgress::UNKNOWN; peers],
            sent_at: vec![Instant::now(); peers],
            global_progress: GlobalProgress::NONE,
            discovered_at: Instant::now(),
            backlogs: Backlogs::new(peers),
        };
        ProgressBoard {
            index,
            peers,
            sources: RefCell::new(dependencies.into_iter().map(state).collect()),
            send,
            backlogs_due_at: Cell::new(Instant::now()),
            changes: Cell::new(0),
        }
    }

    /// The index and dependencies of a source.
    pub(super) fn find(&self, name: &str) -> Option<(usize, SourceDependencies)> {
        let sources = self.sources.borrow();
        let number = sources.iter().position(|state| state.dependencies.name == name)?;
        Some((number, sources[number].dependencies.clone()))
    }

    pub(super) fn name(&self, source: usize) -> String {
        self.sources.borrow()[source].dependencies.name.clone()
    }

    /// A counter that increases whenever sources should be woken.
    pub(super) fn changes(&self) -> u64 {
        self.changes.get()
    }

    /// The progress of a source on all workers.
    pub(super) fn global_progress(&self, source: usize) -> GlobalProgress {
        self.sources.borrow()[source].global_progress
    }

    /// Records that this worker has found a new split.
    pub(super) fn discover(&self, source: usize) {
        self.sources.borrow_mut()[source].discovered_at = Instant::now();
    }

    /// When this worker last learned of a new split on any worker.
    pub(super) fn discovered_at(&self, source: usize) -> Instant {
        self.sources.borrow()[source].discovered_at
    }

    /// The event-time range of the input, if this worker is the one that holds back the source. If no worker reads,
    /// that is worker 0.
    pub(super) fn lag(&self, source: usize) -> Option<Lag> {
        let sources = self.sources.borrow();
        let state = &sources[source];
        let co_inputs = state.dependencies.co_inputs.iter().map(|other| &sources[*other]);
        let workers = co_inputs.chain([state]).flat_map(|state| &state.workers);
        let coverages = workers.map(|progress| progress.coverage);
        let lag = Lag {
            earliest: coverages.clone().map(|coverage| coverage.earliest).min()?,
            ahead: coverages.map(|coverage| coverage.max_watermark).max()?,
        };
        (state.slowest().map_or(0, |(_, worker)| worker) == self.index).then_some(lag)
    }

    /// The epoch in which the last worker finished the initial load of a source; `None` while one is still loading.
    pub(super) fn caught_up_epoch(&self, source: usize) -> Option<u64> {
        let sources = self.sources.borrow();
        let mut workers = sources[source].workers.iter();
        workers.try_fold(0, |latest, progress| Some(latest.max(progress.caught_up_epoch?)))
    }

    /// Returns true once no source has more input to read on any worker.
    pub(super) fn are_all_exhausted(&self) -> bool {
        let sources = self.sources.borrow();
        sources
            .iter()
            .flat_map(|state| &state.workers)
            .all(|progress| progress.is_exhausted)
    }

    /// Records this worker's progress, and sends it to the workers for which an update is due.
    pub(super) fn publish(&self, source: usize, progress: SourceProgress) {
        let sources = &mut *self.sources.borrow_mut();
        if sources[source].workers[self.index] != progress {
            self.update(sources, source, self.index, progress);
        }
        if self.peers == 1 {
            return;
        }
        let now = Instant::now();
        for worker in (0..self.peers).filter(|worker| *worker != self.index) {
            let sent = sources[source].sent[worker];
            let urgent_fields = |progress: SourceProgress| {
                (
                    progress.activity,
                    progress.caught_up_epoch,
                    progress.splits,
                    progress.is_exhausted,
                    progress.coverage.completed_start,
                )
            };
            let interval = match follows(sources, source, worker) {
                true => FOLLOWER_UPDATE_INTERVAL,
                false => BROADCAST_INTERVAL,
            };
            let is_due = now >= sources[source].sent_at[worker] + interval;
            if urgent_fields(sent) != urgent_fields(progress) || (is_due && sent != progress) {
                let state = &mut sources[source];
                (state.sent[worker], state.sent_at[worker]) = (progress, now);
                self.send_to(worker, source, Change::Progress(progress));
            }
        }
    }

    fn send_to(&self, to: usize, source: usize, change: Change) {
        (self.send)(ProgressUpdate {
            to,
            from: self.index,
            source,
            change,
        });
    }

    /// Applies an update from another worker.
    pub(super) fn receive(&self, update: ProgressUpdate) {
        let sources = &mut *self.sources.borrow_mut();
        if update.source < sources.len() && update.from < self.peers {
            match update.change {
                Change::Progress(progress) => self.update(sources, update.source, update.from, progress),
                Change::Backlog(report) => self.update_backlog(sources, update.source, update.from, report),
            }
        }
    }

    fn update(&self, sources: &mut [SourceState], source: usize, worker: usize, progress: SourceProgress) {
        let state = &mut sources[source].workers[worker];
        let previous = std::mem::replace(state, progress);
        if previous.caught_up_epoch != progress.caught_up_epoch {
            self.changes.set(self.changes.get() + 1);
        }
        let (global, coverage) = (&mut sources[source].global_progress, progress.coverage);
        global.max_watermark = global.max_watermark.max(coverage.max_watermark);
        global.completed_start = global.completed_start.max(coverage.completed_start);
        global.completed_watermark = global.completed_watermark.max(coverage.completed_watermark);
        if previous.splits != progress.splits && worker != self.index {
            sources[source].discovered_at = Instant::now();
        }
        if previous.activity == Activity::Reading && progress.activity != Activity::Reading {
            // First apply the watermark that it reached while it was still reading.
            sources[source].workers[worker].activity = Activity::Reading;
            self.update_adoptable(sources);
            sources[source].workers[worker].activity = progress.activity;
        }
        self.update_adoptable(sources);
    }

    fn update_adoptable(&self, sources: &mut [SourceState]) {
        for source in 0..sources.len() {
            if sources[source].workers[self.index].activity == Activity::Reading {
                continue;
            }
            let adoptable_watermark = adoptable_watermark(sources, source);
            if adoptable_watermark > sources[source].global_progress.adoptable {
                sources[source].global_progress.adoptable = adoptable_watermark;
                self.changes.set(self.changes.get() + 1);
            }
        }
    }
}

/// Returns true if `worker` follows other workers' watermarks for a source.
fn follows(sources: &[SourceState], source: usize, worker: usize) -> bool {
    let is_paused = |source: usize| sources[source].workers[worker].activity != Activity::Reading;
    let co_inputs = &sources[source].dependencies.co_inputs;
    is_paused(source) || co_inputs.iter().copied().any(is_paused)
}

/// The watermark that a worker without input may adopt: that of the source or, if the source is idle, of its active
/// co-inputs.
fn adoptable_watermark(sources: &[SourceState], source: usize) -> EventTime {
    let state = &sources[source];
    let co_inputs = state.dependencies.co_inputs.iter().map(|other| &sources[*other]);
    let active = co_inputs.filter(|other| state.is_idle() && !other.is_idle());
    state
        .watermark()
        .max(active.map(SourceState::watermark).min().unwrap_or(BEGINNING))
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    /// Workers whose updates are delivered immediately.
    struct Workers(Vec<ProgressBoard>, Rc<RefCell<Vec<ProgressUpdate>>>);

    impl Workers {
        fn new(peers: usize, co_inputs: &[&[usize]]) -> Workers {
            let notes = Rc::new(RefCell::new(Vec::new()));
            let dependencies = co_inputs.iter().map(|co_inputs| SourceDependencies {
                co_inputs: co_inputs.iter().copied().collect(),
                is_awaited: true,
                ..SourceDependencies::default()
            });
            let dependencies: Vec<_> = dependencies.collect();
            let worker = |index| {
                let notes = Rc::clone(&notes);
                let send = Box::new(move |update| notes.borrow_mut().push(update));
                ProgressBoard::new(index, peers, dependencies.clone(), send)
            };
            Workers((0..peers).map(worker).collect(), notes)
        }

        fn publish(&self, worker: usize, source: usize, activity: Activity, watermark: EventTime) {
            let mut sources = self.0[worker].sources.borrow_mut();
            sources[source].sent_at.fill(Instant::now() - FOLLOWER_UPDATE_INTERVAL);
            drop(sources);
            let progress = SourceProgress {
                activity,
                watermark,
                ..SourceProgress::UNKNOWN
            };
            self.0[worker].publish(source, progress);
            for update in self.1.take() {
                self.0[update.to].receive(update);
            }
        }
    }

    #[test]
    fn a_worker_without_input_follows_the_slowest_reader() {
        let workers = Workers::new(3, &[&[]]);
        let adoptable = || workers.0[2].global_progress(0).adoptable;
        workers.publish(2, 0, Activity::Paused, BEGINNING);
        workers.publish(0, 0, Activity::Reading, 100);
        assert_eq!(adoptable(), BEGINNING, "worker 1 has said nothing");
        workers.publish(1, 0, Activity::Reading, 50);
        assert_eq!(adoptable(), 50);
        workers.publish(1, 0, Activity::Paused, 60);
        assert_eq!(adoptable(), 100);
        workers.publish(0, 0, Activity::Paused, 120);
        assert_eq!(adoptable(), 120);
        workers.publish(1, 0, Activity::Reading, 110);
        workers.publish(1, 0, Activity::Reading, 130);
        assert_eq!(adoptable(), 130);
        workers.publish(2, 0, Activity::Reading, 130);
        workers.publish(1, 0, Activity::Reading, 170);
        assert_eq!(adoptable(), 130, "it reads by itself");
    }

    #[test]
    fn an_idle_source_follows_its_co_inputs() {
        let workers = Workers::new(2, &[&[1], &[0], &[]]);
        let adoptable = || workers.0[0].global_progress(0).adoptable;
        for worker in 0..2 {
            workers.publish(worker, 1, Activity::Reading, 70);
            workers.publish(worker, 2, Activity::Reading, 90);
        }
        workers.publish(0, 0, Activity::Idle, 10);
        workers.publish(1, 0, Activity::Paused, 10);
        workers.publish(0, 1, Activity::Reading, 71);
        workers.publish(1, 1, Activity::Reading, 72);
        assert_eq!(adoptable(), 10);
        workers.publish(1, 0, Activity::Idle, 10);
        assert_eq!(adoptable(), 71);
    }

    #[test]
    fn a_table_is_read_when_every_worker_has_read_its_share() {
        let workers = Workers::new(2, &[&[]]);
        for (worker, epoch) in [(0, 7), (1, 5)] {
            assert_eq!(workers.0[0].caught_up_epoch(0), None);
            let progress = SourceProgress {
                caught_up_epoch: Some(epoch),
                ..SourceProgress::UNKNOWN
            };
            workers.0[worker].publish(0, progress);
            workers
                .1
                .take()
                .into_iter()
                .for_each(|update| workers.0[update.to].receive(update));
        }
        assert_eq!(
            workers
                .0
                .iter()
                .map(|worker| worker.caught_up_epoch(0))
                .collect::<Vec<_>>(),
            [Some(7); 2]
        );
    }
}
