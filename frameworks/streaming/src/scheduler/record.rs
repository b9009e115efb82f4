//! The persistent record of a job, from which the next scheduler resumes.

use proffer_sdk::proto::internal::address;
use proffer_stream_engine::sql::PlanVersion;
use proffer_stream_engine::state::manifest::attempt_of;
use serde::{Deserialize, Serialize};

use super::spec::JobSpec;
use crate::assignment::Savepoint;
#[allow(deprecated)]
pub use crate::deprecated::{Begin, Wish};

/// Milliseconds: a Unix timestamp or a duration.
pub type Millis = u64;

/// The maximum length of a job's history.
const HISTORY_MAX: usize = 10;

/// The persistent record of a job. The job's latest committed snapshot is stored separately, by its workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The specification and its history.
    #[serde(flatten)]
    pub versions: Versions,
    /// The desired number of workers.
    pub workers: usize,
    /// The desired state.
    pub wish: DesiredState,
    /// The start point of the next attempt, if that is not the latest snapshot.
    #[serde(default)]
    pub begin: Option<StartPoint>,
    /// The latest attempt (one execution of the job).
    #[serde(default)]
    pub attempt: Option<Attempt>,
    /// The number of restarts after failures.
    #[serde(default)]
    pub restarts: u64,
    /// Why the last attempt failed, if one did.
    #[serde(default)]
    pub last_failure: Option<String>,
    /// A redacted summary of `last_failure`. The full text can quote the job's SQL or data.
    #[serde(default)]
    pub failure_summary: Option<String>,
    /// The downtime of the job's last interruption.
    #[serde(default)]
    pub last_gap_ms: Option<u64>,
    /// The job's outcome, once the job has ended.
    #[serde(default)]
    pub outcome: Option<Outcome>,
    /// The Unix time at which the job ended.
    #[serde(default)]
    pub ended_ms: Option<Millis>,
    /// The SQL planner versions that the job used earlier, oldest first, as (last attempt that used it, planner
    /// version). A restart from an old savepoint needs the planner version that wrote the savepoint.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_planners: Vec<(u64, u32)>,
    /// The compare-and-set version that the job's commit entry (the key that names its latest snapshot) had when a user
    /// last reset the job's state. Workers get it as [`RESET_VARIABLE`](crate::assignment::RESET_VARIABLE).
    #[serde(default)]
    pub reset_version: u64,
}

/// The current specification of a job, and its history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Versions {
    /// The version number of the specification, which grows with every accepted change.
    pub version: u64,
    /// When it was accepted.
    pub at_ms: Millis,
    /// The last version that changed the program or requested a restart.
    pub program_version: u64,
    /// True if queries without windows emit continuous updates. Older jobs emit only at the end of their input, until
    /// their program is changed.
    #[serde(default)]
    pub updates: bool,
    /// The [version of the SQL planner](PlanVersion) that determines the layout of the job's state. Updating the job
    /// does not change the planner version.
    #[serde(default = "first_planner")]
    pub planner_version: u32,
    /// The specification.
    pub spec: JobSpec,
    /// Earlier versions, oldest first.
    #[serde(default)]
    pub history: Vec<Version>,
}

fn first_planner() -> u32 {
    PlanVersion::V1.number()
}

/// An earlier version of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Version {
    /// Its number.
    pub version: u64,
    /// When it was accepted.
    pub at_ms: Millis,
    /// The specification.
    pub spec: JobSpec,
}

/// The desired state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DesiredState {
    /// Run until the input ends.
    Run,
    /// Read the input to its current end, then finish.
    Drain,
    /// Take a savepoint and stop.
    Stop,
}

/// The start point of an attempt, other than the latest snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartPoint {
    /// Start without state.
    Anew,
    /// Start from a savepoint.
    Savepoint(Savepoint),
}

/// One execution of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Attempt {
    /// Its number, which is higher than all earlier ones.
    pub number: u64,
    /// The version of the program that it runs.
    pub program_version: u64,
    /// The bearer token that the workers and the scheduler share.
    pub token: String,
    /// When it was launched.
    pub at_ms: Millis,
    /// Its workers, by index.
    pub workers: Vec<Worker>,
    /// True once its tasks are being killed.
    #[serde(default)]
    pub over: bool,
}

/// The location of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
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

/// The outcome of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// All input was read, and all output is committed.
    Finished,
    /// It was stopped with a savepoint.
    Stopped,
    /// It was cancelled.
    Cancelled,
    /// It failed permanently, for this reason.
    Failed(String),
}

impl Worker {
    /// Its data address.
    pub fn address(&self) -> String {
        address::join(&self.host, self.port)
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
            planner_version: PlanVersion::CURRENT.number(),
            spec,
            history: Vec::new(),
        }
    }

    /// Adds a version. The workers keep running if the program is unchanged.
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
    /// Creates the record of a new job.
    pub fn new(spec: JobSpec, version: u64, at_ms: Millis) -> Self {
        Self {
            workers: spec.workers,
            versions: Versions::first(spec, version, at_ms),
            wish: DesiredState::Run,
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

    /// Returns the number of the last attempt, or 0 if there was none.
    pub(super) fn last_attempt(&self) -> u64 {
        self.attempt.as_ref().map_or(0, |attempt| attempt.number)
    }

    /// Marks the last attempt as over, so that no later scheduler takes it for a running one.
    pub(super) fn end_attempt(&mut self) {
        if let Some(attempt) = &mut self.attempt {
            attempt.over = true;
        }
    }

    /// Makes the next attempt start without state, with this planner version.
    pub(super) fn begin_without_state(&mut self, planner_version: u32) {
        self.set_planner(planner_version);
        self.begin = Some(StartPoint::WITHOUT_STATE);
    }

    /// Makes the next attempt start from a savepoint, with the planner version that wrote it.
    pub(super) fn begin_at(&mut self, savepoint: Savepoint) {
        let attempt = attempt_of(&savepoint.manifest).unwrap_or(u64::MAX);
        if let Some(&(_, version)) = self.former_planners.iter().find(|(last, _)| attempt <= *last) {
            self.set_planner(version);
        }
        self.begin = Some(StartPoint::Savepoint(savepoint));
    }

    fn set_planner(&mut self, version: u32) {
        let former = std::mem::replace(&mut self.versions.planner_version, version);
        if let Some(attempt) = self.attempt.as_ref().filter(|_| former != version) {
            self.former_planners.push((attempt.number, former));
        }
    }

    /// The current specification.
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
