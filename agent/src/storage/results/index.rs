//! The records of results and the leases of their groups, in memory. There is no I/O here, and time is an argument.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use proffer_proto::internal::results;
use proffer_proto::results::LEASE_MAX;
use proffer_proto::roles::team;
use proffer_units::unix_time;
use serde::{Deserialize, Serialize};

/// The results of one task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) framework: String,
    pub(super) task: String,
    pub(super) role: String,
    pub(super) group: String,
    pub(super) finished_ms: i64,
    /// The end of the lease that the task has asked for.
    pub(super) until_ms: i64,
    pub(super) bytes: u64,
    /// The digest of the manifest, if the task has succeeded.
    pub(super) manifest: Option<String>,
}

/// A lease that a scheduler has set. It replaces those of the tasks that finished before.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Lease {
    framework: String,
    group: String,
    set_ms: i64,
    until_ms: i64,
}

/// The results of one framework that share a lease.
#[derive(Debug, Default)]
struct Group {
    role: String,
    tasks: usize,
    bytes: u64,
    /// The time at which the newest task finished.
    finished_ms: i64,
    /// The time at which a scheduler last set the lease.
    set_ms: Option<i64>,
    until_ms: i64,
    /// The time at which the lease was first seen to be over.
    overdue_since: Option<Instant>,
    is_released: bool,
}

#[derive(Debug, Default)]
pub(super) struct Index {
    /// By container, with whether the sandbox was reduced to its results.
    records: HashMap<String, (Record, bool)>,
    /// By framework and name.
    groups: HashMap<(String, String), Group>,
}

impl Record {
    fn key(&self) -> (String, String) {
        (self.framework.clone(), self.group.clone())
    }
}

impl Index {
    pub(super) fn insert(&mut self, container: &str, record: Record) {
        self.remove(container);
        let group = self.groups.entry(record.key()).or_default();
        group.role.clone_from(&record.role);
        (group.tasks, group.bytes) = (group.tasks + 1, group.bytes + record.bytes);
        group.finished_ms = group.finished_ms.max(record.finished_ms);
        group.until_ms = group.until_ms.max(record.until_ms);
        (group.overdue_since, group.is_released) = (None, false);
        self.records.insert(container.to_owned(), (record, false));
    }

    pub(super) fn remove(&mut self, container: &str) {
        if let Some((record, _)) = self.records.remove(container)
            && let Some(group) = self.groups.get_mut(&record.key())
        {
            (group.tasks, group.bytes) = (group.tasks - 1, group.bytes - record.bytes);
            if group.tasks == 0 {
                self.groups.remove(&record.key());
            }
        }
    }

    pub(super) fn get(&self, container: &str) -> Option<Record> {
        self.records.get(container).map(|(record, _)| record.clone())
    }

    pub(super) fn records(&self, is_wanted: impl Fn(&Record) -> bool) -> Vec<(String, Record)> {
        let wanted = self.records.iter().filter(|(_, (record, _))| is_wanted(record));
        let copies = wanted.map(|(container, (record, _))| (container.clone(), record.clone()));
        copies.collect()
    }

    pub(super) fn is_kept(&self, container: &str) -> bool {
        let group = self
            .records
            .get(container)
            .and_then(|(record, _)| self.groups.get(&record.key()));
        group.is_some_and(|group| !group.is_released)
    }

    /// Returns a record at the first call for it.
    pub(super) fn take_untrimmed(&mut self, container: &str) -> Option<Record> {
        let (record, is_trimmed) = self.records.get_mut(container)?;
        (!std::mem::replace(is_trimmed, true)).then(|| record.clone())
    }

    /// Returns the bytes that the team of a role keeps, and those that all teams keep.
    pub(super) fn kept_bytes(&self, role: &str) -> (u64, u64) {
        let kept = || self.groups.values().filter(|group| !group.is_released);
        let own = kept().filter(|group| team(&group.role) == team(role));
        (
            own.map(|group| group.bytes).sum(),
            kept().map(|group| group.bytes).sum(),
        )
    }

    pub(super) fn groups(&self, framework: &str, now_ms: i64) -> BTreeMap<String, results::Group> {
        let own = self.groups.iter().filter(|((owner, _), _)| owner == framework);
        let describe = |group: &Group| results::Group {
            role: group.role.clone(),
            bytes: if group.is_released { 0 } else { group.bytes },
            seconds: u64::try_from((group.until_ms - now_ms) / 1000).unwrap_or(0),
        };
        own.map(|((_, name), group)| (name.clone(), describe(group))).collect()
    }

