//! How far each source is on each worker, as the workers tell one another.
//!
//! A worker that reads nothing of a source must not hold back the event time of the others, so it follows their watermarks. If no
//! worker reads, event time goes to the furthest watermark that any split has reached. Only a source that has been idle for
//! `idle_ms` follows the sources that it meets.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::source_dependencies::SourceDependencies;
use crate::batch::{BEGINNING, END, EventTime};

/// How often a worker says how far it is to those who only follow it.
const TELL_EVERY: Duration = Duration::from_millis(5);
/// How often it tells all others, who need that only to diagnose a stall.
const TELL_ALL_EVERY: Duration = Duration::from_millis(500);

/// What a worker does with a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Activity {
    /// It reads, or waits for what it does not know.
    Reads,
    /// It has nothing to read.
    Pauses,
    /// It has had nothing to read for so long that other sources need not wait for this one.
    Rests,
}

/// How far a source is on a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Standing {
    pub(super) activity: Activity,
    pub(super) watermark: EventTime,
    /// The epoch in which it had read all that was there when the job began.
    pub(super) present: Option<u64>,
    /// How many splits it has found that it owns.
    pub(super) splits: usize,
    pub(super) coverage: Coverage,
}

/// The event times that the splits of a source have given on one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Coverage {
    /// The earliest time at which a split began.
    pub(super) earliest: EventTime,
    /// The furthest watermark of any split.
    pub(super) reached: EventTime,
    /// The latest time at which a split began that was read to its end.
    pub(super) landed_start: EventTime,
    /// The furthest watermark that a split had when it was first read to its end.
    pub(super) landed: EventTime,
}

impl Coverage {
    pub(super) const NONE: Coverage = Coverage {
        earliest: END,
        reached: BEGINNING,
        landed_start: BEGINNING,
        landed: BEGINNING,
    };
}

/// The progress of a source on all workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Horizon {
    /// How far a worker may go that reads nothing.
    pub(super) followed: EventTime,
    /// The maximum of [`Coverage::landed_start`].
    pub(super) landed_start: EventTime,
    /// The maximum of [`Coverage::landed`].
    pub(super) landed: EventTime,
}

impl Horizon {
    pub(super) const NONE: Horizon = Horizon {
        followed: BEGINNING,
        landed_start: BEGINNING,
        landed: BEGINNING,
    };
}

/// The range of event time that a source and those that it meets have read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lag {
    pub(super) earliest: EventTime,
    pub(super) ahead: EventTime,
}

impl Standing {
    /// What is known of a worker that has said nothing.
    const UNKNOWN: Standing = Standing {
        activity: Activity::Reads,
        watermark: BEGINNING,
        present: None,
        splits: 0,
        coverage: Coverage::NONE,
    };
}

/// What one worker tells another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) to: usize,
    from: usize,
    source: usize,
    standing: Standing,
}

/// Sends a note.
pub(super) type Post = Box<dyn Fn(Note)>;

/// What one worker knows of all.
pub(super) struct Standings {
    index: usize,
    peers: usize,
    sources: RefCell<Vec<Known>>,
    post: Post,
    changes: Cell<u64>,
}

struct Known {
    relations: SourceDependencies,
    /// By worker.
    standings: Vec<Standing>,
    /// What each worker was told last of this one.
    told: Vec<Standing>,
    told_at: Vec<Instant>,
    horizon: Horizon,
    /// When this worker last learned that some worker has a new split.
    discovered_at: Instant,
}

impl Known {
    /// The least watermark of the workers that read, with the first such worker.
    fn slowest(&self) -> Option<(EventTime, usize)> {
        let workers = self.standings.iter().enumerate();
        let reading = workers.filter(|(_, standing)| standing.activity == Activity::Reads);
        reading.map(|(worker, standing)| (standing.watermark, worker)).min()
    }

    /// The event time of the whole source.
    fn watermark(&self) -> EventTime {
        let reached = self.standings.iter().map(|standing| standing.coverage.reached);
        let slowest = self.slowest().map(|(watermark, _)| watermark);
        slowest.or_else(|| reached.max()).unwrap_or(BEGINNING)
    }

    fn rests(&self) -> bool {
        self.standings
            .iter()
            .all(|standing| standing.activity == Activity::Rests)
    }
}

impl Standings {
    pub(super) fn new(index: usize, peers: usize, relations: Vec<SourceDependencies>, post: Post) -> Standings {
        let known = |relations| Known {
            relations,
            standings: vec![Standing::UNKNOWN; peers],
            told: vec![Standing::UNKNOWN; peers],
            told_at: vec![Instant::now(); peers],
            horizon: Horizon::NONE,
            discovered_at: Instant::now(),
        };
        Standings {
            index,
            peers,
            sources: RefCell::new(relations.into_iter().map(known).collect()),
            post,
            changes: Cell::new(0),
        }
    }

