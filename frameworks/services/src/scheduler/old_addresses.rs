//! Detection of instances that hold *old addresses*: values of `{{service.NAME.PORT}}` or `{{peers.NAME}}` that no
//! instance has any more.
//!
//! An address is valid while a task has it or a stopped instance keeps it, whether or not it is ready. An instance is
//! outdated if none of its addresses for a placeholder is valid, and a restart would give it a working one. It is only
//! reported if that restart would change its own address and so, through a cycle of references, outdate it again.
//!
//! With `{{service.NAME.PORT.all}}` an instance is also outdated if its list differs from the complete current one.
//! For an instance that takes one address of a service with a primary, only that of the primary is valid.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::internal::address;
use proffer_sdk::Context;

use super::references::address_of;
use super::{Message, Services};
use crate::catalogue::{ActionKind, PendingAction, ServiceStatus};
use crate::placeholders::{AddressSource, AddressUse, SERVICE_ADDRESSES_MAX};
use crate::plan::{Input, Launch, Millis, Phase, Service, StopCause};
use crate::spec::OnAddressChange;

/// How long an instance's addresses must stay invalid. A crashing service must not restart its dependents each time.
const SETTLE_DURATION: Millis = 5_000;

/// The tasks with old addresses, by task id.
pub(super) type OldAddresses = BTreeMap<String, OldAddress>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OldAddress {
    since: Millis,
    is_settled: bool,
    source: AddressSource,
    address: String,
    is_cyclic: bool,
    /// False for an outdated list that still has a valid address.
    pub(super) is_dead: bool,
}

impl Services {
    /// Finds the tasks with old addresses, and reports those that must be replaced to the plan.
    pub(super) fn check_addresses(&mut self, context: &mut Context<Message>) {
        let (mut found, mut unrecorded, mut inputs) = (OldAddresses::new(), BTreeMap::new(), Vec::new());
        for (id, service) in self.plan.services() {
            let restarts = service.spec.on_address_change == OnAddressChange::Restart;
            let sources = watched_sources(service).filter(|_| context.is_connected());
            let mut task_ids = BTreeSet::new();
            for (source, used) in sources {
                let assume = |task: &Launch| self.assume_current_addresses(service, source, task, &mut unrecorded);
                for (task_id, old) in self.old_addresses_of(service, source, *used, assume) {
                    let is_due = old.is_settled && !old.is_cyclic && restarts;
                    if is_due && self.check_bounds(&service.spec).is_ok() {
                        task_ids.insert(task_id.clone());
                    }
                    if old.is_dead || !found.contains_key(&task_id) {
                        found.insert(task_id, old);
                    }
                }
            }
            if task_ids != *service.tasks_with_old_addresses() {
                inputs.push(Input::OldAddresses {
                    service: id.clone(),
                    task_ids,
                });
            }
        }
        if !unrecorded.is_empty() {
            self.step(context, Input::AddressesAssumed(unrecorded.into_values().collect()));
        }
        inputs.into_iter().for_each(|input| self.step(context, input));
        if self.old_addresses != found {
            self.old_addresses = found;
            self.publish_and_arm_timer(context);
        }
    }

    /// Adds the current addresses of a source to the entry of a task in `unrecorded`.
    fn assume_current_addresses(
        &self,
        service: &Service,
        source: &AddressSource,
        task: &Launch,
        unrecorded: &mut BTreeMap<String, Launch>,
    ) {
        let values = self.shared_values(service, &[task]);
        let mut current = values.with_context(task, |context| service.references().held_by(context));
        let launch = unrecorded.entry(task.task_id.clone()).or_insert_with(|| task.clone());
        launch.addresses.extend(current.remove_entry(&source.to_string()));
    }

    /// The tasks of a service whose addresses from one source are old. A task that an older release launched has no
    /// record of them, and is passed to `on_unrecorded`.
    fn old_addresses_of(
        &self,
        service: &Service,
        source: &AddressSource,
        used: AddressUse,
        mut on_unrecorded: impl FnMut(&Launch),
    ) -> OldAddresses {
        let mut found = OldAddresses::new();
        let Some(valid) = self.valid_addresses(service, source, used) else {
            return found;
        };
        let valid: BTreeSet<&str> = valid.iter().map(|address| used.part_of(address)).collect();
        let complete = (used == AddressUse::All).then(|| self.complete_list(service, source));
        let complete = complete.flatten();
        let (key, now, mut is_cyclic) = (source.to_string(), self.clock.now(), None);
        let slots = service
            .slots
            .values()
            .filter(|slot| slot.is_reconciled && !slot.is_terminating());
        let tasks = slots.filter_map(|slot| slot.task.as_ref());
        for task in tasks.filter(|task| task.version == service.instance_version) {
            let Some(held) = task.addresses.get(&key) else {
                on_unrecorded(task);
                continue;
            };
            let has_valid = held.iter().any(|address| valid.contains(used.part_of(address)));
            let old_address = match &complete {
                // A promotion changes only the order.
                Some(complete) => (BTreeSet::from_iter(held) != BTreeSet::from_iter(complete)).then(|| held.join(",")),
                None => held.first().filter(|_| !has_valid).cloned(),
            };
            if let Some(address) = old_address {
                let since = self.old_addresses.get(&task.task_id).map_or(now, |old| old.since);
                let old = OldAddress {
                    since,
                    is_settled: since + SETTLE_DURATION <= now,
                    source: source.clone(),
                    address,
                    is_cyclic: *is_cyclic.get_or_insert_with(|| self.is_cyclic(service, source)),
                    is_dead: !has_valid,
                };
                found.insert(task.task_id.clone(), old);
            }
        }
        found
    }

