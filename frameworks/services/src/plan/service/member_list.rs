//! Preconditions of an instance's start: the placement of the other members, and the addresses of other services.
//!
//! An instance has a *stable identity* if it keeps its host and ports from task to task. Its [`VolumeSet`] records the
//! host and ports, even if the instance has no volumes. *Members* are instances that find each other through the
//! `{{members}}` placeholder. The *member list* has the identities of all desired instances. A running instance that
//! was launched with another list is outdated, so a rolling update replaces it.

use std::collections::BTreeSet;

use super::{Service, progress_timeout};
use crate::placeholders::{Member, References};
use crate::plan::volume_sets::{VolumeSet, VolumeSets};
use crate::plan::{InstanceId, Launch, Millis, Rollout, RolloutState, Slot};
use crate::spec::ServiceSpec;

/// The state of a service's references to its members and to other services.
#[derive(Clone, Debug, Default)]
pub(super) struct Dependencies {
    references: References,
    /// True while this service refers to another service's address that is not available yet.
    pub(super) awaits_address: bool,
    /// The members without a confirmed host and ports.
    unplaced: Vec<u32>,
    /// The placed members that have no host port yet for one of the ports in the service's specification.
    without_ports: Vec<u32>,
    /// The members that were launched with another member list.
    pub(super) stale: BTreeSet<u32>,
    /// During a scale-up by one, the [ordinal](Service::ordinal) of the new member.
    pub(super) added: Option<u32>,
    /// The tasks that must be replaced because they hold addresses that no longer exist.
    with_old_addresses: BTreeSet<String>,
    /// True once tasks of this version have been replaced for that reason.
    pub(super) follows_addresses: bool,
}

impl Dependencies {
    pub(super) fn of(spec: &ServiceSpec) -> Self {
        Self {
            references: spec.references(),
            ..Self::default()
        }
    }

    /// Returns true if an instance was launched with another member list, or with addresses that no longer exist.
    pub(super) fn is_outdated(&self, index: u32, slot: &Slot) -> bool {
        let task = slot.task.as_ref();
        self.stale.contains(&index) || task.is_some_and(|task| self.with_old_addresses.contains(&task.task_id))
    }
}

impl Service {
    pub fn references(&self) -> &References {
        &self.dependencies.references
    }

    /// Returns true if instances keep their host and ports.
    pub fn has_stable_identity(&self) -> bool {
        self.references().members || self.spec.is_stateful()
    }

    /// Returns true if all members are placed before any starts.
    pub fn places_all_before_launch(&self) -> bool {
        self.references().members || self.references().peers && self.spec.is_stateful()
    }

    /// Returns true while this service refers to another service's address that is not available yet.
    pub fn awaits_address(&self) -> bool {
        self.dependencies.awaits_address
    }

    /// The desired indices, without the surge instances of an update.
    pub fn member_indices(&self) -> impl Iterator<Item = u32> + use<> {
        self.index_ranges(0).iter()
    }

    /// The members that an instance waits for. An instance that has run before does not wait for new members, so that
    /// it can restart while a scale-up lacks capacity.
    pub fn awaited_members(&self, volume_set: Option<&VolumeSet>) -> &[u32] {
        // `placed_at_ms` is set only between an instance's placement and its first launch.
        let is_new = volume_set.is_none_or(|volume_set| volume_set.placed_at_ms.is_some());
        match is_new && !self.dependencies.unplaced.is_empty() {
            true => &self.dependencies.unplaced,
            false => &self.dependencies.without_ports,
        }
    }

    /// The [ordinal](Service::ordinal), host and ports of each placed member.
    pub fn member_list<'a>(&'a self, volume_sets: &'a VolumeSets) -> Vec<Member<'a>> {
        let members = self.member_indices().filter_map(|index| {
            let (agent, ports) = match self.identity(index, volume_sets) {
                Some(volume_set) => (&volume_set.agent, &volume_set.ports),
                None => {
                    let task = self.slots.get(&index)?.task.as_ref()?;
                    (&task.agent, &task.ports)
                }
            };
            Some((Self::ordinal(index), agent.hostname.as_str(), ports.as_slice()))
        });
        members.collect()
    }

    /// The digest of the member list, if the templates use it.
    pub fn member_list_digest(&self, volume_sets: &VolumeSets) -> Option<String> {
        (self.references().members).then(|| self.digest(&self.member_list(volume_sets)))
    }

