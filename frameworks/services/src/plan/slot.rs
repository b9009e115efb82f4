//! The place of one instance: its task, or how long it waits for one.

use std::collections::VecDeque;
use std::net::IpAddr;

use crate::spec::{Backoff, ServiceSpec};

use proffer_sdk::restart_backoff::Jitter;

use super::restart_backoff::{self, CRASH_LOOP, RECENT_RESTARTS_MAX, RESTART_WINDOW};
use super::task_group::{Heard, TaskGroup};
use super::{CheckResults, Effect, Launch, Millis, ObservedState, TaskUpdate, millis};

/// What an instance is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It has no task, and may get one from `due` on.
    Missing {
        /// When its back-off ends.
        due: Millis,
    },
    /// Its task is on its way.
    Starting,
    /// Its task runs.
    Running {
        /// Since when, as far as this process knows.
        since: Millis,
    },
    /// The agent of its task is away.
    Unreachable {
        /// Since when, as far as this process knows.
        since: Millis,
        /// Since when it ran before.
        running_since: Option<Millis>,
    },
}

/// A task that is waited for no longer.
#[derive(Debug)]
pub(super) struct AbandonedTask {
    pub(super) launch: Launch,
    pub(super) members: TaskGroup,
    /// What its checks said last. They are told again only when they change, so that this holds when it comes back.
    pub(super) checks: CheckResults,
}

/// The place of one instance.
#[derive(Clone, Debug)]
pub struct Slot {
    /// What it is doing.
    pub phase: Phase,
    /// Its task; present in every phase but [`Phase::Missing`].
    pub task: Option<Launch>,
    /// Whether the end of its task was asked for.
    pub killing: bool,
    /// Whether this process launched its task, or heard of it: of one that an earlier process launched nothing is known at
    /// first.
    pub known: bool,
    /// What the checks of its task said last.
    pub checks: CheckResults,
    /// What is known of its task and of those beside it, where there are some.
    pub members: TaskGroup,
    /// Failures in a row, which the back-off grows with.
    pub failures: u32,
    /// When it recently ended by itself after a stable run, oldest first. The back-off does not count these failures.
    pub recent_restarts: VecDeque<Millis>,
    /// Since when its task has been ready without a break.
    pub(super) ready_since: Option<Millis>,
    /// Whether its task has been ready at any time.
    pub(super) has_been_ready: bool,
    /// What was said about the end of its last task.
    pub last_end: Option<String>,
    /// When that was.
    pub last_end_at: Option<Millis>,
    /// What is said of the start of its task, such as how much of its image has come.
    pub progress: Option<String>,
    /// The digest of the image that its last task ran from, and the version of the specification that this had.
    pub image: Option<(u64, String)>,
    /// The addresses of its task in networks to which no host port leads.
    pub addresses: Vec<IpAddr>,
}

impl Slot {
    pub(super) fn missing(due: Millis) -> Self {
        Self {
            phase: Phase::Missing { due },
            task: None,
            killing: false,
            known: true,
            checks: CheckResults::default(),
            members: TaskGroup::default(),
            failures: 0,
            recent_restarts: VecDeque::new(),
            ready_since: None,
            has_been_ready: false,
            last_end: None,
            last_end_at: None,
            progress: None,
            image: None,
            addresses: Vec::new(),
        }
    }

    pub(super) fn version(&self) -> Option<u64> {
        self.task.as_ref().map(|task| task.version)
    }

    pub(super) fn launched(&mut self, launch: Launch, known: bool) {
        self.phase = Phase::Starting;
        self.task = Some(launch);
        self.killing = false;
        self.known = known;
        (self.ready_since, self.has_been_ready) = (None, false);
        self.checks = CheckResults::default();
        self.members = TaskGroup::default();
        self.progress = None;
        self.addresses.clear();
    }

    /// The digest of the image of its last task, if this had a version of the specification.
    pub fn image_of(&self, version: u64) -> Option<&str> {
        let (known, digest) = self.image.as_ref()?;
        (*known == version).then_some(digest)
    }

    /// Whether its task is to end, because somebody asked for it or because one beside it has ended.
    pub fn is_ending(&self) -> bool {
        self.killing || self.members.is_broken()
    }

    /// What something that was told of one of its tasks means to it.
    pub(super) fn hear(&mut self, update: TaskUpdate) -> Heard {
        match &self.task {
            Some(task) => self.members.hear(task, update),
            None => Heard::default(),
        }
    }

    /// Whether its task takes requests.
    pub fn is_ready(&self) -> bool {
        let runs = matches!(self.phase, Phase::Running { .. }) && !self.is_ending();
        runs && self.task.as_ref().is_some_and(|task| task.gates.open(self.checks))
    }

    /// Whether its task took requests when something was heard of it last.
    pub(super) fn was_ready(&self) -> bool {
        let ran = match self.phase {
            Phase::Running { .. } => true,
            Phase::Unreachable { running_since, .. } => running_since.is_some(),
            Phase::Missing { .. } | Phase::Starting => false,
        };
        ran && !self.is_ending() && self.task.as_ref().is_some_and(|task| task.gates.open(self.checks))
    }

    /// The agent of its task.
    pub(super) fn agent_id(&self) -> Option<&str> {
        self.task.as_ref().and_then(Launch::agent_id)
    }

    /// Whether it failed so often in a row that it will hardly do by itself.
    pub fn is_crash_looping(&self) -> bool {
        self.failures >= CRASH_LOOP
    }

