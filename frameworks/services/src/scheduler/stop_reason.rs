//! Kills of tasks. A task with a `before_stop` command is not killed until its agent has confirmed the *stop reason*,
//! or a timeout has passed. The reason tells the command whether the instance will restart or is being removed.

use std::collections::HashMap;

use proffer_proto::lifecycle::{EXECUTOR_ID, Request, StopReason};
use proffer_sdk::Context;

use super::{Message, Services, task};
use crate::plan::{InstanceId, Millis};

/// The time to wait for the confirmation. An agent of an older release sends none.
const CONFIRM_TIMEOUT: Millis = 10_000;

/// The kills that wait for a confirmation, by task id.
pub(super) type PendingKills = HashMap<String, PendingKill>;

#[derive(Debug)]
pub(super) struct PendingKill {
    agent_id: String,
    reason: StopReason,
    grace_ms: u64,
    deadline: Millis,
}

impl Services {
    pub(super) fn kill(&mut self, context: &mut Context<Message>, task_id: &str, grace_ms: u64) {
        let Some((agent_id, reason)) = self.stop_reason(task_id) else {
            return send_kill(context, task_id, grace_ms);
        };
        let pending = PendingKill {
            agent_id,
            reason,
            grace_ms,
            deadline: self.clock.now() + CONFIRM_TIMEOUT,
        };
        send_reason(context, task_id, &pending);
        self.pending_kills.insert(task_id.to_owned(), pending);
    }

    /// The agent and the stop reason of a task that may have a `before_stop` command. Even the default reason is sent,
    /// because a previous scheduler may have set another one.
    fn stop_reason(&self, task_id: &str) -> Option<(String, StopReason)> {
        let instance = InstanceId::from_task_id(task_id)?;
        let service = self.plan.services().get(&instance.service)?;
        let launch = self.plan.slot_of(&instance, task_id)?.task.as_ref()?;
        let mut history = self
            .versions
            .get(&instance.service)
            .into_iter()
            .flat_map(|all| &all.history);
        let has_command = service.spec.before_stop.is_some()
            || history.any(|past| past.instance_version == launch.version && past.spec.before_stop.is_some());
        let reason = match service.will_restart(instance.index) {
            true => StopReason::Restart,
            false => StopReason::Remove,
        };
        Some((launch.agent_id().filter(|_| has_command)?.to_owned(), reason))
    }

    pub(super) fn on_stop_reason_set(&mut self, context: &mut Context<Message>, task_id: &str) {
        if let Some(pending) = self.pending_kills.remove(task_id) {
            send_kill(context, task_id, pending.grace_ms);
        }
    }

    /// Repeats the unconfirmed stop reasons, and kills the tasks whose confirmation has timed out.
    pub(super) fn retry_stop_reasons(&mut self, context: &mut Context<Message>) {
        let now = self.clock.now();
        self.pending_kills.retain(|task_id, pending| {
            if !context.is_connected() {
                pending.deadline = now + CONFIRM_TIMEOUT;
            } else if now < pending.deadline {
                send_reason(context, task_id, pending);
            } else {
                tracing::warn!(
                    task_id,
                    "the agent did not acknowledge the stop reason; killing the task anyway, so `before_stop` may not \
                     receive the reason"
                );
                send_kill(context, task_id, pending.grace_ms);
            }
            now < pending.deadline
        });
    }
}

fn send_reason(context: &mut Context<Message>, task_id: &str, pending: &PendingKill) {
    let request = Request::SetStopReason {
        task_id: task_id.to_owned(),
        reason: pending.reason,
    };
    context.message(pending.agent_id.as_str().into(), EXECUTOR_ID.into(), request.encode());
}

fn send_kill(context: &mut Context<Message>, task_id: &str, grace_ms: u64) {
    context.kill_with(&task_id.into(), Some(task::kill_policy(grace_ms as f64 / 1_000.0)));
}
