//! Whether an attempt is alive: what is done about it because time has passed.
//!
//! ```text
//! launched ---- all tasks run ----> runs ---- the workers have found each other ----> connected
//!    `-- nothing is heard of a task    `-- they do not find each other                   `-- worker 0 is silent
//! ```
//! Each of the three has as long as the job says (`silence_ms`). Where only a start was slow, it must not be ended again and
//! again: an attempt that never came to compute gives the next one twice the time, and whatever a start once took, twice that
//! is granted from then on. A host that answers, though its agent says nothing of a task, has more time for the same reason.
//! So has a silent worker 0 while all hosts answer: it is more often overloaded than hung.

use super::{Active, Effect, Job, Knock, Stage, Task};
use crate::report::Stop;
use crate::scheduler::failures::{Failure, Fault};
use crate::scheduler::record::{Millis, Worker};

/// How often worker 0 is asked to stop.
const ASK_AGAIN_MS: Millis = 1_000;
/// A job that has not stopped behind a savepoint after so many epochs and this time is started from its last snapshot.
const STOP_EPOCHS: Millis = 5;
const STOP_MS: Millis = 10_000;
/// How long after the end of a worker it may take until it is known that the job has ended.
const FAREWELL_MS: Millis = 5_000;
/// The longest that workers may take to start, however often less was too short.
const START_MAX_MS: Millis = 60_000;
/// So many times longer may a launch or a silence last on hosts that answer.
const ANSWERING_HOST: Millis = 3;
/// After so long without a sign of life it is looked whether the hosts answer.
const DOUBT_MS: Millis = 1_000;
/// After so long it is told that worker 0 does not answer, though its task runs.
const TELL_MS: Millis = 2_000;

/// An attempt that is over because time has passed.
struct Expired {
    why: String,
    /// The workers whose agents, or hosts, say nothing.
    silent: Vec<usize>,
}

impl Job {
    /// Whether something may have to be done because time has passed.
    pub fn is_due(&self, now: Millis) -> bool {
        self.active().is_some_and(|active| {
            let quiet = now.saturating_sub(active.heard) < DOUBT_MS;
            !quiet
                || !active.connected
                || !active.answered
                || active.done.is_some()
                || active.stopping.is_some()
                || active.outdated.is_some()
        })
    }

    /// Whether it is to be looked whether the hosts of its workers answer.
    pub fn is_doubtful(&self, now: Millis) -> bool {
        self.active()
            .is_some_and(|active| !active.connected || now.saturating_sub(active.heard) >= DOUBT_MS)
    }

    /// Extends its timeouts by a time in which the scheduler did not run.
    pub(crate) fn paused(&mut self, now: Millis, pause: Millis) {
        let Stage::Active(active) = &mut self.stage else { return };
        let stopping = active.stopping.as_mut().map(|stopping| &mut stopping.since);
        let starts = [
            Some(&mut active.launched),
            active.begun.as_mut(),
            Some(&mut active.heard),
            active.done.as_mut(),
            stopping,
        ];
        for start in starts.into_iter().flatten() {
            *start = (*start + pause).min(now);
        }
    }

    /// Time has passed.
    pub fn tick(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        if let Some(expired) = self.expired(now) {
            let Stage::Active(active) = &self.stage else { return };
            let agents: Vec<String> = active.agents_of(&expired.silent).collect();
            if !agents.is_empty() {
                effects.push(Effect::Silent(agents));
            }
            return self.fail(now, Failure::new(Fault::Others, expired.why), &expired.silent, effects);
        }
        let epoch = self.record.spec().epoch_ms;
        let first = self.attempt().and_then(|attempt| attempt.workers.first());
        let address = first.map(Worker::address).unwrap_or_default();
        let Stage::Active(active) = &mut self.stage else { return };
        active.notice_trouble(now, &address);
        if let Some(stopping) = &mut active.stopping {
            let patience = STOP_MS.max(STOP_EPOCHS * epoch);
            if stopping.mode == Stop::Savepoint && now.saturating_sub(stopping.since) >= patience {
                return self.stop_hard(now, effects);
            }
            if now.saturating_sub(stopping.asked) >= ASK_AGAIN_MS {
                stopping.asked = now;
                effects.push(Effect::Stop(stopping.mode));
            }
        }
        self.look(now, effects);
    }

