//! Text parsing and formatting of SQL values: numbers, booleans, dates, times and bytes.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
pub(crate) use proffer_units::hex;

use crate::calendar::{DAY, Date};
use crate::options::{OptionError, Options, table};
use crate::read_result::DecodeError;
use crate::timestamp::{NANOS_PER_MICRO, NANOS_PER_MS};

/// The option `timestamps`: the unit of numeric timestamps, and the output format. ISO 8601 input is always accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timestamps {
    Seconds,
    Milliseconds,
    Microseconds,
    Iso,
}

impl Timestamps {
    pub(crate) fn parse(options: &mut Options) -> Result<Timestamps, OptionError> {
        Ok(match options.string(table::formats::TIMESTAMPS)?.as_str() {
            "seconds" => Timestamps::Seconds,
            "microseconds" => Timestamps::Microseconds,
            "iso" => Timestamps::Iso,
            _ => Timestamps::Milliseconds,
        })
    }

    /// Parses a numeric timestamp as milliseconds since the Unix epoch, rounded down.
    pub(crate) fn parse_number(self, text: &[u8]) -> Option<i64> {
        match self {
            Timestamps::Milliseconds => parse_integer(text),
            Timestamps::Iso => parse_compact_date(text).map(|days| days * DAY),
            Timestamps::Microseconds => parse_integer(text).map(|number| number.div_euclid(1_000)),
            Timestamps::Seconds => {
                // Parse as microseconds, so that rounding does not affect the milliseconds.
                let number = parse_decimal(text, 38, 6)?.div_euclid(1_000);
                i64::try_from(number).ok()
            }
        }
    }

    /// Parses a numeric or ISO 8601 timestamp.
    pub(crate) fn parse_text(self, text: &[u8]) -> Option<i64> {
        self.parse_number(text).or_else(|| parse_timestamp(text))
    }

    /// Parses a timestamp as nanoseconds: ISO 8601, or a number that may have a fraction.
    pub(crate) fn parse_nanos(self, text: &[u8]) -> Option<i128> {
        let number = match self {
            Timestamps::Iso => parse_compact_date(text).map(|days| i128::from(days * DAY) * NANOS_PER_MS),
            Timestamps::Seconds => parse_decimal(text, 38, 9),
            Timestamps::Milliseconds => parse_decimal(text, 38, 6),
            Timestamps::Microseconds => parse_decimal(text, 38, 3),
        };
        number.or_else(|| parse_timestamp_nanos(text))
    }

    /// Appends a TIMESTAMP(6). Milliseconds get a fraction if the value has one.
    pub(crate) fn write_micros(self, micros: i64, bytes: &mut Vec<u8>) {
        match self {
            Timestamps::Milliseconds if micros % 1_000 == 0 => write_integer(micros / 1_000, bytes),
            Timestamps::Milliseconds => write_decimal(micros.into(), 3, bytes),
            Timestamps::Microseconds => write_integer(micros, bytes),
            Timestamps::Seconds => write_decimal(micros.into(), 6, bytes),
            Timestamps::Iso => write_timestamp_nanos(i128::from(micros) * NANOS_PER_MICRO, 6, bytes),
        }
    }

    pub(crate) fn write(self, millis: i64, bytes: &mut Vec<u8>) {
        match self {
            Timestamps::Milliseconds => write_integer(millis, bytes),
            Timestamps::Microseconds => write_i128(i128::from(millis) * 1_000, bytes),
            Timestamps::Seconds => write_decimal(i128::from(millis), 3, bytes),
            Timestamps::Iso => write_timestamp(millis, bytes),
        }
    }
}

pub(crate) fn utf8(record: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(record).map_err(|_| DecodeError::not_utf8())
}

/// Parses an integer without whitespace or a plus sign.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = split_sign(text);
    if digits.is_empty() {
        return None;
    }
    let mut value: u64 = 0;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value.checked_mul(10)?.checked_add(u64::from(digit))?;
    }
    signed(value, negative)
}

/// Strips an all-zero fractional part, so `12.0` becomes `12`. Programs that store all numbers as doubles write
/// integers that way.
pub(crate) fn strip_zero_fraction(number: &[u8]) -> &[u8] {
    match number.iter().position(|byte| *byte == b'.') {
        Some(point) if number[point + 1..].iter().all(|byte| *byte == b'0') => &number[..point],
        _ => number,
    }
}

