//! The comparison of the queue with the agents' tasks after a restore of the masters.
//!
//! A run that the backup has adopts the attempts that started later, with their results. A *lost* run is one that the
//! backup lacks. Its number is never used again. If it had not finished, it is held until the same job is submitted
//! again, and then continues. A hold is named `TEAM/JOB.RUN`, or `TEAM/JOB` for a schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proffer_proto::internal::restore::{checksum, label_launch, launch_of};
use proffer_proto::roles;
use proffer_proto::v1::{TaskInfo, TaskState, TaskStatus};
use proffer_sdk::operator::TaskRecord;
use proffer_sdk::outcome::{Interruption, Outcome};
use proffer_sdk::restore::Restore;
use proffer_units::unix_time;
use serde::{Deserialize, Serialize};

use super::{Key, Queue, RunKey};
use crate::Millis;
use crate::cause::{self, Cause};
use crate::indices::chunk_of;
use crate::job_id::JobId;
use crate::run::lost_retries::LostAttempt;
use crate::run::{Run, RunRecord};
use crate::spec::JobSpec;
use crate::task_id::AttemptId;

const LOST_RUN: &str = "The backup lacks this unfinished run. To continue it with its tasks, submit the same job again \
                        with `proffer job run FILE`. The backup kills its tasks.";
const LOST_RETRY: &str = "The run was retried after the backup, or its id was used again. Its newer tasks keep running, \
                          and their results are not recorded. The backup kills them.";
const RUNNING_RETRY: &str = "The run was retried after the backup. The hold ends when the retry's running tasks have \
                             finished, and their results are adopted. The backup kills them.";
const CHANGED_SCHEDULE: &str = "The schedule was created or changed after the backup. Submit its current file with \
                                `proffer job run FILE`. The backup undoes that change.";
const MAY_HAVE_RUN: &str = "Its `at_most_once` tasks may have run there, and with the backup they run again.";

/// The time after a restore for which the results of lost runs stay, even if their own lease ends earlier.
const LOST_RESULTS_LEASE: Duration = Duration::from_secs(86_400);

/// The run of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct LaunchLabel {
    submitted_ms: Millis,
    /// It distinguishes the retries of the run.
    key: RunKey,
    checksum: u32,
    tasks: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    scheduled_ms: Option<Millis>,
}

/// The result of the latest comparison.
#[derive(Debug, Default)]
pub(super) struct Restored {
    held: BTreeSet<String>,
    /// The name of the run of each reported task that is live, by task id.
    live_tasks: BTreeMap<String, String>,
    /// The number of each job's latest lost run that had not finished.
    lost_runs: BTreeMap<JobId, (u64, LaunchLabel)>,
    /// The lost runs that a user has submitted again.
    resumed: BTreeSet<RunKey>,
    /// The time between the backup and the restore.
    pub(super) lost_period: Range<Millis>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ReportedRun {
    job: JobId,
    number: u64,
    role: String,
    /// `None` for the tasks of an older scheduler.
    label: Option<LaunchLabel>,
}

/// The latest attempt of each task of a run, by step and index.
type Attempts<'a> = BTreeMap<(&'a str, u32), (AttemptId<'a>, &'a TaskRecord)>;

/// A retry that the backup lacks, of a run that it has.
#[derive(Debug)]
pub(crate) struct ReportedRetry {
    /// The key and the name of the stored run.
    key: RunKey,
    name: String,
    label: LaunchLabel,
    has_live_tasks: bool,
    ended_at: Option<SystemTime>,
    attempts: Vec<LostAttempt>,
}

/// The reports that the scheduler must apply after a comparison, in the order of the fields.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    /// The terminal statuses of active attempts.
    pub(crate) results: Vec<TaskStatus>,
    /// The same for attempts that were killed between the backup and the restore. A result may explain such a kill.
    pub(crate) lost_kills: Vec<TaskStatus>,
    /// A retry replaces the results before it.
    pub(crate) retries: Vec<ReportedRetry>,
}

/// The result of comparing a run or a schedule.
enum Comparison {
    Same,
    Differs(String),
}

impl Queue {
    pub(crate) fn label_launch(&self, key: RunKey, task: &mut TaskInfo) {
        let run = self.run(key);
        let label = LaunchLabel {
            submitted_ms: run.record.submitted_ms,
            key,
            checksum: run.checksum,
            tasks: run.spec.task_count(),
            scheduled_ms: run.record.scheduled_ms,
        };
        label_launch(task, &label);
    }

    pub(super) fn is_held(&self, run: &Run) -> bool {
        !self.restored.held.is_empty()
            && self
                .restored
                .held
                .contains(&run_name(&run.spec.job_id(), run.record.number))
    }

