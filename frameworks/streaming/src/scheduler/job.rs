//! The state machine of one job. It is pure: time is an argument, and there is no I/O.
//!
//! ```text
//!                placed, and the attempt stored
//!   Waiting ------------------------------------------> Active --- all input read ---> Ended
//!      ^  ^                                             |  |  `--- permanent failure > Ended
//!      |  `--- a worker exited, timed out or was lost --'  |
//!      `------ stopped with a savepoint -------------------'
//! ```
//!
//! An *attempt* is one execution of the job, and worker 0 is its coordinator. The *commit entry*, in the masters'
//! state, names the latest attempt and its latest committed snapshot.
//!
//! A *placement* is the agent and resources of one worker. When an attempt ends, its tasks are killed at once. The job
//! does not wait for them, because only the latest attempt can commit. The next attempt reuses the same placements if
//! it can, and starts on them as soon as the old tasks terminate.
//!
//! `desired_state` handles requests from users and drains of agents, `events` handles reports, and `timeouts` handles
//! timers. `migration` tracks rebuilds and reloads, and `verdict` decides whether a change works.

mod autoscaling;
mod desired_state;
mod diagnostics;
mod events;
mod late_rows;
mod locality;
mod migration;
mod releases;
mod timeouts;
mod verdict;

use std::collections::BTreeSet;

use proffer_sdk::offers::Placement;

pub(super) use self::migration::MigrationStatus;
use self::verdict::Blocked;
use super::failures::{Failure, Failures, Fault};
use super::lineage::Lineage;
use super::record::{Attempt, DesiredState, Millis, Outcome, Record};
use super::scaling::Scaler;
use super::script::ScriptFacts;
use super::stored_job::{Rollout, StoredJob};
use super::worker_options::WorkerOptions;
use crate::assignment::CommitEntry;
#[allow(deprecated)]
pub use crate::deprecated::{Knock, Need, News, Outlook};
use crate::diagnostics::Diagnostics;
use crate::report::{Status, Stop, WorkerProblem};
use crate::worker_summary::WorkerSummary;

/// An action for the scheduler to carry out.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Store the job's record.
    Keep,
    /// Kill these tasks immediately.
    Kill(Vec<String>),
    /// Send a stop request to worker 0.
    Stop(Stop),
    /// These agents are unresponsive: avoid them for a while.
    Silent(Vec<String>),
}

/// The resources that a job needs now.
#[derive(Debug, Clone, PartialEq)]
pub enum PlacementNeed {
    /// The job needs no resources.
    Nothing,
    /// The job needs a new attempt on exactly these placements.
    These(Vec<Placement>),
    /// The job needs a new attempt, with as many workers as fit on the offers.
    Places {
        /// The minimum number of workers.
        least: usize,
        /// The maximum number of workers.
        most: usize,
    },
    /// Additional placements for a running job that is rescaled or moved.
    More {
        /// The current placements that the job keeps.
        kept: Vec<Placement>,
        /// The number of new placements.
        missing: usize,
    },
}

/// The decision on whether a job gets another attempt.
#[derive(Debug, Clone, PartialEq)]
pub enum NextAttempt {
    /// The job continues, and its next attempt starts from this commit entry.
    GoesOn(CommitEntry),
    /// The job gets no further attempt, because it has already read all its input.
    HasEnded,
}

/// A simplified task status update.
#[derive(Debug, Clone, PartialEq)]
pub enum TaskEvent {
    /// The task is running.
    Running,
    /// The task exited with code 0.
    Done,
    /// The task was never launched, usually because its resources were no longer available.
    NoRoom,
    /// The task failed, was killed or was lost.
    Lost(Failure),
}

/// The result of a TCP probe of a worker's host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    /// The host is up, whether or not the worker is listening.
    Answered,
    /// The probe got no response.
    Silent,
    /// The probe could not be sent, for this reason. That proves nothing about the host.
    Impossible(String),
}

