//! Task termination: kills, deadlines, framework removal and agent shutdown.
//!
//! To *mute* a task is to kill it without status updates, because its framework was removed or this agent was marked as
//! gone.

use std::time::Duration;

use proffer_proto::internal::link::{Kill, Unregister, agent_message};
use proffer_proto::v1;
use proffer_proto::v1::framework_info::capability::Type as Capability;

use super::executors::{self, Membership};
use super::status_updates::{self, StatusDraft};
use super::task::Termination;
use super::{Core, EXITED_PID, Effect, Owner, Phase, TaskName, Timestamp, cause_status, stop, to_duration};
use crate::spec::ContainerId;
use crate::storage::checkpoint::record::{self, Cause, RecordBody};

/// Handles a kill request from the master, which comes from the framework, an operator, a preemption or a drain.
pub(super) fn kill(core: &mut Core, now: Timestamp, kill: Kill, effects: &mut Vec<Effect>) {
    let (mut cause, mut group_cause) = match kill.is_preemption() {
        true => (Cause::Preempted, Cause::Preempted),
        false => (Cause::Killed, Cause::GroupFailed),
    };
    let name = TaskName::new(kill.framework_id.value, kill.task_id.value);
    let Some(task) = core.tasks.get(&name) else {
        tracing::debug!(
            framework_id = name.framework,
            task_id = name.task,
            "ignored a kill of an unknown task"
        );
        return;
    };
    let member = Membership::find(core, &name);
    let policy = kill.kill_policy.or(task.info.kill_policy);
    let (mut grace, mut grace_max) = (grace(policy, core.settings.kill_grace), Duration::MAX);
    if let Some(drain) = kill.drain {
        (cause, group_cause) = (Cause::Drained, Cause::Drained);
        grace_max = drain.max_grace_period.map_or(Duration::MAX, to_duration);
        grace = grace.min(grace_max);
    }
    terminate(core, now, &name, cause, grace, effects);
    if let Some(member) = member {
        if grace_max != Duration::MAX {
            executors::set_drain_deadline(core, &member, now.after(grace_max));
        }
        executors::terminate_group(core, now, &member, group_cause, grace_max, effects);
    }
}

/// Kills a task, an executor or a pod without a grace period, in which it could write more to the disk.
pub(super) fn stop_writing(
    core: &mut Core,
    now: Timestamp,
    container: &ContainerId,
    cause: Cause,
    effects: &mut Vec<Effect>,
) {
    match core.containers.get(container).cloned() {
        Some(Owner::Task(name)) => terminate(core, now, &name, cause, Duration::ZERO, effects),
        Some(Owner::Executor(name)) => executors::disk_exceeded(core, now, &name, cause, effects),
        None => {}
    }
}

/// Kills the tasks of a removed framework and drops their updates. The master is notified when each container is gone.
pub(super) fn framework_removed(core: &mut Core, now: Timestamp, framework: &str, effects: &mut Vec<Effect>) {
    let names: Vec<TaskName> = core
        .tasks
        .keys()
        .filter(|name| name.framework == framework)
        .cloned()
        .collect();
    for name in names {
        mute(core, now, &name, Cause::FrameworkRemoved, effects);
    }
    executors::shut_down_all(core, now, Some(framework), Cause::FrameworkRemoved, effects);
}

/// Kills all tasks without updates, because the master has marked this agent ID as gone.
pub(super) fn agent_marked_gone(core: &mut Core, now: Timestamp, effects: &mut Vec<Effect>) {
    core.id = None;
    effects.push(core.checkpoint_identity());
    let names: Vec<TaskName> = core.tasks.keys().cloned().collect();
    for name in names {
        mute(core, now, &name, Cause::AgentLeaving, effects);
    }
    executors::shut_down_all(core, now, None, Cause::AgentLeaving, effects);
}

/// Kills all tasks, then leaves the cluster.
pub(super) fn leave(core: &mut Core, now: Timestamp, effects: &mut Vec<Effect>) {
    core.leaving = true;
    let names: Vec<TaskName> = core.tasks.keys().cloned().collect();
    for name in names {
        terminate_with_kill_policy(core, now, &name, Cause::AgentLeaving, effects);
    }
    executors::shut_down_all(core, now, None, Cause::AgentLeaving, effects);
    leave_if_idle(core, effects);
}

/// Leaves the cluster if a shutdown is in progress and nothing runs any more.
pub(super) fn leave_if_idle(core: &mut Core, effects: &mut Vec<Effect>) {
    if !core.leaving || !core.executors.is_empty() || core.tasks.values().any(super::Task::is_alive) {
        return;
    }
    core.send_if_registered(agent_message::Body::Unregister(Unregister {}), effects);
    effects.push(Effect::Stop);
}

