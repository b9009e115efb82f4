//! Attempts: launches that the driver stores and follows to their end, across restarts of the scheduler.
//!
//! A scheduler names each piece of work with a *key*, such as `build/7`. A key has at most one current attempt. The
//! scheduler starts it with [`Context::launch_attempt`](crate::Context::launch_attempt), and gets its result in
//! [`Scheduler::attempt_ended`](crate::Scheduler::attempt_ended). In between, the driver does this:
//!
//! 1. It stores the attempt before it sends the launch, so the next process knows every task that may run.
//! 2. It reconciles the attempt after each subscription.
//! 3. If the agent is lost, it waits for a [grace period](Attempts::lost_after), and then ends the attempt as
//!    [`Outcome::Lost`]. If the task returns later, the driver kills it.
//! 4. It calls the handler until that returns `Ok`. Only then does it delete the attempt and acknowledge the update.
//!
//! A program gets its [`Attempts`] from `LeadershipTerm::load`, and passes them to
//! [`Driver::with_attempts`](crate::Driver::with_attempts). The [front page](crate) has an example.

mod records;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fmt;
use std::time::Duration;

use proffer_proto::v1::task_status::Source;
use proffer_proto::v1::{AgentId, TaskId, TaskState, TaskStatus};
use tokio::time::Instant;

use crate::fenced_store::{FencedStore, Layout, StoreError};
use crate::leadership::Fence;
use crate::outcome::Outcome;
use crate::restore::WriteCache;
use crate::state::{Entry, State};
use crate::tasks::KnownTask;

/// The end of every attempt's task id. It identifies the task of an attempt that is no longer stored.
pub(crate) const TASK_ID_SUFFIX: &str = ".attempt";

const LOST_AFTER: Duration = Duration::from_secs(60);
const LOST_AFTER_VARIABLE: &str = "PROFFER_LOST_AFTER";

/// The delay before a failed handler or write is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The result of a handler that can fail. The operator `?` converts any error to it.
pub type HandlerResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// The current launch of a piece of work.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Attempt {
    /// The scheduler's name for the work.
    pub key: String,
    /// The task that does the work.
    pub task_id: TaskId,
    /// The task's agent.
    pub agent_id: AgentId,
}

/// The result of an attempt. It displays as the outcome and the status's message.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct EndedAttempt {
    /// The scheduler's name for the work.
    pub key: String,
    /// The way in which the attempt ended.
    pub outcome: Outcome,
    /// The task's last status, with its exit status, message and data.
    pub status: TaskStatus,
}

impl fmt::Display for EndedAttempt {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status.message() {
            "" => write!(formatter, "{}", self.outcome),
            message => write!(formatter, "{}: {message}", self.outcome),
        }
    }
}

/// A failure to load the stored attempts.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// The store could not be opened.
    #[error("failed to load the scheduler's state")]
    Store(#[from] StoreError),
    /// This key has a value that this version of the SDK cannot read.
    #[error("the key `{0}` of the scheduler's state is damaged, or was written by a newer SDK")]
    Format(String),
    /// The variable with the grace period is invalid.
    #[error("{LOST_AFTER_VARIABLE} is invalid: {0}")]
    LostAfter(String),
}

/// A framework's current attempts, and the store that holds them.
#[derive(Debug)]
pub struct Attempts {
    store: FencedStore,
    grace: Duration,
    current: BTreeMap<String, Attempt>,
    /// The keys of the current attempts.
    keys: HashMap<TaskId, String>,
    /// The keys of the attempts whose launch waits until they are stored.
    unsaved: BTreeSet<String>,
    lost: HashMap<TaskId, LostTask>,
    /// The results that the scheduler has not accepted yet, with the time of the next delivery. Their attempts are
    /// still current.
    ended: VecDeque<(Instant, EndedAttempt)>,
    /// The accepted results whose attempts are still stored.
    handled: Vec<EndedAttempt>,
    next_deletion: Instant,
}

// The scheduler's `Context` was released as unwind safe. The store's locks are released by a panic.
impl std::panic::UnwindSafe for Attempts {}
impl std::panic::RefUnwindSafe for Attempts {}

/// A task in its grace period.
#[derive(Debug)]
struct LostTask {
    deadline: Instant,
    /// `None` until the master of the current subscription confirms the loss, because the agent may have returned.
    status: Option<TaskStatus>,
}

