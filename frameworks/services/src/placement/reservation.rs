//! Reservations for one instance: its ports, CPUs, memory and other scalars, on the agent that has its volumes.
//!
//! A reservation is for the service's role, and is labelled with the instance. The role keeps other roles away, and the
//! label keeps other instances away. The offers are the only record of what is reserved, so each launch reserves what
//! is missing and releases what is left over. That also makes up for an earlier RESERVE or UNRESERVE that was lost.
//!
//! Resources that an operator has reserved for the role cannot be reserved again for the same role. An instance uses
//! such resources without a reservation of its own, and only if nothing else is free.

use std::collections::BTreeSet;

use proffer_proto::lifecycle::INSTANCE_LABEL;
use proffer_proto::networks::FIRST_DYNAMIC_PORT;
use proffer_proto::resources::Ranges;
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::resource::ReservationInfo;
use proffer_proto::v1::{Label, Labels, Offer, Resource};
pub use proffer_sdk::offers::is_dedicated;
use proffer_sdk::operations;

use crate::agent_metadata::PortAssignment;
use crate::plan::volume_sets::VolumeSet;
use crate::spec::PortSpec;

/// The reservation label that holds the id of the reserving framework.
pub(crate) const FRAMEWORK_LABEL: &str = "proffer/framework";

/// The offers of one agent for one role.
#[derive(Clone, Copy, Debug)]
pub struct AgentOffers<'a> {
    pub offers: &'a [&'a Offer],
    pub role: &'a str,
    pub framework_id: &'a str,
    /// The recorded ports of all instances on the agent, including ports that an older release assigned without
    /// reserving.
    pub held_ports: &'a BTreeSet<u16>,
}

impl<'a> AgentOffers<'a> {
    pub(super) fn resources(&self) -> impl Iterator<Item = &'a Resource> + use<'a> {
        self.offers.iter().flat_map(|offer| &offer.resources)
    }

    /// The offered reservations that this framework made for instances, if `is_selected` accepts their id.
    pub fn reservations(&self, is_selected: impl Fn(&str) -> bool) -> Vec<Resource> {
        let is_match = |reservation: &ReservationInfo| {
            reservation.role() == self.role
                && label(reservation, FRAMEWORK_LABEL) == Some(self.framework_id)
                && is_selected(reservation.id())
        };
        let resources = self.resources();
        let selected = resources.filter(|resource| resource.reservations.last().is_some_and(is_match));
        selected.cloned().collect()
    }
}

/// The offered resources that one instance may take, and the resulting changes to its reservation.
#[derive(Debug)]
pub(super) struct ReservationBuilder<'a> {
    agent: AgentOffers<'a>,
    volume_set: &'a VolumeSet,
    /// In order of preference: the instance's reservation, what can be added to it, and the role's reservations.
    free: Vec<Resource>,
    to_reserve: Vec<Resource>,
    taken: Vec<Resource>,
}

impl<'a> ReservationBuilder<'a> {
    pub(super) fn new(agent: AgentOffers<'a>, volume_set: &'a VolumeSet) -> Self {
        let id = volume_set.reservation_id();
        let is_usable = |resource: &&Resource| {
            let is_plain = resource.disk.is_none() && resource.revocable.is_none() && resource.shared.is_none();
            is_plain && (has_id(resource, &id) || !is_dedicated(resource))
        };
        let mut builder = Self {
            agent,
            volume_set,
            free: Vec::new(),
            to_reserve: Vec::new(),
            taken: Vec::new(),
        };
        builder.add(agent.resources().filter(is_usable).cloned());
        builder
    }

    pub(super) fn add(&mut self, resources: impl IntoIterator<Item = Resource>) {
        let (id, role) = (self.volume_set.reservation_id(), self.agent.role);
        self.free.extend(resources);
        self.free
            .sort_by_key(|resource| (!has_id(resource, &id), is_reserved_for(resource, role)));
    }

    /// Takes unreserved disk for a volume, which has a reservation of its own.
    pub(super) fn take_volume_disk(&mut self, amount_mib: f64) -> Option<Vec<Resource>> {
        let free = self.free.iter().cloned();
        let (mut unreserved, reserved): (Vec<_>, Vec<_>) = free.partition(|resource| resource.reservations.is_empty());
        let pieces = operations::carve(&mut unreserved, "disk", amount_mib)?;
        self.free = unreserved;
        self.add(reserved);
        Some(pieces)
    }

    pub(super) fn take_scalar(&mut self, name: &str, amount: f64) -> Option<()> {
        for piece in operations::carve(&mut self.free, name, amount)? {
            self.allocate(piece);
        }
        Some(())
    }

    /// Takes the given ports. A port without a fixed number keeps the one that the instance had before.
    pub(super) fn take_ports(&mut self, ports: &[&PortSpec]) -> Option<Vec<PortAssignment>> {
        let fixed: BTreeSet<u16> = ports.iter().map(|port| port.port).collect();
        let (volume_set, held_ports) = (self.volume_set, self.agent.held_ports);
        let mut assigned = Vec::new();
        for port in ports {
            let recorded = volume_set.port(&port.name).filter(|number| !fixed.contains(number));
            let number = match (port.port, recorded) {
                (0, Some(number)) => self.take_port(|free| free == number),
                (0, None) => {
                    let is_unused = |free| !held_ports.contains(&free) && !fixed.contains(&free);
                    self.take_port(|free| free >= FIRST_DYNAMIC_PORT && is_unused(free))
                        .or_else(|| self.take_port(is_unused))
                }
                (number, _) if held_ports.contains(&number) && !volume_set.has_port_number(number) => None,
                (number, _) => self.take_port(|free| free == number),
            };
            assigned.push(PortAssignment {
                name: port.name.clone(),
                port: number?,
            });
        }
        Some(assigned)
    }

