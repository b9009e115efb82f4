//! The pattern search (MATCH_RECOGNIZE) in many partitions at once. Partitions advance in rounds, so that each
//! condition is evaluated for a whole batch of rows or *threads* (partial matches). A *row condition* reads only a row
//! and its predecessors, while a *match condition* depends on the partial match. A *slot* is the index of a partition.

use std::sync::Arc;

use arrow_array::{RecordBatch, TimestampMillisecondArray};

use super::attempt::Scratch;
use super::partition::SearchStatus;
use super::rows::{MatchView, Path, Row, Run};
use super::{ConditionKind, Evaluator, PatternMatcher};
use crate::batch::{END, ROWS_MAX, row_text};
use crate::operators::{OperatorError, Output};
use crate::plan::Variables;

const START_ROW_SKIPPED: &str =
    "the pattern search skipped a start row, because it led to more than 1000 partial matches";

/// Buffers that are reused between searches.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    scratch: Scratch,
    /// For each variable, the threads that wait for its match condition, as slot and index.
    pending_threads: Vec<Vec<(u32, usize)>>,
    /// The matches that are not yet emitted: slot, start, and path in `runs`.
    matches: Vec<(u32, usize, Path)>,
    runs: Vec<Run>,
}

fn indices_of(variables: Variables) -> impl Iterator<Item = usize> {
    (0..(Variables::BITS - variables.leading_zeros()) as usize).filter(move |variable| variables >> variable & 1 == 1)
}

impl<E: Evaluator> PatternMatcher<E> {
    /// Searches the partitions `slots` up to the watermark, and emits their matches.
    pub(super) fn search(&mut self, slots: &[u32], output: &mut Output) -> Result<(), OperatorError> {
        self.release(slots)?;
        let mut active = slots.to_vec();
        while !active.is_empty() {
            for slot in std::mem::take(&mut active) {
                if self.search_partition(slot, output)? {
                    active.push(slot);
                }
            }
            indices_of(self.rules.match_conditions)
                .try_for_each(|variable| self.evaluate_match_conditions(variable))?;
        }
        self.emit(output)?;
        for &slot in slots {
            let partition = &mut self.partitions[slot as usize];
            self.row_count -= partition.trim(self.rules.lookback);
            // Deadlines only increase, so a partition gets a new timer only after its current timer has fired.
            let deadline = partition.deadline(&self.rules);
            if deadline < END && partition.timer <= self.watermark {
                partition.timer = deadline;
                self.timers.entry(deadline).or_default().push(slot);
            }
        }
        Ok(())
    }

    /// Makes the rows up to the watermark available to the search, and evaluates their row conditions.
    fn release(&mut self, slots: &[u32]) -> Result<(), OperatorError> {
        let (records, evaluator) = (&self.records, &self.evaluator);
        let ties = |one: &Row, other: &Row| evaluator.compare_ties(records.get(one.record), records.get(other.record));
        let mut released = Vec::with_capacity(slots.len());
        for &slot in slots {
            let positions = self.partitions[slot as usize].release(self.watermark, ties);
            released.extend(positions.map(|position| (slot as usize, position)));
        }
        for rows in released.chunks(ROWS_MAX) {
            let view = |&(slot, start): &(usize, usize)| MatchView {
                start,
                ..self.partitions[slot].view(&self.records, Path::EMPTY, Variables::MAX)
            };
            let views: Vec<MatchView<'_>> = rows.iter().map(view).collect();
            let mut satisfied = vec![!self.rules.row_conditions; rows.len()];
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
    fn search_partition(&mut self, slot: u32, output: &mut Output) -> Result<bool, OperatorError> {
        loop {
            let (partition, buffers) = (&mut self.partitions[slot as usize], &mut self.buffers);
            match partition.search(&self.rules, self.first_variables, self.watermark, &mut buffers.scratch) {
                SearchStatus::NeedsInput => return Ok(false),
                SearchStatus::NeedsConditions(variables) => {
                    buffers.pending_threads.resize(Variables::BITS as usize, Vec::new());
                    for (thread, variable) in partition.attempt.waiting_for(variables, &self.rules.automaton) {
                        buffers.pending_threads[variable].push((slot, thread));
                    }
                    return Ok(true);
                }
                SearchStatus::Matched(path) => {
                    let (start, path) = partition.take_match(path, self.rules.skip, &self.records, &mut buffers.runs);
                    buffers.matches.push((slot, start, path));
                    if buffers.matches.len() == ROWS_MAX {
                        self.emit(output)?;
                    }
                }
                SearchStatus::Abandoned(time) => {
                    let mut columns = self.groups.columns(&[slot]);
                    columns.push(Arc::new(TimestampMillisecondArray::from(vec![time])));
                    let names = self.keys.iter().chain([&self.time]);
                    let names = names.map(|column| self.input.field(*column).name());
                    let row = RecordBatch::try_from_iter(names.zip(columns))?;
                    output.warn(START_ROW_SKIPPED, 1, row_text(&row, 0..row.num_columns(), 0));
                }
            }
        }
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
        let Buffers { matches, runs, .. } = &mut self.buffers;
        if matches.is_empty() {
            return Ok(());
        }
        let view = |&(slot, start, path): &(u32, usize, Path)| MatchView {
            start,
            runs,
            ..self.partitions[slot as usize].view(&self.records, path, 0)
        };
        let views: Vec<MatchView<'_>> = matches.iter().map(view).collect();
        let slots: Vec<u32> = matches.iter().map(|(slot, ..)| *slot).collect();
        self.evaluator.emit(self.groups.columns(&slots), &views, output)?;
        matches.clear();
        runs.clear();
        Ok(())
    }
}
