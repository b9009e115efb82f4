//! Placement of instances with a *stable identity*, which keep their host and ports over restarts. These are the
//! instances with persistent volumes, and the members of a service that uses `{{members}}`. The module also destroys
//! their volumes and releases their reservations.
//!
//! A service whose templates list its members is placed in three steps, each on new offers:
//! 1. Each member's volumes and reservation are requested.
//! 2. An offer with those volumes and that reservation confirms the member's host and ports.
//! 3. Once all members are confirmed, they are launched.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1::{Offer, OfferId, OperationState, OperationStatus};
use proffer_sdk::offers::Placement;
use proffer_sdk::{Context, Offers, operations};

use super::launching::{OfferDecisions, no_filter};
use super::{Message, Services, task};
use crate::inventory::AgentState;
use crate::placement::reservation::{self, AgentOffers};
use crate::placement::volume_affinity::{self, VolumeChange};
use crate::placement::{AgentMetadata, AgentSelector, InstancePlacement, PlacementRound};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{Input, InstanceId, Millis, Service};

/// The id prefix of operations that destroy volumes.
const DESTROY_PREFIX: &str = "destroy.";

/// The timeout for an offer that confirms a placement. After it the operations count as lost.
const CONFIRMATION_TIMEOUT: Millis = 5_000;

/// The maximum time that the placement of a replacement waits for the old volumes to be destroyed.
const VOLUME_DESTROY_TIMEOUT: Millis = 30_000;

/// The maximum time that a placement waits for the offer of a better agent, which may have no room.
const BEST_AGENT_TIMEOUT: Millis = 5_000;

/// The offer filter during that wait.
const BEST_AGENT_FILTER: Duration = Duration::from_millis(200);

static NO_PORTS: BTreeSet<u16> = BTreeSet::new();

/// A change of volumes or reservations without a launch, and the offers that it uses.
pub(super) type Preparation = (Vec<OfferId>, VolumeChange);

/// A service's wait for the offer of an agent that its preferences rank higher than the offered ones.
#[derive(Clone, Debug, Default)]
pub(super) struct PlacementWait {
    /// The start of the next instance's wait.
    since: Option<Millis>,
    /// The agents for which an instance has waited in vain. Later instances do not wait for them.
    timed_out: BTreeSet<String>,
}

/// The offers for one role that no decision has used yet, by agent.
#[derive(Debug)]
pub(super) struct UnusedOffers<'a> {
    pub(super) role: &'a str,
    framework_id: &'a str,
    by_agent: BTreeMap<&'a str, Vec<&'a Offer>>,
    /// The ports that belong to instances with a stable identity, by agent.
    held_ports: BTreeMap<&'a str, BTreeSet<u16>>,
    /// The services for which this round destroys the volumes of a recently replaced instance.
    services_destroying_volumes: BTreeSet<String>,
    /// True if the inventory has the volumes of all agents, including each one that made an offer.
    knows_all_volumes: bool,
}

impl UnusedOffers<'_> {
    pub(super) fn of(&self, agent_id: &str) -> Option<AgentOffers<'_>> {
        Some(AgentOffers {
            offers: self.by_agent.get(agent_id)?,
            role: self.role,
            framework_id: self.framework_id,
            held_ports: self.held_ports.get(agent_id).unwrap_or(&NO_PORTS),
        })
    }

    /// Marks an agent's offers as used, and returns their ids.
    fn take(&mut self, agent_id: &str) -> Vec<OfferId> {
        volume_affinity::ids(&self.by_agent.remove(agent_id).unwrap_or_default())
    }

    /// The offers and some `further` ones, minus the reservations and ports that are dedicated to instances with a stable
    /// identity.
    pub(super) fn undedicated<'a>(&'a self, further: &'a [Offer]) -> impl Iterator<Item = Offer> {
        self.by_agent.values().flatten().copied().chain(further).map(|offer| {
            let held_ports = self.held_ports.get(offer.agent_id.value.as_str()).unwrap_or(&NO_PORTS);
            reservation::without_dedicated(offer, held_ports)
        })
    }

    pub(super) fn prepare(&mut self, change: VolumeChange, decisions: &mut OfferDecisions) {
        self.prepare_on(&change.volume_set.agent.agent_id.clone(), change, decisions);
    }

    fn prepare_on(&mut self, agent_id: &str, change: VolumeChange, decisions: &mut OfferDecisions) {
        let offer_ids = match change.operations.is_empty() {
            true => Vec::new(),
            false => self.take(agent_id),
        };
        decisions.prepared.push((offer_ids, change));
    }
}

