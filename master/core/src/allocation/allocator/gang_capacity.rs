//! Allocator queries for placing a *gang* (tasks that are launched together or not at all): which free resources a
//! framework role may use without an offer. A *framework role* is one framework in one of its roles.

use proffer_proto::resources::Resources;

use super::bitset::BitSet;
use super::eligibility::{Eligibility, FrameworkRole, Stage};
use super::hierarchical::{Agent, HierarchicalAllocator};
use super::resource_vector::{ResourceVector, is_plain};
use super::{AgentSlot, FrameworkRoleSlot, Slot};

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
        let bound = self.quota_bound(slot, &free, Stage::Fair, &mut eligibility);
        if bound.is_none() && free.is_plain {
            return free.free;
        }
        self.usable_within_bound(framework_role, &free, bound)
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
