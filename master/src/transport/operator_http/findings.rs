//! The endpoints `/status`, with the health findings that `proffer status` prints, and `/agents/problems`.
//!
//! An operator needs the report most when the master is overloaded. So the master computes the report itself, instead
//! of sending all agents and tasks to the client. The work runs at normal thread priority, unlike other expensive
//! reads.

use axum::extract::RawQuery;
use axum::response::{IntoResponse as _, Json};
use http::StatusCode;
use proffer_http::HttpError;
use proffer_master_core::Timestamp;
use proffer_pages::findings::{AGENT_PROBLEMS, IgnoreRule, Report};
use proffer_pages::query::Query;
use proffer_proto::internal::link::Problem;
use proffer_proto::internal::link::problem::Kind;
use proffer_proto::v1::master::call::GetEvents;
use serde_json::{Value, json};

use super::Context;
use super::model_source::{ModelSource, now};
use super::query::PageResult;

pub(super) async fn page(context: Context, RawQuery(query): RawQuery) -> PageResult {
    let query = Query::read("", &query.unwrap_or_default());
    let rules: Result<Vec<IgnoreRule>, String> = query.all("ignore").map(str::parse).collect();
    let rules = rules.map_err(|problem| HttpError::new(StatusCode::BAD_REQUEST, format!("`ignore`: {problem}")))?;
    let permit = context.priority_permit().await;
    let source = ModelSource::fetch(&context, context.visibility()).await?;
    let report = permit.run(move || {
        let events = source.view.events(&GetEvents::default()).events;
        Report::new(&source.build(events), &rules)
    });
    Ok(Json(report.await?).into_response())
}

/// Lists every problem of an agent. The report has only the first few of each kind, in words.
pub(super) async fn agent_problems(context: Context) -> PageResult {
    let view = context.view().await?;
    let list = context.priority_permit().await.run(move || {
        let problems = view.agent_problems(Timestamp::from_millis_i64(now()));
        Vec::from_iter(problems.iter().filter_map(|(id, problem)| problem_json(id, problem)))
    });
    Ok(Json(list.await?).into_response())
}

fn problem_json(agent_id: &str, problem: &Problem) -> Option<Value> {
    let mut kinds = AGENT_PROBLEMS.into_iter().chain([(Kind::DiskFull, "agent-disk-full")]);
    let (_, kind) = kinds.find(|(kind, _)| *kind == problem.kind())?;
    let volume = problem.volume.as_ref();
    Some(json!({
        "agent_id": agent_id,
        "kind": kind,
        "detail": problem.detail,
        "role": volume.and_then(|volume| volume.reservations.last()?.role.as_ref()),
        "volume_id": volume.and_then(|volume| Some(&volume.disk.as_ref()?.persistence.as_ref()?.id)),
    }))
}