impl OfferDecisions {
    /// The volume sets that these decisions create or change.
    fn volume_sets(&self) -> impl Iterator<Item = &VolumeSet> {
        let launched = self
            .placed
            .iter()
            .filter_map(|placed| Some(&placed.volumes.as_ref()?.0));
        launched.chain(self.prepared.iter().map(|(_, change)| &change.volume_set))
    }

    fn places_on(&self, service: &str, agent: &AgentMetadata) -> bool {
        let mut all = self.volume_sets();
        all.any(|set| set.instance.service == service && set.agent.agent_id == agent.agent_id)
    }
}

/// The random part of the id of a volume set.
pub(super) fn random_suffix() -> u16 {
    uuid::Uuid::new_v4().as_u128() as u16
}

impl Services {
    /// Makes the decisions about volumes and reservations, and returns the offers that remain.
    pub(super) fn place_stable<'a>(
        &'a self,
        role: &'a str,
        framework_id: &'a str,
        offers: &'a [Offer],
        decisions: &mut OfferDecisions,
    ) -> UnusedOffers<'a> {
        let mut unused = UnusedOffers {
            role,
            framework_id,
            by_agent: BTreeMap::new(),
            held_ports: BTreeMap::new(),
            services_destroying_volumes: BTreeSet::new(),
            knows_all_volumes: self.inventory.as_ref().is_some_and(|inventory| {
                let is_listed = |offer: &Offer| inventory.state(&offer.agent_id.value) == Some(AgentState::Active);
                inventory.is_complete() && offers.iter().all(is_listed)
            }),
        };
        for offer in offers {
            unused.by_agent.entry(&offer.agent_id.value).or_default().push(offer);
        }
        for volume_set in self.identities() {
            let held = unused.held_ports.entry(&volume_set.agent.agent_id).or_default();
            held.extend(volume_set.ports.iter().map(|port| port.port));
        }
        self.destroy_obsolete_volumes(&mut unused, decisions);
        self.release_leftovers(&mut unused, decisions);
        for (service, indices) in self.missing_in(role, true) {
            self.place_members(service, indices.into_iter().collect(), &mut unused, decisions);
        }
        self.reserve_rooms(&mut unused, decisions);
        self.change_volumes(&mut unused, decisions);
        self.release_surplus(&mut unused, decisions);
        unused
    }

    /// The volume sets that keep their reservation: all but those of services that an update has made stateless.
    fn identities(&self) -> impl Iterator<Item = &VolumeSet> {
        let active = self.plan.volume_sets().all().filter(|volume_set| {
            let service = self.plan.services().get(&volume_set.instance.service);
            !volume_set.obsolete && service.is_none_or(Service::has_stable_identity)
        });
        active.flat_map(|volume_set| std::iter::once(volume_set).chain(volume_set.move_target.as_deref()))
    }

    fn destroy_obsolete_volumes(&self, unused: &mut UnusedOffers<'_>, decisions: &mut OfferDecisions) {
        for volume_set in self
            .plan
            .volume_sets()
            .obsolete()
            .filter(|set| !self.is_kept_for_successor(set))
        {
            let agent = unused.of(&volume_set.agent.agent_id);
            let Some(agent) = agent.filter(|agent| agent.role == volume_set.role_or(self.roles.own())) else {
                continue;
            };
            let mut operations = volume_affinity::destroy_operations(agent, volume_set);
            let Some(last) = operations.pop() else { continue };
            let unique = uuid::Uuid::new_v4().simple().to_string();
            let id = format!("{DESTROY_PREFIX}{}.{unique}", volume_set.id);
            operations.push(operations::named(last, &id));
            if volume_set
                .obsolete_at_ms
                .is_some_and(|at| self.clock.now() < at + VOLUME_DESTROY_TIMEOUT)
            {
                unused
                    .services_destroying_volumes
                    .insert(volume_set.instance.service.clone());
            }
            decisions
                .released
                .push((unused.take(&volume_set.agent.agent_id), operations));
        }
    }

    /// Releases reservations that no instance needs, such as those of a sidecar that outlived the volumes. Those of
    /// volumes without a record stay, so that a service that adopts the volumes gets the same ports.
    fn release_leftovers(&self, unused: &mut UnusedOffers<'_>, decisions: &mut OfferDecisions) {
        let rooms = self
            .plan
            .volume_sets()
            .obsolete()
            .filter(|set| self.is_kept_for_successor(set));
        let needed: BTreeSet<String> = self.identities().chain(rooms).map(VolumeSet::reservation_id).collect();
        let recorded: BTreeSet<String> = self.plan.volume_sets().all().map(VolumeSet::reservation_id).collect();
        for agent_id in unused.by_agent.keys().copied().collect::<Vec<_>>() {
            let resources = unused.by_agent[agent_id].iter().flat_map(|offer| &offer.resources);
            let prefixes = resources.filter_map(|resource| Some(operations::volume_id(resource)?.rsplit_once('.')?.0));
            let unrecorded: BTreeSet<&str> = prefixes.filter(|id| !recorded.contains(*id)).collect();
            let agent = unused.of(agent_id);
            let leftovers =
                agent.map(|agent| agent.reservations(|id| !needed.contains(id) && !unrecorded.contains(id)));
            if let Some(operation) = leftovers.and_then(reservation::release) {
                decisions.released.push((unused.take(agent_id), vec![operation]));
            }
        }
    }

    fn release_surplus(&self, unused: &mut UnusedOffers<'_>, decisions: &mut OfferDecisions) {
        let parse = |resources: &[_]| Resources::from_wire(resources).unwrap_or_default();
        for (_, surplus) in self.releasable_surplus() {
            let agent_id = &surplus.launch.agent.agent_id;
            let offered = unused.of(agent_id).map(|agent| agent.reservations(|_| true));
            if offered.is_some_and(|offered| parse(&offered).contains(&parse(&surplus.resources))) {
                let operation = operations::unreserve(surplus.resources.clone());
                decisions.released.push((unused.take(agent_id), vec![operation]));
                decisions.released_surplus.push(surplus.launch.instance.clone());
            }
        }
    }

    /// Launches the `missing` instances that may start, and places the members that they wait for.
    fn place_members(
        &self,
        service: &Service,
        missing: BTreeSet<u32>,
        unused: &mut UnusedOffers<'_>,
        decisions: &mut OfferDecisions,
    ) {
        let (spec, now) = (&service.spec, self.clock.now());
        let shape = task::shape(spec);
        let mut indices = missing.clone();
        indices.extend(
            service
                .member_indices()
                .take_while(|_| service.places_all_before_launch()),
        );
        let mut unplaced = Vec::new();
        for index in indices.into_iter().filter(|index| self.trusts_record(service, *index)) {
            let Some(stored) = self.plan.volume_sets().of(&InstanceId::new(&spec.id, index)) else {
                unplaced.extend((!service.has_task(index)).then_some(index));
                continue;
            };
            let agent = unused.of(&stored.agent.agent_id);
            let starts = missing.contains(&index) && service.awaited_members(Some(stored)).is_empty();
            if !starts && (stored.exists || service.has_task(index)) {
                let needs_ports = service.references().members && stored.missing_ports(spec).next().is_some();
                let agent = agent.filter(|_| needs_ports);
                if let Some(change) = agent.and_then(|agent| volume_affinity::add_ports(agent, spec, stored)) {
                    unused.prepare(change, decisions);
                }
                continue;
            }
            // An agent may ignore, or grant, what exceeds its published bounds.
            let allows = |offer: &Offer| {
                spec.containers()
                    .all(|options| options.obstacle(Some(unused.role), &offer.attributes).is_none())
            };
            let agent = agent.filter(|agent| agent.offers.iter().copied().all(allows));
            let is_recent = stored.placed_at_ms.is_some_and(|at| now < at + CONFIRMATION_TIMEOUT);
            match agent.and_then(|agent| volume_affinity::place(agent, spec, &shape, stored)) {
                Some(placed) if starts => self.launch_member(service, placed, unused, decisions),
                Some((mut change, _)) if change.operations.is_empty() => {
                    change.volume_set.exists = true;
                    unused.prepare(change, decisions);
                }
                _ if stored.exists || is_recent => {}
                Some((change, _)) => self.request_placement(change, unused, decisions),
                None => unplaced.push(index),
            }
        }
        // The freed agent is offered again at once. Until then, a replacement might land on another member's agent.
        let is_destroying = unused.services_destroying_volumes.contains(&spec.id);
        if !is_destroying && (unused.knows_all_volumes || !spec.is_stateful()) {
            self.place_new_members(service, unplaced, unused, decisions);
        }
    }

    /// Chooses agents for instances that have none yet, at most one instance for each agent.
    fn place_new_members(
        &self,
        service: &Service,
        indices: Vec<u32>,
        unused: &mut UnusedOffers<'_>,
        decisions: &mut OfferDecisions,
    ) {
        let spec = &service.spec;
        let shape = task::shape(spec);
        let total_shape = volume_affinity::shape_with(&shape, spec.persistent_volumes().map(|(_, size)| size).sum());
        let mut in_use = self.member_agents(service, &indices);
        let mut wait = self.placement_waits.get(&spec.id).cloned().unwrap_or_default();
        for index in indices {
            // An instance without volumes would be moved off a draining agent at once.
            let stays = |offer: &Offer| spec.is_stateful() || !self.plan.draining().contains(&offer.agent_id.value);
            let offers = unused.undedicated(&[]).filter(stays);
            let (preferred, avoided): (Vec<Offer>, Vec<Offer>) = offers
                .map(volume_affinity::without_reserved_disk)
                .partition(|offer| self.is_preferred(offer));
            let had_instance_on = self.has_instance_on(unused.role);
            let has_instance_on =
                |id: &str, agent: &AgentMetadata| had_instance_on(id, agent) || decisions.places_on(id, agent);
            let decision = [preferred, avoided].into_iter().find_map(|offers| {
                PlacementRound::new(&offers)
                    .decide(spec, &total_shape, [index], &in_use, has_instance_on)
                    .pop()
            });
            let Some(decision) = decision else { break };
            let (now, instance) = (self.clock.now(), InstanceId::new(&spec.id, index));
            let better = self.better_agents(service, &decision.agent, &in_use, &wait.timed_out, has_instance_on);
            if !better.is_empty() && now < *wait.since.get_or_insert(now) + BEST_AGENT_TIMEOUT {
                decisions.is_postponed = true;
                break;
            }
            wait.timed_out.extend(better);
            wait.since = None;
            let id = self
                .plan
                .volume_sets()
                .next_generation(now, &instance)
                .id(random_suffix());
            let volume_set = VolumeSet {
                is_unused: true,
                is_empty: service.is_replicated(),
                ..VolumeSet::new(&id, instance, decision.agent.clone())
            };
            let agent = unused.of(&decision.agent.agent_id);
            match agent.and_then(|agent| volume_affinity::place(agent, spec, &shape, &volume_set)) {
                Some((change, _)) if service.places_all_before_launch() => {
                    self.request_placement(change, unused, decisions)
                }
                Some(placed) => self.launch_member(service, placed, unused, decisions),
                None => {}
            }
            unused.take(&decision.agent.agent_id);
            in_use.push(decision.agent);
        }
        decisions.placement_waits.insert(spec.id.clone(), wait);
    }

    /// The ids of the agents that the service's preferences rank higher. Such an agent may be missing from the offers
    /// only for a moment, because another instance has just used its offer, whereas volumes stay where they are placed.
    fn better_agents(
        &self,
        service: &Service,
        chosen: &AgentMetadata,
        in_use: &[AgentMetadata],
        ignored: &BTreeSet<String>,
        has_instance_on: impl Fn(&str, &AgentMetadata) -> bool,
    ) -> Vec<String> {
        let others = self.inventory.iter().flat_map(|inventory| inventory.active_agents());
        let others = others.filter(|agent| agent.agent_id != chosen.agent_id && !ignored.contains(&agent.agent_id));
        let agents: Vec<AgentMetadata> = std::iter::once(chosen).chain(others).cloned().collect();
        // With equal capacities, the first agent wins a tie.
        let mut selector = AgentSelector::new(&service.spec, &agents, vec![0; agents.len()], in_use, has_instance_on);
        let better = std::iter::from_fn(|| {
            let best = selector.best().filter(|best| *best > 0)?;
            selector.exclude(best);
            Some(agents[best].agent_id.clone())
        });
        better.collect()
    }

    /// Starts or stops the waits for the offers of better agents.
    pub(super) fn await_best_agents(
        &mut self,
        context: &mut Context<Message>,
        offers: &mut Offers,
        decisions: &mut OfferDecisions,
    ) {
        for (service, wait) in std::mem::take(&mut decisions.placement_waits) {
            let since = wait.since;
            let previous = self.placement_waits.insert(service, wait);
            if since.is_some() && since != previous.and_then(|previous| previous.since) {
                self.request_offers(context);
            }
        }
        if decisions.is_postponed {
            offers.refuse_for(BEST_AGENT_FILTER);
        }
    }

    /// Forgets the waits and the inventory once no service needs them, so that later placements do not use old ones.
    pub(super) fn expire_placement_state(&mut self) {
        let services = self.plan.services();
        let is_missing = |service: &Service| service.missing(self.stepped_at).next().is_some();
        self.placement_waits
            .retain(|id, _| services.get(id).is_some_and(is_missing));
        self.inventory
            .take_if(|_| !services.values().any(|service| service.spec.is_stateful()));
    }

    /// The agents of a service's instances other than `unplaced`, including those that have no task at present.
    pub(super) fn member_agents(&self, service: &Service, unplaced: &[u32]) -> Vec<AgentMetadata> {
        let unplaced: BTreeSet<&u32> = unplaced.iter().collect();
        let slots = service.slots.iter().filter(|(index, _)| !unplaced.contains(index));
        let agents = slots.filter_map(|(index, slot)| {
            let volume_set = self.plan.volume_sets().of(&InstanceId::new(&service.spec.id, *index));
            let of_task = slot.task.as_ref().map(|task| &task.agent);
            of_task.or(volume_set.map(|volume_set| &volume_set.agent)).cloned()
        });
        agents.collect()
    }

    fn request_placement(
        &self,
        mut change: VolumeChange,
        unused: &mut UnusedOffers<'_>,
        decisions: &mut OfferDecisions,
    ) {
        change.volume_set.placed_at_ms = Some(self.clock.now());
        unused.prepare(change, decisions);
    }

    fn launch_member(
        &self,
        service: &Service,
        (mut change, placement): (VolumeChange, Placement),
        unused: &mut UnusedOffers<'_>,
        decisions: &mut OfferDecisions,
    ) {
        let volume_set = &mut change.volume_set;
        volume_set.placed_at_ms = None;
        volume_set.is_unused = false;
        volume_set.member_list = service.member_list_digest(self.plan.volume_sets());
        unused.take(&volume_set.agent.agent_id);
        let decision = InstancePlacement {
            index: volume_set.instance.index,
            placement,
            agent: volume_set.agent.clone(),
        };
        if let Some(mut placed) = self.build_instances(service, vec![decision]).pop() {
            placed.volumes = Some((change.volume_set, change.operations));
            decisions.placed.push(placed);
        }
    }

    /// Grows volumes, and creates the targets of moves.
    fn change_volumes(&self, unused: &mut UnusedOffers<'_>, decisions: &mut OfferDecisions) {
        for stored in self.plan.volume_sets().changing() {
            let agent_id = &stored.move_target.as_deref().unwrap_or(stored).agent.agent_id;
            let is_changed = decisions.volume_sets().any(|volume_set| volume_set.id == stored.id);
            if let Some(service) = self
                .plan
                .services()
                .get(&stored.instance.service)
                .filter(|_| !is_changed)
                && self.role_of(service) == unused.role
                && let Some(agent) = unused.of(agent_id)
                && let Some(change) = match stored.move_target {
                    Some(_) => volume_affinity::prepare_move(agent, &service.spec, &task::shape(&service.spec), stored),
                    None => volume_affinity::grow_in_use(agent, &service.spec, stored),
                }
            {
                unused.prepare_on(agent_id, change, decisions);
            }
        }
    }

    /// Stores and requests the changes that have no launch. The next step needs new offers, so none are filtered.
    pub(super) async fn prepare(
        &mut self,
        context: &mut Context<Message>,
        offers: &mut Offers,
        decisions: &mut OfferDecisions,
    ) {
        let all = std::mem::take(&mut decisions.prepared);
        let secured = std::mem::take(&mut decisions.secured);
        if all.is_empty() && secured.is_empty() {
            return;
        }
        for (offer_ids, change) in all {
            if let Err(error) = self.store.save_volume_set(&change.volume_set).await {
                if !error.is_fenced() {
                    let error = &error as &dyn std::error::Error;
                    tracing::error!(error, "failed to store the placement of an instance; retrying");
                }
                return;
            }
            if !change.operations.is_empty() {
                context.accept(offer_ids, change.operations, no_filter());
            }
            self.step(context, Input::VolumeSet(Box::new(change.volume_set)));
        }
        self.confirm_room(context, secured);
        offers.refuse_for(Duration::ZERO);
        self.request_offers(context);
    }

    /// Handles the status of an operation that destroys volumes.
    pub(super) fn forget_destroyed(&mut self, context: &mut Context<Message>, status: &OperationStatus) {
        let id = status.operation_id.as_ref().map(|id| id.value.as_str());
        let Some((volume_set, _)) = id.and_then(|id| id.strip_prefix(DESTROY_PREFIX)?.split_once('.')) else {
            return;
        };
        match status.state() {
            OperationState::OperationFinished => {
                // Until the next poll, the target of a cancelled move would look like a second copy of the data.
                if let Some(inventory) = &mut self.inventory {
                    Arc::make_mut(inventory).forget(volume_set);
                }
                self.step(context, Input::Destroyed(volume_set.to_owned()));
            }
            state => tracing::warn!(
                volume_set,
                state = state.as_str_name(),
                message = status.message(),
                "failed to destroy the persistent volumes of an instance"
            ),
        }
    }
}
