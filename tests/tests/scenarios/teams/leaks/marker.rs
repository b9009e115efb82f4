//! The marker secret, and the search for it in its encodings.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

/// Its base64 has neither `+` nor `/`, so both alphabets give the same text.
pub(super) const MARKER: &str = "Zq7Marker9xKw4Tb";

/// The marker as text, in base64 at each of the three offsets, and as the list of bytes that `Debug` and JSON write.
pub(super) fn encodings() -> Vec<String> {
    let bytes = format!("{:?}", MARKER.as_bytes());
    let bytes = bytes.trim_matches(['[', ']']);
    let mut all = vec![MARKER.to_owned(), bytes.to_owned(), bytes.replace(' ', "")];
    all.extend((0..3).map(|skipped| STANDARD_NO_PAD.encode(&MARKER[skipped..skipped + 12])));
    all
}

/// The text around the first occurrence, if there is one.
pub(super) fn find(text: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(&percent_decoded(text)).into_owned();
    let at = encodings().iter().find_map(|encoding| text.find(encoding))?;
    let around = &text.as_bytes()[at.saturating_sub(160)..text.len().min(at + 60)];
    Some(String::from_utf8_lossy(around).escape_debug().to_string())
}

fn percent_decoded(mut text: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        let digits = rest.get(..2).filter(|_| *first == b'%');
        match digits.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()) {
            Some(byte) => (decoded.push(byte), text = &rest[2..]),
            None => (decoded.push(*first), text = rest),
        };
    }
    decoded
}

#[test]
fn the_marker_is_found_in_each_encoding() {
    let percent: String = MARKER
        .bytes()
        .flat_map(|byte| format!("%{byte:02X}").into_bytes())
        .map(char::from)
        .collect();
    let mut texts = vec![percent, format!("{:?}", MARKER.as_bytes())];
    for prefix in ["", "a", "ab"] {
        texts.push(STANDARD_NO_PAD.encode(format!("{prefix}{MARKER}")));
        texts.push(base64::engine::general_purpose::URL_SAFE.encode(format!("{prefix}{MARKER}")));
    }
    for text in texts {
        assert!(find(format!("100% {text}%").as_bytes()).is_some(), "{text}");
    }
    assert_eq!(find(&MARKER.as_bytes()[..12]), None);
}
