//! What is wanted of a job, and what it needs for that.

use proffer_sdk::offers::Placement;

use super::{Active, Effect, Failures, Job, Need, Stage, Stopping};
use crate::report::Stop;
use crate::scheduler::record::{Millis, Outcome, Record, Wish};

/// How long a job waits for offers that hold all its workers before it takes fewer.
const PATIENCE_MS: Millis = 300;
/// How long a job waits for other agents before it takes one that was silent.
const SILENT_PATIENCE_MS: Millis = 1_000;
/// For how long places are looked for before a running job is stopped without them.
const CHANGE_PATIENCE_MS: Millis = 3_000;

impl Job {
    /// Its record was changed by `change`, which was kept.
    pub fn changed(&mut self, now: Millis, record: Record, effects: &mut Vec<Effect>) {
        let begins_elsewhere = record.begin.is_some() && record.begin != self.record.begin;
        let reshaped = !self.record.spec().same_shape(record.spec());
        self.record = record;
        match &mut self.stage {
            Stage::Active(active) => active.reshaped |= reshaped,
            Stage::Waiting(waiting) if reshaped => waiting.places = None,
            Stage::Waiting(_) | Stage::Ended => {}
        }
        match &mut self.stage {
            Stage::Ended if self.record.outcome.is_none() => {
                self.failures = Failures::default();
                self.wait(now, now, None);
            }
            Stage::Active(active) if begins_elsewhere => {
                // What it does from now on would be void.
                let places = (!active.reshaped).then(|| active.places.clone());
                self.kill(effects);
                self.interrupted.get_or_insert(now);
                self.wait(now, now, places);
            }
            Stage::Waiting(waiting) => {
                // Whoever changed something may have mended it.
                waiting.from = now;
                self.failures = Failures::default();
                if self.record.wish != Wish::Run {
                    // It stands behind its last snapshot already.
                    let outcome = match self.record.wish {
                        Wish::Stop => Some(Outcome::Stopped),
                        Wish::Run | Wish::Drain => None,
                    };
                    outcome.into_iter().for_each(|outcome| self.end(now, outcome, effects));
                }
            }
            Stage::Active(_) | Stage::Ended => {}
        }
        self.look(now, effects);
    }

    /// Ends it at once.
    pub fn cancel(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        if !self.has_ended() {
            self.end(now, Outcome::Cancelled, effects);
        }
    }

    /// An agent is going to be taken away, or is not any more.
    pub fn leaves(&mut self, now: Millis, agent_id: &str, leaves: bool, effects: &mut Vec<Effect>) {
        match leaves {
            true => self.leaving.insert(agent_id.to_owned()),
            false => self.leaving.remove(agent_id),
        };
        self.look(now, effects);
    }

    /// What it needs of the cluster now.
    pub fn need(&self, now: Millis) -> Need {
        let spec = self.record.spec();
        match &self.stage {
            Stage::Waiting(waiting) if waiting.from <= now => match &waiting.places {
                Some(places) => Need::These(places.clone()),
                None => Need::Places {
                    // Whoever waits for long takes what there is.
                    least: match now - waiting.since >= PATIENCE_MS {
                        true => spec.least().min(self.record.workers),
                        false => self.record.workers,
                    },
                    most: self.record.workers,
                },
            },
            Stage::Active(active) if active.stopping.is_none() && active.outdated.is_some() => {
                let kept = self.kept(active);
                let missing = self.record.workers.saturating_sub(kept.len());
                match missing {
                    0 => Need::Nothing,
                    missing => Need::More { kept, missing },
                }
            }
            Stage::Waiting(_) | Stage::Active(_) | Stage::Ended => Need::Nothing,
        }
    }

    /// Whether it has waited so long that it takes places on agents that were silent a moment ago.
    pub fn takes_silent_agents(&self, now: Millis) -> bool {
        match &self.stage {
            Stage::Waiting(waiting) => now.saturating_sub(waiting.since) >= SILENT_PATIENCE_MS,
            Stage::Active(_) | Stage::Ended => false,
        }
    }

    /// Places were found for a running job: it stops, and goes on there.
    pub fn found(&mut self, now: Millis, places: Vec<Placement>, effects: &mut Vec<Effect>) {
        self.stop(now, Stop::Savepoint, Some(places), effects);
    }

    /// The places that workers of the next attempt may have, too.
    fn kept(&self, active: &Active) -> Vec<Placement> {
        let stays = |place: &&Placement| !active.reshaped && !self.leaving.contains(&place.agent_id.value);
        let kept = active.places.iter().filter(stays);
        kept.take(self.record.workers).cloned().collect()
    }

    /// Whether other workers are wanted than those that there are.
    fn is_outdated(&self, active: &Active) -> bool {
        let attempt = self.record.attempt.as_ref();
        let program = attempt.is_some_and(|attempt| attempt.program_version != self.record.versions.program_version);
        program || active.places.len() != self.record.workers || self.is_moved(active)
    }

    /// Whether workers are on agents that are going to be taken away.
    fn is_moved(&self, active: &Active) -> bool {
        let mut agents = active.places.iter().map(|place| &place.agent_id.value);
        agents.any(|agent| self.leaving.contains(agent))
    }

    /// Looks what an attempt that runs is to be told.
    pub(super) fn look(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let Stage::Active(active) = &self.stage else { return };
        if active.running.is_none() && self.status().is_some_and(|status| !status.troubles.is_empty()) {
            // It waits for its store, perhaps for ever, and has computed nothing that a savepoint would keep.
            let program = self.record.attempt.as_ref().map(|attempt| attempt.program_version);
            if self.record.wish == Wish::Stop || program != Some(self.record.versions.program_version) {
                return self.stop_hard(now, effects);
            }
        }
        if active.running.is_none() || active.stopping.is_some() {
            return;
        }
        match self.record.wish {
            Wish::Drain => return self.stop(now, Stop::Drain, None, effects),
            Wish::Stop => return self.stop(now, Stop::Savepoint, None, effects),
            Wish::Run => {}
        }
        let outdated = self.is_outdated(active);
        let since = outdated.then(|| active.outdated.unwrap_or(now));
        let kept = self.kept(active);
        let wants_more = kept.len() < self.record.workers;
        // More workers are worth waiting for; another program or a place that goes away is not.
        let only_more = active.places.len() < self.record.workers && kept.len() == active.places.len();
        let program = self.record.attempt.as_ref().map(|attempt| attempt.program_version);
        let only_more = only_more && program == Some(self.record.versions.program_version);
        let impatient = since.is_some_and(|since| now - since >= CHANGE_PATIENCE_MS) && !only_more;
        if let Stage::Active(active) = &mut self.stage {
            active.outdated = since;
        }
        if outdated && (!wants_more || impatient) {
            let next = (kept.len() >= self.record.spec().least().min(self.record.workers)).then_some(kept);
            self.stop(now, Stop::Savepoint, next, effects);
        }
    }

    pub(super) fn stop(&mut self, now: Millis, mode: Stop, next: Option<Vec<Placement>>, effects: &mut Vec<Effect>) {
        if let Stage::Active(active) = &mut self.stage {
            active.stopping = Some(Stopping {
                mode,
                since: now,
                asked: now,
                next,
            });
            effects.push(Effect::Stop(mode));
        }
    }
}
