//! Places instances that have persistent volumes: each where its volumes lie, a new one where there is disk for them.
//!
//! Of the offers of one agent at most one such instance is placed at a time, and takes all of them: what it leaves is
//! offered again at once.

use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::{Offer, OfferId, Resource};
use proffer_sdk::offers::{Matcher, Placement, TaskShape};
use proffer_sdk::operations;

use crate::plan::InstanceId;
use crate::plan::homes::{Home, HomeVolume};
use crate::spec::{Mode, ServiceSpec, VolumeSpec};

use super::AgentMetadata;

/// Less is none: as masters count.
const LEAST_GROWTH_MIB: f64 = 0.001;

/// Where an instance with persistent volumes goes.
#[derive(Clone, Debug)]
pub struct Residence {
    /// Its home as it is then.
    pub home: Home,
    /// What is to be done before the launch: reservations, and volumes that are not there yet.
    pub operations: Vec<Operation>,
    /// What the task takes, with its volumes.
    pub placement: Placement,
}

/// What an instance needs beside volumes that are there: its own share, and disk for volumes that are to be made.
pub fn shape_with(shape: &TaskShape, volumes_mib: f64) -> TaskShape {
    let disk = shape.scalars.get("disk").copied().unwrap_or_default() + volumes_mib;
    match disk > 0.0 {
        true => shape.clone().disk(disk),
        false => shape.clone(),
    }
}

/// The offers without reserved disk, of which no volumes are made.
pub fn without_reserved_disk(offers: &[&Offer]) -> Vec<Offer> {
    let plain = |resource: &Resource| resource.name != "disk" || resource.reservations.is_empty();
    let stripped = offers.iter().map(|offer| Offer {
        resources: offer.resources.iter().filter(|one| plain(one)).cloned().collect(),
        ..(*offer).clone()
    });
    stripped.collect()
}

/// Places an instance on the agent of these offers, where it has room there. `home` is where its volumes are, or may be; it is
/// of this agent.
pub fn reside(
    offers: &[&Offer],
    spec: &ServiceSpec,
    shape: &TaskShape,
    instance: &InstanceId,
    home: Option<&Home>,
    role: &str,
) -> Option<Residence> {
    let mut home = home.cloned().unwrap_or_else(|| Home {
        id: uuid::Uuid::new_v4().simple().to_string()[..12].to_owned(),
        instance: instance.clone(),
        role: None,
        machine: AgentMetadata::default(),
        volumes: Vec::new(),
        made: false,
        doomed: false,
        doomed_at_ms: None,
    });
    home.role = Some(role.to_owned());
    // The agent may have another name or other attributes by now.
    home.machine = AgentMetadata::from_offer(offers[0]);
    let (mut taken, mut growing) = (Vec::new(), Vec::new());
    let mut missing: Vec<(&VolumeSpec, HomeVolume)> = Vec::new();
    for (number, (wanted, size)) in persistent(spec).enumerate() {
        let known = home.volumes.iter_mut().find(|known| known.path == wanted.path);
        match known.map(|known| (offered(offers, &known.id), known)) {
            Some((Some(volume), known)) => {
                let more = size - mebibytes(volume);
                if more < LEAST_GROWTH_MIB {
                    taken.push(mounted(volume.clone(), wanted));
                } else {
                    known.size = size;
                    growing.push((wanted, volume.clone(), more));
                }
            }
            // It is there, and in use, or on its way here.
            Some(_) if home.made => return None,
            Some((None, known)) => missing.push((wanted, known.clone())),
            None => {
                let id = format!("{instance}.{}.{number}", home.id);
                let path = wanted.path.clone();
                missing.push((wanted, HomeVolume { id, path, size }));
            }
        }
    }
    let volumes_mib = missing.iter().map(|(_, volume)| volume.size).sum::<f64>();
    let volumes_mib = volumes_mib + growing.iter().map(|(_, _, more)| more).sum::<f64>();
    let stripped = without_reserved_disk(offers);
    let shape = shape_with(shape, volumes_mib);
    let mut placement = Matcher::new(&stripped).place(&shape)?;
    let mut operations = Vec::new();
    for (wanted, volume, more) in growing {
        let space = space(&mut placement.resources, more, role)?;
        let addition = whole(&space)?;
        let grown = Resource {
            scalar: Some(proffer_proto::v1::value::Scalar {
                value: mebibytes(&volume) + mebibytes(&addition),
            }),
            ..volume.clone()
        };
        operations.push(operations::reserve(space));
        operations.push(operations::grow(volume, addition));
        taken.push(mounted(grown, wanted));
    }
    for (wanted, volume) in missing {
        let space = space(&mut placement.resources, volume.size, role)?;
        let whole = whole(&space)?;
        let made = operations::volume(whole, &volume.id, &wanted.path);
        operations.push(operations::reserve(space));
        operations.push(operations::create(vec![made.clone()]));
        taken.push(mounted(made, wanted));
        if home.volumes.iter().all(|known| known.id != volume.id) {
            home.volumes.push(volume);
        }
    }
    placement.resources.extend(taken);
    placement.offer_ids = ids(offers);
    Some(Residence {
        home,
        operations,
        placement,
    })
}

