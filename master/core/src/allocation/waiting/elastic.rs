//! Preemption of elastic tasks, which have agreed to leave while their role is above its fair share.
//!
//! A victim gets a notice, and is killed when its notice period ends. No role is taken below its fair share or its
//! guarantee, so two roles cannot preempt each other in turn.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::{demand, v1};

use super::sites::Choice;
use super::timeline::Timelines;
use super::waiter::Waiter;
use crate::allocation::Allocation;
use crate::allocation::allocator::{FairShare, ResourceVector};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::task::{Lifetime, Task};
use crate::state::time::Timestamp;
use crate::state::{scheduler_events, send};

/// Shares are rounded down, so their sums differ by this much at most.
pub(super) const ROUNDING: u64 = 1 << 12;

#[derive(Debug, Default)]
pub(crate) struct ElasticTasks {
    /// The number of elastic tasks without a notice.
    counts: BTreeMap<FrameworkRoleSlot, usize>,
    /// The tasks with a notice, and the time of their kill unless they have been killed.
    leaving: BTreeMap<TaskSlot, Option<Timestamp>>,
}

impl ElasticTasks {
    /// Records that a task has begun to hold resources.
    pub(crate) fn add(&mut self, task: &Task) {
        if let Lifetime::Elastic(_) = task.lifetime {
            *self.counts.entry(task.framework_role).or_default() += 1;
        }
    }

    /// Reverses `add`.
    pub(crate) fn remove(&mut self, slot: TaskSlot, task: &Task) {
        self.leaving.remove(&slot);
        if let (Lifetime::Elastic(_), Some(count)) = (task.lifetime, self.counts.get_mut(&task.framework_role)) {
            *count -= 1;
            self.counts.retain(|_, count| *count > 0);
        }
    }

    pub(super) fn framework_roles(&self) -> impl Iterator<Item = FrameworkRoleSlot> {
        self.counts.keys().copied()
    }

    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        self.leaving.values().flatten().min().copied()
    }
}

/// The framework roles with elastic tasks that are above their fair share.
#[derive(Debug, Clone, Default)]
pub(super) struct Surplus {
    roles: BTreeMap<FrameworkRoleSlot, RoleSurplus>,
    /// The free amounts that the victims can move to, because the waiter stays within its share.
    pub(super) free: ResourceVector,
}

#[derive(Debug, Clone)]
struct RoleSurplus {
    /// The dominant share above the fair share.
    share: u64,
    /// The amounts of the tasks that are leaving.
    leaving: ResourceVector,
}

impl Surplus {
    pub(super) fn new(allocation: &Allocation, shares: &BTreeMap<FrameworkRoleSlot, FairShare>) -> Self {
        let elastic = &allocation.waiting.elastic;
        let above = |framework_role| {
            let share = shares
                .get(&framework_role)
                .filter(|share| share.current > share.target)?;
            let (share, leaving) = (share.current - share.target, ResourceVector::default());
            Some((framework_role, RoleSurplus { share, leaving }))
        };
        let mut surplus = Surplus {
            roles: elastic.framework_roles().filter_map(above).collect(),
            free: ResourceVector::default(),
        };
        for task in elastic.leaving.keys() {
            surplus.take(allocation, *task);
        }
        surplus
    }

    pub(super) fn is_empty(&self) -> bool {
        self.roles.is_empty()
    }

    /// Returns true if the task's role keeps its fair share and its guarantee without it.
    pub(super) fn covers(&self, allocation: &Allocation, task: TaskSlot) -> bool {
        let (task, allocator) = (&allocation.tasks[task], &allocation.allocator);
        self.roles.get(&task.framework_role).is_some_and(|surplus| {
            let mut leaving = allocator.amounts(&task.resources);
            leaving.add(&surplus.leaving);
            let mut lost = leaving.clone();
            lost.subtract(&self.free);
            allocator.dominant_share(&lost) <= surplus.share + ROUNDING
                && allocator.keeps_guarantees(task.framework_role, &leaving)
        })
    }

