//! The tasks of a model. They are most of a large cluster and most pages only count them, so they are read when somebody looks.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use proffer_proto::v1::TaskState;

use super::Task;

/// A list that is made at its first use.
#[derive(Clone, Default)]
pub struct TaskList {
    rows: OnceLock<Vec<Task>>,
    read: Option<Arc<dyn Fn() -> Vec<Task> + Send + Sync>>,
    /// How many of them run, where that is known without the list.
    running: Option<u64>,
}

impl TaskList {
    /// A list of which so many tasks run, and which `read` makes.
    pub fn later(running: u64, read: impl Fn() -> Vec<Task> + Send + Sync + 'static) -> Self {
        Self {
            rows: OnceLock::new(),
            read: Some(Arc::new(read)),
            running: Some(running),
        }
    }

    pub(super) fn running(&self) -> u64 {
        let running = || self.iter().filter(|task| task.state == TaskState::TaskRunning);
        self.running.unwrap_or_else(|| running().count() as u64)
    }

    /// Makes it now, unless that is done.
    pub fn rows(&self) -> &Vec<Task> {
        self.rows
            .get_or_init(|| self.read.as_ref().map_or_else(Vec::new, |read| read()))
    }
}

impl Deref for TaskList {
    type Target = Vec<Task>;

    fn deref(&self) -> &Vec<Task> {
        self.rows()
    }
}

impl DerefMut for TaskList {
    fn deref_mut(&mut self) -> &mut Vec<Task> {
        self.rows();
        self.running = None;
        self.rows.get_mut().expect("it was just made")
    }
}

impl fmt::Debug for TaskList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rows.fmt(f)
    }
}
