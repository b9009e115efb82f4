//! One job: what has to happen next. Time is an argument, and nothing is read or written here.
//!
//! ```text
//!                places found, attempt written down
//!   Waiting ------------------------------------------> Active --- all input read ---> Ended
//!      ^  ^                                             |  |  `--- given up ---------> Ended
//!      |  `--- a worker ended, is silent, was lost -----'  |
//!      `------ stopped behind a savepoint -----------------'
//! ```
//!
//! Tasks of an attempt that is over are killed at once, and nobody waits for their ends: the snapshots that count can only be
//! written by the newest attempt. The next one goes to the same places where it can, and has them as soon as the old tasks end.
//!
//! `wanted` is what users and agents ask of a job, `events` what happens to it, `watch` what is done because time has passed.

mod events;
mod wanted;
mod watch;

use std::collections::BTreeSet;

use proffer_sdk::offers::Placement;

use super::failures::{Failure, Failures, Fault};
use super::record::{Attempt, Millis, Outcome, Record, Wish};
use super::scaling::Scaler;
use crate::assignment::CommitEntry;
use crate::report::{Status, Stop};

/// What has to be done for a job.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Its record has changed and is to be kept.
    Keep,
    /// These tasks are to end at once.
    Kill(Vec<String>),
    /// Its worker 0 is to be asked to stop.
    Stop(Stop),
    /// Nothing is heard of workers on these agents: no job is to go there for a while, if it can go elsewhere.
    Silent(Vec<String>),
}

/// What a job needs of the cluster.
#[derive(Debug, Clone, PartialEq)]
pub enum Need {
    /// Nothing now.
    Nothing,
    /// A new attempt at places that it had, or that were found for it.
    These(Vec<Placement>),
    /// A new attempt with as many workers as there is room for.
    Places {
        /// With fewer it does not run.
        least: usize,
        /// More are of no use.
        most: usize,
    },
    /// It runs, and is to run with other workers: some stay where they are, and so many more places are needed.
    More {
        /// Places that it keeps.
        kept: Vec<Placement>,
        /// How many more.
        missing: usize,
    },
}

/// What becomes of a job when its next attempt is to begin.
#[derive(Debug, Clone, PartialEq)]
pub enum Outlook {
    /// This is to count of its snapshots from then on.
    GoesOn(CommitEntry),
    /// It had read all of its input.
    HasEnded,
}

/// What was told of a task.
#[derive(Debug, Clone, PartialEq)]
pub enum News {
    /// It runs.
    Running,
    /// It ended with code 0.
    Done,
    /// It was never launched, as there was no room.
    NoRoom,
    /// It ended otherwise.
    Lost(Failure),
}

/// What an attempt to connect to a worker says of its host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Knock {
    /// The host answers, whether the worker is there or not.
    Answered,
    /// Nobody answers.
    Silent,
    /// From here it cannot be reached at all, for this reason, which says nothing of the host.
    Impossible(String),
}

/// A job and where it is in its life.
#[derive(Debug)]
pub struct Job {
    record: Record,
    stage: Stage,
    failures: Failures,
    /// Since when it does not compute though it should.
    interrupted: Option<Millis>,
    /// Agents that are going to be taken away.
    leaving: BTreeSet<String>,
    scaler: Scaler,
    /// The longest that it took until all its tasks ran.
    slowest_launch: Millis,
    /// The longest that its workers took to connect after the last of them ran.
    slowest_start: Millis,
    /// What its workers said last.
    status: Option<Box<Status>>,
    /// What counts of its snapshots.
    current: CommitEntry,
    /// The savepoint behind which it was stopped only to go on with other workers: nobody else wants it.
    passing: Option<u64>,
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
    /// Not before.
    from: Millis,
    /// Where it is to go, where that is known.
    places: Option<Vec<Placement>>,
}

