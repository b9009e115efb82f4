//! What a task was told.

use std::ops::Deref;

use super::{Millis, Status};

/// From the first state to the last.
#[derive(Debug, Clone, Default)]
pub struct Statuses {
    list: Box<[Status]>,
    /// Kept beside the list, as all tasks of a cluster are sorted by it.
    changed: Option<Millis>,
}

impl Statuses {
    /// When the last state began.
    pub(super) fn changed(&self) -> Option<Millis> {
        self.changed
    }
}

impl FromIterator<Status> for Statuses {
    fn from_iter<I: IntoIterator<Item = Status>>(statuses: I) -> Self {
        let list: Box<[Status]> = statuses.into_iter().collect();
        let changed = list.iter().rev().find_map(|status| status.at);
        Self { list, changed }
    }
}

impl Deref for Statuses {
    type Target = [Status];

    fn deref(&self) -> &[Status] {
        &self.list
    }
}
