//! The version history of a service, and rollback.
//!
//! The specification version grows with every accepted change, which allows optimistic concurrency control. Instances
//! are labelled with the *instance version*: the last version that changed more than the number of instances. A change
//! back to an earlier definition of the instances reuses that definition's instance version, so instances that still
//! run that definition are not replaced.

mod changes;
mod live_state;
mod rollback;

use std::collections::{BTreeMap, BTreeSet};

use proffer_control_api::changes::ChangeLog;
use proffer_control_api::services::LiveState;
use serde::{Deserialize, Serialize};

use crate::autoscaler::Decision;
use crate::generated::GeneratedValues;
use crate::plan::StopRequest;
use crate::proxy_labels::ClaimSequences;
use crate::spec::ServiceSpec;
pub use changes::{Receipt, Subject};

/// The maximum length of the history.
pub const HISTORY_MAX: usize = 20;

/// One version of a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Version {
    pub version: u64,
    /// The version that instances run: the last one that changed more than the number of instances.
    #[serde(default)]
    pub instance_version: u64,
    /// When it was accepted, as Unix time in milliseconds.
    #[serde(default)]
    pub at_ms: u64,
    /// The author; `None` for an automatic change.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "by")]
    pub author: Option<String>,
    /// The reason, if it is an automatic rollback.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "reverts")]
    pub rollback_reason: Option<String>,
    /// True if all its instances have been ready; `None` if an older release stored it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done: Option<bool>,
    /// The digest that each of its images had when it was first pulled, by the image's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub digests: BTreeMap<String, String>,
    pub spec: ServiceSpec,
}

impl Version {
    /// Returns true if both have the same specification and the same instances.
    pub(crate) fn is_equivalent_to(&self, other: &Self) -> bool {
        (&self.spec, self.instance_version) == (&other.spec, other.instance_version)
    }

    /// Returns true if a tag has moved between both versions.
    fn has_other_digests(&self, other: &Self) -> bool {
        self.digests
            .iter()
            .any(|(image, digest)| other.digests.get(image).is_some_and(|other| other != digest))
    }
}

/// The current version and history of a service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Versions {
    #[serde(flatten)]
    pub current: Version,
    /// The last version whose instances were all ready.
    #[serde(default)]
    pub stable: Option<u64>,
    /// The creation sequence number; 0 if an older release stored the service.
    #[serde(default)]
    pub created: u64,
    /// The sequence numbers of the proxy claims (requested host names and listeners) added after the service's
    /// creation.
    #[serde(default, skip_serializing_if = "ClaimSequences::is_empty")]
    pub claimed: ClaimSequences,
    /// The first index of the instances that get traffic. Blue-green updates alternate it between 0 and
    /// [`SECOND_SIDE_START`](crate::plan::SECOND_SIDE_START).
    #[serde(default)]
    pub base: u32,
    /// The permission to resolve `{{service.NAME.PORT}}` across roles. Maps each referenced service to the one role
    /// in which it may be, or to `by AUTHOR` until the author of the reference creates it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub visible_services: BTreeMap<String, String>,
    /// The requests to restart or replace single instances. Some may have been carried out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stop_requests: Vec<StopRequest>,
    /// The names of the `after_ready` steps that have succeeded.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub after_ready_done: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "LiveState::is_empty")]
    pub live_state: LiveState,
    /// The last change of the number of instances by the autoscaler.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscaled: Option<Decision>,
    /// The generated values of all versions. They are removed before the history is shown.
    #[serde(default, skip_serializing_if = "GeneratedValues::is_empty")]
    pub generated: GeneratedValues,
    /// For each secret whose change restarts the service: the version of the secret that the instances use.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_versions: BTreeMap<String, u64>,
    /// The nonces of those versions. A rotation of the cluster key gives a secret a new version, but keeps its nonce.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_nonces: BTreeMap<String, String>,
    /// The version with which one of those secrets last changed. Instances of earlier versions may have its old value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets_changed_in: Option<u64>,
    /// The first version after those that a restore of the masters has lost. Only a rollback that names its target
    /// returns to an earlier one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap_before: Option<u64>,
    /// The latest changes, with their verdicts.
    #[serde(default, skip_serializing_if = "ChangeLog::is_empty")]
    pub changes: ChangeLog,
    /// The receipts of those that were requested, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub receipts: BTreeMap<String, Receipt>,
    /// The earlier versions, oldest first.
    #[serde(default)]
    pub history: Vec<Version>,
}

