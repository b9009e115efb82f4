//! The state machine of a rolling update: progress deadline, canary and failure.
//!
//! ```text
//!   a new version                        all instances have it and are ready
//!  ---------------> rolling (progress) ------------------------------------> done
//!                      |                                                       ^
//!                      | the progress deadline expires                         | all instances are ready
//!                      v                                                       |
//!                    failed (reason) ------------------------------------------+
//!                      |
//!                      v   if the policy says so and an older version was stable
//!                    a rollback: a new update, to the old specification
//! ```
//!
//! New instances count as replacements for old ones only after one of them has stayed ready for `min_ready_seconds`,
//! the *observation period*: see [`min_ready`](super::min_ready).
//!
//! With a canary, only a few instances get the new version first. Once ready, they are watched for `watch_seconds`, the
//! separate *watch period*. The update fails if they exit or lose readiness more often than allowed, and more often
//! than the old version does. Otherwise the other instances follow.
//!
//! During the update, up to `max_surge` additional instances may run. They use indices above the desired ones, so an
//! index never has two tasks. A ready instance is killed only if at least `min_available` ready instances remain.

use crate::spec::ServiceSpec;

use super::Millis;
use super::min_ready::MinReady;
use super::suspect_agent::SuspectAgent;

/// The time that the old instances have to notice a problem that has cost a canary its readiness.
const COMPARISON_DELAY: Millis = 15_000;

/// An automatic return to the last stable specification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollback {
    /// The version that the rollback created.
    pub version: u64,
    pub reason: String,
}

/// The progress of an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollout {
    pub state: RolloutState,
    /// Set if this update is an automatic rollback.
    pub rollback: Option<Rollback>,
    /// The canary, if the policy has one.
    pub canary: Option<Canary>,
    /// The observation period of the new version; `None` if none is needed, as for the last stable version.
    pub min_ready: Option<MinReady>,
    /// The reason why the version failed its observation or its gate. [`Rollout::evaluate`] takes it and fails the update.
    pub(super) failure: Option<String>,
    suspect: SuspectAgent,
    /// The canary does not fail before this time.
    compares_at: Option<Millis>,
    /// True if the canary replaces old instances, because it has found no room beside them.
    pub(super) is_canary_in_place: bool,
}

/// The canary instances of a new version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Canary {
    pub instances: u32,
    /// The number of exits and readiness losses of the new version.
    pub failures: u32,
    /// The number of failures allowed.
    pub failures_max: u32,
    /// The initial number of instances with older versions.
    pub older: u32,
    /// The number of exits and readiness losses of older versions.
    pub older_failures: u32,
    /// The length of the watch period.
    pub watch: Millis,
    /// The start of the watch period.
    pub since: Option<Millis>,
    /// True once the canary has passed.
    pub passed: bool,
}

impl Canary {
    /// The canary of a specification, if any, given the number of `older` instances.
    pub fn of(spec: &ServiceSpec, older: u32) -> Option<Self> {
        let policy = spec.update.canary?;
        Some(Self {
            instances: spec.canary_instances()?,
            failures: 0,
            failures_max: policy.max_failures,
            older,
            older_failures: 0,
            watch: super::millis(policy.watch_seconds),
            since: None,
            passed: false,
        })
    }

    /// Returns true if the canary has more failures than allowed, and also more failures per instance than the older
    /// versions. So a problem that affects all versions does not fail the update.
    fn has_failed(&self) -> bool {
        let [failures, instances, older, older_failures] =
            [self.failures, self.instances, self.older.max(1), self.older_failures].map(u64::from);
        self.failures > self.failures_max && failures * older > older_failures * instances
    }

    /// The end of the watch period.
    fn until(&self) -> Option<Millis> {
        let since = self.since.filter(|_| !self.passed)?;
        Some(since.saturating_add(self.watch))
    }
}

/// The state of an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RolloutState {
    /// Instances are being replaced.
    Rolling {
        /// The highest number of simultaneously ready new instances.
        ready_max: u32,
        /// The deadline for further progress.
        deadline: Millis,
    },
    /// All instances have the new version and have been ready.
    Done,
    /// The update failed. No further ready instances are killed.
    Failed {
        /// Why it failed.
        reason: String,
    },
}

/// The update policy in absolute instance counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpdateBounds {
    /// The minimum number of ready instances.
    pub min_available: u32,
    /// The maximum surge above the desired count.
    pub max_surge: u32,
}