/// The state of a job.
#[derive(Debug)]
pub struct Job {
    record: Record,
    options: WorkerOptions,
    lineage: Lineage,
    rollout: Rollout,
    facts: ScriptFacts,
    blocked: Option<Blocked>,
    /// Set from the failure of a change until its rollback is stored.
    rollback_reason: Option<String>,
    /// The reason why the job's workers cannot be placed.
    pub(super) shortfall: Option<String>,
    /// True while it must not launch, because its record may be outdated after a restore of the masters.
    pub(super) is_held: bool,
    /// When the latest published snapshot was committed or, without one, when the job first had workers.
    published_at: Option<Millis>,
    next_autoscale_at: Millis,
    stage: Stage,
    failures: Failures,
    /// The start of the job's current downtime.
    interrupted_at: Option<Millis>,
    /// Agents that are being drained.
    draining: BTreeSet<String>,
    scaler: Scaler,
    /// The longest time that any attempt has taken from its launch until all its tasks were running.
    slowest_launch: Millis,
    /// The longest time that any attempt's workers have taken to connect to each other, once all were running.
    slowest_start: Millis,
    /// The latest status report.
    status: Option<Box<Status>>,
    diagnostics: Diagnostics,
    /// The last metrics of the latest attempt's workers, by index.
    pub(super) per_worker: Vec<WorkerSummary>,
    commit_entry: CommitEntry,
    /// The manifest of a savepoint that was taken only for an update, a rescale or a move, and can be dropped.
    temporary_savepoint: Option<String>,
}

#[derive(Debug)]
enum Stage {
    Waiting(Waiting),
    Active(Box<Active>),
    Ended,
}

#[derive(Debug)]
struct Waiting {
    since: Millis,
    /// The end of the backoff.
    not_before: Millis,
    /// The placements of the next attempt, if known.
    placements: Option<Vec<Placement>>,
}

#[derive(Debug, Default)]
struct Active {
    placements: Vec<Placement>,
    tasks: Vec<Task>,
    /// The latest probe result for each worker.
    probes: Vec<Option<ProbeResult>>,
    /// The start of the launch timeout.
    launched_at: Millis,
    /// True if the current specification needs different resources.
    shape_changed: bool,
    /// True if the desired workers are known to fit in place of the running ones.
    has_room: bool,
    /// The epoch from which the attempt started; 0 after a failover.
    start_epoch: u64,
    /// True if the attempt was launched on a draining agent, because no other had capacity.
    is_last_resort: bool,
    /// When all tasks were running.
    tasks_running_at: Option<Millis>,
    /// True once the workers have connected to each other.
    connected: bool,
    /// True once worker 0 has responded to the scheduler.
    has_responded: bool,
    /// The reason why the scheduler cannot fetch the attempt's status.
    problem: Option<String>,
    /// A warning that the attempt's snapshots are not visible on the scheduler's host.
    store_warning: Option<String>,
    /// The time at which the attempt started processing data.
    processing_since: Option<Millis>,
    /// The last sign of life.
    last_heard_at: Millis,
    /// When the first worker exited with code 0.
    first_exit_at: Option<Millis>,
    /// Since when the workers differ from the desired ones.
    outdated_since: Option<Millis>,
    stopping: Option<Stopping>,
    /// The progress of a rebuild or reload, as the workers report it.
    progress: Vec<WorkerProblem>,
    /// The epoch from which the attempt started, if it had to rebuild or reload.
    migrated_epoch: Option<u64>,
    /// The memory limit of its workers. It differs from the specification's while an update waits.
    memory_limit_bytes: Option<u64>,
    late_rows: late_rows::LateRows,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Task {
    Launched,
    Running,
    Terminated,
}

#[derive(Debug)]
struct Stopping {
    mode: Stop,
    since: Millis,
    requested_at: Millis,
    /// The latest snapshot before the request. It may be a user's savepoint.
    earlier_manifest: Option<String>,
    /// The placements of the next attempt.
    next: Option<Vec<Placement>>,
}

impl Job {
    /// Creates a job without a running attempt.
    pub fn new(record: Record, now: Millis) -> Self {
        let stage = match record.outcome {
            None => Stage::Waiting(Waiting {
                since: now,
                not_before: now,
                placements: None,
            }),
            Some(_) => Stage::Ended,
        };
        Self {
            record,
            options: WorkerOptions::default(),
            lineage: Lineage::default(),
            rollout: Rollout::default(),
            facts: ScriptFacts::default(),
            blocked: None,
            rollback_reason: None,
            shortfall: None,
            is_held: false,
            published_at: None,
            next_autoscale_at: 0,
            stage,
            failures: Failures::default(),
            interrupted_at: None,
            draining: BTreeSet::new(),
            scaler: Scaler::default(),
            slowest_launch: 0,
            slowest_start: 0,
            status: None,
            diagnostics: Diagnostics::default(),
            per_worker: Vec::new(),
            commit_entry: CommitEntry::default(),
            temporary_savepoint: None,
        }
    }

