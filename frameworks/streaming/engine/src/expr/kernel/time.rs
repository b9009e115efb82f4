//! Timestamp kernels, in UTC and the proleptic Gregorian calendar. A timestamp is in milliseconds since the Unix epoch.

use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMillisecondType};
use arrow_array::{Array, ArrayRef, Int64Array, TimestampMillisecondArray, new_null_array};
use proffer_units::unix_time::{self, milliseconds};

use super::{Operand, timestamps};
use crate::batch::DataType;
use crate::calendar::{DAY, Date, Length, TimePattern, Unit, clamped_date, extract_part, first_of_month, month_number};
use crate::expr::function::Function;

/// Evaluates a timestamp function for each of `rows` rows. The result is NULL for a NULL operand, and on overflow.
pub(super) fn call(function: &Function, operands: &[Operand], rows: usize) -> ArrayRef {
    if *function == Function::Now {
        let now = milliseconds(unix_time::now());
        return Arc::new(TimestampMillisecondArray::from(vec![now; rows]));
    }
    if let Function::Parse(pattern) = function {
        let texts = operands[0].texts();
        return timestamps(rows, |row| pattern.read(texts.get(row)?));
    }
    let first = operands[0].values::<TimestampMillisecondType>();
    match function {
        Function::Part(part) => {
            let values = (0..rows).map(|row| first.get(row).map(|timestamp| extract_part(*part, timestamp)));
            Arc::new(values.collect::<Int64Array>())
        }
        Function::Floored(unit) => timestamps(rows, |row| truncate(*unit, first.get(row)?)),
        Function::AddMonths => {
            let months = operands[1].values::<Int64Type>();
            timestamps(rows, |row| add_months(first.get(row)?, months.get(row)?))
        }
        // The number of whole units from the first timestamp to the second.
        Function::Between(unit) => {
            let second = operands[1].values::<TimestampMillisecondType>();
            let values = (0..rows).map(|row| units_between(*unit, first.get(row)?, second.get(row)?));
            Arc::new(values.collect::<Int64Array>())
        }
        // Time zone conversion: `Clock` converts UTC to a zone's local time, and `Moment` converts local time to UTC.
        Function::Clock(zone) => timestamps(rows, |row| zone.to_local(first.get(row)?)),
        Function::Moment(zone) => timestamps(rows, |row| zone.to_utc(first.get(row)?)),
        Function::Format(pattern) => formatted(pattern, rows, |row| first.get(row)),
        other => unreachable!("{other:?} is not a timestamp function"),
    }
}

pub(super) fn truncate(unit: Unit, timestamp: i64) -> Option<i64> {
    let day = timestamp.div_euclid(DAY);
    let date = Date::from_days(day);
    let day = match unit.length() {
        // Weeks start on Monday, and day 0 (1970-01-01) was a Thursday.
        _ if unit == Unit::Week => day - (day + 3).rem_euclid(7),
        Length::Months(months) => first_of_month(date.year, (date.month - 1) / months * months + 1),
        Length::Ms(ms) => return timestamp.checked_sub(timestamp.rem_euclid(ms)),
    };
    day.checked_mul(DAY)
}

pub(super) fn add_months(timestamp: i64, months: i64) -> Option<i64> {
    let date = Date::from_days(timestamp.div_euclid(DAY));
    let months = month_number(date).checked_add(months)?;
    // With more months than this, the timestamp would overflow.
    let in_range = months.unsigned_abs() < 1 << 40;
    let day = in_range.then(|| clamped_date(months, date.day))?.to_days();
    day.checked_mul(DAY)?.checked_add(timestamp.rem_euclid(DAY))
}

