//! An estimate of how many of an agent's tasks fit on other agents, shown before a drain.
//!
//! Draining an agent stops all of its tasks. The estimate packs them into the free resources of the other active
//! agents, and ignores constraints and quotas.

use crate::model::{Agent, AgentState, Amounts, Model, RESOURCE_KINDS, Task};
use crate::text::{count, pluralize};

/// The maximum number of tasks that are simulated.
const TASKS_MAX: usize = 1000;

/// Describes how many tasks currently fit elsewhere. Returns `None` if the agent has none.
pub(super) fn describe_spare_capacity(model: &Model, agent: &Agent) -> Option<String> {
    let tasks = model.tasks.iter();
    let tasks = tasks.filter(|task| task.agent_id == agent.id && !task.state.is_terminal());
    let mut tasks: Vec<&Task> = tasks.take(TASKS_MAX).collect();
    let total = tasks.len() as u64;
    let others = model.agents.iter();
    let others = others.filter(|other| other.id != agent.id && other.state == AgentState::Active);
    let mut free_capacity: Vec<Amounts> = others
        .map(|other| other.total.saturating_sub(&other.allocated))
        .collect();
    // First fit, largest first.
    tasks.sort_by_key(|task| std::cmp::Reverse((task.resources.gpus, task.resources.mem, task.resources.cpus)));
    let mut first_candidate = 0;
    let mut placed = 0;
    let mut previous_demand = None;
    for task in tasks {
        let demand = task.resources;
        // A task with the same demand as the previous task cannot fit on an agent that the previous task skipped, so
        // the search continues where it stopped.
        if previous_demand != Some(demand) {
            (previous_demand, first_candidate) = (Some(demand), 0);
        }
        let fits = |free: &Amounts| {
            RESOURCE_KINDS
                .iter()
                .all(|(kind, _)| demand.get(kind) <= free.get(kind))
        };
        match free_capacity[first_candidate..].iter().position(fits) {
            Some(offset) => {
                first_candidate += offset;
                free_capacity[first_candidate] = free_capacity[first_candidate].saturating_sub(&demand);
                placed += 1;
            }
            None => first_candidate = free_capacity.len(),
        }
    }
    match (total, placed) {
        (0, _) => None,
        (1, 0) => Some("No other agent has capacity for it now.".to_owned()),
        (1, _) => Some("Another agent has capacity for it now.".to_owned()),
        (total, placed) if total == placed => Some("Other agents have capacity for all of them now.".to_owned()),
        (total, placed) => Some(format!(
            "Other agents have capacity for {} of {} now.",
            count(placed),
            pluralize(total, "task")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::healthy;

    #[test]
    fn tasks_are_packed_into_the_free_capacity_of_other_agents() {
        let mut model = healthy(3, 0);
        let amounts = |cpus| Amounts {
            cpus,
            ..Amounts::default()
        };
        for (agent, free) in model.agents.iter_mut().zip([0, 1000, 2500]) {
            (agent.total, agent.allocated) = (amounts(free), amounts(0));
        }
        let agent = model.agents[0].clone();
        assert_eq!(describe_spare_capacity(&model, &agent), None);
        let task = |cpus| Task {
            agent_id: agent.id.clone(),
            resources: amounts(cpus),
            ..Task::default()
        };
        *model.tasks = vec![task(1000), task(1000), task(1000)];
        let estimate = |model: &Model| describe_spare_capacity(model, &agent).unwrap();
        assert_eq!(estimate(&model), "Other agents have capacity for all of them now.");
        model.tasks.push(task(1000));
        assert_eq!(estimate(&model), "Other agents have capacity for 3 of 4 tasks now.");
        *model.tasks = vec![task(3000)];
        assert_eq!(estimate(&model), "No other agent has capacity for it now.");
    }
}