    /// When a crash loop is over, if its task keeps running.
    fn recovers_at(&self, backoff: &Backoff) -> Option<Millis> {
        match self.phase {
            Phase::Running { since } if self.is_crash_looping() => Some(since + millis(backoff.reset_after_seconds)),
            _ => None,
        }
    }

    /// When [`Slot::expire_failures`] next has an effect.
    pub(super) fn failures_expire_at(&self, backoff: &Backoff) -> Option<Millis> {
        let restart = self.recent_restarts.front().map(|at| at + RESTART_WINDOW);
        restart.into_iter().chain(self.recovers_at(backoff)).min()
    }

    /// Forgets restarts outside the window, and a crash loop that is over.
    pub(super) fn expire_failures(&mut self, now: Millis, backoff: &Backoff) {
        self.recent_restarts.retain(|at| now < at + RESTART_WINDOW);
        if self.recovers_at(backoff).is_some_and(|at| at <= now) {
            self.failures = 0;
        }
    }

    /// Ends a back-off.
    pub(super) fn retry(&mut self, now: Millis) {
        self.failures = 0;
        if let Phase::Missing { due } = &mut self.phase {
            *due = now.min(*due);
        }
    }

    pub(super) fn kill(&mut self, spec: &ServiceSpec, effects: &mut Vec<Effect>) {
        if let Some(task) = &self.task
            && !self.killing
        {
            // Others may have found it while it was ready, or before this process was there.
            let found = self.is_ready() || !self.known;
            self.killing = true;
            if self.members.is_broken() {
                // It was asked for already.
                return;
            }
            effects.push(Effect::Kill {
                task_id: task.task_id.clone(),
                grace_ms: millis(spec.kill_grace_seconds),
                drain_ms: if found { millis(spec.drain_seconds) } else { 0 },
            });
        }
    }

    /// Waits no longer for an unreachable task.
    pub(super) fn abandon(&mut self, now: Millis) -> Option<AbandonedTask> {
        self.phase = Phase::Missing { due: now };
        self.killing = false;
        let members = std::mem::take(&mut self.members);
        let checks = std::mem::take(&mut self.checks);
        let mut launch = self.task.take()?;
        if !members.is_broken() {
            // What it could be without is not waited for when it comes back.
            let main = &launch.task_id;
            launch.sidecars.retain(|beside| !members.is_over(&beside.task_id(main)));
        }
        Some(AbandonedTask {
            launch,
            members,
            checks,
        })
    }

    pub(super) fn observed(&mut self, now: Millis, update: TaskUpdate, backoff: &Backoff, jitter: &mut Jitter) {
        let state = update.state;
        if let Some(task) = &mut self.task
            && let Some(agent_id) = update.agent_id
        {
            task.machine.agent_id = agent_id;
        }
        self.known = true;
        self.checks = self.checks.and_then(update.checks);
        if let (Some(digest), Some(task)) = (update.image, &self.task) {
            self.image = Some((task.version, digest));
        }
        if !update.addresses.is_empty() {
            self.addresses = update.addresses;
        }
        self.progress =
            (state == ObservedState::Starting && !update.message.is_empty()).then(|| update.message.clone());
        self.phase = match (state, self.phase) {
            (_, Phase::Missing { due }) => Phase::Missing { due },
            (ObservedState::Starting, phase) => phase,
            (ObservedState::Running, Phase::Running { since }) => Phase::Running { since },
            (
                ObservedState::Running,
                Phase::Unreachable {
                    running_since: Some(since),
                    ..
                },
            ) => Phase::Running { since },
            (ObservedState::Running, Phase::Starting | Phase::Unreachable { .. }) => Phase::Running { since: now },
            (ObservedState::Unreachable, Phase::Starting) => Phase::Unreachable {
                since: now,
                running_since: None,
            },
            (ObservedState::Unreachable, Phase::Running { since }) => Phase::Unreachable {
                since: now,
                running_since: Some(since),
            },
            (ObservedState::Unreachable, phase @ Phase::Unreachable { .. }) => phase,
            (ObservedState::Ended | ObservedState::Vanished, _) => {
                let wait = self.ended(now, state, backoff, jitter);
                self.last_end = Some(update.message);
                self.last_end_at = Some(now);
                self.task = None;
                self.members = TaskGroup::default();
                self.killing = false;
                Phase::Missing { due: now + wait }
            }
        };
        self.ready_since = self.is_ready().then(|| self.ready_since.unwrap_or(now));
        self.has_been_ready |= self.is_ready();
    }

    /// How long to wait after the end of the task.
    fn ended(&mut self, now: Millis, state: ObservedState, backoff: &Backoff, jitter: &mut Jitter) -> Millis {
        let ran_since = match self.phase {
            Phase::Running { since } => Some(since),
            Phase::Unreachable { running_since, .. } => running_since,
            Phase::Missing { .. } | Phase::Starting => None,
        };
        let stable = ran_since.is_some_and(|since| now.saturating_sub(since) >= millis(backoff.reset_after_seconds));
        if stable && state == ObservedState::Ended && !self.killing {
            if self.recent_restarts.len() == RECENT_RESTARTS_MAX {
                self.recent_restarts.pop_front();
            }
            self.recent_restarts.push_back(now);
        }
        if self.killing || stable || (state == ObservedState::Vanished && ran_since.is_some()) {
            self.failures = if state == ObservedState::Vanished {
                self.failures
            } else {
                0
            };
            return 0;
        }
        if state == ObservedState::Ended {
            self.failures = self.failures.saturating_add(1);
        }
        restart_backoff::wait(backoff, self.failures, jitter)
    }
}
