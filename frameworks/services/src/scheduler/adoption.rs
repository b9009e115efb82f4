//! Adoption of the volumes that the [inventory](crate::inventory) has, and that the records lack or place elsewhere.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_sdk::Context;

use super::{Message, Services};
use crate::inventory::{AgentState, Inventory, Location};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{Input, InstanceId, Service};
use crate::spec::ServiceSpec;

impl Services {
    pub(super) fn apply_inventory(&mut self, context: &mut Context<Message>, inventory: Arc<Inventory>) {
        let previous = self.inventory.replace(inventory.clone());
        let is_same = |previous: &Arc<Inventory>| Arc::ptr_eq(previous, &inventory) || *previous == inventory;
        let has_changed = !previous.as_ref().is_some_and(is_same);
        let previous = previous.filter(|_| has_changed);
        let services = self.plan.services().values();
        let stateful = services.filter(|service| service.spec.is_stateful() && !service.is_frozen());
        let instances = stateful.flat_map(|service| service.member_indices().map(move |index| (service, index)));
        let adopted = instances.filter_map(|(service, index)| {
            let found = self.volumes_to_adopt(service, index, previous.as_deref(), &inventory)?;
            Some(self.record_for(&service.spec, found))
        });
        for volume_set in adopted.collect::<Vec<_>>() {
            let (instance, agent) = (&volume_set.instance, &volume_set.agent);
            let is_confirmed =
                |record: &VolumeSet| record.id == volume_set.id && record.agent.agent_id == agent.agent_id;
            if !self.plan.volume_sets().of(instance).is_some_and(is_confirmed) {
                tracing::info!(%instance, agent_id = agent.agent_id, "adopting volumes");
                let text = format!("instance {} on {}", instance.index, agent.hostname);
                context.report("volumes-adopted", &instance.service, &text);
            }
            self.step(context, Input::Adopted(Box::new(volume_set)));
        }
        self.update_disputes(context, &inventory);
        if has_changed {
            if self.missing().any(|(service, _)| service.spec.is_stateful()) {
                self.request_offers(context);
            }
            self.publish_and_arm_timer(context);
        }
    }

    /// Suspends `replace_after_seconds` for the instances whose data is not known to be lost.
    fn update_disputes(&mut self, context: &mut Context<Message>, inventory: &Inventory) {
        let is_disputed = |instance: &&InstanceId| {
            let service = self.plan.services().get(&instance.service);
            let location = service.and_then(|service| self.locate(service, instance.index));
            match location {
                Some(Location::Found(_) | Location::Ambiguous(_) | Location::Clone(_)) => true,
                Some(Location::AsRecorded) => {
                    let record = self.plan.volume_sets().of(instance);
                    record.is_some_and(|record| may_reach_data(inventory, record))
                }
                Some(Location::Lost) | None => false,
            }
        };
        let instances = self.plan.volume_sets().all().map(|record| &record.instance);
        let mut disputed = BTreeSet::from_iter(instances.filter(is_disputed).cloned());
        if !inventory.is_complete() {
            disputed.extend(self.plan.volume_sets().disputed.iter().cloned());
        }
        if disputed != self.plan.volume_sets().disputed {
            self.step(context, Input::Disputed(disputed));
        }
    }

