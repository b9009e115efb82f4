//! Placement of the members of *gangs* (tasks that are launched together or not at all), one agent at a time.
//!
//! A *placement* assigns a member to an agent. It is *held* once the gang has all its resources. Until then, short
//! (*backfill*) tasks may use some of them.
//!
//! Each pass reallocates the agent's resources, oldest gang first. A gang keeps the placements that still fit, and then
//! places more members. So an older gang can take resources from a younger one.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;

use super::{GangNumber, MemberShape, Placement, accumulate, backfill, schedule};
use crate::allocation::Allocation;
use crate::allocation::withheld_resources::{self, WithheldResources};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::time::Timestamp;

/// Returns the agents on which a gang has placements or holds resources.
pub(super) fn occupied_agents(allocation: &Allocation) -> BTreeSet<AgentSlot> {
    let mut agents = BTreeSet::new();
    for gang in allocation.gangs.waiting.values() {
        agents.extend(gang.placements().map(|placement| placement.agent));
        agents.extend(gang.withheld.keys());
    }
    agents
}

/// Redistributes an agent's resources among the waiting gangs. Returns true if a gang lost a placement. `is_occupied`
/// must be true if any gang may have a placement on the agent.
pub(super) fn place_on_agent(allocation: &mut Allocation, agent: AgentSlot, is_occupied: bool, now: Timestamp) -> bool {
    let is_full = allocation.allocator.free(agent).is_none_or(Resources::is_empty);
    let mut backfill_lent = backfill::lent_resources(allocation, agent);
    if backfill_lent.is_empty() && is_full && !is_occupied {
        return false;
    }
    let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
    for number in &numbers {
        release(allocation, *number, agent);
    }
    let mut lost_placement = false;
    for number in numbers {
        let in_cooldown = schedule::in_cooldown(allocation, number, now);
        lost_placement |= place_gang(allocation, number, agent, &mut backfill_lent, !in_cooldown);
    }
    lost_placement
}

/// The resources of an agent that remain for one gang.
pub(super) struct RemainingResources {
    pub(super) agent: AgentSlot,
    /// The free resources that the gang may use.
    pub(super) available: Resources,
    /// The resources lent to backfill.
    lent: Resources,
    /// The free resources that the gang has taken so far.
    pub(super) held: Resources,
}

impl RemainingResources {
    fn is_empty(&self) -> bool {
        self.available.is_empty() && self.lent.is_empty()
    }

    /// Places a member on free resources if they suffice, and otherwise partly on lent ones.
    fn take(&mut self, required: Resources) -> Option<Placement> {
        let held = self.available.contains(&required);
        let part = if held {
            required.clone()
        } else {
            self.available.common(&required)
        };
        self.lent = self.lent.checked_sub(&required.checked_sub(&part)?)?;
        self.available = self.available.checked_sub(&part)?;
        self.held += &part;
        Some(Placement {
            agent: self.agent,
            resources: required,
            held,
        })
    }

    /// Finds a placement for an unplaced member.
    fn find(&mut self, shape: &MemberShape) -> Option<Placement> {
        let required = shape.select_from(&self.available);
        let required = required.or_else(|| shape.select_from(&(self.available.clone() + &self.lent)))?;
        self.take(required)
    }
}

