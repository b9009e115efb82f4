//! Date patterns such as `dd/MMM/yyyy:HH:mm:ss Z`, for formatting and parsing timestamps. Names are English, and
//! timestamps are UTC.

use std::fmt::Write;

use super::{DAY, Date, Part, Unit, clamped_date, extract_part, month_number};

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const DAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];
const ABBREVIATION_LEN: usize = 3;

/// An element of a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Field {
    Text(char),
    /// A number with this minimum width.
    Number(Unit, usize),
    /// The hour on a 12-hour clock.
    Hour12(usize),
    AmPm,
    Month {
        short: bool,
    },
    Weekday {
        short: bool,
    },
    /// The UTC offset, formatted as `+0000`, or as `Z` if `letter` is true.
    Zone {
        letter: bool,
    },
}

impl Field {
    /// Returns the field for a letter that is repeated `count` times.
    fn new(letter: char, count: usize) -> Option<Field> {
        let short = count <= ABBREVIATION_LEN;
        Some(match letter {
            'y' => Field::Number(Unit::Year, count),
            'M' if count < ABBREVIATION_LEN => Field::Number(Unit::Month, count),
            'M' => Field::Month { short },
            'd' => Field::Number(Unit::Day, count),
            'E' => Field::Weekday { short },
            'a' => Field::AmPm,
            'H' => Field::Number(Unit::Hour, count),
            'h' => Field::Hour12(count),
            'm' => Field::Number(Unit::Minute, count),
            's' => Field::Number(Unit::Second, count),
            'S' => Field::Number(Unit::Millisecond, count),
            'Z' => Field::Zone { letter: false },
            'X' => Field::Zone { letter: true },
            _ => return None,
        })
    }

    fn is_number(&self) -> bool {
        matches!(self, Field::Number(..) | Field::Hour12(_))
    }
}

/// A parsed date pattern. Patterns are equal if their texts are.
#[derive(Debug, Clone, PartialEq)]
pub struct TimePattern {
    text: String,
    fields: Vec<Field>,
}

