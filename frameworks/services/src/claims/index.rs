//! The holder of each claim, and the labels that discovery publishes as a result.
//!
//! A proxy resolves conflicts between the services that it sees, by their sequence numbers. It sees neither grants nor
//! kept claims, so a value that loses against those is removed from the published labels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::sync::Arc;

use proffer_proto::internal::shares::{Tenant, Usage};

use super::{Claim, Kept, Ledger, WILDCARD, routes};
use crate::prometheus_labels;
use crate::proxy_labels::ClaimSequences;
use crate::spec::ServiceSpec;
use crate::versions::{Versions, json_bytes};

/// The size limit of all services in discovery, without their instances. A response has at most 15 MiB.
pub(crate) const DISCOVERY_BYTES_MAX: u64 = 8 << 20;

/// The size that a service or one of its routes counts as, besides its names and labels.
const ENTRY_BYTES: u64 = 128;

/// The maximum number of notes about one service.
const NOTES_MAX: usize = 10;

/// The claims of one service.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ServiceClaims {
    pub(crate) role: String,
    pub(crate) all: BTreeSet<Claim>,
    /// Its [`discovery_bytes`].
    pub(crate) bytes: u64,
    routes: Vec<Route>,
    /// The explanation of a label for Prometheus that has no effect.
    prometheus_note: Option<String>,
    labels: BTreeMap<String, String>,
    claimed: ClaimSequences,
}

/// One value of a `host` or `listen` label.
#[derive(Debug, PartialEq, Eq)]
struct Route {
    label: String,
    value: String,
    /// The claim, or the values that would be valid.
    claim: Result<Claim, String>,
    sequence: u64,
}

/// A party that wants a claim. The least one wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holder {
    /// `None` for a kept claim.
    pub(crate) sequence: Option<u64>,
    pub(crate) service: String,
    pub(crate) role: String,
}

/// The labels that discovery publishes in place of a service's own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FilteredLabels {
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) claimed: ClaimSequences,
    /// The roles that keep the removed values. A proxy that serves none of them has no conflict, and gets the service's
    /// own labels. `None` if the removal applies to all proxies.
    pub(crate) keepers: Option<BTreeSet<String>>,
}

/// The claims of all services, resolved against a ledger.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ClaimIndex {
    pub(crate) services: BTreeMap<String, Arc<ServiceClaims>>,
    /// The permitted holders of each route and kept name, the winner first.
    holders: BTreeMap<Claim, Vec<Holder>>,
    /// The lost claims, by service.
    lost: BTreeMap<String, BTreeSet<Claim>>,
    notes: BTreeMap<String, Vec<String>>,
    filtered: BTreeMap<String, Arc<FilteredLabels>>,
}

impl ServiceClaims {
    pub(crate) fn of(versions: &Versions, default_role: &str) -> Self {
        let spec = &versions.current.spec;
        let routes = routes(spec).map(|route| Route {
            label: format!("proxy.{}.{}", route.port, route.kind.name()),
            value: route.value.to_owned(),
            claim: Claim::parse(route.kind.name(), route.value).map_err(|rejection| rejection.accepted),
            sequence: versions.claimed.get(&route.key()).copied().unwrap_or(versions.created),
        });
        Self {
            role: spec.role_or(default_role).to_owned(),
            all: Claim::all_of(spec),
            bytes: discovery_bytes(spec),
            routes: routes.collect(),
            prometheus_note: prometheus_labels::ignored(spec),
            labels: spec.labels.clone(),
            claimed: versions.claimed.clone(),
        }
    }
}

/// An upper bound of the size of a service in discovery, without its instances.
pub(crate) fn discovery_bytes(spec: &ServiceSpec) -> u64 {
    let ports: u64 = spec.ports.iter().map(|port| json_bytes(&port.name) + 1).sum();
    let routes: u64 = routes(spec).map(|route| ENTRY_BYTES + json_bytes(&route.value)).sum();
    ENTRY_BYTES + json_bytes(&(&spec.id, &spec.role, &spec.labels)) + ports + routes
}

