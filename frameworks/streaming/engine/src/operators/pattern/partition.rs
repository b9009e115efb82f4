//! One partition of a pattern search (MATCH_RECOGNIZE): the rows of one key, and the progress of the search. A row is
//! *released* once the watermark has passed it. An *attempt* searches for a match from one start row, and its *threads*
//! are its partial matches.

use std::cmp::Ordering;
use std::ops::Range;

use super::attempt::{Attempt, Scratch};
use super::rows::{MatchView, NO_RUN, Path, Records, Row, Run};
use crate::batch::{BEGINNING, END, EventTime};
use crate::plan::{Rules, Skip, Variables};
use crate::state::codec::{Reader, put_bytes};

/// Limit on the threads of one attempt. Threads can outnumber the automaton's states only if the pattern has match
/// conditions, which depend on the rows matched so far.
const THREADS_MAX: usize = 1_000;

#[derive(Debug)]
pub(super) struct Partition {
    /// The rows before `start` that the SQL function PREV can still read, then the rows from `start` on.
    pub(super) rows: Vec<Row>,
    /// The position of the earliest row at which a match may still start.
    start: usize,
    /// The number of rows that the watermark has passed. Their order is final.
    released: usize,
    pub(super) attempt: Attempt,
    /// True if the match conditions for the attempt's next row have been evaluated.
    conditions_evaluated: bool,
    /// False if the rows after the released ones may be out of order.
    is_sorted: bool,
    /// The time of the latest timer for the deadline of an attempt.
    pub(super) timer: EventTime,
    /// True if the rows or the start have changed since the last snapshot.
    pub(super) changed: bool,
}

/// The reason why [`Partition::search`] paused.
#[derive(Debug)]
pub(super) enum SearchStatus {
    /// It needs more rows, or a later watermark.
    NeedsInput,
    /// It needs the match conditions of these variables for the attempt's next row.
    NeedsConditions(Variables),
    /// The attempt has found its match. [`Partition::take_match`] must follow.
    Matched(Path),
    /// It has abandoned the attempt that started at this time, because of too many threads.
    Abandoned(EventTime),
}

impl Partition {
    pub(super) fn new() -> Partition {
        Partition {
            rows: Vec::new(),
            start: 0,
            released: 0,
            attempt: Attempt::default(),
            conditions_evaluated: false,
            is_sorted: true,
            timer: BEGINNING,
            changed: false,
        }
    }

    pub(super) fn push(&mut self, time: EventTime, record: usize) {
        self.is_sorted &= self.rows.last().is_none_or(|last| last.time < time);
        self.changed = true;
        self.rows.push(Row {
            time,
            variables: 0,
            record,
        });
    }

    /// The rows that the watermark has not passed.
    pub(super) fn pending(&self) -> &[Row] {
        &self.rows[self.released..]
    }

