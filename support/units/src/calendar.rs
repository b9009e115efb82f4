//! The proleptic Gregorian calendar: conversion between dates and days since the Unix epoch.
//!
//! The arithmetic starts each year on 1 March, so that the leap day is the last day of its year. It covers every day that an `i64`
//! of seconds can express. The year before 1 is 0.

/// The calendar repeats every 400 years, an era.
const DAYS_PER_ERA: i64 = 146_097;
/// Days from 0000-03-01 to 1970-01-01.
const DAYS_BEFORE_EPOCH: i64 = 719_468;
const SECONDS_PER_DAY: i64 = 86_400;

/// A calendar date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Date {
    /// The year; zero or negative before the year 1.
    pub year: i64,
    /// The month, 1 to 12.
    pub month: i64,
    /// The day of the month, 1 to 31.
    pub day: i64,
}

impl Date {
    /// Returns the date that is `days` after 1970-01-01.
    #[inline]
    pub fn from_days(days: i64) -> Self {
        let shifted = days + DAYS_BEFORE_EPOCH;
        let (era, day) = (shifted.div_euclid(DAYS_PER_ERA), shifted.rem_euclid(DAYS_PER_ERA));
        let year = (day - day / 1_460 + day / 36_524 - day / (DAYS_PER_ERA - 1)) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        let is_before_march = month >= 10;
        Self {
            year: year + era * 400 + i64::from(is_before_march),
            month: if is_before_march { month - 9 } else { month + 3 },
            day: day - (153 * month + 2) / 5 + 1,
        }
    }

    /// Returns the number of days since 1970-01-01. Does not validate the date: 30 February falls in March.
    #[inline]
    pub fn to_days(self) -> i64 {
        let is_before_march = self.month <= 2;
        let year = self.year - i64::from(is_before_march);
        let (era, year) = (year.div_euclid(400), year.rem_euclid(400));
        let month = if is_before_march {
            self.month + 9
        } else {
            self.month - 3
        };
        let day = (153 * month + 2) / 5 + self.day - 1;
        era * DAYS_PER_ERA + year * 365 + year / 4 - year / 100 + day - DAYS_BEFORE_EPOCH
    }
}

/// A date and a time of day in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DateTime {
    /// The date.
    pub date: Date,
    /// The hour, 0 to 23.
    pub hour: i64,
    /// The minute, 0 to 59.
    pub minute: i64,
    /// The second, 0 to 59.
    pub second: i64,
}

impl DateTime {
    /// Converts seconds since the Unix epoch.
    pub fn from_unix_seconds(seconds: i64) -> Self {
        let since_midnight = seconds.rem_euclid(SECONDS_PER_DAY);
        Self {
            date: Date::from_days(seconds.div_euclid(SECONDS_PER_DAY)),
            hour: since_midnight / 3600,
            minute: since_midnight / 60 % 60,
            second: since_midnight % 60,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_and_dates_round_trip() {
        let extremes = [i64::MIN / SECONDS_PER_DAY - 1, i64::MAX / SECONDS_PER_DAY];
        for days in (-DAYS_PER_ERA * 6..DAYS_PER_ERA).chain(extremes) {
            assert_eq!(Date::from_days(days).to_days(), days);
        }
    }
}