impl Attempts {
    /// Opens a [`FencedStore`] with the attempts and the scheduler's own keys, and returns the entries of the latter.
    /// The keys that start with `sdk-attempts/` are reserved. A program calls `LeadershipTerm::load` instead.
    ///
    /// # Errors
    /// The store cannot be opened, a stored attempt cannot be read, or `PROFFER_LOST_AFTER` is invalid.
    pub async fn open(
        state: State,
        fence: Fence,
        cache: WriteCache,
        layout: Layout,
    ) -> Result<(Self, Vec<Entry>), LoadError> {
        let grace = match std::env::var(LOST_AFTER_VARIABLE) {
            Ok(text) => proffer_parsers::duration(&text).map_err(|error| LoadError::LostAfter(error.to_string()))?,
            Err(_) => LOST_AFTER,
        };
        let (store, mut entries) = FencedStore::open(state, fence, cache, layout.reserving(records::PREFIX)).await?;
        let stored = records::extract(&store, &mut entries).await?;
        let mut attempts = Self {
            store,
            grace,
            current: BTreeMap::new(),
            keys: HashMap::new(),
            unsaved: BTreeSet::new(),
            lost: HashMap::new(),
            ended: VecDeque::new(),
            handled: Vec::new(),
            next_deletion: Instant::now(),
        };
        stored.into_iter().for_each(|attempt| attempts.insert(attempt));
        Ok((attempts, entries))
    }

    /// Sets how long a lost task may stay away before its attempt ends. `Duration::MAX` waits until an operator marks
    /// the agent as gone.
    ///
    /// The period begins when this process learns of the loss. The default is the environment variable
    /// `PROFFER_LOST_AFTER`, or else one minute.
    #[must_use]
    pub fn lost_after(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Returns the store, in which the scheduler writes its own keys.
    pub fn store(&self) -> FencedStore {
        self.store.clone()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Attempt> {
        self.current.get(key)
    }

    pub(crate) fn of_task(&self, task_id: &TaskId) -> Option<&Attempt> {
        self.get(self.keys.get(task_id)?)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Attempt> {
        self.current.values()
    }

    /// Returns true if the task belongs to an attempt that has ended.
    pub(crate) fn is_obsolete(&self, task_id: &TaskId) -> bool {
        task_id.value.ends_with(TASK_ID_SUFFIX) && !self.keys.contains_key(task_id)
    }

    /// Adds a new attempt. Returns false if its key cannot be stored, in which case it ends as invalid.
    pub(crate) fn begin(&mut self, attempt: Attempt) -> bool {
        let key = attempt.key.clone();
        self.insert(attempt);
        match records::key_problem(&key) {
            Some(problem) => {
                self.end_unlaunched(&key, TaskState::TaskError, &problem);
                false
            }
            None => self.unsaved.insert(key),
        }
    }

    /// Stores the new attempts. Returns the tasks that must not be launched because that failed.
    pub(crate) async fn save_launches(&mut self) -> Vec<TaskId> {
        let Err(error) = self.save(self.unsaved.iter()).await else {
            self.unsaved.clear();
            return Vec::new();
        };
        let error = proffer_errors::with_causes(&error);
        tracing::warn!(error, "failed to store new attempts; their tasks are not launched");
        self.cancel_launches(&error)
    }

    /// Ends the attempts that are not stored yet, and returns their tasks.
    pub(crate) fn cancel_launches(&mut self, message: &str) -> Vec<TaskId> {
        let mut task_ids = Vec::new();
        for key in std::mem::take(&mut self.unsaved) {
            task_ids.push(self.current[&key].task_id.clone());
            self.end_unlaunched(&key, TaskState::TaskDropped, message);
        }
        task_ids
    }

    /// Returns the tasks to reconcile in a new subscription.
    pub(crate) fn subscribed(&mut self) -> Vec<KnownTask> {
        self.lost.values_mut().for_each(|lost| lost.status = None);
        let open = self.iter().filter(|attempt| self.result_of(&attempt.task_id).is_none());
        open.map(|attempt| KnownTask::new(attempt.task_id.clone(), Some(attempt.agent_id.clone())))
            .collect()
    }

    /// Applies a status, which may be a duplicate. `is_killed` means that the scheduler has asked to kill the task.
    /// Returns true if the status is a result, which is acknowledged only after [`Self::delete_handled`].
    pub(crate) fn observe(&mut self, status: &TaskStatus, is_killed: bool) -> bool {
        let task_id = &status.task_id;
        if let Some(result) = self.result_of(task_id) {
            return result.status.uuid == status.uuid;
        }
        if !self.keys.contains_key(task_id) {
            return false;
        }
        let outcome = match Outcome::of(status) {
            None => {
                self.lost.remove(task_id);
                return false;
            }
            Some(Outcome::Lost) if status.state() != TaskState::TaskGoneByOperator => {
                self.observe_loss(status);
                return false;
            }
            // A drain that overtakes the kill must not make the scheduler repeat the work.
            Some(Outcome::Interrupted(_) | Outcome::NeverRan) if is_killed => Outcome::Killed,
            Some(outcome) => outcome,
        };
        self.end(Instant::now(), outcome, status.clone());
        true
    }

    /// Ends the attempts whose grace period is over, and returns their tasks.
    pub(crate) fn give_up_lost(&mut self) -> Vec<TaskId> {
        let now = Instant::now();
        let expired = self.lost.values().filter(|lost| lost.deadline <= now);
        let mut task_ids = Vec::new();
        for status in Vec::from_iter(expired.filter_map(|lost| lost.status.clone())) {
            task_ids.push(status.task_id.clone());
            self.end(now, Outcome::Lost, status);
        }
        task_ids
    }

    /// Takes a result that was due at `now`. Its attempt stops being current, so that the handler can replace it.
    pub(crate) fn take_result(&mut self, now: Instant) -> Option<(EndedAttempt, Option<Attempt>)> {
        let position = self.ended.iter().position(|(due, _)| *due <= now)?;
        let (_, result) = self.ended.remove(position)?;
        let key = self.keys.remove(&result.status.task_id);
        Some((result, key.and_then(|key| self.current.remove(&key))))
    }

    /// Puts back a result whose handler has failed.
    pub(crate) fn retry_result(&mut self, result: EndedAttempt, attempt: Option<Attempt>) {
        if let Some(attempt) = attempt.filter(|attempt| !self.current.contains_key(&attempt.key)) {
            self.insert(attempt);
        }
        self.ended.push_back((Instant::now() + RETRY_DELAY, result));
    }

    pub(crate) fn accept_result(&mut self, result: EndedAttempt) {
        self.handled.push(result);
    }

    /// Deletes the attempts whose results were accepted. Returns the results that may now be acknowledged.
    ///
    /// In the other order, a successor could find an attempt whose result no agent has any longer.
    pub(crate) async fn delete_handled(&mut self) -> Vec<EndedAttempt> {
        if self.handled.is_empty() || Instant::now() < self.next_deletion {
            return Vec::new();
        }
        let keys = BTreeSet::from_iter(self.handled.iter().map(|result| result.key.clone()));
        if let Err(error) = self.save(keys.iter()).await {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "failed to delete ended attempts; retrying");
            self.next_deletion = Instant::now() + RETRY_DELAY;
            return Vec::new();
        }
        std::mem::take(&mut self.handled)
    }

    /// Deletes all attempts after a teardown. After a failure, the next framework sees them end.
    pub(crate) async fn clear(&mut self) {
        let attempts = std::mem::take(&mut self.current);
        if let Err(error) = self.save(attempts.keys()).await {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "failed to delete the attempts of the removed framework");
        }
    }

    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let confirmed = self.lost.values().filter(|lost| lost.status.is_some());
        let deadlines = confirmed.map(|lost| lost.deadline);
        let deliveries = self.ended.iter().map(|(due, _)| *due);
        let deletion = (!self.handled.is_empty()).then_some(self.next_deletion);
        deadlines.chain(deliveries).chain(deletion).min()
    }

