//! Placeholders that refer to other instances and services: their values, and launches that wait for those values.
//!
//! `{{service.NAME.PORT}}` resolves within the service's role. A service of another role resolves only with a
//! [link](super::links). Otherwise the target appears not to exist.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proffer_sdk::Context;

use super::{Message, Services};
use crate::catalogue::{ServiceStatus, State};
use crate::generated::GeneratedValues;
use crate::placeholders::{InstanceContext, Member, SERVICE_ADDRESSES_MAX, ServiceAddresses, ServicePort};
use crate::plan::{Input, InstanceId, Launch, PortAssignment, Service, Slot};

/// The maximum number of unplaced instances that are listed in the reason why a launch waits.
const LISTED_INSTANCES_MAX: usize = 5;

const NOT_VISIBLE: &str = "that service does not exist, or is not visible to the waiting service";

/// The values that the templates of all instances of a service share.
#[derive(Debug)]
pub(super) struct SharedValues<'a> {
    scheduler: &'a Services,
    service: &'a Service,
    peers: Vec<Member<'a>>,
    generated: GeneratedValues,
    addresses: ServiceAddresses,
    volume_counts: BTreeMap<String, usize>,
}

impl SharedValues<'_> {
    /// Calls `expand` with the values of one instance. Each call issues new certificates, so one call must expand all
    /// fields of a launch.
    pub(super) fn with_context<T>(&self, launch: &Launch, expand: impl FnOnce(&InstanceContext<'_>) -> T) -> T {
        let subject = || self.scheduler.certificate_subject(self.service, launch);
        let generated = self.generated.for_instance(&self.service.spec.generated, subject);
        expand(&InstanceContext {
            service: &self.service.spec.id,
            version: self.service.version,
            task: &launch.task_id,
            instance: Service::ordinal(launch.instance.index),
            instances: self.service.spec.instances,
            agent: &launch.agent,
            ports: &launch.ports,
            peers: &self.peers,
            generated: &generated,
            addresses: &self.addresses,
            volume_counts: &self.volume_counts,
        })
    }
}

