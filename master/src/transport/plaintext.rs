//! The policy for plaintext requests, and the response to those that it rejects.
//!
//! `setting` is the flag `--allow-plaintext`. Without it, a cluster that requires authentication accepts plaintext only
//! from the master's own host.

use axum::extract::Request;
use axum::response::{IntoResponse as _, Redirect, Response};
use http::{HeaderValue, Method, StatusCode, header};
use proffer_http::HttpError;
use proffer_http::guard::is_grpc;
use proffer_http::local_host::{is_local, resolves_locally};
use tonic::Status;

use super::client_certificate::Peer;
use super::error_responses;
use crate::config::PlainHttp;

const REFUSED: &str = "this port requires TLS and a credential: see \"proffer login --help\"";
const REFUSED_HTTP: &str = "this port requires TLS and a credential: use https://, with the CA certificate that \
                            \"proffer access ca\" prints, or start the masters with --allow-plaintext all";

/// The policy for requests without TLS.
#[derive(Debug, Clone, Copy)]
pub(super) struct PlaintextPolicy {
    pub(super) setting: Option<PlainHttp>,
    /// True if this master can serve TLS.
    pub(super) has_tls: bool,
}

impl PlaintextPolicy {
    /// Returns true if the request's transport is acceptable.
    pub(super) fn allows(self, peer: &Peer, requires_authentication: bool) -> bool {
        peer.is_encrypted
            || self.allows_other_hosts(requires_authentication)
            || !matches!(self.setting, Some(PlainHttp::No)) && is_local(peer.address.ip())
    }

    fn allows_other_hosts(self, requires_authentication: bool) -> bool {
        match self.setting {
            _ if !self.has_tls => true,
            Some(PlainHttp::All) => true,
            Some(PlainHttp::No | PlainHttp::Loopback) => false,
            None => !requires_authentication,
        }
    }

    /// Changes a redirect to a leader on another host to TLS, if the leader would reject plaintext. Such a redirect has
    /// no scheme, so a local client would repeat its token in clear.
    pub(super) async fn secure_redirect(self, mut response: Response, requires_authentication: bool) -> Response {
        let location = response.headers().get(header::LOCATION);
        let target = location.and_then(|location| location.to_str().ok()?.strip_prefix("//"));
        let target = target.filter(|_| !self.allows_other_hosts(requires_authentication));
        if let Some(target) = target.map(str::to_owned)
            && !resolves_locally(target.split('/').next().unwrap_or_default()).await
            && let Ok(location) = HeaderValue::try_from(format!("https://{target}"))
        {
            response.headers_mut().insert(header::LOCATION, location);
        }
        response
    }

    /// Redirects browsers to TLS, and returns an error to other clients.
    pub(super) fn reject(self, request: &Request) -> Response {
        let text = |name: header::HeaderName| request.headers().get(name).and_then(|value| value.to_str().ok());
        if is_grpc(request.headers()) {
            return Status::unauthenticated(REFUSED).into_http();
        }
        let is_page = text(header::ACCEPT).is_some_and(|accept| accept.contains("text/html"));
        if let (true, &Method::GET, Some(host)) = (is_page, request.method(), text(header::HOST)) {
            let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
            return Redirect::temporary(&format!("https://{host}{path}")).into_response();
        }
        error_responses::rejected(&HttpError::new(StatusCode::FORBIDDEN, REFUSED_HTTP))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_peers_need_tls_if_authentication_is_required() {
        let peer = |address: &str, is_encrypted| Peer {
            address: address.parse().unwrap(),
            is_encrypted,
            machine: None,
        };
        let (local, remote) = (peer("127.0.0.1:1", false), peer("192.0.2.1:1", false));
        for (setting, requires_authentication, allows_local, allows_remote) in [
            (None, false, true, true),
            (None, true, true, false),
            (Some(PlainHttp::Loopback), false, true, false),
            (Some(PlainHttp::No), true, false, false),
            (Some(PlainHttp::All), true, true, true),
        ] {
            let plain = PlaintextPolicy { setting, has_tls: true };
            assert_eq!(
                plain.allows(&local, requires_authentication),
                allows_local,
                "{setting:?} {requires_authentication}"
            );
            assert_eq!(
                plain.allows(&remote, requires_authentication),
                allows_remote,
                "{setting:?} {requires_authentication}"
            );
            assert!(plain.allows(&peer("192.0.2.1:1", true), requires_authentication));
        }
    }

    #[tokio::test]
    async fn a_local_client_is_redirected_to_another_host_over_tls() {
        let policy = PlaintextPolicy {
            setting: None,
            has_tls: true,
        };
        for (location, requires_authentication, expected) in [
            ("//192.0.2.1:5050/api", true, "https://192.0.2.1:5050/api"),
            ("//192.0.2.1:5050/api", false, "//192.0.2.1:5050/api"),
            ("//127.0.0.1:5051/api", true, "//127.0.0.1:5051/api"),
            ("/ui/", true, "/ui/"),
        ] {
            let response = Redirect::temporary(location).into_response();
            let response = policy.secure_redirect(response, requires_authentication).await;
            assert_eq!(response.headers()["location"], expected);
        }
    }

    #[test]
    fn browsers_are_redirected_to_tls() {
        let plain = PlaintextPolicy {
            setting: None,
            has_tls: true,
        };
        let request = |accept: &str| {
            let request = Request::get("/ui/tasks?a=b")
                .header("host", "m1:5050")
                .header("accept", accept);
            plain.reject(&request.body(axum::body::Body::empty()).unwrap())
        };
        let redirect = request("text/html,*/*");
        assert_eq!(redirect.headers()["location"], "https://m1:5050/ui/tasks?a=b");
        assert_eq!(request("*/*").status(), StatusCode::FORBIDDEN);
    }
}
