//! The choice of sites: the agents on which a waiter's members can start soonest.
//!
//! A *slot* is the room for one member on one agent. Slots that are free come first, then those with a known time, and
//! then those behind tasks without a time limit. Of the last, a member keeps the one on which it has begun to accumulate
//! resources, so it waits only for tasks that were running then. Such a task may never finish. So once other roles'
//! tasks have overtaken the waiter on another agent, it also accumulates there, on a *spare* slot.

use std::collections::{BTreeMap, BTreeSet};

use super::elastic::Surplus;
use super::hold::{Hold, Site};
use super::timeline::{Timeline, Timelines};
use super::waiter::{Class, Waiter};
use crate::allocation::Allocation;
use crate::allocation::allocator::ResourceVector;
use crate::state::slots::AgentSlot;
use crate::state::time::Timestamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Availability {
    Now,
    By(Timestamp),
    Unknown,
}

impl Availability {
    /// Returns the time to wait for. A waiter whose slots are free waits for quota, whose time is unknown.
    fn time(self) -> Option<Timestamp> {
        match self {
            Availability::By(time) => Some(time),
            Availability::Now | Availability::Unknown => None,
        }
    }
}

/// Slots are chosen in the order of these fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    availability: Availability,
    /// False if the waiter has begun to accumulate resources here.
    is_new: bool,
    /// The largest missing fraction of a kind of resource.
    deficit: u64,
    /// The number of earlier slots on the agent, if the time is unknown. It spreads the members over agents.
    depth: usize,
    agent: AgentSlot,
    /// The number of earlier slots on the agent.
    index: usize,
    /// True if tasks that were launched while the waiter waited are all that is in the way.
    is_overtaken: bool,
}

/// The inputs of the choice.
#[derive(Debug)]
pub(super) struct Search<'a> {
    pub(super) allocation: &'a Allocation,
    pub(super) now: Timestamp,
    pub(super) waiter: &'a Waiter,
    pub(super) agents: &'a [AgentSlot],
    /// The waiter's hold of the previous pass.
    pub(super) previous: Option<&'a Hold>,
    /// The amounts that holds of higher precedence need.
    pub(super) committed: &'a BTreeMap<AgentSlot, ResourceVector>,
    /// The roles whose elastic tasks may be preempted.
    pub(super) surplus: Option<&'a Surplus>,
    pub(super) may_have_spares: bool,
}

#[derive(Debug, Default)]
pub(super) struct Choice {
    pub(super) sites: BTreeMap<AgentSlot, Site>,
    /// The number of assigned members, without spares.
    pub(super) assigned: usize,
    pub(super) has_spares: bool,
}