    pub(super) fn is_schedule_held(&self, job: &JobId) -> bool {
        self.restored.held.contains(&job.to_string())
    }

    /// The minimum lease for the results of a run that a restore has lost. It does not run out while runs are held.
    pub(super) fn lost_run_lease(&self, now: Millis, submitted_ms: Millis) -> Option<Duration> {
        let Restored { lost_period, held, .. } = &self.restored;
        let age_ms = if held.is_empty() {
            (now - lost_period.end).max(0)
        } else {
            0
        };
        let lease = LOST_RESULTS_LEASE.saturating_sub(Duration::from_millis(age_ms.unsigned_abs()));
        lost_period.contains(&submitted_ms).then_some(lease)
    }

    /// Returns true if an unknown task belongs to a held run.
    pub(crate) fn is_spared(&self, task_id: &str) -> bool {
        self.restored
            .live_tasks
            .get(task_id)
            .is_some_and(|run| self.restored.held.contains(run))
    }

    /// Returns the number of the held, lost run that a submission of this specification continues.
    pub(crate) fn lost_run_number(&self, spec: &JobSpec) -> Option<u64> {
        let job = spec.job_id();
        let (number, label) = *self.restored.lost_runs.get(&job)?;
        let is_held = self.restored.held.contains(&run_name(&job, number));
        (is_held && self.can_recreate(spec, number, label)).then_some(number)
    }

    /// Creates a held, lost run again if it had this specification. The next comparison adopts its attempts.
    pub(super) fn resume_lost_run(&mut self, spec: &Arc<JobSpec>, owner: Option<&str>) -> Option<RunKey> {
        let number = self.lost_run_number(spec)?;
        let (_, label) = self.restored.lost_runs[&spec.job_id()];
        let key = self.recreate_run(spec, owner, number, label)?;
        self.restored.resumed.insert(key);
        Some(key)
    }

    fn can_recreate(&self, spec: &JobSpec, number: u64, label: LaunchLabel) -> bool {
        let is_taken = self.runs.contains_key(&label.key) || self.key_of(&spec.job_id(), number).is_some();
        !is_taken && checksum(spec) == label.checksum
    }

    fn recreate_run(
        &mut self,
        spec: &Arc<JobSpec>,
        owner: Option<&str>,
        number: u64,
        label: LaunchLabel,
    ) -> Option<RunKey> {
        if !self.can_recreate(spec, number, label) {
            return None;
        }
        let record = RunRecord {
            number,
            submitted_by: owner.map(str::to_owned),
            submitted_ms: label.submitted_ms,
            scheduled_ms: label.scheduled_ms,
            ..RunRecord::default()
        };
        Some(self.create_run_as(label.key, spec.clone(), record))
    }

    /// Adopts the reported attempts, and holds what differs.
    pub(crate) fn adopt_reported(&mut self, now: Millis, restore: &mut Restore) -> Reports {
        let mut reports = Reports::default();
        // New keys must exceed the lost ones, including those that only a missing agent knows.
        self.last_key = self.last_key.max(millis(restore.time()).unsigned_abs());
        // The comparison of a later run or retry replaces that of an earlier one.
        let mut comparisons = BTreeMap::new();
        for (run, attempts) in reported_runs(restore) {
            let name = run_name(&run.job, run.number);
            let live = attempts.values().filter(|(_, record)| record.is_live());
            self.restored
                .live_tasks
                .extend(live.map(|(id, _)| (id.to_string(), name.clone())));
            self.keep_number(now, &run.job, run.number);
            self.last_key = self.last_key.max(run.label.map_or(0, |label| label.key));

            if let Some(comparison) = self.compare_schedule(restore, &run) {
                comparisons.insert(run.job.to_string(), (run.role.clone(), comparison));
            }
            if let Some(comparison) = self.compare_run(restore, &run, &attempts, &mut reports) {
                comparisons.insert(name, (run.role.clone(), comparison));
            }
            reports.retries.extend(self.reported_retry(&run, &attempts));
        }

        for (name, (role, comparison)) in comparisons {
            match comparison {
                Comparison::Differs(reason) => restore.hold(&name, &role, reason),
                Comparison::Same if restore.is_held(&name) => restore.resolve(&name),
                Comparison::Same => {}
            }
        }
        reports
            .retries
            .retain(|retry| !(retry.has_live_tasks && restore.is_held(&retry.name)));
        reports
    }