    fn expired(&self, now: Millis) -> Option<Expired> {
        let active = self.active()?;
        let since = |then: Millis| now.saturating_sub(then);
        if let Some(done) = active.done {
            let why = "workers ended, and the job did not".to_owned();
            let silent = Vec::new();
            return (since(done) >= FAREWELL_MS).then_some(Expired { why, silent });
        }
        if active.connected {
            let silent_ms = since(active.heard);
            let hosts_answer = active.knocks.iter().all(|knock| *knock == Some(Knock::Answered));
            let timeout = self.record.spec().silence_ms * if hosts_answer { ANSWERING_HOST } else { 1 };
            // Of workers that never answered here nothing else was to be expected.
            let is_silent = active.answered && silent_ms >= timeout;
            return is_silent.then(|| Expired {
                why: format!("no sign of life for {silent_ms} ms"),
                silent: active.on_silent_hosts(),
            });
        }
        let Some(begun) = active.begun else {
            return self.unheard(active, since(active.launched));
        };
        let apart = since(begun);
        let can_be_asked = !matches!(active.knocks.first(), Some(Some(Knock::Impossible(_))));
        (can_be_asked && apart >= self.patience(self.slowest_start)).then(|| Expired {
            why: format!("its workers run, and have not connected for {apart} ms"),
            silent: active.on_silent_hosts(),
        })
    }

    /// An attempt of which some tasks were never heard of, where that has lasted too long.
    fn unheard(&self, active: &Active, waited: Millis) -> Option<Expired> {
        let launched = |index: &usize| active.tasks[*index] == Task::Launched;
        let unheard: Vec<usize> = (0..active.tasks.len()).filter(launched).collect();
        let silent: Vec<usize> = active.on_silent_hosts();
        let silent: Vec<usize> = silent.into_iter().filter(launched).collect();
        let patience = self.patience(self.slowest_launch);
        // Nobody knows how long it takes to fetch something.
        let spec = self.record.spec();
        let fetches = spec.image.is_some() || !spec.artifacts.is_empty();
        let silent = match () {
            () if waited >= patience && !silent.is_empty() => silent,
            () if waited >= patience * ANSWERING_HOST && !fetches => unheard,
            () => return None,
        };
        let first = silent.first().copied()?;
        let host = &active.places[first].hostname;
        let why = format!("worker {first} was launched on {host}, and nothing was heard of it for {waited} ms");
        Some(Expired { why, silent })
    }

    /// How long a part of the start may take that once took so long.
    fn patience(&self, longest: Millis) -> Millis {
        let silence = self.record.spec().silence_ms;
        let usual = silence.max(longest.saturating_mul(2));
        let patience = usual.saturating_mul(1 << self.failures.vain().min(16));
        patience.min(START_MAX_MS.max(silence))
    }
}

impl Active {
    /// The workers whose hosts do not answer.
    fn on_silent_hosts(&self) -> Vec<usize> {
        let knocks = self.knocks.iter().enumerate();
        let silent = knocks.filter(|(_, knock)| **knock == Some(Knock::Silent));
        silent.map(|(index, _)| index).collect()
    }

    /// Says why it is not known how the job does, where worker 0 runs and has never answered.
    fn notice_trouble(&mut self, now: Millis, address: &str) {
        let waits = self.begun.is_some_and(|begun| now.saturating_sub(begun) >= TELL_MS);
        if self.answered || !waits {
            return;
        }
        let why = match self.knocks.first() {
            Some(Some(Knock::Impossible(why))) => why.as_str(),
            Some(Some(Knock::Silent)) => "the host does not answer",
            _ => "no worker answers there",
        };
        let text = format!("the scheduler cannot ask worker 0 at {address} how the job does: {why}");
        self.trouble = Some(text);
    }
}
