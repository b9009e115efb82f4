//! Termination of a request whose caller is no longer authorized.
//!
//! A *revocation* is a future that repeats the request's authorization, and completes with the refusal once that fails.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::response::Response;
use futures_util::future::{FutureExt as _, Shared};
use http::HeaderMap;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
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
    /// `None` after the revocation.
    body: Arc<Mutex<Option<Body>>>,
    /// `None` once its refusal has been sent.
    revocation: Option<Shared<BoxFuture<'static, Status>>>,
    /// The Tokio task that drops `body`, which ends the work behind it. A peer that stops reading stops all polls.
    watcher: Option<AbortHandle>,
    /// True if the refusal is sent as gRPC trailers. Otherwise the body fails, so that it cannot pass for complete.
    has_trailers: bool,
}

impl RevocableBody {
    fn wrap(body: Body, revocation: BoxFuture<'static, Status>, has_trailers: bool) -> Body {
        let is_stream = body.size_hint().exact().is_none();
        let (body, revocation) = (Arc::new(Mutex::new(Some(body))), revocation.shared());
        let watcher = is_stream.then(|| {
            let (body, revocation) = (Arc::downgrade(&body), revocation.clone());
            let watcher = tokio::spawn(async move {
                revocation.await;
                drop(body.upgrade().and_then(|body| body.lock().take()));
            });
            watcher.abort_handle()
        });
        Body::new(Self {
            body,
            revocation: Some(revocation),
            watcher,
            has_trailers,
        })
    }
}

impl Drop for RevocableBody {
    fn drop(&mut self) {
        self.watcher.iter().for_each(AbortHandle::abort);
    }
}

impl HttpBody for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(revocation) = &mut self.revocation else {
            return Poll::Ready(None);
        };
        let Poll::Ready(refusal) = revocation.poll_unpin(context) else {
            // Without a body, the revocation has just completed, and wakes this task.
            let mut body = self.body.lock();
            return body
                .as_mut()
                .map_or(Poll::Pending, |body| Pin::new(body).poll_frame(context));
        };
        self.revocation = None;
        *self.body.lock() = None;
        let mut trailers = HeaderMap::new();
        match self.has_trailers && refusal.add_header(&mut trailers).is_ok() {
            true => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            false => Poll::Ready(Some(Err(axum::Error::new(refusal)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.revocation.is_none() || self.body.lock().as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.lock().as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::{StreamExt as _, stream};
    use http::header::CONTENT_TYPE;
    use http_body_util::BodyExt as _;
    use tokio::sync::{mpsc, oneshot};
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

    #[tokio::test]
    async fn a_revocation_ends_the_source_of_a_stream_that_is_not_read() {
        let (source, mut output) = mpsc::channel::<Result<Bytes, Status>>(1);
        let body = Body::from_stream(stream::poll_fn(move |context| output.poll_recv(context)));
        let (revoke, revoked) = oneshot::channel();
        let response = run(ready(Response::new(body)), async { revoked.await.unwrap() }).await;
        revoke.send(Status::unauthenticated("expired")).unwrap();
        source.closed().await;
        let mut body = response.unwrap().into_body();
        assert!(!body.is_end_stream() && body.frame().await.unwrap().is_err());
    }
}
