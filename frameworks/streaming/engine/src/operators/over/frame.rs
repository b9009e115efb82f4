//! Window frames: the range of a partition's sorted rows that an OVER function reads for each row. Rows of a partition
//! with equal ORDER BY values are peers, and form a peer group.

use std::ops::Range;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef};

use crate::batch::EventTime;
use crate::operators::aggregate::accumulator::{digits, to_ordered};
use crate::plan::{Bound, Descending, Frame};
use crate::timestamp;

/// The rows of one partition within [`SortedRows`].
#[derive(Debug, Clone)]
pub(super) struct PartitionRows {
    pub(super) slot: u32,
    /// All buffered rows.
    pub(super) all: Range<usize>,
    /// The rows to emit now.
    pub(super) to_emit: Range<usize>,
}

/// The sorted rows of several partitions, concatenated.
#[derive(Debug)]
pub(super) struct SortedRows {
    pub(super) columns: Vec<ArrayRef>,
    /// The encoded ORDER BY columns, if any.
    order: Option<arrow_row::Rows>,
    /// The peer group of each row.
    groups: Vec<usize>,
    /// The first row of each peer group, followed by the total number of rows.
    peer_group_starts: Vec<usize>,
}

impl SortedRows {
    pub(super) fn new(
        columns: Vec<ArrayRef>,
        order: Option<arrow_row::Rows>,
        partitions: &[PartitionRows],
        has_peers: bool,
    ) -> SortedRows {
        let mut sorted = SortedRows {
            columns,
            order,
            groups: Vec::new(),
            peer_group_starts: Vec::new(),
        };
        for partition in partitions {
            for position in partition.all.clone() {
                if position == partition.all.start
                    || !has_peers
                    || sorted.order_of(position) != sorted.order_of(position - 1)
                {
                    sorted.peer_group_starts.push(position);
                }
                sorted.groups.push(sorted.peer_group_starts.len() - 1);
            }
        }
        sorted.peer_group_starts.push(sorted.groups.len());
        sorted
    }

    /// The encoded sort key of a row.
    pub(super) fn order_of(&self, position: usize) -> &[u8] {
        self.order.as_ref().map_or(&[], |order| order.row(position).data())
    }

    /// A row and its peers.
    pub(super) fn peers(&self, position: usize) -> Range<usize> {
        self.peer_group_starts[self.groups[position]]..self.peer_group_starts[self.groups[position] + 1]
    }
}

/// Computes the frames of one function call.
pub(super) struct Frames<'a> {
    sorted: &'a SortedRows,
    start: Bound,
    end: Bound,
    /// Only for RANGE with an offset.
    keys: Option<RangeKeys<'a>>,
}

/// The sort column of a RANGE frame.
struct RangeKeys<'a> {
    column: &'a ArrayRef,
    /// 1 if the sort order is ascending, -1 if it is descending.
    sign: i8,
    /// The sort keys, converted to numbers that ascend within each partition. NULL becomes `i128::MIN` or `i128::MAX`,
    /// depending on where it sorts.
    ascending: Vec<i128>,
}

