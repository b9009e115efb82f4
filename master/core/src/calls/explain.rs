//! The EXPLAIN call, which tells an operator why a framework gets no more offers.
//!
//! The response has an entry (`Claim` in the API) for each *framework role*: one framework in one of its roles. The
//! entry counts each agent under the one reason that prevents an offer, such as a quota limit or an offer filter.
//!
//! The allocator supplies the reasons for free resources, from the same checks that it uses to make offers. This module
//! adds why an agent or framework role is inactive, and which offers or waiting tasks hold the resources that are not free.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_proto::resources::Resources;
use proffer_proto::v1::master::call::Explain;
use proffer_proto::v1::master::response::explain::reason::Kind;
use proffer_proto::v1::master::response::{self, explain};

use crate::allocation::allocator::Reason;
use crate::allocation::offers::Offer;
use crate::allocation::{optimistic, revocable, waiting};
use crate::calls::LeaderState;
use crate::calls::view::VisibilityFilter;
use crate::cluster::frameworks;
use crate::state::agent::{Agent, Phase};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;

/// The maximum number of (agent, framework role) pairs per call, which bounds how long the call blocks the master.
const EVALUATIONS_MAX: usize = 500_000;

pub(crate) fn explain(
    leader: &LeaderState,
    step: &Step<'_>,
    filter: VisibilityFilter<'_>,
    call: &Explain,
) -> Result<response::Explain, Rejection> {
    let mut framework_roles =
        select_roles(leader, step, filter, call).map_err(|rejection| rejection.within("explain"))?;
    let omitted = truncate_to_limit(&mut framework_roles, leader.agents.iter().count());
    let explained = |framework_role| {
        let mut explanation = explain_role(leader, framework_role, step.now);
        filter.filter_explanation(&mut explanation);
        explanation
    };
    Ok(response::Explain {
        claims: framework_roles.into_iter().map(explained).collect(),
        omitted,
    })
}

/// Truncates the framework roles to the work limit, and returns the number omitted.
fn truncate_to_limit<T>(framework_roles: &mut Vec<T>, agents: usize) -> Option<u32> {
    let limit = (EVALUATIONS_MAX / agents.max(1)).max(1);
    let omitted = framework_roles.len().saturating_sub(limit);
    framework_roles.truncate(limit);
    (omitted > 0).then(|| u32::try_from(omitted).unwrap_or(u32::MAX))
}

/// Returns the visible framework roles that the call selects.
fn select_roles(
    leader: &LeaderState,
    step: &Step<'_>,
    filter: VisibilityFilter<'_>,
    call: &Explain,
) -> Result<Vec<FrameworkRoleSlot>, Rejection> {
    let visible_roles = |slot: FrameworkSlot| {
        let framework = &leader.frameworks[slot];
        let framework_roles = framework.framework_roles.iter();
        framework_roles.filter_map(move |(role, framework_role)| {
            filter.is_role_visible(&framework.id, role).then_some(*framework_role)
        })
    };
    let framework_roles: Vec<FrameworkRoleSlot> = match &call.framework_id {
        Some(id) => match frameworks::find(leader, step, id)? {
            slot if filter.is_id_visible(id) => visible_roles(slot).collect(),
            _ => return Err(frameworks::unknown_framework(id)),
        },
        None if call.role.is_none() => {
            let accepted = "`framework_id`, `role`, or both";
            return Err(Rejection::new("", "selects nothing to explain", accepted));
        }
        None => leader
            .frameworks
            .iter()
            .flat_map(|(slot, _)| visible_roles(slot))
            .collect(),
    };
    let Some(role) = &call.role else {
        return Ok(framework_roles);
    };
    let has_role = |framework_role: &FrameworkRoleSlot| leader.framework_roles[*framework_role].role == *role;
    let framework_roles: Vec<FrameworkRoleSlot> = framework_roles.into_iter().filter(has_role).collect();
    if framework_roles.is_empty() {
        let problem = format!("is {role:?}, which no selected framework has");
        return Err(Rejection::new(
            "role",
            problem,
            "a role of a framework; GET_ROLES lists them",
        ));
    }
    Ok(framework_roles)
}

