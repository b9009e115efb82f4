//! The Mesos-compatible endpoints that show configuration: `/flags`, `/weights`, `/quota` and `/maintenance/…`.
//!
//! Each needs the permission of the operator call that returns the same data.

use std::collections::BTreeMap;

use axum::response::{IntoResponse as _, Json};
use proffer_http::HttpError;
use proffer_proto::v1::master::Response;
use proffer_proto::v1::master::call::Type;
use serde_json::json;

use super::Context;
use super::query::PageResult;

pub(super) async fn flags(context: Context) -> PageResult {
    context.permit(Type::GetFlags)?;
    let settings = context.description.settings.iter();
    let flags: BTreeMap<&str, &str> = settings.map(|flag| (flag.name.as_str(), flag.value())).collect();
    Ok(Json(json!({ "flags": flags })).into_response())
}

pub(super) async fn weights(context: Context) -> PageResult {
    let weights = read(&context, Type::GetWeights).await?.get_weights;
    Ok(Json(weights.unwrap_or_default().weight_infos).into_response())
}

pub(super) async fn quota(context: Context) -> PageResult {
    let quota = read(&context, Type::GetQuota).await?.get_quota;
    Ok(Json(quota.unwrap_or_default().status).into_response())
}

pub(super) async fn maintenance_schedule(context: Context) -> PageResult {
    let response = read(&context, Type::GetMaintenanceSchedule).await?;
    Ok(Json(response.get_maintenance_schedule.unwrap_or_default().schedule).into_response())
}

pub(super) async fn maintenance_status(context: Context) -> PageResult {
    let response = read(&context, Type::GetMaintenanceStatus).await?;
    Ok(Json(response.get_maintenance_status.unwrap_or_default().status).into_response())
}

async fn read(context: &Context, kind: Type) -> Result<Response, HttpError> {
    context.permit(kind)?;
    context.get(kind).await
}
