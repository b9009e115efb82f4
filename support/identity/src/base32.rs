//! Lower-case base32 (RFC 4648) without padding. Tokens use it, because such text can be selected with a double click
//! and read aloud.

use std::sync::LazyLock;

use data_encoding::{Encoding, Specification};

static LOWER_CASE: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = Specification::new();
    specification.symbols.push_str("abcdefghijklmnopqrstuvwxyz234567");
    specification.encoding().expect("the alphabet has 32 distinct symbols")
});

pub(crate) fn encode(bytes: &[u8]) -> String {
    LOWER_CASE.encode(bytes)
}

/// Decodes base32 text. Returns `None` unless the text is exactly what `encode` would produce.
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    LOWER_CASE.decode(text.as_bytes()).ok()
}

/// Returns the encoded length of this many bytes.
pub(crate) const fn length(bytes: usize) -> usize {
    (bytes * 8).div_ceil(5)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn matches_the_rfc_test_vectors() {
        for (plain, text) in [
            ("", ""),
            ("f", "my"),
            ("fo", "mzxq"),
            ("foo", "mzxw6"),
            ("foob", "mzxw6yq"),
            ("fooba", "mzxw6ytb"),
            ("foobar", "mzxw6ytboi"),
        ] {
            assert_eq!(encode(plain.as_bytes()), text);
            assert_eq!(decode(text).as_deref(), Some(plain.as_bytes()));
        }
        for wrong in ["m", "mz1", "MY", "mz", "mzx", "my======"] {
            assert_eq!(decode(wrong), None, "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn bytes_round_trip(bytes: Vec<u8>) {
            prop_assert_eq!(decode(&encode(&bytes)), Some(bytes));
        }

        #[test]
        fn only_the_canonical_encoding_is_accepted(text in "[a-z2-7]{0,24}") {
            if let Some(bytes) = decode(&text) {
                prop_assert_eq!(encode(&bytes), text);
            }
        }
    }
}
