//! The life cycle of the persistent volumes of instances.
//!
//! The volumes of one instance form a [`VolumeSet`], which pins the instance to their agent and records its ports:
//!
//! ```text
//!   chosen ----- its task runs -----> exists --- unneeded, or agent timeout ------> obsolete ----- destroyed ----> (gone)
//!      |                                                                                 ^
//!      +------------------------- another agent is taken instead ------------------------+
//! ```
//!
//! A set is *chosen* when the scheduler has selected an agent and requested the volumes, which may or may not exist
//! yet. A running task or an offer shows that they exist.
//!
//! During a *move* the set contains the set that is prepared on the other agent. That one takes its place when the data
//! has been copied, and becomes obsolete if the move is cancelled.
//!
//! If a service uses the placeholder `{{members}}` (the list of its instances' addresses), its instances are pinned to
//! their agents even without volumes. Their sets are then empty. An empty set holds no data, so it becomes obsolete
//! when its agent is drained or lost, and at a scale-down.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::agent_metadata::{AgentMetadata, AgentsById, PortAssignment};
use crate::generated::GeneratedValues;
use crate::spec::{PortSpec, ScaleDown, ServiceSpec};

use super::{Effect, Generation, InstanceId, Millis, Phase, Service, millis};

/// The period in which the scheduler requests offers to destroy obsolete volumes. It begins when they become
/// obsolete, or when the scheduler starts. Later, volumes are destroyed only if they happen to be offered.
const DESTROY_OFFERS_PERIOD: Millis = 60_000;

/// How long the record of obsolete volumes is kept. There is a limit because their agent may never return.
const OBSOLETE_RETENTION: Millis = 30 * 24 * 3_600_000;

/// The default timeout after which a pinned instance without volumes gives up on its agent.
///
/// If other instances or services delayed the launch of any pinned instance, its timeout starts after that delay and
/// is at least this long. So is every timeout that destroys data, because a new scheduler must first find out whether
/// the agent is lost.
const AGENT_TIMEOUT: Millis = 30_000;

/// The precision of the masters' resource amounts. A smaller increase of a volume's size is ignored.
pub(crate) const GROWTH_MIB_MIN: f64 = 0.000_9;

/// The persistent volumes of one instance, their agent, and the instance's ports.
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
    /// The ports that the instance keeps. Older records have none until a task of the instance is seen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortAssignment>,
    /// When the instance was placed. Set only between the placement and the first launch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placed_at_ms: Option<Millis>,
    /// True if this scheduler created the set and has launched no task with it. It is not stored, because a record that
    /// was restored from a backup may predate a launch.
    #[serde(skip)]
    pub is_unused: bool,
    /// The digest of the member list that the instance's last task got.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_list: Option<String>,
    /// The service's generated values, such as passwords. They are copied here when the service is removed, so that a
    /// new service with the same id inherits them with the volumes.
    #[serde(default, skip_serializing_if = "GeneratedValues::is_empty")]
    pub generated: GeneratedValues,
    /// True until a new member of a replicated service has joined the others, and so has their data.
    #[serde(default, rename = "empty", skip_serializing_if = "std::ops::Not::not")]
    pub is_empty: bool,
    /// The volumes on another agent to which the instance is being moved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_target: Option<Box<VolumeSet>>,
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
    /// Creates an empty set on a chosen agent.
    pub fn new(id: &str, instance: InstanceId, agent: AgentMetadata) -> Self {
        Self {
            id: id.to_owned(),
            instance,
            role: None,
            agent,
            volumes: Vec::new(),
            ports: Vec::new(),
            placed_at_ms: None,
            is_unused: false,
            member_list: None,
            generated: GeneratedValues::default(),
            is_empty: false,
            move_target: None,
            exists: false,
            obsolete: false,
            obsolete_at_ms: None,
        }
    }

    /// The id of the instance's reservation, which is also the prefix of its volume ids.
    pub fn reservation_id(&self) -> String {
        format!("{}.{}", self.instance, self.id)
    }

    pub fn generation(&self) -> Generation {
        Generation::of(&self.id)
    }

    /// Returns true if the target of a move exists, so that the instance must stop for the copy.
    pub fn awaits_copy(&self) -> bool {
        self.move_target.as_ref().is_some_and(|target| target.exists)
    }

    pub fn port(&self, name: &str) -> Option<u16> {
        self.ports.iter().find(|port| port.name == name).map(|port| port.port)
    }

    pub fn has_port_number(&self, number: u16) -> bool {
        self.ports.iter().any(|port| port.port == number)
    }

    /// Records ports in place of those with the same name or number.
    pub(crate) fn set_ports(&mut self, ports: Vec<PortAssignment>) {
        let is_replaced = |old: &PortAssignment| ports.iter().any(|new| new.name == old.name || new.port == old.port);
        self.ports.retain(|old| !is_replaced(old));
        self.ports.extend(ports);
    }

    /// Returns true if a task has run with these volumes.
    pub(crate) fn has_data(&self) -> bool {
        self.exists && self.placed_at_ms.is_none() && !self.volumes.is_empty()
    }

    /// The ports of a specification that the instance does not have yet.
    pub fn missing_ports<'a>(&'a self, spec: &'a ServiceSpec) -> impl Iterator<Item = &'a PortSpec> {
        spec.ports.iter().filter(|port| {
            let number = self.port(&port.name);
            number.is_none_or(|number| port.port != 0 && port.port != number)
        })
    }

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
    /// The size in MiB, including `growth`.
    pub size: f64,
    /// The MiB that were added while the volume was in use. They have a reservation of their own until the next launch.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub growth: f64,
    /// True if the volume was ever enlarged, so that its file system may be smaller than `size`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_grown: bool,
}

