//! The ended tasks of a framework that are remembered, with their ids for those who ask whether a task was there.

use std::sync::Arc;

use proffer_proto::v1::TaskId;

use crate::state::lookup::Lookup;
use crate::state::registry::SharedMap;
use crate::state::task_record::Record;

/// Ended tasks whose last update is acknowledged, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Completed {
    /// By their places in the sequence of all that ended.
    tasks: SharedMap<u64, Arc<(TaskId, Record)>>,
    /// How many were forgotten before the first of them.
    forgotten: u64,
    /// The place of each; of those with one id, the last.
    places: Lookup<TaskId, u64>,
}

impl Completed {
    /// Remembers a task, and forgets the oldest of more than `max`.
    pub(crate) fn push(&mut self, id: TaskId, record: Record, max: usize) {
        let place = self.forgotten + self.tasks.len() as u64;
        self.places.insert(id.clone(), place);
        self.tasks.insert(place, Arc::new((id, record.archived())));
        while self.tasks.len() > max {
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        let Some(first) = self.tasks.remove(&self.forgotten) else {
            return;
        };
        if self.places.get(&first.0) == Some(&self.forgotten) {
            self.places.remove(&first.0);
        }
        self.forgotten += 1;
    }

    /// The task of an id: the last, where an agent brought one back that had ended.
    pub(crate) fn get(&self, id: &TaskId) -> Option<&Record> {
        let task = self.tasks.get(self.places.get(id)?)?;
        Some(&task.1)
    }

    pub(crate) fn contains(&self, id: &TaskId) -> bool {
        self.places.contains_key(id)
    }

    /// The places of those that are remembered, oldest first.
    pub(crate) fn places(&self) -> impl Iterator<Item = u64> {
        self.tasks.iter().map(|(place, _)| *place)
    }

    pub(crate) fn at(&self, place: u64) -> Option<&Record> {
        self.tasks.get(&place).map(|task| &task.1)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        self.tasks.values().map(|task| &task.1)
    }

    /// As it is now, to go through; nothing is found by its id there.
    pub(crate) fn snapshot(&self) -> Self {
        Completed {
            tasks: self.tasks.clone(),
            forgotten: self.forgotten,
            places: Lookup::default(),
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
    fn a_task_is_found_by_its_id_until_it_is_forgotten() {
        let mut completed = Completed::default();
        for (id, name) in [("a", "1"), ("b", "2"), ("a", "3"), ("c", "4")] {
            completed.push(id.into(), Record::new(task(id, name)), 3);
        }
        let name = |id: &str| completed.get(&id.into()).map(|record| record.task().name);
        assert_eq!(name("a").as_deref(), Some("3"), "the last of one id");
        assert_eq!(name("b").as_deref(), Some("2"));
        assert_eq!(name("c").as_deref(), Some("4"));
        for name in ["5", "6"] {
            completed.push(name.into(), Record::new(task(name, name)), 3);
        }
        assert!(!completed.contains(&"a".into()) && !completed.contains(&"b".into()));
        assert_eq!(completed.records().count(), 3);
        assert_eq!(completed.places.values().len(), 3);
    }
}
