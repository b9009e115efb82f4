//! Placement of *missing* instances, which have no task, on offers.
//!
//! Instances with a *stable identity* keep their agent and ports over restarts, and are placed first. Stateless
//! instances get the resources that are not *dedicated* to (reserved for) a stable identity.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use proffer_proto::demand::{REQUEST, offered_request};
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::{Filters, Offer};
use proffer_sdk::offers::Placement;
use proffer_sdk::{Context, Offers};

use super::maintenance::Preference;
use super::restores::LaunchLabel;
use super::stable_placement::{PlacementWait, Preparation};
use super::surplus_reservations::Surplus;
use super::{Message, Services, task};
use crate::placement::{AgentMetadata, InstancePlacement, PlacementRound, reservation};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{InstanceId, Launch, LaunchedSidecar, ObservedState, ReadinessGates, Service, TaskUpdate};

/// The size limit of the tasks in the ACCEPT call for one agent. gRPC's default message limit is 4 MiB.
const LAUNCH_BYTES_MAX: usize = 3 << 20;

/// The size limit of the tasks that one service builds in one round, for all agents.
const ROUND_BYTES_MAX: usize = 32 << 20;

/// A placed instance that is ready to launch.
#[derive(Debug)]
pub(super) struct PlacedInstance {
    pub(super) placement: Placement,
    pub(super) task: task::Launchable,
    /// The approximate encoded size of the task.
    bytes: usize,
    pub(super) launch: Launch,
    /// The instance's persistent volumes, and the operations that reserve, create or grow them before the launch.
    pub(super) volumes: Option<(VolumeSet, Vec<Operation>)>,
}

/// The decisions for one set of offers.
#[derive(Debug, Default)]
pub(super) struct OfferDecisions {
    pub(super) placed: Vec<PlacedInstance>,
    /// True if placements were dropped to respect the call size limit.
    pub(super) is_truncated: bool,
    /// For each agent with unneeded volumes or reservations: its offers, and the operations that release them.
    pub(super) released: Vec<(Vec<proffer_proto::v1::OfferId>, Vec<Operation>)>,
    /// The instances whose surplus reservation is among them.
    pub(super) released_surplus: Vec<InstanceId>,
    /// The changes of volumes or reservations that come without a launch, and the offers that they use.
    pub(super) prepared: Vec<Preparation>,
    /// The new state of the wait for better agents, for each service that got or could have got a stable identity.
    pub(super) placement_waits: BTreeMap<String, PlacementWait>,
    /// True if a placement was postponed until a better agent is offered.
    pub(super) is_postponed: bool,
    /// The tasks whose successors have room once `prepared` is carried out.
    pub(super) secured: Vec<Surplus>,
}

impl OfferDecisions {
    /// Adds the instances that were built for a number of placements.
    fn add(&mut self, placements: usize, built: Vec<PlacedInstance>) {
        self.is_truncated |= built.len() < placements;
        self.placed.extend(built);
    }

    /// Drops an agent's placements beyond [`LAUNCH_BYTES_MAX`], but always keeps its first one.
    fn truncate_to_call_limit(mut self) -> Self {
        let mut by_agent: HashMap<String, usize> = HashMap::new();
        let before = self.placed.len();
        self.placed.retain(|placed| {
            let used_bytes = by_agent.entry(placed.placement.agent_id.value.clone()).or_default();
            *used_bytes += placed.bytes;
            *used_bytes <= LAUNCH_BYTES_MAX || *used_bytes == placed.bytes
        });
        self.is_truncated |= self.placed.len() < before;
        self
    }
}