/// A change of a service.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Apply a new specification.
    Spec(Box<ServiceSpec>),
    /// Change the number of instances.
    Scale(u32),
    /// Replace all instances without changing the specification.
    Restart,
    /// Roll back to a version. The default is the latest successful version that defines the instances differently.
    Rollback(Option<u64>),
    /// Roll back automatically, for this reason, to the last stable version or else the previous one.
    Revert(String),
}

impl Versions {
    /// The specification to which a failed update returns, unless that is the current one.
    pub(crate) fn fallback_spec(&self) -> Option<&ServiceSpec> {
        let mut earlier = self.history.iter().rev();
        let fallback = earlier.find(|version| self.stable.is_none_or(|stable| stable == version.version))?;
        Some(&fallback.spec)
    }

    /// The first version of a service. `created` is greater than that of all older services.
    pub fn first(spec: ServiceSpec, version: u64, created: u64, at_ms: u64) -> Self {
        Self {
            current: Version {
                version,
                instance_version: version,
                at_ms,
                author: None,
                rollback_reason: None,
                done: Some(false),
                digests: BTreeMap::new(),
                spec,
            },
            created,
            claimed: ClaimSequences::new(),
            stable: None,
            base: 0,
            stop_requests: Vec::new(),
            after_ready_done: BTreeSet::new(),
            visible_services: BTreeMap::new(),
            live_state: LiveState::default(),
            autoscaled: None,
            generated: GeneratedValues::default(),
            secret_versions: BTreeMap::new(),
            secret_nonces: BTreeMap::new(),
            secrets_changed_in: None,
            gap_before: None,
            changes: ChangeLog::default(),
            receipts: BTreeMap::new(),
            history: Vec::new(),
        }
    }

    /// Applies a change as `version`. Returns `None` if a rollback has no target.
    pub fn with_change(&self, change: Change, version: u64, at_ms: u64) -> Option<Self> {
        let is_restart = change == Change::Restart;
        let rollback_reason = match &change {
            Change::Revert(reason) => Some(reason.clone()),
            _ => None,
        };
        let restored = self.restored(&change);
        let mut spec = match change {
            Change::Spec(spec) => *spec,
            Change::Scale(instances) => ServiceSpec {
                instances,
                ..self.current.spec.clone()
            },
            Change::Restart => self.current.spec.clone(),
            Change::Rollback(_) => self.rolled_back_spec(restored?),
            Change::Revert(_) => {
                self.reverted_spec(restored.filter(|past| past.instance_version != self.current.instance_version)?)
            }
        };
        spec.keep_autoscaled_count(Some(&self.current.spec));
        let autoscaled = self.autoscaled.clone().filter(|_| spec.autoscale.is_some());
        let equivalent = match restored {
            // A failed restart has the same specification as the version that it is reverted to.
            Some(restored) if rollback_reason.is_some() => Some(restored),
            _ if is_restart => None,
            _ => self.with_same_instances(&spec, restored),
        };
        let pinned = equivalent.into_iter().chain(restored);
        let digests = pinned.flat_map(|past| past.digests.clone()).collect();
        let instance_version = equivalent.map_or(version, |equivalent| equivalent.instance_version);
        let done = equivalent.map_or(Some(false), |equivalent| equivalent.done);
        let mut history = self.history.clone();
        history.push(self.current.clone());
        let mut changed = Self {
            live_state: self.live_state_for(&spec),
            current: Version {
                version,
                instance_version,
                at_ms,
                author: None,
                rollback_reason,
                done,
                digests,
                spec,
            },
            autoscaled,
            history,
            ..self.clone()
        };
        let (mut surplus, protected) = (changed.history.len().saturating_sub(HISTORY_MAX), changed.protected());
        changed.history.retain(|past| {
            let stays = surplus == 0 || protected.contains(&Some(past.version));
            surplus = surplus.saturating_sub(1);
            stays
        });
        Some(changed)
    }