#[derive(Debug)]
struct Active {
    places: Vec<Placement>,
    tasks: Vec<Task>,
    /// What was last found when somebody knocked at the workers.
    knocks: Vec<Option<Knock>>,
    /// Since when something could have been heard of its tasks.
    launched: Millis,
    /// Whether workers of the present specification need other resources.
    reshaped: bool,
    /// Since when all tasks run.
    begun: Option<Millis>,
    /// Whether its workers have found each other.
    connected: bool,
    /// Whether worker 0 has answered the scheduler.
    answered: bool,
    /// Why it is not known how it does.
    trouble: Option<String>,
    /// That its snapshots are not where they should be.
    unseen: Option<String>,
    /// Since when it computes.
    running: Option<Millis>,
    /// When there was a last sign of life.
    heard: Millis,
    /// Since when the first worker has ended with code 0.
    done: Option<Millis>,
    /// Since when other workers are wanted.
    outdated: Option<Millis>,
    stopping: Option<Stopping>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Task {
    Launched,
    Running,
    Over,
}

#[derive(Debug)]
struct Stopping {
    mode: Stop,
    since: Millis,
    asked: Millis,
    /// Where it goes on.
    next: Option<Vec<Placement>>,
}

impl Job {
    /// A job that is to run.
    pub fn new(record: Record, now: Millis) -> Self {
        let stage = match record.outcome {
            None => Stage::Waiting(Waiting {
                since: now,
                from: now,
                places: None,
            }),
            Some(_) => Stage::Ended,
        };
        Self {
            record,
            stage,
            failures: Failures::default(),
            interrupted: None,
            leaving: BTreeSet::new(),
            scaler: Scaler::default(),
            slowest_launch: 0,
            slowest_start: 0,
            status: None,
            current: CommitEntry::default(),
            passing: None,
        }
    }

    /// A job of an earlier scheduler. What runs of it goes on; `places` are those of its workers.
    pub fn recovered(record: Record, places: Vec<Placement>, now: Millis) -> Self {
        let mut job = Self::new(record, now);
        let is_over = job.record.attempt.as_ref().is_none_or(|attempt| attempt.over);
        if !is_over && !job.has_ended() {
            job.stage = Stage::Active(Box::new(Active::new(places, now)));
        }
        job
    }

    /// What is kept of it.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// What its workers said last.
    pub fn status(&self) -> Option<&Status> {
        self.status.as_deref()
    }

    /// What hinders the scheduler from looking after it.
    pub fn trouble(&self) -> Option<&str> {
        let active = self.active()?;
        active.trouble.as_deref().or(active.unseen.as_deref())
    }

    /// The newest snapshot of its present attempt, where all workers are on one host: none of them can tell whether others see it.
    pub fn snapshot_of_one_host(&self) -> Option<&str> {
        let places = &self.active()?.places;
        let is_one_host = places.windows(2).all(|pair| pair[0].hostname == pair[1].hostname);
        let directory = format!("/attempt-{}/", self.attempt()?.number);
        let manifest = self.current.manifest.as_deref();
        manifest.filter(|manifest| is_one_host && manifest.contains(&directory))
    }

    /// What counts of its snapshots.
    pub fn current(&self) -> &CommitEntry {
        &self.current
    }

    /// Whether it has ended.
    pub fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }

    /// Whether a task is of its present attempt.
    pub fn has_task(&self, task_id: &str) -> bool {
        self.index_of(task_id).is_some()
    }

    /// Whether workers of it are on an agent.
    pub fn is_on(&self, agent_id: &str) -> bool {
        let active = self.active();
        active.is_some_and(|active| active.places.iter().any(|place| place.agent_id.value == agent_id))
    }

    /// Where it is in its life, as others are told.
    pub fn phase(&self) -> JobPhase {
        let active = match &self.stage {
            Stage::Waiting(_) => return JobPhase::Waiting,
            Stage::Ended => return JobPhase::Ended,
            Stage::Active(active) => active,
        };
        match (&active.stopping, active.running) {
            (Some(Stopping { mode: Stop::Drain, .. }), _) => JobPhase::Draining,
            (Some(_), _) => JobPhase::Stopping,
            (None, Some(_)) => JobPhase::Running,
            (None, None) => JobPhase::Starting,
        }
    }

    /// Its present attempt, where it has one that is not over.
    pub fn attempt(&self) -> Option<&Attempt> {
        self.active().and(self.record.attempt.as_ref())
    }

    fn active(&self) -> Option<&Active> {
        match &self.stage {
            Stage::Active(active) => Some(active),
            Stage::Waiting(_) | Stage::Ended => None,
        }
    }

    fn index_of(&self, task_id: &str) -> Option<usize> {
        let workers = &self.attempt()?.workers;
        workers.iter().position(|worker| worker.task_id == task_id)
    }
}

/// Where a job is in its life, as others are told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobPhase {
    /// It waits for places, or until it is tried again.
    Waiting,
    /// Its workers are launched and do not compute yet.
    Starting,
    /// It computes.
    Running,
    /// It reads its input to where that ends, and ends then.
    Draining,
    /// It stops behind a savepoint, to go on otherwise or to end.
    Stopping,
    /// It is over; the outcome says how.
    Ended,
}

