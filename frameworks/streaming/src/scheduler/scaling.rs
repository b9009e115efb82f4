//! Autoscaling: chooses the number of workers from their utilization and the watermark lag.
//!
//! A job scales up after a few seconds of high utilization, and scales down after a minute in which one worker fewer
//! would have sufficed. Each change is followed by a cooldown.

use super::record::Millis;
use crate::report::Status;

/// The utilization above which a job scales up.
const HIGH_UTILIZATION: f64 = 0.8;
/// The target utilization.
const TARGET_UTILIZATION: f64 = 0.6;
/// A job scales down if one worker fewer would stay below this utilization.
const LOW_UTILIZATION: f64 = 0.5;
/// The time for which the utilization must stay high before a scale-up, or low before a scale-down.
const SCALE_UP_DELAY_MS: Millis = 5_000;
const SCALE_DOWN_DELAY_MS: Millis = 60_000;
/// The time after a job's start or restart in which it is not rescaled.
const COOLDOWN_MS: Millis = 30_000;
/// A job with a larger watermark lag does not scale down.
const LAG_MAX_MS: i64 = 10_000;

/// The autoscaler of one job.
#[derive(Debug, Default)]
pub struct Scaler {
    attempt: u64,
    started_at: Millis,
    high_since: Option<Millis>,
    low_since: Option<Millis>,
}

impl Scaler {
    /// Returns the number of workers to rescale to, or `None` to keep the current number.
    pub fn decide(
        &mut self,
        now: Millis,
        status: &Status,
        workers: usize,
        (min_workers, max_workers): (usize, usize),
    ) -> Option<usize> {
        if self.attempt != status.attempt {
            *self = Self {
                attempt: status.attempt,
                started_at: now,
                ..Self::default()
            };
        }
        if min_workers == max_workers || now - self.started_at < COOLDOWN_MS {
            return None;
        }
        // Each vertex (operator) reports its fraction of the workers' time, so the sum is the workers' utilization.
        let busy: f64 = status.vertices.iter().map(|vertex| vertex.busy).sum::<f64>().min(1.0);
        let lags = status.vertices.iter().filter_map(|vertex| vertex.lag_ms);
        let is_behind = lags.max().is_some_and(|lag| lag > LAG_MAX_MS);
        let needed = busy * workers as f64;
        let too_few = busy > HIGH_UTILIZATION && workers < max_workers;
        let too_many = workers > min_workers && needed / (workers - 1) as f64 <= LOW_UTILIZATION && !is_behind;
        self.high_since = too_few.then(|| self.high_since.unwrap_or(now));
        self.low_since = too_many.then(|| self.low_since.unwrap_or(now));
        let scales_up = self.high_since.is_some_and(|since| now - since >= SCALE_UP_DELAY_MS);
        let scales_down = self.low_since.is_some_and(|since| now - since >= SCALE_DOWN_DELAY_MS);
        let ideal = (needed / TARGET_UTILIZATION).ceil() as usize;
        match (scales_up, scales_down) {
            // The workers are saturated and falling behind, so their utilization understates the load. Double their
            // number.
            (true, _) if is_behind => Some((workers * 2).clamp(workers + 1, max_workers)),
            (true, _) => Some(ideal.clamp(workers + 1, max_workers)),
            (false, true) => Some(ideal.clamp(min_workers, workers - 1)),
            (false, false) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Phase, Vertex};

    fn status(busy: f64, lag_ms: i64) -> Status {
        let vertex = Vertex {
            busy: busy / 2.0,
            lag_ms: Some(lag_ms),
            ..Vertex::default()
        };
        Status {
            job: "job".to_owned(),
            attempt: 1,
            index: 0,
            phase: Phase::Running,
            workers: 4,
            alive: 4,
            epoch: 1,
            committed: 0,
            committed_age_ms: 0,
            snapshot: None,
            savepoints: Vec::new(),
            vertices: vec![vertex.clone(), vertex],
            troubles: Vec::new(),
            memory_bytes: 0,
        }
    }

    /// The time and result of the first decision under a constant load.
    fn decided(busy: f64, lag_ms: i64) -> Option<(Millis, usize)> {
        let mut scaler = Scaler::default();
        let seconds = (0..300).map(|second| second * 1_000);
        seconds
            .filter_map(|now| Some((now, scaler.decide(now, &status(busy, lag_ms), 4, (1, 16))?)))
            .next()
    }

    #[test]
    fn a_job_scales_up_quickly_and_down_slowly_within_its_bounds() {
        assert_eq!(decided(0.9, 0), Some((35_000, 6)));
        assert_eq!(decided(0.9, 60_000), Some((35_000, 8)), "it has to catch up");
        assert_eq!(decided(0.7, 0), None);
        assert_eq!(decided(0.5, 0), None, "three would be too busy");
        assert_eq!(decided(0.2, 0), Some((90_000, 2)));
        assert_eq!(decided(0.2, 60_000), None, "it is behind");
        assert_eq!(Scaler::default().decide(0, &status(1.0, 0), 4, (4, 4)), None);
    }

    #[test]
    fn a_break_in_the_load_resets_the_delay() {
        let mut scaler = Scaler::default();
        for second in 0..120 {
            let busy = if second % 4 == 0 { 0.7 } else { 0.95 };
            assert_eq!(scaler.decide(second * 1_000, &status(busy, 0), 4, (1, 16)), None);
        }
    }
}
