//! The pattern search (MATCH_RECOGNIZE) in many partitions at once. Partitions advance in rounds, so that each
//! condition is evaluated for a whole batch of rows or *threads* (partial matches). A *row condition* reads only a row
//! and its neighbours, while a *match condition* depends on the partial match. A *slot* is the index of a partition.

use std::collections::btree_map::Entry;
use std::sync::Arc;

use arrow_array::TimestampMillisecondArray;

use super::attempt::{Scratch, THREADS_MAX};
use super::partition::{Found, SearchStatus};
use super::rows::{MatchView, Path, Run};
use super::{ConditionKind, Evaluator, PatternMatcher};
use crate::batch::{END, EVENT_TIME, EventTime, Field, ROWS_MAX, Schema, batch_with_rows};
use crate::operators::{OperatorError, Output};
use crate::plan::{Automaton, RowsPerMatch, Variables};

const START_ROW_SKIPPED: &str =
    "the pattern search skipped a start row, because it led to more than 10000 partial matches";

/// The number of partitions that are searched together. Their rows stay in the CPU cache during the search.
const PARTITIONS_PER_SEARCH: usize = 1_024;

/// Buffers that are reused between searches.
#[derive(Debug)]
pub(super) struct Buffers {
    scratch: Scratch,
    /// For each variable, the threads that wait for its match condition, as slot and index.
    pending_threads: Vec<Vec<(u32, usize)>>,
    /// The results that are not yet emitted, with their slots. Their paths are in `runs`.
    found: Vec<(u32, Found)>,
    runs: Vec<Run>,
}

impl Buffers {
    pub(super) fn new(automaton: &Automaton) -> Buffers {
        Buffers {
            scratch: Scratch::new(automaton),
            pending_threads: Vec::new(),
            found: Vec::new(),
            runs: Vec::new(),
        }
    }
}

fn indices_of(variables: Variables) -> impl Iterator<Item = usize> {
    (0..(Variables::BITS - variables.leading_zeros()) as usize).filter(move |variable| variables >> variable & 1 == 1)
}

impl<E: Evaluator> PatternMatcher<E> {
    /// Searches the partitions `slots` up to `watermark`, and emits their matches.
    pub(super) fn search(
        &mut self,
        slots: &[u32],
        watermark: EventTime,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        for slots in slots.chunks(PARTITIONS_PER_SEARCH) {
            self.release(slots, watermark)?;
            let mut active = slots.to_vec();
            while !active.is_empty() {
                for slot in std::mem::take(&mut active) {
                    if self.search_partition(slot, watermark, output)? {
                        active.push(slot);
                    }
                }
                indices_of(self.rules.match_conditions)
                    .try_for_each(|variable| self.evaluate_match_conditions(variable))?;
            }
            self.emit(output)?;
            slots.iter().for_each(|slot| self.suspend(*slot));
        }
        Ok(())
    }

    /// Drops the rows that a searched partition no longer needs, and updates its timer and its watermark hold.
    fn suspend(&mut self, slot: u32) {
        self.row_count -= self.partitions[slot as usize].trim(self.rules.lookback, &self.records);
        if self.partitions[slot as usize].take_change() {
            self.partitions.mark(slot);
        }
        let partition = &mut self.partitions[slot as usize];
        // Deadlines only increase, so a partition gets a new timer only after its current timer has fired.
        let deadline = partition.deadline(&self.rules);
        if deadline < END && deadline > self.watermark && partition.timer <= self.watermark {
            partition.timer = deadline;
            self.timers.entry(deadline).or_default().push(slot);
        }
        if !self.rules.holds_watermark {
            return;
        }
        let hold = partition.earliest_result(&self.rules);
        if let Entry::Occupied(mut count) = self.holds.entry(std::mem::replace(&mut partition.hold, hold)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if hold < END {
            *self.holds.entry(hold).or_default() += 1;
        }
    }

    /// Makes the rows up to the watermark available to the search, and evaluates their row conditions.
    fn release(&mut self, slots: &[u32], watermark: EventTime) -> Result<(), OperatorError> {
        let ties = |one: &[u8], other: &[u8]| self.evaluator.compare_ties(one, other);
        let mut untested = Vec::with_capacity(slots.len());
        for &slot in slots {
            let partition = &mut self.partitions[slot as usize];
            let positions = partition.release(watermark, self.rules.lookahead, &self.records, ties);
            untested.extend(positions.map(|position| (slot as usize, position)));
        }
        for rows in untested.chunks(ROWS_MAX) {
            let mut satisfied = vec![!self.rules.row_conditions; rows.len()];
            let view = |&(slot, start): &(usize, usize)| MatchView {
                start,
                ..self.partitions[slot].view(&self.records, Path::EMPTY, Variables::MAX)
            };
            let views: Vec<MatchView<'_>> = match self.rules.row_conditions {
                0 => Vec::new(),
                _ => rows.iter().map(view).collect(),
            };
            for variable in indices_of(self.rules.row_conditions) {
                let results = self.evaluator.test(variable, ConditionKind::Row, &views)?;
                for (satisfied, result) in satisfied.iter_mut().zip(&results) {
                    *satisfied |= Variables::from(result) << variable;
                }
            }
            for (&(slot, position), satisfied) in rows.iter().zip(satisfied) {
                self.partitions[slot].rows[position].variables = satisfied;
            }
        }
        Ok(())
    }

