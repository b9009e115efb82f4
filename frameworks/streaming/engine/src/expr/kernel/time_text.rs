//! Casts from VARCHAR to TIMESTAMP and DATE. They read what the sources read, and some looser forms of ISO 8601.

use std::sync::{Arc, LazyLock};

use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, Date32Array};
use regex::Regex;

use crate::batch::DataType;
use crate::calendar::DAY;
use crate::encoding::text::{Timestamps, parse_timestamp_nanos};
use crate::timestamp::{self, NANOS_PER_MS};

/// Allows fields of one digit, a time without colons, long years without a sign, and spaces before the zone.
static LOOSE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?xi-u) ^ ([+-])? (\d{4,9}) - (\d\d?) - (\d\d?)
        (?: [T\s] \s* (?: (\d\d?) : (\d\d?) (?: : (\d\d?) )? | (\d\d) (\d\d) (\d\d) ) (\.\d+)?
            \s* (?: Z | UTC | GMT | ([+-]) (\d\d?) (?: :? (\d\d) )? )? )? $";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Parses a timestamp as nanoseconds since the Unix epoch.
pub(super) fn parse(text: &str) -> Option<i128> {
    let text = text.trim();
    parse_timestamp_nanos(text.as_bytes())
        .or_else(|| Timestamps::Iso.parse_nanos(strict(text).as_deref().unwrap_or(text).as_bytes()))
}

/// Rewrites a loose form as ISO 8601.
fn strict(text: &str) -> Option<String> {
    let found = LOOSE.captures(text)?;
    let group = |index: usize| found.get(index).map(|group| group.as_str());
    let sign = |index: usize| group(index).unwrap_or("+");
    let [hour, minute, second] = [5, 6, 7].map(|index| group(index).or(group(index + 3)).unwrap_or(""));
    let [year, month, day, fraction, zone_hour, zone_minute] =
        [2, 3, 4, 11, 13, 14].map(|index| group(index).unwrap_or(""));
    let (year_sign, zone_sign) = (sign(1), sign(12));
    Some(format!(
        "{year_sign}{year}-{month:0>2}-{day:0>2}T{hour:0>2}:{minute:0>2}:{second:0>2}{fraction}\
         {zone_sign}{zone_hour:0>2}:{zone_minute:0>2}"
    ))
}

pub(super) fn timestamps(texts: &ArrayRef, data_type: &DataType) -> ArrayRef {
    let texts = texts.as_string::<i32>().iter();
    let counts = texts.map(|text| timestamp::count_of(parse(text?)?, data_type));
    timestamp::from_counts(&counts.collect(), data_type)
}

pub(super) fn dates(texts: &ArrayRef) -> ArrayRef {
    let day = |text: Option<&str>| i32::try_from(parse(text?)?.div_euclid(i128::from(DAY) * NANOS_PER_MS)).ok();
    Arc::new(texts.as_string::<i32>().iter().map(day).collect::<Date32Array>())
}