    /// Queues a task again without using a retry, because the request that killed it was lost in the restore. The hold on
    /// its run keeps it waiting for a decision. Does nothing if the task may not run again, or the run explains the kill.
    pub(crate) fn requeue_killed(&mut self, now: Millis, task_id: &str) {
        let Some((key, step, _)) = self.find_attempt(task_id) else {
            return;
        };
        if !self.run(key).spec.steps[step].at_most_once && self.undisturbed_attempt(task_id).is_some() {
            self.finish(now, task_id, Err(Cause::Preempted), "");
        }
    }

    fn is_lost_retry(&self, key: RunKey, label: LaunchLabel) -> bool {
        label.key > key && label.submitted_ms == self.run(key).record.submitted_ms
    }

    fn reported_retry(&self, run: &ReportedRun, attempts: &Attempts<'_>) -> Option<ReportedRetry> {
        let key = self.key_of(&run.job, run.number)?;
        let label = run.label.filter(|label| self.is_lost_retry(key, *label))?;
        let spec = &self.run(key).spec;
        let lost = attempts
            .values()
            .filter_map(|(id, record)| lost_attempt(spec, *id, record));
        Some(ReportedRetry {
            key,
            name: run_name(&run.job, run.number),
            label,
            has_live_tasks: attempts.values().any(|(_, record)| record.is_live()),
            ended_at: attempts.values().filter_map(|(_, record)| record.ended_at).max(),
            attempts: lost.collect(),
        })
    }

    pub(crate) fn adopt_retries(&mut self, now: Millis, retries: Vec<ReportedRetry>) {
        for retry in retries {
            let ended_ms = retry.ended_at.map_or(now, millis);
            self.adopt_retry(
                ended_ms,
                retry.key,
                retry.label.key,
                retry.label.checksum,
                retry.attempts,
            );
        }
    }

    pub(super) fn adopt_retry(
        &mut self,
        ended_ms: Millis,
        key: RunKey,
        retry: RunKey,
        checksum: u32,
        mut attempts: Vec<LostAttempt>,
    ) {
        let run = self.run(key);
        attempts.retain(|attempt| run.lacks_attempt(retry, attempt));
        if attempts.is_empty() {
            return;
        }
        tracing::warn!(
            job = run.id(),
            tasks = attempts.len(),
            "adopting a retry that the backup lacks"
        );
        let ended_ms = run.record.finished.map_or(ended_ms, |(_, time)| time.max(ended_ms));

        // The adoption can both empty and add chunks.
        self.mark_progress_dirty(key);
        self.run_mut(key).adopt_retry(retry, checksum, &attempts);
        self.mark_progress_dirty(key);
        self.finish_run_if_done(ended_ms, key);
    }

    fn mark_progress_dirty(&mut self, key: RunKey) {
        let run = &self.runs[&key];
        for (step, (progress, spec)) in run.steps.iter().zip(&run.spec.steps).enumerate() {
            let chunks = progress.stored_chunks(spec).into_iter();
            self.dirty.extend(chunks.map(|chunk| Key::Tasks(key, step, chunk)));
        }
        self.dirty.insert(Key::Run(key));
    }

    /// Holds the work with an outdated secret, and the `at_most_once` work that a missing agent may have done. Then
    /// applies all holds.
    pub(crate) fn update_holds(&mut self, restore: &mut Restore) {
        for (_, run) in self.unfinished() {
            let name = run_name(&run.spec.job_id(), run.record.number);
            restore.hold_for_secrets(&name, run.spec.role(), run.spec.secrets());
            let mut steps = run.spec.steps.iter().zip(&run.steps);
            if steps.any(|(spec, progress)| spec.at_most_once && progress.waiting() > 0) {
                restore.hold_for_missing_agents(&name, run.spec.role(), MAY_HAVE_RUN);
            }
        }
        for (job, schedule) in &self.schedules {
            restore.hold_for_secrets(&job.to_string(), schedule.spec.role(), schedule.spec.secrets());
            if schedule.is_due(millis(restore.time())) && schedule.spec.steps.iter().any(|step| step.at_most_once) {
                restore.hold_for_missing_agents(&job.to_string(), schedule.spec.role(), MAY_HAVE_RUN);
            }
        }
        self.restored.held = restore.held();
        self.restored.lost_period = millis(restore.backup_time())..millis(restore.time());
    }