/// How attempts end, and jobs.
impl Job {
    /// A job that does not stop behind a savepoint goes on from its last snapshot.
    fn stop_hard(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let Stage::Active(active) = &mut self.stage else { return };
        let next = active.stopping.take().and_then(|stopping| stopping.next);
        if self.record.wish == Wish::Stop {
            return self.end(now, Outcome::Stopped, effects);
        }
        self.interrupted.get_or_insert(now);
        self.kill(effects);
        self.wait(now, now, next);
    }

    /// An attempt fails. The next one does not go to the places of the `lost` workers.
    fn fail(&mut self, now: Millis, failure: Failure, lost: &[usize], effects: &mut Vec<Effect>) {
        let number = self.record.attempt.as_ref().map_or(0, |attempt| attempt.number);
        let Stage::Active(active) = &mut self.stage else { return };
        let ran_ms = active.running.map(|since| now.saturating_sub(since));
        let lost_agents: BTreeSet<String> = active.agents_of(lost).collect();
        let all = active.places.len();
        let reshaped = active.reshaped;
        let next = active.stopping.take().and_then(|stopping| stopping.next);
        let mut places = next.unwrap_or_else(|| active.places.clone());
        places.retain(|place| !lost_agents.contains(&place.agent_id.value));
        places.retain(|place| !self.leaving.contains(&place.agent_id.value));
        // Where a place is lost, offers tell what there is instead.
        let same = (!reshaped && places.len() >= all.min(self.record.workers)).then_some(places);
        self.kill(effects);
        self.interrupted.get_or_insert(now);
        self.record.restarts += 1;
        self.record.last_failure = Some(failure.text.clone());
        self.record.failure_summary = Some(failure.text.clone());
        effects.push(Effect::Keep);
        self.failures.count(number, &failure, ran_ms);
        if !self.give_up(now, &failure, effects) {
            let wait = self.failures.wait_ms(&self.record.spec().restart);
            self.wait(now, now + wait, same);
        }
    }

    /// Ends the job where it has failed too often by itself.
    fn give_up(&mut self, now: Millis, failure: &Failure, effects: &mut Vec<Effect>) -> bool {
        let restart = &self.record.spec().restart;
        let reason = match failure.fault {
            Fault::Hopeless => failure.text.clone(),
            _ if self.failures.own() >= restart.failures_max => {
                format!(
                    "{} attempts in a row failed; the last: {}",
                    self.failures.own(),
                    failure.text
                )
            }
            _ => return false,
        };
        self.end(now, Outcome::Failed(reason), effects);
        true
    }

    fn wait(&mut self, now: Millis, from: Millis, places: Option<Vec<Placement>>) {
        self.status = None;
        if let Some(attempt) = &mut self.record.attempt {
            attempt.over = true;
        }
        self.stage = Stage::Waiting(Waiting {
            since: now,
            from,
            places,
        });
    }

    fn end(&mut self, now: Millis, outcome: Outcome, effects: &mut Vec<Effect>) {
        self.kill(effects);
        self.stage = Stage::Ended;
        self.interrupted = None;
        self.record.outcome = Some(outcome);
        self.record.ended_ms = Some(now);
        effects.push(Effect::Keep);
    }

    /// Ends what is left of the attempt.
    fn kill(&mut self, effects: &mut Vec<Effect>) {
        let (Stage::Active(active), Some(attempt)) = (&self.stage, &self.record.attempt) else {
            return;
        };
        let tasks = task_ids(attempt).zip(&active.tasks);
        let left: Vec<String> = tasks
            .filter(|(_, task)| **task != Task::Over)
            .map(|(id, _)| id)
            .collect();
        if !left.is_empty() {
            effects.push(Effect::Kill(left));
        }
    }
}

impl Active {
    fn new(places: Vec<Placement>, now: Millis) -> Self {
        Self {
            tasks: vec![Task::Launched; places.len()],
            knocks: vec![None; places.len()],
            places,
            launched: now,
            reshaped: false,
            begun: None,
            connected: false,
            answered: false,
            trouble: None,
            unseen: None,
            running: None,
            heard: now,
            done: None,
            outdated: None,
            stopping: None,
        }
    }

    /// The agents on which workers are.
    fn agents_of(&self, workers: &[usize]) -> impl Iterator<Item = String> {
        let places = workers.iter().filter_map(|index| self.places.get(*index));
        places.map(|place| place.agent_id.value.clone())
    }
}

fn task_ids(attempt: &Attempt) -> impl Iterator<Item = String> {
    attempt.workers.iter().map(|worker| worker.task_id.clone())
}

#[cfg(test)]
mod tests;
