//! The start of successors on the [`vacancies`] of their workloads, and the lending of vacancies that stay unused.
//!
//! Successors are served before all other waiters, whatever their role's share, because they take back what the role had
//! a moment ago. A successor that needs more than its vacancy waits for the difference like any other waiter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::pass::Pass;
use super::vacancies::{self, STABLE_AFTER, WorkloadKey};
use super::waiter::Waiter;
use super::{placement, queues};
use crate::state::slots::AgentSlot;

/// A vacancy of a failing workload that does not want to start now.
#[derive(Debug, Clone)]
pub(super) struct IdleVacancy {
    pub(super) agent: AgentSlot,
    pub(super) key: WorkloadKey,
    /// The longest time limit of a borrower: the time for which the workload has been failing. So a borrower at most
    /// doubles the outage.
    time_limit_max: Duration,
}

impl IdleVacancy {
    pub(super) fn is_lendable_to(&self, waiter: &Waiter) -> bool {
        waiter.time_limit.is_some_and(|limit| limit <= self.time_limit_max)
    }
}

impl Pass<'_, '_> {
    pub(super) fn serve_successors(&mut self) {
        if self.allocation.waiting.vacancies.is_empty() {
            return;
        }
        let now = self.step.now;
        let successors = queues::successors(self.allocation, now);
        for waiter in &successors {
            if self.start_on_vacancies(waiter) == 0 && self.move_vacancy(waiter) {
                self.start_on_vacancies(waiter);
            }
        }

        let due: BTreeSet<_> = successors.iter().flat_map(|waiter| &waiter.workload).collect();
        for (agent, key, failing_since) in self.allocation.waiting.vacancies.all() {
            self.timelines.work += 1;
            let time_limit_max = now.since(failing_since);
            if time_limit_max >= STABLE_AFTER && !due.contains(key) {
                self.idle_vacancies.push(IdleVacancy {
                    agent,
                    key: key.clone(),
                    time_limit_max,
                });
            }
        }
    }

    /// Returns the agents that the waiter accepts, and on which resources are withheld for its workload.
    pub(super) fn vacant_agents(&self, waiter: &Waiter) -> Vec<AgentSlot> {
        let vacancies = &self.allocation.waiting.vacancies;
        let mut agents = vacancies.agents(waiter.workload.as_ref()).to_vec();
        agents.retain(|agent| {
            vacancies::held_for(self.allocation, waiter, *agent).is_some()
                && waiter.accepts(self.allocation, *agent, self.step.now)
        });
        agents
    }

    /// Starts as many members as the workload has vacancies for, and returns their number.
    fn start_on_vacancies(&mut self, waiter: &Waiter) -> usize {
        let agents = self.vacant_agents(waiter);
        if let Some(minimum) = waiter.minimum {
            if !vacancies::amounts_for(self.allocation, waiter, &agents).contains(&waiter.amounts(minimum)) {
                return 0;
            }
            return self.start(waiter, &agents, waiter.count(), &BTreeMap::new());
        }
        if waiter.is_one_per_host() {
            return self.start(waiter, &agents, waiter.count(), &BTreeMap::new());
        }

        let mut started = 0;
        for agent in agents {
            let vacant = vacancies::amounts_for(self.allocation, waiter, &[agent]);
            // A successor that has grown may fit together with free resources.
            let fitting = vacant.quotient(&waiter.classes[0].amounts).max(1);
            let wanted = fitting.min(waiter.count() - started);
            started += self.start(waiter, &[agent], wanted, &BTreeMap::new());
        }
        started
    }

    /// Moves the vacancies that a waiter cannot use to free resources that it can, if they use up its quota. They would
    /// otherwise keep it from starting anywhere. Returns true if it has moved any.
    fn move_vacancy(&mut self, waiter: &Waiter) -> bool {
        let needed = waiter.minimum.unwrap_or(1);
        let allocator = &self.allocation.allocator;
        let Some(key) = waiter.workload.as_ref().filter(|_| allocator.has_quota()) else {
            return false;
        };
        let allowed = allocator.quota_after(waiter.framework_role, &BTreeMap::new());
        if allowed.contains(&waiter.amounts(needed)) {
            return false;
        }

        let origins = self.allocation.waiting.vacancies.agents(Some(key)).to_vec();
        for agent in &origins {
            vacancies::release(self.allocation, *agent, key);
        }
        let mut agents = self.allocation.agents.keys();
        self.timelines.work += agents.len();
        agents.retain(|agent| waiter.accepts(self.allocation, *agent, self.step.now));
        let placements = placement::place(self.allocation, waiter, &agents, needed);
        let fits = placements.len() == needed;
        if fits {
            let mut moved = waiter.amounts(needed);
            for agent in origins {
                moved = vacancies::shrink(self.allocation, agent, key, moved);
            }
            for placement in placements {
                let vacancies = &mut self.allocation.waiting.vacancies;
                vacancies.grow(placement.agent, key, &placement.resources, &[]);
            }
        }
        vacancies::refill(self.allocation, self.step);
        fits
    }
}
