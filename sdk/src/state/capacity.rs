//! The size limit that a shared scheduler divides among the teams whose records it stores.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proffer_proto::internal::shares::CAPACITY_KEY;

use super::{State, StateError};

/// The capacity until the masters have reported one. Masters of version 0.1.2 never do, and this is their default limit.
const DEFAULT_BYTES: u64 = 128 << 20;
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The interval after the masters have rejected the request.
const REJECTED_INTERVAL: Duration = Duration::from_secs(60);

/// The capacity of a namespace: the masters' size limit, reduced by the content of all other namespaces. Get one from
/// [`State::capacity`]. Cheap to clone.
///
/// A scheduler that fills at most seven eighths of it on behalf of its users leaves the masters' reserve free.
#[derive(Debug, Clone)]
pub struct Capacity(Arc<AtomicU64>);

impl Capacity {
    /// Creates a capacity that never changes.
    pub fn fixed(bytes: u64) -> Self {
        Self(Arc::new(AtomicU64::new(bytes)))
    }

    /// Returns the latest known capacity. An entry counts as its namespace, key and value, plus 64 bytes.
    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Default for Capacity {
    fn default() -> Self {
        Self::fixed(DEFAULT_BYTES)
    }
}

impl State {
    /// Reads the capacity of the namespace, and refreshes it every second until its last clone is dropped. If the
    /// masters do not report one, it is 128 MiB.
    pub async fn capacity(&self) -> Capacity {
        let capacity = Capacity::default();
        let mut pause = self.refresh(&capacity.0).await;
        let (state, bytes) = (self.clone(), Arc::downgrade(&capacity.0));
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(pause).await;
                let Some(bytes) = bytes.upgrade() else { return };
                pause = state.refresh(&bytes).await;
            }
        });
        capacity
    }

    /// Updates `bytes`, and returns the time until the next update.
    async fn refresh(&self, bytes: &AtomicU64) -> Duration {
        match self.get(CAPACITY_KEY).await {
            Ok(entry) => {
                let reported = entry.and_then(|entry| std::str::from_utf8(&entry.value).ok()?.parse().ok());
                bytes.store(reported.unwrap_or(DEFAULT_BYTES), Ordering::Relaxed);
                REFRESH_INTERVAL
            }
            Err(StateError::Unavailable(_)) => REFRESH_INTERVAL,
            Err(_) => REJECTED_INTERVAL,
        }
    }
}
