//! The routes that read the version history: one version's specification, and the comparison of two.

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;

use super::{Authorized, error_response, not_found};
use crate::versions::{Version, Versions};
use crate::{Remote, diff};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SpecQuery {
    version: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DiffQuery {
    from: Option<u64>,
    to: Option<u64>,
}

pub(super) async fn spec(
    Authorized(remote): Authorized,
    Path(id): Path<String>,
    Query(query): Query<SpecQuery>,
) -> Response {
    respond(&remote, &id, |versions| {
        let found = find(versions, query.version)?;
        let redacted = remote.redacts(&found.spec);
        Ok(json!({ "version": found.version, "redacted": redacted, "spec": found.spec }))
    })
    .await
}

pub(super) async fn diff(
    Authorized(remote): Authorized,
    Path(id): Path<String>,
    Query(query): Query<DiffQuery>,
) -> Response {
    respond(&remote, &id, |versions| {
        let to = find(versions, query.to)?;
        let from = match query.from {
            Some(_) => find(versions, query.from)?,
            None => { versions.history.iter() }
                .rfind(|past| past.version < to.version)
                .ok_or_else(|| format!("has no version before {}", to.version))?,
        };
        // The versions may have different roles. Contents that are hidden on one side only would look like changes.
        let redacted = remote.redacts(&from.spec) || remote.redacts(&to.spec);
        let [old, new] = [from, to].map(|version| {
            let mut spec = version.spec.clone();
            if redacted {
                spec.hide_contents();
            }
            spec
        });
        let differences = diff::compare(&old, &new);
        Ok(json!({ "from": from.version, "to": to.version, "redacted": redacted, "differences": differences }))
    })
    .await
}

/// Responds with the result of `read`, whose error describes a missing version.
async fn respond(
    remote: &Remote,
    id: &str,
    read: impl FnOnce(&Versions) -> Result<serde_json::Value, String>,
) -> Response {
    let versions = match remote.versions(id).await {
        Ok(Some(versions)) => versions,
        Ok(None) => return not_found(id, &remote.catalogue()),
        Err(error) => return error_response(error),
    };
    match read(&versions) {
        Ok(body) => Json(body).into_response(),
        Err(problem) => {
            let numbers: Vec<String> = all(&versions).map(|kept| kept.version.to_string()).collect();
            let error = format!(
                "the service `{id}` {problem}; existing versions: {}",
                numbers.join(", ")
            );
            (
                StatusCode::NOT_FOUND,
                Json(json!({ "error": error, "field": "version" })),
            )
                .into_response()
        }
    }
}

/// Finds a version; by default the current one.
fn find(versions: &Versions, number: Option<u64>) -> Result<&Version, String> {
    let number = number.unwrap_or(versions.current.version);
    let found = all(versions).find(|kept| kept.version == number);
    found.ok_or_else(|| format!("has no version {number}"))
}

fn all(versions: &Versions) -> impl Iterator<Item = &Version> {
    versions.history.iter().chain([&versions.current])
}
