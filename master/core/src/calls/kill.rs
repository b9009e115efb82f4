//! KILL, from a scheduler or an operator.

use proffer_proto::Rejection;
use proffer_proto::v1::scheduler::call::Kill;
use proffer_proto::v1::{self, KillPolicy};

use crate::allocation::{waiting::gangs, withheld_resources};
use crate::calls::LeaderState;
use crate::calls::accept::validate;
use crate::cluster::{event_recording, frameworks, proposals, reconcile};
use crate::state::agent::Phase;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::send;
use crate::state::slots::{FrameworkSlot, TaskSlot};
use crate::state::step::Step;

/// Handles a scheduler's KILL. If the task still waits for an earlier operation or for its gang (tasks that launch
/// together), it is never launched. If the task is unknown, the scheduler gets a status update as for RECONCILE.
pub(crate) fn kill(leader: &mut LeaderState, step: &mut Step<'_>, slot: FrameworkSlot, request: RequestId, call: Kill) {
    if let Err(rejection) = check_policy(call.kill_policy.as_ref()) {
        return step.effects.answer(request, Answer::Rejected(rejection.within("kill")));
    }
    let Some(task) = leader.frameworks[slot].tasks.get(&call.task_id) else {
        step.effects.answer(request, Answer::Accepted);
        if withheld_resources::kill(leader, step, slot, &call.task_id)
            || gangs::kill_member(leader, step, slot, &call.task_id)
        {
            return;
        }
        return reconcile::send_status(leader, step, slot, &call.task_id, call.agent_id.as_ref(), &mut None);
    };
    let agent = &leader.agents[leader.tasks[task].agent];
    if let Some(requested) = call.agent_id.filter(|requested| *requested != agent.id) {
        let problem = format!("is {:?}, but the task is on another agent", requested.value);
        let rejection = Rejection::new("kill.agent_id", problem, format!("{:?}, or none", agent.id.value));
        return step.effects.answer(request, Answer::NoEffect(rejection));
    }
    step.effects.answer(request, Answer::Accepted);
    let is_unreachable = matches!(agent.phase, Phase::Unreachable { .. });
    if leader.tasks[task].state().is_terminal() {
        return reconcile::send_status(leader, step, slot, &call.task_id, None, &mut None);
    }
    send::kill(leader, step, task, call.kill_policy);
    if is_unreachable {
        // The kill is delivered when the agent returns. Send the current state now.
        reconcile::send_status(leader, step, slot, &call.task_id, None, &mut None);
    }
}

pub(crate) fn operator_kill(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    call: v1::master::call::KillTask,
) {
    match find_task(leader, step, &call) {
        Ok(task) => {
            step.effects.answer(request, Answer::Accepted);
            send::kill(leader, step, task, call.kill_policy);
            let event = event_recording::task_killed(leader, step, task);
            proposals::record_event(leader, step, event);
        }
        Err(rejection) => {
            let rejection = rejection.within("kill_task");
            step.effects.answer(request, Answer::Rejected(rejection));
        }
    }
}

fn find_task(leader: &LeaderState, step: &Step<'_>, call: &v1::master::call::KillTask) -> Result<TaskSlot, Rejection> {
    check_policy(call.kill_policy.as_ref())?;
    let framework = frameworks::find(leader, step, &call.framework_id)?;
    match leader.frameworks[framework].tasks.get(&call.task_id) {
        Some(task) if !leader.tasks[task].state().is_terminal() => Ok(task),
        _ => Err(unknown_task(&call.task_id)),
    }
}

/// Returns the rejection for a task that is not running, or that the caller may not see.
pub(crate) fn unknown_task(task: &v1::TaskId) -> Rejection {
    let problem = format!("is {:?}, which is not a running task of the framework", task.value);
    Rejection::new("task_id", problem, "the id of a task that has not ended")
}

fn check_policy(policy: Option<&KillPolicy>) -> Result<(), Rejection> {
    let grace = policy.and_then(|policy| policy.grace_period.as_ref());
    validate::check_duration(grace, "kill_policy.grace_period.nanoseconds")
}
