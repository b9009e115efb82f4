//! The status history of a task.

use std::ops::Deref;

use super::{Millis, Status};

/// The statuses of a task, oldest first.
#[derive(Debug, Clone, Default)]
pub struct Statuses {
    list: Box<[Status]>,
    /// The time of the latest status. It is cached, because all tasks of a cluster are sorted by it.
    update_time: Option<Millis>,
}

impl Statuses {
    pub(super) fn update_time(&self) -> Option<Millis> {
        self.update_time
    }
}

impl FromIterator<Status> for Statuses {
    fn from_iter<I: IntoIterator<Item = Status>>(statuses: I) -> Self {
        let list: Box<[Status]> = statuses.into_iter().collect();
        let update_time = list.iter().rev().find_map(|status| status.at);
        Self { list, update_time }
    }
}

impl Deref for Statuses {
    type Target = [Status];

    fn deref(&self) -> &[Status] {
        &self.list
    }
}