    /// Hashes a member list with FNV-1a. The algorithm must never change, because digests are stored.
    fn digest(&self, members: &[Member<'_>]) -> String {
        let mut text = String::new();
        for (index, host, ports) in members {
            text.push_str(&format!("\n{index} {host}"));
            for name in self.spec.ports.iter().map(|port| &port.name) {
                let number = ports.iter().find(|port| port.name == *name).map_or(0, |port| port.port);
                text.push_str(&format!(" {number}"));
            }
        }
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, step))
    }

    /// The volume set of a member, once its placement is certain.
    fn identity<'a>(&self, index: u32, volume_sets: &'a VolumeSets) -> Option<&'a VolumeSet> {
        let volume_set = volume_sets.of(&InstanceId::new(&self.spec.id, index))?;
        (self.has_stable_identity() && (volume_set.exists || self.has_task(index))).then_some(volume_set)
    }

    /// Returns true if the instance has a task that has not terminated.
    pub fn has_task(&self, index: u32) -> bool {
        self.slots.get(&index).is_some_and(|slot| slot.task.is_some())
    }

    /// Applies a new specification.
    pub(super) fn update_references(&mut self) {
        let references = self.spec.references();
        // No instance may stop before the scheduler has resolved the new references.
        self.dependencies.awaits_address |=
            references.services != self.references().services && !references.services.is_empty();
        self.dependencies.references = references;
    }

    /// Re-evaluates the member list. Returns true if the set of members with an old list has changed.
    pub(in crate::plan) fn update_member_list(&mut self, now: Millis, volume_sets: &VolumeSets) -> bool {
        let (mut unplaced, mut without_ports, mut placed) = (Vec::new(), Vec::new(), Vec::new());
        for index in self.member_indices().take_while(|_| self.places_all_before_launch()) {
            match self.identity(index, volume_sets) {
                Some(set) if self.references().members && set.missing_ports(&self.spec).next().is_some() => {
                    without_ports.push(index);
                }
                Some(set) => placed.push(set),
                // It runs a version from before the service had stable identities, and gets one at its restart.
                None if self.has_task(index) => {}
                None => unplaced.push(index),
            }
        }
        let (mut stale, mut added) = (BTreeSet::new(), None);
        if self.references().members && placed.len() == self.desired() as usize {
            let members = self.member_list(volume_sets);
            let digest = Some(self.digest(&members));
            placed.retain(|volume_set| volume_set.member_list != digest);
            stale.extend(placed.iter().map(|volume_set| volume_set.instance.index));
            added = self.added_member(&members, &placed);
        }
        self.dependencies.added = added;
        (self.dependencies.unplaced, self.dependencies.without_ports) = (unplaced, without_ports);
        if stale == self.dependencies.stale {
            return false;
        }
        if !stale.is_subset(&self.dependencies.stale) {
            self.resume_rollout(now);
        }
        self.dependencies.stale = stale;
        self.rebuild_counters();
        true
    }

    /// The ordinal of the last member, if the `stale` members lack only that one. With several added members, a
    /// majority of the old list and a majority of the new list need not overlap, so both could accept writes.
    fn added_member(&self, members: &[Member<'_>], stale: &[&VolumeSet]) -> Option<u32> {
        let (last, others) = members.split_last()?;
        let old_list = Some(self.digest(others));
        let is_added = !stale.is_empty() && stale.iter().all(|volume_set| volume_set.member_list == old_list);
        is_added.then_some(last.0)
    }

    /// Resumes an update that paused while a new member could not be placed. An update to a new version stays paused.
    fn resume_rollout(&mut self, now: Millis) {
        let mut versions = self.slots.values().filter_map(|slot| slot.version());
        let is_paused = matches!(self.rollout.state, RolloutState::Failed { .. });
        if is_paused && versions.all(|version| version == self.instance_version) {
            self.rollout = Rollout::begin(now, progress_timeout(&self.spec), self.rollout.rollback.take());
        }
    }

    /// The tasks that are being replaced because they hold addresses that no longer exist.
    pub fn tasks_with_old_addresses(&self) -> &BTreeSet<String> {
        &self.dependencies.with_old_addresses
    }

    pub(in crate::plan) fn set_old_addresses(&mut self, now: Millis, task_ids: BTreeSet<String>) {
        if !task_ids.is_subset(&self.dependencies.with_old_addresses) {
            self.dependencies.follows_addresses = true;
            self.resume_rollout(now);
        }
        self.dependencies.with_old_addresses = task_ids;
        self.rebuild_counters();
    }

    /// Copies the addresses of a launch to the instance's task.
    pub(in crate::plan) fn assume_addresses(&mut self, launch: &Launch) {
        let slot = self.slots.get_mut(&launch.instance.index);
        if let Some(task) = slot.and_then(|slot| slot.task.as_mut()) {
            task.addresses.clone_from(&launch.addresses);
        }
    }

    pub(in crate::plan) fn set_awaits_address(&mut self, awaits: bool) {
        self.dependencies.awaits_address = awaits;
        // Missing instances request offers again.
        self.rebuild_counters();
    }

    /// Returns true if an instance without a task waits for something other than its agent.
    pub(in crate::plan) fn is_launch_blocked(&self, volume_set: &VolumeSet) -> bool {
        let summary = self.counters.summaries.get(&volume_set.instance.index);
        let is_launchable = summary.is_some_and(|summary| summary.missing.is_some());
        !is_launchable || self.awaits_address() || !self.awaited_members(Some(volume_set)).is_empty()
    }

    /// Returns true if instances must leave the agent.
    pub(in crate::plan) fn must_evacuate(&self, agent_id: &str) -> bool {
        self.draining.contains(agent_id) || self.stops.evacuates(agent_id)
    }
}

#[cfg(test)]
mod tests;
