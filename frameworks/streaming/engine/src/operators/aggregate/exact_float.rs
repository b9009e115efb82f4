//! Sums and products of DOUBLEs without rounding.

use crate::state::codec::Reader;

const DIGIT_BITS: i32 = 32;
/// The square of a DOUBLE has no digit beyond this position, in either direction.
const POSITION_MAX: u32 = 80;

/// A binary number of any length: the sum of `digits[i] * 2^(32 * (lowest + i))`. Each digit has its own sign, and the
/// first and the last are not zero, so equal numbers have equal digits.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ExactFloat {
    lowest: i32,
    digits: Vec<i32>,
}

/// Splits a finite number into `mantissa * 2^exponent`.
fn decompose(value: f64) -> (i128, i32) {
    let bits = value.to_bits();
    let (exponent, fraction) = ((bits >> 52 & 0x7ff) as i32, i128::from(bits & ((1 << 52) - 1)));
    let mantissa = fraction | i128::from(exponent > 0) << 52;
    (if value < 0.0 { -mantissa } else { mantissa }, exponent.max(1) - 1_075)
}

/// `value * 2^exponent`, also where the power alone is not a DOUBLE.
pub(super) fn scaled(value: f64, exponent: i32) -> f64 {
    let third = 2_f64.powi(exponent / 3);
    value * 2_f64.powi(exponent % 3) * third * third * third
}

impl ExactFloat {
    /// Adds `sign * value`. The value must be finite.
    pub(super) fn add(&mut self, value: f64, sign: i64) {
        let (mantissa, exponent) = decompose(value);
        self.add_scaled(mantissa * i128::from(sign), exponent);
    }

    /// Adds `sign * value²`. The value must be finite.
    pub(super) fn add_square(&mut self, value: f64, sign: i64) {
        let (mantissa, exponent) = decompose(value);
        self.add_scaled(mantissa * mantissa * i128::from(sign), 2 * exponent);
    }

    /// Adds `factor * other`.
    pub(super) fn add_multiple(&mut self, other: &ExactFloat, factor: i64) {
        for (position, digit) in other.terms() {
            self.add_at(position, digit * i128::from(factor));
        }
        self.trim();
    }

    /// Adds `factor * left * right`.
    pub(super) fn add_product(&mut self, left: &ExactFloat, right: &ExactFloat, factor: i64) {
        for (position, digit) in left.terms() {
            for (other_position, other) in right.terms() {
                self.add_at(position + other_position, digit * other * i128::from(factor));
            }
        }
        self.trim();
    }

    /// The number as `mantissa * 2^exponent`, with the mantissa rounded to the nearest DOUBLE. The exponent is even.
    pub(super) fn rounded(&self) -> (f64, i32) {
        // Three digits have at least 63 bits. The sign of the rest decides ties.
        let (rest, top) = self.digits.split_at(self.digits.len().saturating_sub(3));
        let top = (top.iter().rev()).fold(0, |top, digit| (top << DIGIT_BITS) + i128::from(*digit));
        let sticky = rest
            .iter()
            .rfind(|digit| **digit != 0)
            .map_or(0, |digit| digit.signum());
        let exponent = (self.lowest + rest.len() as i32) * DIGIT_BITS;
        ((top * 4 + i128::from(sticky)) as f64, exponent - 2)
    }

    fn terms(&self) -> impl Iterator<Item = (i32, i128)> {
        (self.lowest..).zip(self.digits.iter().map(|digit| i128::from(*digit)))
    }

    /// Adds `value * 2^exponent`. The value has at most 107 bits.
    fn add_scaled(&mut self, value: i128, exponent: i32) {
        let (position, shift) = (exponent.div_euclid(DIGIT_BITS), exponent.rem_euclid(DIGIT_BITS));
        self.add_at(position, i128::from(value as u32) << shift);
        self.add_at(position + 1, (value >> DIGIT_BITS) << shift);
        self.trim();
    }

    fn add_at(&mut self, mut position: i32, mut carry: i128) {
        while carry != 0 {
            if carry as i32 != 0 {
                let digit = self.digit_mut(position);
                carry += i128::from(*digit);
                *digit = carry as i32;
                carry -= i128::from(*digit);
            }
            carry >>= DIGIT_BITS;
            position += 1;
        }
    }

    fn digit_mut(&mut self, position: i32) -> &mut i32 {
        if self.digits.is_empty() {
            self.lowest = position;
        } else if position < self.lowest {
            self.digits.splice(..0, (position..self.lowest).map(|_| 0));
            self.lowest = position;
        }
        let index = (position - self.lowest) as usize;
        if index >= self.digits.len() {
            self.digits.resize(index + 1, 0);
        }
        &mut self.digits[index]
    }

    fn trim(&mut self) {
        while self.digits.pop_if(|digit| *digit == 0).is_some() {}
        match self.digits.iter().position(|digit| *digit != 0) {
            None => self.lowest = 0,
            Some(0) => {}
            Some(zeros) => {
                self.digits.drain(..zeros);
                self.lowest += zeros as i32;
            }
        }
    }

    /// Writes the lowest position (i8), the number of digits (u8), and the digits (i32).
    pub(super) fn serialize(&self, bytes: &mut Vec<u8>) {
        bytes.extend([self.lowest as u8, self.digits.len() as u8]);
        bytes.extend(self.digits.iter().flat_map(|digit| digit.to_le_bytes()));
    }

    pub(super) fn deserialize(reader: &mut Reader<'_>) -> Option<ExactFloat> {
        let (lowest, count) = (i32::from(reader.u8()? as i8), reader.u8()?);
        let digits = (0..count).map(|_| Some(reader.u32()? as i32)).collect::<Option<_>>()?;
        let is_valid = lowest.unsigned_abs().max((lowest + i32::from(count)).unsigned_abs()) <= POSITION_MAX;
        is_valid.then_some(ExactFloat { lowest, digits })
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.digits.capacity() * size_of::<i32>()
    }
}
