//! The life cycle of a job's [`StateHost`].

use super::{Effect, Job};
use crate::report::{UNREADABLE_SNAPSHOT, UNSHARED_STORE, WorkerError};
use crate::scheduler::record::{Millis, Outcome, StartPoint};
use crate::scheduler::state_host::{Sharing, StateHost};

impl Job {
    /// The host on which all new workers must run.
    pub(in crate::scheduler) fn required_host(&self, now: Millis) -> Option<&str> {
        let down_since = self.waiting_since().filter(|_| self.attempt().is_none());
        let down_ms = now.saturating_sub(down_since.unwrap_or(now));
        let state = self.rollout.state_host.as_ref()?;
        state.is_required(down_ms).then_some(&state.host)
    }

    /// Chooses the host for a job that is about to start without state.
    pub(in crate::scheduler) fn propose_state_host(&mut self, default_store: &str, host: &str) {
        if self.rollout.state_host.is_none() && self.record.begin == Some(StartPoint::WITHOUT_STATE) {
            self.rollout.state_host = StateHost::new(self.store(default_store), host);
        }
    }

    /// Records where the current attempt has committed, and whether that proves that the store is shared.
    pub(in crate::scheduler) fn track_state_host(&mut self, default_store: &str, effects: &mut Vec<Effect>) {
        let store = self.store(default_store);
        let mut state = self.rollout.state_host.clone().filter(|state| state.store == store);
        if self.own_manifest().is_some()
            && let Some(first) = self.placements().first()
        {
            state = state.or_else(|| StateHost::new(store, &first.hostname));
            if let Some(state) = state.as_mut().filter(|state| state.sharing == Sharing::Untestable) {
                state.sharing = Sharing::Unknown;
            }
            if let Some(state) = state.as_mut().filter(|state| self.has_worker_outside(&state.host)) {
                let has_resumed = self.active().is_some_and(|active| active.start_epoch > 0);
                if has_resumed || self.has_worker_outside(&first.hostname) {
                    state.sharing = Sharing::Shared;
                }
                state.host.clone_from(&first.hostname);
            }
        }
        if state != self.rollout.state_host {
            self.rollout.state_host = state;
            effects.push(Effect::SAVE_RECORD);
        }
    }

    /// Records that the scheduler's host shares the store.
    pub(in crate::scheduler) fn on_store_shared(&mut self, effects: &mut Vec<Effect>) {
        if let Some(state) = self
            .rollout
            .state_host
            .as_mut()
            .filter(|state| state.sharing == Sharing::Unknown)
        {
            state.sharing = Sharing::Shared;
            effects.push(Effect::SAVE_RECORD);
        }
    }

    /// Handles an error that shows that the store is local, and returns true for one. The job then waits for its host.
    pub(super) fn return_to_state_host(&mut self, now: Millis, error: &WorkerError, effects: &mut Vec<Effect>) -> bool {
        let lacks_files = error.text.starts_with(UNREADABLE_SNAPSHOT) || error.text.contains(UNSHARED_STORE);
        let is_latest = self
            .record
            .attempt
            .as_ref()
            .is_some_and(|attempt| attempt.number == error.attempt);
        // The worker's exit may have been reported first.
        let may_continue = matches!(self.record.outcome, None | Some(Outcome::Failed(_)));
        let is_away = |state: &StateHost| state.sharing != Sharing::Shared && self.has_worker_outside(&state.host);
        let Some(state) = self.rollout.state_host.clone().filter(is_away) else {
            return false;
        };
        if !lacks_files || !is_latest || !may_continue {
            return false;
        }

        self.kill(effects);
        self.interrupted_at.get_or_insert(now);
        self.record.outcome = None;
        self.record.ended_ms = None;
        self.record.last_failure = Some(format!(
            "other hosts cannot read the job's state, which is on {}",
            state.host
        ));
        self.record.failure_summary.clone_from(&self.record.last_failure);
        self.rollout.state_host = Some(StateHost {
            sharing: Sharing::Local,
            ..state
        });
        self.enter_waiting(now, now, None);
        effects.push(Effect::SAVE_RECORD);
        true
    }

    fn has_worker_outside(&self, host: &str) -> bool {
        let mut workers = self.record.attempt.iter().flat_map(|attempt| &attempt.workers);
        workers.any(|worker| worker.host != host)
    }

    fn store<'a>(&'a self, default_store: &'a str) -> &'a str {
        self.record.spec().store.as_deref().unwrap_or(default_store)
    }
}
