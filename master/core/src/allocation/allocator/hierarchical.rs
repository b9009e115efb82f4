//! The hierarchical, event-driven allocator. A *framework role* is one framework in one of its roles, the recipient of
//! offers.
//!
//! The allocator revisits only what has changed. An agent is *dirty* if its free resources grew, an offer filter on it
//! expired, or it became active. A framework role is *dirty* if it became active, its preferences changed, or its quota
//! limit has more room. `allocate` matches each dirty agent against all framework roles, and each other agent with free
//! resources against the dirty framework roles only. It grants an agent's free resources to the first eligible
//! framework role.
//!
//! Each condition for an offer, such as "is active" or "accepts GPUs", is a bit set over the framework roles, so one
//! AND tests 64 of them. The role tree then orders the remaining candidates by fair share.

use proffer_proto::resources::{Kind, Resources};
use proffer_proto::v1;

use super::bitset::BitSet;
use super::contention::CandidateFilter;
use super::eligibility::{FrameworkRole, Grant, Stage, meets_default_minimum};
use super::offer_filters::OfferFilters;
use super::resource_vector::{CPUS, MEM, ResourceKinds, ResourceVector, is_plain};
use super::role_tree::RoleTree;
use super::{
    AgentDescription, AgentOrder, AgentSlot, CPUS_MIN, Constraints, Decision, FrameworkRoleSlot, MEM_MIN,
    OfferPreferences, OfferPriority, Policy, Quantities, Quota, Slot,
};
use crate::state::time::Timestamp;

/// An owned [`AgentDescription`].
#[derive(Debug, Default, PartialEq)]
struct AgentProperties {
    total: Resources,
    hostname: String,
    attributes: Vec<v1::Attribute>,
    domain: Option<v1::DomainInfo>,
}