/// Strips surrounding whitespace, a plus sign, and an all-zero fractional part from a number. A number such as `1.000`
/// keeps its zeros, because many locales write a thousand that way.
pub(crate) fn strip_decoration(text: &[u8]) -> &[u8] {
    let text = match text.trim_ascii() {
        [b'+', number @ ..] if matches!(number, [b'0'..=b'9' | b'.', ..]) => number,
        text => text,
    };
    let whole = strip_zero_fraction(text);
    match (split_sign(whole).1, text.len() - whole.len()) {
        ([b'1'..=b'9', more @ ..], 4) if more.len() < 3 => text,
        _ => whole,
    }
}

fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    }
}

/// Applies a sign. Returns `None` on overflow.
#[inline]
pub(crate) fn signed(magnitude: u64, negative: bool) -> Option<i64> {
    if negative {
        0_i64.checked_sub_unsigned(magnitude)
    } else {
        i64::try_from(magnitude).ok()
    }
}

/// Parses a floating-point number in Rust's syntax.
pub(crate) fn parse_double(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    // Accept infinity only if it is spelled out, not as the result of an overflow.
    let word = || text.iter().any(u8::is_ascii_alphabetic) && !text.iter().any(u8::is_ascii_digit);
    (number.is_finite() || word()).then_some(number)
}

/// Parses a decimal as an unscaled value, rounded half away from zero. Returns `None` if it exceeds `precision` digits.
#[inline]
pub(crate) fn parse_decimal(text: &[u8], precision: u8, scale: i8) -> Option<i128> {
    round_decimal(text, precision, scale).map(|(value, _)| value)
}

/// Returns true if a decimal has digits other than 0 beyond `scale`.
pub(crate) fn is_rounded_decimal(text: &[u8], scale: i8) -> bool {
    round_decimal(text, 38, scale).is_some_and(|(_, mut dropped)| dropped.any(|digit| digit != 0))
}

/// Like [`parse_decimal`], and also returns the digits that were dropped.
fn round_decimal(text: &[u8], precision: u8, scale: i8) -> Option<(i128, impl Iterator<Item = i128>)> {
    let (negative, text) = split_sign(text);
    let (mantissa, exponent) = match text.iter().position(|byte| matches!(byte, b'e' | b'E')) {
        None => (text, 0),
        Some(offset) => {
            let exponent = &text[offset + 1..];
            let exponent = parse_integer(exponent.strip_prefix(b"+").unwrap_or(exponent))?;
            (&text[..offset], exponent.clamp(-100_000_000, 100_000_000))
        }
    };
    let point = mantissa.iter().position(|byte| *byte == b'.');
    let (whole, fraction) = match point {
        Some(offset) => (&mantissa[..offset], &mantissa[offset + 1..]),
        None => (mantissa, &[][..]),
    };
    if whole.is_empty() && fraction.is_empty() || !whole.iter().chain(fraction).all(u8::is_ascii_digit) {
        return None;
    }
    // The number of leading digits that form the unscaled value.
    let kept_digits = i64::try_from(whole.len()).ok()? + exponent + i64::from(scale);
    let mut value: i128 = 0;
    let mut digits = whole.iter().chain(fraction).map(|byte| i128::from(byte - b'0'));
    for _ in 0..kept_digits.max(0) {
        match digits.next() {
            Some(digit) => value = value.checked_mul(10)?.checked_add(digit)?,
            None if value == 0 => break,
            None => value = value.checked_mul(10)?,
        }
    }
    if kept_digits >= 0 && digits.clone().next().is_some_and(|digit| digit >= 5) {
        value += 1;
    }
    let fits = value < 10_i128.checked_pow(u32::from(precision))?;
    fits.then_some((if negative { -value } else { value }, digits))
}

/// Parses `true`, `t`, `1`, `false`, `f` or `0`, case-insensitively.
pub(crate) fn parse_boolean(text: &[u8]) -> Option<bool> {
    let is = |word: &str| text.eq_ignore_ascii_case(word.as_bytes());
    if is("true") || is("t") || is("1") {
        Some(true)
    } else if is("false") || is("f") || is("0") {
        Some(false)
    } else {
        None
    }
}

/// Parses an ISO 8601 date, `2025-03-01` or `20250301`, as days since the Unix epoch.
pub(crate) fn parse_date(text: &[u8]) -> Option<i32> {
    let days = match parse_date_prefix(text) {
        Some((days, [])) => days,
        _ => parse_compact_date(text)?,
    };
    i32::try_from(days).ok()
}

