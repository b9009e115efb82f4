//! The reconciliation state machine: decides which instances to launch, which tasks to kill, and when to wake up next.
//!
//! The state machine is pure: time is an argument, randomness is seeded, and there is no I/O. A [`Slot`] is the state
//! of one instance index. A service has one slot for each desired instance, and some extra slots during a rolling
//! update. A slot has at most one non-terminal task, so the instance limit is never exceeded. The life cycle of a slot:
//!
//! ```text
//!            launched              running             exited or lost
//!  missing ----------> starting ----------> running ------------------> missing (with backoff)
//!     ^                                        |
//!     |  unreachable timeout: abandoned        v
//!     +----------------------------------- unreachable <-> running
//! ```
//!
//! A task is *abandoned* when the scheduler stops waiting for its unreachable agent and replaces it. If an abandoned
//! task returns, it is killed, unless its slot is still empty: then it is adopted, with its last check results.
//! [`agent_outage`] handles unresponsive agents, [`rollout`] rolling updates, and [`restart_backoff`] the restart
//! backoff.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::agent_metadata::AgentsById;
use crate::per_agent::AgentList;
use crate::spec::{ScaleDown, ServiceSpec};
use crate::tracked_map::TrackedMap;

pub mod agent_outage;
mod blue_green;
mod counters;
mod freezing;
mod generation;
mod instance;
pub mod min_ready;
pub mod restart_backoff;
pub mod rollout;
mod service;
mod slot;
mod stop_request;
mod suspect_agent;
mod task_group;
pub mod volume_sets;

pub use blue_green::SECOND_SIDE_START;
pub use generation::Generation;
pub use instance::{CheckResults, InstanceId, Launch, LaunchedSidecar, Millis, ReadinessGates};
pub use rollout::{Rollout, RolloutState};
pub use service::{Failure, Gate, READINESS_TIMEOUT, Service, StartHold, StopBlocker, StopCause, Voters};
pub use slot::{Phase, Slot};
pub use stop_request::{InstanceAction, StopRequest};
pub use task_group::TaskGroup;

pub use crate::agent_metadata::PortAssignment;

use agent_outage::{AgentLiveness, Outage, OutageDetector};
use proffer_sdk::agent_avoidance::{AgentAvoidance, Suitability};
use proffer_sdk::restart_backoff::Jitter;
use slot::AbandonedTask;
use volume_sets::{VolumeSet, VolumeSets};

/// An input of the state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// A service was created or updated.
    Put(Box<DesiredService>),
    /// The autoscaler changed the number of instances.
    Scaled { service: String, instances: u32 },
    /// The agents of the cluster; `None` once no service with `instances: per-agent` needs the list.
    Agents(Option<Arc<AgentList>>),
    /// A service was removed.
    Remove(String),
    /// A previous scheduler launched this task, and had not seen it terminate.
    Recovered(Launch),
    /// The ids of the services whose tasks must neither start nor stop. Some may not exist.
    Frozen(BTreeSet<String>),
    /// A task of a frozen service runs in place of the recorded one, or has another version than recorded.
    Found(Launch),
    /// The instances whose data may be elsewhere than recorded, or is on an agent that is not lost.
    Disputed(BTreeSet<InstanceId>),
    /// An agent is being drained.
    Drain(String),
    /// An agent is no longer being drained.
    Undrain(String),
    /// The tasks on draining agents that the scheduler, not the agent, must stop.
    DrainedTasks(BTreeSet<String>),
    /// The stored requests to restart or replace instances. Must follow the recovery of launches and volumes.
    StopRequests {
        service: String,
        requests: Vec<StopRequest>,
    },
    /// The [`Gate`] with this serial number has passed. A gate is a command that must succeed before an instance stops.
    GatePassed { service: String, serial: u64 },
    /// That gate has found that the new version cannot work.
    GateRejected {
        service: String,
        serial: u64,
        reason: String,
    },
    /// The successor of this task has room.
    RoomSecured { service: String, task_id: String },
    /// An agent is killing or has killed this task, perhaps for a previous scheduler.
    Killing(String),
    /// The existing or planned persistent volumes of an instance.
    VolumeSet(Box<VolumeSet>),
    /// An agent has volumes that belong to an instance, and that its record lacks or places elsewhere.
    Adopted(Box<VolumeSet>),
    /// The obsolete persistent volumes with this [`VolumeSet`] id were destroyed.
    Destroyed(String),
    /// A service's restart count from previous schedulers.
    Restarted { service: String, restarts: u64 },
    /// The switch of traffic to the new version in a blue-green update was stored.
    Switched {
        service: String,
        /// The first instance index of the version that now gets traffic.
        base: u32,
    },
    /// Tasks are being launched for instances that had none.
    Launched(Vec<Launch>),
    /// A task status update.
    Task(TaskUpdate),
    /// Services that began (true) or ceased (false) to wait for the address of another service.
    AwaitsAddress(BTreeMap<String, bool>),
    /// The tasks of a service that must be replaced, because they hold addresses that no longer exist.
    OldAddresses {
        service: String,
        task_ids: BTreeSet<String>,
    },
    /// Current launches, with assumed addresses in place of those that were not recorded.
    AddressesAssumed(Vec<Launch>),
    /// The liveness of the agents that have instances.
    AgentLiveness(AgentLiveness),
    /// The scheduler was disconnected or stalled for this long. The time does not count towards any timeout.
    Stalled(Millis),
    /// Time has passed.
    Tick,
}

