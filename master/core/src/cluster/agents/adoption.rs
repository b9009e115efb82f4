//! Adoption of the persistent volumes that an agent has and the registry lacks, for example after a restore or under a
//! new agent id.
//!
//! The volumes enter the layout before the agent is offered, together with the reservations that its tasks use. A volume
//! that does not fit into the agent's disk space is *stranded* until space is released. A restored reservation loses the
//! ports that a task uses without it, because it was released after the backup.

use proffer_proto::internal::{link, registry as wire};
use proffer_proto::resources::Resources;
use proffer_proto::v1;

use super::disconnection;
use crate::cluster::Cluster;
use crate::cluster::resource_layout::volume_name;
use crate::state::agent::Agent;
use crate::state::feature_level;
use crate::state::slots::AgentSlot;
use crate::state::step::Step;

/// The first registry level that has layouts.
const REQUIRED_LEVEL: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Adoption {
    /// The layout to commit, unless the agent's is complete.
    pub(super) layout: Option<wire::Layout>,
    pub(super) stranded: Vec<Resources>,
}

/// Compares what a registering agent has with its layout.
pub(super) fn plan(agent: &Agent, step: &Step<'_>, register: &link::Register) -> Adoption {
    let is_supported = || feature_level::require(step, REQUIRED_LEVEL, "adoption").is_ok();
    let Some(stored) = register.volumes.as_ref().filter(|_| is_supported()) else {
        return Adoption::default();
    };
    let accepted_version = if stored.lineage == agent.layout_epoch {
        stored.version
    } else {
        0
    };
    let pending = agent.layout.destroyed.iter();
    let pending = pending.filter(|destroyed| destroyed.version > accepted_version);
    let being_destroyed: Resources = pending.map(|destroyed| parse([&destroyed.volume])).sum();
    let (declared, in_use) = (parse(&register.agent.resources), in_use(register));
    let mut resources = without_taken_ports(&agent.layout_resources, &in_use, register);
    let mut created = agent.layout.created.clone();
    let mut stranded = Vec::new();
    for volume in &stored.volumes {
        let reported = parse(&volume.resources).converted();
        let Some(name) = reported.iter().find_map(volume_name) else {
            continue;
        };
        let find = |list: &Resources| list.filter(|entry| volume_name(entry).as_ref() == Some(&name));
        if !find(&resources).is_empty() || !find(&being_destroyed).is_empty() {
            continue;
        }
        // The records of an older agent lack the reservation's labels, which a task that uses the volume has.
        let volume = match find(&in_use) {
            used if used.is_empty() => reported,
            used => reported.without(&find(&reported)) + used,
        };
        match with_volume(&declared, &resources, &volume) {
            Some(next) => {
                let (role, volume_id) = name;
                created.push(wire::CreatedVolume { role, volume_id });
                resources = next;
            }
            None => stranded.push(volume),
        }
    }
    let missing = in_use
        .filter(|entry| entry.key().volume_id().is_none())
        .without(&resources);
    for entry in &missing {
        let reservation = missing.filter(|other| other.key() == entry.key());
        if fits(&declared, &resources, &reservation) {
            resources += reservation;
        }
    }
    // An agent ignores a layout that is older than its own, as after the second restore of one backup.
    let is_complete = resources == agent.layout_resources && accepted_version <= agent.layout.version;
    let layout = (!is_complete).then(|| wire::Layout {
        version: agent.layout.version.max(accepted_version).saturating_add(1),
        resources: resources.to_wire(),
        created,
        ..agent.layout.clone()
    });
    Adoption { layout, stranded }
}

/// Makes an agent register again if a stranded volume fits now.
pub(crate) fn retry(cluster: &mut Cluster, step: &mut Step<'_>, slot: AgentSlot) {
    let agent = &cluster.agents[slot];
    let fits = |volume| with_volume(&parse(&agent.info.resources), &agent.layout_resources, volume).is_some();
    if agent.stranded_volumes.iter().any(fits) {
        disconnection::disconnect(cluster, step, slot);
    }
}

/// Adds a volume to a layout's resources. It takes unreserved disk space, or else that of its own reservation.
fn with_volume(declared: &Resources, resources: &Resources, volume: &Resources) -> Option<Resources> {
    let without_reservation = resources.without(&volume.clone().to_plain_disk());
    let mut candidates = [resources.clone(), without_reservation].into_iter();
    Some(candidates.find(|others| fits(declared, others, volume))? + volume)
}

fn fits(declared: &Resources, resources: &Resources, added: &Resources) -> bool {
    let unconverted = declared.without(&resources.clone().to_declared());
    unconverted.contains(&added.clone().to_declared())
}

/// Removes from a layout the ports, and other named items, that tasks use under another reservation or under none.
fn without_taken_ports(layout: &Resources, in_use: &Resources, register: &link::Register) -> Resources {
    let idle = layout.filter(|entry| entry.scalar().is_none()).without(in_use);
    if idle.is_empty() {
        return layout.clone();
    }
    let taken: Resources = held(register)
        .map(|list| parse(list).non_revocable().to_declared())
        .sum();
    let stale = idle.iter().map(|entry| {
        let reservation = idle.filter(|other| other.key() == entry.key());
        let layers = entry.key().reservations().iter().filter(|layer| layer.dynamic);
        layers.fold(reservation.to_declared().common(&taken), Resources::reserve)
    });
    layout.without(&stale.sum())
}

/// Returns the resources of each task and executor of the agent.
fn held(register: &link::Register) -> impl Iterator<Item = &Vec<v1::Resource>> {
    let tasks = register.tasks.iter().filter(|task| !task.state().is_terminal());
    let executors = register.executors.iter().map(|executor| &executor.resources);
    tasks.map(|task| &task.resources).chain(executors)
}

/// Returns the dynamic reservations and volumes that the agent's tasks and executors use.
fn in_use(register: &link::Register) -> Resources {
    let reserved = held(register).filter(|list| list.iter().any(|resource| !resource.reservations.is_empty()));
    reserved.map(|list| parse(list).non_revocable().converted()).sum()
}

fn parse<'a>(list: impl IntoIterator<Item = &'a v1::Resource>) -> Resources {
    let list: Vec<v1::Resource> = list.into_iter().cloned().collect();
    Resources::from_wire(&list).unwrap_or_default().unallocate()
}
