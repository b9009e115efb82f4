//! PUBLISH: a scheduler publishes its workloads, and whether it handles forwarded requests. A *workload* (`Subject` in
//! the API) is a service or job that the scheduler runs.

use std::sync::Arc;

use proffer_proto::Rejection;
use proffer_proto::access::Right;
use proffer_proto::v1::scheduler::Subject;
use proffer_proto::v1::scheduler::call::Publish;
use prost::Message as _;

use crate::calls::LeaderState;
use crate::calls::authorization::Permissions;
use crate::calls::report_event::check_kind;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::workloads::WORKLOAD_TTL;

const NAME_BYTES_MAX: usize = 255;
const WORKLOAD_BYTES_MAX: usize = 64 << 10;
const FRAMEWORK_BYTES_MAX: usize = 16 << 20;

pub(crate) fn publish(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: Publish,
) -> Result<(), Rejection> {
    for (index, workload) in call.subjects.iter().enumerate() {
        check(leader, step, slot, workload).map_err(|rejection| rejection.at(index).within("subjects"))?;
    }
    let framework = &mut leader.frameworks[slot];
    framework.takes_requests |= call.takes_requests();
    let workloads = Arc::make_mut(&mut framework.workloads);
    for name in &call.removed {
        workloads.remove(&name.kind, &name.name);
    }
    for (index, workload) in call.subjects.into_iter().enumerate() {
        let bytes = workloads.bytes_with(&workload);
        if bytes > FRAMEWORK_BYTES_MAX {
            let problem = format!("brings the framework's published data to {bytes} bytes");
            let rejection = Rejection::new("", problem, format!("{FRAMEWORK_BYTES_MAX} bytes"));
            return Err(rejection.at(index).within("subjects"));
        }
        workloads.put(workload, step.now);
    }
    if leader.timers.at(Timer::Workloads(slot)).is_none() {
        leader.timers.set(Timer::Workloads(slot), step.now.plus(WORKLOAD_TTL));
    }
    step.effects.answer(request, Answer::Accepted);
    Ok(())
}

/// Removes workloads that the scheduler has not republished in time.
pub(crate) fn expire(leader: &mut LeaderState, step: &Step<'_>, slot: FrameworkSlot) {
    let Some(framework) = leader.frameworks.get_mut(slot) else {
        return;
    };
    if let Some(next) = Arc::make_mut(&mut framework.workloads).expire(step.now) {
        leader.timers.set(Timer::Workloads(slot), next);
    }
}

fn check(leader: &LeaderState, step: &Step<'_>, slot: FrameworkSlot, workload: &Subject) -> Result<(), Rejection> {
    check_kind(&workload.kind)?;
    if workload.name.is_empty() || workload.name.len() > NAME_BYTES_MAX {
        let problem = format!("is {} bytes long", workload.name.len());
        return Err(Rejection::new("name", problem, format!("1 to {NAME_BYTES_MAX} bytes")));
    }
    let bytes = workload.encoded_len();
    if bytes > WORKLOAD_BYTES_MAX {
        let problem = format!("has {bytes} bytes");
        return Err(Rejection::new("", problem, format!("up to {WORKLOAD_BYTES_MAX}")));
    }
    let framework = &leader.frameworks[slot];
    let Some(role) = workload.role.as_deref() else {
        return Ok(());
    };
    // Also accept a role that the caller is permitted to use: the scheduler may have added it in an UPDATE_FRAMEWORK
    // that is not committed yet.
    let caller = framework.caller.as_ref();
    let is_permitted =
        caller.is_some_and(|caller| Permissions::of(&step.registry.access, caller).may(Right::Run, role));
    if framework.framework_roles.contains_key(role) || is_permitted {
        return Ok(());
    }
    Err(Rejection::new(
        "role",
        format!("is {role:?}"),
        "a role of the framework",
    ))
}