    /// Recovers a job from a previous scheduler. A live attempt keeps running on `placements`.
    pub fn recovered(record: Record, placements: Vec<Placement>, now: Millis) -> Self {
        let mut job = Self::new(record, now);
        let is_over = job.record.attempt.as_ref().is_none_or(|attempt| attempt.over);
        if !is_over && !job.has_ended() {
            let mut active = Active::new(placements, now);
            // The record does not tell whether an unfinished update has changed the shape.
            active.shape_changed = !job.runs_current_program();
            job.stage = Stage::Active(Box::new(active));
        }
        job
    }

    /// Like [`Self::recovered`], with the private parts.
    pub(super) fn from_stored(stored: StoredJob, facts: ScriptFacts, placements: Vec<Placement>, now: Millis) -> Self {
        Self {
            options: stored.options,
            lineage: stored.lineage,
            rollout: stored.rollout,
            facts,
            ..Self::recovered(stored.record, placements, now)
        }
    }

    pub(super) fn stored(&self) -> StoredJob {
        StoredJob {
            record: self.record.clone(),
            options: self.options.clone(),
            lineage: self.lineage.clone(),
            rollout: self.rollout.clone(),
        }
    }

    pub(super) fn rollout(&self) -> &Rollout {
        &self.rollout
    }

    pub(super) fn facts(&self) -> &ScriptFacts {
        &self.facts
    }

    /// The agents and resources of the current attempt.
    pub(super) fn placements(&self) -> &[Placement] {
        self.active().map_or(&[], |active| &active.placements)
    }

    pub(super) fn options(&self) -> &WorkerOptions {
        &self.options
    }

    /// Its persistent record.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// The latest status report.
    pub fn status(&self) -> Option<&Status> {
        self.status.as_deref()
    }

    /// A problem that keeps the scheduler from monitoring the job.
    pub fn problem(&self) -> Option<&str> {
        let active = self.active()?;
        active.problem.as_deref().or(active.store_warning.as_deref())
    }

    /// The current attempt's latest manifest, if all workers are on one host and so cannot verify that the store is
    /// shared.
    pub fn snapshot_of_one_host(&self) -> Option<&str> {
        let placements = &self.active()?.placements;
        let is_one_host = placements.windows(2).all(|pair| pair[0].hostname == pair[1].hostname);
        self.own_manifest().filter(|_| is_one_host)
    }

    /// The latest manifest, if the current attempt has committed it.
    fn own_manifest(&self) -> Option<&str> {
        let directory = format!("/attempt-{}/", self.attempt()?.number);
        let manifest = self.commit_entry.manifest.as_deref();
        manifest.filter(|manifest| manifest.contains(&directory))
    }

