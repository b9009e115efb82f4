//! The inputs of [watermark alignment](super::alignment), shared among all workers: the event time of each source's
//! backlog, and the size of the state that waits for it.
//!
//! Workers exchange the event times only while one of them has [`REMOTE_LEAD_BYTES`] of such state. Other jobs send no
//! messages, and their workers never wait for each other.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::metrics::Meter;
use super::source_dependencies::SourceDependencies;
use crate::batch::EventTime;

/// The input that a source may read ahead of a backlog on its own worker, and the state from which that limit applies.
const LOCAL_LEAD_BYTES: u64 = 256 << 10;
/// The same for a backlog on another worker. It is larger, because the updates take time and a waiting worker is idle.
const REMOTE_LEAD_BYTES: u64 = 8 << 20;
/// The interval between updates is the larger of these. The second is multiplied by the number of workers.
const UPDATE_INTERVAL: Duration = Duration::from_millis(2);
const UPDATE_INTERVAL_PER_WORKER: Duration = Duration::from_micros(250);

/// The state of a source on one worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Report {
    /// The event time of its slowest split with a backlog.
    backlog: Option<EventTime>,
    /// True if the operators that wait for its watermark hold at least [`REMOTE_LEAD_BYTES`].
    has_large_state: bool,
}

/// An update from one worker to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AlignmentUpdate {
    pub(super) to: usize,
    from: usize,
    source: usize,
    report: Report,
}

/// The slowest backlog that a source is aligned with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Floor {
    pub(super) time: EventTime,
    /// The source that has the backlog.
    pub(super) source: usize,
    /// The input that may be read beyond `time`.
    pub(super) lead_bytes: u64,
}

struct SourceState {
    dependencies: SourceDependencies,
    /// The meters of the operators that wait for its watermark.
    consumers: Vec<Meter>,
    /// By worker.
    reports: Vec<Report>,
    sent: Report,
    is_paused: bool,
}

impl SourceState {
    fn state_bytes(&self) -> u64 {
        self.consumers.iter().map(|meter| meter.metrics().state_bytes).sum()
    }

    fn has_large_state(&self) -> bool {
        self.reports.iter().any(|report| report.has_large_state)
    }
}

/// One worker's view of the backlogs of all sources on all workers.
pub(super) struct AlignmentBoard {
    index: usize,
    peers: usize,
    sources: RefCell<Vec<SourceState>>,
    send: Box<dyn Fn(AlignmentUpdate)>,
    send_at: Cell<Instant>,
    changes: Cell<u64>,
}

impl AlignmentBoard {
    pub(super) fn new(
        index: usize,
        peers: usize,
        dependencies: Vec<SourceDependencies>,
        send: Box<dyn Fn(AlignmentUpdate)>,
    ) -> AlignmentBoard {
        let state = |dependencies| SourceState {
            dependencies,
            consumers: Vec::new(),
            reports: vec![Report::default(); peers],
            sent: Report::default(),
            is_paused: false,
        };
        AlignmentBoard {
            index,
            peers,
            sources: RefCell::new(dependencies.into_iter().map(state).collect()),
            send,
            send_at: Cell::new(Instant::now()),
            changes: Cell::new(0),
        }
    }

    /// Finds the operators that wait for each source, once the dataflow is built.
    pub(super) fn attach(&self, meters: &[(String, Meter)]) {
        for state in self.sources.borrow_mut().iter_mut() {
            let waiting = &state.dependencies.waiting_vertices;
            let consumers = meters.iter().filter(|(name, _)| waiting.contains(name));
            state.consumers = consumers.map(|(_, meter)| meter.clone()).collect();
        }
    }

    /// A counter that increases whenever a paused source may be able to continue.
    pub(super) fn changes(&self) -> u64 {
        self.changes.get()
    }

    pub(super) fn set_backlog(&self, source: usize, backlog: Option<EventTime>) {
        let report = self.sources.borrow()[source].reports[self.index];
        self.update(source, self.index, Report { backlog, ..report });
    }

    pub(super) fn set_paused(&self, source: usize, is_paused: bool) {
        self.sources.borrow_mut()[source].is_paused = is_paused;
    }

    /// The floors that apply to a source: that of this worker, and that of all workers.
    pub(super) fn floors(&self, source: usize) -> [Option<Floor>; 2] {
        let sources = self.sources.borrow();
        let state = &sources[source];
        let floor = |workers: std::ops::Range<usize>, lead_bytes| {
            let backlogs = state.dependencies.aligned_with.iter().flat_map(|&other| {
                let reports = sources[other].reports[workers.clone()].iter();
                reports.filter_map(move |report| Some((report.backlog?, other)))
            });
            backlogs.min().map(|(time, source)| Floor {
                time,
                source,
                lead_bytes,
            })
        };
        let local = || floor(self.index..self.index + 1, LOCAL_LEAD_BYTES);
        let remote = || floor(0..self.peers, REMOTE_LEAD_BYTES);
        [
            (state.state_bytes() >= LOCAL_LEAD_BYTES).then(local).flatten(),
            state.has_large_state().then(remote).flatten(),
        ]
    }

    /// Sends this worker's changes, if an update is due. The control loop calls it, because a source that has finished
    /// on this worker is not polled.
    pub(super) fn exchange(&self) {
        let now = Instant::now();
        if self.peers == 1 || now < self.send_at.get() {
            return;
        }
        let interval = UPDATE_INTERVAL.max(UPDATE_INTERVAL_PER_WORKER * self.peers as u32);
        self.send_at.set(now + interval);
        let sources = &mut *self.sources.borrow_mut();
        for state in sources.iter_mut() {
            state.reports[self.index].has_large_state = state.state_bytes() >= REMOTE_LEAD_BYTES;
        }
        let (from, is_needed) = (self.index, sources.iter().any(SourceState::has_large_state));
        for (source, state) in sources.iter_mut().enumerate() {
            let mut report = state.reports[from];
            report.backlog = report.backlog.filter(|_| is_needed);
            if std::mem::replace(&mut state.sent, report) != report {
                for to in (0..self.peers).filter(|to| *to != from) {
                    (self.send)(AlignmentUpdate {
                        to,
                        from,
                        source,
                        report,
                    });
                }
            }
        }
    }

    /// Applies an update from another worker.
    pub(super) fn receive(&self, update: AlignmentUpdate) {
        if update.source < self.sources.borrow().len() && update.from < self.peers {
            self.update(update.source, update.from, update.report);
        }
    }

    fn update(&self, source: usize, worker: usize, report: Report) {
        let sources = &mut *self.sources.borrow_mut();
        let has_changed = std::mem::replace(&mut sources[source].reports[worker], report) != report;
        if has_changed && sources.iter().any(|state| state.is_paused) {
            self.changes.set(self.changes.get() + 1);
        }
    }
}
