//! The Mesos-compatible endpoints `/state` and `/flags`.
//!
//! As in Mesos, each command task has an executor with the task's ID, whose `directory` is the sandbox's path for
//! `/files`. The agent keeps no history: the `completed_*` lists contain only tasks whose terminal update is
//! unacknowledged.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use proffer_proto::v1::value::{Ranges, Set, Type};
use proffer_proto::{redact, v1};
use serde_json::{Map, Value, json};

use super::authorization::CallerPermissions;
use super::containers::as_json;
use super::files::Sandbox;
use super::{Api, Reply, error_response};
use crate::core::{CAPABILITIES, Core, Task, TaskName};
use crate::launch::task_spec::allocation_role;

pub(super) async fn get_state(State(api): State<Api>, Extension(permissions): Extension<CallerPermissions>) -> Reply {
    let snapshot = api.inspect(StateSnapshot::collect).await.map_err(error_response)?;
    let mut value = snapshot.to_json(&api);
    // `/state` requires the `list` permission, but the flags require `operate`. A token from the masters grants only
    // one permission, so its holder does not get the flags.
    if permissions.is_scoped() {
        value["flags"] = json!({});
    }
    Ok(Json(value).into_response())
}

pub(super) async fn get_flags(State(api): State<Api>) -> Response {
    Json(json!({ "flags": flags(&api) })).into_response()
}

/// Returns the flags with underscores in their names, as in Mesos.
fn flags(api: &Api) -> BTreeMap<String, String> {
    let flags = api.launcher.config.flags().into_iter();
    flags.map(|(name, value)| (name.replace('-', "_"), value)).collect()
}

struct StateSnapshot {
    agent: v1::AgentInfo,
    frameworks: Vec<v1::FrameworkInfo>,
    executors: Vec<Executor>,
}

/// An executor, or the implicit executor of a command task.
struct Executor {
    sandbox: Sandbox,
    name: String,
    source: String,
    kind: Option<&'static str>,
    labels: Option<v1::Labels>,
    own_resources: Vec<v1::Resource>,
    tasks: Vec<v1::Task>,
    queued: Vec<v1::Task>,
    completed: Vec<v1::Task>,
}

impl StateSnapshot {
    fn collect(core: &Core) -> Self {
        let custom_executors = core.executors().map(|(name, executor)| {
            let sandbox = Sandbox::new(&name.framework, &name.executor, &executor.container);
            let info = &executor.info;
            let mut value = Executor::new(sandbox, info.name().to_owned());
            #[allow(deprecated, reason = "tools of Mesos read it")]
            {
                value.source = info.source().to_owned();
            }
            value.kind = Some(info.r#type().as_str_name());
            value.labels.clone_from(&info.labels);
            value.own_resources.clone_from(&info.resources);
            let matching = |(task, _): &(&TaskName, &Task)| task.framework == name.framework;
            let tasks = core.tasks().filter(matching);
            let tasks = tasks.filter(|(_, task)| task.executor.as_ref() == Some(&name.executor));
            tasks.for_each(|(name, task)| value.add(name, task));
            value
        });
        let commands = core.tasks().filter(|(_, task)| task.executor.is_none());
        let commands = commands.map(|(name, task)| {
            let sandbox = Sandbox::new(&name.framework, &name.task, &task.container);
            let mut value = Executor::new(sandbox, format!("Command Executor (Task: {})", name.task));
            value.source.clone_from(&name.task);
            value.add(name, task);
            value
        });
        Self {
            agent: core.agent_info(),
            frameworks: core.frameworks().cloned().collect(),
            executors: custom_executors.chain(commands).collect(),
        }
    }

    fn to_json(&self, api: &Api) -> Value {
        let agent = &self.agent;
        let allocated = self.executors.iter().flat_map(Executor::resources);
        let allocated: Vec<v1::Resource> = allocated.cloned().collect();
        let (unreserved, reserved) = split_by_role(&agent.resources);
        let (unreserved_allocated, reserved_allocated) = split_by_role(&allocated);
        let sum_by_role = |items: &BTreeMap<&str, Vec<&v1::Resource>>| -> Map<String, Value> {
            let roles = items.iter();
            roles
                .map(|(role, list)| ((*role).to_owned(), resources(list.iter().copied())))
                .collect()
        };
        let full_json = |list: &[&v1::Resource]| list.iter().map(|resource| as_json(*resource)).collect::<Vec<_>>();
        let reserved_full: BTreeMap<_, _> = reserved.iter().map(|(role, list)| (role, full_json(list))).collect();
        json!({
            "version": proffer_settings::version::NUMBER,
            "start_time": api.start_time,
            "id": agent.id.as_ref().map(|id| &id.value),
            "pid": format!("slave(1)@{}", api.launcher.endpoint.address),
            "hostname": agent.hostname,
            "port": agent.port,
            "capabilities": CAPABILITIES.map(|kind| kind.as_str_name()),
            "domain": agent.domain.as_ref().map(as_json),
            "resources": resources(&agent.resources),
            "unreserved_resources": resources(unreserved.iter().copied()),
            "unreserved_resources_full": full_json(&unreserved),
            "reserved_resources": sum_by_role(&reserved),
            "reserved_resources_full": reserved_full,
            "unreserved_resources_allocated": resources(unreserved_allocated.iter().copied()),
            "reserved_resources_allocated": sum_by_role(&reserved_allocated),
            "attributes": attributes(&agent.attributes),
            "flags": flags(api),
            "frameworks": self.frameworks.iter().map(|framework| self.framework(framework)).collect::<Vec<_>>(),
            "completed_frameworks": [],
        })
    }

    #[allow(deprecated, reason = "frameworks without MULTI_ROLE have their role there")]
    fn framework(&self, framework: &v1::FrameworkInfo) -> Value {
        let id = framework.id.as_ref().map(|id| &id.value);
        let executors = self.executors.iter();
        let executors = executors.filter(|executor| Some(&executor.sandbox.framework) == id);
        let mut value = json!({
            "id": id,
            "name": framework.name,
            "user": framework.user,
            "failover_timeout": framework.failover_timeout(),
            "checkpoint": framework.checkpoint(),
            "hostname": framework.hostname(),
            "executors": executors.map(Executor::to_json).collect::<Vec<_>>(),
            "completed_executors": [],
        });
        if let Some(principal) = &framework.principal {
            value["principal"] = json!(principal);
        }
        match framework.roles.is_empty() {
            true => value["role"] = json!(framework.role()),
            false => value["roles"] = json!(framework.roles),
        }
        value
    }
}

impl Executor {
    fn new(sandbox: Sandbox, name: String) -> Self {
        Self {
            sandbox,
            name,
            source: String::new(),
            kind: None,
            labels: None,
            own_resources: Vec::new(),
            tasks: Vec::new(),
            queued: Vec::new(),
            completed: Vec::new(),
        }
    }