impl Services {
    /// The template values for new or running `launches`, which see each other as peers. In a blue-green update, they
    /// must all be on the same side.
    pub(super) fn shared_values<'a>(&'a self, service: &'a Service, launches: &[&'a Launch]) -> SharedValues<'a> {
        let references = service.references();
        let peers = match service.has_stable_identity() {
            _ if !references.members && !references.peers => Vec::new(),
            true => service.member_list(self.plan.volume_sets()),
            false => stateless_peers(service, launches),
        };
        let addresses = references.services.iter().filter_map(|named| {
            let target = self.resolve(service, named).ok()?;
            Some((named.clone(), self.addresses(target, named)))
        });
        let volume_counts = references.volumes.iter().map(|other| {
            let sets = self.plan.volume_sets().of_service(other);
            let of_role = sets.filter(|set| set.role_or(self.roles.own()) == self.role_of(service));
            (other.clone(), of_role.filter(|set| set.has_data()).count())
        });
        SharedValues {
            scheduler: self,
            service,
            peers,
            generated: self.generated_values(&service.spec.id),
            addresses: addresses.collect(),
            volume_counts: volume_counts.collect(),
        }
    }

    /// Finds the service behind an address, or returns why the address does not exist.
    pub(super) fn resolve(&self, service: &Service, named: &ServicePort) -> Result<&Service, &'static str> {
        let versions = self.versions.get(&service.spec.id);
        let granted = versions.and_then(|versions| versions.visible_services.get(&named.service));
        let is_visible = |target: &&Service| {
            let role = self.role_of(target);
            role == self.role_of(service) || granted.is_some_and(|granted| granted == role)
        };
        let target = self.plan.services().get(&named.service).filter(is_visible);
        let target = target.filter(|target| !target.removed).ok_or(NOT_VISIBLE)?;
        if target.spec.ports.iter().all(|port| port.name != named.port) {
            return Err("that service has no such port");
        }
        if named.is_primary {
            return self.check_primary(target, &named.port).map(|()| target);
        }
        let has_port = |(_, slot): (u32, &Slot)| address_of(slot, &named.port).is_some();
        match target.serving() > 0 && serving(target).any(has_port) {
            true => Ok(target),
            false => Err("that service has no ready instance"),
        }
    }

    fn check_primary(&self, target: &Service, port: &str) -> Result<(), &'static str> {
        let stored = self.versions.get(&target.spec.id).ok_or(NOT_VISIBLE)?;
        if stored.primary().is_none() && !target.spec.reports_primary() {
            return Err(
                "that service reports no primary; an older installation needs `proffer package upgrade NAME --from PACKAGE`",
            );
        }
        self.primary_address(target, port)
            .ok_or("that service has no ready primary")?;
        if stored.is_initializing() {
            return Err("its first after_ready steps have not succeeded yet");
        }
        Ok(())
    }

    /// The address of the primary, while that is ready.
    pub(super) fn primary_address(&self, target: &Service, port: &str) -> Option<(String, u16)> {
        let index = self.primary_of(target)?;
        address_of(
            target.slots.get(&index).filter(|slot| target.serves(index, slot))?,
            port,
        )
    }

    /// The addresses behind a placeholder. That of a ready primary comes first.
    pub(super) fn addresses(&self, target: &Service, named: &ServicePort) -> Vec<(String, u16)> {
        let primary = self.primary_address(target, &named.port);
        if named.is_primary {
            return Vec::from_iter(primary);
        }
        let mut all = self.instance_addresses(target, &named.port);
        all.sort_by_key(|address| Some(address) != primary.as_ref());
        all
    }

    /// The addresses of all instances if `target` keeps their addresses over restarts, otherwise of the ready ones.
    fn instance_addresses(&self, target: &Service, port: &str) -> Vec<(String, u16)> {
        if !target.has_stable_identity() {
            let ready = serving(target).filter_map(|(_, slot)| address_of(slot, port));
            return ready.take(SERVICE_ADDRESSES_MAX).collect();
        }
        let members = target.member_indices().filter_map(|index| {
            let of_task = target.slots.get(&index).and_then(|slot| address_of(slot, port));
            of_task.or_else(|| {
                let volume_set = self.plan.volume_sets().of(&InstanceId::new(&target.spec.id, index));
                let volume_set = volume_set.filter(|volume_set| volume_set.exists)?;
                Some((volume_set.agent.hostname.clone(), volume_set.port(port)?))
            })
        });
        members.take(SERVICE_ADDRESSES_MAX).collect()
    }

    /// The first address in a service's templates that does not exist, and the reason.
    fn missing_address<'a>(&self, service: &'a Service) -> Option<(&'a ServicePort, &'static str)> {
        let mut all = service.references().services.iter();
        all.find_map(|named| Some((named, self.resolve(service, named).err()?)))
    }

    /// Reports to the plan which services wait for an address.
    pub(super) fn update_address_waits(&mut self, context: &mut Context<Message>) {
        let services = self.plan.active().map(|service| (&service.spec.id, service));
        let changed: BTreeMap<String, bool> = services
            .filter(|(_, service)| self.missing_address(service).is_some() != service.awaits_address())
            .map(|(id, service)| (id.clone(), !service.awaits_address()))
            .collect();
        if !changed.is_empty() {
            self.step(context, Input::AwaitsAddress(changed));
        }
    }

    /// Sets the reason of instances that wait for an address or for other members.
    pub(super) fn explain_references(&self, status: &mut ServiceStatus) {
        let service = self.plan.services().get(&status.spec.id);
        let Some(service) = service.filter(|service| service.awaits_address() || service.places_all_before_launch())
        else {
            return;
        };
        let address = self.missing_address(service).map(|(named, reason)| {
            let ServicePort { service, port, .. } = named;
            let link = format!(
                "; for one of another role, run `proffer service link {} {service}`",
                status.spec.id
            );
            let remedy = if reason == NOT_VISIBLE { link.as_str() } else { "" };
            format!("it waits for the address of `{service}`, port `{port}`: {reason}{remedy}")
        });
        let instances = status.instances.iter_mut();
        for instance in instances.filter(|instance| instance.state == State::Missing && instance.moving.is_none()) {
            let volume_set = self
                .plan
                .volume_sets()
                .of(&InstanceId::new(&service.spec.id, instance.index));
            let awaited = service.awaited_members(volume_set);
            // A member that is not placed itself gets the reason for that.
            let awaits_others = !awaited.is_empty() && awaited.binary_search(&instance.index).is_err();
            let members = || awaits_others.then(|| members_reason(&service.spec.id, awaited));
            if let Some(reason) = address.clone().or_else(members) {
                instance.pending_reason = Some(reason);
            }
        }
    }
}

