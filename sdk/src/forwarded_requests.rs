//! Handling of HTTP requests that clients send to a scheduler through the masters.
//!
//! A master delivers each request as an `Ask` event on the subscription. This module passes it to the scheduler's HTTP
//! router, and returns the response in an `Answer` call.

use axum::Router;
use axum::body::{Body, to_bytes};
use http::{Request, StatusCode, header};
use proffer_proto::internal::audit_object;
use proffer_proto::v1::scheduler::{call, event};
use serde_json::json;
use tokio::task::JoinSet;
use tower::ServiceExt as _;

use crate::caller::Caller;
use crate::calls::build;
use crate::gzip::{GZIP, UNCOMPRESSED_BYTES_MAX, compress};
use crate::scheduler::Outbox;

/// The size limit of a response, which must fit into one call to the master.
const RESPONSE_BYTES_MAX: usize = 15 << 20;
/// Smaller responses are not compressed.
const COMPRESSED_BYTES_MIN: usize = 64 << 10;

/// The requests in progress in the current subscription.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    router: Option<Router>,
    in_flight: JoinSet<()>,
}

impl Requests {
    pub(crate) fn set_router(&mut self, router: Router) {
        self.router = Some(router);
    }

    pub(crate) fn spawn(&mut self, ask: event::Ask, outbox: Outbox) {
        while self.in_flight.try_join_next().is_some() {}
        let router = self.router.clone().unwrap_or_default();
        self.in_flight.spawn(async move {
            let answer = answer(router, ask).await;
            outbox.push(build::answer(answer));
        });
    }

    /// Cancels all requests when the subscription ends. Otherwise, after a resubscription, the master could match a
    /// late response to an unrelated request.
    pub(crate) async fn cancel_all(&mut self) {
        self.in_flight.shutdown().await;
    }
}

async fn answer(router: Router, ask: event::Ask) -> call::Answer {
    let id = ask.id;
    let accepts_gzip = ask.accept_encoding.as_deref() == Some(GZIP);
    let error_response = |status: StatusCode, reason: String| call::Answer {
        id,
        status: status.as_u16().into(),
        body: Some(json!({ "error": reason }).to_string().into_bytes()),
        content_type: Some("application/json".to_owned()),
        content_encoding: None,
    };
    let caller = Caller::from_request_event(&ask);
    let changed = caller.changed.clone();
    let request = Request::builder()
        .method(ask.method.as_str())
        .uri(ask.path)
        .header(header::HOST, "localhost")
        .header(header::CONTENT_TYPE, "application/json")
        .extension(caller)
        .body(Body::from(ask.body.unwrap_or_default()));
    let request = match request {
        Ok(request) => request,
        Err(error) => return error_response(StatusCode::BAD_REQUEST, error.to_string()),
    };
    let Ok(response) = router.oneshot(request).await;
    let (head, body) = response.into_parts();
    let body_bytes_max = if accepts_gzip {
        UNCOMPRESSED_BYTES_MAX
    } else {
        RESPONSE_BYTES_MAX
    };
    let buffered = to_bytes(body, body_bytes_max).await.ok();
    let body = match buffered {
        Some(buffered) if accepts_gzip && buffered.len() >= COMPRESSED_BYTES_MIN => {
            let compressed = tokio::task::spawn_blocking(move || compress(&buffered)).await;
            let compressed = compressed.ok().and_then(Result::ok);
            compressed.map(|compressed| (compressed, Some(GZIP.to_owned())))
        }
        buffered => buffered.map(|buffered| (buffered.into(), None)),
    };
    let Some((body, content_encoding)) = body.filter(|(body, _)| body.len() <= RESPONSE_BYTES_MAX) else {
        let reason = format!("the response is larger than {RESPONSE_BYTES_MAX} bytes; request less data");
        return error_response(StatusCode::INSUFFICIENT_STORAGE, reason);
    };
    let kind = head.headers.get(header::CONTENT_TYPE);
    let kind = kind.and_then(|kind| kind.to_str().ok());
    // An older master passes the object on to the caller, who may not be allowed to see it after a refusal.
    let content_type = match changed.get().filter(|_| head.status.is_success()) {
        Some(object) => Some(audit_object::attach(kind, object)),
        None => kind.map(str::to_owned),
    };
    call::Answer {
        id,
        status: head.status.as_u16().into(),
        body: Some(body),
        content_type,
        content_encoding,
    }
}

#[cfg(test)]
mod tests {
    use axum::Extension;
    use axum::body::Bytes;
    use axum::routing::post;

    use super::*;

    #[tokio::test]
    async fn handlers_know_who_asks() {
        let say = async |Extension(caller): Extension<Caller>, body: Bytes| {
            let name = caller.name().unwrap_or("nobody").to_owned();
            let may = caller.runs_in("web/shop") && !caller.runs_in("web2");
            (StatusCode::CREATED, format!("{name} {may} {}", body.len()))
        };
        let router = Router::new().route("/v1/things", post(say));
        let ask = event::Ask {
            id: 7,
            method: "POST".to_owned(),
            path: "/v1/things?by=bob".to_owned(),
            body: Some(b"abc".to_vec()),
            caller: Some("anna".to_owned()),
            roles: vec!["web".to_owned()],
            reads: Some(true),
            ..event::Ask::default()
        };
        let answered = answer(router.clone(), ask.clone()).await;
        assert_eq!((answered.id, answered.status), (7, 201));
        assert_eq!(answered.body.unwrap(), b"anna true 3");
        let path = "/other".to_owned();
        assert_eq!(answer(router, event::Ask { path, ..ask }).await.status, 404);
    }

    #[tokio::test]
    async fn a_long_list_is_packed_for_whom_takes_it() {
        let list = "{\"name\": \"web\", \"state\": \"running\"},".repeat(500_000);
        let said = list.clone();
        let router = Router::new().route("/v1/things", axum::routing::get(async move || said));
        let ask = |accept_encoding: Option<&str>| event::Ask {
            method: "GET".to_owned(),
            path: "/v1/things".to_owned(),
            accept_encoding: accept_encoding.map(str::to_owned),
            ..event::Ask::default()
        };
        assert!(list.len() > RESPONSE_BYTES_MAX);
        let error_response = answer(router.clone(), ask(None)).await;
        assert_eq!(error_response.status, 507);
        let answered = answer(router, ask(Some(GZIP))).await;
        assert_eq!((answered.status, answered.content_encoding()), (200, GZIP));
        let body = answered.body.unwrap();
        assert!(body.len() < 1 << 20);
        assert!(crate::gzip::decompress(&body).unwrap() == list.as_bytes());
    }
}
