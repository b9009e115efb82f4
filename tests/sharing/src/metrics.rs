//! The metrics of a schedule.

use crate::scenario::Job;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Metrics {
    /// The used fraction of the CPUs, from the first submission to the last finish.
    pub utilisation: f64,
    pub wait_mean_ms: f64,
    pub wait_p95_ms: f64,
    /// The longest wait of the jobs that are more than half as wide as the widest.
    pub widest_wait_max_ms: f64,
}

/// The metrics of one schedule, divided by those of another.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Ratios {
    pub utilisation: f64,
    pub wait_mean: f64,
    pub wait_p95: f64,
    pub widest_wait_max: f64,
}

impl Metrics {
    /// Computes the metrics of at least one job, given the start of each.
    pub fn new(jobs: &[Job], starts: &[u64], capacity: u32) -> Self {
        let started = || jobs.iter().zip(starts);
        let wait = |(job, start): (&Job, &u64)| start.saturating_sub(job.submit_ms) as f64;
        let first = jobs.iter().map(|job| job.submit_ms).min().expect("a job");
        let last = started().map(|(job, start)| start + job.run_ms).max().expect("a job");
        let work: f64 = jobs.iter().map(|job| f64::from(job.width()) * job.run_ms as f64).sum();
        let mut waits: Vec<f64> = started().map(wait).collect();
        waits.sort_by(f64::total_cmp);
        let width_max = jobs.iter().map(Job::width).max().expect("a job");
        let widest = started().filter(|(job, _)| job.width() * 2 > width_max);
        Metrics {
            utilisation: work / f64::from(capacity) / (last - first) as f64,
            wait_mean_ms: waits.iter().sum::<f64>() / waits.len() as f64,
            wait_p95_ms: waits[(waits.len() * 95).div_ceil(100) - 1],
            widest_wait_max_ms: widest.map(wait).fold(0.0, f64::max),
        }
    }

    /// Waits count as at least a second, so that the ratios are finite.
    pub fn relative_to(&self, other: &Metrics) -> Ratios {
        let ratio = |own: f64, other: f64| own.max(1000.0) / other.max(1000.0);
        Ratios {
            utilisation: self.utilisation / other.utilisation,
            wait_mean: ratio(self.wait_mean_ms, other.wait_mean_ms),
            wait_p95: ratio(self.wait_p95_ms, other.wait_p95_ms),
            widest_wait_max: ratio(self.widest_wait_max_ms, other.widest_wait_max_ms),
        }
    }
}