impl AgentProperties {
    fn describe(&self) -> AgentDescription<'_> {
        AgentDescription {
            total: &self.total,
            hostname: &self.hostname,
            attributes: &self.attributes,
            domain: self.domain.as_ref(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Agent {
    properties: AgentProperties,
    /// The scalar part of the agent's total.
    scalars: ResourceVector,
    /// Reserved amounts, by role.
    reserved: Vec<(String, ResourceVector)>,
    /// True from the start of a drain until the agent is reactivated.
    has_drain: bool,
    pub(super) active: bool,
    pub(super) has_gpus: bool,
    /// The agent is in a different region than the masters.
    pub(super) is_remote: bool,
    /// Framework roles whose offer constraints reject this agent.
    pub(super) rejected_by: BitSet,
    pub(super) free: Resources,
    /// The amounts in `free`, by resource kind.
    pub(super) free_amounts: ResourceVector,
    /// The amounts of the *plain* free resources: those that are neither reserved nor revocable.
    pub(super) free_plain: ResourceVector,
    /// True if all free resources are plain.
    pub(super) is_plain: bool,
    /// The plain resources that are lent to other roles as revocable resources, and can be preempted.
    pub(super) lent: ResourceVector,
    /// Framework roles with an offer filter that covers all free resources.
    filtered_by: BitSet,
    /// True if `filtered_by` is up to date for `free`.
    filter_cache_valid: bool,
}

impl Agent {
    /// Creates a placeholder agent that has only free resources.
    pub(super) fn from_free(free: Resources, all: ResourceVector, plain: ResourceVector) -> Self {
        Agent {
            is_plain: free.iter().all(is_plain),
            free,
            free_amounts: all,
            free_plain: plain,
            ..Agent::default()
        }
    }
}

/// The master's allocator.
///
/// The caller must:
/// - add an agent or framework role before any other call that names it;
/// - call `set_free` after every change of an agent's free resources, including the allocator's own grants
///   (*decisions*);
/// - track what a framework role holds with `charge` and `credit`. A decision is already charged, so credit an offer
///   when it ends, and charge the tasks launched from it;
/// - set quotas and weights once they are committed, even for roles that no framework uses yet.
#[derive(Debug, Default)]
pub struct HierarchicalAllocator {
    order: AgentOrder,
    region: Option<String>,
    pub(super) kinds: ResourceKinds,
    pub(super) agents: Vec<Option<Agent>>,
    /// The sum of all agents' scalar resources.
    total: ResourceVector,
    /// Free plain resources on active agents.
    pub(super) available: ResourceVector,
    /// Lent plain resources on active agents.
    pub(super) lent: ResourceVector,
    pub(super) framework_roles: Vec<Option<FrameworkRole>>,
    pub(super) active: BitSet,
    /// Framework roles that accept revocable resources.
    pub(super) borrowers: BitSet,
    /// Framework roles that are GPU-aware.
    accepts_gpus: BitSet,
    /// Framework roles that are region-aware.
    regions: BitSet,
    /// Framework roles with offer constraints.
    constrained: BitSet,
    /// Framework roles with their own minimum offer size.
    with_minimum: BitSet,
    pub(super) roles: RoleTree,
    pub(super) filters: OfferFilters,
    /// The dirty agents.
    pub(super) dirty: BitSet,
    pub(super) pieces: super::Pieces,
    /// Active agents with free resources.
    with_free_resources: BitSet,
    pub(super) dirty_roles: BitSet,
    /// Framework roles with priority `Penalized`, which are served after all others as a penalty for hoarding offers.
    pub(super) penalized: BitSet,
    /// Framework roles with priority `Trial`, which get one trial offer after a penalty.
    pub(super) on_trial: BitSet,
    /// Demand may have grown since the last `take_demand_changed`.
    pub(super) demand_changed: bool,
    /// True if the *headroom* (the amount kept free for unmet quota guarantees) has reduced or prevented an offer.
    headroom_limited: bool,
    /// The free amounts beyond the headroom when `headroom_limited` was last set.
    surplus_when_limited: ResourceVector,
    /// In slot order, visits start at this index. It advances when an allocation is interrupted, so that agents with
    /// high slots do not starve.
    first_visit: usize,
    /// A reused buffer.
    candidates: BitSet,
    visited: Vec<(u64, AgentSlot, bool)>,
    #[cfg(test)]
    pub(super) grants: Vec<(Stage, Decision)>,
}

impl HierarchicalAllocator {
    pub fn new(policy: Policy, order: AgentOrder) -> Self {
        HierarchicalAllocator {
            order,
            roles: RoleTree::new(policy),
            ..Self::default()
        }
    }

    pub(super) fn agent(&self, agent: AgentSlot) -> Option<&Agent> {
        self.agents.get(agent.index())?.as_ref()
    }

    pub(super) fn framework_role(&self, slot: FrameworkRoleSlot) -> Option<&FrameworkRole> {
        self.framework_roles.get(slot.index())?.as_ref()
    }

    /// Returns true if the agent satisfies the constraints.
    pub(crate) fn satisfies(&self, agent: AgentSlot, constraints: &Constraints) -> bool {
        self.agent(agent)
            .is_some_and(|agent| constraints.accept(&agent.properties.describe()))
    }

    pub(super) fn total(&self) -> &ResourceVector {
        &self.total
    }

    /// Returns the number of agents that the next `allocate` will visit.
    #[cfg(test)]
    pub(super) fn pending_visits(&mut self) -> usize {
        self.prepare();
        let count = self.plan_visits();
        self.visited.clear();
        count
    }

    /// Marks all agents with free resources as dirty.
    pub fn touch(&mut self) {
        self.dirty.extend(&self.with_free_resources);
    }

    fn update_has_free(&mut self, slot: AgentSlot) {
        let has_free = self
            .agent(slot)
            .is_some_and(|agent| agent.active && !agent.free.is_empty());
        self.with_free_resources.set(slot.index(), has_free);
        if !has_free {
            self.dirty.remove(slot.index());
        }
    }

    fn is_remote(&self, description: &AgentDescription<'_>) -> bool {
        match (&self.region, description.region()) {
            (Some(local_region), Some(region)) => local_region != region,
            _ => false,
        }
    }

    /// Subtracts an agent from the cluster totals.
    fn subtract_from_totals(&mut self, agent: &Agent) {
        self.total.subtract(&agent.scalars);
        if agent.active {
            self.available.subtract(&agent.free_plain);
            self.lent.subtract(&agent.lent);
        }
        for (role, amounts) in &agent.reserved {
            if agent.has_drain {
                self.roles.set_stranded(role, amounts, false);
            }
            self.roles.unreserve(role, amounts);
        }
    }

    fn is_rejected_by(&self, framework_role: usize, description: &AgentDescription<'_>) -> bool {
        let framework_role = self.framework_roles.get(framework_role).and_then(Option::as_ref);
        let constraints = framework_role.and_then(|framework_role| framework_role.preferences.constraints.as_ref());
        constraints.is_some_and(|constraints| !constraints.accept(description))
    }

    /// Evaluates a framework role's offer constraints for every agent.
    fn evaluate_constraints(&mut self, framework_role: FrameworkRoleSlot) {
        let index = framework_role.index();
        let existing = self.framework_roles.get(index).and_then(Option::as_ref);
        let constraints = existing.and_then(|framework_role| framework_role.preferences.constraints.clone());
        let before = self.constrained.contains(index);
        self.constrained.set(index, constraints.is_some());
        if !before && constraints.is_none() {
            return;
        }
        for agent in self.agents.iter_mut().flatten() {
            let rejected_by =
                (constraints.as_ref()).is_some_and(|constraints| !constraints.accept(&agent.properties.describe()));
            agent.rejected_by.set(index, rejected_by);
        }
    }

    /// Refreshes derived state before an allocation.
    fn prepare(&mut self) {
        self.roles.refresh();
        self.demand_changed |= self.roles.take_relaxed_limits(&mut self.dirty_roles);
        let headroom_grew = self.roles.take_headroom_grew();
        if self.headroom_limited && (headroom_grew || self.surplus_grew()) {
            self.headroom_limited = false;
            self.dirty.extend(&self.with_free_resources);
        }
    }

    fn surplus_grew(&self) -> bool {
        (0..self.kinds.len()).any(|kind| self.surplus(kind) > self.surplus_when_limited.get(kind))
    }

    /// Fills `visited` with the agents to visit, in order, and returns their number. An agent's flag is true if all
    /// framework roles are candidates, and false if only the dirty ones are.
    fn plan_visits(&mut self) -> usize {
        let (active, dirty_roles) = (&self.active, &self.dirty_roles);
        let any_dirty_role = (0..dirty_roles.words()).any(|index| dirty_roles.word(index) & active.word(index) != 0);
        let slot = |index: usize| AgentSlot::from_index(index as u32);
        if any_dirty_role {
            let dirty = &self.dirty;
            let with_free = self.with_free_resources.iter();
            self.visited
                .extend(with_free.map(|index| (0, slot(index), dirty.contains(index))));
        } else {
            self.visited
                .extend(self.dirty.iter().map(|index| (0, slot(index), true)));
        }
        if self.order == AgentOrder::Slot {
            let first = self.visited.partition_point(|visit| visit.1.index() < self.first_visit);
            self.visited.rotate_left(first);
        } else if self.visited.len() > 1 {
            for visit in &mut self.visited {
                let Some(agent) = self.agents[visit.1.index()].as_ref() else {
                    continue;
                };
                let mut used = agent.scalars.clone();
                used.subtract(&agent.free_amounts);
                let used = used.dominant_share(&agent.scalars);
                visit.0 = if self.order == AgentOrder::Pack {
                    u64::MAX - used
                } else {
                    used
                };
            }
            self.visited.sort_unstable();
        }
        self.visited.len()
    }

    /// Allocates the free resources of one agent.
    fn allocate_agent(&mut self, slot: AgentSlot, all_roles: bool, decisions: &mut Vec<Decision>) {
        let first = decisions.len();
        let mut all_roles = all_roles;
        // One decision may leave resources for the next: reservations can go to different framework roles, and quota
        // can split an agent.
        while let Some((stage, framework_role, grant)) = self.choose(slot, all_roles) {
            // An offer that is cut to a quota limit may now contain different ports or set items. Existing offer
            // filters do not cover those, so all framework roles become candidates.
            all_roles |= self.roles.has_quota();
            let is_trial = self.consume_trial(slot, framework_role, all_roles);
            let decision = Decision {
                is_trial,
                ..self.grant(slot, framework_role, grant)
            };
            self.record_grant(stage, &decision);
            match decisions[first..]
                .iter_mut()
                .find(|earlier| earlier.framework_role == framework_role)
            {
                Some(earlier) => {
                    earlier.resources += decision.resources;
                    earlier.is_trial |= decision.is_trial;
                }
                None => decisions.push(decision),
            }
        }
    }

    /// Records a grant for tests.
    #[cfg_attr(not(test), allow(unused_variables, clippy::unused_self))]
    fn record_grant(&mut self, stage: Stage, decision: &Decision) {
        #[cfg(test)]
        self.grants.push((stage, decision.clone()));
    }

    /// Chooses the next framework role and its grant. Those with priority `Penalized` get only what no other takes.
    pub(super) fn choose(&mut self, slot: AgentSlot, all_roles: bool) -> Option<(Stage, FrameworkRoleSlot, Grant)> {
        let chosen = self.choose_among(slot, all_roles, &CandidateFilter::Regular);
        if chosen.is_some() || self.penalized.is_empty() {
            return chosen;
        }
        self.choose_among(slot, all_roles, &CandidateFilter::Penalized)
    }

    /// Chooses the next framework role among some, serving guarantees first.
    pub(super) fn choose_among(
        &mut self,
        slot: AgentSlot,
        all_roles: bool,
        filter: &CandidateFilter,
    ) -> Option<(Stage, FrameworkRoleSlot, Grant)> {
        let guaranteed = if self.roles.under_guarantee().is_empty() {
            None
        } else {
            self.choose_in(slot, Stage::Guaranteed, all_roles, filter)
        };
        let stage = if guaranteed.is_some() {
            Stage::Guaranteed
        } else {
            Stage::Fair
        };
        let (framework_role, grant) = guaranteed.or_else(|| self.choose_in(slot, Stage::Fair, all_roles, filter))?;
        Some((stage, framework_role, grant))
    }

    fn choose_in(
        &mut self,
        slot: AgentSlot,
        stage: Stage,
        all_roles: bool,
        filter: &CandidateFilter,
    ) -> Option<(FrameworkRoleSlot, Grant)> {
        let mut candidates = std::mem::take(&mut self.candidates);
        let count = self.find_candidates(slot, stage, all_roles, filter, &mut candidates);
        let mut chosen = None;
        if count > 0 {
            let mut limited = Vec::new();
            let mut headroom_limited = false;
            let agent = self.agents[slot.index()].as_ref()?;
            let framework_role = self.roles.find_by_rank(&candidates, count, |candidate| {
                let Some(framework_role) = &self.framework_roles[candidate.index()] else {
                    return false;
                };
                let eligibility = self.offerable(candidate, framework_role, slot, agent, stage);
                if eligibility.reduced_by_limit {
                    limited.push(candidate);
                }
                headroom_limited |= eligibility.reduced_by_headroom;
                chosen = eligibility.grant.ok();
                chosen.is_some()
            });
            for framework_role in limited {
                self.roles.mark_limited(framework_role);
            }
            self.headroom_limited |= headroom_limited;
            self.candidates = candidates;
            return Some((framework_role?, chosen?));
        }
        self.candidates = candidates;
        None
    }

    /// Fills `candidates` with the framework roles that may be eligible for the agent, and returns their number.
    fn find_candidates(
        &mut self,
        slot: AgentSlot,
        stage: Stage,
        all_roles: bool,
        filter: &CandidateFilter,
        candidates: &mut BitSet,
    ) -> usize {
        let no_surplus = self.roles.has_quota() && self.surplus(CPUS) < CPUS_MIN && self.surplus(MEM) < MEM_MIN;
        let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) else {
            return 0;
        };
        if !agent.active || agent.free.is_empty() {
            return 0;
        }
        if !agent.filter_cache_valid {
            let agent_filters = self.filters.for_agent(slot);
            agent_filters.collect_filtered_roles(&agent.free, &mut agent.filtered_by);
            agent.filter_cache_valid = true;
        }
        let (gpus, remote, is_plain) = (agent.has_gpus, agent.is_remote, agent.is_plain);
        let below_minimum = !meets_default_minimum(&agent.free_amounts);
        let lent = !is_plain && agent.free.iter().all(|entry| entry.key().is_revocable());
        let (under_guarantee, exhausted) = (self.roles.under_guarantee(), self.roles.exhausted());
        let quota = self.roles.has_quota();
        let mut count = 0;
        let mut headroom_limited = false;
        candidates.fill(self.active.words(), |index| {
            let mut word =
                self.active.word(index) & !agent.filtered_by.word(index) & filter.word(&self.penalized, index);
            if word == 0 {
                return 0;
            }
            word &= !agent.rejected_by.word(index);
            if !all_roles {
                word &= self.dirty_roles.word(index);
            }
            if gpus {
                word &= self.accepts_gpus.word(index);
            }
            if remote {
                word &= self.regions.word(index);
            }
            if lent {
                word &= self.borrowers.word(index);
            }
            if stage == Stage::Guaranteed {
                word &= under_guarantee.word(index);
            }
            if below_minimum {
                word &= self.with_minimum.word(index);
            }
            if quota && is_plain {
                let with_minimum = self.with_minimum.word(index);
                word &= !exhausted.word(index) | with_minimum;
                if no_surplus {
                    let exempt = under_guarantee.word(index) | with_minimum;
                    headroom_limited |= word & !exempt != 0;
                    word &= exempt;
                }
            }
            count += word.count_ones() as usize;
            word
        });
        self.headroom_limited |= headroom_limited;
        count
    }

    pub(super) fn grant(&mut self, slot: AgentSlot, framework_role: FrameworkRoleSlot, grant: Grant) -> Decision {
        let agent = self.agents[slot.index()].as_mut().expect("the chosen agent exists");
        let (resources, all, plain) = match grant {
            Grant::Whole => (
                std::mem::take(&mut agent.free),
                std::mem::take(&mut agent.free_amounts),
                std::mem::take(&mut agent.free_plain),
            ),
            Grant::Part(part) => {
                let (all, plain) = self.kinds.sum_all_and_plain(&part);
                agent.free = agent
                    .free
                    .checked_sub(&part)
                    .expect("a grant is part of the free resources");
                agent.free_amounts.subtract(&all);
                agent.free_plain.subtract(&plain);
                agent.is_plain = agent.free.iter().all(is_plain);
                (part, all, plain)
            }
        };
        agent.filter_cache_valid = false;
        self.available.subtract(&plain);
        self.roles.charge(framework_role, &all, &plain);
        Decision {
            agent: slot,
            framework_role,
            resources,
            is_trial: false,
        }
    }
}

fn insert_at<T>(list: &mut Vec<Option<T>>, index: usize, entry: T) -> Option<T> {
    if list.len() <= index {
        list.resize_with(index + 1, || None);
    }
    list[index].replace(entry)
}

impl HierarchicalAllocator {
    /// Sets the masters' region. Agents in other regions are offered only to region-aware frameworks. Without a region,
    /// all agents are local.
    pub fn set_region(&mut self, region: Option<&str>) {
        self.region = region.map(str::to_owned);
        for index in 0..self.agents.len() {
            let Some(agent) = &self.agents[index] else { continue };
            let remote = self.is_remote(&agent.properties.describe());
            if let Some(agent) = &mut self.agents[index] {
                agent.is_remote = remote;
            }
        }
        self.dirty.extend(&self.with_free_resources);
    }

    /// Adds an agent, or updates its total (including reservations), attributes or domain.
    pub fn put_agent(&mut self, slot: AgentSlot, description: &AgentDescription<'_>) {
        let properties = AgentProperties {
            total: description.total.clone(),
            hostname: description.hostname.to_owned(),
            attributes: description.attributes.to_vec(),
            domain: description.domain.cloned(),
        };
        if self.agent(slot).is_some_and(|agent| agent.properties == properties) {
            return;
        }
        let existing = self.agents.get_mut(slot.index()).and_then(Option::take);
        if let Some(existing) = &existing {
            self.subtract_from_totals(existing);
        }
        let total = description.total;
        let mut agent = existing.unwrap_or_else(|| Agent {
            is_plain: true,
            ..Agent::default()
        });
        agent.scalars = self.kinds.sum(total, |entry| entry.key().kind() == Kind::Scalar);
        agent.reserved.clear();
        for entry in total {
            let Some(role) = entry.key().reservation_role() else {
                continue;
            };
            if entry.key().is_revocable() || agent.reserved.iter().any(|(existing, _)| existing == role) {
                continue;
            }
            let is_reserved_for_role = |entry: &proffer_proto::resources::Entry| {
                entry.key().reservation_role() == Some(role) && !entry.key().is_revocable()
            };
            agent
                .reserved
                .push((role.to_owned(), self.kinds.sum(total, is_reserved_for_role)));
        }
        agent.has_gpus = !total.gpus().is_zero();
        agent.is_remote = self.is_remote(description);
        agent.rejected_by.clear();
        for framework_role in self.constrained.iter() {
            if self.is_rejected_by(framework_role, description) {
                agent.rejected_by.insert(framework_role);
            }
        }
        agent.properties = properties;
        self.total.add(&agent.scalars);
        if agent.active {
            self.available.add(&agent.free_plain);
            self.lent.add(&agent.lent);
        }
        for (role, amounts) in &agent.reserved {
            self.roles.reserve(role, amounts);
            if agent.has_drain {
                self.roles.set_stranded(role, amounts, true);
            }
        }
        insert_at(&mut self.agents, slot.index(), agent);
        self.demand_changed = true;
        self.roles.set_total(self.total.clone());
        self.dirty.insert(slot.index());
        self.update_has_free(slot);
    }

    /// Removes an agent. The caller has already credited the resources held on it.
    pub fn remove_agent(&mut self, slot: AgentSlot) {
        let existing = self.agents.get_mut(slot.index()).and_then(Option::take);
        if let Some(existing) = existing {
            self.subtract_from_totals(&existing);
            self.roles.set_total(self.total.clone());
        }
        self.filters.remove_agent(slot);
        self.update_has_free(slot);
    }

    /// Activates or deactivates an agent. An inactive agent is not offered, and does not count as headroom for
    /// guarantees.
    pub fn set_agent_active(&mut self, slot: AgentSlot, active: bool) {
        if let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) {
            match (agent.active, active) {
                (false, true) => {
                    self.available.add(&agent.free_plain);
                    self.lent.add(&agent.lent);
                }
                (true, false) => {
                    self.available.subtract(&agent.free_plain);
                    self.lent.subtract(&agent.lent);
                }
                _ => {}
            }
            agent.active = active;
            if active {
                self.dirty.insert(slot.index());
            }
        }
        self.update_has_free(slot);
    }

    /// Records whether an agent has a drain. While it has, its reservations meet no guarantee.
    pub(crate) fn set_agent_drain(&mut self, slot: AgentSlot, has_drain: bool) {
        let agent = self.agents.get_mut(slot.index()).and_then(Option::as_mut);
        let Some(agent) = agent.filter(|agent| agent.has_drain != has_drain) else {
            return;
        };
        agent.has_drain = has_drain;
        for (role, amounts) in &agent.reserved {
            self.roles.set_stranded(role, amounts, has_drain);
        }
        self.demand_changed = true;
        self.dirty.extend(&self.with_free_resources);
    }

    pub fn set_free(&mut self, slot: AgentSlot, free: Resources) {
        let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) else {
            return;
        };
        if agent.free == free {
            return;
        }
        // With quota, even a decrease makes the agent dirty: an offer that is cut to a limit may now contain different
        // ports or set items, which no offer filter covers.
        if self.roles.has_quota() || !agent.free.contains(&free) {
            self.dirty.insert(slot.index());
        }
        self.replace_free(slot, free);
        self.update_has_free(slot);
    }

