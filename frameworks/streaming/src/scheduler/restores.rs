//! The comparison of the jobs with the agents' tasks after a restore of the masters.
//!
//! Workers that started after the backup cannot commit, because the masters do not know their attempt. A job that is
//! otherwise unchanged restarts from the latest commit in its store. One that was created, changed or stopped is held,
//! so that no older script runs on its state.
//!
//! A user's decision selects only the script and the settings. The job always continues from its latest state, because
//! its sinks have that state's output. So the record adopts the id and the store of the latest workers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use proffer_sdk::Context;
use proffer_sdk::internal::RequestError;
use proffer_sdk::operator::TaskRecord;
use proffer_sdk::proto::internal::restore::launch_of;
use proffer_sdk::proto::v1::TaskState;
use proffer_sdk::restore::Restore;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::JobDefinition;
use super::draft::Draft;
use super::event_loop::{Message, Streaming};
use super::job::Job;
use super::launching::attempt_of_task;
use super::lineage::Migration;
use super::record::{Attempt, Outcome, Record};
use super::request::{Action, Request};
use super::state_host::{Sharing, StateHost};
use super::store::{StoreError, read_commit_entry};
use super::stored_job::StoredJob;
use crate::assignment::{CommitEntry, Ended};

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LaunchLabel {
    /// The job's id, which names its snapshots.
    id: String,
    checksum: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    state_host: Option<StateHost>,
    settings: Settings,
}

/// The settings of a job as JSON, by name. They exclude its program, and the values of its variables.
type Settings = BTreeMap<String, String>;

impl LaunchLabel {
    pub(super) fn new(id: &str, job: &StoredJob) -> Self {
        Self {
            id: id.to_owned(),
            checksum: job.checksum(),
            state_host: job.rollout.state_host.clone(),
            settings: settings_of(job),
        }
    }

    /// The snapshot store in the job's specification.
    fn store(&self) -> Option<String> {
        serde_json::from_str(self.settings.get("store")?).ok()
    }

    /// The state host for a job whose latest snapshot the masters do not know. On a host without the store, such a job
    /// would start empty.
    fn untestable_state_host(&self) -> Option<StateHost> {
        let mut state = self.state_host.clone()?;
        if state.sharing == Sharing::Unknown {
            state.sharing = Sharing::Untestable;
        }
        Some(state)
    }
}

/// The latest attempt of a job, as the agents report it.
struct Reported {
    attempt: u64,
    role: String,
    started_at: Option<SystemTime>,
    /// `None` for the workers of an older scheduler.
    label: Option<LaunchLabel>,
    /// True if all its workers had finished or were killed before the restore.
    was_stopped: bool,
}

impl Streaming {
    /// # Errors
    /// A job's record still names outdated state, so this scheduler must not go on.
    pub(super) async fn compare_with_agents(&mut self, restore: &mut Restore) -> Result<(), StoreError> {
        let reported = latest_attempts(restore);
        for (name, latest) in &reported {
            if let Some(reason) = self.difference(name, latest) {
                restore.hold(name, &latest.role, reason);
            }
        }
        for (name, job) in self
            .jobs
            .iter()
            .filter(|(name, job)| !job.has_ended() && !reported.contains_key(*name))
        {
            let mut workers = job.record().attempt.iter().flat_map(|attempt| &attempt.workers);
            if workers.any(|worker| restore.is_missing(&worker.agent_id)) {
                let risk = format!(
                    "It may have been updated there. {} The backup starts its own version.",
                    submit(name)
                );
                restore.hold_for_missing_agents(name, self.role_of(job.record()), &risk);
            }
        }

        for (name, job) in self.jobs.iter().filter(|(_, job)| !job.has_ended()) {
            restore.hold_for_secrets(name, self.role_of(job.record()), job.record().spec().secrets());
        }

        let mut changed = Vec::new();
        for (name, latest) in reported.iter().filter(|(name, _)| !restore.is_resolved(name)) {
            if self.adopt_state(name, latest).await? {
                changed.push(name.clone());
            }
        }
        for (name, job) in &mut self.jobs {
            if job.is_held != restore.is_held(name) {
                job.is_held = !job.is_held;
                changed.push(name.clone());
            }
        }
        changed.iter().for_each(|name| self.publish(name));
        Ok(())
    }

