//! What frameworks say they wait for, as shapes and how often.
//!
//! The latest REQUEST counts, whole: one that asks for nothing takes the demand back. While there is demand, only agents on which
//! a shape fits are offered, and none when all of it is met. A launched task meets one shape that fits into it.

use proffer_proto::resources::Resources;

use crate::allocation::allocator::{Quantities, Shape};
use crate::allocation::{Allocation, framework_roles};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};

/// What a framework waits for.
#[derive(Debug, Clone, Default)]
pub(crate) struct Demand {
    wanted: Vec<Wanted>,
}

/// So much of it.
#[derive(Debug, Clone)]
pub(crate) struct Wanted {
    /// For this role only.
    pub(crate) role: Option<String>,
    pub(crate) shape: Shape,
}

impl Wanted {
    fn is_for(&self, role: &str) -> bool {
        self.role.as_deref().is_none_or(|own| own == role)
    }
}

impl Demand {
    /// What is left of it for a role.
    pub(super) fn of(&self, role: &str) -> Vec<Shape> {
        let wanted = self.wanted.iter();
        let wanted = wanted.filter(|wanted| wanted.is_for(role) && wanted.shape.count > 0);
        wanted.map(|wanted| wanted.shape.clone()).collect()
    }
}

/// What the framework waits for in the role; `None` where it did not say.
pub(crate) fn wanted(allocation: &Allocation, framework_role: FrameworkRoleSlot) -> Option<Vec<Shape>> {
    let framework_role = &allocation.framework_roles[framework_role];
    Some(
        allocation.bidders[framework_role.framework]
            .demand
            .as_ref()?
            .of(&framework_role.role),
    )
}

/// From now on the framework waits for this, and for nothing else.
pub(crate) fn declare(allocation: &mut Allocation, slot: FrameworkSlot, wanted: Vec<Wanted>) {
    allocation.bidders[slot].demand = (!wanted.is_empty()).then_some(Demand { wanted });
    framework_roles::refresh_preferences(allocation, slot);
}

/// A task was launched for the claim: it meets one of the shapes.
pub(crate) fn met(
    allocation: &mut Allocation,
    framework_role: FrameworkRoleSlot,
    agent: AgentSlot,
    resources: &Resources,
) {
    let framework_role = &allocation.base.framework_roles[framework_role];
    let (slot, role) = (framework_role.framework, &framework_role.role);
    let Some(demand) = &mut allocation.bidders[slot].demand else {
        return;
    };
    let has = Quantities::of(resources);
    let fits = |shape: &Shape| {
        let mut wanted = shape.resources.iter();
        shape.count > 0
            && shape.agent.is_none_or(|at| at == agent)
            && wanted.all(|(name, amount)| has.get(name).thousandths() >= amount)
    };
    let mut all = demand.wanted.iter_mut();
    if let Some(wanted) = all.find(|wanted| wanted.is_for(role) && fits(&wanted.shape)) {
        wanted.shape.count -= 1;
        framework_roles::refresh_preferences(allocation, slot);
    }
}

/// The agent is gone: nobody waits for it any more.
pub(crate) fn forget_agent(allocation: &mut Allocation, agent: AgentSlot) {
    let slots: Vec<FrameworkSlot> = allocation.frameworks.iter().map(|(slot, _)| slot).collect();
    for slot in slots {
        let Some(demand) = &mut allocation.bidders[slot].demand else {
            continue;
        };
        let before = demand.wanted.len();
        demand.wanted.retain(|wanted| wanted.shape.agent != Some(agent));
        if demand.wanted.len() < before {
            framework_roles::refresh_preferences(allocation, slot);
        }
    }
}
