//! The state of one cron schedule: up to which time its runs have been started or skipped.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::Millis;
use crate::receipt::Receipt;
use crate::run::size_of_spec;
use crate::spec::{JobSpec, MissedRunPolicy, ScheduleSpec};

/// A run that would start more than this after its scheduled time is *missed*. A scheduler failover is shorter, so it
/// causes no missed runs.
const START_DEADLINE_MS: Millis = 60_000;

/// If the clock goes back by more than this, a schedule follows it. Less is skew between the hosts of schedulers, and
/// must not repeat a run.
const INTERVAL_REWIND_MS: Millis = 60_000;

/// The same for schedules with fixed times, as in cronie.
const FIXED_TIME_REWIND_MS: Millis = 3 * 3_600_000;

/// The number of rewinds that a schedule remembers.
const REWINDS_MAX: usize = 4;

/// The number of upcoming times in the status of a schedule.
const UPCOMING_TIMES: usize = 3;

#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) record: ScheduleRecord,
    /// The first scheduled times after `record.handled_ms`; empty while the schedule is paused or stopped. They are
    /// cached, because a search for a rare date takes milliseconds.
    pub(crate) upcoming_ms: Vec<Millis>,
    /// True if its stored key includes the team, because another team's schedule had the plain key.
    pub(crate) has_team_key: bool,
    /// The estimated stored size of each run, in bytes.
    pub(crate) size: u64,
}

/// The stored state of a schedule, apart from its specification.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ScheduleRecord {
    pub(crate) submitted_by: Option<String>,
    /// True if the schedule runs only while `submitted_by` may run it. For a schedule of an older release, it is set
    /// once the masters have confirmed that, so that an upgrade stops nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_owned: bool,
    /// Why its owner may no longer run it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stop_reason: Option<String>,
    pub(crate) submitted_ms: Millis,
    /// All runs that were scheduled up to this time have been started or skipped.
    pub(crate) handled_ms: Millis,
    /// The sequence number of the latest run, even if that run was since removed from the history.
    pub(crate) last_run: u64,
    /// The scheduled time of the latest run that the `overlap` or `missed` policy skipped.
    pub(crate) skipped_ms: Option<Millis>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_paused: bool,
    /// The values of `handled_ms` before the clock went back. If the clock jumps past one again, it was the earlier time
    /// that was wrong, and the runs up to that value are not missed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) rewound_from_ms: Vec<Millis>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) receipts: Vec<Receipt>,
}

impl Schedule {
    /// Returns `None` if the job has no schedule.
    pub(crate) fn new(spec: Arc<JobSpec>, record: ScheduleRecord) -> Option<Self> {
        spec.schedule.as_ref()?;
        let mut schedule = Self {
            upcoming_ms: Vec::new(),
            has_team_key: false,
            size: size_of_spec(&spec),
            spec,
            record,
        };
        schedule.find_upcoming_times();
        Some(schedule)
    }

    fn find_upcoming_times(&mut self) {
        let is_active = !self.record.is_paused && self.record.stop_reason.is_none();
        let start = Some(self.record.handled_ms).filter(|_| is_active);
        let (mut last, times) = (start, &self.rules().times);
        let upcoming = std::iter::from_fn(|| {
            last = times.after(last?);
            last
        });
        self.upcoming_ms = upcoming.take(UPCOMING_TIMES).collect();
    }

    pub(crate) fn next_ms(&self) -> Option<Millis> {
        self.upcoming_ms.first().copied()
    }

    pub(crate) fn owner(&self) -> Option<&str> {
        self.record.submitted_by.as_deref().filter(|_| self.record.is_owned)
    }

    pub(crate) fn rules(&self) -> &ScheduleSpec {
        self.spec
            .schedule
            .as_ref()
            .expect("`Schedule::new` accepts only a job with a schedule")
    }

    pub(crate) fn is_due(&self, now: Millis) -> bool {
        self.next_ms().is_some_and(|next| next <= now)
    }

    /// Handles the next due time. Returns the time of the run to start, or `None` if times were only skipped.
    pub(crate) fn advance(&mut self, now: Millis) -> Option<Millis> {
        let next = self.next_ms().filter(|next| *next <= now)?;
        let passed = self.record.rewound_from_ms.iter().copied().filter(|time| *time <= now);
        if let Some(time) = passed.max().filter(|_| now - next > START_DEADLINE_MS) {
            self.mark_handled_until(time);
            return None;
        }
        let last_before = |time| self.rules().times.at_or_before(time).unwrap_or(next).max(next);
        let (time, should_start) = match self.rules().missed {
            _ if now - next <= START_DEADLINE_MS => (next, true),
            MissedRunPolicy::All => (next, true),
            MissedRunPolicy::Latest => (last_before(now), true),
            MissedRunPolicy::Skip => (last_before(now - START_DEADLINE_MS - 1), false),
        };
        if !should_start {
            self.record.skipped_ms = Some(time);
        } else if time > next {
            self.record.skipped_ms = Some(last_before(time - 1));
        }
        self.mark_handled_until(time);
        should_start.then_some(time)
    }

    pub(crate) fn mark_handled_until(&mut self, time: Millis) {
        let record = &mut self.record;
        record.handled_ms = record.handled_ms.max(time);
        record.rewound_from_ms.retain(|time| *time > record.handled_ms);
        self.find_upcoming_times();
    }

    /// Pauses or resumes the schedule. The times that pass during a pause are not missed runs.
    pub(crate) fn set_paused(&mut self, now: Millis, is_paused: bool) {
        if std::mem::replace(&mut self.record.is_paused, is_paused) != is_paused {
            self.mark_handled_until(if is_paused { self.record.handled_ms } else { now });
        }
    }

    /// Stops the schedule for a reason, or lets it continue. As in a pause, no run is missed meanwhile.
    pub(crate) fn set_stop_reason(&mut self, now: Millis, reason: Option<String>) {
        let is_stopped = reason.is_some();
        if std::mem::replace(&mut self.record.stop_reason, reason).is_some() != is_stopped {
            self.mark_handled_until(if is_stopped { self.record.handled_ms } else { now });
        }
    }

    /// Continues from `now` if the clock has gone far back. Returns by how much.
    pub(crate) fn rewind(&mut self, now: Millis) -> Option<Millis> {
        let threshold = match self.rules().times.is_fixed_time {
            true => FIXED_TIME_REWIND_MS,
            false => INTERVAL_REWIND_MS,
        };
        let record = &mut self.record;
        let step = Some(record.handled_ms - now).filter(|step| *step > threshold)?;
        record.rewound_from_ms.insert(0, record.handled_ms);
        record.rewound_from_ms.truncate(REWINDS_MAX);
        record.handled_ms = now;
        record.skipped_ms = record.skipped_ms.filter(|time| *time <= now);
        self.mark_handled_until(now);
        Some(step)
    }
}
