//! Reconciliation of one service: scaling, and the replacement of lost instances.
//!
//! A *slot* is the state of one instance index, with or without a task. *Surge* instances are the additional ones that
//! run during a rolling update. In a blue-green update the old and the new version use two separate ranges of indices,
//! called *sides*.

mod full_cluster;
mod member_list;
mod ordered_stops;
mod per_agent;
mod quorum;
mod rolling_update;
mod serial_start;
mod start_holds;
mod successor_room;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use proffer_sdk::restart_backoff::Jitter;

use crate::agent_metadata::AgentsById;
use crate::spec::{Partition, ServiceSpec, Strategy};
pub use proffer_control_api::services::Failure;

use super::agent_outage::UnresponsiveAgents;
use super::blue_green::{BlueGreen, IndexRanges, SECOND_SIDE_START};
use super::counters::{SlotCounters, SlotSummary};
use super::min_ready::MinReady;
use super::rollout::{Canary, Rollout, RolloutState, UpdateBounds};
use super::slot::AbandonedTask;
use super::suspect_agent::EARLY_EXIT;
use super::{CheckResults, DesiredService, Effect, Launch, Millis, ObservedState, Phase, Slot, TaskUpdate, millis};

pub use ordered_stops::{Gate, READINESS_TIMEOUT, StopBlocker, StopCause};
pub use quorum::Voters;
pub use start_holds::StartHold;

const RECENT_FAILURES_MAX: usize = 5;

/// The desired and actual state of one service.
#[derive(Clone, Debug)]
pub struct Service {
    pub spec: ServiceSpec,
    /// The version of the specification, which grows with every change.
    pub version: u64,
    /// The version that instances should run: the last version that changed more than the number of instances.
    pub instance_version: u64,
    /// True if the service is being removed.
    pub removed: bool,
    /// The instances by index.
    pub slots: BTreeMap<u32, Slot>,
    /// The number of instances that were replaced after an unrequested termination. Persists across schedulers.
    pub restarts: u64,
    /// The latest failures, newest first. They outlast their slots, which a drain or an update may remove.
    pub recent_failures: VecDeque<Failure>,
    /// The progress of the update to this version.
    pub rollout: Rollout,
    /// The agents that are being drained. Their instances are replaced like those of an old version.
    draining: BTreeSet<String>,
    unresponsive: Arc<UnresponsiveAgents>,
    blue_green: BlueGreen,
    per_agent: per_agent::PerAgent,
    /// The index ranges at the last full reconciliation.
    ranges: IndexRanges,
    counters: SlotCounters,
    stops: ordered_stops::OrderedStops,
    /// For a serial start: the highest index that has had a task.
    highest_started: Option<u32>,
    dependencies: member_list::Dependencies,
    start_holds: start_holds::StartHolds,
    room: successor_room::SuccessorRoom,
    /// When the next empty member counts as joined, if it stays ready.
    next_join_at: Option<Millis>,
    /// Set while the service is [frozen](super::freezing).
    pub(super) frozen_at: Option<Millis>,
}

/// The effect of a task update on its instance.
#[derive(Debug, Default)]
pub(super) struct UpdateOutcome {
    /// True if all tasks of the instance have terminated.
    pub(super) has_terminated: bool,
    /// True if the main task and all required sidecars are running.
    pub(super) is_running: bool,
    pub(super) tasks_to_kill: Vec<String>,
    /// True if the instance terminated without being killed, and so will be restarted.
    pub(super) is_restart: bool,
    /// True if it failed before it had run for `backoff.reset_after_seconds`, so that its agent may be at fault.
    pub(super) has_failed_early: bool,
}

impl Service {
    pub(super) fn new(now: Millis, desired: &DesiredService) -> Self {
        let mut rollout = Rollout::begin(now, progress_timeout(&desired.spec), desired.rollback());
        rollout.min_ready = min_ready(desired);
        Self {
            spec: desired.spec.clone(),
            version: desired.version,
            instance_version: desired.instance_version,
            removed: false,
            slots: BTreeMap::new(),
            restarts: 0,
            recent_failures: VecDeque::new(),
            rollout,
            draining: BTreeSet::new(),
            unresponsive: Arc::default(),
            blue_green: BlueGreen::new(desired.base),
            per_agent: per_agent::PerAgent::default(),
            ranges: IndexRanges::default(),
            counters: SlotCounters::default(),
            stops: ordered_stops::OrderedStops::default(),
            highest_started: None,
            dependencies: member_list::Dependencies::of(&desired.spec),
            start_holds: start_holds::StartHolds::default(),
            room: successor_room::SuccessorRoom::new(desired.needs_room),
            next_join_at: None,
            frozen_at: None,
        }
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.frozen_at.is_some()
    }

