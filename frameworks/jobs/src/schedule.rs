//! The state of one cron schedule: up to which time its runs have been started or skipped.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::Millis;
use crate::run::size_of_spec;
use crate::spec::{JobSpec, MissedRunPolicy, ScheduleSpec};

/// A run that would start more than this after its scheduled time is *missed*. A scheduler failover is shorter, so it
/// causes no missed runs.
const START_DEADLINE_MS: Millis = 60_000;

#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    pub(crate) spec: Arc<JobSpec>,
    pub(crate) record: ScheduleRecord,
    /// The first scheduled time after `record.handled_ms`.
    pub(crate) next_ms: Option<Millis>,
    /// The estimated stored size of each run, in bytes.
    pub(crate) size: u64,
}

/// The stored state of a schedule, apart from its specification.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ScheduleRecord {
    pub(crate) submitted_by: Option<String>,
    pub(crate) submitted_ms: Millis,
    /// All runs that were scheduled up to this time have been started or skipped.
    pub(crate) handled_ms: Millis,
    /// The sequence number of the latest run, even if that run was since removed from the history.
    pub(crate) last_run: u64,
    /// The scheduled time of the latest run that the `overlap` or `missed` policy skipped.
    pub(crate) skipped_ms: Option<Millis>,
}

impl Schedule {
    /// Returns `None` if the job has no schedule.
    pub(crate) fn new(spec: Arc<JobSpec>, record: ScheduleRecord) -> Option<Self> {
        Some(Self {
            next_ms: spec.schedule.as_ref()?.times.after(record.handled_ms),
            size: size_of_spec(&spec),
            spec,
            record,
        })
    }

    pub(crate) fn rules(&self) -> &ScheduleSpec {
        self.spec
            .schedule
            .as_ref()
            .expect("`Schedule::new` accepts only a job with a schedule")
    }

    pub(crate) fn is_due(&self, now: Millis) -> bool {
        self.next_ms.is_some_and(|next| next <= now)
    }

    /// Handles the next due time. Returns the time of the run to start, or `None` if times were only skipped.
    pub(crate) fn advance(&mut self, now: Millis) -> Option<Millis> {
        let next = self.next_ms.filter(|next| *next <= now)?;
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
        self.record.handled_ms = self.record.handled_ms.max(time);
        self.next_ms = self.rules().times.after(self.record.handled_ms);
    }
}
