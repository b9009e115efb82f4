//! Closing the connection of a stalled reader. When a client stops reading an event stream, the server stops polling
//! the response body, so the body cannot end the response.

use std::sync::Arc;

use http::Version;
use http::request::Parts;
use tokio::sync::Notify;

use proffer_http::internal::stream_queue::Outbox;

/// A handle with which a handler closes its HTTP/1.1 connection.
#[derive(Debug, Clone, Default)]
pub(in crate::transport) struct ConnectionCloser(Arc<Notify>);

impl ConnectionCloser {
    /// Arranges for the request's connection to be closed when `outbox`, the stream's event queue, overflows. An HTTP/2
    /// connection stays open for its other streams.
    pub(in crate::transport) fn close_on_overflow<T>(head: &Parts, outbox: &Outbox<T>) {
        if let Some(closer) = head.extensions.get::<Self>().filter(|_| head.version < Version::HTTP_2) {
            let closer = closer.clone();
            outbox.on_overflow(move || closer.0.notify_one());
        }
    }

    /// Waits until a close is requested.
    pub(in crate::transport) async fn close_requested(&self) {
        self.0.notified().await;
    }
}