    /// Moves a schedule past the time of one of its runs.
    fn compare_schedule(&mut self, restore: &Restore, run: &ReportedRun) -> Option<Comparison> {
        let label = run.label.filter(|label| was_submitted_since_backup(restore, label))?;
        let time = label.scheduled_ms?;
        let is_lost = self.key_of(&run.job, run.number).is_none();
        let Some(schedule) = self.schedules.get_mut(&run.job) else {
            return is_lost.then(|| Comparison::Differs(CHANGED_SCHEDULE.to_owned()));
        };
        if time > schedule.record.handled_ms {
            schedule.mark_handled_until(time);
            self.dirty.insert(Key::of_schedule(schedule));
        }

        if !is_lost || schedule.record.submitted_ms > label.submitted_ms || checksum(&*schedule.spec) == label.checksum
        {
            return Some(Comparison::Same);
        }
        Some(Comparison::Differs(CHANGED_SCHEDULE.to_owned()))
    }

    fn compare_run(
        &mut self,
        restore: &Restore,
        reported: &ReportedRun,
        attempts: &Attempts<'_>,
        reports: &mut Reports,
    ) -> Option<Comparison> {
        let is_live = attempts.values().any(|(_, record)| record.is_live());
        let killed_steps = steps_with(attempts, |record| is_lost_kill(restore, record));
        let preempted_steps = steps_with(attempts, was_preempted);
        let mut key = self.key_of(&reported.job, reported.number);
        if key.is_none() {
            // Without the specification, any step may be a gang whose members were killed with a preempted one.
            let was_cancelled = !killed_steps.is_subset(&preempted_steps);
            let has_tasks_left = |label: LaunchLabel| {
                was_submitted_since_backup(restore, &label)
                    && (!preempted_steps.is_empty() || (attempts.len() as u64) < label.tasks)
            };
            let is_unfinished = is_live || !was_cancelled && reported.label.is_some_and(has_tasks_left);
            if !is_unfinished && !restore.is_held(&run_name(&reported.job, reported.number)) {
                return None;
            }
            key = self.record_lost_run(reported);
        }
        let Some(key) = key else {
            return Some(Comparison::Differs(LOST_RUN.to_owned()));
        };

        if reported.label.is_some_and(|label| self.is_lost_retry(key, label)) {
            return Some(if is_live {
                Comparison::Differs(RUNNING_RETRY.to_owned())
            } else {
                Comparison::Same
            });
        }
        let submitted_ms = self.run(key).record.submitted_ms;
        if reported
            .label
            .is_some_and(|label| label.key != key || label.submitted_ms != submitted_ms)
        {
            return is_live.then(|| Comparison::Differs(LOST_RETRY.to_owned()));
        }
        if self.run(key).is_finished() {
            return Some(Comparison::Same);
        }
        for step in 0..self.run(key).steps.len() {
            self.adopt_attempts(key, step, attempts);
        }
        let ended = attempts
            .values()
            .filter(|(_, record)| record.task.state().is_terminal());
        for (_, record) in ended.filter(|(_, record)| self.is_active(&record.task.task_id.value)) {
            match is_lost_kill(restore, record) {
                true => reports.lost_kills.extend(last_status(record)),
                false => reports.results.extend(last_status(record)),
            }
        }

        let run = self.run(key);
        // The scheduler itself kills the rest of a gang that has lost a member.
        let mut steps = run.spec.steps.iter();
        let may_be_cancelled = steps.any(|step| {
            let name = step.name.as_str();
            killed_steps.contains(name) && !(step.gang.is_some() && preempted_steps.contains(name))
        });
        if may_be_cancelled && !run.record.is_cancelled && !self.restored.resumed.contains(&key) {
            return Some(Comparison::Differs(format!(
                "Tasks of the run were killed after the backup. If it was cancelled, run `proffer job cancel {}`. The \
                 backup continues it, and repeats those tasks unless they have `at_most_once`.",
                self.run_argument(run)
            )));
        }
        Some(Comparison::Same)
    }

    /// Remembers a lost run for a submission. Creates it at once if its schedule has its specification.
    fn record_lost_run(&mut self, run: &ReportedRun) -> Option<RunKey> {
        let label = run.label?;
        self.restored.lost_runs.insert(run.job.clone(), (run.number, label));
        let schedule = self.schedules.get(&run.job)?.clone();
        self.recreate_run(
            &schedule.spec,
            schedule.record.submitted_by.as_deref(),
            run.number,
            label,
        )
    }

    /// Makes the reported attempts of a step active, unless that would repeat a failure that is already counted.
    fn adopt_attempts(&mut self, key: RunKey, step: usize, attempts: &Attempts<'_>) {
        let run = self.run(key);
        let spec = &run.spec.steps[step];
        let progress = &run.steps[step];
        let adopted = attempts.values().filter(|(id, record)| {
            let is_known = progress
                .active
                .get(&id.index)
                .is_some_and(|active| active.suffix == id.suffix);
            let is_final = spec.at_most_once || record.is_live() || record.task.state() == TaskState::TaskFinished;
            id.step == spec.name
                && !is_known
                && progress.is_unfinished(id.index)
                && (is_final || progress.is_unstarted(id.index))
        });
        let adopted = Vec::from_iter(adopted);
        if spec.gang.is_some_and(|size| adopted.len() < size as usize) {
            return;
        }

        for (id, record) in adopted {
            let agent_id = record.task.agent_id.value.clone();
            self.run_mut(key).steps[step].activate(id.index, id.suffix.to_owned(), agent_id);
            self.dirty.insert(Key::Tasks(key, step, chunk_of(id.index)));
        }
    }
}

