//! The RecordIO event stream: each event is one record and one HTTP chunk.
//!
//! RecordIO is the framing of the Mesos HTTP API: each record is its length in decimal, a newline, and the data.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Bytes;
use futures_util::Stream;
use proffer_http::Encoding;
use proffer_proto::compiled::Compiled as _;
use proffer_proto::v1::scheduler::{Event, event};
use proffer_proto::{json, recordio};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;

use super::subscriptions::HEARTBEAT;
use crate::encoded_event::EncodedEvent;
use proffer_http::internal::stream_queue::Reader;

/// The delay of an extra heartbeat after a burst of events. It is needed because some clients see the end of an event
/// only when the next one starts.
const FLUSH_DELAY: Duration = Duration::from_millis(100);

/// A subscription's events, with heartbeats.
#[derive(Debug)]
pub(super) struct Records {
    reader: Reader<EncodedEvent>,
    encoding: Encoding,
    /// True if JSON must not have the fields that Mesos lacks.
    is_strict: bool,
    heartbeats: Interval,
    /// True if an event was sent since the last heartbeat.
    needs_flush: bool,
}

impl Records {
    pub(super) fn new(reader: Reader<EncodedEvent>, encoding: Encoding, is_strict: bool) -> Self {
        let mut heartbeats = interval_at(Instant::now() + HEARTBEAT, HEARTBEAT);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            reader,
            encoding,
            is_strict,
            heartbeats,
            needs_flush: false,
        }
    }
}

impl Stream for Records {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let encoding = self.encoding;
        if self.heartbeats.poll_tick(context).is_ready() {
            return Poll::Ready(Some(Ok(encode(&heartbeat(), encoding))));
        }
        let next = Pin::new(&mut self.reader).poll_next(context);
        if next.is_ready() {
            self.needs_flush = true;
        } else if std::mem::take(&mut self.needs_flush) {
            self.heartbeats.reset_after(FLUSH_DELAY);
            if self.heartbeats.poll_tick(context).is_ready() {
                return Poll::Ready(Some(Ok(encode(&heartbeat(), encoding))));
            }
        }
        next.map_ok(|EncodedEvent(event)| record(&event, encoding, self.is_strict))
    }
}

fn heartbeat() -> Event {
    Event {
        r#type: Some(event::Type::Heartbeat as i32),
        ..Event::default()
    }
}

/// Encodes an event as a record.
pub(super) fn encode(event: &Event, encoding: Encoding) -> Bytes {
    record(&event.encoded(), encoding, false)
}

fn record(event: &[u8], encoding: Encoding, is_strict: bool) -> Bytes {
    match encoding {
        Encoding::Json if is_strict => recordio::write(event.len() * json::GROWTH, |out| {
            json::write_strict::<Event>(event, out)
        }),
        Encoding::Json => recordio::write(event.len() * json::GROWTH, |out| json::write_ascii::<Event>(event, out)),
        Encoding::Protobuf => recordio::encode(event),
    }
}