fn units_between(unit: Unit, from: i64, to: i64) -> Option<i64> {
    let months = match unit.length() {
        Length::Ms(ms) => return Some(to.checked_sub(from)? / ms),
        Length::Months(months) => months,
    };
    let date = |timestamp: i64| Date::from_days(timestamp.div_euclid(DAY));
    let count = month_number(date(to)) - month_number(date(from));
    // Count only complete months: drop the last one if adding it would pass `to`.
    let reached = add_months(from, count)?;
    let count = match count {
        1.. if reached > to => count - 1,
        ..=-1 if reached < to => count + 1,
        count => count,
    };
    Some(count / months)
}

/// Casts a TIMESTAMP column to VARCHAR.
pub(super) fn texts(array: &ArrayRef) -> ArrayRef {
    let values = array.as_primitive::<TimestampMillisecondType>();
    let value = |row| values.is_valid(row).then(|| values.value(row));
    match TimePattern::new("yyyy-MM-dd HH:mm:ss.SSS") {
        Ok(pattern) => formatted(&pattern, values.len(), value),
        Err(_) => new_null_array(&DataType::Utf8, values.len()),
    }
}

fn formatted(pattern: &TimePattern, rows: usize, timestamp: impl Fn(usize) -> Option<i64>) -> ArrayRef {
    let mut builder = StringBuilder::with_capacity(rows, rows * 24);
    let mut text = String::new();
    for row in 0..rows {
        let Some(timestamp) = timestamp(row) else {
            builder.append_null();
            continue;
        };
        text.clear();
        pattern.write(timestamp, &mut text);
        builder.append_value(&text);
    }
    Arc::new(builder.finish())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::calendar::Part;

    fn read(pattern: &str, text: &str) -> Option<i64> {
        TimePattern::new(pattern).unwrap().read(text)
    }

    fn timestamp(text: &str) -> i64 {
        read("yyyy-MM-dd HH:mm:ss", text).unwrap()
    }

    #[test]
    fn timestamp_fields_match_the_calendar() {
        let leap = timestamp("2024-02-29 23:59:58");
        assert_eq!(leap, 1_709_251_198_000);
        for (part, expected) in [
            (Part::Of(Unit::Week), 9),
            (Part::Of(Unit::Quarter), 1),
            (Part::DayOfYear, 60),
            (Part::DayOfWeek, 4),
            (Part::Of(Unit::Minute), 59),
        ] {
            assert_eq!(extract_part(part, leap), expected, "{part:?}");
        }
        // A Friday in the last ISO week of the previous year.
        assert_eq!(extract_part(Part::Of(Unit::Week), timestamp("2021-01-01 00:00:00")), 53);
        assert_eq!(
            add_months(timestamp("2024-01-31 01:00:00"), 1),
            Some(timestamp("2024-02-29 01:00:00"))
        );
        assert_eq!(
            units_between(
                Unit::Month,
                timestamp("2024-01-31 01:00:00"),
                timestamp("2024-02-29 00:00:00")
            ),
            Some(0)
        );
        assert_eq!(truncate(Unit::Week, leap), Some(timestamp("2024-02-26 00:00:00")));
        assert_eq!(read("yyyy-MM-dd", "2023-02-29"), None);
        assert_eq!(
            read("yyyyMMdd'T'HH", "20230228T07"),
            Some(timestamp("2023-02-28 07:00:00"))
        );
    }

    proptest! {
        #[test]
        fn days_and_dates_are_one_to_one(day in -4_000_000_i64..4_000_000) {
            let (date, next) = (Date::from_days(day), Date::from_days(day + 1));
            prop_assert_eq!(date.to_days(), day);
            let same_month = (next.year, next.month) == (date.year, date.month);
            prop_assert_eq!(next.day, if same_month { date.day + 1 } else { 1 });
        }

        #[test]
        fn extreme_timestamps_do_not_overflow(timestamp: i64, months: i64) {
            for (_, part) in Part::ALL {
                extract_part(part, timestamp);
            }
            for (_, unit) in Unit::ALL {
                truncate(unit, timestamp);
                units_between(unit, timestamp, months);
            }
            add_months(timestamp, months);
        }
    }
}
