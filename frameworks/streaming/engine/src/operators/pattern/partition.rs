//! One partition of a pattern search (MATCH_RECOGNIZE): the rows of one key, and the progress of the search. A row is
//! *released* once its position is final, and *tested* against the row conditions once the rows that NEXT reads are
//! released too. An *attempt* searches for a match from one start row, and its *threads* are its partial matches.
//!
//! Three positions divide the rows:
//!
//! ```text
//! 0                start              tested               released
//! | kept for PREV  | being searched   | waiting for NEXT   | waiting for the watermark |
//! ```

use std::cmp::Ordering;
use std::ops::Range;

use super::attempt::{Attempt, Boundary, Scratch};
use super::rows::{MatchView, NO_RUN, Path, Records, Row, Run};
use crate::batch::{BEGINNING, END, EventTime};
use crate::operators::ttl::UNKNOWN;
use crate::plan::{RowsPerMatch, Rules, Skip, Variables};
use crate::state::codec::{Reader, put_bytes};

/// Compares the records of rows with equal times.
pub(super) trait TieOrder: Fn(&[u8], &[u8]) -> Ordering {}
impl<F: Fn(&[u8], &[u8]) -> Ordering> TieOrder for F {}

#[derive(Debug)]
pub(super) struct Partition {
    /// The rows before `start` that the SQL function PREV can still read, then the rows from `start` on.
    pub(super) rows: Vec<Row>,
    /// The position of the earliest row at which a match may still start.
    start: usize,
    /// The number of released rows.
    released: usize,
    /// The number of tested rows.
    tested: usize,
    /// The rows from `start` up to this position belong to an earlier match, so they are not unmatched.
    covered: u32,
    /// No row before this position holds the watermark.
    unheld: u32,
    /// The number of matches so far, if the pattern numbers them.
    matches: u64,
    pub(super) attempt: Attempt,
    /// True if the match conditions for the attempt's next row have been evaluated.
    conditions_evaluated: bool,
    /// False if the rows after the released ones may be out of order.
    is_sorted: bool,
    /// The time of the latest timer for the deadline of an attempt.
    pub(super) timer: EventTime,
    /// The time before which the partition holds the output watermark, or [`END`].
    pub(super) hold: EventTime,
    /// The number of rows of earlier snapshots that were dropped since the last one.
    dropped: u32,
    /// True if the search has dropped rows or moved the start since [`Partition::take_change`].
    changed: bool,
    /// True if the partition had state at the last snapshot.
    is_saved: bool,
}

/// The reason why [`Partition::search`] paused.
#[derive(Debug)]
pub(super) enum SearchStatus {
    /// It needs more rows, or a later watermark.
    NeedsInput,
    /// It needs the match conditions of these variables for the attempt's next row.
    NeedsConditions(Variables),
    /// The attempt has many threads. [`Attempt::merge`] must follow.
    NeedsMerge,
    /// The attempt has found its match. [`Partition::take_match`] must follow.
    Matched(Path),
    /// The row at this position is in no match, and must be emitted.
    Unmatched(usize),
}

/// A match or an unmatched row that is not emitted yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Found {
    pub(super) start: usize,
    pub(super) path: Path,
    /// The value of MATCH_NUMBER, or 0 for an unmatched row.
    pub(super) number: u64,
}

impl Default for Partition {
    fn default() -> Partition {
        Partition {
            rows: Vec::new(),
            start: 0,
            released: 0,
            tested: 0,
            covered: 0,
            unheld: 0,
            matches: 0,
            attempt: Attempt::default(),
            conditions_evaluated: false,
            is_sorted: true,
            timer: BEGINNING,
            hold: END,
            dropped: 0,
            changed: false,
            is_saved: false,
        }
    }
}

impl Partition {
    pub(super) fn has_state(&self) -> bool {
        !self.rows.is_empty() || self.matches > 0
    }

    pub(super) fn push(&mut self, time: EventTime, record: usize) {
        self.is_sorted &= self.rows.last().is_none_or(|last| last.time < time);
        self.rows.push(Row {
            time,
            variables: 0,
            record,
        });
    }

    /// The rows that are not released.
    pub(super) fn pending(&self) -> &[Row] {
        &self.rows[self.released..]
    }

