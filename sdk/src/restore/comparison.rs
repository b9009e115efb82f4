//! The comparison of a scheduler's restored state with the tasks of the agents.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use proffer_proto::internal::restore::{ACCEPTED_PREFIX, DIFFERENCE, MARK_ALIAS, Mark};
use proffer_proto::permissions::{covers, shell_word};
use proffer_proto::secrets::role_of;
use proffer_proto::v1::scheduler::Subject;
use proffer_proto::v1::scheduler::subject::Condition;
use proffer_proto::v1::{AgentId, FrameworkId, TaskId, TaskState, TaskStatus};
use proffer_units::unix_time;
use serde::{Deserialize, Serialize};

use super::lost_secrets::LostSecrets;
use crate::calls::CallError;
use crate::fenced_store::{FencedStore, StoreError};
use crate::operator::{MissingReason, OperatorClient, TaskQuery, TaskRecord};
use crate::outcome::Outcome;
use crate::state::{State, StateError};

const PROGRESS_KEY: &str = "sdk-restore/progress";

/// The allowance for the difference between the clocks of masters and agents.
const CLOCK_SKEW: Duration = Duration::from_secs(3600);

/// The most agents that a message names.
const LISTED_MAX: usize = 5;

/// A restore of the masters, which has returned the scheduler's stored state to the time of a backup.
///
/// [`Scheduler::restored`](crate::Scheduler::restored) compares that state with the agents' [tasks](Self::tasks), and
/// [holds](Self::hold) each workload on which they disagree. `proffer status` lists it until the scheduler
/// [resolves](Self::resolve) it, or an operator accepts the backup. Holds and decisions outlast the process.
#[derive(Debug)]
pub struct Restore {
    mark: Mark,
    /// The version of the mark. All later writes have higher ones.
    version: u64,
    progress: Progress,
    saved: Option<Progress>,
    /// The doubts before the current comparison; `None` in the first one.
    earlier_doubts: Option<BTreeMap<String, Hold>>,
    tasks: BTreeMap<TaskId, TaskRecord>,
    /// The ids of the agents that this process need not ask.
    surveyed: BTreeSet<String>,
    pub(crate) lost_secrets: LostSecrets,
    /// True if tasks or decisions were added since the last comparison.
    pub(crate) has_news: bool,
}

/// The stored part of a [`Restore`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Progress {
    restored_ms: i64,
    backup_ms: i64,
    /// True if a scheduler has outlived the restore, so that nothing was lost.
    is_repaired: bool,
    /// The ids of the agents whose tasks were compared.
    compared: BTreeSet<String>,
    /// The ids of the tasks for which [`Restore::was_being_killed`] is true.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    being_killed: BTreeSet<String>,
    differences: BTreeMap<String, Hold>,
    /// The workloads that wait for missing agents.
    doubts: BTreeMap<String, Hold>,
    /// The workloads that wait until a secret is stored again.
    secrets: BTreeMap<String, Hold>,
    resolved: BTreeSet<String>,
    /// The resolved workloads for which an operator has accepted the backup.
    accepted: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Hold {
    role: String,
    reason: String,
}

impl Progress {
    fn holds(&self) -> [&BTreeMap<String, Hold>; 3] {
        [&self.secrets, &self.differences, &self.doubts]
    }

    fn has_holds(&self) -> bool {
        self.holds().iter().any(|holds| !holds.is_empty())
    }
}

impl Restore {
    /// Reads the names of the workloads that the previous scheduler held. A scheduler needs them if it decides anything
    /// while it loads its state, which precedes the first comparison.
    ///
    /// # Errors
    /// No master responds in time.
    pub async fn stored_holds(store: &FencedStore) -> Result<BTreeSet<String>, StoreError> {
        let restore = Self::load(store.state()).await.map_err(|source| StoreError::State {
            action: "read",
            key: PROGRESS_KEY.to_owned(),
            source,
        })?;
        Ok(restore.map(|restore| restore.held()).unwrap_or_default())
    }

