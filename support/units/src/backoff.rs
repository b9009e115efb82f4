//! Exponential backoff with jitter.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use crate::random::SplitMix64;

/// The delays between the attempts of one operation. The *step* grows exponentially with each attempt, and each delay
/// is a random value between half of the step and the whole step.
#[derive(Debug, Clone)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    factor: f64,
    step: Duration,
    random: SplitMix64,
}

impl Backoff {
    /// Creates a backoff whose step grows by `factor` from `min` to `max`. Equal seeds give equal delays.
    pub fn new(min: Duration, max: Duration, factor: f64, seed: u64) -> Self {
        Self {
            min,
            max,
            factor,
            step: min,
            random: SplitMix64::new(seed),
        }
    }

    /// Creates a backoff with the factor 2 and a random seed.
    pub fn doubling(min: Duration, max: Duration) -> Self {
        Self::new(min, max, 2.0, RandomState::new().hash_one(0))
    }

    /// Restarts from the shortest delay.
    pub fn reset(&mut self) {
        self.step = self.min;
    }

    /// Returns the next delay.
    pub fn next_delay(&mut self) -> Duration {
        let jitter = (self.random.next_u64() >> 32) as f64 / 2_f64.powi(32);
        self.next_delay_with(jitter)
    }

    /// Returns the next delay for a caller with its own random source. `jitter` is in [0, 1).
    pub fn next_delay_with(&mut self, jitter: f64) -> Duration {
        let delay = self.step.mul_f64(0.5 + jitter / 2.0);
        let seconds = exponential(self.step.as_secs_f64(), self.factor, 1, self.max.as_secs_f64());
        self.step = Duration::try_from_secs_f64(seconds).unwrap_or(self.max);
        delay
    }
}

/// Returns `initial` multiplied `exponent` times by `factor`, but at most `max`.
pub fn exponential(initial: f64, factor: f64, exponent: u32, max: f64) -> f64 {
    let growth = factor.powi(i32::try_from(exponent).unwrap_or(i32::MAX));
    // Capped before the multiplication, because zero times infinity is NaN.
    (initial * growth.min(1e12)).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_doubling_backoff_grows_to_its_maximum_and_resets() {
        let mut backoff = Backoff::doubling(Duration::from_millis(50), Duration::from_millis(300));
        for step in [50, 100, 200, 300, 300].map(Duration::from_millis) {
            let delay = backoff.next_delay();
            assert!(step / 2 <= delay && delay <= step, "{delay:?} of {step:?}");
        }
        backoff.reset();
        assert!(backoff.next_delay() <= Duration::from_millis(50));
    }

    #[test]
    fn the_factor_sets_the_growth_and_the_seed_sets_the_jitter() {
        let (min, max) = (Duration::from_millis(50), Duration::from_secs(1));
        let mut backoff = Backoff::new(min, max, 1.5, 7);
        let mut step = min;
        for _ in 0..20 {
            let delay = backoff.next_delay();
            assert!(step / 2 <= delay && delay <= step, "{delay:?} of {step:?}");
            step = (step * 3 / 2).min(max);
        }
        assert_eq!(step, max);
        backoff.reset();
        assert!(backoff.next_delay() <= min);
        let first_delay = |seed| Backoff::new(min, max, 1.5, seed).next_delay();
        assert_eq!(first_delay(1), first_delay(1));
        assert_ne!(first_delay(1), first_delay(2));
    }
}
