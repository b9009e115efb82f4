//! Ordered stops, which protect the quorum of a replicated service by stopping its instances (*members*) one at a time.
//!
//! An update, a restart, a replacement, a scale-down, a drain and maintenance only give a member a [`StopCause`]. The
//! member stops when no other member is stopping, all others are ready, and its *gate* has passed. The gate is the
//! user's command `members.gate`, which runs in the member's container.
//!
//! The exception is a *broken* member, which has been unready for [`READINESS_TIMEOUT`]. It needs neither the gate nor
//! ready peers, or a service without a quorum could never be repaired. The period starts again after each stop,
//! because members often lose readiness while they elect a new leader.
//!
//! After a scale-up by one, the new member may be unable to join until its peers know its address. Once it has run for
//! [`READINESS_TIMEOUT`] without ever being ready, it no longer blocks the restarts that give them the new member list.
//!
//! If the quorum is lost, there is none to protect. The survivors then restart at once to get the new member list.
//!
//! For a service without the `members` field, this module handles only requests and moves, without waiting.

use std::collections::{BTreeMap, BTreeSet};

use super::{Service, StartHold};
use crate::plan::slot::AbandonedTask;
use crate::plan::volume_sets::VolumeSets;
use crate::plan::{Effect, InstanceAction, InstanceId, Millis, Phase, Slot, StopRequest};
pub use proffer_control_api::services::StopCause;

/// A member that is unready for this long is broken, and stops without the gate or ready peers.
pub const READINESS_TIMEOUT: Millis = 30_000;

/// Why a member does not stop yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopBlocker {
    /// Its agent is unresponsive, or the master has not confirmed its task.
    Agent,
    /// Its replacement would make the empty members a majority.
    Held,
    /// The update is paused, or observes the members that have the new version.
    Rollout,
    /// Its successor lacks room, or the address of another service.
    Successor,
    /// The member with this index is stopping.
    Stopping(u32),
    /// The member with this index is not ready.
    NotReady(u32),
    /// The member with this index stops first.
    After(u32),
    /// The gate has not passed.
    Gate,
}

/// A request to run the gate command in the member that stops next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gate {
    pub index: u32,
    pub cause: StopCause,
    /// Changes whenever earlier results become stale, for example because a peer lost readiness meanwhile.
    pub serial: u64,
    task_id: String,
    /// The version of the specification that has the command.
    version: u64,
    has_passed: bool,
}

/// The state of a service's voluntary stops.
#[derive(Clone, Debug, Default)]
pub(super) struct OrderedStops {
    requests: BTreeMap<u32, StopRequest>,
    /// The instances that were stopped in order to be replaced.
    replacing: BTreeSet<u32>,
    /// The tasks on agents that an operator drains, with those agents.
    drained: BTreeMap<String, String>,
    /// For each agent with imminent maintenance, the tasks that it had when that became known. Tasks placed there later
    /// are not stopped: no other agent could take them, so they would return and be stopped again forever.
    maintenance: BTreeMap<String, BTreeSet<String>>,
    unready_since: BTreeMap<u32, Millis>,
    was_stopping: bool,
    gate: Option<Gate>,
    gate_serial: u64,
    pending: BTreeMap<u32, (StopCause, StopBlocker)>,
}

impl OrderedStops {
    /// The next time at which a member with a pending stop becomes broken.
    pub(super) fn wake_at(&self, now: Millis) -> Option<Millis> {
        let unready = self.pending.keys().filter_map(|index| self.unready_since.get(index));
        let broken_at = unready.map(|since| since + READINESS_TIMEOUT);
        broken_at.filter(|time| *time > now).min()
    }

    /// Excludes an outage of the scheduler from the timeouts. A gate that began before it must run again.
    pub(super) fn postpone(&mut self, now: Millis, gap: Millis) {
        if let Some(gate) = &mut self.gate {
            self.gate_serial += 1;
            gate.serial = self.gate_serial;
        }
        for since in self.unready_since.values_mut() {
            *since = now.min(*since + gap);
        }
    }

    /// Returns true if members that can move must leave the agent.
    pub(super) fn evacuates(&self, agent_id: &str) -> bool {
        self.maintenance.contains_key(agent_id) || self.drained.values().any(|agent| agent == agent_id)
    }

