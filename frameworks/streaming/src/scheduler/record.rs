//! What is kept of a job, so that the next scheduler goes on where this one ended.

use proffer_stream_engine::sql::PlannerVersion;
use proffer_stream_engine::state::manifest::attempt_of;
use serde::{Deserialize, Serialize};

use super::spec::JobSpec;
use crate::assignment::Savepoint;

/// Milliseconds since the Unix epoch.
pub type Millis = u64;

/// So many former versions of a job are remembered.
const HISTORY_MAX: usize = 10;

/// All that is kept of a job; what its snapshots are is kept apart, by its workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// What is wanted, and what was before.
    #[serde(flatten)]
    pub versions: Versions,
    /// How many workers it should have now.
    pub workers: usize,
    /// What is to become of it.
    pub wish: Wish,
    /// From where the next attempt begins, where that is not the newest snapshot.
    #[serde(default)]
    pub begin: Option<Begin>,
    /// The newest attempt.
    #[serde(default)]
    pub attempt: Option<Attempt>,
    /// How often it was started again because something failed.
    #[serde(default)]
    pub restarts: u64,
    /// Why the last attempt failed, if one did.
    #[serde(default)]
    pub last_failure: Option<String>,
    /// The start of `last_failure`, without the error of a worker or the master. That can quote contents of the job.
    #[serde(default)]
    pub failure_summary: Option<String>,
    /// For how long it did not run when it was last interrupted.
    #[serde(default)]
    pub last_gap_ms: Option<u64>,
    /// How it ended, if it did.
    #[serde(default)]
    pub outcome: Option<Outcome>,
    /// When it ended.
    #[serde(default)]
    pub ended_ms: Option<Millis>,
    /// Earlier planner versions, oldest first, each after the last attempt that had it. Savepoints outlive a change of the version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_planners: Vec<(u64, u32)>,
    /// The value of [`RESET_VARIABLE`](crate::assignment::RESET_VARIABLE) for its workers.
    #[serde(default)]
    pub reset_version: u64,
}

/// What is wanted of a job, and what was before.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Versions {
    /// The present version: it grows with every change that was accepted.
    pub version: u64,
    /// When it was accepted.
    pub at_ms: Millis,
    /// The version in which what runs was last changed, or was to begin anew.
    pub program_version: u64,
    /// Whether queries without windows answer while their input goes on. Jobs that were accepted when they answered at its end do
    /// so until their program is changed.
    #[serde(default)]
    pub updates: bool,
    /// The [planner version](PlannerVersion) of its state. An update keeps it.
    #[serde(default = "first_planner")]
    pub planner_version: u32,
    /// The specification.
    pub spec: JobSpec,
    /// Former versions, the oldest first.
    #[serde(default)]
    pub history: Vec<Version>,
}

fn first_planner() -> u32 {
    PlannerVersion::V1.number()
}

/// A former version of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Version {
    /// Its number.
    pub version: u64,
    /// When it was accepted.
    pub at_ms: Millis,
    /// The specification.
    pub spec: JobSpec,
}

/// What is to become of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Wish {
    /// It is to run until its input ends.
    Run,
    /// It is to read its input to where that ends now, and to end then.
    Drain,
    /// It is to end with a savepoint, from which it can go on.
    Stop,
}

/// From where an attempt begins, where that is not the newest snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Begin {
    /// From nothing.
    Anew,
    /// From a snapshot that was kept.
    Savepoint(Savepoint),
}

/// One try to run a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Its number: greater than that of any before.
    pub number: u64,
    /// The version of the program that it runs.
    pub program_version: u64,
    /// What only its workers and the scheduler know.
    pub token: String,
    /// When it was launched.
    pub at_ms: Millis,
    /// Its workers, by their index.
    pub workers: Vec<Worker>,
    /// Whether it is over: its tasks were to end, and the next attempt follows.
    #[serde(default)]
    pub over: bool,
}

/// Where a worker is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    /// Its task.
    pub task_id: String,
    /// Its agent.
    pub agent_id: String,
    /// The agent's host name.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// How a job ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// All of its input was read, and all of its output is there.
    Finished,
    /// It was stopped with a savepoint.
    Stopped,
    /// It was cancelled.
    Cancelled,
    /// It was given up, for this reason.
    Failed(String),
}

impl Worker {
    /// Its data-plane address.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

impl Versions {
    /// The first version of a job.
    pub fn first(spec: JobSpec, version: u64, at_ms: Millis) -> Self {
        Self {
            version,
            at_ms,
            program_version: version,
            updates: true,
            planner_version: PlannerVersion::CURRENT.number(),
            spec,
            history: Vec::new(),
        }
    }

    /// The versions after a change. Workers go on where what they run stays as it is.
    pub fn changed(&mut self, spec: JobSpec, version: u64, at_ms: Millis) {
        if !self.spec.same_program(&spec) {
            self.program_version = version;
            self.updates = true;
        }
        let past = Version {
            version: self.version,
            at_ms: self.at_ms,
            spec: std::mem::replace(&mut self.spec, spec),
        };
        self.history.push(past);
        let surplus = self.history.len().saturating_sub(HISTORY_MAX);
        self.history.drain(..surplus);
        (self.version, self.at_ms) = (version, at_ms);
    }
}

impl Record {
    /// A job that was not there before.
    pub fn new(spec: JobSpec, version: u64, at_ms: Millis) -> Self {
        Self {
            workers: spec.workers,
            versions: Versions::first(spec, version, at_ms),
            wish: Wish::Run,
            begin: None,
            attempt: None,
            restarts: 0,
            last_failure: None,
            failure_summary: None,
            last_gap_ms: None,
            outcome: None,
            ended_ms: None,
            former_planners: Vec::new(),
            reset_version: 0,
        }
    }

    /// Makes the next attempt begin without state, and with this planner version.
    pub(super) fn begin_anew(&mut self, planner_version: u32) {
        self.set_planner(planner_version);
        self.begin = Some(Begin::Anew);
    }

    /// Makes the next attempt begin at a savepoint, with the planner version that wrote it.
    pub(super) fn begin_at(&mut self, savepoint: Savepoint) {
        let attempt = attempt_of(&savepoint.manifest).unwrap_or(u64::MAX);
        if let Some(&(_, version)) = self.former_planners.iter().find(|(last, _)| attempt <= *last) {
            self.set_planner(version);
        }
        self.begin = Some(Begin::Savepoint(savepoint));
    }

    fn set_planner(&mut self, version: u32) {
        let former = std::mem::replace(&mut self.versions.planner_version, version);
        if let Some(attempt) = self.attempt.as_ref().filter(|_| former != version) {
            self.former_planners.push((attempt.number, former));
        }
    }

    /// The specification that counts.
    pub fn spec(&self) -> &JobSpec {
        &self.versions.spec
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.versions.spec.name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_answered_at_the_end_of_its_input_does_so_until_its_program_changes() {
        let spec = |sql: &str, workers: usize| JobSpec {
            workers,
            ..JobSpec::sql("totals", sql)
        };
        let mut kept = serde_json::to_value(Record::new(spec("SELECT 1", 1), 1, 0)).unwrap();
        assert_eq!(kept.as_object_mut().unwrap().remove("updates"), Some(true.into()));
        let mut record: Record = serde_json::from_value(kept).unwrap();
        record.versions.changed(spec("SELECT 1", 2), 2, 0);
        assert!(!record.versions.updates);
        record.versions.changed(spec("SELECT 2", 2), 3, 0);
        assert!(record.versions.updates);
    }
}
