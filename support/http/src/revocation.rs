//! Termination of a request whose caller is no longer authorized.
//!
//! A *revocation* is a future that repeats the request's authorization, and completes with the refusal once that fails.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::response::Response;
use http::HeaderMap;
use hyper::body::{Frame, SizeHint};
use tonic::Status;

use crate::BoxFuture;
use crate::guard::is_grpc;

/// Runs a handler, and then its response's body, until the revocation completes.
///
/// # Errors
/// The revocation completed before the handler, which is cancelled.
pub async fn run(
    handler: impl Future<Output = Response>,
    revocation: impl Future<Output = Status> + Send + 'static,
) -> Result<Response, Status> {
    let mut revocation = Box::pin(revocation);
    let response = tokio::select! {
        biased;
        response = handler => response,
        refusal = &mut revocation => return Err(refusal),
    };
    let is_grpc = is_grpc(response.headers());
    Ok(response.map(|body| RevocableBody::wrap(body, revocation, is_grpc)))
}

/// Returns a request's body that fails when the revocation completes. It is for a body that outlives its handler.
pub fn request_body(body: Body, revocation: impl Future<Output = Status> + Send + 'static) -> Body {
    RevocableBody::wrap(body, Box::pin(revocation), false)
}

struct RevocableBody {
    body: Body,
    /// `None` once it has completed.
    revocation: Option<BoxFuture<'static, Status>>,
    /// True if the refusal is sent as gRPC trailers. Otherwise the body fails, so that it cannot pass for complete.
    has_trailers: bool,
}

impl RevocableBody {
    fn wrap(body: Body, revocation: BoxFuture<'static, Status>, has_trailers: bool) -> Body {
        Body::new(Self {
            body,
            revocation: Some(revocation),
            has_trailers,
        })
    }
}

impl HttpBody for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let revoked = self.revocation.as_mut().map(|future| future.as_mut().poll(context));
        let Some(Poll::Ready(refusal)) = revoked else {
            return Pin::new(&mut self.body).poll_frame(context);
        };
        (self.revocation, self.body) = (None, Body::empty());
        let mut trailers = HeaderMap::new();
        match self.has_trailers && refusal.add_header(&mut trailers).is_ok() {
            true => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            false => Poll::Ready(Some(Err(axum::Error::new(refusal)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::{StreamExt as _, stream};
    use http::header::CONTENT_TYPE;
    use http_body_util::BodyExt as _;
    use tokio::sync::oneshot;
    use tonic::Code;

    use super::*;

    /// Returns the frame that follows the revocation of a streaming response.
    async fn last_frame(content_type: &str) -> Result<Frame<Bytes>, axum::Error> {
        let endless = stream::iter([Ok::<_, Status>(Bytes::from("a"))]).chain(stream::pending());
        let response = Response::builder().header(CONTENT_TYPE, content_type);
        let response = response.body(Body::from_stream(endless)).unwrap();
        let (revoke, revoked) = oneshot::channel();
        let response = run(ready(response), async { revoked.await.unwrap() }).await;
        let mut body = response.unwrap().into_body();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "a");
        revoke.send(Status::unauthenticated("expired")).unwrap();
        let last = body.frame().await.unwrap();
        assert!(body.frame().await.is_none());
        last
    }

    #[tokio::test]
    async fn a_revocation_fails_a_handler_or_its_stream() {
        assert!(run(pending(), ready(Status::unauthenticated(""))).await.is_err());
        assert!(last_frame("text/plain").await.is_err());
        let trailers = last_frame("application/grpc").await.unwrap().into_trailers().unwrap();
        let status = Status::from_header_map(&trailers).unwrap();
        assert_eq!((status.code(), status.message()), (Code::Unauthenticated, "expired"));
    }
}
