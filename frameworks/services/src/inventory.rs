//! The inventory: the agents that the masters know, and the volumes of instances that those agents have.
//!
//! The scheduler's records can be wrong: they may have been restored from a backup, and an agent may have returned
//! under a new id. So the scheduler compares them with the inventory before it launches a task or creates volumes.
//! Volumes are recognized by their ids, which have the form `SERVICE.INDEX.SET.POSITION`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_proto::v1::master::response::GetAgents;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::{AgentInfo, Attribute, Resource};
use proffer_sdk::operations;

use crate::agent_metadata::AgentMetadata;
use crate::placement::reservation::{FRAMEWORK_LABEL, label_of};
use crate::plan::InstanceId;
use crate::plan::volume_sets::{PersistentVolume, VolumeSet, VolumeSets};

/// The default value stands for a failed query, and so allows no conclusion.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Inventory {
    /// `None` if the query failed.
    agents: Option<BTreeMap<String, (AgentMetadata, AgentState)>>,
    volume_sets: BTreeMap<InstanceId, Vec<VolumeSet>>,
    /// The attributes of each registered agent, including the sets that its metadata omits.
    attributes: BTreeMap<String, Vec<Attribute>>,
    /// The scalar resources of each reservation, by its agent and its id. Volumes are not part of them.
    reserved: BTreeMap<(String, String), BTreeMap<String, f64>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentState {
    Active,
    /// Deactivated or drained. The masters do not report whether it is connected.
    Deactivated,
    /// Disconnected or unreachable.
    Disconnected,
    /// It has not registered with the leading master yet, so its volumes are unknown.
    Recovered,
}

