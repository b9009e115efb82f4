//! One service: its slots, and what is counted of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::agent_metadata::AgentsById;
use crate::spec::{Partition, ServiceSpec, Strategy};

use super::blue_green::{BlueGreen, IndexRanges, SIDE};
use super::min_ready::MinReady;
use super::rollout::{Canary, InstanceCounts, Rollout, RolloutState, UpdateBounds};
use super::silence::Silence;
use super::slot::AbandonedTask;
use super::tally::{Standing, Tally};
use super::{CheckResults, Effect, Launch, Millis, ObservedState, Phase, Put, Slot, TaskUpdate, millis};
use proffer_sdk::restart_backoff::Jitter;

/// One service: what is wanted, and what there is.
#[derive(Clone, Debug)]
pub struct Service {
    /// What is wanted.
    pub spec: ServiceSpec,
    /// The version of the specification; grows with every change.
    pub version: u64,
    /// The version that instances are to have: that in which what an instance is changed last.
    pub instance_version: u64,
    /// Whether it is to end.
    pub removed: bool,
    /// The instances by index.
    pub slots: BTreeMap<u32, Slot>,
    /// Instances that ended and were replaced, apart from those that were ended on purpose. Goes on from one scheduler to the next.
    pub restarts: u64,
    /// How the version comes about.
    pub rollout: Rollout,
    /// Agents that are going to be taken away: their instances are replaced first, like those of an older version.
    leaving: BTreeSet<String>,
    /// Agents of which nothing is heard.
    silence: Arc<Silence>,
    /// Which indices its instances have.
    sides: BlueGreen,
    /// For which indices the slots were brought in line.
    ranges: IndexRanges,
    tally: Tally,
}

/// What became of an instance when something was told of one of its tasks.
#[derive(Debug, Default)]
pub(super) struct Observation {
    /// Whether nothing is left of it.
    pub(super) over: bool,
    /// Whether all of it runs.
    pub(super) runs: bool,
    /// The tasks that have to end now.
    pub(super) ends: Vec<String>,
    /// Whether it ended without being told to.
    pub(super) restarts: bool,
}

impl Service {
    pub(super) fn new(now: Millis, put: &Put) -> Self {
        let mut rollout = Rollout::begin(now, progress_timeout(&put.spec), put.reverts.clone());
        rollout.min_ready = min_ready(put);
        Self {
            spec: put.spec.clone(),
            version: put.version,
            instance_version: put.instance_version,
            removed: false,
            slots: BTreeMap::new(),
            restarts: 0,
            rollout,
            leaving: BTreeSet::new(),
            silence: Arc::default(),
            sides: BlueGreen::new(put.base),
            ranges: IndexRanges::default(),
            tally: Tally::default(),
        }
    }

    /// How many instances are wanted.
    pub fn wanted(&self) -> u32 {
        if self.removed { 0 } else { self.spec.instances }
    }

    /// Which indices there may be now: while an update rolls, some more than wanted.
    pub(super) fn indices(&self) -> IndexRanges {
        let extra = self.extra();
        let watched = self.rollout.watched();
        let begun = watched.map_or(extra, |canary| extra.min(canary.instances));
        self.sides.ranges(self.wanted(), begun)
    }

    /// Which indices may go on: those beyond the first of a new version may stand in from the update before.
    fn lasting(&self) -> IndexRanges {
        self.sides.ranges(self.wanted(), self.extra())
    }

    /// Whether an index is one of those that are wanted, now or when the side of the new version has taken over.
    pub(super) fn is_wanted(&self, index: u32) -> bool {
        self.sides.ranges(self.wanted(), 0).contains(index)
    }

    /// Whether requests are to reach an instance: one on a silent agent only where there is no better one, or where most are
    /// silent.
    pub fn serves(&self, index: u32, slot: &Slot) -> bool {
        let served = slot.was_ready() && self.sides.serves(index);
        served && (!self.is_silent(slot) || self.keeps_silent())
    }

