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
    /// The records before this offset are in a snapshot.
    pub(super) saved: usize,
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

    pub(super) fn is_saved(&self, row: &Row) -> bool {
        row.record < self.saved
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    pub(super) time: EventTime,
    /// The variables that this row may match: those whose *row condition* (the part of DEFINE that does not depend on
    /// the match) is true or absent. Set when the row is tested.
    pub(super) variables: Variables,
    /// The offset in [`Records`].
    pub(super) record: usize,
}

/// Consecutive rows of a match that have the same variable. A run ends where the next one starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) variable: u8,
    /// True if the rows matched inside an exclusion.
    pub(super) is_excluded: bool,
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
    /// The match up to its current row.
    pub(super) path: Path,
    /// The whole match, as far as it is known.
    pub(super) whole: Path,
    /// The value of MATCH_NUMBER, or 0 for an unmatched row.
    pub(super) number: u64,
    /// True if the view before this one in its batch has an earlier row of the same match as its current row.
    pub(super) continues: bool,
    /// The variables for which the row after the path is being tested. That row counts as the last row of each of these
    /// variables. Empty in a complete match.
    pub(super) candidate: Variables,
}

impl<'a> MatchView<'a> {
    /// The position after the path: the row that is being tested, if there is one.
    pub(crate) fn end(&self) -> usize {
        self.start + self.path.rows as usize
    }

    /// The position of the current row. In an empty match, it is the row at which the match was found.
    pub(super) fn current(&self) -> usize {
        self.end() - usize::from(self.candidate == 0 && self.path.rows > 0)
    }

    /// The same match with its last row as the current row.
    pub(super) fn at_last_row(self) -> MatchView<'a> {
        let path = self.whole;
        MatchView { path, ..self }
    }

    /// The variable of a row, if the row belongs to the match.
    pub(super) fn variable(&self, position: usize) -> Option<usize> {
        if self.candidate != 0 && position == self.end() {
            return Some(self.candidate.trailing_zeros() as usize);
        }
        let offset = u32::try_from(position.checked_sub(self.start)?).ok()?;
        let path = [self.path, self.whole].into_iter().find(|path| offset < path.rows)?;
        let run = path.runs(self.runs).find(|run| run.start <= offset)?;
        Some(usize::from(run.variable))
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
        self.ranges_from(self.start, variables)
    }

    /// Like [`MatchView::ranges`], without the rows before the position `from`.
    pub(super) fn ranges_from(&self, from: usize, variables: Variables) -> Ranges<'a> {
        Ranges {
            runs: self.runs,
            run: self.path.last_run,
            start: self.start,
            rest: from..self.end(),
            variables,
            has_candidate: self.candidate & variables != 0,
        }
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

/// The iterator of [`MatchView::ranges`].
pub(super) struct Ranges<'a> {
    runs: &'a [Run],
    run: u32,
    /// The position of the first row of the match.
    start: usize,
    /// The positions that are left.
    rest: Range<usize>,
    variables: Variables,
    has_candidate: bool,
}

impl Iterator for Ranges<'_> {
    type Item = Range<usize>;

    fn next(&mut self) -> Option<Range<usize>> {
        if std::mem::take(&mut self.has_candidate) {
            return Some(self.rest.end..self.rest.end + 1);
        }
        while self.rest.start < self.rest.end {
            let run = &self.runs[self.run as usize];
            // All variables together have consecutive rows.
            let offset = if self.variables == Variables::MAX { 0 } else { run.start };
            let range = self.rest.start.max(self.start + offset as usize)..self.rest.end;
            (self.run, self.rest.end) = (run.previous, range.start);
            if self.variables >> run.variable & 1 == 1 {
                return Some(range);
            }
        }
        None
    }
}
