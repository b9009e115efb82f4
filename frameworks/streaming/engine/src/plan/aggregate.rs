//! Aggregate functions of a plan.

use crate::batch::DataType;

/// Something computed for a group of rows.
#[derive(Debug, Clone, PartialEq)]
pub struct Aggregate {
    /// What is computed.
    pub function: Function,
    /// The column over which it is computed; none for COUNT(*). Rows where it is NULL do not count.
    pub argument: Option<usize>,
    /// Whether equal values count once.
    pub distinct: bool,
    /// A column of booleans: rows where it is not TRUE do not count.
    pub filter: Option<usize>,
    /// The type of the result.
    pub data_type: DataType,
}

/// What is computed for a group of rows. But for COUNT, the result is NULL where no row counts.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Function {
    /// How many rows: BIGINT.
    Count,
    /// The sum: of integers a BIGINT, of DECIMALs one of 38 digits, NULL where it does not fit; of DOUBLE a DOUBLE.
    Sum,
    /// The least value.
    Min,
    /// The greatest value.
    Max,
    /// The mean: DOUBLE.
    Avg,
    /// The value of the row with the least event time, or of the first row where there is no event time.
    FirstValue,
    /// The value of the row with the greatest event time, or of the last row where there is no event time.
    LastValue,
    /// The standard deviation of a sample, NULL for a single value: DOUBLE.
    StddevSample,
    /// The standard deviation of all there is: DOUBLE.
    StddevPopulation,
    /// The value below which a fraction (0 to 1) of the values lies, about: DOUBLE.
    ApproximatePercentile(f64),
    /// All values as an ARRAY. The argument is a ROW of what they are ordered by, and of the value.
    Collect(Order),
    /// Like [`Function::FirstValue`], for operators that do not read event time. The argument is a ROW of the time and the value.
    FirstByTime,
    /// Like [`Function::LastValue`], with the argument of [`Function::FirstByTime`].
    LastByTime,
    /// The nth value that came, from 1.
    NthValue(u32),
    /// One of the values.
    AnyValue,
    /// The value at a fraction (0 to 1) of the sorted values, interpolated between its neighbours: DOUBLE.
    Percentile(f64),
    /// A DOUBLE that is computed without rounding from whole numbers and DECIMALs, and then rounded once.
    Statistic(Statistic),
}

/// What is computed from the count, the sum and the sum of squares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Statistic {
    /// The mean.
    Mean,
    /// The variance of a sample; NULL for a single value.
    VarianceSample,
    /// The variance of a population.
    VariancePopulation,
    /// The square root of [`Statistic::VarianceSample`].
    StddevSample,
    /// The square root of [`Statistic::VariancePopulation`].
    StddevPopulation,
}

impl Statistic {
    /// The largest precision of a DECIMAL whose squares are summed exactly.
    pub(crate) const SQUARED_DIGITS_MAX: u8 = 28;

    /// The number that the squared deviations of `count` values are divided by.
    pub(crate) fn divisor(self, count: i64) -> i64 {
        count - i64::from(matches!(self, Statistic::VarianceSample | Statistic::StddevSample))
    }

    /// The result for a variance.
    pub(crate) fn of_variance(self, variance: f64) -> f64 {
        match self {
            Statistic::StddevSample | Statistic::StddevPopulation => variance.sqrt(),
            _ => variance,
        }
    }
}

/// By how many columns values are ordered, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Order {
    /// How many columns there are.
    pub columns: u8,
    /// Those by which the greatest value comes first, as bits.
    pub descending: u32,
}

impl Order {
    /// Whether the greatest value of a column comes first.
    pub fn is_descending(self, column: u32) -> bool {
        self.descending.checked_shr(column).is_some_and(|bits| bits & 1 == 1)
    }
}

impl Function {
    /// What it is called in SQL.
    pub fn name(&self) -> &'static str {
        match self {
            Function::Count => "COUNT",
            Function::Sum => "SUM",
            Function::Min => "MIN",
            Function::Max => "MAX",
            Function::Avg | Function::Statistic(Statistic::Mean) => "AVG",
            Function::FirstValue | Function::FirstByTime => "FIRST_VALUE",
            Function::LastValue | Function::LastByTime => "LAST_VALUE",
            Function::StddevSample | Function::Statistic(Statistic::StddevSample) => "STDDEV_SAMP",
            Function::StddevPopulation | Function::Statistic(Statistic::StddevPopulation) => "STDDEV_POP",
            Function::ApproximatePercentile(_) => "APPROX_PERCENTILE",
            Function::Collect(_) => "ARRAY_AGG",
            Function::NthValue(_) => "NTH_VALUE",
            Function::AnyValue => "ANY_VALUE",
            Function::Percentile(_) => "PERCENTILE_CONT",
            Function::Statistic(Statistic::VarianceSample) => "VAR_SAMP",
            Function::Statistic(Statistic::VariancePopulation) => "VAR_POP",
        }
    }

    /// Whether rows can be retracted from the result. Not so where it depends on their order of arrival.
    pub(crate) fn takes_back(self) -> bool {
        !matches!(self, Function::FirstValue | Function::LastValue | Function::NthValue(_))
    }

    /// The statistic that it computes, exactly or not.
    pub(crate) fn statistic(self) -> Option<Statistic> {
        match self {
            Function::Avg => Some(Statistic::Mean),
            Function::StddevSample => Some(Statistic::StddevSample),
            Function::StddevPopulation => Some(Statistic::StddevPopulation),
            Function::Statistic(statistic) => Some(statistic),
            _ => None,
        }
    }
}
