//! Places gang members, one agent at a time.
//!
//! All gangs release their resources on the agent and then reacquire them, oldest first. Each gang keeps its placements
//! while there is room, and then places more members. So an older gang takes resources from a younger one. A placement
//! may use resources that are lent to backfill; it is not held until they return.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;

use super::{Gang, GangNumber, MemberShape, Placement, accumulate, backfill};
use crate::allocation::Allocation;
use crate::allocation::parked_resources::{self, ParkedResources};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};

/// Returns the agents on which a gang has placements or holds resources.
pub(super) fn taken(allocation: &Allocation) -> BTreeSet<AgentSlot> {
    let gangs = allocation.gangs.waiting.values();
    let of = |gang: &Gang| {
        let placements = gang.members.iter().filter_map(|member| member.placement.as_ref());
        let agents: Vec<AgentSlot> = placements
            .map(|placement| placement.agent)
            .chain(gang.parked.keys().copied())
            .collect();
        agents
    };
    gangs.flat_map(of).collect()
}

/// Redistributes an agent among the gangs. Returns true if a gang lost a placement. `is_taken` must be true if a gang
/// may have a placement there.
pub(super) fn place_on_agent(
    allocation: &mut Allocation,
    agent: AgentSlot,
    is_taken: bool,
    resting: impl Fn(&Allocation, GangNumber) -> bool,
) -> bool {
    let is_used_up = allocation.allocator.free(agent).is_none_or(Resources::is_empty);
    let mut loans = backfill::loans(allocation, agent);
    if loans.is_empty() && is_used_up && !is_taken {
        return false;
    }
    let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
    for number in &numbers {
        release(allocation, *number, agent);
    }
    let mut lost = false;
    for number in numbers {
        let in_cooldown = resting(allocation, number);
        lost |= place_gang(allocation, number, agent, &mut loans, !in_cooldown);
    }
    lost
}

/// The resources of an agent that remain for one gang.
pub(super) struct Remaining {
    pub(super) agent: AgentSlot,
    /// The free resources that the gang may use.
    pub(super) room: Resources,
    /// The resources lent to backfill.
    lent: Resources,
    /// The free resources that the gang has taken so far.
    pub(super) held: Resources,
}

impl Remaining {
    fn is_empty(&self) -> bool {
        self.room.is_empty() && self.lent.is_empty()
    }

    /// Places a member on free resources if they suffice, and otherwise partly on lent ones.
    fn take(&mut self, wanted: Resources) -> Option<Placement> {
        let held = self.room.contains(&wanted);
        let part = if held {
            wanted.clone()
        } else {
            self.room.common(&wanted)
        };
        self.lent = self.lent.checked_sub(&wanted.checked_sub(&part)?)?;
        self.room = self.room.checked_sub(&part)?;
        self.held += &part;
        Some(Placement {
            agent: self.agent,
            resources: wanted,
            held,
        })
    }

    /// Finds a placement for an unplaced member.
    fn find(&mut self, shape: &MemberShape) -> Option<Placement> {
        let wanted = shape.of(&self.room);
        let wanted = wanted.or_else(|| shape.of(&(self.room.clone() + &self.lent)))?;
        self.take(wanted)
    }
}

