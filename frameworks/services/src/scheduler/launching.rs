//! Placement of *missing* instances, which have no task, on offers. Also destroys obsolete persistent volumes when they
//! are offered.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::{Filters, Offer, OperationState, OperationStatus};
use proffer_sdk::offers::Placement;
use proffer_sdk::{Context, Offers, operations};

use super::{Message, Services, task};
use crate::placeholders::InstanceContext;
use crate::placement::{AgentMetadata, InstancePlacement, PlacementRound, volume_affinity};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{
    Input, InstanceId, Launch, LaunchedSidecar, ObservedState, PortAssignment, ReadinessGates, Service, TaskUpdate,
};
use crate::spec::ServiceSpec;

/// The size limit of the tasks in the ACCEPT call for one agent. gRPC's default message limit is 4 MiB.
const LAUNCH_BYTES_MAX: usize = 3 << 20;

/// The id prefix of operations that destroy volumes.
const DESTROY_PREFIX: &str = "destroy.";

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
    /// For each agent with obsolete volumes: its offers, and the operations that destroy the volumes.
    pub(super) destroyed: Vec<(Vec<proffer_proto::v1::OfferId>, Vec<Operation>)>,
}

impl OfferDecisions {
    /// Drops an agent's placements beyond [`LAUNCH_BYTES_MAX`], but always keeps its first one.
    fn truncate_to_call_limit(mut self) -> Self {
        let mut by_agent: HashMap<String, usize> = HashMap::new();
        let before = self.placed.len();
        self.placed.retain(|placed| {
            let used_bytes = by_agent.entry(placed.placement.agent_id.value.clone()).or_default();
            *used_bytes += placed.bytes;
            *used_bytes <= LAUNCH_BYTES_MAX || *used_bytes == placed.bytes
        });
        self.is_truncated = self.placed.len() < before;
        self
    }
}

impl Services {
    /// Places missing instances on the offers for their roles.
    pub(super) fn place(&self, offers: &Offers) -> OfferDecisions {
        let mut by_role: BTreeMap<&str, Vec<&Offer>> = BTreeMap::new();
        for offer in offers.iter() {
            let role = offer.allocation_info.as_ref().and_then(|info| info.role.as_deref());
            by_role.entry(role.unwrap_or(self.roles.own())).or_default().push(offer);
        }
        let mut decisions = OfferDecisions::default();
        let is_one_role = by_role.len() == 1;
        for (role, of_role) in by_role {
            match is_one_role {
                true => self.place_for_role(role, offers, &mut decisions),
                false => self.place_for_role(role, &of_role.into_iter().cloned().collect::<Vec<_>>(), &mut decisions),
            }
        }
        decisions.truncate_to_call_limit()
    }

    fn place_for_role(&self, role: &str, offers: &[Offer], decisions: &mut OfferDecisions) {
        let stateful = self.missing_in(role, true).next().is_some();
        let avoided = offers.iter().any(|offer| !self.is_preferred(offer));
        if !stateful && !avoided && self.plan.volume_sets().obsolete().next().is_none() {
            return self.place_stateless(role, offers, decisions, false);
        }
        let mut agents: BTreeMap<&str, Vec<&Offer>> = BTreeMap::new();
        for offer in offers {
            agents.entry(&offer.agent_id.value).or_default().push(offer);
        }
        self.destroy_obsolete_volumes(role, &mut agents, decisions);
        self.place_stateful(role, &mut agents, decisions);
        let remaining = agents.into_values().flatten().cloned();
        let (preferred, avoided): (Vec<Offer>, Vec<Offer>) = remaining.partition(|offer| self.is_preferred(offer));
        self.place_stateless(role, &preferred, decisions, false);
        self.place_stateless(role, &avoided, decisions, true);
    }

