//! Watermark generation for a source on one worker, and the diagnosis of stalled watermarks.
//!
//! The watermark is the minimum over the worker's *splits* (files or partitions) that can still produce rows. A worker
//! without such splits adopts the watermark of the other workers; see [`super::source_progress`]. Whenever any worker
//! discovers a new split, this worker must list the splits again before it adopts a watermark. That prevents this race:
//! 1. File 1, for worker A, and file 2, for worker B, arrive together. B lists them, and reads file 2 to its end.
//! 2. A has not listed them yet. If it adopted B's watermark now, all rows of file 1 would be late.
//!
//! A split may also appear between two listings. So live input advances the watermark only after a listing that began
//! after its rows were read. [Outliers](super::outliers) do not advance it.

use std::time::{Duration, Instant};

use arrow_array::{Array, RecordBatch};

use super::graph::EventTimes;
use super::outliers::{Baseline, CONFIRMING_ROWS, Jump};
use super::source::now_ms;
use super::source_progress::{Activity, GlobalProgress, Lag, TimeCoverage};
use super::split::SplitReader;
use crate::batch::{BEGINNING, EventTime};
use crate::connect::{Growth, Source};
use crate::timestamp;

/// The prefix of the vertex name under which a stalled watermark is reported. The name of the source follows.
pub const STALL_PREFIX: &str = "event time of ";
/// A watermark is reported as stalled when results have waited for it for this long.
const STALL_AFTER: Duration = Duration::from_secs(10);
/// A stall is not reported if the source's idle timeout is at most this long, because the timeout will soon end the
/// stall.
const IDLE_UNREPORTED_MAX: Duration = Duration::from_secs(60);

/// The advance of the watermark that makes an operator emit results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// The watermark passes the end of a window: a multiple of the period, plus the offset.
    Boundary { period_ms: i64, offset_ms: i64 },
    /// Any advance of at least this many milliseconds.
    Advance(i64),
}

impl Trigger {
    /// The trigger for operators that can emit at any watermark. A lag of less than 10 s between splits is not worth a
    /// report.
    pub(crate) const ANY: Trigger = Trigger::Advance(10_000);

    fn fires(self, from: EventTime, to: EventTime) -> bool {
        match self {
            Trigger::Boundary { period_ms, offset_ms } => {
                let window = |time: EventTime| time.saturating_sub(offset_ms).div_euclid(period_ms.max(1));
                window(to) > window(from)
            }
            Trigger::Advance(ms) => to.saturating_sub(from) >= ms,
        }
    }
}

/// The watermark generator of one source on this worker.
#[derive(Debug)]
pub(super) struct WatermarkGenerator {
    strategy: EventTimes,
    triggers: Vec<Trigger>,
    pub(super) current: EventTime,
    pub(super) coverage: TimeCoverage,
    /// The combined progress of all workers, as far as this worker may adopt it.
    pub(super) global_progress: GlobalProgress,
    /// The value at which the watermark is stuck, and the time since which results have waited for it.
    stalled: Option<(EventTime, Instant)>,
    /// The watermark that waits for a listing of the splits, and the time at which it was reached.
    unlisted: Option<(EventTime, Instant)>,
    /// The number of rows that had an event time.
    rows: usize,
    /// False after a reset of the watermark alone, whose cause may be a writer that still sends future dates.
    pub(super) may_start_in_future: bool,
}

impl WatermarkGenerator {
    pub(super) fn new(strategy: EventTimes, triggers: Vec<Trigger>) -> WatermarkGenerator {
        WatermarkGenerator {
            strategy,
            triggers,
            current: BEGINNING,
            coverage: TimeCoverage::NONE,
            global_progress: GlobalProgress::NONE,
            stalled: None,
            unlisted: None,
            rows: 0,
            may_start_in_future: true,
        }
    }

    pub(super) fn column(&self) -> usize {
        self.strategy.column
    }

    /// Records the latest event time that was read from a split before the job restarted.
    pub(super) fn restore(&mut self, max_event_time: EventTime) {
        if max_event_time > BEGINNING {
            self.coverage.earliest = self.coverage.earliest.min(max_event_time);
            self.coverage.max_watermark = self.coverage.max_watermark.max(self.watermark_for(max_event_time));
        }
    }

    /// Records the event times of a batch from a split. Returns its rows in the future that were taken for outliers.
    pub(super) fn observe(&mut self, split: &mut SplitReader, batch: &RecordBatch) -> Vec<usize> {
        let times = timestamp::event_times(batch.column(self.strategy.column));
        let latest = match times.null_count() {
            0 => times.values().iter().copied().max(),
            _ => times.iter().flatten().max(),
        };
        let Some(latest) = latest else { return Vec::new() };
        self.rows = self.rows.saturating_add(times.len() - times.null_count());
        let mut start = latest;
        if split.max_event_time == BEGINNING {
            start = times.iter().flatten().fold(latest, EventTime::min);
            self.coverage.earliest = self.coverage.earliest.min(start);
        }

        let mut baseline = self.baseline();
        if latest <= baseline.horizon() {
            split.jump = Jump::default();
            self.accept(split, start, latest);
            return Vec::new();
        }
        let mut outliers = Vec::new();
        for (row, time) in times.iter().enumerate() {
            let Some(time) = time else { continue };
            if let Some(accepted) = split.jump.observe(time, baseline) {
                baseline.accepted = baseline.accepted.max(accepted);
                self.accept(split, start, accepted);
            } else if baseline.is_future(time) {
                outliers.push(row);
            }
        }
        outliers
    }