/// The result of comparing the record of an instance's volumes with the inventory.
#[derive(Clone, Debug, PartialEq)]
pub enum Location<'a> {
    /// The inventory does not contradict the record, or its absence.
    AsRecorded,
    /// These volumes have the instance's data.
    Found(&'a VolumeSet),
    /// Each of these may have the instance's current data.
    Ambiguous(Vec<&'a VolumeSet>),
    /// These volumes may be a stale clone, because the recorded agent still exists.
    Clone(&'a VolumeSet),
    /// No agent has the recorded volumes.
    Lost,
}

impl Inventory {
    /// Reads the masters' agent list. Volumes are left out if one of `other_frameworks` has reserved their instance's
    /// resources, because another scheduler may have a service with the same name and role.
    pub fn new(response: &GetAgents, other_frameworks: &BTreeSet<String>) -> Self {
        let mut agents = BTreeMap::new();
        let mut attributes = BTreeMap::new();
        let mut volume_sets: BTreeMap<InstanceId, Vec<VolumeSet>> = BTreeMap::new();
        let mut reserved: BTreeMap<(String, String), BTreeMap<String, f64>> = BTreeMap::new();
        for (agent, state) in known_agents(response) {
            let metadata = AgentMetadata::from_agent_info(&agent.agent_info);
            for found in volume_sets_of(agent, &metadata, other_frameworks) {
                volume_sets.entry(found.instance.clone()).or_default().push(found);
            }
            for (id, name, amount) in agent.total_resources.iter().filter_map(reserved_scalar) {
                let amounts = reserved.entry((metadata.agent_id.clone(), id.to_owned())).or_default();
                *amounts.entry(name.to_owned()).or_default() += amount;
            }
            attributes.insert(metadata.agent_id.clone(), agent.agent_info.attributes.clone());
            agents.insert(metadata.agent_id.clone(), (metadata, state));
        }
        for metadata in response.recovered_agents.iter().map(AgentMetadata::from_agent_info) {
            let entry = agents.entry(metadata.agent_id.clone());
            entry.or_insert((metadata, AgentState::Recovered));
        }
        let agents = Some(agents);
        Self {
            agents,
            volume_sets,
            attributes,
            reserved,
        }
    }

    /// Returns true if the volumes of all agents are known.
    pub fn is_complete(&self) -> bool {
        let mut agents = self.agents.iter().flat_map(BTreeMap::values);
        self.agents.is_some() && agents.all(|(_, state)| *state != AgentState::Recovered)
    }

    /// Drops volumes that have been destroyed.
    pub(crate) fn forget(&mut self, id: &str) {
        for found in self.volume_sets.values_mut() {
            found.retain(|found| found.id != id);
        }
    }

    pub(crate) fn attributes(&self, agent_id: &str) -> Option<&[Attribute]> {
        self.attributes.get(agent_id).map(Vec::as_slice)
    }

    /// Returns the amounts that are reserved for the instance of a record, if its agent is active.
    pub(crate) fn reserved_for(&self, record: &VolumeSet) -> Option<BTreeMap<String, f64>> {
        let key = (record.agent.agent_id.clone(), record.reservation_id());
        (self.state(&key.0)? == AgentState::Active).then(|| self.reserved.get(&key).cloned().unwrap_or_default())
    }

    pub fn state(&self, agent_id: &str) -> Option<AgentState> {
        Some(self.agents.as_ref()?.get(agent_id)?.1)
    }

    /// Returns true if the masters are known not to have this agent.
    pub fn lacks(&self, agent_id: &str) -> bool {
        self.agents
            .as_ref()
            .is_some_and(|agents| !agents.contains_key(agent_id))
    }

    pub fn active_agents(&self) -> impl Iterator<Item = &AgentMetadata> {
        let agents = self.agents.iter().flat_map(BTreeMap::values);
        agents.filter_map(|(metadata, state)| (*state == AgentState::Active).then_some(metadata))
    }

    /// Finds the data of an instance of a service in `role`.
    pub fn locate(&self, instance: &InstanceId, role: &str, records: &VolumeSets) -> Location<'_> {
        let record = records.of(instance);
        let move_target = record.and_then(|record| Some(&record.move_target.as_ref()?.id));
        let found = self.volume_sets.get(instance).into_iter().flatten();
        let mut found: Vec<&VolumeSet> = found
            .filter(|found| found.role.as_deref() == Some(role) && Some(&found.id) != move_target)
            .filter(|found| !records.is_superseded(found))
            .filter(|found| record.is_none_or(|record| record.generation() <= found.generation()))
            .collect();
        let latest = found.iter().map(|found| found.generation().created_ms).max();
        found.retain(|found| Some(found.generation().created_ms) == latest);
        let Some(record) = record.filter(|record| latest <= Some(record.generation().created_ms)) else {
            return only(found).unwrap_or(Location::AsRecorded);
        };
        let state = self.state(&record.agent.agent_id);
        if self.agents.is_none() || record.is_unused || record.volumes.is_empty() {
            return Location::AsRecorded;
        }
        let is_recorded = |found: &&VolumeSet| found.id == record.id && found.agent.agent_id == record.agent.agent_id;
        let own = found.iter().copied().find(is_recorded);
        let other = found.iter().copied().find(|found| !is_recorded(found));
        // Only a move that the record does not know creates another id in the same generation.
        let was_moved = found.iter().any(|found| found.id != record.id);
        match (state, own, other) {
            (None, _, Some(_)) => only(found).unwrap_or(Location::Lost),
            (Some(AgentState::Active), None, _) | (_, Some(_), _) if was_moved => only(found).unwrap_or(Location::Lost),
            // The volumes were created, but no scheduler saw the task run.
            (_, Some(own), _) if !record.exists => Location::Found(own),
            (Some(AgentState::Active | AgentState::Deactivated), Some(_), _) => Location::AsRecorded,
            (_, _, Some(other)) => Location::Clone(other),
            (None | Some(AgentState::Active), None, None) if record.exists => Location::Lost,
            _ => Location::AsRecorded,
        }
    }
}

/// The last inventory, with the parts of the masters' response that it was built from.
#[derive(Debug, Default)]
pub(crate) struct InventoryCache {
    source: Vec<(AgentInfo, Vec<Resource>, AgentState)>,
    other_frameworks: BTreeSet<String>,
    inventory: Option<Arc<Inventory>>,
}

impl InventoryCache {
    /// Returns the inventory of a response. It is rebuilt only if an agent or its total resources have changed.
    pub(crate) fn get(&mut self, response: &GetAgents, other_frameworks: BTreeSet<String>) -> Arc<Inventory> {
        let recovered = response.recovered_agents.iter();
        let recovered = recovered.map(|info| (info, &[][..], AgentState::Recovered));
        let known = known_agents(response).map(|(agent, state)| (&agent.agent_info, &agent.total_resources[..], state));
        let source = known.chain(recovered);
        let cached = self
            .source
            .iter()
            .map(|(info, resources, state)| (info, &resources[..], *state));
        if other_frameworks != self.other_frameworks || !source.clone().eq(cached) {
            *self = Self {
                source: source
                    .map(|(info, resources, state)| (info.clone(), resources.to_vec(), state))
                    .collect(),
                other_frameworks,
                inventory: None,
            };
        }
        let build = || Arc::new(Inventory::new(response, &self.other_frameworks));
        self.inventory.get_or_insert_with(build).clone()
    }
}

/// The agents whose resources the masters know.
fn known_agents(response: &GetAgents) -> impl Iterator<Item = (&Agent, AgentState)> + Clone {
    let registered = response.agents.iter().map(|agent| (agent, state_of(agent)));
    let unreachable = response.unreachable_agents.iter();
    registered.chain(unreachable.map(|agent| (agent, AgentState::Disconnected)))
}

fn only(found: Vec<&VolumeSet>) -> Option<Location<'_>> {
    match found[..] {
        [] => None,
        [only] => Some(Location::Found(only)),
        _ => Some(Location::Ambiguous(found)),
    }
}

