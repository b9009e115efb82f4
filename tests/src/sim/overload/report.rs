//! The measurements of an overload, and the requirements on them.

use super::{CAPACITY, END_MS, SERVICE_MS};
use crate::sim::checkers::Violation;

/// The late rate is measured over this last part of the run. Launches and completions alternate in waves of about two
/// task lifetimes, so it spans several waves.
const LATE_MS: u64 = 56_000;
/// The longest time that the master may need for its queue. Admission control cannot slow a wave of completions.
const QUEUE_MS_MAX: u64 = 1500;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OverloadReport {
    /// The tasks that finished in the last part of the run.
    finished_late: u64,
    /// Updates with another state than `TASK_RUNNING` or `TASK_FINISHED`.
    pub(super) dropped: u64,
    /// The most inputs that waited for the master.
    pub(super) queue_max: usize,
}

impl OverloadReport {
    pub(super) fn record_finished(&mut self, now: u64) {
        self.finished_late += u64::from(now >= END_MS - LATE_MS);
    }

    /// Returns the requirements that the run has missed. The best rate is the master's capacity, which no run exceeds
    /// for long.
    pub fn violations(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        let late_rate = self.finished_late * 1000 / LATE_MS;
        if late_rate * 10 < CAPACITY * 9 {
            let what = format!("{late_rate} tasks finish a second, but the master can serve {CAPACITY}");
            violations.push(Violation::new("rate_sustained", what));
        }
        if self.dropped > 0 {
            let what = format!("{} tasks were dropped", self.dropped);
            violations.push(Violation::new("no_task_dropped", what));
        }
        if self.queue_max as u64 * SERVICE_MS > QUEUE_MS_MAX {
            let what = format!("{} inputs waited for the master", self.queue_max);
            violations.push(Violation::new("backlog_bounded", what));
        }
        violations
    }
}
