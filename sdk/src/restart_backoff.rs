//! Exponential backoff for restarts of failed tasks. It reads no clock and no random source, so a scheduler can stay deterministic.
//!
//! ```
//! use proffer_sdk::restart_backoff::{Jitter, delay_ms};
//!
//! assert_eq!([0, 1, 2, 3, 99].map(|failures| delay_ms(failures, 500, 2.0, 60_000)), [0, 500, 1_000, 2_000, 60_000]);
//! assert!((500..=1_000).contains(&Jitter::new(7).apply(1_000)));
//! ```

use proffer_units::backoff::exponential;
use proffer_units::random::SplitMix64;

/// The delay after consecutive `failures`: `initial_ms` after the first, multiplied by `factor` for each further one, up to `max_ms`.
pub fn delay_ms(failures: u32, initial_ms: u64, factor: f64, max_ms: u64) -> u64 {
    let Some(exponent) = failures.checked_sub(1) else {
        return 0;
    };
    exponential(initial_ms as f64, factor, exponent, max_ms as f64) as u64
}

/// Seeded jitter (SplitMix64), so that tasks that failed together do not restart together.
#[derive(Clone, Debug)]
pub struct Jitter(SplitMix64);

impl Jitter {
    /// Creates a generator. Equal seeds give equal sequences.
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Returns a random delay between half of `delay_ms` and `delay_ms`.
    pub fn apply(&mut self, delay_ms: u64) -> u64 {
        delay_ms - self.next_u64() % (delay_ms / 2 + 1)
    }

    /// Returns the next pseudo-random number.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }
}