impl UpdateBounds {
    /// Computes the bounds of a specification.
    pub fn of(spec: &ServiceSpec) -> Self {
        let count = |share: f64| (f64::from(spec.instances) * share - 1e-9).ceil().max(0.0) as u32;
        let (min_available, max_surge) = (count(spec.minimum_healthy()), count(spec.over_capacity()));
        // Without surge, one instance must be allowed to stop, or the update could not progress.
        let min_available = if max_surge == 0 {
            min_available.min(spec.instances.saturating_sub(1))
        } else {
            min_available.min(spec.instances)
        };
        Self {
            min_available,
            max_surge,
        }
    }
}

/// The instance counts that drive an update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstanceCounts {
    /// The desired number of instances.
    pub wanted: u32,
    /// Ready new instances with a desired index.
    pub updated: u32,
    /// Ready new instances with any index.
    pub ready: u32,
    /// Old instances that are not being killed.
    pub outdated: u32,
    /// The ready ones among `outdated`.
    pub outdated_ready: u32,
    /// The version that a failure names. Its instances have an earlier number if it repeats a specification.
    pub version: u64,
    /// The earliest and the latest time at which one of its ready instances became ready.
    pub ready_since: Option<(Millis, Millis)>,
}

impl InstanceCounts {
    fn is_done(&self) -> bool {
        self.updated == self.wanted && self.outdated == 0
    }
}

impl Rollout {
    /// Starts an update.
    pub fn begin(now: Millis, progress_timeout: Millis, rollback: Option<Rollback>) -> Self {
        let deadline = now.saturating_add(progress_timeout);
        Self {
            state: RolloutState::Rolling { ready_max: 0, deadline },
            rollback,
            canary: None,
            min_ready: None,
            failure: None,
            suspect: SuspectAgent::None,
            compares_at: None,
            is_canary_in_place: false,
        }
    }

    /// Returns true while instances are being replaced.
    pub fn is_rolling(&self) -> bool {
        matches!(self.state, RolloutState::Rolling { .. })
    }

    /// The time of the next timer.
    pub fn deadline(&self, now: Millis) -> Option<Millis> {
        let observed = self.min_ready.as_ref().and_then(MinReady::until);
        let times = match self.state {
            RolloutState::Rolling { deadline, .. } => [
                Some(deadline),
                self.canary.as_ref().and_then(Canary::until),
                self.compares_at,
                observed,
            ],
            RolloutState::Failed { .. } => [None, None, None, observed],
            RolloutState::Done => return None,
        };
        times.into_iter().flatten().filter(|time| *time > now).min()
    }

    /// Returns true if the version has not yet stayed ready for `min_ready_seconds`.
    pub fn is_observing(&self) -> bool {
        self.min_ready.as_ref().is_some_and(MinReady::is_pending)
    }

    /// Records that an instance of the new version ended by itself. During the observation the update fails if the
    /// instance had been ready or is in a crash loop, unless a canary decides that. `suspect` is the agent, if that
    /// [may be at fault](super::suspect_agent).
    pub(super) fn record_crash(
        &mut self,
        index: u32,
        suspect: Option<&str>,
        has_been_ready: bool,
        is_crash_looping: bool,
    ) {
        let failures = self.suspect.record_exit(index, suspect);
        match &mut self.canary {
            // The watch period starts again with the retry.
            Some(canary) if failures == 0 && !canary.passed => canary.since = None,
            Some(canary) => canary.failures = canary.failures.saturating_add(failures),
            None => {}
        }
        let is_decisive = failures > 0 && self.is_observing() && self.is_rolling() && self.pending_canary().is_none();
        let Some(min_ready) = &mut self.min_ready else { return };
        if has_been_ready {
            min_ready.record_crash();
        }
        if is_decisive && (has_been_ready || is_crash_looping) {
            let seconds = min_ready.duration as f64 / 1_000.0;
            self.failure = Some(format!("did not stay ready for {seconds} s (`min_ready_seconds`)"));
        }
    }

    /// Excludes an outage of the scheduler, which lasted for `gap` until now, from the timeouts.
    pub(super) fn postpone(&mut self, now: Millis, gap: Millis) {
        let mut delay = gap;
        if let Some(min_ready) = &mut self.min_ready {
            if min_ready.until().is_some() {
                delay += min_ready.duration;
            }
            min_ready.resume(now);
        }
        if let Some(since) = self.canary.as_mut().and_then(|canary| canary.since.as_mut()) {
            *since += gap;
        }
        if let RolloutState::Rolling { deadline, .. } = &mut self.state {
            *deadline = deadline.saturating_add(delay);
        }
    }

