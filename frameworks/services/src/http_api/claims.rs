//! The routes that list, grant and release claims, and the one that links a reference.

use axum::Json;
use axum::extract::{Path, Query};
use axum::response::{IntoResponse, Response};
use proffer_control_api::services::{ClaimsChanged, Linked};
use proffer_sdk::http_api::rejected;
use serde::Deserialize;

use super::{Authorized, failure_response};
use crate::Remote;
use crate::claims::Claim;
use crate::scheduler::ClaimChange;

/// The kind and the value of a claim.
type ClaimPath = Path<(String, String)>;

#[derive(Deserialize)]
pub(super) struct GrantQuery {
    role: String,
    #[serde(default)]
    force: bool,
}

pub(super) async fn list(Authorized(remote): Authorized) -> Response {
    Json(remote.claims()).into_response()
}

pub(super) async fn release(Authorized(remote): Authorized, path: ClaimPath) -> Response {
    change(&remote, path, ClaimChange::Release).await
}

pub(super) async fn grant(
    Authorized(remote): Authorized,
    path: ClaimPath,
    Query(GrantQuery { role, force }): Query<GrantQuery>,
) -> Response {
    change(&remote, path, ClaimChange::Grant { role, force }).await
}

pub(super) async fn revoke(
    Authorized(remote): Authorized,
    path: ClaimPath,
    Query(GrantQuery { role, force }): Query<GrantQuery>,
) -> Response {
    change(&remote, path, ClaimChange::Revoke { role, force }).await
}

async fn change(remote: &Remote, Path((kind, value)): ClaimPath, change: ClaimChange) -> Response {
    match Claim::parse(&kind, &value) {
        Ok(claim) => match remote.change_claim(claim, change).await {
            Ok(affected) => Json(ClaimsChanged { affected }).into_response(),
            Err(error) => error.into_response(),
        },
        Err(rejection) => rejected(&rejection),
    }
}

pub(super) async fn link(Authorized(remote): Authorized, Path((id, target)): Path<(String, String)>) -> Response {
    match remote.link(id.clone(), target).await {
        Ok(role) => Json(Linked { role }).into_response(),
        Err(error) => failure_response(&remote, &id, error),
    }
}