    pub(super) fn has_drained(&self) -> bool {
        !self.drained.is_empty()
    }

    pub(super) fn is_drained(&self, task_id: &str) -> bool {
        self.drained.contains_key(task_id)
    }

    fn is_broken(&self, now: Millis, index: u32) -> bool {
        let since = self.unready_since.get(&index);
        since.is_some_and(|since| since + READINESS_TIMEOUT <= now)
    }

    /// Returns true if the instance was stopped in order to be replaced.
    pub(super) fn is_replacing(&self, index: u32) -> bool {
        self.replacing.contains(&index)
    }

    /// Returns true while the service starts over, and an instance still has its old volumes.
    pub(super) fn is_resetting(&self) -> bool {
        self.requests.values().any(|request| request.is_reset)
    }

    pub(super) fn replacement(&self, index: u32) -> Option<&StopRequest> {
        let request = self.requests.get(&index);
        request.filter(|request| request.action == InstanceAction::Replace)
    }
}

impl Service {
    /// Why an instance has to stop, and what it waits for.
    pub fn pending_stop(&self, index: u32) -> Option<(StopCause, StopBlocker)> {
        self.stops.pending.get(&index).copied()
    }

    /// The requests that have not been carried out yet.
    pub fn stop_requests(&self) -> impl Iterator<Item = &StopRequest> {
        self.stops.requests.values()
    }

    /// The gate that has to run now.
    pub fn gate(&self) -> Option<&Gate> {
        self.stops.gate.as_ref()
    }

    /// Returns true if an instance that stops now will run again with its data.
    pub fn will_restart(&self, index: u32) -> bool {
        self.is_wanted(index) && self.stops.replacement(index).is_none()
    }

    /// Returns true if instances stop one at a time. A service that is removed stops at once.
    pub(super) fn is_ordered(&self) -> bool {
        self.spec.members.is_some() && !self.removed
    }

    pub(in crate::plan) fn set_stop_requests(&mut self, requests: Vec<StopRequest>) {
        self.stops.requests = requests.into_iter().map(|request| (request.index, request)).collect();
    }

    pub(in crate::plan) fn pass_gate(&mut self, serial: u64) {
        if let Some(gate) = self.stops.gate.as_mut().filter(|gate| gate.serial == serial) {
            gate.has_passed = true;
        }
    }

    pub(in crate::plan) fn reject_update(&mut self, serial: u64, reason: &str) {
        if self
            .gate()
            .is_some_and(|gate| gate.serial == serial && gate.cause == StopCause::Update)
        {
            self.rollout.failure = Some(format!("was rejected: {reason}"));
        }
    }

    pub(in crate::plan) fn record_killing(&mut self, index: u32, main: &str) {
        if let Some(slot) = self.slots.get_mut(&index)
            && task_id(slot).is_some_and(|own| own == main)
        {
            slot.agent_reported_killing = true;
            slot.has_inherited_kill |= !slot.is_reconciled;
        }
    }

    /// Records the tasks on drained agents. Returns true if those of this service have changed.
    pub(in crate::plan) fn set_drained_tasks(&mut self, task_ids: &BTreeSet<String>) -> bool {
        let own = self.slots.values().filter_map(|slot| slot.task.as_ref());
        let drained = own.filter(|task| task_ids.contains(&task.task_id));
        let drained: BTreeMap<_, _> = drained
            .map(|task| (task.task_id.clone(), task.agent.agent_id.clone()))
            .collect();
        let has_changed = drained != self.stops.drained;
        if has_changed {
            self.stops.drained = drained;
            self.rebuild_counters();
        }
        has_changed
    }

    /// Records the agents with imminent maintenance.
    pub(super) fn set_maintenance(&mut self, agents: &BTreeSet<String>) {
        self.stops.maintenance.retain(|agent, _| agents.contains(agent));
        for agent in agents.iter().filter(|_| self.spec.members.is_some()) {
            let on_agent = self
                .slots
                .values()
                .filter(|slot| slot.agent_id() == Some(agent.as_str()));
            let tasks = self.stops.maintenance.entry(agent.clone());
            tasks.or_insert_with(|| on_agent.filter_map(task_id).cloned().collect());
        }
    }

