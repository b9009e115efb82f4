//! The Mesos-compatible `/frameworks` endpoint.
//!
//! Lists of tasks and executors are encoded lazily by a `JsonPlanner`, so that a large response is never fully in
//! memory.

use proffer_master_core::view::{List, View};
use proffer_proto::json;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::master::response::get_executors::Executor;
use proffer_proto::v1::master::response::get_frameworks::Framework;
use proffer_proto::v1::{self, CommandInfo};
use serde::ser::{Serialize, SerializeMap, Serializer};

use super::Context;
use super::query::{self, IdFilter, PageResult, ParsedQuery, seconds};
use super::resources::{ResourceTotals, role};
use super::task_json;
use crate::view::{JsonPlanner, LazyList, entry_encoder};

#[derive(Debug, serde::Deserialize)]
pub(super) struct Parameters {
    framework_id: Option<String>,
}

pub(super) async fn page(context: Context, parsed: ParsedQuery<Parameters>) -> PageResult {
    let parameters = query::read(parsed)?;
    let cache_key = ("/frameworks", parameters.framework_id.clone());
    let page = context.page(cache_key, move |view| {
        let planner = JsonPlanner::default();
        planner.write(&Frameworks::of(&planner, view, &IdFilter(parameters.framework_id)))
    });
    Ok(page.await?)
}

/// All frameworks, with their tasks and executors.
#[derive(serde::Serialize)]
pub(super) struct Frameworks<'a> {
    frameworks: Vec<FrameworkJson<'a>>,
    completed_frameworks: Vec<FrameworkJson<'a>>,
    /// Always empty, but tools expect the field.
    unregistered_frameworks: [(); 0],
}

impl<'a> Frameworks<'a> {
    pub(super) fn of(planner: &'a JsonPlanner, view: &View, selection: &IdFilter) -> Self {
        let task = task_json::encoder();
        let running = entry_encoder(|executor: &Executor, out| json::append(&ExecutorJson(executor), out));
        let listed = view.frameworks();
        let listed = listed.filter(|framework| selection.accepts(&framework.id().value));
        let active = listed.map(|framework| FrameworkJson {
            framework: framework.message(),
            tasks: planner.list(framework.entries(List::Tasks), &task),
            unreachable_tasks: planner.list(framework.entries(List::UnreachableTasks), &task),
            completed_tasks: planner.list(framework.entries(List::CompletedTasks), &task),
            executors: planner.list(view.executors_of(framework.id()), &running),
        });
        let removed = view.removed_frameworks();
        let removed = removed.filter(|framework| selection.accepts(id(framework)));
        let removed = removed.map(|framework| {
            let executors = framework.framework_info.id.as_ref().map(|id| view.executors_of(id));
            FrameworkJson {
                tasks: planner.list(Vec::new(), &task),
                unreachable_tasks: planner.list(Vec::new(), &task),
                completed_tasks: planner.list(Vec::new(), &task),
                executors: planner.list(executors.unwrap_or_default(), &running),
                framework,
            }
        });
        Frameworks {
            frameworks: active.collect(),
            completed_frameworks: removed.collect(),
            unregistered_frameworks: [],
        }
    }
}

pub(super) fn id(framework: &Framework) -> &str {
    framework.framework_info.id.as_ref().map_or("", |id| &id.value)
}

/// Writes the fields that `/frameworks` and `/state-summary` have in common.
pub(super) fn summary<M: SerializeMap>(map: &mut M, framework: &Framework) -> Result<(), M::Error> {
    let info = &framework.framework_info;
    map.serialize_entry("id", id(framework))?;
    map.serialize_entry("name", &info.name)?;
    map.serialize_entry("used_resources", &ResourceTotals(&framework.allocated_resources))?;
    map.serialize_entry("offered_resources", &ResourceTotals(&framework.offered_resources))?;
    let capabilities = info.capabilities.iter();
    let capabilities: Vec<&str> = capabilities.map(|listed| listed.r#type().as_str_name()).collect();
    map.serialize_entry("capabilities", &capabilities)?;
    map.serialize_entry("hostname", info.hostname())?;
    map.serialize_entry("webui_url", info.webui_url())?;
    map.serialize_entry("active", &framework.active)?;
    map.serialize_entry("connected", &framework.connected)?;
    map.serialize_entry("recovered", &framework.recovered)
}

struct FrameworkJson<'a> {
    framework: Framework,
    tasks: LazyList<'a>,
    unreachable_tasks: LazyList<'a>,
    completed_tasks: LazyList<'a>,
    executors: LazyList<'a>,
}