    /// The time of the backup.
    pub fn backup_time(&self) -> SystemTime {
        system_time(self.progress.backup_ms)
    }

    /// The time of the restore.
    pub fn time(&self) -> SystemTime {
        system_time(self.mark.restored_ms)
    }

    /// The framework's tasks between the backup and the restore, with their latest states. Because clocks differ, it
    /// also has those of an hour before and after.
    pub fn tasks(&self) -> impl Iterator<Item = &TaskRecord> {
        self.tasks.values()
    }

    /// Returns true if a task's kill was requested before the first comparison with its agent, but the task had not
    /// ended at the restore. As with a task that was killed earlier, the stored state may lack that request.
    pub fn was_being_killed(&self, task_id: &TaskId) -> bool {
        self.progress.being_killed.contains(&task_id.value)
    }

    /// Returns true if an agent of the backup has not reported its tasks since the restore.
    pub fn is_missing(&self, agent_id: &str) -> bool {
        self.mark.agents.contains_key(agent_id) && !self.progress.compared.contains(agent_id)
    }

    /// Holds a workload, unless it was resolved. `reason` has whole sentences: the difference, how to keep the newer
    /// state, and the effect of accepting the backup. Everyone who may list `role` sees it.
    pub fn hold(&mut self, name: &str, role: &str, reason: impl Into<String>) {
        if !self.progress.resolved.contains(name) {
            let hold = Hold {
                role: role.to_owned(),
                reason: reason.into(),
            };
            self.progress.differences.entry(name.to_owned()).or_insert(hold);
        }
    }

    /// Holds a workload while agents are [missing](Self::is_missing), because only they could show a difference. Such a
    /// hold begins in the first comparison, and lasts while every later one repeats this call.
    pub fn hold_for_missing_agents(&mut self, name: &str, role: &str, risk: &str) {
        let has_ended = self
            .earlier_doubts
            .as_ref()
            .is_some_and(|doubts| !doubts.contains_key(name));
        if has_ended || self.progress.resolved.contains(name) {
            return;
        }
        let missing = self.mark.agents.iter().filter(|(id, _)| self.is_missing(id));
        let hosts = Vec::from_iter(missing.take(LISTED_MAX).map(|(_, host)| host.as_str())).join(", ");
        if !hosts.is_empty() {
            let reason = format!("It waits for the agents that have not returned ({hosts}). {risk}");
            self.progress.doubts.insert(
                name.to_owned(),
                Hold {
                    role: role.to_owned(),
                    reason,
                },
            );
        }
    }

    /// Holds a workload if the backup has an earlier value of one of its secrets than a task has got. The hold lasts
    /// while every comparison repeats this call, until the secret is stored again or the backup is accepted.
    #[doc(hidden)]
    pub fn hold_for_secrets<'a>(&mut self, name: &str, role: &str, secrets: impl IntoIterator<Item = &'a str>) {
        // A team must not learn about another one's secrets.
        let is_usable = |secret: &&str| role_of(secret).is_some_and(|owner| covers(owner, role));
        let lost = secrets.into_iter().filter(|secret| self.lost_secrets.contains(secret));
        let commands = lost
            .filter(is_usable)
            .map(|secret| format!("`proffer secret put {}`", shell_word(secret)));
        let commands = Vec::from_iter(BTreeSet::from_iter(commands)).join(" and ");
        if commands.is_empty() || self.progress.accepted.contains(name) {
            return;
        }
        let hold = Hold {
            role: role.to_owned(),
            reason: format!(
                "A secret has changed after the backup. Store its current value with {commands}. With the backup, new \
                 tasks get the earlier value."
            ),
        };
        self.progress.secrets.insert(name.to_owned(), hold);
    }

    /// Returns true if the scheduler must neither start nor stop the tasks of this workload.
    pub fn is_held(&self, name: &str) -> bool {
        self.progress.holds().iter().any(|holds| holds.contains_key(name))
    }

    /// Returns true if a workload was [resolved](Self::resolve), or an operator has accepted the backup for it.
    #[doc(hidden)]
    pub fn is_resolved(&self, name: &str) -> bool {
        self.progress.resolved.contains(name)
    }

    /// The names of the held workloads.
    pub fn held(&self) -> BTreeSet<String> {
        self.progress
            .holds()
            .into_iter()
            .flat_map(BTreeMap::keys)
            .cloned()
            .collect()
    }

    /// Records that a workload's stored state is valid, for example because its owner has submitted it again. It is not
    /// held again, except for an outdated secret.
    pub fn resolve(&mut self, name: &str) {
        self.progress.differences.remove(name);
        self.progress.doubts.remove(name);
        self.has_news |= self.progress.resolved.insert(name.to_owned());
    }
}

