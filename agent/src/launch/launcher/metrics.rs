//! Metrics of launch latency and failures.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use proffer_http::metrics::Histogram;

use crate::spec::ContainerId;

/// In seconds. A launch takes a few milliseconds if nothing is fetched.
const BOUNDS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0];

#[derive(Debug)]
pub(crate) struct LaunchMetrics {
    /// The time from the request until the program ran.
    pub(crate) times: Histogram,
    failures: AtomicU64,
    begun: Mutex<HashMap<ContainerId, Instant>>,
}

impl Default for LaunchMetrics {
    fn default() -> Self {
        Self {
            times: Histogram::new(BOUNDS),
            failures: AtomicU64::default(),
            begun: Mutex::default(),
        }
    }
}

impl LaunchMetrics {
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub(crate) fn begin(&self, container: &ContainerId) {
        let mut begun = self.begun.lock();
        begun.insert(container.clone(), Instant::now());
    }

    pub(crate) fn end(&self, container: &ContainerId, runs: bool) {
        let begun = self.begun.lock().remove(container);
        match (begun, runs) {
            (Some(begun), true) => self.times.observe(begun.elapsed()),
            (Some(_), false) => drop(self.failures.fetch_add(1, Ordering::Relaxed)),
            (None, _) => {}
        }
    }
}
