//! The open HTTP subscriptions, with their event queues and resource formats.
//!
//! A subscription is the event stream of one scheduler. Its resource formats say whether the framework needs resources
//! in the legacy Mesos form.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_proto::v1::FrameworkInfo;
use proffer_proto::v1::scheduler::{Event, event};

use super::legacy_resources::ResourceFormats;
use crate::driver::Subscriber;
use crate::encoded_event::{EncodedEvent, QUEUED_BYTES_MAX};
use proffer_http::internal::stream_queue::{Outbox, QueueLimits, SendError, Sent};

/// The heartbeat interval, which is independent of other events.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(8);

/// The minimum time between two warnings about the rejected calls of one subscription.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the queue limits of one scheduler.
pub(super) fn limits(general: QueueLimits) -> QueueLimits {
    QueueLimits {
        bytes: general.bytes.min(QUEUED_BYTES_MAX),
        ..general
    }
}

/// The open subscriptions, by stream id.
#[derive(Debug, Clone, Default)]
pub(super) struct Subscriptions(Arc<Mutex<HashMap<String, OpenSubscription>>>);

#[derive(Debug)]
struct OpenSubscription {
    formats: ResourceFormats,
    framework_name: String,
    last_warning: Option<Instant>,
}

impl Subscriptions {
    pub(super) fn put(&self, stream_id: &str, framework_name: String, formats: ResourceFormats) {
        let subscription = OpenSubscription {
            formats,
            framework_name,
            last_warning: None,
        };
        self.0.lock().insert(stream_id.to_owned(), subscription);
    }

    /// Returns the name of the subscription's framework, unless a warning about it was logged recently.
    pub(super) fn claim_warning(&self, stream_id: &str, now: Instant) -> Option<String> {
        let mut open = self.0.lock();
        let subscription = open.get_mut(stream_id)?;
        if subscription
            .last_warning
            .is_some_and(|last| now < last + WARNING_INTERVAL)
        {
            return None;
        }
        subscription.last_warning = Some(now);
        Some(subscription.framework_name.clone())
    }

    pub(super) fn remove(&self, stream_id: &str) {
        self.0.lock().remove(stream_id);
    }

    /// Applies a framework's changed capabilities.
    pub(super) fn update(&self, stream_id: &str, info: &FrameworkInfo) {
        if let Some(subscription) = self.0.lock().get(stream_id) {
            subscription.formats.update(info);
        }
    }
}

/// Converts an executor's exit code, or negated signal, to the wait(2) status that Mesos reports. Returns `None` if the
/// executor never started.
fn to_wait_status(status: i32) -> Option<i32> {
    match status {
        -1 => None,
        ..-1 => Some(-status),
        code => Some(code << 8),
    }
}

/// The sending end of a subscription.
#[derive(Debug)]
pub(super) struct Subscription {
    pub(super) outbox: Outbox<EncodedEvent>,
    pub(super) formats: ResourceFormats,
}

impl Subscriber for Subscription {
    fn send(&self, mut event: Box<Event>) -> Result<Sent, SendError> {
        match event.r#type() {
            // This transport sends its own heartbeats.
            event::Type::Heartbeat => {
                return Ok(Sent {
                    waker: None,
                    waiting: 0,
                });
            }
            event::Type::Subscribed => {
                if let Some(subscribed) = &mut event.subscribed {
                    subscribed.heartbeat_interval_seconds = Some(HEARTBEAT.as_secs_f64());
                }
            }
            event::Type::Failure => {
                if let Some(failure) = &mut event.failure {
                    failure.status = failure.status.and_then(to_wait_status);
                }
            }
            _ => self.formats.apply(&mut event),
        }
        self.outbox.send(EncodedEvent::new(&*event))
    }

    fn on_low_watermark(&self, watermark: usize, callback: Box<dyn FnOnce() + Send>) {
        self.outbox.on_low_watermark(watermark, callback);
    }

    fn queue_length(&self) -> usize {
        self.outbox.queue_length()
    }

    fn is_disconnected(&self) -> bool {
        self.outbox.is_reader_dropped()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_rate_limited_for_each_subscription() {
        let (subscriptions, now) = (Subscriptions::default(), Instant::now());
        for name in ["a", "b"] {
            subscriptions.put(name, name.to_owned(), ResourceFormats::of(&FrameworkInfo::default()));
        }
        let claims = [
            ("a", now),
            ("a", now),
            ("b", now),
            ("closed", now),
            ("a", now + WARNING_INTERVAL),
        ];
        let granted = claims.map(|(stream_id, time)| subscriptions.claim_warning(stream_id, time).is_some());
        assert_eq!(granted, [true, false, true, false, true]);
    }

    #[test]
    fn the_end_of_an_executor_is_told_as_by_wait() {
        let told = [0, 1, 137, -9, -15, -1].map(to_wait_status);
        assert_eq!(told, [Some(0), Some(256), Some(137 << 8), Some(9), Some(15), None]);
    }
}
