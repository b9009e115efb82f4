//! Requests for offers, by role: demand, offer constraints and suppression. Demand tells the master which task sizes
//! the scheduler wants to launch. A *missing* instance is one that has no task.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::v1::Request;
use proffer_proto::v1::scheduler::OfferConstraints;
use proffer_sdk::Context;

use super::{Message, Services};
use crate::placement;
use crate::plan::{Phase, Service};
use crate::spec::ServiceSpec;

type MissingByRole<'a> = BTreeMap<&'a str, Vec<(&'a ServiceSpec, u32)>>;

impl Services {
    /// Revives the roles that need offers, declares their demand, and suppresses the others.
    pub(super) fn request_offers(&mut self, context: &mut Context<Message>) {
        let active = self.roles_needing_offers();
        if active.is_empty() {
            return self.suppress(context);
        }
        let missing = self.missing_by_role(&active);
        let mut constraints: Option<OfferConstraints> = None;
        for (role, specs) in missing.iter().filter(|_| self.sends_constraints) {
            if let Some(of_role) = placement::constraints(role, specs.iter().map(|(spec, _)| *spec)) {
                let all = constraints.get_or_insert_default();
                all.role_constraints.extend(of_role.role_constraints);
            }
        }
        let demand = demand(missing, &active);
        if self.constraints != constraints {
            self.constraints.clone_from(&constraints);
            context.constrain(constraints);
        }
        context.request(demand);
        context.revive_roles(active.iter().cloned().collect());
        let idle: Vec<String> = self.roles.subscribed().difference(&active).cloned().collect();
        if !idle.is_empty() {
            context.suppress_roles(idle);
        }
        self.active_roles = active;
    }

    /// Declares the demand again after launches. The master counts each task of a pod separately, so a pod may have
    /// lowered the count of another service's smaller shape.
    pub(super) fn refresh_demand(&self, context: &mut Context<Message>) {
        let active = self.roles_needing_offers();
        if !active.is_empty() {
            context.request(demand(self.missing_by_role(&active), &active));
        }
    }

    /// The missing instances of the active roles. A role with persistent volumes is left out: it needs offers from the
    /// agents of those volumes, so no constraints or demand are sent for it.
    fn missing_by_role(&self, active: &BTreeSet<String>) -> MissingByRole<'_> {
        let mut missing = MissingByRole::new();
        let mut with_volumes: BTreeSet<&str> = self.roles_with_volume_changes().collect();
        for (service, indices) in self.missing() {
            let (role, count) = (self.role_of(service), u32::try_from(indices.len()).unwrap_or(u32::MAX));
            missing.entry(role).or_default().push((&service.spec, count));
            with_volumes.extend(service.has_stable_identity().then_some(role));
        }
        // A launch that reserves resources reaches the allocator only after their commit, and would use up the demand
        // that was declared meanwhile.
        let stable = self
            .plan
            .services()
            .values()
            .filter(|service| service.has_stable_identity());
        let is_starting = |service: &&Service| service.slots.values().any(|slot| matches!(slot.phase, Phase::Starting));
        with_volumes.extend(stable.filter(is_starting).map(|service| self.role_of(service)));
        missing.retain(|role, _| active.contains(*role) && !with_volumes.contains(role));
        missing
    }

    pub(super) fn suppress(&mut self, context: &mut Context<Message>) {
        self.active_roles.clear();
        context.suppress();
    }

    /// Suppresses the roles that need no more offers, while other roles still do.
    pub(super) fn suppress_idle_roles(&mut self, context: &mut Context<Message>) {
        if self.active_roles.is_empty() || self.roles_in_use().len() == 1 {
            return;
        }
        let needing_offers = self.roles_needing_offers();
        let idle: Vec<String> = self.active_roles.difference(&needing_offers).cloned().collect();
        if !idle.is_empty() {
            self.active_roles.retain(|role| needing_offers.contains(role));
            context.suppress_roles(idle);
        }
    }

    fn roles_with_volume_changes(&self) -> impl Iterator<Item = &str> {
        let volume_sets = self.plan.volume_sets();
        let changing = volume_sets.obsolete().chain(volume_sets.changing());
        changing.map(|volume_set| volume_set.role_or(self.roles.own()))
    }

    /// The subscribed roles with missing instances, or with volumes to destroy, grow or move.
    fn roles_needing_offers(&self) -> BTreeSet<String> {
        let services = self.plan.services().values();
        let missing = services.filter(|service| service.missing(self.stepped_at).next().is_some());
        let roles = missing.map(|service| self.role_of(service));
        let roles: BTreeSet<&str> = roles.chain(self.roles_with_volume_changes()).collect();
        let subscribed = roles.into_iter().filter(|role| self.roles.subscribed().contains(*role));
        subscribed.map(str::to_owned).collect()
    }
}

/// Once a framework declares demand, the master makes only offers that match it, and a role without demand would get
/// none. So demand is declared only if every role that needs offers has some.
fn demand(missing: MissingByRole<'_>, active: &BTreeSet<String>) -> Vec<Request> {
    match missing.len() == active.len() {
        true => placement::demand_by_role(missing),
        false => Vec::new(),
    }
}
