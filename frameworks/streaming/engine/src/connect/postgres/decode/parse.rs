//! Parsers of PostgreSQL's text output under the [fixed settings](crate::connect::postgres::text::SETTINGS). Each returns `None` for
//! malformed text.

use crate::calendar::{DAY, Date};
use crate::encoding::text::parse_integer;

pub(super) const DAY_MICROS: i64 = DAY * 1_000;
/// PostgreSQL's limit on the dimensions of an array.
const DIMENSIONS_MAX: usize = 6;

fn split_at(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let offset = text.iter().position(|byte| *byte == separator)?;
    Some((&text[..offset], &text[offset + 1..]))
}

/// Parses a `date`, `timestamp` or `timestamptz`, such as `0044-03-15 12:00:00.5+00 BC`. Returns the days since the
/// Unix epoch, and the microseconds since midnight.
pub(super) fn timestamp(text: &[u8]) -> Option<(i32, i64)> {
    let (text, is_bc) = text.strip_suffix(b" BC").map_or((text, false), |text| (text, true));
    let (year, rest) = split_at(text, b'-')?;
    let (&[m0, m1, b'-', d0, d1], rest) = rest.split_first_chunk()? else {
        return None;
    };
    let year = parse_integer(year).filter(|year| *year < 10_000_000)?;
    let date = Date {
        year: if is_bc { 1 - year } else { year },
        month: parse_integer(&[m0, m1]).filter(|month| (1..=12).contains(month))?,
        day: parse_integer(&[d0, d1])?,
    };
    let micros = match rest {
        [] => 0,
        [b' ', rest @ ..] => time(rest.strip_suffix(b"+00").unwrap_or(rest))?,
        _ => return None,
    };
    Some((date.to_days().try_into().ok()?, micros))
}

/// Parses a `time` as microseconds since midnight.
pub(super) fn time(text: &[u8]) -> Option<i64> {
    duration(text).filter(|micros| (0..=DAY_MICROS).contains(micros))
}

/// Parses a `timetz`. Returns its local time and its time in UTC.
pub(super) fn zoned_time(text: &[u8]) -> Option<(i64, i64)> {
    let (local, offset) = text.split_at(text.iter().position(|byte| matches!(byte, b'+' | b'-'))?);
    let local = time(local)?;
    Some((local, local.checked_sub(duration(offset)?)?.rem_euclid(DAY_MICROS)))
}

/// Parses `[+-]HOURS[:MM[:SS[.FFFFFF]]]` as microseconds.
fn duration(text: &[u8]) -> Option<i64> {
    let (sign, text) = match text {
        [b'-', text @ ..] => (-1, text),
        [b'+', text @ ..] | text => (1, text),
    };
    let (whole, fraction) = split_at(text, b'.').unwrap_or((text, b"0"));
    let scale = 10_i64.pow(6_usize.checked_sub(fraction.len())? as u32);
    let mut micros = i128::from(parse_integer(fraction)? * scale);
    let mut units = [3_600_000_000, 60_000_000, 1_000_000].into_iter();
    for part in whole.split(|byte| *byte == b':') {
        micros += i128::from(parse_integer(part)?) * units.next()?;
    }
    (sign * micros).try_into().ok()
}

/// Parses an `interval`, such as `1 year -2 mons +3 days 04:05:06`, as microseconds. A month has 30 days, as in
/// PostgreSQL's comparisons.
pub(super) fn interval(text: &[u8]) -> Option<i64> {
    let (mut words, mut micros) = (text.split(|byte| *byte == b' '), 0_i128);
    while let Some(number) = words.next() {
        let days = match words.next() {
            None => return (micros + i128::from(duration(number)?)).try_into().ok(),
            Some(b"year" | b"years") => 360,
            Some(b"mon" | b"mons") => 30,
            Some(b"day" | b"days") => 1,
            Some(_) => return None,
        };
        let count = i32::try_from(parse_integer(number.strip_prefix(b"+").unwrap_or(number))?).ok()?;
        micros += i128::from(count) * days * i128::from(DAY_MICROS);
    }
    micros.try_into().ok()
}