fn explain_role(leader: &LeaderState, slot: FrameworkRoleSlot, now: Timestamp) -> explain::Claim {
    let framework_role = &leader.framework_roles[slot];
    let framework = &leader.frameworks[framework_role.framework];
    let (mut allocated, mut offered) = (Resources::new(), Resources::new());
    for offer in leader.offers_to(framework_role.framework) {
        if offer.framework_role == slot {
            offered += &offer.resources;
        }
    }
    let held = leader.withheld.values();
    for withheld in held.filter(|withheld| withheld.owner.is_some_and(|(_, framework_role)| framework_role == slot)) {
        offered += &withheld.resources;
    }
    for task in framework.tasks.iter().map(|task| &leader.tasks[task]) {
        if task.holds_resources && task.framework_role == slot {
            allocated += &task.resources;
        }
    }
    for (_, agent) in leader.agents.iter() {
        let executors = agent.executors.values();
        for executor in executors.filter(|executor| executor.framework_role == Some(slot)) {
            allocated += &executor.resources;
        }
    }
    let mut reasons: BTreeMap<Key, ReasonSummary> = BTreeMap::new();
    for (agent, _) in leader.agents.iter() {
        let (key, detail) = evaluate(leader, slot, agent);
        reasons.entry(key).or_default().record(leader, agent, detail, now);
    }
    explain::Claim {
        framework_id: framework.id.clone(),
        framework_name: framework.info.name.clone(),
        role: framework_role.role.clone(),
        allocated: allocated.to_wire(),
        offered: offered.to_wire(),
        reasons: reasons
            .into_iter()
            .map(|(key, summary)| summary.into_wire(leader, key))
            .collect(),
        last_until: leader.framework_allocations[framework_role.framework]
            .hoarding
            .penalized_until()
            .map(Timestamp::to_wire),
    }
}

/// Groups agents by reason: the kind, and for a limit its role and resource.
type Key = (i32, Option<(String, String)>);

#[derive(Default)]
struct Detail {
    /// The resources that could be offered otherwise.
    resources: Resources,
    until: Option<Timestamp>,
    /// The holders of the missing resources.
    holders: Vec<ResourceHolder>,
}

fn evaluate(leader: &LeaderState, slot: FrameworkRoleSlot, agent_slot: AgentSlot) -> (Key, Detail) {
    let agent = &leader.agents[agent_slot];
    let role = &leader.framework_roles[slot].role;
    let free = leader.allocator().free(agent_slot).cloned().unwrap_or_default();
    let mut detail = Detail {
        resources: free.available_to(role),
        ..Detail::default()
    };
    let is_own =
        |hold: &waiting::Holder| hold.framework_role == slot && (hold.start_by.is_some() || !hold.resources.is_empty());
    let own_hold = waiting::holders(leader, agent_slot).into_iter().find(is_own);
    let kind = match leader.allocator().check_eligibility(slot, agent_slot) {
        Ok(resources) => {
            detail.resources = resources;
            Kind::Pending
        }
        Err(Reason::AgentInactive) => inactive_agent_reason(agent),
        Err(Reason::FrameworkRoleInactive) => inactive_role_reason(leader, slot),
        Err(Reason::Limit { role, resource }) => {
            return ((Kind::Limit as i32, Some((role, resource))), detail);
        }
        Err(_) if own_hold.is_some() => {
            detail.until = own_hold.as_ref().and_then(|hold| hold.start_by);
            detail.holders.extend(own_hold.map(ResourceHolder::from_hold));
            Kind::Gang
        }
        // A filter on the leftovers is not the cause if the resources that matter are held.
        Err(Reason::Filtered(_)) if is_only_held(leader, slot, agent_slot, free) => {
            find_holders(leader, slot, agent_slot, &Reason::NothingFree, &mut detail)
        }
        Err(Reason::Filtered(until)) => {
            detail.until = Some(until);
            Kind::Filtered
        }
        Err(Reason::Gpus) => Kind::Gpus,
        Err(Reason::Region) => Kind::Region,
        Err(Reason::Constraints) => Kind::Constraints,
        Err(Reason::Headroom) => Kind::Guarantees,
        Err(reason) => find_holders(leader, slot, agent_slot, &reason, &mut detail),
    };
    ((kind as i32, None), detail)
}

