//! Other paths of the agent's pages, as clients of Mesos write them: below `/slave(1)`, and with the ending `.json`.

use axum::Router;
use axum::extract::Request;
use axum::http::Uri;
use axum::http::uri::PathAndQuery;
use tower::util::MapRequest;

/// How Mesos' agents call themselves; some clients write the parentheses by their numbers.
const NAMES: [&str; 2] = ["/slave(1)", "/slave%281%29"];

/// Answers requests for other paths, too.
pub(crate) fn also(router: Router) -> Router {
    Router::new().fallback_service(MapRequest::new(router.with_state(()), plain))
}

fn plain(mut request: Request) -> Request {
    if let Some(uri) = plain_uri(request.uri()) {
        *request.uri_mut() = uri;
    }
    request
}

/// The path that a router knows; none if it is written so already.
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
