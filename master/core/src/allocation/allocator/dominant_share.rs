//! Dominant shares, for dominant resource fairness (DRF). The role tree divides them by weight and orders roles by the
//! result.

use super::resource_vector::{INLINE_KINDS, ResourceVector};

impl ResourceVector {
    /// Returns the largest fraction of `total` that these amounts take of any resource kind, scaled by 2^32. Kinds that
    /// `total` lacks are ignored.
    pub(super) fn dominant_share(&self, total: &ResourceVector) -> u64 {
        let (mut held, mut of) = (0u64, 1u64);
        let mut larger = |amount: u64, total: u64| {
            // amount / total > held / of, without a division.
            if total > 0 && u128::from(amount) * u128::from(of) > u128::from(held) * u128::from(total) {
                (held, of) = (amount, total);
            }
        };
        for kind in 0..INLINE_KINDS {
            larger(self.inline[kind], total.inline[kind]);
        }
        for (amount, total) in self.overflow.iter().zip(&total.overflow) {
            larger(*amount, *total);
        }
        match held.checked_mul(1 << 32) {
            Some(shifted) => shifted / of,
            None => u64::try_from((u128::from(held) << 32) / u128::from(of)).unwrap_or(u64::MAX),
        }
    }
}
