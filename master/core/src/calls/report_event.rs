//! The REPORT call: a framework adds an event, such as a deployment, to the cluster's event history. Events are
//! rate-limited for each team, and small, because every master stores them.

use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::internal::registry::Event;
use proffer_proto::internal::shares::{self, Tenant};
use proffer_proto::permissions::ALL;
use proffer_proto::v1::scheduler::call::Report;

use crate::calls::LeaderState;
use crate::calls::authorization::served_roles;
use crate::cluster::proposals;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::rate_limit::RateLimit;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;

const KIND_BYTES_MAX: usize = 32;
const SUBJECT_BYTES_MAX: usize = 255;
const MESSAGE_BYTES_MAX: usize = 1024;

const RATE_LIMIT: RateLimit = RateLimit {
    burst: 100,
    interval: Duration::from_secs(1),
};

/// Handles REPORT. Events over the rate limit are dropped silently, since a scheduler could not act on an error.
pub(crate) fn report(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: Report,
) -> Result<(), Rejection> {
    check(&call)?;
    step.effects.answer(request, Answer::Accepted);
    if call.kind == shares::REPORT_KIND {
        note_share(leader, step, slot, &call);
        return Ok(());
    }
    let framework = &mut leader.frameworks[slot];
    let role = framework.workloads.role_of(&call.subject, call.kind == "removed");
    if !RATE_LIMIT.try_take(framework.report_buckets.of(role, step.now), step.now) {
        return Ok(());
    }
    let event = Event {
        at_ms: step.now.as_millis_i64(),
        role: role.map(str::to_owned),
        kind: call.kind,
        subject: call.subject,
        message: call.message.filter(|message| !message.is_empty()),
        agent_id: None,
        framework_id: Some(framework.id.clone()),
        framework_name: Some(framework.info.name.clone()),
    };
    proposals::record_event(leader, step, event);
    Ok(())
}

/// Notes a tenant at its share of one of the scheduler's limits, if the scheduler serves that tenant.
fn note_share(leader: &mut LeaderState, step: &Step<'_>, slot: FrameworkSlot, call: &Report) {
    let (access, info) = (&step.registry.access, &leader.frameworks[slot].info);
    let tenant = Tenant::from_name(&call.subject);
    let is_served = |role: &&str| *role == ALL || Tenant::of_role(role) == tenant;
    if served_roles(access, info).iter().any(is_served) || access.tenant_of(info.principal()) == tenant {
        let (limit, refusal) = call.message().split_once(": ").unwrap_or((call.message(), ""));
        leader.at_share.note(step.now, &tenant, limit, refusal);
    }
}

/// Validates the kind of an event or a workload.
pub(super) fn check_kind(kind: &str) -> Result<(), Rejection> {
    let is_word = kind.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
    if is_word && (1..=KIND_BYTES_MAX).contains(&kind.len()) {
        return Ok(());
    }
    let problem = format!("is {:?}", kind.chars().take(KIND_BYTES_MAX).collect::<String>());
    let accepted = format!("1 to {KIND_BYTES_MAX} lower-case letters and hyphens");
    Err(Rejection::new("kind", problem, accepted))
}

fn check(call: &Report) -> Result<(), Rejection> {
    check_kind(&call.kind)?;
    let check_length = |field: &str, text: &str, min: usize, max: usize| {
        if (min..=max).contains(&text.len()) {
            return Ok(());
        }
        let problem = format!("is {} bytes long", text.len());
        Err(Rejection::new(field, problem, format!("{min} to {max} bytes")))
    };
    check_length("subject", &call.subject, 1, SUBJECT_BYTES_MAX)?;
    check_length("message", call.message(), 0, MESSAGE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::time::Timestamp;

    #[test]
    fn reports_are_limited_to_one_per_second() {
        let mut full_at = Timestamp::default();
        let mut count_allowed = |now: u64, times: usize| {
            let now = Timestamp(1_000_000 + now);
            (0..times).filter(|_| RATE_LIMIT.try_take(&mut full_at, now)).count()
        };
        assert_eq!(count_allowed(0, 1000), 100);
        assert_eq!(count_allowed(999, 1000), 0);
        assert_eq!(count_allowed(1000, 1000), 1);
        assert_eq!(count_allowed(3500, 1000), 2);
        assert_eq!(count_allowed(1_000_000, 1000), 100);
    }
}
