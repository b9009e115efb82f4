//! PUBLISH: a scheduler publishes its workloads, and whether it handles forwarded requests. A *workload* (`Subject` in
//! the API) is a service or job that the scheduler runs.
//!
//! One call of a shared scheduler carries the workloads of several teams, so it is not rejected for a team's share.
//! The master stores only a summary of that team's further workloads, and omits them at twice the share.

use std::sync::Arc;

use proffer_proto::Rejection;
use proffer_proto::access::Right;
use proffer_proto::internal::shares::{Tenant, Usage, limit_for_share};
use proffer_proto::permissions::is_shared;
use proffer_proto::v1::scheduler::Subject;
use proffer_proto::v1::scheduler::call::Publish;
use prost::Message as _;

use crate::calls::LeaderState;
use crate::calls::authorization::Permissions;
use crate::calls::report_event::check_kind;
use crate::state::at_share::SharedLimit;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::FrameworkSlot;
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::workloads::{self, WORKLOAD_TTL};

const NAME_BYTES_MAX: usize = 255;
const WORKLOAD_BYTES_MAX: usize = 64 << 10;
/// The limit of a framework that is not shared.
const FRAMEWORK_BYTES_MAX: u64 = 16 << 20;
/// The limit of all frameworks together.
const CLUSTER_BYTES: SharedLimit = SharedLimit {
    name: "the bytes of published workloads",
    max: limit_for_share(32 << 20),
    remedy: "the pages show only a summary of further services and jobs; remove those that are not needed",
};
/// The size limit of each text in a summary.
const SUMMARY_TEXT_BYTES_MAX: usize = 256;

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
    let mut usage = cluster_usage(leader, step);
    let base = &mut leader.base;
    let framework = &mut base.frameworks[slot];
    let is_shared = is_shared(&framework.info);
    let owner = step.registry.access.tenant_of(framework.info.principal());
    framework.takes_requests |= call.takes_requests();
    let workloads = Arc::make_mut(&mut framework.workloads);
    for name in &call.removed {
        workloads.remove(&name.kind, &name.name);
    }
    for (index, mut workload) in call.subjects.into_iter().enumerate() {
        let growth = workloads.growth(&workload);
        let bytes = workloads.usage().total() + growth;
        if !is_shared && bytes > FRAMEWORK_BYTES_MAX {
            let problem = format!("brings the framework's published data to {bytes} bytes");
            let rejection = Rejection::new("", problem, format!("{FRAMEWORK_BYTES_MAX} bytes"));
            return Err(rejection.at(index).within("subjects"));
        }
        let team = workloads::tenant(&workload);
        let tenant = account(&owner, &team);
        if base
            .at_share
            .check(step.now, (CLUSTER_BYTES, &usage), tenant, growth)
            .is_err()
        {
            summarize(&mut workload);
        }
        let growth = workloads.growth(&workload);
        if usage.check(2 * CLUSTER_BYTES.max, tenant, growth).is_ok() {
            usage.add(tenant, growth);
            workloads.put(workload, step.now);
        }
    }
    if leader.timers.at(Timer::Workloads(slot)).is_none() {
        leader.timers.set(Timer::Workloads(slot), step.now.plus(WORKLOAD_TTL));
    }
    step.effects.answer(request, Answer::Accepted);
    Ok(())
}

/// Returns the bytes that each tenant has published, in all frameworks.
fn cluster_usage(leader: &LeaderState, step: &Step<'_>) -> Usage {
    let mut usage = Usage::default();
    for (_, framework) in leader.frameworks.iter() {
        for (team, bytes) in framework.workloads.usage().iter() {
            let owner = step.registry.access.tenant_of(framework.info.principal());
            usage.add(account(&owner, team), bytes);
        }
    }
    usage
}

/// Returns the tenant that a workload counts towards: its framework's owner, unless that serves all teams.
fn account<'a>(owner: &'a Tenant, team: &'a Tenant) -> &'a Tenant {
    if *owner == Tenant::System { team } else { owner }
}

fn summarize(workload: &mut Subject) {
    (workload.parts, workload.details) = (Vec::new(), None);
    for text in [&mut workload.text, &mut workload.reason].into_iter().flatten() {
        *text = text[..text.floor_char_boundary(SUMMARY_TEXT_BYTES_MAX)].to_owned();
    }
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
