//! The discovery directory: all services and the addresses of their instances. No I/O.
//!
//! Each change gets an increasing *change index*, so that a client can wait for changes after the last one that it has
//! seen.
//!
//! A service's labels may ask the reverse proxy for a host name that another role keeps. Its entry then omits that
//! value, and also remembers the service's own labels, for a proxy that does not serve the other role.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::catalogue::{Catalogue, Instance, ServiceStatus, State};
use crate::claims::FilteredLabels;
use crate::proxy_labels::ClaimSequences;

/// A snapshot of all services.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    /// Only ready instances.
    pub ready: View,
    /// All instances that have a task.
    pub all: View,
    /// The instances that have DNS records: the ready ones, or all if the service has `members.publish_unready`.
    pub named: View,
    /// The change index of the latest change to `ready` or `all`.
    index: u64,
}

/// The services with a subset of their instances.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The change index of the latest change.
    pub index: u64,
    /// The entries by service id.
    pub services: BTreeMap<String, Arc<Entry>>,
    /// The roles of the services.
    pub(crate) roles: BTreeSet<String>,
    /// The index of the latest change that removed a service or changed its role.
    last_removal_index: u64,
}

/// The directory entry of one service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Entry {
    /// The change index of the latest change to this service.
    pub index: u64,
    /// The creation sequence number. Newer services have higher numbers.
    #[serde(default)]
    pub created: u64,
    /// The sequence number of each claim that the service added after its creation. A *claim* is a label's request for
    /// a host name or listener of the reverse proxy. If two services make the same claim, the lower number wins.
    #[serde(default, skip_serializing_if = "ClaimSequences::is_empty")]
    pub claimed: ClaimSequences,
    /// The service's role. Empty if the entry comes from an older scheduler version, in which all services have the
    /// scheduler's role.
    #[serde(default)]
    pub role: String,
    pub labels: BTreeMap<String, String>,
    /// The names of its ports, in the order of its specification.
    pub ports: Vec<String>,
    /// True if DNS also has records for the instances that are not ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub publish_unready: bool,
    /// The index of the instance that takes writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<u32>,
    /// Its instances, ordered by [`InstanceEntry::index`].
    pub instances: Vec<InstanceEntry>,
    /// The distinct IP addresses of the instances.
    #[serde(skip)]
    pub addresses: Vec<IpAddr>,
    /// This entry, serialized.
    #[serde(skip)]
    pub json: String,
    /// Set if values were removed from `labels`.
    #[serde(skip)]
    original: Option<OriginalEntry>,
}

/// An entry with the service's own labels, and the filtered labels that replaced them.
#[derive(Clone, Debug, PartialEq)]
struct OriginalEntry {
    entry: Arc<Entry>,
    filtered: Arc<FilteredLabels>,
}

/// The directory entry of one instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct InstanceEntry {
    /// Its index within the service.
    pub index: u32,
    pub task_id: String,
    /// The id of its agent, if known.
    pub agent_id: Option<String>,
    pub host: String,
    /// The first of `addresses`, or the host name if there is none.
    pub address: String,
    /// The host's IP addresses, or the container's if its ports are not mapped to the host.
    pub addresses: Vec<IpAddr>,
    /// Its ports by name.
    pub ports: BTreeMap<String, u16>,
    pub version: u64,
    pub state: State,
    /// True if it is ready for requests.
    pub ready: bool,
}

/// IP addresses by host name. A missing host is still being resolved; an empty list means that resolution failed.
pub type Addresses = BTreeMap<String, Arc<[IpAddr]>>;

impl Directory {
    /// Returns the host names of instances that resolve to a loopback address, such as Debian's 127.0.1.1.
    pub(crate) fn loopback_hosts(&self) -> Vec<String> {
        let instances = self.all.services.values().flat_map(|service| &service.instances);
        let hosts: BTreeSet<&String> = instances
            .filter(|instance| instance.addresses.iter().any(IpAddr::is_loopback))
            .map(|instance| &instance.host)
            .filter(|host| host.parse::<IpAddr>().is_err())
            .collect();
        hosts.into_iter().cloned().collect()
    }

    /// Creates an empty directory whose first change gets `index + 1`.
    pub fn new(index: u64) -> Self {
        let view = View {
            index,
            last_removal_index: index,
            services: BTreeMap::new(),
            roles: BTreeSet::new(),
        };
        Self {
            ready: view.clone(),
            named: view.clone(),
            all: view,
            index,
        }
    }

