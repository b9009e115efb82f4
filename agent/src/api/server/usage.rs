//! The endpoint `/monitor/usage`: 30 minutes of container usage and host pressure.

use axum::Json;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use super::containers::ContainerSummary;
use super::{Api, refusal};

/// Selects the task whose whole history is returned. Otherwise each container has only its latest point.
#[derive(Debug, Default, serde::Deserialize)]
pub(super) struct QueryParameters {
    framework_id: Option<String>,
    task_id: Option<String>,
}

impl QueryParameters {
    fn is_about(&self, listed: &ContainerSummary) -> bool {
        let is = |wanted: &Option<String>, own: Option<&String>| wanted.is_none() || wanted.as_ref() == own;
        is(&self.framework_id, Some(&listed.framework)) && is(&self.task_id, listed.task.as_ref())
    }
}

pub(super) async fn page(State(api): State<Api>, Query(parameters): Query<QueryParameters>) -> Response {
    let running = match api.running().await {
        Ok(running) => running,
        Err(status) => return refusal(&status),
    };
    let past = api.meter.past();
    let wanted = running.iter().filter(|listed| parameters.is_about(listed));
    let containers = wanted.filter_map(|listed| {
        let own = past.containers.get(&listed.container)?;
        let points = match parameters.task_id {
            Some(_) => own.clone(),
            None => own.latest(),
        };
        Some(json!({
            "framework_id": listed.framework,
            "executor_id": listed.executor,
            "task_id": listed.task,
            "in_use": points,
        }))
    });
    let containers: Vec<Value> = containers.collect();
    Json(json!({ "together": past.together, "pressure": past.pressure, "containers": containers })).into_response()
}
