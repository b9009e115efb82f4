//! The operator's SUBSCRIBE stream: the cluster's state, then every change.
//!
//! Each RecordIO record is one HTTP chunk, except for a large initial state. A reader that falls too far behind is
//! disconnected, and must subscribe again.
//!
//! RecordIO is the framing of the Mesos HTTP API: a length, a newline and the data.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::ready;
use futures_util::stream::{BoxStream, once, unfold};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use http::StatusCode;
use http::request::Parts;
use proffer_http::{Encoding, HttpError};
use proffer_master_core::view::View;
use proffer_proto::json::{self, Form};
use proffer_proto::recordio;
use proffer_proto::v1::master::Event;
use proffer_proto::v1::master::event::{Subscribed, Type};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;

use super::{Context, core_requests, responses};
use crate::driver::{ClosedStream, Request};
use crate::encoded_event::{EncodedEvent, QUEUED_BYTES_MAX};
use crate::transport::http::ConnectionCloser;
use crate::view::{SharedResponse, reader_permit, subscribed};
use proffer_http::internal::stream_queue::{Outbox, QueueLimits, Reader, outbox};

/// The heartbeat interval. It matches the interval that the SUBSCRIBED event announces.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// The queue limits of a subscriber.
const QUEUE_LIMITS: QueueLimits = QueueLimits {
    messages: 1 << 16,
    bytes: QUEUED_BYTES_MAX,
};
/// The largest initial state that is sent as one chunk. A larger one is streamed.
const INLINE_BYTES_MAX: usize = 1 << 20;

/// The events after the initial state, with heartbeats.
pub(in crate::transport) struct Events {
    reader: Reader<EncodedEvent>,
    heartbeats: Interval,
}

/// Subscribes to the cluster's events, and returns them with the initial state. `prepare` is called with the event
/// queue.
pub(in crate::transport) async fn subscribe(
    context: &Context,
    prepare: impl FnOnce(&Outbox<EncodedEvent>),
) -> Result<(Arc<View>, Events), HttpError> {
    let stream = context.handle.new_stream();
    let handle = context.handle.clone();
    let (outbox, reader) = outbox(QUEUE_LIMITS, move || {
        handle.report_closed(ClosedStream::Operator(stream))
    });
    prepare(&outbox);
    let request = |reply| Request::OperatorSubscribe {
        caller: context.caller.clone(),
        stream,
        outbox,
        reply,
    };
    let view = match core_requests::send(&context.handle, request).await? {
        Ok(view) => view,
        Err(answer) => {
            core_requests::into_result(answer)?;
            return Err(HttpError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "this master is not the leader",
            ));
        }
    };
    let heartbeats = heartbeats();
    let view = Arc::new(view.with_visibility(context.visibility()));
    Ok((view, Events { reader, heartbeats }))
}

/// Builds the SUBSCRIBED event in memory.
pub(in crate::transport) fn subscribed_event(view: &View) -> Event {
    Event {
        r#type: Some(Type::Subscribed as i32),
        subscribed: Some(Subscribed {
            get_state: Some(view.state()),
            heartbeat_interval_seconds: Some(view.heartbeat_interval().as_secs_f64()),
        }),
        ..Event::default()
    }
}

fn heartbeats() -> Interval {
    let mut heartbeats = interval_at(Instant::now() + HEARTBEAT, HEARTBEAT);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    heartbeats
}

impl Events {
    /// Converts the events to a stream.
    pub(in crate::transport) fn into_stream(self) -> impl Stream<Item = Result<EncodedEvent, Status>> + Send {
        unfold(self, |mut events| async move {
            let event = events.next().await?;
            Some((event, events))
        })
    }

    /// Returns the next event, or `None` once the master has lost leadership.
    async fn next(&mut self) -> Option<Result<EncodedEvent, Status>> {
        tokio::select! {
            event = self.reader.next() => event,
            _ = self.heartbeats.tick() => Some(Ok(EncodedEvent::new(&Event {
                r#type: Some(Type::Heartbeat as i32),
                ..Event::default()
            }))),
        }
    }
}

/// Handles SUBSCRIBE over HTTP.
pub(super) async fn stream(context: &Context, head: &Parts, encoding: Encoding) -> Result<Response, HttpError> {
    let (view, events) = subscribe(context, |outbox| ConnectionCloser::close_on_overflow(head, outbox)).await?;
    let first = reader_permit().await.run(move || state(view, encoding)).await?;
    let records = events.into_stream().then(move |event| async move {
        match event {
            Ok(event) => record(encoding, event).await,
            Err(status) => Err(status.message().to_owned()),
        }
    });
    let records = first.chain(records);
    Ok(responses::with_body(encoding.media_type(), Body::from_stream(records)))
}

/// Streams the first record, which has the cluster's state.
fn state(view: Arc<View>, encoding: Encoding) -> BoxStream<'static, Result<Bytes, String>> {
    let plan = subscribed(&view, encoding);
    let state = SharedResponse::with_length(view, plan);
    let length = state.length().unwrap_or_default();
    if length <= INLINE_BYTES_MAX {
        return once(ready(Ok(recordio::write(length, |out| state.write(out))))).boxed();
    }
    let chunks = Arc::new(state).read().map_err(|rejection| rejection.text);
    once(ready(Ok(recordio::head(length)))).chain(chunks).boxed()
}

async fn record(encoding: Encoding, event: EncodedEvent) -> Result<Bytes, String> {
    if event.0.len() <= responses::SMALL_BYTES {
        return Ok(framed(encoding, &event));
    }
    let written = reader_permit().await.run(move || framed(encoding, &event));
    written.await.map_err(|rejection| rejection.text)
}

fn framed(encoding: Encoding, EncodedEvent(event): &EncodedEvent) -> Bytes {
    match encoding {
        Encoding::Json => recordio::write(event.len() * json::GROWTH, |out| Form::of::<Event>().write(event, out)),
        Encoding::Protobuf => recordio::encode(event),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_quiet_stream_has_heartbeats() {
        let (outbox, reader) = outbox(QUEUE_LIMITS, || {});
        let heartbeats = heartbeats();
        let mut events = Events { reader, heartbeats };
        for _ in 0..2 {
            let EncodedEvent(event) = events.next().await.expect("a heartbeat").unwrap();
            let event = Event::decode(event.as_slice()).unwrap();
            assert_eq!(event.r#type(), Type::Heartbeat);
        }
        drop(outbox);
        assert!(events.next().await.is_none());
    }
}
