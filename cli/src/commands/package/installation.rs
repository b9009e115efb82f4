//! Installed packages, reconstructed from the labels and annotations of the scheduler's services. Each service carries
//! a copy of its installation's *record*: the package's files and the options that it was rendered from.
//!
//! Anybody can set a label, so an installation consists only of services of one role.

use std::collections::BTreeMap;

use proffer_control_api::services::{InstanceCount, PortAssignment, ServiceStatus, State, UpdateState};
use proffer_packages::installation::{INSTALLATION_LABEL, PACKAGE_LABEL, RECORD_ANNOTATION, Record};
use proffer_packages::{ConnectInputs, Connection, Package, Revealed, suggestion};
use proffer_proto::access::Right;
use proffer_proto::internal::address;
use proffer_services::ServiceSpec;

use crate::commands::service;
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::Failure;

#[derive(Debug)]
pub(super) struct Installation {
    pub(super) name: String,
    /// The status of each service by id, including those that are being removed. There is at least one.
    services: BTreeMap<String, ServiceStatus>,
}

/// The arguments that select an installation.
#[derive(Debug, clap::Args)]
pub(super) struct InstallationArgs {
    /// Name of the installation.
    pub(super) name: String,
    /// Role of the installation, if several roles have one of this name.
    #[arg(long)]
    pub(super) role: Option<String>,
}

impl InstallationArgs {
    pub(super) async fn get(&self, client: &SchedulerClient) -> Result<Installation, Failure> {
        Installation::get(client, client.scheduler(), &self.name, self.role.as_deref()).await
    }
}

impl Installation {
    /// Returns the installations that the caller may list, by name and role.
    pub(super) async fn all(client: &SchedulerClient) -> Result<Vec<Self>, Failure> {
        let mut all = BTreeMap::new();
        for (id, service) in service::all(client).await? {
            if let Some(name) = Self::name_of(&service).map(str::to_owned) {
                let installation = all.entry((name.clone(), service.role.clone())).or_insert_with(|| Self {
                    name,
                    services: BTreeMap::new(),
                });
                installation.services.insert(id, service);
            }
        }
        Ok(all.into_values().collect())
    }

    /// The name of the installation that a service belongs to.
    pub(super) fn name_of(service: &ServiceStatus) -> Option<&str> {
        // A copy of a specification under another id has the label too.
        let name = service.spec.labels.get(INSTALLATION_LABEL).map(String::as_str);
        name.filter(|name| Self::may_own(name, &service.spec.id))
    }

    /// Returns true if the installation `name` can have a service with this id.
    pub(super) fn may_own(name: &str, id: &str) -> bool {
        id == name || id.starts_with(&format!("{name}-"))
    }

    /// Chooses the installation with this name, also if it is being removed. Of several, it takes the one in `role`, or
    /// else the only one that the caller may change.
    pub(super) async fn choose(
        mut all: Vec<Self>,
        scheduler: &SchedulerArgs,
        name: &str,
        role: Option<&str>,
    ) -> Result<Option<Self>, Failure> {
        all.retain(|found| found.name == name && role.is_none_or(|role| role == found.role()));
        if all.len() > 1 {
            let caller = scheduler.cluster.whoami().await?;
            let may_change = |found: &Self| caller.grants.may(Right::Run, found.role());
            if all.iter().any(may_change) {
                all.retain(may_change);
            }
        }
        if all.len() > 1 {
            let roles: Vec<&str> = all.iter().map(Self::role).collect();
            return Err(Failure::rejected(format!(
                "the roles {} each have an installation `{name}`; choose one with --role",
                roles.join(", ")
            )));
        }
        Ok(all.pop())
    }

    /// Like [`Self::choose`], and fails if there is none.
    pub(super) async fn get(
        client: &SchedulerClient,
        scheduler: &SchedulerArgs,
        name: &str,
        role: Option<&str>,
    ) -> Result<Self, Failure> {
        let all = Self::all(client).await?;
        let others = all.iter().map(|other| other.name.as_str());
        let hint = suggestion(name, others.filter(|other| *other != name));
        Self::choose(all, scheduler, name, role).await?.ok_or_else(|| {
            let place = role.map(|role| format!(" in the role {role}")).unwrap_or_default();
            Failure::not_found(format!(
                "`{name}` is not installed{place}{hint}; see `proffer package ls`"
            ))
        })
    }

