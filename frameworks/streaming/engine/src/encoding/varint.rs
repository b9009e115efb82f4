//! Unsigned variable-length integers (LEB128), as Avro, Protobuf, Thrift and stored state use them.

/// The size of the longest encoding.
pub(crate) const BYTES_MAX: usize = 10;

/// Reads an integer and advances `input`. Returns `None` if it is truncated, or has more than 64 bits.
#[inline]
pub(crate) fn read(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for (index, &byte) in input.iter().take(BYTES_MAX).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 && (index < BYTES_MAX - 1 || byte < 2) {
            *input = &input[index + 1..];
            return Some(value);
        }
    }
    None
}

#[inline]
pub(crate) fn write(mut value: u64, output: &mut Vec<u8>) {
    while value >= 0x80 {
        output.push(value as u8 | 0x80);
        value >>= 7;
    }
    output.push(value as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_have_the_standard_encoding() {
        let largest = [[0xff; 9].as_slice(), &[1]].concat();
        for (value, bytes) in [(0, &[0][..]), (127, &[0x7f]), (300, &[0xac, 2]), (u64::MAX, &largest)] {
            let mut written = Vec::new();
            write(value, &mut written);
            assert_eq!(written, bytes);
            written.push(7);
            let mut input = &written[..];
            assert_eq!((read(&mut input), input), (Some(value), &[7][..]));
        }
    }

    #[test]
    fn truncated_and_overlong_integers_are_rejected() {
        for mut input in [&[][..], &[0x80], &[[0xff; 9].as_slice(), &[2]].concat(), &[0x80; 11]] {
            assert_eq!(read(&mut input), None);
        }
    }
}
