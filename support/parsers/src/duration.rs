//! Parsers for durations.

use std::time::Duration;

/// A duration, or `None` for never. The alias keeps clap from treating the flag itself as optional.
pub type OrNever = Option<Duration>;

/// The duration that stands for `none` (never) where a program cannot use an `Option`: a hundred years.
pub const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

const EXPECTED: &str = "expected a duration such as 500ms, 15s, 10min, 2h or 7d; a plain number means seconds";

/// Parses a duration: `500ms`, `15s`, `1.5min`, `1h30min`, `7 days`. A plain number means seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    parse(text.trim()).ok_or_else(|| EXPECTED.to_owned())
}

/// Parses a positive duration.
pub fn longer_than_zero(text: &str) -> Result<Duration, String> {
    let positive = parse(text.trim()).filter(|duration| !duration.is_zero());
    positive.ok_or_else(|| EXPECTED.replacen("a duration", "a duration longer than 0,", 1))
}

/// Parses a positive duration, or `none` for never.
pub fn duration_or_none(text: &str) -> Result<OrNever, String> {
    if is_none(text) {
        return Ok(None);
    }
    longer_than_zero(text).map(Some).map_err(mention_none)
}

/// Parses a duration; `none` is [`FOREVER`].
pub fn duration_or_forever(text: &str) -> Result<Duration, String> {
    if is_none(text) {
        return Ok(FOREVER);
    }
    duration(text).map_err(mention_none)
}

/// Parses a duration and returns it in seconds; `none` is [`FOREVER`].
pub fn seconds_or_forever(text: &str) -> Result<f64, String> {
    duration_or_forever(text).map(|duration| duration.as_secs_f64())
}

/// Parses a duration of whole seconds.
pub fn whole_seconds(text: &str) -> Result<u32, String> {
    let duration = duration(text)?;
    let seconds = u32::try_from(duration.as_secs()).ok();
    let whole = seconds.filter(|_| duration.subsec_nanos() == 0);
    whole.ok_or_else(|| "expected a duration of whole seconds, such as 5s".to_owned())
}

fn is_none(text: &str) -> bool {
    text.trim().eq_ignore_ascii_case("none")
}

fn mention_none(expected: String) -> String {
    format!("{expected}, and `none` means never")
}

fn parse(text: &str) -> Option<Duration> {
    if let Ok(seconds) = text.parse() {
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    let mut total = (!rest.is_empty()).then_some(Duration::ZERO)?;
    while !rest.is_empty() {
        let number_end = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let number: f64 = rest[..number_end].parse().ok()?;
        rest = rest[number_end..].trim_start();
        let unit_end = rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len());
        let part = Duration::try_from_secs_f64(number * unit_seconds(&rest[..unit_end])?).ok()?;
        total = total.checked_add(part)?;
        rest = rest[unit_end..].trim_start();
    }
    Some(total)
}

fn unit_seconds(unit: &str) -> Option<f64> {
    Some(match unit.to_lowercase().as_str() {
        "ns" | "nsec" | "nsecs" => 1e-9,
        "us" | "µs" | "μs" | "usec" | "usecs" => 1e-6,
        "ms" | "msec" | "msecs" | "millisecond" | "milliseconds" => 0.001,
        "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
        "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3600.0,
        "d" | "day" | "days" => 86_400.0,
        "w" | "week" | "weeks" => 604_800.0,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_are_read_in_all_their_forms() {
        for (text, milliseconds) in [
            ("500ms", 500),
            ("15s", 15_000),
            ("15 S", 15_000),
            ("30secs", 30_000),
            ("1.5min", 90_000),
            ("1h30min", 5_400_000),
            ("1 hour 30 minutes", 5_400_000),
            ("7d", 604_800_000),
            ("1week", 604_800_000),
            ("604800", 604_800_000),
            (" 0.25 ", 250),
            ("1e3", 1_000_000),
            ("+2s", 2_000),
            ("0", 0),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(milliseconds)), "{text}");
        }
        for bad in [
            "", " ", "+", "s", "-1", "-3s", "NaN", "inf", "1,5min", "5 apples", "5s,", "1.2.3s", "1e400", "none",
            "1s 5", "٣s",
        ] {
            assert!(
                duration(bad).unwrap_err().starts_with("expected a duration such as"),
                "{bad}"
            );
        }
    }

    #[test]
    fn never_is_none_where_it_makes_sense() {
        assert_eq!(duration_or_none("None"), Ok(None));
        assert_eq!(duration_or_none("1s"), Ok(Some(Duration::from_secs(1))));
        assert!(duration_or_none("0").unwrap_err().contains("longer than 0"));
        assert_eq!(duration_or_forever("none"), Ok(FOREVER));
        assert_eq!(duration_or_forever("0"), Ok(Duration::ZERO));
        assert_eq!(seconds_or_forever("1.5min"), Ok(90.0));
    }

    #[test]
    fn some_durations_are_whole_seconds() {
        assert_eq!((whole_seconds("5"), whole_seconds("2min")), (Ok(5), Ok(120)));
        for bad in ["500ms", "0.5", "1000000w", "-1"] {
            assert!(whole_seconds(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_text_is_read_or_refused(text in "[-+0-9a-zA-Zµ. ]{0,12}|\\PC{0,8}") {
            let _ = duration(&text);
        }

        #[test]
        fn parts_are_added(hours in 0..1000_u64, minutes in 0..1000_u64, milliseconds in 0..1000_u64) {
            let text = format!("{hours}h {minutes}min{milliseconds}ms");
            let sum = Duration::from_secs(hours * 3600 + minutes * 60) + Duration::from_millis(milliseconds);
            prop_assert_eq!(duration(&text), Ok(sum));
        }
    }
}
