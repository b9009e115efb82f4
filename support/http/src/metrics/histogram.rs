//! A histogram of durations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::Metric;

/// A lock-free histogram of durations.
#[derive(Debug)]
pub struct Histogram {
    /// The upper bounds of the buckets in seconds, ascending.
    bounds: &'static [f64],
    /// One non-cumulative count per bucket, and a last one for `+Inf`.
    counts: Box<[AtomicU64]>,
    nanoseconds: AtomicU64,
}

impl Histogram {
    /// Creates an empty histogram. The bucket bounds are in seconds, ascending.
    pub fn new(bounds: &'static [f64]) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self {
            bounds,
            counts,
            nanoseconds: AtomicU64::new(0),
        }
    }

    /// Records a duration.
    pub fn observe(&self, time: Duration) {
        let seconds = time.as_secs_f64();
        let index = self.bounds.partition_point(|bound| *bound < seconds);
        self.counts[index].fetch_add(1, Ordering::Relaxed);
        let nanoseconds = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    pub(super) fn write(&self, metric: &mut Metric<'_>, labels: &[(&str, &str)]) {
        let mut cumulative_count = 0;
        for (index, count) in self.counts.iter().enumerate() {
            cumulative_count += count.load(Ordering::Relaxed);
            let bound = self.bounds.get(index).map_or_else(|| "+Inf".to_owned(), f64::to_string);
            let labels = [labels, &[("le", bound.as_str())]].concat();
            metric.write_sample("_bucket", &labels, cumulative_count);
        }
        let seconds = Duration::from_nanos(self.nanoseconds.load(Ordering::Relaxed)).as_secs_f64();
        metric.write_sample("_sum", labels, seconds);
        metric.write_sample("_count", labels, cumulative_count);
    }
}
