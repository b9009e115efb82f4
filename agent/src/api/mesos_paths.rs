//! Mesos-compatible path aliases: the prefix `/slave(1)` and the suffix `.json`.

use axum::Router;
use axum::extract::Request;
use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use tower::util::MapRequest;

/// The process name of a Mesos agent, plain and percent-encoded.
const NAMES: [&str; 2] = ["/slave(1)", "/slave%281%29"];

/// Wraps a router so that it also serves the aliases.
pub(crate) fn with_aliases(router: Router) -> Router {
    Router::new().fallback_service(MapRequest::new(router.with_state(()), plain))
}

fn plain(mut request: Request) -> Request {
    if let Some(uri) = plain_uri(request.uri()) {
        *request.uri_mut() = uri;
    }
    request
}

/// Returns the canonical URI, or `None` if it is canonical already.
fn plain_uri(uri: &Uri) -> Option<Uri> {
    let path = uri.path();
    let below = NAMES.into_iter().find_map(|name| path.strip_prefix(name));
    let below = below.filter(|rest| rest.starts_with('/')).unwrap_or(path);
    let plain = below.strip_suffix(".json").unwrap_or(below);
    if plain == path {
        return None;
    }
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(format!("{plain}{query}")).ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_mesos_lead_to_the_same_pages() {
        let plain = |uri: &str| plain_uri(&uri.parse().unwrap()).map(|uri| uri.to_string());
        assert_eq!(plain("/slave(1)/api/v1/executor").as_deref(), Some("/api/v1/executor"));
        assert_eq!(
            plain("/slave%281%29/state.json?a=/b.json").as_deref(),
            Some("/state?a=/b.json")
        );
        assert_eq!(
            plain("http://agent:5051/slave(1)/health").as_deref(),
            Some("http://agent:5051/health")
        );
        for same in ["/health", "/files/read?path=/a.json", "/slave(1)", "/slave(1)x"] {
            assert_eq!(plain(same), None, "{same}");
        }
    }
}
