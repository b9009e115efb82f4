//! The versions of a service: what was wanted when, and which of it was done.
//!
//! The version of a specification grows with every change that is accepted, so that whoever changes it can say what it was
//! when he looked. Instances have the version in which what an instance is changed last: one that had been there before
//! comes back under its own number, so that instances which still have it are right again.

use serde::{Deserialize, Serialize};

use crate::proxy_labels::Claimed;
use crate::spec::ServiceSpec;

/// So many versions are remembered.
pub const HISTORY_MAX: usize = 20;

/// One version of a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Version {
    /// Its number.
    pub version: u64,
    /// The version that instances have.
    #[serde(default)]
    pub instance_version: u64,
    /// When it was accepted, in milliseconds since the epoch.
    #[serde(default)]
    pub at_ms: u64,
    /// Who asked for it, as they said; nobody where it came by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Why it is an older one again, where that came by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reverts: Option<String>,
    /// Whether all instances were ready once as they are in it; nothing where it was kept by a scheduler that did not write that down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done: Option<bool>,
    /// What was wanted.
    pub spec: ServiceSpec,
}

/// All that is remembered of a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Versions {
    /// What is wanted now.
    #[serde(flatten)]
    pub current: Version,
    /// The last version of which all instances were ready.
    #[serde(default)]
    pub stable: Option<u64>,
    /// Grows from one service to the next that is made; 0 where it was kept by a scheduler that did not write that down.
    #[serde(default)]
    pub created: u64,
    /// When it claimed the host names and listeners that it did not have at its creation.
    #[serde(default, skip_serializing_if = "Claimed::is_empty")]
    pub claimed: Claimed,
    /// The first index of the instances that serve: see [`SIDE`](crate::plan::SIDE).
    #[serde(default)]
    pub base: u32,
    /// What was wanted before, oldest first.
    #[serde(default)]
    pub history: Vec<Version>,
}

/// A change of a service.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Another specification.
    Spec(Box<ServiceSpec>),
    /// Another number of instances.
    Scale(u32),
    /// All instances anew, with the specification as it is.
    Restart,
    /// An earlier version; where none is named, the latest with other instances that was done.
    Rollback(Option<u64>),
    /// The version that was done last, or the previous one if none was, because of this.
    Revert(String),
}

impl Versions {
    /// The first version of a service. `created` is greater than that of all older services.
    pub fn first(spec: ServiceSpec, version: u64, created: u64, at_ms: u64) -> Self {
        Self {
            current: Version {
                version,
                instance_version: version,
                at_ms,
                by: None,
                reverts: None,
                done: Some(false),
                spec,
            },
            created,
            claimed: Claimed::new(),
            stable: None,
            base: 0,
            history: Vec::new(),
        }
    }

    /// The versions after a change, which gets this number; `None` where there is no such version to go back to.
    pub fn after(&self, change: Change, version: u64, at_ms: u64) -> Option<Self> {
        let anew = change == Change::Restart;
        let reverts = match &change {
            Change::Revert(reason) => Some(reason.clone()),
            _ => None,
        };
        let spec = match change {
            Change::Spec(spec) => *spec,
            Change::Scale(instances) => ServiceSpec {
                instances,
                ..self.current.spec.clone()
            },
            Change::Restart => self.current.spec.clone(),
            Change::Rollback(wanted) => self.past(wanted)?.spec.clone(),
            Change::Revert(_) => {
                let stable = self.revert_target();
                let stable = stable.filter(|stable| stable.instance_version != self.current.instance_version)?;
                ServiceSpec {
                    // How many are wanted is no part of what failed.
                    instances: self.current.spec.instances,
                    ..stable.spec.clone()
                }
            }
        };
        let mut all = std::iter::once(&self.current).chain(self.history.iter().rev());
        // A failed restart has the same specification as the version that it is reverted to.
        let reverted = reverts.as_ref().and(self.revert_target());
        let known = reverted.or_else(|| all.find(|known| !anew && known.spec.same_instance(&spec)));
        let instance_version = known.map_or(version, |known| known.instance_version);
        let done = known.map_or(Some(false), |known| known.done);
        let mut history = self.history.clone();
        history.push(self.current.clone());
        let stable = self.stable;
        let surplus = history.len().saturating_sub(HISTORY_MAX);
        let mut number = 0;
        history.retain(|past| {
            number += 1;
            number > surplus || Some(past.version) == stable
        });
        Some(Self {
            current: Version {
                version,
                instance_version,
                at_ms,
                by: None,
                reverts,
                done,
                spec,
            },
            created: self.created,
            claimed: self.claimed.clone(),
            stable,
            base: self.base,
            history,
        })
    }