    fn add(&mut self, name: &TaskName, task: &Task) {
        let list = match task.is_alive() {
            false => &mut self.completed,
            true if task.latest == v1::TaskState::TaskStaging => &mut self.queued,
            true => &mut self.tasks,
        };
        let mut task = task.to_wire(name, None);
        redact::task(&mut task);
        list.push(task);
    }

    /// Returns its resources, including those of its tasks.
    fn resources(&self) -> impl Iterator<Item = &v1::Resource> {
        let tasks = self.tasks.iter().chain(&self.queued);
        self.own_resources.iter().chain(tasks.flat_map(|task| &task.resources))
    }

    fn to_json(&self) -> Value {
        let tasks = |list: &[v1::Task]| list.iter().map(task).collect::<Vec<_>>();
        let mut value = json!({
            "id": self.sandbox.executor,
            "name": self.name,
            "source": self.source,
            "container": self.sandbox.container.as_str(),
            "directory": self.sandbox.virtual_path(),
            "resources": resources(self.resources()),
            "tasks": tasks(&self.tasks),
            "queued_tasks": tasks(&self.queued),
            "completed_tasks": tasks(&self.completed),
        });
        if let Some(role) = allocation_role(self.resources()) {
            value["role"] = json!(role);
        }
        if let Some(kind) = self.kind {
            value["type"] = json!(kind);
        }
        if let Some(labels) = &self.labels {
            value["labels"] = as_json(labels)["labels"].take();
        }
        value
    }
}

fn task(task: &v1::Task) -> Value {
    let statuses = task.statuses.iter().map(|status| {
        let mut value = json!({ "state": status.state().as_str_name(), "timestamp": status.timestamp() });
        if let Some(container) = &status.container_status {
            value["container_status"] = as_json(container);
        }
        if let Some(healthy) = status.healthy {
            value["healthy"] = json!(healthy);
        }
        value
    });
    let mut value = json!({
        "id": task.task_id.value,
        "name": task.name,
        "framework_id": task.framework_id.value,
        "executor_id": task.executor_id.as_ref().map_or("", |id| &id.value),
        "slave_id": task.agent_id.value,
        "state": task.state().as_str_name(),
        "resources": resources(&task.resources),
        "role": allocation_role(&task.resources).unwrap_or("*"),
        "statuses": statuses.collect::<Vec<_>>(),
    });
    if let Some(labels) = &task.labels {
        value["labels"] = as_json(labels)["labels"].take();
    }
    if let Some(discovery) = &task.discovery {
        value["discovery"] = as_json(&**discovery);
    }
    if let Some(container) = &task.container {
        value["container"] = as_json(&**container);
    }
    value
}

/// Splits resources into the unreserved ones and those of each role.
#[allow(deprecated, reason = "old-style reservations count too")]
fn split_by_role(items: &[v1::Resource]) -> (Vec<&v1::Resource>, BTreeMap<&str, Vec<&v1::Resource>>) {
    let (mut unreserved, mut reserved) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for resource in items {
        let innermost_role = resource
            .reservations
            .last()
            .and_then(|reservation| reservation.role.as_deref());
        match innermost_role.unwrap_or(resource.role()) {
            "*" => unreserved.push(resource),
            role => reserved.entry(role).or_default().push(resource),
        }
    }
    (unreserved, reserved)
}

/// Sums resources by name. `cpus`, `gpus`, `mem` and `disk` are always present.
fn resources<'a>(items: impl IntoIterator<Item = &'a v1::Resource>) -> Value {
    let mut scalars: BTreeMap<String, f64> = ["cpus", "gpus", "mem", "disk"]
        .map(|name| (name.to_owned(), 0.0))
        .into();
    let mut ranges: BTreeMap<String, Ranges> = BTreeMap::new();
    let mut sets: BTreeMap<String, Set> = BTreeMap::new();
    for resource in items {
        let suffix = if resource.revocable.is_some() { "_revocable" } else { "" };
        let name = format!("{}{suffix}", resource.name);
        match resource.r#type() {
            Type::Ranges => {
                let matching = resource.ranges.iter().flat_map(|ranges| ranges.range.clone());
                ranges.entry(name).or_default().range.extend(matching);
            }
            Type::Set => {
                let matching = resource.set.iter().flat_map(|set| set.item.clone());
                sets.entry(name).or_default().item.extend(matching);
            }
            _ => *scalars.entry(name).or_default() += resource.scalar.as_ref().map_or(0.0, |scalar| scalar.value),
        }
    }
    // Rounds to thousandths, to hide floating-point error.
    let scalars = scalars
        .into_iter()
        .map(|(name, sum)| (name, json!((sum * 1000.0).round() / 1000.0)));
    let ranges = ranges
        .into_iter()
        .map(|(name, ranges)| (name, json!(ranges_text(&ranges))));
    let sets = sets.into_iter().map(|(name, set)| (name, json!(set_text(&set))));
    Value::Object(scalars.chain(ranges).chain(sets).collect())
}

