//! Executor shutdown, and the termination of tasks that depend on an executor or a task group.
//!
//! A *custom executor* is a framework's own program; the tasks that it runs are *delegated*. A *pod* is the containers
//! of a task group on the built-in default executor.

use std::time::Duration;

use proffer_proto::internal::link::{ExecutorExited, ShutdownExecutor, agent_message};

use super::super::status_updates::{self, StatusDraft};
use super::super::task::{Kill, SentToExecutor, Termination};
use super::super::{
    Core, Effect, ExecutorName, Owner, Phase as TaskPhase, Session, TaskName, Timestamp, container_events, send,
    terminate as tasks,
};
use super::{Membership, Phase, call, task_name};
use crate::core::to_duration;
use crate::storage::checkpoint::record::{Cause, ExecutorTermination, RecordBody};

/// Handles a framework's request to shut down an executor. A command task counts as its own executor, so such a task is
/// killed.
pub(in crate::core) fn shutdown(
    core: &mut Core,
    now: Timestamp,
    shutdown: ShutdownExecutor,
    effects: &mut Vec<Effect>,
) {
    let name = ExecutorName::new(shutdown.framework_id.value, shutdown.executor_id.value);
    if core.executors.contains_key(&name) {
        return shut_down(core, now, &name, Cause::ExecutorShutDown, effects);
    }
    let task = task_name(&name, &name.executor);
    if core.tasks.get(&task).is_some_and(|task| task.executor.is_none()) {
        let grace = core.settings.kill_grace;
        tasks::terminate(core, now, &task, Cause::Killed, grace, effects);
    }
}

/// Shuts down the executors of one framework, or of all if `framework` is `None`.
pub(in crate::core) fn shut_down_all(
    core: &mut Core,
    now: Timestamp,
    framework: Option<&str>,
    cause: Cause,
    effects: &mut Vec<Effect>,
) {
    let names = core.executors.keys();
    let names = names.filter(|name| framework.is_none_or(|framework| name.framework == framework));
    for name in names.cloned().collect::<Vec<_>>() {
        shut_down(core, now, &name, cause, effects);
    }
}

/// Shuts an executor down gracefully, and by force after its grace period.
fn shut_down(core: &mut Core, now: Timestamp, name: &ExecutorName, cause: Cause, effects: &mut Vec<Effect>) {
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    let requested = executor.info.shutdown_grace_period;
    let grace = requested.map_or(core.settings.executors.shutdown_grace, to_duration);
    let kill_at = now.after(grace);
    match &mut executor.phase {
        Phase::Pod => {
            let names: Vec<TaskName> = executor.tasks.iter().map(|task| task_name(name, task)).collect();
            for task in names {
                tasks::terminate_with_kill_policy(core, now, &task, cause, effects);
            }
            return;
        }
        Phase::Launching { cancelled } => {
            cancelled.get_or_insert(cause);
            effects.push(checkpoint(name, cause, now));
            effects.push(Effect::CancelLaunch(executor.container.clone()));
        }
        Phase::Recovering { termination } => {
            termination.get_or_insert(Termination::new(0, cause, Some(kill_at)));
            effects.push(checkpoint(name, cause, kill_at));
        }
        Phase::Running { pid } => {
            executor.phase = Phase::Terminating(Termination::new(*pid, cause, Some(kill_at)));
            effects.push(checkpoint(name, cause, kill_at));
            effects.push(match executor.stream {
                Some(stream) => call::shut_down(stream),
                None => Effect::Terminate(executor.container.clone(), None),
            });
        }
        Phase::Terminating(_) => {}
    }
    core.set_executor_timer(name);
}

/// Kills an executor, or a pod's tasks, at once for using too much of the disk.
pub(in crate::core) fn disk_exceeded(
    core: &mut Core,
    now: Timestamp,
    name: &ExecutorName,
    cause: Cause,
    effects: &mut Vec<Effect>,
) {
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    match executor.phase {
        Phase::Pod => {
            let names: Vec<TaskName> = executor.tasks.iter().map(|task| task_name(name, task)).collect();
            for task in names {
                tasks::terminate(core, now, &task, cause, Duration::ZERO, effects);
            }
        }
        Phase::Running { pid } => destroy(core, now, name, pid, cause, effects),
        Phase::Launching { .. } | Phase::Recovering { .. } | Phase::Terminating(_) => {}
    }
}

