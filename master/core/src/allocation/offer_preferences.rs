//! Derives a framework's offer preferences from its `FrameworkInfo` and subscription.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_proto::Rejection;
use proffer_proto::permissions::framework_roles;
use proffer_proto::resources::Scalar;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::{self, scheduler};

use crate::allocation::Allocation;
use crate::allocation::allocator::{Constraints, OfferPreferences, Quantities};
use crate::state::slots::FrameworkSlot;

/// The validated options of SUBSCRIBE and UPDATE_FRAMEWORK other than `FrameworkInfo`. They are not in the registry,
/// because every subscription repeats them.
#[derive(Debug, Clone, Default)]
pub(crate) struct SubscriptionOptions {
    pub(crate) suppressed: BTreeSet<String>,
    /// The compiled offer constraints, by role.
    pub(crate) constraints: BTreeMap<String, Arc<Constraints>>,
    /// The offer constraints as submitted.
    pub(crate) raw_constraints: Option<scheduler::OfferConstraints>,
}

pub(crate) fn roles_of(info: &v1::FrameworkInfo) -> BTreeSet<String> {
    framework_roles(info).map(str::to_owned).collect()
}

pub(crate) fn compile(
    raw_constraints: &scheduler::OfferConstraints,
    roles: &BTreeSet<String>,
) -> Result<BTreeMap<String, Arc<Constraints>>, Rejection> {
    let compile_role = |(role, constraints): (&String, &scheduler::offer_constraints::RoleConstraints)| {
        let field = format!("role_constraints[{role:?}]");
        if !roles.contains(role) {
            let problem = "is not a role of the framework";
            return Err(Rejection::new(field, problem, "roles that `framework_info` names"));
        }
        let compiled = Constraints::compile(constraints).map_err(|rejection| rejection.within(field))?;
        Ok((role.clone(), Arc::new(compiled)))
    };
    raw_constraints.role_constraints.iter().map(compile_role).collect()
}

/// Returns the framework's minimum offer size, or `None` for the allocator's default.
pub(crate) fn minimum_offer_size(filters: &v1::OfferFilters) -> Result<Option<Vec<Quantities>>, Rejection> {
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

/// Returns the preferences of one role of a framework.
pub(super) fn for_role(allocation: &Allocation, slot: FrameworkSlot, role: &str) -> OfferPreferences {
    let (framework, state) = (&allocation.frameworks[slot], &allocation.framework_allocations[slot]);
    let filters = framework.info.offer_filters.get(role);
    OfferPreferences {
        role: role.to_owned(),
        minimum: filters.and_then(|filters| minimum_offer_size(filters).ok().flatten()),
        gpus: framework.has(Capability::GpuResources),
        regions: framework.has(Capability::RegionAware),
        revocable: framework.has(Capability::RevocableResources),
        no_refinement: framework.uses_mesos_api() && !framework.has(Capability::ReservationRefinement),
        constraints: state.options.constraints.get(role).cloned(),
        demand: state.demand.as_ref().and_then(|demand| demand.shapes_for(role)),
    }
}
