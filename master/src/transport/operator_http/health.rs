//! Whether this master works, who leads, and which version this is.

use std::time::Duration;

use axum::response::{IntoResponse, Json, Response};
use http::{StatusCode, header};
use proffer_http::Refusal;
use proffer_proto::masters::MastersList;
use proffer_proto::masters::master::Role;
use serde_json::json;

use super::Context;
use crate::driver::MastersCall;
use crate::transport::{About, masters, pages};

/// How long the driver may take to say how it is.
const SAYS_WITHIN: Duration = Duration::from_secs(1);

/// Answers as long as the process does; whether there is a leader is a field of the answer. `role` and `term` are missing where
/// the driver is too busy to say.
pub(super) async fn health(context: Context) -> Response {
    let Context { handle, me, .. } = &context;
    let leader = handle.leader();
    let leading = leader.as_deref() == Some(me.address.as_str());
    let group = tokio::time::timeout(SAYS_WITHIN, masters::list(handle, MastersCall::List)).await;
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
        "log": handle.log(),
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

/// Whether the process works: restart it if not.
pub(in crate::transport) async fn live() -> Response {
    Json(json!({ "live": true })).into_response()
}

/// Whether requests to this master are answered: send them elsewhere if not.
pub(super) async fn ready(context: Context) -> Response {
    let Some(leader) = context.handle.leader() else {
        return not_ready("no master leads");
    };
    if context.leads() {
        let asked = tokio::time::timeout(SAYS_WITHIN, context.view()).await;
        match asked {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return not_ready("this master was elected and has not read the whole registry yet"),
            Err(_) => return not_ready("this master leads and is too busy to answer"),
        }
    }
    Json(json!({ "ready": true, "leader": leader })).into_response()
}

/// Says why a master is not ready.
pub(in crate::transport) fn not_ready(reason: &str) -> Response {
    let body = json!({ "ready": false, "reason": reason });
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

pub(super) async fn version(context: Context) -> Response {
    version_of(&context.about)
}

/// The version in whole numbers between dots: clients of Mesos compare it so.
pub(in crate::transport) fn version_of(about: &About) -> Response {
    Json(json!({ "version": about.plain_version(), "cluster": about.cluster })).into_response()
}

/// Sends the caller to the leader.
pub(super) async fn redirect(context: Context) -> Response {
    match context.handle.leader() {
        Some(leader) => (
            StatusCode::TEMPORARY_REDIRECT,
            [(header::LOCATION, format!("//{leader}"))],
        )
            .into_response(),
        None => pages::refused(&Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "no master leads at the moment; try again",
        )),
    }
}