/// The driver's part.
impl Restore {
    /// Loads the latest restore, unless it no longer concerns the scheduler with this namespace.
    pub(crate) async fn load(state: &State) -> Result<Option<Self>, StateError> {
        let entry = match state.get(MARK_ALIAS).await {
            Ok(Some(entry)) => entry,
            Ok(None) | Err(StateError::Rejected(_) | StateError::Unsupported(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
        let Some(mark) = Mark::decode(&entry.value) else {
            return Ok(None);
        };
        let stored = state.get(PROGRESS_KEY).await?;
        let stored = stored.and_then(|entry| serde_json::from_slice(&entry.value).ok());
        let restore = Self::new(mark, entry.version, stored.unwrap_or_default());
        Ok(Some(restore).filter(|restore| !restore.is_over()))
    }

    fn new(mark: Mark, version: u64, stored: Progress) -> Self {
        let saved = Some(stored.clone()).filter(|stored| stored.restored_ms == mark.restored_ms);
        // The backup may have been taken while an earlier restore was not resolved.
        let progress = saved.clone().unwrap_or_else(|| Progress {
            restored_ms: mark.restored_ms,
            backup_ms: if stored.has_holds() {
                stored.backup_ms
            } else {
                mark.backup_ms
            },
            being_killed: stored.being_killed,
            differences: stored.differences,
            ..Progress::default()
        });
        // The tasks of held workloads are not stored, so all agents are asked again.
        let surveyed = if progress.has_holds() {
            BTreeSet::new()
        } else {
            progress.compared.clone()
        };
        Self {
            mark,
            version,
            progress,
            saved,
            earlier_doubts: None,
            tasks: BTreeMap::new(),
            surveyed,
            lost_secrets: LostSecrets::default(),
            has_news: true,
        }
    }

    /// Returns true until the first comparison is stored.
    pub(crate) fn is_new(&self) -> bool {
        self.saved.is_none()
    }

    pub(crate) fn has_holds(&self) -> bool {
        self.progress.has_holds()
    }

    pub(crate) fn is_over(&self) -> bool {
        let is_recent = self.mark.is_recent(unix_time::milliseconds(unix_time::now()));
        self.progress.is_repaired || !self.is_new() && !self.has_holds() && !is_recent
    }

    pub(crate) fn mark_repaired(&mut self) {
        self.progress.is_repaired = true;
    }

    pub(crate) fn has_surveyed(&self, agent_id: &AgentId) -> bool {
        self.surveyed.contains(&agent_id.value)
    }

    /// Fetches the tasks of those agents that are connected and were not asked yet.
    pub(crate) async fn survey(
        &mut self,
        operator: &mut OperatorClient,
        framework_id: &FrameworkId,
    ) -> Result<(), CallError> {
        let agents = operator.get_agents().await?.agents.into_iter();
        let agents = agents.filter(|agent| agent.active || agent.deactivated() || agent.drain_info.is_some());
        for agent_id in Vec::from_iter(agents.filter_map(|agent| agent.agent_info.id)) {
            if self.has_surveyed(&agent_id) {
                continue;
            }
            let query = TaskQuery {
                framework_id: Some(framework_id.clone()),
                agent_id: Some(agent_id.clone()),
                since: self.backup_time().checked_sub(CLOCK_SKEW),
                until: self.time().checked_add(CLOCK_SKEW),
                ..TaskQuery::default()
            };
            let page = operator.search_all_tasks(&query, usize::MAX).await?;
            let is_first_comparison = !self.progress.compared.contains(&agent_id.value);
            match page.missing_agents.first().map(|missing| missing.reason) {
                None => drop(self.progress.compared.insert(agent_id.value.clone())),
                // It has reported only its active tasks, and so stays missing.
                Some(MissingReason::TooOld) => {}
                Some(_) => continue,
            }
            if is_first_comparison {
                self.record_unfinished_kills(&page.tasks);
            }
            page.tasks.iter().for_each(|record| self.lost_secrets.add(record));
            let recorded = page.tasks.into_iter().filter(|record| record.role.is_some());
            self.tasks
                .extend(recorded.map(|record| (record.task.task_id.clone(), record)));
            self.surveyed.insert(agent_id.value);
            self.has_news = true;
        }
        Ok(())
    }

    fn record_unfinished_kills(&mut self, records: &[TaskRecord]) {
        let time = self.time();
        let unfinished = records
            .iter()
            .filter(|record| record.kill_outcome() == Some(Outcome::Killed) && !record.ended_before(time));
        let task_ids = unfinished.map(|record| record.task.task_id.value.clone());
        self.progress.being_killed.extend(task_ids);
    }

    /// Keeps the record of an active task current.
    pub(crate) fn observe(&mut self, status: &TaskStatus) {
        if let Some(record) = self.tasks.get_mut(&status.task_id)
            && !record.task.state().is_terminal()
        {
            record.task.state = status.state;
            record.task.statuses = vec![status.clone()];
            record.ended_at = status.state().is_terminal().then(SystemTime::now);
        }
    }

    pub(crate) fn begin_comparison(&mut self) {
        self.progress.secrets.clear();
        // A secret has a hold of its own, because a later workload may use it.
        for (secret, role) in self.lost_secrets.with_roles() {
            let name = format!("secret:{secret}");
            if self.progress.accepted.contains(&name) {
                self.lost_secrets.remove(&secret);
            }
            self.hold_for_secrets(&name, &role, [secret.as_str()]);
        }
        let doubts = std::mem::take(&mut self.progress.doubts);
        self.earlier_doubts = self.saved.is_some().then_some(doubts);
    }

    /// Resolves the workloads for which an operator has accepted the backup. Returns the keys of those decisions.
    pub(crate) async fn read_decisions(&mut self, state: &State, framework: &str) -> Result<Vec<String>, StateError> {
        let keys = state.keys(ACCEPTED_PREFIX).await?;
        let prefix = format!("{ACCEPTED_PREFIX}{framework}/");
        for key in &keys {
            if let Some(name) = key.name.strip_prefix(&prefix).filter(|_| key.version > self.version) {
                self.resolve(name);
                self.progress.accepted.insert(name.to_owned());
            }
        }
        Ok(keys.into_iter().map(|key| key.name).collect())
    }

    pub(crate) async fn save(&mut self, store: &FencedStore) -> Result<(), StoreError> {
        if self.saved.as_ref() != Some(&self.progress) {
            let value = serde_json::to_vec(&self.progress).expect("the progress is serializable");
            store.put(PROGRESS_KEY, value).await?;
            // It describes this restore, so the repair after a later one must not write it again.
            store.cache().forget(PROGRESS_KEY);
            self.saved = Some(self.progress.clone());
        }
        Ok(())
    }

    /// The holds as they are published.
    pub(crate) fn subjects(&self, framework: &str, namespace: &str) -> Vec<Subject> {
        let mut holds = self.progress.doubts.clone();
        holds.extend(self.progress.differences.clone());
        for (name, secret) in &self.progress.secrets {
            holds
                .entry(name.clone())
                .and_modify(|hold| hold.reason = format!("{} {}", secret.reason, hold.reason))
                .or_insert_with(|| secret.clone());
        }
        let subjects = holds.into_iter().map(|(name, hold)| Subject {
            kind: DIFFERENCE.to_owned(),
            name: format!("{framework}/{name}"),
            role: Some(hold.role),
            condition: Some(Condition::Bad.into()),
            finding: Some(DIFFERENCE.to_owned()),
            reason: Some(hold.reason),
            details: Some(serde_json::json!(namespace).to_string()),
            ..Subject::default()
        });
        subjects.collect()
    }
}

impl TaskRecord {
    /// Returns true if the task is starting or running, and is not being killed.
    pub fn is_live(&self) -> bool {
        matches!(
            self.task.state(),
            TaskState::TaskStaging | TaskState::TaskStarting | TaskState::TaskRunning
        )
    }

    /// The outcome of a task that has been killed, or the one that it will have when its grace period ends.
    #[doc(hidden)]
    pub fn kill_outcome(&self) -> Option<Outcome> {
        if !matches!(self.task.state(), TaskState::TaskKilling | TaskState::TaskKilled) {
            return None;
        }
        Outcome::of(&TaskStatus {
            state: TaskState::TaskKilled.into(),
            reason: self.status().and_then(|status| status.reason),
            ..TaskStatus::default()
        })
    }

    /// Returns true if the task had finished before `time`.
    pub fn ended_before(&self, time: SystemTime) -> bool {
        self.ended_at.is_some_and(|ended| ended < time)
    }
}

fn system_time(unix_ms: i64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms.max(0).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = r#"{"restored_ms":20,"backup_ms":10,"is_repaired":false,"compared":["a1"],"being_killed":["t1"],"differences":{"db":{"role":"web","reason":"Newer."}},"doubts":{"pay":{"role":"lab","reason":"Late."}},"secrets":{"app":{"role":"web","reason":"Outdated."}},"resolved":["old"],"accepted":["old"]}"#;

    fn restore(restored_ms: i64) -> Restore {
        let agents = ["a1", "a2"].map(|id| (id.to_owned(), format!("host-{id}"))).into();
        let mark = Mark {
            backup_ms: restored_ms - 5,
            restored_ms,
            agents,
        };
        Restore::new(mark, 1, serde_json::from_str(STORED).unwrap())
    }

    #[test]
    fn stored_progress_opens_whole() {
        assert_eq!(serde_json::to_string(&restore(20).progress).unwrap(), STORED);
    }

    #[test]
    fn a_later_comparison_keeps_differences_and_decisions_and_begins_no_doubt() {
        let mut restore = restore(20);
        restore.begin_comparison();
        restore.hold("old", "web", "Newer.");
        restore.hold_for_missing_agents("pay", "lab", "");
        restore.hold_for_missing_agents("other", "lab", "");
        assert_eq!(Vec::from_iter(restore.held()), ["db", "pay"]);

        restore.progress.compared.insert("a2".to_owned());
        restore.begin_comparison();
        restore.hold_for_missing_agents("pay", "lab", "");
        assert!(!restore.is_held("pay") && !restore.is_over());
        restore.resolve("db");
        assert!(restore.is_over());
    }

    #[test]
    fn a_second_restore_inherits_the_open_differences_but_no_decision() {
        let mut restore = restore(40);
        restore.hold("old", "web", "Newer.");
        assert_eq!(Vec::from_iter(restore.held()), ["db", "old"]);
        assert_eq!(restore.backup_time(), system_time(10));
        assert!(restore.is_missing("a1"));
    }
}