/// Places a gang on an agent, using free resources first and lent ones second.
pub(super) fn place_gang(
    allocation: &mut Allocation,
    number: GangNumber,
    agent: AgentSlot,
    loans: &mut Resources,
    may_grow: bool,
) -> bool {
    release(allocation, number, agent);
    let Some(gang) = allocation.gangs.waiting.get_mut(&number) else {
        return false;
    };
    let mut placements = gang.members.iter().filter_map(|member| member.placement.as_ref());
    let free = allocation.allocator.free(agent).cloned().unwrap_or_default();
    if free.is_empty() && loans.is_empty() && !placements.any(|placement| placement.agent == agent) {
        return false;
    }
    // An agent that cannot be offered gets no placements, even on lent resources.
    let is_open = allocation.allocator.is_open(gang.framework_role, agent);
    let room = allocation.allocator.room(gang.framework_role, agent, &free);
    let is_cut = room != free.available_to(&allocation.base.framework_roles[gang.framework_role].role);
    let mut left = Remaining {
        agent,
        room,
        lent: if is_open {
            std::mem::take(loans)
        } else {
            Resources::new()
        },
        held: Resources::new(),
    };
    let mut lost = false;
    for member in &mut gang.members {
        if let Some(placement) = member.placement.take_if(|placement| placement.agent == agent) {
            member.placement = left.take(placement.resources);
            lost |= member.placement.is_none();
        }
    }
    let mut unplaceable = BTreeSet::new();
    // Members that accumulate here come first, and those that accumulate elsewhere come last.
    let mut deserted = BTreeSet::new();
    for turn in 0..3 {
        let is_due = |accumulating_on: Option<AgentSlot>| match accumulating_on {
            Some(at) if at == agent => turn == 0,
            None => turn == 1,
            Some(_) => turn == 2,
        };
        let without = gang.members.iter_mut();
        let without = without.filter(|member| member.placement.is_none() && may_grow && is_due(member.accumulating_on));
        for member in without.filter(|member| member.shape.agent.is_none_or(|at| at == agent)) {
            if left.is_empty() {
                break;
            }
            if !unplaceable.contains(&member.shape_class) {
                member.placement = left.find(&member.shape);
                if member.placement.is_none() {
                    unplaceable.insert(member.shape_class);
                } else {
                    deserted.extend(member.accumulating_on.take().filter(|at| *at != agent));
                }
            }
        }
    }
    // If quota restricts the gang, waiting for tasks on this agent to finish does not help.
    let role = &allocation.base.framework_roles[gang.framework_role].role;
    let capacity = match is_open && !is_cut {
        true => allocation.base.agents[agent].total.available_to(role),
        false => Resources::new(),
    };
    accumulate::accumulate(&mut gang.members, &mut left, &capacity, may_grow);
    gang.has_held |= !left.held.is_empty();
    gang.best = gang.best.max(gang.placed().0);
    let owner = (gang.framework, gang.framework_role);
    if is_open {
        *loans = left.lent;
    }
    hold(allocation, number, agent, owner, left.held);
    // Resources accumulated on the abandoned agents are now available to others.
    allocation.gangs.changed.extend(deserted);
    lost
}

fn hold(
    allocation: &mut Allocation,
    number: GangNumber,
    agent: AgentSlot,
    owner: (FrameworkSlot, FrameworkRoleSlot),
    resources: Resources,
) {
    if resources.is_empty() {
        return;
    }
    let parked = ParkedResources {
        agent,
        owner: Some(owner),
        resources,
        operations: Vec::new(),
        waiting: Vec::new(),
        killed: BTreeSet::new(),
        is_for_gang: true,
    };
    let parked = parked_resources::park(allocation, parked);
    if let Some(gang) = allocation.gangs.waiting.get_mut(&number) {
        gang.parked.insert(agent, parked);
    }
}

/// Releases the resources that a gang holds on an agent, but keeps its placements.
pub(super) fn release(allocation: &mut Allocation, number: GangNumber, agent: AgentSlot) {
    let gang = allocation.gangs.waiting.get_mut(&number);
    if let Some(parked) = gang.and_then(|gang| gang.parked.remove(&agent)) {
        parked_resources::unpark(allocation, parked);
    }
}

/// Releases all resources and placements of a gang.
pub(super) fn clear(allocation: &mut Allocation, number: GangNumber) {
    let Some(gang) = allocation.gangs.waiting.get_mut(&number) else {
        return;
    };
    for member in &mut gang.members {
        (member.placement, member.accumulating_on) = (None, None);
    }
    let agents: Vec<AgentSlot> = gang.parked.keys().copied().collect();
    for agent in agents {
        release(allocation, number, agent);
    }
}

/// Removes all placements from an agent that is no longer offered.
pub(crate) fn leave_agent(allocation: &mut Allocation, agent: AgentSlot) {
    let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
    for number in numbers {
        release(allocation, number, agent);
        if let Some(gang) = allocation.gangs.waiting.get_mut(&number) {
            for member in gang
                .members
                .iter_mut()
                .filter(|member| member.accumulating_on == Some(agent))
            {
                member.accumulating_on = None;
            }
            let here = gang.members.iter_mut();
            for member in here.filter(|member| {
                member
                    .placement
                    .as_ref()
                    .is_some_and(|placement| placement.agent == agent)
            }) {
                member.placement = None;
                allocation.gangs.full_scan = true;
            }
        }
    }
    allocation.gangs.changed.remove(&agent);
}
