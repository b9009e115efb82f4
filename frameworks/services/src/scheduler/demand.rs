//! The scheduler's demand: the *missing* instances, which have no task, and the roles whose volumes need offers. The SDK
//! declares it to the master, which holds resources for an instance that smaller tasks would starve. It also has the
//! size of each service, for which the master holds the resources of terminated instances.

use proffer_sdk::offers::TaskShape;
use proffer_sdk::{Context, Demand, RequestOptions};
use proffer_task_spec::offer_constraints::{role_constraints, role_constraints_with};

use super::{Message, Services, task};
use crate::claims::{Claim, fixed_ports};
use crate::fit::{excess, fits_in_place, growth};
use crate::inventory::{Inventory, Location};
use crate::placement::volume_affinity;
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{Input, InstanceId, Service};
use crate::spec::{Constraint, Operator, ServiceSpec};
use crate::versions::Versions;

impl Services {
    /// States the demand, and clears the offer filters: a declined offer may have become useful.
    pub(super) fn request_offers(&mut self, context: &mut Context<Message>) {
        self.state_demand(context);
        context.offer_again();
    }

    pub(super) fn state_demand(&mut self, context: &mut Context<Message>) {
        self.plan.active_ids().extend(std::mem::take(&mut self.versions.marked));
        let mut withdrawn = Vec::new();
        for id in self.plan.active_ids().iter() {
            withdrawn.extend(self.declared_roles.remove(id).map(|role| (role, id.clone())));
        }

        let mut demand = Demand::new();
        for service in self.plan.active().filter(|service| !service.removed) {
            self.keep(&mut demand, service);
            let role = self.role_of(service).to_owned();
            self.declared_roles.insert(service.spec.id.clone(), role);
        }
        if self.plan.needs_offers() {
            self.add_room_demand(&mut demand);
            for (service, indices) in self.missing() {
                if service.has_stable_identity() {
                    self.add_stable(&mut demand, service, &indices);
                } else {
                    self.add_unplaced(&mut demand, service, indices.len(), service.successor_count(&indices));
                }
            }
            let volume_sets = self.plan.volume_sets();
            for volume_set in volume_sets.obsolete().chain(volume_sets.changing()) {
                demand.any_offers(volume_set.role_or(self.roles.own()));
            }
        }
        for (service, _) in self.releasable_surplus() {
            demand.any_offers(self.role_of(service));
        }
        context.amend_demand(demand, withdrawn);
    }

    /// Lets the updates that find no room for surge instances wait, or continue in place.
    pub(super) fn handle_lack_of_room(&mut self, context: &mut Context<Message>) {
        let fits = |spec: &ServiceSpec| {
            let old = self.versions.get(&spec.id).and_then(Versions::fallback_spec);
            old.is_some_and(|old| fits_in_place(spec, old))
        };
        let has_dead_address = |task_id: &str| self.old_addresses.get(task_id).is_some_and(|old| old.is_dead);
        let now = self.clock.now();
        let mut effects = Vec::new();
        if context.is_connected() && self.plan.handle_lack_of_room(now, fits, has_dead_address, &mut effects) {
            self.apply_effects(context, effects);
            self.step(context, Input::Tick);
        }
    }

    /// Declares the size of a service. Until an update is done, that includes what a rollback needs.
    fn keep(&self, demand: &mut Demand, service: &Service) {
        let id = &service.spec.id;
        let mut places = service.places();
        if service.has_stable_identity() {
            // A reservation keeps the place of such an instance, once it has one.
            let reserved = self.plan.volume_sets().of_service(id).filter(|set| set.exists);
            places = places.saturating_sub(u32::try_from(reserved.count()).unwrap_or(u32::MAX));
            // Only a declared workload can preempt for its guarantee.
            places = places.max(u32::from(self.exceeds_reservations(service)));
        }
        let fallback = self.fallback_spec(id);
        for spec in fallback.into_iter().chain([&service.spec]) {
            demand.keep(self.role_of(service), id, &task::shape(spec), places);
        }
    }