impl PersistentVolume {
    pub fn new(id: String, path: &str, size: f64) -> Self {
        Self {
            id,
            path: path.to_owned(),
            size,
            growth: 0.0,
            has_grown: false,
        }
    }

    /// The size in a specification, if that is larger.
    pub fn wanted_size(&self, spec: &ServiceSpec) -> Option<f64> {
        let size = spec.volume_size(&self.path)?;
        (size - self.size >= GROWTH_MIB_MIN).then_some(size)
    }
}

fn is_zero(amount: &f64) -> bool {
    *amount == 0.0
}

/// The volume sets of all instances.
#[derive(Clone, Debug, Default)]
pub struct VolumeSets {
    active: BTreeMap<InstanceId, VolumeSet>,
    obsolete: BTreeMap<String, VolumeSet>,
    /// Until this time the scheduler requests offers, in order to destroy obsolete volumes.
    needs_offers_until: Millis,
    /// The services whose member list may have changed in this step.
    pub(super) changed: BTreeSet<String>,
    /// The instances without a task whose agent timeout was suspended, because they waited for other members or
    /// services. The value is the end of that wait, or `None` while it lasts.
    holds: BTreeMap<InstanceId, Option<Millis>>,
    /// The instances whose data may be elsewhere than recorded, or is on an agent that is not lost. Their agent timeout
    /// is suspended too.
    pub(crate) disputed: BTreeSet<InstanceId>,
    /// The instances that need offers to grow their volumes, or to create the target of a move.
    changing: BTreeSet<InstanceId>,
    /// For each instance, the creation time of the latest generation that has become obsolete.
    retired: BTreeMap<InstanceId, Millis>,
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

    /// The sets of running or parked instances with a volume that is smaller than specified, and those whose move has no target
    /// volumes yet.
    pub fn changing(&self) -> impl Iterator<Item = &VolumeSet> {
        self.changing.iter().filter_map(|instance| self.of(instance))
    }

    /// Returns true if volumes were given up, or belong to an earlier generation than the instance's current one.
    pub fn is_superseded(&self, found: &VolumeSet) -> bool {
        let created_ms = found.generation().created_ms;
        self.obsolete.contains_key(&found.id)
            || match self.of(&found.instance) {
                Some(current) => found.id != current.id && found.generation() <= current.generation(),
                None => self.retired.get(&found.instance).is_some_and(|at| created_ms <= *at),
            }
    }

