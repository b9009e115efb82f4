//! Installed packages, reconstructed from the labels and annotations of the scheduler's services. Each service carries
//! a copy of its installation's *record*: the package's files and the options that it was rendered from.
//!
//! Anybody can set a label, so an installation consists only of services of one role.

use std::collections::BTreeMap;

use proffer_packages::installation::{INSTALLATION_LABEL, PACKAGE_LABEL, RECORD_ANNOTATION, Record};
use proffer_packages::{ConnectInputs, Connection, Revealed, suggestion};
use proffer_proto::access::Right;
use proffer_services::ServiceSpec;
use serde_json::Value;

use crate::commands::service::run::has_pending_changes;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::{SchedulerArgs, items};
use crate::exit::Failure;

#[derive(Debug)]
pub(super) struct Installation {
    pub(super) name: String,
    /// The status of each service by id, including those that are being removed. There is at least one.
    services: BTreeMap<String, Value>,
}

impl Installation {
    /// Returns the installations that the caller may list, by name and role.
    pub(super) async fn all(client: &SchedulerClient) -> Result<Vec<Self>, Failure> {
        let services = client.request("GET", "/v1/services", None).await?;
        let mut all = BTreeMap::new();
        for (id, service) in services.as_object().into_iter().flatten() {
            if let Some(name) = Self::name_of(id, service) {
                let installation = all.entry((name, service["role"].as_str())).or_insert_with(|| Self {
                    name: name.to_owned(),
                    services: BTreeMap::new(),
                });
                installation.services.insert(id.clone(), service.clone());
            }
        }
        Ok(all.into_values().collect())
    }

    /// The name of the installation that a service belongs to.
    pub(super) fn name_of<'a>(id: &str, service: &'a Value) -> Option<&'a str> {
        // A copy of a specification under another id has the label too.
        let name = service["spec"]["labels"][INSTALLATION_LABEL].as_str();
        name.filter(|name| Self::may_own(name, id))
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
    pub(super) fn services(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.services.iter().filter(|(_, service)| service["removed"] != true)
    }

    /// The services that are being removed, by id.
    pub(super) fn removed_services(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.services.iter().filter(|(_, service)| service["removed"] == true)
    }

    pub(super) fn is_removed(&self) -> bool {
        self.services().next().is_none()
    }

    fn any_service(&self) -> &Value {
        let service = self.services().chain(&self.services).next();
        service.expect("an installation has a service").1
    }

    pub(super) fn package(&self) -> &str {
        let label = &self.any_service()["spec"]["labels"][PACKAGE_LABEL];
        label.as_str().unwrap_or_default()
    }

    pub(super) fn role(&self) -> &str {
        self.any_service()["role"].as_str().unwrap_or_default()
    }

    /// The current version of a service, or 0 if the installation lacks it.
    pub(super) fn version_of(&self, id: &str) -> u64 {
        let service = self.services().find(|(other, _)| *other == id);
        service
            .and_then(|(_, service)| service["version"].as_u64())
            .unwrap_or(0)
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
        let specs = services.map(|service| ServiceSpec::from_value(service["spec"].clone()));
        specs.flatten().collect()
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
            let current = service["spec"]["instances"].as_u64();
            let current = current.filter(|current| *current != u64::from(desired.instances))?;
            let record = record_of(service)?;
            let package = record.package().ok()?;
            let specs = package
                .render(&self.name, &package.values(&record.overrides).ok()?, None)
                .ok()?;
            let installed = specs
                .specs
                .into_iter()
                .find(|spec| spec.id == *id && spec.autoscale.is_none())?;
            Some((u64::from(installed.instances), current))
        };
        match counts() {
            Some((installed, current)) if current != installed => Err(Failure::rejected(format!(
                "`{id}` was scaled to {current} instances outside the package; set the package's option to match, \
                     or first run `proffer service scale {id} {installed}`"
            ))),
            _ => Ok(()),
        }
    }

    /// Sums a counter of the services, such as `ready`.
    pub(super) fn total(&self, field: &str) -> u64 {
        self.services().filter_map(|(_, service)| service[field].as_u64()).sum()
    }

    pub(super) fn state(&self) -> &'static str {
        let any = |test: fn(&Value) -> bool| self.services().any(|(_, service)| test(service));
        if self.is_removed() {
            "removing"
        } else if self.is_incomplete() {
            "incomplete"
        } else if any(|service| service["update"]["state"] == "paused") {
            "paused"
        } else if any(|service| service["update"]["state"] != "done" || has_pending_changes(service)) {
            "deploying"
        } else if any(|service| {
            service["ready"].as_u64() < service["wanted"].as_u64() || service["waits_for"].is_string()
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
            for name in items(&service["spec"]["ports"]).filter_map(|port| port["name"].as_str()) {
                // An instance with a stable identity has an address while it is down, too.
                let found = items(&service["instances"])
                    .filter(|instance| instance["state"] != "ending" || instance["volumes"].is_object())
                    .filter_map(|instance| address(instance, name).or_else(|| address(&instance["volumes"], name)));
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
            let service = self.services.get(id).filter(|service| service["removed"] != true);
            service.is_none_or(|service| has_no_address && service["spec"]["instances"] != 0)
        };
        if record.services.iter().any(is_unplaced) {
            return Ok(None);
        }
        let package = record.package()?;
        Ok(Some(package.connect(
            &self.name,
            &package.values(&record.overrides)?,
            ConnectInputs { addresses, revealed },
        )?))
    }
}

fn record_of(service: &Value) -> Option<Record> {
    Record::parse(service["spec"]["annotations"][RECORD_ANNOTATION].as_str()?)
}

fn address(location: &Value, port: &str) -> Option<String> {
    let host = location["host"].as_str()?;
    let port = &items(&location["ports"]).find(|other| other["name"] == port)?["port"];
    Some(match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    })
}
