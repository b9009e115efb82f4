//! Cleanup tasks, which end the Kafka transactions that killed workers left open. A job needs one if its workers are
//! not restarted: it was cancelled, it failed, or its stop timed out.
//!
//! A cleanup also publishes or deletes staged S3 objects.
//!
//! An open Kafka transaction blocks all `read_committed` consumers of its partitions. Only a task of the job has the
//! credentials to end the transaction. A cleanup takes the next number in the job's sequence of *attempts*
//! (executions), which keeps the old workers from committing another snapshot. After that, the cleanup needs nothing
//! from the masters and is idempotent, so the job may be restarted or removed while it runs.
//!
//! Pending cleanups are not persisted. A new scheduler repeats the cleanups for jobs that ended within
//! [`CLEANUP_TIMEOUT`].

use proffer_sdk::proto::v1::{TaskId, TaskStatus};
use proffer_sdk::{Context, Gang};

use super::event_loop::{Message, Streaming};
use super::failures::Fault;
use super::job::TaskEvent;
use super::placement::{WorkerRequest, on_host};
use super::record::{Millis, Outcome, Record};
use super::releases::Release;
use super::spec::JobSpec;
use super::store::is_stored;
use super::stored_job::StoredJob;
use super::worker_options::WorkerOptions;
use super::{script, task_updates, worker};
use crate::assignment::{Assignment, CLEANUP_TIMEOUT, CommitEntry, Program};

const TIMEOUT_MS: Millis = CLEANUP_TIMEOUT.as_millis() as Millis;
/// How long a cleanup waits for the job's workers to terminate, because running workers may open new transactions.
const WORKERS_TIMEOUT_MS: Millis = 5_000;
/// The time after which a cleanup accepts an agent that is unresponsive or due for maintenance.
const LAST_RESORT_MS: Millis = 10_000;
const RETRY_MS: Millis = 1_000;

#[derive(Debug)]
pub(super) struct Cleanup {
    pub(super) spec: JobSpec,
    options: WorkerOptions,
    assignment: Assignment,
    former_scripts: Vec<Program>,
    /// The tasks of the job's last attempt.
    workers: Vec<TaskId>,
    since: Millis,
    /// The release of the job's last workers, whose snapshot the cleanup reads.
    release: Option<Release>,
    not_before: Millis,
    task: Option<TaskId>,
}

/// Returns true if a job has ended, and its transactions could still be open.
pub(super) fn may_be_needed(record: &Record, now: Millis) -> bool {
    let is_recent = record
        .ended_ms
        .is_some_and(|ended| now.saturating_sub(ended) < TIMEOUT_MS);
    let has_run = record.attempt.is_some() && record.outcome != Some(Outcome::Finished);
    is_recent && has_run
}

impl Streaming {
    /// Schedules the cleanup of a job, if it has ended and needs one.
    pub(super) async fn schedule_cleanup(&mut self, name: &str) {
        let now = self.now();
        let Some(job) = self
            .jobs
            .get(name)
            .filter(|job| !job.is_held && may_be_needed(job.record(), now))
        else {
            return;
        };
        let StoredJob { record, lineage, .. } = job.stored();
        let program = script::program(&record.versions);
        let may_stage_output = record.spec().sql.is_none() || job.facts().needs_cleanup;
        let former_scripts = |entry: &CommitEntry| lineage.scripts_to_clean_up(entry, &program);
        if !may_stage_output && former_scripts(job.commit_entry()).is_empty() {
            return;
        }
        let mut options = job.options().clone();
        options.constraints.extend(job.required_host(now).map(on_host));
        let last = record.attempt.as_ref().map_or(0, |attempt| attempt.number);
        let next = |commit_entry: &CommitEntry| {
            // The scheduler cannot see whether a Rust program uses transactions. A program that has never committed a
            // snapshot is assumed to be broken, and gets no cleanup.
            let may_have_transactions = record.spec().sql.is_some() || commit_entry.manifest.is_some();
            (commit_entry.ended.is_none() && may_have_transactions).then(|| CommitEntry {
                attempt: commit_entry.attempt.max(last).saturating_add(1),
                ..commit_entry.clone()
            })
        };
        let (commit_entry, version) = match self
            .store
            .fence_older_attempts(name, self.commit_entries.get(name).cloned(), next)
            .await
        {
            Ok(Ok(entry)) => entry,
            Ok(Err(_)) => return,
            Err(error) => {
                is_stored(Err(error), "failed to schedule the cleanup of a job");
                return;
            }
        };
        self.commit_entries
            .insert(name.to_owned(), (commit_entry.clone(), version));
        let workers = record.attempt.iter().flat_map(|attempt| &attempt.workers);
        self.cleanups.push(Cleanup {
            former_scripts: former_scripts(&commit_entry),
            assignment: self.assignment(&record, None, commit_entry, version),
            workers: workers.map(|worker| worker.task_id.as_str().into()).collect(),
            spec: record.versions.spec,
            options,
            since: now,
            release: self
                .jobs
                .get(name)
                .and_then(|job| Some(job.rollout().releases.last()?.release)),
            not_before: now,
            task: None,
        });
    }