    /// The desired number of instances.
    pub fn desired(&self) -> u32 {
        if self.removed { 0 } else { self.spec.instances }
    }

    /// The slots of the desired instances, by ascending index.
    pub fn desired_slots(&self) -> impl Iterator<Item = &Slot> {
        self.member_indices().filter_map(|index| self.slots.get(&index))
    }

    /// Changes the number of instances. Unlike a new specification, this keeps the restart backoffs and the state of
    /// the update.
    pub(super) fn scale(&mut self, instances: u32) {
        self.spec.instances = instances;
        self.rebuild_counters();
    }

    /// The indices that may be launched now, including the surge of an update.
    pub(super) fn indices(&self) -> IndexRanges {
        let extra = self.surge();
        let surge_now = match self.rollout.pending_canary() {
            Some(_) if self.rollout.is_canary_in_place => 0,
            Some(canary) => extra.min(canary.instances),
            None => extra,
        };
        self.index_ranges(surge_now)
    }

    /// The indices that may keep running. Unlike in [`Self::indices`], a canary does not limit the surge, because surge
    /// instances may be left from the previous update.
    fn allowed_indices(&self) -> IndexRanges {
        self.index_ranges(self.surge())
    }

    /// Returns true if the index is desired, now or after the blue-green switch.
    pub(crate) fn is_wanted(&self, index: u32) -> bool {
        self.index_ranges(0).contains(index)
    }

    /// Returns true if an instance should get traffic. An instance on an unresponsive agent gets traffic only if most
    /// agents are unresponsive, or if no other instance is ready.
    pub fn serves(&self, index: u32, slot: &Slot) -> bool {
        let is_serving = slot.was_ready() && self.blue_green.serves(index);
        is_serving && (!self.is_silent(slot) || self.serves_unresponsive())
    }

    /// Returns true if the instance's agent is unresponsive and does not answer probes.
    pub fn is_silent(&self, slot: &Slot) -> bool {
        let unreachable = matches!(slot.phase, Phase::Unreachable { .. });
        match slot.agent_id() {
            Some(agent) if unreachable => !self.unresponsive.answering.contains(agent),
            Some(agent) => self.unresponsive.silent.contains_key(agent),
            None => unreachable,
        }
    }

    /// Returns true if instances on unresponsive agents should still get traffic.
    fn serves_unresponsive(&self) -> bool {
        self.unresponsive.outage || self.counters.serving == 0
    }

    /// Applies a change in agent liveness.
    pub(super) fn apply_liveness(&mut self, unresponsive: &Arc<UnresponsiveAgents>) {
        if self.unresponsive != *unresponsive {
            self.unresponsive = unresponsive.clone();
            self.rebuild_counters();
        }
    }

    /// The offset of an instance within its blue-green side.
    pub fn ordinal(index: u32) -> u32 {
        index % SECOND_SIDE_START
    }

    /// Returns true if two indices are on the same blue-green side.
    pub fn same_side(index: u32, other: u32) -> bool {
        index / SECOND_SIDE_START == other / SECOND_SIDE_START
    }

    /// The allowed surge on the serving side.
    fn surge(&self) -> u32 {
        // A paused update keeps its surge, because those instances may be the only ready ones.
        let is_blue_green = self.spec.update.strategy == Strategy::BlueGreen;
        let replaces_in_place = self.is_evacuating() || self.dependencies.follows_addresses;
        let uses_other_side = self.blue_green.awaits_switch() || is_blue_green && !replaces_in_place;
        let needs_no_surge = self.removed || self.rollout.state == RolloutState::Done || uses_other_side;
        if needs_no_surge || self.outdated() == 0 && !self.needs_surge() {
            return 0;
        }
        UpdateBounds::of(&self.spec).max_surge
    }

    /// Surge instances are needed until every desired index has a ready instance.
    fn needs_surge(&self) -> bool {
        let wanted = self.blue_green.ranges(self.desired(), 0);
        self.counters.updated < self.desired()
            && self
                .slots
                .keys()
                .next_back()
                .is_some_and(|last| !wanted.contains(*last))
    }

