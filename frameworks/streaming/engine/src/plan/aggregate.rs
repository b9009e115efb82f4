//! Aggregate functions of a plan.

use crate::batch::DataType;

/// An aggregate call.
#[derive(Debug, Clone, PartialEq)]
pub struct Aggregate {
    /// The aggregate function.
    pub function: Function,
    /// The input column, or `None` for COUNT(*). NULLs are ignored.
    pub argument: Option<usize>,
    /// True if duplicates count once.
    pub distinct: bool,
    /// The BOOLEAN column of the FILTER clause. Only rows in which it is TRUE are aggregated.
    pub filter: Option<usize>,
    /// The type of the result.
    pub data_type: DataType,
}

/// An aggregate function. Except for COUNT, the result of an empty group is NULL.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Function {
    /// The number of rows: BIGINT.
    Count,
    /// The sum: BIGINT for integers, DECIMAL(38) for DECIMALs, and DOUBLE for DOUBLEs. An exact sum is NULL on
    /// overflow.
    Sum,
    /// The minimum.
    Min,
    /// The maximum.
    Max,
    /// The mean: DOUBLE.
    Avg,
    /// The value with the earliest event time. If rows have no event time, the first value to arrive.
    FirstValue,
    /// The value with the latest event time. If rows have no event time, the last value to arrive.
    LastValue,
    /// The sample standard deviation, NULL for a single value: DOUBLE.
    StddevSample,
    /// The population standard deviation: DOUBLE.
    StddevPopulation,
    /// The approximate percentile at a fraction from 0 to 1: DOUBLE.
    ApproximatePercentile(f64),
    /// All values as an ARRAY. The argument is a ROW of the sort keys and the value.
    Collect(Order),
    /// Like [`Function::FirstValue`], for operators that do not read event time. The argument is a ROW of the time and the value.
    FirstByTime,
    /// Like [`Function::LastValue`], with the argument of [`Function::FirstByTime`].
    LastByTime,
    /// The nth value in arrival order, from 1.
    NthValue(u32),
    /// One of the values.
    AnyValue,
    /// The value at a fraction (0 to 1) of the sorted values, interpolated between its neighbours: DOUBLE.
    Percentile(f64),
    /// A statistic that is computed exactly from integers and DECIMALs, and rounded once to DOUBLE.
    Statistic(Statistic),
}

/// A statistic that derives from the count, the sum and the sum of squares.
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

    /// Returns the divisor of the variance: `count - 1` for a sample, and `count` otherwise.
    pub(crate) fn divisor(self, count: i64) -> i64 {
        count - i64::from(matches!(self, Statistic::VarianceSample | Statistic::StddevSample))
    }

    /// Converts a variance to this statistic.
    pub(crate) fn of_variance(self, variance: f64) -> f64 {
        match self {
            Statistic::StddevSample | Statistic::StddevPopulation => variance.sqrt(),
            _ => variance,
        }
    }
}

/// The sort order of [`Function::Collect`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Order {
    /// The number of sort columns.
    pub columns: u8,
    /// A bit mask of the descending columns.
    pub descending: u32,
}

impl Order {
    /// Returns true if a sort column is descending.
    pub fn is_descending(self, column: u32) -> bool {
        self.descending.checked_shr(column).is_some_and(|bits| bits & 1 == 1)
    }
}

impl Function {
    /// The SQL name.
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

    /// Returns true if rows can be retracted, which is impossible if the result depends on arrival order.
    pub(crate) fn supports_retraction(self) -> bool {
        !matches!(self, Function::FirstValue | Function::LastValue | Function::NthValue(_))
    }

    /// The statistic that the function computes, exactly or not.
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
