//! KILL, from a scheduler or an operator.

use proffer_proto::Rejection;
use proffer_proto::v1::scheduler::call::Kill;
use proffer_proto::v1::{self, KillPolicy};

use crate::allocation::{waiting::gangs, withheld_resources};
use crate::calls::LeaderState;
use crate::calls::accept::validate;
use crate::cluster::pending_kills::{self, KillRequest, NotKept};
use crate::cluster::{event_recording, frameworks, proposals, reconcile};
use crate::state::agent::Phase;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::send;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

/// Handles a scheduler's KILL. If the task still waits for an earlier operation or for its gang (tasks that launch
/// together), it is never launched. If the task is unknown, the scheduler gets a status update as for RECONCILE,
/// and the kill is kept for the agents that have not reregistered.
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
        let kill = KillRequest {
            framework: slot,
            task_id: &call.task_id,
            agent_id: call.agent_id.as_ref(),
            policy: call.kill_policy,
            is_from_operator: false,
        };
        // Schedulers repeat a kill until the task terminates, so one that is not kept is only delayed.
        let _ = pending_kills::keep(leader, step, &kill);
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
    let reject = |rejection: Rejection| Answer::Rejected(rejection.within("kill_task"));
    let checked = check_policy(call.kill_policy.as_ref());
    let framework = match checked.and_then(|()| frameworks::find(leader, step, &call.framework_id)) {
        Ok(framework) => framework,
        Err(rejection) => return step.effects.answer(request, reject(rejection)),
    };
    let Some(task) = leader.frameworks[framework].tasks.get(&call.task_id) else {
        let kill = KillRequest {
            framework,
            task_id: &call.task_id,
            agent_id: None,
            policy: call.kill_policy,
            is_from_operator: true,
        };
        let answer = match pending_kills::keep(leader, step, &kill) {
            Ok(()) => Answer::Accepted,
            Err(NotKept::NoSuchTask) => reject(unknown_task(&call.task_id)),
            Err(NotKept::AtShare(refusal)) => Answer::Exhausted(refusal),
        };
        return step.effects.answer(request, answer);
    };
    if leader.tasks[task].state().is_terminal() {
        return step.effects.answer(request, reject(unknown_task(&call.task_id)));
    }
    step.effects.answer(request, Answer::Accepted);
    send::kill(leader, step, task, call.kill_policy);
    let event = event_recording::task_killed(leader, step, task);
    proposals::record_event(leader, step, event);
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
