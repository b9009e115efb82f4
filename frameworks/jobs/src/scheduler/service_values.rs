//! The values of the services that steps name. They are looked up just before a launch and never stored, so a retry or a
//! scheduled run gets the current address. A step waits until its services have ready instances.
//!
//! Only services of the job's own role are visible. Whoever may run the job may read their generated values anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_control_api::services::ServiceStatus;
use proffer_proto::Rejection;
use proffer_proto::internal::address;
use proffer_proto::internal::schedulers::{roles, serves_all};
use proffer_proto::permissions::covers;
use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::master::call::Ask;
use proffer_proto::v1::master::response::get_frameworks::Framework;
use proffer_sdk::Masters;
use proffer_sdk::operator::OperatorClient;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::queue::Launchable;
use crate::spec::JobSpec;
use crate::spec::references::{Reference, Values};
use crate::spec::task::TaskSpec;

const FRAMEWORK: &str = "services";
const TIMEOUT: Duration = Duration::from_secs(3);
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// No task is launched with an older address.
const AGE_MAX: Duration = Duration::from_secs(5);
/// The maximum number of concurrent lookups.
const LOOKUPS_MAX: usize = 16;

/// A role, and the id of a service.
type Key = (String, String);

#[derive(Debug)]
pub(super) struct ServiceValues {
    masters: Masters,
    known: BTreeMap<Key, Entry>,
    lookups: JoinSet<(Key, Result<Service, String>)>,
}

#[derive(Debug, Default)]
struct Entry {
    result: Option<(Instant, Result<Service, String>)>,
    is_in_flight: bool,
}

struct Service {
    status: ServiceStatus,
    generated: BTreeMap<String, String>,
}

impl std::fmt::Debug for Service {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Service").finish_non_exhaustive()
    }
}

impl ServiceValues {
    pub(super) fn new(masters: Masters) -> Self {
        Self {
            masters,
            known: BTreeMap::new(),
            lookups: JoinSet::new(),
        }
    }

    /// Collects finished lookups, and starts those that the steps need, the most overdue first.
    pub(super) fn refresh(&mut self, steps: &[Launchable]) {
        while let Some(Ok((key, result))) = self.lookups.try_join_next() {
            let result = Some((Instant::now(), result));
            self.known.insert(
                key,
                Entry {
                    result,
                    is_in_flight: false,
                },
            );
        }
        let mut wanted = BTreeSet::new();
        for step in steps {
            let references = step.step_spec().task.references();
            wanted.extend(references.map(|reference| (step.spec.role().to_owned(), reference.service)));
        }
        self.known.retain(|key, _| wanted.contains(key));
        for key in wanted {
            self.known.entry(key).or_default();
        }
        let found_at = |entry: &Entry| entry.result.as_ref().map(|(at, _)| *at);
        let is_due =
            |entry: &Entry| !entry.is_in_flight && found_at(entry).is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL);
        let mut due = Vec::from_iter(self.known.iter_mut().filter(|(_, entry)| is_due(entry)));
        due.sort_by_key(|(_, entry)| found_at(entry));
        for (key, entry) in due.into_iter().take(LOOKUPS_MAX.saturating_sub(self.lookups.len())) {
            entry.is_in_flight = true;
            let (operator, key) = (OperatorClient::new(self.masters.clone()).timeout(TIMEOUT), key.clone());
            self.lookups.spawn(async move {
                let result = look_up(operator, &key).await;
                (key, result)
            });
        }
    }

    /// Returns the values of a task's placeholders, or what the task waits for.
    pub(super) fn of(&self, role: &str, task: &TaskSpec) -> Result<Values, String> {
        let value = |reference: Reference| {
            let entry = self.known.get(&(role.to_owned(), reference.service.clone()));
            let value = match entry.and_then(|entry| entry.result.as_ref()) {
                Some((at, Ok(service))) if at.elapsed() < AGE_MAX => service.value(&reference),
                Some((_, Err(problem))) => Err(problem.clone()),
                _ => Err("it is being looked up".to_owned()),
            };
            match value {
                Ok(value) => Ok((reference, value)),
                Err(problem) => Err(format!("it needs the service `{}`: {problem}", reference.service)),
            }
        };
        task.references().map(value).collect()
    }
}

/// Checks that the services of a job's placeholders exist, with these ports and values. They need not be ready.
pub(super) async fn check_references(masters: &Masters, spec: &JobSpec) -> Result<(), Rejection> {
    let mut by_service: BTreeMap<String, Vec<Reference>> = BTreeMap::new();
    for reference in spec.steps.iter().flat_map(|step| step.task.references()) {
        by_service.entry(reference.service.clone()).or_default().push(reference);
    }
    let operator = OperatorClient::new(masters.clone()).timeout(TIMEOUT);
    for (id, references) in by_service {
        let service = look_up(operator.clone(), &(spec.role().to_owned(), id.clone())).await;
        let checked = service.and_then(|service| references.iter().try_for_each(|reference| service.check(reference)));
        checked.map_err(|problem| {
            let accepted = "a port or a generated value of a service in the job's role";
            Rejection::new(format!("service.{id}"), format!("is unusable: {problem}"), accepted)
        })?;
    }
    Ok(())
}

impl Service {
    fn check(&self, Reference { name, is_generated, .. }: &Reference) -> Result<(), String> {
        let require = |kind: &str, name: &str, names: Vec<&str>| {
            if names.contains(&name) {
                return Ok(());
            }
            Err(format!("it has no {kind} `{name}`, but [{}]", names.join(", ")))
        };
        if *is_generated {
            return require(
                "generated value",
                name,
                self.generated.keys().map(String::as_str).collect(),
            );
        }
        let ports = self.status.spec.ports.iter().map(|port| port.name.as_str());
        require("port", name.split('.').next().unwrap_or(name), ports.collect())
    }

