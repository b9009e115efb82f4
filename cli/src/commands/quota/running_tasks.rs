//! The warning about running tasks that could not start again within new task bounds.

use std::collections::BTreeMap;

use proffer_proto::{roles, v1};
use proffer_sdk::operator::{OperatorClient, TaskBounds};
use proffer_task_spec::bounds::Bounds;
use proffer_task_spec::resources::Limits;
use proffer_task_spec::task_resources::TaskResources;

/// The most workloads that are named.
const LISTED_MAX: usize = 20;

/// Warns about the tasks of the `changed` roles and their descendants that exceed `bounds`.
pub(super) async fn warn(operator: &mut OperatorClient, changed: &BTreeMap<String, TaskBounds>, bounds: &Bounds) {
    if changed.is_empty() {
        return;
    }
    let tasks = match operator.get_tasks().await {
        Ok(listed) => listed.tasks,
        Err(error) => return eprintln!("warning: failed to check the running tasks against the bounds: {error}"),
    };
    let mut counts = BTreeMap::<_, usize>::new();
    for task in tasks.iter().filter(|task| !proffer_sdk::is_terminal(task.state())) {
        let allocation = task.resources.iter().find_map(|entry| entry.allocation_info.as_ref());
        let role = allocation.map_or("*", |allocation| allocation.role());
        if changed.keys().any(|ancestor| roles::is_within(role, ancestor))
            && let Err(rejection) = bounds.check(role, &resources_of(task))
        {
            let problem = format!("`{}` {}", rejection.field, rejection.problem);
            *counts.entry((role, &task.name, problem)).or_default() += 1;
        }
    }
    for ((role, name, problem), count) in counts.iter().take(LISTED_MAX) {
        eprintln!("warning: {name:?} in {role} ({count} running) could not start again: {problem}");
    }
    if counts.len() > LISTED_MAX {
        eprintln!("warning: {} more could not start again", counts.len() - LISTED_MAX);
    }
}

/// The requests and limits of a task, without its volumes.
fn resources_of(task: &v1::Task) -> TaskResources {
    let request = |name: &str| -> f64 {
        let entries = task.resources.iter();
        let plain = entries.filter(|entry| entry.name == name && entry.disk.is_none());
        plain.filter_map(|entry| Some(entry.scalar.as_ref()?.value)).sum()
    };
    let limit = |name: &str| task.limits.get(name).map(|limit| limit.value);
    TaskResources {
        cpus: request("cpus"),
        mem: request("mem"),
        disk: Some(request("disk")),
        limits: Limits {
            cpus: limit("cpus"),
            mem: limit("mem"),
        },
        ..TaskResources::default()
    }
}
