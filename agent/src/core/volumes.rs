//! Persistent volumes: reconciles the volumes in the agent's journal with those that the master requests, and validates
//! the volume mounts of tasks.
//!
//! A *layout* is the master's versioned list of all volumes that should exist on this agent, plus the volumes that were
//! destroyed. The master sends the layout after every change and at every registration. Versions are comparable only
//! within one *admission*: the period since the master last admitted this agent to the cluster. The layout's field
//! `lineage` identifies the admission.
//!
//! A volume in the layout keeps its existing data, unless the layout also lists an earlier volume of that name as
//! destroyed; then it is created empty. A volume that the layout does not mention keeps its data too. Data is thus
//! removed only when the master explicitly destroys a volume, never because the master or the agent lost state. Such an
//! *unlisted* volume is reported at registration, so that the master adopts it.
//!
//! A volume grows through disk reservations that name it in [`GROWS_VOLUME_LABEL`]. Its size includes them.

use proffer_proto::internal::link::{self, LayoutApplied, agent_message};
use proffer_proto::lifecycle::{GROWS_VOLUME_LABEL, Reply};
use proffer_proto::v1;

use super::{Core, Effect, TaskName};
use crate::storage::checkpoint::record::{RecordBody, Volume, VolumeFailure, Volumes};

/// The number of recent volume failures that are kept and reported to the master.
const FAILURES_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct VolumesApplied {
    /// The volumes that the layout requested.
    pub desired: Volumes,
    pub failures: Vec<VolumeFailure>,
    /// The destroyed volumes whose data was removed.
    pub removed: Vec<Volume>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct VolumeMount {
    pub volume: Volume,
    /// The path in the container, as the task specifies it.
    pub container_path: String,
    pub read_only: bool,
}

/// Completes the records of an older agent, which do not say whether a volume was created.
pub(super) fn migrate(mut journaled: Volumes) -> Volumes {
    for volume in journaled
        .volumes
        .iter_mut()
        .filter(|volume| volume.resources.is_empty())
    {
        let has_failed = |failure: &VolumeFailure| {
            volume.has_name(&failure.role, &failure.id) && failure.version == volume.created_version
        };
        volume.was_created |= !journaled.failures.iter().any(has_failed);
    }
    journaled
}

pub(super) fn handle_found(core: &mut Core, found: Vec<Volume>) {
    core.unlisted_volumes = found;
    let listed = core.volumes.as_ref().map_or(&[][..], |journaled| &journaled.volumes);
    rename_duplicates(listed, &mut core.unlisted_volumes);
}

/// Gives each unlisted volume an ID of its own. A listed volume keeps its ID, or else the newest.
fn rename_duplicates(listed: &[Volume], unlisted: &mut [Volume]) {
    unlisted.sort_by_key(|volume| std::cmp::Reverse((volume.admission, volume.created_version)));
    for index in 0..unlisted.len() {
        let (newer, [volume, ..]) = unlisted.split_at_mut(index) else {
            break;
        };
        if listed
            .iter()
            .chain(&*newer)
            .any(|other| other.has_name(&volume.role, &volume.id))
        {
            volume.original_id.get_or_insert_with(|| volume.id.clone());
            volume.id = format!("{}.{}-{}", volume.id, volume.admission, volume.created_version);
            volume.resources.clear();
        }
    }
}

/// Returns the volumes to report at registration.
pub(super) fn stored(core: &Core) -> Option<link::StoredVolumes> {
    if core.volumes.is_none() && core.unlisted_volumes.is_empty() {
        return None;
    }
    let journaled = core.volumes.clone().unwrap_or_default();
    let created = journaled.volumes.iter().chain(&core.unlisted_volumes);
    let volumes = created
        .filter(|volume| volume.was_created)
        .map(|volume| link::StoredVolume {
            resources: volume.to_resources(),
        });
    Some(link::StoredVolumes {
        lineage: journaled.admission,
        version: journaled.version,
        volumes: volumes.collect(),
    })
}

pub(super) fn handle_layout(core: &mut Core, layout: link::Layout, effects: &mut Vec<Effect>) {
    let journaled = core.volumes.clone().unwrap_or_default();
    if journaled.admission == layout.lineage && journaled.version > layout.version {
        tracing::error!(
            version = layout.version,
            "ignored an outdated list of persistent volumes from the master"
        );
        return;
    }
    let next = merge_layout(journaled, &mut core.unlisted_volumes, &layout);
    if core.volumes.as_ref() != Some(&next) {
        for volume in &core.unlisted_volumes {
            tracing::warn!(
                role = volume.role,
                volume_id = volume.id,
                "the masters no longer have a record of this persistent volume; its data is kept"
            );
        }
        effects.push(Effect::Checkpoint(RecordBody::Volumes(next.clone()).into()));
    }
    core.volumes = Some(next.clone());
    effects.push(Effect::ApplyVolumes(next));
}

/// Returns the journaled volumes after applying a layout to them. Volumes move from and to `unlisted`.
fn merge_layout(mut next: Volumes, unlisted: &mut Vec<Volume>, layout: &link::Layout) -> Volumes {
    let mut journaled = std::mem::take(&mut next.volumes);
    if next.admission != layout.lineage {
        unlisted.append(&mut journaled);
        next.failures.clear();
    }
    (next.admission, next.version) = (layout.lineage, layout.version);
    let destroyed_at = |role: &str, id: &str| {
        let has_name = |((other_role, other_id), _): ((String, String), u64)| other_role == role && other_id == id;
        let destroyed = layout.destroyed.iter();
        let destroyed = destroyed.filter(|destroyed| parse_volume(&destroyed.volume).is_some_and(has_name));
        destroyed.map(|destroyed| destroyed.version).max()
    };
    journaled.retain(|volume| {
        let listed_since = volume.adopted_version.unwrap_or(volume.created_version);
        let version = destroyed_at(&volume.role, &volume.id).filter(|version| listed_since < *version);
        next.destroyed.extend(version.map(|changed_version| Volume {
            changed_version,
            ..volume.clone()
        }));
        version.is_none()
    });
    for resource in &layout.resources {
        let Some((name, bytes)) = parse_volume(resource) else {
            continue;
        };
        let growth = layout.resources.iter();
        let growth: Vec<_> = growth
            .filter(|other| parse_growth(other).is_some_and(|(grown, _)| grown == name))
            .collect();
        let added = growth.iter().copied().filter_map(parse_growth);
        let bytes = added.fold(bytes, |bytes, (_, added)| bytes.saturating_add(added));
        let (role, id) = name;
        let is_confirmed = layout
            .created
            .iter()
            .any(|name| name.role == role && name.volume_id == id);
        // Older masters confirm nothing.
        let is_own = |volume: &Volume| volume.admission == layout.lineage && destroyed_at(&role, &id).is_none();
        let adopt = || {
            let mut candidates = unlisted.extract_if(.., |volume| {
                volume.has_name(&role, &id) && (is_confirmed || is_own(volume))
            });
            Some(Volume {
                adopted_version: Some(layout.version),
                changed_version: layout.version,
                ..candidates.next()?
            })
        };
        let existing = journaled.extract_if(.., |volume| volume.has_name(&role, &id)).next();
        let volume = existing.or_else(adopt).unwrap_or_else(|| Volume {
            admission: layout.lineage,
            created_version: layout.version,
            changed_version: layout.version,
            role,
            id,
            ..Volume::default()
        });
        next.volumes.push(Volume {
            changed_version: if volume.bytes == bytes {
                volume.changed_version
            } else {
                layout.version
            },
            bytes,
            resources: [resource].into_iter().chain(growth).cloned().collect(),
            was_created: volume.was_created || is_confirmed,
            ..volume
        });
    }
    unlisted.append(&mut journaled);
    rename_duplicates(&next.volumes, unlisted);
    next
}

/// Returns the role, the ID and the size of a persistent volume.
fn parse_volume(resource: &v1::Resource) -> Option<((String, String), u64)> {
    let id = &resource.disk.as_ref()?.persistence.as_ref()?.id;
    Some(name_and_size(resource, id))
}

/// Returns the role and the ID of the volume that a reservation grows, and the added size.
fn parse_growth(resource: &v1::Resource) -> Option<((String, String), u64)> {
    let labels = &resource.reservations.last()?.labels.as_ref()?.labels;
    let label = labels.iter().find(|label| label.key == GROWS_VOLUME_LABEL)?;
    (resource.name == "disk" && parse_volume(resource).is_none()).then(|| name_and_size(resource, label.value()))
}

fn name_and_size(resource: &v1::Resource, id: &str) -> ((String, String), u64) {
    let role = resource.reservations.last().and_then(|last| last.role.clone());
    let mebibytes = resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value);
    let bytes = ((mebibytes * 1000.0).round() as u64).saturating_mul(1 << 20) / 1000;
    ((role.unwrap_or_default(), id.to_owned()), bytes)
}