    /// Releases the rows up to `watermark`, and returns their positions. Rows that compare equal keep their order.
    pub(super) fn release(&mut self, watermark: EventTime, ties: impl Fn(&Row, &Row) -> Ordering) -> Range<usize> {
        let first = self.released;
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.rows[first..].sort_by(|one, other| one.time.cmp(&other.time).then_with(|| ties(one, other)));
        }
        self.released += self.pending().partition_point(|row| row.time <= watermark);
        first..self.released
    }

    /// The latest time of a row in the active attempt, or [`END`] if there is no such limit.
    pub(super) fn deadline(&self, rules: &Rules) -> EventTime {
        match rules.within_ms {
            Some(within_ms) if self.attempt.is_active() => self.rows[self.start].time.saturating_add(within_ms),
            _ => END,
        }
    }

    /// Continues the search in the released rows. Only a row of one of `first_variables` can start a match.
    pub(super) fn search(
        &mut self,
        rules: &Rules,
        first_variables: Variables,
        watermark: EventTime,
        scratch: &mut Scratch,
    ) -> SearchStatus {
        while self.start < self.released {
            if !self.attempt.is_active() {
                if self.rows[self.start].variables & first_variables == 0 {
                    self.restart(self.start + 1);
                    continue;
                }
                self.attempt.start(&rules.automaton);
            }
            let deadline = self.deadline(rules);
            match self.rows[..self.released].get(self.start + self.attempt.rows as usize) {
                _ if self.attempt.threads.is_empty() => {}
                Some(&row) if row.time <= deadline => match self.step(row, rules, scratch) {
                    Some(pause) => return pause,
                    None => continue,
                },
                None if watermark < deadline => return SearchStatus::NeedsInput,
                _ => {}
            }
            match self.attempt.best {
                Some(path) => return SearchStatus::Matched(path),
                None => self.restart(self.start + 1),
            }
        }
        SearchStatus::NeedsInput
    }

    fn step(&mut self, row: Row, rules: &Rules, scratch: &mut Scratch) -> Option<SearchStatus> {
        let untested = row.variables & rules.match_conditions;
        if untested != 0
            && !self.conditions_evaluated
            && self.attempt.waiting_for(untested, &rules.automaton).count() > 0
        {
            self.conditions_evaluated = true;
            return Some(SearchStatus::NeedsConditions(untested));
        }
        self.conditions_evaluated = false;
        self.attempt.step(row.variables, rules, scratch);
        (self.attempt.threads.len() > THREADS_MAX).then(|| {
            self.restart(self.start + 1);
            SearchStatus::Abandoned(self.rows[self.start - 1].time)
        })
    }

    fn restart(&mut self, start: usize) {
        self.attempt.reset();
        (self.start, self.changed) = (start, true);
    }

    /// Ends the attempt, and skips to the next start. Returns the start of the match, and a copy of its path in `runs`.
    pub(super) fn take_match(
        &mut self,
        path: Path,
        skip: Skip,
        records: &Records,
        runs: &mut Vec<Run>,
    ) -> (usize, Path) {
        let (start, last_run) = (self.start, runs.len() as u32);
        for run in path.runs(&self.attempt.runs) {
            let previous = if run.previous == NO_RUN {
                NO_RUN
            } else {
                runs.len() as u32 + 1
            };
            runs.push(Run { previous, ..*run });
        }
        let view = self.view(records, path, 0);
        let target = match skip {
            Skip::PastLastRow => Some(view.end()),
            Skip::ToNextRow => None,
            Skip::ToFirst(variables) => view.first(variables, 0),
            Skip::ToLast(variables) => view.last(variables, 0),
        };
        self.restart(target.unwrap_or(0).max(start + 1));
        (start, Path { last_run, ..path })
    }

    /// A view of a path of the active attempt.
    pub(super) fn view<'a>(&'a self, records: &'a Records, path: Path, candidate: Variables) -> MatchView<'a> {
        MatchView {
            records,
            rows: &self.rows,
            start: self.start,
            runs: &self.attempt.runs,
            path,
            candidate,
        }
    }

    /// Drops the rows before the start, except the last `lookback`. Returns their number.
    pub(super) fn trim(&mut self, lookback: usize) -> usize {
        let count = self.start.saturating_sub(lookback);
        self.rows.drain(..count);
        if self.rows.capacity() > 4 * self.rows.len() + 64 {
            self.rows.shrink_to(2 * self.rows.len());
            self.attempt.runs.shrink_to_fit();
        }
        self.start -= count;
        self.released -= count;
        count
    }

    pub(super) fn serialize(&self, records: &Records, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&(self.start as u32).to_le_bytes());
        bytes.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
        for row in &self.rows {
            bytes.extend_from_slice(&row.time.to_le_bytes());
            put_bytes(bytes, records.get(row.record));
        }
    }

    /// Restores a partition. Its rows from the start on are released and searched again.
    pub(super) fn deserialize(reader: &mut Reader<'_>, records: &mut Records) -> Option<Partition> {
        let mut partition = Partition::new();
        let start = reader.u32()? as usize;
        for _ in 0..reader.u32()? {
            let (time, record) = (reader.i64()?, reader.bytes()?);
            partition.push(time, records.push(|bytes| bytes.extend_from_slice(record)));
        }
        (partition.start, partition.released) = (start, start);
        (start <= partition.rows.len()).then_some(partition)
    }

    pub(super) fn bytes(&self) -> usize {
        self.rows.capacity() * size_of::<Row>() + self.attempt.bytes()
    }
}
