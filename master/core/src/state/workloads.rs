//! The workloads, such as services and jobs, that a scheduler has published to the master (`Subject` in the API). They
//! are kept in memory only, and are shared with read-only snapshots.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::internal::shares::{Tenant, Usage};
use proffer_proto::v1::scheduler::Subject;
use prost::Message as _;

use crate::state::time::Timestamp;

/// A workload expires unless it is republished within this time.
pub(crate) const WORKLOAD_TTL: Duration = Duration::from_secs(3600);

/// The number of removed workloads whose roles are kept. The event that reports a removal may arrive afterwards, and
/// needs the role.
const REMOVED_MAX: usize = 128;

/// A framework's published workloads, by kind and name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Workloads {
    by_name: BTreeMap<Arc<str>, Published>,
    /// The bytes by team.
    usage: Usage,
    /// The names and roles of removed workloads, oldest first.
    removed: VecDeque<Arc<(String, Option<String>)>>,
}

#[derive(Debug, Clone)]
pub(crate) struct Published {
    pub(crate) workload: Arc<Subject>,
    pub(crate) at: Timestamp,
    bytes: u64,
}

/// Builds the map key of a workload. It is unambiguous, because kinds contain no spaces.
fn key(kind: &str, name: &str) -> String {
    format!("{kind} {name}")
}

/// Returns the team of a workload. One without a role is the scheduler's own.
pub(crate) fn tenant(workload: &Subject) -> Tenant {
    workload.role.as_deref().map_or(Tenant::System, Tenant::of_role)
}

impl Workloads {
    pub(crate) fn usage(&self) -> &Usage {
        &self.usage
    }

    /// Returns the bytes that a workload adds to its team's.
    pub(crate) fn growth(&self, workload: &Subject) -> u64 {
        let previous = self.by_name.get(&*key(&workload.kind, &workload.name));
        let previous = previous.filter(|published| published.workload.role == workload.role);
        (workload.encoded_len() as u64).saturating_sub(previous.map_or(0, |published| published.bytes))
    }

    pub(crate) fn put(&mut self, workload: Subject, at: Timestamp) {
        self.take(&workload.kind, &workload.name);
        let published = Published {
            bytes: workload.encoded_len() as u64,
            at,
            workload: Arc::new(workload),
        };
        self.usage.add(&tenant(&published.workload), published.bytes);
        let key = key(&published.workload.kind, &published.workload.name);
        self.by_name.insert(key.into(), published);
    }

    pub(crate) fn remove(&mut self, kind: &str, name: &str) {
        let Some(published) = self.take(kind, name) else { return };
        if self.removed.len() == REMOVED_MAX {
            self.removed.pop_front();
        }
        let role = published.workload.role.clone();
        self.removed.push_back(Arc::new((name.to_owned(), role)));
    }

    fn take(&mut self, kind: &str, name: &str) -> Option<Published> {
        let published = self.by_name.remove(&*key(kind, name))?;
        self.usage.release(&tenant(&published.workload), published.bytes);
        Some(published)
    }

    /// Returns the role of the workload that a reported event names. Removed workloads are searched only if the event
    /// reports a removal, because any other event refers to a new workload of the same name, whose role may differ.
    pub(crate) fn role_of(&self, name: &str, is_removal: bool) -> Option<&str> {
        if let Some(published) = self.iter().find(|published| published.workload.name == name) {
            return published.workload.role.as_deref();
        }
        let removed = self.removed.iter().rfind(|removed| is_removal && removed.0 == name)?;
        removed.1.as_deref()
    }

    /// Removes expired workloads, and returns the time of the next expiry.
    pub(crate) fn expire(&mut self, now: Timestamp) -> Option<Timestamp> {
        let is_expired = |published: &Published| now.since(published.at) >= WORKLOAD_TTL;
        for (_, expired) in self.by_name.extract_if(.., |_, published| is_expired(published)) {
            self.usage.release(&tenant(&expired.workload), expired.bytes);
        }
        let oldest = self.by_name.values().map(|published| published.at).min();
        oldest.map(|oldest| oldest.plus(WORKLOAD_TTL))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Published> {
        self.by_name.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(name: &str, text: &str) -> Subject {
        Subject {
            kind: "service".to_owned(),
            name: name.to_owned(),
            text: Some(text.to_owned()),
            path: Some(format!("/v1/services/{name}")),
            ..Subject::default()
        }
    }

    #[test]
    fn the_size_is_the_sum_of_all_workloads() {
        let mut subjects = Workloads::default();
        let (long, short) = (workload("web", &"x".repeat(1000)), workload("web", "x"));
        subjects.put(long, Timestamp(0));
        assert_eq!(subjects.growth(&short), 0);
        subjects.put(short.clone(), Timestamp(5));
        subjects.put(workload("db", "x"), Timestamp(7));
        let bytes = short.encoded_len() + workload("db", "x").encoded_len();
        assert_eq!(subjects.usage.total(), bytes as u64);
        let next = subjects.expire(Timestamp(5).plus(WORKLOAD_TTL));
        assert_eq!(next, Some(Timestamp(7).plus(WORKLOAD_TTL)));
        subjects.remove("service", "db");
        assert_eq!((subjects.usage.total(), subjects.iter().count()), (0, 0));
    }

    #[test]
    fn only_a_removal_has_the_role_of_a_removed_workload() {
        let mut subjects = Workloads::default();
        let role = Some("a".to_owned());
        subjects.put(
            Subject {
                role,
                ..workload("web", "")
            },
            Timestamp(0),
        );
        assert_eq!(subjects.role_of("web", false), Some("a"));
        subjects.remove("service", "web");
        assert_eq!(subjects.role_of("web", true), Some("a"));
        assert_eq!(subjects.role_of("web", false), None);
    }
}