impl ClaimIndex {
    pub(crate) fn build(services: BTreeMap<String, Arc<ServiceClaims>>, ledger: &Ledger) -> Self {
        let mut index = Self::default();
        let kept = ledger.kept.iter().filter(|kept| !matches!(kept.claim, Claim::Port(_)));
        let kept = kept.map(|kept| (&kept.claim, None, &kept.service, &kept.role));
        let used = services.iter().flat_map(|(id, service)| {
            let routes = service.routes.iter();
            routes.filter_map(move |route| Some((route.claim.as_ref().ok()?, Some(route.sequence), id, &service.role)))
        });
        for (claim, sequence, service, role) in kept.chain(used) {
            if ledger.permits(claim, role) {
                index.holders.entry(claim.clone()).or_default().push(Holder {
                    sequence,
                    service: service.clone(),
                    role: role.clone(),
                });
            }
        }
        index.holders.values_mut().for_each(|holders| holders.sort());
        let mut standings = BTreeMap::new();
        for (id, service) in &services {
            index.resolve(id, service, ledger, &mut standings);
            if let Some(note) = &service.prometheus_note {
                index.note(id, note.clone());
            }
        }
        index.services = services;
        index.enforce_size();
        index
    }

    /// The holder of another role that wins against `role`. Holders for which `is_skipped` returns true do not count.
    pub(crate) fn rival(&self, claim: &Claim, role: &str, is_skipped: impl Fn(&Holder) -> bool) -> Option<&Holder> {
        let overlapping: Vec<&Vec<Holder>> = match *claim {
            Claim::Listen(port, WILDCARD) => {
                let last = Claim::Listen(port, Ipv6Addr::from_bits(u128::MAX).into());
                self.holders.range(claim.clone()..=last).map(|(_, all)| all).collect()
            }
            Claim::Listen(port, _) => {
                let both = [
                    self.holders.get(claim),
                    self.holders.get(&Claim::Listen(port, WILDCARD)),
                ];
                both.into_iter().flatten().collect()
            }
            _ => self.holders.get(claim).into_iter().collect(),
        };
        let winners = overlapping.into_iter();
        let winners = winners.filter_map(|all| all.iter().find(|holder| !is_skipped(holder)));
        let rival = winners.filter(|winner| winner.role != role).min()?;
        let own = self.holders_in(claim, role).next();
        own.is_none_or(|own| rival < own).then_some(rival)
    }