/// Returns true if the framework role would be offered the agent without the holds of waiting work.
fn is_only_held(leader: &LeaderState, slot: FrameworkRoleSlot, agent: AgentSlot, mut free: Resources) -> bool {
    for hold in waiting::holders(leader, agent) {
        free += hold.resources;
    }
    !leader.allocator().is_filtered(slot, agent, &free) && leader.allocator().meets_preferences(slot, &free)
}

/// Finds the reason when the free resources do not suffice. The rest may be offered, held for waiting work or lent.
fn find_holders(
    leader: &LeaderState,
    slot: FrameworkRoleSlot,
    agent_slot: AgentSlot,
    reason: &Reason,
    detail: &mut Detail,
) -> Kind {
    let offers: Vec<&Offer> = leader.offers_on(agent_slot).collect();
    if offers.iter().any(|offer| offer.framework_role == slot) || optimistic::has_copy(leader, slot, agent_slot) {
        return Kind::Offered;
    }
    let role = &leader.framework_roles[slot].role;
    let is_usable = |offer: &&Offer| !offer.resources.available_to(role).is_empty();
    let holders = offers.into_iter().filter(is_usable);
    let holders: Vec<ResourceHolder> = holders.map(ResourceHolder::from_offer).collect();
    let holds = waiting::holders(leader, agent_slot)
        .into_iter()
        .filter(|hold| !hold.resources.is_empty());
    let gang_holders: Vec<ResourceHolder> = holds.map(ResourceHolder::from_hold).collect();
    let start_by = gang_holders.iter().filter_map(|holder| holder.deadline).min();
    let loans = revocable::allocations_on(leader, agent_slot);
    let backing = leader.agent_usage[agent_slot].backing.available_to(role);
    let borrower = loans.borrowers.first().filter(|_| !backing.is_empty());
    let lent = Vec::from_iter(borrower.map(|(role, _)| ResourceHolder::new(*role, backing, loans.until)));
    let mut with_offers = None;
    for (kind, holders) in [(Kind::Held, holders), (Kind::Gang, gang_holders), (Kind::Lent, lent)] {
        let mut combined = detail.resources.clone();
        for holder in &holders {
            combined += holder.resources.available_to(role);
        }
        if !holders.is_empty() && leader.allocator().meets_preferences(slot, &combined) {
            detail.resources = combined;
            detail.until = match kind {
                Kind::Lent => loans.until,
                Kind::Gang => start_by,
                _ => None,
            };
            detail.holders = holders;
            return kind;
        }
        if kind == Kind::Held && !holders.is_empty() {
            with_offers = Some(combined);
        }
    }
    // Resources offered to other frameworks do not count as in use.
    if let (Some(resources), Reason::NothingFree | Reason::TooSmall) = (with_offers, reason) {
        detail.resources = resources;
        return Kind::TooSmall;
    }
    match reason {
        Reason::NothingFree => Kind::InUse,
        Reason::Reserved => Kind::Reserved,
        Reason::NoShapeFits if leader.allocator().is_demand_met(slot) => Kind::DemandMet,
        Reason::NoShapeFits => Kind::Demand,
        _ => Kind::TooSmall,
    }
}

fn inactive_agent_reason(agent: &Agent) -> Kind {
    match agent.phase {
        Phase::Recovered => Kind::AgentNotBack,
        Phase::Unreachable { .. } => Kind::AgentUnreachable,
        Phase::Disconnected => Kind::AgentDisconnected,
        Phase::Attached(_) if agent.drain_state.drain.is_some() => Kind::AgentDraining,
        Phase::Attached(_) if !agent.accepts_tasks() => Kind::AgentDeactivated,
        Phase::Attached(_) => Kind::AgentLeaving,
    }
}

fn inactive_role_reason(leader: &LeaderState, slot: FrameworkRoleSlot) -> Kind {
    let framework_role = &leader.framework_roles[slot];
    let framework = &leader.frameworks[framework_role.framework];
    if framework.removing {
        Kind::FrameworkEnding
    } else if framework.stream().is_none() {
        Kind::FrameworkAway
    } else if !framework_role.subscribed {
        Kind::RoleLeft
    } else if !framework_role.suppressed && leader.is_behind(framework_role.framework) {
        Kind::FrameworkBehind
    } else {
        Kind::Suppressed
    }
}