    /// Searches a partition as far as possible. Returns true if it waits for match conditions.
    fn search_partition(
        &mut self,
        slot: u32,
        watermark: EventTime,
        output: &mut Output,
    ) -> Result<bool, OperatorError> {
        loop {
            let (partition, buffers) = (&mut self.partitions[slot as usize], &mut self.buffers);
            let found = match partition.search(&self.rules, watermark, &mut buffers.scratch) {
                SearchStatus::NeedsInput => return Ok(false),
                SearchStatus::NeedsConditions(variables) => {
                    buffers.pending_threads.resize(Variables::BITS as usize, Vec::new());
                    for (thread, variable) in partition.attempt.waiting_for(variables, &self.rules.automaton) {
                        buffers.pending_threads[variable].push((slot, thread));
                    }
                    return Ok(true);
                }
                SearchStatus::NeedsMerge => {
                    self.merge_threads(slot, output)?;
                    continue;
                }
                SearchStatus::Matched(path) => {
                    partition.take_match(path, &self.rules, &self.records, &mut buffers.runs)
                }
                SearchStatus::Unmatched(start) => Found {
                    start,
                    path: Path::EMPTY,
                    number: 0,
                },
            };
            buffers.found.push((slot, found));
            if buffers.found.len() == ROWS_MAX {
                self.emit(output)?;
            }
        }
    }

    /// Merges the equivalent threads of an attempt. Abandons and counts the attempt if too many remain.
    fn merge_threads(&mut self, slot: u32, output: &mut Output) -> Result<(), OperatorError> {
        let partition = &mut self.partitions[slot as usize];
        let paths = partition.attempt.paths();
        let views: Vec<MatchView<'_>> = paths.map(|path| partition.view(&self.records, path, 0)).collect();
        let signatures = self.evaluator.signatures(&views)?;
        partition.attempt.merge(signatures.as_deref());
        if partition.attempt.threads.len() <= THREADS_MAX {
            return Ok(());
        }
        let time = partition.abandon();
        let mut columns = self.partitions.keys().columns(&[slot]);
        let mut fields: Vec<Field> = self.keys.iter().map(|key| self.input.field(*key).clone()).collect();
        if let Some(column) = self.time {
            columns.push(Arc::new(TimestampMillisecondArray::from(vec![time])));
            fields.push(Field::new(self.input.field(column).name(), EVENT_TIME, false));
        }
        let row = batch_with_rows(&Arc::new(Schema::new(fields)), columns, 1)?;
        output.count_dropped(START_ROW_SKIPPED, &row);
        Ok(())
    }

    /// Evaluates the match condition of a variable for the threads that wait for it.
    fn evaluate_match_conditions(&mut self, variable: usize) -> Result<(), OperatorError> {
        let Some(pending_threads) = self.buffers.pending_threads.get_mut(variable) else {
            return Ok(());
        };
        for pending_threads in pending_threads.chunks(ROWS_MAX) {
            let view = |&(slot, thread): &(u32, usize)| {
                let partition = &self.partitions[slot as usize];
                let path = Path {
                    last_run: partition.attempt.threads[thread].last_run,
                    rows: partition.attempt.rows,
                };
                partition.view(&self.records, path, 1 << variable)
            };
            let views: Vec<MatchView<'_>> = pending_threads.iter().map(view).collect();
            let results = self.evaluator.test(variable, ConditionKind::Match, &views)?;
            for (&(slot, thread), result) in pending_threads.iter().zip(&results) {
                self.partitions[slot as usize].attempt.threads[thread].is_rejected = !result;
            }
        }
        pending_threads.clear();
        Ok(())
    }

    fn emit(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        let Buffers { found, runs, .. } = &mut self.buffers;
        let (mut slots, mut views) = (Vec::with_capacity(found.len()), Vec::with_capacity(found.len()));
        let mut paths = Vec::new();
        for &(slot, Found { start, path, number }) in found.iter() {
            emitted_paths(self.rules.rows_per_match, path, runs, &mut paths);
            let first = MatchView {
                start,
                runs,
                number,
                ..self.partitions[slot as usize].view(&self.records, path, 0)
            };
            for (index, path) in paths.drain(..).rev().enumerate() {
                let continues = index > 0 && !views.is_empty();
                slots.push(slot);
                views.push(MatchView {
                    path,
                    continues,
                    ..first
                });
                if views.len() == ROWS_MAX {
                    self.evaluator
                        .emit(self.partitions.keys().columns(&slots), &views, output)?;
                    slots.clear();
                    views.clear();
                }
            }
        }
        if !views.is_empty() {
            self.evaluator
                .emit(self.partitions.keys().columns(&slots), &views, output)?;
        }
        found.clear();
        runs.clear();
        Ok(())
    }
}

/// Appends, for each row that a match emits, the path up to that row. The last row comes first.
fn emitted_paths(rows_per_match: RowsPerMatch, whole: Path, runs: &[Run], paths: &mut Vec<Path>) {
    if rows_per_match == RowsPerMatch::One || whole.rows == 0 && rows_per_match != RowsPerMatch::AllOmitEmpty {
        return paths.push(whole);
    }
    let (mut last_run, mut end) = (whole.last_run, whole.rows);
    for run in whole.runs(runs) {
        if !run.is_excluded {
            paths.extend((run.start + 1..=end).rev().map(|rows| Path { last_run, rows }));
        }
        (last_run, end) = (run.previous, run.start);
    }
}