    fn holders_in<'a>(&'a self, claim: &Claim, role: &'a str) -> impl Iterator<Item = &'a Holder> + use<'a> {
        let all = self.holders.get(claim).into_iter().flatten();
        all.filter(move |holder| holder.role == role)
    }

    /// The services with ignored labels.
    pub(crate) fn restricted(&self) -> impl Iterator<Item = &String> {
        self.notes.keys().chain(self.filtered.keys())
    }

    /// Returns true if the service of a kept claim still has it.
    pub(crate) fn is_used(&self, kept: &Kept) -> bool {
        let service = self.services.get(&kept.service);
        service.is_some_and(|service| service.role == kept.role && service.all.contains(&kept.claim))
    }

    /// The valid routes of all services. The flag is true for one that has lost.
    pub(super) fn routes(&self) -> impl Iterator<Item = (&Claim, Holder, bool)> {
        self.services.iter().flat_map(move |(id, service)| {
            service.routes.iter().filter_map(move |route| {
                let claim = route.claim.as_ref().ok()?;
                let holder = Holder {
                    sequence: Some(route.sequence),
                    service: id.clone(),
                    role: service.role.clone(),
                };
                Some((
                    claim,
                    holder,
                    self.lost.get(id).is_some_and(|lost| lost.contains(claim)),
                ))
            })
        })
    }

    /// The explanations of a service's labels that have no effect. They name no other role and none of its services.
    pub(crate) fn notes(&self, id: &str) -> &[String] {
        self.notes.get(id).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn filtered(&self, id: &str) -> Option<&Arc<FilteredLabels>> {
        self.filtered.get(id)
    }

    /// Finds the routes that a service has lost. `standings` caches the rival and the role's first user of each claim.
    fn resolve<'a>(&mut self, id: &str, service: &'a ServiceClaims, ledger: &Ledger, standings: &mut Standings<'a>) {
        let role = service.role.as_str();
        let mut removed: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        let mut keepers = Some(BTreeSet::new());
        for route in &service.routes {
            let mut remove = || {
                removed
                    .entry(route.label.as_str())
                    .or_default()
                    .insert(route.value.as_str())
            };
            let reason = match &route.claim {
                Err(accepted) => format!("it is not {accepted}"),
                Ok(claim) if !ledger.permits(claim, role) => {
                    remove();
                    keepers = None;
                    "it is granted to another role".to_owned()
                }
                Ok(claim) => {
                    let standing = standings.entry((claim, role)).or_insert_with(|| {
                        let first = self.holders_in(claim, role).find(|holder| holder.sequence.is_some());
                        (self.rival(claim, role, |_| false).cloned(), first.cloned())
                    });
                    match &*standing {
                        (Some(rival), _) => {
                            if rival.sequence.is_none() {
                                remove();
                                keepers
                                    .iter_mut()
                                    .for_each(|keepers| _ = keepers.insert(rival.role.clone()));
                            }
                            "it belongs to another role".to_owned()
                        }
                        (None, Some(first)) if first.service != id => format!("`{}` claimed it first", first.service),
                        (None, _) => continue,
                    }
                }
            };
            self.lost
                .entry(id.to_owned())
                .or_default()
                .extend(route.claim.clone().ok());
            let value: String = route.value.chars().take(253).collect();
            self.note(
                id,
                format!("proxies ignore {value:?} in the label `{}`: {reason}", route.label),
            );
        }
        if removed.is_empty() {
            return;
        }
        let mut labels = service.labels.clone();
        for (label, values) in removed {
            let all = service.labels[label].split_whitespace();
            let rest: Vec<&str> = all.filter(|value| !values.contains(value)).collect();
            labels.insert(label.to_owned(), rest.join(" "));
        }
        let filtered = FilteredLabels {
            labels,
            claimed: service.claimed.clone(),
            keepers,
        };
        self.filtered.insert(id.to_owned(), Arc::new(filtered));
    }

    fn note(&mut self, id: &str, text: String) {
        let notes = self.notes.entry(id.to_owned()).or_default();
        notes.extend((notes.len() < NOTES_MAX).then_some(text));
    }

    /// Omits labels from discovery while it is too large, which only services that predate the limit can cause. The
    /// largest team loses those of its largest services, first all but the proxy labels.
    fn enforce_size(&mut self) {
        if self.services.values().map(|service| service.bytes).sum::<u64>() <= DISCOVERY_BYTES_MAX {
            return;
        }
        let mut usage = Usage::default();
        let mut steps: BTreeMap<Tenant, Vec<(bool, u64, String)>> = BTreeMap::new();
        for (id, service) in &self.services {
            let team = Tenant::of_role(&service.role);
            let others = service.labels.iter().filter(|(name, _)| !name.starts_with("proxy."));
            let others: u64 = others.map(|label| json_bytes(&label)).sum::<u64>().min(service.bytes);
            usage.add(&team, service.bytes);
            let both = [(true, others), (false, service.bytes - others)];
            let both = both.map(|(keeps_routes, bytes)| (keeps_routes, bytes, id.clone()));
            steps
                .entry(team)
                .or_default()
                .extend(both.into_iter().filter(|step| step.1 > 0));
        }
        steps.values_mut().for_each(|steps| steps.sort());
        while usage.total() > DISCOVERY_BYTES_MAX
            && let Some(team) = usage.largest().cloned()
            && let Some((keeps_routes, bytes, id)) = steps.get_mut(&team).and_then(Vec::pop)
        {
            usage.release(&team, bytes);
            let service = &self.services[&id];
            let labels = self
                .filtered
                .get(&id)
                .map_or(&service.labels, |filtered| &filtered.labels);
            let labels = labels
                .iter()
                .filter(|(name, _)| keeps_routes && name.starts_with("proxy."));
            let filtered = FilteredLabels {
                labels: labels.map(|(name, value)| (name.clone(), value.clone())).collect(),
                claimed: match keeps_routes {
                    true => service.claimed.clone(),
                    false => Default::default(),
                },
                keepers: None,
            };
            self.filtered.insert(id.clone(), Arc::new(filtered));
            let omitted = if keeps_routes {
                "its labels except `proxy.*`"
            } else {
                "all its labels"
            };
            self.note(
                &id,
                format!("discovery omits {omitted}: the labels of its team are too large"),
            );
        }
    }
}

/// By claim and role: the rival, and the role's first service with that claim.
type Standings<'a> = BTreeMap<(&'a Claim, &'a str), (Option<Holder>, Option<Holder>)>;
