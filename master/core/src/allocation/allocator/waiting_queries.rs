//! Allocator queries for waiting gangs and requests, which get resources without an ordinary offer. A *framework role*
//! is one framework in one of its roles.

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;

use super::bitset::BitSet;
use super::contention::CandidateFilter;
use super::eligibility::{Eligibility, FrameworkRole, Stage};
use super::hierarchical::{Agent, HierarchicalAllocator};
use super::resource_vector::{ResourceVector, is_plain};
use super::{AgentSlot, FairShare, FrameworkRoleSlot, Slot};

impl HierarchicalAllocator {
    /// Returns the allocator's records of the framework role and the agent, if the agent is active and matches the
    /// framework role's offer preferences.
    pub(super) fn find_eligible(
        &self,
        slot: FrameworkRoleSlot,
        agent_slot: AgentSlot,
    ) -> Option<(&FrameworkRole, &Agent)> {
        let agent = self.agent(agent_slot).filter(|agent| agent.active)?;
        let framework_role = self.framework_role(slot)?;
        let matches_preferences = (!agent.has_gpus || framework_role.preferences.gpus)
            && (!agent.is_remote || framework_role.preferences.regions)
            && !agent.rejected_by.contains(slot.index());
        matches_preferences.then_some((framework_role, agent))
    }

    /// Returns the part of these free resources that quota, reservations and agent preferences allow the framework role
    /// to use. Ignores the minimum offer size and offer filters.
    pub fn usable_part(&self, slot: FrameworkRoleSlot, agent_slot: AgentSlot, resources: &Resources) -> Resources {
        let Some((framework_role, _)) = self.find_eligible(slot, agent_slot) else {
            return Resources::new();
        };
        // Plain resources are neither reserved nor revocable. Quota applies to them.
        let (mut all, mut plain) = (ResourceVector::default(), ResourceVector::default());
        for entry in resources {
            // The lookup cannot fail: the allocator has interned the resource kinds of all agents.
            let Some(kind) = self.kinds.find(entry.name()) else {
                continue;
            };
            all.increase(kind, entry.thousandths());
            if is_plain(entry) {
                plain.increase(kind, entry.thousandths());
            }
        }
        let free = Agent::from_free(resources.clone(), all, plain);
        let mut eligibility = Eligibility::WHOLE;
        let bound = self.quota_bound(slot, agent_slot, &free, Stage::Fair, &mut eligibility);
        if bound.is_none() && free.is_plain {
            return free.free;
        }
        self.usable_within_bound(framework_role, &free, bound)
    }

    pub(crate) fn is_agent_active(&self, agent: AgentSlot) -> bool {
        self.agent(agent).is_some_and(|agent| agent.active)
    }

    /// Returns true if the framework role gets offers.
    pub(crate) fn is_served(&self, framework_role: FrameworkRoleSlot) -> bool {
        self.active.contains(framework_role.index())
    }

    pub(crate) fn has_quota(&self) -> bool {
        self.roles.has_quota()
    }

    /// Returns the free amounts of all active agents, without reserved ones.
    pub(crate) fn available(&self) -> &ResourceVector {
        &self.available
    }

    pub(crate) fn free_amounts(&self, agent: AgentSlot) -> Option<&ResourceVector> {
        Some(&self.agent(agent)?.free_amounts)
    }

    /// Returns the dominant share of these amounts in the cluster, scaled by 2^32.
    pub(crate) fn dominant_share(&self, amounts: &ResourceVector) -> u64 {
        amounts.dominant_share(self.total())
    }

    /// Cuts the resources to these amounts.
    pub(crate) fn limited_to(&self, resources: &Resources, mut amounts: ResourceVector) -> Resources {
        resources.bounded(|entry| {
            let kind = self.kinds.find(entry.name())?;
            let bound = amounts.get(kind);
            amounts.decrease(kind, entry.thousandths());
            Some(bound)
        })
    }

    /// Returns true if the framework role gets offers, and is not penalized for hoarding them.
    pub(crate) fn is_served_regularly(&self, framework_role: FrameworkRoleSlot) -> bool {
        self.is_served(framework_role) && !self.penalized.contains(framework_role.index())
    }

    /// Iterates over the framework roles that get offers without having declared demand.
    pub(crate) fn undeclared(&self) -> impl Iterator<Item = FrameworkRoleSlot> {
        let active = self
            .active
            .iter()
            .map(|index| FrameworkRoleSlot::from_index(index as u32));
        active.filter(|slot| self.framework_role(*slot).is_some_and(|role| role.shapes.is_none()))
    }