/// Places a gang's members on an agent, using free resources first and `backfill_lent` second. New members are placed
/// only if `may_place_more` is set. Returns true if the gang lost a placement.
pub(super) fn place_gang(
    allocation: &mut Allocation,
    number: GangNumber,
    agent: AgentSlot,
    backfill_lent: &mut Resources,
    may_place_more: bool,
) -> bool {
    release(allocation, number, agent);
    let Some(gang) = allocation.gangs.waiting.get_mut(&number) else {
        return false;
    };
    let mut placements = gang.members.iter().filter_map(|member| member.placement.as_ref());
    let free = allocation.allocator.free(agent).cloned().unwrap_or_default();
    if free.is_empty() && backfill_lent.is_empty() && !placements.any(|placement| placement.agent == agent) {
        return false;
    }
    // An agent that cannot be offered gets no placements, even on lent resources.
    let is_eligible = allocation.allocator.is_agent_eligible(gang.framework_role, agent);
    let available = allocation.allocator.usable_part(gang.framework_role, agent, &free);
    let is_quota_limited = available != free.available_to(&allocation.base.framework_roles[gang.framework_role].role);
    let mut remaining = RemainingResources {
        agent,
        available,
        lent: if is_eligible {
            std::mem::take(backfill_lent)
        } else {
            Resources::new()
        },
        held: Resources::new(),
    };
    let mut lost_placement = false;
    for member in &mut gang.members {
        if let Some(placement) = member.placement.take_if(|placement| placement.agent == agent) {
            member.placement = remaining.take(placement.resources);
            lost_placement |= member.placement.is_none();
        }
    }
    let mut unplaceable = BTreeSet::new();
    // Members that accumulate here come first, and those that accumulate elsewhere come last.
    let mut abandoned = BTreeSet::new();
    for pass in 0..3 {
        let is_due = |accumulating_on: Option<AgentSlot>| match accumulating_on {
            Some(other) if other == agent => pass == 0,
            None => pass == 1,
            Some(_) => pass == 2,
        };
        let unplaced = gang.members.iter_mut();
        let unplaced =
            unplaced.filter(|member| member.placement.is_none() && may_place_more && is_due(member.accumulating_on));
        for member in unplaced.filter(|member| member.shape.agent.is_none_or(|other| other == agent)) {
            if remaining.is_empty() {
                break;
            }
            if !unplaceable.contains(&member.shape_class) {
                member.placement = remaining.find(&member.shape);
                if member.placement.is_none() {
                    unplaceable.insert(member.shape_class);
                } else {
                    abandoned.extend(member.accumulating_on.take().filter(|other| *other != agent));
                }
            }
        }
    }
    // If quota restricts the gang, waiting for tasks on this agent to finish does not help.
    let role = &allocation.base.framework_roles[gang.framework_role].role;
    let capacity = match is_eligible && !is_quota_limited {
        true => allocation.base.agents[agent].total.available_to(role),
        false => Resources::new(),
    };
    accumulate::accumulate(&mut gang.members, &mut remaining, &capacity, may_place_more);
    gang.has_held |= !remaining.held.is_empty();
    gang.max_placed = gang.max_placed.max(gang.placed_count());
    let owner = (gang.framework, gang.framework_role);
    if is_eligible {
        *backfill_lent = remaining.lent;
    }
    hold(allocation, number, agent, owner, remaining.held);
    // Resources accumulated on the abandoned agents are now available to others.
    allocation.gangs.changed.extend(abandoned);
    lost_placement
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
    let withheld = WithheldResources {
        is_for_gang: true,
        ..WithheldResources::new(agent, Some(owner), resources)
    };
    let withheld = withheld_resources::withhold(allocation, withheld);
    if let Some(gang) = allocation.gangs.waiting.get_mut(&number) {
        gang.withheld.insert(agent, withheld);
    }
}

/// Returns the resources that a waiting gang holds on an agent.
pub(super) fn held_on(allocation: &Allocation, number: GangNumber, agent: AgentSlot) -> Option<Resources> {
    let withheld = allocation.gangs.waiting[&number].withheld.get(&agent)?;
    Some(allocation.withheld.get(withheld)?.resources.clone())
}

/// Releases the resources that a gang holds on an agent, but keeps its placements.
pub(super) fn release(allocation: &mut Allocation, number: GangNumber, agent: AgentSlot) {
    let gang = allocation.gangs.waiting.get_mut(&number);
    if let Some(withheld) = gang.and_then(|gang| gang.withheld.remove(&agent)) {
        withheld_resources::release(allocation, withheld);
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
    for withheld in std::mem::take(&mut gang.withheld).into_values() {
        withheld_resources::release(allocation, withheld);
    }
}

/// Removes all placements from an agent that is no longer offered.
pub(crate) fn leave_agent(allocation: &mut Allocation, agent: AgentSlot) {
    let numbers: Vec<GangNumber> = allocation.gangs.waiting.keys().copied().collect();
    for number in numbers {
        release(allocation, number, agent);
        if let Some(gang) = allocation.gangs.waiting.get_mut(&number) {
            for member in &mut gang.members {
                member.accumulating_on.take_if(|other| *other == agent);
                if member.placement.take_if(|placement| placement.agent == agent).is_some() {
                    allocation.gangs.full_scan = true;
                }
            }
        }
    }
    allocation.gangs.changed.remove(&agent);
}
