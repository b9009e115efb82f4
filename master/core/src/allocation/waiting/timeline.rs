//! Timelines: the times at which the resources of an agent are expected to become free.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::resources::Resources;

use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::allocation::allocator::{ResourceVector, is_plain};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, TaskSlot};
use crate::state::task::Lifetime;
use crate::state::time::Timestamp;

/// The resources of one agent that a waiter could use, by the time at which it can have them. Long-running tasks and
/// executors are left out.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    /// The amounts that are free, held, or lent to tasks that can be preempted.
    pub(super) now: ResourceVector,
    /// The amounts of tasks with a time limit, earliest end first.
    pub(super) ends: Vec<(Timestamp, ResourceVector)>,
    /// The amounts of offers, and of tasks without a time limit.
    pub(super) unknown: ResourceVector,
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
        agent: AgentSlot,
        now: Timestamp,
        amounts: impl Fn(&Resources) -> ResourceVector,
    ) -> Self {
        let usage = &allocation.agent_usage[agent];
        let mut timeline = Timeline {
            now: allocation.allocator.free(agent).map(&amounts).unwrap_or_default(),
            unknown: amounts(&usage.backing),
            ..Timeline::default()
        };
        for withheld in usage.withheld.iter().map(|number| &allocation.withheld[number]) {
            match withheld.is_held {
                true => timeline.now.add(&amounts(&withheld.resources)),
                false => timeline.unknown.add(&amounts(&withheld.resources)),
            }
        }
        for offer in allocation.offers_on(agent) {
            let amounts = amounts(&offer.resources);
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
        let elastic = timeline.elastic.iter().map(|(.., amounts)| amounts);
        let ends = timeline.ends.iter().map(|(_, amounts)| amounts);
        timeline.capacity = elastic.chain(ends).chain([&timeline.now, &timeline.unknown]).sum();
        timeline.ends.sort_by_key(|(end, _)| *end);
        timeline
            .elastic
            .sort_by_key(|(slot, ..)| std::cmp::Reverse(allocation.tasks[*slot].launched_at));
        timeline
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

/// On an agent with reservations, a timeline depends on the framework role and on `MemberShape::is_amounts`.
type Viewer = Option<(FrameworkRoleSlot, bool)>;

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
        let key = (!is_all_plain).then_some((waiter.framework_role, shape.is_amounts));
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
            timelines.push((key, Timeline::new(allocation, agent, now, amounts)));
        }
        &timelines[index].1
    }

    /// Drops the timelines of an agent whose tasks or offers have changed.
    pub(super) fn invalidate(&mut self, agent: AgentSlot) {
        self.cache.remove(&agent);
    }
}
