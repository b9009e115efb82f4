//! Window functions (OVER) and their frames in a plan.

use super::Function;
use crate::batch::DataType;

/// The time at which an OVER node sorts and emits the rows of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverTrigger {
    /// When the watermark has passed the event time in this column.
    Time(usize),
    /// At the end of a window. This column holds the window's end, and is one of the partition keys.
    Window(usize),
    /// At the end of the input.
    End,
    /// Immediately, in arrival order.
    Arrival,
}

/// The frame of a window aggregate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Frame {
    /// From the start of the partition to the current row.
    Before {
        /// True if the frame includes the current row's peers, the rows with equal sort keys.
        peers: bool,
    },
    /// This many preceding rows, and the current row.
    Rows(usize),
    /// The rows whose time is at most `ms` before the current row's, and not after it.
    Span {
        /// The distance in milliseconds.
        ms: i64,
        /// The column of the time.
        time: usize,
    },
    /// The whole partition.
    All,
    /// Any other frame.
    Between {
        /// Its first row.
        start: Bound,
        /// Its last row.
        end: Bound,
        /// The index of the sort key that a [`Bound::Range`] is measured on. It is the first key, unless an extra key
        /// that implements NULLS FIRST or NULLS LAST precedes it.
        key: usize,
    },
}

/// One end of a frame, as a distance from the current row: negative for PRECEDING.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bound {
    /// The first or the last row of the partition.
    Unbounded,
    /// In rows.
    Rows(i64),
    /// In peer groups. Peers are rows with equal sort keys.
    Groups(i64),
    /// In the smallest unit of the sort key's type: milliseconds, days, or the last decimal place of a number.
    Range(i64),
    /// Like [`Bound::Range`], for a DOUBLE key. Holds the bits of the distance.
    RangeOfDouble(u64),
}

impl Bound {
    /// Returns true if a frame that ends at this bound reaches past the current row and its peers.
    pub(crate) fn is_following(self) -> bool {
        match self {
            Bound::Unbounded => true,
            Bound::Rows(distance) | Bound::Groups(distance) | Bound::Range(distance) => distance > 0,
            Bound::RangeOfDouble(bits) => f64::from_bits(bits) > 0.0,
        }
    }
}

impl Frame {
    pub(crate) fn bounds(self) -> (Bound, Bound) {
        match self {
            Frame::Before { peers: true } => (Bound::Unbounded, Bound::Groups(0)),
            Frame::Before { peers: false } => (Bound::Unbounded, Bound::Rows(0)),
            Frame::Rows(rows) => (Bound::Rows(-(rows as i64)), Bound::Rows(0)),
            Frame::Span { ms, .. } => (Bound::Range(-ms), Bound::Range(0)),
            Frame::All => (Bound::Unbounded, Bound::Unbounded),
            Frame::Between { start, end, .. } => (start, end),
        }
    }
}

/// A window function.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum OverFunction {
    /// The row number, from 1.
    Number,
    /// The rank: one more than the number of rows before the row's peers.
    Rank,
    /// The rank without gaps.
    DenseRank,
    /// The argument this many rows earlier (LAG) or, if negative, later (LEAD).
    Shift(i64),
    /// An aggregate.
    Aggregate(Function, Frame),
    /// An aggregate of the distinct values.
    Distinct(Function, Frame),
    /// NTILE: the row's bucket, from 1, among this many buckets whose sizes differ by at most one.
    Tile(u32),
    /// PERCENT_RANK: `(rank - 1) / (rows in the partition - 1)`, as a DOUBLE.
    PercentRank,
    /// CUME_DIST: the fraction of the partition's rows that precede the current row or are its peers, as a DOUBLE.
    CumulativeShare,
}

/// A window function call.
#[derive(Debug, Clone, PartialEq)]
pub struct OverCall {
    /// The function.
    pub function: OverFunction,
    /// The argument column.
    pub argument: Option<usize>,
    /// The column with the default of [`OverFunction::Shift`], or `None` for NULL.
    pub default: Option<usize>,
    /// The type of the result.
    pub data_type: DataType,
}

impl OverFunction {
    /// The SQL name.
    pub fn name(&self) -> &'static str {
        match self {
            OverFunction::Number => "ROW_NUMBER",
            OverFunction::Rank => "RANK",
            OverFunction::DenseRank => "DENSE_RANK",
            OverFunction::Shift(..0) => "LEAD",
            OverFunction::Shift(_) => "LAG",
            OverFunction::Aggregate(function, _) | OverFunction::Distinct(function, _) => function.name(),
            OverFunction::Tile(_) => "NTILE",
            OverFunction::PercentRank => "PERCENT_RANK",
            OverFunction::CumulativeShare => "CUME_DIST",
        }
    }

    pub(crate) fn aggregate(self) -> Option<(Function, Frame)> {
        match self {
            OverFunction::Aggregate(function, frame) | OverFunction::Distinct(function, frame) => {
                Some((function, frame))
            }
            _ => None,
        }
    }

    /// The time column of a [`Frame::Span`].
    pub(crate) fn time_column(&mut self) -> Option<&mut usize> {
        match self {
            Self::Aggregate(_, Frame::Span { time, .. }) | Self::Distinct(_, Frame::Span { time, .. }) => Some(time),
            _ => None,
        }
    }

    /// How far the function reads past the current row and its peers, if it does.
    pub(crate) fn lookahead(self) -> Option<Bound> {
        let end = match self {
            OverFunction::Number | OverFunction::Rank | OverFunction::DenseRank => return None,
            OverFunction::Shift(rows) => Bound::Rows(-rows),
            OverFunction::Aggregate(_, frame) | OverFunction::Distinct(_, frame) => frame.bounds().1,
            OverFunction::Tile(_) | OverFunction::PercentRank | OverFunction::CumulativeShare => Bound::Unbounded,
        };
        end.is_following().then_some(end)
    }
}

impl OverCall {
    /// Returns the call with its columns remapped.
    pub(crate) fn remap(&self, remap: &impl Fn(usize) -> usize) -> OverCall {
        let mut call = self.clone();
        call.argument = call.argument.map(remap);
        call.default = call.default.map(remap);
        if let Some(time) = call.function.time_column() {
            *time = remap(*time);
        }
        call
    }

    pub(crate) fn columns(&self) -> impl Iterator<Item = usize> {
        let mut function = self.function;
        let time = function.time_column().copied();
        self.argument.into_iter().chain(self.default).chain(time)
    }
}

impl OverTrigger {
    pub(crate) fn column(&mut self) -> Option<&mut usize> {
        match self {
            OverTrigger::Time(column) | OverTrigger::Window(column) => Some(column),
            OverTrigger::End | OverTrigger::Arrival => None,
        }
    }
}