/// Parses `YYYYMMDD` as days since the Unix epoch.
fn parse_compact_date(text: &[u8]) -> Option<i64> {
    let digits: &[u8; 8] = text.try_into().ok()?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let [y0, y1, y2, y3, m0, m1, d0, d1] = *digits;
    parse_date_prefix(&[y0, y1, y2, y3, b'-', m0, m1, b'-', d0, d1]).map(|(days, _)| days)
}

/// Parses an ISO 8601 timestamp as milliseconds since the Unix epoch. The separator is `T` or a space. The defaults are
/// UTC and midnight.
pub(crate) fn parse_timestamp(text: &[u8]) -> Option<i64> {
    parse_timestamp_parts(text).map(|(millis, _)| millis)
}

/// Like [`parse_timestamp`], in nanoseconds.
pub(crate) fn parse_timestamp_nanos(text: &[u8]) -> Option<i128> {
    parse_timestamp_parts(text).map(|(millis, nanos)| i128::from(millis) * NANOS_PER_MS + i128::from(nanos))
}

/// Returns the milliseconds, and the nanoseconds after them.
fn parse_timestamp_parts(text: &[u8]) -> Option<(i64, i64)> {
    let (days, rest) = parse_date_prefix(text)?;
    let midnight = days.checked_mul(DAY)?;
    let Some((b'T' | b't' | b' ', rest)) = rest.split_first() else {
        return rest.is_empty().then_some((midnight, 0));
    };
    let (nanos, rest) = parse_time_prefix(rest, 23)?;
    let millis = midnight.checked_add(nanos / 1_000_000 - parse_utc_offset(rest)? * 60_000)?;
    Some((millis, nanos % 1_000_000))
}

/// Parses an ISO 8601 time up to 24:00:00 as microseconds since midnight. A time with an offset is converted to UTC.
pub(crate) fn parse_time(text: &[u8]) -> Option<i64> {
    let (micros, rest) = match text {
        [hour, b':', rest @ ..] => {
            return parse_time(&[&[b'0', *hour, b':'], rest].concat()).filter(|_| hour.is_ascii_digit());
        }
        _ => parse_time_prefix(text, 24)
            .map(|(nanos, rest)| (nanos / 1_000, rest))
            .filter(|(micros, _)| *micros <= DAY * 1_000)?,
    };
    match parse_utc_offset(rest)? {
        0 => Some(micros),
        minutes => Some((micros - minutes * 60_000_000).rem_euclid(DAY * 1_000)),
    }
}

/// Parses a leading time as nanoseconds, and returns the rest.
fn parse_time_prefix(text: &[u8], hour_max: i64) -> Option<(i64, &[u8])> {
    let (hour, rest) = parse_two_digits(text, hour_max)?;
    let (minute, rest) = parse_two_digits(rest.strip_prefix(b":")?, 59)?;
    let (second, rest) = match rest.strip_prefix(b":") {
        // A leap second is read as the following second.
        Some(rest) => parse_two_digits(rest, 60)?,
        None => (0, rest),
    };
    let (nanos, rest) = parse_fraction(rest)?;
    Some((((hour * 60 + minute) * 60 + second) * 1_000_000_000 + nanos, rest))
}

fn parse_two_digits(text: &[u8], max: i64) -> Option<(i64, &[u8])> {
    let (digits, rest) = text.split_first_chunk::<2>()?;
    let number = parse_integer(digits).filter(|number| (0..=max).contains(number) && digits[0] != b'-')?;
    Some((number, rest))
}

fn parse_fraction(text: &[u8]) -> Option<(i64, &[u8])> {
    let Some((b'.' | b',', digits)) = text.split_first() else {
        return Some((0, text));
    };
    let count = digits.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let digit = |index: usize| digits[..count].get(index).map_or(0, |byte| i64::from(byte - b'0'));
    let nanos = (0..9).fold(0, |nanos, index| nanos * 10 + digit(index));
    (count > 0).then_some((nanos, &digits[count..]))
}

/// Parses a UTC offset in minutes.
fn parse_utc_offset(text: &[u8]) -> Option<i64> {
    let (sign, rest) = match text.split_first() {
        None => return Some(0),
        Some((b'Z' | b'z', [])) => return Some(0),
        Some((b'+', rest)) => (1, rest),
        Some((b'-', rest)) => (-1, rest),
        Some(_) => return None,
    };
    let (hours, rest) = parse_two_digits(rest, 23)?;
    let rest = rest.strip_prefix(b":").unwrap_or(rest);
    let (minutes, rest) = if rest.is_empty() {
        (0, rest)
    } else {
        parse_two_digits(rest, 59)?
    };
    rest.is_empty().then_some(sign * (hours * 60 + minutes))
}

