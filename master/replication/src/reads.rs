//! Linearizable reads, using ReadIndex in safe mode.
//!
//! In one *round*, the leader confirms its leadership for all reads requested so far. These reads complete once the
//! application has applied every entry that was committed at the start of the round. Reads that arrive during a round
//! wait for the next round.
//!
//! Raft silently drops a ReadIndex request if there is no leader, or if the leader has committed nothing in its term,
//! and messages can be lost. So an unanswered round is retried with a new *context*, the id that matches raft's
//! response to the request.

use std::collections::VecDeque;

use crate::output::Outcome;

#[derive(Debug, Default)]
pub(crate) struct Reads {
    queued: Vec<u64>,
    round: Option<Round>,
    /// Batches of confirmed reads, each with the log index that must be applied before the reads complete.
    confirmed: VecDeque<(u64, Vec<u64>)>,
    /// The number of contexts created so far.
    contexts: u64,
}

#[derive(Debug)]
struct Round {
    context: Vec<u8>,
    reads: Vec<u64>,
    ticks: usize,
    needs_retry: bool,
}

impl Reads {
    pub(crate) fn enqueue(&mut self, read: u64) {
        self.queued.push(read);
    }

    /// Advances one tick. A round is retried after `timeout_ticks`.
    pub(crate) fn tick(&mut self, timeout_ticks: usize) {
        if let Some(round) = &mut self.round {
            round.ticks += 1;
            if round.ticks >= timeout_ticks {
                round.needs_retry = true;
            }
        }
    }

    /// Returns true if a round must be started or retried.
    pub(crate) fn wants_round(&self) -> bool {
        match &self.round {
            Some(round) => round.needs_retry,
            None => !self.queued.is_empty(),
        }
    }

    /// Starts or retries a round. Returns its context, which is unique across all members.
    pub(crate) fn begin(&mut self, id: u64, term: u64) -> Vec<u8> {
        self.contexts += 1;
        let context = [id, term, self.contexts].map(u64::to_be_bytes).concat();
        let reads = match self.round.take() {
            Some(round) => round.reads,
            None => std::mem::take(&mut self.queued),
        };
        self.round = Some(Round {
            context: context.clone(),
            reads,
            ticks: 0,
            needs_retry: false,
        });
        context
    }

    /// Confirms a round. Its reads complete once the entry at `index` is applied.
    pub(crate) fn confirm(&mut self, context: &[u8], index: u64) {
        // Ignore the response to an abandoned context.
        if let Some(round) = self.round.take_if(|round| round.context == context) {
            self.confirmed.push_back((index, round.reads));
        }
    }

    /// Completes the reads whose index is at most `applied`.
    pub(crate) fn release(&mut self, applied: u64, outcomes: &mut Vec<Outcome>) {
        while self.confirmed.front().is_some_and(|(index, _)| *index <= applied) {
            let reads = self.confirmed.pop_front().map(|(_, reads)| reads);
            let reads = reads.into_iter().flatten();
            outcomes.extend(reads.map(|read| Outcome::Readable { read }));
        }
    }

    pub(crate) fn fail(&mut self, outcomes: &mut Vec<Outcome>) {
        let confirmed = self.confirmed.drain(..).flat_map(|(_, reads)| reads);
        let round = self.round.take().map(|round| round.reads);
        let reads = confirmed
            .chain(round.into_iter().flatten())
            .chain(self.queued.drain(..));
        outcomes.extend(reads.map(|read| Outcome::Unreadable { read }));
    }
}