/// Journals the result of a layout and reports it to the master.
pub(super) fn handle_applied(core: &mut Core, result: VolumesApplied, effects: &mut Vec<Effect>) {
    let Some(volumes) = core
        .volumes
        .as_mut()
        .filter(|stored| stored.admission == result.desired.admission)
    else {
        return;
    };
    core.applied_volumes = Some(result.clone());
    let previous = volumes.clone();
    volumes
        .destroyed
        .retain(|destroyed| !result.removed.contains(destroyed));
    let created = result.desired.volumes.iter().filter(|volume| {
        volume.was_created
            || !result
                .failures
                .iter()
                .any(|failure| volume.has_name(&failure.role, &failure.id))
    });
    for volume in &mut volumes.volumes {
        volume.was_created |= created.clone().any(|created| created.is_same_data(volume));
    }
    let created = created.map(|volume| link::VolumeName {
        role: volume.role.clone(),
        volume_id: volume.id.clone(),
    });
    let created = created.collect();
    for failure in result.failures {
        let journaled = |stored: &VolumeFailure| {
            (&stored.role, &stored.id, stored.version) == (&failure.role, &failure.id, failure.version)
        };
        if !volumes.failures.iter().any(journaled) {
            volumes.failures.push(failure);
        }
    }
    let excess = volumes.failures.len().saturating_sub(FAILURES_MAX);
    volumes.failures.drain(..excess);
    if *volumes != previous {
        effects.push(Effect::Checkpoint(RecordBody::Volumes(volumes.clone()).into()));
    }
    let failures = volumes.failures.iter().map(|failure| link::VolumeFailure {
        role: failure.role.clone(),
        volume_id: failure.id.clone(),
        version: failure.version,
        message: failure.message.clone(),
    });
    let applied = LayoutApplied {
        lineage: result.desired.admission,
        version: result.desired.version,
        failures: failures.collect(),
        created,
    };
    core.send_if_registered(agent_message::Body::LayoutApplied(applied), effects);
}

