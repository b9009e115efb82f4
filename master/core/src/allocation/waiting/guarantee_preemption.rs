//! Preemption for long-running work within its role's guarantee.
//!
//! A guarantee that is in use is lost with its host, and the other agents may be full of tasks that run for hours. Those
//! that are marked as preemptible then make room. No role is taken below its own guarantee.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::pass::Pass;
use super::waiter::Waiter;
use super::{elastic, vacancies};
use crate::allocation::Allocation;
use crate::allocation::allocator::ResourceVector;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, TaskSlot};
use crate::state::task::Lifetime;
use crate::state::time::Timestamp;

/// The time for which a waiter has a hold before it preempts, so that short tasks finish instead.
const DELAY: Duration = Duration::from_secs(10);
/// A waiter waits for the tasks whose time limit ends within this time.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A request that has declined this many agents has a constraint that the master does not know, and preempts no more.
const DECLINED_MAX: usize = 3;

/// Returns true if a framework role has long-running workloads, and a guarantee that it does not use up.
pub(super) fn is_guaranteed(allocation: &Allocation, framework_role: FrameworkRoleSlot) -> bool {
    allocation.allocator.has_quota()
        && !allocation.allocator.entitled(framework_role).is_zero()
        && allocation.waiting.vacancies.declared(framework_role).next().is_some()
}

/// An agent on which a waiter could start.
struct Candidate {
    /// The amounts that are free, or will soon be.
    available: ResourceVector,
    /// The preemptible tasks, best victim first.
    tasks: Vec<TaskSlot>,
    /// True if the waiter has declined the agent once, which makes it the last choice.
    was_declined: bool,
}

impl Pass<'_, '_> {
    /// Preempts the fewest tasks that let up to `wanted` members start, as far as these are within the guarantee.
    pub(super) fn preempt_for_guarantee(&mut self, waiter: &Waiter, wanted: usize) {
        let now = self.step.now;
        let has_waited = self
            .previous_hold(waiter)
            .is_some_and(|hold| now.since(hold.since) >= DELAY);
        if !has_waited || !is_guaranteed(self.allocation, waiter.framework_role) {
            return;
        }
        let member = &waiter.classes[0].amounts;
        let guaranteed = self
            .allocation
            .allocator
            .guaranteed_kinds(waiter.framework_role, member);
        let mut unused = self.allocation.allocator.entitled(waiter.framework_role);
        unused.add(&vacancies::amounts_for(
            self.allocation,
            waiter,
            &self.vacant_agents(waiter),
        ));
        // After an election, the role may be using the agents that have not reregistered.
        unused.subtract(&self.absent.unknown);
        let wanted = wanted.min(unused.quotient(&guaranteed));
        if wanted < waiter.minimum.unwrap_or(1) {
            return;
        }

        let mut candidates = self.candidates(waiter);
        let mut victims = Vec::new();
        let mut placed = 0;
        while placed < wanted {
            self.timelines.work += candidates.len();
            let options = candidates.iter().filter_map(|(agent, candidate)| {
                let (tasks, available) = candidate.make_room(self.allocation, &guaranteed, &victims);
                available.contains(member).then_some((*agent, tasks, available))
            });
            let cheapest =
                options.min_by_key(|(agent, tasks, _)| (candidates[agent].was_declined, cost(self.allocation, tasks)));
            let Some((agent, tasks, mut available)) = cheapest else {
                break;
            };
            victims.extend(tasks);
            placed += 1;
            available.subtract(member);
            if waiter.is_one_per_host() {
                candidates.remove(&agent);
            }
            candidates
                .entry(agent)
                .and_modify(|candidate| candidate.available = available);
        }
        if placed < waiter.minimum.unwrap_or(1) {
            return;
        }

        for task in victims {
            self.timelines.invalidate(self.allocation.tasks[task].agent);
            let message = "the task must leave, because another role needs its resources within its guarantee";
            elastic::evict(self.allocation, self.step, task, now, message);
        }
    }

    fn candidates(&mut self, waiter: &Waiter) -> BTreeMap<AgentSlot, Candidate> {
        let allocation = &*self.allocation;
        let now = self.step.now;
        let soon = now.plus(WAIT_MAX);
        let mut candidates = BTreeMap::new();
        let Some(request) = waiter.request() else {
            return candidates;
        };
        let declined = allocation
            .waiting
            .declines
            .remembered(waiter.framework_role, request, now);
        if declined.len() >= DECLINED_MAX {
            return candidates;
        }

        for agent in self.agents.iter().copied() {
            let is_usable = waiter.classes[0].may_run_on(agent) && waiter.accepts(allocation, agent, now);
            if !is_usable || declined.get(&agent).is_some_and(|decline| decline.is_final) {
                continue;
            }
            let timeline = self.timelines.get(allocation, waiter, agent, now);
            let mut available = timeline.freed_by(Some(soon));
            available.add(&timeline.now);
            available.add(&timeline.offered);
            available.subtract(&self.committed.get(&agent).cloned().unwrap_or_default());

            let mut tasks = Vec::from_iter(allocation.agents[agent].tasks.iter().copied());
            tasks.retain(|slot| {
                let task = &allocation.tasks[*slot];
                let ends_soon = matches!(task.lifetime, Lifetime::Until(end) if end <= soon);
                task.is_preemptible && task.will_free_resources() && task.backfill.is_none() && !ends_soon
            });
            tasks.sort_by_key(|task| cost(allocation, &[*task]));
            let was_declined = declined.contains_key(&agent);
            candidates.insert(
                agent,
                Candidate {
                    available,
                    tasks,
                    was_declined,
                },
            );
        }
        candidates
    }
}

impl Candidate {
    /// Chooses tasks beside the `earlier` victims until `needed` is available. Returns them, and what is available then.
    fn make_room(
        &self,
        allocation: &Allocation,
        needed: &ResourceVector,
        earlier: &[TaskSlot],
    ) -> (Vec<TaskSlot>, ResourceVector) {
        let amounts = |task: &TaskSlot| {
            let resources = &allocation.tasks[*task].resources;
            allocation.allocator.amounts(&resources.unreserved().non_revocable())
        };
        let team = |task: &TaskSlot| {
            let role = &allocation.framework_roles[allocation.tasks[*task].framework_role].role;
            proffer_proto::roles::team(role)
        };
        let mut available = self.available.clone();
        let mut chosen = Vec::new();
        for task in self.tasks.iter().filter(|task| !earlier.contains(task)) {
            if available.contains(needed) {
                break;
            }
            let mut lost = amounts(task);
            for other in earlier.iter().chain(&chosen).filter(|other| team(other) == team(task)) {
                lost.add(&amounts(other));
            }
            if allocation
                .allocator
                .keeps_guarantees(allocation.tasks[*task].framework_role, &lost)
            {
                available.add(&amounts(task));
                chosen.push(*task);
            }
        }
        // A large victim can make smaller ones needless.
        chosen.retain(|task| {
            let mut without = available.clone();
            without.subtract(&amounts(task));
            let is_needed = !without.contains(needed);
            if !is_needed {
                available = without;
            }
            is_needed
        });
        (chosen, available)
    }
}

/// Orders sets of victims by the work that is lost: a member takes its gang along, and a new task has done the least.
fn cost(allocation: &Allocation, victims: &[TaskSlot]) -> (bool, usize, Reverse<Option<Timestamp>>) {
    let tasks = || victims.iter().map(|task| &allocation.tasks[*task]);
    let oldest = tasks().map(|task| task.launched_at).min();
    (tasks().any(|task| task.gang.is_some()), victims.len(), Reverse(oldest))
}
