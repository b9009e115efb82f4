//! The cluster id check: a request may name its cluster, and every response names this master's cluster.
//!
//! The id travels in an HTTP header in both directions. The check stops an agent or a scheduler from attaching to
//! another cluster that has taken over a master's address.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::header::HeaderValue;
use proffer_http::guard::is_grpc;
use proffer_proto::metadata::CLUSTER;

use super::error_responses;

/// This master's cluster.
#[derive(Debug, Clone)]
pub(super) struct Cluster {
    id: HeaderValue,
    name: String,
}

impl Cluster {
    /// Cluster ids consist of hexadecimal digits and hyphens. An id that is not a valid header value disables the
    /// check.
    pub(super) fn new(id: &str, name: &str) -> Self {
        Cluster {
            id: HeaderValue::from_str(id).unwrap_or(HeaderValue::from_static("")),
            name: name.to_owned(),
        }
    }

    fn matches(&self, theirs: Option<&HeaderValue>) -> bool {
        self.id.is_empty() || theirs.is_none_or(|theirs| *theirs == self.id)
    }

    fn mismatch_message(&self, theirs: &HeaderValue) -> String {
        format!(
            "this master belongs to cluster `{}` (id {}), but the caller belongs to the cluster with id {}: \
             check its list of masters. An agent needs an empty work directory to move to another cluster",
            self.name,
            self.id.to_str().unwrap_or_default(),
            String::from_utf8_lossy(theirs.as_bytes()),
        )
    }
}

/// Middleware that rejects a caller from another cluster. The rejection looks like that of a master that is not the
/// leader, so that the caller tries the next master in its list.
pub(super) async fn guard(State(cluster): State<Cluster>, request: Request, next: Next) -> Response {
    let theirs = request.headers().get(CLUSTER);
    let mut response = match theirs {
        Some(theirs) if !cluster.matches(Some(theirs)) => {
            let grpc = is_grpc(request.headers());
            error_responses::misdirected(grpc, cluster.mismatch_message(theirs))
        }
        _ => next.run(request).await,
    };
    response.headers_mut().insert(CLUSTER, cluster.id);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mismatch_message_names_both_clusters() {
        let cluster = Cluster::new("ab-1", "blue");
        assert!(cluster.matches(None));
        assert!(cluster.matches(Some(&HeaderValue::from_static("ab-1"))));
        let theirs = HeaderValue::from_static("cd-2");
        assert!(!cluster.matches(Some(&theirs)));
        let text = cluster.mismatch_message(&theirs);
        assert!(text.contains("`blue` (id ab-1)") && text.contains("id cd-2"), "{text}");
    }
}