impl TimePattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// The pattern has an unknown letter.
    pub fn new(pattern: &str) -> Result<TimePattern, String> {
        let mut fields = Vec::new();
        let mut characters = pattern.chars().peekable();
        while let Some(character) = characters.next() {
            if character == '\'' {
                // Quoted text. Two quotes are a literal quote.
                if characters.next_if_eq(&'\'').is_some() {
                    fields.push(Field::Text('\''));
                    continue;
                }
                fields.extend(characters.by_ref().take_while(|next| *next != '\'').map(Field::Text));
            } else if !character.is_alphabetic() {
                fields.push(Field::Text(character));
            } else {
                let mut count = 1;
                while characters.next_if_eq(&character).is_some() {
                    count += 1;
                }
                fields.push(Field::new(character, count).ok_or_else(|| unknown_letter(character))?);
            }
        }
        Ok(TimePattern {
            text: pattern.to_owned(),
            fields,
        })
    }

    /// The text of the pattern.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns true if the pattern has more than three fractional digits.
    pub(crate) fn has_microseconds(&self) -> bool {
        let is_fine = |field: &Field| matches!(field, Field::Number(Unit::Millisecond, 4..));
        self.fields.iter().any(is_fine)
    }

    /// Checks that the pattern can be used for parsing.
    pub(crate) fn check_reading(&self) -> Result<(), String> {
        let has = |predicate: fn(&Field) -> bool| self.fields.iter().any(predicate);
        match has(|field| matches!(field, Field::Hour12(_))) && !has(|field| *field == Field::AmPm) {
            true => Err(
                "`h` is the hour from 1 to 12 and requires `a` for AM or PM; use `HH` for the hour from 0 to 23"
                    .to_owned(),
            ),
            false => Ok(()),
        }
    }

    /// Appends a formatted timestamp.
    pub(crate) fn write(&self, timestamp: i64, text: &mut String) {
        self.write_micros(timestamp, 0, text);
    }

    /// Appends a formatted timestamp that lies `micros` after its millisecond.
    pub(crate) fn write_micros(&self, timestamp: i64, micros: i64, text: &mut String) {
        let field_value = |unit: Unit| extract_part(Part::Of(unit), timestamp);
        for field in &self.fields {
            // Writing to a string does not fail.
            let _ = match *field {
                Field::Text(character) => text.write_char(character),
                Field::Number(Unit::Millisecond, width) => {
                    let fraction = format!("{:03}{micros:03}", field_value(Unit::Millisecond));
                    write!(text, "{fraction:0<width$.width$}", width = width.min(9))
                }
                Field::Number(Unit::Year, 2) => write!(text, "{:02}", field_value(Unit::Year).rem_euclid(100)),
                Field::Number(unit, width) => write!(text, "{:0width$}", field_value(unit), width = width.min(9)),
                Field::Hour12(width) => {
                    let hour = (field_value(Unit::Hour) + 11) % 12 + 1;
                    write!(text, "{hour:0width$}", width = width.min(9))
                }
                Field::AmPm => text.write_str(if field_value(Unit::Hour) < 12 { "AM" } else { "PM" }),
                Field::Month { short } => text.write_str(name(&MONTHS, field_value(Unit::Month), short)),
                Field::Weekday { short } => {
                    text.write_str(name(&DAYS, extract_part(Part::IsoDayOfWeek, timestamp), short))
                }
                Field::Zone { letter } => text.write_str(if letter { "Z" } else { "+0000" }),
            };
        }
    }

    /// Parses a timestamp. Missing fields default to those of the Unix epoch. A weekday must be valid, but is ignored.
    pub(crate) fn read(&self, text: &str) -> Option<i64> {
        self.read_parts(text).map(|(millis, _)| millis)
    }

    /// Like [`TimePattern::read`], in nanoseconds.
    pub(crate) fn read_nanos(&self, text: &str) -> Option<i128> {
        let (millis, nanos) = self.read_parts(text)?;
        Some(i128::from(millis) * 1_000_000 + i128::from(nanos))
    }

    /// Returns the milliseconds, and the nanoseconds after them.
    fn read_parts(&self, text: &str) -> Option<(i64, i64)> {
        let (mut date, mut ms_of_day, mut nanos, mut zone_ms) = (Date::from_days(0), 0, 0, 0);
        let (mut hour12, mut is_pm) = (None, false);
        let mut rest = text.trim();
        for (index, field) in self.fields.iter().enumerate() {
            let width = match *field {
                Field::Text(character) => {
                    rest = rest.strip_prefix(character)?;
                    continue;
                }
                Field::Month { .. } => {
                    date.month = parse_name(&MONTHS, &mut rest)?;
                    continue;
                }
                Field::Weekday { .. } => {
                    parse_name(&DAYS, &mut rest)?;
                    continue;
                }
                Field::AmPm => {
                    let (marker, tail) = rest.split_at_checked(2)?;
                    is_pm = marker.eq_ignore_ascii_case("PM");
                    rest = (is_pm || marker.eq_ignore_ascii_case("AM")).then_some(tail)?;
                    continue;
                }
                Field::Zone { .. } => {
                    zone_ms = parse_offset(&mut rest)?;
                    continue;
                }
                Field::Number(_, width) | Field::Hour12(width) => width,
            };
            // If another number follows directly, only the width delimits this one.
            let is_adjacent = self.fields.get(index + 1).is_some_and(Field::is_number);
            // Some logs pad with a space instead of a zero.
            if let (false, Some(tail)) = (is_adjacent, rest.strip_prefix(' ')) {
                rest = tail;
            }
            let digits_max = if is_adjacent { width.min(9) } else { 9 };
            let digits = rest.bytes().take(digits_max).take_while(u8::is_ascii_digit).count();
            let (number, tail) = rest.split_at(digits);
            rest = tail;
            let value: i64 = number.parse().ok()?;
            let in_range = |range: std::ops::RangeInclusive<i64>| range.contains(&value).then_some(value);
            match *field {
                Field::Hour12(_) => hour12 = Some(in_range(1..=12)? % 12),
                Field::Number(Unit::Year, 2) if digits == 2 => date.year = 2000 + value,
                Field::Number(Unit::Year, _) => date.year = value,
                Field::Number(Unit::Month, _) => date.month = in_range(1..=12)?,
                Field::Number(Unit::Day, _) => date.day = in_range(1..=31)?,
                Field::Number(Unit::Hour, _) => ms_of_day += in_range(0..=23)? * 3_600_000,
                Field::Number(Unit::Minute, _) => ms_of_day += in_range(0..=59)? * 60_000,
                Field::Number(Unit::Second, _) => ms_of_day += in_range(0..=59)? * 1_000,
                _ => nanos += value * 10_i64.pow(9 - digits as u32),
            }
        }
        if let Some(hour) = hour12 {
            ms_of_day += (hour + if is_pm { 12 } else { 0 }) * 3_600_000;
        }
        let is_valid = rest.is_empty() && clamped_date(month_number(date), date.day) == date;
        let millis = date.to_days().checked_mul(DAY)?;
        let millis = millis.checked_add(ms_of_day + nanos / 1_000_000 - zone_ms)?;
        is_valid.then_some((millis, nanos % 1_000_000))
    }
}

fn unknown_letter(letter: char) -> String {
    let hint = match letter {
        'Y' => "use `yyyy` for the year",
        'D' => "use `dd` for the day",
        _ => "put literal text in quotes",
    };
    format!(
        "unknown pattern letter `{letter}`; {hint}; supported: yyyy, MM, MMM, MMMM, dd, EEE, EEEE, HH, hh, a, \
         mm, ss, SSS, Z, X"
    )
}