    /// Launches the cleanups that fit on the offers that the scheduler holds. Returns the requests of the others.
    pub(super) fn place_cleanups(&mut self, context: &mut Context<Message>) -> Vec<WorkerRequest> {
        let (now, mut unplaced) = (self.now(), Vec::new());
        for mut cleanup in std::mem::take(&mut self.cleanups) {
            if now.saturating_sub(cleanup.since) >= TIMEOUT_MS {
                if let Some(task) = &cleanup.task {
                    worker::kill_now(context, task);
                }
                report_failure(context, &cleanup, "timed out");
                continue;
            }
            let workers_are_running = cleanup.workers.iter().any(|task| context.tasks().get(task).is_some());
            let is_due =
                now >= cleanup.not_before && (!workers_are_running || now >= cleanup.since + WORKERS_TIMEOUT_MS);
            if cleanup.task.is_none() && is_due {
                let request = self.cleanup_request(&cleanup, now);
                cleanup.task = self.launch_cleanup(context, &cleanup, &request);
                unplaced.extend(cleanup.task.is_none().then_some(request));
            }
            self.cleanups.push(cleanup);
        }
        unplaced
    }

    fn cleanup_request(&self, cleanup: &Cleanup, now: Millis) -> WorkerRequest {
        let Cleanup { spec, options, .. } = cleanup;
        WorkerRequest {
            id: format!("{}.cleanup.{}-{}", spec.name, cleanup.assignment.attempt, cleanup.since),
            role: spec.role_or(&self.config.role).to_owned(),
            shape: worker::shape(spec, options, &self.config.role),
            constraints: options.constraints.clone(),
            workload: None,
            least: 1,
            most: 1,
            kept: None,
            avoided: Vec::new(),
            incompatible: self.releases.agents_outside(&self.releases.readers(cleanup.release)),
            accepts_last_resort: now >= cleanup.since + LAST_RESORT_MS,
        }
    }

    fn launch_cleanup(
        &mut self,
        context: &mut Context<Message>,
        cleanup: &Cleanup,
        request: &WorkerRequest,
    ) -> Option<TaskId> {
        let Cleanup { spec, assignment, .. } = cleanup;
        let (placements, offers) = self.try_place(request)?;
        let unique = &uuid::Uuid::new_v4().simple().to_string()[..8];
        let id = format!("{}.cleanup.{}-{unique}", spec.name, assignment.attempt);
        let task = worker::task(spec, &cleanup.options, &self.config, assignment, &id);
        let task = task.for_request(&*request.id).at(&placements[0]);
        let mut task = worker::with_former_scripts(task, &cleanup.former_scripts);
        task.name = format!("{}.cleanup", spec.name);
        tracing::info!(job = spec.name, task_id = id, "launching cleanup task");
        context.launch_gang(offers, Gang::new(&*id).role(&*request.role).info(task));
        Some(id.as_str().into())
    }

    /// Handles the update of a cleanup task. Returns false for other tasks.
    pub(super) fn update_cleanup(&mut self, context: &mut Context<Message>, status: &TaskStatus) -> bool {
        let owns_task = |cleanup: &Cleanup| cleanup.task.as_ref() == Some(&status.task_id);
        let Some(index) = self.cleanups.iter().position(owns_task) else {
            return false;
        };
        match task_updates::to_event(status) {
            None | Some(TaskEvent::Running) => {}
            Some(TaskEvent::Done) => drop(self.cleanups.remove(index)),
            Some(TaskEvent::Lost(failure)) if matches!(failure.fault, Fault::Own | Fault::PERMANENT) => {
                let why = format!("task {} failed", status.task_id.value);
                report_failure(context, &self.cleanups.remove(index), &why);
            }
            Some(TaskEvent::Lost(_) | TaskEvent::NOT_LAUNCHED) => {
                let not_before = self.now() + RETRY_MS;
                let cleanup = &mut self.cleanups[index];
                (cleanup.task, cleanup.not_before) = (None, not_before);
            }
        }
        true
    }
}

fn report_failure(context: &mut Context<Message>, cleanup: &Cleanup, why: &str) {
    let job = &cleanup.spec.name;
    tracing::warn!(
        job,
        why,
        "cleanup failed: Kafka transactions may stay open until they time out, and staged S3 objects may remain"
    );
    context.report("job-cleanup-failed", job, why);
}
