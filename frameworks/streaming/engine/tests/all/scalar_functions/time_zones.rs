//! Truncation and calendar windows around the transitions of all time zones.

use std::collections::HashSet;
use std::fs;
use std::io::Write as _;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use arrow_array::{ArrayRef, TimestampMillisecondArray};
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ToSpan as _};

use super::evaluate;
use crate::functions::refusal;
use crate::sql_run::{numbers, start};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// The year 2040.
const END: i64 = 2_208_988_800_000;

/// The periods of a zone with one UTC offset each, in order.
struct Offsets(Vec<(Range<i64>, i64)>);

impl Offsets {
    fn of(zone: &TimeZone) -> Offsets {
        let ms = |offset: Offset| i64::from(offset.seconds()) * 1_000;
        let mut periods = vec![(i64::MIN..i64::MAX, ms(zone.to_offset(Timestamp::MIN)))];
        for transition in zone.following(Timestamp::MIN) {
            let at = transition.timestamp().as_millisecond();
            if at > END + 800 * DAY {
                break;
            }
            periods.last_mut().unwrap().0.end = at;
            periods.push((at..i64::MAX, ms(transition.offset())));
        }
        Offsets(periods)
    }

    /// The first timestamp and the end of those in the periods whose local time lies in the range of their offset.
    fn hull(&self, near: usize, local: impl Fn(i64) -> Range<i64>) -> (i64, i64) {
        let periods = self.0.iter().skip(near.saturating_sub(10)).take(21);
        let parts = periods.map(|(period, offset)| {
            let local = local(*offset);
            period.start.max(local.start - offset)..period.end.min(local.end - offset)
        });
        let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
        (parts[0].start, parts[parts.len() - 1].end)
    }

    /// Returns DATE_TRUNC, the start of the window and its end.
    fn expected(&self, unit: &str, time: i64) -> [i64; 3] {
        let index = self.0.partition_point(|(period, _)| period.end <= time);
        let offset = self.0[index].1;
        if unit == "HOUR" {
            let hour = time - (time + offset).rem_euclid(HOUR);
            // Only an offset for which `hour` is a full hour has timestamps in the window.
            let local = |other: i64| match (hour + other) % HOUR {
                0 => hour + other..hour + other + HOUR,
                _ => 0..0,
            };
            let (start, end) = self.hull(index, local);
            return [hour, start, end];
        }
        let local = Timestamp::from_second((time + offset).div_euclid(1_000)).unwrap();
        let date = Offset::UTC.to_datetime(local).date();
        let (first, length) = match unit {
            "DAY" => (date, 1.day()),
            "WEEK" => (date - date.weekday().to_monday_zero_offset().days(), 7.days()),
            "MONTH" => (date.first_of_month(), 1.month()),
            "QUARTER" => (date.first_of_month() - ((date.month() - 1) % 3).months(), 3.months()),
            _ => (date.first_of_year(), 1.year()),
        };
        let [from, to] =
            [first, first + length].map(|date| Offset::UTC.to_timestamp(date.into()).unwrap().as_millisecond());
        let (start, end) = self.hull(index, |_| from..to);
        [start, start, end]
    }
}

/// The timestamps to test around a transition that moves the clocks by `shift`.
pub(super) fn around(transition: i64, shift: i64) -> impl Iterator<Item = i64> {
    let distances = [0, 20 * MINUTE, shift.abs(), shift.abs() + HOUR];
    distances
        .into_iter()
        .flat_map(move |distance| [transition - distance - 1, transition + distance])
}

/// Checks the transitions from `since` until 2040. Of those with the same `class` of timestamp, it takes one for each pair of offsets.
fn check_transitions(since: i64, class: fn(&str, i64) -> i64) {
    let database = TimeZoneDatabase::bundled();
    let (mut seen, mut checked) = (HashSet::new(), 0);
    for name in database.available() {
        let offsets = Offsets::of(&database.get(name.as_str()).unwrap());
        for unit in ["HOUR", "DAY", "WEEK", "MONTH", "QUARTER", "YEAR"] {
            let transitions = offsets.0.windows(2).map(|pair| (pair[0].0.end, pair[0].1, pair[1].1));
            let transitions = transitions.filter(|(at, before, after)| {
                (since..END).contains(at) && seen.insert((unit, class(unit, at + before), *before, *after))
            });
            let times: Vec<i64> = transitions
                .flat_map(|(at, before, after)| around(at, after - before))
                .collect();
            if times.is_empty() {
                continue;
            }
            let query = format!(
                "SELECT DATE_TRUNC('{unit}', at, '{name}') AS truncated, window_start, window_end
                 FROM TUMBLE(t, at, INTERVAL '1' {unit}, zone => '{name}')"
            );
            let column: ArrayRef = Arc::new(TimestampMillisecondArray::from(times.clone()));
            let batch = evaluate("at TIMESTAMP, WATERMARK FOR at AS at", &[("at", column)], &query).unwrap();
            let columns = ["truncated", "window_start", "window_end"].map(|name| numbers(&batch, name));
            for (row, time) in times.iter().enumerate() {
                let found = columns.each_ref().map(|column| column[row]);
                assert_eq!(found, offsets.expected(unit, *time), "{unit} of {time} in {name}");
                assert!(found[0] <= found[1] && (found[1]..found[2]).contains(time));
            }
            checked += times.len();
        }
    }
    assert!(checked > 5_000, "{checked} timestamps");
}