    fn baseline(&self) -> Baseline {
        let delay_ms = self.strategy.delay_ms;
        let accepted = match self.coverage.max_watermark.max(self.global_progress.max_watermark) {
            BEGINNING if !self.may_start_in_future => self.coverage.earliest.min(now_ms()),
            // The first rows show the time of the data, which may be in the future.
            BEGINNING if self.rows >= CONFIRMING_ROWS => self.coverage.earliest,
            BEGINNING => BEGINNING,
            watermark => watermark.saturating_add(delay_ms),
        };
        Baseline {
            accepted,
            clock: now_ms(),
            delay_ms,
        }
    }

    /// Advances the event time of a split. `start` applies if the split had none.
    fn accept(&mut self, split: &mut SplitReader, start: EventTime, time: EventTime) {
        if time <= split.max_event_time {
            return;
        }
        if split.max_event_time == BEGINNING {
            split.start = Some(start.min(time));
        }
        split.max_event_time = time;
        split.is_dirty = true;
        self.coverage.max_watermark = self.coverage.max_watermark.max(self.watermark_for(time));
    }

    /// Decides the jump of a split that was read to its end. The first time, records the event-time range that it had.
    pub(super) fn observe_end(&mut self, split: &mut SplitReader) {
        if !split.is_finished() && split.idle_since.is_none() {
            return;
        }
        let idle_since = split.idle_since.filter(|_| !split.is_finished());
        let pause = || idle_since.map_or(Duration::MAX, |since| since.elapsed());
        if split.jump.is_pending()
            && let Some(time) = split.jump.at_end(self.baseline(), pause())
        {
            self.accept(split, time, time);
        }
        if let Some(start) = split.start
            && !std::mem::replace(&mut split.was_read_to_end, true)
        {
            self.coverage.completed_start = self.coverage.completed_start.max(start);
            self.coverage.completed_watermark = self
                .coverage
                .completed_watermark
                .max(self.watermark_for(split.max_event_time));
        }
    }

    /// Advances the watermark. `active_at` is when the source last had rows or an error. `has_listed_since` is
    /// [`Source::has_listed_since`].
    pub(super) fn advance(
        &mut self,
        splits: &[SplitReader],
        active_at: Instant,
        mut has_listed_since: impl FnMut(Instant) -> bool,
    ) -> Activity {
        let (activity, limit) = match self.slowest(splits) {
            Some((limit, _)) => (Activity::Reading, limit),
            None if self.is_idle(active_at) => (Activity::Idle, self.global_progress.adoptable),
            None => (Activity::Paused, self.global_progress.adoptable),
        };
        while limit > self.current {
            let (reached, at) = *self.unlisted.get_or_insert_with(|| (limit, Instant::now()));
            if !has_listed_since(at) {
                break;
            }
            self.current = self.current.max(reached.min(limit));
            self.unlisted = None;
        }
        activity
    }

    /// Describes the stall, if results have waited for this worker's watermark for [`STALL_AFTER`].
    pub(super) fn stall(
        &mut self,
        splits: &[SplitReader],
        lag: Option<Lag>,
        source: &dyn Source,
        now: Instant,
    ) -> Option<String> {
        let slowest = self.slowest(splits).map(|(_, split)| split);
        // A split that is still being read is slow, not stalled. One that fails reports its error.
        let is_quiet = slowest.is_none_or(|split| split.idle_since.is_some());
        let is_awaited = lag.is_some_and(|lag| {
            let from = self.current.max(lag.earliest);
            self.triggers.iter().any(|trigger| trigger.fires(from, lag.ahead))
        });
        if !is_quiet || !is_awaited || self.strategy.idle.is_some_and(|idle| idle <= IDLE_UNREPORTED_MAX) {
            self.stalled = None;
            return None;
        }
        let unchanged = self.stalled.filter(|(watermark, _)| *watermark == self.current);
        let (_, since) = *self.stalled.insert(unchanged.unwrap_or((self.current, now)));
        (now.duration_since(since) >= STALL_AFTER).then(|| self.describe(slowest, source))
    }

    fn describe(&self, slowest: Option<&SplitReader>, source: &dyn Source) -> String {
        let culprit = slowest.map_or_else(|| "the source".to_owned(), |split| source.describe(&split.name));
        let (at, rows) = match jiff::Timestamp::from_millisecond(self.current) {
            Ok(watermark) => (format!(" at {watermark}"), "newer rows"),
            Err(_) => (String::new(), "rows"),
        };
        let remedy = match self.strategy.idle {
            None => "set the source option idle_ms",
            Some(_) => "lower the source option idle_ms",
        };
        format!("stalled{at}: {culprit} has no {rows}, while other input is ahead; {remedy} to stop waiting for it")
    }

