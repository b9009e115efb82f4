//! Window functions (OVER) and their frames in a plan.

use std::fmt;
use std::sync::Arc;

use super::explain::{NodeDescription, duration, list};
use super::{Descending, Function, Node};
use crate::batch::{DataType, Schema, SchemaRef};
use crate::changes;

/// The metadata key of [`OverSettings::ttl_ms`].
const TTL_KEY: &str = "proffer.state_ttl_ms";
/// The prefix of the metadata key of [`OverSettings::limit`]. The name of the function follows.
const LIMIT_KEY: &str = "proffer.limit.";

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

/// The settings of an OVER node for which the released [`super::Kind::Over`] has no fields. They are stored in the
/// metadata of the node's schema by changelog planning, after which no node is rewritten.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct OverSettings {
    pub(crate) ttl_ms: Option<i64>,
    /// Set only if the node emits a changelog.
    pub(crate) limit: Option<RankLimit>,
}

/// A bound on the rows of a partition that are read downstream. The node omits the other rows.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct RankLimit {
    /// ROW_NUMBER, RANK or DENSE_RANK.
    pub(crate) function: OverFunction,
    /// Its greatest value. Positive.
    pub(crate) rank: i64,
}

impl OverSettings {
    pub(crate) fn of(node: &Node) -> OverSettings {
        let number = |key: &str| node.schema.metadata().get(key)?.parse().ok();
        let limit = |function: OverFunction| {
            let rank = number(&format!("{LIMIT_KEY}{}", function.name()))?;
            Some(RankLimit { function, rank })
        };
        let functions = [OverFunction::Number, OverFunction::Rank, OverFunction::DenseRank];
        OverSettings {
            ttl_ms: number(TTL_KEY),
            limit: functions.into_iter().find_map(limit),
        }
    }

    /// Returns `schema` with these settings.
    pub(crate) fn attach(self, schema: &Schema) -> SchemaRef {
        let ttl = self.ttl_ms.map(|ms| (TTL_KEY.to_owned(), ms.to_string()));
        let limit = |limit: RankLimit| (format!("{LIMIT_KEY}{}", limit.function.name()), limit.rank.to_string());
        let metadata: std::collections::HashMap<_, _> = ttl.into_iter().chain(self.limit.map(limit)).collect();
        Arc::new(Schema::new_with_metadata(schema.fields().clone(), metadata))
    }
}

/// The greatest distance from a row back to the start of its frames, in the smallest unit of the event time. `None`
/// if a row of any age can affect the result, or if the rows are not emitted in event time or in arrival order.
pub(crate) fn lookbehind(due: OverTrigger, calls: &[OverCall]) -> Option<i64> {
    let distance = |function: OverFunction| match (function.aggregate().map(|(_, frame)| frame.bounds().0), due) {
        (_, OverTrigger::Window(_) | OverTrigger::End) => None,
        (Some(Bound::Range(distance)), OverTrigger::Time(_)) => Some(distance.saturating_neg()),
        (Some(Bound::Rows(0..) | Bound::Groups(0..)), _) => Some(0),
        _ => matches!(function, OverFunction::Shift(..=0)).then_some(0),
    };
    calls
        .iter()
        .try_fold(0, |most, call| Some(distance(call.function)?.max(most)))
}

/// Returns true if an append-only OVER node stores something for each partition until a TTL removes it.
pub(crate) fn keeps_partitions(due: OverTrigger, calls: &[OverCall]) -> bool {
    let waits_for_rows = |call: &OverCall| !matches!(call.function.lookahead(), None | Some(Bound::Range(_)));
    matches!(due, OverTrigger::Time(_) | OverTrigger::Arrival)
        && (lookbehind(due, calls).is_none() || calls.iter().any(waits_for_rows))
}

/// Returns true if a function stores all values from the start of its partition.
pub(super) fn stores_all_values(function: OverFunction) -> bool {
    function.aggregate().is_some_and(|(aggregate, frame)| {
        let stores_values = matches!(function, OverFunction::Distinct(..))
            || matches!(aggregate, Function::Collect(_) | Function::Percentile(_));
        stores_values && frame.bounds().0 == Bound::Unbounded
    })
}

impl NodeDescription<'_> {
    pub(super) fn over(
        &self,
        f: &mut fmt::Formatter<'_>,
        partition: &[usize],
        order: &[(usize, Descending)],
        due: OverTrigger,
        calls: &[OverCall],
    ) -> fmt::Result {
        let schema = changes::without(&self.node.schema);
        let fields = &schema.fields()[schema.fields().len().saturating_sub(calls.len())..];
        let described = calls.iter().zip(fields).map(|(call, field)| {
            let argument = self.columns(0, call.argument.as_slice());
            format!("{}({argument}) AS {}", call.function.name(), field.name())
        });
        write!(f, "over {}", list(described))?;
        self.clause(f, "per", partition)?;
        let sort_keys: Vec<usize> = order.iter().map(|(column, _)| *column).collect();
        self.clause(f, "by", &sort_keys)?;
        let OverSettings { ttl_ms, limit } = OverSettings::of(self.node);
        if let Some(RankLimit { function, rank }) = limit {
            write!(f, ", up to {} {rank}", function.name())?;
        }
        let mut notes = Vec::new();
        match due {
            _ if self.node.emits_changelog() => notes.push("emits updates".to_owned()),
            OverTrigger::End => notes.push("emitted at the end of the input".to_owned()),
            OverTrigger::Window(_) => f.write_str(", in each window")?,
            OverTrigger::Arrival => f.write_str(", in arrival order")?,
            OverTrigger::Time(_) => {}
        }
        notes.extend(self.growth.note().map(str::to_owned));
        notes.extend(ttl_ms.map(|ttl_ms| format!("state TTL {}", duration(ttl_ms))));
        match notes.is_empty() {
            true => Ok(()),
            false => write!(f, " ({})", list(notes.iter())),
        }
    }
}
