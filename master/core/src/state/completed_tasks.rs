//! A bounded history of a framework's completed tasks, indexed by id. Each team has its own limit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use proffer_proto::roles;
use proffer_proto::v1::TaskId;

use crate::state::lookup::Lookup;
use crate::state::registry::SharedMap;
use crate::state::task_record::TaskRecord;

/// The history holds as many tasks as this number of teams at their limit.
const TEAMS_MAX: usize = 10;

/// Terminal tasks whose last update was acknowledged, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct CompletedTasks {
    /// Keyed by *position*: a sequence number in order of completion.
    tasks: SharedMap<u64, Arc<(TaskId, TaskRecord)>>,
    next_position: u64,
    /// The positions of each team's tasks, oldest first. None is empty.
    by_team: BTreeMap<String, VecDeque<u64>>,
    /// The position of the latest task with each id.
    positions: Lookup<TaskId, u64>,
}

impl CompletedTasks {
    /// Adds a task of a role. If its team then has more than `max`, evicts that team's oldest. If the history is full,
    /// evicts the oldest of the team that has the most.
    pub(crate) fn push(&mut self, id: TaskId, record: TaskRecord, role: &str, max: usize) {
        let (position, team) = (self.next_position, roles::team(role));
        self.next_position += 1;
        self.positions.insert(id.clone(), position);
        self.tasks.insert(position, Arc::new((id, record.archived())));
        let own = match self.by_team.get_mut(team) {
            Some(own) => own,
            None => self.by_team.entry(team.to_owned()).or_default(),
        };
        own.push_back(position);
        if own.len() > max {
            self.evict_oldest(team);
        } else if self.tasks.len() > max.saturating_mul(TEAMS_MAX)
            && let Some((largest, _)) = self.by_team.iter().max_by_key(|(_, positions)| positions.len())
        {
            self.evict_oldest(&largest.clone());
        }
    }

    fn evict_oldest(&mut self, team: &str) {
        let Some(own) = self.by_team.get_mut(team) else { return };
        let Some(position) = own.pop_front() else { return };
        if own.is_empty() {
            self.by_team.remove(team);
        }
        if let Some(oldest) = self.tasks.remove(&position)
            && self.positions.get(&oldest.0) == Some(&position)
        {
            self.positions.remove(&oldest.0);
        }
    }

    /// Returns the latest task with this id. There can be several if an agent reported a completed task again.
    pub(crate) fn get(&self, id: &TaskId) -> Option<&TaskRecord> {
        let task = self.tasks.get(self.positions.get(id)?)?;
        Some(&task.1)
    }

    pub(crate) fn contains(&self, id: &TaskId) -> bool {
        self.positions.contains_key(id)
    }

    /// Returns the positions, oldest first.
    pub(crate) fn positions(&self) -> impl Iterator<Item = u64> {
        self.tasks.iter().map(|(position, _)| *position)
    }

    pub(crate) fn at(&self, position: u64) -> Option<&TaskRecord> {
        self.tasks.get(&position).map(|task| &task.1)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &TaskRecord> {
        self.tasks.values().map(|task| &task.1)
    }

    /// Returns a copy for iteration only, without the index by id.
    pub(crate) fn snapshot(&self) -> Self {
        CompletedTasks {
            tasks: self.tasks.clone(),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::Task;

    use super::*;

    fn task(id: &str, name: &str) -> Task {
        Task {
            name: name.to_owned(),
            task_id: id.into(),
            ..Task::default()
        }
    }

    #[test]
    fn a_team_evicts_only_its_own_tasks() {
        let mut completed = CompletedTasks::default();
        let mut push = |role: &str, count: usize| {
            for number in 0..count {
                let id = format!("{role}.{number}");
                completed.push(id.as_str().into(), TaskRecord::new(task(&id, "")), role, 5);
            }
        };
        push("a", 2);
        (0..100).for_each(|child| push(&format!("b/{child}"), 10));
        (0..TEAMS_MAX).for_each(|team| push(&format!("c{team}"), 10));
        assert!(completed.contains(&"a.0".into()) && completed.contains(&"b/99.9".into()));
        assert_eq!(completed.records().count(), 5 * TEAMS_MAX);
    }

    #[test]
    fn a_task_is_found_by_id_until_it_is_evicted() {
        let mut completed = CompletedTasks::default();
        for (id, name) in [("a", "1"), ("b", "2"), ("a", "3"), ("c", "4")] {
            completed.push(id.into(), TaskRecord::new(task(id, name)), "web", 3);
        }
        let name = |id: &str| completed.get(&id.into()).map(|record| record.task().name);
        assert_eq!(name("a").as_deref(), Some("3"), "the latest task with this id");
        assert_eq!(name("b").as_deref(), Some("2"));
        assert_eq!(name("c").as_deref(), Some("4"));
        for name in ["5", "6"] {
            completed.push(name.into(), TaskRecord::new(task(name, name)), "web", 3);
        }
        assert!(!completed.contains(&"a".into()) && !completed.contains(&"b".into()));
        assert_eq!(completed.records().count(), 3);
        assert_eq!(completed.positions.values().len(), 3);
    }
}
