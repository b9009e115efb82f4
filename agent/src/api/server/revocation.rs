//! Aborts a response in progress when the caller's credential is revoked.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::response::{IntoResponse as _, Response};
use http::StatusCode;
use hyper::body::{Frame, SizeHint};

const REVOKED: &str = "the caller's principal was removed from the cluster";

type Revocation = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs a handler, and aborts it or its response body when `revocation` completes.
pub(super) async fn run(
    handler: impl Future<Output = Response>,
    revocation: impl Future<Output = ()> + Send + 'static,
) -> Response {
    let mut revocation: Revocation = Box::pin(revocation);
    let response = tokio::select! {
        response = handler => response,
        () = &mut revocation => return (StatusCode::UNAUTHORIZED, REVOKED).into_response(),
    };
    response.map(|body| Body::new(RevocableBody { body, revocation }))
}

/// A response body that fails on revocation.
struct RevocableBody {
    body: Body,
    revocation: Revocation,
}

impl HttpBody for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.revocation.as_mut().poll(context).is_ready() {
            self.revocation = Box::pin(std::future::pending());
            self.body = Body::empty();
            return Poll::Ready(Some(Err(axum::Error::new(io::Error::other(REVOKED)))));
        }
        Pin::new(&mut self.body).poll_frame(context)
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
    use futures_util::StreamExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn revocation_aborts_a_streaming_response() {
        let endless =
            futures_util::stream::iter([Ok::<_, io::Error>(Bytes::from("a"))]).chain(futures_util::stream::pending());
        let (remove, removed) = oneshot::channel::<()>();
        let handler = async { Response::new(Body::from_stream(endless)) };
        let response = run(handler, async { drop(removed.await) }).await;
        let mut pieces = response.into_body().into_data_stream();
        assert_eq!(pieces.next().await.unwrap().unwrap(), "a");
        drop(remove);
        assert!(pieces.next().await.unwrap().is_err());
        assert!(pieces.next().await.is_none());
    }
}