    /// The services that are not being removed, by id.
    pub(super) fn services(&self) -> impl Iterator<Item = (&String, &ServiceStatus)> {
        self.services.iter().filter(|(_, service)| !service.removed)
    }

    /// The size of the persistent volumes of all instances.
    pub(super) fn volume_bytes(&self) -> u64 {
        let mut mebibytes = 0.0;
        for (_, service) in self.services() {
            let volumes = service
                .spec
                .volumes
                .iter()
                .filter_map(|volume| volume.persistent.as_ref());
            mebibytes += volumes.filter_map(|volume| volume["size"].as_f64()).sum::<f64>() * f64::from(service.wanted);
        }
        (mebibytes * 1024.0 * 1024.0) as u64
    }

    /// The services that are being removed, by id.
    pub(super) fn removed_services(&self) -> impl Iterator<Item = (&String, &ServiceStatus)> {
        self.services.iter().filter(|(_, service)| service.removed)
    }

    pub(super) fn is_removed(&self) -> bool {
        self.services().next().is_none()
    }

    fn any_service(&self) -> &ServiceStatus {
        let service = self.services().chain(&self.services).next();
        service.expect("an installation has a service").1
    }

    pub(super) fn package(&self) -> &str {
        let label = self.any_service().spec.labels.get(PACKAGE_LABEL);
        label.map_or("", String::as_str)
    }

    pub(super) fn role(&self) -> &str {
        &self.any_service().role
    }

    /// The current version of a service, or 0 if the installation lacks it.
    pub(super) fn version_of(&self, id: &str) -> u64 {
        let service = self.services().find(|(other, _)| *other == id);
        service.map_or(0, |(_, service)| service.version)
    }

    fn records(&self) -> impl Iterator<Item = Option<Record>> {
        self.services().map(|(_, service)| record_of(service))
    }

    /// The latest record of any service.
    pub(super) fn record(&self) -> Result<Record, Failure> {
        let latest = self.records().flatten().max_by_key(|record| record.revision);
        latest.ok_or_else(|| {
            let (name, role) = (&self.name, self.role());
            Failure::rejected(match self.is_removed() {
                true => format!("`{name}` is being removed"),
                false => format!(
                    "cannot read the options of `{name}`: this needs the permission `read` for the role {role}, and the \
                     annotation {RECORD_ANNOTATION} of its services"
                ),
            })
        })
    }

    /// The stored specifications of its services: all, or those that carry this record.
    pub(super) fn specs(&self, record: Option<&Record>) -> Vec<ServiceSpec> {
        let services = self.services().map(|(_, service)| service);
        let services = services.filter(|service| record.is_none() || record_of(service).as_ref() == record);
        let specs = services.map(|service| ServiceSpec::from_value(service.spec.document.clone()));
        specs.flatten().collect()
    }

    /// Describes an incomplete installation, with the remedy.
    pub(super) fn check_complete(&self) -> Result<(), String> {
        let name = &self.name;
        match self.is_incomplete() {
            true => Err(format!(
                "not all services of `{name}` have its latest options; `proffer package upgrade {name}` applies them"
            )),
            false => Ok(()),
        }
    }

    /// Returns true if an install or upgrade has reached only some of the services.
    pub(super) fn is_incomplete(&self) -> bool {
        self.record().is_ok_and(|latest| {
            let mut ids = latest.services.clone();
            ids.sort();
            !self.services().map(|(id, _)| id).eq(&ids) || self.records().any(|record| record.as_ref() != Some(&latest))
        })
    }