    /// Builds a directory from another scheduler's response with all instances.
    pub(crate) fn from_response(index: u64, services: BTreeMap<String, Entry>) -> Self {
        let view = |include: fn(&InstanceEntry) -> bool| {
            let entries = services.iter().map(|(id, entry)| {
                let instances = entry.instances.iter().filter(|discovered| include(discovered));
                let instances = instances.cloned().collect();
                let entry = Entry {
                    instances,
                    ..entry.clone()
                };
                (id.clone(), Arc::new(entry.with_derived_fields()))
            });
            View {
                index,
                services: entries.collect(),
                roles: services.values().map(|entry| entry.role.clone()).collect(),
                last_removal_index: index,
            }
        };
        let ready = view(|instance| instance.ready);
        let all = view(|_| true);
        Self {
            named: View::named(&ready, &all),
            ready,
            all,
            index,
        }
    }

    /// Updates from the catalogue, omitting instances on hosts that are still being resolved. Returns true if anything
    /// changed.
    pub fn update(&mut self, catalogue: &Catalogue, addresses: &Addresses) -> bool {
        let ids = self.all.services.keys().chain(catalogue.services.keys());
        self.update_services(catalogue, addresses, &ids.cloned().collect())
    }

    /// Like [`Self::update`], if only these services have changed.
    pub(crate) fn update_services(
        &mut self,
        catalogue: &Catalogue,
        addresses: &Addresses,
        ids: &BTreeSet<String>,
    ) -> bool {
        let next_index = self.index + 1;
        let ready_changed = self
            .ready
            .update(next_index, catalogue, addresses, ids, |instance| instance.ready);
        let all_changed = self.all.update(next_index, catalogue, addresses, ids, |_| true);
        let changed = ready_changed || all_changed;
        if changed {
            self.index = next_index;
            self.named = View::named(&self.ready, &self.all);
        }
        changed
    }
}

impl View {
    /// Builds [`Directory::named`] from the entries of the other two views.
    fn named(ready: &Self, all: &Self) -> Self {
        let mut named = ready.clone();
        for (id, entry) in all.services.iter().filter(|(_, entry)| entry.publish_unready) {
            named.services.insert(id.clone(), Arc::clone(entry));
            named.index = all.index.max(ready.index);
        }
        named
    }

    /// Updates the entries of `ids`, and gives each change `next_index`. Returns true if anything changed.
    fn update(
        &mut self,
        next_index: u64,
        catalogue: &Catalogue,
        addresses: &Addresses,
        ids: &BTreeSet<String>,
        include: impl Fn(&Instance) -> bool,
    ) -> bool {
        for id in ids {
            let Some(status) = catalogue.services.get(id).filter(|status| is_visible(status)) else {
                if self.services.remove(id).is_some() {
                    self.index = next_index;
                    self.last_removal_index = next_index;
                }
                continue;
            };
            let discovered: Vec<_> = discoverable(status, addresses)
                .filter(|(instance, _)| include(instance))
                .collect();
            let filtered = catalogue.claims.index.filtered(id);
            match self.services.get(id) {
                Some(entry) if entry.matches(status, filtered, &discovered) => continue,
                // For a client that watches the old role, the service disappears.
                Some(entry) if entry.role != status.role => self.last_removal_index = next_index,
                _ => {}
            }

            self.index = next_index;
            self.roles.insert(status.role.clone());
            let entry = Entry::new(next_index, status, &discovered).with_filtered_labels(filtered);
            self.services.insert(id.clone(), Arc::new(entry));
        }
        if self.last_removal_index == next_index {
            let roles: BTreeSet<&String> = self.services.values().map(|entry| &entry.role).collect();
            self.roles = roles.into_iter().cloned().collect();
        }
        self.index == next_index
    }

    /// Filters by role. Changes to instances of other roles do not affect the result's index.
    pub(crate) fn filter_roles(&self, is_listed: impl Fn(&str) -> bool) -> Self {
        let mut view = self.clone();
        view.services.retain(|_, entry| is_listed(&entry.role));
        for entry in view.services.values_mut() {
            // If no listed role keeps the removed values, this client sees no conflict.
            if let Some(original) = &entry.original
                && let Some(keepers) = &original.filtered.keepers
                && !keepers.iter().any(|role| is_listed(role))
            {
                *entry = Arc::clone(&original.entry);
            }
        }
        view.roles.retain(|role| is_listed(role));
        view.index = view
            .services
            .values()
            .map(|entry| entry.index)
            .fold(self.last_removal_index, u64::max);
        view
    }

    /// The index of the latest change to the given services, or to any service.
    pub fn index_of(&self, services: Option<&[String]>) -> u64 {
        let Some(services) = services else { return self.index };
        let service_index = |id: &String| {
            self.services
                .get(id)
                .map_or(self.last_removal_index, |entry| entry.index)
        };
        services.iter().map(service_index).max().unwrap_or(self.index)
    }