/// Parses a leading date as days, and returns the rest. A year has four digits, or a sign and up to nine.
fn parse_date_prefix(text: &[u8]) -> Option<(i64, &[u8])> {
    let signed = matches!(text.first(), Some(b'+' | b'-'));
    let start = usize::from(signed);
    let digits = text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    if digits != 4 && !(signed && (4..=9).contains(&digits)) {
        return None;
    }
    let year = parse_integer(&text[start..start + digits])? * if text[0] == b'-' { -1 } else { 1 };
    let (month, rest) = parse_two_digits(text[start + digits..].strip_prefix(b"-")?, 12)?;
    let (day, rest) = parse_two_digits(rest.strip_prefix(b"-")?, 31)?;
    let date = Date { year, month, day };
    let days = date.to_days();
    // The round trip rejects dates such as 30 February.
    (month > 0 && day > 0 && Date::from_days(days) == date).then_some((days, rest))
}

/// Appends an integer.
pub(crate) fn write_integer(number: i64, bytes: &mut Vec<u8>) {
    if number < 0 {
        bytes.push(b'-');
    }
    let mut digits = [0; 20];
    let mut start = digits.len();
    let mut remaining = number.unsigned_abs();
    loop {
        start -= 1;
        digits[start] = b'0' + (remaining % 10) as u8;
        remaining /= 10;
        if remaining == 0 {
            break;
        }
    }
    bytes.extend_from_slice(&digits[start..]);
}

fn write_i128(number: i128, bytes: &mut Vec<u8>) {
    match i64::try_from(number) {
        Ok(number) => write_integer(number, bytes),
        Err(_) => bytes.extend_from_slice(number.to_string().as_bytes()),
    }
}

fn write_padded(number: i64, width: usize, bytes: &mut Vec<u8>) {
    let start = bytes.len();
    write_integer(number, bytes);
    let missing = width.saturating_sub(bytes.len() - start);
    bytes.splice(start..start, std::iter::repeat_n(b'0', missing));
}

/// Appends an unscaled decimal with all `scale` fractional digits.
pub(crate) fn write_decimal(units: i128, scale: i8, bytes: &mut Vec<u8>) {
    if units < 0 {
        bytes.push(b'-');
    }
    let digits = units.unsigned_abs().to_string();
    let Ok(scale) = usize::try_from(scale) else {
        bytes.extend_from_slice(digits.as_bytes());
        let zeros = if units == 0 {
            0
        } else {
            usize::from(scale.unsigned_abs())
        };
        return bytes.extend(std::iter::repeat_n(b'0', zeros));
    };
    let whole = digits.len().saturating_sub(scale);
    bytes.extend_from_slice(if whole == 0 { b"0" } else { &digits.as_bytes()[..whole] });
    if scale > 0 {
        bytes.push(b'.');
        bytes.extend(std::iter::repeat_n(b'0', scale.saturating_sub(digits.len())));
        bytes.extend_from_slice(&digits.as_bytes()[whole..]);
    }
}

/// Appends the shortest text that parses as the same number.
pub(crate) fn write_double(number: f64, bytes: &mut Vec<u8>) {
    use std::io::Write;
    if number.is_infinite() {
        return bytes.extend_from_slice(if number > 0.0 { b"Infinity" } else { b"-Infinity" });
    }
    let written = write!(bytes, "{number:?}");
    written.expect("writing to memory cannot fail");
}

/// Appends an ISO 8601 date.
pub(crate) fn write_date(days: i64, bytes: &mut Vec<u8>) {
    let Date { year, month, day } = Date::from_days(days);
    if !(0..=9_999).contains(&year) {
        bytes.push(if year < 0 { b'-' } else { b'+' });
    }
    write_padded(year.abs(), 4, bytes);
    bytes.push(b'-');
    write_padded(month, 2, bytes);
    bytes.push(b'-');
    write_padded(day, 2, bytes);
}

/// Appends an ISO 8601 timestamp in UTC.
pub(crate) fn write_timestamp(millis: i64, bytes: &mut Vec<u8>) {
    write_date(millis.div_euclid(DAY), bytes);
    let time = millis.rem_euclid(DAY);
    for (separator, number, width) in [
        (b'T', time / 3_600_000, 2),
        (b':', time / 60_000 % 60, 2),
        (b':', time / 1_000 % 60, 2),
        (b'.', time % 1_000, 3),
    ] {
        bytes.push(separator);
        write_padded(number, width, bytes);
    }
    bytes.push(b'Z');
}