    /// The generation of new, empty volumes for an instance.
    pub fn next_generation(&self, now: Millis, instance: &InstanceId) -> Generation {
        let current = self.of(instance).map(|current| current.generation().created_ms);
        let latest = current.max(self.retired.get(instance).copied());
        Generation {
            created_ms: now.max(latest.map_or(0, |latest| latest + 1)),
            moves: 0,
        }
    }

    /// Returns true if an instance has volumes on an agent, and all of them are obsolete.
    pub(super) fn is_obsolete_on(&self, instance: &InstanceId, agent_id: Option<&str>) -> bool {
        let is_there = |set: &VolumeSet| set.instance == *instance && Some(set.agent.agent_id.as_str()) == agent_id;
        self.obsolete().any(is_there) && !self.of(instance).is_some_and(is_there)
    }

    /// Returns true if offers are needed to destroy, grow or move volumes.
    pub(super) fn request_offers(&self, now: Millis) -> bool {
        let destroys = now < self.needs_offers_until && self.obsolete.values().any(|volume_set| volume_set.exists);
        destroys || !self.changing.is_empty()
    }

    /// Finds the volumes that must grow or move. Returns true if there is a new one.
    pub(super) fn find_changing(&mut self, services: &BTreeMap<String, Service>) -> bool {
        let must_change = |volume_set: &&VolumeSet| {
            services.get(&volume_set.instance.service).is_some_and(|service| {
                let slot = service.slots.get(&volume_set.instance.index);
                if let Some(target) = &volume_set.move_target {
                    return slot.is_some() && !target.exists;
                }
                // An outdated instance grows its volumes when it restarts, unless the update is reverted.
                let stays = !service.removed
                    && slot.is_none_or(|slot| slot.version() == Some(service.instance_version) && !slot.killing);
                let mut volumes = volume_set.volumes.iter();
                stays && volume_set.exists && volumes.any(|volume| volume.wanted_size(&service.spec).is_some())
            })
        };
        let changing = self.active.values().filter(must_change);
        let changing = changing.map(|volume_set| volume_set.instance.clone()).collect();
        let before = std::mem::replace(&mut self.changing, changing);
        !self.changing.is_subset(&before)
    }

    /// Copies the ports of an instance's task to its volume set. If an older release launched the task, all ports are
    /// copied, and otherwise only those that match the specification. This is needed after the rollback of a port
    /// change: the set has the new port, and the old port is never offered because the task holds it.
    pub(super) fn adopt_ports(&mut self, service: &Service, index: u32, effects: &mut Vec<Effect>) {
        let Some(task) = service.slots.get(&index).and_then(|slot| slot.task.as_ref()) else {
            return;
        };
        let volume_set = self.active.get_mut(&task.instance);
        let Some(volume_set) = volume_set.filter(|set| set.agent.agent_id == task.agent.agent_id) else {
            return;
        };
        let fits = |used: &PortAssignment| {
            let mut ports = service.spec.ports.iter();
            ports.any(|port| port.name == used.name && (port.port == 0 || port.port == used.port))
        };
        let recorded = &mut volume_set.ports;
        let is_adopted = |used: &&PortAssignment| recorded.is_empty() || fits(used) && !recorded.contains(used);
        let adopted: Vec<PortAssignment> = task.ports.iter().filter(is_adopted).cloned().collect();
        if !adopted.is_empty() {
            volume_set.set_ports(adopted);
            effects.push(Effect::SaveVolumeSet(Box::new(volume_set.clone())));
        }
    }

    /// Notes that the member list of a service may have changed.
    pub(super) fn mark_members_changed(&mut self, service: &Service) {
        if service.places_all_before_launch() {
            self.changed.insert(service.spec.id.clone());
        }
    }

