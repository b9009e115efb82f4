//! Finds the tasks of a service's instances or of a job's workers. It asks the masters and not the scheduler, because
//! the masters also know tasks that have ended.

use std::collections::BTreeMap;
use std::str::FromStr;

use proffer_proto::v1::Task;

use super::{SchedulerArgs, scheduler_choice};
use crate::commands::{OrFail, all_tasks, is_active};
use crate::exit::Failure;

/// Selects a service or job (`web`), or one of its instances (`web.2`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InstanceSelector {
    pub(crate) service: String,
    pub(crate) index: Option<u32>,
}

impl FromStr for InstanceSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (service, index) = match text.split_once('.') {
            Some((service, index)) => (service.to_owned(), Some(index)),
            None => (text.to_owned(), None),
        };
        let index = index.map(str::parse).transpose();
        let index = index.map_err(|_| "expected a name such as web, or an instance such as web.2")?;
        Ok(Self { service, index })
    }
}

/// Selects a sidecar of an instance.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct SidecarArgs {
    /// Name of a sidecar to use instead of the instance itself.
    #[arg(long, value_name = "NAME")]
    member: Option<String>,
}

/// Returns one task for each selected instance, keyed by instance index: its active task, or else its most recent.
pub(crate) async fn tasks(
    scheduler: &SchedulerArgs,
    selector: &InstanceSelector,
    sidecar_args: &SidecarArgs,
) -> Result<BTreeMap<u32, Task>, Failure> {
    let found = latest(task_history(scheduler, selector, sidecar_args).await?);
    match found.is_empty() {
        true => Err(no_task_failure(scheduler, selector, sidecar_args)),
        false => Ok(found),
    }
}

/// Returns every known task of the selected instances, with its index.
pub(super) async fn task_history(
    scheduler: &SchedulerArgs,
    selector: &InstanceSelector,
    sidecar_args: &SidecarArgs,
) -> Result<Vec<(u32, Task)>, Failure> {
    let tasks = framework_tasks(scheduler).await?;
    Ok(select(selector, sidecar_args, tasks.into_iter()))
}

/// Returns the tasks that the masters list for a scheduler.
pub(crate) async fn framework_tasks(scheduler: &SchedulerArgs) -> Result<Vec<Task>, Failure> {
    let cluster = &scheduler.cluster;
    let mut operator = cluster.operator();
    let mut frameworks = operator.get_frameworks().await.or_fail(cluster)?.frameworks;
    frameworks.retain(|framework| scheduler_choice::is_named(framework, &scheduler.framework));
    let caller = match scheduler_choice::depends_on_caller(&frameworks) {
        true => Some(cluster.whoami().await?),
        false => None,
    };
    // Any team can create a framework with the same name and task ids, so read only the tasks of a trusted scheduler.
    let choice = scheduler_choice::choose(&frameworks, &scheduler.framework, caller.as_ref())?;
    let id = choice.and_then(|choice| choice.framework.framework_info.id.as_ref());
    let existing = all_tasks(operator.get_tasks().await.or_fail(cluster)?);
    let existing = existing.into_iter().filter(|task| id == Some(&task.framework_id));
    Ok(existing.collect())
}

pub(super) fn no_task_failure(
    scheduler: &SchedulerArgs,
    selector: &InstanceSelector,
    sidecar_args: &SidecarArgs,
) -> Failure {
    let description = match selector.index {
        Some(index) => format!("instance {index} of the {} `{}`", scheduler.noun, selector.service),
        None => format!("the {} `{}`", scheduler.noun, selector.service),
    };
    let description = match &sidecar_args.member {
        Some(name) => format!("the sidecar `{name}` of {description}"),
        None => description,
    };
    Failure::not_found(format!(
        "no task found for {description} in the framework `{}`",
        scheduler.framework
    ))
}

fn select(
    selector: &InstanceSelector,
    sidecar_args: &SidecarArgs,
    tasks: impl Iterator<Item = Task>,
) -> Vec<(u32, Task)> {
    let selected = tasks.filter_map(|task| {
        let (service, index, sidecar) = parse_task_id(&task.task_id.value)?;
        let is_selected = service == selector.service
            && selector.index.is_none_or(|wanted| wanted == index)
            && sidecar == sidecar_args.member.as_deref();
        is_selected.then_some((index, task))
    });
    selected.collect()
}

/// Picks the active or else the most recent task of each index.
pub(crate) fn latest(tasks: Vec<(u32, Task)>) -> BTreeMap<u32, Task> {
    let mut found: BTreeMap<u32, Task> = BTreeMap::new();
    let rank = |task: &Task| {
        let times = task.statuses.iter().filter_map(|status| status.timestamp);
        (is_active(task), times.max_by(f64::total_cmp).unwrap_or_default())
    };
    for (index, task) in tasks {
        match found.get(&index) {
            Some(existing) if rank(existing) >= rank(&task) => {}
            _ => drop(found.insert(index, task)),
        }
    }
    found
}

/// Splits a task id of the form `NAME.INDEX.UNIQUE[.SIDECAR]`, which services and streaming jobs use, into name, index and sidecar.
fn parse_task_id(id: &str) -> Option<(&str, u32, Option<&str>)> {
    let mut parts = id.split('.');
    let (name, index, _unique, sidecar) = (parts.next()?, parts.next()?, parts.next()?, parts.next());
    let is_valid = parts.next().is_none() && !id.split('.').any(str::is_empty);
    is_valid.then_some((name, index.parse().ok()?, sidecar))
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::{TaskState, TaskStatus};

    use super::*;

    fn task(id: &str, state: TaskState, timestamp: f64) -> Task {
        let status = TaskStatus {
            timestamp: Some(timestamp),
            ..TaskStatus::default()
        };
        Task {
            task_id: id.into(),
            state: state.into(),
            statuses: vec![status],
            ..Task::default()
        }
    }

    #[test]
    fn an_instance_resolves_to_its_active_or_latest_task() {
        let tasks = [
            task("web.0.a", TaskState::TaskFailed, 1.0),
            task("web.0.b", TaskState::TaskRunning, 2.0),
            task("web.0.c", TaskState::TaskFailed, 3.0),
            task("web.1.a", TaskState::TaskFailed, 9.0),
            task("web.1.b", TaskState::TaskFailed, 8.0),
            task("web-2.0.a", TaskState::TaskRunning, 1.0),
            task("web", TaskState::TaskRunning, 1.0),
            task("web.0.b.tail", TaskState::TaskRunning, 2.0),
            task("web.0.a.tail", TaskState::TaskKilled, 9.0),
        ];
        let found_beside = |text: &str, member: Option<&str>| {
            let selector: InstanceSelector = text.parse().unwrap();
            let member = SidecarArgs {
                member: member.map(str::to_owned),
            };
            let found = latest(select(&selector, &member, tasks.iter().cloned()));
            found
                .values()
                .map(|task| task.task_id.value.clone())
                .collect::<Vec<_>>()
        };
        let found = |text: &str| found_beside(text, None);
        assert_eq!(found_beside("web", Some("tail")), ["web.0.b.tail"]);
        assert!(found_beside("web.1", Some("tail")).is_empty());
        assert_eq!(found("web"), ["web.0.b", "web.1.a"]);
        assert_eq!(found("web.1"), ["web.1.a"]);
        assert!(found("web.2").is_empty() && found("db").is_empty());
        assert!("web.x".parse::<InstanceSelector>().is_err() && "web.0.a".parse::<InstanceSelector>().is_err());
    }
}