    /// Whether nothing is heard of the agent of an instance, and nothing answers there.
    pub fn is_silent(&self, slot: &Slot) -> bool {
        let unreachable = matches!(slot.phase, Phase::Unreachable { .. });
        match slot.agent_id() {
            Some(agent) if unreachable => !self.silence.answering.contains(agent),
            Some(agent) => self.silence.silent.contains_key(agent),
            None => unreachable,
        }
    }

    /// Whether requests are to reach instances on silent agents.
    fn keeps_silent(&self) -> bool {
        self.silence.outage || self.tally.serving == 0
    }

    /// Other agents are silent than before, or other conclusions are drawn from it.
    pub(super) fn listen(&mut self, silence: &Arc<Silence>) {
        if self.silence != *silence {
            self.silence = silence.clone();
            self.recount();
        }
    }

    /// The number of an instance among those of its side.
    pub fn number(index: u32) -> u32 {
        BlueGreen::number(index)
    }

    /// Whether two instances are of versions that serve together.
    pub fn same_side(one: u32, other: u32) -> bool {
        one / SIDE == other / SIDE
    }

    /// How many more than wanted there may be on the side that serves.
    fn extra(&self) -> u32 {
        // One that made no progress keeps what it has: the instances beyond those wanted may be the ones that are ready.
        let side_by_side = self.spec.update.strategy == Strategy::BlueGreen;
        let aside = self.sides.is_awaiting() || side_by_side && self.leaving.is_empty();
        let over = self.removed || self.rollout.state == RolloutState::Done || aside;
        if over || self.outdated() == 0 && !self.extra_is_needed() {
            return 0;
        }
        UpdateBounds::of(&self.spec).extra
    }

    /// Until every wanted index has a ready instance those above them stand in.
    fn extra_is_needed(&self) -> bool {
        let wanted = self.sides.ranges(self.wanted(), 0);
        self.tally.renewed < self.wanted()
            && self
                .slots
                .keys()
                .next_back()
                .is_some_and(|last| !wanted.contains(*last))
    }

    /// How many instances take requests. Those on silent agents do not count, even if they stay in discovery.
    pub fn serving(&self) -> u32 {
        self.tally.serving
    }

    /// How many instances of older versions were not told to end.
    pub fn outdated(&self) -> u32 {
        let outdated = self.tally.outdated_ready.len() + self.tally.outdated_unready.len();
        u32::try_from(outdated).unwrap_or(u32::MAX) + self.tally.outdated_unknown
    }

