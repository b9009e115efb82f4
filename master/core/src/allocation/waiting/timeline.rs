//! Timelines: the times at which the resources of an agent are expected to become free.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::resources::Resources;

use super::vacancies::{self, WorkloadKey};
use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::allocation::allocator::{ResourceVector, is_plain};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, TaskSlot};
use crate::state::task::Lifetime;
use crate::state::time::Timestamp;

/// The resources of one agent that a waiter could use, by the time at which it can have them. Long-running tasks,
/// executors, and what is kept for other workloads and for the guarantees of other roles are left out.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    /// The amounts that are free, held, or lent to tasks that can be preempted.
    pub(super) now: ResourceVector,
    /// The amounts of tasks with a time limit, earliest end first.
    pub(super) ends: Vec<(Timestamp, ResourceVector)>,
    /// The amounts of offers, and of tasks without a time limit.
    pub(super) unknown: ResourceVector,
    /// The part of `unknown` that is in ordinary offers.
    pub(super) offered: ResourceVector,
    /// The part of `unknown` that is lent as revocable resources out of reservations.
    lent_reserved: ResourceVector,
    /// The part of `unknown` that is lent as revocable resources out of guarantees.
    lent_plain: ResourceVector,
    /// The launch time, the framework role and the amounts of each task without a time limit.
    unlimited: Vec<(Timestamp, FrameworkRoleSlot, ResourceVector)>,
    /// The amounts that are not used by long-running tasks.
    pub(super) capacity: ResourceVector,
    /// The elastic tasks with their notice periods, newest first.
    pub(super) elastic: Vec<(TaskSlot, Duration, ResourceVector)>,
}

impl Timeline {
    fn new(
        allocation: &Allocation,
        waiter: &Waiter,
        agent: AgentSlot,
        now: Timestamp,
        amounts: impl Fn(&Resources) -> ResourceVector,
    ) -> Self {
        let usage = &allocation.agent_usage[agent];
        let mut timeline = Timeline {
            now: allocation.allocator.free(agent).map(&amounts).unwrap_or_default(),
            unknown: amounts(&usage.backing),
            lent_reserved: amounts(&usage.backing.filter(|entry| !is_plain(entry))),
            lent_plain: amounts(&usage.backing.filter(is_plain)),
            ..Timeline::default()
        };
        for withheld in usage.withheld.iter().map(|number| &allocation.withheld[number]) {
            match withheld.is_held {
                true => timeline.now.add(&amounts(&withheld.resources)),
                false => timeline.unknown.add(&amounts(&withheld.resources)),
            }
        }
        for key in allocation.waiting.vacancies.keys_on(agent) {
            if let Some(held) = vacancies::held(allocation, agent, &key).filter(|_| waiter.workload != Some(key)) {
                timeline.now.subtract(&amounts(held));
            }
        }
        for offer in allocation.offers_on(agent) {
            let amounts = amounts(&offer.resources);
            if offer.dedication.is_none() && offer.backfill.is_none() {
                timeline.offered.add(&amounts);
            }
            match offer
                .dedication
                .as_ref()
                .and_then(|dedication| dedication.request.time_limit)
            {
                Some(limit) => timeline.ends.push((now.plus(limit), amounts)),
                None if offer.backfill.is_some() => timeline.now.add(&amounts),
                None => timeline.unknown.add(&amounts),
            }
        }
        for slot in allocation.agents[agent].tasks.iter().copied() {
            let task = &allocation.tasks[slot];
            let amounts = amounts(&task.resources);
            match task.lifetime {
                _ if !task.holds_resources => {}
                _ if task.backfill.is_some() => timeline.now.add(&amounts),
                Lifetime::Until(end) => timeline.ends.push((end.max(now), amounts)),
                Lifetime::Unknown => {
                    timeline.unknown.add(&amounts);
                    timeline
                        .unlimited
                        .push((task.launched_at, task.framework_role, amounts));
                }
                Lifetime::Elastic(notice) => timeline.elastic.push((slot, Duration::from_millis(notice), amounts)),
                Lifetime::LongRunning => {}
            }
        }
        timeline.ends.sort_by_key(|(end, _)| *end);
        if let Some(mut kept) = allocation.allocator.kept_for_others(waiter.framework_role, agent) {
            // A role may take the pieces of others for its own guarantee.
            kept.subtract(&kept.with_kinds_of(&allocation.allocator.entitled(waiter.framework_role)));
            timeline.remove_earliest(kept);
        }
        let elastic = timeline.elastic.iter().map(|(.., amounts)| amounts);
        let ends = timeline.ends.iter().map(|(_, amounts)| amounts);
        timeline.capacity = elastic.chain(ends).chain([&timeline.now, &timeline.unknown]).sum();
        timeline
            .elastic
            .sort_by_key(|(slot, ..)| std::cmp::Reverse(allocation.tasks[*slot].launched_at));
        timeline
    }

