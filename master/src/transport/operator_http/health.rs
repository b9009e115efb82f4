//! The health, readiness, version and redirect endpoints.

use std::time::Duration;

use axum::response::{IntoResponse, Json, Response};
use http::{StatusCode, header};
use proffer_http::HttpError;
use proffer_proto::masters::MastersList;
use proffer_proto::masters::master::Role;
use proffer_units::unix_time;
use serde_json::json;

use super::Context;
use crate::driver::MastersCall;
use crate::transport::{MasterDescription, error_responses, masters};

/// How long a health check waits for a reply from the master's event loop (the driver).
const DRIVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles `/health`, which succeeds as long as the process runs. `role` and `term` are null if the driver is too busy
/// to reply.
pub(super) async fn health(context: Context) -> Response {
    let Context { handle, me, .. } = &context;
    let leader = handle.leader();
    let leading = leader.as_deref() == Some(me.address.as_str());
    let group = tokio::time::timeout(DRIVER_TIMEOUT, masters::list(handle, MastersCall::List)).await;
    let group = group.ok().and_then(Result::ok);
    let role = group.as_ref().map(|group| role(group, me.member));
    Json(json!({
        "healthy": true,
        "forming": false,
        "leading": leading,
        "leader": leader,
        "role": role,
        "term": group.map(|group| group.term),
        "member": me.member,
        "cluster_id": me.cluster_id,
        "address": me.address,
        "log": handle.log_totals(),
        "time_ms": unix_time::milliseconds(unix_time::now()),
    }))
    .into_response()
}

fn role(group: &MastersList, member: u64) -> &'static str {
    let Some(master) = group.masters.iter().find(|master| master.id == member) else {
        return "unknown";
    };
    match master.role() {
        _ if master.leads => "leader",
        Role::Voter => "follower",
        Role::Learner => "learner",
        Role::Leaving => "leaving",
        Role::Unknown => "unknown",
    }
}

/// Handles the liveness probe.
pub(in crate::transport) async fn live() -> Response {
    Json(json!({ "live": true })).into_response()
}

/// Handles the readiness probe.
pub(super) async fn ready(context: Context) -> Response {
    let Some(leader) = context.handle.leader() else {
        return not_ready("there is no leader");
    };
    if context.handle.log_progress().stalled_for().is_some() {
        return not_ready("a write to this master's log hangs");
    }
    if context.is_leader() {
        let probe = tokio::time::timeout(DRIVER_TIMEOUT, context.view()).await;
        match probe {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return not_ready("this master was elected, but has not applied the whole registry yet"),
            Err(_) => return not_ready("this master is the leader, but is too busy to respond"),
        }
    }
    Json(json!({ "ready": true, "leader": leader })).into_response()
}

/// Returns a failed readiness response.
pub(in crate::transport) fn not_ready(reason: &str) -> Response {
    let body = json!({ "ready": false, "reason": reason });
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

pub(super) async fn version(context: Context) -> Response {
    version_of(&context.description)
}

/// Returns the version response, in the dotted form that Mesos clients compare.
pub(in crate::transport) fn version_of(description: &MasterDescription) -> Response {
    Json(json!({ "version": proffer_settings::version::NUMBER, "cluster": description.cluster })).into_response()
}

/// Redirects to the leader.
pub(super) async fn redirect(context: Context) -> Response {
    match context.handle.leader() {
        Some(leader) => (
            StatusCode::TEMPORARY_REDIRECT,
            [(header::LOCATION, format!("//{leader}"))],
        )
            .into_response(),
        None => error_responses::rejected(&HttpError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "there is no leader at the moment; try again",
        )),
    }
}