fn reported_runs(restore: &Restore) -> BTreeMap<ReportedRun, Attempts<'_>> {
    let has_started = |record: &&TaskRecord| !has_ended_by(record, Cause::Dropped);
    let mut records = Vec::from_iter(restore.tasks().filter(has_started));
    records.sort_by_key(|record| (record.is_live(), record.started_at));

    let mut runs: BTreeMap<ReportedRun, Attempts<'_>> = BTreeMap::new();
    for record in records {
        let Some(id) = AttemptId::parse(&record.task.task_id.value) else {
            continue;
        };
        let label = launch_of(&record.task);
        // Without a label, only the time shows that an attempt precedes a retry of its run.
        if label.is_none() && record.ended_before(restore.backup_time()) {
            continue;
        }
        let role = record.role.clone().unwrap_or_default();
        let run = ReportedRun {
            job: JobId::new(id.job, roles::team(&role)),
            number: id.run,
            role,
            label,
        };
        runs.entry(run).or_default().insert((id.step, id.index), (id, record));
    }
    runs
}

fn lost_attempt(spec: &JobSpec, id: AttemptId<'_>, record: &TaskRecord) -> Option<LostAttempt> {
    let outcome = match record.status().and_then(cause::outcome) {
        Some(outcome) => outcome,
        None if record.task.state() == TaskState::TaskFinished => Ok(()),
        None if record.task.state().is_terminal() => Err(Cause::Failed),
        None => Err(Cause::Cancelled),
    };
    Some(LostAttempt {
        step: spec.steps.iter().position(|step| step.name == id.step)?,
        index: id.index,
        suffix: id.suffix.to_owned(),
        agent_id: record.task.agent_id.value.clone(),
        outcome,
        manifest: record
            .status()
            .and_then(crate::outputs::manifest)
            .filter(|_| outcome.is_ok()),
    })
}

fn has_ended_by(record: &TaskRecord, cause: Cause) -> bool {
    record.status().and_then(cause::outcome) == Some(Err(cause))
}

/// The names of the steps that have such an attempt.
fn steps_with<'a>(attempts: &Attempts<'a>, matches: impl Fn(&TaskRecord) -> bool) -> BTreeSet<&'a str> {
    let matching = attempts.values().filter(|(_, record)| matches(record));
    matching.map(|(id, _)| id.step).collect()
}

/// Returns true if a preemption or a drain has ended an attempt, or is ending it.
fn was_preempted(record: &TaskRecord) -> bool {
    use Interruption::{Drain, Preemption};
    has_ended_by(record, Cause::Preempted)
        || matches!(record.kill_outcome(), Some(Outcome::Interrupted(Drain | Preemption)))
}

/// Returns true if an attempt was killed on request between the backup and the restore, or was still being killed.
fn is_lost_kill(restore: &Restore, record: &TaskRecord) -> bool {
    record.kill_outcome() == Some(Outcome::Killed)
        && (record.ended_before(restore.time()) || restore.was_being_killed(&record.task.task_id))
        && !record.ended_before(restore.backup_time())
}

/// The terminal status. The masters may know a task's final state before its update.
fn last_status(record: &TaskRecord) -> Option<TaskStatus> {
    let status = record.status().filter(|status| status.state().is_terminal())?;
    Some(TaskStatus {
        task_id: record.task.task_id.clone(),
        agent_id: Some(record.task.agent_id.clone()),
        ..status.clone()
    })
}

fn was_submitted_since_backup(restore: &Restore, label: &LaunchLabel) -> bool {
    (millis(restore.backup_time())..millis(restore.time())).contains(&label.submitted_ms)
}

fn run_name(job: &JobId, number: u64) -> String {
    format!("{job}.{number}")
}

fn millis(time: SystemTime) -> Millis {
    unix_time::milliseconds(unix_time::from_system_time(time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_label_opens_whole() {
        let text = r#"{"submitted_ms":2000,"key":4,"checksum":7,"tasks":10,"scheduled_ms":1000}"#;
        let label: LaunchLabel = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&label).unwrap(), text);
    }
}
