//! The index of a framework's tasks by id.

use std::ops::Bound;

use proffer_proto::v1::TaskId;

use crate::state::lookup::Lookup;
use crate::state::registry::SharedMap;
use crate::state::slots::TaskSlot;

/// Maps task ids to slots. Lookups are hashed, because every update needs several. Iteration is in slot order.
#[derive(Debug, Clone, Default)]
pub(crate) struct TaskIndex {
    ids: Lookup<TaskId, TaskSlot>,
    slots: SharedMap<TaskSlot, ()>,
}

impl TaskIndex {
    pub(crate) fn insert(&mut self, id: TaskId, slot: TaskSlot) {
        if let Some(before) = self.ids.insert(id, slot) {
            self.slots.remove(&before);
        }
        self.slots.insert(slot, ());
    }

    pub(crate) fn remove(&mut self, id: &TaskId) {
        if let Some(slot) = self.ids.remove(id) {
            self.slots.remove(&slot);
        }
    }

    pub(crate) fn get(&self, id: &TaskId) -> Option<TaskSlot> {
        self.ids.get(id).copied()
    }

    pub(crate) fn contains(&self, id: &TaskId) -> bool {
        self.ids.contains_key(id)
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = TaskSlot> {
        self.slots.iter().map(|(slot, ())| *slot)
    }

    /// Iterates over the tasks after `last`. A pass that resumes this way visits each surviving task exactly once,
    /// despite concurrent changes.
    pub(crate) fn after(&self, last: Option<TaskSlot>) -> impl Iterator<Item = TaskSlot> {
        let begin = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        self.slots.range(begin).map(|(slot, ())| *slot)
    }

    /// Returns a copy for iteration only, without the index by id.
    pub(crate) fn snapshot(&self) -> Self {
        TaskIndex {
            ids: Lookup::default(),
            slots: self.slots.clone(),
        }
    }
}
