//! The highest version number of each service.
//!
//! A removed service keeps its counter while its tasks exist, so that a new service with the same id gets higher
//! version numbers and does not adopt those tasks. Of the removed services without tasks, only the latest `REMOVED_MAX`
//! keep their counters.

use std::collections::{BTreeMap, VecDeque};

const REMOVED_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct VersionCounters {
    highest: BTreeMap<String, u64>,
    /// The removed services that have no tasks, oldest first.
    removed: VecDeque<String>,
}

impl VersionCounters {
    pub(super) fn next(&self, service: &str) -> u64 {
        self.highest.get(service).map_or(1, |highest| highest + 1)
    }

    /// Records a version that a service or one of its tasks has.
    pub(super) fn record(&mut self, service: &str, version: u64) {
        self.removed.retain(|removed| removed != service);
        let highest = self.highest.entry(service.to_owned()).or_default();
        *highest = version.max(*highest);
    }

    /// Records that the last task of a removed service has terminated.
    pub(super) fn retire(&mut self, service: String) {
        self.removed.retain(|removed| *removed != service);
        self.removed.push_back(service);
        if self.removed.len() > REMOVED_MAX
            && let Some(oldest) = self.removed.pop_front()
        {
            self.highest.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_removed_services_keep_their_counters() {
        let mut counters = VersionCounters::default();
        counters.record("recreated", 4);
        counters.retire("recreated".to_owned());
        assert_eq!(counters.next("recreated"), 5);
        counters.record("recreated", 5);
        for number in 0..=REMOVED_MAX {
            let service = format!("preview-{number}");
            counters.record(&service, 2);
            counters.retire(service);
        }
        assert_eq!(counters.highest.len(), REMOVED_MAX + 1);
        let next = ["recreated", "preview-0", "preview-1"].map(|service| counters.next(service));
        assert_eq!(next, [6, 1, 3]);
    }
}