/// Returns the name with this number, from 1.
fn name(names: &[&'static str], number: i64, short: bool) -> &'static str {
    let name = usize::try_from(number - 1).ok().and_then(|index| names.get(index));
    name.map_or("", |name| if short { &name[..ABBREVIATION_LEN] } else { name })
}

/// Parses a name or its abbreviation, ignoring case. Returns its number from 1.
fn parse_name(names: &[&str], rest: &mut &str) -> Option<i64> {
    let common_prefix_len = |name: &str| {
        let both = name.bytes().zip(rest.bytes());
        both.take_while(|(left, right)| left.eq_ignore_ascii_case(right))
            .count()
    };
    let (number, letters) = (1..)
        .zip(names.iter().map(|name| common_prefix_len(name)))
        .find(|(_, letters)| *letters >= ABBREVIATION_LEN)?;
    *rest = &rest[letters..];
    Some(number)
}

/// Parses `+0100`, `+01:00`, `+01`, `Z`, `UTC` or `GMT`. Returns the UTC offset in milliseconds.
fn parse_offset(rest: &mut &str) -> Option<i64> {
    for name in ["Z", "UTC", "GMT"] {
        if let Some(tail) = rest.strip_prefix(name) {
            *rest = tail;
            return Some(0);
        }
    }
    let sign = match rest.as_bytes().first()? {
        b'+' => 1,
        b'-' => -1,
        _ => return None,
    };
    let (hours, tail) = parse_two_digits(&rest[1..])?;
    let (minutes, tail) = parse_two_digits(tail.strip_prefix(':').unwrap_or(tail)).unwrap_or((0, tail));
    *rest = tail;
    (hours <= 18 && minutes < 60).then_some(sign * (hours * 60 + minutes) * 60_000)
}

/// Parses two digits. Also returns the rest of the text.
fn parse_two_digits(text: &str) -> Option<(i64, &str)> {
    let (digits, tail) = text.split_at_checked(2)?;
    let digits = digits.bytes().all(|byte| byte.is_ascii_digit()).then_some(digits)?;
    Some((digits.parse().ok()?, tail))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The 1st of March 2026, a Sunday, at 13:05:09.120.
    const MOMENT: i64 = 1_772_370_309_120;

    fn written(pattern: &str) -> String {
        let mut text = String::new();
        TimePattern::new(pattern).unwrap().write(MOMENT, &mut text);
        text
    }

    fn read(pattern: &str, text: &str) -> Option<i64> {
        TimePattern::new(pattern).unwrap().read(text)
    }

    #[test]
    fn formatted_timestamps_parse_back() {
        for (pattern, text) in [
            ("dd/MMM/yyyy:HH:mm:ss.SSS Z", "01/Mar/2026:13:05:09.120 +0000"),
            ("EEEE, d MMMM yyyy h:mm:ss.SS a", "Sunday, 1 March 2026 1:05:09.12 PM"),
            ("EEE MMM dd HH:mm:ss.SSSSSS yyyy", "Sun Mar 01 13:05:09.120000 2026"),
            ("yyyy-MM-dd'T'HH:mm:ss.SSSX", "2026-03-01T13:05:09.120Z"),
            ("yyyyMMddHHmmssSSS", "20260301130509120"),
            ("ddMMMyy hh'h'mm:ss.SSSa", "01Mar26 01h05:09.120PM"),
        ] {
            assert_eq!(written(pattern), text);
            assert_eq!(read(pattern, text), Some(MOMENT), "{text} by {pattern}");
        }
    }

    #[test]
    fn log_formats_are_parsed() {
        let noon = MOMENT - MOMENT % DAY + 12 * 3_600_000;
        for (pattern, text) in [
            ("dd/MMM/yyyy:HH:mm:ss Z", "01/Mar/2026:14:00:00 +0200"),
            ("dd/MMM/yyyy:HH:mm:ss Z", "01/mar/2026:08:30:00 -03:30"),
            ("EEE, dd MMM yyyy HH:mm:ss Z", "Sun, 01 Mar 2026 12:00:00 GMT"),
            ("EEE MMM d HH:mm:ss yyyy", "Sun Mar  1 12:00:00 2026"),
            ("MMMM d, yyyy h a", "March 1, 2026 12 pm"),
            ("d MMM yyyy HH", "1 MARCH 2026 12"),
            ("yyyy-MM-dd HHX", "2026-03-01 14+02"),
        ] {
            assert_eq!(read(pattern, text), Some(noon), "{text} by {pattern}");
        }
        for (pattern, text) in [
            ("dd MMM yyyy", "01 Ma 2026"),
            ("dd MMM yyyy", "01 003 2026"),
            ("dd MMM yyyy", "31 Feb 2026"),
            ("HH:mm Z", "12:00 CET"),
            ("hh a", "13 PM"),
            ("hh a", "1 é"),
            ("MMM", "é"),
            ("HHX", "12+é"),
        ] {
            assert_eq!(read(pattern, text), None, "{text} by {pattern}");
        }
    }

    #[test]
    fn unknown_letters_are_reported() {
        for (pattern, letter) in [
            ("YYYY-MM-dd", 'Y'),
            ("yyyy-MM-DD", 'D'),
            ("HH:mm z", 'z'),
            ("dd. ä", 'ä'),
        ] {
            let message = TimePattern::new(pattern).unwrap_err();
            assert!(
                message.starts_with(&format!("unknown pattern letter `{letter}`")),
                "{message}"
            );
        }
        assert!(TimePattern::new("hh:mm").unwrap().check_reading().is_err());
        assert!(TimePattern::new("hh:mm a").unwrap().check_reading().is_ok());
    }
}
