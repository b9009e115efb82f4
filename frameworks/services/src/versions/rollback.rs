//! The specification that a rollback results in. It restores a release, but never weakens the protection of data.

use serde_json::{Value, json};

use super::{Version, Versions};
use crate::plan::rollout::UpdateBounds;
use crate::spec::{Partition, ScaleDown, ServiceSpec, Strategy, VolumeSource};

impl Versions {
    /// The result of a manual rollback.
    pub(super) fn rolled_back_spec(&self, target: &Version) -> ServiceSpec {
        let current = &self.current.spec;
        let mut spec = target.spec.clone();
        // A volume that only an unfinished update has added may be its mistake. It stays on its agent, unmounted.
        let proven = self.revert_target().map_or(current, |stable| &stable.spec);
        for (volume, _) in current.persistent_volumes() {
            if proven.volume_size(&volume.path).is_some() && spec.volume_size(&volume.path).is_none() {
                spec.volumes.retain(|other| other.path != volume.path);
                spec.volumes.push(volume.clone());
            }
        }
        if current.is_stateful() && !spec.per_agent {
            spec.instances = spec.instances.max(current.instances);
        }
        keep_protections(&mut spec, current);
        spec
    }

    /// The result of an automatic rollback. Changes that came during the failed update and restarted nothing are kept.
    pub(super) fn reverted_spec(&self, target: &Version) -> ServiceSpec {
        let current = &self.current.spec;
        let mut spec = target.spec.clone();
        let later = self
            .history
            .iter()
            .chain([&self.current])
            .filter(|later| later.version > target.version);
        for (before, after) in later.clone().zip(later.skip(1)) {
            if before.instance_version == after.instance_version {
                spec = replay(spec, &before.spec, &after.spec);
            }
        }
        if !current.per_agent && !spec.per_agent {
            // Instances that the failed update has removed return to their volumes.
            let with_volumes = if spec.is_stateful() { spec.instances } else { 0 };
            spec.instances = current.instances.max(with_volumes);
        }
        keep_protections(&mut spec, current);
        spec
    }
}

/// Gives `spec` the fields that differ between `before` and `after`, as far as they suit its instances.
fn replay(mut spec: ServiceSpec, before: &ServiceSpec, after: &ServiceSpec) -> ServiceSpec {
    let [before, after] = [json!(before), json!(after)];
    let fields = [&before, &after]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(|fields| fields.keys());
    for field in fields.filter(|field| before[field] != after[field]) {
        let Value::Object(mut fields) = json!(spec) else {
            continue;
        };
        fields.remove(field);
        fields.extend(after.get(field).map(|value| (field.clone(), value.clone())));
        if let Ok(changed) = ServiceSpec::from_value(fields.into())
            && changed.same_instance(&spec)
        {
            spec = changed;
        }
    }
    spec
}

