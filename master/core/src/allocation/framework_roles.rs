//! Claims: the roles of frameworks, each with what it wants to be offered.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::allocation::demand::Demand;
use crate::allocation::offer_hoarding::{self, Trust};
use crate::allocation::offer_preferences::{self, Terms};
use crate::allocation::{Allocation, optimistic};
use crate::state::framework::FrameworkRole;
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{FrameworkRoleSlot, FrameworkSlot};

/// What is known of a framework as somebody who is offered something.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bidder {
    pub(crate) offers: BTreeSet<OfferNumber>,
    pub(crate) trust: Trust,
    pub(crate) terms: Terms,
    /// What it asked for by REQUEST; unset where it did not.
    pub(crate) demand: Option<Demand>,
}

/// A scheduler subscribes: it is told what there is, whatever the one before asked for and refused.
pub(crate) fn begin(allocation: &mut Allocation, slot: FrameworkSlot, info: v1::FrameworkInfo, terms: Terms) {
    allocation.bidders[slot].demand = None;
    describe(allocation, slot, info, terms);
    for framework_role in allocation.base.frameworks[slot].framework_roles.values() {
        allocation.allocator.revive(*framework_role);
    }
}

/// Takes a new description over. Roles that are left keep what they hold, and get nothing more.
pub(crate) fn describe(allocation: &mut Allocation, slot: FrameworkSlot, info: v1::FrameworkInfo, terms: Terms) {
    let roles = offer_preferences::roles_of(&info);
    let suppressed = terms.suppressed.clone();
    allocation.frameworks[slot].info = info;
    allocation.bidders[slot].terms = terms;
    let base = &mut allocation.base;
    for framework_role in base.frameworks[slot].framework_roles.values() {
        base.framework_roles[*framework_role].subscribed = false;
    }
    for role in roles {
        let framework_role = framework_role(allocation, slot, &role);
        let state = &mut allocation.framework_roles[framework_role];
        state.subscribed = true;
        state.suppressed = suppressed.contains(&role);
        let preferences = offer_preferences::of_role(allocation, slot, &role);
        allocation.allocator.put_framework_role(framework_role, preferences);
    }
    refresh(allocation, slot);
}

/// The claim of a role, which is made if there is none.
pub(crate) fn framework_role(allocation: &mut Allocation, slot: FrameworkSlot, role: &str) -> FrameworkRoleSlot {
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
    let preferences = offer_preferences::of_role(allocation, slot, role);
    allocation.allocator.put_framework_role(framework_role, preferences);
    framework_role
}

/// Tells the allocator anew what the framework's roles want.
pub(crate) fn refresh_preferences(allocation: &mut Allocation, slot: FrameworkSlot) {
    for (role, framework_role) in &allocation.base.frameworks[slot].framework_roles {
        let preferences = offer_preferences::of(&allocation.base.frameworks[slot], &allocation.bidders[slot], role);
        allocation.allocator.put_framework_role(*framework_role, preferences);
    }
}

/// Tells the allocator which roles of the framework want offers.
pub(crate) fn refresh(allocation: &mut Allocation, slot: FrameworkSlot) {
    let framework = &allocation.base.frameworks[slot];
    let served = framework.stream().is_some() && !framework.is_behind && !framework.removing;
    for framework_role in framework.framework_roles.values() {
        let state = &allocation.base.framework_roles[*framework_role];
        let active = served && state.subscribed && !state.suppressed;
        allocation.allocator.set_framework_role_active(*framework_role, active);
    }
    offer_hoarding::apply(allocation, slot);
    optimistic::enroll(allocation, slot);
}

/// Forgets what was refused of a claim's offers.
pub(crate) fn revive(allocation: &mut Allocation, framework_role: FrameworkRoleSlot) {
    allocation.allocator.revive(framework_role);
}

/// Something that a claim held is nobody's until it is free.
pub(crate) fn disown(allocation: &mut Allocation, framework_role: FrameworkRoleSlot, resources: &Resources) {
    allocation.allocator.credit(framework_role, resources);
}