/// What destroys the volumes of a home that these offers hold.
pub fn destruction(offers: &[&Offer], home: &Home) -> Vec<Operation> {
    let volumes = home.volumes.iter().filter_map(|known| offered(offers, &known.id));
    let operations = volumes.flat_map(|volume| {
        let mut space = volume.clone();
        space.disk = None;
        let is_ours = |resource: &Resource| resource.reservations.len() == 1;
        let unreserve = is_ours(&space).then(|| operations::unreserve(vec![space]));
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
fn persistent(spec: &ServiceSpec) -> impl Iterator<Item = (&VolumeSpec, f64)> {
    spec.volumes
        .iter()
        .filter_map(|volume| Some((volume, volume.persistent_mib()?)))
}

fn offered<'a>(offers: &[&'a Offer], id: &str) -> Option<&'a Resource> {
    let mut resources = offers.iter().flat_map(|offer| &offer.resources);
    resources.find(|resource| operations::volume_id(resource) == Some(id))
}

/// The volume as the specification wants it to be seen.
fn mounted(mut volume: Resource, wanted: &VolumeSpec) -> Resource {
    if let Some(mount) = volume.disk.as_mut().and_then(|disk| disk.volume.as_mut()) {
        mount.container_path.clone_from(&wanted.path);
    }
    match wanted.mode {
        Mode::Ro => operations::read_only(volume),
        Mode::Rw => volume,
    }
}

/// So much disk as it is when it is reserved for the role.
fn space(resources: &mut Vec<Resource>, amount_mib: f64, role: &str) -> Option<Vec<Resource>> {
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

/// Pieces that are alike as one.
fn whole(pieces: &[Resource]) -> Option<Resource> {
    let mut whole = pieces.first()?.clone();
    let value = pieces.iter().map(mebibytes).sum();
    whole.scalar = Some(proffer_proto::v1::value::Scalar { value });
    Some(whole)
}

#[cfg(test)]
mod tests {
    use proffer_sdk::testing;

    use super::*;
    use crate::spec::{PersistentVolume, VolumeSource};

    const ROLE: &str = "db";

    fn spec(size: f64) -> ServiceSpec {
        let volume = VolumeSpec {
            source: VolumeSource::Persistent(PersistentVolume { size }),
            path: "data".to_owned(),
            mode: Mode::Rw,
        };
        ServiceSpec {
            volumes: vec![volume],
            ..ServiceSpec::command("db", "x")
        }
    }

    /// Places an instance on an agent with 1024 MiB of disk beside the volumes.
    fn placed(spec: &ServiceSpec, home: Option<&Home>, volumes: &[Resource]) -> Option<Residence> {
        let mut offer = testing::offer("o1", "a1", 1.0, 128.0, 31000..=31000);
        offer.resources.extend(volumes.iter().cloned());
        let instance = InstanceId {
            service: "db".to_owned(),
            index: 0,
        };
        let shape = TaskShape::default().cpus(spec.cpus).mem(spec.mem);
        reside(&[&offer], spec, &shape, &instance, home, ROLE)
    }

    fn volumes(residence: &Residence) -> Vec<Resource> {
        let resources = residence.placement.resources.iter();
        let volumes = resources.filter(|resource| operations::volume_id(resource).is_some());
        volumes.cloned().collect()
    }

    #[test]
    fn a_volume_that_is_to_be_larger_grows_where_there_is_room_and_none_shrinks() {
        let first = placed(&spec(64.0), None, &[]).unwrap();
        let made = volumes(&first);
        assert_eq!((first.operations.len(), mebibytes(&made[0])), (2, 64.0));
        let home = Home {
            made: true,
            ..first.home
        };
        for size in [64.0, 32.0] {
            let same = placed(&spec(size), Some(&home), &made).unwrap();
            assert!(same.operations.is_empty());
            assert_eq!(volumes(&same), made);
        }
        let larger = placed(&spec(80.5), Some(&home), &made).unwrap();
        let grown = volumes(&larger);
        assert_eq!((mebibytes(&grown[0]), larger.home.volumes[0].size), (80.5, 80.5));
        let reserved = &larger.operations[0].reserve.as_ref().unwrap().resources;
        let growth = larger.operations[1].grow_volume.as_ref().unwrap();
        assert_eq!(operations::volume_id(&growth.volume), operations::volume_id(&made[0]));
        assert_eq!((&growth.addition, mebibytes(&growth.addition)), (&reserved[0], 16.5));
        assert_eq!(growth.addition.reservations, growth.volume.reservations);
        assert!(placed(&spec(2_000.0), Some(&home), &made).is_none());
    }
}
