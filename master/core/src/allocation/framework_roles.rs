//! Framework roles: keeps the allocator in sync with each framework's roles, preferences and suppression. A *framework
//! role* is one framework in one of its roles, the recipient of offers.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::allocation::admission::Backlog;
use crate::allocation::demand::Demand;
use crate::allocation::offer_hoarding::{self, HoardingRecord};
use crate::allocation::offer_preferences::{self, SubscriptionOptions};
use crate::allocation::{Allocation, optimistic};
use crate::state::framework::FrameworkRole;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{FrameworkRoleSlot, FrameworkSlot};

#[derive(Debug, Clone, Default)]
pub(crate) struct FrameworkAllocation {
    pub(crate) offers: BTreeSet<OfferNumber>,
    pub(crate) hoarding: HoardingRecord,
    pub(crate) backlog: Backlog,
    pub(crate) options: SubscriptionOptions,
    /// The demand declared by REQUEST, if any.
    pub(crate) demand: Option<Demand>,
}

/// Handles a new subscription: clears the demand and the offer filters of the previous scheduler.
pub(crate) fn on_subscribed(
    allocation: &mut Allocation,
    slot: FrameworkSlot,
    info: v1::FrameworkInfo,
    options: SubscriptionOptions,
) {
    allocation.framework_allocations[slot].demand = None;
    allocation.waiting.set_declaring(slot, false);
    apply_info(allocation, slot, info, options);
    for framework_role in allocation.base.frameworks[slot].framework_roles.values() {
        allocation.allocator.revive(*framework_role);
        allocation.waiting.declines.forget(*framework_role);
    }
}

/// Applies a new `FrameworkInfo`. A role that the framework has left keeps its allocation, but gets no more offers.
pub(crate) fn apply_info(
    allocation: &mut Allocation,
    slot: FrameworkSlot,
    info: v1::FrameworkInfo,
    options: SubscriptionOptions,
) {
    let roles = offer_preferences::roles_of(&info);
    let suppressed = options.suppressed.clone();
    allocation.frameworks[slot].info = info;
    allocation.framework_allocations[slot].options = options;
    let base = &mut allocation.base;
    for framework_role in base.frameworks[slot].framework_roles.values() {
        base.framework_roles[*framework_role].subscribed = false;
    }
    for role in roles {
        let framework_role = get_or_create(allocation, slot, &role);
        let state = &mut allocation.framework_roles[framework_role];
        state.subscribed = true;
        state.suppressed = suppressed.contains(&role);
        let preferences = offer_preferences::for_role(allocation, slot, &role);
        allocation.allocator.put_framework_role(framework_role, preferences);
    }
    update_active(allocation, slot);
}

pub(crate) fn get_or_create(allocation: &mut Allocation, slot: FrameworkSlot, role: &str) -> FrameworkRoleSlot {
    if let Some(framework_role) = allocation.frameworks[slot].framework_roles.get(role) {
        return *framework_role;
    }
    let framework_role = allocation.framework_roles.insert(FrameworkRole {
        framework: slot,
        role: role.to_owned(),
        subscribed: false,
        suppressed: false,
    });
    allocation.frameworks[slot]
        .framework_roles
        .insert(role.to_owned(), framework_role);
    let preferences = offer_preferences::for_role(allocation, slot, role);
    allocation.allocator.put_framework_role(framework_role, preferences);
    framework_role
}

/// Sends the preferences of all the framework's roles to the allocator.
pub(crate) fn refresh_preferences(allocation: &mut Allocation, slot: FrameworkSlot) {
    for (role, framework_role) in &allocation.base.frameworks[slot].framework_roles {
        let preferences = offer_preferences::for_role(allocation, slot, role);
        allocation.allocator.put_framework_role(*framework_role, preferences);
    }
}

/// Activates or deactivates the framework's roles in the allocator.
pub(crate) fn update_active(allocation: &mut Allocation, slot: FrameworkSlot) {
    let framework = &allocation.base.frameworks[slot];
    let wants_offers = framework.stream().is_some() && !allocation.is_behind(slot) && !framework.removing;
    for framework_role in framework.framework_roles.values() {
        let state = &allocation.base.framework_roles[*framework_role];
        let active = wants_offers && state.subscribed && !state.suppressed;
        allocation.allocator.set_framework_role_active(*framework_role, active);
    }
    allocation.waiting.mark_stale();
    offer_hoarding::update_priority(allocation, slot);
    optimistic::update_participation(allocation, slot);
}

pub(crate) fn revive(allocation: &mut Allocation, framework_role: FrameworkRoleSlot) {
    allocation.allocator.revive(framework_role);
}

pub(crate) fn charge(allocation: &mut Allocation, framework_role: FrameworkRoleSlot, resources: &Resources) {
    allocation.allocator.charge(framework_role, resources);
}

/// Stops charging resources to a framework role. It does not free them on their agent.
pub(crate) fn uncharge(allocation: &mut Allocation, framework_role: FrameworkRoleSlot, resources: &Resources) {
    allocation.allocator.credit(framework_role, resources);
}