    /// Adds a new or recovered volume set. Of two sets of an instance, the earlier generation becomes obsolete.
    pub(super) fn insert(&mut self, now: Millis, volume_set: VolumeSet, effects: &mut Vec<Effect>) {
        if volume_set.obsolete && volume_set.obsolete_at_ms.is_some() {
            return self.insert_obsolete(now, volume_set);
        }
        let current = self.of(&volume_set.instance);
        if volume_set.obsolete || current.is_some_and(|current| volume_set.generation() < current.generation()) {
            return self.mark_set_obsolete(now, volume_set, effects);
        }
        self.changed.insert(volume_set.instance.service.clone());
        let previous = self.active.insert(volume_set.instance.clone(), volume_set.clone());
        if let Some(previous) = previous.filter(|previous| previous.id != volume_set.id) {
            self.mark_set_obsolete(now, previous, effects);
        }
    }

    /// Makes volumes that an agent has the instance's own. Those of the previous record are not destroyed.
    pub(super) fn adopt(&mut self, volume_set: VolumeSet, effects: &mut Vec<Effect>) {
        self.changed.insert(volume_set.instance.service.clone());
        let previous = self.active.insert(volume_set.instance.clone(), volume_set.clone());
        let replaced = previous.filter(|previous| previous.id != volume_set.id);
        effects.extend(replaced.map(|replaced| Effect::DeleteVolumeSet(replaced.id)));
        effects.extend([Effect::SaveVolumeSet(Box::new(volume_set)), Effect::Revive]);
    }