    /// Places instances without persistent volumes. `last_resort` is true if the offers come from agents with upcoming
    /// maintenance or agents that were recently unresponsive. Such offers are used only to reach the desired number of
    /// instances.
    fn place_stateless(&self, role: &str, offers: &[Offer], decisions: &mut OfferDecisions, last_resort: bool) {
        if offers.is_empty() {
            return;
        }
        let mut round = PlacementRound::new(&self.without_failed_ports(offers));
        for (service, mut indices) in self.missing_in(role, false) {
            if last_resort {
                let placed = decisions.placed.iter().map(|placed| &placed.launch.instance);
                let placed: HashSet<u32> = placed
                    .filter(|instance| instance.service == service.spec.id)
                    .map(|instance| instance.index)
                    .collect();
                indices.retain(|index| !placed.contains(index));
                let live_count = service.alive() as usize + placed.len();
                indices.truncate((service.desired() as usize).saturating_sub(live_count));
            }
            let shape = task::shape(&service.spec);
            let placements = round.decide(
                &service.spec,
                &shape,
                indices,
                instance_agents(service),
                self.has_instance_on(role),
            );
            decisions.placed.extend(build_instances(service, placements));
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

    /// Returns a test for whether a service of this role has an instance on an agent.
    fn has_instance_on(&self, role: &str) -> impl Fn(&str, &AgentMetadata) -> bool {
        move |id, machine| {
            let other = self.plan.services().get(id).filter(|other| self.role_of(other) == role);
            other.is_some_and(|other| instance_agents(other).any(|agent| agent.agent_id == machine.agent_id))
        }
    }

    fn destroy_obsolete_volumes(
        &self,
        role: &str,
        agents: &mut BTreeMap<&str, Vec<&Offer>>,
        decisions: &mut OfferDecisions,
    ) {
        let obsolete = self.plan.volume_sets().obsolete();
        for volume_set in obsolete.filter(|volume_set| volume_set.role_or(self.roles.own()) == role) {
            let Some(offers) = agents.get(volume_set.agent.agent_id.as_str()) else {
                continue;
            };
            let mut operations = volume_affinity::destroy_operations(offers, volume_set);
            let Some(last) = operations.pop() else { continue };
            let unique = uuid::Uuid::new_v4().simple().to_string();
            operations.push(operations::named(
                last,
                &format!("{DESTROY_PREFIX}{}.{unique}", volume_set.id),
            ));
            decisions.destroyed.push((volume_affinity::ids(offers), operations));
            agents.remove(volume_set.agent.agent_id.as_str());
        }
    }

    /// Places instances with persistent volumes: on the agent of their volumes, or on the best agent if they have none
    /// yet.
    fn place_stateful(&self, role: &str, agents: &mut BTreeMap<&str, Vec<&Offer>>, decisions: &mut OfferDecisions) {
        for (service, indices) in self.missing_in(role, true) {
            let spec = &service.spec;
            let shape = task::shape(spec);
            let mut new_instances = Vec::new();
            for index in indices {
                let instance = InstanceId::new(&spec.id, index);
                let Some(volume_set) = self.plan.volume_sets().of(&instance) else {
                    new_instances.push(instance);
                    continue;
                };
                let offers = agents.get(volume_set.agent.agent_id.as_str());
                let with_volumes = offers.and_then(|offers| {
                    volume_affinity::place_with_volumes(offers, spec, &shape, &instance, Some(volume_set), role)
                });
                match with_volumes {
                    Some(volumes) => {
                        agents.remove(volume_set.agent.agent_id.as_str());
                        decisions.placed.extend(launch_with_volumes(service, index, volumes));
                    }
                    None if volume_set.exists => {}
                    None => new_instances.push(instance),
                }
            }
            self.place_without_volumes(service, new_instances, agents, decisions);
        }
    }

    /// Places instances that have no volumes yet, at most one on each agent.
    fn place_without_volumes(
        &self,
        service: &Service,
        new_instances: Vec<InstanceId>,
        agents: &mut BTreeMap<&str, Vec<&Offer>>,
        decisions: &mut OfferDecisions,
    ) {
        let (spec, role) = (&service.spec, self.role_of(service));
        let volumes_mib = spec.volumes.iter().filter_map(|volume| volume.persistent_mib()).sum();
        let shape = task::shape(spec);
        let total_shape = volume_affinity::shape_with(&shape, volumes_mib);
        let mut in_use: Vec<AgentMetadata> = instance_agents(service).cloned().collect();
        for instance in new_instances {
            let all: Vec<&Offer> = agents.values().flatten().copied().collect();
            let (preferred, avoided): (Vec<&Offer>, Vec<&Offer>) =
                all.into_iter().partition(|offer| self.is_preferred(offer));
            let decision = [preferred, avoided].into_iter().find_map(|offers| {
                let offers = volume_affinity::without_reserved_disk(&offers);
                let decided = PlacementRound::new(&offers).decide(
                    spec,
                    &total_shape,
                    [instance.index],
                    &in_use,
                    self.has_instance_on(role),
                );
                decided.into_iter().next()
            });
            let Some(decision) = decision else {
                return;
            };
            let agent = decision.agent.agent_id.as_str();
            let with_volumes = agents
                .get(agent)
                .and_then(|offers| volume_affinity::place_with_volumes(offers, spec, &shape, &instance, None, role));
            agents.remove(agent);
            if let Some(volumes) = with_volumes {
                decisions
                    .placed
                    .extend(launch_with_volumes(service, instance.index, volumes));
            }
            in_use.push(decision.agent);
        }
    }

    /// Accepts offers with the decided operations.
    pub(super) fn accept(&mut self, context: &mut Context<Message>, decisions: OfferDecisions) {
        let no_filter = || {
            Some(Filters {
                refuse_seconds: Some(0.0),
            })
        };
        for (offers, operations) in decisions.destroyed {
            tracing::info!(agent_offers = offers.len(), "destroying persistent volumes");
            context.accept(offers, operations, no_filter());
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
                    operations.extend(task.at(&placement));
                    context.accept(placement.offer_ids, operations, no_filter());
                }
            }
        }
    }

