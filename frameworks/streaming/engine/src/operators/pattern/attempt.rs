//! An *attempt*: the search for the best match of a row pattern (MATCH_RECOGNIZE) that starts at one row. It simulates
//! the pattern's automaton, as in Pike's virtual machine.
//!
//! A *thread* is a state of the automaton and the *path* that led to it: the pattern variable of each row so far,
//! stored as *runs* of consecutive rows with one variable. Threads are ordered by preference. When a thread reaches the
//! end of the pattern, it becomes the best match so far, and the threads after it are dropped.
//!
//! A variable's *match condition* depends on the path. Its *row condition* depends only on the input rows. Of several
//! threads in one state whose paths no condition can distinguish, only the first is needed.

use std::collections::HashSet;

use super::rows::{NO_RUN, Path, Run};
use crate::plan::{Automaton, Rules, State, Variables};

/// Limit on the threads of one attempt. Threads can outnumber the automaton's states only with match conditions.
pub(super) const THREADS_MAX: usize = 10_000;
/// Up to this number of threads, comparing their paths costs more than it saves.
const THREADS_UNMERGED: usize = 8;

/// A thread waits either for a row or for the end of the partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Thread {
    pub(super) state: u32,
    pub(super) last_run: u32,
    /// True if the next row fails the match condition of the state.
    pub(super) is_rejected: bool,
}

#[derive(Debug, Default)]
pub(super) struct Attempt {
    pub(super) threads: Vec<Thread>,
    pub(super) runs: Vec<Run>,
    /// The number of rows that the threads have consumed.
    pub(super) rows: u32,
    /// The number of threads after the last merge.
    merged_count: u32,
    pub(super) best: Option<Path>,
}

/// Buffers that all attempts share.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    threads: Vec<Thread>,
    /// The branches to follow later, each as a state and the number of enclosing iterations that have no row yet.
    branches: Vec<(u32, u32)>,
    /// For each state, the last generation that reached it outside of such iterations.
    seen: Vec<u64>,
    /// The other branches that the current generation has followed.
    seen_in_empty: HashSet<(u32, u32)>,
    /// Numbers the groups of threads that will behave alike. Only a group's first thread to enter a state is kept.
    generation: u64,
}

/// The position of an attempt in its partition, as far as anchors are concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Boundary {
    Start,
    None,
    End,
}

impl Scratch {
    pub(super) fn new(automaton: &Automaton) -> Scratch {
        Scratch {
            seen: vec![0; automaton.states.len()],
            ..Scratch::default()
        }
    }

    fn next_generation(&mut self) {
        self.generation += 1;
        if !self.seen_in_empty.is_empty() {
            self.seen_in_empty.clear();
        }
    }
}

impl Attempt {
    pub(super) fn is_active(&self) -> bool {
        self.rows > 0 || !self.threads.is_empty()
    }

    pub(super) fn start(&mut self, boundary: Boundary, automaton: &Automaton, scratch: &mut Scratch) {
        scratch.next_generation();
        self.follow(automaton.initial, NO_RUN, boundary, &automaton.states, scratch);
    }

    pub(super) fn reset(&mut self) {
        self.threads.clear();
        self.runs.clear();
        (self.rows, self.merged_count, self.best) = (0, 0, None);
    }

    /// The threads that wait for a row of one of `variables`, each with its index and its variable.
    pub(super) fn waiting_for(
        &self,
        variables: Variables,
        automaton: &Automaton,
    ) -> impl Iterator<Item = (usize, usize)> {
        let threads = self.threads.iter().enumerate();
        threads.filter_map(move |(index, thread)| match automaton.states[thread.state as usize] {
            State::Row { variable, .. } if variables >> variable & 1 == 1 => Some((index, usize::from(variable))),
            _ => None,
        })
    }

    pub(super) fn awaits_end(&self, automaton: &Automaton) -> bool {
        let awaits_end = |thread: &Thread| matches!(automaton.states[thread.state as usize], State::PartitionEnd(_));
        self.threads.iter().any(awaits_end)
    }

    /// Consumes a row that satisfies the row conditions of `variables`.
    pub(super) fn step(&mut self, variables: Variables, rules: &Rules, scratch: &mut Scratch) {
        let states = &rules.automaton.states[..];
        scratch.threads.clear();
        scratch.threads.append(&mut self.threads);
        self.rows += 1;
        let mut previous_run = NO_RUN;
        for index in 0..scratch.threads.len() {
            let thread = scratch.threads[index];
            let State::Row {
                variable,
                is_excluded,
                next,
            } = states[thread.state as usize]
            else {
                continue;
            };
            if thread.is_rejected || variables >> variable & 1 == 0 {
                continue;
            }
            let last_run = self.extend(thread.last_run, variable, is_excluded);
            // The path of a thread affects its future only through match conditions.
            if previous_run == NO_RUN || rules.match_conditions != 0 && last_run != previous_run {
                scratch.next_generation();
            }
            previous_run = last_run;
            if self.follow(next, last_run, Boundary::None, states, scratch) {
                break;
            }
        }
    }