    /// The number of a source, and its relations.
    pub(super) fn find(&self, name: &str) -> Option<(usize, SourceDependencies)> {
        let sources = self.sources.borrow();
        let number = sources.iter().position(|known| known.relations.name == name)?;
        Some((number, sources[number].relations.clone()))
    }

    /// What a source is called.
    pub(super) fn name(&self, source: usize) -> String {
        self.sources.borrow()[source].relations.name.clone()
    }

    /// Grows whenever a source may want to know something that it could not know before.
    pub(super) fn changes(&self) -> u64 {
        self.changes.get()
    }

    /// The progress of a source on all workers.
    pub(super) fn horizon(&self, source: usize) -> Horizon {
        self.sources.borrow()[source].horizon
    }

    /// Records that this worker has found a new split.
    pub(super) fn discover(&self, source: usize) {
        self.sources.borrow_mut()[source].discovered_at = Instant::now();
    }

    /// When this worker last learned of a new split on any worker.
    pub(super) fn discovered_at(&self, source: usize) -> Instant {
        self.sources.borrow()[source].discovered_at
    }

    /// How far the input has come, if this worker is the one that holds back a source. Worker 0 stands for a source that nobody reads.
    pub(super) fn lag(&self, source: usize) -> Option<Lag> {
        let sources = self.sources.borrow();
        let known = &sources[source];
        let met = known.relations.co_inputs.iter().map(|other| &sources[*other]);
        let standings = met.chain([known]).flat_map(|known| &known.standings);
        let lag = Lag {
            earliest: standings.clone().map(|standing| standing.coverage.earliest).min()?,
            ahead: standings.map(|standing| standing.coverage.reached).max()?,
        };
        (known.slowest().map_or(0, |(_, worker)| worker) == self.index).then_some(lag)
    }

    /// The last epoch in which any worker read what a source had when the job began; none while one of them still does.
    pub(super) fn present(&self, source: usize) -> Option<u64> {
        let mut standings = self.sources.borrow()[source].standings.clone().into_iter();
        standings.try_fold(0, |latest, standing| Some(latest.max(standing.present?)))
    }

    /// This worker says how far a source is: to those who must know, or wait for it.
    pub(super) fn tell(&self, source: usize, standing: Standing) {
        let sources = &mut *self.sources.borrow_mut();
        if sources[source].standings[self.index] != standing {
            self.record_progress(sources, source, self.index, standing);
        }
        if self.peers == 1 {
            return;
        }
        let now = Instant::now();
        for worker in (0..self.peers).filter(|worker| *worker != self.index) {
            let told = sources[source].told[worker];
            let urgent = |of: Standing| (of.activity, of.present, of.splits, of.coverage.landed_start);
            let every = match follows(sources, source, worker) {
                true => TELL_EVERY,
                false => TELL_ALL_EVERY,
            };
            let is_time = now >= sources[source].told_at[worker] + every;
            if urgent(told) != urgent(standing) || (is_time && told != standing) {
                let known = &mut sources[source];
                (known.told[worker], known.told_at[worker]) = (standing, now);
                (self.post)(Note {
                    to: worker,
                    from: self.index,
                    source,
                    standing,
                });
            }
        }
    }

    /// Takes what another worker says.
    pub(super) fn hear(&self, note: Note) {
        let sources = &mut *self.sources.borrow_mut();
        if note.source < sources.len() && note.from < self.peers {
            self.record_progress(sources, note.source, note.from, note.standing);
        }
    }

    fn record_progress(&self, sources: &mut [Known], source: usize, worker: usize, standing: Standing) {
        let known = &mut sources[source].standings[worker];
        let before = std::mem::replace(known, standing);
        if before.present != standing.present {
            self.changes.set(self.changes.get() + 1);
        }
        let Known {
            horizon, discovered_at, ..
        } = &mut sources[source];
        horizon.landed_start = horizon.landed_start.max(standing.coverage.landed_start);
        horizon.landed = horizon.landed.max(standing.coverage.landed);
        if before.splits != standing.splits && worker != self.index {
            *discovered_at = Instant::now();
        }
        if before.activity == Activity::Reads && standing.activity != Activity::Reads {
            // It had come so far while it still read.
            sources[source].standings[worker].activity = Activity::Reads;
            self.follow(sources);
            sources[source].standings[worker].activity = standing.activity;
        }
        self.follow(sources);
    }

    fn follow(&self, sources: &mut [Known]) {
        for source in 0..sources.len() {
            if sources[source].standings[self.index].activity == Activity::Reads {
                continue;
            }
            let limit = limit(sources, source);
            if limit > sources[source].horizon.followed {
                sources[source].horizon.followed = limit;
                self.changes.set(self.changes.get() + 1);
            }
        }
    }
}