impl<'a> RangeKeys<'a> {
    fn new(sorted: &'a SortedRows, order: &[(usize, Descending)], key: usize) -> RangeKeys<'a> {
        let (column, Descending(is_descending)) = order[key];
        let (column, sign) = (&sorted.columns[column], if is_descending { -1 } else { 1 });
        // The first sort column is either the key itself or `key IS NULL`. In both cases, NULLs come first if that
        // column is sorted in descending order.
        let null = if order[0].1.0 { i128::MIN } else { i128::MAX };
        let value: Box<dyn Fn(usize) -> i128> = match column.as_primitive_opt::<Float64Type>() {
            Some(doubles) => Box::new(|row| to_ordered(doubles.value(row) + 0.0).into()),
            None => digits(column),
        };
        let ascending = (0..column.len()).map(|row| match column.is_valid(row) {
            true => value(row) * i128::from(sign),
            false => null,
        });
        RangeKeys {
            column,
            sign,
            ascending: ascending.collect(),
        }
    }

    /// The sort key of a row plus the offset of `bound`. A NULL key gets no offset, so its range contains only other
    /// NULL keys.
    fn with_offset(&self, position: usize, bound: Bound) -> i128 {
        match bound {
            Bound::Range(distance) if self.column.is_valid(position) => self.ascending[position] + i128::from(distance),
            Bound::RangeOfDouble(bits) if self.column.is_valid(position) => {
                let value = self.column.as_primitive::<Float64Type>().value(position);
                let with_offset = value + f64::from(self.sign) * f64::from_bits(bits);
                i128::from(to_ordered(with_offset + 0.0)) * i128::from(self.sign)
            }
            _ => self.ascending[position],
        }
    }
}

impl<'a> Frames<'a> {
    pub(super) fn new(frame: Frame, sorted: &'a SortedRows, order: &[(usize, Descending)]) -> Frames<'a> {
        let (start, end) = frame.bounds();
        let is_range = |bound: Bound| matches!(bound, Bound::Range(_) | Bound::RangeOfDouble(_));
        let key = match frame {
            Frame::Between { key, .. } => key,
            _ => 0,
        };
        Frames {
            sorted,
            start,
            end,
            keys: (is_range(start) || is_range(end)).then(|| RangeKeys::new(sorted, order, key)),
        }
    }

    /// The frame of a row, limited to the buffered rows.
    pub(super) fn range(&self, partition: &PartitionRows, position: usize) -> Range<usize> {
        let start = self.position(self.start, partition, position, false);
        start..self.position(self.end, partition, position, true).max(start)
    }

    /// The start or the exclusive end of a frame.
    fn position(&self, bound: Bound, partition: &PartitionRows, position: usize, is_end: bool) -> usize {
        let with_offset =
            |from: usize, distance: i64| (from + usize::from(is_end)).saturating_add_signed(distance as isize);
        let position = match (bound, &self.keys) {
            (Bound::Rows(distance), _) => with_offset(position, distance),
            (Bound::Groups(distance), _) => {
                let start = self
                    .sorted
                    .peer_group_starts
                    .get(with_offset(self.sorted.groups[position], distance));
                start.copied().unwrap_or(usize::MAX)
            }
            (Bound::Range(_) | Bound::RangeOfDouble(_), Some(keys)) => {
                let limit = keys.with_offset(position, bound);
                let is_before = |key: &i128| *key < limit || is_end && *key == limit;
                partition.all.start + keys.ascending[partition.all.clone()].partition_point(is_before)
            }
            _ if is_end => usize::MAX,
            _ => 0,
        };
        position.clamp(partition.all.start, partition.all.end)
    }

    /// Returns true if no further row can enter the frame of a row. All rows up to the watermark are sorted.
    pub(super) fn is_complete(&self, partition: &PartitionRows, position: usize, watermark: EventTime) -> bool {
        let groups = &self.sorted.groups;
        match self.end {
            Bound::Rows(distance) => distance < (partition.all.end - position) as i64,
            Bound::Groups(distance) => distance <= (groups[partition.all.end - 1] - groups[position]) as i64,
            // Only jobs stored by older releases get here with an UNBOUNDED FOLLOWING frame. They read the rows seen so
            // far.
            _ => self.completes_at(position).is_none_or(|time| time <= watermark),
        }
    }

    /// The watermark that completes the frame of a row, if it ends at a later event time.
    pub(super) fn completes_at(&self, position: usize) -> Option<EventTime> {
        let keys = self.keys.as_ref().filter(|_| matches!(self.end, Bound::Range(1..)))?;
        let per_ms = timestamp::counts_per_ms(keys.column.data_type());
        let end = keys.with_offset(position, self.end).div_euclid(per_ms.into());
        Some(EventTime::try_from(end).unwrap_or(EventTime::MAX))
    }
}