/// Handles the task's signal, kill and completion deadlines, if they have passed.
pub(super) fn expire(core: &mut Core, now: Timestamp, name: &TaskName, effects: &mut Vec<Effect>) {
    stop::expire(core, now, name, effects);
    let Some(task) = core.tasks.get_mut(name) else { return };
    let overdue = task.pid() != Some(EXITED_PID) && task.completion_deadline().is_some_and(|at| at <= now);
    match &mut task.phase {
        Phase::Terminating(termination) if termination.kill_at.is_some_and(|at| at <= now) => {
            termination.kill_at = None;
            effects.push(Effect::Destroy(task.container.clone()));
        }
        Phase::Running { .. } | Phase::Launching { cancelled: None } if overdue => {
            terminate_with_kill_policy(core, now, name, Cause::CompletionTime, effects);
        }
        _ => {}
    }
}

/// Terminates a task with the grace period of its kill policy.
pub(super) fn terminate_with_kill_policy(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    cause: Cause,
    effects: &mut Vec<Effect>,
) {
    let policy = core.tasks.get(name).and_then(|task| task.info.kill_policy);
    let grace = grace(policy, core.settings.kill_grace);
    terminate(core, now, name, cause, grace, effects);
}

fn mute(core: &mut Core, now: Timestamp, name: &TaskName, cause: Cause, effects: &mut Vec<Effect>) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    task.muted = true;
    task.updates.clear();
    task.delivery = Default::default();
    if task.phase == Phase::Terminated {
        status_updates::remove_muted(core, now, name, effects);
        return;
    }
    effects.push(Effect::Checkpoint(RecordBody::Muted(name.clone()).into()));
    terminate_with_kill_policy(core, now, name, cause, effects);
}

/// Terminates a task gracefully, and by force after `grace`. A second request can shorten the grace period but not
/// extend it.
pub(super) fn terminate(
    core: &mut Core,
    now: Timestamp,
    name: &TaskName,
    cause: Cause,
    grace: Duration,
    effects: &mut Vec<Effect>,
) {
    let Some(task) = core.tasks.get_mut(name) else { return };
    let kill_at = now.after(grace);
    match &mut task.phase {
        Phase::Launching { cancelled } => {
            cancelled.get_or_insert(cause);
            effects.push(checkpoint(name, cause, now));
            effects.push(Effect::CancelLaunch(task.container.clone()));
        }
        Phase::Running { pid } => {
            task.phase = Phase::Terminating(Termination::new(*pid, cause, Some(kill_at)));
            effects.push(checkpoint(name, cause, kill_at));
            if grace.is_zero() {
                expire(core, now, name, effects);
            } else {
                stop::begin(core, now, name, effects);
                report_killing(core, now, name, cause, effects);
            }
        }
        Phase::Terminating(termination) if termination.kill_at.is_some_and(|at| at > kill_at) => {
            termination.kill_at = Some(kill_at);
            effects.push(checkpoint(name, termination.cause, kill_at));
            stop::shorten_command_deadline(task, now, kill_at);
            expire(core, now, name, effects);
        }
        Phase::Recovering { termination } => {
            termination.get_or_insert(Termination::new(0, cause, Some(kill_at)));
            effects.push(checkpoint(name, cause, kill_at));
        }
        Phase::Delegated { .. } => executors::kill_delegated_task(core, now, name, cause, grace, effects),
        Phase::Terminating(_) | Phase::Terminated => {}
    }
    core.set_timer(name);
}

/// Sends `TASK_KILLING` if the framework has that capability.
fn report_killing(core: &mut Core, now: Timestamp, name: &TaskName, cause: Cause, effects: &mut Vec<Effect>) {
    if core.has_capability(&name.framework, Capability::TaskKillingState) {
        let (_, reason, message) = cause_status(cause);
        let mut draft = StatusDraft::new(v1::TaskState::TaskKilling).with_message(message);
        draft.reason = reason;
        status_updates::push(core, now, name, draft, effects);
    }
}

pub(super) fn checkpoint(name: &TaskName, cause: Cause, kill_at: Timestamp) -> Effect {
    let termination = record::Termination {
        task: name.clone(),
        kill_at: kill_at.0,
        cause: cause.into(),
    };
    Effect::Checkpoint(RecordBody::Terminating(termination).into())
}

pub(super) fn grace(policy: Option<v1::KillPolicy>, default: Duration) -> Duration {
    let requested = policy.and_then(|policy| policy.grace_period);
    requested.map_or(default, to_duration)
}
