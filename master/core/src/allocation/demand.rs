//! Declared demand: the resource shapes and counts that a framework has requested.
//!
//! Each REQUEST replaces the previous one, and an empty one withdraws the demand. While a framework has declared
//! demand, it is offered only agents on which a shape fits, and none once all demand is met. A launched task satisfies
//! one instance of a shape that fits into it.

use proffer_proto::resources::Resources;

use crate::allocation::allocator::{Quantities, Shape};
use crate::allocation::{Allocation, framework_roles};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};

/// The declared demand of one framework.
#[derive(Debug, Clone, Default)]
pub(crate) struct Demand {
    wanted: Vec<RequestedShape>,
}

#[derive(Debug, Clone)]
pub(crate) struct RequestedShape {
    /// Restricts the shape to one role.
    pub(crate) role: Option<String>,
    pub(crate) shape: Shape,
}

impl RequestedShape {
    fn is_for(&self, role: &str) -> bool {
        self.role.as_deref().is_none_or(|own| own == role)
    }
}

impl Demand {
    /// Returns the unmet shapes that apply to a role.
    pub(super) fn of(&self, role: &str) -> Vec<Shape> {
        let wanted = self.wanted.iter();
        let wanted = wanted.filter(|wanted| wanted.is_for(role) && wanted.shape.count > 0);
        wanted.map(|wanted| wanted.shape.clone()).collect()
    }
}

/// Returns the unmet demand of a framework role, or `None` if the framework declared none.
pub(crate) fn wanted(allocation: &Allocation, framework_role: FrameworkRoleSlot) -> Option<Vec<Shape>> {
    let framework_role = &allocation.framework_roles[framework_role];
    Some(
        allocation.framework_allocations[framework_role.framework]
            .demand
            .as_ref()?
            .of(&framework_role.role),
    )
}

pub(crate) fn declare(allocation: &mut Allocation, slot: FrameworkSlot, wanted: Vec<RequestedShape>) {
    allocation.framework_allocations[slot].demand = (!wanted.is_empty()).then_some(Demand { wanted });
    framework_roles::refresh_preferences(allocation, slot);
}

/// Counts a launched task against one matching shape.
pub(crate) fn met(
    allocation: &mut Allocation,
    framework_role: FrameworkRoleSlot,
    agent: AgentSlot,
    resources: &Resources,
) {
    let framework_role = &allocation.base.framework_roles[framework_role];
    let (slot, role) = (framework_role.framework, &framework_role.role);
    let Some(demand) = &mut allocation.framework_allocations[slot].demand else {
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

/// Drops the shapes that name a removed agent.
pub(crate) fn forget_agent(allocation: &mut Allocation, agent: AgentSlot) {
    let slots: Vec<FrameworkSlot> = allocation.frameworks.iter().map(|(slot, _)| slot).collect();
    for slot in slots {
        let Some(demand) = &mut allocation.framework_allocations[slot].demand else {
            continue;
        };
        let before = demand.wanted.len();
        demand.wanted.retain(|wanted| wanted.shape.agent != Some(agent));
        if demand.wanted.len() < before {
            framework_roles::refresh_preferences(allocation, slot);
        }
    }
}
