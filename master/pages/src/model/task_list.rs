//! The tasks of a model. They are most of a large cluster and most pages only count them, so they are read when somebody looks.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use proffer_proto::v1::TaskState;

use super::{Millis, Task, is_failed};

/// A list that is made at its first use.
#[derive(Clone, Default)]
pub struct TaskList {
    rows: OnceLock<Vec<Task>>,
    read: Option<Arc<dyn Fn() -> Vec<Task> + Send + Sync>>,
    /// How many of them run, where that is known without the list.
    running: Option<u64>,
    census: OnceLock<Census>,
}

/// What every reader of the list would count.
#[derive(Debug, Clone, Default)]
pub(crate) struct Census {
    /// How many tasks are in each state.
    pub(crate) states: BTreeMap<TaskState, u64>,
    /// When tasks failed.
    pub(crate) failures: Vec<Millis>,
}

impl TaskList {
    /// A list of which so many tasks run, and which `read` makes.
    pub fn later(running: u64, read: impl Fn() -> Vec<Task> + Send + Sync + 'static) -> Self {
        Self {
            rows: OnceLock::new(),
            read: Some(Arc::new(read)),
            running: Some(running),
            census: OnceLock::new(),
        }
    }

    pub(super) fn running(&self) -> u64 {
        let counted = || self.census().states.get(&TaskState::TaskRunning).copied();
        self.running.or_else(counted).unwrap_or_default()
    }

    pub(crate) fn census(&self) -> &Census {
        self.census.get_or_init(|| {
            let mut census = Census::default();
            for task in self.iter() {
                *census.states.entry(task.state).or_default() += 1;
                if is_failed(task.state) {
                    census.failures.extend(task.changed());
                }
            }
            census
        })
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
        self.census.take();
        self.rows.get_mut().expect("it was just made")
    }
}

impl fmt::Debug for TaskList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rows.fmt(f)
    }
}