    /// Adds a framework role or updates its preferences. The role name must not change.
    pub fn put_framework_role(&mut self, framework_role: FrameworkRoleSlot, preferences: OfferPreferences) {
        let index = framework_role.index();
        let before = self.framework_roles.get(index).and_then(Option::as_ref);
        if before.is_some_and(|before| before.preferences == preferences) {
            return;
        }
        self.accepts_gpus.set(index, preferences.gpus);
        self.regions.set(index, preferences.regions);
        self.borrowers.set(index, preferences.revocable);
        self.with_minimum.set(index, preferences.minimum.is_some());
        let role = preferences.role.clone();
        let compiled = FrameworkRole::new(preferences, &mut self.kinds);
        match insert_at(&mut self.framework_roles, index, compiled) {
            None => self.roles.insert(framework_role, &role),
            Some(_) => self.dirty_roles.insert(index),
        }
        self.demand_changed = true;
        self.evaluate_constraints(framework_role);
    }

    /// Removes a framework role. The caller has already credited its resources.
    pub fn remove_framework_role(&mut self, framework_role: FrameworkRoleSlot) {
        self.set_framework_role_active(framework_role, false);
        self.revive(framework_role);
        if let Some(entry) = self.framework_roles.get_mut(framework_role.index()) {
            *entry = None;
        }
        self.evaluate_constraints(framework_role);
        self.roles.remove(framework_role);
        let preferences = [
            &mut self.accepts_gpus,
            &mut self.regions,
            &mut self.with_minimum,
            &mut self.dirty_roles,
        ];
        for set in preferences
            .into_iter()
            .chain([&mut self.penalized, &mut self.on_trial, &mut self.borrowers])
        {
            set.remove(framework_role.index());
        }
    }

