//! gRPC response streams of messages that the master's event loop (the driver) has already encoded.
//!
//! The driver encodes each message while it is in the processor's cache, and frees it on the thread that allocated it.
//! Generated services can only return decoded messages. So a handler returns an empty stream and attaches the encoded
//! stream as a response extension. The middleware [`install_body`] then makes the encoded stream the response body.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::{BufMut as _, Bytes};
use http::HeaderMap;
use hyper::body::Frame;
use parking_lot::Mutex;
use tokio_stream::{Empty, Stream as _};
use tonic::Status;

use crate::encoded_event::EncodedEvent;
use proffer_http::internal::stream_queue::Reader;

/// The gRPC message prefix: a compression flag and the length.
pub(super) const PREFIX_BYTES: usize = 5;
/// Queued messages are joined into one chunk until it has this size.
const CHUNK_BYTES: usize = 64 << 10;

/// The stream type that a handler declares for messages of type `T`.
pub(super) type Placeholder<T> = Empty<Result<T, Status>>;

/// The response extension. Extensions must be `Clone`.
#[derive(Clone)]
struct Messages(Arc<Mutex<Option<Reader<EncodedEvent>>>>);

/// Returns a response that streams the reader's messages, which must be of type `T`.
pub(super) fn response<T>(reader: Reader<EncodedEvent>) -> tonic::Response<Placeholder<T>> {
    let mut response = tonic::Response::new(tokio_stream::empty());
    let messages = Messages(Arc::new(Mutex::new(Some(reader))));
    response.extensions_mut().insert(messages);
    response
}

/// Middleware that replaces the body of a [`response`].
pub(super) async fn install_body(mut response: Response) -> Response {
    let messages = response.extensions_mut().remove::<Messages>();
    match messages.and_then(|messages| messages.0.lock().take()) {
        Some(reader) => response.map(|_| Body::new(EncodedBody::new(reader))),
        None => response,
    }
}

struct EncodedBody {
    reader: Reader<EncodedEvent>,
    phase: Phase,
}

enum Phase {
    Open,
    /// Only the trailers with this status are left.
    Closing(Status),
    Closed,
}

impl EncodedBody {
    fn new(reader: Reader<EncodedEvent>) -> Self {
        Self {
            reader,
            phase: Phase::Open,
        }
    }
}

impl hyper::body::Body for EncodedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let mut chunk = Vec::with_capacity(self.reader.queued_bytes().min(CHUNK_BYTES));
        while matches!(self.phase, Phase::Open) && chunk.len() < CHUNK_BYTES {
            match Pin::new(&mut self.reader).poll_next(context) {
                Poll::Ready(Some(Ok(EncodedEvent(message)))) => match u32::try_from(message.len()) {
                    Ok(length) => {
                        chunk.reserve(PREFIX_BYTES + message.len());
                        chunk.put_u8(0);
                        chunk.put_u32(length);
                        chunk.put_slice(&message);
                    }
                    Err(_) => self.phase = Phase::Closing(Status::internal("a message exceeds the gRPC size limit")),
                },
                Poll::Ready(Some(Err(status))) => self.phase = Phase::Closing(status),
                Poll::Ready(None) => self.phase = Phase::Closing(Status::ok("")),
                Poll::Pending if chunk.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
        }
        if !chunk.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(chunk.into()))));
        }
        let Phase::Closing(status) = std::mem::replace(&mut self.phase, Phase::Closed) else {
            return Poll::Ready(None);
        };
        let mut trailers = HeaderMap::new();
        // On failure the trailers have no status, which a client reports as an error.
        let _ = status.add_header(&mut trailers);
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::BodyExt as _;
    use tonic::Code;

    use super::*;
    use proffer_http::internal::stream_queue::{QueueLimits, outbox};

    #[tokio::test]
    async fn queued_messages_share_a_chunk_and_precede_the_status() {
        for code in [Code::Ok, Code::InvalidArgument] {
            let (outbox, reader) = outbox(QueueLimits::default(), || {});
            let mut body = EncodedBody::new(reader);
            assert!(body.frame().now_or_never().is_none());
            for message in [&b"ab"[..], b"", b"c"] {
                outbox.send(EncodedEvent(message.to_vec())).unwrap();
            }
            match code {
                Code::Ok => outbox.close(),
                code => outbox.fail(Status::new(code, "the reason")),
            }
            let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
            assert_eq!(data, b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x01c"[..]);
            let trailers = body.frame().await.unwrap().unwrap().into_trailers().unwrap();
            assert_eq!(Status::from_header_map(&trailers).unwrap().code(), code);
            assert!(body.frame().await.is_none());
        }
    }
}
