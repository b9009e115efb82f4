//! Dominant shares, for dominant resource fairness (DRF). The role tree divides them by weight and orders roles by the
//! result.

use super::resource_vector::{INLINE_KINDS, ResourceVector};

impl ResourceVector {
    /// Returns the largest fraction of `total` that these amounts take of any resource kind, scaled by 2^32. Kinds that
    /// `total` lacks are ignored.
    pub(crate) fn dominant_share(&self, total: &ResourceVector) -> u64 {
        let (mut max_amount, mut max_total) = (0u64, 1u64);
        let mut update_max = |amount: u64, total: u64| {
            // Tests amount / total > max_amount / max_total without a division.
            if total > 0 && u128::from(amount) * u128::from(max_total) > u128::from(max_amount) * u128::from(total) {
                (max_amount, max_total) = (amount, total);
            }
        };
        for kind in 0..INLINE_KINDS {
            update_max(self.inline[kind], total.inline[kind]);
        }
        for (amount, total) in self.overflow.iter().zip(&total.overflow) {
            update_max(*amount, *total);
        }
        match max_amount.checked_mul(1 << 32) {
            Some(shifted) => shifted / max_total,
            None => u64::try_from((u128::from(max_amount) << 32) / u128::from(max_total)).unwrap_or(u64::MAX),
        }
    }
}
