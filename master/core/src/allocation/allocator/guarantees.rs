//! Queries about unused guarantees, and the parts of them that are kept free on certain agents.

use std::collections::BTreeMap;

use proffer_proto::roles::is_within;

use super::hierarchical::HierarchicalAllocator;
use super::resource_vector::ResourceVector;
use super::{AgentSlot, FrameworkRoleSlot, Slot};

/// The amounts of each agent that only a certain role and its descendants may use. They are a part of the headroom.
pub(crate) type Pieces = BTreeMap<AgentSlot, Vec<(String, ResourceVector)>>;

impl HierarchicalAllocator {
    /// Replaces the pieces, and returns true if they have changed.
    pub(crate) fn set_pieces(&mut self, pieces: Pieces) -> bool {
        if pieces == self.pieces {
            return false;
        }
        for agent in self.pieces.keys().chain(pieces.keys()) {
            if self.agent(*agent).is_some() {
                self.dirty.insert(agent.index());
            }
        }
        self.pieces = pieces;
        true
    }

    /// Returns the amounts that an agent keeps for the guarantees of other roles, or `None` if it has no pieces.
    pub(crate) fn kept_for_others(&self, slot: FrameworkRoleSlot, agent: AgentSlot) -> Option<ResourceVector> {
        let pieces = self.pieces.get(&agent)?;
        let role = &self.framework_role(slot)?.preferences.role;
        let others = pieces.iter().filter(|(owner, _)| !is_within(role, owner));
        Some(others.map(|(_, amounts)| amounts).sum())
    }

    /// Returns the amounts of an agent that count as headroom: the plain ones that are free or lent.
    pub(crate) fn headroom_on(&self, agent: AgentSlot) -> ResourceVector {
        let agent = self.agent(agent).into_iter();
        agent.flat_map(|agent| [&agent.free_plain, &agent.lent]).sum()
    }

    /// Returns the part of a role's guarantee that it does not use, and that its children are not guaranteed.
    pub(crate) fn unused_guarantee(&self, role: &str) -> ResourceVector {
        self.roles.own_need(role).cloned().unwrap_or_default()
    }

    /// Returns the unused guarantees of the framework role's role and its ancestors.
    pub(crate) fn entitled(&self, framework_role: FrameworkRoleSlot) -> ResourceVector {
        self.roles.entitled(framework_role)
    }

    /// Returns the amounts without the kinds for which the framework role has no guarantee.
    pub(crate) fn guaranteed_kinds(&self, slot: FrameworkRoleSlot, amounts: &ResourceVector) -> ResourceVector {
        let guaranteed = amounts.iter().filter(|(kind, _)| self.roles.is_guaranteed(slot, *kind));
        guaranteed.collect()
    }
}
