//! Calendar units, timestamp fields and date patterns, in the proleptic Gregorian calendar. Timestamps are milliseconds
//! since the Unix epoch.

mod pattern;

pub(crate) use proffer_units::calendar::Date;

pub use self::pattern::TimePattern;

pub(crate) const DAY: i64 = 86_400_000;

/// Returns the first day of a month, in days since the Unix epoch.
pub(crate) fn first_of_month(year: i64, month: i64) -> i64 {
    Date { year, month, day: 1 }.to_days()
}

/// Returns the number of months from the year 0 to the month of `date`.
pub(crate) fn month_number(date: Date) -> i64 {
    date.year * 12 + date.month - 1
}

/// Returns a date in the month with this [`month_number`]. `day` is clamped to the last day of that month.
pub(crate) fn clamped_date(months: i64, day: i64) -> Date {
    let first_day = |months: i64| first_of_month(months.div_euclid(12), months.rem_euclid(12) + 1);
    Date {
        year: months.div_euclid(12),
        month: months.rem_euclid(12) + 1,
        day: day.min(first_day(months + 1) - first_day(months)),
    }
}

/// A unit of time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Unit {
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
}

impl Unit {
    pub(crate) const ALL: [(&'static str, Unit); 9] = [
        ("MILLISECOND", Unit::Millisecond),
        ("SECOND", Unit::Second),
        ("MINUTE", Unit::Minute),
        ("HOUR", Unit::Hour),
        ("DAY", Unit::Day),
        ("WEEK", Unit::Week),
        ("MONTH", Unit::Month),
        ("QUARTER", Unit::Quarter),
        ("YEAR", Unit::Year),
    ];

    pub(crate) fn length(self) -> Length {
        match self {
            Unit::Millisecond => Length::Ms(1),
            Unit::Second => Length::Ms(1_000),
            Unit::Minute => Length::Ms(60_000),
            Unit::Hour => Length::Ms(3_600_000),
            Unit::Day => Length::Ms(DAY),
            Unit::Week => Length::Ms(7 * DAY),
            Unit::Month => Length::Months(1),
            Unit::Quarter => Length::Months(3),
            Unit::Year => Length::Months(12),
        }
    }
}

/// The length of a unit or an interval. Months have no fixed number of milliseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Length {
    Ms(i64),
    Months(i64),
}

/// A field of a timestamp, as EXTRACT returns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The position within the next larger unit, such as the hour of the day. Weeks follow ISO 8601.
    Of(Unit),
    /// The day of the week: Sunday is 0.
    DayOfWeek,
    /// The day of the week: Monday is 1, Sunday is 7.
    IsoDayOfWeek,
    /// The day of the year, from 1.
    DayOfYear,
    /// Seconds since the Unix epoch.
    Epoch,
    /// Milliseconds since the Unix epoch.
    EpochMs,
}

impl Part {
    pub(crate) const ALL: [(&'static str, Part); 14] = [
        ("YEAR", Part::Of(Unit::Year)),
        ("QUARTER", Part::Of(Unit::Quarter)),
        ("MONTH", Part::Of(Unit::Month)),
        ("WEEK", Part::Of(Unit::Week)),
        ("DAY", Part::Of(Unit::Day)),
        ("HOUR", Part::Of(Unit::Hour)),
        ("MINUTE", Part::Of(Unit::Minute)),
        ("SECOND", Part::Of(Unit::Second)),
        ("MILLISECOND", Part::Of(Unit::Millisecond)),
        ("DOW", Part::DayOfWeek),
        ("ISODOW", Part::IsoDayOfWeek),
        ("DOY", Part::DayOfYear),
        ("EPOCH", Part::Epoch),
        ("EPOCH_MS", Part::EpochMs),
    ];
}

pub(crate) fn extract_part(part: Part, timestamp: i64) -> i64 {
    let day = timestamp.div_euclid(DAY);
    let ms_of_day = timestamp.rem_euclid(DAY);
    // The epoch was a Thursday; Monday is 0.
    let weekday = (day + 3).rem_euclid(7);
    match part {
        Part::Epoch => timestamp.div_euclid(1_000),
        Part::EpochMs => timestamp,
        Part::DayOfWeek => (weekday + 1) % 7,
        Part::IsoDayOfWeek => weekday + 1,
        Part::DayOfYear => day - first_of_month(Date::from_days(day).year, 1) + 1,
        Part::Of(unit) => match unit {
            Unit::Millisecond => ms_of_day % 1_000,
            Unit::Second => ms_of_day / 1_000 % 60,
            Unit::Minute => ms_of_day / 60_000 % 60,
            Unit::Hour => ms_of_day / 3_600_000,
            Unit::Day => Date::from_days(day).day,
            // A week belongs to the year of its Thursday.
            Unit::Week => {
                let thursday = day - weekday + 3;
                (thursday - first_of_month(Date::from_days(thursday).year, 1)) / 7 + 1
            }
            Unit::Month => Date::from_days(day).month,
            Unit::Quarter => (Date::from_days(day).month + 2) / 3,
            Unit::Year => Date::from_days(day).year,
        },
    }
}