/// Kills the executor's container immediately.
fn destroy(core: &mut Core, now: Timestamp, name: &ExecutorName, pid: u32, cause: Cause, effects: &mut Vec<Effect>) {
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    executor.phase = Phase::Terminating(Termination::new(pid, cause, None));
    let container = executor.container.clone();
    effects.push(checkpoint(name, cause, now));
    effects.push(Effect::Destroy(container));
    core.set_executor_timer(name);
}

/// Limits the time in which a task's executor must obey the kills of a drain.
pub(in crate::core) fn set_drain_deadline(core: &mut Core, member: &Membership, deadline: Timestamp) {
    if let Some(executor) = core.executors.get_mut(&member.executor) {
        executor.drain_deadline = Some(
            executor
                .drain_deadline
                .map_or(deadline, |earlier| earlier.min(deadline)),
        );
        core.set_executor_timer(&member.executor);
    }
}

/// Handles the executor's kill, subscription and drain deadlines, if they have passed.
pub(in crate::core) fn expire(core: &mut Core, now: Timestamp, name: &ExecutorName, effects: &mut Vec<Effect>) {
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    executor.timer = None;
    let subscription_overdue = executor.stream.is_none() && executor.subscribe_deadline.is_some_and(|at| at <= now);
    let cause = match executor.subscribed {
        true => Cause::NotResubscribed,
        false => Cause::NotSubscribed,
    };
    match executor.phase {
        Phase::Terminating(Termination {
            pid,
            cause,
            kill_at: Some(at),
        }) if at <= now => {
            executor.phase = Phase::Terminating(Termination::new(pid, cause, None));
            effects.push(Effect::Destroy(executor.container.clone()));
        }
        Phase::Running { pid } if subscription_overdue => {
            tracing::warn!(
                framework_id = name.framework,
                executor_id = name.executor,
                "executor did not subscribe in time"
            );
            destroy(core, now, name, pid, cause, effects);
        }
        Phase::Running { .. } if executor.drain_deadline.is_some_and(|at| at <= now) => {
            executor.drain_deadline = None;
            let tasks = executor.tasks.iter();
            let mut kills = tasks.filter_map(|task| core.tasks.get(&task_name(name, task))?.pending_kill());
            if kills.any(|kill| kill.cause == Cause::Drained) {
                shut_down(core, now, name, Cause::Drained, effects);
            }
        }
        _ => {}
    }
    core.set_executor_timer(name);
}

/// Handles the termination of an executor's task. In a pod, a task that has not `succeeded` also terminates the rest of
/// its group.
pub(in crate::core) fn task_terminated(
    core: &mut Core,
    now: Timestamp,
    member: &Membership,
    succeeded: bool,
    effects: &mut Vec<Effect>,
) {
    let name = &member.executor;
    let Some(executor) = core.executors.get_mut(name) else {
        return;
    };
    executor.tasks.remove(&member.task);
    executor.queue.retain(|task| *task != member.task);
    let (pod, idle, container) = (executor.is_pod(), executor.tasks.is_empty(), executor.container.clone());
    let never_subscribed = idle && !executor.subscribed;
    if !pod {
        if never_subscribed {
            // All its tasks were killed before it subscribed.
            shut_down(core, now, name, Cause::ExecutorShutDown, effects);
        } else {
            resize(core, name, effects);
        }
        return;
    }
    if !succeeded {
        terminate_group(core, now, member, Cause::GroupFailed, Duration::MAX, effects);
    }
    if idle {
        effects.push(Effect::ReleasePod(container));
        forget(core, name, effects);
        report_exit(core, name, 0, effects);
        tasks::leave_if_idle(core, effects);
    }
}

/// Kills the other tasks of a group in a pod, with a grace period of at most `grace_max`.
pub(in crate::core) fn terminate_group(
    core: &mut Core,
    now: Timestamp,
    member: &Membership,
    cause: Cause,
    grace_max: Duration,
    effects: &mut Vec<Effect>,
) {
    let Some(executor) = core
        .executors
        .get(&member.executor)
        .filter(|executor| executor.is_pod())
    else {
        return;
    };
    let others = executor.tasks.iter().filter(|task| **task != member.task);
    let others: Vec<TaskName> = others.map(|task| task_name(&member.executor, task)).collect();
    for other in others {
        let Some(task) = core.tasks.get(&other).filter(|task| task.group == member.group) else {
            continue;
        };
        let grace = tasks::grace(task.info.kill_policy, core.settings.kill_grace);
        tasks::terminate(core, now, &other, cause, grace.min(grace_max), effects);
    }
}