    pub(super) fn watermark_for(&self, max_event_time: EventTime) -> EventTime {
        max_event_time.saturating_sub(self.strategy.delay_ms)
    }

    pub(super) fn is_idle(&self, since: Instant) -> bool {
        self.strategy.idle.is_some_and(|idle| since.elapsed() >= idle)
    }

    /// The split with the lowest watermark, and that watermark.
    fn slowest<'a>(&self, splits: &'a [SplitReader]) -> Option<(EventTime, &'a SplitReader)> {
        let limits = splits.iter().filter_map(|split| Some((self.limit(split)?, split)));
        limits.min_by_key(|(limit, _)| *limit)
    }

    /// The watermark of a split, or `None` if it does not hold back the source.
    fn limit(&self, split: &SplitReader) -> Option<EventTime> {
        if split.is_finished() || split.idle_since.is_some_and(|since| self.is_idle(since)) {
            return None;
        }
        let own_watermark = self.watermark_for(split.max_event_time);
        let next = self.global_progress.completed_start;
        match split.growth {
            _ if split.idle_since.is_none() => Some(own_watermark),
            Growth::Rotated => None,
            // Advance only as far as the content that other files had when they were first read to their end. A file
            // that keeps growing is a log, and this split may be a slower log beside it.
            Growth::Complete if next >= own_watermark && next > split.start.unwrap_or(BEGINNING) => {
                Some(own_watermark.max(self.global_progress.completed_watermark))
            }
            Growth::Complete | Growth::Possible => Some(own_watermark),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::{ConnectError, Discovered, Split};

    const MINUTE: i64 = 60_000;

    #[derive(Debug)]
    struct Named;

    impl Source for Named {
        fn discover(&mut self) -> Result<Discovered, ConnectError> {
            Err(ConnectError::Busy)
        }

        fn open(&mut self, _: &str, _: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
            Err(ConnectError::Busy)
        }
    }

    fn watermark(idle_s: Option<u64>) -> WatermarkGenerator {
        let times = EventTimes {
            column: 0,
            delay_ms: 1_000,
            idle: idle_s.map(Duration::from_secs),
        };
        let minutes = Trigger::Boundary {
            period_ms: MINUTE,
            offset_ms: 0,
        };
        WatermarkGenerator::new(times, vec![minutes])
    }

    fn quiet(start: EventTime, max_event_time: EventTime, growth: Growth) -> SplitReader {
        let mut split = SplitReader::new("a".to_owned(), None);
        (split.start, split.max_event_time) = ((max_event_time > BEGINNING).then_some(start), max_event_time);
        (split.idle_since, split.growth) = (Some(Instant::now()), growth);
        split
    }

    #[test]
    fn a_landed_file_yields_only_to_one_that_continues_it() {
        for (growth, next, expected) in [
            (Growth::Complete, MINUTE, Some(5 * MINUTE)),
            (Growth::Complete, 49_000, Some(5 * MINUTE)),
            (Growth::Complete, 48_999, Some(49_000)),
            (Growth::Possible, MINUTE, Some(49_000)),
            (Growth::Rotated, 0, None),
        ] {
            let mut watermark = watermark(None);
            (
                watermark.global_progress.completed_start,
                watermark.global_progress.completed_watermark,
            ) = (next, 5 * MINUTE);
            let mut split = quiet(0, 50_000, growth);
            assert_eq!(watermark.limit(&split), expected, "{growth:?} {next}");
            split.idle_since = None;
            assert_eq!(watermark.limit(&split), Some(49_000), "it is still being read");
        }
    }

    #[test]
    fn a_stall_is_reported_only_when_a_window_has_waited() {
        let stall = |max_event_time, ahead, idle_s, after| {
            let (mut watermark, splits) = (watermark(idle_s), [quiet(0, max_event_time, Growth::Possible)]);
            let (lag, now) = (Some(Lag { earliest: 0, ahead }), Instant::now());
            watermark.advance(&splits, now, |_| true);
            assert_eq!(watermark.stall(&splits, lag, &Named, now), None);
            watermark.stall(&splits, lag, &Named, now + after)
        };
        assert_eq!(
            stall(5_000, MINUTE, None, STALL_AFTER).unwrap(),
            "stalled at 1970-01-01T00:00:04Z: split a has no newer rows, while other input is ahead; \
             set the source option idle_ms to stop waiting for it"
        );
        let empty = stall(BEGINNING, MINUTE, Some(3_600), STALL_AFTER).unwrap();
        assert!(
            empty.starts_with("stalled: split a has no rows") && empty.contains("lower"),
            "{empty}"
        );
        assert_eq!(stall(5_000, MINUTE, None, STALL_AFTER / 2), None);
        assert_eq!(stall(5_000, MINUTE, Some(30), STALL_AFTER), None);
        for max_event_time in [BEGINNING, 0, 5_000] {
            assert_eq!(
                stall(max_event_time, MINUTE - 1, None, STALL_AFTER),
                None,
                "no window would close"
            );
        }
    }
}
