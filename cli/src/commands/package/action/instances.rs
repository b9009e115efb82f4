//! The instances of a service, and the choice among them for a step.

use std::collections::BTreeMap;

use proffer_packages::InstanceState;
use proffer_packages::steps::{Operand, Selection};
use serde_json::Value;

use crate::commands::package::installation::Installation;
use crate::commands::service::listing::wait_reasons;
use crate::commands::workload::items;
use crate::exit::Failure;

#[derive(Clone, Debug)]
pub(super) struct Instance {
    pub(super) state: InstanceState,
    pub(super) task: Option<String>,
    /// True if the masters have lost its agent.
    pub(super) is_unreachable: bool,
}

/// The instances in the status of a service, except those that are stopping for good.
pub(super) fn of(service: &Value) -> Vec<Instance> {
    let is_surplus =
        |instance: &&Value| instance["state"] == "ending" && instance["index"].as_u64() >= service["wanted"].as_u64();
    let instances = items(&service["instances"]).filter(|instance| !is_surplus(instance));
    instances.filter_map(parse).collect()
}

fn parse(instance: &Value) -> Option<Instance> {
    // An instance with a stable identity has an address while it is down, too.
    let has_host = |place: &&Value| place["host"].as_str().is_some_and(|host| !host.is_empty());
    let place = Some(instance).filter(has_host).unwrap_or(&instance["volumes"]);
    let port = |port: &Value| {
        Some((
            port["name"].as_str()?.to_owned(),
            port["port"].as_u64()?.try_into().ok()?,
        ))
    };
    let running = instance["state"] == "running" && instance["silent"] != true;
    Some(Instance {
        state: InstanceState {
            index: instance["index"].as_u64()?.try_into().ok()?,
            host: place["host"].as_str().unwrap_or_default().to_owned(),
            ports: items(&instance["volumes"]["ports"])
                .chain(items(&instance["ports"]))
                .filter_map(port)
                .collect(),
            running,
            ready: running && instance["ready"] == true,
        },
        task: instance["task_id"].as_str().map(str::to_owned),
        is_unreachable: instance["state"] == "unreachable",
    })
}

/// The instances of each service, for templates.
pub(super) fn states(installation: &Installation) -> BTreeMap<String, Vec<InstanceState>> {
    let states = |service| of(service).into_iter().map(|instance| instance.state).collect();
    let services = installation.services();
    services.map(|(id, service)| (id.clone(), states(service))).collect()
}

/// Returns the instances that a command may run in. For `ready` and `running`, it takes the first that it can reach.
pub(super) fn select(
    id: &str,
    service: &Value,
    selection: &Selection,
    outputs: &BTreeMap<String, String>,
) -> Result<Vec<Instance>, Failure> {
    let mut instances = of(service);
    match selection {
        Selection::Index(index) => instances = vec![find(id, instances, index, outputs)?],
        Selection::Ready => instances.retain(|instance| instance.state.ready),
        Selection::Running | Selection::Reachable => instances.retain(|instance| instance.state.running),
        Selection::All => {}
    }
    let problem = match (selection, instances.iter().find(|instance| !instance.state.running)) {
        (_, Some(instance)) => format!(
            "{id}.{} has no running task on a responsive agent",
            instance.state.index
        ),
        (Selection::Ready, None) if instances.is_empty() => format!("`{id}` has no ready instance"),
        (Selection::Running, None) if instances.is_empty() => format!("`{id}` has no running instance"),
        _ => return Ok(instances),
    };
    Err(Failure::failed(problem + &reasons(service)))
}

pub(super) fn find(
    id: &str,
    instances: Vec<Instance>,
    index: &Operand,
    outputs: &BTreeMap<String, String>,
) -> Result<Instance, Failure> {
    let (index, mut instances) = (index.resolve(outputs), instances.into_iter());
    let found = instances.find(|instance| index.parse() == Ok(instance.state.index));
    found.ok_or_else(|| Failure::not_found(format!("`{id}` has no instance {index:?}")))
}

/// The reasons for which instances wait, to append to a message.
pub(super) fn reasons(service: &Value) -> String {
    wait_reasons(service).iter().map(|why| format!("; {why}")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_selection_needs_running_tasks_on_responsive_agents() {
        let service = json!({"wanted": 3, "instances": [
            {"index": 0, "state": "running", "ready": true, "silent": true},
            {"index": 1, "state": "running", "ready": false},
            {"index": 2, "state": "running", "ready": true},
            {"index": 3, "state": "ending"},
        ]});
        let outputs = BTreeMap::from([("LEADER".to_owned(), "1".to_owned())]);
        let indices = |selection| {
            let selected = select("db", &service, &selection, &outputs).map_err(|failure| failure.message)?;
            Ok::<Vec<u32>, String>(selected.iter().map(|instance| instance.state.index).collect())
        };
        assert_eq!(indices(Selection::Ready), Ok(vec![2]));
        assert_eq!(indices(Selection::Reachable), Ok(vec![1, 2]));
        assert_eq!(indices(Selection::Index(Operand::Output("LEADER".into()))), Ok(vec![1]));
        assert!(
            indices(Selection::All)
                .unwrap_err()
                .starts_with("db.0 has no running task")
        );
        assert!(
            indices(Selection::Index(Operand::Literal("3".into())))
                .unwrap_err()
                .contains("no instance")
        );
    }
}
