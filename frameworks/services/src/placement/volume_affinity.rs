//! Volume affinity: the operations that create, grow and destroy the persistent volumes of an instance, together with
//! its [reservation](super::reservation).
//!
//! A *volume set* is the stored record of an instance's volumes, agent and ports. Each placement round puts at most one
//! instance with a volume set on an agent. The launch accepts all offers of that agent, and the master offers the
//! unused resources again at once.

use proffer_proto::lifecycle::GROWS_VOLUME_LABEL;
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::{Offer, OfferId, Resource};
use proffer_sdk::offers::{Placement, TaskShape, WantedPort};
use proffer_sdk::operations;

use crate::agent_metadata::PortAssignment;
use crate::plan::volume_sets::{GROWTH_MIB_MIN, PersistentVolume, VolumeSet};
use crate::spec::{Mode, PortSpec, ServiceSpec, VolumeSource, VolumeSpec};

use super::AgentMetadata;
use super::reservation::{self, AgentOffers, ReservationBuilder};

/// A change of an instance's volumes or reservation.
#[derive(Clone, Debug)]
pub struct VolumeChange {
    /// The instance's record, as it will be after `operations`.
    pub volume_set: VolumeSet,
    pub operations: Vec<Operation>,
}

/// Adds the disk for new volumes to the resources that an instance needs.
pub fn shape_with(shape: &TaskShape, volumes_mib: f64) -> TaskShape {
    let disk = shape.scalars.get("disk").copied().unwrap_or_default() + volumes_mib;
    match disk > 0.0 {
        true => shape.clone().disk(disk),
        false => shape.clone(),
    }
}

/// Removes reserved disk, which is never used for new volumes, from an offer.
pub fn without_reserved_disk(mut offer: Offer) -> Offer {
    let is_usable = |resource: &Resource| resource.name != "disk" || resource.reservations.is_empty();
    offer.resources.retain(is_usable);
    offer
}

/// Places an instance on the agent of its volume set, if it fits. Returns the change that must precede the launch, and
/// the task's resources, including its volumes.
pub fn place(
    agent: AgentOffers<'_>,
    spec: &ServiceSpec,
    shape: &TaskShape,
    stored: &VolumeSet,
) -> Option<(VolumeChange, Placement)> {
    let mut change = VolumeChange {
        volume_set: VolumeSet {
            role: Some(agent.role.to_owned()),
            // The agent's host name or attributes may have changed.
            agent: AgentMetadata::from_offer(agent.offers[0]),
            ..stored.clone()
        },
        operations: Vec::new(),
    };
    let mut builder = ReservationBuilder::new(agent, stored);
    let mut volumes = Vec::new();
    for (volume_spec, size) in spec.persistent_volumes() {
        let volume = change.provide_volume(agent, &mut builder, &volume_spec.path, size)?;
        volumes.push(with_mount(volume, volume_spec));
    }
    for (name, amount) in &shape.scalars {
        builder.take_scalar(name, *amount)?;
    }
    change.volume_set.ports = builder.take_ports(&spec.ports.iter().collect::<Vec<_>>())?;
    change.operations.extend(builder.release_operation());
    change.operations.extend(builder.reserve_operation());
    let placement = Placement {
        offer_ids: ids(agent.offers),
        agent_id: agent.offers[0].agent_id.clone(),
        hostname: agent.offers[0].hostname.clone(),
        resources: builder.into_taken().into_iter().chain(volumes).collect(),
        ports: change.volume_set.ports.iter().map(|port| port.port).collect(),
    };
    Some((change, placement))
}

/// Reserves the resources and creates the volumes of a move's target, or confirms that they exist. The target gets each
/// volume of the source, in the same order and with at least the same size.
pub fn prepare_move(
    agent: AgentOffers<'_>,
    spec: &ServiceSpec,
    shape: &TaskShape,
    source: &VolumeSet,
) -> Option<VolumeChange> {
    let volumes = source.volumes.iter().map(|volume| VolumeSpec {
        source: VolumeSource::Persistent(crate::spec::PersistentVolume {
            size: volume.wanted_size(spec).unwrap_or(volume.size),
        }),
        path: volume.path.clone(),
        mode: Mode::Rw,
    });
    let spec = ServiceSpec {
        volumes: volumes.collect(),
        ..spec.clone()
    };
    let (
        VolumeChange {
            mut volume_set,
            operations,
        },
        _,
    ) = place(agent, &spec, shape, source.move_target.as_ref()?)?;
    volume_set.exists = operations.is_empty();
    let volume_set = VolumeSet {
        move_target: Some(Box::new(volume_set)),
        ..source.clone()
    };
    Some(VolumeChange { volume_set, operations })
}

