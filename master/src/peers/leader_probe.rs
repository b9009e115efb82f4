//! Detection of the leader's exit, so that the election need not wait for a timeout.
//!
//! When the leader's stream to this master closes, this master probes the leader's port. Only a refused connection
//! counts as an exit. The exit is reported to the master's event loop as `Event::Down`, after the stream's last
//! message.

use std::sync::Arc;
use std::time::Duration;

use super::{Event, Shared};

const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// The delay after the first probe. It doubles with each probe.
const DELAY_MIN: Duration = Duration::from_millis(2);
/// The probes take about as long as the election timeout, which then takes over.
const PROBES_MAX: u32 = 8;

/// A guard for a member's incoming stream. Dropping it starts the probes, if that member is the leader.
pub(super) struct StreamGuard<'a> {
    pub(super) shared: &'a Shared,
    pub(super) member: u64,
}

impl Drop for StreamGuard<'_> {
    fn drop(&mut self) {
        if *self.shared.leader.borrow() == Some(self.member) {
            self.shared.closed_leader.send_replace(self.member);
        }
    }
}

/// Probes each leader whose stream closes, until dropped.
pub(super) fn run(shared: Arc<Shared>) -> impl Future<Output = ()> {
    let mut closed = shared.closed_leader.subscribe();
    async move {
        while closed.changed().await.is_ok() {
            let member = *closed.borrow_and_update();
            if let Some(address) = shared.address_book.address(member)
                && is_down(&shared, &address).await
            {
                tracing::info!(member, address, "the leader refuses connections");
                shared.emit(Event::Down(member)).await;
            }
        }
    }
}

/// Returns true once a connection is refused. An accepted connection proves nothing, because the kernel closes the
/// sockets of a dying process one by one. Until it closes the listening socket, it still completes handshakes.
async fn is_down(shared: &Shared, address: &str) -> bool {
    for probe in 0..PROBES_MAX {
        if tokio::time::timeout(PROBE_TIMEOUT, shared.dial.is_refused(address)).await == Ok(true) {
            return true;
        }
        tokio::time::sleep(DELAY_MIN * (1 << probe)).await;
    }
    false
}