/// Whether a worker goes by what others say of a source.
fn follows(sources: &[Known], source: usize, worker: usize) -> bool {
    let pauses = |source: usize| sources[source].standings[worker].activity != Activity::Reads;
    pauses(source) || sources[source].relations.co_inputs.iter().any(|other| pauses(*other))
}

/// How far a worker may go that reads nothing: to the watermark of the source, or, if that is idle, of the active ones that it meets.
fn limit(sources: &[Known], source: usize) -> EventTime {
    let known = &sources[source];
    let met = known.relations.co_inputs.iter().map(|other| &sources[*other]);
    let active = met.filter(|other| known.rests() && !other.rests());
    known
        .watermark()
        .max(active.map(Known::watermark).min().unwrap_or(BEGINNING))
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    /// Workers that hear at once what is said.
    struct Workers(Vec<Standings>, Rc<RefCell<Vec<Note>>>);

    impl Workers {
        fn new(peers: usize, co_inputs: &[&[usize]]) -> Workers {
            let notes = Rc::new(RefCell::new(Vec::new()));
            let relations = co_inputs.iter().map(|co_inputs| SourceDependencies {
                co_inputs: co_inputs.iter().copied().collect(),
                is_awaited: true,
                ..SourceDependencies::default()
            });
            let relations: Vec<_> = relations.collect();
            let worker = |index| {
                let notes = Rc::clone(&notes);
                let post = Box::new(move |note| notes.borrow_mut().push(note));
                Standings::new(index, peers, relations.clone(), post)
            };
            Workers((0..peers).map(worker).collect(), notes)
        }

        fn tell(&self, worker: usize, source: usize, activity: Activity, watermark: EventTime) {
            let mut sources = self.0[worker].sources.borrow_mut();
            sources[source].told_at.fill(Instant::now() - TELL_EVERY);
            drop(sources);
            let standing = Standing {
                activity,
                watermark,
                ..Standing::UNKNOWN
            };
            self.0[worker].tell(source, standing);
            for note in self.1.take() {
                self.0[note.to].hear(note);
            }
        }
    }

    #[test]
    fn who_reads_nothing_follows_the_least_of_the_others_and_stays_where_nobody_reads() {
        let workers = Workers::new(3, &[&[]]);
        let followed = || workers.0[2].horizon(0).followed;
        workers.tell(2, 0, Activity::Pauses, BEGINNING);
        workers.tell(0, 0, Activity::Reads, 100);
        assert_eq!(followed(), BEGINNING, "worker 1 has said nothing");
        workers.tell(1, 0, Activity::Reads, 50);
        assert_eq!(followed(), 50);
        workers.tell(1, 0, Activity::Pauses, 60);
        assert_eq!(followed(), 100);
        workers.tell(0, 0, Activity::Pauses, 120);
        assert_eq!(followed(), 120);
        workers.tell(1, 0, Activity::Reads, 110);
        workers.tell(1, 0, Activity::Reads, 130);
        assert_eq!(followed(), 130);
        workers.tell(2, 0, Activity::Reads, 130);
        workers.tell(1, 0, Activity::Reads, 170);
        assert_eq!(followed(), 130, "it reads by itself");
    }

    #[test]
    fn a_source_that_rests_everywhere_follows_those_that_it_meets() {
        let workers = Workers::new(2, &[&[1], &[0], &[]]);
        let followed = || workers.0[0].horizon(0).followed;
        for worker in 0..2 {
            workers.tell(worker, 1, Activity::Reads, 70);
            workers.tell(worker, 2, Activity::Reads, 90);
        }
        workers.tell(0, 0, Activity::Rests, 10);
        workers.tell(1, 0, Activity::Pauses, 10);
        workers.tell(0, 1, Activity::Reads, 71);
        workers.tell(1, 1, Activity::Reads, 72);
        assert_eq!(followed(), 10);
        workers.tell(1, 0, Activity::Rests, 10);
        assert_eq!(followed(), 71);
    }

    #[test]
    fn a_table_is_read_when_every_worker_has_read_its_share() {
        let workers = Workers::new(2, &[&[]]);
        for (worker, epoch) in [(0, 7), (1, 5)] {
            assert_eq!(workers.0[0].present(0), None);
            let standing = Standing {
                present: Some(epoch),
                ..Standing::UNKNOWN
            };
            workers.0[worker].tell(0, standing);
            workers
                .1
                .take()
                .into_iter()
                .for_each(|note| workers.0[note.to].hear(note));
        }
        assert_eq!(
            workers.0.iter().map(|worker| worker.present(0)).collect::<Vec<_>>(),
            [Some(7); 2]
        );
    }
}
