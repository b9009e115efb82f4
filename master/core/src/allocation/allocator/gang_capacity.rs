//! What a claim may hold beside what it is offered: the questions of gangs.

use proffer_proto::resources::Resources;

use super::bitset::Bits;
use super::eligibility::{FrameworkRole, Grant, Outcome, Stage};
use super::hierarchical::{Agent, HierarchicalAllocator};
use super::resource_vector::{Amounts, is_plain};
use super::{AgentSlot, FrameworkRoleSlot, Slot};

impl HierarchicalAllocator {
    /// Both, where the claim may hold something of the agent.
    pub(super) fn open(&self, slot: FrameworkRoleSlot, at: AgentSlot) -> Option<(&FrameworkRole, &Agent)> {
        let agent = self.agent(at).filter(|agent| agent.active)?;
        let framework_role = self.framework_roles.get(slot.index()).and_then(Option::as_ref)?;
        let fit = (!agent.gpus || framework_role.preferences.gpus)
            && (!agent.remote || framework_role.preferences.regions)
            && !agent.unfit.contains(slot.index());
        fit.then_some((framework_role, agent))
    }

    /// What of these resources of the agent, which are free, the claim may hold, wherever they would come too little or were refused: all
    /// that quota, reservations and the wishes about agents leave it.
    pub fn room(&self, slot: FrameworkRoleSlot, at: AgentSlot, resources: &Resources) -> Resources {
        let Some((framework_role, _)) = self.open(slot, at) else {
            return Resources::new();
        };
        let (mut all, mut plain) = (Amounts::default(), Amounts::default());
        for entry in resources {
            // What was told to be free is of kinds that are known.
            let Some(kind) = self.kinds.find(entry.name()) else {
                continue;
            };
            all.raise(kind, entry.thousandths());
            if is_plain(entry) {
                plain.raise(kind, entry.thousandths());
            }
        }
        let free = Agent::of_free(resources.clone(), all, plain);
        let mut outcome = Outcome {
            grant: Ok(Grant::Whole),
            by_limit: false,
            by_headroom: false,
        };
        let bound = self.bound(slot, &free, Stage::Fair, &mut outcome);
        if bound.is_none() && free.is_plain {
            return free.free;
        }
        self.part(framework_role, &free, bound)
    }

    /// Those of the claims that are active, in the order in which they are served now.
    pub fn in_order(&mut self, framework_roles: &[FrameworkRoleSlot]) -> Vec<FrameworkRoleSlot> {
        self.roles.refresh();
        let mut candidates = Bits::default();
        let active = framework_roles
            .iter()
            .filter(|framework_role| self.roles.is_active(**framework_role));
        for framework_role in active {
            candidates.insert(framework_role.index());
        }
        let mut order = Vec::new();
        self.roles.first(&candidates, candidates.len(), |framework_role| {
            order.push(framework_role);
            false
        });
        order
    }
}
