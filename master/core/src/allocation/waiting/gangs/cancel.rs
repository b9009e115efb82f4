//! Cancels a waiting gang when its deadline passes, a member is killed or the framework disconnects. A *gang* is a set
//! of tasks that are launched together or not at all.

use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{self, TaskState};

use super::{GangNumber, launch};
use crate::allocation::Allocation;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::{scheduler_events, send};

/// Cancels the gang for lack of capacity.
pub(crate) fn cancel_unplaced(allocation: &mut Allocation, step: &mut Step<'_>, number: GangNumber) {
    let Some(gang) = allocation.waiting.gangs.waiting.get(&number) else {
        return;
    };
    let waited = step.now.since(gang.submitted_at).as_secs_f64();
    let message = format!(
        "gang {:?} was not launched within {waited} s: at most {} of its {} members could be placed, and it \
         needs {}",
        gang.id,
        gang.max_placed,
        gang.members().count(),
        gang.minimum
    );
    cancel_gang(allocation, step, number, Reason::GangDeadline, &message);
}

/// Removes a gang without launching it. If the gang ever held resources while waiting (`has_held`), its framework
/// enters a cooldown, during which no gang of that framework may hold resources. The cooldown lasts as long as the gang
/// waited.
fn cancel_gang(allocation: &mut Allocation, step: &mut Step<'_>, number: GangNumber, reason: Reason, message: &str) {
    let Some(gang) = launch::dequeue(allocation, number) else {
        return;
    };
    if gang.has_held {
        let cooldown_end = step.now.plus(step.now.since(gang.submitted_at));
        let cooldowns = &mut allocation.waiting.gangs.cooldowns;
        cooldowns.retain(|_, until| *until > step.now);
        let until = cooldowns.entry(gang.framework).or_insert(cooldown_end);
        *until = cooldown_end.max(*until);
    }
    let infos: Vec<v1::TaskInfo> = gang.classes.into_iter().flat_map(|(_, members)| members).collect();
    launch::report_dropped(allocation, step, gang.framework, &infos, reason, message);
}

/// Cancels a framework's gangs when its subscription ends or is replaced, since a new scheduler does not know them.
pub(crate) fn cancel_for_framework(allocation: &mut Allocation, step: &mut Step<'_>, framework: FrameworkSlot) {
    for number in allocation.waiting.gangs.waiting_for_framework(framework) {
        let message = "the framework's subscription ended before the gang was launched";
        cancel_gang(allocation, step, number, Reason::GangCancelled, message);
    }
}

/// Cancels the gangs in roles that the framework has left.
pub(crate) fn leave_roles(allocation: &mut Allocation, step: &mut Step<'_>, framework: FrameworkSlot) {
    for number in allocation.waiting.gangs.waiting_for_framework(framework) {
        let framework_role = allocation.waiting.gangs.waiting[&number].framework_role;
        if !allocation.framework_roles[framework_role].subscribed {
            let message = "the framework left the gang's role before the gang was launched";
            cancel_gang(allocation, step, number, Reason::GangCancelled, message);
        }
    }
}

/// Handles KILL for a member of a waiting gang. The gang keeps waiting if enough members remain. Returns false if the
/// task is not such a member.
pub(crate) fn kill_member(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    framework: FrameworkSlot,
    task: &v1::TaskId,
) -> bool {
    let Some(number) = allocation.waiting.gangs.gang_of_task(framework, task) else {
        return false;
    };
    let Some(gang) = allocation.waiting.gangs.waiting.get_mut(&number) else {
        return false;
    };
    let cancellation = (gang.members().count() == gang.minimum).then(|| {
        format!(
            "task {task} was killed, which leaves gang {:?} below its minimum size",
            gang.id
        )
    });
    for (_, members) in &mut gang.classes {
        members.retain(|info| info.task_id != *task);
    }
    gang.classes.retain(|(_, members)| !members.is_empty());
    allocation.waiting.gangs.remove_member(framework, task);
    super::release(allocation, number);
    let (reason, message) = (
        Some(Reason::GangCancelled),
        "the task was killed while its gang was waiting",
    );
    let status = scheduler_events::master_status(step.now, task, TaskState::TaskKilled, reason, message);
    send::event(allocation, step, framework, scheduler_events::update(status));
    if let Some(message) = cancellation {
        cancel_gang(allocation, step, number, Reason::GangCancelled, &message);
    }
    true
}