    /// Activates or deactivates a framework role. An inactive one (suppressed or disconnected) gets no offers.
    pub fn set_framework_role_active(&mut self, framework_role: FrameworkRoleSlot, active: bool) {
        if self.roles.set_active(framework_role, active) {
            self.active.set(framework_role.index(), active);
            self.dirty_roles.set(framework_role.index(), active);
            self.demand_changed |= active;
        }
    }

    /// Sets the framework role's priority. The default is `Regular`.
    pub fn set_priority(&mut self, framework_role: FrameworkRoleSlot, priority: OfferPriority) {
        self.demand_changed |= priority != OfferPriority::Penalized && self.penalized.contains(framework_role.index());
        self.penalized
            .set(framework_role.index(), priority == OfferPriority::Penalized);
        self.on_trial
            .set(framework_role.index(), priority == OfferPriority::Trial);
    }

    pub fn active_framework_roles(&self) -> usize {
        self.roles.active()
    }

    /// Returns the active framework role, if there is exactly one.
    pub fn only_active_framework_role(&self) -> Option<FrameworkRoleSlot> {
        let index = (self.active_framework_roles() == 1).then(|| self.active.iter().next())??;
        Some(FrameworkRoleSlot::from_index(index as u32))
    }

    /// Returns true if demand may have grown since the last call.
    pub fn take_demand_changed(&mut self) -> bool {
        std::mem::take(&mut self.demand_changed)
    }

