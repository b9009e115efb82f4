//! PUBLISH: a scheduler publishes its workloads, and whether it handles forwarded requests.

use std::sync::Arc;

use proffer_proto::Rejection;
use proffer_proto::access::Right;
use proffer_proto::v1::scheduler::Subject;
use proffer_proto::v1::scheduler::call::Publish;
use prost::Message as _;

use crate::calls::LeaderState;
use crate::calls::authorization::Permissions;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::workloads::WORKLOAD_TTL;

const KIND_BYTES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 255;
const SUBJECT_BYTES_MAX: usize = 64 << 10;
const FRAMEWORK_BYTES_MAX: usize = 16 << 20;

pub(crate) fn publish(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: Publish,
) -> Result<(), Rejection> {
    for (index, subject) in call.subjects.iter().enumerate() {
        check(leader, step, slot, subject).map_err(|rejection| rejection.at(index).within("subjects"))?;
    }
    let framework = &mut leader.frameworks[slot];
    framework.takes_requests |= call.takes_requests();
    let subjects = Arc::make_mut(&mut framework.subjects);
    for name in &call.removed {
        subjects.remove(&name.kind, &name.name);
    }
    for (index, subject) in call.subjects.into_iter().enumerate() {
        let bytes = subjects.bytes_with(&subject);
        if bytes > FRAMEWORK_BYTES_MAX {
            let problem = format!("brings the framework's published data to {bytes} bytes");
            let rejection = Rejection::new("", problem, format!("{FRAMEWORK_BYTES_MAX} bytes"));
            return Err(rejection.at(index).within("subjects"));
        }
        subjects.put(subject, step.now);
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
    if let Some(next) = Arc::make_mut(&mut framework.subjects).expire(step.now) {
        leader.timers.set(Timer::Workloads(slot), next);
    }
}

fn check(leader: &LeaderState, step: &Step<'_>, slot: FrameworkSlot, subject: &Subject) -> Result<(), Rejection> {
    let is_word = |text: &str| text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    if subject.kind.is_empty() || subject.kind.len() > KIND_BYTES_MAX || !is_word(&subject.kind) {
        let problem = format!("is {:?}", subject.kind.chars().take(KIND_BYTES_MAX).collect::<String>());
        let accepted = format!("1 to {KIND_BYTES_MAX} lower-case letters and hyphens");
        return Err(Rejection::new("kind", problem, accepted));
    }
    if subject.name.is_empty() || subject.name.len() > NAME_BYTES_MAX {
        let problem = format!("is {} bytes long", subject.name.len());
        return Err(Rejection::new("name", problem, format!("1 to {NAME_BYTES_MAX} bytes")));
    }
    let bytes = subject.encoded_len();
    if bytes > SUBJECT_BYTES_MAX {
        let problem = format!("has {bytes} bytes");
        return Err(Rejection::new("", problem, format!("up to {SUBJECT_BYTES_MAX}")));
    }
    let framework = &leader.frameworks[slot];
    let Some(role) = subject.role.as_deref() else {
        return Ok(());
    };
    // The role may be in a pending update of the `FrameworkInfo`.
    let caller = framework.caller.as_ref();
    let may_have = caller.is_some_and(|caller| Permissions::of(&step.registry.access, caller).may(Right::Run, role));
    if framework.framework_roles.contains_key(role) || may_have {
        return Ok(());
    }
    Err(Rejection::new(
        "role",
        format!("is {role:?}"),
        "a role of the framework",
    ))
}
