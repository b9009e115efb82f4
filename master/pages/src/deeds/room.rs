//! How many tasks of an agent would find room on others.

use crate::model::{Agent, AgentState, Amounts, KINDS, Model, Task};
use crate::text::{count, things};

/// More are not tried one by one.
const TASKS_MAX: usize = 1000;

/// How many tasks have room elsewhere as things are now; none where none run.
pub(super) fn elsewhere(model: &Model, agent: &Agent) -> Option<String> {
    let own = model.tasks.iter();
    let own = own.filter(|task| task.agent_id == agent.id && !task.state.is_terminal());
    let mut own: Vec<&Task> = own.take(TASKS_MAX).collect();
    let all = own.len() as u64;
    let others = model.agents.iter();
    let others = others.filter(|other| other.id != agent.id && other.state == AgentState::Works);
    let mut rooms: Vec<Amounts> = others.map(|other| other.total.without(&other.allocated)).collect();
    // The largest have the fewest places.
    own.sort_by_key(|task| std::cmp::Reverse((task.resources.gpus, task.resources.mem, task.resources.cpus)));
    let mut first = 0;
    let mut placed = 0;
    let mut before = None;
    for task in own {
        let wanted = task.resources;
        // An equal one finds nothing before the place of the last, nor where that found nothing.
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
        (1, 0) => Some("There is no room for it elsewhere now.".to_owned()),
        (1, _) => Some("There is room for it elsewhere now.".to_owned()),
        (all, placed) if all == placed => Some("There is room for all of them elsewhere now.".to_owned()),
        (all, placed) => Some(format!(
            "There is room elsewhere now for {} of {}.",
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
        assert_eq!(said(&model), "There is room for all of them elsewhere now.");
        model.tasks.push(task(1000));
        assert_eq!(said(&model), "There is room elsewhere now for 3 of 4 tasks.");
        *model.tasks = vec![task(3000)];
        assert_eq!(said(&model), "There is no room for it elsewhere now.");
    }
}