/// Reserves the ports that an update adds, even while the instance runs, so that the service's other instances can list
/// these ports among the addresses of their peers.
pub fn add_ports(agent: AgentOffers<'_>, spec: &ServiceSpec, stored: &VolumeSet) -> Option<VolumeChange> {
    let (renamed, new): (Vec<&PortSpec>, Vec<&PortSpec>) = stored
        .missing_ports(spec)
        .partition(|port| stored.has_port_number(port.port));
    let mut builder = ReservationBuilder::new(agent, stored);
    let mut added = builder.take_ports(&new)?;
    added.extend(renamed.into_iter().map(|port| PortAssignment {
        name: port.name.clone(),
        port: port.port,
    }));
    let mut volume_set = stored.clone();
    volume_set.set_ports(added);
    Some(VolumeChange {
        volume_set,
        operations: builder.reserve_operation().into_iter().collect(),
    })
}

/// Adds the scalars and the fixed ports of `needed` to a reservation. Returns `None` unless they are offered, together
/// with `volumes_mib` of disk.
pub(crate) fn reserve_room(
    agent: AgentOffers<'_>,
    spec: &ServiceSpec,
    needed: &TaskShape,
    volumes_mib: f64,
    holder: &VolumeSet,
) -> Option<VolumeChange> {
    let mut builder = ReservationBuilder::new(agent, holder);
    if volumes_mib > 0.0 {
        builder.take_volume_disk(volumes_mib)?;
    }
    for (name, amount) in &needed.scalars {
        builder.take_scalar(name, *amount)?;
    }
    let ports = spec
        .ports
        .iter()
        .filter(|port| needed.ports.contains(&WantedPort::Fixed(port.port)));
    builder.take_ports(&ports.collect::<Vec<_>>())?;
    Some(VolumeChange {
        volume_set: holder.clone(),
        // The role `*` cannot reserve.
        operations: builder
            .reserve_operation()
            .filter(|_| agent.role != "*")
            .into_iter()
            .collect(),
    })
}

/// Grows the volumes of a running or parked instance, by reserving disk with [`GROWS_VOLUME_LABEL`]. The new size is recorded
/// only when an offer shows that reservation.
pub fn grow_in_use(agent: AgentOffers<'_>, spec: &ServiceSpec, stored: &VolumeSet) -> Option<VolumeChange> {
    let mut volume_set = stored.clone();
    let mut builder = ReservationBuilder::new(agent, stored);
    let mut space = Vec::new();
    for volume in &mut volume_set.volumes {
        let Some(size) = volume.wanted_size(spec) else { continue };
        let reserved_mib = total_mib(&growth_reservations(agent, &volume.id));
        let missing_mib = size - (volume.size - volume.growth) - reserved_mib;
        if missing_mib < GROWTH_MIB_MIN {
            (volume.size, volume.growth) = (volume.size - volume.growth + reserved_mib, reserved_mib);
            volume.has_grown = true;
        } else if let Some(pieces) = builder.take_volume_disk(missing_mib) {
            let labels = [(GROWS_VOLUME_LABEL, volume.id.as_str())];
            let pieces = pieces.into_iter();
            space.extend(pieces.map(|piece| reservation::labelled(piece, agent.role, &labels)));
        }
    }
    let operations = Vec::from_iter((!space.is_empty()).then(|| operations::reserve(space)));
    (!operations.is_empty() || volume_set != *stored).then_some(VolumeChange { volume_set, operations })
}

/// The operations that destroy the offered volumes of a set, and release its reservations. There are none while its
/// volumes are in use.
pub fn destroy_operations(agent: AgentOffers<'_>, volume_set: &VolumeSet) -> Vec<Operation> {
    let id = volume_set.reservation_id();
    let mut reserved = agent.reservations(|other| other == id);
    let mut operations = Vec::new();
    for stored in &volume_set.volumes {
        let Some(volume) = find_offered_volume(agent, &stored.id) else {
            continue;
        };
        operations.push(operations::destroy(vec![volume.clone()]));
        reserved.extend(growth_reservations(agent, &stored.id));
        if volume.reservations.len() == 1 {
            reserved.push(Resource {
                disk: None,
                ..volume.clone()
            });
        }
    }
    if !operations.is_empty() || volume_set.volumes.is_empty() {
        operations.extend(reservation::release(reserved));
    }
    operations
}

