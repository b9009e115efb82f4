//! Helpers that send messages to connected schedulers and agents.

use std::time::Duration;

use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::link::{self};
use proffer_proto::v1::{self, KillPolicy, scheduler};

use crate::state::BaseState;
use crate::state::slots::{AgentSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;

const PREEMPTION_GRACE_MAX: Duration = Duration::from_secs(3);

/// Sends to a framework if it is connected.
pub(crate) fn event(base: &BaseState, step: &mut Step<'_>, slot: FrameworkSlot, event: scheduler::Event) {
    if let Some(stream) = base.frameworks[slot].stream() {
        step.effects.send_event(stream, event);
    }
}

/// Sends to every connected framework.
pub(crate) fn event_to_all(base: &BaseState, step: &mut Step<'_>, event: &scheduler::Event) {
    for (_, framework) in base.frameworks.iter() {
        if let Some(stream) = framework.stream() {
            step.effects.send_event(stream, event.clone());
        }
    }
}

/// Sends to an agent if it is connected.
pub(crate) fn to_agent(base: &BaseState, step: &mut Step<'_>, agent: AgentSlot, message: ToAgent) {
    if let Some(connection) = base.agents[agent].connection() {
        step.effects.send_agent(connection, message);
    }
}

/// Sends a kill to the task's agent, and stores it in case the agent is disconnected or the connection breaks.
pub(crate) fn kill(base: &mut BaseState, step: &mut Step<'_>, slot: TaskSlot, kill_policy: Option<KillPolicy>) {
    let task = &mut base.tasks[slot];
    task.pending_kill = Some(Box::new(kill_policy));
    let Some(connection) = base.agents[task.agent].connection() else {
        return;
    };
    let kill = link::Kill {
        framework_id: base.frameworks[task.framework].id.clone(),
        task_id: task.record.id(),
        kill_policy,
        drain: None,
        is_preemption: task.is_preempted().then_some(true),
    };
    step.effects.send_agent(connection, ToAgent::Kill(kill));
}

/// Kills a preempted task. Its grace period is that of its kill policy, but at most [`PREEMPTION_GRACE_MAX`].
pub(crate) fn kill_preempted(base: &mut BaseState, step: &mut Step<'_>, slot: TaskSlot) {
    let requested = base.tasks[slot].record.task().kill_policy;
    let max_nanos = PREEMPTION_GRACE_MAX.as_nanos() as i64;
    let requested = requested.and_then(|policy| policy.grace_period);
    let nanoseconds = requested.map_or(max_nanos, |requested| requested.nanoseconds.clamp(0, max_nanos));
    let grace_period = Some(v1::DurationInfo { nanoseconds });
    kill(base, step, slot, Some(KillPolicy { grace_period }));
}

/// Asks an agent to kill all tasks of a framework.
pub(crate) fn shut_down_framework(base: &BaseState, step: &mut Step<'_>, agent: AgentSlot, id: &v1::FrameworkId) {
    let framework_id = id.clone();
    let shutdown = link::ShutdownFramework { framework_id };
    to_agent(base, step, agent, ToAgent::ShutdownFramework(shutdown));
}
