//! Probes that keep the master's own delays from counting against offer timeouts.
//!
//! The master's state machine measures these timeouts with an offer clock, which advances when a probe arrives. A probe
//! is an empty request that the event loop (the driver) sends to itself. It passes through the network runtime and the
//! schedulers' queue, so it is delayed as much as a scheduler's response.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;

use super::Request;
use super::queues::Sender;

/// Sends one probe at a time.
#[derive(Debug)]
pub(super) struct Prober {
    runtime: Handle,
    /// Weak, because the driver stops when the last handle is dropped.
    requests: Weak<Sender<Request>>,
    in_flight: bool,
}

impl Prober {
    /// Creates a prober on the current runtime, if there is one.
    pub(super) fn new(requests: &Arc<Sender<Request>>) -> Option<Self> {
        Some(Self {
            runtime: Handle::try_current().ok()?,
            requests: Arc::downgrade(requests),
            in_flight: false,
        })
    }

    /// Sends a probe after a pause, unless one is in flight.
    pub(super) fn send_after(&mut self, pause: Duration) {
        if std::mem::replace(&mut self.in_flight, true) {
            return;
        }
        let requests = self.requests.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(pause).await;
            if let Some(requests) = requests.upgrade() {
                // Sending fails only if the driver has stopped, and then no offers are left to time out.
                let _ = Request::Probe.enqueue(&requests).await;
            }
        });
    }

    pub(super) fn arrived(&mut self) {
        self.in_flight = false;
    }
}
