//! The row numbers of a generated batch, and pseudo-random numbers that are deterministic for each row number.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array};
use proffer_units::random::{SplitMix64, splitmix};

/// The global numbers of the rows `index..index + count` of one split, a partition of the generator. Row `i` of the
/// split has the number `split + i * splits`.
#[derive(Debug, Clone)]
pub(super) struct RowNumbers {
    pub(super) index: u64,
    pub(super) count: usize,
    first: u64,
    step: u64,
}

impl RowNumbers {
    pub(super) fn new(index: u64, count: usize, split: u64, splits: u64) -> RowNumbers {
        RowNumbers {
            index,
            count,
            first: split.wrapping_add(index.wrapping_mul(splits)),
            step: splits,
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = u64> + use<> {
        let (first, step) = (self.first, self.step);
        (0..self.count as u64).map(move |offset| first.wrapping_add(offset.wrapping_mul(step)))
    }

    /// The column `emitted`: the current time in nanoseconds of the monotonic clock, repeated for each row.
    pub(super) fn emitted(&self) -> ArrayRef {
        Arc::new(Int64Array::from(vec![crate::platform::monotonic_ns(); self.count]))
    }
}

/// Fast modulo for a run-time divisor, by multiplication with its reciprocal.
#[derive(Debug, Clone, Copy)]
pub(super) struct Modulus {
    divisor: u64,
    reciprocal: u64,
}

impl Modulus {
    /// `divisor` must not be 0.
    pub(super) fn new(divisor: u64) -> Modulus {
        Modulus {
            divisor,
            reciprocal: u64::MAX / divisor,
        }
    }

    /// Computes `value % divisor`. The estimated quotient is at most one too small, because the reciprocal is rounded
    /// down by less than one.
    pub(super) fn remainder(self, value: u64) -> u64 {
        let quotient = ((u128::from(value) * u128::from(self.reciprocal)) >> 64) as u64;
        let rest = value.wrapping_sub(quotient.wrapping_mul(self.divisor));
        match rest >= self.divisor {
            true => rest - self.divisor,
            false => rest,
        }
    }
}

/// A pseudo-random generator, seeded for one row.
#[derive(Debug)]
pub(super) struct RowRng(SplitMix64);

impl RowRng {
    /// Seeds the generator for row `number`. `salt` selects an independent sequence.
    pub(super) fn new(number: u64, salt: u64) -> RowRng {
        let mut random = SplitMix64::new(splitmix(number ^ salt.rotate_left(32)));
        // Released versions skip the first number, and generated rows must not change.
        random.next_u64();
        RowRng(random)
    }

    pub(super) fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `end`, which must not be 0.
    pub(super) fn next_below(&mut self, end: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(end)) >> 64) as u64
    }

    /// A number in [0, 1).
    pub(super) fn next_f64(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_modulus_is_the_remainder(value: u64, divisor in 1..=u64::MAX) {
            prop_assert_eq!(Modulus::new(divisor).remainder(value), value % divisor);
        }

        #[test]
        fn a_small_modulus_is_the_remainder(value: u64, divisor in 1..=100_000_u64) {
            prop_assert_eq!(Modulus::new(divisor).remainder(value), value % divisor);
        }
    }
}
