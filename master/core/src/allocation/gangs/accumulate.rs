//! Incremental accumulation of resources for the members of a *gang* (tasks that are launched together or not at all),
//! which prevents starvation.
//!
//! If smaller tasks keep starting and finishing, the resources for a whole gang member are never free at once. So each
//! unplaced member picks one agent, and holds the resources that it needs on that agent as they become free. A gang
//! never holds more than its members need, and an agent never accumulates for more members than it could run. A member
//! that is placed on another agent releases what it has accumulated.

use proffer_proto::resources::Resources;

use super::Member;
use super::placement::RemainingResources;

/// Assigns the agent's remaining resources to unplaced members. Members that already accumulate on this agent come
/// first. If `may_place_more` is set, members that have not picked an agent come next. `capacity` is the part of the
/// agent's total resources that the gang may use.
pub(super) fn accumulate(
    members: &mut [Member],
    remaining: &mut RemainingResources,
    capacity: &Resources,
    may_place_more: bool,
) {
    let placements = members.iter().filter_map(|member| member.placement.as_ref());
    let local = placements.filter(|placement| placement.agent == remaining.agent);
    let mut committed: Resources = local.map(|placement| &placement.resources).sum();
    for already_here in [true, false] {
        let expected_agent = if already_here { Some(remaining.agent) } else { None };
        for member in members.iter_mut() {
            let fits = member.shape.agent.is_none_or(|agent| agent == remaining.agent);
            if member.placement.is_some()
                || member.accumulating_on != expected_agent
                || !fits
                || (!already_here && !may_place_more)
            {
                continue;
            }
            member.accumulating_on = None;
            let needs = &member.shape.resources;
            let (part, sum) = (remaining.available.common(needs), committed.clone() + needs);
            // Require some of every resource kind: holding only the plentiful kinds gains nothing.
            let has_every_kind = needs
                .iter()
                .all(|entry| part.iter().any(|found| found.key() == entry.key()));
            if has_every_kind && capacity.contains(&sum) {
                remaining.available = remaining.available.without(&part);
                remaining.held += &part;
                committed = sum;
                member.accumulating_on = Some(remaining.agent);
            }
        }
    }
}