/// Returns the size of a task's volume as of the last applied layout, and why the volume lacks that size, if it does.
fn applied_size<'a>(core: &'a Core, volume: &Volume) -> Option<(u64, Option<&'a String>)> {
    let applied = core.applied_volumes.as_ref()?;
    let mut volumes = applied.desired.volumes.iter();
    let volume = volumes.find(|other| (&other.role, &other.id) == (&volume.role, &volume.id))?;
    let failure = applied.failures.iter().find(|failure| {
        (&failure.role, &failure.id, failure.version) == (&volume.role, &volume.id, volume.changed_version)
    });
    Some((volume.bytes, failure.map(|failure| &failure.message)))
}

/// Returns the reply to a scheduler's query for the size of a task's volume.
pub(super) fn size_reply(core: &Core, name: TaskName, volume_id: String) -> Option<Reply> {
    let volumes = core.volumes_of(&core.tasks.get(&name)?.info.resources);
    let (bytes, pending) = applied_size(core, volumes.iter().find(|volume| volume.id == volume_id)?)?;
    Some(Reply::VolumeSize {
        task_id: name.task,
        volume_id,
        bytes,
        pending: pending.cloned(),
    })
}

/// Applies the layout again after a launch, which may have completed the pending growth of the task's volumes.
pub(super) fn recheck_pending(core: &Core, name: &TaskName, effects: &mut Vec<Effect>) {
    let Some(task) = core.tasks.get(name) else { return };
    let is_pending = |volume: &Volume| matches!(applied_size(core, volume), Some((_, Some(_))));
    if core.volumes_of(&task.info.resources).iter().any(is_pending) {
        effects.extend(core.volumes.clone().map(Effect::ApplyVolumes));
    }
}

/// Returns the persistent volume mounts among `resources`, or a validation error.
pub(super) fn mounts(core: &Core, resources: &[v1::Resource]) -> Result<Vec<VolumeMount>, String> {
    let mut mounts: Vec<VolumeMount> = Vec::new();
    for (index, resource) in resources.iter().enumerate() {
        if parse_growth(resource).is_some() {
            return Err(format!(
                "resources[{index}]: disk with the reservation label {GROWS_VOLUME_LABEL} is part of a volume, and cannot be used separately"
            ));
        }
        let Some(((role, id), _)) = parse_volume(resource) else {
            continue;
        };
        let stored = core.volumes.iter().flat_map(|volumes| &volumes.volumes);
        let Some(volume) = stored.clone().find(|volume| volume.role == role && volume.id == id) else {
            return Err(format!(
                "resources[{index}].disk.persistence.id: the role `{role}` has no volume `{}` on this agent",
                id.escape_debug()
            ));
        };
        let target = resource.disk.as_ref().and_then(|disk| disk.volume.as_ref());
        let Some(target) = target else {
            return Err(format!(
                "resources[{index}].disk.volume: must be set, with the path at which to mount the volume"
            ));
        };
        if mounts.iter().any(|other| other.container_path == target.container_path) {
            return Err(format!(
                "resources[{index}].disk.volume.container_path: another volume is mounted there"
            ));
        }
        mounts.push(VolumeMount {
            volume: volume.clone(),
            container_path: target.container_path.clone(),
            read_only: target.mode() == v1::volume::Mode::Ro,
        });
    }
    Ok(mounts)
}

