//! A new gang: launched at once where there is room, or else it waits.

use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use super::{Gang, Member, Shape, cancel, launch, schedule};
use crate::allocation::offers::{self, Offer};
use crate::allocation::{Allocation, offer_hoarding};
use crate::state::sequence_numbers::{GangNumber, OfferNumber};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::timers::Timer;

/// A gang that an ACCEPT asks for, checked.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) id: String,
    pub(crate) framework: FrameworkSlot,
    pub(crate) framework_role: FrameworkRoleSlot,
    /// Those that are open. What became of the others does not matter: the gang takes what is free.
    pub(crate) offers: Vec<OfferNumber>,
    pub(crate) members: Vec<(v1::TaskInfo, Shape)>,
    pub(crate) minimum: usize,
    pub(crate) max_wait: Duration,
    pub(crate) together: bool,
    /// For how long what is left of the offers is refused.
    pub(crate) refusal: Duration,
}

/// Takes a gang in.
pub(crate) fn arrive(allocation: &mut Allocation, step: &mut Step<'_>, arrival: Arrival) {
    let Arrival {
        offers,
        max_wait,
        refusal,
        ..
    } = arrival;
    let taken: Vec<Offer> = offers
        .iter()
        .filter_map(|number| offers::take(allocation, *number))
        .collect();
    for (number, offer) in offers.iter().zip(&taken) {
        offers::give_back(allocation, offer);
        offer_hoarding::answered(allocation, step, *number, offer);
    }
    let members = sorted(allocation, arrival.members);
    let number = allocation.gangs.insert(Gang {
        id: arrival.id,
        framework: arrival.framework,
        framework_role: arrival.framework_role,
        members,
        minimum: arrival.minimum,
        arrived: step.now,
        deadline: step.now.plus(max_wait),
        together: arrival.together,
        parked: Default::default(),
        has_held: false,
        best: 0,
    });
    // What was offered to it first, then whatever nobody wanted: as an ACCEPT of offers nobody comes before it there.
    let mut agents: Vec<AgentSlot> = taken.iter().map(|offer| offer.agent).collect();
    agents.dedup();
    let others: Vec<AgentSlot> = allocation
        .agents
        .keys()
        .into_iter()
        .filter(|agent| !agents.contains(agent))
        .collect();
    agents.extend(others);
    let is_launched = schedule::try_whole(allocation, number, &agents);
    let used = used(allocation, number);
    if is_launched {
        launch::launch(allocation, step, number);
    } else if max_wait.is_zero() {
        cancel::give_up(allocation, step, number);
    } else {
        allocation.timers.set(Timer::Gang(number), step.now.plus(max_wait));
        schedule::look_everywhere(allocation);
    }
    let refusal = if is_launched {
        refusal
    } else {
        refusal.max(step.config.decline_pause)
    };
    refuse_rest(allocation, step, taken, used, refusal);
}

/// The members, those first that need the most, or a certain agent: they choose first.
fn sorted(allocation: &Allocation, mut list: Vec<(v1::TaskInfo, Shape)>) -> Vec<Member> {
    list.sort_by_key(|(_, shape)| {
        let share = allocation.allocator.share(&shape.resources);
        (shape.agent.is_none(), u64::MAX - share, u64::MAX - shape.ports)
    });
    let mut members: Vec<Member> = Vec::with_capacity(list.len());
    for (info, shape) in list {
        let alike = match members.last() {
            Some(last) => last.alike + usize::from(last.shape != shape),
            None => 0,
        };
        members.push(Member {
            info,
            shape,
            alike,
            place: None,
            gathers: None,
        });
    }
    members
}

/// What a gang has places for.
fn used(allocation: &Allocation, number: GangNumber) -> Vec<(AgentSlot, Resources)> {
    let gang = allocation.gangs.waiting.get(&number);
    let members = gang.into_iter().flat_map(|gang| &gang.members);
    let places = members.filter_map(|member| member.place.as_ref());
    places.map(|place| (place.agent, place.resources.clone())).collect()
}

/// What is left of the offers is declined.
fn refuse_rest(
    allocation: &mut Allocation,
    step: &Step<'_>,
    taken: Vec<Offer>,
    used: Vec<(AgentSlot, Resources)>,
    refusal: Duration,
) {
    if refusal.is_zero() {
        return;
    }
    let until = step.now.plus(refusal);
    for offer in taken {
        let mut left = offer.resources;
        for (_, part) in used.iter().filter(|(agent, _)| *agent == offer.agent) {
            left = left.checked_sub(&left.common(part)).unwrap_or_default();
        }
        if !left.is_empty() {
            allocation
                .allocator
                .refuse(offer.framework_role, offer.agent, left, until);
        }
    }
}
