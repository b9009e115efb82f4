//! What a framework wants to be offered, by what it says of itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_proto::Rejection;
use proffer_proto::permissions::framework_roles;
use proffer_proto::resources::Scalar;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::{self, scheduler};

use crate::allocation::Allocation;
use crate::allocation::allocator::{Constraints, OfferPreferences, Quantities};
use crate::allocation::framework_roles::FrameworkAllocation;
use crate::state::framework::Framework;
use crate::state::slots::FrameworkSlot;

/// What SUBSCRIBE and UPDATE_FRAMEWORK say beside the description, checked. Not in the registry: who subscribes again says it again.
#[derive(Debug, Clone, Default)]
pub(crate) struct Terms {
    pub(crate) suppressed: BTreeSet<String>,
    /// By role, made ready for the allocator.
    pub(crate) constraints: BTreeMap<String, Arc<Constraints>>,
    /// The same as they were said.
    pub(crate) stated: Option<scheduler::OfferConstraints>,
}

/// The roles that a description names.
pub(crate) fn roles_of(info: &v1::FrameworkInfo) -> BTreeSet<String> {
    framework_roles(info).map(str::to_owned).collect()
}

/// Makes constraints ready for the allocator.
pub(crate) fn compile(
    stated: &scheduler::OfferConstraints,
    roles: &BTreeSet<String>,
) -> Result<BTreeMap<String, Arc<Constraints>>, Rejection> {
    let of = |(role, constraints): (&String, &scheduler::offer_constraints::RoleConstraints)| {
        let field = format!("role_constraints[{role:?}]");
        if !roles.contains(role) {
            let problem = "is for no role of the framework";
            return Err(Rejection::new(field, problem, "roles that `framework_info` names"));
        }
        let compiled = Constraints::compile(constraints).map_err(|rejection| rejection.within(field))?;
        Ok((role.clone(), Arc::new(compiled)))
    };
    stated.role_constraints.iter().map(of).collect()
}

/// What a framework asks an offer to hold at least; `None` for the allocator's default.
pub(crate) fn minimum(filters: &v1::OfferFilters) -> Result<Option<Vec<Quantities>>, Rejection> {
    let Some(minimum) = &filters.min_allocatable_resources else {
        return Ok(None);
    };
    let mut list = Vec::new();
    for (index, quantities) in minimum.quantities.iter().enumerate() {
        let mut amounts = Vec::new();
        for (name, amount) in &quantities.quantities {
            let field = format!("min_allocatable_resources.quantities[{index}][{name:?}].value");
            let amount = Scalar::from_f64(amount.value).map_err(|rejection| rejection.within(field))?;
            amounts.push((name.clone(), amount));
        }
        list.push(Quantities::from_amounts(amounts));
    }
    Ok(Some(list))
}

/// What the allocator has to know of a role.
pub(super) fn of_role(allocation: &Allocation, slot: FrameworkSlot, role: &str) -> OfferPreferences {
    of(
        &allocation.frameworks[slot],
        &allocation.framework_allocations[slot],
        role,
    )
}

/// The same of a framework in hand.
pub(super) fn of(framework: &Framework, bidder: &FrameworkAllocation, role: &str) -> OfferPreferences {
    let filters = framework.info.offer_filters.get(role);
    OfferPreferences {
        role: role.to_owned(),
        minimum: filters.and_then(|filters| minimum(filters).ok().flatten()),
        gpus: framework.has(Capability::GpuResources),
        regions: framework.has(Capability::RegionAware),
        revocable: framework.has(Capability::RevocableResources),
        no_refinement: framework.speaks_mesos() && !framework.has(Capability::ReservationRefinement),
        constraints: bidder.terms.constraints.get(role).cloned(),
        demand: bidder.demand.as_ref().map(|demand| demand.of(role)),
    }
}
