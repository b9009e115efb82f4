//! Failure detection by timeouts, for the launch, the connection phase and a running attempt.
//!
//! An *attempt* is one execution of a job. It fails if its tasks do not all start running in time, if its workers then
//! do not connect to each other in time, or if the coordinator (worker 0) later stops responding. Each of these three
//! timeouts is initially the job's `silence_ms`.
//!
//! A start that is merely slow must not be killed again and again. So each attempt that never started processing
//! doubles the timeout of the next one, and a start may always take twice as long as the slowest start so far.
//!
//! The timeouts are also longer while the workers' hosts answer TCP probes, because a silent worker on a live host is
//! more often overloaded than hung.

use super::{Active, Effect, Job, ProbeResult, Stage, Task};
use crate::report::Stop;
use crate::scheduler::failures::{Failure, Fault};
use crate::scheduler::record::{Millis, Worker};

/// The interval at which a stop request is repeated.
const STOP_RETRY_MS: Millis = 1_000;
/// The timeout for stopping with a savepoint: this many snapshot intervals, but at least `STOP_TIMEOUT_MIN_MS`.
const STOP_EPOCHS: Millis = 5;
const STOP_TIMEOUT_MIN_MS: Millis = 10_000;
/// When a worker exits successfully, the job's completion must be reported within this time, or the attempt fails.
const COMPLETION_TIMEOUT_MS: Millis = 5_000;
/// The upper limit of the start timeout, which doubles after each failed start.
const START_TIMEOUT_MAX_MS: Millis = 60_000;
/// Timeouts are multiplied by this factor while the workers' hosts answer probes.
const LIVE_HOST_FACTOR: Millis = 3;
/// Hosts are probed after this long without a sign of life.
const PROBE_AFTER_MS: Millis = 1_000;
/// A running worker 0 that has not responded for this long is reported as a problem.
const REPORT_AFTER_MS: Millis = 2_000;

struct Expired {
    reason: String,
    /// The workers whose agents or hosts are unresponsive.
    silent_workers: Vec<usize>,
}

impl Job {
    /// Returns true if a timer may have expired.
    pub fn is_due(&self, now: Millis) -> bool {
        self.active().is_some_and(|active| {
            let was_heard_recently = now.saturating_sub(active.last_heard_at) < PROBE_AFTER_MS;
            !was_heard_recently
                || !active.connected
                || !active.has_responded
                || active.first_exit_at.is_some()
                || active.stopping.is_some()
                || active.outdated_since.is_some()
        })
    }

    /// Returns true if the workers' hosts should be probed.
    pub fn needs_probes(&self, now: Millis) -> bool {
        self.active()
            .is_some_and(|active| !active.connected || now.saturating_sub(active.last_heard_at) >= PROBE_AFTER_MS)
    }

    /// Extends the timeouts by `pause`, a time in which the scheduler itself could not observe the workers.
    pub(crate) fn extend_timeouts(&mut self, now: Millis, pause: Millis) {
        let Stage::Active(active) = &mut self.stage else { return };
        let stopping = active.stopping.as_mut().map(|stopping| &mut stopping.since);
        let starts = [
            Some(&mut active.launched_at),
            active.tasks_running_at.as_mut(),
            Some(&mut active.last_heard_at),
            active.first_exit_at.as_mut(),
            stopping,
        ];
        for start in starts.into_iter().flatten() {
            *start = (*start + pause).min(now);
        }
    }

    /// Checks the timers.
    pub fn tick(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        if let Some(expired) = self.expired_timeout(now) {
            let Stage::Active(active) = &self.stage else { return };
            let agents: Vec<String> = active.agents_of(&expired.silent_workers).collect();
            if !agents.is_empty() {
                effects.push(Effect::Silent(agents));
            }
            return self.fail(
                now,
                Failure::new(Fault::Others, expired.reason),
                &expired.silent_workers,
                effects,
            );
        }
        // The first epoch of a migration does not end on request.
        let epoch = if self.is_migrating() {
            0
        } else {
            self.record.spec().epoch_ms
        };
        let first = self.attempt().and_then(|attempt| attempt.workers.first());
        let address = first.map(Worker::address).unwrap_or_default();
        let Stage::Active(active) = &mut self.stage else { return };
        active.report_if_unreachable(now, &address);
        if let Some(stopping) = &mut active.stopping {
            let stop_timeout = STOP_TIMEOUT_MIN_MS.max(STOP_EPOCHS * epoch);
            if stopping.mode == Stop::Savepoint && now.saturating_sub(stopping.since) >= stop_timeout {
                return self.kill_and_restart(now, effects);
            }
            if now.saturating_sub(stopping.requested_at) >= STOP_RETRY_MS {
                stopping.requested_at = now;
                effects.push(Effect::Stop(stopping.mode));
            }
        }
        self.reconcile(now, effects);
    }