    /// Returns the part of these resources that the framework role would be offered if they were free and it were
    /// served first. `held` is the framework role that is currently charged for them.
    pub fn simulate_offer(
        &mut self,
        framework_role: FrameworkRoleSlot,
        agent: AgentSlot,
        held: Option<FrameworkRoleSlot>,
        resources: &Resources,
    ) -> Option<Resources> {
        let held = held.map(|holder| (holder, resources));
        self.simulate_free(agent, held.as_slice(), resources.clone(), |allocator| {
            allocator.check_eligibility(framework_role, agent).ok()
        })
    }

    /// Sets the resources that are lent on the agent. The unreserved ones count as headroom, because they can be
    /// preempted.
    pub fn set_lent(&mut self, agent: AgentSlot, lent: &Resources) {
        let (_, plain) = self.kinds.sum_all_and_plain(lent);
        self.replace_lent(agent, plain);
    }

    /// Charges resources that `allocate` did not grant, such as a task that a reregistering agent reports.
    pub fn charge(&mut self, framework_role: FrameworkRoleSlot, resources: &Resources) {
        let (all, plain) = self.kinds.sum_all_and_plain(resources);
        self.roles.charge(framework_role, &all, &plain);
    }

    /// Subtracts resources from the framework role's allocation.
    pub fn credit(&mut self, framework_role: FrameworkRoleSlot, resources: &Resources) {
        let (all, plain) = self.kinds.sum_all_and_plain(resources);
        self.roles.credit(framework_role, &all, &plain);
    }