    /// Records that a new member has the data of the others.
    pub(super) fn mark_joined(&mut self, instance: &InstanceId, effects: &mut Vec<Effect>) {
        if let Some(volume_set) = self.active.get_mut(instance) {
            volume_set.is_empty = false;
            effects.push(Effect::SaveVolumeSet(Box::new(volume_set.clone())));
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
                self.changed.insert(volume_set.instance.service.clone());
                effects.push(Effect::SaveVolumeSet(Box::new(volume_set.clone())));
            }
        }
    }

    pub(super) fn mark_obsolete(&mut self, now: Millis, instance: &InstanceId, effects: &mut Vec<Effect>) {
        if let Some(volume_set) = self.active.remove(instance) {
            self.changed.insert(instance.service.clone());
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

    fn mark_set_obsolete(&mut self, now: Millis, mut volume_set: VolumeSet, effects: &mut Vec<Effect>) {
        if let Some(target) = volume_set.move_target.take()
            && self.of(&target.instance).is_none_or(|current| current.id != target.id)
        {
            self.mark_set_obsolete(now, *target, effects);
        }
        let volume_set = VolumeSet {
            obsolete: true,
            obsolete_at_ms: Some(now),
            ..volume_set
        };
        effects.push(Effect::SaveVolumeSet(Box::new(volume_set.clone())));
        effects.push(Effect::Revive);
        self.insert_obsolete(now, volume_set);
    }

    fn insert_obsolete(&mut self, now: Millis, volume_set: VolumeSet) {
        self.needs_offers_until = now + DESTROY_OFFERS_PERIOD;
        let retired = self.retired.entry(volume_set.instance.clone()).or_default();
        *retired = volume_set.generation().created_ms.max(*retired);
        self.obsolete.insert(volume_set.id.clone(), volume_set);
    }

    /// Cancels the moves whose target is obsolete.
    fn cancel_moves(&mut self, effects: &mut Vec<Effect>) {
        for volume_set in self.active.values_mut() {
            let target = &mut volume_set.move_target;
            if target
                .take_if(|target| self.obsolete.contains_key(&target.id))
                .is_some()
            {
                self.changed.insert(volume_set.instance.service.clone());
                effects.push(Effect::SaveVolumeSet(Box::new(volume_set.clone())));
            }
        }
    }

    pub(super) fn forget_destroyed(&mut self, id: &str, effects: &mut Vec<Effect>) {
        if self.obsolete.remove(id).is_some() {
            effects.push(Effect::DeleteVolumeSet(id.to_owned()));
        }
    }

    /// Marks volumes as obsolete if their instance is gone or their agent has timed out, and forgets expired obsolete
    /// ones. `knows_tasks` is false during recovery, when an instance without a task may still get one.
    pub(super) fn sweep(
        &mut self,
        now: Millis,
        services: &BTreeMap<String, Service>,
        knows_tasks: bool,
        effects: &mut Vec<Effect>,
    ) {
        let forgotten = self
            .obsolete
            .values()
            .filter(|volume_set| retention_expires_at(volume_set) <= now);
        let forgotten: Vec<String> = forgotten.map(|volume_set| volume_set.id.clone()).collect();
        for id in forgotten {
            self.forget_destroyed(&id, effects);
        }
        self.cancel_moves(effects);
        self.update_holds(now, services);
        let is_expired = |volume_set: &&VolumeSet| match services.get(&volume_set.instance.service) {
            Some(service) if service.is_frozen() => false,
            Some(service) => {
                knows_tasks && is_unneeded(service, volume_set) || self.has_timed_out(now, service, volume_set)
            }
            None => volume_set.volumes.is_empty(),
        };
        let expired = self
            .active
            .values()
            .filter(is_expired)
            .map(|volume_set| volume_set.instance.clone());
        let expired: Vec<InstanceId> = expired.collect();
        for instance in expired {
            let service = services.get(&instance.service);
            if !service.is_some_and(|service| service.holds_replacement(instance.index, self)) {
                self.mark_obsolete(now, &instance, effects);
            }
        }
    }

    /// Returns true if an instance has waited for the agent of its volumes for `replace_after_seconds`.
    pub(super) fn has_timed_out(&self, now: Millis, service: &Service, volume_set: &VolumeSet) -> bool {
        self.abandoned_at(service, volume_set).is_some_and(|at| at <= now)
    }

    /// The time of the next timer.
    pub(super) fn wake_at(&self, now: Millis, services: &BTreeMap<String, Service>) -> Option<Millis> {
        let abandon_times = self
            .active
            .values()
            .filter_map(|volume_set| self.abandoned_at(services.get(&volume_set.instance.service)?, volume_set));
        let offers_deadline = (!self.obsolete.is_empty()).then_some(self.needs_offers_until);
        let forgotten = self.obsolete.values().map(retention_expires_at);
        abandon_times
            .chain(offers_deadline)
            .chain(forgotten)
            .filter(|time| *time > now)
            .min()
    }

    fn update_holds(&mut self, now: Millis, services: &BTreeMap<String, Service>) {
        let holds = self.active.iter().filter_map(|(instance, volume_set)| {
            let service = services.get(&instance.service)?;
            if service.slots.get(&instance.index)?.task.is_some() {
                return None;
            }
            let until = if service.is_launch_blocked(volume_set) || self.disputed.contains(instance) {
                None
            } else {
                Some(self.holds.get(instance)?.unwrap_or(now))
            };
            Some((instance.clone(), until))
        });
        self.holds = holds.collect();
    }

    /// When an instance stops waiting for the agent of its volumes. A set that is only chosen can be abandoned at any
    /// time. Waiting for other members or services never costs an instance its volumes.
    fn abandoned_at(&self, service: &Service, volume_set: &VolumeSet) -> Option<Millis> {
        let default = volume_set.volumes.is_empty().then_some(AGENT_TIMEOUT);
        let timeout = replace_timeout(&service.spec)
            .or(default)
            .filter(|_| volume_set.exists)?;
        let Phase::Missing { due } = service.slots.get(&volume_set.instance.index)?.phase else {
            return None;
        };
        Some(match self.holds.get(&volume_set.instance) {
            Some(until) => due.max((*until)?).saturating_add(timeout.max(AGENT_TIMEOUT)),
            None if volume_set.volumes.is_empty() => due.saturating_add(timeout),
            None => due.saturating_add(timeout.max(AGENT_TIMEOUT)),
        })
    }
}

fn is_unneeded(service: &Service, volume_set: &VolumeSet) -> bool {
    let index = volume_set.instance.index;
    let surplus = !service.is_wanted(index) && !service.slots.contains_key(&index);
    if !volume_set.volumes.is_empty() {
        // The update that removed the instance, or that set the policy, may still be rolled back.
        let is_final = service.removed || service.rollout.state == super::RolloutState::Done;
        return surplus && is_final && service.spec.persistence.scale_down == ScaleDown::Delete;
    }
    let moves = !service.has_stable_identity() || service.must_evacuate(&volume_set.agent.agent_id);
    surplus || moves && !service.has_task(index)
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
