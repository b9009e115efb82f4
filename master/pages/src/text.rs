//! Numbers, times and names as the pages and `proffer status` write them.

/// Longer names are cut in their middle.
const NAME_LETTERS_MAX: usize = 120;

const SECOND: i64 = 1000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// A number with commas, such as `98,214`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number of things, such as `1 task` and `2 tasks`.
pub fn things(number: u64, one: &str) -> String {
    match number {
        1 => format!("1 {one}"),
        _ => format!("{} {one}s", count(number)),
    }
}

/// An amount in thousandths: three digits where it is small, whole where it is large.
pub fn amount(thousandths: u64) -> String {
    let (whole, rest) = (thousandths / 1000, thousandths % 1000);
    let text = match whole {
        0..10 => format!("{whole}.{:02}", rest / 10),
        10..100 => format!("{whole}.{}", rest / 100),
        _ => return count((thousandths + 500) / 1000),
    };
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// An amount of memory or disk, which resources have in thousandths of a MiB.
pub fn space(thousandths: u64) -> String {
    let mut value = thousandths;
    for unit in ["MiB", "GiB", "TiB"] {
        // 1,024 GiB are 1 TiB, but 1,536 MiB are better read than 1.5 GiB only where they are exact.
        if value < 1024 * 1000 {
            return format!("{} {unit}", amount(value));
        }
        value /= 1024;
    }
    format!("{} PiB", amount(value))
}

/// A number of bytes.
pub fn bytes(bytes: u64) -> String {
    match bytes {
        0..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{} KiB", amount(bytes.saturating_mul(1000) / 1024)),
        _ => space(u64::try_from(u128::from(bytes) * 1000 / 1_048_576).unwrap_or(u64::MAX)),
    }
}

/// A part of a whole, in thousandths of it.
pub fn share(part: u64, whole: u64) -> u64 {
    match whole {
        0 => 0,
        _ => u64::try_from(u128::from(part) * 1000 / u128::from(whole)).unwrap_or(u64::MAX),
    }
}

/// Thousandths as a number of percent, such as `31.4`.
pub fn percent(thousandths: u64) -> String {
    format!("{}.{}", thousandths / 10, thousandths % 10)
}

/// A span by its two largest units, such as `4 min 12 s`; below ten seconds with a tenth.
pub fn span(millis: i64) -> String {
    let millis = millis.max(0);
    if millis < 10 * SECOND {
        return format!("{}.{} s", millis / SECOND, millis % SECOND / 100);
    }
    const UNITS: [(&str, i64); 4] = [("d", DAY), ("h", HOUR), ("min", MINUTE), ("s", SECOND)];
    let first = UNITS.iter().position(|(_, unit)| millis >= *unit).unwrap_or(3);
    let (name, unit) = UNITS[first];
    let whole = millis / unit;
    match UNITS.get(first + 1) {
        // After ten of them the smaller unit tells nothing more.
        Some((smaller, size)) if whole < 10 && millis % unit / size > 0 => {
            format!("{whole} {name} {} {smaller}", millis % unit / size)
        }
        _ => format!("{whole} {name}"),
    }
}

/// A moment of the calendar, in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    /// Year, month and day, both from 1 on.
    pub date: (i64, u8, u8),
    /// Hour, minute and second.
    pub time: (u8, u8, u8),
}

impl Moment {
    /// From seconds since 1970. Years are counted from March, so that a leap day is the last of its year.
    pub fn of_seconds(seconds: i64) -> Self {
        let (days, of_day) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
        let since_march_0 = days + 719_468;
        let (era, day) = (since_march_0.div_euclid(146_097), since_march_0.rem_euclid(146_097));
        let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        let day = day - (153 * month + 2) / 5 + 1;
        let in_next_year = i64::from(month >= 10);
        let small = |number: i64| u8::try_from(number).unwrap_or_default();
        Self {
            date: (
                year + era * 400 + in_next_year,
                small(month + 3 - 12 * in_next_year),
                small(day),
            ),
            time: (small(of_day / 3600), small(of_day / 60 % 60), small(of_day % 60)),
        }
    }

    fn of_millis(millis: i64) -> Self {
        Self::of_seconds(millis.div_euclid(SECOND))
    }
}

/// The time of day, with the date where that is another one: `14:02:11` or `21 Dec 14:02`.
pub fn clock(millis: i64, now: i64) -> String {
    const MONTHS: [&str; 12] = [
        "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
    ];
    let (at, today) = (Moment::of_millis(millis), Moment::of_millis(now));
    let ((year, month, day), (hour, minute, second)) = (at.date, at.time);
    let month = MONTHS.get(usize::from(month).wrapping_sub(1)).unwrap_or(&"");
    if at.date == today.date {
        format!("{hour:02}:{minute:02}:{second:02}")
    } else if year == today.date.0 {
        format!("{day} {month} {hour:02}:{minute:02}")
    } else {
        format!("{day} {month} {year}")
    }
}

/// The hour and minute alone, with the date where that is another one.
pub fn short_clock(millis: i64, now: i64) -> String {
    let text = clock(millis, now);
    match text.len() {
        8 if text.is_ascii() && text.as_bytes()[2] == b':' => text[..5].to_owned(),
        _ => text,
    }
}

/// The whole time in UTC, such as `2026-03-01 12:30:05 UTC`.
pub fn whole_time(millis: i64) -> String {
    let Moment { date, time } = Moment::of_millis(millis);
    let ((year, month, day), (hour, minute, second)) = (date, time);
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
}

