//! Volume affinity: places an instance on the agent that has its persistent volumes, or on one with enough disk to
//! create them.
//!
//! Each placement round puts at most one such instance on an agent. The launch accepts all offers of that agent, and
//! the master offers the unused resources again at once.

use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::{Offer, OfferId, Resource};
use proffer_sdk::offers::{Matcher, Placement, TaskShape};
use proffer_sdk::operations;

use crate::plan::InstanceId;
use crate::plan::volume_sets::{PersistentVolume, VolumeSet};
use crate::spec::{Mode, ServiceSpec, VolumeSpec};

use super::AgentMetadata;

/// The precision of the masters' resource amounts. A smaller increase of a volume's size is ignored.
const GROWTH_MIB_MIN: f64 = 0.001;

/// The placement of an instance with persistent volumes.
#[derive(Clone, Debug)]
pub struct VolumePlacement {
    /// The instance's volumes, as they will be after `operations`.
    pub volume_set: VolumeSet,
    /// The operations before the launch: reserve disk, and create or grow volumes.
    pub operations: Vec<Operation>,
    /// The task's resources, including its volumes.
    pub placement: Placement,
}

/// Adds the disk for new volumes to the resources that an instance needs.
pub fn shape_with(shape: &TaskShape, volumes_mib: f64) -> TaskShape {
    let disk = shape.scalars.get("disk").copied().unwrap_or_default() + volumes_mib;
    match disk > 0.0 {
        true => shape.clone().disk(disk),
        false => shape.clone(),
    }
}

/// Removes reserved disk, which is never used for new volumes, from the offers.
pub fn without_reserved_disk(offers: &[&Offer]) -> Vec<Offer> {
    let is_usable = |resource: &Resource| resource.name != "disk" || resource.reservations.is_empty();
    let stripped = offers.iter().map(|offer| Offer {
        resources: offer
            .resources
            .iter()
            .filter(|resource| is_usable(resource))
            .cloned()
            .collect(),
        ..(*offer).clone()
    });
    stripped.collect()
}

/// Places an instance on the agent of `offers`, if it fits. `volume_set` has the volumes that were already created or
/// requested for the instance. They must be on this agent.
pub fn place_with_volumes(
    offers: &[&Offer],
    spec: &ServiceSpec,
    shape: &TaskShape,
    instance: &InstanceId,
    volume_set: Option<&VolumeSet>,
    role: &str,
) -> Option<VolumePlacement> {
    let mut volume_set = volume_set.cloned().unwrap_or_else(|| VolumeSet {
        id: uuid::Uuid::new_v4().simple().to_string()[..12].to_owned(),
        instance: instance.clone(),
        role: None,
        agent: AgentMetadata::default(),
        volumes: Vec::new(),
        exists: false,
        obsolete: false,
        obsolete_at_ms: None,
    });
    volume_set.role = Some(role.to_owned());
    // The agent's host name or attributes may have changed.
    volume_set.agent = AgentMetadata::from_offer(offers[0]);
    let (mut task_volumes, mut growing) = (Vec::new(), Vec::new());
    let mut missing: Vec<(&VolumeSpec, PersistentVolume)> = Vec::new();
    for (number, (volume_spec, size)) in persistent_volumes(spec).enumerate() {
        let stored = volume_set
            .volumes
            .iter_mut()
            .find(|stored| stored.path == volume_spec.path);
        match stored.map(|stored| (find_offered_volume(offers, &stored.id), stored)) {
            Some((Some(volume), stored)) => {
                let growth_mib = size - mebibytes(volume);
                if growth_mib < GROWTH_MIB_MIN {
                    task_volumes.push(with_mount(volume.clone(), volume_spec));
                } else {
                    stored.size = size;
                    growing.push((volume_spec, volume.clone(), growth_mib));
                }
            }
            // The volume exists, but is in use or not offered yet.
            Some(_) if volume_set.exists => return None,
            Some((None, stored)) => missing.push((volume_spec, stored.clone())),
            None => {
                let id = format!("{instance}.{}.{number}", volume_set.id);
                let path = volume_spec.path.clone();
                missing.push((volume_spec, PersistentVolume { id, path, size }));
            }
        }
    }
    let volumes_mib = missing.iter().map(|(_, volume)| volume.size).sum::<f64>();
    let volumes_mib = volumes_mib + growing.iter().map(|(_, _, growth_mib)| growth_mib).sum::<f64>();
    let stripped = without_reserved_disk(offers);
    let shape = shape_with(shape, volumes_mib);
    let mut placement = Matcher::new(&stripped).place(&shape)?;
    let mut operations = Vec::new();
    for (volume_spec, volume, growth_mib) in growing {
        let space = take_reserved_disk(&mut placement.resources, growth_mib, role)?;
        let addition = merge(&space)?;
        let grown = Resource {
            scalar: Some(proffer_proto::v1::value::Scalar {
                value: mebibytes(&volume) + mebibytes(&addition),
            }),
            ..volume.clone()
        };
        operations.push(operations::reserve(space));
        operations.push(operations::grow(volume, addition));
        task_volumes.push(with_mount(grown, volume_spec));
    }
    for (volume_spec, volume) in missing {
        let space = take_reserved_disk(&mut placement.resources, volume.size, role)?;
        let merged = merge(&space)?;
        let created = operations::volume(merged, &volume.id, &volume_spec.path);
        operations.push(operations::reserve(space));
        operations.push(operations::create(vec![created.clone()]));
        task_volumes.push(with_mount(created, volume_spec));
        if volume_set.volumes.iter().all(|stored| stored.id != volume.id) {
            volume_set.volumes.push(volume);
        }
    }
    placement.resources.extend(task_volumes);
    placement.offer_ids = ids(offers);
    Some(VolumePlacement {
        volume_set,
        operations,
        placement,
    })
}