impl Services {
    /// Places missing instances on the offers for their roles.
    pub(super) fn place(&self, framework_id: &str, offers: &Offers) -> OfferDecisions {
        let mut by_role: BTreeMap<&str, Vec<&Offer>> = BTreeMap::new();
        for offer in offers.iter() {
            let role = offer.allocation_info.as_ref().and_then(|info| info.role.as_deref());
            by_role.entry(role.unwrap_or(self.roles.own())).or_default().push(offer);
        }
        let mut decisions = OfferDecisions::default();
        let is_one_role = by_role.len() == 1;
        for (role, of_role) in by_role {
            match is_one_role {
                true => self.place_for_role(role, framework_id, offers, &mut decisions),
                false => self.place_for_role(
                    role,
                    framework_id,
                    &of_role.into_iter().cloned().collect::<Vec<_>>(),
                    &mut decisions,
                ),
            }
        }
        decisions.truncate_to_call_limit()
    }

    fn place_for_role(&self, role: &str, framework_id: &str, offers: &[Offer], decisions: &mut OfferDecisions) {
        let offers = &*self.without_foreign_ports(role, offers);
        // Fast path: no instance has or needs a stable identity, no offer has dedicated resources, and no offer is
        // from an agent to avoid (upcoming maintenance, or recently unresponsive).
        let is_plain =
            |offer: &Offer| self.is_preferred(offer) && !offer.resources.iter().any(reservation::is_dedicated);
        let has_identities = self.plan.volume_sets().all().next().is_some() || self.awaiting_room().next().is_some();
        if !has_identities && self.missing_in(role, /* stable */ true).next().is_none() && offers.iter().all(is_plain) {
            return self.place_stateless(role, offers, decisions, Preference::Preferred);
        }
        let (vacancies, mut ordinary): (Vec<Offer>, Vec<Offer>) = offers.iter().cloned().partition(|offer| {
            let service = offered_request(offer).and_then(|id| self.plan.services().get(id));
            service.is_some_and(|service| !service.has_stable_identity())
        });
        // A service that has just got a stable identity makes its reservations from the vacancies of its old instances.
        for offer in &mut ordinary {
            offer.attributes.retain(|attribute| attribute.name != REQUEST);
        }
        let unused = self.place_stable(role, framework_id, &ordinary, decisions);
        let mut remaining: Vec<Offer> = unused.undedicated(&vacancies).collect();
        for preference in [Preference::Preferred, Preference::Fallback, Preference::LastResort] {
            let offers = remaining.extract_if(.., |offer| self.preference(offer) == preference);
            self.place_stateless(role, &offers.collect::<Vec<_>>(), decisions, preference);
        }
    }

    /// Places instances without persistent volumes on offers that all have this preference.
    fn place_stateless(&self, role: &str, offers: &[Offer], decisions: &mut OfferDecisions, preference: Preference) {
        if offers.is_empty() {
            return;
        }
        let now = self.clock.now();
        let mut round = PlacementRound::new(&self.without_failed_ports(offers));
        // Per-agent instances come first, because they cannot go elsewhere.
        let missing = self.missing_in(role, false);
        let (per_agent, others): (Vec<_>, Vec<_>) = missing.partition(|(service, _)| service.spec.per_agent);
        for (service, indices) in per_agent {
            let assigned = |index| Some((index, service.assignment(index)?.agent_id.as_str()));
            let (spec, assigned) = (&service.spec, indices.into_iter().filter_map(assigned));
            let placements = round.decide_assigned(spec, &task::shape(spec), assigned);
            decisions.add(placements.len(), self.build_instances(service, placements));
        }
        for (service, mut indices) in others {
            // The plan does not have the launches on the better agents yet.
            let mut earlier: Vec<&Launch> = Vec::new();
            if preference != Preference::Preferred {
                let launches = decisions.placed.iter().map(|placed| &placed.launch);
                earlier.extend(launches.filter(|launch| launch.instance.service == service.spec.id));
                let placed: HashSet<u32> = earlier.iter().map(|launch| launch.instance.index).collect();
                indices.retain(|index| !placed.contains(index));
            }
            if preference == Preference::LastResort {
                let live_count = service.alive() as usize + earlier.len();
                indices.truncate((service.desired() as usize).saturating_sub(live_count));
            }
            let shape = task::shape(&service.spec);
            round.successors = indices[..service.successor_count(&indices)].iter().copied().collect();
            let placements = round.decide_avoiding(
                &service.spec,
                &shape,
                &indices,
                instance_agents(service).chain(earlier.into_iter().map(|launch| &launch.agent)),
                self.has_instance_on(role),
                |agent| self.plan.avoids(now, &service.spec.id, &agent.agent_id),
            );
            decisions.add(placements.len(), self.build_instances(service, placements));
        }
    }