    /// The volumes that an instance must adopt. `previous` is the last inventory, if it was different.
    fn volumes_to_adopt<'a>(
        &self,
        service: &Service,
        index: u32,
        previous: Option<&'a Inventory>,
        current: &'a Inventory,
    ) -> Option<&'a VolumeSet> {
        let (instance, role) = (InstanceId::new(&service.spec.id, index), self.role_of(service));
        let locate = |inventory: &'a Inventory| inventory.locate(&instance, role, self.plan.volume_sets());
        // An instance that is held between several copies must not fall back to an earlier one if the agent of the
        // latest leaves. It waits for that agent instead.
        if let Some(Location::Ambiguous(copies)) = previous.filter(|_| !service.has_task(index)).map(locate) {
            let latest = copies.iter().map(|copy| copy.generation()).max();
            let (latest, earlier): (Vec<_>, Vec<_>) =
                copies.into_iter().partition(|copy| Some(copy.generation()) == latest);
            if !earlier.is_empty() && latest.iter().all(|copy| current.lacks(&copy.agent.agent_id)) {
                return Some(latest[0]);
            }
        }
        match locate(current) {
            Location::Found(found) => Some(found),
            _ => None,
        }
    }

    /// Finds the data of an instance. Returns `None` until there is an inventory.
    pub(super) fn locate(&self, service: &Service, index: u32) -> Option<Location<'_>> {
        let (instance, role) = (InstanceId::new(&service.spec.id, index), self.role_of(service));
        Some(
            self.inventory
                .as_ref()?
                .locate(&instance, role, self.plan.volume_sets()),
        )
    }

    /// Returns true unless the instance's data may be elsewhere than its record says.
    pub(super) fn trusts_record(&self, service: &Service, index: u32) -> bool {
        let is_consistent = |location: Location<'_>| !matches!(location, Location::Found(_) | Location::Ambiguous(_));
        !service.spec.is_stateful() || self.locate(service, index).is_some_and(is_consistent)
    }

    fn record_for(&self, spec: &ServiceSpec, found: &VolumeSet) -> VolumeSet {
        if let Some(record) = self
            .plan
            .volume_sets()
            .of(&found.instance)
            .filter(|record| record.id == found.id)
        {
            return VolumeSet {
                agent: found.agent.clone(),
                exists: true,
                ..record.clone()
            };
        }
        // A volume with an unknown path takes the place of one that would otherwise be created empty.
        let specified = || spec.persistent_volumes().map(|(volume, _)| &volume.path);
        let mut vacant = specified().filter(|path| found.volumes.iter().all(|volume| volume.path != **path));
        let mut adopted = found.clone();
        for volume in &mut adopted.volumes {
            if specified().all(|path| *path != volume.path)
                && let Some(path) = vacant.next()
            {
                volume.path.clone_from(path);
            }
        }
        adopted
    }
}

/// Returns true if the record has volumes, and their agent is not known to be disconnected or removed.
fn may_reach_data(inventory: &Inventory, record: &VolumeSet) -> bool {
    let agent_id = &record.agent.agent_id;
    let is_lost = inventory.lacks(agent_id) || inventory.state(agent_id) == Some(AgentState::Disconnected);
    !record.volumes.is_empty() && !is_lost
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::AgentInfo;
    use proffer_proto::v1::master::response::{GetAgents, get_agents::Agent};

    use super::*;
    use crate::agent_metadata::AgentMetadata;
    use crate::plan::volume_sets::PersistentVolume;

    #[test]
    fn only_a_disconnected_or_removed_agent_is_lost() {
        let agent = |id: &str| Agent {
            agent_info: AgentInfo {
                id: Some(id.into()),
                ..AgentInfo::default()
            },
            active: id == "active",
            deactivated: Some(id == "drained"),
            ..Agent::default()
        };
        let response = GetAgents {
            agents: vec![agent("active"), agent("drained"), agent("disconnected")],
            ..GetAgents::default()
        };
        let inventory = Inventory::new(&response, &BTreeSet::new());
        for (id, expected) in [
            ("active", true),
            ("drained", true),
            ("disconnected", false),
            ("removed", false),
        ] {
            let metadata = AgentMetadata::from_agent_info(&agent(id).agent_info);
            let mut record = VolumeSet::new("set", InstanceId::new("db", 0), metadata);
            assert!(!may_reach_data(&inventory, &record), "it has no data");
            record.volumes.push(PersistentVolume::new("v".to_owned(), "data", 1.0));
            assert_eq!(may_reach_data(&inventory, &record), expected, "{id}");
            assert!(may_reach_data(&Inventory::default(), &record), "the query failed");
        }
    }
}