impl Serialize for FrameworkJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let framework = &self.framework;
        let info = &framework.framework_info;
        let mut map = serializer.serialize_map(None)?;
        summary(&mut map, framework)?;
        map.serialize_entry("user", &info.user)?;
        map.serialize_entry("failover_timeout", &info.failover_timeout())?;
        map.serialize_entry("checkpoint", &info.checkpoint())?;
        map.serialize_entry("registered_time", &seconds(framework.registered_time.as_ref()))?;
        map.serialize_entry("unregistered_time", &seconds(framework.unregistered_time.as_ref()))?;
        if let Some(time) = &framework.reregistered_time {
            map.serialize_entry("reregistered_time", &seconds(Some(time)))?;
        }
        if let Some(principal) = &info.principal {
            map.serialize_entry("principal", principal)?;
        }
        let used = framework.allocated_resources.iter().chain(&framework.offered_resources);
        let used: Vec<v1::Resource> = used.cloned().collect();
        map.serialize_entry("resources", &ResourceTotals(&used))?;
        let has_capability = |capability| info.capabilities.iter().any(|listed| listed.r#type() == capability);
        if has_capability(Capability::MultiRole) {
            map.serialize_entry("roles", &info.roles)?;
        } else {
            #[allow(deprecated)]
            map.serialize_entry("role", info.role())?;
        }
        map.serialize_entry("tasks", &self.tasks)?;
        map.serialize_entry("unreachable_tasks", &self.unreachable_tasks)?;
        map.serialize_entry("completed_tasks", &self.completed_tasks)?;
        map.serialize_entry("offers", &framework.offers.iter().map(Offer).collect::<Vec<_>>())?;
        map.serialize_entry("executors", &self.executors)?;
        if let Some(labels) = &info.labels {
            map.serialize_entry("labels", &labels.labels)?;
        }
        map.end()
    }
}

struct Offer<'a>(&'a v1::Offer);

impl Serialize for Offer<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let offer = self.0;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("id", &offer.id.value)?;
        map.serialize_entry("framework_id", &offer.framework_id.value)?;
        map.serialize_entry("slave_id", &offer.agent_id.value)?;
        if let Some(info) = &offer.allocation_info {
            map.serialize_entry("allocation_info", info)?;
        }
        map.serialize_entry("resources", &ResourceTotals(&offer.resources))?;
        map.end()
    }
}

struct ExecutorJson<'a>(&'a Executor);

impl Serialize for ExecutorJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let executor = &self.0.executor_info;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("executor_id", &executor.executor_id.value)?;
        map.serialize_entry("name", executor.name())?;
        map.serialize_entry(
            "framework_id",
            executor.framework_id.as_ref().map_or("", |id| &id.value),
        )?;
        if let Some(command) = &executor.command {
            map.serialize_entry("command", &Command(command))?;
        }
        map.serialize_entry("resources", &ResourceTotals(&executor.resources))?;
        map.serialize_entry("role", role(&executor.resources))?;
        if let Some(labels) = &executor.labels {
            map.serialize_entry("labels", &labels.labels)?;
        }
        if executor.r#type.is_some() {
            map.serialize_entry("type", executor.r#type().as_str_name())?;
        }
        map.serialize_entry("slave_id", &self.0.agent_id.value)?;
        map.end()
    }
}

struct Command<'a>(&'a CommandInfo);

impl Serialize for Command<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let command = self.0;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("shell", &command.shell())?;
        if let Some(value) = &command.value {
            map.serialize_entry("value", value)?;
        }
        map.serialize_entry("argv", &command.arguments)?;
        if let Some(environment) = &command.environment {
            map.serialize_entry("environment", environment)?;
        }
        map.serialize_entry("uris", &command.uris)?;
        map.end()
    }
}
