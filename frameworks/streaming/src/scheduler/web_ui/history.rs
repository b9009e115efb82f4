//! The recent history of a job: lag trend, restarts, downtime, snapshots and chart points.

use std::collections::VecDeque;
use std::time::Duration;

use proffer_control_api::streaming::{ChartPoints, Snapshot as CommittedSnapshot};
use proffer_units::downtime::Downtime;
use tokio::time::Instant;

use crate::report::Snapshot;

/// The interval over which the lag trend is measured.
const TREND_INTERVAL: Duration = Duration::from_secs(60);
/// The window in which restarts are counted.
const RESTART_WINDOW: Duration = Duration::from_secs(600);
/// The number and spacing of chart points: half an hour in total.
const POINTS: usize = 60;
const POINT_INTERVAL: Duration = Duration::from_secs(30);
/// The number of snapshots that are listed.
const SNAPSHOTS_MAX: usize = 10;

/// One sample of a job's metrics.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sample {
    /// Unix time.
    pub(super) at_s: u64,
    pub(super) restarts: u64,
    /// True while the job is waiting or starting.
    pub(super) is_down: bool,
    /// True while the job waits for workers.
    pub(super) is_waiting: bool,
    /// True while the job is running, but its next commit is overdue.
    pub(super) is_stalled: bool,
    pub(super) version: u64,
    /// The watermark lag.
    pub(super) lag_ms: i64,
    /// Input rows per second; `None` while the job is not running.
    pub(super) read: Option<f64>,
    /// The latest snapshot.
    pub(super) snapshot: Option<Snapshot>,
    pub(super) snapshot_age_ms: u64,
}

#[derive(Debug)]
pub(super) struct JobHistory {
    /// The time and lag at the start of the trend interval. The lag is `i64::MAX` until the first sample.
    trend_start: (Instant, i64),
    lag_is_growing: bool,
    /// The time and value of each change in the restart count.
    restarts: VecDeque<(Instant, u64)>,
    /// The restart count before the current downtime.
    restarts_before_downtime: u64,
    /// The failures, stalls and waits for workers of `version`. A first or planned start is not among them.
    downtime: Downtime,
    version: u64,
    /// True once `version` has run.
    has_run: bool,
    last_point_at: Option<Instant>,
    history: ChartPoints,
    snapshots: VecDeque<CommittedSnapshot>,
}

impl JobHistory {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            trend_start: (now, i64::MAX),
            lag_is_growing: false,
            restarts: VecDeque::new(),
            restarts_before_downtime: u64::MAX,
            downtime: Downtime::default(),
            version: 0,
            has_run: false,
            last_point_at: None,
            history: ChartPoints::default(),
            snapshots: VecDeque::new(),
        }
    }

    pub(super) fn record(&mut self, now: Instant, job: &Sample) {
        if now - self.trend_start.0 >= TREND_INTERVAL {
            // Growth of up to a second is noise.
            self.lag_is_growing = job.lag_ms > self.trend_start.1.saturating_add(1_000);
            self.trend_start = (now, job.lag_ms);
        } else if self.trend_start.1 == i64::MAX {
            self.trend_start.1 = job.lag_ms;
        }
        if self.restarts.back().is_none_or(|(_, count)| *count != job.restarts) {
            self.restarts.push_back((now, job.restarts));
        }
        while self.restarts.len() > 1 && now - self.restarts[1].0 >= RESTART_WINDOW {
            self.restarts.pop_front();
        }
        if !job.is_down || job.restarts < self.restarts_before_downtime {
            self.restarts_before_downtime = job.restarts;
        }
        if self.version != job.version {
            self.version = job.version;
            self.downtime = Downtime::default();
            self.has_run = false;
        }
        self.has_run |= !job.is_down;
        // A worker that is asked to leave stops its job cleanly, which counts as no restart.
        let is_out = job.is_stalled || self.has_not_recovered() || self.has_run && job.is_waiting;
        self.downtime.observe(now.into_std(), is_out);
        if let Some(snapshot) = job.snapshot
            && self.snapshots.back().is_none_or(|last| last.epoch != snapshot.epoch)
        {
            if self.snapshots.len() == SNAPSHOTS_MAX {
                self.snapshots.pop_front();
            }
            let at_ms = (job.at_s * 1_000).saturating_sub(job.snapshot_age_ms / 1_000 * 1_000);
            self.snapshots.push_back(CommittedSnapshot {
                epoch: snapshot.epoch,
                at_ms,
                took_ms: snapshot.took_ms,
                bytes: snapshot.bytes,
                new_bytes: snapshot.new_bytes,
            });
        }
        if let Some(read) = job.read.filter(|_| {
            self.last_point_at
                .is_none_or(|last_point_at| now - last_point_at >= POINT_INTERVAL)
        }) {
            self.last_point_at = Some(now);
            add_point(&mut self.history, job, read);
        }
    }

    /// Measures the lag trend from the next sample on.
    pub(super) fn reset_trend(&mut self, now: Instant) {
        (self.trend_start, self.lag_is_growing) = ((now, i64::MAX), false);
    }

    pub(super) fn lag_is_growing(&self) -> bool {
        self.lag_is_growing
    }

    /// Returns true if an attempt has failed, and the job has not run since.
    pub(super) fn has_not_recovered(&self) -> bool {
        let latest = self.restarts.back();
        latest.is_some_and(|(_, restarts)| *restarts > self.restarts_before_downtime)
    }

    pub(super) fn downtime(&self) -> &Downtime {
        &self.downtime
    }

    /// The time of the oldest recent restart.
    pub(super) fn first_restart(&self) -> Option<Instant> {
        self.restarts.get(1).map(|(at, _)| *at)
    }

    /// The number of recent restarts.
    pub(super) fn restarts(&self) -> u64 {
        let (first, last) = (self.restarts.front(), self.restarts.back());
        first.zip(last).map_or(0, |(first, last)| last.1 - first.1)
    }

    /// The snapshots that the recent samples had, oldest first.
    pub(super) fn snapshots(&self) -> &VecDeque<CommittedSnapshot> {
        &self.snapshots
    }

    pub(super) fn history(&self) -> &ChartPoints {
        &self.history
    }
}