    fn take(&mut self, allocation: &Allocation, task: TaskSlot) {
        let task = &allocation.tasks[task];
        if let Some(surplus) = self.roles.get_mut(&task.framework_role) {
            surplus.leaving.add(&allocation.allocator.amounts(&task.resources));
        }
    }

    /// Chooses the tasks that must leave the chosen sites, newest first. It drops the sites for which the surplus does
    /// not suffice. It chooses none if too few sites remain for a start.
    pub(super) fn choose_victims(
        &mut self,
        allocation: &Allocation,
        timelines: &mut Timelines,
        now: Timestamp,
        waiter: &Waiter,
        choice: &mut Choice,
        committed: &BTreeMap<AgentSlot, ResourceVector>,
    ) -> Vec<TaskSlot> {
        let (mut remaining, mut victims) = (self.clone(), Vec::new());
        for (agent, site) in &mut choice.sites {
            let timeline = timelines.get(allocation, waiter, *agent, now);
            let mut available = timeline.now.clone();
            available.add(&timeline.freed_by(site.start_by));
            match site.start_by {
                None => available.add(&timeline.unknown),
                Some(_) => available.add(&timeline.reclaimable(allocation, waiter)),
            }
            let mut needed = committed.get(agent).cloned().unwrap_or_default();
            let mut candidates = timeline.elastic.iter();
            let assigned = site.members.len();
            site.members.retain(|class| {
                needed.add(&waiter.classes[*class].amounts);
                let (mut attempt, mut chosen) = (remaining.clone(), Vec::new());
                while !available.contains(&needed) {
                    let Some((task, _, amounts)) = candidates.find(|(task, ..)| attempt.covers(allocation, *task))
                    else {
                        return false;
                    };
                    attempt.take(allocation, *task);
                    available.add(amounts);
                    chosen.push(*task);
                }
                remaining = attempt;
                victims.extend(chosen);
                true
            });
            choice.assigned -= assigned - site.members.len();
        }
        choice.sites.retain(|_, site| !site.members.is_empty());
        if choice.assigned < waiter.minimum.unwrap_or(1) {
            return Vec::new();
        }
        *self = remaining;
        victims
    }
}

/// Tells the framework of an elastic task when it will be killed.
pub(super) fn give_notice(allocation: &mut Allocation, step: &mut Step<'_>, slot: TaskSlot) {
    if let Lifetime::Elastic(notice) = allocation.tasks[slot].lifetime {
        let deadline = step.now.plus(Duration::from_millis(notice));
        let message = "the task must leave, because its role is above its fair share and another role is waiting";
        evict(allocation, step, slot, deadline, message);
    }
}

/// Has a task killed at the deadline, and notifies its framework.
pub(super) fn evict(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    slot: TaskSlot,
    deadline: Timestamp,
    message: &str,
) {
    let task = &mut allocation.base.tasks[slot];
    allocation.waiting.elastic.remove(slot, task);
    allocation.waiting.elastic.leaving.insert(slot, Some(deadline));
    task.lifetime = Lifetime::Until(deadline);
    let task = &allocation.tasks[slot];
    let mut status = scheduler_events::master_status(
        step.now,
        &task.record.id(),
        task.record.sent_state().unwrap_or(task.state()),
        None,
        message,
    );
    status.agent_id = Some(allocation.agents[task.agent].id.clone());
    task.record.fill_status(&mut status);
    status.labels.get_or_insert_default().labels.push(v1::Label {
        key: demand::LEAVE_BY.to_owned(),
        value: Some(deadline.0.to_string()),
    });
    send::event(allocation, step, task.framework, scheduler_events::update(status));
}

/// Kills the tasks whose notice period has ended.
pub(super) fn kill_overdue(allocation: &mut Allocation, step: &mut Step<'_>) {
    let leaving = allocation.waiting.elastic.leaving.iter_mut();
    let overdue = leaving.filter_map(|(task, deadline)| deadline.take_if(|time| *time <= step.now).map(|_| *task));
    for task in overdue.collect::<Vec<_>>() {
        allocation.tasks[task].preempted = true;
        send::kill_preempted(allocation, step, task);
    }
}
