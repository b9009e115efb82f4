//! Container listings with resource usage: GET_CONTAINERS, `/containers` and `/monitor/statistics`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::response::IntoResponse;
use proffer_proto::v1;
use proffer_proto::v1::agent::response::{GetContainers, get_containers};
use serde_json::{Value, json};
use tonic::Status;

use super::{Api, Reply, blocking, error_response};
use crate::api::statistics;
use crate::core::{Core, Executor, ExecutorName, Task, TaskName};
use crate::spec::ContainerId;
use crate::storage::checkpoint::layout::{InvalidId, Layout};

#[derive(Debug, Default, serde::Deserialize)]
pub(super) struct QueryParameters {
    container_id: Option<String>,
}

/// Serves `/containers` in the format of Mesos.
pub(super) async fn get_containers(State(api): State<Api>, Query(query): Query<QueryParameters>) -> Reply {
    let containers = api.containers().await.map_err(error_response)?;
    let containerizer = api.launcher.containerizer.clone();
    let modules = blocking(move || containerizer.module_usage_blocking()).await;
    let modules = modules.map_err(error_response)?;
    let mut entries = Vec::new();
    for (summary, statistics) in &containers {
        let id = summary.container.as_str();
        if query.container_id.as_deref().is_none_or(|requested| requested == id) {
            let mut entry = summary.entry(statistics);
            entry["container_id"] = json!(id);
            entry["status"] = as_json(&summary.status());
            if let Some(metrics) = modules.get(&summary.container) {
                entry["modules"] = json!(metrics);
            }
            entries.push(entry);
        }
    }
    Ok(Json(entries).into_response())
}

/// Serves `/monitor/statistics`, which omits the container status.
pub(super) async fn get_statistics(State(api): State<Api>) -> Reply {
    let containers = api.containers().await.map_err(error_response)?;
    let entries = containers.iter().map(|(summary, statistics)| summary.entry(statistics));
    Ok(Json(entries.collect::<Vec<_>>()).into_response())
}

/// Converts a v1 message to JSON.
pub(super) fn as_json<M: prost::Message + prost::Name>(message: &M) -> Value {
    serde_json::from_slice(&proffer_proto::json::encode(message)).unwrap_or_default()
}

impl Api {
    pub(super) async fn list_containers(&self) -> Result<GetContainers, Status> {
        let containers = self.containers().await?.into_iter();
        Ok(GetContainers {
            containers: containers
                .map(|(summary, statistics)| summary.to_wire(statistics))
                .collect(),
        })
    }

    /// Lists the running containers of tasks and custom executors. A task that a custom executor runs has no container
    /// of its own. A pod (task group) has one entry per task.
    pub(super) async fn running(&self) -> Result<Vec<ContainerSummary>, Status> {
        let running = self.inspect(|core| {
            let alive = core.tasks().filter(|(_, task)| task.is_alive() && !task.is_delegated());
            let tasks = alive.map(|(name, task)| ContainerSummary::task(core, name, task));
            let custom = core.executors().filter(|(_, executor)| !executor.is_pod());
            let executors = custom.map(|(name, executor)| ContainerSummary::executor(core, name, executor));
            tasks.chain(executors).collect()
        });
        running.await
    }

    /// Lists all containers with their current usage.
    pub(super) async fn containers(&self) -> Result<Vec<(ContainerSummary, v1::ResourceStatistics)>, Status> {
        let (running, launcher) = (self.running().await?, Arc::clone(&self.launcher));
        let measure = move |summary: ContainerSummary| {
            let usage = launcher.containerizer.usage(&summary.container).unwrap_or_default();
            let sandbox = summary.sandbox(&launcher.layout);
            let disk_used_bytes = sandbox.ok().and_then(|path| launcher.disk.used(&path).ok()?);
            let statistics = statistics::from_usage(&summary.resources, &summary.limits, &usage, disk_used_bytes);
            (summary, statistics)
        };
        blocking(move || running.into_iter().map(measure).collect()).await
    }
}

/// The container of a task or an executor.
pub(super) struct ContainerSummary {
    pub(super) container: ContainerId,
    pub(super) framework: String,
    pub(super) executor: String,
    /// The task ID; `None` for an executor's container.
    pub(super) task: Option<String>,
    name: String,
    /// The deprecated `ExecutorInfo.source`.
    source: String,
    pid: Option<u32>,
    networks: Vec<v1::NetworkInfo>,
    resources: Vec<v1::Resource>,
    limits: BTreeMap<String, v1::value::Scalar>,
}

impl ContainerSummary {
    fn task(core: &Core, name: &TaskName, task: &Task) -> Self {
        Self {
            container: task.container.clone(),
            framework: name.framework.clone(),
            executor: task.executor.clone().unwrap_or_else(|| name.task.clone()),
            task: Some(name.task.clone()),
            name: task.info.name.clone(),
            source: name.task.clone(),
            pid: task.pid(),
            networks: core.networks_of(&task.container),
            resources: task.info.resources.clone(),
            limits: task.info.limits.clone(),
        }
    }

    /// Summarizes a custom executor's container. Its resources include those of the executor's tasks.
    #[allow(deprecated, reason = "tools of Mesos read `source`")]
    fn executor(core: &Core, name: &ExecutorName, executor: &Executor) -> Self {
        let shares = core.executor_resources(name).map_or_else(Vec::new, |size| size.shares);
        Self {
            container: executor.container.clone(),
            framework: name.framework.clone(),
            executor: name.executor.clone(),
            task: None,
            name: executor.info.name.clone().unwrap_or_else(|| name.executor.clone()),
            source: executor.info.source().to_owned(),
            pid: executor.pid(),
            networks: core.networks_of(&executor.container),
            resources: shares.into_iter().flat_map(|share| share.resources).collect(),
            limits: BTreeMap::new(),
        }
    }

    fn sandbox(&self, layout: &Layout) -> Result<PathBuf, InvalidId> {
        match (self.container.pod(), &self.task) {
            (Some(pod), Some(task)) => layout.task_in_pod(&self.framework, &self.executor, pod.as_str(), task),
            _ => layout.sandbox(&self.framework, &self.executor, self.container.as_str()),
        }
    }

    fn status(&self) -> v1::ContainerStatus {
        v1::ContainerStatus {
            network_infos: self.networks.clone(),
            container_id: Some(self.container.to_wire()),
            executor_pid: self.pid,
            ..Default::default()
        }
    }

    fn to_wire(&self, statistics: v1::ResourceStatistics) -> get_containers::Container {
        get_containers::Container {
            framework_id: Some(v1::FrameworkId::from(self.framework.as_str())),
            executor_id: Some(v1::ExecutorId::from(self.executor.as_str())),
            executor_name: Some(self.name.clone()),
            container_id: self.container.to_wire(),
            container_status: Some(self.status()),
            resource_statistics: Some(statistics),
            task_id: self.task.as_deref().map(v1::TaskId::from),
        }
    }

    /// Returns the JSON fields that both endpoints share.
    fn entry(&self, statistics: &v1::ResourceStatistics) -> Value {
        json!({
            "framework_id": self.framework,
            "executor_id": self.executor,
            "executor_name": self.name,
            "source": self.source,
            "statistics": as_json(statistics),
        })
    }
}