/// Asks a custom executor to kill a task. A task that was not sent yet terminates at once. Causes other than a kill, a
/// preemption or a drain terminate the executor itself.
pub(in crate::core) fn kill_delegated_task(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    cause: Cause,
    grace: Duration,
    effects: &mut Vec<Effect>,
) {
    let Some(member) = Membership::find(core, name) else {
        return;
    };
    let stream = core
        .executors
        .get(&member.executor)
        .and_then(|executor| executor.stream);
    let Some(task) = core.tasks.get_mut(name) else { return };
    let TaskPhase::Delegated { sent, killed } = &mut task.phase else {
        return;
    };
    if *sent == SentToExecutor::No {
        let draft = container_events::cancelled_status(cause);
        finish_delegated_task(core, now, name, draft, effects);
        return resize(core, &member.executor, effects);
    }
    if !matches!(cause, Cause::Killed | Cause::Drained | Cause::Preempted) {
        return;
    }
    *killed = Some(Kill { grace, cause });
    effects.push(tasks::checkpoint(name, cause, now));
    effects.extend(stream.map(|stream| call::kill(stream, &name.task, grace)));
}

/// Terminates a custom executor's task with a status that the agent generates.
pub(super) fn finish_delegated_task(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    draft: StatusDraft,
    effects: &mut Vec<Effect>,
) {
    let member = Membership::find(core, name);
    if let Some(task) = core.tasks.get_mut(name) {
        task.phase = TaskPhase::Terminated;
    }
    status_updates::push(core, now, name, draft, effects);
    core.set_timer(name);
    if let Some(member) = member
        && let Some(executor) = core.executors.get_mut(&member.executor)
    {
        executor.tasks.remove(&member.task);
        executor.queue.retain(|task| *task != member.task);
        if executor.tasks.is_empty() && !executor.subscribed && !executor.is_terminating() {
            shut_down(core, now, &member.executor, Cause::ExecutorShutDown, effects);
        }
    }
}

/// Resizes a custom executor's container to its current tasks, or defers that until its launch is complete.
pub(super) fn resize(core: &mut Core, name: &ExecutorName, effects: &mut Vec<Effect>) {
    let executor = core.executors.get_mut(name);
    let Some(executor) = executor.filter(|executor| !executor.is_terminating()) else {
        return;
    };
    executor.needs_resize = matches!(executor.phase, Phase::Launching { .. });
    if !executor.needs_resize
        && let Some(size) = core.executor_resources(name)
    {
        effects.push(Effect::Resize(Box::new(size)));
    }
}

pub(super) fn forget(core: &mut Core, name: &ExecutorName, effects: &mut Vec<Effect>) {
    let Some(executor) = core.executors.remove(name) else {
        return;
    };
    if let Some(at) = executor.timer {
        core.timers.remove(&(at, Owner::Executor(name.clone())));
    }
    core.containers.remove(&executor.container);
    core.networks.remove(&executor.container);
    effects.extend(executor.stream.map(Effect::CloseExecutor));
    effects.push(Effect::WriteLazily(RecordBody::ExecutorRemoved(name.clone()).into()));
    core.remove_framework_if_unused(&name.framework);
}

/// Reports an executor's exit to the master. During registration, the report is deferred.
pub(super) fn report_exit(core: &mut Core, name: &ExecutorName, status: i32, effects: &mut Vec<Effect>) {
    let exited = ExecutorExited {
        framework_id: name.framework.as_str().into(),
        executor_id: name.executor.as_str().into(),
        status,
    };
    match core.session {
        Session::Registered(session) => effects.push(send(session, agent_message::Body::ExecutorExited(exited))),
        Session::Registering(_) => core.unreported_exits.push(exited),
        Session::None => {}
    }
}

fn checkpoint(name: &ExecutorName, cause: Cause, kill_at: Timestamp) -> Effect {
    let termination = ExecutorTermination {
        executor: name.clone(),
        kill_at: kill_at.0,
        cause: cause.into(),
    };
    Effect::Checkpoint(RecordBody::ExecutorTerminating(termination).into())
}
