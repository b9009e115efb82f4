//! Counters of the rows that a job dropped or altered. Each counter, a [`DroppedRows`], is for one vertex (source or
//! operator) and one reason, and keeps the first row as an example.

/// The maximum number of distinct reasons on one worker. Further ones are counted together.
const REASONS_MAX: usize = 64;
const OTHER_REASONS: &str = "other reasons";

/// The rows that a vertex dropped or altered for one reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DroppedRows {
    /// The name of the vertex.
    pub vertex: String,
    /// The reason. All errors of one kind have the same text.
    pub reason: String,
    /// The number of rows or records.
    pub rows: u64,
    /// The position or content of the first affected row.
    pub first: String,
}

impl DroppedRows {
    /// The reason for late rows.
    pub const LATE: &str = crate::operators::TOO_LATE;
    /// The reason for rows that belong to no window, because their event time is NULL.
    pub const TIMELESS: &str = "no event time";
    /// The reason for rows that were processed, but did not advance the watermark.
    pub const FUTURE: &str = "far in the future";
    /// The reason for records of a Kafka table that would have replaced a newer row.
    pub const SUPERSEDED: &str = crate::operators::partition_order::SUPERSEDED;
    /// The reason for rows in which NULL replaced a number that did not fit its type.
    pub const OVERFLOW: &str = "numeric overflow";
    /// The reason for table rows in which NULL replaced a value that the source omitted.
    pub const UNKNOWN_VALUE: &str = crate::operators::UNKNOWN_VALUE;
    /// The reason for retractions of rows that a step never got.
    pub const UNMATCHED_RETRACTION: &str = crate::operators::UNMATCHED_RETRACTION;
}

/// Accumulates [`DroppedRows`] counters.
#[derive(Debug, Default)]
pub struct DroppedRowCounters {
    counters: Vec<DroppedRows>,
    changed: bool,
}

impl DroppedRowCounters {
    /// Counts rows. `first` is called only for a new reason.
    pub fn add(&mut self, vertex: &str, reason: &str, rows: u64, first: impl FnOnce() -> String) {
        self.changed = true;
        let reason = if self.counters.len() < REASONS_MAX || self.find(vertex, reason).is_some() {
            reason
        } else {
            OTHER_REASONS
        };
        match self.find(vertex, reason) {
            Some(index) => self.counters[index].rows += rows,
            None => self.counters.push(DroppedRows {
                vertex: vertex.to_owned(),
                reason: reason.to_owned(),
                rows,
                first: first(),
            }),
        }
    }

    fn find(&self, vertex: &str, reason: &str) -> Option<usize> {
        let is_match = |counter: &DroppedRows| counter.vertex == vertex && counter.reason == reason;
        self.counters.iter().position(is_match)
    }

    /// Returns all counters if any changed since the last call.
    pub fn take_changed(&mut self) -> Option<Vec<DroppedRows>> {
        std::mem::take(&mut self.changed).then(|| self.counters.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_keep_their_first_row_and_are_bounded() {
        let mut counters = DroppedRowCounters::default();
        counters.add("a", "odd", 2, || "1".to_owned());
        counters.add("a", "odd", 3, || unreachable!());
        for number in 0..2 * REASONS_MAX {
            counters.add("b", &number.to_string(), 1, || number.to_string());
        }
        let found = counters.take_changed().unwrap();
        assert_eq!((found[0].rows, &*found[0].first), (5, "1"));
        let others = found.last().unwrap();
        assert_eq!((&*others.reason, found.len()), (OTHER_REASONS, REASONS_MAX + 1));
        assert_eq!(
            found.iter().map(|counter| counter.rows).sum::<u64>(),
            5 + 2 * REASONS_MAX as u64
        );
        assert_eq!(counters.take_changed(), None);
    }
}
