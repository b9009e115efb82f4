//! The binary format of `numeric`. It has four 16-bit fields (the number of digits, the weight of the first digit, the
//! sign and the scale), followed by 16-bit digits in base 10,000.

use bytes::{BufMut as _, BytesMut};

const NEGATIVE: u16 = 0x4000;
const NAN: u16 = 0xc000;
const INFINITY: u16 = 0xd000;
const NEGATIVE_INFINITY: u16 = 0xf000;

/// Appends the number `unscaled` / 10^`scale`.
pub(super) fn encode(unscaled: i128, scale: i8, output: &mut BytesMut) {
    // The decimal point must fall between two base-10,000 digits, so the fraction is padded to a multiple of 4 places.
    let padding = (-i32::from(scale)).rem_euclid(4) as u32;
    let last_weight = (-i32::from(scale)).div_euclid(4);
    let (mut digits, mut count) = ([0_u16; 11], 0);
    let mut rest = unscaled.unsigned_abs();
    while rest > 0 {
        let factor = if count == 0 { 10_u128.pow(padding) } else { 1 };
        digits[count] = (rest % (10_000 / factor) * factor) as u16;
        rest /= 10_000 / factor;
        count += 1;
    }
    output.put_u16(count as u16);
    output.put_i16((last_weight + count as i32 - 1) as i16);
    output.put_u16(if unscaled < 0 { NEGATIVE } else { 0 });
    output.put_u16(scale.max(0) as u16);
    digits[..count].iter().rev().for_each(|digit| output.put_u16(*digit));
}

/// Appends a value as PostgreSQL prints it. Returns `None` if it is malformed.
pub(super) fn write_text(value: &[u8], text: &mut Vec<u8>) -> Option<()> {
    let ([count, weight, sign, scale, digits @ ..], []) = value.as_chunks::<2>() else {
        return None;
    };
    if digits.len() != usize::from(u16::from_be_bytes(*count)) {
        return None;
    }
    let (prefix, is_finite) = match u16::from_be_bytes(*sign) {
        0 => ("", true),
        NEGATIVE => ("-", true),
        NAN => ("NaN", false),
        INFINITY => ("Infinity", false),
        NEGATIVE_INFINITY => ("-Infinity", false),
        _ => return None,
    };
    text.extend_from_slice(prefix.as_bytes());
    if !is_finite {
        return Some(());
    }
    let weight = i32::from(i16::from_be_bytes(*weight));
    let mut is_leading = true;
    // `power` is the power of ten of each decimal digit.
    for power in (-i32::from(u16::from_be_bytes(*scale))..(weight.max(0) + 1) * 4).rev() {
        let index = usize::try_from(weight - power.div_euclid(4)).ok();
        let group = index.and_then(|index| digits.get(index)).copied().unwrap_or_default();
        let digit = u16::from_be_bytes(group) / 10_u16.pow(power.rem_euclid(4) as u32) % 10;
        is_leading &= digit == 0 && power > 0;
        if power == -1 {
            text.push(b'.');
        }
        if !is_leading {
            text.push(b'0' + digit as u8);
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_numeric_is_decoded_as_it_was_encoded(units: i128, shift in 0..128, scale in 0..=38_i8) {
            let (mut binary, mut text, mut expected) = (bytes::BytesMut::new(), Vec::new(), Vec::new());
            super::encode(units >> shift, scale, &mut binary);
            super::write_text(&binary, &mut text).unwrap();
            crate::encoding::text::write_decimal(units >> shift, scale, &mut expected);
            prop_assert_eq!(text, expected);
        }
    }
}