    fn expired_timeout(&self, now: Millis) -> Option<Expired> {
        let active = self.active()?;
        let since = |earlier: Millis| now.saturating_sub(earlier);
        if let Some(done) = active.first_exit_at {
            let reason = "workers exited before the job had finished".to_owned();
            let silent = Vec::new();
            return (since(done) >= COMPLETION_TIMEOUT_MS).then_some(Expired {
                reason,
                silent_workers: silent,
            });
        }
        if active.connected {
            let silent_ms = since(active.last_heard_at);
            let hosts_answer = active.probes.iter().all(|probe| *probe == Some(ProbeResult::Answered));
            let timeout = self.record.spec().silence_ms * if hosts_answer { LIVE_HOST_FACTOR } else { 1 };
            // Silence means nothing if the scheduler has never been able to reach the workers.
            let is_silent = active.has_responded && silent_ms >= timeout;
            return is_silent.then(|| Expired {
                reason: format!("the job's workers have shown no sign of life for {silent_ms} ms"),
                silent_workers: active.on_silent_hosts(),
            });
        }
        let Some(started_at) = active.tasks_running_at else {
            return self.launch_timeout(active, since(active.launched_at));
        };
        let unconnected_ms = since(started_at);
        let is_probeable = !matches!(active.probes.first(), Some(Some(ProbeResult::Impossible(_))));
        (is_probeable && unconnected_ms >= self.start_timeout(self.slowest_start)).then(|| Expired {
            reason: format!("the job's workers are running, but have not connected after {unconnected_ms} ms"),
            silent_workers: active.on_silent_hosts(),
        })
    }

    /// Checks the launch timeout, while some tasks are not running yet.
    fn launch_timeout(&self, active: &Active, waited: Millis) -> Option<Expired> {
        let launched = |index: &usize| active.tasks[*index] == Task::Launched;
        let not_running: Vec<usize> = (0..active.tasks.len()).filter(launched).collect();
        let silent: Vec<usize> = active.on_silent_hosts();
        let silent: Vec<usize> = silent.into_iter().filter(launched).collect();
        let start_timeout = self.start_timeout(self.slowest_launch);
        // Fetching an image or artifacts has no predictable duration.
        let spec = self.record.spec();
        let fetches = spec.image.is_some() || !spec.artifacts.is_empty();
        let silent = match () {
            () if waited >= start_timeout && !silent.is_empty() => silent,
            () if waited >= start_timeout * LIVE_HOST_FACTOR && !fetches => not_running,
            () => return None,
        };
        let first = silent.first().copied()?;
        let host = &active.placements[first].hostname;
        let reason = format!("worker {first} was launched on {host}, but has not started after {waited} ms");
        Some(Expired {
            reason,
            silent_workers: silent,
        })
    }

    /// The timeout of a start phase whose longest duration so far is `longest`.
    fn start_timeout(&self, longest: Millis) -> Millis {
        let silence = self.record.spec().silence_ms;
        let base = silence.max(longest.saturating_mul(2));
        let start_timeout = base.saturating_mul(1 << self.failures.failed_starts().min(16));
        start_timeout.min(START_TIMEOUT_MAX_MS.max(silence))
    }
}

impl Active {
    /// The workers whose hosts do not answer probes.
    fn on_silent_hosts(&self) -> Vec<usize> {
        let probes = self.probes.iter().enumerate();
        let silent = probes.filter(|(_, probe)| **probe == Some(ProbeResult::Silent));
        silent.map(|(index, _)| index).collect()
    }

    /// Records a problem if worker 0 is running but has never responded.
    fn report_if_unreachable(&mut self, now: Millis, address: &str) {
        let is_overdue = self
            .tasks_running_at
            .is_some_and(|started_at| now.saturating_sub(started_at) >= REPORT_AFTER_MS);
        if self.has_responded || !is_overdue {
            return;
        }
        let reason = match self.probes.first() {
            Some(Some(ProbeResult::Impossible(reason))) => reason.as_str(),
            Some(Some(ProbeResult::Silent)) => "the host does not respond",
            _ => "no worker responds at that address",
        };
        let text = format!("failed to fetch the job's status from worker 0 at {address}: {reason}");
        self.problem = Some(text);
    }
}