    /// Names the scheduler's role in the versions that have none. A specification that begins to name this role then restarts nothing.
    pub(crate) fn pin_role(&mut self, of_scheduler: &str) {
        for version in self.history.iter_mut().chain([&mut self.current]) {
            version.spec.role.get_or_insert_with(|| of_scheduler.to_owned());
        }
    }

    /// The same with the current version done: all its instances are ready.
    pub fn settled(&self) -> Self {
        let mut settled = self.clone();
        settled.stable = Some(self.current.version);
        settled.current.done = Some(true);
        settled
    }

    /// Whether the current instances are those of the last version that worked.
    pub fn is_stable(&self) -> bool {
        let stable = self.stable.and_then(|stable| self.past(Some(stable)));
        stable.is_some_and(|stable| stable.instance_version == self.current.instance_version)
    }

    /// The version that a failed update goes back to: the last one that worked, or the previous one if none did.
    pub(crate) fn revert_target(&self) -> Option<&Version> {
        self.past(self.stable)
    }

    /// The version that a change goes back to, where it goes back.
    pub fn target(&self, change: &Change) -> Option<u64> {
        match change {
            Change::Rollback(wanted) => self.past(*wanted).map(|past| past.version),
            Change::Revert(_) => self.revert_target().map(|past| past.version),
            Change::Spec(_) | Change::Scale(_) | Change::Restart => None,
        }
    }

    /// A version that is remembered; without a number the latest of which instances were others than now, and which was done. Where none
    /// was, one that at least did not fail.
    fn past(&self, version: Option<u64>) -> Option<&Version> {
        let mut past = self.history.iter().rev().chain([&self.current]);
        if let Some(version) = version {
            return past.find(|past| past.version == version);
        }
        // What came after it says whether it was reverted.
        let next = |index: usize| self.history.get(index + 1).unwrap_or(&self.current);
        let past = self.history.iter().enumerate().rev();
        let others = past.filter(|(_, past)| past.instance_version != self.current.instance_version);
        let others = others.filter(|(index, _)| next(*index).reverts.is_none());
        let others: Vec<&Version> = others.map(|(_, past)| past).collect();
        let done = others.iter().find(|past| past.done != Some(false));
        done.or(others.first()).copied()
    }

