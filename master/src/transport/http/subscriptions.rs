//! Open subscriptions: what waits for their schedulers, and in which form.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_proto::v1::FrameworkInfo;
use proffer_proto::v1::scheduler::{Event, event};

use super::older::Forms;
use crate::driver::Subscriber;
use crate::encoded_event::{EncodedEvent, WAITING_BYTES_MAX};
use crate::stream_queue::{Bounds, Gone, Outbox, Sent};

/// How often a scheduler hears that the master is there. It does not depend on other events.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(8);

/// How much may wait for one scheduler.
pub(super) fn bounds(general: Bounds) -> Bounds {
    Bounds {
        bytes: general.bytes.min(WAITING_BYTES_MAX),
        ..general
    }
}

/// The open subscriptions, by their stream ids.
#[derive(Debug, Clone, Default)]
pub(super) struct Subscriptions(Arc<Mutex<HashMap<String, Forms>>>);

impl Subscriptions {
    pub(super) fn put(&self, stream_id: &str, forms: Forms) {
        self.with(|open| open.insert(stream_id.to_owned(), forms));
    }

    pub(super) fn remove(&self, stream_id: &str) {
        self.with(|open| open.remove(stream_id));
    }

    /// A framework describes itself anew.
    pub(super) fn update(&self, stream_id: &str, info: &FrameworkInfo) {
        if let Some(forms) = self.with(|open| open.get(stream_id).cloned()) {
            forms.update(info);
        }
    }

    fn with<T>(&self, act: impl FnOnce(&mut HashMap<String, Forms>) -> T) -> T {
        act(&mut self.0.lock())
    }
}

/// How an executor ended, in the form of wait(2), which Mesos hands on: from its exit code, or minus the signal that ended it. Nothing
/// where it was never started.
fn as_wait_tells(status: i32) -> Option<i32> {
    match status {
        -1 => None,
        ..-1 => Some(-status),
        code => Some(code << 8),
    }
}

/// The driver's end of a subscription.
#[derive(Debug)]
pub(super) struct Subscription {
    pub(super) outbox: Outbox<EncodedEvent>,
    pub(super) forms: Forms,
}

impl Subscriber for Subscription {
    fn send(&self, mut event: Box<Event>) -> Result<Sent, Gone> {
        match event.r#type() {
            // This transport has its own.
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
                    failure.status = failure.status.and_then(as_wait_tells);
                }
            }
            _ => self.forms.apply(&mut event),
        }
        self.outbox.send(EncodedEvent::new(&*event))
    }

    fn when_low(&self, low: usize, then: Box<dyn FnOnce() + Send>) {
        self.outbox.when_low(low, then);
    }

    fn waiting(&self) -> usize {
        self.outbox.waiting()
    }

    fn has_left(&self) -> bool {
        self.outbox.reader_left()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_an_executor_is_told_as_by_wait() {
        let told = [0, 1, 137, -9, -15, -1].map(as_wait_tells);
        assert_eq!(told, [Some(0), Some(256), Some(137 << 8), Some(9), Some(15), None]);
    }
}
