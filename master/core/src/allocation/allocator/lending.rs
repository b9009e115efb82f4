//! Allocator queries for revocable resources: which idle resources of one role can be *lent* to another, to whom, and
//! who would preempt them. A *framework role* is one framework in one of its roles, the recipient of offers.
//!
//! The queries are dry runs: they count lent resources as free, choose framework roles as an allocation would, and then
//! restore the allocator's state.

use proffer_proto::resources::{Entry, Resources};
use proffer_proto::roles::is_below;

use super::contention::CandidateFilter;
use super::eligibility::Grant;
use super::hierarchical::HierarchicalAllocator;
use super::resource_vector::{ResourceVector, is_plain};
use super::{AgentSlot, FrameworkRoleSlot, Slot};
use crate::state::time::Timestamp;

/// Returns true if an entry can be lent. Volumes cannot, because data on a disk cannot be preempted.
pub(crate) fn can_be_lent(entry: &Entry) -> bool {
    let key = entry.key();
    !key.is_revocable() && !key.is_shared() && key.disk().is_none()
}

impl HierarchicalAllocator {
    /// Returns true if an active framework role accepts revocable resources.
    pub fn has_borrowers(&self) -> bool {
        (0..self.active.words()).any(|index| self.active.word(index) & self.borrowers.word(index) != 0)
    }

    /// Returns the part of a resource kind's headroom that is not lent yet. The *headroom* is the amount that is kept
    /// free for unmet quota guarantees.
    fn unlent_headroom(&self, kind: usize) -> u64 {
        let required = self.roles.headroom().map_or(0, |required| required.get(kind));
        required.saturating_sub(self.lent.get(kind))
    }

    /// Returns the agent's free resources that may be lent: reservations and headroom that their owners do not want
    /// now. An owner counts as wanting them if its offer filter on the agent expires before `until`, or if it is in
    /// `paused` (throttled or recently disconnected).
    pub fn lendable(&self, slot: AgentSlot, until: Timestamp, paused: &[FrameworkRoleSlot]) -> Resources {
        let Some(agent) = self.agent(slot).filter(|agent| agent.active) else {
            return Resources::new();
        };
        let mut interested = self.filters.for_agent(slot).expiring_before(until);
        interested.retain(|framework_role| self.roles.is_active(*framework_role));
        interested.extend(paused);
        let wanted = interested
            .iter()
            .any(|framework_role| !self.roles.entitled(*framework_role).is_zero());
        let owns = |framework_role: &FrameworkRoleSlot, role: &str| {
            let framework_role = self.framework_role(*framework_role);
            framework_role.is_some_and(|framework_role| {
                framework_role.preferences.role == role || is_below(&framework_role.preferences.role, role)
            })
        };
        let mut used = ResourceVector::default();
        agent.free.bounded(|entry| {
            if !can_be_lent(entry) {
                return Some(0);
            }
            if let Some(role) = entry.key().reservation_role() {
                return interested
                    .iter()
                    .any(|framework_role| owns(framework_role, role))
                    .then_some(0);
            }
            let kind = self.kinds.find(entry.name()).filter(|_| !wanted && is_plain(entry));
            let Some(kind) = kind else { return Some(0) };
            let remaining = self.unlent_headroom(kind).saturating_sub(used.get(kind));
            used.increase(kind, entry.thousandths().min(remaining));
            Some(remaining)
        })
    }

    /// Returns the first framework role that would accept these revocable resources of the agent, and its part of them.
    pub fn choose_borrower(
        &mut self,
        slot: AgentSlot,
        resources: &Resources,
    ) -> Option<(FrameworkRoleSlot, Resources)> {
        self.agent(slot).filter(|agent| agent.active)?;
        self.simulate_free(slot, &[], resources.clone(), |allocator| {
            let all_roles = true;
            let (_, framework_role, grant) = allocator.choose(slot, all_roles)?;
            let part = match grant {
                Grant::Whole => resources.clone(),
                Grant::Part(part) => part,
            };
            Some((framework_role, part))
        })
    }

    /// Returns the grants that the allocator would make on the agent, in order, if the agent's lent resources were
    /// free.
    pub fn simulate_reclaim(&mut self, slot: AgentSlot, lent: &Resources) -> Vec<(FrameworkRoleSlot, Resources)> {
        let Some(agent) = self.agent(slot).filter(|agent| agent.active) else {
            return Vec::new();
        };
        let free = agent.free.clone() + lent;
        let previous_lent = agent.lent.clone();
        self.replace_lent(slot, ResourceVector::default());
        let grants = self.simulate_free(slot, &[], free, |allocator| {
            let (mut grants, all_roles) = (Vec::new(), true);
            while let Some((_, framework_role, grant)) =
                allocator.choose_among(slot, all_roles, &CandidateFilter::Regular)
            {
                let decision = allocator.grant(slot, framework_role, grant);
                grants.push((framework_role, decision.resources));
            }
            for (framework_role, resources) in &grants {
                let (all, plain) = allocator.kinds.sum_all_and_plain(resources);
                allocator.roles.credit(*framework_role, &all, &plain);
            }
            grants
        });
        self.replace_lent(slot, previous_lent);
        grants
    }

    pub(super) fn replace_lent(&mut self, slot: AgentSlot, lent: ResourceVector) {
        let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) else {
            return;
        };
        if agent.active {
            self.lent.subtract(&agent.lent);
            self.lent.add(&lent);
        }
        agent.lent = lent;
    }
}