/// The desired instances on the side of `launches` that have a task, or get one now.
fn stateless_peers<'a>(service: &'a Service, launches: &[&'a Launch]) -> Vec<Member<'a>> {
    let side = launches.first().map_or(0, |launch| launch.instance.index);
    let running = service.slots.values().filter_map(|slot| slot.task.as_ref());
    let all = running.chain(launches.iter().copied());
    let by_number: BTreeMap<u32, &Launch> = all
        .filter(|launch| Service::same_side(side, launch.instance.index))
        .map(|launch| (Service::ordinal(launch.instance.index), launch))
        .collect();
    let desired = by_number.iter().filter(|(number, _)| !is_surge(service, **number));
    desired
        .map(|(number, launch)| (*number, launch.agent.hostname.as_str(), launch.ports.as_slice()))
        .collect()
}

/// The desired instances that get traffic, or the extra ones of an update if only those do.
fn serving(service: &Service) -> impl Iterator<Item = (u32, &Slot)> {
    let slots = service.slots.iter().map(|(index, slot)| (*index, slot));
    let ready = slots.filter(|(index, slot)| service.serves(*index, slot)).enumerate();
    let ready = ready.take_while(|(count, (index, _))| *count == 0 || !is_surge(service, *index));
    ready.map(|(_, instance)| instance)
}

/// Returns true for an index above the desired ones. A per-agent service has none, but may have gaps.
fn is_surge(service: &Service, index: u32) -> bool {
    !service.spec.per_agent && Service::ordinal(index) >= service.desired()
}

/// The host and number of a port of an instance's task, as in service discovery.
pub(super) fn address_of(slot: &Slot, port: &str) -> Option<(String, u16)> {
    let task = slot.task.as_ref()?;
    let PortAssignment { port, .. } = task.ports.iter().find(|assigned| assigned.name == port)?;
    let host = match slot.addresses.first() {
        Some(IpAddr::V6(address)) => format!("[{address}]"),
        Some(IpAddr::V4(address)) => address.to_string(),
        None => task.agent.hostname.clone(),
    };
    Some((host, *port))
}

fn members_reason(service: &str, awaited: &[u32]) -> String {
    let named = awaited.iter().take(LISTED_INSTANCES_MAX);
    let mut names = named
        .map(|index| format!("{service}.{index}"))
        .collect::<Vec<_>>()
        .join(", ");
    if awaited.len() > LISTED_INSTANCES_MAX {
        names.push_str(&format!(" and {} more", awaited.len() - LISTED_INSTANCES_MAX));
    }
    format!("it waits until all members have a host and ports; not placed yet: {names}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent_metadata::AgentMetadata;
    use crate::plan::{DesiredService, Plan, ReadinessGates};
    use crate::spec::ServiceSpec;

    fn put(plan: &mut Plan, version: u64) {
        let desired = DesiredService {
            spec: ServiceSpec::from_yaml("{id: web, command: x, instances: 2}").unwrap(),
            version,
            instance_version: version,
            rollback_reason: None,
            base: 0,
            is_stable: true,
            needs_room: false,
        };
        plan.step(0, Input::Put(Box::new(desired)), &mut Vec::new());
    }

    fn launch(index: u32, version: u64) -> Launch {
        let instance = InstanceId::new("web", index);
        Launch {
            task_id: instance.task_id(&version.to_string()),
            instance,
            version,
            agent: AgentMetadata {
                agent_id: format!("a{index}"),
                hostname: format!("h{index}v{version}"),
                ..AgentMetadata::default()
            },
            gates: ReadinessGates::default(),
            ports: Vec::new(),
            sidecars: Vec::new(),
            addresses: Default::default(),
        }
    }

    fn peer_hosts(plan: &Plan, launch: &Launch) -> Vec<String> {
        let peers = stateless_peers(&plan.services()["web"], &[launch]);
        peers.into_iter().map(|(_, host, _)| host.to_owned()).collect()
    }

    #[test]
    fn the_extra_instance_of_an_update_is_not_a_peer() {
        let mut plan = Plan::new(1);
        put(&mut plan, 1);
        plan.step(0, Input::Launched(vec![launch(0, 1), launch(1, 1)]), &mut Vec::new());
        put(&mut plan, 2);
        assert_eq!(peer_hosts(&plan, &launch(2, 2)), ["h0v1", "h1v1"]);
        plan.step(0, Input::Launched(vec![launch(2, 2)]), &mut Vec::new());
        assert!(plan.services()["web"].has_task(2));
        assert_eq!(peer_hosts(&plan, &launch(0, 2)), ["h0v2", "h1v1"]);
    }
}
