//! Reservations for the successor of an instance that an update replaces in place. They are made before it stops.
//!
//! An instance with a stable identity enlarges its own reservation. Any other gets a temporary one: the difference on
//! its own agent, or else the whole size on another. That is stored as an obsolete volume set, so it is released once the
//! old task has stopped, or the update is given up.

use proffer_proto::v1::Offer;
use proffer_sdk::offers::TaskShape;
use proffer_sdk::{Context, Demand, RequestOptions};
use proffer_task_spec::constraints::first_violated;
use proffer_task_spec::offer_constraints::{role_constraints, role_constraints_with};

use super::launching::OfferDecisions;
use super::stable_placement::UnusedOffers;
use super::surplus_reservations::Surplus;
use super::{Message, Services};
use crate::claims::fixed_ports;
use crate::fit::{growth, needs_more_privileges, shape};
use crate::placement::volume_affinity::{VolumeChange, reserve_room};
use crate::placement::{AgentMetadata, PlacementRound, settings_obstacle};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{Input, Launch, Service};
use crate::spec::{Constraint, Operator};

impl Services {
    pub(super) fn awaiting_room(&self) -> impl Iterator<Item = (&Service, &Launch)> {
        self.plan
            .active()
            .filter_map(|service| Some((service, service.awaited_room()?)))
    }

    fn own_reservation(&self, service: &Service, task: &Launch) -> Option<&VolumeSet> {
        self.plan
            .volume_sets()
            .of(&task.instance)
            .filter(|_| service.has_stable_identity())
    }

    /// What the successor needs beyond the resources of `task`; `None` if it cannot run on that agent.
    fn difference(&self, service: &Service, task: &Launch) -> Option<TaskShape> {
        let spec = &service.spec;
        if self.own_reservation(service, task).is_none() && first_violated(&spec.constraints)(&task.agent).is_some() {
            return None;
        }
        let versions = self.versions.get(&spec.id)?;
        let old = versions
            .history
            .iter()
            .find(|past| past.instance_version == task.version);
        let old = old.or(versions.revert_target())?;
        // Admission has checked the agents that instances cannot leave.
        let can_move = self.own_reservation(service, task).is_none() && !spec.per_agent;
        if can_move && needs_more_privileges(spec, &old.spec) {
            let attributes = self.inventory.as_ref()?.attributes(&task.agent.agent_id)?;
            if settings_obstacle(spec, Some(self.role_of(service)), attributes).is_some() {
                return None;
            }
        }
        let new_ports = fixed_ports(spec).filter(|port| task.ports.iter().all(|used| used.port != *port));
        Some(new_ports.fold(growth(spec, &old.spec), TaskShape::fixed_port))
    }

    fn new_volumes_mib(&self, service: &Service, task: &Launch) -> f64 {
        let existing = self.own_reservation(service, task).map_or(&[][..], |set| &set.volumes);
        let volumes = service.spec.persistent_volumes();
        volumes
            .filter(|(volume, _)| existing.iter().all(|old| old.path != volume.path))
            .map(|(_, size)| size)
            .sum()
    }

    pub(super) fn add_room_demand(&self, demand: &mut Demand) {
        for (service, task) in self.awaiting_room() {
            let host = [Constraint::new(
                "hostname",
                Operator::Cluster(Some(task.agent.hostname.clone())),
            )];
            let (needed, constraints) = match self.difference(service, task) {
                Some(difference) => (difference, role_constraints(&host)),
                None => (
                    shape(&service.spec),
                    role_constraints_with(&service.spec.constraints, service.spec.containers()),
                ),
            };
            let mut options = RequestOptions::default();
            options.constraints = constraints;
            let role = self.role_of(service);
            demand.any_offers(role).add_with(role, &needed, 1, options);
        }
    }

    /// Lets the instances stop whose successors need nothing more. A full cluster would make no offer for them.
    pub(super) fn skip_needless_room(&mut self, context: &mut Context<Message>) {
        let fitting = self.awaiting_room().filter(|(service, task)| {
            let is_empty = |needed: TaskShape| needed.scalars.is_empty() && needed.ports.is_empty();
            self.difference(service, task).is_some_and(is_empty) && self.new_volumes_mib(service, task) == 0.0
        });
        let secured = fitting
            .map(|(_, task)| Surplus {
                launch: task.clone(),
                resources: Vec::new(),
            })
            .collect();
        self.confirm_room(context, secured);
    }

    pub(super) fn reserve_rooms(&self, unused: &mut UnusedOffers<'_>, decisions: &mut OfferDecisions) {
        for (service, task) in self.awaiting_room() {
            if self.role_of(service) == unused.role
                && let Some(change) = self.find_room(service, task, unused)
            {
                // If the update is given up before the task stops, an enlarged reservation shrinks again.
                let operations = change.operations.iter().filter(|_| !change.volume_set.obsolete);
                let resources = operations
                    .flat_map(|operation| &operation.reserve)
                    .flat_map(|reserve| reserve.resources.clone());
                decisions.secured.push(Surplus {
                    launch: task.clone(),
                    resources: resources.collect(),
                });
                if !change.operations.is_empty() {
                    unused.prepare(change, decisions);
                }
            }
        }
    }

    fn find_room(&self, service: &Service, task: &Launch, unused: &UnusedOffers<'_>) -> Option<VolumeChange> {
        let spec = &service.spec;
        let own = self.own_reservation(service, task);
        let reserve = |agent: &AgentMetadata, needed: &TaskShape| {
            let temporary = VolumeSet {
                role: Some(unused.role.to_owned()),
                exists: true,
                obsolete: true,
                obsolete_at_ms: Some(self.clock.now()),
                ..VolumeSet::new(&temporary_id(task), task.instance.clone(), agent.clone())
            };
            reserve_room(
                unused.of(&agent.agent_id)?,
                spec,
                needed,
                self.new_volumes_mib(service, task),
                own.unwrap_or(&temporary),
            )
        };
        let in_place = self
            .difference(service, task)
            .and_then(|needed| reserve(&task.agent, &needed));
        if in_place.is_some() || own.is_some() || spec.per_agent {
            return in_place;
        }

        let offers: Vec<Offer> = unused
            .undedicated(&[])
            .filter(|offer| self.is_preferred(offer))
            .collect();
        let index = [task.instance.index];
        let others = self.member_agents(service, &index);
        let placed =
            PlacementRound::new(&offers).decide(spec, &shape(spec), index, &others, self.has_instance_on(unused.role));
        reserve(&placed.first()?.agent, &shape(spec))
    }

    pub(super) fn confirm_room(&mut self, context: &mut Context<Message>, secured: Vec<Surplus>) {
        for room in secured {
            let instance = room.launch.instance.clone();
            let task_id = room.launch.task_id.clone();
            if !room.resources.is_empty() {
                self.surplus.insert(instance.clone(), room);
            }
            self.step(
                context,
                Input::RoomSecured {
                    service: instance.service,
                    task_id,
                },
            );
        }
    }

    /// Returns true for a temporary reservation whose old task has not stopped yet.
    pub(super) fn is_kept_for_successor(&self, reservation: &VolumeSet) -> bool {
        self.plan
            .services()
            .get(&reservation.instance.service)
            .is_some_and(|service| {
                let task = service
                    .slots
                    .get(&reservation.instance.index)
                    .and_then(|slot| slot.task.as_ref());
                task.is_some_and(|task| service.has_room_after(task) && reservation.id == temporary_id(task))
            })
    }
}

fn temporary_id(task: &Launch) -> String {
    format!("room-{}", task.task_id.replace('.', "-"))
}