/// Like [`write_timestamp`], with 3, 6 or 9 fractional digits: the fewest that are exact, and at least `digits_min`.
pub(crate) fn write_timestamp_nanos(nanos: i128, digits_min: usize, bytes: &mut Vec<u8>) {
    write_timestamp(nanos.div_euclid(NANOS_PER_MS) as i64, bytes);
    bytes.pop();
    let rest = nanos.rem_euclid(NANOS_PER_MS) as i64;
    if rest % 1_000 != 0 {
        write_padded(rest, 6, bytes);
    } else if rest != 0 || digits_min > 3 {
        write_padded(rest / 1_000, 3, bytes);
    }
    bytes.push(b'Z');
}

/// Appends an ISO 8601 time, without trailing zeros in its fraction.
pub(crate) fn write_time(micros: i64, bytes: &mut Vec<u8>) {
    let seconds = micros / 1_000_000;
    write_padded(seconds / 3_600, 2, bytes);
    for number in [seconds / 60 % 60, seconds % 60] {
        bytes.push(b':');
        write_padded(number, 2, bytes);
    }
    if micros % 1_000_000 != 0 {
        bytes.push(b'.');
        write_padded(micros % 1_000_000, 6, bytes);
        while bytes.pop_if(|digit| *digit == b'0').is_some() {}
    }
}

/// Formats a date like [`write_date`].
pub(crate) fn date_text(days: i64) -> String {
    let mut bytes = Vec::new();
    write_date(days, &mut bytes);
    bytes.into_iter().map(char::from).collect()
}

/// Formats a time like [`write_time`].
pub(crate) fn time_text(micros: i64) -> String {
    let mut bytes = Vec::new();
    write_time(micros, &mut bytes);
    bytes.into_iter().map(char::from).collect()
}

/// Decodes base64 of the standard or the URL alphabet, with or without padding.
pub(crate) fn parse_base64(text: &[u8]) -> Option<Vec<u8>> {
    let unpadded = text
        .strip_suffix(b"==")
        .or_else(|| text.strip_suffix(b"="))
        .unwrap_or(text);
    STANDARD_NO_PAD
        .decode(unpadded)
        .or_else(|_| URL_SAFE_NO_PAD.decode(unpadded))
        .ok()
}

/// Appends standard base64 with padding.
pub(crate) fn write_base64(value: &[u8], bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(STANDARD.encode(value).as_bytes());
}

