//! Declared demand: the resources that a framework has requested with REQUEST. Each request has a *shape*, the
//! resources of one task, and a count. The requests of a role are its queue, the most urgent first.
//!
//! Each REQUEST replaces the previous one, and an empty one withdraws the demand. While a framework has declared
//! demand, it is offered only agents on which a shape fits, and none once all demand is met. A task satisfies one
//! instance of a request when its ACCEPT arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1::scheduler::offer_constraints::RoleConstraints;
use proffer_proto::{demand, output_labels, v1};

use crate::allocation::allocator::{Constraints, Quantities, Shape};
use crate::allocation::member_shape::MemberShape;
use crate::allocation::{Allocation, framework_roles};
use crate::state::framework::FrameworkRole;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};

#[derive(Debug, Clone, Default)]
pub(crate) struct Demand {
    pub(super) requests: Vec<(Arc<Request>, u32)>,
}

/// A request without its count.
#[derive(Debug)]
pub(crate) struct Request {
    /// Restricts the request to one role.
    pub(crate) role: Option<String>,
    /// The framework's name for the request. A request without one is *plain*.
    pub(crate) id: Option<String>,
    /// The workload whose vacancies the tasks may use.
    pub(crate) workload: Option<Arc<str>>,
    pub(crate) quantities: Quantities,
    pub(crate) shape: Arc<MemberShape>,
    /// True if all tasks must be offered at once.
    pub(crate) is_gang: bool,
    pub(crate) one_per_host: bool,
    pub(crate) is_spread: bool,
    /// True if the request only lifts the restriction of its role's offers.
    pub(crate) is_any_offers: bool,
    pub(crate) time_limit: Option<Duration>,
    /// The conditions on agents, as submitted and compiled.
    pub(crate) constraints: Option<(RoleConstraints, Arc<Constraints>)>,
    pub(crate) avoid: BTreeSet<v1::AgentId>,
}

impl Request {
    pub(super) fn is_for(&self, role: &str) -> bool {
        self.role.as_deref().is_none_or(|restricted| restricted == role)
    }

    /// Returns true if both describe the same waiting work, in the same or in successive REQUEST calls.
    pub(crate) fn is_same(&self, other: &Request) -> bool {
        self.id == other.id && (self.id.is_some() || self.shape == other.shape && self.workload == other.workload)
    }

    /// Returns the name that its dedicated offers can carry.
    pub(crate) fn name(&self) -> Option<&str> {
        self.id.as_deref().or(self.workload.as_deref())
    }
}

impl Demand {
    pub(crate) fn constraints(&self) -> impl Iterator<Item = &(RoleConstraints, Arc<Constraints>)> {
        self.requests
            .iter()
            .filter_map(|(request, _)| request.constraints.as_ref())
    }

    /// Returns the distinct unmet shapes that apply to a role, or `None` if it wants any offers.
    pub(super) fn shapes_for(&self, role: &str) -> Option<Vec<Shape>> {
        let mut shapes: Vec<Shape> = Vec::new();
        for (request, count) in self
            .requests
            .iter()
            .filter(|(request, count)| request.is_for(role) && *count > 0)
        {
            if request.is_any_offers {
                return None;
            }
            let is_same =
                |shape: &&mut Shape| shape.agent == request.shape.agent && shape.resources == request.quantities;
            match shapes.iter_mut().find(is_same) {
                Some(shape) => shape.count = shape.count.saturating_add(*count),
                None => shapes.push(Shape {
                    agent: request.shape.agent,
                    resources: request.quantities.clone(),
                    count: *count,
                }),
            }
        }
        Some(shapes)
    }
}

/// Returns the unmet demand of a framework role, or `None` if the framework declared none.
pub(crate) fn unmet_shapes(allocation: &Allocation, framework_role: FrameworkRoleSlot) -> Option<Vec<Shape>> {
    let framework_role = &allocation.framework_roles[framework_role];
    let demand = allocation.framework_allocations[framework_role.framework]
        .demand
        .as_ref()?;
    demand.shapes_for(&framework_role.role)
}

