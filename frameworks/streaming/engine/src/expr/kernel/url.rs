//! URLs: their parts (RFC 3986), and the encoding `application/x-www-form-urlencoded`.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::expr::call::library::UrlPart;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'*');

/// Returns a part of an absolute URL, without decoding it.
pub(super) fn part(url: &str, part: UrlPart) -> Option<&str> {
    let (protocol, rest) = url.trim().split_once(':')?;
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "+-.".contains(letter);
    if !protocol.starts_with(|letter: char| letter.is_ascii_alphabetic()) || !protocol.chars().all(is_allowed) {
        return None;
    }
    let (rest, fragment) = split(rest, '#');
    let (authority, file) = match rest.strip_prefix("//") {
        Some(rest) => {
            let (authority, file) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
            (Some(authority), file)
        }
        None => (None, rest),
    };
    match part {
        UrlPart::Protocol => Some(protocol),
        UrlPart::Authority => authority,
        UrlPart::UserInfo => Some(authority?.rsplit_once('@')?.0),
        UrlPart::Host => {
            let address = authority?.rsplit('@').next()?;
            match address.starts_with('[') {
                true => Some(&address[..=address.find(']')?]),
                false => Some(split(address, ':').0),
            }
        }
        UrlPart::File => Some(file),
        UrlPart::Path => Some(split(file, '?').0),
        UrlPart::Query => split(file, '?').1,
        UrlPart::Ref => fragment,
    }
}

fn split(text: &str, delimiter: char) -> (&str, Option<&str>) {
    text.split_once(delimiter)
        .map_or((text, None), |(before, after)| (before, Some(after)))
}

/// Returns the first value of the parameter `name` in a query string, without decoding it.
pub(super) fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = query.split('&');
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

pub(super) fn encode(text: &str, out: &mut String) {
    for (index, word) in text.split(' ').enumerate() {
        out.push_str(if index > 0 { "+" } else { "" });
        out.extend(utf8_percent_encode(word, ESCAPED));
    }
}

/// Appends the decoded text. Returns `None` if a `%` lacks its two hex digits, or the result is not UTF-8.
pub(super) fn decode(text: &str, out: &mut String) -> Option<()> {
    let is_escape = |rest: &str| rest.len() >= 2 && rest.as_bytes()[..2].iter().all(u8::is_ascii_hexdigit);
    text.split('%').skip(1).all(is_escape).then_some(())?;
    out.push_str(&percent_decode_str(&text.replace('+', " ")).decode_utf8().ok()?);
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn decoding_reverses_encoding(text in ".*") {
            let (mut encoded, mut decoded) = (String::new(), String::new());
            encode(&text, &mut encoded);
            prop_assert_eq!(decode(&encoded, &mut decoded), Some(()));
            prop_assert_eq!(decoded, text);
        }

        #[test]
        fn the_parts_make_up_the_url(url in "a:[/?#@:%\\[\\]é1]{0,12}") {
            let with = |prefix: &str, wanted| part(&url, wanted).map(|found| format!("{prefix}{found}")).unwrap_or_default();
            let parts = [("//", UrlPart::Authority), ("", UrlPart::Path), ("?", UrlPart::Query), ("#", UrlPart::Ref)];
            prop_assert_eq!(&parts.map(|(prefix, wanted)| with(prefix, wanted)).concat(), &url[2..]);
            prop_assert!(with("", UrlPart::Authority).contains(&with("", UrlPart::Host)));
        }
    }
}
