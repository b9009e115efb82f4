//! Reconciliation of a service with `instances: per-agent`.
//!
//! The desired indices are those that are assigned to schedulable agents, and `spec.instances` is their number. Two
//! kinds of instances do not take part in rolling updates, so that one agent cannot block the update of all others:
//!
//! - A *parked* instance has a task on an agent that is not schedulable. It keeps running, and is neither updated nor
//!   replaced. All instances are parked until the scheduler has the agent list.
//! - An *unplaced* instance has never had a task, for example because its agent is full.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Service, progress_timeout};
use crate::per_agent::{AgentList, Assignment, Assignments, no_agent_reason};
use crate::plan::blue_green::IndexRanges;
use crate::plan::{Launch, Millis};

#[derive(Clone, Debug, Default)]
pub(super) struct PerAgent {
    /// `None` until the scheduler has the agent list.
    assignments: Option<Assignments>,
    /// The indices whose agents are schedulable.
    desired: Arc<BTreeSet<u32>>,
    unplaced: BTreeSet<u32>,
}

impl Service {
    /// The agent to which an index of a per-agent service is assigned.
    pub fn assignment(&self, index: u32) -> Option<&Assignment> {
        self.per_agent.assignments.as_ref()?.get(&index)
    }

    /// The desired number of instances, plus the parked ones.
    pub fn wanted(&self) -> u32 {
        self.desired() + self.parked()
    }

    /// Explains why a per-agent service has no instance to start.
    pub fn no_agent_reason(&self) -> Option<&'static str> {
        let reason = match self.per_agent.assignments {
            None => "the masters have not returned the agent list yet",
            Some(_) => no_agent_reason(&self.spec),
        };
        (self.awaits_agents() && !self.removed).then_some(reason)
    }

    /// Returns true if the service is per-agent and no agent can take an instance. Its update then waits without a
    /// deadline.
    pub(super) fn awaits_agents(&self) -> bool {
        self.spec.per_agent && self.desired() == 0
    }

    /// The desired indices, plus `surge` additional ones.
    pub(super) fn index_ranges(&self, surge: u32) -> IndexRanges {
        match self.spec.per_agent && !self.removed {
            true => IndexRanges::sparse(self.per_agent.desired.clone()),
            false => self.blue_green.ranges(self.desired(), surge),
        }
    }

    /// Returns true if a task with this index is parked.
    pub(in crate::plan) fn is_parked(&self, index: u32) -> bool {
        let is_unschedulable = |assignments: &Assignments| assignments.get(&index).is_some_and(|to| !to.is_schedulable);
        self.spec.per_agent && !self.removed && self.per_agent.assignments.as_ref().is_none_or(is_unschedulable)
    }

    fn parked(&self) -> u32 {
        match self.spec.per_agent {
            true => count(self.slots.keys().filter(|index| self.is_parked(**index)).count()),
            false => 0,
        }
    }

    pub(super) fn unplaced(&self) -> u32 {
        count(self.per_agent.unplaced.len())
    }

    /// The number of instances that must be ready before an update is done.
    pub(super) fn required_for_update(&self) -> u32 {
        let desired = self.desired();
        desired.saturating_sub(self.unplaced()).max(desired.min(1))
    }

    /// The number of slots that do not take part in updates.
    pub(super) fn exempt_from_update(&self) -> usize {
        (self.unplaced() + self.parked()) as usize
    }

    /// Records a launch. Returns false if its index belongs to another agent, which happens when an abandoned task
    /// returns after its index was reassigned.
    pub(super) fn record_placement(&mut self, launch: &Launch) -> bool {
        let index = launch.instance.index;
        let assignment = self.assignment(index);
        let is_assigned_agent = assignment.is_none_or(|to| launch.agent_id() == Some(to.agent_id.as_str()));
        if is_assigned_agent {
            self.per_agent.unplaced.remove(&index);
        }
        is_assigned_agent
    }

    /// Updates the assignments after a change of the agent list or the specification.
    pub(in crate::plan) fn apply_agents(&mut self, now: Millis, agents: Option<&AgentList>) {
        let previous = std::mem::take(&mut self.per_agent);
        let Some(agents) = agents.filter(|_| self.spec.per_agent) else {
            return;
        };
        if self.awaits_agents() {
            self.rollout.extend(now.saturating_add(progress_timeout(&self.spec)));
        }
        let tasks = self.slots.iter().filter(|(_, slot)| slot.task.is_some());
        let tasks = tasks.map(|(index, slot)| (*index, slot.agent_id().unwrap_or_default()));
        let before = previous.assignments.unwrap_or_default();
        let assignments = agents.assign(&self.spec, self.blue_green.serving_side(), &before, &tasks.collect());
        // An index that moves to another agent does not inherit the restart backoff.
        let has_same_agent = |index: &u32| {
            let agents = before.get(index).zip(assignments.get(index));
            agents.is_some_and(|(old, new)| old.agent_id == new.agent_id)
        };
        self.slots
            .retain(|index, slot| slot.task.is_some() || has_same_agent(index));
        let schedulable = assignments.iter().filter(|(_, to)| to.is_schedulable);
        let desired: BTreeSet<u32> = schedulable.map(|(index, _)| *index).collect();
        let is_unplaced = |index: &u32| !self.slots.contains_key(index) || previous.unplaced.contains(index);
        let unplaced = desired.iter().copied().filter(is_unplaced).collect();
        self.spec.instances = count(desired.len());
        self.per_agent = PerAgent {
            assignments: Some(assignments),
            desired: Arc::new(desired),
            unplaced,
        };
        self.rebuild_counters();
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
