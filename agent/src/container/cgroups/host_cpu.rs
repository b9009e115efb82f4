//! The CPU time that the host's other processes leave to the agent's containers.

use std::time::{Duration, Instant};

use super::Unified;

/// The unit of `/proc/stat`, regardless of the kernel's timer frequency.
const TICK_MILLISECONDS: u64 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct HostCpuSample {
    at: Instant,
    cpu_count: usize,
    /// The CPU time of all containers, plus the host's idle time.
    available: Duration,
}

impl HostCpuSample {
    pub(super) fn read(unified: &Unified) -> Option<Self> {
        let stat = std::fs::read_to_string("/proc/stat").ok()?;
        Self::parse(Instant::now(), &stat, unified.cpu_time()?)
    }

    /// Returns the part of the offered CPUs that was available to containers since `earlier`, from 0 to 1. An offer
    /// counts only up to the host's size.
    pub(super) fn availability(self, earlier: Self, offered_cpus: f64) -> f64 {
        let available = self.available.saturating_sub(earlier.available).as_secs_f64();
        let offered = offered_cpus.min(self.cpu_count as f64) * (self.at - earlier.at).as_secs_f64();
        (available / offered).min(1.0)
    }

    /// `stat` begins with `cpu user nice system idle iowait …` for the host, followed by such a line for each CPU.
    fn parse(at: Instant, stat: &str, containers_time: Duration) -> Option<Self> {
        let mut lines = stat.lines().take_while(|line| line.starts_with("cpu"));
        let idle_and_iowait = lines.next()?.split_whitespace().skip(4).take(2);
        let idle_ticks: Option<u64> = idle_and_iowait.map(|ticks| ticks.parse::<u64>().ok()).sum();
        Some(Self {
            at,
            cpu_count: lines.count(),
            available: containers_time + Duration::from_millis(idle_ticks? * TICK_MILLISECONDS),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_processes_count_only_if_they_take_offered_cpus() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let earlier = HostCpuSample::parse(start, "cpu  0 0 0 0 0 0\ncpu0\ncpu1\nintr 1", Duration::ZERO).unwrap();
        let later = HostCpuSample::parse(start + second, "cpu  150 0 0 40 10 0\ncpu0\ncpu1\nintr 2", second).unwrap();
        let availability = [0.0, 1.0, 2.0, 8.0].map(|offered_cpus| later.availability(earlier, offered_cpus));
        assert_eq!(availability, [1.0, 1.0, 0.75, 0.75]);
    }
}
