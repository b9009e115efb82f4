//! Declared demand: the resources that a framework has requested with REQUEST. Each request has a *shape*, the
//! resources of one task, and a count.
//!
//! Each REQUEST replaces the previous one, and an empty one withdraws the demand. While a framework has declared
//! demand, it is offered only agents on which a shape fits, and none once all demand is met. A launched task satisfies
//! one instance of a shape that fits into it.

use proffer_proto::resources::Resources;

use crate::allocation::allocator::{Quantities, Shape};
use crate::allocation::{Allocation, framework_roles};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};

#[derive(Debug, Clone, Default)]
pub(crate) struct Demand {
    requests: Vec<RequestedShape>,
}

#[derive(Debug, Clone)]
pub(crate) struct RequestedShape {
    /// Restricts the shape to one role.
    pub(crate) role: Option<String>,
    pub(crate) shape: Shape,
}

impl RequestedShape {
    fn is_for(&self, role: &str) -> bool {
        self.role.as_deref().is_none_or(|restricted| restricted == role)
    }
}

impl Demand {
    /// Returns the unmet shapes that apply to a role.
    pub(super) fn shapes_for(&self, role: &str) -> Vec<Shape> {
        let requests = self.requests.iter();
        let requests = requests.filter(|request| request.is_for(role) && request.shape.count > 0);
        requests.map(|request| request.shape.clone()).collect()
    }
}

/// Returns the unmet demand of a framework role, or `None` if the framework declared none.
pub(crate) fn unmet_shapes(allocation: &Allocation, framework_role: FrameworkRoleSlot) -> Option<Vec<Shape>> {
    let framework_role = &allocation.framework_roles[framework_role];
    Some(
        allocation.framework_allocations[framework_role.framework]
            .demand
            .as_ref()?
            .shapes_for(&framework_role.role),
    )
}

pub(crate) fn replace(allocation: &mut Allocation, slot: FrameworkSlot, requests: Vec<RequestedShape>) {
    allocation.framework_allocations[slot].demand = (!requests.is_empty()).then_some(Demand { requests });
    framework_roles::refresh_preferences(allocation, slot);
}

/// Counts a launched task against one matching shape.
pub(crate) fn record_launch(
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
    let launched = Quantities::from_resources(resources);
    let fits = |shape: &Shape| {
        shape.count > 0 && shape.agent.is_none_or(|pinned| pinned == agent) && launched.contains(&shape.resources)
    };
    let mut candidates = demand.requests.iter_mut();
    if let Some(request) = candidates.find(|request| request.is_for(role) && fits(&request.shape)) {
        request.shape.count -= 1;
        framework_roles::refresh_preferences(allocation, slot);
    }
}

/// Drops the shapes that name a removed agent.
pub(crate) fn forget_agent(allocation: &mut Allocation, agent: AgentSlot) {
    let slots: Vec<FrameworkSlot> = allocation.frameworks.keys();
    for slot in slots {
        let Some(demand) = &mut allocation.framework_allocations[slot].demand else {
            continue;
        };
        let old_len = demand.requests.len();
        demand.requests.retain(|request| request.shape.agent != Some(agent));
        if demand.requests.len() < old_len {
            framework_roles::refresh_preferences(allocation, slot);
        }
    }
}