    /// The canary, until it has passed.
    pub fn pending_canary(&self) -> Option<&Canary> {
        self.canary.as_ref().filter(|canary| !canary.passed)
    }

    /// Counts a failure against the canary.
    pub fn record_failure(&mut self) {
        if let Some(canary) = &mut self.canary {
            canary.failures = canary.failures.saturating_add(1);
        }
    }

    /// Records a readiness loss of a new instance, and gives the old instances time to notice the same problem. An exit
    /// gets no such delay, because old instances that exit meanwhile would restart with the new version.
    pub(super) fn record_readiness_loss(&mut self, now: Millis) {
        if self.pending_canary().is_some_and(|canary| !canary.has_failed()) {
            self.compares_at = Some(now.saturating_add(COMPARISON_DELAY));
        }
        self.record_failure();
    }

    /// Records an exit or readiness loss of an old instance.
    pub fn record_old_failure(&mut self) {
        if let Some(canary) = &mut self.canary {
            canary.older_failures = canary.older_failures.saturating_add(1);
        }
    }

    /// Extends the progress deadline to cover an intended delay.
    pub fn extend(&mut self, until: Millis) {
        if let RolloutState::Rolling { deadline, .. } = &mut self.state {
            *deadline = (*deadline).max(until);
        }
    }

    /// Evaluates the canary, and returns the reason if it has failed.
    fn evaluate_canary(&mut self, now: Millis, progress_timeout: Millis, count: InstanceCounts) -> Option<String> {
        let canary = self.canary.as_mut().filter(|canary| !canary.passed)?;
        if canary.has_failed() {
            if self.compares_at.is_some_and(|time| now < time) {
                return None;
            }
            return Some(format!(
                "the canary failed: new instances exited or lost readiness {} times, with {} allowed for {} \
                 canary instances; the {} old instances did so {} times",
                canary.failures, canary.failures_max, canary.instances, canary.older, canary.older_failures
            ));
        }
        if count.ready < canary.instances {
            return None;
        }
        let until = canary.since.get_or_insert(now).saturating_add(canary.watch);
        canary.passed = now >= until;
        self.extend(now.max(until).saturating_add(progress_timeout));
        None
    }

    /// Re-evaluates the update. Returns true if its state changed.
    pub fn evaluate(&mut self, now: Millis, progress_timeout: Millis, count: InstanceCounts) -> bool {
        if let Some(min_ready) = &mut self.min_ready {
            min_ready.evaluate(now, count.ready_since);
        }
        if count.wanted == 0 {
            self.min_ready = None;
        }
        let failure = self.failure.take();
        let failure = failure.map(|failure| format!("version {} {failure}", count.version));
        if self.is_rolling()
            && let Some(reason) = failure.or_else(|| self.evaluate_canary(now, progress_timeout, count))
        {
            self.state = RolloutState::Failed { reason };
            return true;
        }
        if count.is_done() && self.pending_canary().is_none() && !self.is_observing() {
            let done = self.state == RolloutState::Done;
            (self.state, self.min_ready) = (RolloutState::Done, None);
            return !done;
        }
        if self.state == RolloutState::Done && count.outdated > 0 {
            // An abandoned task with an older version has returned.
            *self = Self::begin(now, progress_timeout, self.rollback.take());
        }
        let observed = self.min_ready.as_ref().and_then(MinReady::until);
        let RolloutState::Rolling { ready_max, deadline } = &mut self.state else {
            return false;
        };
        if count.ready > *ready_max {
            *ready_max = count.ready;
            *deadline = observed.unwrap_or(now).saturating_add(progress_timeout).max(*deadline);
        }
        if now < *deadline {
            return false;
        }
        let old = match count.outdated_ready {
            0 => String::new(),
            1 => "; 1 old instance still serves".to_owned(),
            count_ready => format!("; {count_ready} old instances still serve"),
        };
        let reason = format!(
            "{} of {} instances of version {} are ready, with no progress for {} s{old}",
            count.ready.min(count.wanted),
            count.wanted,
            count.version,
            progress_timeout / 1_000
        );
        self.state = RolloutState::Failed { reason };
        true
    }
}

#[cfg(test)]
mod tests;
