//! The life cycle of the persistent volumes of instances.
//!
//! The volumes of one instance form a [`VolumeSet`], which pins the instance to their agent:
//!
//! ```text
//!   chosen ----- its task runs -----> exists --- unneeded, or agent timeout ------> obsolete ----- destroyed ----> (gone)
//!      |                                                                                 ^
//!      +------------------------- another agent is taken instead ------------------------+
//! ```
//!
//! A set is *chosen* when the scheduler has selected an agent and requested the volumes, which may or may not exist
//! yet. A running task or an offer shows that they exist.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::agent_metadata::{AgentMetadata, AgentsById};
use crate::spec::{ScaleDown, ServiceSpec};

use super::{Effect, InstanceId, Millis, Phase, Service, millis};

/// How long the scheduler requests offers in order to destroy obsolete volumes, counted from when they became obsolete
/// or the scheduler started. Later, volumes are destroyed only if they happen to be offered.
const DESTROY_OFFERS_PERIOD: Millis = 60_000;

/// How long the record of obsolete volumes is kept. There is a limit because their agent may never return.
const OBSOLETE_RETENTION: Millis = 30 * 24 * 3_600_000;

/// The persistent volumes of one instance, and their agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeSet {
    pub id: String,
    pub instance: InstanceId,
    /// The role for which the volumes are reserved. Older records have none, which means the scheduler's default role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    #[serde(rename = "machine")]
    pub agent: AgentMetadata,
    pub volumes: Vec<PersistentVolume>,
    /// True once the volumes are known to exist.
    #[serde(default, rename = "made")]
    pub exists: bool,
    /// True if the volumes are obsolete and must be destroyed.
    #[serde(default, rename = "doomed")]
    pub obsolete: bool,
    /// When they became obsolete.
    #[serde(default, rename = "doomed_at_ms", skip_serializing_if = "Option::is_none")]
    pub obsolete_at_ms: Option<Millis>,
}

impl VolumeSet {
    /// Its role, or the scheduler's default role.
    pub fn role_or<'a>(&'a self, default_role: &'a str) -> &'a str {
        self.role.as_deref().unwrap_or(default_role)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PersistentVolume {
    /// Its id on the agent.
    pub id: String,
    /// The mount path in the container.
    pub path: String,
    /// The size in MiB.
    pub size: f64,
}

/// The volume sets of all instances.
#[derive(Clone, Debug, Default)]
pub struct VolumeSets {
    active: BTreeMap<InstanceId, VolumeSet>,
    obsolete: BTreeMap<String, VolumeSet>,
    /// Until this time the scheduler requests offers, in order to destroy obsolete volumes.
    needs_offers_until: Millis,
}

impl VolumeSets {
    pub fn of(&self, instance: &InstanceId) -> Option<&VolumeSet> {
        self.active.get(instance)
    }

    /// The volume sets of a service, by index.
    pub fn of_service<'a>(&'a self, service: &str) -> impl Iterator<Item = &'a VolumeSet> {
        let (first, last) = (InstanceId::new(service, 0), InstanceId::new(service, u32::MAX));
        self.active.range(first..=last).map(|(_, volume_set)| volume_set)
    }

    /// All volume sets, including obsolete ones.
    pub fn all(&self) -> impl Iterator<Item = &VolumeSet> {
        self.active.values().chain(self.obsolete.values())
    }

    pub fn obsolete(&self) -> impl Iterator<Item = &VolumeSet> {
        self.obsolete.values()
    }

    /// Returns true if offers are needed to destroy volumes.
    pub(super) fn request_offers(&self, now: Millis) -> bool {
        now < self.needs_offers_until && self.obsolete.values().any(|volume_set| volume_set.exists)
    }

    /// Adds a new or recovered volume set. The instance's previous set becomes obsolete.
    pub(super) fn insert(&mut self, now: Millis, volume_set: VolumeSet, effects: &mut Vec<Effect>) {
        if volume_set.obsolete && volume_set.obsolete_at_ms.is_some() {
            self.needs_offers_until = now + DESTROY_OFFERS_PERIOD;
            self.obsolete.insert(volume_set.id.clone(), volume_set);
            return;
        }
        if volume_set.obsolete {
            // An older release stored this obsolete set without a timestamp.
            return self.mark_set_obsolete(now, volume_set, effects);
        }
        let previous = self.active.insert(volume_set.instance.clone(), volume_set.clone());
        if let Some(previous) = previous.filter(|previous| previous.id != volume_set.id) {
            self.mark_set_obsolete(now, previous, effects);
        }
    }

    /// Marks the volumes as existing, because a task of the instance runs on their agent.
    pub(super) fn confirm_exists(&mut self, instance: &InstanceId, agent_id: &str, effects: &mut Vec<Effect>) {
        if let Some(volume_set) = self.active.get_mut(instance)
            && !volume_set.exists
            && volume_set.agent.agent_id == agent_id
        {
            volume_set.exists = true;
            effects.push(Effect::SaveVolumeSet(Box::new(volume_set.clone())));
        }
    }