    /// The number of instances that get traffic, excluding those on unresponsive agents even if they stay in discovery.
    pub fn serving(&self) -> u32 {
        self.counters.serving
    }

    /// The first instance, if all desired instances are ready with the current version.
    pub fn first_when_all_ready(&self) -> Option<&Slot> {
        let first = self.desired_slots().find(|slot| slot.task.is_some());
        first.filter(|_| self.counters.updated == self.required_for_update())
    }

    /// The number of outdated instances that are not being killed.
    pub fn outdated(&self) -> u32 {
        let outdated = self.counters.outdated_ready.len() + self.counters.outdated_unready.len();
        u32::try_from(outdated).unwrap_or(u32::MAX) + self.counters.outdated_unreconciled
    }

    /// The instances that may be launched now.
    pub fn missing(&self, now: Millis) -> impl Iterator<Item = u32> + '_ {
        let due = self.counters.missing.range(..=(now, u32::MAX));
        let due = due.take_while(|_| !self.dependencies.awaits_address && !self.is_frozen());
        due.map(|(_, index)| *index)
    }

    /// The time of the next timer.
    pub(super) fn wake_at(&self, now: Millis) -> Option<Millis> {
        if self.is_frozen() {
            return None;
        }
        let due = self
            .counters
            .unrequested
            .range((now + 1, 0)..)
            .next()
            .map(|(due, _)| *due);
        // Another input may have come between the expiry of a timer and its tick.
        let timers = self
            .counters
            .timers
            .first()
            .map(|(at, _)| *at)
            .into_iter()
            .chain(self.next_join_at);
        let timer = timers.min().map(|at| at.max(now + 1));
        let times = [due, timer, self.rollout.deadline(now), self.blue_green.retires_at()];
        let times = times
            .into_iter()
            .chain([self.stops.wake_at(now), self.next_join_deadline(now)]);
        times.flatten().filter(|time| *time > now).min()
    }

    /// Marks the missing instances as having requested offers. Returns true if any had not.
    pub(super) fn request_offers(&mut self, now: Millis) -> bool {
        let later = self.counters.unrequested.split_off(&(now + 1, 0));
        let requested = std::mem::replace(&mut self.counters.unrequested, later);
        self.request_room() || !requested.is_empty()
    }

    /// Applies a new specification.
    pub(super) fn apply_desired(&mut self, now: Millis, desired: DesiredService) {
        let updated = self.instance_version != desired.instance_version;
        let progress_timeout = progress_timeout(&desired.spec);
        let min_ready = min_ready(&desired);
        let is_unproven = self.rollout.state == RolloutState::Done && !desired.is_stable;
        if updated || is_unproven || self.removed || self.rollout.is_rolling() || desired.rollback_reason.is_some() {
            self.rollout = Rollout::begin(now, progress_timeout, desired.rollback());
        } else if let RolloutState::Failed { .. } = self.rollout.state {
            // The change may have fixed the cause, so retry.
            self.rollout = Rollout::begin(now, progress_timeout, self.rollout.rollback.take());
        } else if desired.version != self.version && desired.spec.instances == self.spec.instances {
            // This confirms the specification. Scaling does not, because it may be automatic.
            self.rollout.rollback = None;
        }
        self.rollout.min_ready = min_ready;
        self.room = successor_room::SuccessorRoom::new(desired.needs_room);
        self.spec = desired.spec;
        self.update_references();
        self.dependencies.follows_addresses &= !updated;
        self.version = desired.version;
        self.instance_version = desired.instance_version;
        self.removed = false;
        self.blue_green.apply_desired(desired.base);
        for slot in self.slots.values_mut() {
            slot.retry(now);
            if updated {
                slot.recent_restarts.clear();
            }
        }
        self.rebuild_counters();
        self.start_strategy();
    }

    /// Starts a canary or a blue-green deployment if the policy has one and older instances exist.
    fn start_strategy(&mut self) {
        if self.awaits_agents() {
            return;
        }
        let is_updating = !self.removed && self.rollout.state != RolloutState::Done && self.rollout.rollback.is_none();
        let is_older = |(index, slot): (&u32, &Slot)| {
            let outdated = slot.task.is_some() && slot.version() != Some(self.instance_version);
            outdated && self.blue_green.serves(*index)
        };
        let first = is_updating && self.rollout.canary.is_none() && self.rollout.is_rolling();
        if first && self.spec.update.canary.is_some() {
            let older = u32::try_from(self.slots.iter().filter(|slot| is_older(*slot)).count()).unwrap_or(u32::MAX);
            self.rollout.canary = Canary::of(&self.spec, older).filter(|_| older > 0);
        }
        let is_blue_green = self.spec.update.strategy == Strategy::BlueGreen;
        let awaits_switch = is_blue_green && is_updating && self.slots.iter().any(is_older);
        if self.blue_green.set_awaits_switch(awaits_switch) {
            self.rebuild_counters();
        }
    }

    /// Sets the draining agents. Instances with persistent volumes cannot move, and ignore a drain. Members move
    /// by [`ordered_stops`].
    pub(super) fn apply_draining(&mut self, agents: &BTreeSet<String>) {
        self.set_maintenance(agents);
        let empty = BTreeSet::new();
        let agents = if self.spec.is_movable() { agents } else { &empty };
        if self.draining != *agents {
            self.draining.clone_from(agents);
            self.rebuild_counters();
        }
    }

    /// Excludes an outage of the scheduler, which lasted for `gap` until now, from the timeouts.
    pub(super) fn postpone(&mut self, now: Millis, gap: Millis) {
        self.rollout.postpone(now, gap);
        self.stops.postpone(now, gap);
        let abandons_volumes = self.spec.persistence.replace_after_seconds.is_some();
        let mut postponed = Vec::new();
        for (index, slot) in &mut self.slots {
            let since = match &mut slot.phase {
                Phase::Unreachable { since, .. } => since,
                Phase::Missing { due } if abandons_volumes && *due < now => due,
                _ => continue,
            };
            *since = now.min(*since + gap);
            postponed.push(*index);
        }
        postponed.into_iter().for_each(|index| self.update_counters(index));
    }

    /// Updates the host names and attributes of agents, and appends the changed launches to `changed`.
    pub(super) fn refresh(&mut self, agents: &AgentsById, changed: &mut Vec<Launch>) {
        for launch in self.slots.values_mut().filter_map(|slot| slot.task.as_mut()) {
            if launch.agent.refresh(agents) {
                changed.push(launch.clone());
            }
        }
    }

    /// The number of running or starting instances that are not being killed.
    pub fn alive(&self) -> u32 {
        self.counters.alive
    }

    /// Returns true if instances may have to leave their agents as in a rolling update.
    pub fn is_evacuating(&self) -> bool {
        !self.draining.is_empty() || self.stops.has_drained() && self.spec.is_movable()
    }

    /// Why an instance has to leave its agent as in a rolling update, if it does.
    pub fn evacuation_cause(&self, slot: &Slot) -> Option<StopCause> {
        let task = slot.task.as_ref()?;
        if self.stops.is_drained(&task.task_id) && self.spec.is_movable() {
            return Some(StopCause::Drain);
        }
        self.draining
            .contains(task.agent_id()?)
            .then_some(StopCause::Maintenance)
    }

    /// Completes a blue-green switch. The old side keeps running without traffic for `retire_after_seconds`.
    pub(super) fn complete_switch(&mut self, now: Millis, base: u32) {
        let retires = millis(self.spec.update.retire_after_seconds.unwrap_or_default());
        let until = now.saturating_add(retires);
        self.blue_green.switch(base, Some(until).filter(|until| *until > now));
        self.rollout.extend(until.saturating_add(progress_timeout(&self.spec)));
        self.rebuild_counters();
    }

    /// Assigns a launch to its slot, or returns it if the slot is occupied. A surplus index also gets a slot, and is
    /// then killed.
    pub(super) fn assign_launch(&mut self, now: Millis, launch: Launch, is_reconciled: bool) -> Option<Launch> {
        let index = launch.instance.index;
        if !self.record_placement(&launch) {
            return Some(launch);
        }
        let slot = self.slots.entry(index).or_insert_with(|| Slot::missing(now));
        if slot.task.is_some() {
            return Some(launch);
        }
        slot.assign_launch(launch, is_reconciled);
        self.update_counters(index);
        self.start_strategy();
        None
    }

    /// Restores the check results of an abandoned task that has returned.
    pub(super) fn restore_checks(&mut self, index: u32, checks: CheckResults) {
        if let Some(slot) = self.slots.get_mut(&index) {
            slot.checks = checks;
        }
    }

    /// Applies a task update to a slot.
    pub(super) fn apply_update(
        &mut self,
        now: Millis,
        index: u32,
        update: TaskUpdate,
        jitter: &mut Jitter,
    ) -> UpdateOutcome {
        let mut outcome = UpdateOutcome::default();
        if let Some(slot) = self.slots.get_mut(&index) {
            let was_ready = slot.is_ready();
            let group_update = slot.apply_task_update(update);
            outcome.tasks_to_kill = group_update.tasks_to_kill;
            let Some(update) = group_update.update else {
                return outcome;
            };
            (outcome.has_terminated, outcome.is_running) =
                (update.is_terminal(), update.state == ObservedState::Running);
            // A previous scheduler requested the kill, unless a failed health check explains it.
            let is_unhealthy = slot.checks.and_then(update.checks).healthy == Some(false);
            slot.killing |= update.is_terminal() && slot.has_inherited_kill && !is_unhealthy;
            outcome.is_restart = update.is_terminal() && !slot.killing;
            self.restarts += u64::from(outcome.is_restart);
            let ended = update.state == ObservedState::Ended && !slot.killing;
            // An unreachable agent does not count against the version.
            let is_unreachable = update.state == ObservedState::Unreachable;
            let (is_terminating, version) = (slot.is_terminating(), slot.version());
            if let Some(task) = slot.task.as_ref().filter(|_| ended) {
                self.recent_failures.truncate(RECENT_FAILURES_MAX - 1);
                self.recent_failures.push_front(Failure {
                    index,
                    task_id: task.task_id.clone(),
                    host: task.agent.hostname.clone(),
                    at_ms: now,
                    message: update.message.clone(),
                });
            }
            let may_blame_agent = ended && self.spec.is_movable() && slot.is_younger_than(now, EARLY_EXIT);
            let suspect = slot.agent_id().filter(|_| may_blame_agent).map(str::to_owned);
            slot.apply_update(now, update, &self.spec.backoff, jitter);
            outcome.has_failed_early = ended && slot.failures > 0;
            let unready =
                was_ready && !outcome.has_terminated && !is_unreachable && !is_terminating && !slot.is_ready();
            match version == Some(self.instance_version) {
                _ if !ended && !unready => {}
                true if ended => {
                    let (was_ready, is_looping) = (slot.has_been_ready, slot.is_crash_looping());
                    self.rollout
                        .record_crash(index, suspect.as_deref(), was_ready, is_looping);
                }
                true => self.rollout.record_readiness_loss(now),
                false => self.rollout.record_old_failure(),
            }
            self.update_counters(index);
        }
        outcome
    }

    /// The effect that stores the restart count.
    pub(super) fn restart_effect(&self) -> Effect {
        Effect::Restarted {
            service: self.spec.id.clone(),
            restarts: self.restarts,
        }
    }

    /// Reconciles all slots, and returns the abandoned tasks.
    pub(super) fn reconcile_all_slots(&mut self, now: Millis, effects: &mut Vec<Effect>) -> Vec<AbandonedTask> {
        let ranges = self.indices();
        self.ranges = ranges.clone();
        for index in ranges.iter() {
            if let std::collections::btree_map::Entry::Vacant(vacant) = self.slots.entry(index) {
                vacant.insert(Slot::missing(now));
                self.update_counters(index);
            }
        }
        let indices: Vec<u32> = self.slots.keys().copied().collect();
        indices
            .into_iter()
            .filter_map(|index| self.reconcile_slot(now, index, effects))
            .collect()
    }

    /// Reconciles the slots whose timers have expired.
    pub(super) fn reconcile_due_slots(&mut self, now: Millis, effects: &mut Vec<Effect>) -> Vec<AbandonedTask> {
        if self.blue_green.take_expired_retirement(now) {
            return self.reconcile_all_slots(now, effects);
        }
        let due: Vec<u32> = self
            .counters
            .timers
            .range(..=(now, u32::MAX))
            .map(|(_, index)| *index)
            .collect();
        due.into_iter()
            .filter_map(|index| self.reconcile_slot(now, index, effects))
            .collect()
    }

    /// Reconciles one slot, and returns its task if that is abandoned.
    pub(super) fn reconcile_slot(
        &mut self,
        now: Millis,
        index: u32,
        effects: &mut Vec<Effect>,
    ) -> Option<AbandonedTask> {
        let wanted = self.is_wanted(index);
        let surplus = !self.allowed_indices().contains(index) && !self.is_parked(index) && !self.is_frozen();
        let unneeded = !self.indices().contains(index);
        let is_ordered = self.is_ordered();
        let abandon_at = self.slots.get(&index).and_then(|slot| self.abandon_at(slot));
        let slot = self.slots.get_mut(&index)?;
        slot.expire_failures(now, &self.spec.backoff);
        let is_unreachable = matches!(slot.phase, Phase::Unreachable { .. });
        let is_timed_out = is_unreachable && surplus || abandon_at.is_some_and(|time| time <= now);
        let abandoned = if is_timed_out { slot.abandon(now) } else { None };
        if surplus && !self.blue_green.is_retiring(index) && !is_ordered {
            slot.kill(&self.spec, effects);
        }
        let can_remove = unneeded && slot.task.is_none();
        if abandoned.is_some() && wanted {
            self.restarts += 1;
            effects.push(self.restart_effect());
        }
        if can_remove {
            self.slots.remove(&index);
        }
        self.update_counters(index);
        abandoned
    }

    pub(super) fn rebuild_counters(&mut self) {
        self.counters = SlotCounters::default();
        let indices: Vec<u32> = self.slots.keys().copied().collect();
        for index in indices {
            self.update_counters(index);
        }
    }

    /// Updates the counters for one slot.
    fn update_counters(&mut self, index: u32) {
        let summary = self
            .slots
            .get(&index)
            .map(|slot| self.summary(index, slot))
            .unwrap_or_default();
        self.counters.update_slot(index, summary);
    }

    /// When an instance on an unresponsive agent is abandoned. For a starting task, the timeout begins when the agent
    /// becomes unresponsive. For a running task, it begins when the masters mark the agent unreachable.
    fn abandon_at(&self, slot: &Slot) -> Option<Millis> {
        let since = match slot.phase {
            Phase::Unreachable { since, .. } => since,
            Phase::Starting if slot.is_reconciled => *self.unresponsive.silent.get(slot.agent_id()?)?,
            _ => return None,
        };
        self.unresponsive
            .not_before(since.saturating_add(replace_after(&self.spec)?))
    }

    fn summary(&self, index: u32, slot: &Slot) -> SlotSummary {
        let current = slot.version() == Some(self.instance_version) && self.evacuation_cause(slot).is_none();
        let current = current && !self.dependencies.is_outdated(index, slot);
        let is_silent = self.is_silent(slot);
        let ready = slot.is_ready() && !is_silent;
        let timers = [self.abandon_at(slot), slot.failures_expire_at(&self.spec.backoff)];
        let gets_traffic = slot.was_ready() && self.blue_green.serves(index);
        if self.is_parked(index) {
            return SlotSummary {
                timer: timers.into_iter().flatten().min(),
                serving: gets_traffic && !is_silent,
                ..SlotSummary::default()
            };
        }
        SlotSummary {
            missing: match slot.phase {
                Phase::Missing { .. } if self.waits_to_start(index) || self.start_hold(index).is_some() => None,
                // The old version's specification is gone, and the new version does not belong on the serving side.
                Phase::Missing { due } if !(self.blue_green.awaits_switch() && self.blue_green.serves(index)) => {
                    Some(due)
                }
                _ => None,
            },
            timer: timers.into_iter().flatten().min(),
            alive: slot.task.is_some() && !slot.is_terminating(),
            is_reconciled: slot.is_reconciled,
            ready,
            serving: gets_traffic && !is_silent,
            current: ready && current,
            ready_since: slot.ready_since.filter(|_| ready && current),
            updated: ready && current && self.blue_green.serves(index) && self.is_wanted(index),
            outdated: slot.task.is_some() && !current && !slot.is_terminating(),
        }
    }
}

/// The time to wait for an unreachable instance; `None` to wait forever.
fn replace_after(spec: &ServiceSpec) -> Option<Millis> {
    match spec.partition {
        Partition::Keep => None,
        Partition::Replace { replace_after_seconds } => Some(millis(replace_after_seconds)),
    }
}

/// The observation period of a version, unless it is the last stable one.
fn min_ready(desired: &DesiredService) -> Option<MinReady> {
    MinReady::of(&desired.spec).filter(|_| !desired.is_stable)
}

fn progress_timeout(spec: &ServiceSpec) -> Millis {
    millis(spec.update.progress_deadline_seconds)
}