    /// Rejects a specification that would undo a `proffer service scale`, which could remove members with their data.
    pub(super) fn check_scale(&self, desired: &ServiceSpec) -> Result<(), Failure> {
        let id = &desired.id;
        let counts = || {
            let (_, service) = self.services().find(|(other, _)| *other == id)?;
            let current = match service.spec.instances {
                InstanceCount::Fixed(current) if current != desired.instances => current,
                _ => return None,
            };
            let record = record_of(service)?;
            let package = record.package().ok()?;
            let specs = package
                .render(&self.name, &package.values(&record.overrides).ok()?, None)
                .ok()?;
            let installed = specs
                .specs
                .into_iter()
                .find(|spec| spec.id == *id && spec.autoscale.is_none())?;
            Some((installed.instances, current))
        };
        match counts() {
            Some((installed, current)) if current != installed => Err(Failure::rejected(format!(
                "`{id}` was scaled to {current} instances outside the package; set the package's option to match, \
                     or first run `proffer service scale {id} {installed}`"
            ))),
            _ => Ok(()),
        }
    }

    /// Sums a counter of the services.
    pub(super) fn total(&self, counter: fn(&ServiceStatus) -> u32) -> u64 {
        self.services().map(|(_, service)| u64::from(counter(service))).sum()
    }

    pub(super) fn state(&self) -> &'static str {
        let any = |test: fn(&ServiceStatus) -> bool| self.services().any(|(_, service)| test(service));
        if self.is_removed() {
            "removing"
        } else if self.is_incomplete() {
            "incomplete"
        } else if any(|service| service.update.state == UpdateState::Paused) {
            "paused"
        } else if any(|service| service.update.state != UpdateState::Done || service.has_pending_changes()) {
            "deploying"
        } else if any(|service| {
            service.ready < service.wanted || service.no_agent_reason.is_some() || service.outdated_secrets
        }) {
            "degraded"
        } else {
            "ready"
        }
    }

    /// The comma-separated addresses of the placed instances, for each service and port name.
    pub(super) fn addresses(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let mut addresses: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
        for (id, service) in self.services() {
            for name in service.spec.ports.iter().map(|port| &port.name) {
                // An instance with a stable identity has an address while it is down, too.
                let instances = service.instances.iter();
                let found = instances.filter(|instance| instance.state != State::Ending || instance.volumes.is_some());
                let found = found.filter_map(|instance| {
                    let kept = || {
                        instance
                            .volumes
                            .as_ref()
                            .and_then(|kept| address(&kept.host, &kept.ports, name))
                    };
                    address(&instance.host, &instance.ports, name).or_else(kept)
                });
                let ports = addresses.entry(id.clone()).or_default();
                ports.insert(name.to_owned(), found.collect::<Vec<_>>().join(","));
            }
        }
        addresses
    }

    /// Renders the package's connection instructions, or returns `None` while a service has no address yet.
    pub(super) fn connection(&self, revealed: Option<Revealed>) -> Result<Option<Connection>, Failure> {
        let (record, addresses) = (self.record()?, self.addresses());
        let is_unplaced = |id: &String| {
            let has_no_address = addresses
                .get(id)
                .is_some_and(|ports| ports.values().any(String::is_empty));
            let service = self.services.get(id).filter(|service| !service.removed);
            service.is_none_or(|service| has_no_address && service.spec.instances != InstanceCount::Fixed(0))
        };
        if record.services.iter().any(is_unplaced) {
            return Ok(None);
        }
        let mut package = record.package()?;
        if revealed.is_some() && package.predates_connect() {
            let built_in = Package::built_in(&package.name)?;
            package = built_in
                .filter(|newer| newer.values(&record.overrides).is_ok())
                .unwrap_or(package);
        }
        Ok(Some(package.connect(
            &self.name,
            &package.values(&record.overrides)?,
            ConnectInputs { addresses, revealed },
        )?))
    }
}

fn record_of(service: &ServiceStatus) -> Option<Record> {
    Record::parse(service.spec.annotations.get(RECORD_ANNOTATION)?)
}

fn address(host: &str, ports: &[PortAssignment], name: &str) -> Option<String> {
    let port = ports.iter().find(|port| port.name == name && !host.is_empty())?.port;
    Some(address::join(host, port))
}