    /// Replaces the lease of a group. An empty lease releases it at once.
    pub(super) fn set_lease(&mut self, framework: &str, name: &str, now_ms: i64, lease: Duration) {
        if let Some(group) = self.groups.get_mut(&(framework.to_owned(), name.to_owned())) {
            group.set_ms = Some(now_ms);
            group.until_ms = now_ms + unix_time::milliseconds(lease.min(LEASE_MAX));
            (group.overdue_since, group.is_released) = (None, lease.is_zero());
        }
    }

    pub(super) fn leases(&self) -> Vec<Lease> {
        let lease = |((framework, name), group): (&(String, String), &Group)| {
            Some(Lease {
                framework: framework.clone(),
                group: name.clone(),
                set_ms: group.set_ms?,
                until_ms: group.until_ms,
            })
        };
        self.groups.iter().filter_map(lease).collect()
    }

    /// Applies the stored leases, after all records were inserted.
    pub(super) fn restore_leases(&mut self, leases: Vec<Lease>) {
        for lease in leases {
            let Some(group) = self.groups.get_mut(&(lease.framework, lease.group)) else {
                continue;
            };
            group.set_ms = Some(lease.set_ms);
            if group.finished_ms > lease.set_ms {
                group.until_ms = group.until_ms.max(lease.until_ms);
            } else {
                (group.until_ms, group.is_released) = (lease.until_ms, lease.until_ms == lease.set_ms);
            }
        }
    }

    pub(super) fn expire(&mut self, now_ms: i64, now: Instant, grace: Duration) {
        for group in self.groups.values_mut() {
            if group.until_ms > now_ms {
                group.overdue_since = None;
            } else if now.duration_since(*group.overdue_since.get_or_insert(now)) >= grace {
                group.is_released = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);
    const DAY_MS: i64 = 86_400_000;
    const GRACE: Duration = Duration::from_secs(3600);

    fn with_task_of_day_0() -> Index {
        let mut index = Index::default();
        let record = Record {
            framework: "f".to_owned(),
            task: "t".to_owned(),
            role: "a/sub".to_owned(),
            group: "run".to_owned(),
            finished_ms: 0,
            until_ms: 7 * DAY_MS,
            bytes: 10,
            manifest: None,
        };
        index.insert("c", record);
        index
    }

    /// Runs garbage collection on a day, and again after the grace.
    fn is_kept_on(index: &mut Index, day: i64) -> bool {
        let now = Instant::now();
        index.expire(day * DAY_MS, now, GRACE);
        index.expire(day * DAY_MS, now + GRACE, GRACE);
        index.is_kept("c")
    }

    #[test]
    fn results_last_while_their_lease_is_renewed_and_then_expire() {
        let mut index = with_task_of_day_0();
        for day in (6..=30).step_by(6) {
            assert!(is_kept_on(&mut index, day));
            index.set_lease("f", "run", day * DAY_MS, 7 * DAY);
            index.set_lease("other", "run", day * DAY_MS, Duration::ZERO);
        }
        let mut restarted = with_task_of_day_0();
        restarted.restore_leases(index.leases());
        assert!(is_kept_on(&mut restarted, 36));
        assert_eq!(
            (restarted.kept_bytes("a"), restarted.kept_bytes("b")),
            ((10, 10), (0, 10))
        );
        assert!(!is_kept_on(&mut restarted, 37));
        assert_eq!(restarted.kept_bytes("a"), (0, 0));
    }

    #[test]
    fn a_short_step_of_the_clock_releases_nothing() {
        let (mut index, now) = (with_task_of_day_0(), Instant::now());
        index.expire(8 * DAY_MS, now, GRACE);
        index.expire(0, now + GRACE / 2, GRACE);
        index.expire(8 * DAY_MS, now + GRACE, GRACE);
        assert!(index.is_kept("c"));
    }

    #[test]
    fn a_release_survives_a_restart_and_can_be_undone() {
        let mut index = with_task_of_day_0();
        index.set_lease("f", "run", DAY_MS, Duration::ZERO);
        let mut restarted = with_task_of_day_0();
        restarted.restore_leases(index.leases());
        assert!(!index.is_kept("c") && !restarted.is_kept("c"));
        restarted.set_lease("f", "run", DAY_MS, Duration::MAX);
        assert!(is_kept_on(&mut restarted, 31) && !is_kept_on(&mut restarted, 32));
    }
}