    /// Stops the instances that may stop now, and discards the volumes of replaced ones. Returns the abandoned tasks.
    pub(in crate::plan) fn advance_stops(
        &mut self,
        now: Millis,
        volume_sets: &mut VolumeSets,
        effects: &mut Vec<Effect>,
    ) -> Vec<AbandonedTask> {
        self.stops.pending.clear();
        if self.removed {
            self.stops.requests.clear();
        }
        self.forget_finished_requests(volume_sets);
        let abandoned = self.replace_down_instances(now, volume_sets, effects);
        if self.is_ordered() && !self.stops.is_resetting() {
            self.track_readiness(now);
            self.stop_next_member(now, volume_sets, effects);
        } else {
            self.stops.gate = None;
            self.stops.unready_since.clear();
            self.stop_at_once(volume_sets, effects);
        }
        abandoned
    }

    fn stop_at_once(&mut self, volume_sets: &VolumeSets, effects: &mut Vec<Effect>) {
        let stateful = volume_sets.of_service(&self.spec.id).map(|set| set.instance.index);
        let due = stateful.filter(|index| {
            let is_survivor = self.needs_list_for_quorum(*index) && self.is_up(*index) && self.rollout.is_rolling();
            is_survivor || self.start_hold(*index) == Some(StartHold::Move)
        });
        for index in due.chain(self.stops.requests.keys().copied()).collect::<Vec<_>>() {
            if !self.is_held(index, volume_sets) {
                self.stop(index, effects);
            }
        }
    }

    fn stop(&mut self, index: u32, effects: &mut Vec<Effect>) {
        if self.stops.replacement(index).is_some() {
            self.stops.replacing.insert(index);
        }
        self.kill(index, effects);
    }

    /// Returns true if the instance has a request for a replacement that must wait.
    fn is_held(&self, index: u32, volume_sets: &VolumeSets) -> bool {
        let request = self.stops.replacement(index);
        request.is_some_and(|request| !request.is_reset) && self.holds_replacement(index, volume_sets)
    }

    /// Returns true if no quorum can form until this member has the new member list.
    fn needs_list_for_quorum(&self, index: u32) -> bool {
        self.is_quorum_lost() && self.dependencies.stale.contains(&index) && self.stops.replacement(index).is_none()
    }

    fn forget_finished_requests(&mut self, volume_sets: &VolumeSets) {
        let (id, slots, stops) = (&self.spec.id, &self.slots, &mut self.stops);
        stops.requests.retain(|index, request| match &request.volume_set {
            Some(old) => {
                let current = volume_sets.of(&InstanceId::new(id, *index));
                current.is_some_and(|current| current.id == *old)
            }
            None => request.task_id.is_some() && slots.get(index).and_then(task_id) == request.task_id.as_ref(),
        });
        stops.replacing.retain(|index| stops.requests.contains_key(index));
    }

    /// Carries out the replacement of instances that have no task, or one that cannot be reached.
    fn replace_down_instances(
        &mut self,
        now: Millis,
        volume_sets: &mut VolumeSets,
        effects: &mut Vec<Effect>,
    ) -> Vec<AbandonedTask> {
        let mut abandoned = Vec::new();
        for index in self.stops.requests.keys().copied().collect::<Vec<_>>() {
            let phase = self.slots.get(&index).map(|slot| slot.phase);
            let is_down = !matches!(phase, Some(Phase::Starting | Phase::Running { .. }));
            let Some(request) = self.stops.replacement(index).filter(|_| is_down) else {
                continue;
            };
            if self.is_held(index, volume_sets) {
                self.stops
                    .pending
                    .insert(index, (StopCause::Replace, StopBlocker::Held));
                continue;
            }
            let needs_peers = self.is_ordered() && request.was_ready && !self.stops.replacing.contains(&index);
            let unready_peer = self.unready().find(|other| *other != index);
            if let Some(peer) = unready_peer.filter(|_| needs_peers) {
                let pending = (StopCause::Replace, StopBlocker::NotReady(peer));
                self.stops.pending.insert(index, pending);
                continue;
            }
            self.stops.requests.remove(&index);
            self.stops.replacing.remove(&index);
            volume_sets.mark_obsolete(now, &InstanceId::new(&self.spec.id, index), effects);
            if let Some(slot) = self.slots.get_mut(&index) {
                abandoned.extend(slot.abandon(now));
                slot.retry(now);
            }
            self.update_counters(index);
        }
        abandoned
    }