/// Rejects persistent volumes for a task of a custom executor.
pub(super) fn reject_on_delegated_task(task: &v1::TaskInfo) -> Option<String> {
    let index = task
        .resources
        .iter()
        .position(|resource| parse_volume(resource).is_some())?;
    Some(format!(
        "resources[{index}].disk.persistence: a task of a custom executor has no container of its own; give the volume to the executor"
    ))
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::resource::disk_info::Persistence;
    use proffer_proto::v1::resource::{DiskInfo, ReservationInfo};

    use super::*;

    fn volume(id: &str, mebibytes: f64) -> v1::Resource {
        v1::Resource {
            name: "disk".into(),
            scalar: Some(v1::value::Scalar { value: mebibytes }),
            reservations: vec![ReservationInfo {
                role: Some("web".into()),
                ..ReservationInfo::default()
            }],
            disk: Some(Box::new(DiskInfo {
                persistence: Some(Persistence {
                    id: id.into(),
                    principal: None,
                }),
                ..DiskInfo::default()
            })),
            ..v1::Resource::default()
        }
    }

    fn layout(version: u64, volumes: &[(&str, f64)], destroyed: &[(&str, u64)]) -> link::Layout {
        link::Layout {
            lineage: 7,
            version,
            resources: volumes.iter().map(|(id, size)| volume(id, *size)).collect(),
            destroyed: destroyed
                .iter()
                .map(|(id, version)| link::DestroyedVolume {
                    volume: volume(id, 1.0),
                    version: *version,
                })
                .collect(),
            created: Vec::new(),
        }
    }

    fn merge(journaled: Volumes, layout: &link::Layout) -> Volumes {
        merge_layout(journaled, &mut Vec::new(), layout)
    }

    /// Returns a layout of another admission, which confirms its volumes.
    fn adopting(version: u64, volumes: &[(&str, f64)], destroyed: &[(&str, u64)]) -> link::Layout {
        let name = |(id, _): &(&str, f64)| link::VolumeName {
            role: "web".into(),
            volume_id: (*id).into(),
        };
        link::Layout {
            lineage: 8,
            created: volumes.iter().map(name).collect(),
            ..layout(version, volumes, destroyed)
        }
    }

    #[test]
    fn an_adopted_volume_keeps_its_data_until_it_is_destroyed() {
        let mut unlisted = Vec::new();
        let first = merge(Volumes::default(), &layout(50, &[("a", 1.0), ("b", 2.0)], &[]));
        let adopted = merge_layout(first.clone(), &mut unlisted, &adopting(1, &[("a", 1.0)], &[]));
        assert!(adopted.volumes[0].is_same_data(&first.volumes[0]));
        assert_eq!(shown(&unlisted), ["b@50:2"]);
        let destroyed = merge_layout(adopted, &mut unlisted, &adopting(2, &[], &[("a", 2), ("b", 2)]));
        assert_eq!(shown(&destroyed.destroyed), ["a@50:1"], "b was never listed");
        assert_eq!(shown(&unlisted), ["b@50:2"]);
    }

    #[test]
    fn the_volumes_of_an_older_agent_count_as_created_unless_that_failed() {
        let mut journaled = merge(Volumes::default(), &layout(1, &[("a", 1.0), ("b", 1.0)], &[]));
        assert_eq!(migrate(journaled.clone()), journaled);
        journaled.volumes.iter_mut().for_each(|volume| volume.resources.clear());
        journaled.failures.push(VolumeFailure {
            role: "web".into(),
            id: "b".into(),
            version: 1,
            message: String::new(),
        });
        let migrated = migrate(journaled).volumes;
        assert!(migrated[0].was_created && !migrated[1].was_created);
    }

    #[test]
    fn a_confirmed_volume_that_the_agent_does_not_know_is_not_new() {
        let unknown = merge(Volumes::default(), &adopting(1, &[("a", 1.0)], &[]));
        assert!(unknown.volumes[0].was_created);
        assert!(!merge(Volumes::default(), &layout(1, &[("a", 1.0)], &[])).volumes[0].was_created);
    }

    #[test]
    fn a_new_volume_does_not_get_the_data_of_an_unlisted_one_which_is_renamed() {
        let mut unlisted = Vec::new();
        let first = merge(Volumes::default(), &layout(50, &[("a", 1.0)], &[]));
        let mut create = adopting(1, &[("a", 2.0)], &[]);
        create.created.clear();
        let second = merge_layout(first.clone(), &mut unlisted, &create);
        assert_eq!(shown(&second.volumes), ["a@1:2"]);
        assert_eq!(shown(&unlisted), ["a.7-50@50:1"]);
        let both = merge_layout(second, &mut unlisted, &adopting(2, &[("a", 2.0), ("a.7-50", 1.0)], &[]));
        assert!(both.volumes[1].is_same_data(&first.volumes[0]) && unlisted.is_empty());
    }

    #[test]
    fn without_its_journal_an_agent_finds_its_volumes_under_an_older_master_too() {
        let mut unlisted = merge(Volumes::default(), &layout(1, &[("a", 1.0)], &[])).volumes;
        let again = merge_layout(Volumes::default(), &mut unlisted, &layout(9, &[("a", 1.0)], &[]));
        assert_eq!(shown(&again.volumes), ["a@1:1"]);
    }

    /// `v1@3:1048576`: the version that made each volume, and its size.
    fn shown(volumes: &[Volume]) -> Vec<String> {
        let one = |volume: &Volume| format!("{}@{}:{}", volume.id, volume.created_version, volume.bytes >> 20);
        volumes.iter().map(one).collect()
    }

    fn growth(role: &str, id: &str, mebibytes: f64) -> v1::Resource {
        let mut disk = volume(id, mebibytes);
        disk.disk = None;
        disk.reservations[0].role = Some(role.into());
        disk.reservations[0].labels = Some(v1::Labels {
            labels: vec![v1::Label {
                key: GROWS_VOLUME_LABEL.into(),
                value: Some(id.into()),
            }],
        });
        disk
    }

    #[test]
    fn a_labelled_reservation_grows_the_volume_of_its_role() {
        let first = merge(Volumes::default(), &layout(1, &[("a", 1.0), ("b", 2.0)], &[]));
        let mut reserved = layout(2, &[("a", 1.0), ("b", 2.0)], &[]);
        let added = [("web", "a", 4.0), ("other", "b", 8.0), ("web", "unknown", 16.0)];
        reserved
            .resources
            .extend(added.map(|(role, id, size)| growth(role, id, size)));
        let grown = merge(first, &reserved);
        assert_eq!(shown(&grown.volumes), ["a@1:5", "b@1:2"]);
        let folded = merge(grown.clone(), &layout(3, &[("a", 5.0), ("b", 2.0)], &[]));
        assert_eq!(shown(&folded.volumes), shown(&grown.volumes));
        assert_eq!(folded.volumes[0].changed_version, 2);
    }

    #[test]
    fn only_what_the_master_destroys_and_the_agent_made_goes() {
        let first = merge(Volumes::default(), &layout(1, &[("a", 1.0), ("b", 2.0)], &[]));
        assert_eq!(shown(&first.volumes), ["a@1:1", "b@1:2"]);
        let again = merge(first.clone(), &layout(1, &[("a", 1.0), ("b", 2.0)], &[]));
        assert_eq!(again, first, "the same layout changes nothing");
        let silent = merge(first.clone(), &layout(2, &[("a", 1.0)], &[]));
        assert_eq!(shown(&silent.volumes), ["a@1:1"]);
        assert!(silent.destroyed.is_empty(), "nobody said that b is destroyed");
        let grown = merge(first.clone(), &layout(2, &[("a", 3.0)], &[("b", 2)]));
        assert_eq!(
            (shown(&grown.volumes), shown(&grown.destroyed)),
            (vec!["a@1:3".into()], vec!["b@1:2".into()])
        );
        let remade = merge(first.clone(), &layout(3, &[("a", 1.0), ("b", 5.0)], &[("b", 3)]));
        assert_eq!(shown(&remade.volumes), ["a@1:1", "b@3:5"], "b is another one now");
        assert_eq!(shown(&remade.destroyed), ["b@1:2"]);
        let told_again = merge(remade.clone(), &layout(3, &[("a", 1.0), ("b", 5.0)], &[("b", 3)]));
        assert_eq!(told_again, remade, "the new b is not the one that is destroyed");
    }
}