fn state_of(agent: &Agent) -> AgentState {
    match () {
        () if agent.deactivated() || agent.drain_info.is_some() => AgentState::Deactivated,
        () if agent.active => AgentState::Active,
        () => AgentState::Disconnected,
    }
}

/// Returns the reservation id, the name and the amount of a scalar resource, unless it is a volume.
fn reserved_scalar(resource: &Resource) -> Option<(&str, &str, f64)> {
    let id = resource.reservations.last()?.id.as_deref()?;
    let amount = resource.scalar.as_ref()?.value;
    operations::volume_id(resource)
        .is_none()
        .then_some((id, &resource.name, amount))
}

/// Groups the volumes of an agent into sets.
fn volume_sets_of(agent: &Agent, metadata: &AgentMetadata, other_frameworks: &BTreeSet<String>) -> Vec<VolumeSet> {
    let resources = agent.total_resources.iter();
    let is_foreign =
        |resource: &&Resource| label_of(resource, FRAMEWORK_LABEL).is_some_and(|id| other_frameworks.contains(id));
    let foreign = resources.clone().filter(is_foreign);
    let foreign: BTreeSet<&str> = foreign
        .filter_map(|resource| Some(resource.reservations.last()?.id()))
        .collect();
    let volumes = resources.filter_map(|resource| {
        let (prefix, position) = operations::volume_id(resource)?.rsplit_once('.')?;
        let role = resource.reservations.last()?.role();
        Some(((prefix, role, position.parse::<u32>().ok()?), resource))
    });
    let mut volume_sets: BTreeMap<(&str, &str), VolumeSet> = BTreeMap::new();
    for ((prefix, role, _), resource) in volumes.collect::<BTreeMap<_, _>>() {
        let Some(instance) = InstanceId::from_task_id(prefix).filter(|_| !foreign.contains(prefix)) else {
            continue;
        };
        let volume_set = volume_sets.entry((prefix, role)).or_insert_with(|| VolumeSet {
            role: Some(role.to_owned()),
            exists: true,
            ..VolumeSet::new(
                prefix.rsplit('.').next().unwrap_or_default(),
                instance,
                metadata.clone(),
            )
        });
        let mount = resource.disk.as_ref().and_then(|disk| disk.volume.as_ref());
        volume_set.volumes.push(PersistentVolume::new(
            operations::volume_id(resource).unwrap_or_default().to_owned(),
            mount.map_or("", |mount| &mount.container_path),
            resource.scalar.as_ref().map_or(0.0, |size| size.value),
        ));
    }
    volume_sets.into_values().collect()
}

#[cfg(test)]
mod tests {
    use proffer_sdk::testing;

    use super::*;

    #[test]
    fn the_inventory_is_rebuilt_only_when_its_source_changes() {
        let resources = || testing::offer("o", "a1", 1.0, 64.0, 31_000..=31_000).resources;
        let mut response = GetAgents {
            agents: vec![Agent::default()],
            ..GetAgents::default()
        };
        let mut cache = InventoryCache::default();
        let mut last = cache.get(&response, BTreeSet::new());
        let mut is_rebuilt = |response: &GetAgents| {
            let previous = std::mem::replace(&mut last, cache.get(response, BTreeSet::new()));
            !Arc::ptr_eq(&previous, &last)
        };
        response.agents[0].allocated_resources = resources();
        assert!(!is_rebuilt(&response));
        response.agents[0].total_resources = resources();
        assert!(is_rebuilt(&response));
        response.agents[0].active = true;
        assert!(is_rebuilt(&response));
        response.recovered_agents.push(AgentInfo::default());
        assert!(is_rebuilt(&response) && !is_rebuilt(&response));
    }
}