    fn track_readiness(&mut self, now: Millis) {
        let is_stopping = self.slots.values().any(|slot| slot.killing);
        if std::mem::replace(&mut self.stops.was_stopping, is_stopping) || is_stopping {
            self.stops.unready_since.clear();
        }
        let is_observed = |index: &u32| {
            let slot = &self.slots[index];
            slot.task.is_some() && self.is_responsive(slot)
        };
        let since = |index: u32| (index, self.stops.unready_since.get(&index).copied().unwrap_or(now));
        self.stops.unready_since = self.unready().filter(is_observed).map(since).collect();
    }

    fn stop_next_member(&mut self, now: Millis, volume_sets: &VolumeSets, effects: &mut Vec<Effect>) {
        let mut queue: Vec<(StopCause, u32)> = (self.slots.iter())
            .filter_map(|(index, slot)| Some((self.stop_cause(*index, slot)?, *index)))
            .collect();
        queue.sort_by_key(|(cause, index)| match cause {
            StopCause::ScaleDown => (*cause, u32::MAX - index),
            _ => (*cause, *index),
        });
        let stopping = self.slots.iter().find(|(_, slot)| is_stopping(slot));
        let stopping = stopping.map(|(index, _)| *index);
        // Each member needs to know only one unready member other than itself, so two are enough.
        let unready: Vec<u32> = self.unready().take(2).collect();
        let is_awaited = |index: &u32| self.join_deadline(*index).is_none_or(|deadline| now < deadline);
        let awaited: Vec<u32> = self.unready().filter(is_awaited).take(2).collect();
        let blocker = |cause: StopCause, index: u32| {
            if cause == StopCause::Replace && self.is_held(index, volume_sets) {
                return Some(StopBlocker::Held);
            }
            let gets_new_list = cause == StopCause::Update && self.dependencies.stale.contains(&index);
            let peers = if gets_new_list { &awaited } else { &unready };
            self.stop_blocker(now, cause, index, stopping, peers)
        };
        let mut queue: Vec<_> = (queue.into_iter())
            .map(|(cause, index)| (index, cause, blocker(cause, index)))
            .collect();
        let next = queue.iter().find(|(.., blocker)| blocker.is_none());
        let is_cleared = self.check_gate(now, next.map(|(index, cause, _)| (*index, *cause)));
        let next = next.map(|(index, ..)| *index);
        if let Some(index) = next.filter(|_| is_cleared) {
            self.stop(index, effects);
            self.stops.was_stopping = true;
            queue.retain(|(other, ..)| *other != index);
        }
        for (index, cause, blocker) in queue {
            let blocker = match (blocker, next) {
                (Some(blocker), _) => blocker,
                (None, Some(next)) if is_cleared => StopBlocker::Stopping(next),
                (None, Some(next)) if next != index => StopBlocker::After(next),
                (None, _) => StopBlocker::Gate,
            };
            self.stops.pending.insert(index, (cause, blocker));
        }
    }

    fn stop_cause(&self, index: u32, slot: &Slot) -> Option<StopCause> {
        let task_id = task_id(slot).filter(|_| !slot.is_terminating())?;
        let maintenance = slot.agent_id().and_then(|agent| self.stops.maintenance.get(agent));
        let summary = self.counters.summaries.get(&index);
        Some(match () {
            () if !self.is_wanted(index) => StopCause::ScaleDown,
            () if self.stops.replacement(index).is_some() => StopCause::Replace,
            // A gate that holds a drain must not hold the move that would end it.
            () if self.start_hold(index) == Some(StartHold::Move) => StopCause::Move,
            () if self.stops.drained.contains_key(task_id) => StopCause::Drain,
            // A member with volumes cannot move, so it serves until its agent is drained.
            () if maintenance.is_some_and(|tasks| tasks.contains(task_id)) && !self.spec.is_stateful() => {
                StopCause::Maintenance
            }
            () if self.stops.requests.contains_key(&index) => StopCause::Restart,
            () if summary.is_some_and(|summary| summary.outdated) => StopCause::Update,
            () => return None,
        })
    }

