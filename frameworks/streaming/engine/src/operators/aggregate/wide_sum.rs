//! A sum of 128-bit integers that cannot overflow, so that its result does not depend on the order of rows.

use crate::expr::overflow::OVERFLOWED;

/// The number `high * 2^128 + low`.
#[derive(Debug, Clone, Copy, Default)]
// Without this, alignment would pad the sum and each structure that contains it.
#[repr(C, packed(8))]
pub(super) struct WideSum {
    pub(super) low: i128,
    pub(super) high: i64,
}

impl WideSum {
    #[inline]
    pub(super) fn add(&mut self, other: impl Into<WideSum>) {
        let WideSum { low, high } = other.into();
        let (sum, has_wrapped) = { self.low }.overflowing_add(low);
        let carry = i64::from(has_wrapped) * low.signum() as i64;
        (self.low, self.high) = (sum, self.high.saturating_add(high).saturating_add(carry));
    }

    /// The sum, or [`OVERFLOWED`] if it needs more than 128 bits.
    pub(super) fn value(self) -> i128 {
        if self.high == 0 { self.low } else { OVERFLOWED }
    }
}

impl From<i128> for WideSum {
    fn from(low: i128) -> WideSum {
        WideSum { low, high: 0 }
    }
}
