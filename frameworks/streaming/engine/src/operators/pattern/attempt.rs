//! An *attempt*: the search for the best match of a row pattern (MATCH_RECOGNIZE) that starts at one row. It simulates
//! the pattern's automaton, as in Pike's virtual machine.
//!
//! A *thread* is a state of the automaton and the *path* that led to it: the pattern variable of each row so far,
//! stored as *runs* of consecutive rows with one variable. Threads are ordered by preference. When a thread reaches the
//! end of the pattern, it becomes the best match so far, and the threads after it are dropped.
//!
//! A variable's *match condition* depends on the path. Its *row condition* depends only on the input rows.

use super::rows::{NO_RUN, Path, Run};
use crate::plan::{Automaton, Rules, Target, Variables};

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
    pub(super) best: Option<Path>,
}

/// Buffers that all attempts share.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    threads: Vec<Thread>,
    /// For each state, the last generation in which it got a thread.
    seen: Vec<u64>,
    /// Numbers the groups of threads that will behave alike. Only a group's first thread to enter a state is kept.
    generation: u64,
}

impl Attempt {
    pub(super) fn is_active(&self) -> bool {
        self.rows > 0 || !self.threads.is_empty()
    }

    pub(super) fn start(&mut self, automaton: &Automaton) {
        for target in &automaton.first {
            if let Target::State(state) = *target {
                self.threads.push(Thread::new(state, NO_RUN));
            }
        }
    }

    pub(super) fn reset(&mut self) {
        self.threads.clear();
        self.runs.clear();
        (self.rows, self.best) = (0, None);
    }

    /// The threads that wait for a row of one of `variables`, each with its index and its variable.
    pub(super) fn waiting_for(
        &self,
        variables: Variables,
        automaton: &Automaton,
    ) -> impl Iterator<Item = (usize, usize)> {
        let variable = |thread: &Thread| automaton.states[thread.state as usize].variable;
        let threads = self.threads.iter().map(variable).enumerate();
        threads.filter(move |(_, variable)| variables >> variable & 1 == 1)
    }

    /// Consumes a row that satisfies the row conditions of `variables`.
    pub(super) fn step(&mut self, variables: Variables, rules: &Rules, scratch: &mut Scratch) {
        let states = &rules.automaton.states;
        scratch.seen.resize(states.len(), 0);
        scratch.threads.clear();
        scratch.threads.append(&mut self.threads);
        let mut previous_run = NO_RUN;
        'threads: for thread in &scratch.threads {
            let state = &states[thread.state as usize];
            if thread.is_rejected || variables >> state.variable & 1 == 0 {
                continue;
            }
            let last_run = self.extend(thread.last_run, state.variable as u8);
            // The path of a thread affects its future only through match conditions.
            if previous_run == NO_RUN || rules.match_conditions != 0 && last_run != previous_run {
                scratch.generation += 1;
            }
            previous_run = last_run;
            for target in &state.next {
                let Target::State(next) = *target else {
                    let rows = self.rows + 1;
                    self.best = Some(Path { last_run, rows });
                    break 'threads;
                };
                if std::mem::replace(&mut scratch.seen[next as usize], scratch.generation) != scratch.generation {
                    self.threads.push(Thread::new(next, last_run));
                }
            }
        }
        self.rows += 1;
    }

    /// Appends the next row to the path that ends with the run `previous`. Returns the last run of the result.
    fn extend(&mut self, previous: u32, variable: u8) -> u32 {
        if self
            .runs
            .get(previous as usize)
            .is_some_and(|run| run.variable == variable)
        {
            return previous;
        }
        let run = Run {
            variable,
            start: self.rows,
            previous,
        };
        if self.runs.last() != Some(&run) {
            self.runs.push(run);
        }
        self.runs.len() as u32 - 1
    }

    pub(super) fn bytes(&self) -> usize {
        self.threads.capacity() * size_of::<Thread>() + self.runs.capacity() * size_of::<Run>()
    }
}

impl Thread {
    fn new(state: u32, last_run: u32) -> Thread {
        Thread {
            state,
            last_run,
            is_rejected: false,
        }
    }
}