fn add_point(points: &mut ChartPoints, job: &Sample, read: f64) {
    add(&mut points.at_s, job.at_s);
    add(&mut points.behind_s, job.lag_ms.max(0) as f64 / 1_000.0);
    add(&mut points.read, read.max(0.0).round() as u64);
    add(&mut points.took_ms, job.snapshot.map_or(0, |snapshot| snapshot.took_ms));
}

fn add<T>(points: &mut VecDeque<T>, value: T) {
    if points.len() == POINTS {
        points.pop_front();
    }
    points.push_back(value);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_last_half_hour_has_a_point_for_each_half_minute() {
        let begin = Instant::now();
        let mut past = JobHistory::new(begin);
        for second in 0..3600 {
            let job = Sample {
                at_s: second,
                lag_ms: second.cast_signed() * 1_000 + 250,
                read: (second != 3_570).then_some(0.6),
                snapshot: Some(Snapshot {
                    epoch: second / 2,
                    took_ms: 7,
                    ..Snapshot::default()
                }),
                ..Sample::default()
            };
            past.record(begin + Duration::from_secs(second), &job);
        }
        let history = json!(past.history());
        let points = history["at_s"].as_array().unwrap();
        assert_eq!((points.len(), &points[0]), (POINTS, &json!(1_800)));
        // A job that is not running adds no points.
        assert_eq!(points[POINTS - 1], 3_571);
        assert_eq!(history["behind_s"][POINTS - 1], 3_571.25);
        assert_eq!((&history["read"][0], &history["took_ms"][0]), (&json!(1), &json!(7)));
        assert!(past.lag_is_growing());
        let snapshots = json!(past.snapshots());
        assert_eq!(snapshots.as_array().unwrap().len(), SNAPSHOTS_MAX);
        assert_eq!(
            (&snapshots[0]["epoch"], &snapshots[0]["at_ms"]),
            (&json!(1_790), &json!(3_580_000))
        );
    }

    #[test]
    fn failures_and_stalls_are_flapping_and_planned_restarts_are_not() {
        let is_flapping = |sample: fn(u64, bool) -> Sample| {
            let begin = Instant::now();
            let mut history = JobHistory::new(begin);
            for second in 0..120 {
                history.record(
                    begin + Duration::from_secs(second),
                    &sample(second / 10, second % 10 < 8),
                );
            }
            history.downtime().flapping().is_some()
        };
        assert!(is_flapping(|restarts, is_down| Sample {
            restarts,
            is_down,
            ..Sample::default()
        }));
        assert!(is_flapping(|_, is_stalled| Sample {
            is_stalled,
            ..Sample::default()
        }));
        assert!(is_flapping(|_, is_down| Sample {
            is_down,
            is_waiting: is_down,
            ..Sample::default()
        }));
        assert!(!is_flapping(|_, is_down| Sample {
            is_down,
            ..Sample::default()
        }));
    }

    #[test]
    fn restarts_are_forgotten_after_a_while() {
        let begin = Instant::now();
        let mut past = JobHistory::new(begin);
        let restarts = [(0, 0), (10, 1), (20, 2), (30, 3), (615, 3)].map(|(second, restarts)| {
            let job = Sample {
                restarts,
                ..Sample::default()
            };
            past.record(begin + Duration::from_secs(second), &job);
            past.restarts()
        });
        assert_eq!(restarts, [0, 1, 2, 3, 2]);
    }
}