/// The desired state of a service.
#[derive(Clone, Debug)]
pub struct DesiredService {
    pub spec: ServiceSpec,
    /// Its version, which grows with every change.
    pub version: u64,
    /// The last version that changed more than the number of instances.
    pub instance_version: u64,
    /// The reason for an automatic rollback.
    pub rollback_reason: Option<String>,
    /// The first index of the instances that get traffic. Blue-green updates alternate it between two values.
    pub base: u32,
    /// True if the instances have the same definition as in the last version that became fully ready. The update then
    /// skips the `min_ready_seconds` wait.
    pub is_stable: bool,
    /// True if its instances do not fit in the places of those that they replace.
    pub needs_room: bool,
}

impl DesiredService {
    fn rollback(&self) -> Option<rollout::Rollback> {
        let (version, reason) = (self.version, self.rollback_reason.clone()?);
        Some(rollout::Rollback { version, reason })
    }
}

/// A task status update, reduced to what the state machine needs.
#[derive(Clone, Debug)]
pub struct TaskUpdate {
    pub task_id: String,
    /// The agent, if reported.
    pub agent_id: Option<String>,
    pub state: ObservedState,
    /// The check results, if reported.
    pub checks: CheckResults,
    /// The status message.
    pub message: String,
    /// The image digest, if reported.
    pub image: Option<String>,
    /// The container's addresses in networks without host port mappings.
    pub addresses: Vec<IpAddr>,
}

impl TaskUpdate {
    /// Returns true if the task has terminated.
    pub fn is_terminal(&self) -> bool {
        self.state.is_terminal()
    }
}

/// A simplified task state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedState {
    /// Staging or starting.
    Starting,
    Running,
    /// Its agent is unreachable; the task may still be running.
    Unreachable,
    /// It exited, failed or was killed.
    Ended,
    /// It was lost or never started, through no fault of its own.
    Lost,
}

impl ObservedState {
    /// Returns true for a terminal state.
    pub fn is_terminal(self) -> bool {
        matches!(self, Self::Ended | Self::Lost)
    }
}

/// An action for the scheduler to carry out.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Kill a task.
    Kill {
        task_id: String,
        /// The grace period after SIGTERM.
        grace_ms: u64,
        /// The delay before the kill, so that clients can stop using the instance.
        drain_ms: u64,
    },
    /// More instances are missing: revive offers.
    Revive,
    /// No instance is missing: suppress offers.
    Suppress,
    /// Delete the stored launch of a terminated task.
    Forget(String),
    /// Store a blue-green switch before it takes effect.
    Switch {
        service: String,
        /// The first index of the side with the new version.
        base: u32,
    },
    /// Store a changed volume set.
    SaveVolumeSet(Box<VolumeSet>),
    /// Store changed launches.
    SaveLaunches(Vec<Launch>),
    /// Delete a stored volume set.
    DeleteVolumeSet(String),
    /// An instance is being replaced. Emitted before its task is forgotten.
    Restarted {
        service: String,
        /// The service's new restart count.
        restarts: u64,
    },
    /// The last task of a removed service terminated.
    Removed(String),
    /// An update is complete.
    Completed { service: String, version: u64 },
    /// An update of a service has failed.
    Failed {
        service: String,
        /// Why it failed.
        reason: String,
        /// True if the failed update was itself a rollback.
        is_rollback: bool,
    },
}