    /// Serializes the given services, or all. It joins the stored JSON of the entries, so that many watchers cost little.
    pub fn json(&self, services: Option<&[String]>) -> String {
        let mut text = format!("{{\"index\":{},\"services\":{{", self.index_of(services));
        let include = |id: &String| services.is_none_or(|include| include.contains(id));
        for (number, (id, entry)) in self.services.iter().filter(|(id, _)| include(id)).enumerate() {
            // An id is a DNS label, so it needs no escaping.
            text.push_str(if number == 0 { "\"" } else { ",\"" });
            text.push_str(id);
            text.push_str("\":");
            text.push_str(&entry.json);
        }
        text.push_str("}}");
        text
    }
}

impl Entry {
    fn new(index: u64, status: &ServiceStatus, discovered: &[(&Instance, &[IpAddr])]) -> Self {
        let entry = Self {
            index,
            created: status.created,
            claimed: status.claimed.clone(),
            role: status.role.clone(),
            addresses: Vec::new(),
            labels: status.spec.labels.clone(),
            ports: status.spec.ports.iter().map(|port| port.name.clone()).collect(),
            publish_unready: publishes_unready(status),
            primary: status.primary,
            instances: discovered
                .iter()
                .map(|(instance, cached)| InstanceEntry::new(instance, cached))
                .collect(),
            json: String::new(),
            original: None,
        };
        entry.with_derived_fields()
    }

    fn with_filtered_labels(self, filtered: Option<&Arc<FilteredLabels>>) -> Self {
        let Some(filtered) = filtered else { return self };
        let entry = Self {
            labels: filtered.labels.clone(),
            claimed: filtered.claimed.clone(),
            original: Some(OriginalEntry {
                entry: Arc::new(self.clone()),
                filtered: Arc::clone(filtered),
            }),
            ..self
        };
        entry.with_derived_fields()
    }

    /// Fills in `addresses` and `json`.
    fn with_derived_fields(mut self) -> Self {
        let addresses: BTreeSet<IpAddr> = self
            .instances
            .iter()
            .flat_map(|instance| instance.addresses.iter().copied())
            .collect();
        self.addresses = addresses.into_iter().collect();
        self.json = serde_json::to_string(&self).unwrap_or_default();
        self
    }

    /// Returns true if the entry is up to date. Runs at every catalogue change, so it does not allocate.
    fn matches(
        &self,
        status: &ServiceStatus,
        filtered: Option<&Arc<FilteredLabels>>,
        discovered: &[(&Instance, &[IpAddr])],
    ) -> bool {
        let original = self.original.as_ref().map_or(self, |original| &*original.entry);
        let names = || status.spec.ports.iter().map(|port| &port.name);
        self.instances.len() == discovered.len()
            && self.created == status.created
            && self.original.as_ref().map(|original| &original.filtered) == filtered
            && original.claimed == status.claimed
            && self.role == status.role
            && self.primary == status.primary
            && self.publish_unready == publishes_unready(status)
            && original.labels == status.spec.labels
            && self.ports.iter().eq(names())
            && self
                .instances
                .iter()
                .zip(discovered)
                .all(|(cached, (instance, addresses))| cached.matches(instance, addresses))
    }
}

impl InstanceEntry {
    fn new(instance: &Instance, addresses: &[IpAddr]) -> Self {
        Self {
            index: instance.index,
            task_id: instance.task_id.clone().unwrap_or_default(),
            agent_id: instance.agent_id.clone(),
            host: instance.host.clone(),
            address: addresses
                .first()
                .map_or_else(|| instance.host.clone(), ToString::to_string),
            addresses: addresses.to_vec(),
            ports: instance
                .ports
                .iter()
                .map(|port| (port.name.clone(), port.port))
                .collect(),
            version: instance.version.unwrap_or_default(),
            state: instance.state,
            ready: instance.ready,
        }
    }

    /// Ports are not compared, because a task's ports never change.
    fn matches(&self, instance: &Instance, addresses: &[IpAddr]) -> bool {
        self.index == instance.index
            && Some(&self.task_id) == instance.task_id.as_ref()
            && self.agent_id == instance.agent_id
            && self.host == instance.host
            && self.addresses == addresses
            && Some(self.version) == instance.version
            && self.state == instance.state
            && self.ready == instance.ready
    }
}

fn publishes_unready(status: &ServiceStatus) -> bool {
    (status.spec.members.as_ref()).is_some_and(|members| members.publish_unready)
}

/// A removed service stays listed while it has instances.
fn is_visible(status: &ServiceStatus) -> bool {
    !status.removed || !status.instances.is_empty()
}

/// The instances that have a task and either their own addresses or a resolved host.
fn discoverable<'a>(
    status: &'a ServiceStatus,
    addresses: &'a Addresses,
) -> impl Iterator<Item = (&'a Instance, &'a [IpAddr])> {
    let with_task = status.instances.iter().filter(|instance| instance.task_id.is_some());
    with_task.filter_map(|instance| match &instance.addresses[..] {
        [] => Some((instance, &addresses.get(&instance.host)?[..])),
        container_addresses => Some((instance, container_addresses)),
    })
}

#[cfg(test)]
pub(crate) mod tests;
