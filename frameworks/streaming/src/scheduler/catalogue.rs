//! The job catalogue: the status of every job, as the HTTP API returns it.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_control_api::changes::Verdicts;
use proffer_task_spec::task_resources::TaskResources;
use serde::{Deserialize, Serialize};

use super::job::{Job, JobPhase, MigrationStatus, PlacementNeed};
use super::record::{Attempt, DesiredState, Millis, Outcome, Versions};
use super::script;
use super::state_host::StateHost;
use super::worker_options::WorkerOptions;
use crate::assignment::Savepoint;
use crate::diagnostics::Diagnostics;
use crate::report::Status;
use crate::worker_summary::WorkerSummary;

/// The status of all jobs at one point in time.
#[derive(Debug, Clone, Default)]
pub struct Catalogue {
    /// True while the scheduler is subscribed to a master.
    pub connected: bool,
    /// The jobs by name.
    pub jobs: BTreeMap<String, Arc<JobStatus>>,
}

/// The status of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct JobStatus {
    /// The specification and its history.
    #[serde(flatten)]
    pub versions: Versions,
    /// The life cycle phase.
    pub phase: JobPhase,
    /// The desired number of workers.
    pub workers_wanted: usize,
    /// True if a user has requested a stop or a drain.
    pub ends: bool,
    /// The pending reason, for display after "waiting for": free capacity or the restart backoff.
    pub waits_for: Option<String>,
    /// The reason why the job's workers cannot be placed on the current offers.
    #[serde(default)]
    pub shortfall: Option<String>,
    /// A monitoring warning, for example that the scheduler cannot reach the workers.
    #[serde(default)]
    pub trouble: Option<String>,
    /// The latest attempt (one execution of the job), without its secret token.
    pub attempt: Option<Attempt>,
    /// The number of restarts after failures.
    pub restarts: u64,
    /// Why the last attempt failed, if one did.
    pub last_failure: Option<String>,
    /// A redacted summary of `last_failure`, for callers without the `read` permission.
    #[serde(default)]
    pub failure_summary: Option<String>,
    /// The downtime of the job's last interruption.
    pub last_gap_ms: Option<u64>,
    /// The job's outcome, once the job has ended.
    pub outcome: Option<Outcome>,
    /// The Unix time at which the job ended.
    pub ended_ms: Option<Millis>,
    /// The epoch (sequence number) of the latest committed snapshot; 0 before the first.
    pub committed: u64,
    /// The savepoints.
    pub savepoints: Vec<Savepoint>,
    /// The latest status report from the job's coordinator (worker 0).
    pub report: Option<Status>,
}

/// The jobs as the event loop publishes them. The released entry points convert it to a [`Catalogue`].
#[derive(Debug, Clone, Default)]
pub(super) struct Published {
    pub(super) connected: bool,
    pub(super) jobs: BTreeMap<String, PublishedJob>,
}

#[derive(Debug, Clone)]
pub(super) struct PublishedJob {
    pub(super) status: Arc<JobStatus>,
    pub(super) details: Arc<JobDetails>,
}

impl Published {
    pub(super) fn to_catalogue(&self) -> Catalogue {
        let jobs = self
            .jobs
            .iter()
            .map(|(name, job)| (name.clone(), Arc::clone(&job.status)));
        Catalogue {
            connected: self.connected,
            jobs: jobs.collect(),
        }
    }
}

/// The parts of a job's status for which the frozen [`JobStatus`] has no room.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(super) struct JobDetails {
    /// They are not part of `spec`, where older clients reject unknown fields.
    #[serde(skip_serializing_if = "WorkerOptions::is_empty", skip_deserializing)]
    #[cfg_attr(test, schemars(with = "serde_json::Map<String, serde_json::Value>"))]
    worker_options: WorkerOptions,
    /// Never omitted: clients recognize a scheduler that reviews changes by this field.
    pub(super) migration: Option<MigrationStatus>,
    #[serde(flatten)]
    pub(super) diagnostics: Diagnostics,
    /// By the name of the finding. The texts have only names and sizes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) warnings: BTreeMap<String, String>,
    /// The highest memory need of a worker, as a fraction of its limit.
    #[serde(skip)]
    pub(super) memory_ratio: Option<f64>,
    /// The failures that the job has caused since it last published a snapshot.
    #[serde(skip)]
    pub(super) unresolved_failures: u32,
    #[serde(skip)]
    pub(super) per_worker: Vec<WorkerSummary>,
    #[serde(flatten)]
    pub(super) verdicts: Verdicts,
}

