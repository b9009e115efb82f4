//! The occurrences of a cron expression in a time zone, including daylight saving time.
//!
//! An expression without `*` or `/` in its time fields names wall-clock times. If the clocks go back and repeat such a
//! time, it occurs once. If they go forward and skip it, it occurs at the end of the gap. Other expressions are
//! intervals, and follow real time.
//!
//! The day fields combine as in cronie: if either begins with `*`, a day must match both, and otherwise one of them.

use std::cmp::Ordering;

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{CivilDate, CivilDateTime, CivilTime, CronDateTime, CronError, Resolution, Weekday};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{SignedDuration, Timestamp, Zoned, civil};
use proffer_proto::Rejection;
use proffer_task_spec::values::check_text;

use crate::Millis;

const ACCEPTED: &str = "minute, hour, day of month, month and day of week, such as \"30 2 * * MON-FRI\", or @hourly, \
                        @daily, @weekly or @monthly";

#[derive(Clone, Debug)]
pub(crate) struct Cron {
    pattern: croner::Cron,
    zone: TimeZone,
    /// True if the expression names wall-clock times.
    pub(crate) is_fixed_time: bool,
}

impl Cron {
    /// Parses the fields `cron` and `time_zone`.
    pub(crate) fn parse(expression: &str, zone: &str) -> Result<Self, Rejection> {
        check_text("cron", expression, 1, 256)?;
        let parser = CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed);
        let (has_star_day, is_fixed_time) = match expression.split_whitespace().collect::<Vec<_>>()[..] {
            [.., minute, hour, day, _, weekday] => (
                day.starts_with('*') || weekday.starts_with('*'),
                ![minute, hour].iter().any(|field| field.contains(['*', '/'])),
            ),
            _ => (false, !expression.trim().eq_ignore_ascii_case("@hourly")),
        };
        let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard);
        let parser = parser.dom_and_dow(has_star_day).build();
        let invalid = |error| Rejection::new("cron", format!("is {expression:?} ({error})"), ACCEPTED);
        let unknown = |_| {
            Rejection::new(
                "time_zone",
                format!("is {zone:?}"),
                "an IANA name such as Europe/Berlin, or UTC",
            )
        };
        Ok(Self {
            pattern: parser.parse(expression).map_err(invalid)?,
            zone: TimeZone::get(zone).map_err(unknown)?,
            is_fixed_time,
        })
    }

    /// Rejects an expression that matches no date.
    pub(crate) fn check_occurs(&self, expression: &str) -> Result<(), Rejection> {
        let never = || Rejection::new("cron", format!("is {expression:?}, which matches no date"), ACCEPTED);
        self.after(0).map(drop).ok_or_else(never)
    }

    /// A time in the time zone, as RFC 3339.
    pub(crate) fn format(&self, time: Millis) -> Option<String> {
        Some(self.local(time)?.0.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string())
    }

    /// The first occurrence after `time`.
    pub(crate) fn after(&self, time: Millis) -> Option<Millis> {
        let inclusive = false;
        let found = self.pattern.find_next_occurrence(&self.local(time)?, inclusive);
        Some(found.ok()?.0.timestamp().as_millisecond())
    }

    /// The last occurrence at or before `time`.
    pub(crate) fn at_or_before(&self, time: Millis) -> Option<Millis> {
        let inclusive = true;
        let found = self.pattern.find_previous_occurrence(&self.local(time)?, inclusive);
        Some(found.ok()?.0.timestamp().as_millisecond())
    }

    fn local(&self, time: Millis) -> Option<LocalTime> {
        let timestamp = Timestamp::from_second(time.div_euclid(1000)).ok()?;
        Some(LocalTime(timestamp.to_zoned(self.zone.clone())))
    }
}

/// Adapts jiff's time type to croner. Croner's own `jiff` feature would link a second version of jiff.
#[derive(Clone, Debug)]
struct LocalTime(Zoned);

impl CronDateTime for LocalTime {
    fn to_civil(&self) -> CivilDateTime {
        let time = &self.0;
        CivilDateTime::new(
            CivilDate::from_parts_unchecked(time.year().into(), time.month() as u32, time.day() as u32),
            CivilTime::from_parts_unchecked(time.hour() as u32, time.minute() as u32, time.second() as u32),
        )
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(self.0.weekday().to_sunday_zero_offset() as u32)
    }

