//! The stored rows of a pattern search (MATCH_RECOGNIZE), and views of the matches among them. A match assigns a
//! pattern *variable* to each of its rows.

use std::ops::Range;

use crate::batch::EventTime;
use crate::plan::Variables;
use crate::state::codec::Reader;

/// The values of the rows of all partitions. Each row has one *record*, which only the evaluator can decode.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// The length-prefixed records, as [`Reader::bytes`] expects.
    pub(super) bytes: Vec<u8>,
    /// The number of records, including those of dropped rows.
    pub(super) count: usize,
}

impl Records {
    /// Appends a record, and returns its offset.
    pub(super) fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> usize {
        let offset = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 4]);
        write(&mut self.bytes);
        let length = u32::try_from(self.bytes.len() - offset - 4).expect("a row is smaller than 4 GiB");
        self.bytes[offset..offset + 4].copy_from_slice(&length.to_le_bytes());
        self.count += 1;
        offset
    }

    pub(super) fn get(&self, offset: usize) -> &[u8] {
        Reader(&self.bytes[offset..])
            .bytes()
            .expect("a stored row of the pattern search starts at this offset")
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    pub(super) time: EventTime,
    /// The variables that this row may match: those whose *row condition* (the part of DEFINE that does not depend on
    /// the match) is true or absent. Set when the watermark reaches the row.
    pub(super) variables: Variables,
    /// The offset in [`Records`].
    pub(super) record: usize,
}

/// Consecutive rows of a match that have the same variable. A run ends where the next one starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) variable: u8,
    /// The offset of its first row from the start of the match.
    pub(super) start: u32,
    /// The index of the run before it, or [`NO_RUN`].
    pub(super) previous: u32,
}

pub(super) const NO_RUN: u32 = u32::MAX;

/// The assignment of variables to the rows of a match: a linked list of runs, which paths can share.
#[derive(Debug, Clone, Copy)]
pub(super) struct Path {
    pub(super) last_run: u32,
    pub(super) rows: u32,
}

impl Path {
    pub(super) const EMPTY: Path = Path {
        last_run: NO_RUN,
        rows: 0,
    };

    /// The runs, latest first.
    pub(super) fn runs(self, runs: &[Run]) -> impl Iterator<Item = &Run> {
        std::iter::successors(runs.get(self.last_run as usize), |run| runs.get(run.previous as usize))
    }
}

/// A partial or complete match. Rows are addressed by their position in the partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MatchView<'a> {
    pub(super) records: &'a Records,
    pub(super) rows: &'a [Row],
    /// The position of the first row of the match.
    pub(super) start: usize,
    pub(super) runs: &'a [Run],
    pub(super) path: Path,
    /// The variables for which the row after the path is being tested. That row counts as the last row of each of these
    /// variables. Empty in a complete match.
    pub(super) candidate: Variables,
}

impl<'a> MatchView<'a> {
    /// The position after the path: the row that is being tested, if there is one.
    pub(crate) fn end(&self) -> usize {
        self.start + self.path.rows as usize
    }

    pub(crate) fn record(&self, position: usize) -> &'a [u8] {
        self.records.get(self.rows[position].record)
    }

    pub(crate) fn time(&self, position: usize) -> EventTime {
        self.rows[position].time
    }

    /// The same view without the row that is being tested.
    pub(crate) fn without_candidate(self) -> MatchView<'a> {
        MatchView { candidate: 0, ..self }
    }

    /// The positions of the rows of `variables`, latest first.
    pub(crate) fn ranges(&self, variables: Variables) -> impl Iterator<Item = Range<usize>> + use<'a> {
        let (start, mut end) = (self.start, self.end());
        let candidate = (self.candidate & variables != 0).then_some(end..end + 1);
        let runs = self.path.runs(self.runs).filter_map(move |run| {
            let range = start + run.start as usize..end;
            end = range.start;
            (variables >> run.variable & 1 == 1).then_some(range)
        });
        candidate.into_iter().chain(runs)
    }

    pub(crate) fn count(&self, variables: Variables) -> usize {
        self.ranges(variables).map(|range| range.len()).sum()
    }

    /// The row of `variables` at `offset` from their last one.
    pub(crate) fn last(&self, variables: Variables, mut offset: usize) -> Option<usize> {
        for range in self.ranges(variables) {
            if offset < range.len() {
                return Some(range.end - 1 - offset);
            }
            offset -= range.len();
        }
        None
    }

    /// The row of `variables` at `offset` from their first one.
    pub(crate) fn first(&self, variables: Variables, offset: usize) -> Option<usize> {
        self.last(variables, self.count(variables).checked_sub(offset + 1)?)
    }
}
