//! Human-readable numbers, sizes, durations and timestamps.

use std::time::Duration;

use crate::calendar::{Date, DateTime};

/// Formats a number with thousands separators: `98,214`.
pub fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a fixed-point number given in thousandths. A number below 100 gets at most three digits (`1.25`, `22.5`);
/// larger numbers are rounded to an integer.
pub fn format_thousandths(thousandths: u64) -> String {
    let (whole, fraction) = (thousandths / 1000, thousandths % 1000);
    let text = match whole {
        0..10 => format!("{whole}.{:02}", fraction / 10),
        10..100 => format!("{whole}.{}", fraction / 100),
        _ => return format_count(thousandths.saturating_add(500) / 1000),
    };
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats a size given in thousandths of a MiB, the unit of memory and disk resources: `512 MiB`, `1.5 GiB`.
pub fn format_mebibytes(thousandths: u64) -> String {
    let mut value = thousandths;
    for unit in ["MiB", "GiB", "TiB"] {
        if value < 1024 * 1000 {
            return format!("{} {unit}", format_thousandths(value));
        }
        value /= 1024;
    }
    format!("{} PiB", format_thousandths(value))
}

/// Formats a size in binary units: `12 B`, `2 KiB`, `1.5 GiB`.
pub fn format_bytes(bytes: u64) -> String {
    match bytes {
        0..1024 => format!("{bytes} B"),
        1024..1_048_576 => format!("{} KiB", format_thousandths(bytes * 1000 / 1024)),
        _ => format_mebibytes(u64::try_from(u128::from(bytes) * 1000 / 1_048_576).unwrap_or(u64::MAX)),
    }
}

/// Formats a duration with at most two units, rounded down: `800 ms`, `1.5 s`, `4 min 12 s`, `24 min`.
pub fn format_duration(duration: Duration) -> String {
    const UNITS: [(&str, u64); 4] = [("d", 86_400), ("h", 3600), ("min", 60), ("s", 1)];
    let (seconds, millis) = (duration.as_secs(), duration.subsec_millis());
    match (seconds, millis) {
        (0, 1..) => return format!("{millis} ms"),
        (..10, 100..) => return format!("{seconds}.{} s", millis / 100),
        _ => {}
    }
    let first = UNITS.iter().position(|(_, size)| seconds >= *size);
    let first = first.unwrap_or(UNITS.len() - 1);
    let (unit, size) = UNITS[first];
    let (whole, rest) = (seconds / size, seconds % size);
    match UNITS.get(first + 1) {
        // With ten or more of the larger unit, the smaller unit adds too little to be shown.
        Some((smaller, size)) if whole < 10 && rest >= *size => format!("{whole} {unit} {} {smaller}", rest / size),
        _ => format!("{whole} {unit}"),
    }
}

/// Formats seconds since the Unix epoch as RFC 3339 in UTC: `2026-03-01T12:30:05Z`.
pub fn format_timestamp(seconds: i64) -> String {
    let time = DateTime::from_unix_seconds(seconds);
    let Date { year, month, day } = time.date;
    let (hour, minute, second) = (time.hour, time.minute, time.second);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}

/// Formats each byte as two lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_sizes_are_abbreviated() {
        assert_eq!(
            [0, 999, 1000, 98_214, 1_000_000].map(format_count),
            ["0", "999", "1,000", "98,214", "1,000,000"]
        );
        assert_eq!(
            [0, 500, 1250, 22_000, 22_500, 120_495_400].map(format_thousandths),
            ["0", "0.5", "1.25", "22", "22.5", "120,495"]
        );
        assert_eq!(
            [0, 512_000, 1_536_000, 340_787_200_000].map(format_mebibytes),
            ["0 MiB", "512 MiB", "1.5 GiB", "325 TiB"]
        );
        assert_eq!(
            [0, 1023, 1024, 41 << 20, 5 << 30].map(format_bytes),
            ["0 B", "1023 B", "1 KiB", "41 MiB", "5 GiB"]
        );
    }

    #[test]
    fn durations_have_one_or_two_units() {
        for (millis, expected) in [
            (0, "0 s"),
            (800, "800 ms"),
            (1_550, "1.5 s"),
            (2_000, "2 s"),
            (12_500, "12 s"),
            (252_000, "4 min 12 s"),
            (1_450_000, "24 min"),
            (7_500_000, "2 h 5 min"),
            (88_200_000, "1 d"),
            (601_200_000, "6 d 23 h"),
            (1_047_600_000, "12 d"),
        ] {
            assert_eq!(format_duration(Duration::from_millis(millis)), expected);
        }
    }

    #[test]
    fn timestamps_follow_the_gregorian_calendar() {
        for (seconds, expected) in [
            (0, "1970-01-01T00:00:00Z"),
            (-1, "1969-12-31T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_709_251_199, "2024-02-29T23:59:59Z"),
            (1_709_251_200, "2024-03-01T00:00:00Z"),
            (1_772_368_205, "2026-03-01T12:30:05Z"),
            (1_798_761_599, "2026-12-31T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(format_timestamp(seconds), expected);
        }
    }
}
