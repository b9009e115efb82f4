//! The endpoint `/tasks/search`.

use axum::response::{IntoResponse as _, Json};
use http::StatusCode;
use proffer_http::HttpError;
use proffer_proto::internal::task_search::microseconds;
use proffer_proto::internal::tasks::{MissingAgent, Query, Record};
use proffer_proto::v1::{Label, TaskState};
use proffer_proto::{Rejection, task_labels};
use serde_json::{Value, json};

use super::Context;
use super::query::{self, PageResult, ParsedQuery};

pub(super) const PARAMETERS: &[(&str, &str)] = &[
    ("id", "Only tasks with this id"),
    ("id_prefix", "Only tasks whose id starts with this"),
    ("framework_id", "Only tasks of this framework"),
    ("agent_id", "Only tasks of this agent"),
    ("workload", "Only tasks of the service or job with this name"),
    ("workload_kind", "`service`, `job` or `batch`"),
    (
        "label",
        "Only tasks with this label, as KEY or KEY=VALUE; may be repeated",
    ),
    ("role", "Only tasks of this role and those below it"),
    (
        "state",
        "Only tasks in this state, such as TASK_FAILED; may be repeated",
    ),
    ("since", "Omit tasks that finished before this Unix time"),
    ("until", "Omit tasks that started after this Unix time"),
    ("limit", "Page size from 1 to 1000; 100 by default"),
    ("page_token", "The `next_page_token` of the previous page"),
];

pub(super) async fn page(context: Context, parsed: ParsedQuery<Vec<(String, String)>>) -> PageResult {
    let query = parse(query::read(parsed)?);
    let query = query.map_err(|rejection| HttpError::new(StatusCode::BAD_REQUEST, rejection.to_string()))?;
    let page = context.search_tasks(query).await?;
    let encode = move || {
        let page = json!({
            "tasks": Vec::from_iter(page.records.iter().map(record_json)),
            "next_page_token": page.next_page_token,
            "missing_agents": Vec::from_iter(page.missing_agents.iter().map(agent_json)),
        });
        Json(page).into_response()
    };
    Ok(context.reader_permit().await.run(encode).await?)
}

fn parse(parameters: Vec<(String, String)>) -> Result<Query, Rejection> {
    let mut query = Query::default();
    for (name, value) in parameters {
        let invalid = |accepted: &str| Rejection::new(&name, format!("is {value:?}"), accepted);
        let time = || {
            let seconds = value.parse().ok().filter(|seconds: &f64| seconds.is_finite());
            seconds.map(microseconds).ok_or_else(|| invalid("seconds since 1970"))
        };
        match name.as_str() {
            "id" => query.id = Some(value),
            "id_prefix" => query.id_prefix = Some(value),
            "framework_id" => query.framework_id = Some(value),
            "agent_id" => query.agent_id = Some(value),
            "workload" => query.workload = Some(value),
            "workload_kind" => query.workload_kind = Some(value),
            "role" => query.role = Some(value),
            "page_token" => query.page_token = Some(value),
            "label" => {
                let mut parts = value.splitn(2, '=').map(str::to_owned);
                let (key, value) = (parts.next().unwrap_or_default(), parts.next());
                query.labels.push(Label { key, value });
            }
            "state" => {
                let state = TaskState::from_str_name(&value);
                query.push_states(state.ok_or_else(|| invalid("a state such as TASK_FAILED"))?);
            }
            "since" => query.since_us = Some(time()?),
            "until" => query.until_us = Some(time()?),
            "limit" => query.limit = Some(value.parse().map_err(|_| invalid("1 to 1000"))?),
            _ => {
                let names = Vec::from_iter(PARAMETERS.iter().map(|(name, _)| *name));
                return Err(Rejection::new(&name, "is not a parameter", names.join(", ")));
            }
        }
    }
    Ok(query)
}

fn record_json(record: &Record) -> Value {
    let (task, status) = (&record.task, record.task.statuses.last());
    let seconds = |microseconds: i64| microseconds as f64 / 1e6;
    let (workload_kind, workload) = record.workload().unzip();
    json!({
        "id": task.task_id.value,
        "name": task.name,
        "framework_id": task.framework_id.value,
        "framework_name": record.framework_name,
        "executor_id": record.executor(),
        "agent_id": task.agent_id.value,
        "hostname": record.hostname,
        "agent_address": record.agent_address,
        "role": record.role,
        "user": task.user,
        "workload": workload,
        "workload_kind": workload_kind,
        "labels": task.labels.as_ref().map_or(&[][..], |labels| &labels.labels),
        "state": task.state().as_str_name(),
        "reason": status.filter(|status| status.reason.is_some()).map(|status| status.reason().as_str_name()),
        "message": status.and_then(|status| status.message.as_ref()),
        "exit_status": status.and_then(|status| status.exit_status),
        "started_at": record.started_us.map(seconds),
        "ended_at": record.ended_us.map(seconds),
        "cpu_seconds": status.and_then(task_labels::cpu_time).map(|time| time.as_secs_f64()),
        "memory_peak_bytes": status.and_then(task_labels::memory_peak_bytes),
        "sandbox": record.sandbox().as_str_name().to_ascii_lowercase(),
        "sandbox_path": record.sandbox_path(),
    })
}

fn agent_json(agent: &MissingAgent) -> Value {
    let reason = agent.reason().as_str_name().to_ascii_lowercase();
    json!({ "agent_id": agent.agent_id, "hostname": agent.hostname, "reason": reason })
}