    /// The numbers that may be gone back to.
    pub fn numbers(&self) -> Vec<u64> {
        self.history.iter().map(|past| past.version).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(command: &str, instances: u32) -> Box<ServiceSpec> {
        Box::new(ServiceSpec {
            instances,
            ..ServiceSpec::command("web", command)
        })
    }

    fn numbers(versions: &Versions) -> (u64, u64) {
        (versions.current.version, versions.current.instance_version)
    }

    #[test]
    fn every_change_is_a_version_and_instances_keep_theirs_where_they_may() {
        let first = Versions::first(*spec("a", 1), 3, 1, 0);
        let scaled = first.after(Change::Scale(5), 4, 0).unwrap();
        assert_eq!((numbers(&scaled), scaled.current.spec.instances), ((4, 3), 5));
        let changed = scaled.after(Change::Spec(spec("b", 5)), 5, 0).unwrap();
        assert_eq!(numbers(&changed), (5, 5));
        let restarted = changed.after(Change::Restart, 6, 0).unwrap();
        assert_eq!(
            (numbers(&restarted), restarted.current.spec.run.clone()),
            ((6, 6), changed.current.spec.run)
        );
        let same = restarted.after(Change::Spec(spec("b", 2)), 7, 0).unwrap();
        assert_eq!(numbers(&same), (7, 6), "what was restarted stays so");
        let back = same.after(Change::Rollback(Some(4)), 8, 0).unwrap();
        assert_eq!((numbers(&back), back.current.spec.instances), ((8, 3), 5));
        let before = back.after(Change::Rollback(None), 9, 0).unwrap();
        assert_eq!((numbers(&before), before.numbers()), ((9, 6), vec![3, 4, 5, 6, 7, 8]));
        assert_eq!(before.after(Change::Rollback(Some(99)), 10, 0), None);
        assert_eq!(first.after(Change::Rollback(None), 10, 0), None);
    }

    #[test]
    fn what_failed_goes_back_to_what_was_done_with_as_many_instances_as_now() {
        let mut versions = Versions::first(*spec("a", 2), 1, 1, 0);
        assert_eq!(versions.after(Change::Revert("x".to_owned()), 2, 0), None);
        versions.stable = Some(1);
        let failed = versions.after(Change::Spec(spec("b", 4)), 2, 0).unwrap();
        let back = failed.after(Change::Revert("x".to_owned()), 3, 0).unwrap();
        assert_eq!((numbers(&back), back.current.spec.instances), ((3, 1), 4));
        assert_eq!(back.current.reverts.as_deref(), Some("x"));
        assert_eq!(
            back.after(Change::Revert("x".to_owned()), 4, 0),
            None,
            "there is nothing else to go back to"
        );
    }

    #[test]
    fn a_failed_restart_goes_back_to_the_instances_before_it() {
        let done = Versions::first(*spec("a", 2), 1, 1, 0).settled();
        let restarted = done.after(Change::Restart, 2, 0).unwrap();
        let back = restarted.after(Change::Revert("x".to_owned()), 3, 0).unwrap();
        assert_eq!(numbers(&back), (3, 1));
        assert!(back.is_stable() && !restarted.is_stable());
    }

    #[test]
    fn back_is_to_what_was_done_and_not_to_what_failed() {
        let done = Versions::first(*spec("a", 2), 1, 1, 0).settled();
        let done = done.after(Change::Spec(spec("b", 2)), 2, 0).unwrap().settled();
        let failed = done.after(Change::Spec(spec("c", 2)), 3, 0).unwrap();
        let reverted = failed.after(Change::Revert("x".to_owned()), 4, 0).unwrap();
        let never = reverted.after(Change::Spec(spec("d", 2)), 5, 0).unwrap();
        let now = never.after(Change::Spec(spec("e", 2)), 6, 0).unwrap().settled();
        for (versions, target) in [(&reverted, 1), (&never, 4), (&now, 4)] {
            assert_eq!(versions.target(&Change::Rollback(None)), Some(target));
            let back = versions.after(Change::Rollback(None), 9, 0).unwrap();
            let expected = if target == 1 { "a" } else { "b" };
            assert_eq!(back.current.spec, *spec(expected, 2));
        }
        assert_eq!(now.target(&Change::Rollback(Some(3))), Some(3), "who names it gets it");
        // Of what an older scheduler kept it is known only what was reverted.
        let mut old = reverted.clone();
        old.history.iter_mut().for_each(|past| past.done = None);
        assert_eq!(old.target(&Change::Rollback(None)), Some(1));
    }

    #[test]
    fn the_oldest_are_forgotten_but_not_the_one_that_was_done() {
        let mut versions = Versions::first(*spec("a", 1), 1, 1, 0);
        versions.stable = Some(1);
        for version in 2..100 {
            let change = Change::Spec(spec(&version.to_string(), 1));
            versions = versions.after(change, version, 0).unwrap();
        }
        assert_eq!(versions.history.len(), HISTORY_MAX + 1);
        assert_eq!(versions.numbers()[0], 1);
    }
}