    /// The instances that may be launched now.
    pub fn missing(&self, now: Millis) -> impl Iterator<Item = u32> + '_ {
        let due = self.tally.missing.range(..=(now, u32::MAX));
        due.map(|(_, index)| *index)
    }

    /// When time alone changes something next.
    pub(super) fn wake_at(&self, now: Millis) -> Option<Millis> {
        let due = self.tally.unasked.range((now + 1, 0)..).next().map(|(due, _)| *due);
        let timer = self.tally.timers.first().map(|(at, _)| *at);
        let times = [due, timer, self.rollout.deadline(now), self.sides.retires_at()];
        times.into_iter().flatten().filter(|time| *time > now).min()
    }

    /// Marks what is missing now as asked for; tells whether something was not.
    pub(super) fn ask(&mut self, now: Millis) -> bool {
        let later = self.tally.unasked.split_off(&(now + 1, 0));
        let asked = std::mem::replace(&mut self.tally.unasked, later);
        !asked.is_empty()
    }

    /// Takes another specification on.
    pub(super) fn put(&mut self, now: Millis, put: Put) {
        let renewed = self.instance_version != put.instance_version;
        let progress_timeout = progress_timeout(&put.spec);
        let min_ready = min_ready(&put);
        let is_untried = self.rollout.state == RolloutState::Done && !put.is_stable;
        if renewed || is_untried || self.removed || self.rollout.is_rolling() || put.reverts.is_some() {
            self.rollout = Rollout::begin(now, progress_timeout, put.reverts);
        } else if let RolloutState::Stuck { .. } = self.rollout.state {
            // Somebody changed something: it may work now.
            self.rollout = Rollout::begin(now, progress_timeout, self.rollout.reverts.take());
        }
        self.rollout.min_ready = min_ready;
        self.spec = put.spec;
        self.version = put.version;
        self.instance_version = put.instance_version;
        self.removed = false;
        self.sides.put(put.base);
        for slot in self.slots.values_mut() {
            slot.retry(now);
            if renewed {
                slot.recent_restarts.clear();
            }
        }
        self.recount();
        self.look_for_older();
    }

    /// Older instances decide how an update goes: whether some are watched first, and whether versions run side by side.
    fn look_for_older(&mut self) {
        let goes_on = !self.removed && self.rollout.state != RolloutState::Done && self.rollout.reverts.is_none();
        let is_older = |(index, slot): (&u32, &Slot)| {
            let outdated = slot.task.is_some() && slot.version() != Some(self.instance_version);
            outdated && self.sides.serves(*index)
        };
        let first = goes_on && self.rollout.canary.is_none() && self.rollout.is_rolling();
        if first && self.spec.update.canary.is_some() {
            let older = u32::try_from(self.slots.iter().filter(|slot| is_older(*slot)).count()).unwrap_or(u32::MAX);
            self.rollout.canary = Canary::of(&self.spec, older).filter(|_| older > 0);
        }
        let side_by_side = self.spec.update.strategy == Strategy::BlueGreen;
        let awaits = side_by_side && goes_on && self.slots.iter().any(is_older);
        if self.sides.set_awaiting(awaits) {
            self.recount();
        }
    }

    /// An agent is going to be taken away, or is not any more. Volumes cannot go elsewhere, so that their instances stay.
    pub(super) fn leave(&mut self, agents: &BTreeSet<String>) {
        let empty = BTreeSet::new();
        let agents = if self.spec.is_stateful() { &empty } else { agents };
        if self.leaving != *agents {
            self.leaving.clone_from(agents);
            self.recount();
        }
    }

    /// Excludes an outage of the scheduler, which lasted for `gap` until now, from the timeouts.
    pub(super) fn postpone(&mut self, now: Millis, gap: Millis) {
        self.rollout.postpone(now, gap);
        let gives_up_volumes = self.spec.persistence.replace_after_seconds.is_some();
        let mut postponed = Vec::new();
        for (index, slot) in &mut self.slots {
            let since = match &mut slot.phase {
                Phase::Unreachable { since, .. } => since,
                Phase::Missing { due } if gives_up_volumes && *due < now => due,
                _ => continue,
            };
            *since = now.min(*since + gap);
            postponed.push(*index);
        }
        postponed.into_iter().for_each(|index| self.count(index));
    }

    /// Takes the present names and attributes of agents. The launches that changed are appended to `moved`.
    pub(super) fn refresh(&mut self, agents: &AgentsById, moved: &mut Vec<Launch>) {
        for launch in self.slots.values_mut().filter_map(|slot| slot.task.as_mut()) {
            if launch.machine.refresh(agents) {
                moved.push(launch.clone());
            }
        }
    }

    /// How many instances run, or are on their way, and were not told to end.
    pub fn alive(&self) -> u32 {
        self.tally.alive
    }

    /// Whether an instance is on an agent that is going to be taken away.
    fn is_leaving(&self, slot: &Slot) -> bool {
        let agent = slot.agent_id();
        agent.is_some_and(|agent| self.leaving.contains(agent))
    }

    /// The side of the new version takes over; the other one goes on for a while, without requests.
    pub(super) fn switched(&mut self, now: Millis, base: u32) {
        let retires = millis(self.spec.update.retire_after_seconds.unwrap_or_default());
        let until = now.saturating_add(retires);
        self.sides.switch(base, Some(until).filter(|until| *until > now));
        self.rollout.extend(until.saturating_add(progress_timeout(&self.spec)));
        self.recount();
    }

    /// A task is launched in a slot, or given back where that has one already. An index beyond the wanted number gets a slot
    /// too, in which it is then killed.
    pub(super) fn launched(&mut self, now: Millis, launch: Launch, known: bool) -> Option<Launch> {
        let index = launch.instance.index;
        let slot = self.slots.entry(index).or_insert_with(|| Slot::missing(now));
        if slot.task.is_some() {
            return Some(launch);
        }
        slot.launched(launch, known);
        self.count(index);
        self.look_for_older();
        None
    }

    /// A task that was given up is back in its slot: its checks are as they were.
    pub(super) fn resumed(&mut self, index: u32, checks: CheckResults) {
        if let Some(slot) = self.slots.get_mut(&index) {
            slot.checks = checks;
        }
    }

    /// Something was told of a task of a slot.
    pub(super) fn observed(&mut self, now: Millis, index: u32, news: TaskUpdate, jitter: &mut Jitter) -> Observation {
        let mut observation = Observation::default();
        if let Some(slot) = self.slots.get_mut(&index) {
            let was_ready = slot.is_ready();
            let heard = slot.hear(news);
            observation.ends = heard.ends;
            let Some(news) = heard.news else { return observation };
            (observation.over, observation.runs) = (news.is_over(), news.state == ObservedState::Running);
            observation.restarts = news.is_over() && !slot.killing;
            self.restarts += u64::from(observation.restarts);
            let ended = news.state == ObservedState::Ended && !slot.killing;
            // That its agent is away is no fault of its version.
            let away = news.state == ObservedState::Unreachable;
            let (ending, version) = (slot.is_ending(), slot.version());
            slot.observed(now, news, &self.spec.backoff, jitter);
            let unready = was_ready && !observation.over && !away && !ending && !slot.is_ready();
            match version == Some(self.instance_version) {
                _ if !ended && !unready => {}
                true => self.rollout.failed(),
                false => self.rollout.older_failed(),
            }
            if ended && version == Some(self.instance_version) {
                self.rollout.crashed(slot.has_been_ready, slot.is_crash_looping());
            }
            self.count(index);
        }
        observation
    }

    /// What is to be kept of the number of restarts.
    pub(super) fn restarted(&self) -> Effect {
        Effect::Restarted {
            service: self.spec.id.clone(),
            restarts: self.restarts,
        }
    }

    /// Brings all slots in line with what is wanted. What is given up is returned.
    pub(super) fn converge_all(&mut self, now: Millis, effects: &mut Vec<Effect>) -> Vec<AbandonedTask> {
        let ranges = self.indices();
        self.ranges = ranges.clone();
        for index in ranges.iter() {
            if let std::collections::btree_map::Entry::Vacant(vacant) = self.slots.entry(index) {
                vacant.insert(Slot::missing(now));
                self.count(index);
            }
        }
        let indices: Vec<u32> = self.slots.keys().copied().collect();
        indices
            .into_iter()
            .filter_map(|index| self.converge(now, index, effects))
            .collect()
    }

    /// Brings the slots whose time has come in line with what is wanted.
    pub(super) fn converge_due(&mut self, now: Millis, effects: &mut Vec<Effect>) -> Vec<AbandonedTask> {
        if self.sides.retired(now) {
            return self.converge_all(now, effects);
        }
        let due: Vec<u32> = self
            .tally
            .timers
            .range(..=(now, u32::MAX))
            .map(|(_, index)| *index)
            .collect();
        due.into_iter()
            .filter_map(|index| self.converge(now, index, effects))
            .collect()
    }

    /// Brings one slot in line with what is wanted. A task that is waited for no longer is returned.
    pub(super) fn converge(&mut self, now: Millis, index: u32, effects: &mut Vec<Effect>) -> Option<AbandonedTask> {
        let (wanted, surplus) = (self.is_wanted(index), !self.lasting().contains(index));
        let unneeded = !self.indices().contains(index);
        let given_up_at = self.slots.get(&index).and_then(|slot| self.given_up_at(slot));
        let slot = self.slots.get_mut(&index)?;
        slot.expire_failures(now, &self.spec.backoff);
        let is_away = matches!(slot.phase, Phase::Unreachable { .. });
        let waited = is_away && surplus || given_up_at.is_some_and(|time| time <= now);
        let abandoned = if waited { slot.abandon(now) } else { None };
        if surplus && !self.sides.retires(index) {
            slot.kill(&self.spec, effects);
        }
        let is_over = unneeded && slot.task.is_none();
        if abandoned.is_some() && wanted {
            self.restarts += 1;
            effects.push(self.restarted());
        }
        if is_over {
            self.slots.remove(&index);
        }
        self.count(index);
        abandoned
    }

    /// Goes on with an update: ends what may be ended. Tells whether the number of instances that there may be changed.
    pub(super) fn roll(&mut self, now: Millis, effects: &mut Vec<Effect>) -> bool {
        if self.removed {
            return false;
        }
        let ready_since = self.tally.ready_since.first().zip(self.tally.ready_since.last());
        let count = InstanceCounts {
            wanted: self.wanted(),
            renewed: self.tally.renewed,
            ready: self.tally.current,
            outdated: self.outdated(),
            outdated_ready: u32::try_from(self.tally.outdated_ready.len()).unwrap_or(u32::MAX),
            version: self.instance_version,
            ready_since: ready_since.map(|(first, last)| (first.0, last.0)),
        };
        self.look_for_older();
        if self.silence.outage {
            // Nothing can become ready of which nothing is heard.
            self.rollout.extend(now.saturating_add(progress_timeout(&self.spec)));
        }
        if self.rollout.evaluate(now, progress_timeout(&self.spec), count) {
            let failure = self.last_failure();
            if let (RolloutState::Stuck { reason }, Some(failure)) = (&mut self.rollout.state, failure) {
                reason.push_str(&failure);
            }
            let (service, version) = (self.spec.id.clone(), self.version);
            match &self.rollout.state {
                RolloutState::Rolling { .. } => {}
                RolloutState::Done => effects.push(Effect::Settled { service, version }),
                RolloutState::Stuck { reason } => effects.push(Effect::Stuck {
                    service,
                    reason: reason.clone(),
                    reverts: self.rollout.reverts.is_some(),
                }),
            }
        }
        if self.rollout.is_rolling() {
            if self.sides.is_awaiting() {
                self.replace_aside(effects);
            } else if self.sides.retires_at().is_none() {
                self.replace(effects);
            }
        }
        self.indices() != self.ranges
    }

    /// How the instance ended that failed most often.
    fn last_failure(&self) -> Option<String> {
        let slots = self.slots.iter();
        let failed = slots.filter(|(_, slot)| slot.failures > 0 || !slot.recent_restarts.is_empty());
        let (index, slot) = failed.max_by_key(|(_, slot)| (slot.failures, slot.last_end_at))?;
        let end = slot.last_end.as_deref().filter(|end| !end.is_empty())?;
        Some(match slot.failures {
            ..=1 => format!("; instance {index} failed by {end}"),
            failures => format!("; instance {index} failed {failures} times in a row, the last time by {end}"),
        })
    }

    /// Ends instances of older versions, as many as may be missed; those that are not ready first. Of what an earlier process
    /// launched, only what was heard of.
    fn replace(&mut self, effects: &mut Vec<Effect>) {
        let least = UpdateBounds::of(&self.spec).least;
        let observed = if self.rollout.is_observing() {
            self.tally.current
        } else {
            0
        };
        while self.may_have_more()
            && let Some(index) = self
                .tally
                .outdated_unready
                .first()
                .filter(|_| self.tally.alive > least)
                .or_else(|| {
                    self.tally
                        .outdated_ready
                        .first()
                        .filter(|_| self.tally.ready > least + observed)
                })
                .copied()
        {
            if let Some(slot) = self.slots.get_mut(&index) {
                slot.kill(&self.spec, effects);
            }
            self.count(index);
        }
    }

    /// Whether one more instance may get the new version: with a canary only so many, until they have done well.
    fn may_have_more(&self) -> bool {
        let renewed = self.slots.len() - self.outdated() as usize;
        self.rollout
            .watched()
            .is_none_or(|canary| renewed < canary.instances as usize)
    }

    /// While versions run side by side, ends what is older than both, and lets the new side take over when all of it is ready.
    fn replace_aside(&mut self, effects: &mut Vec<Effect>) {
        let aside = |index: &&u32| !self.sides.serves(**index);
        let older = self.tally.outdated_unready.iter().chain(&self.tally.outdated_ready);
        let older: Vec<u32> = older.filter(aside).copied().collect();
        for index in older {
            if let Some(slot) = self.slots.get_mut(&index) {
                slot.kill(&self.spec, effects);
            }
            self.count(index);
        }
        let is_current = |index: u32| {
            self.tally
                .standings
                .get(&index)
                .is_some_and(|standing| standing.current)
        };
        let all = self.sides.aside(self.wanted()).all(is_current);
        if all && !self.rollout.is_observing() && !self.sides.is_switching() {
            self.sides.begin_switch();
            effects.push(Effect::Switch {
                service: self.spec.id.clone(),
                base: self.sides.other(),
            });
        }
    }

    fn recount(&mut self) {
        self.tally = Tally::default();
        let indices: Vec<u32> = self.slots.keys().copied().collect();
        for index in indices {
            self.count(index);
        }
    }

    /// Counts a slot as it is now.
    fn count(&mut self, index: u32) {
        let standing = self
            .slots
            .get(&index)
            .map(|slot| self.standing(index, slot))
            .unwrap_or_default();
        self.tally.count(index, standing);
    }

    /// When an instance on a silent agent is waited for no longer. One that was only just launched there counts as soon as the agent
    /// is known to be silent; what runs there, when the masters have given the agent up.
    fn given_up_at(&self, slot: &Slot) -> Option<Millis> {
        let since = match slot.phase {
            Phase::Unreachable { since, .. } => since,
            Phase::Starting if slot.known => *self.silence.silent.get(slot.agent_id()?)?,
            _ => return None,
        };
        self.silence
            .not_before(since.saturating_add(replace_after(&self.spec)?))
    }

    fn standing(&self, index: u32, slot: &Slot) -> Standing {
        let current = slot.version() == Some(self.instance_version) && !self.is_leaving(slot);
        let is_silent = self.is_silent(slot);
        let ready = slot.is_ready() && !is_silent;
        let timers = [self.given_up_at(slot), slot.failures_expire_at(&self.spec.backoff)];
        let reached = slot.was_ready() && self.sides.serves(index);
        Standing {
            missing: match slot.phase {
                // There is no telling how to launch one of the old version, and one of the new does not belong there.
                Phase::Missing { due } if !(self.sides.is_awaiting() && self.sides.serves(index)) => Some(due),
                _ => None,
            },
            timer: timers.into_iter().flatten().min(),
            alive: slot.task.is_some() && !slot.is_ending(),
            known: slot.known,
            ready,
            serving: reached && !is_silent,
            current: ready && current,
            ready_since: slot.ready_since.filter(|_| ready && current),
            renewed: ready && current && self.sides.serves(index) && self.is_wanted(index),
            outdated: slot.task.is_some() && !current && !slot.is_ending(),
        }
    }
}

/// How long an unreachable instance is waited for, where that ends.
fn replace_after(spec: &ServiceSpec) -> Option<Millis> {
    match spec.partition {
        Partition::Keep => None,
        Partition::Replace { replace_after_seconds } => Some(millis(replace_after_seconds)),
    }
}

/// The observation of a version, unless it is the last one that worked.
fn min_ready(put: &Put) -> Option<MinReady> {
    MinReady::of(&put.spec).filter(|_| !put.is_stable)
}

/// How long an update may make no progress.
fn progress_timeout(spec: &ServiceSpec) -> Millis {
    millis(spec.update.progress_deadline_seconds)
}
