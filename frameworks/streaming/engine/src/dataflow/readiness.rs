//! The evidence that a worker does its job. A worker that merely runs may still fail to restore, read or write.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::split_status::SplitStatus;

/// The readiness of one worker. The dataflow reports its metrics after each change.
#[derive(Debug, Default)]
pub struct Readiness {
    has_published: AtomicBool,
    is_working: AtomicBool,
    pub(super) splits: Mutex<Vec<SplitStatus>>,
}

impl Readiness {
    /// Returns true once the sinks have published a snapshot of this attempt.
    pub fn has_published(&self) -> bool {
        self.has_published.load(Ordering::Relaxed)
    }

    /// Returns true if, in addition, every source has reached its input, and no source or commit is failing.
    pub fn is_working(&self) -> bool {
        self.is_working.load(Ordering::Relaxed)
    }

    /// The splits of the worker's sources, as of its last metrics.
    pub fn splits(&self) -> Vec<SplitStatus> {
        self.splits.lock().clone()
    }

    /// Returns true if this is a change.
    pub(super) fn record_publication(&self, is_working: bool) -> bool {
        let had_published = self.has_published.swap(true, Ordering::Relaxed);
        let was_working = self.is_working.swap(is_working, Ordering::Relaxed);
        !had_published || was_working != is_working
    }
}