/// Appends the bytes of a `bytea`.
pub(super) fn bytes(text: &[u8], output: &mut Vec<u8>) -> Option<()> {
    let (pairs, []) = text.strip_prefix(b"\\x")?.as_chunks::<2>() else {
        return None;
    };
    // Maps `0` to `9` and `a` to `f` to their values, without a branch.
    let digit = |digit: u8| ((digit & 15) + 9 * (digit >> 6)) & 15;
    output.extend(pairs.iter().map(|[high, low]| digit(*high) << 4 | digit(*low)));
    text[2..].iter().all(u8::is_ascii_hexdigit).then_some(())
}

/// Returns the significant digits of a finite number, and the power of ten of the last. Zero has no digits.
pub(super) fn significant_digits(text: &[u8]) -> Option<(Vec<u8>, i64)> {
    let (mantissa, exponent) = split_at(text.strip_prefix(b"-").unwrap_or(text), b'e')
        .unwrap_or((text.strip_prefix(b"-").unwrap_or(text), b"0"));
    let exponent = i32::try_from(parse_integer(exponent.strip_prefix(b"+").unwrap_or(exponent))?).ok()?;
    let (whole, fraction) = split_at(mantissa, b'.').unwrap_or((mantissa, b""));
    let digits = whole.iter().chain(fraction).skip_while(|digit| **digit == b'0');
    let mut digits: Vec<u8> = digits.copied().collect();
    let mut power = i64::from(exponent) - fraction.len() as i64;
    while digits.pop_if(|digit| *digit == b'0').is_some() {
        power += 1;
    }
    let power = if digits.is_empty() { 0 } else { power };
    digits.iter().all(u8::is_ascii_digit).then_some((digits, power))
}

/// A part of the text of an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Token<'a> {
    Open,
    Close,
    Delimiter,
    /// An element without its quotes and escapes. `None` is NULL.
    Element(Option<&'a [u8]>),
}

/// The shape of an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dimensions {
    /// 0 for an empty array.
    pub(super) count: usize,
    /// True if a dimension does not start at subscript 1.
    pub(super) has_bounds: bool,
}

/// Passes the tokens of an array, such as `[0:1]={"a b",NULL}`, to `visit`.
pub(super) fn array(text: &[u8], delimiter: u8, mut visit: impl FnMut(Token<'_>) -> Option<()>) -> Option<Dimensions> {
    let has_bounds = text.starts_with(b"[");
    let mut rest = if has_bounds { split_at(text, b'=')?.1 } else { text };
    let count = rest.iter().take_while(|byte| **byte == b'{').count();
    let count = Some(count).filter(|count| (1..=DIMENSIONS_MAX).contains(count))?;
    let count = if rest == b"{}" { 0 } else { count };
    let mut unescaped = Vec::new();
    while let Some((first, after)) = rest.split_first() {
        let token;
        (token, rest) = match *first {
            b'{' => (Token::Open, after),
            b'}' => (Token::Close, after),
            byte if byte == delimiter => (Token::Delimiter, after),
            b'"' => {
                let after = unquote(after, &mut unescaped)?;
                (Token::Element(Some(&unescaped)), after)
            }
            _ => {
                let (element, after) = rest.split_at(rest.iter().position(|byte| [delimiter, b'}'].contains(byte))?);
                (Token::Element((element != b"NULL").then_some(element)), after)
            }
        };
        visit(token)?;
    }
    Some(Dimensions { count, has_bounds })
}

/// Reads up to a closing quote into `unescaped`, and returns the rest.
fn unquote<'a>(mut text: &'a [u8], unescaped: &mut Vec<u8>) -> Option<&'a [u8]> {
    unescaped.clear();
    loop {
        unescaped.extend_from_slice(text.split_off(..memchr::memchr2(b'"', b'\\', text)?)?);
        match text {
            [b'\\', escaped, rest @ ..] => {
                unescaped.push(*escaped);
                text = rest;
            }
            _ => return text.strip_prefix(b"\""),
        }
    }
}