    fn take_port(&mut self, is_suitable: impl Fn(u16) -> bool) -> Option<u16> {
        let (resource, number) = self.free.iter_mut().find_map(|resource| {
            let ranges = port_ranges(resource);
            let mut numbers = ranges.values().map_while(|number| u16::try_from(number).ok());
            let number = numbers.find(|number| is_suitable(*number))?;
            Some((resource, number))
        })?;
        let single = ranges_of([number]);
        let mut piece = resource.clone();
        resource.ranges = Some((&port_ranges(resource).difference(&single)).into());
        piece.ranges = Some((&single).into());
        self.allocate(piece);
        Some(number)
    }

    /// Makes a piece part of the instance's resources, and of its reservation if that is possible.
    fn allocate(&mut self, mut piece: Resource) {
        if !is_reserved_for(&piece, self.agent.role) {
            let instance = self.volume_set.instance.to_string();
            let labels = [
                (FRAMEWORK_LABEL, self.agent.framework_id),
                (INSTANCE_LABEL, instance.as_str()),
            ];
            piece = labelled(piece, self.agent.role, &labels);
            if let Some(reservation) = piece.reservations.last_mut() {
                reservation.id = Some(self.volume_set.reservation_id());
            }
            self.to_reserve.push(piece.clone());
        }
        self.taken.push(piece);
    }

    /// The operation that adds the taken resources to the reservation.
    pub(super) fn reserve_operation(&self) -> Option<Operation> {
        (!self.to_reserve.is_empty()).then(|| operations::reserve(self.to_reserve.clone()))
    }

    /// The operation that releases the part of the reservation that was not taken.
    pub(super) fn release_operation(&self) -> Option<Operation> {
        let id = self.volume_set.reservation_id();
        let is_empty = |resource: &Resource| resource.ranges.as_ref().is_some_and(|ranges| ranges.range.is_empty());
        let free = self.free.iter();
        release(
            free.filter(|resource| has_id(resource, &id) && !is_empty(resource))
                .cloned()
                .collect(),
        )
    }

    pub(super) fn into_taken(self) -> Vec<Resource> {
        self.taken
    }
}

/// The operation that releases reservations, if there are any.
pub fn release(resources: Vec<Resource>) -> Option<Operation> {
    (!resources.is_empty()).then(|| operations::unreserve(resources))
}

/// Returns a copy of the offer without `held_ports`, and without the resources that are reserved for single instances.
pub fn without_dedicated(offer: &Offer, held_ports: &BTreeSet<u16>) -> Offer {
    let mut offer = offer.clone();
    offer.resources.retain(|resource| !is_dedicated(resource));
    let held = ranges_of(held_ports.iter().copied());
    for resource in offer.resources.iter_mut().filter(|resource| resource.name == "ports") {
        resource.ranges = Some((&port_ranges(resource).difference(&held)).into());
    }
    offer
}

/// The offer without these ports, unless they are reserved for its role.
pub(crate) fn without_unreserved_ports(offer: &Offer, ports: &BTreeSet<u16>) -> Offer {
    let (mut offer, removed) = (offer.clone(), ranges_of(ports.iter().copied()));
    let unreserved = offer
        .resources
        .iter_mut()
        .filter(|resource| resource.reservations.is_empty());
    for resource in unreserved.filter(|resource| resource.name == "ports") {
        resource.ranges = Some((&port_ranges(resource).difference(&removed)).into());
    }
    offer
}

/// The value of a label on any reservation of the resource.
pub fn label_of<'a>(resource: &'a Resource, key: &str) -> Option<&'a str> {
    let mut reservations = resource.reservations.iter();
    reservations.find_map(|reservation| label(reservation, key))
}

/// Adds a reservation with labels to a resource.
pub(crate) fn labelled(resource: Resource, role: &str, labels: &[(&str, &str)]) -> Resource {
    let mut resource = operations::reserved(resource, role);
    let labels = labels.iter().map(|(key, value)| Label {
        key: (*key).to_owned(),
        value: Some((*value).to_owned()),
    });
    if let Some(reservation) = resource.reservations.last_mut() {
        reservation.labels = Some(Labels {
            labels: labels.collect(),
        });
    }
    resource
}

fn label<'a>(reservation: &'a ReservationInfo, key: &str) -> Option<&'a str> {
    let mut labels = reservation.labels.iter().flat_map(|labels| &labels.labels);
    labels.find(|label| label.key == key)?.value.as_deref()
}

fn has_id(resource: &Resource, id: &str) -> bool {
    resource.reservations.last().is_some_and(|last| last.id() == id)
}

fn is_reserved_for(resource: &Resource, role: &str) -> bool {
    resource.reservations.last().is_some_and(|last| last.role() == role)
}

/// The ports of a resource; empty for any other resource.
fn port_ranges(resource: &Resource) -> Ranges {
    let ranges = resource.ranges.iter().filter(|_| resource.name == "ports");
    let intervals = ranges.flat_map(|ranges| &ranges.range);
    Ranges::from_intervals(intervals.map(|range| (range.begin, range.end))).unwrap_or_default()
}

fn ranges_of(ports: impl IntoIterator<Item = u16>) -> Ranges {
    let intervals = ports.into_iter().map(|port| (u64::from(port), u64::from(port)));
    Ranges::from_intervals(intervals).unwrap_or_default()
}
