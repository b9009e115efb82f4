//! The endpoint `/status`: the cluster's health findings, as `proffer status` prints them.
//!
//! An operator needs this report most when the master is overloaded. So the master computes the report itself, instead
//! of sending all agents and tasks to the client. The work runs at normal thread priority, unlike other expensive
//! reads.

use axum::extract::RawQuery;
use axum::response::{IntoResponse as _, Json};
use http::StatusCode;
use proffer_http::HttpError;
use proffer_pages::findings::{IgnoreRule, Report};
use proffer_pages::query::Query;
use proffer_proto::v1::master::call::GetEvents;

use super::Context;
use super::model_source::ModelSource;
use super::query::PageResult;
use crate::view::priority_permit;

pub(super) async fn page(context: Context, RawQuery(query): RawQuery) -> PageResult {
    let query = Query::read("", &query.unwrap_or_default());
    let rules: Result<Vec<IgnoreRule>, String> = query.all("ignore").map(str::parse).collect();
    let rules = rules.map_err(|problem| HttpError::new(StatusCode::BAD_REQUEST, format!("`ignore`: {problem}")))?;
    let permit = priority_permit().await;
    let source = ModelSource::fetch(&context, context.visibility()).await?;
    let report = permit.run(move || {
        let events = source.view.events(&GetEvents::default()).events;
        Report::new(&source.build(events), &rules)
    });
    Ok(Json(report.await?).into_response())
}
