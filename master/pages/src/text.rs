//! Formatting and escaping of numbers, times and names, for the web UI and `proffer status`.

use std::time::Duration;

use proffer_units::calendar::{Date, DateTime};
pub use proffer_units::{
    format_bytes as bytes, format_count as count, format_mebibytes as mebibytes, format_thousandths as amount,
};
use proffer_units::{format_duration, format_timestamp};

/// Longer names are truncated in the middle.
const NAME_CHARS_MAX: usize = 120;

/// Formats a count with its noun, such as `1 task` or `2 tasks`.
pub fn pluralize(number: u64, noun: &str) -> String {
    match number {
        1 => format!("1 {noun}"),
        _ => format!("{} {noun}s", count(number)),
    }
}

/// Returns `part / total` in thousandths, or 0 if `total` is 0.
pub fn share(part: u64, total: u64) -> u64 {
    match total {
        0 => 0,
        _ => u64::try_from(u128::from(part) * 1000 / u128::from(total)).unwrap_or(u64::MAX),
    }
}

/// Formats thousandths as a percentage, such as `31.4`.
pub fn percent(thousandths: u64) -> String {
    format!("{}.{}", thousandths / 10, thousandths % 10)
}

/// Formats a duration given in milliseconds, such as `4 min 12 s`. Negative durations become zero.
pub fn duration(millis: i64) -> String {
    format_duration(Duration::from_millis(millis.try_into().unwrap_or(0)))
}

fn date_time(millis: i64) -> DateTime {
    DateTime::from_unix_seconds(millis.div_euclid(1000))
}

/// Formats a time, with the date unless it is today: `14:02:11` or `21 Dec 14:02`.
pub fn clock(millis: i64, now: i64) -> String {
    const MONTHS: [&str; 12] = [
        "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
    ];
    let (time, today) = (date_time(millis), date_time(now));
    let Date { year, month, day } = time.date;
    let DateTime {
        hour, minute, second, ..
    } = time;
    let month = MONTHS[month as usize - 1];
    if time.date == today.date {
        format!("{hour:02}:{minute:02}:{second:02}")
    } else if year == today.date.year {
        format!("{day} {month} {hour:02}:{minute:02}")
    } else {
        format!("{day} {month} {year}")
    }
}

/// Like [`clock`], without seconds.
pub fn short_clock(millis: i64, now: i64) -> String {
    let text = clock(millis, now);
    match text.len() {
        8 if text.is_ascii() && text.as_bytes()[2] == b':' => text[..5].to_owned(),
        _ => text,
    }
}

/// Formats a full UTC timestamp, such as `2026-03-01 12:30:05 UTC`.
pub fn timestamp(millis: i64) -> String {
    format_timestamp(millis.div_euclid(1000))
        .replace('T', " ")
        .replace('Z', " UTC")
}

/// Sanitizes user text for one line: control and bidirectional characters are replaced with visible symbols.
pub fn plain(text: &str) -> String {
    text.chars()
        .map(|character| visible(character).unwrap_or(character))
        .collect()
}

/// Returns the visible replacement of an invisible character.
pub(crate) fn visible(character: char) -> Option<char> {
    match character {
        '\0'..='\u{1f}' => char::from_u32(0x2400 + character as u32),
        '\u{7f}' => Some('\u{2421}'),
        '\u{80}'..='\u{9f}'
        | '\u{200b}'..='\u{200f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2060}'..='\u{2069}'
        | '\u{feff}' => Some('\u{fffd}'),
        _ => None,
    }
}

/// Sanitizes a user-provided name like [`plain`], and truncates a long one in the middle.
pub fn name(text: &str) -> String {
    let text = plain(text);
    let chars = text.chars().count();
    if chars <= NAME_CHARS_MAX {
        return text;
    }
    let half = NAME_CHARS_MAX / 2;
    let (begin, end) = (text.chars().take(half), text.chars().skip(chars - half));
    begin.chain(['…']).chain(end).collect()
}

/// Splits our own text at backticks. The flag is true for code spans.
pub fn pieces(text: &str) -> impl Iterator<Item = (bool, &str)> {
    let parts = text
        .split('`')
        .enumerate()
        .map(|(position, part)| (position % 2 == 1, part));
    parts.filter(|(_, part)| !part.is_empty())
}

/// Percent-encodes text for any part of a URL, except the characters in `keep`.
pub fn encoded(text: &str, keep: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => encoded.push(char::from(byte)),
            _ if keep.as_bytes().contains(&byte) => encoded.push(char::from(byte)),
            _ => encoded += &format!("%{byte:02X}"),
        }
    }
    encoded
}

/// Percent-decodes text. Invalid UTF-8 is replaced.
pub fn decoded(text: &str) -> String {
    let digit = |position: usize| {
        text.as_bytes()
            .get(position)
            .and_then(|digit| char::from(*digit).to_digit(16))
    };
    let mut bytes = Vec::with_capacity(text.len());
    let mut position = 0;
    while let Some(byte) = text.as_bytes().get(position) {
        match (*byte, digit(position + 1), digit(position + 2)) {
            (b'%', Some(high), Some(low)) => {
                bytes.push((high * 16 + low) as u8);
                position += 2;
            }
            (byte, ..) => bytes.push(byte),
        }
        position += 1;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Quotes a name for a shell.
pub(crate) fn quoted(text: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:@".contains(character);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", plain(text).replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_exact_where_it_matters() {
        assert_eq!(percent(share(314, 1000)), "31.4");
        assert_eq!(
            (share(1, 0), pluralize(1, "task"), pluralize(1200, "task")),
            (0, "1 task".into(), "1,200 tasks".into())
        );
    }

    #[test]
    fn negative_spans_are_zero() {
        assert_eq!([252_000, -5].map(duration), ["4 min 12 s", "0 s"]);
    }

    #[test]
    fn times_of_today_have_no_date() {
        let now = 1_798_761_599_000;
        assert_eq!(timestamp(now), "2026-12-31 23:59:59 UTC");
        assert_eq!(
            (clock(now, now), short_clock(now, now)),
            ("23:59:59".into(), "23:59".into())
        );
        assert_eq!(clock(now - 86_400_000, now), "30 Dec 23:59");
        assert_eq!(short_clock(951_782_400_000, now), "29 Feb 2000");
    }

    #[test]
    fn names_cannot_hide_what_they_are() {
        assert_eq!(plain("a\u{1b}[31mb\u{202e}c\n"), "a␛[31mb\u{fffd}c␊");
        let long = name(&"x".repeat(10_000));
        assert_eq!(long.chars().count(), NAME_CHARS_MAX + 1);
    }

    #[test]
    fn addresses_hold_any_text() {
        for text in ["ads/etl", "a b&c=d?e#f", "100 %", "ü\u{202e}", ""] {
            assert_eq!(decoded(&encoded(text, "")), text);
        }
        assert_eq!(
            (encoded("ads/e tl", "/"), decoded("%zz%4")),
            ("ads/e%20tl".into(), "%zz%4".into())
        );
    }
}
