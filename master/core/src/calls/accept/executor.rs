//! Validation of executors, and of the tasks in a task group.

use proffer_proto::resources::Resources;
use proffer_proto::v1::executor_info::Type;
use proffer_proto::v1::{self, ExecutorInfo};
use proffer_proto::{Rejection, ids};

use super::validate;

/// Validates an executor and returns its resources, which may be empty, without an allocation role.
///
/// # Errors
/// A field is invalid. The rejection names it by its path within the `ExecutorInfo`.
pub(super) fn check(info: &ExecutorInfo, framework: &v1::FrameworkId, role: &str) -> Result<Resources, Rejection> {
    ids::check_chosen(&info.executor_id.value, "executor_id.value")?;
    if let Some(other) = info.framework_id.as_ref().filter(|other| *other != framework) {
        let problem = format!("is {:?}, another framework", other.value);
        let accepted = format!("{:?}, or none", framework.value);
        return Err(Rejection::new("framework_id.value", problem, accepted));
    }
    if let Some(command) = &info.command {
        let container = info.container.as_deref();
        validate::check_main_command(command, container).map_err(|rejection| rejection.within("command"))?;
    }
    if let Some(container) = &info.container {
        validate::check_container(container).map_err(|rejection| rejection.within("container"))?;
    }
    let grace = info.shutdown_grace_period.as_ref();
    validate::check_duration(grace, "shutdown_grace_period.nanoseconds")?;
    let resources = validate::parse_allocated(&info.resources, role)?;
    if let Some(entry) = resources.revocable().iter().next() {
        let problem = format!(
            "contain revocable {}, but an executor cannot be preempted",
            entry.name()
        );
        let accepted = "non-revocable resources; only the executor's tasks may use revocable ones";
        return Err(Rejection::new("resources", problem, accepted));
    }
    Ok(resources)
}

/// Checks that the remaining offered resources contain those of a new executor.
pub(super) fn check_fits(resources: &Resources, remaining: &Resources) -> Result<(), Rejection> {
    if remaining.contains(resources) {
        return Ok(());
    }
    let problem = format!("are {resources}, which exceeds the remaining offered resources");
    Err(Rejection::new("resources", problem, format!("at most {remaining}")))
}

/// Returns true if two `ExecutorInfo`s describe the same executor. Schedulers rebuild the message for each task from
/// unordered maps, so the order of lists is ignored. Labels and the grace period are ignored too, because they do not
/// affect how the executor was started.
pub(super) fn is_same(first: &ExecutorInfo, other: &ExecutorInfo) -> bool {
    let private_ports = |info: &ExecutorInfo| proffer_proto::internal::private_ports::policies(info.labels.as_ref());
    first == other || (normalized(first) == normalized(other) && private_ports(first) == private_ports(other))
}

/// Returns a canonical form, with sorted lists and explicit defaults.
fn normalized(info: &ExecutorInfo) -> ExecutorInfo {
    let mut normalized = ExecutorInfo {
        labels: None,
        shutdown_grace_period: None,
        r#type: Some(info.r#type().into()),
        ..info.clone()
    };
    if normalized.r#type() == Type::Unknown {
        normalized.r#type = Some(Type::Custom.into());
    }
    if let Some(command) = &mut normalized.command {
        command.shell = Some(command.shell());
        if let Some(environment) = &mut command.environment {
            for variable in &mut environment.variables {
                variable.r#type = Some(variable.r#type().into());
            }
            environment
                .variables
                .sort_by(|first, other| first.name.cmp(&other.name));
        }
        command
            .environment
            .take_if(|environment| environment.variables.is_empty());
        for uri in &mut command.uris {
            uri.extract = Some(uri.extract());
            uri.executable = Some(uri.executable());
            uri.cache = Some(uri.cache());
        }
        command.uris.sort_by(|first, other| first.value.cmp(&other.value));
    }
    if let Some(container) = &mut normalized.container {
        let path = |volume: &v1::Volume| volume.container_path.clone();
        container.volumes.sort_by_key(path);
    }
    normalized
}

pub(super) fn check_for_task(info: &ExecutorInfo) -> Result<(), Rejection> {
    match info.r#type() {
        Type::Unknown | Type::Custom => require_command(info),
        Type::Default => {
            let accepted = "CUSTOM; the default executor runs task groups (LAUNCH_GROUP)";
            Err(Rejection::new("type", "is DEFAULT", accepted))
        }
    }
}

pub(super) fn check_for_group(info: &ExecutorInfo) -> Result<(), Rejection> {
    match info.r#type() {
        Type::Unknown => Err(Rejection::new(
            "type",
            "is missing, or UNKNOWN",
            "DEFAULT for the agent's own executor, or CUSTOM with `command`",
        )),
        Type::Custom => require_command(info),
        Type::Default if info.command.is_some() => {
            let problem = "is set, but the executor is the agent's own (DEFAULT)";
            Err(Rejection::new("command", problem, "no command, or the type CUSTOM"))
        }
        Type::Default => Ok(()),
    }
}

fn require_command(info: &ExecutorInfo) -> Result<(), Rejection> {
    match info.command {
        Some(_) => Ok(()),
        None => Err(Rejection::new("command", "is missing", "the executor's command")),
    }
}

pub(super) fn check_group_task(task: &v1::TaskInfo, executor: &ExecutorInfo) -> Result<(), Rejection> {
    if task
        .executor
        .as_deref()
        .is_some_and(|task_executor| !is_same(task_executor, executor))
    {
        let problem = "differs from the group's executor";
        return Err(Rejection::new(
            "executor",
            problem,
            "no executor: the group's executor runs the task",
        ));
    }
    if let Some(command) = &task.command {
        let container = task.container.as_deref();
        validate::check_main_command(command, container).map_err(|rejection| rejection.within("command"))?;
    } else if executor.r#type() == Type::Default {
        let problem = "is missing, and the executor is the agent's own (DEFAULT)";
        return Err(Rejection::new("command", problem, "the task's command"));
    }
    Ok(())
}