/// The findings for a worker that is close to its memory limit, and for a step that never emits.
pub(super) const MEMORY_FINDING: &str = "job-memory";
pub(super) const NO_OUTPUT_FINDING: &str = "job-no-output";
/// The finding for a step that drops most of its rows as late.
pub(super) const LATE_ROWS_FINDING: &str = "job-late-rows";
/// The finding for a store that other hosts may lack.
pub(super) const LOCAL_STATE_FINDING: &str = "job-local-state";
/// The warning for Flink's options in a stored script. It does not affect the job's health.
pub(super) const IGNORED_OPTIONS_WARNING: &str = "job-ignored-options";

impl JobDetails {
    pub(super) fn of(job: &Job) -> Self {
        let verdict = job.verdict();
        let mut changes = job.rollout().changes.clone();
        if verdict.is_pending() {
            changes.decide(&verdict);
        }

        let is_endless = !job.has_ended() && job.record().desired_state() != DesiredState::Drain;
        let no_output = job.facts().blocking_step.as_ref().filter(|_| is_endless);
        let no_output = no_output.map(|step| format!("{step}. {}", script::DRAIN_REMEDY));
        let local_state = job
            .rollout()
            .state_host
            .as_ref()
            .filter(|_| !job.has_ended())
            .and_then(StateHost::warning);
        let warnings = [
            (MEMORY_FINDING, job.memory_warning()),
            (LATE_ROWS_FINDING, job.late_rows_warning()),
            (NO_OUTPUT_FINDING, no_output),
            (IGNORED_OPTIONS_WARNING, job.facts().ignored_options.clone()),
            (LOCAL_STATE_FINDING, local_state),
        ]
        .into_iter();
        Self {
            worker_options: job.options().clone(),
            migration: job.migration(),
            diagnostics: job.diagnostics(),
            warnings: warnings
                .filter_map(|(finding, text)| Some((finding.to_owned(), text?)))
                .collect(),
            memory_ratio: job.memory_ratio(),
            unresolved_failures: job.unresolved_failures(),
            per_worker: job.per_worker.clone(),
            verdicts: Verdicts {
                verdict: Some(verdict),
                changes,
            },
        }
    }
}

impl JobStatus {
    pub(super) fn of(job: &Job, now: Millis) -> Self {
        let record = job.record();
        let attempt = record.attempt.clone().map(|attempt| Attempt {
            token: String::new(),
            ..attempt
        });
        let resources = job.options().resources(record.spec());
        let waits_for = match job.placement_need(now) {
            _ if job.is_held => Some("a decision after a restore; see `proffer status`".to_owned()),
            PlacementNeed::Nothing if job.phase() == JobPhase::Waiting => Some("its restart backoff".to_owned()),
            PlacementNeed::Nothing | PlacementNeed::These(_) => None,
            PlacementNeed::Places { least: minimum, .. } => Some(describe_capacity(minimum, "workers", &resources)),
            PlacementNeed::More { missing, .. } => Some(describe_capacity(missing, "more workers", &resources)),
        };
        Self {
            versions: record.versions.clone(),
            phase: job.phase(),
            workers_wanted: record.workers,
            ends: record.desired_state() != DesiredState::Run,
            shortfall: waits_for.as_ref().and(job.shortfall.clone()),
            trouble: job.problem().map(str::to_owned),
            waits_for,
            attempt,
            restarts: record.restarts,
            last_failure: record.last_failure.clone(),
            failure_summary: record.failure_summary.clone(),
            last_gap_ms: record.last_gap_ms,
            outcome: record.outcome.clone(),
            ended_ms: record.ended_ms,
            committed: job.commit_entry().epoch,
            savepoints: job.commit_entry().savepoints.clone(),
            report: job.status().cloned(),
        }
    }

    /// The job's name.
    pub fn name(&self) -> &str {
        &self.versions.spec.name
    }

    /// The current number of workers.
    pub fn workers(&self) -> usize {
        let attempt = self.attempt.as_ref().filter(|attempt| !attempt.over);
        attempt.map_or(0, |attempt| attempt.workers.len())
    }
}

fn describe_capacity(count: usize, noun: &str, resources: &TaskResources) -> String {
    let others = resources.scalars().filter(|(name, _)| !matches!(*name, "cpus" | "mem"));
    let others = others.map(|(name, amount)| match name {
        "disk" => format!(", {amount} MiB of disk"),
        _ => format!(", {amount} {name}"),
    });
    let (cpus, others, mem) = (resources.cpus, others.collect::<String>(), resources.mem);
    format!("capacity for {count} {noun} with {cpus} cpus{others} and {mem} MiB each")
}