pub(crate) fn replace(allocation: &mut Allocation, slot: FrameworkSlot, requests: Vec<(Arc<Request>, u32)>) {
    for framework_role in allocation.base.frameworks[slot].framework_roles.values() {
        allocation.waiting.declines.forget_withdrawn(*framework_role, &requests);
    }
    allocation.waiting.set_declaring(slot, !requests.is_empty());
    allocation.framework_allocations[slot].demand = (!requests.is_empty()).then_some(Demand { requests });
    framework_roles::refresh_preferences(allocation, slot);
}

/// Sets the counts of requests, by id. Each keeps its place in the queue. Unknown ids are ignored.
pub(crate) fn set_counts(allocation: &mut Allocation, slot: FrameworkSlot, counts: &BTreeMap<String, u32>) {
    let Some(demand) = &mut allocation.framework_allocations[slot].demand else {
        return;
    };
    for (request, count) in &mut demand.requests {
        if let Some(new_count) = request.id.as_ref().and_then(|id| counts.get(id)) {
            *count = *new_count;
        }
    }
    allocation.waiting.mark_stale();
    framework_roles::refresh_preferences(allocation, slot);
}

/// A task of an ACCEPT.
#[derive(Debug)]
pub(crate) struct AcceptedTask<'a> {
    pub(crate) info: &'a v1::TaskInfo,
    /// Its agent, unless it is a gang member that may run anywhere.
    pub(crate) agent: Option<AgentSlot>,
    pub(crate) resources: &'a Resources,
    /// The request that its offer was dedicated to.
    pub(crate) offered_for: Option<&'a Request>,
}

/// Counts a task against the request that its label names, or else that its offer was made for, or else that of its
/// workload, or else the first one that fits into it.
pub(crate) fn record_launch(allocation: &mut Allocation, framework_role: FrameworkRoleSlot, task: &AcceptedTask<'_>) {
    let FrameworkRole { framework, role, .. } = &allocation.base.framework_roles[framework_role];
    let framework = *framework;
    if allocation.framework_allocations[framework].demand.is_none() {
        return;
    }
    let launched = Quantities::from_resources(task.resources);
    allocation
        .waiting
        .declines
        .mark_used(framework_role, task.agent, &launched);
    let Some(demand) = &mut allocation.framework_allocations[framework].demand else {
        return;
    };
    let id = output_labels::task_label(task.info, demand::REQUEST);
    let id = id.or_else(|| task.offered_for?.id.as_deref());
    let workload = demand::workload(task.info.labels.as_ref());
    let is_open = |(request, count): &(Arc<Request>, u32)| *count > 0 && request.is_for(role) && !request.is_any_offers;
    let has_own_request = id.is_none()
        && workload.is_some()
        && (demand.requests.iter()).any(|entry| entry.0.workload.as_deref() == workload && is_open(entry));
    let is_match = |request: &Request| match id {
        Some(id) => request.id.as_deref() == Some(id),
        None if has_own_request || request.workload.is_some() => request.workload.as_deref() == workload,
        None => {
            request.shape.agent.is_none_or(|pinned| Some(pinned) == task.agent)
                && launched.contains(&request.quantities)
        }
    };
    let mut requests = demand.requests.iter_mut();
    if let Some((_, count)) = requests.find(|entry| is_open(entry) && is_match(&entry.0)) {
        *count -= 1;
        if *count == 0 {
            framework_roles::refresh_preferences(allocation, framework);
        }
    }
}

/// Drops the requests that name a removed agent.
pub(crate) fn forget_agent(allocation: &mut Allocation, agent: AgentSlot) {
    let slots: Vec<FrameworkSlot> = allocation.frameworks.keys();
    for slot in slots {
        let Some(demand) = &mut allocation.framework_allocations[slot].demand else {
            continue;
        };
        let old_len = demand.requests.len();
        demand
            .requests
            .retain(|(request, _)| request.shape.agent != Some(agent));
        if demand.requests.len() < old_len {
            framework_roles::refresh_preferences(allocation, slot);
        }
    }
}
