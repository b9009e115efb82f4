//! An estimate of how many of an agent's tasks fit on other agents, shown before a drain.

use crate::model::{Agent, AgentState, Amounts, KINDS, Model, Task};
use crate::text::{count, things};

/// The maximum number of tasks that are simulated.
const TASKS_MAX: usize = 1000;

/// Describes how many tasks currently fit elsewhere. Returns `None` if the agent has none.
pub(super) fn elsewhere(model: &Model, agent: &Agent) -> Option<String> {
    let own = model.tasks.iter();
    let own = own.filter(|task| task.agent_id == agent.id && !task.state.is_terminal());
    let mut own: Vec<&Task> = own.take(TASKS_MAX).collect();
    let all = own.len() as u64;
    let others = model.agents.iter();
    let others = others.filter(|other| other.id != agent.id && other.state == AgentState::Active);
    let mut rooms: Vec<Amounts> = others.map(|other| other.total.without(&other.allocated)).collect();
    // First fit, largest first.
    own.sort_by_key(|task| std::cmp::Reverse((task.resources.gpus, task.resources.mem, task.resources.cpus)));
    let mut first = 0;
    let mut placed = 0;
    let mut before = None;
    for task in own {
        let wanted = task.resources;
        // An identical task cannot fit before the agent that took the previous one.
        if before != Some(wanted) {
            (before, first) = (Some(wanted), 0);
        }
        let fits = |room: &Amounts| KINDS.iter().all(|(kind, _)| wanted.get(kind) <= room.get(kind));
        match rooms[first..].iter().position(fits) {
            Some(at) => {
                first += at;
                rooms[first] = rooms[first].without(&wanted);
                placed += 1;
            }
            None => first = rooms.len(),
        }
    }
    match (all, placed) {
        (0, _) => None,
        (1, 0) => Some("No other agent has capacity for it now.".to_owned()),
        (1, _) => Some("Another agent has capacity for it now.".to_owned()),
        (all, placed) if all == placed => Some("Other agents have capacity for all of them now.".to_owned()),
        (all, placed) => Some(format!(
            "Other agents have capacity for {} of {} now.",
            count(placed),
            things(all, "task")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::healthy;

    #[test]
    fn tasks_share_the_room_of_others() {
        let mut model = healthy(3, 0);
        let amounts = |cpus| Amounts {
            cpus,
            ..Amounts::default()
        };
        for (agent, free) in model.agents.iter_mut().zip([0, 1000, 2500]) {
            (agent.total, agent.allocated) = (amounts(free), amounts(0));
        }
        let agent = model.agents[0].clone();
        assert_eq!(elsewhere(&model, &agent), None);
        let task = |cpus| Task {
            agent_id: agent.id.clone(),
            resources: amounts(cpus),
            ..Task::default()
        };
        *model.tasks = vec![task(1000), task(1000), task(1000)];
        let said = |model: &Model| elsewhere(model, &agent).unwrap();
        assert_eq!(said(&model), "Other agents have capacity for all of them now.");
        model.tasks.push(task(1000));
        assert_eq!(said(&model), "Other agents have capacity for 3 of 4 tasks now.");
        *model.tasks = vec![task(3000)];
        assert_eq!(said(&model), "No other agent has capacity for it now.");
    }
}