/// Takes the safer of both values for each setting that protects data, or that the rollback needs to finish.
fn keep_protections(spec: &mut ServiceSpec, current: &ServiceSpec) {
    let persistence = &mut spec.persistence;
    if current.persistence.scale_down == ScaleDown::Keep {
        persistence.scale_down = ScaleDown::Keep;
    }
    let timeouts = persistence
        .replace_after_seconds
        .zip(current.persistence.replace_after_seconds);
    persistence.replace_after_seconds = timeouts.map(|(restored, current)| restored.max(current));
    if current.partition == Partition::Keep {
        spec.partition = Partition::Keep;
    }
    for volume in &mut spec.volumes {
        if let VolumeSource::Persistent(persistent) = &mut volume.source {
            persistent.size = persistent
                .size
                .max(current.volume_size(&volume.path).unwrap_or_default());
        }
    }
    if current.is_stateful()
        && let Some(autoscale) = &mut spec.autoscale
    {
        let least = current
            .autoscale
            .as_ref()
            .map_or(current.instances, |policy| policy.min);
        autoscale.min = autoscale.min.max(least);
        autoscale.max = autoscale.max.max(current.instances);
    }

    // In a full cluster, instances that were replaced in place can return only in place.
    let is_in_place = |spec: &ServiceSpec| {
        spec.update.strategy == Strategy::Rolling && UpdateBounds::of(spec).min_available < spec.instances
    };
    let asks_for_it = current.minimum_healthy() < 1.0 || current.update.over_capacity == Some(0.0);
    if asks_for_it && is_in_place(current) && !is_in_place(spec) && spec.over_capacity() > 0.0 {
        spec.update.minimum_healthy = current.update.minimum_healthy;
        spec.update.over_capacity = current.update.over_capacity;
        spec.update.strategy = Strategy::Rolling;
        spec.update.retire_after_seconds = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::versions::Change;

    const DATA: &str = "volumes: [{path: data, persistent: {size: 8}}]";

    fn spec(fields: &str) -> ServiceSpec {
        ServiceSpec::from_yaml(&format!("{{id: db, {fields}}}")).unwrap()
    }

    fn change(versions: &Versions, change: Change) -> Versions {
        versions.with_change(change, versions.current.version + 1, 0).unwrap()
    }

    /// Only the first of these versions is marked as stable, as by a scheduler of 0.1.3.
    fn history(all: &[&str]) -> Versions {
        let first = Versions::first(spec(all[0]), 1, 1, 0).marked_stable();
        all[1..].iter().fold(first, |versions, fields| {
            change(&versions, Change::Spec(spec(fields).into()))
        })
    }

    #[test]
    fn a_revert_undoes_only_the_failed_change() {
        let versions = history(&[
            "command: good, persistence: {scale_down: delete}",
            "command: good, drain_seconds: 7",
            "command: bad, drain_seconds: 7, kill_grace_seconds: 0",
            "command: bad, drain_seconds: 7, kill_grace_seconds: 0, annotations: {primary: b}",
        ]);
        let reverted = change(&versions, Change::Revert(String::new()));
        assert_eq!(
            reverted.current.spec,
            spec("command: good, drain_seconds: 7, annotations: {primary: b}")
        );
        assert_eq!(reverted.current.instance_version, 1);
    }

    #[test]
    fn no_rollback_weakens_a_protection() {
        for (old, new) in [
            ("persistence: {scale_down: delete}", "persistence: {scale_down: keep}"),
            ("persistence: {replace_after_seconds: 5}", "persistence: {}"),
            (
                "persistence: {replace_after_seconds: 5}",
                "persistence: {replace_after_seconds: 50}",
            ),
            (DATA, "volumes: [{path: data, persistent: {size: 16}}]"),
            (DATA, &format!("{DATA}, instances: 3")),
            ("instances: 2", "instances: 2, update: {minimum_healthy: 0.5}"),
        ] {
            let versions = history(&[&format!("command: a, {old}"), &format!("command: b, {new}")]);
            for rollback in [Change::Rollback(None), Change::Revert(String::new())] {
                assert_eq!(
                    change(&versions, rollback).current.spec,
                    spec(&format!("command: a, {new}"))
                );
            }
        }
    }

    #[test]
    fn a_rollback_keeps_a_volume_that_a_finished_change_has_added() {
        let versions = history(&["command: a", &format!("command: b, {DATA}")]);
        assert!(!change(&versions, Change::Rollback(None)).current.spec.is_stateful());
        assert!(
            change(&versions.marked_stable(), Change::Rollback(None))
                .current
                .spec
                .is_stateful()
        );
    }

    #[test]
    fn only_a_rollback_restores_a_digest() {
        let pulled = |mut versions: Versions, digest: &str| {
            assert!(versions.current.digests.insert("app".into(), digest.into()).is_none());
            versions
        };
        let good = pulled(history(&["image: app"]), "good");
        let release = Change::Spec(spec("image: app, mem: 99").into());
        for update in [release, Change::Restart] {
            let bad = pulled(change(&good, update.clone()), "bad");
            let reverted = change(&bad, Change::Revert(String::new()));
            for restored in [reverted, change(&bad.marked_stable(), Change::Rollback(None))] {
                assert_eq!(
                    (restored.current.instance_version, &*restored.current.digests["app"]),
                    (1, "good")
                );
                pulled(change(&restored.marked_stable(), update.clone()), "repaired");
            }
        }
    }
}
