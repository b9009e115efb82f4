//! Request forwarding: a follower proxies requests to the leader, including streamed responses.
//!
//! Nothing is buffered, so backpressure reaches the leader. A request is forwarded at most once.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{StatusCode, Uri, Version};
use proffer_http::client::send_once;
use proffer_http::{HttpError, guard};
use proffer_proto::metadata::CLUSTER;

use super::Context;
use crate::access::credentials::CallerIdentity;
use crate::peers::Dial;
use crate::transport::client_certificate::Peer;
use crate::transport::error_responses;

/// The header that names the forwarding master.
pub(in crate::transport) const FORWARDED_BY: HeaderName = HeaderName::from_static(guard::FORWARDED_BY);
/// The header with the original client's address.
pub(in crate::transport) const FORWARDED_FOR: HeaderName = HeaderName::from_static("proffer-forwarded-for");
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for the start of the leader's response. It exceeds the longest time for which the leader may hold a
/// request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(130);

/// Hop-by-hop headers, and the browser's origin headers, which this master has already checked.
const STRIPPED_HEADERS: [HeaderName; 11] = [
    header::CONNECTION,
    header::HOST,
    header::ORIGIN,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("sec-fetch-site"),
];

#[derive(Debug, Clone)]
pub(in crate::transport) struct Forwarding {
    context: Context,
    dial: Dial,
}

impl Forwarding {
    pub(in crate::transport) fn new(context: Context, dial: Dial) -> Self {
        Self { context, dial }
    }
}

/// Middleware that passes requests through on the leader, and forwards them on a follower.
pub(super) async fn to_leader(State(forwarding): State<Forwarding>, request: Request, next: Next) -> Response {
    let unavailable = |text: String| error_responses::rejected(&HttpError::new(StatusCode::SERVICE_UNAVAILABLE, text));
    let Some(leader) = forwarding.context.handle.leader() else {
        return unavailable("there is no leader at the moment; try again".to_owned());
    };
    if leader == forwarding.context.me.address {
        return next.run(request).await;
    }
    if request.headers().contains_key(&FORWARDED_BY) {
        return unavailable(format!(
            "this master is no longer the leader; the leader is {leader}: try again"
        ));
    }
    match forwarding.forward(&leader, request).await {
        Ok(response) => response,
        Err(reason) => unavailable(format!(
            "failed to forward the request to the leader {leader}: {reason}"
        )),
    }
}

impl Forwarding {
    /// Forwards a request to the leader.
    pub(in crate::transport) async fn forward(&self, leader: &str, request: Request) -> Result<Response, String> {
        // The request includes its caller's token or session cookie.
        let owner = request.extensions().get::<CallerIdentity>();
        let dial = match owner.is_none_or(|owner| owner.caller.is_unknown()) {
            true => self.dial.clone(),
            false => self.dial.without_fallback(),
        };
        let opening = tokio::time::timeout(CONNECT_TIMEOUT, dial.open(leader)).await;
        let connection = opening.map_err(|_| "the connection to the leader timed out".to_owned())??;
        let response = send_once(connection, self.rewrite_request(leader, request)?);
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
        let response = response.map_err(|_| "the leader did not respond in time".to_owned())?;
        let mut response = response.map_err(|error| error.to_string())?.map(Body::new);
        strip_headers(response.headers_mut());
        // This master adds its own cluster header.
        response.headers_mut().remove(CLUSTER);
        Ok(response)
    }

    /// Rewrites a request for the leader.
    fn rewrite_request(&self, leader: &str, request: Request) -> Result<Request, String> {
        let me = &self.context.me;
        let value = |text: &str| HeaderValue::from_str(text).map_err(|error| error.to_string());
        let (mut head, body) = request.into_parts();
        if let Some(peer) = head.extensions.get::<Peer>() {
            let from = value(&peer.address.ip().to_string())?;
            head.headers.insert(FORWARDED_FOR, from);
        }
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        head.uri = path.parse::<Uri>().map_err(|error| error.to_string())?;
        head.version = Version::HTTP_11;
        strip_headers(&mut head.headers);
        head.headers.insert(header::HOST, value(leader)?);
        head.headers.insert(FORWARDED_BY, value(&me.address)?);
        head.headers.insert(CLUSTER, value(&me.cluster_id)?);
        Ok(Request::from_parts(head, body))
    }
}

fn strip_headers(headers: &mut HeaderMap) {
    for name in &STRIPPED_HEADERS {
        headers.remove(name);
    }
}