    /// Its commit entry.
    pub fn commit_entry(&self) -> &CommitEntry {
        &self.commit_entry
    }

    /// Returns true if the job has ended.
    pub fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }

    /// Returns true if the task belongs to the current attempt.
    pub fn has_task(&self, task_id: &str) -> bool {
        self.index_of(task_id).is_some()
    }

    /// Returns true if the job has a worker on the agent.
    pub fn is_on(&self, agent_id: &str) -> bool {
        let active = self.active();
        active.is_some_and(|active| {
            active
                .placements
                .iter()
                .any(|placement| placement.agent_id.value == agent_id)
        })
    }

    /// Its life cycle phase.
    pub fn phase(&self) -> JobPhase {
        let active = match &self.stage {
            Stage::Waiting(_) => return JobPhase::Waiting,
            Stage::Ended => return JobPhase::Ended,
            Stage::Active(active) => active,
        };
        match (&active.stopping, active.processing_since) {
            (Some(Stopping { mode: Stop::Drain, .. }), _) => JobPhase::Draining,
            (Some(_), _) => JobPhase::Stopping,
            (None, Some(_)) => JobPhase::Running,
            (None, None) => JobPhase::Starting,
        }
    }

    /// The current attempt, if one is active.
    pub fn attempt(&self) -> Option<&Attempt> {
        self.active().and(self.record.attempt.as_ref())
    }

    fn active(&self) -> Option<&Active> {
        match &self.stage {
            Stage::Active(active) => Some(active),
            Stage::Waiting(_) | Stage::Ended => None,
        }
    }

    /// The state of the attempt with this number, if it is the active one.
    fn active_mut(&mut self, number: u64) -> Option<&mut Active> {
        match (&mut self.stage, &self.record.attempt) {
            (Stage::Active(active), Some(attempt)) if attempt.number == number => Some(active),
            _ => None,
        }
    }

    fn index_of(&self, task_id: &str) -> Option<usize> {
        let workers = &self.attempt()?.workers;
        workers.iter().position(|worker| worker.task_id == task_id)
    }
}

/// The life cycle phase of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum JobPhase {
    /// It is waiting for resources or for its restart backoff.
    Waiting,
    /// Its workers are launched, but not processing yet.
    Starting,
    /// It is processing data.
    Running,
    /// It is reading its input to the current end, and will then finish.
    Draining,
    /// It is taking a savepoint, to stop or to restart with a change.
    Stopping,
    /// It has ended; see its outcome.
    Ended,
}

/// The termination of attempts and jobs.
impl Job {
    /// Kills an attempt that did not stop with a savepoint. The job continues from its last snapshot.
    fn kill_and_restart(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let Stage::Active(active) = &mut self.stage else { return };
        let next = active.stopping.take().and_then(|stopping| stopping.next);
        if self.record.desired_state() == DesiredState::Stop {
            return self.finish(now, Outcome::Stopped, effects);
        }
        self.interrupted_at.get_or_insert(now);
        self.kill(effects);
        self.enter_waiting(now, now, next);
    }