    fn resolve_civil(&self, time: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let date = civil::Date::new(time.year() as i16, time.month() as i8, time.day() as i8);
        let date = date.map_err(|_| CronError::InvalidTime)?;
        let time = date.at(time.hour() as i8, time.minute() as i8, time.second() as i8, 0);
        let zone = self.0.time_zone();
        let with = |offset: Offset| {
            let timestamp = offset.to_timestamp(time).map_err(|_| CronError::InvalidTime)?;
            Ok::<_, CronError>(Self(timestamp.to_zoned(zone.clone())))
        };
        Ok(match zone.to_ambiguous_timestamp(time).offset() {
            AmbiguousOffset::Unambiguous { offset } => Resolution::Single(with(offset)?),
            AmbiguousOffset::Fold { before, after } => Resolution::Ambiguous(with(before)?, with(after)?),
            AmbiguousOffset::Gap { .. } => Resolution::Gap,
        })
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0.checked_add(SignedDuration::from_secs(seconds)).ok().map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.timestamp().cmp(&other.0.timestamp())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn time(text: &str) -> Millis {
        text.parse::<Timestamp>().unwrap().as_millisecond()
    }

    /// Berlin skips 02:00 to 03:00 on 28 March 2027 at 01:00 UTC, and repeats it on 31 October at 01:00 UTC.
    #[test]
    fn no_run_is_doubled_or_lost_when_the_clocks_change() {
        for (expression, start, expected) in [
            ("30 2 * * *", "03-27T00:00", "03-27T01:30 03-28T01:00 03-29T00:30"),
            ("30 2,14 * * *", "03-27T12:00", "03-27T13:30 03-28T01:00 03-28T12:30"),
            ("30 2 * * *", "10-30T00:00", "10-30T00:30 10-31T00:30 11-01T01:30"),
            ("30 2,14 * * *", "10-31T00:00", "10-31T00:30 10-31T13:30 11-01T01:30"),
            ("30 * * * *", "03-28T00:00", "03-28T00:30 03-28T01:30 03-28T02:30"),
            ("30 * * * *", "10-31T00:00", "10-31T00:30 10-31T01:30 10-31T02:30"),
        ] {
            let cron = Cron::parse(expression, "Europe/Berlin").unwrap();
            let in_2027 = |text: &str| time(&format!("2027-{text}:00Z"));
            let expected: Vec<Millis> = expected.split(' ').map(in_2027).collect();
            // A scheduler may start its search at any minute, forwards or backwards.
            for now in (in_2027(start)..expected[2]).step_by(600_000) {
                let next = expected.iter().copied().find(|time| *time > now);
                assert_eq!(cron.after(now), next, "{expression} after {now}");
                if let Some(last) = expected.iter().copied().rfind(|time| *time <= now) {
                    assert_eq!(cron.at_or_before(now), Some(last), "{expression} before {now}");
                }
            }
        }
    }

    #[test]
    fn weekdays_count_from_sunday() {
        let start = time("2027-01-01T00:00:00Z");
        for expression in ["0 0 * * 0", "0 0 * * 7", "0 0 * * sun", "@weekly"] {
            let next = Cron::parse(expression, "UTC").unwrap().after(start);
            assert_eq!(next, Some(time("2027-01-03T00:00:00Z")), "{expression}");
        }
    }

    /// 1 January 2027 is a Friday.
    #[test]
    fn day_fields_combine_as_in_cronie() {
        for (expression, expected) in [
            ("0 0 */1 * MON", "01-04 01-11 01-18"),
            ("0 0 13 * */1", "01-13 02-13 03-13"),
            ("0 0 1-7 * */7", "01-03 02-07 03-07"),
            ("0 0 0 */2 * MON", "01-11 01-25 02-01"),
            ("0 0 */10 * */2", "01-21 01-31 02-11"),
            ("0 0 */10 * *", "01-11 01-21 01-31"),
            ("0 0 13 * MON", "01-04 01-11 01-13"),
            ("0 0 1-31 * MON", "01-02 01-03 01-04"),
        ] {
            let cron = Cron::parse(expression, "UTC").unwrap();
            let times = std::iter::successors(Some(time("2027-01-01T00:00:00Z")), |time| cron.after(*time));
            let days = times
                .skip(1)
                .take(3)
                .map(|time| cron.format(time).unwrap()[5..10].to_owned());
            assert_eq!(Vec::from_iter(days).join(" "), expected, "{expression}");
        }
    }

    proptest! {
        #[test]
        fn any_expression_is_rejected_or_moves_forward(text in "((\\*|[0-9]{1,2}|L|é)([-/,#][0-9]{1,2})? ){4,6}") {
            if let Ok(cron) = Cron::parse(&text, "America/New_York") && cron.check_occurs(&text).is_ok() {
                let now = time("2027-11-07T05:59:59.5Z");
                prop_assert!(cron.after(now).is_some_and(|next| next > now));
            }
        }
    }
}