    /// The valid addresses of a source. Returns `None` if they are not known yet, or if a restart would not help.
    fn valid_addresses(&self, service: &Service, source: &AddressSource, used: AddressUse) -> Option<Vec<String>> {
        let (target, port) = match source {
            AddressSource::Service(named) => (self.resolve(service, named).ok()?, &named.port),
            AddressSource::Peers(port) => {
                let running = service
                    .slots
                    .values()
                    .filter(|slot| matches!(slot.phase, Phase::Running { .. }));
                // A change of `{{members}}` restarts the instances anyway.
                (running.count() > 1 && !service.references().members).then_some((service, port))?
            }
        };
        let takes_one = !matches!(used, AddressUse::List | AddressUse::All);
        if target.spec.reports_primary()
            && matches!(source, AddressSource::Service(named) if named.is_primary || takes_one)
        {
            let (host, port) = self.primary_address(target, port)?;
            return Some(vec![address::join(&host, port)]);
        }
        let slots = target.slots.values();
        if slots.clone().any(|slot| !slot.is_reconciled) {
            return None;
        }
        let tasks = slots.clone().filter_map(|slot| slot.task.as_ref());
        let kept = self.plan.volume_sets().of_service(&target.spec.id);
        let kept = kept.filter(|set| target.has_stable_identity() && target.slots.contains_key(&set.instance.index));
        let hosts = (tasks.map(|task| (&task.agent, &task.ports))).chain(kept.map(|set| (&set.agent, &set.ports)));
        let on_hosts = hosts.filter_map(|(agent, ports)| {
            let assigned = ports.iter().find(|assigned| assigned.name == *port)?;
            Some((agent.hostname.clone(), assigned.port))
        });
        let all = on_hosts.chain(slots.filter_map(|slot| address_of(slot, port)));
        Some(all.map(|(host, port)| address::join(&host, port)).collect())
    }

    /// The current list of a source, if each of its instances has an address and keeps it over restarts.
    fn complete_list(&self, service: &Service, source: &AddressSource) -> Option<Vec<String>> {
        let AddressSource::Service(named) = source else {
            return None;
        };
        let target = self
            .resolve(service, named)
            .ok()
            .filter(|target| keeps_addresses(target))?;
        let addresses = self.addresses(target, named);
        let is_complete = addresses.len() == SERVICE_ADDRESSES_MAX.min(target.desired() as usize);
        is_complete.then(|| addresses.iter().map(|(host, port)| address::join(host, port)).collect())
    }

    /// Returns true if a restart of `service` would in turn restart the instances behind `source`.
    fn is_cyclic(&self, service: &Service, source: &AddressSource) -> bool {
        let target_of = |service: &Service, source: &AddressSource| match source {
            AddressSource::Service(named) => named.service.clone(),
            AddressSource::Peers(_) => service.spec.id.clone(),
        };
        let (mut seen, mut queue) = (BTreeSet::new(), vec![target_of(service, source)]);
        while let Some(id) = queue.pop() {
            let other = self.plan.services().get(&id).filter(|other| !keeps_addresses(other));
            if id == service.spec.id {
                return other.is_some();
            }
            if let Some(other) = other.filter(|other| other.spec.on_address_change == OnAddressChange::Restart)
                && seen.insert(id)
            {
                queue.extend(other.references().held.keys().map(|source| target_of(other, source)));
            }
        }
        false
    }

    pub(super) fn explain_old_addresses(&self, service: &Service, status: &mut ServiceStatus) {
        // `check_addresses` runs only periodically. A client that has seen a service become ready at a new address must
        // not find its dependents up to date in the meantime.
        let current: OldAddresses = watched_sources(service)
            .flat_map(|(source, used)| self.old_addresses_of(service, source, *used, |_| {}))
            .collect();
        let id = &status.spec.id;
        for instance in &mut status.instances {
            let old = instance
                .task_id
                .as_ref()
                .and_then(|task_id| self.old_addresses.get(task_id).or(current.get(task_id)));
            let Some(old) = old else { continue };
            let OldAddress { source, address, .. } = old;
            if !old.is_settled {
                // Without this, the service would look up to date shortly before its instances restart.
                if !old.is_cyclic && status.spec.on_address_change == OnAddressChange::Restart {
                    status.pending.push(PendingAction {
                        index: Some(instance.index),
                        kind: ActionKind::Stop(StopCause::Update),
                        reason: format!("it stops for an update unless the address {address} for {source} returns"),
                        output: None,
                    });
                }
                continue;
            }
            let remedy = match status.spec.on_address_change {
                _ if old.is_cyclic => format!(
                    "a restart would change its own address and outdate others in turn; give it a stable identity with \
                     {{{{members}}}} or a volume, or run `proffer service update {id} --set on_address_change=ignore`"
                ),
                OnAddressChange::Restart => match self.check_bounds(&status.spec) {
                    Ok(()) => "a rolling update replaces it".to_owned(),
                    Err(rejection) => format!("it is not replaced, because {rejection}"),
                },
                _ => format!("run `proffer service restart {id}`"),
            };
            instance.old_address = Some(format!("it has the outdated address {address} for {source}; {remedy}"));
        }
    }
}

/// The sources of the addresses that the instances hold, unless the service ignores their changes.
fn watched_sources(service: &Service) -> impl Iterator<Item = (&AddressSource, &AddressUse)> {
    let is_watched = service.spec.on_address_change != OnAddressChange::Ignore;
    service.references().held.iter().filter(move |_| is_watched)
}

/// Returns true if the instances have the same addresses after a restart.
fn keeps_addresses(service: &Service) -> bool {
    service.has_stable_identity() && service.slots.values().all(|slot| slot.addresses.is_empty())
}
