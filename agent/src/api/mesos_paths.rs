//! Mesos-compatible path aliases: the prefix `/slave(1)`, the suffix `.json`, and a trailing slash.

use axum::Router;
use axum::extract::Request;
use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use tower::util::MapRequest;

/// The process name of a Mesos agent, plain and percent-encoded.
const MESOS_PREFIXES: [&str; 2] = ["/slave(1)", "/slave%281%29"];

/// Wraps a router so that it also serves the aliases.
pub(crate) fn with_aliases(router: Router) -> Router {
    Router::new().fallback_service(MapRequest::new(router.with_state(()), canonicalize))
}

fn canonicalize(mut request: Request) -> Request {
    if let Some(uri) = canonical_uri(request.uri()) {
        *request.uri_mut() = uri;
    }
    request
}

/// Converts an alias to the canonical URI. Returns `None` if `uri` is not an alias.
fn canonical_uri(uri: &Uri) -> Option<Uri> {
    let path = uri.path();
    let unprefixed = MESOS_PREFIXES.into_iter().find_map(|name| path.strip_prefix(name));
    let unprefixed = unprefixed.filter(|rest| rest.starts_with('/')).unwrap_or(path);
    let canonical = unprefixed
        .strip_suffix(".json")
        .or_else(|| unprefixed.strip_suffix('/'));
    let canonical = canonical.filter(|rest| !rest.is_empty()).unwrap_or(unprefixed);
    if canonical == path {
        return None;
    }
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(format!("{canonical}{query}")).ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mesos_aliases_map_to_canonical_paths() {
        let canonical = |uri: &str| canonical_uri(&uri.parse().unwrap()).map(|uri| uri.to_string());
        assert_eq!(
            canonical("/slave(1)/api/v1/executor").as_deref(),
            Some("/api/v1/executor")
        );
        assert_eq!(
            canonical("/slave%281%29/state.json?a=/b.json").as_deref(),
            Some("/state?a=/b.json")
        );
        assert_eq!(
            canonical("http://agent:5051/slave(1)/health").as_deref(),
            Some("http://agent:5051/health")
        );
        assert_eq!(canonical("/state/?a=b/").as_deref(), Some("/state?a=b/"));
        for same in ["/", "/health", "/files/read?path=/a.json", "/slave(1)", "/slave(1)x"] {
            assert_eq!(canonical(same), None, "{same}");
        }
    }
}
