//! Pages change once a second, all at the same moment. So their readers share what is read and written, and none gets it a second late.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);

/// One of these seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn(u64);

impl Turn {
    pub(super) fn now() -> Self {
        Self(FIRST.elapsed().as_secs())
    }

    /// Waits until the next one has begun.
    pub(super) async fn over(self) {
        sleep_until(*FIRST + Duration::from_secs(self.0 + 1)).await;
    }
}
