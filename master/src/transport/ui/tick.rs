//! The one-second tick of the web UI. All live pages update on the same tick, so they can share one snapshot of the
//! cluster and one rendering without waiting for each other.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The sequence number of a tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tick(u64);

impl Tick {
    pub(super) fn now() -> Self {
        Self(START.elapsed().as_secs())
    }

    /// Waits until the next tick starts.
    pub(super) async fn wait_for_next(self) {
        sleep_until(*START + Duration::from_secs(self.0 + 1)).await;
    }
}
