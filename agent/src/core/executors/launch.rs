//! Launch of tasks on an executor: validation, start of a new executor, and delivery of the tasks.
//!
//! A *custom executor* is a framework's own program that runs tasks. A *pod* is the set of containers in which the
//! built-in default executor runs a task group. See the [parent module](super).

use proffer_proto::internal::link;
use proffer_proto::v1;
use proffer_proto::v1::task_status::Reason;

use super::super::launch::{agent_leaving_status, validate_command, validate_container, validate_ids, validate_task};
use super::super::recover;
use super::super::status_updates::{self, StatusDraft};
use super::super::task::{SentToExecutor, Task};
use super::super::volumes;
use super::super::{Core, Effect, ExecutorLaunchInfo, ExecutorName, LaunchRequest, Owner, Start, TaskName, Timestamp};
use super::{Executor, Phase, call, task_name, terminate};
use crate::container::networks;
use crate::storage::checkpoint::layout;
use crate::storage::checkpoint::record::{ExecutorLaunch, Launch, RecordBody};

pub(in crate::core) fn launch(
    core: &mut Core,
    now: Timestamp,
    framework_id: &str,
    launch: link::Launch,
    effects: &mut Vec<Effect>,
) {
    let (group, start) = (launch.group(), launch.start_executor());
    let Some(info) = launch.executor else { return };
    let name = ExecutorName::new(framework_id, &info.executor_id.value);
    let requested_count = launch.tasks.len();
    let is_new = |task: &v1::TaskInfo| !core.tasks.contains_key(&task_name(&name, &task.task_id.value));
    let tasks: Vec<v1::TaskInfo> = launch.tasks.into_iter().filter(is_new).collect();
    if tasks.is_empty() || (group && tasks.len() < requested_count) {
        // A duplicate from the master: a task ID is launched at most once.
        tracing::warn!(framework_id, executor_id = name.executor, "ignored a duplicate launch");
        return;
    }
    let group = group.then(|| tasks[0].task_id.value.clone());
    let rejections = validate_tasks(core, &name, &info, start, &tasks, group.is_some());
    let exists = core.executors.contains_key(&name);
    let (container, pod) = match core.executors.get(&name) {
        Some(executor) => (executor.container.0.clone(), executor.is_pod()),
        None => (core.ids.container(), info.r#type() == v1::executor_info::Type::Default),
    };
    if !exists && rejections.iter().any(Option::is_none) {
        add_executor(core, now, &name, v1::ExecutorInfo::clone(&info), &container, effects);
    }
    let mut accepted = Vec::new();
    for (mut task, rejection) in tasks.into_iter().zip(rejections) {
        // Stores the executor in the `TaskInfo`, so that later steps can find the task's pod from the `TaskInfo` alone.
        task.executor.get_or_insert_with(|| info.clone());
        let container = match pod {
            true => format!("{container}.{}", core.ids.container()),
            false => container.clone(),
        };
        let record = Launch {
            framework: framework_id.to_owned(),
            task,
            container,
            accepted_at: now.0,
            executor: Some(name.executor.clone()),
            group: group.clone(),
            ..Launch::default()
        };
        accepted.extend(add_task(core, now, &name, record, rejection, effects));
    }
    match (accepted.is_empty(), exists) {
        (true, true) => {}
        (true, false) if start => terminate::report_exit(core, &name, 0, effects),
        (true, false) => core.remove_framework_if_unused(framework_id),
        (false, _) => start_or_resize(core, &name, &accepted, exists, effects),
    }
    core.set_executor_timer(&name);
    call::deliver_tasks(core, &name, effects);
}

/// Validates the tasks and returns the rejection of each, if any. A task group is rejected as a whole.
fn validate_tasks(
    core: &Core,
    name: &ExecutorName,
    info: &v1::ExecutorInfo,
    start: bool,
    tasks: &[v1::TaskInfo],
    group: bool,
) -> Vec<Option<StatusDraft>> {
    let reason = if group {
        Reason::TaskGroupInvalid
    } else {
        Reason::TaskInvalid
    };
    let error = |message: String| {
        StatusDraft::new(v1::TaskState::TaskError)
            .by_agent(reason)
            .with_message(message)
    };
    let existing = core.executors.get(name);
    let pod = existing.map_or(info.r#type() == v1::executor_info::Type::Default, Executor::is_pod);
    let common_rejection = match existing {
        _ if core.leaving => Some(agent_leaving_status()),
        Some(executor) if executor.is_terminating() => Some(executor_terminated_status(core, name)),
        None if !start => Some(executor_terminated_status(core, name)),
        None => {
            let problem = validate_executor(core, name, info).or_else(|| validate_networks(info, tasks));
            problem.map(|message| error(format!("executor.{message}")))
        }
        Some(_) => None,
    };
    if common_rejection.is_some() {
        return vec![common_rejection; tasks.len()];
    }
    let problems = tasks.iter().map(|task| {
        let name = task_name(name, &task.task_id.value);
        match pod {
            true => validate_task(&name, task).or_else(|| volumes::mounts(core, &task.resources).err()),
            false => validate_ids(&name).or_else(|| volumes::reject_on_delegated_task(task)),
        }
    });
    let problems: Vec<Option<String>> = problems.collect();
    if !group {
        return problems.into_iter().map(|message| message.map(error)).collect();
    }
    let first = problems.iter().enumerate().find_map(|(index, message)| {
        let message = message.as_ref()?;
        Some(error(format!(
            "invalid task group: task_group.tasks[{index}].{message}"
        )))
    });
    vec![first; tasks.len()]
}

/// Returns the status of a task that the master sent to an executor that has terminated.
fn executor_terminated_status(core: &Core, name: &ExecutorName) -> StatusDraft {
    StatusDraft::new(recover::state_or_lost(
        core,
        &name.framework,
        v1::TaskState::TaskDropped,
    ))
    .by_agent(Reason::ExecutorTerminated)
    .with_message("its executor has terminated or is shutting down")
}

fn validate_executor(core: &Core, name: &ExecutorName, info: &v1::ExecutorInfo) -> Option<String> {
    if let Err(error) = layout::component("executor_id", &name.executor) {
        return Some(error.to_string());
    }
    info.command
        .as_ref()
        .and_then(|command| validate_command(command, info.container.as_deref()))
        .or_else(|| info.container.as_deref().and_then(validate_container))
        .or_else(|| volumes::mounts(core, &info.resources).err())
}

/// Validates the networks of an executor or pod. Port mappings may use the ports of the first tasks.
fn validate_networks(info: &v1::ExecutorInfo, tasks: &[v1::TaskInfo]) -> Option<String> {
    let task_resources = tasks.iter().map(|task| &task.resources[..]);
    let resources: Vec<_> = task_resources.chain([&info.resources[..]]).collect();
    networks::group_request(info.container.as_deref(), &resources).err()
}

fn add_executor(
    core: &mut Core,
    now: Timestamp,
    name: &ExecutorName,
    info: v1::ExecutorInfo,
    container: &str,
    effects: &mut Vec<Effect>,
) {
    let record = ExecutorLaunch {
        framework: name.framework.clone(),
        info: info.clone(),
        container: container.to_owned(),
        token: core.ids.token(),
    };
    let mut executor = Executor::new(info, record.container.clone(), record.token.clone());
    executor.subscribe_deadline = Some(now.after(core.settings.executors.registration));
    core.containers
        .insert(executor.container.clone(), Owner::Executor(name.clone()));
    core.executors.insert(name.clone(), executor);
    effects.push(Effect::Checkpoint(RecordBody::Executor(record).into()));
}

/// Adds a task and returns its name. A rejected task is added as terminal, and `None` is returned.
fn add_task(
    core: &mut Core,
    now: Timestamp,
    executor: &ExecutorName,
    record: Launch,
    rejection: Option<StatusDraft>,
    effects: &mut Vec<Effect>,
) -> Option<TaskName> {
    let name = task_name(executor, &record.task.task_id.value);
    let mut task = Task::new(&record);
    effects.push(Effect::Checkpoint(RecordBody::Launch(record).into()));
    if let Some(draft) = rejection {
        task.phase = super::super::Phase::Terminated;
        core.tasks.insert(name.clone(), task);
        status_updates::push(core, now, &name, draft, effects);
        return None;
    }
    let executor = core.executors.get_mut(executor)?;
    executor.tasks.insert(name.task.clone());
    if executor.is_pod() {
        core.containers
            .insert(task.container.clone(), Owner::Task(name.clone()));
    } else {
        executor.queue.push(name.task.clone());
        task.phase = super::super::Phase::Delegated {
            sent: SentToExecutor::No,
            killed: None,
        };
    }
    core.tasks.insert(name.clone(), task);
    core.set_timer(&name);
    Some(name)
}

/// Emits the launch or resize effects for the accepted tasks.
fn start_or_resize(
    core: &mut Core,
    name: &ExecutorName,
    accepted: &[TaskName],
    exists: bool,
    effects: &mut Vec<Effect>,
) {
    let (Some(executor), Some(size)) = (core.executors.get(name), core.executor_resources(name)) else {
        return;
    };
    let framework = core.frameworks.get(&name.framework).cloned().unwrap_or_default();
    let launch_info = |start: Start| ExecutorLaunchInfo {
        info: executor.info.clone(),
        start,
        size: size.clone(),
    };
    match executor.phase {
        Phase::Pod => {
            for task in accepted.iter().filter_map(|name| core.tasks.get(name)) {
                effects.push(Effect::Launch(Box::new(LaunchRequest {
                    container: task.container.clone(),
                    framework: framework.clone(),
                    task: task.info.clone(),
                    executor: Some(launch_info(Start::Task)),
                    volumes: volumes::mounts(core, &task.info.resources).unwrap_or_default(),
                })));
            }
        }
        _ if exists => super::terminate::resize(core, name, effects),
        _ => effects.push(Effect::Launch(Box::new(LaunchRequest {
            container: executor.container.clone(),
            framework,
            task: core.synthetic_task(name, executor),
            executor: Some(launch_info(Start::Executor(executor.token.clone()))),
            volumes: volumes::mounts(core, &executor.info.resources).unwrap_or_default(),
        }))),
    }
}
