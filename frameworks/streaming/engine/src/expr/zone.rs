//! Time zones. The rules come from a bundled database, so that all workers and restarts agree.

use std::fmt;

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use super::legacy;
use crate::calendar::DAY;

/// The Gregorian calendar repeats after 400 years, weekdays included.
const CYCLE_MS: i64 = 146_097 * DAY;

/// A time zone. Zones are equal if their names are.
#[derive(Clone)]
pub struct Zone {
    name: String,
    zone: TimeZone,
}

impl fmt::Debug for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Zone").field(&self.name).finish()
    }
}

impl PartialEq for Zone {
    fn eq(&self, other: &Zone) -> bool {
        self.name == other.name
    }
}

impl Zone {
    /// Parses a zone name such as `Europe/Vienna`, or a UTC offset such as `+02:00`.
    pub fn new(name: &str) -> Result<Zone, String> {
        let bundled = jiff::tz::TimeZoneDatabase::bundled();
        let zone = offset(name).or_else(|| bundled.get(name.trim()).ok());
        let zone = zone.ok_or_else(|| {
            format!("unknown time zone '{name}'; expected a name such as 'Europe/Vienna' or an offset such as '+02:00'")
        })?;
        Ok(Zone {
            name: name.to_owned(),
            zone,
        })
    }

    pub(crate) fn is_utc(&self) -> bool {
        ["UTC", "Etc/UTC", "GMT"].contains(&self.name.as_str())
    }

    /// The name, as it was written.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Converts a UTC timestamp to local time.
    pub(crate) fn to_local(&self, timestamp: i64) -> Option<i64> {
        if legacy::is_active() {
            let at = Timestamp::from_millisecond(timestamp).ok()?;
            return timestamp.checked_add(offset_ms(self.zone.to_offset(at)));
        }
        timestamp.checked_add(self.offset_at(timestamp))
    }

    /// Converts a local time to UTC. An ambiguous time takes its first occurrence. A time in a gap moves forward by the
    /// length of the gap.
    pub(crate) fn to_utc(&self, local: i64) -> Option<i64> {
        if legacy::is_active() {
            let civil = Offset::UTC.to_datetime(Timestamp::from_millisecond(local).ok()?);
            return Some(self.zone.to_timestamp(civil).ok()?.as_millisecond());
        }
        local.checked_sub(self.offsets_around(local).0)
    }

    /// The UTC offset at a timestamp, in milliseconds.
    pub(super) fn offset_at(&self, timestamp: i64) -> i64 {
        offset_ms(self.zone.to_offset(equivalent(timestamp).0))
    }

    /// The offsets before and after the transition that skips or repeats a local time. For any other local time, both
    /// are its offset.
    pub(super) fn offsets_around(&self, local: i64) -> (i64, i64) {
        let civil = Offset::UTC.to_datetime(equivalent(local).0);
        match self.zone.to_ambiguous_timestamp(civil).offset() {
            AmbiguousOffset::Unambiguous { offset } => (offset_ms(offset), offset_ms(offset)),
            AmbiguousOffset::Gap { before, after } | AmbiguousOffset::Fold { before, after } => {
                (offset_ms(before), offset_ms(after))
            }
        }
    }

    /// The first transition after a timestamp.
    pub(super) fn next_transition(&self, timestamp: i64) -> Option<i64> {
        let (at, shift) = equivalent(timestamp);
        let transition = self.zone.following(at).next()?;
        transition.timestamp().as_millisecond().checked_add(shift)
    }
}

fn offset_ms(offset: Offset) -> i64 {
    i64::from(offset.seconds()) * 1_000
}

/// Returns a whole second at which every zone has the same rules as at `timestamp`, and the cycles between the two in
/// milliseconds. The database ends shortly before the year 10000, but its rules repeat with the calendar.
fn equivalent(timestamp: i64) -> (Timestamp, i64) {
    let cycles = timestamp / CYCLE_MS;
    let shift = (cycles - cycles.clamp(-10, 10)) * CYCLE_MS;
    let at = Timestamp::from_second((timestamp - shift).div_euclid(1_000));
    (at.expect("the years -2430 to 6370 are in range"), shift)
}

/// Parses a fixed UTC offset such as `+02:00`, `-0330` or `UTC+2`.
fn offset(name: &str) -> Option<TimeZone> {
    let text = name.trim();
    let text = text
        .strip_prefix("UTC")
        .or_else(|| text.strip_prefix("GMT"))
        .unwrap_or(text);
    let (sign, digits) = match text.as_bytes().first()? {
        b'+' => (1, &text[1..]),
        b'-' => (-1, &text[1..]),
        _ => return None,
    };
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 && digits.is_ascii() => digits.split_at(2),
        None => (digits, "0"),
    };
    let number = |text: &str| {
        text.parse::<u8>()
            .ok()
            .map(i32::from)
            .filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let seconds = sign * (number(hours)? * 3_600 + number(minutes).filter(|minutes| *minutes < 60)? * 60);
    Some(TimeZone::fixed(Offset::from_seconds(seconds).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daylight_saving_transitions_are_handled() {
        let vienna = Zone::new("Europe/Vienna").unwrap();
        let read = |text: &str| text.parse::<Timestamp>().unwrap().as_millisecond();
        // On 29 March 2026 the hour from 02:00 is skipped, and on 25 October it occurs twice.
        for (timestamp, local) in [
            ("2026-03-29T00:59:59Z", "2026-03-29T01:59:59Z"),
            ("2026-03-29T01:00:00Z", "2026-03-29T03:00:00Z"),
            ("2026-10-25T00:30:00Z", "2026-10-25T02:30:00Z"),
            ("2026-10-24T22:00:00Z", "2026-10-25T00:00:00Z"),
            ("2026-10-25T23:00:00Z", "2026-10-26T00:00:00Z"),
        ] {
            assert_eq!(vienna.to_local(read(timestamp)), Some(read(local)), "{timestamp}");
            assert_eq!(vienna.to_utc(read(local)), Some(read(timestamp)), "{local}");
        }
        assert_eq!(
            vienna.to_local(read("2026-10-25T01:30:00Z")),
            Some(read("2026-10-25T02:30:00Z"))
        );
        assert_eq!(
            vienna.to_utc(read("2026-03-29T02:30:00Z")),
            Some(read("2026-03-29T01:30:00Z"))
        );
    }

    #[test]
    fn a_zone_is_a_name_or_an_offset() {
        for (name, hours) in [
            ("UTC", 0.0),
            ("+02:00", 2.0),
            ("-0330", -3.5),
            ("UTC+5", 5.0),
            ("Asia/Kolkata", 5.5),
        ] {
            let zone = Zone::new(name).unwrap();
            assert_eq!(zone.to_local(0), Some((hours * 3_600_000.0) as i64), "{name}");
        }
        for name in ["", "Vienna", "+99", "+1:70", "+x", "+999999", "+1193047"] {
            assert!(Zone::new(name).is_err(), "{name}");
        }
    }
}