    /// Continues the threads that wait for the end of the partition.
    pub(super) fn end(&mut self, automaton: &Automaton, scratch: &mut Scratch) {
        scratch.next_generation();
        for index in 0..self.threads.len() {
            let Thread { state, last_run, .. } = self.threads[index];
            if matches!(automaton.states[state as usize], State::PartitionEnd(_))
                && self.follow(state, last_run, Boundary::End, &automaton.states, scratch)
            {
                break;
            }
        }
    }

    /// Adds a thread for each state that `state` leads to without a row, best first. Returns true if it stopped at the
    /// end of the pattern.
    fn follow(
        &mut self,
        state: u32,
        last_run: u32,
        boundary: Boundary,
        states: &[State],
        scratch: &mut Scratch,
    ) -> bool {
        let mut branch = (state, 0);
        loop {
            let (index, empty) = branch;
            let state = states[index as usize];
            let is_new = match empty == 0 || matches!(state, State::Row { .. } | State::PartitionEnd(_)) {
                true => std::mem::replace(&mut scratch.seen[index as usize], scratch.generation) != scratch.generation,
                false => scratch.seen_in_empty.insert(branch),
            };
            let next = match state {
                _ if !is_new => None,
                State::PartitionStart(next) => (boundary == Boundary::Start).then_some((next, empty)),
                State::PartitionEnd(next) if boundary == Boundary::End => Some((next, empty)),
                State::Row { .. } | State::PartitionEnd(_) => {
                    self.threads.push(Thread {
                        state: index,
                        last_run,
                        is_rejected: false,
                    });
                    None
                }
                State::Split(preferred, other) => {
                    scratch.branches.push((other, empty));
                    Some((preferred, empty))
                }
                State::Enter(body) => Some((body, empty + 1)),
                State::Leave { again, .. } if empty == 0 => Some((again, 0)),
                State::Leave { exit, .. } => Some((exit, empty - 1)),
                State::Accept => {
                    let rows = self.rows;
                    self.best = Some(Path { last_run, rows });
                    scratch.branches.clear();
                    return true;
                }
            };
            match next.or_else(|| scratch.branches.pop()) {
                Some(next) => branch = next,
                None => return false,
            }
        }
    }

    /// Appends the row that was just consumed to the path that ends with the run `previous`. Returns the last run of
    /// the result.
    fn extend(&mut self, previous: u32, variable: u8, is_excluded: bool) -> u32 {
        let is_alike = |run: &Run| run.variable == variable && run.is_excluded == is_excluded;
        if self.runs.get(previous as usize).is_some_and(is_alike) {
            return previous;
        }
        let run = Run {
            variable,
            is_excluded,
            start: self.rows - 1,
            previous,
        };
        if self.runs.last() != Some(&run) {
            self.runs.push(run);
        }
        self.runs.len() as u32 - 1
    }

    /// Returns true if the threads have doubled since the last merge, or exceed their limit.
    pub(super) fn needs_merge(&self) -> bool {
        self.threads.len() > (2 * self.merged_count as usize).clamp(THREADS_UNMERGED, THREADS_MAX)
    }

    /// The paths of the threads. Neighbours with the same path share an entry.
    pub(super) fn paths(&self) -> impl Iterator<Item = Path> {
        same_paths(&self.threads).map(|threads| Path {
            last_run: threads[0].last_run,
            rows: self.rows,
        })
    }

    /// Drops each thread that has the state and the signature of a preferred one. `signatures` has an entry for each of
    /// [`Attempt::paths`].
    pub(super) fn merge(&mut self, signatures: Option<&[Vec<u8>]>) {
        if let Some(signatures) = signatures {
            let (mut seen, mut kept) = (HashSet::new(), Vec::new());
            for (threads, signature) in same_paths(&self.threads).zip(signatures) {
                kept.extend(threads.iter().filter(|thread| seen.insert((thread.state, signature))));
            }
            self.threads = kept;
        }
        self.merged_count = self.threads.len() as u32;
    }

    pub(super) fn bytes(&self) -> usize {
        self.threads.capacity() * size_of::<Thread>() + self.runs.capacity() * size_of::<Run>()
    }
}

fn same_paths(threads: &[Thread]) -> impl Iterator<Item = &[Thread]> {
    threads.chunk_by(|one, other| one.last_run == other.last_run)
}
