//! The scheduler's demand: the *missing* instances, which have no task, and the roles whose volumes need offers. The SDK
//! declares it to the master, which holds resources for an instance that smaller tasks would starve.

use std::collections::BTreeSet;

use proffer_sdk::{Context, Demand, RequestOptions};
use proffer_task_spec::offer_constraints::role_constraints;

use super::{Message, Services, task};
use crate::claims::{Claim, fixed_ports};
use crate::placement::volume_affinity;
use crate::plan::{InstanceId, Service};
use crate::spec::{Constraint, Operator};

impl Services {
    /// States the demand, and clears the offer filters of the roles that already had some: an offer that they declined
    /// may have become useful.
    pub(super) fn request_offers(&mut self, context: &mut Context<Message>) {
        let before = std::mem::take(&mut self.active_roles);
        self.state_demand(context);
        let filtered: Vec<String> = self.active_roles.intersection(&before).cloned().collect();
        if !filtered.is_empty() {
            context.revive_roles(filtered);
        }
    }

    pub(super) fn state_demand(&mut self, context: &mut Context<Message>) {
        let (mut demand, mut active) = (Demand::new(), BTreeSet::new());
        if self.plan.needs_offers() {
            for (service, indices) in self.missing() {
                active.insert(self.role_of(service));
                match service.has_stable_identity() {
                    true => self.add_stable(&mut demand, service, &indices),
                    false => self.add_unplaced(&mut demand, service, indices.len()),
                }
            }
            let volume_sets = self.plan.volume_sets();
            for volume_set in volume_sets.obsolete().chain(volume_sets.changing()) {
                active.insert(volume_set.role_or(self.roles.own()));
                demand.any_offers(volume_set.role_or(self.roles.own()));
            }
        }
        let subscribed = active
            .into_iter()
            .filter(|role| self.roles.subscribed().contains(*role));
        self.active_roles = subscribed.map(str::to_owned).collect();
        context.set_demand(demand);
    }

    /// Adds instances that have no agent yet, with the disk for their volumes.
    fn add_unplaced(&self, demand: &mut Demand, service: &Service, count: usize) {
        let spec = &service.spec;
        let is_unique = |rule: &Constraint| {
            rule.operator == Operator::Unique && matches!(rule.attribute.as_str(), "hostname" | "@hostname" | "@agent")
        };
        let mut options = RequestOptions::default();
        options.constraints = role_constraints(&spec.constraints);
        if spec.per_agent || spec.constraints.iter().any(is_unique) {
            // Resources that the master held on these agents could not be used.
            let used = self.member_agents(service, &[]).into_iter();
            options.avoid = used.map(|agent| agent.agent_id.into()).collect();
        }
        // The master would hold a port for this service that another role keeps.
        let (role, ledger) = (self.role_of(service), &self.claims.ledger);
        for port in fixed_ports(spec) {
            let kept = ledger.kept.iter().filter(|kept| kept.claim == Claim::Port(port));
            for kept in kept.filter(|kept| kept.role != role) {
                if kept.agents.is_empty() {
                    demand.any_offers(role);
                    return;
                }
                options
                    .avoid
                    .extend(kept.agents.iter().map(|agent| agent.as_str().into()));
            }
        }
        let volumes_mib = spec.persistent_volumes().map(|(_, size)| size).sum();
        let shape = volume_affinity::shape_with(&task::shape(spec), volumes_mib);
        demand.add_with(
            self.role_of(service),
            &shape,
            u32::try_from(count).unwrap_or(u32::MAX),
            options,
        );
    }

    /// Adds instances with a stable identity. No shape describes their volumes and reservations, so their role takes
    /// any offer.
    fn add_stable(&self, demand: &mut Demand, service: &Service, missing: &[u32]) {
        let (role, mut unplaced) = (self.role_of(service), 0);
        demand.any_offers(role);
        for index in missing.iter().filter(|index| self.trusts_record(service, **index)) {
            let record = self.plan.volume_sets().of(&InstanceId::new(&service.spec.id, *index));
            match record.filter(|record| record.exists) {
                // After an update it may need more than its reservation.
                Some(record) if service.awaited_members(Some(record)).is_empty() => {
                    let host = Operator::Cluster(Some(record.agent.hostname.clone()));
                    let mut options = RequestOptions::default();
                    options.constraints = role_constraints(&[Constraint::new("hostname", host)]);
                    demand.add_with(role, &task::shape(&service.spec), 1, options);
                }
                Some(_) => {}
                None => unplaced += 1,
            }
        }
        self.add_unplaced(demand, service, unplaced);
    }
}
