//! Request bodies: the read timeout and the size limit.

use std::error::Error;
use std::iter::successors;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use proffer_proto::limits::REQUEST_STREAMS;
use tokio::time::{Sleep, sleep};
use tonic::{Code, Status};

use crate::HttpError;

/// The timeout for a whole body. It starts when the body is first awaited.
const TIMEOUT: Duration = Duration::from_secs(60);

type BoxError = Box<dyn Error + Send + Sync>;

/// Reads a whole body of at most `bytes_max` bytes.
///
/// # Errors
/// 413 if the body is too large, 408 if the timeout of its [connection](crate::connection) expires, 400 if it is
/// truncated.
pub async fn read<B>(body: B, bytes_max: usize) -> Result<Bytes, HttpError>
where
    B: Body,
    B::Error: Into<BoxError>,
{
    let read = Limited::new(body, bytes_max).collect().await;
    let read = read.map_err(|error| rejection_for(&*error, bytes_max))?;
    Ok(read.to_bytes())
}

fn rejection_for(error: &(dyn Error + 'static), bytes_max: usize) -> HttpError {
    if error.is::<LengthLimitError>() {
        let text = format!("request body is larger than {bytes_max} bytes; split the call");
        return HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text);
    }
    let status = successors(Some(error), |&error| error.source()).find_map(|error| error.downcast_ref::<Status>());
    match status.filter(|status| status.code() == Code::DeadlineExceeded) {
        Some(status) => HttpError::new(StatusCode::REQUEST_TIMEOUT, status.message()),
        None => HttpError::new(
            StatusCode::BAD_REQUEST,
            format!("failed to read the request body: {error}"),
        ),
    }
}

/// Applies the timeout to a request body, unless the request is a stream.
pub(crate) fn with_timeout(request: Request<Incoming>) -> Request<axum::body::Body> {
    match is_stream(&request) {
        true => request.map(axum::body::Body::new),
        false => request.map(|body| axum::body::Body::new(TimeoutBody { body, timer: None })),
    }
}

/// Returns true for a gRPC stream, a RecordIO stream that feeds a container's standard input, or a volume's archive.
fn is_stream(request: &Request<Incoming>) -> bool {
    let (path, content_type) = (request.uri().path(), request.headers().get(header::CONTENT_TYPE));
    let is_recordio = content_type.is_some_and(|value| value == "application/recordio");
    REQUEST_STREAMS.contains(&path) || is_recordio && path.ends_with("/api/v1") || path == "/volumes/import"
}

struct TimeoutBody {
    body: Incoming,
    /// Created lazily, because most bodies arrive together with their headers.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Body for TimeoutBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(TIMEOUT)));
        ready!(timer.as_mut().poll(context));
        // The error is a gRPC `Status`, because tonic sends the client any `Status` in an error's source chain.
        let text = format!("request body was not received within {} seconds", TIMEOUT.as_secs());
        Poll::Ready(Some(Err(Status::deadline_exceeded(text).into())))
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
    use http_body_util::Full;

    use super::*;

    #[tokio::test]
    async fn a_body_is_read_up_to_its_bound() {
        let body = || Full::new(Bytes::from_static(b"call"));
        assert_eq!(read(body(), 4).await, Ok(Bytes::from_static(b"call")));
        let refused = read(body(), 3).await.unwrap_err();
        assert_eq!(refused.status, StatusCode::PAYLOAD_TOO_LARGE);
    }
}
