//! Watermark alignment: a split pauses while it is far ahead in event time of a split that feeds the same operator.
//! Otherwise the operator would buffer the difference between them, which grows with the length of a backlog.
//!
//! - **Only backlogs take part.** A split that is live, idle, finished, failing or stuck in event time neither pauses
//!   nor makes another pause. The split with the oldest backlog never pauses, so there is no deadlock.
//! - **The lead is measured in bytes**, not in time: the input that was read beyond the oldest backlog. So one limit
//!   suits every row rate, window and join interval.
//! - **A split's position is a typical event time of its latest rows**, not its watermark, which one row can move far
//!   into the future.
//!
//! A paused split still holds back the watermark, and takes part in snapshots and drains.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, Instant};

use arrow_array::{Array, RecordBatch};

use super::source_progress::{Floor, ProgressBoard};
use crate::batch::{BEGINNING, EventTime};
use crate::timestamp;

/// The prefix of the vertex in an [`Event::Trouble`](super::Event::Trouble) that reports a source that is paused by
/// watermark alignment. That is no problem. The name of the source follows, and the text has only names.
pub const PAUSE_PREFIX: &str = "alignment of ";

/// A split is live until it has read this much since it was last at its end.
const LIVE_BYTES: u64 = 1 << 20;
/// A position advances only after this many rows, so that a small batch of outliers cannot move it.
const POSITION_ROWS: usize = 1_024;
/// Others stop waiting for a split that is read for this long without advancing in event time.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// A source is reported if it was paused for most of this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The most that a row counts. A slice of a batch has the memory size of the whole batch.
const ROW_BYTES_MAX: usize = 1_024;

/// The progress of one split in event time.
#[derive(Debug)]
pub(super) struct Pace {
    position: Option<EventTime>,
    /// The rows since the position was set, and the lowest typical time of their batches.
    pending: Option<(usize, EventTime)>,
    /// The typical time of the last batch.
    latest: EventTime,
    stuck_since: Option<Instant>,
    bytes_since_end: u64,
    is_at_end: bool,
    is_failing: bool,
    pub(super) is_paused: bool,
}

impl Pace {
    pub(super) const NEW: Pace = Pace {
        position: None,
        pending: None,
        latest: BEGINNING,
        stuck_since: None,
        bytes_since_end: u64::MAX,
        is_at_end: false,
        is_failing: false,
        is_paused: false,
    };

    /// Records a read, before its batches are [observed](Aligner::observe).
    pub(super) fn record_read(&mut self, is_at_end: bool, is_failing: bool, now: Instant) {
        (self.is_at_end, self.is_failing) = (is_at_end, is_failing);
        self.stuck_since.get_or_insert(now);
        if is_at_end {
            self.bytes_since_end = 0;
        }
    }

    fn record_batch(&mut self, time: EventTime, rows: usize, bytes: u64) {
        // A split at its end must not pause, however large its last batch is: it would count as idle.
        if !self.is_at_end {
            self.bytes_since_end = self.bytes_since_end.saturating_add(bytes);
        }
        if time > std::mem::replace(&mut self.latest, time) {
            self.stuck_since = None;
        }
        let (rows, lowest) = self
            .pending
            .map_or((rows, time), |(before, lowest)| (before + rows, lowest.min(time)));
        (self.position, self.pending) = match rows >= POSITION_ROWS {
            true => (Some(lowest), None),
            false => (self.position.map(|position| position.min(time)), Some((rows, lowest))),
        };
    }

    fn has_backlog(&self, now: Instant) -> bool {
        let is_stuck = || self.stuck_since.is_some_and(|since| now >= since + STUCK_AFTER);
        self.bytes_since_end > LIVE_BYTES && !self.is_failing && !is_stuck()
    }
}

/// The alignment of one source on one worker.
#[derive(Debug)]
pub(super) struct Aligner {
    source: usize,
    /// The bytes that were read beyond the lowest floor, by the typical time of their batch.
    ahead: BTreeMap<EventTime, u64>,
    /// The source that paused splits wait for or last waited for, and the start of the current pause.
    awaited: usize,
    paused_since: Option<Instant>,
    /// The start of the report interval, and the length of its finished pauses.
    interval: (Instant, Duration),
    reported: Option<usize>,
}