    /// Finds the latest version whose instances can stand for those of `spec`.
    fn with_same_instances(&self, spec: &ServiceSpec, restored: Option<&Version>) -> Option<&Version> {
        let in_use = [Some(&self.current), self.revert_target()];
        let has_same_images = |past: &Version| match restored {
            Some(restored) => past.instance_version == restored.instance_version || past.digests == restored.digests,
            // A release that is submitted again gets the images that its tags name now.
            None => {
                past.digests.is_empty()
                    || in_use
                        .iter()
                        .flatten()
                        .any(|used| used.instance_version == past.instance_version)
            }
        };
        let mut all = std::iter::once(&self.current).chain(self.history.iter().rev());
        all.find(|past| past.spec.same_instance(spec) && has_same_images(past))
    }

    /// The targets of an automatic and of a manual rollback. No number of restarts or scalings removes them.
    fn protected(&self) -> [Option<u64>; 3] {
        let reverted = self.stable.and(self.revert_target()).map(|past| past.version);
        [self.stable, reverted, self.target(&Change::Rollback(None))]
    }

    /// Returns true if the current version adds nothing to that of `before`. A version that follows an automatic rollback
    /// does: it confirms the specification.
    pub(crate) fn repeats(&self, before: &Self) -> bool {
        let (old, new) = (&before.current, &self.current);
        new.is_equivalent_to(old) && old.rollback_reason.is_none() && new.rollback_reason.is_none()
    }

    /// Returns true if instances of the current version may have an earlier value of a watched secret.
    pub(crate) fn has_outdated_secrets(&self) -> bool {
        !self.secret_versions.is_empty() && self.secrets_changed_in > Some(self.current.instance_version)
    }

    /// Makes the current version replace all instances.
    pub(crate) fn replace_instances(&mut self) {
        (self.current.instance_version, self.current.done) = (self.current.version, Some(false));
    }

    /// Drops the oldest versions, except the last stable one, until the record has at most this size as JSON.
    pub(crate) fn trim_history(&mut self, bytes_max: u64) {
        let (mut surplus, stable) = (json_bytes(self).saturating_sub(bytes_max), self.stable);
        self.history.retain(|past| {
            let stays = surplus == 0 || Some(past.version) == stable;
            surplus = if stays {
                surplus
            } else {
                surplus.saturating_sub(json_bytes(past))
            };
            stays
        });
    }

    /// Sets the scheduler's role in the versions that have none, so that naming this role later restarts nothing.
    pub(crate) fn pin_role(&mut self, default_role: &str) {
        for version in self.history.iter_mut().chain([&mut self.current]) {
            version.spec.role.get_or_insert_with(|| default_role.to_owned());
        }
    }

    /// Records that an `after_ready` step has succeeded. Forgets the steps that no stored version has.
    pub(crate) fn with_step_done(&self, name: &str) -> Self {
        let all = self.history.iter().chain([&self.current]);
        let steps = all.flat_map(|version| &version.spec.after_ready).map(|step| &step.name);
        let done = steps.filter(|step| *step == name || self.after_ready_done.contains(*step));
        Self {
            after_ready_done: done.cloned().collect(),
            ..self.clone()
        }
    }

    /// Marks the current version as stable.
    pub fn marked_stable(&self) -> Self {
        let mut settled = self.clone();
        settled.stable = Some(self.current.version);
        settled.current.done = Some(true);
        settled
    }

    /// Returns true if the current instances equal those of the last stable version.
    pub fn is_stable(&self) -> bool {
        let stable = self.stable.and_then(|stable| self.find_version(stable));
        stable.is_some_and(|stable| stable.instance_version == self.current.instance_version)
    }

    /// The target of an automatic rollback: the last version with the stable instances, or else the previous one.
    pub(crate) fn revert_target(&self) -> Option<&Version> {
        match self.stable {
            Some(stable) => {
                let instances = self.find_version(stable)?.instance_version;
                self.history
                    .iter()
                    .chain([&self.current])
                    .rfind(|past| past.instance_version == instances)
            }
            None => self.latest_successful(|past| past.instance_version != self.current.instance_version),
        }
    }

    /// The version that a change rolls back to, if any.
    pub fn target(&self, change: &Change) -> Option<u64> {
        self.restored(change).map(|past| past.version)
    }

    pub(crate) fn restored(&self, change: &Change) -> Option<&Version> {
        match change {
            Change::Rollback(requested) => self.rollback_target(*requested),
            Change::Revert(_) => self.revert_target(),
            Change::Spec(_) | Change::Scale(_) | Change::Restart => None,
        }
    }

