//! The estimate of a worker's memory need, and the step that causes it.

use std::time::{Duration, Instant};

use crate::diagnostics::MemoryNeed;
use crate::report::Vertex;

/// A peak counts for this long, so that a warning does not come and go with compactions.
const PEAK_LIFETIME: Duration = Duration::from_secs(60);
/// A step is named only if its state is at least this fraction of the need.
const SHARE_DIVISOR: u64 = 50;

#[derive(Debug)]
pub(super) struct MemoryMeter {
    worker: usize,
    started_at: Instant,
    peak: (MemoryNeed, Instant),
    /// For each vertex: the size of its state when it last grew by a hundredth, and when that was.
    highs: Vec<(u64, Instant)>,
}

impl MemoryMeter {
    pub(super) fn new(worker: usize, now: Instant) -> MemoryMeter {
        MemoryMeter {
            worker,
            started_at: now,
            peak: (MemoryNeed::default(), now),
            highs: Vec::new(),
        }
    }

    /// `heap_bytes` is the memory that the kernel cannot reclaim.
    pub(super) fn sample(&mut self, now: Instant, heap_bytes: u64, vertices: &[Vertex]) -> MemoryNeed {
        // State grows by doubling its capacity, and a compaction copies it.
        let state_bytes: u64 = vertices.iter().map(|vertex| vertex.state_bytes).sum();
        let bytes = heap_bytes.max(state_bytes) + state_bytes;
        // The first sample has the restored state, which is no growth.
        let first_samples = vertices.iter().skip(self.highs.len());
        let first_samples = first_samples.map(|vertex| (vertex.state_bytes, self.started_at));
        self.highs.extend(first_samples);
        for (vertex, high) in vertices.iter().zip(&mut self.highs) {
            if vertex.state_bytes > high.0 + high.0 / 100 {
                *high = (vertex.state_bytes, now);
            }
        }
        // Steady growth reaches a new high in the latter half of any period, even if capacities double.
        let halftime = self.started_at + (now - self.started_at) / 2;
        let steps = vertices.iter().zip(&self.highs);
        let steps = steps.filter(|(vertex, _)| vertex.state_bytes > bytes / SHARE_DIVISOR);
        let step = steps
            .map(|(vertex, (_, grew_at))| (*grew_at > halftime, vertex.state_bytes, &vertex.name))
            .max();
        let need = MemoryNeed {
            worker: self.worker,
            bytes,
            vertex: step.map(|(_, _, name)| name.clone()),
            state_bytes: step.map_or(0, |(_, bytes, _)| bytes),
            is_growing: step.is_some_and(|(is_growing, ..)| is_growing),
        };
        if bytes >= self.peak.0.bytes || now >= self.peak.1 + PEAK_LIFETIME {
            self.peak = (need, now);
        }
        self.peak.0.clone()
    }
}

/// A size from `/proc/self/status` in bytes, such as `VmRSS:`; zero if unknown.
pub(super) fn process_bytes(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let size = status.lines().find_map(|line| line.strip_prefix(field));
    let kilobytes = size.and_then(|size| size.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1_024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_step_that_grows_is_named_before_a_larger_one_and_a_peak_expires() {
        let start = Instant::now();
        let mut meter = MemoryMeter::new(1, start);
        let mut sample = |seconds, heap_bytes, sizes: [u64; 2]| {
            let vertex = |(name, state_bytes): (&str, u64)| Vertex {
                name: name.to_owned(),
                state_bytes,
                ..Vertex::default()
            };
            let vertices: Vec<_> = ["table", "counts"].into_iter().zip(sizes).map(vertex).collect();
            let need = meter.sample(start + Duration::from_secs(seconds), heap_bytes, &vertices);
            (need.bytes, need.vertex.unwrap_or_default(), need.is_growing)
        };
        assert_eq!(sample(1, 900, [0, 0]), (900, String::new(), false));
        assert_eq!(sample(2, 900, [800, 0]), (1_700, "table".to_owned(), true));
        assert_eq!(sample(10, 3_000, [800, 200]), (4_000, "counts".to_owned(), true));
        assert_eq!(sample(30, 1_100, [800, 200]), (4_000, "counts".to_owned(), true));
        assert_eq!(sample(70, 1_100, [800, 200]), (2_100, "table".to_owned(), false));
    }
}
