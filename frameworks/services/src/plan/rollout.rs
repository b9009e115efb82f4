//! The life of an update: from one version of what an instance is to the next.
//!
//! ```text
//!   a new version                        all instances have it and are ready
//!  ---------------> rolling (progress) ------------------------------------> done
//!                      |                                                       ^
//!                      | no progress for the deadline                          | the same
//!                      v                                                       |
//!                    stuck (reason) -------------------------------------------+
//!                      |
//!                      v   where the policy says so and an older version was done once
//!                    a new version, which is the old one: rolling (reverts)
//! ```
//!
//! A new version is observed before its instances count: see [`min_ready`](super::min_ready).
//!
//! With a canary only so many instances get the new version at first. When those are ready they are watched for a time; if more
//! of them than allowed end by themselves or stop being ready meanwhile, and those of the old version do so less often, the
//! update has failed, else the others follow.
//!
//! While it rolls, up to *extra* more instances may run, under indices above those that are wanted, so that an index never
//! has two tasks; and no instance that is ready is ended while fewer than *least* would be left.

use crate::spec::ServiceSpec;

use super::Millis;
use super::min_ready::MinReady;

/// Where an update stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollout {
    /// What it is doing.
    pub state: RolloutState,
    /// Why it goes back to an older version, where it does.
    pub reverts: Option<String>,
    /// The first instances of the new version, where they are watched.
    pub canary: Option<Canary>,
    /// The observation of the version, unless it is the last one that worked.
    pub min_ready: Option<MinReady>,
    /// Why the observation has failed, until [`Rollout::look`] acts on it.
    failure: Option<String>,
}

/// The first instances of a new version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Canary {
    /// How many there are.
    pub instances: u32,
    /// How often instances of the new version ended by themselves or stopped being ready.
    pub failures: u32,
    /// How often they may.
    pub failures_max: u32,
    /// How many instances of older versions there were beside them at first.
    pub older: u32,
    /// How often those ended by themselves or stopped being ready.
    pub older_failures: u32,
    /// For how long they are watched.
    pub watch: Millis,
    /// Since when they are.
    pub since: Option<Millis>,
    /// Whether they did well, so that the others follow.
    pub passed: bool,
}

impl Canary {
    /// That of a specification, where it has one, beside so many instances of older versions.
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

    /// Whether they failed more often than allowed, and each of them more often than those of older versions: what happens to all is
    /// not held against the new version.
    fn has_failed(&self) -> bool {
        let [failures, instances, older, older_failures] =
            [self.failures, self.instances, self.older.max(1), self.older_failures].map(u64::from);
        self.failures > self.failures_max && failures * older > older_failures * instances
    }

    /// Until when they are watched.
    fn until(&self) -> Option<Millis> {
        let since = self.since.filter(|_| !self.passed)?;
        Some(since.saturating_add(self.watch))
    }
}

/// What an update is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RolloutState {
    /// Instances are being replaced.
    Rolling {
        /// The most instances of the new version that were ready at once.
        best: u32,
        /// Until when more of them have to be.
        deadline: Millis,
    },
    /// All instances have the version and were ready.
    Done,
    /// It made no progress: nothing that is ready is ended any more.
    Stuck {
        /// What did not happen.
        reason: String,
    },
}

/// What a policy means for a number of instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// So many are to be ready at any time.
    pub least: u32,
    /// So many more than wanted may run.
    pub extra: u32,
}

impl Bounds {
    /// What the policy of a specification means.
    pub fn of(spec: &ServiceSpec) -> Self {
        let count = |share: f64| (f64::from(spec.instances) * share - 1e-9).ceil().max(0.0) as u32;
        let (least, extra) = (count(spec.minimum_healthy()), count(spec.over_capacity()));
        // Something has to be allowed to change.
        let least = if extra == 0 {
            least.min(spec.instances.saturating_sub(1))
        } else {
            least.min(spec.instances)
        };
        Self { least, extra }
    }
}

/// What is to be known of the instances of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// How many are wanted.
    pub wanted: u32,
    /// Those of the new version that are ready, among the wanted indices.
    pub renewed: u32,
    /// Those of the new version that are ready, among all indices.
    pub ready: u32,
    /// Those of older versions that were not told to end.
    pub outdated: u32,
    /// Of those, the ones that are ready.
    pub outdated_ready: u32,
    /// The new version.
    pub version: u64,
    /// The earliest and the latest time at which one of its ready instances became ready.
    pub ready_since: Option<(Millis, Millis)>,
}

impl Count {
    fn is_done(&self) -> bool {
        self.renewed == self.wanted && self.outdated == 0
    }
}

impl Rollout {
    /// An update that begins.
    pub fn begin(now: Millis, patience: Millis, reverts: Option<String>) -> Self {
        let deadline = now.saturating_add(patience);
        Self {
            state: RolloutState::Rolling { best: 0, deadline },
            reverts,
            canary: None,
            min_ready: None,
            failure: None,
        }
    }

    /// Whether instances are being replaced.
    pub fn is_rolling(&self) -> bool {
        matches!(self.state, RolloutState::Rolling { .. })
    }

