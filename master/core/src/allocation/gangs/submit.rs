//! Submission of a *gang* (tasks that are launched together or not at all): it launches immediately if it fits, and
//! waits otherwise.

use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use super::{Gang, Member, MemberShape, cancel, launch, schedule};
use crate::allocation::Allocation;
use crate::allocation::offers::{self, Offer};
use crate::state::sequence_numbers::{GangNumber, OfferNumber};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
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
    let members = sort_members(allocation, submission.members);
    let number = allocation.gangs.insert(Gang {
        id: submission.id,
        framework: submission.framework,
        framework_role: submission.framework_role,
        members,
        minimum: submission.minimum,
        submitted_at: step.now,
        deadline: step.now.plus(max_wait),
        together: submission.together,
        withheld: Default::default(),
        has_held: false,
        max_placed: 0,
    });
    // Try the agents of the accepted offers first, then all other agents. The gang is placed in this step, so no other
    // framework can take the offered resources first.
    let mut agents: Vec<AgentSlot> = accepted.iter().map(|offer| offer.agent).collect();
    agents.dedup();
    let mut others = allocation.agents.keys();
    others.retain(|agent| !agents.contains(agent));
    agents.extend(others);
    let is_launched = schedule::try_place_all(allocation, number, &agents);
    let used = placed_resources(allocation, number);
    if is_launched {
        launch::launch(allocation, step, number);
    } else if max_wait.is_zero() {
        cancel::cancel_unplaced(allocation, step, number);
    } else {
        allocation.timers.set(Timer::Gang(number), step.now.plus(max_wait));
        schedule::request_full_scan(allocation);
    }
    let filter_duration = if is_launched {
        filter_duration
    } else {
        filter_duration.max(step.config.filter_duration_min)
    };
    filter_unused(allocation, step, accepted, used, filter_duration);
}

/// Sorts the members in placement order: those bound to an agent first, then by descending size.
fn sort_members(allocation: &Allocation, mut list: Vec<(v1::TaskInfo, MemberShape)>) -> Vec<Member> {
    list.sort_by_key(|(_, shape)| {
        let share = allocation.allocator.share(&shape.resources);
        (shape.agent.is_none(), u64::MAX - share, u64::MAX - shape.ports)
    });
    let mut members: Vec<Member> = Vec::with_capacity(list.len());
    for (info, shape) in list {
        let shape_class = match members.last() {
            Some(last) => last.shape_class + usize::from(last.shape != shape),
            None => 0,
        };
        members.push(Member {
            info,
            shape,
            shape_class,
            placement: None,
            accumulating_on: None,
        });
    }
    members
}

/// Returns the resources of a gang's placements.
fn placed_resources(allocation: &Allocation, number: GangNumber) -> Vec<(AgentSlot, Resources)> {
    let gang = allocation.gangs.waiting.get(&number);
    let members = gang.into_iter().flat_map(|gang| &gang.members);
    let placements = members.filter_map(|member| member.placement.as_ref());
    placements
        .map(|placement| (placement.agent, placement.resources.clone()))
        .collect()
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
