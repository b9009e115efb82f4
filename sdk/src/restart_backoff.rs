//! Exponential backoff for restarts of failed tasks. It reads no clock and no random source, so a scheduler can stay deterministic.
//!
//! ```
//! use proffer_sdk::restart_backoff::{Jitter, delay_ms};
//!
//! assert_eq!([0, 1, 2, 3, 99].map(|failures| delay_ms(failures, 500, 2.0, 60_000)), [0, 500, 1_000, 2_000, 60_000]);
//! assert!((500..=1_000).contains(&Jitter::new(7).apply(1_000)));
//! ```

/// The delay after consecutive `failures`: `initial_ms` after the first, multiplied by `factor` for each further one, up to `max_ms`.
pub fn delay_ms(failures: u32, initial_ms: u64, factor: f64, max_ms: u64) -> u64 {
    let Some(exponent) = failures.checked_sub(1) else {
        return 0;
    };
    let growth = factor.powi(i32::try_from(exponent).unwrap_or(i32::MAX));
    // Capped before the multiplication, because zero times infinity is NaN.
    (initial_ms as f64 * growth.min(1e12)).min(max_ms as f64) as u64
}

/// Seeded jitter (SplitMix64), so that tasks that failed together do not restart together.
#[derive(Clone, Debug)]
pub struct Jitter {
    state: u64,
}

impl Jitter {
    /// Creates a generator. Equal seeds give equal sequences.
    pub fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// Returns a random delay between half of `delay_ms` and `delay_ms`.
    pub fn apply(&mut self, delay_ms: u64) -> u64 {
        delay_ms - self.next_u64() % (delay_ms / 2 + 1)
    }

    /// Returns the next pseudo-random number.
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}