    fn value(&self, reference: &Reference) -> Result<String, String> {
        self.check(reference)?;
        let name = &reference.name;
        if reference.is_generated {
            return Ok(self.generated[name].clone());
        }
        let status = &self.status;
        let (name, suffix) = name.split_once('.').unwrap_or((name, ""));
        let part = suffix.trim_start_matches("primary").trim_start_matches('.');
        let is_list = matches!(suffix, "" | "all");
        let needs_primary = suffix.starts_with("primary") || !is_list && status.spec.members.primary;

        let mut ready = Vec::from_iter(
            status
                .ready()
                .filter(|instance| !needs_primary || Some(instance.index) == status.primary),
        );
        ready.sort_by_key(|instance| Some(instance.index) != status.primary);
        let addresses = Vec::from_iter(ready.iter().filter_map(|instance| {
            let port = instance.ports.iter().find(|port| port.name == name)?;
            Some(match part {
                "host" => instance.host_for_endpoints(),
                "port" => port.port.to_string(),
                _ => address::join(&instance.host_for_endpoints(), port.port),
            })
        }));
        match addresses.first() {
            None if needs_primary => Err("it reports no ready primary".to_owned()),
            None => Err("it has no ready instance".to_owned()),
            Some(_) if status.initializing => Err("its first after_ready steps have not succeeded yet".to_owned()),
            Some(_) if is_list => Ok(addresses.join(",")),
            Some(first) => Ok(first.clone()),
        }
    }
}

async fn look_up(mut operator: OperatorClient, (role, id): &Key) -> Result<Service, String> {
    let framework = find_scheduler(&mut operator, role).await?;
    let missing = || format!("the role {role} has no such service");
    let status = async |operator: &mut OperatorClient| {
        let status = get(operator, &framework, format!("/v1/services/{id}")).await?;
        let status = ServiceStatus::from_value(status.ok_or_else(missing)?).map_err(|error| error.to_string())?;
        Some(status)
            .filter(|status| status.role == *role && !status.removed)
            .ok_or_else(missing)
    };
    let before = status(&mut operator).await?;
    if before.spec.generated.is_empty() {
        let generated = BTreeMap::new();
        return Ok(Service {
            status: before,
            generated,
        });
    }
    let generated = get(&mut operator, &framework, format!("/v1/services/{id}/generated")).await?;
    let generated = serde_json::from_value(generated.ok_or_else(missing)?);
    // Meanwhile the name may have gone to a service of another role.
    let status = Some(status(&mut operator).await?).filter(|status| status.version == before.version);
    Ok(Service {
        status: status.ok_or("it has just been changed")?,
        generated: generated.map_err(|_| "its generated values are unreadable")?,
    })
}

/// Returns `None` if the scheduler does not have the service. Its error would name the services of other roles.
async fn get(operator: &mut OperatorClient, framework: &FrameworkId, path: String) -> Result<Option<Value>, String> {
    let request = Ask {
        framework_id: framework.clone(),
        method: "GET".to_owned(),
        path,
        ..Ask::default()
    };
    let reply = operator
        .ask(request, TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;
    match reply.status {
        200 => Ok(serde_json::from_slice(reply.body()).ok()),
        403 | 404 => Ok(None),
        status => Err(format!("the services scheduler responded with the status {status}")),
    }
}

/// Finds the services scheduler of a role. The team's own comes before one that serves all roles.
async fn find_scheduler(operator: &mut OperatorClient, role: &str) -> Result<FrameworkId, String> {
    let mut frameworks = operator
        .get_frameworks()
        .await
        .map_err(|error| error.to_string())?
        .frameworks;
    let serves =
        |framework: &Framework| serves_all(framework) || roles(framework).iter().any(|served| covers(served, role));
    frameworks
        .retain(|framework| framework.framework_info.name == FRAMEWORK && framework.connected && serves(framework));
    let chosen = frameworks.into_iter().min_by_key(serves_all);
    let id = chosen.and_then(|framework| framework.framework_info.id);
    id.ok_or_else(|| format!("no scheduler named `{FRAMEWORK}` serves the role {role}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::references::find;

    #[test]
    fn an_address_is_that_of_the_ready_primary_of_an_initialized_service() {
        let instance = |index: u16| json!({"index": index, "ready": true, "host": format!("h{index}"), "ports": [{"name": "sql", "port": 50 + index}]});
        let spec = json!({"ports": [{"name": "sql"}], "members": {"primary": true}});
        let status = json!({"spec": spec, "primary": 1, "instances": [instance(0), instance(1)]});
        let mut service = Service {
            status: ServiceStatus::from_value(status).unwrap(),
            generated: BTreeMap::new(),
        };
        let values = |service: &Service| {
            let text = "{{service.db.sql.primary}} {{service.db.sql.primary.port}} {{service.db.sql.host}} {{service.db.sql.all}}";
            Vec::from_iter(find(text).filter_map(|reference| service.value(&reference).ok()))
        };
        assert_eq!(values(&service), ["h1:51", "51", "h1", "h1:51,h0:50"]);
        service.status.instances[1].ready = false;
        assert_eq!(values(&service), ["h0:50"]);
        service.status.initializing = true;
        assert!(values(&service).is_empty());
    }
}
