//! Percent-encoding (RFC 3986, section 2.1).

/// Encodes a value for a query or a form.
pub(crate) fn encode(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~' | b'/' | b':');
    text.bytes()
        .map(|byte| match plain(byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        })
        .collect()
}

/// Decodes a part of a URL. A `%` without two hexadecimal digits stands for itself, as in curl.
pub(super) fn decode(text: &str) -> Vec<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let (mut decoded, mut rest) = (Vec::new(), text.as_bytes());
    while let [first, after @ ..] = rest {
        if let (b'%', [high, low, after @ ..]) = (first, after)
            && let (Some(high), Some(low)) = (digit(high), digit(low))
        {
            decoded.push((high * 16 + low) as u8);
            rest = after;
        } else {
            decoded.push(*first);
            rest = after;
        }
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_reverses_encoding_and_keeps_a_stray_percent_sign() {
        let all: String = ('\0'..='\u{17f}').collect();
        assert_eq!(decode(&encode(&all)), all.as_bytes());
        assert_eq!(decode("%4%40%zz%"), b"%4@%zz%");
    }
}