/// The offers of an agent, as an ACCEPT names them.
pub fn ids(offers: &[&Offer]) -> Vec<OfferId> {
    offers.iter().map(|offer| offer.id.clone()).collect()
}

impl VolumeChange {
    /// Finds, grows or creates the volume at `path`, and returns it as the task gets it.
    fn provide_volume(
        &mut self,
        agent: AgentOffers<'_>,
        builder: &mut ReservationBuilder<'_>,
        path: &str,
        size: f64,
    ) -> Option<Resource> {
        let (prefix, exists) = (self.volume_set.reservation_id(), self.volume_set.exists);
        let volumes = &mut self.volume_set.volumes;
        let known = volumes.iter().position(|stored| stored.path == path);
        let position = known.unwrap_or(volumes.len());
        if known.is_none() {
            volumes.push(PersistentVolume::new(format!("{prefix}.{position}"), path, size));
        }
        let stored = &mut volumes[position];
        let Some(volume) = find_offered_volume(agent, &stored.id) else {
            // A volume that exists is in use, or is not offered yet.
            if exists && known.is_some() {
                return None;
            }
            stored.size = size;
            let space = reserve_disk(builder, size, agent.role)?;
            let created = operations::volume(space.clone(), &stored.id, path);
            self.operations.push(operations::reserve(vec![space]));
            self.operations.push(operations::create(vec![created.clone()]));
            return Some(created);
        };
        // Disk that was added while the volume was in use becomes part of the volume.
        let added = growth_reservations(agent, &stored.id);
        builder.add(added.iter().cloned().map(|mut piece| {
            piece.reservations.clear();
            piece
        }));
        // If the agent lacks the disk for the full size, the instance starts anyway, and the volume grows later.
        let amounts = [total_mib(&added).max(size - mebibytes(volume)), total_mib(&added)];
        let mut amounts = amounts.into_iter().filter(|amount| *amount >= GROWTH_MIB_MIN);
        let addition = amounts.find_map(|amount| reserve_disk(builder, amount, agent.role));
        stored.size = mebibytes(volume) + addition.as_ref().map_or(0.0, mebibytes);
        stored.growth = 0.0;
        let Some(addition) = addition else {
            return Some(volume.clone());
        };
        stored.has_grown = true;
        self.operations.extend(reservation::release(added));
        self.operations.push(operations::reserve(vec![addition.clone()]));
        self.operations.push(operations::grow(volume.clone(), addition));
        Some(with_size(volume, stored.size))
    }
}

fn find_offered_volume<'a>(agent: AgentOffers<'a>, id: &str) -> Option<&'a Resource> {
    agent
        .resources()
        .find(|resource| operations::volume_id(resource) == Some(id))
}

fn growth_reservations(agent: AgentOffers<'_>, volume_id: &str) -> Vec<Resource> {
    let is_growth = |resource: &&Resource| reservation::label_of(resource, GROWS_VOLUME_LABEL) == Some(volume_id);
    agent.resources().filter(is_growth).cloned().collect()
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

/// Takes disk from the pool, and returns it in one piece, as reserved for the role.
fn reserve_disk(builder: &mut ReservationBuilder<'_>, amount_mib: f64, role: &str) -> Option<Resource> {
    let pieces = builder.take_volume_disk(amount_mib)?;
    Some(operations::reserved(
        with_size(pieces.first()?, total_mib(&pieces)),
        role,
    ))
}

fn with_size(disk: &Resource, size_mib: f64) -> Resource {
    Resource {
        scalar: Some(proffer_proto::v1::value::Scalar { value: size_mib }),
        ..disk.clone()
    }
}

fn mebibytes(resource: &Resource) -> f64 {
    resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value)
}

fn total_mib(pieces: &[Resource]) -> f64 {
    pieces.iter().map(mebibytes).sum()
}

#[cfg(test)]
mod tests;