impl Aligner {
    pub(super) fn new(source: usize, now: Instant) -> Aligner {
        Aligner {
            source,
            ahead: BTreeMap::new(),
            awaited: source,
            paused_since: None,
            interval: (now, Duration::ZERO),
            reported: None,
        }
    }

    /// Records a batch of a split. `column` has its event times.
    pub(super) fn observe(&mut self, pace: &mut Pace, batch: &RecordBatch, column: usize) {
        let Some(time) = typical_time(batch.column(column)) else {
            return;
        };
        let bytes = batch.get_array_memory_size().min(batch.num_rows() * ROW_BYTES_MAX) as u64;
        pace.record_batch(time, batch.num_rows(), bytes);
        if pace.bytes_since_end > LIVE_BYTES {
            *self.ahead.entry(time).or_default() += bytes;
        }
    }

    /// Publishes the backlog of the unfinished splits, and decides which of them pause.
    pub(super) fn align(&mut self, mut paces: Vec<&mut Pace>, may_pause: bool, board: &ProgressBoard, now: Instant) {
        for pace in &mut paces {
            if std::mem::take(&mut pace.is_paused) {
                pace.stuck_since = None;
            }
        }
        paces.retain(|pace| pace.has_backlog(now));
        // A split without a position counts only if no other has one: it may be waiting for a reader that another has.
        let slowest = paces.iter().filter_map(|pace| pace.position).min();
        board.set_backlog(self.source, slowest.or((!paces.is_empty()).then_some(BEGINNING)));

        let floors = board.floors(self.source);
        let floors = || floors.iter().flatten().filter(|_| may_pause);
        let lowest = floors().map(|floor| floor.time).min();
        while let Some(entry) = self.ahead.first_entry()
            && lowest.is_none_or(|lowest| *entry.key() <= lowest)
        {
            entry.remove();
        }
        let limit = floors().filter_map(|floor| Some((self.limit(floor)?, floor.source)));
        let mut is_paused = false;
        if let Some((limit, awaited)) = limit.min() {
            for pace in paces.into_iter().filter(|pace| pace.position >= Some(limit)) {
                (pace.is_paused, is_paused, self.awaited) = (true, true, awaited);
            }
        }
        board.set_paused(self.source, is_paused);
        if let Some(since) = std::mem::replace(&mut self.paused_since, is_paused.then_some(now)) {
            self.interval.1 += now - since;
        }
    }

    /// The event time at which the lead over a floor is used up. It is always later than the floor.
    fn limit(&self, floor: &Floor) -> Option<EventTime> {
        let mut total = 0;
        let mut ahead = self.ahead.range((Bound::Excluded(floor.time), Bound::Unbounded));
        let reached = ahead.find(|(_, bytes)| {
            total += **bytes;
            total >= floor.lead_bytes
        });
        reached.map(|(time, _)| *time)
    }

    /// Returns true if [`Aligner::reported`] has changed.
    pub(super) fn update_report(&mut self, now: Instant) -> bool {
        let (start, paused) = self.interval;
        if now < start + REPORT_INTERVAL {
            return false;
        }
        self.interval = (now, Duration::ZERO);
        let awaited = (paused * 2 >= now - start).then_some(self.awaited);
        std::mem::replace(&mut self.reported, awaited) != awaited
    }

    /// The source that this one has recently waited for most of the time.
    pub(super) fn reported(&self) -> Option<usize> {
        self.reported
    }
}

/// The median of five evenly spaced event times. `None` if all of them are NULL.
fn typical_time(column: &dyn Array) -> Option<EventTime> {
    let (times, last) = (timestamp::event_times(column), column.len().checked_sub(1)?);
    let rows = (0..5).map(|sample| last * sample / 4);
    let mut samples: Vec<EventTime> = rows
        .filter(|row| times.is_valid(*row))
        .map(|row| times.value(row))
        .collect();
    samples.sort_unstable();
    samples.get(samples.len() / 2).copied()
}