    /// Updates the host names and attributes of agents.
    pub(super) fn refresh(&mut self, agents: &AgentsById, effects: &mut Vec<Effect>) {
        for volume_set in self.active.values_mut() {
            if volume_set.agent.refresh(agents) {
                effects.push(Effect::SaveVolumeSet(Box::new(volume_set.clone())));
            }
        }
    }

    pub(super) fn mark_obsolete(&mut self, now: Millis, instance: &InstanceId, effects: &mut Vec<Effect>) {
        if let Some(volume_set) = self.active.remove(instance) {
            self.mark_set_obsolete(now, volume_set, effects);
        }
    }

    /// Marks all volumes of a service as obsolete.
    pub(super) fn mark_service_obsolete(&mut self, now: Millis, service: &str, effects: &mut Vec<Effect>) {
        let instances: Vec<_> = self
            .of_service(service)
            .map(|volume_set| volume_set.instance.clone())
            .collect();
        for instance in instances {
            self.mark_obsolete(now, &instance, effects);
        }
    }

    fn mark_set_obsolete(&mut self, now: Millis, volume_set: VolumeSet, effects: &mut Vec<Effect>) {
        let volume_set = VolumeSet {
            obsolete: true,
            obsolete_at_ms: Some(now),
            ..volume_set
        };
        effects.push(Effect::SaveVolumeSet(Box::new(volume_set.clone())));
        effects.push(Effect::Revive);
        self.needs_offers_until = now + DESTROY_OFFERS_PERIOD;
        self.obsolete.insert(volume_set.id.clone(), volume_set);
    }

    pub(super) fn forget_destroyed(&mut self, id: &str, effects: &mut Vec<Effect>) {
        if self.obsolete.remove(id).is_some() {
            effects.push(Effect::DeleteVolumeSet(id.to_owned()));
        }
    }

    /// Marks volumes as obsolete if their instance is gone or their agent has timed out, and forgets expired obsolete
    /// ones.
    pub(super) fn sweep(&mut self, now: Millis, services: &BTreeMap<String, Service>, effects: &mut Vec<Effect>) {
        let forgotten = self
            .obsolete
            .values()
            .filter(|volume_set| retention_expires_at(volume_set) <= now);
        let forgotten: Vec<String> = forgotten.map(|volume_set| volume_set.id.clone()).collect();
        for id in forgotten {
            self.forget_destroyed(&id, effects);
        }
        let is_expired = |volume_set: &&VolumeSet| {
            let service = services.get(&volume_set.instance.service);
            service.is_some_and(|service| is_unneeded(now, service, volume_set))
        };
        let expired = self
            .active
            .values()
            .filter(is_expired)
            .map(|volume_set| volume_set.instance.clone());
        let expired: Vec<InstanceId> = expired.collect();
        for instance in expired {
            self.mark_obsolete(now, &instance, effects);
        }
    }

    /// The time of the next timer.
    pub(super) fn wake_at(&self, now: Millis, services: &BTreeMap<String, Service>) -> Option<Millis> {
        let abandon_times = self
            .active
            .values()
            .filter_map(|volume_set| abandoned_at(services.get(&volume_set.instance.service)?, volume_set));
        let offers_deadline = (!self.obsolete.is_empty()).then_some(self.needs_offers_until);
        let forgotten = self.obsolete.values().map(retention_expires_at);
        abandon_times
            .chain(offers_deadline)
            .chain(forgotten)
            .filter(|time| *time > now)
            .min()
    }
}

fn is_unneeded(now: Millis, service: &Service, volume_set: &VolumeSet) -> bool {
    let index = volume_set.instance.index;
    let surplus = !service.is_wanted(index) && !service.slots.contains_key(&index);
    let deletes = service.spec.persistence.scale_down == ScaleDown::Delete;
    (surplus && deletes) || abandoned_at(service, volume_set).is_some_and(|time| time <= now)
}

/// When an instance stops waiting for the agent of its volumes. A set that is only chosen can be abandoned at any time.
fn abandoned_at(service: &Service, volume_set: &VolumeSet) -> Option<Millis> {
    let replace_timeout = replace_timeout(&service.spec).filter(|_| volume_set.exists)?;
    match service.slots.get(&volume_set.instance.index)?.phase {
        Phase::Missing { due } => Some(due.saturating_add(replace_timeout)),
        _ => None,
    }
}

/// When an obsolete volume set is forgotten.
fn retention_expires_at(volume_set: &VolumeSet) -> Millis {
    volume_set
        .obsolete_at_ms
        .unwrap_or_default()
        .saturating_add(OBSOLETE_RETENTION)
}

fn replace_timeout(spec: &ServiceSpec) -> Option<Millis> {
    spec.persistence.replace_after_seconds.map(millis)
}

#[cfg(test)]
mod tests;