impl Search<'_> {
    /// Assigns up to `wanted` members to agents.
    pub(super) fn choose(&self, timelines: &mut Timelines, wanted: usize) -> Choice {
        let mut choice = Choice::default();
        let mut latest = Availability::Now;
        for (index, class) in self.waiter.classes.iter().enumerate() {
            let wanted = class.count.min(wanted - choice.assigned);
            let mut slots = self.slots(timelines, class, wanted, &choice);
            let count = wanted.min(slots.len());
            let last = slots[..count]
                .last()
                .map_or(Availability::Now, |slot| slot.availability);
            latest = latest.max(last);
            if let (Availability::By(time), Some(_)) = (last, self.waiter.minimum) {
                self.prefer_busy(timelines, class, &mut slots, time);
            }
            let (chosen, others) = slots.split_at(count);
            let is_spare =
                |slot: &&Slot| slot.is_overtaken || (!slot.is_new && self.previous.is_some_and(|hold| hold.has_spares));
            let pending = chosen
                .iter()
                .filter(|slot| slot.availability != Availability::Now)
                .count();
            let spares = others
                .iter()
                .filter(is_spare)
                .take(if self.may_have_spares { pending } else { 0 });
            choice.has_spares |= spares.clone().next().is_some();
            choice.assigned += count;
            for slot in chosen.iter().chain(spares) {
                let site = choice.sites.entry(slot.agent).or_insert_with(|| Site {
                    start_by: slot.availability.time(),
                    ..Site::default()
                });
                site.members.push(index);
            }
        }
        for (agent, site) in &mut choice.sites {
            let previous = self.previous.and_then(|hold| match self.waiter.minimum {
                Some(_) => hold.sites.values().next(),
                None => hold.sites.get(agent),
            });
            if self.waiter.minimum.is_some() {
                site.start_by = latest.time();
            }
            // An outstanding offer hides when its resources are free, and must not postpone an earlier promise.
            let promised = previous.and_then(|site| site.start_by).filter(|time| *time > self.now);
            site.start_by = site
                .start_by
                .map(|time| promised.map_or(time, |promised| promised.min(time)));
        }
        choice
    }

    /// Returns the slots for a class, best first.
    fn slots(&self, timelines: &mut Timelines, class: &Class, wanted: usize, choice: &Choice) -> Vec<Slot> {
        let pinned = class
            .shape
            .agent
            .filter(|agent| self.agents.binary_search(agent).is_ok());
        let agents = if class.shape.agent.is_some() {
            pinned.as_slice()
        } else {
            self.agents
        };
        let per_agent = if self.waiter.is_one_per_host() {
            wanted.min(1)
        } else {
            wanted
        };
        let mut slots = Vec::new();
        for agent in agents.iter().copied().filter(|_| wanted > 0) {
            if !class.shape.is_amounts && !self.allocation.agents[agent].total.contains(&class.shape.resources) {
                continue;
            }
            let mut taken = self.committed.get(&agent).cloned().unwrap_or_default();
            let earlier = choice.sites.get(&agent);
            taken.add(&earlier.map(|site| site.amounts(self.waiter)).unwrap_or_default());
            timelines.work += self.allocation.agents[agent].tasks.len() / 2;
            let timeline = timelines.get(self.allocation, self.waiter, agent, self.now);
            let first = earlier.map_or(0, |site| site.members.len());
            slots.extend(self.slots_on(agent, timeline, class, taken, first).take(per_agent));
        }
        timelines.work += agents.len() + slots.len();
        slots.sort_unstable();
        if self.waiter.is_one_per_host() {
            let mut hosts = BTreeSet::new();
            slots.retain(|slot| hosts.insert(&self.allocation.agents[slot.agent].info.hostname));
        }
        slots
    }

    /// Iterates over the slots of one agent, after the amounts that are `taken` and the `first` members.
    fn slots_on<'a>(
        &'a self,
        agent: AgentSlot,
        timeline: &'a Timeline,
        class: &'a Class,
        mut taken: ResourceVector,
        first: usize,
    ) -> impl Iterator<Item = Slot> + 'a {
        let mut ends = timeline.ends.clone();
        let elastic = timeline.elastic.iter();
        let elastic = elastic.filter(|(task, ..)| {
            self.surplus
                .is_some_and(|surplus| surplus.covers(self.allocation, *task))
        });
        ends.extend(elastic.map(|(_, notice, amounts)| (self.now.plus(*notice), amounts.clone())));
        ends.sort_by_key(|(end, _)| *end);
        let ends = ends.into_iter().map(|(end, amounts)| (Availability::By(end), amounts));
        let (mut availability, mut available) = (Availability::Now, timeline.now.clone());
        let mut unknown = timeline.unknown.clone();
        if self.surplus.is_some() {
            // The waiter's lent resources are reclaimed in any case, so no elastic task has to leave in their place.
            let reclaimable = timeline.reclaimable(self.allocation, self.waiter);
            available.add(&reclaimable);
            unknown.subtract(&reclaimable);
        }
        let mut ends = ends.chain([(Availability::Unknown, unknown)]);
        let previous = self.previous.and_then(|hold| hold.sites.get(&agent));
        let kept = previous
            .filter(|site| site.has_progress)
            .map_or(0, |site| site.members.len());
        let since = self.previous.map_or(self.now, |hold| hold.since);
        let mut overtaken = timeline.overtaken(self.waiter.framework_role, since);
        overtaken.add(&timeline.now);
        (first..).map_while(move |index| {
            let mut free = timeline.now.clone();
            free.subtract(&taken);
            taken.add(&class.amounts);
            while !available.contains(&taken) {
                let (time, amounts) = ends.next()?;
                availability = time;
                available.add(&amounts);
            }
            let mut missing = class.amounts.clone();
            missing.subtract(&free);
            let deficit = missing.dominant_share(&class.amounts);
            let is_unknown = availability == Availability::Unknown;
            Some(Slot {
                availability,
                is_new: index >= kept || deficit == class.amounts.dominant_share(&class.amounts),
                deficit,
                depth: if is_unknown { index } else { 0 },
                agent,
                index,
                is_overtaken: is_unknown && overtaken.contains(&taken),
            })
        })
    }

    /// Sorts the slots that are available at `time` by the free resources that they need, the least first.
    fn prefer_busy(&self, timelines: &mut Timelines, class: &Class, slots: &mut [Slot], time: Timestamp) {
        let count = slots.partition_point(|slot| slot.availability <= Availability::By(time));
        slots[..count].sort_by_cached_key(|slot| {
            let mut missing = self.committed.get(&slot.agent).cloned().unwrap_or_default();
            missing.add(&class.amounts.times(slot.index + 1));
            let timeline = timelines.get(self.allocation, self.waiter, slot.agent, self.now);
            missing.subtract(&timeline.freed_by(Some(time)));
            let cost = missing.elementwise_min(&class.amounts).dominant_share(&class.amounts);
            (cost, slot.agent, slot.index)
        });
    }
}