    /// Returns the lent amounts that the waiter gets back by the preemption of revocable tasks.
    pub(super) fn reclaimable(&self, allocation: &Allocation, waiter: &Waiter) -> ResourceVector {
        let unused_guarantee = allocation.allocator.entitled(waiter.framework_role);
        let mut lent = self.lent_plain.elementwise_min(&unused_guarantee);
        lent.add(&self.lent_reserved);
        lent.elementwise_min(&self.unknown)
    }

    fn remove_earliest(&mut self, mut amounts: ResourceVector) {
        let ends = self.ends.iter_mut().map(|(_, freed)| freed);
        for freed in [&mut self.now].into_iter().chain(ends).chain([&mut self.unknown]) {
            let part = freed.elementwise_min(&amounts);
            freed.subtract(&part);
            amounts.subtract(&part);
        }
    }

    /// Returns amounts that tasks must have freed by the time `needed` is available, in whichever order they finish.
    ///
    /// For example, a task with 4 CPUs and 10 GiB runs on an agent with 8 and 16. The next such task waits for its
    /// memory, and then gets its CPUs too.
    pub(super) fn surely_freed(&self, needed: &ResourceVector) -> ResourceVector {
        let limited = self.ends.iter().map(|(_, amounts)| amounts);
        let mut tasks = Vec::from_iter(limited.chain(self.unlimited.iter().map(|(.., amounts)| amounts)));
        let without = |amounts: &ResourceVector| {
            let mut rest = self.capacity.clone();
            rest.subtract(amounts);
            rest
        };
        let beside_tasks = without(&tasks.iter().copied().sum());
        if beside_tasks.contains(needed) {
            return ResourceVector::default();
        }

        let unavoidable: ResourceVector = tasks
            .iter()
            .copied()
            .filter(|task| !without(task).contains(needed))
            .sum();
        let least_of_kind = |(kind, _)| {
            // If all tasks with less of this kind do not suffice together, one with at least this much must finish.
            tasks.sort_by_key(|task| task.get(kind));
            let mut available = beside_tasks.clone();
            let decisive = tasks.iter().find(|task| {
                available.add(task);
                available.contains(needed)
            });
            (
                kind,
                decisive.map_or(0, |task| task.get(kind).max(unavoidable.get(kind))),
            )
        };
        needed.iter().map(least_of_kind).collect()
    }

    /// Returns the amounts that tasks with a time limit will have freed at `time`, or in the end.
    pub(super) fn freed_by(&self, time: Option<Timestamp>) -> ResourceVector {
        let ends = self
            .ends
            .iter()
            .take_while(|(end, _)| time.is_none_or(|time| *end <= time));
        ends.map(|(_, amounts)| amounts).sum()
    }

    /// Returns the amounts of the tasks without a time limit that other framework roles launched after `since`.
    pub(super) fn overtaken(&self, framework_role: FrameworkRoleSlot, since: Timestamp) -> ResourceVector {
        let later = self
            .unlimited
            .iter()
            .filter(|(launched, owner, _)| *launched > since && *owner != framework_role);
        later.map(|(.., amounts)| amounts).sum()
    }
}

/// On an agent with reservations, pieces of guarantees or vacancies, a timeline depends on the framework role, on
/// `MemberShape::is_amounts`, and on the workload.
type Viewer = Option<(FrameworkRoleSlot, bool, Option<WorkloadKey>)>;

/// The timelines that one pass has built.
#[derive(Debug, Default)]
pub(super) struct Timelines {
    cache: BTreeMap<AgentSlot, Vec<(Viewer, Timeline)>>,
    /// The number of tasks that were visited.
    pub(super) work: usize,
}

impl Timelines {
    pub(super) fn get(
        &mut self,
        allocation: &Allocation,
        waiter: &Waiter,
        agent: AgentSlot,
        now: Timestamp,
    ) -> &Timeline {
        let shape = &waiter.classes[0].shape;
        let is_all_plain = allocation.agents[agent].total.iter().all(is_plain);
        let has_pieces = allocation
            .allocator
            .kept_for_others(waiter.framework_role, agent)
            .is_some();
        let workload = vacancies::held_for(allocation, waiter, agent).and_then(|_| waiter.workload.clone());
        let depends_on_waiter = !is_all_plain || has_pieces || workload.is_some();
        let key = depends_on_waiter.then_some((waiter.framework_role, shape.is_amounts, workload));
        let timelines = self.cache.entry(agent).or_default();
        let index = timelines
            .iter()
            .position(|(found, _)| *found == key)
            .unwrap_or(timelines.len());
        if index == timelines.len() {
            let role = &allocation.framework_roles[waiter.framework_role].role;
            let amounts = |resources: &Resources| match resources.iter().all(is_plain) {
                true => allocation.allocator.amounts(resources),
                false => allocation
                    .allocator
                    .amounts(&resources.available_to(role).filter(|entry| shape.can_use(entry))),
            };
            self.work += 1 + allocation.agents[agent].tasks.len();
            timelines.push((key, Timeline::new(allocation, waiter, agent, now, amounts)));
        }
        &timelines[index].1
    }

    /// Drops the timelines of an agent whose tasks or offers have changed.
    pub(super) fn invalidate(&mut self, agent: AgentSlot) {
        self.cache.remove(&agent);
    }
}
