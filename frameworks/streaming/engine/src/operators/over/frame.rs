//! Frames: which of the sorted rows of a partition a function reads for each row.

use std::ops::Range;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef};

use crate::batch::EventTime;
use crate::operators::aggregate::accumulator::{digits, ordered};
use crate::plan::{Bound, Descending, Frame};

/// The rows of one partition within [`Sorted`].
#[derive(Debug, Clone)]
pub(super) struct Run {
    pub(super) slot: u32,
    /// All that are kept.
    pub(super) all: Range<usize>,
    /// Those that are emitted now.
    pub(super) given: Range<usize>,
}

/// The sorted rows of some partitions, one partition after the other.
#[derive(Debug)]
pub(super) struct Sorted {
    pub(super) columns: Vec<ArrayRef>,
    /// The columns of the order, if there are any.
    order: Option<arrow_row::Rows>,
    /// The peer group of each row.
    groups: Vec<usize>,
    /// The first row of each peer group, and last the number of rows.
    starts: Vec<usize>,
}

impl Sorted {
    pub(super) fn new(columns: Vec<ArrayRef>, order: Option<arrow_row::Rows>, runs: &[Run], has_peers: bool) -> Sorted {
        let mut sorted = Sorted {
            columns,
            order,
            groups: Vec::new(),
            starts: Vec::new(),
        };
        for run in runs {
            for place in run.all.clone() {
                if place == run.all.start || !has_peers || sorted.order_of(place) != sorted.order_of(place - 1) {
                    sorted.starts.push(place);
                }
                sorted.groups.push(sorted.starts.len() - 1);
            }
        }
        sorted.starts.push(sorted.groups.len());
        sorted
    }

    /// Bytes that are equal for rows that are equal in the order.
    pub(super) fn order_of(&self, place: usize) -> &[u8] {
        self.order.as_ref().map_or(&[], |order| order.row(place).data())
    }

    /// A row and its peers.
    pub(super) fn peers(&self, place: usize) -> Range<usize> {
        self.starts[self.groups[place]]..self.starts[self.groups[place] + 1]
    }
}

/// The frames of one call.
pub(super) struct Frames<'a> {
    sorted: &'a Sorted,
    start: Bound,
    end: Bound,
    /// Only for RANGE with a distance.
    keys: Option<Keys<'a>>,
}

/// The column that RANGE measures.
struct Keys<'a> {
    column: &'a ArrayRef,
    /// 1 for an ascending order, -1 for a descending one.
    sign: i8,
    /// Numbers that ascend within each partition. NULL is the least or the greatest of the type.
    ascending: Vec<i128>,
}

impl<'a> Keys<'a> {
    fn new(sorted: &'a Sorted, order: &[(usize, Descending)], key: usize) -> Keys<'a> {
        let (column, Descending(is_descending)) = order[key];
        let (column, sign) = (&sorted.columns[column], if is_descending { -1 } else { 1 });
        // The first column of the order is the key or `key IS NULL`. Either has the NULLs first if it descends.
        let null = if order[0].1.0 { i128::MIN } else { i128::MAX };
        let value: Box<dyn Fn(usize) -> i128> = match column.as_primitive_opt::<Float64Type>() {
            Some(doubles) => Box::new(|row| ordered(doubles.value(row) + 0.0).into()),
            None => digits(column),
        };
        let ascending = (0..column.len()).map(|row| match column.is_valid(row) {
            true => value(row) * i128::from(sign),
            false => null,
        });
        Keys {
            column,
            sign,
            ascending: ascending.collect(),
        }
    }

    /// The key at a distance from a row. NULL is near only to NULL.
    fn moved(&self, place: usize, bound: Bound) -> i128 {
        match bound {
            Bound::Range(distance) if self.column.is_valid(place) => self.ascending[place] + i128::from(distance),
            Bound::RangeOfDouble(bits) if self.column.is_valid(place) => {
                let value = self.column.as_primitive::<Float64Type>().value(place);
                let moved = value + f64::from(self.sign) * f64::from_bits(bits);
                i128::from(ordered(moved + 0.0)) * i128::from(self.sign)
            }
            _ => self.ascending[place],
        }
    }
}

impl<'a> Frames<'a> {
    pub(super) fn new(frame: Frame, sorted: &'a Sorted, order: &[(usize, Descending)]) -> Frames<'a> {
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
            keys: (is_range(start) || is_range(end)).then(|| Keys::new(sorted, order, key)),
        }
    }

    /// The frame of a row, as far as its rows are kept.
    pub(super) fn of(&self, run: &Run, place: usize) -> Range<usize> {
        let start = self.position(self.start, run, place, false);
        start..self.position(self.end, run, place, true).max(start)
    }

    /// The first row of a frame, or the one behind its last.
    fn position(&self, bound: Bound, run: &Run, place: usize, is_end: bool) -> usize {
        let moved = |from: usize, distance: i64| (from + usize::from(is_end)).saturating_add_signed(distance as isize);
        let position = match (bound, &self.keys) {
            (Bound::Rows(distance), _) => moved(place, distance),
            (Bound::Groups(distance), _) => {
                let start = self.sorted.starts.get(moved(self.sorted.groups[place], distance));
                start.copied().unwrap_or(usize::MAX)
            }
            (Bound::Range(_) | Bound::RangeOfDouble(_), Some(keys)) => {
                let limit = keys.moved(place, bound);
                let is_before = |key: &i128| *key < limit || is_end && *key == limit;
                run.all.start + keys.ascending[run.all.clone()].partition_point(is_before)
            }
            _ if is_end => usize::MAX,
            _ => 0,
        };
        position.clamp(run.all.start, run.all.end)
    }

    /// Whether no further row can fall into the frame of a row. All rows up to the watermark are sorted.
    pub(super) fn is_complete(&self, run: &Run, place: usize, watermark: EventTime) -> bool {
        let groups = &self.sorted.groups;
        match self.end {
            Bound::Rows(distance) => distance < (run.all.end - place) as i64,
            Bound::Groups(distance) => distance <= (groups[run.all.end - 1] - groups[place]) as i64,
            // Only stored jobs get here with a frame to the end of the partition. They read the rows so far.
            _ => self.completes_at(place).is_none_or(|time| time <= watermark),
        }
    }

    /// The watermark that completes the frame of a row, if it ends at a later event time.
    pub(super) fn completes_at(&self, place: usize) -> Option<EventTime> {
        let keys = self.keys.as_ref().filter(|_| matches!(self.end, Bound::Range(1..)))?;
        Some(EventTime::try_from(keys.moved(place, self.end)).unwrap_or(EventTime::MAX))
    }
}
