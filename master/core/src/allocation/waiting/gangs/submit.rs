//! Submission of a *gang* (tasks that are launched together or not at all): it launches immediately if it fits, and
//! waits otherwise.

use std::sync::Arc;
use std::time::Duration;

use proffer_proto::resources::{Resources, Scalar};
use proffer_proto::v1;

use super::{Gang, cancel, launch};
use crate::allocation::Allocation;
use crate::allocation::demand::{self, AcceptedTask};
use crate::allocation::member_shape::MemberShape;
use crate::allocation::offers::{self, Offer};
use crate::allocation::waiting::{placement, vacancies};
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::task::{grace_period, time_limit};
use crate::state::timers::Timer;

/// A validated gang from an ACCEPT call.
#[derive(Debug)]
pub(crate) struct GangSubmission {
    pub(crate) id: String,
    pub(crate) framework: FrameworkSlot,
    pub(crate) framework_role: FrameworkRoleSlot,
    /// The offers named in the call that are still outstanding. Stale offers are ignored, because a gang can use any
    /// free resources.
    pub(crate) offers: Vec<OfferNumber>,
    pub(crate) members: Vec<(v1::TaskInfo, MemberShape)>,
    /// The number of members that must fit for the gang to launch.
    pub(crate) minimum: usize,
    pub(crate) max_wait: Duration,
    /// All-or-nothing start: if a member (a task of the gang) terminates before all are running, the others are killed.
    pub(crate) together: bool,
    /// The duration of the offer filter on the unused part of the offers.
    pub(crate) filter_duration: Duration,
}

pub(crate) fn submit(allocation: &mut Allocation, step: &mut Step<'_>, submission: GangSubmission) {
    let GangSubmission {
        offers,
        max_wait,
        filter_duration,
        ..
    } = submission;
    let accepted = offers::consume_accepted(allocation, step, &offers);
    let offered_for = accepted
        .iter()
        .find_map(|offer| Some(&*offer.dedication.as_ref()?.request));
    for (info, shape) in &submission.members {
        let mut resources = shape.resources.clone();
        resources += Resources::of_scalar("ports", Scalar::from_thousandths(shape.ports * 1000));
        let (agent, resources) = (shape.agent, &resources);
        demand::record_launch(
            allocation,
            submission.framework_role,
            &AcceptedTask {
                info,
                agent,
                resources,
                offered_for,
            },
        );
    }
    let infos = || submission.members.iter().map(|(info, _)| info);
    let limits: Option<Vec<Duration>> = infos()
        .map(|info| Some(time_limit(info)? + grace_period(info.kill_policy)))
        .collect();
    let mut workloads = infos().map(|info| proffer_proto::demand::workload(info.labels.as_ref()));
    let first = workloads.next().flatten();
    let workload = first.filter(|_| workloads.all(|other| other == first)).map(Arc::from);
    let classes = group_members(allocation, submission.members);
    let number = allocation.waiting.gangs.insert(Gang {
        id: submission.id,
        framework: submission.framework,
        framework_role: submission.framework_role,
        classes,
        time_limit: limits.and_then(|limits| limits.into_iter().max()),
        workload,
        minimum: submission.minimum,
        submitted_at: step.now,
        deadline: step.now.plus(max_wait),
        together: submission.together,
        has_held: false,
        max_placed: 0,
    });
    vacancies::update(allocation, step);
    // Try the agents of the accepted offers first, then all other agents. The gang is placed in this step, so no other
    // framework can take the offered resources first.
    let mut agents: Vec<AgentSlot> = accepted.iter().map(|offer| offer.agent).collect();
    agents.dedup();
    let mut others = allocation.agents.keys();
    others.retain(|agent| !agents.contains(agent));
    agents.extend(others);
    let waiter = allocation.waiting.gangs.waiting[&number].waiter(allocation, number);
    let placements = placement::place(allocation, &waiter, &agents, waiter.count());
    allocation
        .waiting
        .gangs
        .waiting
        .entry(number)
        .and_modify(|gang| gang.max_placed = placements.len());
    let is_launched = placements.len() >= submission.minimum;
    let used = placements.iter().filter(|_| is_launched);
    let used = used
        .map(|placement| (placement.agent, placement.resources.clone()))
        .collect();
    if is_launched {
        launch::launch(allocation, step, number, placements);
    } else if max_wait.is_zero() {
        cancel::cancel_unplaced(allocation, step, number);
    } else {
        allocation.timers.set(Timer::Gang(number), step.now.plus(max_wait));
        allocation.waiting.mark_stale();
    }
    let filter_duration = if is_launched {
        filter_duration
    } else {
        filter_duration.max(step.config.filter_duration_min)
    };
    filter_unused(allocation, step, accepted, used, filter_duration);
}

/// Groups the members by shape, in placement order: those bound to an agent first, then by descending size.
fn group_members(
    allocation: &Allocation,
    mut list: Vec<(v1::TaskInfo, MemberShape)>,
) -> Vec<(Arc<MemberShape>, Vec<v1::TaskInfo>)> {
    list.sort_by_key(|(_, shape)| {
        let share = allocation.allocator.share(&shape.resources);
        (shape.agent.is_none(), u64::MAX - share, u64::MAX - shape.ports)
    });
    let mut classes: Vec<(Arc<MemberShape>, Vec<v1::TaskInfo>)> = Vec::new();
    for (info, shape) in list {
        match classes.last_mut().filter(|(last, _)| **last == shape) {
            Some((_, members)) => members.push(info),
            None => classes.push((Arc::new(shape), vec![info])),
        }
    }
    classes
}

/// Adds offer filters for the unused part of the offers.
fn filter_unused(
    allocation: &mut Allocation,
    step: &Step<'_>,
    accepted: Vec<Offer>,
    used: Vec<(AgentSlot, Resources)>,
    filter_duration: Duration,
) {
    if filter_duration.is_zero() {
        return;
    }
    let until = step.now.plus(filter_duration);
    for offer in accepted {
        let mut unused = offer.resources;
        for (_, part) in used.iter().filter(|(agent, _)| *agent == offer.agent) {
            unused = unused.without(part);
        }
        if !unused.is_empty() {
            allocation
                .allocator
                .add_filter(offer.framework_role, offer.agent, unused, until);
        }
    }
}