    /// Handles the status of an operation that destroys volumes.
    pub(super) fn forget_destroyed(&mut self, context: &mut Context<Message>, status: &OperationStatus) {
        let id = status.operation_id.as_ref().map(|id| id.value.as_str());
        let Some((volume_set, _)) = id.and_then(|id| id.strip_prefix(DESTROY_PREFIX)?.split_once('.')) else {
            return;
        };
        match status.state() {
            OperationState::OperationFinished => self.step(context, Input::Destroyed(volume_set.to_owned())),
            state => tracing::warn!(
                home = volume_set,
                state = state.as_str_name(),
                message = status.message(),
                "failed to destroy volumes"
            ),
        }
    }

    /// The missing instances by service.
    pub(super) fn missing(&self) -> impl Iterator<Item = (&Service, Vec<u32>)> {
        let services = self.plan.services().values();
        let missing = services.map(|service| (service, service.missing(self.stepped_at).collect::<Vec<_>>()));
        missing.filter(|(_, indices)| !indices.is_empty())
    }

    /// The missing instances of one role's services that have persistent volumes (`stateful`), or of those that have none.
    fn missing_in(&self, role: &str, stateful: bool) -> impl Iterator<Item = (&Service, Vec<u32>)> {
        let services = self.plan.services().values();
        let of_role = services.filter(move |service| self.role_of(service) == role);
        let matching = of_role.filter(move |service| service.spec.is_stateful() == stateful);
        let missing = matching.map(|service| (service, service.missing(self.stepped_at).collect::<Vec<_>>()));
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

/// Builds the task of an instance with persistent volumes.
fn launch_with_volumes(
    service: &Service,
    index: u32,
    volumes: volume_affinity::VolumePlacement,
) -> Option<PlacedInstance> {
    let decision = InstancePlacement {
        index,
        placement: volumes.placement,
        agent: volumes.volume_set.agent.clone(),
    };
    let mut placed = build_instances(service, vec![decision]);
    let mut instance = placed.pop()?;
    instance.volumes = Some((volumes.volume_set, volumes.operations));
    Some(instance)
}

/// Pins the image to the digest that instances of this version have used, because the tag may have moved.
fn with_pinned_image(service: &Service) -> Cow<'_, ServiceSpec> {
    let spec = &service.spec;
    let digest = { service.slots.values() }.find_map(|slot| slot.image_of(service.instance_version));
    match (&spec.image, digest) {
        (Some(image), Some(digest)) if !image.contains('@') => {
            let image = Some(format!("{image}@{digest}"));
            Cow::Owned(ServiceSpec { image, ..spec.clone() })
        }
        _ => Cow::Borrowed(spec),
    }
}

/// Builds the tasks for a service's placements. Instances of one round see each other as peers.
fn build_instances(service: &Service, decisions: Vec<InstancePlacement>) -> Vec<PlacedInstance> {
    let spec = &*with_pinned_image(service);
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
            };
            (decision.placement, launch)
        })
        .collect();
    let new_instances: HashSet<u32> = launches.iter().map(|(_, launch)| launch.instance.index).collect();
    let others = service
        .slots
        .iter()
        .filter(|(index, _)| {
            !new_instances.contains(index) && new_instances.iter().all(|other| Service::same_side(*other, **index))
        })
        .filter_map(|(index, slot)| Some((*index, slot.task.as_ref()?)));
    let new_instances = launches.iter().map(|(_, launch)| (launch.instance.index, launch));
    let peers: BTreeMap<u32, &Launch> = others.chain(new_instances).collect();
    let peers: Vec<(u32, &str, &[PortAssignment])> = peers
        .into_iter()
        .map(|(index, peer)| (index, peer.agent.hostname.as_str(), peer.ports.as_slice()))
        .collect();
    // Tasks beyond the call size limit would be dropped, and could take gigabytes. One of them is built, so that
    // `truncate_to_call_limit` notices that there are more.
    let mut built: HashMap<&str, (usize, usize)> = HashMap::new();
    let tasks: Vec<_> = launches
        .iter()
        .map(|(_, launch)| {
            let (count, total) = built.entry(&launch.agent.agent_id).or_default();
            if *count > 1 && *total > LAUNCH_BYTES_MAX {
                return None;
            }
            let context = InstanceContext {
                service: &spec.id,
                version: service.version,
                task: &launch.task_id,
                instance: Service::number(launch.instance.index),
                instances: spec.instances,
                agent: &launch.agent,
                ports: &launch.ports,
                peers: &peers,
                generated: &BTreeMap::new(),
                addresses: &BTreeMap::new(),
            };
            let (task, bytes) = task::build(spec, &context);
            (*count, *total) = (*count + 1, *total + bytes);
            Some((task, bytes))
        })
        .collect();
    let joined = launches.into_iter().zip(tasks);
    joined
        .filter_map(|((placement, launch), built)| {
            let (task, bytes) = built?;
            Some(PlacedInstance {
                placement,
                task,
                bytes,
                launch,
                volumes: None,
            })
        })
        .collect()
}
