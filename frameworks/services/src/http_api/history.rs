//! The routes that read the version history: all versions, one version's specification, and the comparison of two.

use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use proffer_control_api::services::{self as api, Comparison, History, StoredSpec};
use proffer_sdk::http_api::field_error_response;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Authorized, not_found};
use crate::diff::FieldDiff;
use crate::spec::ServiceSpec;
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

#[derive(Deserialize)]
pub(super) struct VersionsQuery {
    /// The version to format as YAML; 0 for the current one.
    describe: Option<u64>,
}

pub(super) async fn versions(
    Authorized(remote): Authorized,
    Path(id): Path<String>,
    Query(query): Query<VersionsQuery>,
) -> Response {
    respond(&remote, &id, |versions| match query.describe {
        None => Ok(json!(versions)),
        Some(selected) => Ok(describe(versions, selected, &|spec| remote.redacts(spec))),
    })
    .await
}

pub(super) async fn spec(
    Authorized(remote): Authorized,
    Path(id): Path<String>,
    Query(query): Query<SpecQuery>,
) -> Response {
    respond(&remote, &id, |versions| {
        let found = find(versions, query.version)?;
        let redacted = remote.redacts(&found.spec);
        Ok(json!(StoredSpec {
            version: found.version,
            redacted,
            spec: &found.spec
        }))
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
        let (redacted, differences) = compare(from, to, &|spec| remote.redacts(spec));
        Ok(json!(Comparison {
            from: from.version,
            to: to.version,
            redacted,
            differences
        }))
    })
    .await
}

/// Compares two versions. The flag is true if their contents are hidden from the caller.
fn compare(from: &Version, to: &Version, redacts: &dyn Fn(&ServiceSpec) -> bool) -> (bool, Vec<FieldDiff>) {
    // The versions may have different roles. Contents that are hidden on one side only would look like changes.
    let redacted = redacts(&from.spec) || redacts(&to.spec);
    let [old, new] = [from, to].map(|version| {
        let mut spec = version.spec.clone();
        if redacted {
            spec.hide_contents();
        }
        spec
    });
    (redacted, diff::compare(&old, &new))
}

/// Returns the history for the web UI. Each version has its differences in place of its specification, and the selected
/// one also has its specification as YAML.
fn describe(versions: &Versions, selected: u64, redacts: &dyn Fn(&ServiceSpec) -> bool) -> Value {
    let selected = if selected == 0 {
        versions.current.version
    } else {
        selected
    };
    let previous = std::iter::once(None).chain(versions.history.iter().map(Some));
    let entries = all(versions).zip(previous).map(|(version, previous)| {
        let (redacted, differences) = previous.map(|previous| compare(previous, version, redacts)).unzip();
        let yaml = (version.version == selected).then(|| {
            // As in `service inspect`, the marker keeps a copy of a redacted specification from being run.
            let marker = if redacts(&version.spec) { "redacted: true\n" } else { "" };
            format!(
                "{marker}{}",
                serde_yaml_ng::to_string(&version.spec).unwrap_or_default()
            )
        });
        api::Version {
            version: version.version,
            instance_version: version.instance_version,
            at_ms: version.at_ms,
            by: version.author.clone(),
            reverts: version.rollback_reason.clone(),
            spec: None,
            redacted: Some(redacted.unwrap_or_else(|| redacts(&version.spec))),
            differences,
            yaml,
        }
    });
    let mut history: Vec<api::Version> = entries.collect();
    json!(History {
        current: history.pop().unwrap_or_default(),
        stable: versions.stable,
        history,
    })
}

/// Responds with the result of `read`, whose error describes a missing version.
async fn respond(remote: &Remote, id: &str, read: impl FnOnce(&Versions) -> Result<Value, String>) -> Response {
    let versions = match remote.versions(id).await {
        Ok(Some(versions)) => versions,
        Ok(None) => return not_found(id, &remote.catalogue()),
        Err(error) => return error.into_response(),
    };
    match read(&versions) {
        Ok(body) => Json(body).into_response(),
        Err(problem) => {
            let numbers: Vec<String> = all(&versions).map(|kept| kept.version.to_string()).collect();
            let error = format!(
                "the service `{id}` {problem}; existing versions: {}",
                numbers.join(", ")
            );
            field_error_response(StatusCode::NOT_FOUND, &error, "version")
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::versions::Change;

    #[test]
    fn a_described_history_has_differences_and_one_specification_that_parses() {
        let spec = |fields: &str| ServiceSpec::from_yaml(&format!("{{id: web, {fields}}}")).unwrap();
        let fields = "argv: [new], mem: 64, ports: [{name: http}], health: {http: {port: http, path: /}},
            volumes: [{path: data, host: /srv}], files: [{path: a, content: \"b\\nc\"}]";
        let versions = Versions::first(spec("command: old"), 1, 1, 0);
        let versions = versions
            .with_change(Change::Spec(Box::new(spec(fields))), 2, 0)
            .unwrap();
        let versions = versions.with_change(Change::Scale(3), 3, 0).unwrap();

        let described = describe(&versions, 2, &|_| false);
        assert_eq!(
            described["differences"],
            json!([{"field": "instances", "from": 1, "to": 3}])
        );
        let [first, second] = [0, 1].map(|index| &described["history"][index]);
        assert!(described["yaml"].is_null() && first["differences"].is_null());
        assert_eq!(
            ServiceSpec::from_yaml(second["yaml"].as_str().unwrap()).unwrap(),
            spec(fields)
        );
        assert!(second["differences"].to_string().contains("old"));

        let redacted = describe(&versions, 0, &|_| true);
        assert!(redacted["yaml"].as_str().unwrap().starts_with("redacted: true\n"));
        assert!(!redacted["history"].to_string().contains("old"));
    }
}