/// The state of all services.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The marked services are the *active* ones. The others are at rest: only an input for them changes them.
    services: TrackedMap<Service>,
    /// Abandoned tasks on unreachable agents.
    abandoned: BTreeMap<String, (Launch, CheckResults)>,
    /// Tasks without a slot that are being killed.
    orphans: BTreeSet<String>,
    frozen: BTreeSet<String>,
    volume_sets: VolumeSets,
    /// Agents that are being drained.
    draining: BTreeSet<String>,
    /// All agents, while a per-agent service exists.
    agents: Option<Arc<AgentList>>,
    outage_detector: OutageDetector,
    /// The agents that have recently reconnected, and those on which instances have failed.
    avoidance: AgentAvoidance,
    suppressed: bool,
    jitter: Jitter,
}

impl Plan {
    /// Creates an empty plan. Equal seeds give equal backoff delays.
    pub fn new(seed: u64) -> Self {
        Self {
            services: TrackedMap::new(BTreeMap::new()),
            abandoned: BTreeMap::new(),
            orphans: BTreeSet::new(),
            frozen: BTreeSet::new(),
            volume_sets: VolumeSets::default(),
            draining: BTreeSet::new(),
            agents: None,
            outage_detector: OutageDetector::default(),
            avoidance: AgentAvoidance::default(),
            suppressed: false,
            jitter: Jitter::new(seed),
        }
    }

    pub fn services(&self) -> &BTreeMap<String, Service> {
        &self.services
    }

    /// The services that have changed since the last publication, or that were not at rest then.
    pub(crate) fn active(&self) -> impl Iterator<Item = &Service> {
        self.services.iter_marked().map(|(_, service)| service)
    }

    /// Their ids, and those of the services that were deleted since then.
    pub(crate) fn active_ids(&mut self) -> &mut BTreeSet<String> {
        &mut self.services.marked
    }

    /// Returns true if a service has no timer, and depends on neither volumes nor other services.
    pub(crate) fn is_self_contained(&self, now: Millis, id: &str) -> bool {
        let service = &self.services[id];
        let references = service.references();
        let has_references = !references.services.is_empty() || !references.held.is_empty();
        let has_members = service.has_stable_identity() || service.spec.members.is_some();
        let has_volumes = self.volume_sets.of_service(id).next().is_some();
        !has_references && !has_members && !has_volumes && service.wake_at(now).is_none()
    }

    /// The slot of an instance, if its main task is `main`.
    pub fn slot_of(&self, instance: &InstanceId, main: &str) -> Option<&Slot> {
        let slot = self.services.get(&instance.service)?.slots.get(&instance.index)?;
        (slot.task.as_ref()?.task_id == main).then_some(slot)
    }

    /// All agents, while a per-agent service exists.
    pub fn agents(&self) -> Option<&AgentList> {
        self.agents.as_deref()
    }

    /// The agents that are being drained.
    pub fn draining(&self) -> &BTreeSet<String> {
        &self.draining
    }

    /// The current outage, if most agents with instances are unresponsive.
    pub fn outage(&self) -> Option<&Outage> {
        self.outage_detector.outage()
    }

    /// Returns true if an agent is or recently was unresponsive. New instances prefer other agents.
    pub fn is_suspect(&self, now: Millis, agent_id: &str) -> bool {
        self.outage_detector.is_unresponsive(agent_id) || self.avoidance.is_unresponsive(now, agent_id)
    }

    /// Returns true if a service's instances prefer other agents, because one has recently failed on this one. The
    /// agent is never excluded, since the restart backoff already limits the retries.
    pub fn avoids(&self, now: Millis, service: &str, agent_id: &str) -> bool {
        self.avoidance.suitability(now, service, agent_id) != Suitability::Preferred
    }

    /// Returns true if an instance is missing, or volumes need offers.
    pub fn needs_offers(&self) -> bool {
        !self.suppressed
    }

    /// Handles the updates whose instances find no room. Returns true if a tick must follow.
    pub(crate) fn handle_lack_of_room(
        &mut self,
        now: Millis,
        fits_in_place: impl Fn(&ServiceSpec) -> bool,
        has_dead_address: impl Fn(&str) -> bool,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let mut is_changed = false;
        self.services.for_each_marked(|service| {
            is_changed |=
                !service.is_frozen() && service.handle_lack_of_room(now, &fits_in_place, &has_dead_address, effects);
        });
        is_changed
    }

    /// Returns true if the agent has an instance that is not being killed. Per-agent instances do not count.
    pub fn uses(&self, agent_id: &str) -> bool {
        let services = self.services.values().filter(|service| !service.spec.per_agent);
        let slots = services.flat_map(|service| service.slots.values());
        let mut staying = slots.filter(|slot| !slot.is_terminating());
        staying.any(|slot| slot.task.as_ref().and_then(|task| task.agent_id()) == Some(agent_id))
    }