    /// Points a job's record at the state of its latest workers, if it names other state, or another definition may have
    /// written that state. Returns true if it did.
    async fn adopt_state(&mut self, name: &str, latest: &Reported) -> Result<bool, StoreError> {
        let Some((job, label)) = self.jobs.get(name).zip(latest.label.as_ref()) else {
            return Ok(false);
        };
        let record = job.record();
        let has_other_id = label.id != self.store.id(name);
        let has_finished = record.outcome == Some(Outcome::Finished);
        let is_outdated = if has_other_id {
            // If the backup's job has not started yet, the latest workers are those of its predecessor.
            let accepted_at = SystemTime::UNIX_EPOCH + Duration::from_millis(record.versions.at_ms);
            latest.started_at.is_none_or(|started_at| started_at > accepted_at)
        } else {
            // Workers that resume the latest snapshot find it in their store, whichever one the backup names.
            let resumes_latest = !has_finished && record.begin.is_none() && label.store() == record.spec().store;
            let is_unchanged = label.checksum == job.stored().checksum();
            !(resumes_latest && is_unchanged) && record.last_attempt() < latest.attempt
        };
        // A team must not get another's state by taking its job's name.
        if !is_outdated || latest.role != self.role_of(record) {
            return Ok(false);
        }

        let (mut stored, facts) = (job.stored(), job.facts().clone());
        if has_other_id {
            stored = without_history(stored);
        } else {
            self.forget_finished_run(name).await?;
        }
        if has_finished {
            // A finished job could only start again without state. If the later run has finished too, its next workers
            // find that in the store.
            stored.record.outcome = Some(Outcome::Stopped);
        }
        stored.record.versions.spec.store = label.store();
        stored.record.begin = None;
        stored.record.attempt = Some(Attempt {
            number: latest.attempt,
            program_version: stored.record.versions.program_version,
            token: String::new(),
            at_ms: self.now(),
            workers: Vec::new(),
            over: true,
        });
        stored.lineage.record_lost(latest.attempt, label.checksum);
        stored.recognize_lost_script();
        stored.rollout.trial = None;
        stored.rollout.state_host = label.untestable_state_host();
        self.store.create_as(&stored, label.id.clone()).await?;
        self.commit_entries.remove(name);
        self.monitors.remove(name);
        let job = Job::from_stored(stored, facts, Vec::new(), self.now());
        self.jobs.insert(name.to_owned(), job);
        Ok(true)
    }

    /// Removes the last snapshot of a finished run from a job's commit entry, because no attempt starts from it.
    async fn forget_finished_run(&self, name: &str) -> Result<(), StoreError> {
        let without_snapshot = |entry: &CommitEntry| {
            (entry.ended == Some(Ended::Finished)).then(|| CommitEntry {
                attempt: entry.attempt,
                savepoints: entry.savepoints.clone(),
                ..CommitEntry::default()
            })
        };
        let entry = read_commit_entry(self.store.state(), self.store.id(name)).await?;
        let written = self.store.fence_older_attempts(name, Some(entry), without_snapshot);
        written.await.map(drop)
    }

    fn difference(&self, name: &str, latest: &Reported) -> Option<String> {
        let submit = submit(name);
        let Some(job) = self.jobs.get(name) else {
            return (!latest.was_stopped)
                .then(|| format!("The job was created after the backup. {submit} The backup gives up its state."));
        };
        let stored = job.stored();
        let has_other_id = latest
            .label
            .as_ref()
            .is_some_and(|label| label.id != self.store.id(name));
        let is_later = has_other_id || latest.attempt > stored.record.last_attempt() || has_adopted_state(&stored);
        let has_other_spec = latest
            .label
            .as_ref()
            .is_none_or(|label| label.checksum != stored.checksum());
        let is_running_in_backup = latest.attempt == stored.record.last_attempt() && job.attempt().is_some();

        if latest.was_stopped && !job.has_ended() && (is_later || is_running_in_backup) {
            return Some(format!(
                "The job has finished since the backup, or a user or a drain has stopped it. To leave it so, run \
                 `proffer stream stop {name}`. The backup resumes it."
            ));
        }
        let is_changed = has_other_id || is_later && (has_other_spec || job.has_ended());
        (is_changed && !latest.was_stopped)
            .then(|| format!("The job was changed after the backup. {submit} The backup returns to its own version."))
    }

    /// Refuses a change that would start the backup's version of a held job. Otherwise lets the change continue from the
    /// job's latest state, and returns the id of that state if the backup lacks it.
    pub(super) fn continue_held_job(
        &self,
        context: &mut Context<Message>,
        request: &Request,
        Draft { job, response, .. }: &mut Draft,
    ) -> Result<Option<String>, RequestError> {
        let name = &request.name;
        let restore = context
            .restore()
            .filter(|restore| restore.is_held(name) && request.action.starts_workers());
        let Some(Reported {
            attempt,
            role,
            label: Some(label),
            ..
        }) = restore.and_then(|restore| latest_attempts(restore).remove(name))
        else {
            return Ok(None);
        };

        let checksum = job.checksum();
        let is_from_backup = self
            .jobs
            .get(name)
            .is_some_and(|stored| stored.stored().checksum() == checksum);
        let is_new_file = matches!(request.action, Action::Run(_) | Action::Update(_)) && !is_from_backup;
        // A team must not get another's state by taking its job's name.
        let is_owner = role == self.role_of(&job.record);
        if is_owner {
            require_settings(name, &settings_of(job), &label.settings)?;
        }
        if !is_owner || checksum != label.checksum && !is_new_file {
            return Err(RequestError::conflict(format!(
                "`{name}` is held after a restore, and this is not its latest version; submit its current file, or accept \
                 the backup as `proffer status` describes"
            )));
        }

        // A rollback would return to the backup's version.
        job.rollout.trial.iter_mut().for_each(|trial| trial.fallback = None);
        let has_id = label.id == self.store.id(name) && self.jobs.contains_key(name);
        if !has_id && checksum != label.checksum && job.record.spec().sql.is_some() {
            // The change was reviewed as that of a new job, which has no state to lose.
            response
                .review
                .require_consent_for_lost_script(name, request.allow_state_loss);
            job.lineage.set_migration(Some(Migration {
                after_attempt: attempt,
                allow_state_loss: request.allow_state_loss,
                ..Migration::default()
            }));
        }
        job.rollout.state_host = match has_id && !has_adopted_state(job) {
            true => label.state_host,
            false => label.untestable_state_host(),
        };
        Ok((!has_id).then_some(label.id))
    }
}

