//! Conversion of counters to rates, and aggregation over workers.

use std::time::{Duration, Instant};

use proffer_stream_engine::dataflow::OperatorMetrics;
use proffer_units::unix_time;

use crate::report::Vertex;

/// Computes the rates of one worker.
#[derive(Debug)]
pub(super) struct RateMeter {
    at: Instant,
    previous: Vec<OperatorMetrics>,
}

impl RateMeter {
    pub(super) fn new(now: Instant) -> RateMeter {
        RateMeter {
            at: now,
            previous: Vec::new(),
        }
    }

    /// Returns the metrics of each vertex (source, operator or sink), with rates since the last call.
    pub(super) fn sample(&mut self, now: Instant, metrics: Vec<(String, OperatorMetrics)>) -> Vec<Vertex> {
        let since = now.saturating_duration_since(self.at).max(Duration::from_micros(1));
        self.at = now;
        self.previous.resize(metrics.len(), OperatorMetrics::default());
        let vertex = |((name, current), previous): ((String, OperatorMetrics), &OperatorMetrics)| {
            let per_s = |current: u64, previous: u64| current.saturating_sub(previous) as f64 / since.as_secs_f64();
            let share = |current: u64, previous: u64| (per_s(current, previous) / 1e6).min(1.0);
            Vertex {
                name,
                rows_in: current.rows_in,
                rows_out: current.rows_out,
                bytes_in: current.bytes_in,
                rejected: current.rejected,
                late: current.late,
                rows_in_per_s: per_s(current.rows_in, previous.rows_in),
                rows_out_per_s: per_s(current.rows_out, previous.rows_out),
                bytes_in_per_s: per_s(current.bytes_in, previous.bytes_in),
                busy: share(current.busy_us, previous.busy_us),
                held_back: share(current.held_back_us, previous.held_back_us),
                state_bytes: current.state_bytes,
                watermark_ms: current.watermark_ms,
                lag_ms: None,
                inputs: Vec::new(),
            }
        };
        let current: Vec<_> = metrics.iter().map(|(_, metrics)| *metrics).collect();
        let vertices = metrics.into_iter().zip(&self.previous).map(vertex).collect();
        self.previous = current;
        vertices
    }
}

/// Sums the metrics of all workers, which have the same vertices in the same order.
pub(super) fn sum<'a>(workers: impl Iterator<Item = &'a [Vertex]>, now_ms: i64) -> Vec<Vertex> {
    let mut sums: Vec<Vertex> = Vec::new();
    let mut count = 0.0;
    for vertices in workers.filter(|vertices| !vertices.is_empty()) {
        count += 1.0;
        if sums.is_empty() {
            sums = vertices.to_vec();
            continue;
        }
        sums.iter_mut().zip(vertices).for_each(|(sum, vertex)| add(sum, vertex));
    }
    for sum in &mut sums {
        sum.busy /= count;
        sum.held_back /= count;
        sum.lag_ms = sum.watermark_ms.map(|watermark| now_ms.saturating_sub(watermark));
    }
    sums
}

fn add(sum: &mut Vertex, vertex: &Vertex) {
    sum.rows_in += vertex.rows_in;
    sum.rows_out += vertex.rows_out;
    sum.bytes_in += vertex.bytes_in;
    sum.rejected += vertex.rejected;
    sum.late += vertex.late;
    sum.rows_in_per_s += vertex.rows_in_per_s;
    sum.rows_out_per_s += vertex.rows_out_per_s;
    sum.bytes_in_per_s += vertex.bytes_in_per_s;
    sum.busy += vertex.busy;
    sum.held_back += vertex.held_back;
    sum.state_bytes += vertex.state_bytes;
    sum.watermark_ms = sum.watermark_ms.into_iter().chain(vertex.watermark_ms).min();
}

pub(super) fn now_ms() -> u64 {
    u64::try_from(unix_time::now().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_last_interval_and_totals_cover_all_workers() {
        let begun = Instant::now();
        let metrics = |rows_in, busy_us, watermark_ms| {
            let metrics = OperatorMetrics {
                rows_in,
                busy_us,
                watermark_ms,
                ..OperatorMetrics::default()
            };
            vec![("bids".to_owned(), metrics)]
        };
        let mut gauge = RateMeter::new(begun);
        gauge.sample(begun + Duration::from_secs(1), metrics(100, 0, None));
        let one = gauge.sample(begun + Duration::from_secs(3), metrics(700, 1_000_000, Some(40)));
        let two = RateMeter::new(begun).sample(begun + Duration::from_secs(1), metrics(50, 0, Some(30)));
        let sums = sum([&one[..], &two, &[]].into_iter(), 100);
        let sum = &sums[0];
        assert_eq!((sum.rows_in, sum.rows_in_per_s, sum.busy), (750, 350.0, 0.25));
        assert_eq!((sum.watermark_ms, sum.lag_ms), (Some(30), Some(70)));
    }
}
