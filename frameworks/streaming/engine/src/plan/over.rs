//! What is computed for each row of others in its partition.

use super::Function;
use crate::batch::DataType;

/// When the rows of a partition are put in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// When the watermark has passed the event time in this column.
    Time(usize),
    /// At the end of the window whose end is in this column, which is part of the partition.
    Window(usize),
    /// At the end of the input.
    End,
    /// Never: each row is taken when it comes.
    Arrival,
}

/// Which rows an aggregate is of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Frame {
    /// All before the row, and the row.
    Before {
        /// Whether those are with them that are its like in the order.
        peers: bool,
    },
    /// So many before the row, and the row.
    Rows(usize),
    /// Those whose time is at most so much before that of the row, and not behind it.
    Span {
        /// How much.
        ms: i64,
        /// The column of the time.
        time: usize,
    },
    /// All of the partition.
    All,
    /// Any other frame.
    Between {
        /// Its first row.
        start: Bound,
        /// Its last row.
        end: Bound,
        /// The position in the order of the column that [`Bound::Range`] measures. Only a column that places its NULLs is before it.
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
    /// In groups of peers, which are rows that are equal in the order.
    Groups(i64),
    /// In the smallest units of the key: milliseconds, days, or the last digit of a number.
    Range(i64),
    /// The same for a DOUBLE, as its bits.
    RangeOfDouble(u64),
}

impl Bound {
    /// Whether, as the end of a frame, it lies behind the current row and its peers.
    pub(crate) fn is_following(self) -> bool {
        match self {
            Bound::Unbounded => true,
            Bound::Rows(distance) | Bound::Groups(distance) | Bound::Range(distance) => distance > 0,
            Bound::RangeOfDouble(bits) => f64::from_bits(bits) > 0.0,
        }
    }
}

impl Frame {
    /// Its start and its end.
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

/// What is computed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum OverFunction {
    /// The number of the row, from 1.
    Number,
    /// One more than there are rows before those that are its like.
    Rank,
    /// The same without gaps.
    DenseRank,
    /// The argument so many rows before, or, negative, behind.
    Shift(i64),
    /// An aggregate.
    Aggregate(Function, Frame),
    /// An aggregate of the distinct values.
    Distinct(Function, Frame),
    /// The number of the row's bucket, from 1, of so many whose sizes differ by one at most.
    Tile(u32),
    /// The rank minus one, divided by the number of other rows: DOUBLE.
    PercentRank,
    /// The share of the rows up to the last peer: DOUBLE.
    CumulativeShare,
}

/// A column that is computed.
#[derive(Debug, Clone, PartialEq)]
pub struct OverCall {
    /// What it is.
    pub function: OverFunction,
    /// The column that it is computed of.
    pub argument: Option<usize>,
    /// The column that stands where [`OverFunction::Shift`] finds no row; none for NULL.
    pub default: Option<usize>,
    /// The type of the result.
    pub data_type: DataType,
}

impl OverFunction {
    /// What it is called in SQL.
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

    /// The function and the frame of an aggregate.
    pub(crate) fn aggregate(self) -> Option<(Function, Frame)> {
        match self {
            OverFunction::Aggregate(function, frame) | OverFunction::Distinct(function, frame) => {
                Some((function, frame))
            }
            _ => None,
        }
    }

    /// How far it reads behind the current row and its peers, if it does.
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
    /// The same over columns that stand elsewhere.
    pub(crate) fn moved(&self, place: &impl Fn(usize) -> usize) -> OverCall {
        let mut call = self.clone();
        call.argument = call.argument.map(place);
        call.default = call.default.map(place);
        if let OverFunction::Aggregate(_, Frame::Span { time, .. })
        | OverFunction::Distinct(_, Frame::Span { time, .. }) = &mut call.function
        {
            *time = place(*time);
        }
        call
    }

    /// The columns that it looks at.
    pub(crate) fn columns(&self) -> impl Iterator<Item = usize> {
        let time = match self.function.aggregate() {
            Some((_, Frame::Span { time, .. })) => Some(time),
            _ => None,
        };
        self.argument.into_iter().chain(self.default).chain(time)
    }
}

impl Due {
    /// The column with the time.
    pub(crate) fn column(&mut self) -> Option<&mut usize> {
        match self {
            Due::Time(column) | Due::Window(column) => Some(column),
            Due::End | Due::Arrival => None,
        }
    }
}