    fn find_version(&self, version: u64) -> Option<&Version> {
        self.history
            .iter()
            .chain([&self.current])
            .find(|past| past.version == version)
    }

    /// The default target has another specification or image, because a restart alone is not a release.
    fn rollback_target(&self, requested: Option<u64>) -> Option<&Version> {
        match requested {
            Some(version) => self.find_version(version),
            None => self.latest_successful(|past| {
                !past.spec.same_instance(&self.current.spec) || past.has_other_digests(&self.current)
            }),
        }
    }

    /// Picks the latest successful version among the candidates, or else, if the service was never
    /// stable, one that at least did not fail.
    fn latest_successful(&self, is_candidate: impl Fn(&Version) -> bool) -> Option<&Version> {
        // A version failed if its successor is an automatic rollback. An old one may have lost its successor.
        let has_failed = |index: usize, past: &Version| {
            let next = self.history.get(index + 1).unwrap_or(&self.current);
            next.rollback_reason.is_some() && (next.version == past.version + 1 || past.done != Some(true))
        };
        let past = self.history.iter().enumerate().rev();
        let past = past.take_while(|(_, past)| self.gap_before.is_none_or(|first| past.version >= first));
        let others = past.filter(|(index, past)| is_candidate(past) && !has_failed(*index, past));
        let others: Vec<&Version> = others.map(|(_, past)| past).collect();
        let done = others.iter().find(|past| past.done != Some(false));
        done.or(others.first().filter(|_| self.stable.is_none())).copied()
    }

    /// The versions available for a rollback.
    pub fn version_numbers(&self) -> Vec<u64> {
        self.history.iter().map(|past| past.version).collect()
    }
}