#[test]
#[ignore = "run by .ci/run engine"]
fn all_units_are_right_at_each_kind_of_transition_since_1970() {
    check_transitions(0, |unit, local| {
        // Longer units differ from days only at their own bounds.
        let next_day = Offset::UTC.to_datetime(Timestamp::from_millisecond(local + DAY / 2).unwrap());
        let is_bound = match unit {
            "HOUR" | "DAY" => true,
            "WEEK" => next_day.weekday().to_monday_zero_offset() == 0,
            "MONTH" => next_day.day() == 1,
            "QUARTER" => next_day.day() == 1 && next_day.month() % 3 == 1,
            _ => next_day.day_of_year() == 1,
        };
        if is_bound { local.rem_euclid(DAY) } else { -1 }
    });
}

#[test]
#[ignore = "run by .ci/run long"]
fn all_units_are_right_at_every_transition() {
    check_transitions(i64::MIN, |_, local| local);
}

/// Counts the rows of `log` in each local hour of Vienna.
fn hourly_counts(settings: &str, log: &Path) -> String {
    format!(
        "{settings} CREATE SOURCE t (at TIMESTAMP, WATERMARK FOR at AS at) WITH (connector = 'files', path = '{}');
         CREATE SINK o WITH (connector = 'blackhole') AS
         SELECT DATE_FORMAT(window_start, 'HH') AS a, DATE_FORMAT(window_end, 'HH') AS b, COUNT(*) AS n
         FROM TUMBLE(t, at, INTERVAL '1' HOUR, zone => 'Europe/Vienna') GROUP BY window_start, window_end",
        log.display()
    )
}

/// Appends a row of the night in which Vienna repeats the hour from 00:00 UTC.
fn append(log: &Path, time: &str) {
    let mut file = fs::File::options().create(true).append(true).open(log).unwrap();
    file.write_all(format!("{{\"at\": \"2026-10-25T{time}Z\"}}\n").as_bytes())
        .unwrap();
}

#[test]
fn the_watermark_closes_both_occurrences_of_a_repeated_hour() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("t.json");
    append(&log, "00:40");
    let running = start(&hourly_counts("", &log), 2, None);
    for (closed, time) in [(1, "01:00:01"), (2, "02:00:01")] {
        append(&log, time);
        running.wait_for("o", closed);
    }
    assert_eq!(running.drain(), ["00 01 1", "01 02 1", "02 03 1"]);
}

#[test]
fn an_open_window_continues_after_a_restart() {
    for (settings, expected) in [
        ("SET planner_version = 2;", &["00 02 3"][..]),
        ("", &["00 01 1", "01 02 2"]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (log, store) = (dir.path().join("t.json"), dir.path().join("store"));
        append(&log, "00:40");
        let running = start(&hourly_counts(settings, &log), 1, Some(&store));
        running.wait_for("t", 1);
        running.stop();
        append(&log, "01:10");
        append(&log, "01:40");
        let running = start(&hourly_counts(settings, &log), 2, Some(&store));
        running.wait_for("t", 2);
        assert_eq!(running.drain(), expected);
    }
}

#[test]
fn other_windows_reject_a_zone() {
    for window in [
        "TUMBLE(t, at, INTERVAL '30' MINUTE",
        "HOP(t, at, INTERVAL '1' HOUR, INTERVAL '1' DAY",
        "CUMULATE(t, at, INTERVAL '1' HOUR, INTERVAL '1' DAY",
        "SESSION(t, at, INTERVAL '1' HOUR",
    ] {
        let script = hourly_counts("", Path::new("/in")).replace("TUMBLE(t, at, INTERVAL '1' HOUR", window);
        let error = refusal(&script);
        assert!(
            error.contains("calendar window") || error.contains("unexpected argument"),
            "{error}"
        );
    }
}