    /// Returns the framework role's allocation.
    pub fn held(&self, framework_role: FrameworkRoleSlot) -> Quantities {
        self.to_quantities(&self.roles.held(framework_role))
    }

    /// Sets a role's weight in thousandths, at least 1. `None` restores the default, 1000.
    pub fn set_weight(&mut self, role: &str, weight: Option<u64>) {
        self.roles.set_weight(role, weight);
    }

    /// Sets or removes a role's quota. Existing allocations stay, even above the limit.
    pub fn set_quota(&mut self, role: &str, quota: Option<Quota>) {
        let quota = quota.map(|quota| {
            let mut guarantees = ResourceVector::default();
            for (name, amount) in &quota.guarantees {
                guarantees.increase(self.kinds.intern(name), amount.thousandths());
            }
            let limits = quota.limits.iter();
            let limits = limits.map(|(name, amount)| (self.kinds.intern(name), amount.thousandths()));
            (guarantees, limits.collect())
        });
        self.roles.set_quota(role, quota);
    }

    /// Returns a role's quota consumption. Roles without quota have one too, since it counts for their ancestors.
    pub fn consumed(&self, role: &str) -> Quantities {
        self.to_quantities(&self.roles.consumed(role))
    }

    /// Adds an offer filter: the framework role is not offered these resources of the agent, or a subset, before
    /// `until`.
    pub fn add_filter(
        &mut self,
        framework_role: FrameworkRoleSlot,
        agent: AgentSlot,
        resources: Resources,
        until: Timestamp,
    ) {
        let state = self.agents.get_mut(agent.index()).and_then(Option::as_mut);
        if let Some(state) = state
            && resources.contains(&state.free)
        {
            state.filtered_by.insert(framework_role.index());
        }
        if self.filters.add_filter(framework_role, agent, resources, until) {
            // An older filter was evicted, so its resources may be offered again.
            self.invalidate_filters(agent);
        }
    }