/// Text of users on one line: what would not be seen, or would turn the rest round, is shown as a sign.
pub fn plain(text: &str) -> String {
    text.chars().map(|letter| visible(letter).unwrap_or(letter)).collect()
}

/// What a program wrote, as text: lines stay, sequences for terminals are left out, and other letters that are not seen are signs.
pub fn written(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '\n' | '\t' => shown.push(letter),
            // Of a line that a program wrote again and again all states are there.
            '\r' if letters.peek() == Some(&'\n') => {}
            '\r' => shown.push('\n'),
            '\u{1b}' => match letters.next() {
                // Up to the letter that ends a control sequence, or the bell that ends a title.
                Some('[') => drop(letters.find(|letter| ('@'..='~').contains(letter))),
                Some(']') => drop(letters.find(|letter| matches!(letter, '\u{7}' | '\u{1b}'))),
                _ => {}
            },
            letter => shown.push(visible(letter).unwrap_or(letter)),
        }
    }
    shown
}

/// The sign for a letter that is not seen itself.
fn visible(letter: char) -> Option<char> {
    match letter {
        '\0'..='\u{1f}' => char::from_u32(0x2400 + letter as u32),
        '\u{7f}' => Some('\u{2421}'),
        '\u{80}'..='\u{9f}'
        | '\u{200b}'..='\u{200f}'
        | '\u{2028}'..='\u{202e}'
        | '\u{2060}'..='\u{2069}'
        | '\u{feff}' => Some('\u{fffd}'),
        _ => None,
    }
}

/// A name of a user's: as [`plain`], and cut in its middle where it is too long for a line.
pub fn name(text: &str) -> String {
    let text = plain(text);
    let letters = text.chars().count();
    if letters <= NAME_LETTERS_MAX {
        return text;
    }
    let half = NAME_LETTERS_MAX / 2;
    let (begin, end) = (text.chars().take(half), text.chars().skip(letters - half));
    begin.chain(['…']).chain(end).collect()
}

/// The parts of a text of our own, and which of them stand between backquotes: names and commands.
pub fn pieces(text: &str) -> impl Iterator<Item = (bool, &str)> {
    let parts = text.split('`').enumerate().map(|(at, part)| (at % 2 == 1, part));
    parts.filter(|(_, part)| !part.is_empty())
}

/// A text as a part of an address: in paths, queries and fragments alike. `keep` are signs that stay.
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

/// The text of a part of an address. What is no UTF-8 is replaced.
pub fn decoded(text: &str) -> String {
    let digit = |at: usize| {
        text.as_bytes()
            .get(at)
            .and_then(|digit| char::from(*digit).to_digit(16))
    };
    let mut bytes = Vec::with_capacity(text.len());
    let mut at = 0;
    while let Some(byte) = text.as_bytes().get(at) {
        match (*byte, digit(at + 1), digit(at + 2)) {
            (b'%', Some(high), Some(low)) => {
                bytes.push((high * 16 + low) as u8);
                at += 2;
            }
            (byte, ..) => bytes.push(byte),
        }
        at += 1;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// A name as a shell takes it.
pub(crate) fn quoted(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./:@".contains(letter);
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
        assert_eq!(
            [0, 999, 1000, 98_214, 1_000_000].map(count),
            ["0", "999", "1,000", "98,214", "1,000,000"]
        );
        assert_eq!(
            [0, 500, 1250, 22_000, 22_500, 120_495_400].map(amount),
            ["0", "0.5", "1.25", "22", "22.5", "120,495"]
        );
        assert_eq!(
            [0, 512_000, 1_536_000, 340_787_200_000].map(space),
            ["0 MiB", "512 MiB", "1.5 GiB", "325 TiB"]
        );
        assert_eq!([12, 2048, 41 << 20].map(bytes), ["12 B", "2 KiB", "41 MiB"]);
        assert_eq!(percent(share(314, 1000)), "31.4");
        assert_eq!(
            (share(1, 0), things(1, "task"), things(1200, "task")),
            (0, "1 task".into(), "1,200 tasks".into())
        );
    }

    #[test]
    fn spans_have_one_or_two_units() {
        let shown = [
            800,
            12_000,
            252_000,
            24 * MINUTE,
            6 * DAY + 23 * HOUR,
            12 * DAY + 3 * HOUR,
            -5,
        ]
        .map(span);
        assert_eq!(
            shown,
            ["0.8 s", "12 s", "4 min 12 s", "24 min", "6 d 23 h", "12 d", "0.0 s"]
        );
    }

    #[test]
    fn times_of_today_have_no_date() {
        let now = 1_798_761_599_000;
        assert_eq!(whole_time(now), "2026-12-31 23:59:59 UTC");
        assert_eq!(
            (clock(now, now), short_clock(now, now)),
            ("23:59:59".into(), "23:59".into())
        );
        assert_eq!(clock(now - DAY, now), "30 Dec 23:59");
        assert_eq!(short_clock(951_782_400_000, now), "29 Feb 2000");
    }

    #[test]
    fn names_cannot_hide_what_they_are() {
        assert_eq!(plain("a\u{1b}[31mb\u{202e}c\n"), "a␛[31mb\u{fffd}c␊");
        assert_eq!(
            written("\u{1b}[1;31mred\u{1b}[0m\r\n50 %\r60 %\t\u{1b}]0;title\u{7}\u{8}"),
            "red\n50 %\n60 %\t␈"
        );
        let long = name(&"x".repeat(10_000));
        assert_eq!(long.chars().count(), NAME_LETTERS_MAX + 1);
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