/// A framework role that holds resources on an agent, in an offer, for waiting work or as a borrower.
struct ResourceHolder {
    framework_role: FrameworkRoleSlot,
    resources: Resources,
    since: Option<Timestamp>,
    rescindable_after: Option<Timestamp>,
    deadline: Option<Timestamp>,
}

impl ResourceHolder {
    fn new(framework_role: FrameworkRoleSlot, resources: Resources, deadline: Option<Timestamp>) -> Self {
        ResourceHolder {
            framework_role,
            resources,
            since: None,
            rescindable_after: None,
            deadline,
        }
    }

    fn from_hold(hold: waiting::Holder) -> Self {
        ResourceHolder::new(hold.framework_role, hold.resources, hold.start_by)
    }

    fn from_offer(offer: &Offer) -> Self {
        ResourceHolder {
            framework_role: offer.framework_role,
            resources: offer.resources.clone(),
            since: Some(offer.created_at),
            rescindable_after: offer.rescindable_after,
            deadline: offer.deadline,
        }
    }
}

#[derive(Default)]
struct ReasonSummary {
    agents: u32,
    largest: Resources,
    largest_agent: Option<AgentSlot>,
    until: Option<Timestamp>,
    holders: BTreeMap<FrameworkRoleSlot, HeldResources>,
}

/// The resources that one framework role holds on the agents that share a reason.
#[derive(Default)]
struct HeldResources {
    offers: u32,
    resources: Resources,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
}

impl HeldResources {
    fn record(&mut self, holder: &ResourceHolder, now: Timestamp) {
        self.offers += 1;
        self.resources += &holder.resources;
        self.since = earlier(self.since, holder.since);
        // An offer that is still open after its contended timeout has not been rescinded early, so only its deadline
        // counts.
        let protected_until = holder.rescindable_after.filter(|until| *until > now);
        self.until = earlier(self.until, earlier(protected_until, holder.deadline));
    }
}

fn earlier(a: Option<Timestamp>, b: Option<Timestamp>) -> Option<Timestamp> {
    a.into_iter().chain(b).min()
}

impl ReasonSummary {
    fn record(&mut self, leader: &LeaderState, agent: AgentSlot, detail: Detail, now: Timestamp) {
        self.agents += 1;
        if !detail.resources.is_empty()
            && leader.allocator().share(&detail.resources) > leader.allocator().share(&self.largest)
        {
            self.largest = detail.resources;
            self.largest_agent = Some(agent);
        }
        self.until = earlier(self.until, detail.until);
        for holder in &detail.holders {
            self.holders
                .entry(holder.framework_role)
                .or_default()
                .record(holder, now);
        }
    }

    fn into_wire(self, leader: &LeaderState, (kind, limit): Key) -> explain::Reason {
        let (role, resource) = limit.unzip();
        let holder = |(framework_role, holding): (FrameworkRoleSlot, HeldResources)| {
            let framework_role = &leader.framework_roles[framework_role];
            let framework = &leader.frameworks[framework_role.framework];
            explain::Holder {
                framework_id: framework.id.clone(),
                framework_name: framework.info.name.clone(),
                role: framework_role.role.clone(),
                offers: holding.offers,
                resources: holding.resources.to_wire(),
                since: holding.since.map(Timestamp::to_wire),
                until: holding.until.map(Timestamp::to_wire),
            }
        };
        explain::Reason {
            kind,
            agents: self.agents,
            largest: self.largest.to_wire(),
            largest_agent_id: self.largest_agent.map(|agent| leader.agents[agent].id.clone()),
            until: self.until.map(Timestamp::to_wire),
            role,
            resource,
            holders: self.holders.into_iter().map(holder).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::truncate_to_limit;

    #[test]
    fn beyond_500_000_pairs_claims_are_only_counted() {
        for (framework_roles, agents, left, omitted) in [
            (500, 1_000, 500, None),
            (501, 1_000, 500, Some(1)),
            (2, 600_000, 1, Some(1)),
            (3, 0, 3, None),
        ] {
            let mut all = vec![(); framework_roles];
            assert_eq!((truncate_to_limit(&mut all, agents), all.len()), (omitted, left));
        }
    }
}