/// Decodes pairs of hexadecimal digits.
pub(crate) fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    let (pairs, []) = text.as_chunks::<2>() else {
        return None;
    };
    let digit = |digit: u8| char::from(digit).to_digit(16);
    pairs
        .iter()
        .map(|[high, low]| Some((digit(*high)? << 4 | digit(*low)?) as u8))
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut bytes = Vec::new();
        write(&mut bytes);
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn dates_and_times_are_read_in_the_forms_that_programs_write() {
        for (text, millis) in [
            ("1970-01-01", 0),
            ("2025-03-01T00:00:00Z", 1_740_787_200_000),
            ("2025-03-01 01:30:00.5+01:30", 1_740_787_200_500),
            ("2025-02-28T22:00-0200", 1_740_787_200_000),
            ("2024-02-29T23:59:60.123456789", 1_709_251_200_123),
            ("1969-12-31T23:59:59.999Z", -1),
        ] {
            assert_eq!(Timestamps::Iso.parse_text(text.as_bytes()), Some(millis), "{text}");
            assert_eq!(parse_timestamp(text.as_bytes()), Some(millis), "{text}");
        }
        for text in [
            "",
            "2025-02-29",
            "2025-13-01",
            "2025-00-01",
            "25-01-01",
            "2025-01-01T",
            "2025-01-01T24:00",
            "2025-01-01T1:00",
            "2025-01-01T10:00:00.",
            "2025-01-01Z",
            "2025-01-01T10:00+1",
            "2025-01-01T-1:00",
        ] {
            assert_eq!(parse_timestamp(text.as_bytes()), None, "{text}");
        }
        assert_eq!(
            Timestamps::Seconds.parse_text(b"1740787200.5009"),
            Some(1_740_787_200_500)
        );
        assert_eq!(Timestamps::Microseconds.parse_text(b"-1"), Some(-1));
    }

    #[test]
    fn where_timestamps_are_of_iso_8601_a_number_is_a_date_or_nothing() {
        assert_eq!(Timestamps::Iso.parse_text(b"20260301"), parse_timestamp(b"2026-03-01"));
        assert_eq!(parse_date(b"20260301"), parse_date(b"2026-03-01"));
        for text in ["20261301", "1772323200", "1772323200000", "-2026301", "2026030"] {
            assert_eq!(Timestamps::Iso.parse_text(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn decoration_around_a_number_is_stripped() {
        for (text, number) in [
            ("5.0", "5"),
            (" 5", "5"),
            ("+7", "7"),
            ("\t-5.00 ", "-5"),
            ("-1.000", "-1.000"),
            ("0.000", "0"),
            ("1000.000", "1000"),
            ("5.10", "5.10"),
            ("10.0.0.0", "10.0.0.0"),
            ("+-7", "+-7"),
            ("1e3", "1e3"),
        ] {
            assert_eq!(strip_decoration(text.as_bytes()), number.as_bytes(), "{text}");
        }
    }

    #[test]
    fn decimals_are_rounded_half_away_from_zero_and_must_fit() {
        for (text, units) in [
            ("1.005", Some(101)),
            ("-1.005", Some(-101)),
            ("0.004999", Some(0)),
            (".5", Some(50)),
            ("12e-1", Some(120)),
            ("1.5E+2", Some(15_000)),
            ("999.99", Some(99_999)),
            ("999.995", None),
            ("1000", None),
            ("1e99999999999", None),
            ("0e99999999", Some(0)),
            ("1e-99999999", Some(0)),
            ("", None),
            (".", None),
            ("1.2.3", None),
            ("- 1", None),
            ("e5", None),
        ] {
            assert_eq!(parse_decimal(text.as_bytes(), 5, 2), units, "{text}");
        }
        assert_eq!(written(|bytes| write_decimal(-5, 2, bytes)), "-0.05");
        assert_eq!(written(|bytes| write_decimal(5, -2, bytes)), "500");
    }

    proptest! {
        #[test]
        fn values_round_trip(number: i64, wide: i128, float: f64, days in -10_000_000_i32..100_000_000, scale in 0_i8..10) {
            prop_assert_eq!(parse_integer(written(|bytes| write_integer(number, bytes)).as_bytes()), Some(number));
            let wide = wide / 100;
            let decimal = written(|bytes| write_decimal(wide, scale, bytes));
            prop_assert_eq!(parse_decimal(decimal.as_bytes(), 38, scale), Some(wide));
            let read = parse_double(written(|bytes| write_double(float, bytes)).as_bytes()).unwrap();
            prop_assert!(read == float || read.is_nan() && float.is_nan());
            prop_assert_eq!(parse_date(written(|bytes| write_date(days.into(), bytes)).as_bytes()), Some(days));
            let millis = i64::from(days) * 86_400_000 + number % 86_400_000;
            let micros = number.rem_euclid(86_400_000_001);
            prop_assert_eq!(parse_time(time_text(micros).as_bytes()), Some(micros));
            let value = &wide.to_le_bytes()[..scale as usize];
            prop_assert_eq!(parse_base64(written(|bytes| write_base64(value, bytes)).as_bytes()), Some(value.to_vec()));
            prop_assert_eq!(from_hex(hex(value).as_bytes()), Some(value.to_vec()));
            for unit in [Timestamps::Iso, Timestamps::Milliseconds, Timestamps::Seconds, Timestamps::Microseconds] {
                prop_assert_eq!(unit.parse_text(written(|bytes| unit.write(millis, bytes)).as_bytes()), Some(millis));
                let micros = millis.saturating_mul(1_000).saturating_add(number % 1_000);
                let text = written(|bytes| unit.write_micros(micros, bytes));
                prop_assert_eq!(unit.parse_nanos(text.as_bytes()), Some(i128::from(micros) * 1_000));
            }
        }

        #[test]
        fn parsing_never_panics(text in "[-+0-9:.,TZe ]{0,24}") {
            let text = text.as_bytes();
            let _ = (parse_integer(text), parse_double(text), parse_decimal(text, 38, 10), parse_decimal(text, 5, -3));
            let _ = (parse_timestamp(text), parse_date(text), parse_time(text), from_hex(text));
            let _ = (Timestamps::Seconds.parse_text(text), Timestamps::Seconds.parse_nanos(text));
        }
    }
}
