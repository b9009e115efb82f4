//! Metrics of launch latency and failures.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use proffer_http::metrics::Histogram;

use crate::spec::ContainerId;

/// The histogram's bucket bounds, in seconds. A launch takes a few milliseconds if nothing is fetched.
const DURATION_BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0];

#[derive(Debug)]
pub(crate) struct LaunchMetrics {
    /// The time from the launch request until the task's program started.
    pub(crate) durations: Histogram,
    failures: AtomicU64,
    started: Mutex<HashMap<ContainerId, Instant>>,
}

impl Default for LaunchMetrics {
    fn default() -> Self {
        Self {
            durations: Histogram::new(DURATION_BUCKETS),
            failures: AtomicU64::default(),
            started: Mutex::default(),
        }
    }
}

impl LaunchMetrics {
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(crate) fn record_start(&self, container: &ContainerId) {
        let mut started = self.started.lock();
        started.insert(container.clone(), Instant::now());
    }

    pub(crate) fn record_result(&self, container: &ContainerId, succeeded: bool) {
        let started = self.started.lock().remove(container);
        match (started, succeeded) {
            (Some(started), true) => self.durations.observe(started.elapsed()),
            (Some(_), false) => drop(self.failures.fetch_add(1, Ordering::Relaxed)),
            (None, _) => {}
        }
    }
}
