//! The part of the progress that [watermark alignment](crate::dataflow::alignment) needs: the event time of each source's
//! backlog, and the size of the state that waits for it.
//!
//! Workers exchange the event times only while one of them has [`REMOTE_LEAD_BYTES`] of such state. Other jobs send no
//! messages, and their workers never wait for each other.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::{Change, ProgressBoard, SourceState};
use crate::batch::EventTime;
use crate::dataflow::metrics::Meter;

/// The input that a source may read ahead of a backlog on its own worker, and the state from which that limit applies.
const LOCAL_LEAD_BYTES: u64 = 256 << 10;
/// The same for a backlog on another worker. It is larger, because the updates take time and a waiting worker is idle.
const REMOTE_LEAD_BYTES: u64 = 8 << 20;
/// The interval between updates is the larger of these. The second is multiplied by the number of workers.
const UPDATE_INTERVAL: Duration = Duration::from_millis(2);
const UPDATE_INTERVAL_PER_WORKER: Duration = Duration::from_micros(250);

/// The state of a source on one worker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The event time of its slowest split with a backlog.
    backlog: Option<EventTime>,
    /// True if the operators that wait for its watermark hold at least [`REMOTE_LEAD_BYTES`].
    has_large_state: bool,
}

/// The slowest backlog that a source is aligned with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::dataflow) struct Floor {
    pub(in crate::dataflow) time: EventTime,
    /// The source that has the backlog.
    pub(in crate::dataflow) source: usize,
    /// The input that may be read beyond `time`.
    pub(in crate::dataflow) lead_bytes: u64,
}

pub(super) struct Backlogs {
    /// The meters of the operators that wait for its watermark.
    consumers: Vec<Meter>,
    /// By worker.
    reports: Vec<Report>,
    sent: Report,
    is_paused: bool,
}

impl Backlogs {
    pub(super) fn new(peers: usize) -> Backlogs {
        Backlogs {
            consumers: Vec::new(),
            reports: vec![Report::default(); peers],
            sent: Report::default(),
            is_paused: false,
        }
    }

    fn state_bytes(&self) -> u64 {
        self.consumers.iter().map(|meter| meter.metrics().state_bytes).sum()
    }

    fn has_large_state(&self) -> bool {
        self.reports.iter().any(|report| report.has_large_state)
    }
}

impl ProgressBoard {
    /// Finds the operators that wait for each source, once the dataflow is built.
    pub(in crate::dataflow) fn attach(&self, meters: &[(String, Meter)]) {
        for state in self.sources.borrow_mut().iter_mut() {
            let waiting = &state.dependencies.waiting_vertices;
            let consumers = meters.iter().filter(|(name, _)| waiting.contains(name));
            state.backlogs.consumers = consumers.map(|(_, meter)| meter.clone()).collect();
        }
    }

    pub(in crate::dataflow) fn set_backlog(&self, source: usize, backlog: Option<EventTime>) {
        let sources = &mut *self.sources.borrow_mut();
        let report = sources[source].backlogs.reports[self.index];
        self.update_backlog(sources, source, self.index, Report { backlog, ..report });
    }

    pub(in crate::dataflow) fn set_paused(&self, source: usize, is_paused: bool) {
        self.sources.borrow_mut()[source].backlogs.is_paused = is_paused;
    }

    /// The floors that apply to a source: that of this worker, and that of all workers.
    pub(in crate::dataflow) fn floors(&self, source: usize) -> [Option<Floor>; 2] {
        let sources = self.sources.borrow();
        let state = &sources[source];
        let floor = |workers: std::ops::Range<usize>, lead_bytes| {
            let backlogs = state.dependencies.aligned_with.iter().flat_map(|&other| {
                let reports = sources[other].backlogs.reports[workers.clone()].iter();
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
            (state.backlogs.state_bytes() >= LOCAL_LEAD_BYTES).then(local).flatten(),
            state.backlogs.has_large_state().then(remote).flatten(),
        ]
    }

    /// Sends this worker's changes, if an update is due. The control loop calls it, because a source that has finished
    /// on this worker is not polled.
    pub(in crate::dataflow) fn exchange_backlogs(&self) {
        let now = Instant::now();
        if self.peers == 1 || now < self.backlogs_due_at.get() {
            return;
        }
        let interval = UPDATE_INTERVAL.max(UPDATE_INTERVAL_PER_WORKER * self.peers as u32);
        self.backlogs_due_at.set(now + interval);
        let sources = &mut *self.sources.borrow_mut();
        for state in sources.iter_mut() {
            state.backlogs.reports[self.index].has_large_state = state.backlogs.state_bytes() >= REMOTE_LEAD_BYTES;
        }
        let is_needed = sources.iter().any(|state| state.backlogs.has_large_state());
        for (source, state) in sources.iter_mut().enumerate() {
            let mut report = state.backlogs.reports[self.index];
            report.backlog = report.backlog.filter(|_| is_needed);
            if std::mem::replace(&mut state.backlogs.sent, report) != report {
                for to in (0..self.peers).filter(|to| *to != self.index) {
                    self.send_to(to, source, Change::Backlog(report));
                }
            }
        }
    }

    pub(super) fn update_backlog(&self, sources: &mut [SourceState], source: usize, worker: usize, report: Report) {
        let has_changed = std::mem::replace(&mut sources[source].backlogs.reports[worker], report) != report;
        if has_changed && sources.iter().any(|state| state.backlogs.is_paused) {
            self.changes.set(self.changes.get() + 1);
        }
    }
}