/// Keeps a job's specification and desired state. Drops its earlier versions, its log of changes, and all that
/// describes its snapshots.
fn without_history(StoredJob { record, options, .. }: StoredJob) -> StoredJob {
    let versions = record.versions;
    let record = Record {
        wish: record.wish,
        outcome: record.outcome,
        ended_ms: record.ended_ms,
        ..Record::new(versions.spec, versions.version, versions.at_ms)
    };
    StoredJob {
        options,
        ..record.into()
    }
}

/// Returns true if a job's last attempt is known only from the agents. Its record then lists no workers.
fn has_adopted_state(job: &StoredJob) -> bool {
    let attempt = job.record.attempt.as_ref();
    attempt.is_some_and(|attempt| attempt.workers.is_empty())
}

/// Records that a user's change has made a job's record valid.
pub(super) fn resolve(context: &mut Context<Message>, request: &Request) {
    if let Some(restore) = context
        .restore()
        .filter(|_| !matches!(request.action, Action::Autoscale(_)))
    {
        restore.resolve(&request.name);
    }
}

fn submit(name: &str) -> String {
    format!(
        "To continue from its latest state, submit its current file and flags with `proffer stream update FILE --name {name}`."
    )
}

fn settings_of(job: &StoredJob) -> Settings {
    let spec = job.record.spec();
    let mut fields = json!(JobDefinition {
        spec: spec.clone(),
        options: job.options.clone(),
    });
    fields["env"] = json!(Vec::from_iter(spec.env.keys()));
    let fields = fields.as_object().into_iter().flatten();
    fields
        .filter(|(field, _)| !["name", "sql", "program", "artifacts"].contains(&field.as_str()))
        .map(|(field, value)| (field.clone(), value.to_string()))
        .collect()
}

/// Refuses a change of a held job that omits or changes a flag. Its failure could not be rolled back.
fn require_settings(name: &str, submitted: &Settings, latest: &Settings) -> Result<(), RequestError> {
    let mut fields = BTreeSet::from_iter(submitted.keys().chain(latest.keys()));
    fields.retain(|field| submitted.get(*field) != latest.get(*field));
    if fields.is_empty() {
        return Ok(());
    }
    let describe = |field: &String| match latest.get(field) {
        Some(value) => format!("{field} {value}"),
        None => format!("no {field}"),
    };
    Err(RequestError::conflict(format!(
        "`{name}` is held after a restore, and its latest version had {}; submit its current file with these settings",
        Vec::from_iter(fields.into_iter().map(describe)).join(", ")
    )))
}

/// Returns the latest attempt of each job that had workers after the backup, by name.
fn latest_attempts(restore: &Restore) -> BTreeMap<String, Reported> {
    let mut workers: BTreeMap<&str, Vec<&TaskRecord>> = BTreeMap::new();
    for record in restore
        .tasks()
        .filter(|record| !record.ended_before(restore.backup_time()))
    {
        if let Some((name, rest)) = record.task.task_id.value.split_once('.')
            && !rest.starts_with("cleanup.")
        {
            workers.entry(name).or_default().push(record);
        }
    }

    let attempt = |record: &TaskRecord| attempt_of_task(&record.task.task_id.value);
    let was_stopped = |record: &TaskRecord| {
        matches!(record.task.state(), TaskState::TaskFinished | TaskState::TaskKilled)
            && record.ended_before(restore.time())
    };
    let latest = workers.into_iter().filter_map(|(name, records)| {
        let last = records
            .iter()
            .max_by_key(|record| (record.is_live(), record.started_at))?;
        let mut peers = records.iter().filter(|record| attempt(record) == attempt(last));
        let reported = Reported {
            attempt: attempt(last)?,
            role: last.role.clone()?,
            started_at: last.started_at,
            label: launch_of(&last.task),
            was_stopped: peers.all(|record| was_stopped(record)),
        };
        Some((name.to_owned(), reported))
    });
    latest.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_label_and_its_state_host_open_whole() {
        let text = r#"{"id":"clicks.0f","checksum":7,"state_host":{"store":"/srv/streams","host":"n1","sharing":"local"},"settings":{"workers":"2"}}"#;
        let label: LaunchLabel = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&label).unwrap(), text);
    }
}
