//! Validation and launch of the tasks that the master sends. A *command task* has no executor and runs in its own
//! container; tasks with an executor are passed on to [`executors`]. An invalid task gets `TASK_ERROR` with the reason.

use proffer_proto::internal::link;
use proffer_proto::{secrets, v1};

use super::status_updates::{self, StatusDraft};
use super::task::Task;
use super::{Core, Effect, LaunchRequest, Owner, Phase, TaskName, Timestamp, checks, executors, stop, volumes};
use crate::container::images;
use crate::container::networks;
use crate::storage::checkpoint::layout as paths;
use crate::storage::checkpoint::record::{Launch, RecordBody};
use crate::storage::fetcher::Artifact;

pub(super) fn launch(core: &mut Core, now: Timestamp, launch: link::Launch, effects: &mut Vec<Effect>) {
    let Some(framework_id) = launch.framework.id.clone().map(|id| id.value) else {
        tracing::warn!("ignored a launch without a framework id");
        return;
    };
    if core.frameworks.get(&framework_id) != Some(&launch.framework) {
        core.frameworks.insert(framework_id.clone(), launch.framework.clone());
        effects.push(Effect::Checkpoint(
            RecordBody::Framework(launch.framework.clone()).into(),
        ));
    }
    if launch.executor.is_some() {
        return executors::launch(core, now, &framework_id, launch, effects);
    }
    for task in launch.tasks {
        let name = TaskName::new(&framework_id, &task.task_id.value);
        if core.tasks.contains_key(&name) {
            // A duplicate from the master: a task ID is launched at most once.
            tracing::warn!(framework_id, task_id = name.task, "ignored a duplicate launch");
            continue;
        }
        launch_task(core, now, name, task, &launch.framework, effects);
    }
}

fn launch_task(
    core: &mut Core,
    now: Timestamp,
    name: TaskName,
    task: v1::TaskInfo,
    framework: &v1::FrameworkInfo,
    effects: &mut Vec<Effect>,
) {
    let record = Launch {
        framework: name.framework.clone(),
        task,
        container: core.ids.container(),
        accepted_at: now.0,
        ..Launch::default()
    };
    let mut accepted = Task::new(&record);
    let mounts = volumes::mounts(core, &record.task.resources);
    let problem = validate_task(&name, &record.task).or_else(|| mounts.as_ref().err().cloned());
    let rejection = match (core.leaving, problem) {
        (true, _) => Some(agent_leaving_status()),
        (false, Some(message)) => Some(
            StatusDraft::new(v1::TaskState::TaskError)
                .by_agent(v1::task_status::Reason::TaskInvalid)
                .with_message(message),
        ),
        (false, None) => None,
    };
    let request = LaunchRequest {
        container: accepted.container.clone(),
        framework: framework.clone(),
        task: record.task.clone(),
        executor: None,
        volumes: mounts.unwrap_or_default(),
    };
    effects.push(Effect::Checkpoint(RecordBody::Launch(record).into()));
    if rejection.is_some() {
        accepted.phase = Phase::Terminated;
    }
    core.containers
        .insert(request.container.clone(), Owner::Task(name.clone()));
    core.tasks.insert(name.clone(), accepted);
    match rejection {
        Some(draft) => status_updates::push(core, now, &name, draft, effects),
        None => effects.push(Effect::Launch(Box::new(request))),
    }
    core.set_timer(&name);
}

pub(super) fn agent_leaving_status() -> StatusDraft {
    StatusDraft::new(v1::TaskState::TaskKilled)
        .by_agent(v1::task_status::Reason::TaskKilledDuringLaunch)
        .with_message("the agent is leaving the cluster")
}

/// Returns an error message if the IDs cannot be used as directory names.
pub(super) fn validate_ids(name: &TaskName) -> Option<String> {
    let framework = paths::component("framework_id", &name.framework);
    let task = framework.and_then(|_| paths::component("task_id", &name.task));
    task.err().map(|error| error.to_string())
}

/// Returns the validation error of a task, if any. Unsupported requests are rejected, never ignored.
pub(super) fn validate_task(name: &TaskName, task: &v1::TaskInfo) -> Option<String> {
    let problem = validate_ids(name).or_else(|| checks::validate(task));
    if let Some(problem) = problem.or_else(|| stop::validate(task)) {
        return Some(problem);
    }
    if task.max_completion_time.is_some_and(|time| time.nanoseconds < 0) {
        return Some("max_completion_time: must not be negative".into());
    }
    let Some(command) = &task.command else {
        return Some("command: must be set".into());
    };
    let container = task.container.as_deref();
    validate_command(command, container)
        .or_else(|| container.and_then(validate_container))
        .or_else(|| networks::task_request(container, &task.resources).err())
}

/// Returns the validation error of a command, if any. The command may be empty if the container has an image.
pub(super) fn validate_command(command: &v1::CommandInfo, container: Option<&v1::ContainerInfo>) -> Option<String> {
    let value = command.value.as_deref().unwrap_or_default();
    let has_image = images::has_image(container);
    if command.shell() && value.is_empty() && !has_image {
        return Some("command.value: must be the shell command when `shell` is true".into());
    }
    if !command.shell() && value.is_empty() && command.arguments.is_empty() && !has_image {
        return Some("command.value: must be the program when `shell` is false".into());
    }
    if value.contains('\0') || command.arguments.iter().any(|argument| argument.contains('\0')) {
        return Some("command: must not contain a NUL character".into());
    }
    for variable in command
        .environment
        .iter()
        .flat_map(|environment| &environment.variables)
    {
        let name = variable.name.escape_debug();
        if variable.name.is_empty() || variable.name.contains(['=', '\0']) {
            return Some(format!("command.environment: `{name}` is not a valid variable name"));
        }
        if let Err(problem) = secrets::variable(variable) {
            return Some(format!("command.environment: `{name}`{problem}"));
        }
    }
    command.uris.iter().find_map(|uri| Artifact::parse(uri).err())
}

pub(super) fn validate_container(container: &v1::ContainerInfo) -> Option<String> {
    let problem = images::request(container).err();
    problem.or_else(|| networks::hostname(container).err())
}