    /// Removes all offer filters of the framework role.
    pub fn revive(&mut self, framework_role: FrameworkRoleSlot) {
        let agents = self.filters.remove_framework_role(framework_role);
        for agent in &agents {
            if let Some(agent) = self.agents.get_mut(agent.index()).and_then(Option::as_mut) {
                agent.filtered_by.remove(framework_role.index());
            }
        }
        if !agents.is_empty() {
            self.dirty_roles.insert(framework_role.index());
            self.demand_changed = true;
        }
    }

    /// Returns a lower bound for the next filter expiry.
    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.filters.next_expiry()
    }

    pub fn expire(&mut self, now: Timestamp) {
        for agent in self.filters.expire(now) {
            self.invalidate_filters(agent);
        }
    }

    /// Allocates everything that may have changed since the last call. Appends at most one decision per framework role
    /// and agent.
    pub fn allocate(&mut self, decisions: &mut Vec<Decision>) {
        self.allocate_with(decisions, |_, _| {});
    }

    /// Like [`allocate`](Self::allocate), and calls `on_decision` for each decision before the next agent is visited.
    /// The callback may [`interrupt`](Self::interrupt) framework roles.
    pub(crate) fn allocate_with(
        &mut self,
        decisions: &mut Vec<Decision>,
        mut on_decision: impl FnMut(&mut Self, &Decision),
    ) {
        self.prepare();
        self.plan_visits();
        if !self.visited.is_empty() {
            self.demand_changed = true;
            let visited = std::mem::take(&mut self.visited);
            for (_, slot, all_roles) in &visited {
                let first = decisions.len();
                self.allocate_agent(*slot, *all_roles, decisions);
                for decision in &decisions[first..] {
                    on_decision(self, decision);
                }
                self.update_has_free(*slot);
                self.dirty.remove(slot.index());
            }
            self.visited = visited;
            self.visited.clear();
        }
        self.dirty_roles.clear();
        if self.headroom_limited {
            for kind in 0..self.kinds.len() {
                *self.surplus_when_limited.at(kind) = self.surplus(kind);
            }
        }
    }

    /// Deactivates a framework role during an allocation. Later allocations start after this agent.
    pub(crate) fn interrupt(&mut self, framework_role: FrameworkRoleSlot, agent: AgentSlot) {
        self.set_framework_role_active(framework_role, false);
        self.first_visit = agent.index() + 1;
    }

    pub fn free(&self, agent: AgentSlot) -> Option<&Resources> {
        Some(&self.agent(agent)?.free)
    }

    /// Returns true if the agent is active and matches the framework role's preferences.
    pub fn is_agent_eligible(&self, framework_role: FrameworkRoleSlot, agent: AgentSlot) -> bool {
        self.find_eligible(framework_role, agent).is_some()
    }

    /// Returns true if an offer filter of the framework role covers these resources of the agent.
    pub fn is_filtered(&self, framework_role: FrameworkRoleSlot, agent: AgentSlot, resources: &Resources) -> bool {
        self.filters.for_agent(agent).is_filtered(framework_role, resources)
    }

    /// Checks the allocator's internal invariants.
    ///
    /// # Errors
    /// A description of the first violation.
    pub fn check(&self) -> Result<(), String> {
        let (mut available, mut lent) = (ResourceVector::default(), ResourceVector::default());
        for (index, agent) in self.agents.iter().enumerate() {
            let slot = AgentSlot::from_index(index as u32);
            let has_free = agent
                .as_ref()
                .is_some_and(|agent| agent.active && !agent.free.is_empty());
            if has_free != self.with_free_resources.contains(index) {
                return Err(format!(
                    "the allocator's cached \"has free resources\" flag of agent {slot:?} should be {has_free}"
                ));
            }
            let Some(agent) = agent else { continue };
            if agent.active {
                available.add(&agent.free_plain);
                lent.add(&agent.lent);
            }
            let mut filtered_by = BitSet::default();
            self.filters
                .for_agent(slot)
                .collect_filtered_roles(&agent.free, &mut filtered_by);
            if agent.filter_cache_valid && !filtered_by.iter().eq(agent.filtered_by.iter()) {
                return Err(format!(
                    "the cached set of roles that have an offer filter on agent {slot:?} differs from the recomputed \
                     set"
                ));
            }
        }
        if available != self.available {
            return Err("the total of free resources is stale".to_owned());
        }
        if lent != self.lent {
            return Err("the total of lent resources is stale".to_owned());
        }
        self.filters.check()?;
        self.roles.check()
    }

    /// Replaces an agent's free resources without marking it dirty.
    pub(super) fn replace_free(&mut self, slot: AgentSlot, free: Resources) {
        let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) else {
            return;
        };
        let (all, plain) = self.kinds.sum_all_and_plain(&free);
        if agent.active {
            self.available.subtract(&agent.free_plain);
            self.available.add(&plain);
        }
        (agent.free_amounts, agent.free_plain) = (all, plain);
        agent.is_plain = free.iter().all(is_plain);
        agent.free = free;
        agent.filter_cache_valid = false;
    }

    /// Marks an agent dirty after offer filters on it were removed.
    fn invalidate_filters(&mut self, slot: AgentSlot) {
        self.demand_changed = true;
        if let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) {
            agent.filter_cache_valid = false;
            self.dirty.insert(slot.index());
            self.update_has_free(slot);
        }
    }

    fn to_quantities(&self, amounts: &ResourceVector) -> Quantities {
        let mut quantities = Quantities::default();
        for (kind, amount) in amounts.iter() {
            quantities.increase(self.kinds.name(kind), amount);
        }
        quantities
    }
}