    /// Sorts the pending rows. Rows that compare equal keep their order.
    fn sort(&mut self, records: &Records, ties: impl TieOrder) {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.rows[self.released..].sort_by(|one, other| {
                let ties = || ties(records.get(one.record), records.get(other.record));
                one.time.cmp(&other.time).then_with(ties)
            });
        }
    }

    /// Releases the rows up to `watermark`. Returns the positions of the rows that must now be tested.
    pub(super) fn release(
        &mut self,
        watermark: EventTime,
        lookahead: usize,
        records: &Records,
        ties: impl TieOrder,
    ) -> Range<usize> {
        self.sort(records, ties);
        self.released += self.pending().partition_point(|row| row.time <= watermark);

        let first = self.tested;
        // The last rows wait for the rows that NEXT reads, unless the input has ended.
        let untested = if watermark == END { 0 } else { lookahead };
        self.tested = self.released.saturating_sub(untested).max(first);
        first..self.tested
    }

    /// The latest time of a row in the active attempt, or [`END`] if there is no such limit.
    pub(super) fn deadline(&self, rules: &Rules) -> EventTime {
        match rules.within_ms {
            Some(within_ms) if self.attempt.is_active() => self.rows[self.start].time.saturating_add(within_ms),
            _ => END,
        }
    }

    /// Continues the search in the tested rows. The watermark [`END`] is the end of the partition.
    pub(super) fn search(&mut self, rules: &Rules, watermark: EventTime, scratch: &mut Scratch) -> SearchStatus {
        let automaton = &rules.automaton;
        while self.start < self.tested {
            let may_start = |row: &Row| row.variables & automaton.shape.first != 0 || automaton.shape.rows_min == 0;
            if !self.attempt.is_active() && may_start(&self.rows[self.start]) {
                let boundary = if self.start == 0 {
                    Boundary::Start
                } else {
                    Boundary::None
                };
                self.attempt.start(boundary, automaton, scratch);
            }

            if !self.attempt.threads.is_empty() {
                let next = self.start + self.attempt.rows as usize;
                let deadline = self.deadline(rules);
                match self.rows[..self.released].get(next) {
                    // The row is too late for WITHIN.
                    Some(row) if row.time > deadline => {}
                    Some(_) if next == self.tested => return SearchStatus::NeedsInput,
                    Some(&row) => match self.step(row, rules, scratch) {
                        Some(pause) => return pause,
                        None => continue,
                    },
                    None if watermark == END => self.attempt.end(automaton, scratch),
                    None if watermark < deadline || self.attempt.awaits_end(automaton) => {
                        return SearchStatus::NeedsInput;
                    }
                    // The watermark has reached the deadline, so no row can extend the attempt.
                    None => {}
                }
            }

            // The attempt is over. Without a match, the search moves on by one row.
            if let Some(path) = self.attempt.best {
                return SearchStatus::Matched(path);
            }
            let start = self.start;
            self.restart(start + 1);
            if rules.rows_per_match == RowsPerMatch::AllWithUnmatched && start >= self.covered as usize {
                return SearchStatus::Unmatched(start);
            }
        }
        SearchStatus::NeedsInput
    }

    /// Advances the attempt by one row. Returns the reason to pause, if the caller must act before or after that row.
    fn step(&mut self, row: Row, rules: &Rules, scratch: &mut Scratch) -> Option<SearchStatus> {
        let untested = row.variables & rules.match_conditions;
        if untested != 0
            && !self.conditions_evaluated
            && self.attempt.waiting_for(untested, &rules.automaton).next().is_some()
        {
            self.conditions_evaluated = true;
            return Some(SearchStatus::NeedsConditions(untested));
        }
        self.conditions_evaluated = false;
        self.attempt.step(row.variables, rules, scratch);
        (rules.match_conditions != 0 && self.attempt.needs_merge()).then_some(SearchStatus::NeedsMerge)
    }

    fn restart(&mut self, start: usize) {
        self.attempt.reset();
        self.start = start;
        self.changed = true;
    }

    /// Drops the attempt without a result. Returns the time of its first row.
    pub(super) fn abandon(&mut self) -> EventTime {
        self.restart(self.start + 1);
        self.rows[self.start - 1].time
    }

    /// Ends the attempt, and skips to the next start. Returns the match, whose path is a copy in `runs`.
    pub(super) fn take_match(&mut self, path: Path, rules: &Rules, records: &Records, runs: &mut Vec<Run>) -> Found {
        // The runs are copied from last to first, so the predecessor of each is the next one in `runs`.
        let last_run = if path.rows == 0 { NO_RUN } else { runs.len() as u32 };
        for run in path.runs(&self.attempt.runs) {
            let previous = if run.previous == NO_RUN {
                NO_RUN
            } else {
                runs.len() as u32 + 1
            };
            runs.push(Run { previous, ..*run });
        }

        let view = self.view(records, path, 0);
        let MatchView { start, number, .. } = view;
        let end = view.end();
        let target = match rules.skip {
            Skip::PastLastRow => Some(end),
            Skip::ToNextRow => None,
            Skip::ToFirst(variables) => view.first(variables, 0),
            Skip::ToLast(variables) => view.last(variables, 0),
        };
        // The search always advances, or it would find the same match again.
        self.restart(target.unwrap_or(0).max(start + 1));
        self.covered = self.covered.max(end as u32);
        self.matches += u64::from(rules.numbers_matches);
        let path = Path { last_run, ..path };
        Found { start, path, number }
    }

    /// A view of a path of the active attempt.
    pub(super) fn view<'a>(&'a self, records: &'a Records, path: Path, candidate: Variables) -> MatchView<'a> {
        MatchView {
            records,
            rows: &self.rows[..self.released],
            start: self.start,
            runs: &self.attempt.runs,
            path,
            whole: path,
            number: self.matches + 1,
            continues: false,
            candidate,
        }
    }

    /// The time of the earliest released row that may still be the current row of a result, or [`END`].
    pub(super) fn earliest_result(&mut self, rules: &Rules) -> EventTime {
        let shape = &rules.automaton.shape;
        let mut position = self.start;
        if rules.rows_per_match == RowsPerMatch::One && shape.rows_min > 0 {
            // Such a result has the time of the match's last row, so skip the rows at which no match can end.
            position = (self.start + shape.rows_min - 1).max(self.unheld as usize);
            while position < self.tested && self.rows[position].variables & shape.last == 0 {
                position += 1;
            }
            self.unheld = position as u32;
        }
        self.rows[..self.released].get(position).map_or(END, |row| row.time)
    }

    /// Drops the rows before the start, except the last `lookback`. Returns their number.
    pub(super) fn trim(&mut self, lookback: usize, records: &Records) -> usize {
        let count = self.start.saturating_sub(lookback);
        self.dropped += self.rows.drain(..count).filter(|row| records.is_saved(row)).count() as u32;
        if self.rows.capacity() > 4 * self.rows.len() + 64 {
            self.rows.shrink_to(2 * self.rows.len());
            self.attempt.runs.shrink_to_fit();
            self.attempt.threads.shrink_to_fit();
        }
        self.changed |= count > 0;
        self.start -= count;
        self.released -= count;
        self.tested -= count;
        self.covered = self.covered.saturating_sub(count as u32);
        self.unheld = self.unheld.saturating_sub(count as u32);
        count
    }

    /// Forgets a partition that was searched to its end, so that the key's next row starts a new one. Returns the
    /// number of dropped rows.
    pub(super) fn clear(&mut self, records: &Records) -> usize {
        let count = self.trim(0, records);
        *self = Partition {
            dropped: self.dropped,
            is_saved: self.is_saved,
            ..Partition::default()
        };
        count
    }

    pub(super) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// Returns true if a snapshot must include a changed partition. [`Partition::serialize`] must then follow.
    pub(super) fn prepare_snapshot(&mut self, is_base: bool) -> bool {
        let has_state = self.has_state();
        let was_saved = std::mem::replace(&mut self.is_saved, has_state);
        if is_base {
            self.dropped = 0;
            return has_state;
        }
        has_state || was_saved
    }

    /// Writes the counters, and the rows that no earlier part of the snapshot has. `touched` is the TTL timestamp.
    pub(super) fn serialize(&mut self, touched: u32, is_base: bool, records: &Records, bytes: &mut Vec<u8>) {
        let rows = self.rows.iter().filter(|row| is_base || !records.is_saved(row));
        let dropped = std::mem::take(&mut self.dropped);
        let count = rows.clone().count() as u32;
        bytes.extend_from_slice(&self.matches.to_le_bytes());
        for number in [dropped, self.covered, touched, self.start as u32, count] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        for row in rows {
            bytes.extend_from_slice(&row.time.to_le_bytes());
            put_bytes(bytes, records.get(row.record));
        }
    }

    /// Applies an entry of a snapshot. In format version 1, an entry replaces all rows. [`Partition::resume`] must
    /// follow the last entry. Returns the TTL timestamp.
    pub(super) fn deserialize(
        &mut self,
        version: u8,
        reader: &mut Reader<'_>,
        records: &mut Records,
        ties: impl TieOrder,
    ) -> Option<u32> {
        let mut touched = UNKNOWN;
        let mut dropped = self.rows.len();
        if version > 1 {
            self.matches = reader.u64()?;
            dropped = reader.u32()? as usize;
            self.covered = reader.u32()?;
            touched = reader.u32()?;
        }
        self.start = reader.u32()? as usize;

        if dropped > self.rows.len() {
            return None;
        }
        // The dropped rows are the earliest, but earlier entries may have added rows out of order.
        if (1..self.rows.len()).contains(&dropped) {
            self.sort(records, ties);
        }
        self.rows.drain(..dropped);
        for _ in 0..reader.u32()? {
            let time = reader.i64()?;
            let record = reader.bytes()?;
            self.push(time, records.push(|bytes| bytes.extend_from_slice(record)));
        }
        self.is_saved = self.has_state();
        (self.start <= self.rows.len()).then_some(touched)
    }

    /// Prepares a restored partition for the search. Its rows from the start on are released and searched again.
    pub(super) fn resume(&mut self, records: &Records, ties: impl TieOrder) {
        self.sort(records, ties);
        self.released = self.start;
        self.tested = self.start;
    }

    pub(super) fn bytes(&self) -> usize {
        self.rows.capacity() * size_of::<Row>() + self.attempt.bytes()
    }
}
