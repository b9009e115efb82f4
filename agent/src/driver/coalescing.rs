//! Coalescing of the starts and exits of short tasks.
//!
//! Each exit causes a sync of the journal, an offer, a commit of the scheduler, and the sync of the next launch. If the
//! core gets the exits in groups, a group shares all of these. So while many containers are young, their reports wait
//! until there is one for every fourth container. The other containers keep the CPUs busy meanwhile.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::core::Input;
use crate::spec::ContainerId;

/// An older container is not expected to exit soon.
const YOUNG_AGE_MAX: Duration = Duration::from_secs(2);
const YOUNG_PER_REPORT: usize = 4;
const DELAY_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Coalescing {
    /// The containers with the times of their launches, oldest first.
    young: VecDeque<(ContainerId, Instant)>,
    reports: Vec<Input>,
    due_at: Option<Instant>,
}

impl Coalescing {
    pub(super) fn record_launch(&mut self, now: Instant, container: ContainerId) {
        self.young.push_back((container, now));
    }

    pub(super) fn forget(&mut self, container: &ContainerId) {
        if let Some(position) = self.young.iter().position(|(young, _)| young == container) {
            self.young.remove(position);
        }
    }

    /// Adds a report to the group. Returns true if the group is complete.
    pub(super) fn add(&mut self, now: Instant, report: Input) -> bool {
        let old = self
            .young
            .partition_point(|(_, launched_at)| now - *launched_at > YOUNG_AGE_MAX);
        self.young.drain(..old);
        self.reports.push(report);
        self.due_at.get_or_insert(now + DELAY_MAX);
        self.reports.len() >= self.young.len() / YOUNG_PER_REPORT
    }

    /// Returns the time at which an incomplete group must be taken.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    pub(super) fn take(&mut self) -> Vec<Input> {
        self.due_at = None;
        std::mem::take(&mut self.reports)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group_size(launched: usize, released: usize, age: Duration) -> usize {
        let container = |number: usize| ContainerId(number.to_string());
        let launched_at = Instant::now();
        let mut coalescing = Coalescing::default();
        (0..launched).for_each(|number| coalescing.record_launch(launched_at, container(number)));
        (0..released).for_each(|number| coalescing.forget(&container(number)));

        let now = launched_at + age;
        assert!((0..launched).any(|number| coalescing.add(now, Input::Launched(container(number), Ok(1)))));
        assert_eq!(coalescing.due_at(), Some(now + DELAY_MAX));
        coalescing.take().len()
    }

    #[test]
    fn reports_wait_only_while_many_containers_are_young() {
        assert_eq!(group_size(64, 0, Duration::ZERO), 16);
        assert_eq!(group_size(7, 0, Duration::ZERO), 1);
        assert_eq!(group_size(64, 60, Duration::ZERO), 1);
        assert_eq!(group_size(1000, 0, 2 * YOUNG_AGE_MAX), 1);
    }
}
