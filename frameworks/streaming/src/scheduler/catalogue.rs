//! What runs where, as others see it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::job::{Job, JobPhase, Need};
use super::record::{Attempt, Millis, Outcome, Versions, Wish};
use super::shortfall::Shortfall;
use crate::assignment::Savepoint;
use crate::report::Status;

/// All jobs by their names.
#[derive(Debug, Clone, Default)]
pub struct Catalogue {
    /// Whether the scheduler is subscribed.
    pub connected: bool,
    /// The jobs.
    pub jobs: BTreeMap<String, Arc<JobStatus>>,
}

/// A job as its scheduler sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobStatus {
    /// What is wanted: the specification, its version, and former ones.
    #[serde(flatten)]
    pub versions: Versions,
    /// Where it is in its life.
    pub phase: JobPhase,
    /// How many workers it should have now.
    pub workers_wanted: usize,
    /// Whether it is to end though its input may go on.
    pub ends: bool,
    /// What it waits for, where it does.
    pub waits_for: Option<String>,
    /// What stands in the way of that.
    #[serde(default)]
    pub shortfall: Option<String>,
    /// What hinders the scheduler from looking after it.
    #[serde(default)]
    pub trouble: Option<String>,
    /// The newest attempt, without its token.
    pub attempt: Option<Attempt>,
    /// How often it was started again because something failed.
    pub restarts: u64,
    /// Why the last attempt failed, if one did.
    pub last_failure: Option<String>,
    /// The part of it that callers without `read` may see.
    #[serde(default)]
    pub failure_summary: Option<String>,
    /// For how long it did not run when it was last interrupted.
    pub last_gap_ms: Option<u64>,
    /// How it ended, if it did.
    pub outcome: Option<Outcome>,
    /// When it ended.
    pub ended_ms: Option<Millis>,
    /// The newest epoch whose snapshot counts; 0 before the first.
    pub committed: u64,
    /// Snapshots that are kept.
    pub savepoints: Vec<Savepoint>,
    /// How its workers do, as worker 0 tells it.
    pub report: Option<Status>,
}

impl JobStatus {
    pub(super) fn of(job: &Job, now: Millis, shortfall: Option<&Shortfall>) -> Self {
        let record = job.record();
        let attempt = record.attempt.clone().map(|attempt| Attempt {
            token: String::new(),
            ..attempt
        });
        let spec = record.spec();
        let waits_for = match job.need(now) {
            Need::Nothing if job.phase() == JobPhase::Waiting => Some("its next try".to_owned()),
            Need::Nothing | Need::These(_) => None,
            Need::Places { least, .. } => Some((least, "workers")).map(|wanted| room(wanted, spec.cpus, spec.mem)),
            Need::More { missing, .. } => Some(room((missing, "more workers"), spec.cpus, spec.mem)),
        };
        Self {
            versions: record.versions.clone(),
            phase: job.phase(),
            workers_wanted: record.workers,
            ends: record.wish != Wish::Run,
            shortfall: waits_for
                .as_ref()
                .and(shortfall)
                .and_then(Shortfall::text)
                .map(str::to_owned),
            trouble: job.trouble().map(str::to_owned),
            waits_for,
            attempt,
            restarts: record.restarts,
            last_failure: record.last_failure.clone(),
            failure_summary: record.failure_summary.clone(),
            last_gap_ms: record.last_gap_ms,
            outcome: record.outcome.clone(),
            ended_ms: record.ended_ms,
            committed: job.current().epoch,
            savepoints: job.current().savepoints.clone(),
            report: job.status().cloned(),
        }
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.versions.spec.name
    }

    /// How many workers it has.
    pub fn workers(&self) -> usize {
        let attempt = self.attempt.as_ref().filter(|attempt| !attempt.over);
        attempt.map_or(0, |attempt| attempt.workers.len())
    }
}

fn room((count, what): (usize, &str), cpus: f64, mem: f64) -> String {
    format!("room for {count} {what} of {cpus} cpus and {mem} MiB each")
}
