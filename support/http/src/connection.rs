//! Server-side HTTP/1.1 and HTTP/2 connections, with the header and idle timeouts that all ports share.
//!
//! A connection is closed when request headers are late, or when it has been idle for too long. A request in flight or
//! a streaming response keeps it open. Request bodies have their own timeout ([`crate::body`]).
//!
//! Time is counted in periodic timer ticks. Requests therefore read no clock, and a pause of this process does not make
//! the peer time out.

use std::convert::Infallible;
use std::error::Error;
use std::future::pending;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{Method, Request, Response, Version};
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use crate::body;
use crate::pending_connections::PendingSlot;

/// The timeout for the first request's headers, and for later headers once they have begun. Up to one tick is added.
const HEADER_TIMEOUT: Duration = Duration::from_secs(25);
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The idle timeout after a successful POST. It is long, because some scheduler and executor libraries keep one
/// connection for all their calls, and cannot retry a call.
const API_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
const TICK: Duration = Duration::from_secs(5);
/// The timer tick of an HTTP/2 connection. It is longer than `TICK` to save wake-ups: a master has a connection for
/// each agent, and after the first HTTP/2 request only the long idle timeouts apply.
const HTTP2_TICK: Duration = Duration::from_secs(30);
/// The smallest write that resets the idle timeout. Shorter writes, such as ping replies, do not count as progress.
const PROGRESS_BYTES_MIN: usize = 256;

/// Serves a connection until it ends or times out. When `stop` completes, requests in progress may finish.
///
/// `slot` is the connection's entry in the limited set of connections that have not sent a request yet. It is released
/// at the first request. If the entry is evicted before that, the connection is closed.
///
/// # Errors
/// The connection failed.
pub async fn serve<S, H, F>(
    builder: &Builder<TokioExecutor>,
    stream: S,
    slot: PendingSlot,
    handler: H,
    stop: impl Future<Output = ()>,
) -> Result<(), Box<dyn Error + Send + Sync>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    H: Fn(Request<Body>) -> F,
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let activity = Arc::new(Activity::default());
    let stream = TrackedStream {
        stream,
        activity: Arc::clone(&activity),
    };
    let request_activity = Arc::clone(&activity);
    let service = service_fn(move |request: Request<Incoming>| {
        let in_flight = InFlight::begin(&request_activity, request.version());
        let is_post = request.method() == Method::POST;
        let response = handler(body::with_timeout(request));
        async move { Ok::<_, Infallible>(in_flight.respond(is_post, response.await)) }
    });
    let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
    tokio::select! {
        result = connection.as_mut() => return result,
        () = activity.evicted(slot) => return Ok(()),
        () = stop => {}
        () = activity.expired(None) => {
            if activity.awaits_headers() {
                return Ok(());
            }
        }
    }
    // GOAWAY tells an HTTP/2 client to reconnect. A request that races with it is still served.
    connection.as_mut().graceful_shutdown();
    tokio::select! {
        result = connection => result,
        () = activity.expired(Some(HEADER_TIMEOUT)) => Ok(()),
    }
}

/// Activity tracking for the timeouts of one connection.
#[derive(Debug, Default)]
struct Activity {
    in_flight: AtomicUsize,
    /// A request finished or response bytes were written since the last tick.
    has_progressed: AtomicBool,
    has_had_request: AtomicBool,
    first_request: Notify,
    /// HTTP/1.1 bytes arrived after the last request finished.
    has_partial_head: AtomicBool,
    is_http2: AtomicBool,
    is_api_client: AtomicBool,
}

impl Activity {
    fn awaits_headers(&self) -> bool {
        !self.has_had_request.load(Relaxed) || self.has_partial_head.load(Relaxed)
    }

    /// Completes if the connection is evicted before its first request.
    async fn evicted(&self, mut slot: PendingSlot) {
        tokio::select! {
            biased;
            () = self.first_request.notified() => {}
            () = slot.lost() => return,
        }
        drop(slot);
        pending().await
    }

    /// Completes when the header or idle timeout expires. `idle_timeout` overrides the usual idle timeouts.
    async fn expired(&self, idle_timeout: Option<Duration>) {
        let (mut idle, mut head) = (Duration::ZERO, Duration::ZERO);
        loop {
            let tick = if self.is_http2.load(Relaxed) { HTTP2_TICK } else { TICK };
            let was_awaiting_head = self.awaits_headers();
            tokio::time::sleep(tick).await;
            if self.has_progressed.swap(false, Relaxed) || self.in_flight.load(Relaxed) > 0 {
                (idle, head) = (Duration::ZERO, Duration::ZERO);
                continue;
            }
            idle += tick;
            if was_awaiting_head {
                head += tick;
            }
            let default_timeout = match self.is_api_client.load(Relaxed) {
                true => API_IDLE_TIMEOUT,
                false => IDLE_TIMEOUT,
            };
            if head >= HEADER_TIMEOUT || idle >= idle_timeout.unwrap_or(default_timeout) {
                return;
            }
        }
    }

    fn record_write(&self, written: &Poll<io::Result<usize>>) {
        if matches!(written, Poll::Ready(Ok(PROGRESS_BYTES_MIN..))) && self.has_had_request.load(Relaxed) {
            self.has_progressed.store(true, Relaxed);
        }
    }
}

/// Counts a request as in flight until its response is ready, or its response stream ends.
struct InFlight(Arc<Activity>);

impl InFlight {
    fn begin(activity: &Arc<Activity>, version: Version) -> Self {
        activity.in_flight.fetch_add(1, Relaxed);
        activity.has_partial_head.store(false, Relaxed);
        if !activity.has_had_request.swap(true, Relaxed) {
            activity.is_http2.store(version == Version::HTTP_2, Relaxed);
            activity.first_request.notify_one();
        }
        Self(Arc::clone(activity))
    }

    fn respond(self, is_post: bool, response: Response<Body>) -> Response<Body> {
        // Only a failed gRPC call has its status in the headers.
        if is_post && response.status().is_success() && !response.headers().contains_key("grpc-status") {
            self.0.is_api_client.store(true, Relaxed);
        }
        // A body of known length keeps the connection open only while the peer reads it.
        if response.body().size_hint().exact().is_some() {
            return response;
        }
        response.map(|body| Body::new(StreamingBody { body, _in_flight: self }))
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.has_progressed.store(true, Relaxed);
        self.0.in_flight.fetch_sub(1, Relaxed);
    }
}

/// A streaming response body that keeps its request in flight.
struct StreamingBody {
    body: Body,
    _in_flight: InFlight,
}

impl HttpBody for StreamingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A stream that reports its reads and writes.
struct TrackedStream<S> {
    stream: S,
    activity: Arc<Activity>,
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        let activity = &self.activity;
        if buffer.filled().len() > before && !activity.is_http2.load(Relaxed) && activity.in_flight.load(Relaxed) == 0 {
            activity.has_partial_head.store(true, Relaxed);
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.activity.record_write(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.activity.record_write(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
