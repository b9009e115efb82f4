//! The endpoint `/monitor/usage`: the last 30 minutes of each container's resource usage, and of the host's pressure
//! stall information (PSI).

use axum::Json;
use axum::extract::{Query, State};
use axum::response::IntoResponse;
use serde_json::{Value, json};

use super::containers::ContainerSummary;
use super::{Api, Reply, error_response};

/// An optional filter by framework and task. With `task_id`, the response has the task's whole history; without it,
/// only the latest sample of each container. Both together also find a task that has finished recently.
#[derive(Debug, Default, serde::Deserialize)]
pub(super) struct QueryParameters {
    framework_id: Option<String>,
    task_id: Option<String>,
}

impl QueryParameters {
    fn matches(&self, summary: &ContainerSummary) -> bool {
        let field_matches =
            |selected: &Option<String>, actual: Option<&String>| selected.is_none() || selected.as_ref() == actual;
        field_matches(&self.framework_id, Some(&summary.framework))
            && field_matches(&self.task_id, summary.task.as_ref())
    }
}

pub(super) async fn get_usage(State(api): State<Api>, Query(parameters): Query<QueryParameters>) -> Reply {
    let running = api.running().await.map_err(error_response)?;
    let history = api.usage_sampler.history();
    let selected = running.iter().filter(|summary| parameters.matches(summary));
    let containers = selected.filter_map(|summary| {
        let series = history.containers.get(&summary.container)?;
        let points = match parameters.task_id {
            Some(_) => series.clone(),
            None => series.latest(),
        };
        Some(json!({
            "framework_id": summary.framework,
            "executor_id": summary.executor,
            "task_id": summary.task,
            "in_use": points,
        }))
    });
    let mut containers: Vec<Value> = containers.collect();
    if let (Some(framework), Some(task), true) = (&parameters.framework_id, &parameters.task_id, containers.is_empty())
    {
        let finished = api.usage_sampler.finished(framework, task);
        containers
            .extend(finished.map(|points| json!({ "framework_id": framework, "task_id": task, "in_use": points })));
    }
    // The field `together` is the total usage of all containers.
    let body = json!({ "together": history.total, "pressure": history.pressure, "containers": containers });
    Ok(Json(body).into_response())
}