fn attributes(items: &[v1::Attribute]) -> Value {
    let value = items.iter().map(|attribute| {
        let value = match attribute {
            v1::Attribute {
                scalar: Some(scalar), ..
            } => json!(scalar.value),
            v1::Attribute {
                ranges: Some(ranges), ..
            } => json!(ranges_text(ranges)),
            v1::Attribute { set: Some(set), .. } => json!(set_text(set)),
            _ => json!(attribute.text.as_ref().map_or("", |text| &text.value)),
        };
        (attribute.name.clone(), value)
    });
    Value::Object(value.collect())
}

fn ranges_text(ranges: &Ranges) -> String {
    let mut parts: Vec<_> = ranges.range.iter().map(|range| (range.begin, range.end)).collect();
    parts.sort_unstable();
    let parts = parts.iter().map(|(begin, end)| format!("{begin}-{end}"));
    format!("[{}]", parts.collect::<Vec<_>>().join(", "))
}

fn set_text(set: &Set) -> String {
    format!("{{{}}}", set.item.join(", "))
}

#[cfg(test)]
mod tests {
    use proffer_proto::resources::Resources;

    use super::*;

    #[test]
    fn resources_look_as_in_mesos() {
        let items = Resources::parse("cpus:0.1;cpus(db):0.2;ports:[5-9,1-2];disk(db):100;labels:{a,b}")
            .unwrap()
            .to_wire();
        let expected = json!({
            "cpus": 0.3, "gpus": 0.0, "mem": 0.0, "disk": 100.0, "ports": "[1-2, 5-9]", "labels": "{a, b}",
        });
        assert_eq!(resources(&items), expected);
        let (unreserved, reserved) = split_by_role(&items);
        assert_eq!(unreserved.len(), 3);
        assert_eq!(resources(reserved["db"].iter().copied())["cpus"], json!(0.2));
    }
}