/// The operations that destroy and unreserve the offered volumes of a set.
pub fn destroy_operations(offers: &[&Offer], volume_set: &VolumeSet) -> Vec<Operation> {
    let volumes = volume_set
        .volumes
        .iter()
        .filter_map(|stored| find_offered_volume(offers, &stored.id));
    let operations = volumes.flat_map(|volume| {
        let mut space = volume.clone();
        space.disk = None;
        let has_single_reservation = |resource: &Resource| resource.reservations.len() == 1;
        let unreserve = has_single_reservation(&space).then(|| operations::unreserve(vec![space]));
        [Some(operations::destroy(vec![volume.clone()])), unreserve]
            .into_iter()
            .flatten()
    });
    operations.collect()
}

/// The offers of an agent, as an ACCEPT names them.
pub fn ids(offers: &[&Offer]) -> Vec<OfferId> {
    offers.iter().map(|offer| offer.id.clone()).collect()
}

/// The persistent volumes of a specification with their sizes in MiB.
fn persistent_volumes(spec: &ServiceSpec) -> impl Iterator<Item = (&VolumeSpec, f64)> {
    spec.volumes
        .iter()
        .filter_map(|volume| Some((volume, volume.persistent_mib()?)))
}

fn find_offered_volume<'a>(offers: &[&'a Offer], id: &str) -> Option<&'a Resource> {
    let mut resources = offers.iter().flat_map(|offer| &offer.resources);
    resources.find(|resource| operations::volume_id(resource) == Some(id))
}

/// Applies the specified mount path and mode to a volume.
fn with_mount(mut volume: Resource, volume_spec: &VolumeSpec) -> Resource {
    if let Some(mount) = volume.disk.as_mut().and_then(|disk| disk.volume.as_mut()) {
        mount.container_path.clone_from(&volume_spec.path);
    }
    match volume_spec.mode {
        Mode::Ro => operations::read_only(volume),
        Mode::Rw => volume,
    }
}

/// Takes `amount_mib` of disk from `resources`, and returns it as reserved for the role.
fn take_reserved_disk(resources: &mut Vec<Resource>, amount_mib: f64, role: &str) -> Option<Vec<Resource>> {
    let pieces = operations::carve(resources, "disk", amount_mib)?;
    Some(
        pieces
            .into_iter()
            .map(|piece| operations::reserved(piece, role))
            .collect(),
    )
}

fn mebibytes(resource: &Resource) -> f64 {
    resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value)
}

/// Merges pieces of the same resource.
fn merge(pieces: &[Resource]) -> Option<Resource> {
    let mut merged = pieces.first()?.clone();
    let value = pieces.iter().map(mebibytes).sum();
    merged.scalar = Some(proffer_proto::v1::value::Scalar { value });
    Some(merged)
}

#[cfg(test)]
mod tests {
    use proffer_sdk::testing;

    use super::*;
    use crate::spec::{self, VolumeSource};

    const ROLE: &str = "db";

    fn spec(size: f64) -> ServiceSpec {
        let volume = VolumeSpec {
            source: VolumeSource::Persistent(spec::PersistentVolume { size }),
            path: "data".to_owned(),
            mode: Mode::Rw,
        };
        ServiceSpec {
            volumes: vec![volume],
            ..ServiceSpec::command("db", "x")
        }
    }

    /// Places an instance on an agent with 1024 MiB of disk beside the volumes.
    fn placed(spec: &ServiceSpec, volume_set: Option<&VolumeSet>, volumes: &[Resource]) -> Option<VolumePlacement> {
        let mut offer = testing::offer("o1", "a1", 1.0, 128.0, 31000..=31000);
        offer.resources.extend(volumes.iter().cloned());
        let instance = InstanceId {
            service: "db".to_owned(),
            index: 0,
        };
        let shape = TaskShape::default().cpus(spec.cpus).mem(spec.mem);
        place_with_volumes(&[&offer], spec, &shape, &instance, volume_set, ROLE)
    }

    fn volumes(placement: &VolumePlacement) -> Vec<Resource> {
        let resources = placement.placement.resources.iter();
        let volumes = resources.filter(|resource| operations::volume_id(resource).is_some());
        volumes.cloned().collect()
    }

    #[test]
    fn volumes_grow_if_there_is_capacity_and_never_shrink() {
        let first = placed(&spec(64.0), None, &[]).unwrap();
        let exists = volumes(&first);
        assert_eq!((first.operations.len(), mebibytes(&exists[0])), (2, 64.0));
        let volume_set = VolumeSet {
            exists: true,
            ..first.volume_set
        };
        for size in [64.0, 32.0] {
            let same = placed(&spec(size), Some(&volume_set), &exists).unwrap();
            assert!(same.operations.is_empty());
            assert_eq!(volumes(&same), exists);
        }
        let larger = placed(&spec(80.5), Some(&volume_set), &exists).unwrap();
        let grown = volumes(&larger);
        assert_eq!((mebibytes(&grown[0]), larger.volume_set.volumes[0].size), (80.5, 80.5));
        let reserved = &larger.operations[0].reserve.as_ref().unwrap().resources;
        let growth = larger.operations[1].grow_volume.as_ref().unwrap();
        assert_eq!(operations::volume_id(&growth.volume), operations::volume_id(&exists[0]));
        assert_eq!((&growth.addition, mebibytes(&growth.addition)), (&reserved[0], 16.5));
        assert_eq!(growth.addition.reservations, growth.volume.reservations);
        assert!(placed(&spec(2_000.0), Some(&volume_set), &exists).is_none());
    }
}
