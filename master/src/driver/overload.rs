//! Detection of overload in the tokio runtime that serves the master's network connections (the transport).
//!
//! When ten thousand agents register at once, messages from other masters queue behind the agents' messages. The leader
//! must not mistake the delay for a failure of those masters. So the master's event loop spawns a trivial Tokio task
//! (the marker task) on the runtime, and skips raft ticks until the marker has run. The skipping is bounded: a master
//! whose runtime hangs must lose its leadership.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime::Handle;

/// The maximum number of consecutive skipped ticks.
const SKIPPED_MAX: u32 = 10;

#[derive(Debug)]
pub(super) struct OverloadDetector {
    /// `None` without a transport.
    runtime: Option<Handle>,
    has_run: Arc<AtomicBool>,
    skipped: u32,
}

impl OverloadDetector {
    /// Creates a detector for the current runtime, if there is one.
    pub(super) fn for_current_runtime() -> Self {
        Self {
            runtime: Handle::try_current().ok(),
            has_run: Arc::new(AtomicBool::new(true)),
            skipped: 0,
        }
    }

    /// Called on each tick. Returns true if the last marker task has run or too many ticks were skipped, and then
    /// spawns the next.
    pub(super) fn allows_tick(&mut self) -> bool {
        let Some(runtime) = &self.runtime else { return true };
        if !self.has_run.load(Ordering::Relaxed) && self.skipped < SKIPPED_MAX {
            self.skipped += 1;
            return false;
        }
        self.skipped = 0;
        let has_run = Arc::new(AtomicBool::new(false));
        self.has_run = has_run.clone();
        runtime.spawn(async move { has_run.store(true, Ordering::Relaxed) });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ticks_are_skipped_up_to_a_limit_until_the_marker_task_runs() {
        let mut overload = OverloadDetector::for_current_runtime();
        assert!(overload.allows_tick());
        for _ in 0..2 {
            for _ in 0..SKIPPED_MAX {
                assert!(!overload.allows_tick());
            }
            assert!(overload.allows_tick());
        }
        tokio::task::yield_now().await;
        assert!(overload.allows_tick() && !overload.allows_tick());
    }

    #[test]
    fn no_tick_is_skipped_without_a_runtime() {
        let mut overload = OverloadDetector::for_current_runtime();
        assert!(overload.allows_tick() && overload.allows_tick());
    }
}