    /// Records the ports of a failed instance, because another program may be using them.
    pub(super) fn record_failed_ports(&mut self, update: &TaskUpdate) {
        let instance = InstanceId::from_group_task_id(&update.task_id).filter(|_| update.state == ObservedState::Ended);
        let Some((instance, main)) = instance else { return };
        let slot = self.plan.slot_of(&instance, main).filter(|slot| !slot.is_terminating());
        if let Some(launch) = slot.and_then(|slot| slot.task.as_ref())
            && let Some(agent_id) = launch.agent_id()
        {
            self.failed_ports.record(self.clock.now(), agent_id, &launch.ports);
        }
    }

    /// Removes failed ports from the offers, except fixed ports that a service needs.
    fn without_failed_ports<'a>(&self, offers: &'a [Offer]) -> Cow<'a, [Offer]> {
        if self.failed_ports.is_empty() {
            return Cow::Borrowed(offers);
        }
        let wanted = self.missing().flat_map(|(service, _)| &service.spec.ports);
        let wanted: BTreeSet<u16> = wanted.map(|port| port.port).filter(|port| *port != 0).collect();
        let now = self.clock.now();
        let offers = offers
            .iter()
            .map(|offer| self.failed_ports.remove_from(now, offer, &wanted));
        Cow::Owned(offers.collect())
    }

    /// Returns a test for whether a service of this role has an instance on an agent, even a stopped one with volumes.
    pub(super) fn has_instance_on(&self, role: &str) -> impl Fn(&str, &AgentMetadata) -> bool {
        move |id, metadata| {
            let other = self.plan.services().get(id).filter(|other| self.role_of(other) == role);
            other.is_some_and(|other| {
                let kept = self.plan.volume_sets().of_service(id);
                let kept = kept.filter(|set| other.slots.contains_key(&set.instance.index));
                let mut agents = instance_agents(other).chain(kept.map(|set| &set.agent));
                agents.any(|agent| agent.agent_id == metadata.agent_id)
            })
        }
    }

    /// Builds the tasks for a service's placements. Instances of one round see each other as peers.
    pub(super) fn build_instances(&self, service: &Service, decisions: Vec<InstancePlacement>) -> Vec<PlacedInstance> {
        if decisions.is_empty() {
            return Vec::new();
        }
        let mut spec = self.with_pinned_images(service);
        if service.is_quorum_lost()
            && service
                .voters(self.plan.volume_sets())
                .empty
                .contains(&decisions[0].index)
        {
            spec.to_mut().env.insert("QUORUM_LOST".to_owned(), "true".to_owned());
        }
        if let Some(primary) = self.primary_of(service).filter(|_| service.spec.reports_primary()) {
            spec.to_mut()
                .env
                .insert("PRIMARY_INDEX".to_owned(), primary.to_string());
        }
        let spec = &*spec;
        let launches: Vec<_> = decisions
            .into_iter()
            .map(|decision| {
                let instance = InstanceId::new(&spec.id, decision.index);
                let launch = Launch {
                    task_id: task::fresh_id(&instance),
                    instance,
                    version: service.instance_version,
                    ports: task::ports(spec, &decision.placement),
                    agent: decision.agent,
                    gates: ReadinessGates::of(spec),
                    sidecars: LaunchedSidecar::all_of(spec),
                    addresses: Default::default(),
                };
                (decision.placement, launch)
            })
            .collect();
        let values = self.shared_values(service, &launches.iter().map(|(_, launch)| launch).collect::<Vec<_>>());
        // Tasks beyond the call size limit would be dropped, and could take gigabytes. One of them is built, so that
        // `truncate_to_call_limit` notices that there are more.
        let mut built: HashMap<&str, (usize, usize)> = HashMap::new();
        let mut round_bytes = 0;
        let checksum = service.spec.instance_checksum();
        let generated = self.seal_generated_values(service);
        let tasks: Vec<_> = launches
            .iter()
            .map(|(_, launch)| {
                let (count, total) = built.entry(&launch.agent.agent_id).or_default();
                if *count > 1 && *total > LAUNCH_BYTES_MAX || round_bytes > ROUND_BYTES_MAX {
                    return None;
                }
                let label = LaunchLabel::new(service, generated.clone(), checksum, launch);
                let ((task, bytes), addresses) = values.with_context(launch, |context| {
                    (
                        task::build(spec, context, &label),
                        service.references().held_by(context),
                    )
                });
                round_bytes += bytes;
                (*count, *total) = (*count + 1, *total + bytes);
                Some((task, bytes, addresses))
            })
            .collect();
        let joined = launches.into_iter().zip(tasks);
        joined
            .filter_map(|((placement, launch), built)| {
                let (task, bytes, addresses) = built?;
                Some(PlacedInstance {
                    placement,
                    task,
                    bytes,
                    launch: Launch { addresses, ..launch },
                    volumes: None,
                })
            })
            .collect()
    }

    /// Accepts offers with the decided operations.
    pub(super) fn accept(&mut self, context: &mut Context<Message>, decisions: OfferDecisions) {
        for (offers, operations) in decisions.released {
            tracing::info!(agent_offers = offers.len(), "releasing volumes or reservations");
            context.accept(offers, operations, no_filter());
        }
        if !decisions.released_surplus.is_empty() {
            self.surplus
                .retain(|instance, _| !decisions.released_surplus.contains(instance));
            self.state_demand(context);
        }
        for placed in decisions.placed {
            let (placement, task) = (placed.placement, placed.task);
            tracing::info!(
                            task_id = placed.launch.task_id,
            agent_id = placement.agent_id.value,
                            ports = ?placement.ports,
                            "instance launched"
                        );
            match placed.volumes {
                None => task.launch(context, placement),
                Some((_, mut operations)) => {
                    self.postpone_release(&placed.launch, &mut operations);
                    operations.extend(task.at(&placement));
                    context.accept(placement.offer_ids, operations, no_filter());
                }
            }
        }
    }

    /// The missing instances by service.
    pub(super) fn missing(&self) -> impl Iterator<Item = (&Service, Vec<u32>)> {
        let services = self.plan.active();
        let missing = services.map(|service| (service, service.launch_order(self.stepped_at)));
        missing.filter(|(_, indices)| !indices.is_empty())
    }

    /// The missing instances of one role's services whose instances have a `stable` identity, or of the others.
    pub(super) fn missing_in(&self, role: &str, stable: bool) -> impl Iterator<Item = (&Service, Vec<u32>)> {
        let services = self.plan.active();
        let of_role = services.filter(move |service| self.role_of(service) == role);
        let matching = of_role.filter(move |service| service.has_stable_identity() == stable);
        let missing = matching.map(|service| (service, service.launch_order(self.stepped_at)));
        missing.filter(|(_, indices)| !indices.is_empty())
    }

    pub(super) fn role_of<'a>(&'a self, service: &'a Service) -> &'a str {
        service.spec.role_or(self.roles.own())
    }
}

/// The agents of a service's instances.
fn instance_agents(service: &Service) -> impl Iterator<Item = &AgentMetadata> {
    let tasks = service.slots.values().filter_map(|slot| slot.task.as_ref());
    tasks.filter(|task| task.agent_id().is_some()).map(|task| &task.agent)
}

/// The filter that has the unused resources of an ACCEPT offered again at once.
pub(super) fn no_filter() -> Option<Filters> {
    Some(proffer_sdk::offers::filters(std::time::Duration::ZERO))
}
