//! Grouping of task lists by instance, so that a crash loop takes one row. An *instance*, such as `web.2`, is one
//! replica of a service or job, and gets a new task each time it restarts.

use std::collections::HashMap;

use crate::model::{Millis, Task, is_failed};

/// The counts of an instance's earlier, terminated tasks. They share the row of its latest task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EarlierTasks {
    pub(super) tasks: u64,
    pub(super) failed: u64,
}

/// The earlier tasks of each row that has any, by framework id and task id.
pub(super) type EarlierByTask<'a> = HashMap<(&'a str, &'a str), EarlierTasks>;

/// The framework id, the instance and the sidecar.
type GroupKey<'a> = (&'a str, &'a str, Option<&'a str>);

fn key(task: &Task) -> Option<GroupKey<'_>> {
    Some((&task.framework_id, task.instance()?, task.label("sidecar")))
}

fn recency(task: &Task) -> (bool, Option<Millis>) {
    (!task.state.is_terminal(), task.update_time())
}

/// Removes each terminated task that is not the latest of its instance, and counts it for the latest one.
pub(super) fn group<'a>(tasks: &mut Vec<&'a Task>) -> EarlierByTask<'a> {
    // Only instances with terminated tasks get an entry, so a large healthy cluster needs no large map.
    let terminated = tasks.iter().copied().filter(|task| task.state.is_terminal());
    let mut latest: HashMap<GroupKey<'a>, &'a Task> = terminated.filter_map(|task| Some((key(task)?, task))).collect();
    let mut earlier = EarlierByTask::new();
    if latest.is_empty() {
        return earlier;
    }
    for &task in tasks.iter() {
        if let Some(latest) = key(task).and_then(|key| latest.get_mut(&key))
            && recency(task) > recency(latest)
        {
            *latest = task;
        }
    }
    tasks.retain(|&task| {
        let key = task.state.is_terminal().then(|| key(task)).flatten();
        let Some(latest) = key.map(|key| latest[&key]).filter(|latest| latest.id != task.id) else {
            return true;
        };
        let earlier = earlier.entry((&latest.framework_id, &latest.id)).or_default();
        earlier.tasks += 1;
        earlier.failed += u64::from(is_failed(task.state));
        false
    });
    earlier
}