/// The size of a value as JSON.
pub(crate) fn json_bytes(value: &impl Serialize) -> u64 {
    serde_json::to_vec(value).map_or(0, |json| json.len() as u64)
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
        let scaled = first.with_change(Change::Scale(5), 4, 0).unwrap();
        assert_eq!((numbers(&scaled), scaled.current.spec.instances), ((4, 3), 5));
        let changed = scaled.with_change(Change::Spec(spec("b", 5)), 5, 0).unwrap();
        assert_eq!(numbers(&changed), (5, 5));
        let restarted = changed.with_change(Change::Restart, 6, 0).unwrap();
        assert_eq!(
            (numbers(&restarted), restarted.current.spec.run.clone()),
            ((6, 6), changed.current.spec.run)
        );
        let same = restarted.with_change(Change::Spec(spec("b", 2)), 7, 0).unwrap();
        assert_eq!(numbers(&same), (7, 6), "what was restarted stays so");
        let back = same.with_change(Change::Rollback(Some(4)), 8, 0).unwrap();
        assert_eq!((numbers(&back), back.current.spec.instances), ((8, 3), 5));
        let before = back.with_change(Change::Rollback(None), 9, 0).unwrap();
        assert_eq!(
            (numbers(&before), before.version_numbers()),
            ((9, 6), vec![3, 4, 5, 6, 7, 8])
        );
        assert_eq!(before.with_change(Change::Rollback(Some(99)), 10, 0), None);
        assert_eq!(first.with_change(Change::Rollback(None), 10, 0), None);
    }

    #[test]
    fn a_failed_update_reverts_to_the_last_completed_version_at_the_current_scale() {
        let mut versions = Versions::first(*spec("a", 2), 1, 1, 0);
        assert_eq!(versions.with_change(Change::Revert("x".to_owned()), 2, 0), None);
        versions.stable = Some(1);
        let failed = versions.with_change(Change::Spec(spec("b", 4)), 2, 0).unwrap();
        let back = failed.with_change(Change::Revert("x".to_owned()), 3, 0).unwrap();
        assert_eq!((numbers(&back), back.current.spec.instances), ((3, 1), 4));
        assert_eq!(back.current.rollback_reason.as_deref(), Some("x"));
        assert_eq!(
            back.with_change(Change::Revert("x".to_owned()), 4, 0),
            None,
            "there is nothing else to go back to"
        );
    }

    #[test]
    fn a_failed_restart_goes_back_to_the_instances_before_it() {
        let done = Versions::first(*spec("a", 2), 1, 1, 0).marked_stable();
        let restarted = done.with_change(Change::Restart, 2, 0).unwrap();
        let back = restarted.with_change(Change::Revert("x".to_owned()), 3, 0).unwrap();
        assert_eq!(numbers(&back), (3, 1));
        assert!(back.is_stable() && !restarted.is_stable());
    }

    #[test]
    fn rollback_skips_failed_versions() {
        let done = Versions::first(*spec("a", 2), 1, 1, 0).marked_stable();
        let done = done
            .with_change(Change::Spec(spec("b", 2)), 2, 0)
            .unwrap()
            .marked_stable();
        let failed = done.with_change(Change::Spec(spec("c", 2)), 3, 0).unwrap();
        let reverted = failed.with_change(Change::Revert("x".to_owned()), 4, 0).unwrap();
        let never = reverted.with_change(Change::Spec(spec("d", 2)), 5, 0).unwrap();
        let now = never
            .with_change(Change::Spec(spec("e", 2)), 6, 0)
            .unwrap()
            .marked_stable();
        for (versions, target) in [(&reverted, 1), (&never, 4), (&now, 4)] {
            assert_eq!(versions.target(&Change::Rollback(None)), Some(target));
            let back = versions.with_change(Change::Rollback(None), 9, 0).unwrap();
            let expected = if target == 1 { "a" } else { "b" };
            assert_eq!(back.current.spec, *spec(expected, 2));
        }
        assert_eq!(now.target(&Change::Rollback(Some(3))), Some(3), "who names it gets it");
        // For versions from an older release, only the rollbacks are known.
        let mut old = reverted.clone();
        old.history.iter_mut().for_each(|past| past.done = None);
        assert_eq!(old.target(&Change::Rollback(None)), Some(1));
    }

    #[test]
    fn pruning_keeps_the_last_completed_version() {
        let mut versions = Versions::first(*spec("a", 1), 1, 1, 0);
        versions.stable = Some(1);
        for version in 2..100 {
            let change = Change::Spec(spec(&version.to_string(), 1));
            versions = versions.with_change(change, version, 0).unwrap();
        }
        assert_eq!(versions.history.len(), HISTORY_MAX + 1);
        assert_eq!(versions.version_numbers()[0], 1);
    }

    #[test]
    fn a_repeated_rollback_does_not_restore_the_unfinished_version() {
        let good = Versions::first(*spec("good", 1), 1, 1, 0).marked_stable();
        let hanging = good.with_change(Change::Spec(spec("hang", 1)), 2, 0).unwrap();
        let restored = hanging.with_change(Change::Rollback(None), 3, 0).unwrap();
        assert_eq!(restored.current.spec, good.current.spec);
        assert_eq!(restored.target(&Change::Rollback(None)), None);
    }

    #[test]
    fn restarts_and_scalings_neither_hide_nor_remove_the_previous_release() {
        let old = Versions::first(*spec("old", 1), 1, 1, 0).marked_stable();
        let mut versions = old
            .with_change(Change::Spec(spec("new", 1)), 2, 0)
            .unwrap()
            .marked_stable();
        for version in 3..100 {
            versions = match version % 4 {
                0 => versions.with_change(Change::Restart, version, 0).unwrap(),
                1 => versions
                    .with_change(Change::Revert("x".to_owned()), version, 0)
                    .unwrap(),
                2 => versions
                    .with_change(Change::Restart, version, 0)
                    .unwrap()
                    .marked_stable(),
                _ => versions
                    .with_change(Change::Scale(2), version, 0)
                    .unwrap()
                    .marked_stable(),
            };
            assert_eq!(versions.target(&Change::Rollback(None)), Some(1), "version {version}");
        }
        let restarted = old.with_change(Change::Restart, 2, 0).unwrap();
        assert_eq!(restarted.target(&Change::Rollback(None)), None);
    }

    #[test]
    fn only_a_named_rollback_crosses_the_versions_that_a_restore_has_lost() {
        let stored: Versions = serde_json::from_str(include_str!("../tests/fixtures/service-with-gap.json")).unwrap();
        assert_eq!(stored.target(&Change::Rollback(None)), None);
        assert_eq!(stored.target(&Change::Revert("failed".to_owned())), None);
        assert_eq!(stored.target(&Change::Rollback(Some(1))), Some(1));
    }
}