    /// Fails the attempt. The next one avoids the agents of the `lost` workers.
    fn fail(&mut self, now: Millis, failure: Failure, lost: &[usize], effects: &mut Vec<Effect>) {
        let number = self.record.attempt.as_ref().map_or(0, |attempt| attempt.number);
        let has_published = self.has_published() && !self.is_migrating();
        let Stage::Active(active) = &mut self.stage else { return };
        // An attempt without a published snapshot has achieved nothing, however long it ran. So the failures add up.
        let ran_ms = active
            .processing_since
            .map(|since| if has_published { now.saturating_sub(since) } else { 0 });
        let lost_agents: BTreeSet<String> = active.agents_of(lost).collect();
        let worker_count = active.placements.len();
        let reshaped = active.shape_changed;
        let next = active.stopping.take().and_then(|stopping| stopping.next);
        let mut placements = next.unwrap_or_else(|| active.placements.clone());
        placements.retain(|placement| !lost_agents.contains(&placement.agent_id.value));
        placements.retain(|placement| !self.draining.contains(&placement.agent_id.value));
        // If a placement was lost, all workers are placed again from offers.
        let reused = (!reshaped && placements.len() >= worker_count.min(self.record.workers)).then_some(placements);
        self.kill(effects);
        self.interrupted_at.get_or_insert(now);
        self.record.restarts += 1;
        self.record.last_failure = Some(failure.text.clone());
        self.record.failure_summary = Some(failure.text.clone());
        effects.push(Effect::SAVE_RECORD);
        self.failures.record(number, &failure, ran_ms);
        if !self.give_up(now, &failure, effects) {
            let wait = self.failures.wait_ms(&self.record.spec().restart);
            // An agent may be at fault if the job cannot start on it, or fails there repeatedly.
            let failures_in_place = u32::from(ran_ms.is_some());
            let reused = reused.filter(|_| self.failures.own() <= failures_in_place);
            self.enter_waiting(now, now + wait, reused);
        }
    }

    /// Ends the job after a permanent failure or too many consecutive failures that the job itself caused. Returns true
    /// if the job has ended.
    fn give_up(&mut self, now: Millis, failure: &Failure, effects: &mut Vec<Effect>) -> bool {
        if self.blame_change(failure) {
            return false;
        }
        let restart = &self.record.spec().restart;
        let reason = match failure.fault {
            Fault::PERMANENT => failure.text.clone(),
            _ if self.failures.own() >= restart.failures_max => {
                format!(
                    "{} consecutive attempts failed; the last: {}",
                    self.failures.own(),
                    failure.text
                )
            }
            _ => return false,
        };
        self.finish(now, Outcome::Failed(reason), effects);
        true
    }

    fn enter_waiting(&mut self, now: Millis, not_before: Millis, placements: Option<Vec<Placement>>) {
        (self.status, self.diagnostics) = (None, Diagnostics::default());
        self.record.end_attempt();
        self.stage = Stage::Waiting(Waiting {
            since: now,
            not_before,
            placements,
        });
    }

    fn finish(&mut self, now: Millis, outcome: Outcome, effects: &mut Vec<Effect>) {
        self.kill(effects);
        self.stage = Stage::Ended;
        self.interrupted_at = None;
        self.published_at = None;
        self.temporary_savepoint = None;
        self.record.outcome = Some(outcome);
        self.record.ended_ms = Some(now);
        effects.push(Effect::SAVE_RECORD);
    }

    /// Kills the remaining tasks of the attempt.
    fn kill(&mut self, effects: &mut Vec<Effect>) {
        let (Stage::Active(active), Some(attempt)) = (&self.stage, &self.record.attempt) else {
            return;
        };
        let tasks = task_ids(attempt).zip(&active.tasks);
        let remaining: Vec<String> = tasks
            .filter(|(_, task)| **task != Task::Terminated)
            .map(|(id, _)| id)
            .collect();
        if !remaining.is_empty() {
            effects.push(Effect::Kill(remaining));
        }
    }
}

impl Active {
    fn new(placements: Vec<Placement>, now: Millis) -> Self {
        Self {
            tasks: vec![Task::Launched; placements.len()],
            probes: vec![None; placements.len()],
            placements,
            launched_at: now,
            last_heard_at: now,
            ..Self::default()
        }
    }

    /// The agents of these workers.
    fn agents_of(&self, workers: &[usize]) -> impl Iterator<Item = String> {
        let placements = workers.iter().filter_map(|index| self.placements.get(*index));
        placements.map(|placement| placement.agent_id.value.clone())
    }
}

fn task_ids(attempt: &Attempt) -> impl Iterator<Item = String> {
    attempt.workers.iter().map(|worker| worker.task_id.clone())
}

#[cfg(test)]
mod tests;
