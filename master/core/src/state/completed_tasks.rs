//! A bounded history of a framework's completed tasks, indexed by id.

use std::sync::Arc;

use proffer_proto::v1::TaskId;

use crate::state::lookup::Lookup;
use crate::state::registry::SharedMap;
use crate::state::task_record::TaskRecord;

/// Terminal tasks whose last update was acknowledged, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct CompletedTasks {
    /// Keyed by *position*: a sequence number in order of completion.
    tasks: SharedMap<u64, Arc<(TaskId, TaskRecord)>>,
    /// The number of evicted tasks, which is the position of the oldest entry.
    evicted: u64,
    /// The position of the latest task with each id.
    positions: Lookup<TaskId, u64>,
}

impl CompletedTasks {
    /// Adds a task, and evicts the oldest ones beyond `max`.
    pub(crate) fn push(&mut self, id: TaskId, record: TaskRecord, max: usize) {
        let position = self.evicted + self.tasks.len() as u64;
        self.positions.insert(id.clone(), position);
        self.tasks.insert(position, Arc::new((id, record.archived())));
        while self.tasks.len() > max {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        let Some(first) = self.tasks.remove(&self.evicted) else {
            return;
        };
        if self.positions.get(&first.0) == Some(&self.evicted) {
            self.positions.remove(&first.0);
        }
        self.evicted += 1;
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
            evicted: self.evicted,
            positions: Lookup::default(),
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
    fn a_task_is_found_by_id_until_it_is_evicted() {
        let mut completed = CompletedTasks::default();
        for (id, name) in [("a", "1"), ("b", "2"), ("a", "3"), ("c", "4")] {
            completed.push(id.into(), TaskRecord::new(task(id, name)), 3);
        }
        let name = |id: &str| completed.get(&id.into()).map(|record| record.task().name);
        assert_eq!(name("a").as_deref(), Some("3"), "the latest task with this id");
        assert_eq!(name("b").as_deref(), Some("2"));
        assert_eq!(name("c").as_deref(), Some("4"));
        for name in ["5", "6"] {
            completed.push(name.into(), TaskRecord::new(task(name, name)), 3);
        }
        assert!(!completed.contains(&"a".into()) && !completed.contains(&"b".into()));
        assert_eq!(completed.records().count(), 3);
        assert_eq!(completed.positions.values().len(), 3);
    }
}