    /// Returns what an instance needs beyond the resources of the version that it is updated from.
    fn growth(&self, spec: &ServiceSpec) -> TaskShape {
        let old = self.fallback_spec(&spec.id);
        old.map(|old| growth(spec, old)).unwrap_or_default()
    }

    /// Returns what an instance needs beyond its reservation. Adopted volumes may come without one, and an update may
    /// outgrow it. Without an inventory, only the update is known.
    fn shortfall(&self, service: &Service, record: &VolumeSet) -> TaskShape {
        let is_in_place = self.locate(service, record.instance.index) == Some(Location::AsRecorded);
        let inventory = self.inventory.as_deref();
        let inventory = inventory.filter(|_| service.spec.is_stateful() && is_in_place);
        match inventory.and_then(|inventory| inventory.reserved_for(record)) {
            Some(reserved) => excess(&service.spec, &reserved),
            None => self.growth(&service.spec),
        }
    }

    /// Returns true if an update enlarges the instances, or if one without a task needs more than its reservation.
    fn exceeds_reservations(&self, service: &Service) -> bool {
        let stopped = service.member_indices().filter(|index| !service.has_task(*index));
        let records = stopped.filter_map(|index| self.plan.volume_sets().of(&InstanceId::new(&service.spec.id, index)));
        let shortfalls = records.map(|record| self.shortfall(service, record));
        let mut needs = std::iter::once(self.growth(&service.spec)).chain(shortfalls);
        needs.any(|needed| !needed.scalars.is_empty())
    }

    /// Adds instances that have no agent yet, with the disk for their volumes. Of these, `successors` may take the
    /// resources of earlier instances.
    fn add_unplaced(&self, demand: &mut Demand, service: &Service, count: usize, successors: usize) {
        let spec = &service.spec;
        let is_unique = |rule: &Constraint| {
            rule.operator == Operator::Unique && matches!(rule.attribute.as_str(), "hostname" | "@hostname" | "@agent")
        };
        let mut options = RequestOptions::default();
        options.constraints = role_constraints_with(&spec.constraints, spec.containers());
        if spec.per_agent || spec.constraints.iter().any(is_unique) || fixed_ports(spec).next().is_some() {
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
        // Requests without a name can be merged, which matters when many services are created at once.
        let may_have_vacancy = service.has_history() || self.inherited.contains(&spec.id);
        let successors = if may_have_vacancy { successors } else { 0 };
        for (count, workload) in [(successors, Some(spec.id.clone())), (count - successors, None)] {
            options.workload = workload;
            demand.add_with(role, &shape, u32::try_from(count).unwrap_or(u32::MAX), options.clone());
        }
    }

    /// Adds instances with a stable identity. No shape describes their volumes and reservations, so their role takes
    /// any offer.
    fn add_stable(&self, demand: &mut Demand, service: &Service, missing: &[u32]) {
        let (role, mut unplaced) = (self.role_of(service), 0);
        demand.any_offers(role);
        for index in missing.iter().filter(|index| self.trusts_record(service, **index)) {
            let record = self.plan.volume_sets().of(&InstanceId::new(&service.spec.id, *index));
            match record.filter(|record| record.exists) {
                Some(record) if service.awaited_members(Some(record)).is_empty() => {
                    let host = Operator::Cluster(Some(record.agent.hostname.clone()));
                    let mut options = RequestOptions::default();
                    options.constraints = role_constraints(&[Constraint::new("hostname", host)]);
                    demand.add_with(role, &self.shortfall(service, record), 1, options);
                }
                Some(_) => {}
                None => unplaced += 1,
            }
        }
        // While volumes may be on an unknown agent, every offer is declined. The master would blame the offered agents.
        if !service.spec.is_stateful() || self.inventory.as_deref().is_some_and(Inventory::is_complete) {
            self.add_unplaced(demand, service, unplaced, unplaced);
        }
    }
}