    /// Returns why a member may not stop yet, not counting the gate.
    fn stop_blocker(
        &self,
        now: Millis,
        cause: StopCause,
        index: u32,
        stopping: Option<u32>,
        unready: &[u32],
    ) -> Option<StopBlocker> {
        let is_broken = self.stops.is_broken(now, index);
        // A kill for an unresponsive agent would take effect at an unknown time.
        if !self.is_responsive(&self.slots[&index]) {
            return Some(StopBlocker::Agent);
        }
        if cause == StopCause::Update {
            let is_observing = self.rollout.is_observing() && self.counters.current > 0 && !is_broken;
            if !self.rollout.is_rolling() || is_observing || !self.canary_allows_more() {
                return Some(StopBlocker::Rollout);
            }
        }
        if let Some(other) = stopping {
            return Some(StopBlocker::Stopping(other));
        }
        let holds_replica = self.stops.replacement(index).is_some_and(|request| request.was_ready);
        let gets_new_list =
            matches!(cause, StopCause::Update | StopCause::Restart) && self.needs_list_for_quorum(index);
        if is_broken && !holds_replica || gets_new_list {
            return None;
        }
        if let Some(other) = unready.iter().find(|other| **other != index) {
            return Some(StopBlocker::NotReady(*other));
        }
        if cause == StopCause::Update && self.lacks_successor(index) {
            return Some(StopBlocker::Successor);
        }
        let highest = *self.slots.keys().next_back()?;
        (cause == StopCause::ScaleDown && index < highest && !self.is_wanted(highest))
            .then_some(StopBlocker::After(highest))
    }

    /// Returns true if the next member needs no gate, or has passed it. Otherwise requests a run of the gate.
    fn check_gate(&mut self, now: Millis, next: Option<(u32, StopCause)>) -> bool {
        let previous = self.stops.gate.take();
        let Some((index, cause)) = next else { return false };
        let has_gate = self.spec.members.as_ref().is_some_and(|members| members.gate.is_some());
        if !has_gate || self.stops.is_broken(now, index) || self.needs_list_for_quorum(index) {
            return true;
        }
        let slot = &self.slots[&index];
        let Some(task_id) = task_id(slot).filter(|_| matches!(slot.phase, Phase::Running { .. })) else {
            return false;
        };
        let previous =
            previous.filter(|gate| gate.task_id == *task_id && gate.version == self.version && gate.cause == cause);
        self.stops.gate = match previous {
            Some(gate) if gate.has_passed => return true,
            Some(gate) => Some(gate),
            None => {
                self.stops.gate_serial += 1;
                Some(Gate {
                    index,
                    cause,
                    serial: self.stops.gate_serial,
                    task_id: task_id.clone(),
                    version: self.version,
                    has_passed: false,
                })
            }
        };
        false
    }

    /// When the peers of an added member stop waiting for it to become ready for the first time.
    fn join_deadline(&self, index: u32) -> Option<Millis> {
        let is_added = Self::ordinal(index) == self.dependencies.added?;
        let slot = self.slots.get(&index)?;
        let Phase::Running { since } = slot.phase else {
            return None;
        };
        (is_added && !slot.has_been_ready && self.is_responsive(slot)).then_some(since + READINESS_TIMEOUT)
    }

    /// The next time at which an added member stops blocking its peers.
    pub(super) fn next_join_deadline(&self, now: Millis) -> Option<Millis> {
        self.dependencies.added?;
        let deadlines = self.slots.keys().filter_map(|index| self.join_deadline(*index));
        deadlines.filter(|deadline| *deadline > now).min()
    }

    /// The members that are not known to be ready.
    fn unready(&self) -> impl Iterator<Item = u32> + '_ {
        self.slots.keys().copied().filter(|index| !self.is_available(*index))
    }

    /// Returns true if a member is known to be ready, and is not stopping.
    pub(crate) fn is_available(&self, index: u32) -> bool {
        let slot = self.slots.get(&index);
        slot.is_some_and(|slot| slot.is_ready() && self.is_responsive(slot) && !is_stopping(slot))
    }

    fn is_responsive(&self, slot: &Slot) -> bool {
        slot.is_reconciled && !self.is_silent(slot) && !matches!(slot.phase, Phase::Unreachable { .. })
    }
}

fn task_id(slot: &Slot) -> Option<&String> {
    slot.task.as_ref().map(|task| &task.task_id)
}

fn is_stopping(slot: &Slot) -> bool {
    slot.task.is_some() && (slot.is_terminating() || slot.agent_reported_killing)
}