    fn insert(&mut self, attempt: Attempt) {
        self.keys.insert(attempt.task_id.clone(), attempt.key.clone());
        self.current.insert(attempt.key.clone(), attempt);
    }

    /// Stores the current attempts of these keys, and deletes the records of those that have none.
    async fn save(&self, keys: impl Iterator<Item = &String>) -> Result<(), StoreError> {
        let changes = Vec::from_iter(keys.filter_map(|key| records::change(key, self.get(key))));
        self.store.write(&changes).await
    }

    fn result_of(&self, task_id: &TaskId) -> Option<&EndedAttempt> {
        let mut results = self.ended.iter().map(|(_, result)| result).chain(&self.handled);
        results.find(|result| result.status.task_id == *task_id)
    }

    fn observe_loss(&mut self, status: &TaskStatus) {
        let task_id = &status.task_id;
        if !self.lost.contains_key(task_id) {
            tracing::warn!(task_id = task_id.value, grace = ?self.grace, "a task is lost; waiting for its agent");
        }
        if let Some(deadline) = Instant::now().checked_add(self.grace) {
            let lost = self.lost.entry(task_id.clone());
            lost.or_insert(LostTask { deadline, status: None }).status = Some(status.clone());
        }
    }

    fn end(&mut self, due: Instant, outcome: Outcome, status: TaskStatus) {
        self.lost.remove(&status.task_id);
        let key = self.keys[&status.task_id].clone();
        self.ended.push_back((due, EndedAttempt { key, outcome, status }));
    }

    fn end_unlaunched(&mut self, key: &str, state: TaskState, message: &str) {
        let attempt = &self.current[key];
        let status = TaskStatus {
            task_id: attempt.task_id.clone(),
            agent_id: Some(attempt.agent_id.clone()),
            state: state.into(),
            source: Some(Source::Master.into()),
            message: Some(message.to_owned()),
            ..TaskStatus::default()
        };
        let outcome = Outcome::of(&status).unwrap_or(Outcome::NeverRan);
        // The delay keeps a scheduler from launching in a busy loop while the store is full.
        self.end(Instant::now() + RETRY_DELAY, outcome, status);
    }
}
