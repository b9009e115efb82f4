//! A master that does not lead hands requests on to the leader, and the leader's answers back, streams too.
//!
//! Nothing is collected on the way: a reader that does not read stops the leader from sending. A request is handed on once; a
//! master that does not lead refuses one that another master sent.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{StatusCode, Uri, Version};
use proffer_http::client::send_once;
use proffer_http::{Refusal, guard};
use proffer_proto::metadata::CLUSTER;

use super::Context;
use crate::peers::Dial;
use crate::transport::caller::Caller as Peer;
use crate::transport::pages;

/// Says that a master sent the request, and which.
pub(in crate::transport) const FORWARDED_BY: HeaderName = HeaderName::from_static(guard::FORWARDED_BY);
/// From where the request came to that master.
pub(in crate::transport) const FORWARDED_FOR: HeaderName = HeaderName::from_static("proffer-forwarded-for");
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Longer than the leader lets any caller wait for the beginning of an answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(130);

/// What belongs to one connection, and what a browser said of its page to the first master, which has looked at it.
const LEFT_OUT: [HeaderName; 11] = [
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

/// Lets requests through on the leader, and hands them on elsewhere.
pub(super) async fn to_leader(State(forwarding): State<Forwarding>, request: Request, next: Next) -> Response {
    let unavailable = |text: String| pages::refused(&Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text));
    let Some(leader) = forwarding.context.handle.leader() else {
        return unavailable("no master leads at the moment; try again".to_owned());
    };
    if leader == forwarding.context.me.address {
        return next.run(request).await;
    }
    if request.headers().contains_key(&FORWARDED_BY) {
        return unavailable(format!("this master does not lead any more; {leader} does: try again"));
    }
    match forwarding.hand_on(&leader, request).await {
        Ok(response) => response,
        Err(reason) => unavailable(format!("{leader} leads, but does not answer: {reason}")),
    }
}

impl Forwarding {
    /// Has the leader answer.
    pub(in crate::transport) async fn hand_on(&self, leader: &str, request: Request) -> Result<Response, String> {
        let opening = tokio::time::timeout(CONNECT_WITHIN, self.dial.open(leader)).await;
        let connection = opening.map_err(|_| "it cannot be reached in time".to_owned())??;
        let answer = send_once(connection, self.addressed(leader, request)?);
        let answer = tokio::time::timeout(ANSWERS_WITHIN, answer).await;
        let answer = answer.map_err(|_| "it took too long".to_owned())?;
        let mut answer = answer.map_err(|error| error.to_string())?.map(Body::new);
        leave_out(answer.headers_mut());
        // This master says itself of which cluster it is.
        answer.headers_mut().remove(CLUSTER);
        Ok(answer)
    }

    /// The request as the leader gets it.
    fn addressed(&self, leader: &str, request: Request) -> Result<Request, String> {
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
        leave_out(&mut head.headers);
        head.headers.insert(header::HOST, value(leader)?);
        head.headers.insert(FORWARDED_BY, value(&me.address)?);
        head.headers.insert(CLUSTER, value(&me.cluster_id)?);
        Ok(Request::from_parts(head, body))
    }
}

fn leave_out(headers: &mut HeaderMap) {
    for name in &LEFT_OUT {
        headers.remove(name);
    }
}