    /// Divides the cluster among the framework roles in `wants`. Each wants these further amounts, or any amount.
    pub(crate) fn fair_shares(
        &mut self,
        wants: &BTreeMap<FrameworkRoleSlot, Option<ResourceVector>>,
    ) -> BTreeMap<FrameworkRoleSlot, FairShare> {
        self.roles.refresh();
        let within = |amounts: &ResourceVector, bound: &ResourceVector| {
            let share = u128::from(self.dominant_share(amounts));
            let scaled = amounts
                .iter()
                .map(|(kind, amount)| share * u128::from(bound.get(kind).min(amount)) / u128::from(amount));
            scaled.min().map_or(0, |share| u64::try_from(share).unwrap_or(u64::MAX))
        };
        let extra = |(slot, amounts): (&FrameworkRoleSlot, &Option<ResourceVector>)| {
            let limit = self.roles.remaining_limit(*slot, self.kinds.len());
            (*slot, within(amounts.as_ref().unwrap_or(self.total()), &limit))
        };
        let mut shares = self.roles.fair_shares(&wants.iter().map(extra).collect());
        for (slot, share) in &mut shares {
            let wanted = wants[slot].as_ref().unwrap_or(self.total());
            let guaranteed = self.dominant_share(&self.roles.entitled(*slot).elementwise_min(wanted));
            if guaranteed > 0 {
                share.target = share.target.max(share.current.saturating_add(guaranteed));
            }
        }
        shares
    }

    /// Returns the amounts that quota will allow the framework role once each framework role has `freed` its amounts.
    pub(crate) fn quota_after(
        &self,
        framework_role: FrameworkRoleSlot,
        freed: &BTreeMap<FrameworkRoleSlot, ResourceVector>,
    ) -> ResourceVector {
        let (mut allowed, headroom) = self.roles.quota_after(framework_role, self.kinds.len(), freed);
        let mut free: ResourceVector = freed.values().chain([&self.available, &self.lent]).sum();
        free.subtract(&headroom);
        for (kind, _) in headroom.iter() {
            *allowed.at(kind) = allowed.get(kind).min(free.get(kind));
        }
        allowed
    }

    /// Returns true if no role of the framework role's path falls below its guarantee without these amounts.
    pub(crate) fn keeps_guarantees(&self, framework_role: FrameworkRoleSlot, amounts: &ResourceVector) -> bool {
        self.roles.keeps_guarantees(framework_role, amounts)
    }

    /// Returns true if the agent's free resources would be offered to a framework role outside `except` that comes
    /// before this one.
    pub(crate) fn prefers_another(
        &mut self,
        framework_role: FrameworkRoleSlot,
        agent: AgentSlot,
        except: &[FrameworkRoleSlot],
    ) -> bool {
        let mut excluded = BitSet::default();
        for slot in except.iter().chain([&framework_role]) {
            excluded.insert(slot.index());
        }
        self.roles.refresh();
        let chosen = self.choose_among(agent, true, &CandidateFilter::RegularExcept(excluded));
        chosen.is_some_and(|(stage, other, _)| {
            stage == Stage::Guaranteed || self.roles.compare_roles(other, framework_role).is_lt()
        })
    }

    /// Sorts framework roles in the current allocation order, whether they are active or not.
    pub(crate) fn in_allocation_order(
        &mut self,
        mut framework_roles: Vec<FrameworkRoleSlot>,
    ) -> Vec<FrameworkRoleSlot> {
        self.roles.refresh();
        framework_roles.sort_by(|a, b| self.roles.compare_roles(*a, *b));
        framework_roles
    }

    /// Sorts the framework roles in the current allocation order, and drops the inactive ones.
    pub fn sort_by_rank(&mut self, framework_roles: &[FrameworkRoleSlot]) -> Vec<FrameworkRoleSlot> {
        self.roles.refresh();
        let mut candidates = BitSet::default();
        let active = framework_roles
            .iter()
            .filter(|framework_role| self.roles.is_active(**framework_role));
        for framework_role in active {
            candidates.insert(framework_role.index());
        }
        let mut order = Vec::new();
        self.roles
            .find_by_rank(&candidates, candidates.len(), |framework_role| {
                order.push(framework_role);
                false
            });
        order
    }
}
