//! The lazily loaded task list. Tasks dominate a large cluster's model, and most pages only need their count.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use proffer_proto::v1::TaskState;

use super::{Millis, Task, is_failed};

/// A list of tasks that is loaded on first use.
#[derive(Clone, Default)]
pub struct TaskList {
    rows: OnceLock<Vec<Task>>,
    load: Option<Arc<dyn Fn() -> Vec<Task> + Send + Sync>>,
    /// The number of running tasks, if known without loading.
    running: Option<u64>,
    statistics: OnceLock<TaskStatistics>,
}

/// Cached statistics of the list.
#[derive(Debug, Clone, Default)]
pub(crate) struct TaskStatistics {
    /// The number of tasks in each state.
    pub(crate) states: BTreeMap<TaskState, u64>,
    /// The times of task failures.
    pub(crate) failures: Vec<Millis>,
}

impl TaskList {
    /// Creates a list that `load` loads on first use.
    pub fn lazy(running: u64, load: impl Fn() -> Vec<Task> + Send + Sync + 'static) -> Self {
        Self {
            rows: OnceLock::new(),
            load: Some(Arc::new(load)),
            running: Some(running),
            statistics: OnceLock::new(),
        }
    }

    pub(super) fn running(&self) -> u64 {
        let counted = || self.statistics().states.get(&TaskState::TaskRunning).copied();
        self.running.or_else(counted).unwrap_or_default()
    }

    pub(crate) fn statistics(&self) -> &TaskStatistics {
        self.statistics.get_or_init(|| {
            let mut statistics = TaskStatistics::default();
            for task in self.iter() {
                *statistics.states.entry(task.state).or_default() += 1;
                if is_failed(task.state) {
                    statistics.failures.extend(task.update_time());
                }
            }
            statistics
        })
    }

    /// Returns the tasks, loading them if necessary.
    pub fn rows(&self) -> &Vec<Task> {
        self.rows
            .get_or_init(|| self.load.as_ref().map_or_else(Vec::new, |load| load()))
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
        self.statistics.take();
        self.rows.get_mut().expect("the list was just loaded")
    }
}

impl fmt::Debug for TaskList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rows.fmt(f)
    }
}