    /// The launches of all non-terminal tasks.
    pub fn launches(&self) -> impl Iterator<Item = &Launch> {
        let slots = self.services.values().flat_map(|service| service.slots.values());
        let abandoned = self.abandoned.values().map(|(launch, _)| launch);
        slots.filter_map(|slot| slot.task.as_ref()).chain(abandoned)
    }

    /// The persistent volumes of all instances.
    pub fn volume_sets(&self) -> &VolumeSets {
        &self.volume_sets
    }

    /// The instances that may be launched now.
    pub fn desired(&self, now: Millis) -> impl Iterator<Item = InstanceId> + '_ {
        self.services
            .iter()
            .flat_map(move |(id, service)| service.missing(now).map(|index| InstanceId::new(id, index)))
    }

    /// The time of the next timer.
    pub fn wake_at(&self, now: Millis) -> Option<Millis> {
        let services = self.active().filter_map(|service| service.wake_at(now));
        let settles = self.outage_detector.wake_at().filter(|time| *time > now);
        services
            .chain(self.volume_sets.wake_at(now, &self.services))
            .chain(settles)
            .min()
    }

    /// Applies one input, and appends the resulting effects in execution order.
    pub fn step(&mut self, now: Millis, input: Input, effects: &mut Vec<Effect>) {
        // A recovery reports volumes before tasks, so an instance that seems to have no task may still get one.
        let knows_tasks = !matches!(input, Input::VolumeSet(_) | Input::Recovered(_));
        match input {
            Input::Put(desired) => self.apply_desired(now, *desired, effects),
            Input::Scaled { service: id, instances } => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.scale(instances);
                    self.reconcile_all_slots(now, &id, effects);
                }
            }
            Input::Agents(agents) => {
                self.agents = agents;
                for service in self.services.values_mut() {
                    service.apply_agents(now, self.agents.as_deref());
                }
                self.reconcile_matching(now, |spec| spec.per_agent, effects);
            }
            Input::Remove(id) => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.removed = true;
                    self.reconcile_all_slots(now, &id, effects);
                }
            }
            Input::Recovered(launch) => {
                let instance = launch.instance.clone();
                self.assign_launch(now, launch, false, effects);
                if let Some(service) = self.services.get(&instance.service) {
                    self.volume_sets.adopt_ports(service, instance.index, effects);
                }
            }
            Input::Frozen(ids) => self.set_frozen(now, ids, effects),
            Input::Found(launch) => self.adopt_launch(now, launch, effects),
            Input::Disputed(instances) => self.volume_sets.disputed = instances,
            Input::AwaitsAddress(changes) => {
                for (id, awaits) in changes {
                    if let Some(service) = self.services.get_mut(&id) {
                        service.set_awaits_address(awaits);
                        self.advance_rollout(now, &id, effects);
                    }
                }
            }
            Input::VolumeSet(volume_set) => self.volume_sets.insert(now, *volume_set, effects),
            Input::Adopted(volume_set) => self.adopt_volumes(*volume_set, effects),
            Input::OldAddresses { service: id, task_ids } => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.set_old_addresses(now, task_ids);
                    self.reconcile_all_slots(now, &id, effects);
                }
            }
            Input::AddressesAssumed(launches) => {
                for launch in &launches {
                    if let Some(service) = self.services.get_mut(&launch.instance.service) {
                        service.assume_addresses(launch);
                    }
                }
                effects.push(Effect::SaveLaunches(launches));
            }
            Input::Drain(agent_id) => {
                if self.draining.insert(agent_id) {
                    self.apply_draining(now, effects);
                }
            }
            Input::Undrain(agent_id) => {
                if self.draining.remove(&agent_id) {
                    self.apply_draining(now, effects);
                }
            }
            Input::DrainedTasks(task_ids) => {
                let services = self.services.iter_mut();
                let changed =
                    services.filter_map(|(id, service)| service.set_drained_tasks(&task_ids).then(|| id.clone()));
                for id in changed.collect::<Vec<_>>() {
                    self.reconcile_all_slots(now, &id, effects);
                }
            }
            Input::StopRequests { service: id, requests } => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.set_stop_requests(requests);
                    self.advance_rollout(now, &id, effects);
                }
            }
            Input::GatePassed { service: id, serial } => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.pass_gate(serial);
                    self.advance_rollout(now, &id, effects);
                }
            }
            Input::GateRejected {
                service: id,
                serial,
                reason,
            } => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.reject_update(serial, &reason);
                    self.advance_rollout(now, &id, effects);
                }
            }
            Input::RoomSecured { service: id, task_id } => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.secure_room(task_id);
                    self.advance_rollout(now, &id, effects);
                }
            }
            Input::Killing(task_id) => {
                if let Some((instance, main)) = InstanceId::from_group_task_id(&task_id)
                    && let Some(service) = self.services.get_mut(&instance.service)
                    && main == task_id
                {
                    service.record_killing(instance.index, main);
                }
            }
            Input::Switched { service: id, base } => {
                if let Some(service) = self.services.get_mut(&id) {
                    service.complete_switch(now, base);
                    self.reconcile_all_slots(now, &id, effects);
                }
            }
            Input::Destroyed(id) => self.volume_sets.forget_destroyed(&id, effects),
            Input::Restarted { service, restarts } => {
                if let Some(service) = self.services.get_mut(&service) {
                    service.restarts = restarts;
                }
            }
            Input::Launched(launches) => {
                for launch in launches {
                    self.assign_launch(now, launch, true, effects);
                }
            }
            Input::Task(update) => {
                let agent_id = update.agent_id.as_deref().unwrap_or_default();
                let changes = match update.state {
                    _ if agent_id.is_empty() => false,
                    ObservedState::Unreachable => self.outage_detector.mark_unreachable(now, agent_id),
                    ObservedState::Starting | ObservedState::Running => {
                        let has_returned = self.outage_detector.mark_reachable(agent_id);
                        if has_returned {
                            self.avoidance.record_unresponsive(now, agent_id);
                        }
                        has_returned
                    }
                    ObservedState::Ended | ObservedState::Lost => false,
                };
                if changes {
                    self.apply_liveness(now, effects);
                }
                self.on_task_update(now, update, effects);
            }
            Input::AgentLiveness(liveness) => {
                for agent_id in self.outage_detector.record_liveness(liveness) {
                    self.avoidance.record_unresponsive(now, &agent_id);
                }
                self.apply_liveness(now, effects);
            }
            Input::Stalled(gap) => {
                for service in self.services.values_mut() {
                    service.postpone(now, gap);
                }
                self.outage_detector.postpone(gap);
                self.apply_liveness(now, effects);
            }
            Input::Tick => {
                if self.outage_detector.wake_at().is_some_and(|time| time <= now) {
                    self.apply_liveness(now, effects);
                }
                for id in self.services.marked.clone() {
                    self.reconcile_due_slots(now, &id, effects);
                }
            }
        }
        self.update_member_lists(now, effects);
        self.volume_sets.sweep(now, &self.services, knows_tasks, effects);
        self.update_member_lists(now, effects);
        self.request_offers(now, effects);
    }

    /// Updates the host names and attributes of agents, which may change when an agent restarts. Emits effects only for
    /// changes.
    pub fn refresh(&mut self, agents: &AgentsById, effects: &mut Vec<Effect>) {
        let mut moved = Vec::new();
        self.services.change_some(|service| {
            let before = moved.len();
            service.refresh(agents, &mut moved);
            moved.len() > before
        });
        if !moved.is_empty() {
            effects.push(Effect::SaveLaunches(moved));
        }
        self.volume_sets.refresh(agents, effects);
    }

    fn update_member_lists(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        for id in std::mem::take(&mut self.volume_sets.changed) {
            if let Some(service) = self.services.get_mut(&id)
                && service.update_member_list(now, &self.volume_sets) | service.update_start_holds(&self.volume_sets)
            {
                self.advance_rollout(now, &id, effects);
            }
        }
    }

    /// Records adopted volumes, and kills a task of the instance that runs with others.
    fn adopt_volumes(&mut self, volume_set: VolumeSet, effects: &mut Vec<Effect>) {
        let InstanceId { service, index } = &volume_set.instance.clone();
        if let Some(service) = self.services.get_mut(service)
            && service.slots.get(index).and_then(Slot::agent_id) != Some(&volume_set.agent.agent_id)
        {
            service.kill(*index, effects);
        }
        self.volume_sets.adopt(volume_set, effects);
        if let Some(service) = self.services.get(service) {
            self.volume_sets.adopt_ports(service, *index, effects);
        }
    }

    /// Applies changes in agent liveness to all services.
    fn apply_liveness(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let slots = self.services.values().flat_map(|service| service.slots.values());
        let with_instances = slots.filter_map(Slot::agent_id).collect();
        if !self.outage_detector.evaluate(now, &with_instances) {
            return;
        }
        for service in self.services.values_mut() {
            service.apply_liveness(self.outage_detector.unresponsive());
        }
        self.reconcile_matching(now, |_| true, effects);
    }

    /// Applies the set of draining agents to all services.
    fn apply_draining(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        for service in self.services.values_mut() {
            service.apply_draining(&self.draining);
        }
        self.reconcile_matching(now, |_| true, effects);
    }

    fn apply_desired(&mut self, now: Millis, desired: DesiredService, effects: &mut Vec<Effect>) {
        let id = desired.spec.id.clone();
        let current = self.services.get(&id).map(|service| service.instance_version);
        if current.is_some_and(|current| current != desired.instance_version) {
            self.avoidance.retain_workloads(|other| other != id);
        }
        match self.services.get_mut(&id) {
            Some(service) => service.apply_desired(now, desired),
            None => drop(self.services.insert(id.clone(), Service::new(now, &desired))),
        }
        if let Some(service) = self.services.get_mut(&id) {
            service.frozen_at = self.frozen.contains(&id).then_some(now);
            service.apply_agents(now, self.agents.as_deref());
            service.apply_draining(&self.draining);
            service.apply_liveness(self.outage_detector.unresponsive());
            for index in service.slots.keys() {
                self.volume_sets.adopt_ports(service, *index, effects);
            }
            service.update_member_list(now, &self.volume_sets);
        }
        self.reconcile_all_slots(now, &id, effects);
    }

    fn assign_launch(&mut self, now: Millis, launch: Launch, is_reconciled: bool, effects: &mut Vec<Effect>) {
        let instance = launch.instance.clone();
        let refused = match self.services.get_mut(&instance.service) {
            Some(service) => {
                self.volume_sets.mark_members_changed(service);
                service.assign_launch(now, launch, is_reconciled)
            }
            None => Some(launch),
        };
        if let Some(service) = self.services.get_mut(&instance.service)
            && !service.indices().contains(instance.index)
        {
            service.reconcile_slot(now, instance.index, effects);
        }
        if let Some(launch) = refused {
            self.kill_orphans(&launch, effects);
        }
    }

    fn on_task_update(&mut self, now: Millis, update: TaskUpdate, effects: &mut Vec<Effect>) {
        let task_id = update.task_id.clone();
        let Some((instance, main)) = InstanceId::from_group_task_id(&task_id) else {
            return match update.is_terminal() {
                true => self.forget(&task_id, effects),
                false => self.kill_orphan(&task_id, effects),
            };
        };
        let task = self.slot_of(&instance, main).and_then(|slot| slot.task.as_ref());
        if task.is_some_and(|task| task_id == main || task.sidecar(&task_id).is_some()) {
            return self.apply_update(now, &instance, update, effects);
        }
        match update.state {
            ObservedState::Ended | ObservedState::Lost => self.on_orphan_terminated(main, &task_id, effects),
            ObservedState::Unreachable => {}
            ObservedState::Starting | ObservedState::Running => {
                self.adopt_or_kill(now, &instance, main, update, effects)
            }
        }
    }

    /// Handles an update of a task that has a slot.
    fn apply_update(&mut self, now: Millis, instance: &InstanceId, update: TaskUpdate, effects: &mut Vec<Effect>) {
        let Some(service) = self.services.get_mut(&instance.service) else {
            return;
        };
        let slot = service.slots.get(&instance.index);
        let task = slot.and_then(|slot| slot.task.as_ref());
        let agent_id = task.and_then(|task| task.agent_id()).map(str::to_owned);
        let main = task.map(|task| task.task_id.clone()).unwrap_or_default();
        let outcome = service.apply_update(now, instance.index, update, &mut self.jitter);
        let grace_ms = millis(service.spec.kill_grace_seconds);
        if let Some(agent_id) = agent_id.as_ref().filter(|_| outcome.has_failed_early) {
            self.avoidance.record_failure(now, &instance.service, agent_id);
        }
        if let Some(agent_id) = agent_id.filter(|_| outcome.is_running) {
            self.volume_sets.confirm_exists(instance, &agent_id, effects);
        }
        effects.extend(outcome.tasks_to_kill.into_iter().map(|task_id| Effect::Kill {
            task_id,
            grace_ms,
            drain_ms: 0,
        }));
        if outcome.is_restart {
            effects.push(service.restart_effect());
        }
        if outcome.has_terminated {
            self.volume_sets.mark_members_changed(service);
            effects.push(Effect::Forget(main));
        }
        self.reconcile_slot(now, instance, effects);
    }

    /// Handles a live task without a slot: adopts it if its slot is empty, and kills it otherwise.
    fn adopt_or_kill(
        &mut self,
        now: Millis,
        instance: &InstanceId,
        main: &str,
        update: TaskUpdate,
        effects: &mut Vec<Effect>,
    ) {
        if self.frozen.contains(&instance.service) && !self.abandoned.contains_key(main) {
            return;
        }
        // A task whose volumes were given up would run on data that is about to be destroyed.
        let has_lost_volumes = self.volume_sets.is_obsolete_on(instance, update.agent_id.as_deref());
        let service = self.services.get_mut(&instance.service);
        let free = service.filter(|service| {
            let slot = service.slots.get(&instance.index);
            let vacant = slot.is_some_and(|slot| slot.task.is_none());
            let is_orphan = self.orphans.contains(&update.task_id) || self.orphans.contains(main);
            let is_parked = slot.is_none() && service.is_parked(instance.index);
            (vacant && service.is_wanted(instance.index) || is_parked) && !is_orphan && !has_lost_volumes
        });
        let abandoned = self.abandoned.remove(main);
        let pinned = self.volume_sets.of(instance);
        let pinned = pinned.filter(|set| Some(&set.agent.agent_id) == update.agent_id.as_ref());
        // A launch cannot be rebuilt from a sidecar's id alone, nor without its ports, which discovery needs.
        let can_rebuild = |spec: &ServiceSpec| {
            let has_ports = pinned.map_or(spec.ports.is_empty(), |set| set.missing_ports(spec).next().is_none());
            main == update.task_id && has_ports
        };
        let Some(service) = free.filter(|service| abandoned.is_some() || can_rebuild(&service.spec)) else {
            return match abandoned {
                Some((launch, _)) => self.kill_orphans(&launch, effects),
                None => self.kill_orphan(&update.task_id, effects),
            };
        };
        let version = service.instance_version;
        let (launch, checks) = abandoned.unwrap_or_else(|| {
            let mut launch = Launch {
                sidecars: LaunchedSidecar::all_of(&service.spec),
                ..Launch::unknown(main, instance.clone(), version, update.agent_id.clone())
            };
            if let Some(pinned) = pinned {
                let ports = service.spec.ports.iter();
                let ports = ports.filter_map(|port| pinned.ports.iter().find(|kept| kept.name == port.name));
                (launch.agent, launch.ports) = (pinned.agent.clone(), ports.cloned().collect());
            }
            (launch, CheckResults::default())
        });
        match service.assign_launch(now, launch, true) {
            None => {
                service.restore_checks(instance.index, checks);
                self.apply_update(now, instance, update, effects);
            }
            Some(launch) => self.kill_orphans(&launch, effects),
        }
    }

    /// Handles the termination of a task without a slot. If its instance was abandoned, the other tasks of the instance
    /// are killed.
    fn on_orphan_terminated(&mut self, main: &str, task_id: &str, effects: &mut Vec<Effect>) {
        if let Some((mut launch, checks)) = self.abandoned.remove(main) {
            let sidecar = launch.sidecar(task_id).cloned();
            launch.sidecars.retain(|other| Some(other) != sidecar.as_ref());
            if sidecar.is_some_and(|sidecar| sidecar.optional) {
                self.abandoned.insert(main.to_owned(), (launch, checks));
            } else {
                let others: Vec<String> = launch.task_ids().filter(|other| other != task_id).collect();
                others.iter().for_each(|other| self.kill_orphan(other, effects));
            }
        }
        self.forget(task_id, effects);
    }

    fn kill_orphans(&mut self, launch: &Launch, effects: &mut Vec<Effect>) {
        for task_id in launch.task_ids() {
            self.kill_orphan(&task_id, effects);
        }
    }

    fn kill_orphan(&mut self, task_id: &str, effects: &mut Vec<Effect>) {
        let is_frozen = task_id
            .split_once('.')
            .is_some_and(|(service, _)| self.frozen.contains(service));
        if !is_frozen && self.orphans.insert(task_id.to_owned()) {
            effects.push(Effect::Kill {
                task_id: task_id.to_owned(),
                grace_ms: 5_000,
                drain_ms: 0,
            });
        }
    }

    fn forget(&mut self, task_id: &str, effects: &mut Vec<Effect>) {
        self.orphans.remove(task_id);
        effects.push(Effect::Forget(task_id.to_owned()));
    }

    /// Reconciles one slot and advances the update.
    fn reconcile_slot(&mut self, now: Millis, instance: &InstanceId, effects: &mut Vec<Effect>) {
        if let Some(service) = self.services.get_mut(&instance.service) {
            let abandoned = service.reconcile_slot(now, instance.index, effects);
            self.abandon(abandoned, effects);
            self.advance_rollout(now, &instance.service, effects);
        }
    }

    /// Reconciles the slots whose timers have expired.
    fn reconcile_due_slots(&mut self, now: Millis, id: &str, effects: &mut Vec<Effect>) {
        if let Some(service) = self.services.get_mut(id) {
            let abandoned = service.reconcile_due_slots(now, effects);
            self.abandon(abandoned, effects);
            self.advance_rollout(now, id, effects);
        }
    }

    fn reconcile_matching(&mut self, now: Millis, is_match: fn(&ServiceSpec) -> bool, effects: &mut Vec<Effect>) {
        let matching = self.services.iter().filter(|(_, service)| is_match(&service.spec));
        let ids: Vec<String> = matching.map(|(id, _)| id.clone()).collect();
        for id in ids {
            self.reconcile_all_slots(now, &id, effects);
        }
    }

    /// Reconciles all slots of a service.
    fn reconcile_all_slots(&mut self, now: Millis, id: &str, effects: &mut Vec<Effect>) {
        if let Some(service) = self.services.get_mut(id) {
            let abandoned = service.reconcile_all_slots(now, effects);
            self.abandon(abandoned, effects);
            self.advance_rollout(now, id, effects);
        }
    }

    fn advance_rollout(&mut self, now: Millis, id: &str, effects: &mut Vec<Effect>) {
        let Some(service) = self.services.get_mut(id).filter(|service| !service.is_frozen()) else {
            return;
        };
        if service.advance_rollout(now, effects) {
            let abandoned = service.reconcile_all_slots(now, effects);
            self.abandon(abandoned, effects);
        }
        if let Some(service) = self.services.get_mut(id) {
            service.record_joins(now, &mut self.volume_sets, effects);
            service.update_start_holds(&self.volume_sets);
            let abandoned = service.advance_stops(now, &mut self.volume_sets, effects);
            service.update_start_holds(&self.volume_sets);
            service.advance_serial_start(&self.volume_sets);
            self.abandon(abandoned, effects);
        }
        if let Some(service) = self.services.get(id)
            && service.removed
            && service.slots.is_empty()
        {
            let deletes = service.spec.persistence.scale_down == ScaleDown::Delete;
            self.services.remove(id);
            self.avoidance.retain_workloads(|other| other != id);
            // Once any member has run, its data may name the hosts and ports of the others.
            let never_started = self.volume_sets.of_service(id).all(|volume_set| volume_set.is_unused);
            if deletes || never_started {
                self.volume_sets.mark_service_obsolete(now, id, effects);
            }
            effects.push(Effect::Removed(id.to_owned()));
        }
    }

    fn abandon(&mut self, all: impl IntoIterator<Item = AbandonedTask>, effects: &mut Vec<Effect>) {
        for AbandonedTask {
            launch,
            task_group,
            checks,
        } in all
        {
            if !task_group.has_failed() {
                self.abandoned.insert(launch.task_id.clone(), (launch, checks));
                continue;
            }
            // The remaining tasks are already being killed.
            let left = launch.task_ids().filter(|task_id| !task_group.is_terminal(task_id));
            self.orphans.extend(left);
            if task_group.is_terminal(&launch.task_id) {
                effects.push(Effect::Forget(launch.task_id));
            }
        }
    }

    /// Revives offers when an instance becomes missing, and suppresses them when none is.
    fn request_offers(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let mut needs_revive = self.volume_sets.find_changing(&self.services);
        let mut missing = false;
        self.services.for_each_marked(|service| {
            needs_revive |= service.request_offers(now);
            missing |= service.missing(now).next().is_some() || service.awaited_room().is_some();
        });
        missing |= self.volume_sets.request_offers(now);
        if missing && (needs_revive || self.suppressed) {
            self.suppressed = false;
            effects.push(Effect::Revive);
        } else if !missing && !self.suppressed {
            self.suppressed = true;
            effects.push(Effect::Suppress);
        }
    }
}

/// Converts validated seconds to milliseconds.
pub(crate) fn millis(seconds: f64) -> Millis {
    (seconds * 1_000.0).round() as Millis
}

#[cfg(test)]
mod tests;