    /// When time alone changes it.
    pub fn deadline(&self, now: Millis) -> Option<Millis> {
        let observed = self.min_ready.as_ref().and_then(MinReady::until);
        let times = match self.state {
            RolloutState::Rolling { deadline, .. } => {
                [Some(deadline), self.canary.as_ref().and_then(Canary::until), observed]
            }
            RolloutState::Stuck { .. } => [None, None, observed],
            RolloutState::Done => return None,
        };
        times.into_iter().flatten().filter(|time| *time > now).min()
    }

    /// Whether the version has yet to stay ready for `min_ready_seconds`.
    pub fn is_observing(&self) -> bool {
        self.min_ready.as_ref().is_some_and(MinReady::is_pending)
    }

    /// Records that an instance of the new version ended by itself. During the observation the update fails if the instance had been
    /// ready or is in a crash loop, unless a canary decides that.
    pub(super) fn crashed(&mut self, has_been_ready: bool, is_crash_looping: bool) {
        let decides = self.is_observing() && self.is_rolling() && self.watched().is_none();
        let Some(min_ready) = &mut self.min_ready else { return };
        if has_been_ready {
            min_ready.crashed();
        }
        if decides && (has_been_ready || is_crash_looping) {
            let seconds = min_ready.duration as f64 / 1_000.0;
            self.failure = Some(format!("did not stay ready for {seconds} s (`min_ready_seconds`)"));
        }
    }

    /// Excludes an outage of the scheduler, which lasted for `gap` until now, from the timeouts.
    pub(super) fn postpone(&mut self, now: Millis, gap: Millis) {
        let mut lost = gap;
        if let Some(min_ready) = &mut self.min_ready {
            if min_ready.until().is_some() {
                lost += min_ready.duration;
            }
            min_ready.resume(now);
        }
        if let Some(since) = self.canary.as_mut().and_then(|canary| canary.since.as_mut()) {
            *since += gap;
        }
        if let RolloutState::Rolling { deadline, .. } = &mut self.state {
            *deadline = deadline.saturating_add(lost);
        }
    }

    /// The canary, while it is not known whether it does well.
    pub fn watched(&self) -> Option<&Canary> {
        self.canary.as_ref().filter(|canary| !canary.passed)
    }

    /// An instance of the new version ended by itself, or stopped being ready.
    pub fn failed(&mut self) {
        if let Some(canary) = &mut self.canary {
            canary.failures = canary.failures.saturating_add(1);
        }
    }

    /// The same of an instance of an older version.
    pub fn older_failed(&mut self) {
        if let Some(canary) = &mut self.canary {
            canary.older_failures = canary.older_failures.saturating_add(1);
        }
    }

    /// More time, as for something that takes it by design.
    pub fn extend(&mut self, until: Millis) {
        if let RolloutState::Rolling { deadline, .. } = &mut self.state {
            *deadline = (*deadline).max(until);
        }
    }

    /// Looks at the canary. Tells what is wrong with it.
    fn watch(&mut self, now: Millis, patience: Millis, count: Count) -> Option<String> {
        let canary = self.canary.as_mut().filter(|canary| !canary.passed)?;
        if canary.has_failed() {
            return Some(format!(
                "instances of the new version ended by themselves or stopped being ready {} times, where {} are allowed for the first {}; the {} \
                 of the old version did so {} times",
                canary.failures, canary.failures_max, canary.instances, canary.older, canary.older_failures
            ));
        }
        if count.ready < canary.instances {
            return None;
        }
        let until = canary.since.get_or_insert(now).saturating_add(canary.watch);
        canary.passed = now >= until;
        self.extend(now.max(until).saturating_add(patience));
        None
    }

    /// Looks at what there is. Tells whether the state became another one.
    pub fn look(&mut self, now: Millis, patience: Millis, count: Count) -> bool {
        if let Some(min_ready) = &mut self.min_ready {
            min_ready.look(now, count.ready_since);
        }
        if count.wanted == 0 {
            self.min_ready = None;
        }
        let failure = self.failure.take();
        let failure = failure.map(|failure| format!("version {} {failure}", count.version));
        if self.is_rolling()
            && let Some(reason) = failure.or_else(|| self.watch(now, patience, count))
        {
            self.state = RolloutState::Stuck { reason };
            return true;
        }
        if count.is_done() && self.watched().is_none() && !self.is_observing() {
            let done = self.state == RolloutState::Done;
            (self.state, self.min_ready) = (RolloutState::Done, None);
            return !done;
        }
        if self.state == RolloutState::Done && count.outdated > 0 {
            // A task that had been given up came back, and has an older version.
            *self = Self::begin(now, patience, self.reverts.take());
        }
        let observed = self.min_ready.as_ref().and_then(MinReady::until);
        let RolloutState::Rolling { best, deadline } = &mut self.state else {
            return false;
        };
        if count.ready > *best {
            *best = count.ready;
            *deadline = observed.unwrap_or(now).saturating_add(patience).max(*deadline);
        }
        if now < *deadline {
            return false;
        }
        let old = match count.outdated_ready {
            0 => String::new(),
            1 => "; 1 old instance still serves".to_owned(),
            several => format!("; {several} old instances still serve"),
        };
        let reason = format!(
            "{} of {} instances of version {} are ready, with no progress for {} s{old}",
            count.ready.min(count.wanted),
            count.wanted,
            count.version,
            patience / 1_000
        );
        self.state = RolloutState::Stuck { reason };
        true
    }
}

#[cfg(test)]
mod tests;
