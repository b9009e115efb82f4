//! `--follow`: one loop polls the search for new and finished tasks, and a Tokio task copies the output of each active
//! one. While no master leads, the agents still serve the output.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use proffer_proto::access::Right;
use proffer_proto::permissions::refusal;
use proffer_proto::v1::{AgentId, FrameworkId, TaskId};
use proffer_sdk::CallError;
use proffer_sdk::operator::{AccessClient, MissingReason, OperatorClient, TaskPage, TaskQuery, TaskRecord};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::reader::{CopyError, Progress, TaskReader};
use super::{Printer, Selected};
use crate::commands::session::stdio::warn;
use crate::commands::task_search;
use crate::exit::{Failure, FailureKind};

/// The bounds of the pause between two searches. Within them, it is ten times the duration of a search.
const SEARCH_INTERVAL_MIN: Duration = Duration::from_millis(300);
const SEARCH_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// A search also returns the tasks that finished this long before the latest known one, because clocks differ.
const SEARCH_OVERLAP: Duration = Duration::from_secs(30);
const READ_INTERVAL: Duration = Duration::from_millis(200);
/// The pause between reads if the task has been silent for [`IDLE_AFTER`], or if its agent is unreachable.
const IDLE_READ_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_AFTER: Duration = Duration::from_secs(10);

/// The tasks that a command follows. By default, it follows them until it is interrupted.
pub(crate) trait Source {
    /// Returns `None` for a task that matches the search, but is not wanted.
    fn select(&self, record: TaskRecord) -> Option<Selected>;

    /// Returns true if the command ends once no matching task is active.
    fn ends_with_its_tasks(&self) -> bool {
        false
    }

    /// Returns true if the command has an end.
    fn is_finite(&self) -> bool {
        self.ends_with_its_tasks()
    }

    /// Returns true if no further task will start or write.
    async fn has_finished(&mut self) -> Result<bool, Failure> {
        Ok(false)
    }
}

type TaskKey = (FrameworkId, TaskId);

fn key(record: &TaskRecord) -> TaskKey {
    (record.task.framework_id.clone(), record.task.task_id.clone())
}

impl Printer {
    /// Prints `tasks` as they write, and each task that starts later from its first line. `page` is the result of `query`
    /// from which they were selected.
    pub(crate) async fn follow(
        &mut self,
        query: TaskQuery,
        page: &TaskPage,
        mut tasks: Vec<Selected>,
        source: &mut impl Source,
    ) {
        if page.next_page_token.is_some() {
            warn(format_args!("only the latest {} tasks are printed", page.tasks.len()));
        }
        task_search::warn_if_incomplete(page);
        let mut poller = Poller::new(self.cluster.operator(), query, page);
        poller.take_new(page.tasks.clone(), |record| self.options.has_output(record));
        let mut copies = Copies::default();
        let mut searched_at = (!task_search::has_outage(page)).then(|| self.listed_until(&page.tasks, self.created_at));
        let (mut is_last, mut is_outage_reported) = (false, false);
        let mut pause = SEARCH_INTERVAL_MIN;
        let (mut access, mut roles) = (self.cluster.access(), BTreeSet::new());
        loop {
            for task in std::mem::take(&mut tasks) {
                roles.extend(task.record.role.clone());
                copies.start(self, task, source.is_finite()).await;
            }
            self.options.tail = None;
            copies.reap(self, is_last).await;
            if is_last || self.is_aborted() || self.has_denial() && copies.running.is_empty() {
                return;
            }
            if !source.is_finite() {
                self.take_failures().into_iter().for_each(warn);
            }
            if let Some((cursor, searched_at)) = self.cursor.as_mut().zip(searched_at)
                && let Err(failure) = cursor.save(copies.printed_until(searched_at))
            {
                return self.abort(Err(failure));
            }
            tokio::time::sleep(pause).await;
            // Checked before the search, so that the last tasks are not missed.
            let has_finished = match source.has_finished().await {
                Ok(has_finished) => has_finished,
                Err(failure) if failure.kind == FailureKind::Unreachable => false,
                Err(failure) => return self.abort(Err(failure)),
            };
            let (started, started_at) = (Instant::now(), SystemTime::now());
            match poller.poll().await {
                Ok(Poll { records, is_complete }) => {
                    is_outage_reported = false;
                    searched_at = is_complete.then(|| self.listed_until(&records, started_at));
                    let may_be_active = |record: &TaskRecord| record.ended_at.is_none();
                    let is_idle = is_complete && !records.iter().any(may_be_active);
                    if is_idle && let Err(denial) = check_read(&mut access, &roles).await {
                        return self.abort(Err(denial));
                    }
                    is_last = has_finished || source.ends_with_its_tasks() && is_idle;
                    copies.update(&records, |agent| is_last || poller.knows_tasks_of(agent));
                    let has_output = |record: &TaskRecord| {
                        self.options.has_output(record) || source.ends_with_its_tasks() && !may_be_active(record)
                    };
                    let mut new = poller.take_new(records, has_output);
                    new.sort_by_key(|record| record.started_at);
                    tasks = new.into_iter().filter_map(|record| source.select(record)).collect();
                }
                Err(error) if error.is_rejection() => return self.abort(Err(self.cluster.failure(error))),
                Err(error) if !std::mem::replace(&mut is_outage_reported, true) => warn(format_args!(
                    "no leading master, so new and finished tasks will be noticed late ({error})"
                )),
                Err(_) => {}
            }
            pause = (10 * started.elapsed()).clamp(SEARCH_INTERVAL_MIN, SEARCH_INTERVAL_MAX);
        }
    }

    /// Returns the time before which only the tasks with a copy have written. A task writes before it is reported as
    /// running.
    fn listed_until(&self, records: &[TaskRecord], searched_at: SystemTime) -> SystemTime {
        let is_starting = |record: &&TaskRecord| record.ended_at.is_none() && !self.options.has_output(record);
        let starts = records
            .iter()
            .filter(is_starting)
            .filter_map(|record| record.started_at);
        starts.fold(searched_at, SystemTime::min)
    }
}

/// Fails if the caller may read none of the roles that it has followed. A search omits the tasks of such roles, as if
/// they had finished.
async fn check_read(access: &mut AccessClient, roles: &BTreeSet<String>) -> Result<(), Failure> {
    let Some(first) = roles.first() else { return Ok(()) };
    match access.whoami().await {
        Ok(caller)
            if !roles
                .iter()
                .any(|role| caller.grants.may_on_workload(Right::Read, role)) =>
        {
            Err(Failure::rejected(refusal(caller.name(), Right::Read, Some(first))))
        }
        // The next search reports an error.
        _ => Ok(()),
    }
}

/// Repeats a search for the tasks that are active or have finished recently.
struct Poller {
    operator: OperatorClient,
    /// Its `since` advances with the finished tasks.
    query: TaskQuery,
    /// For each agent that has not answered, the `since` of the first search that it missed.
    missing: BTreeMap<AgentId, Option<SystemTime>>,
    /// The tasks that were handled, each with its agent and end.
    seen: BTreeMap<TaskKey, (AgentId, Option<SystemTime>)>,
}

struct Poll {
    records: Vec<TaskRecord>,
    is_complete: bool,
}

/// Returns the agents whose tasks, even active ones, a page may lack.
fn silent_agents(page: &TaskPage) -> BTreeSet<AgentId> {
    let agents = page.missing_agents.iter();
    let silent = agents.filter(|agent| agent.reason != MissingReason::TooOld);
    silent.map(|agent| agent.agent_id.clone()).collect()
}

impl Poller {
    fn new(operator: OperatorClient, query: TaskQuery, page: &TaskPage) -> Self {
        let (missing, seen) = (BTreeMap::new(), BTreeMap::new());
        let mut poller = Poller {
            operator,
            query,
            missing,
            seen,
        };
        poller.advance(page);
        poller
    }

    async fn poll(&mut self) -> Result<Poll, CallError> {
        // Forget the tasks that no search returns again.
        self.seen.retain(|_, (agent, ended_at)| {
            let since = self.missing.get(agent).unwrap_or(&self.query.since);
            ended_at.is_none() || *ended_at >= *since
        });
        let mut page = self.operator.search_all_tasks(&self.query, usize::MAX).await?;
        let (silent, mut missing) = (silent_agents(&page), self.missing.clone());
        for (agent, since) in self.missing.iter().filter(|(agent, _)| !silent.contains(*agent)) {
            let mut query = self.query.clone();
            (query.agent_id, query.since) = (Some(agent.clone()), *since);
            let missed = self.operator.search_all_tasks(&query, usize::MAX).await?;
            if silent_agents(&missed).is_empty() {
                missing.remove(agent);
            }
            page.tasks.extend(missed.tasks);
        }
        self.missing = missing;
        self.advance(&page);
        Ok(Poll {
            records: page.tasks,
            is_complete: self.missing.is_empty() && self.operator.incomplete().is_none(),
        })
    }

    fn advance(&mut self, page: &TaskPage) {
        for agent in silent_agents(page) {
            self.missing.entry(agent).or_insert(self.query.since);
        }
        let latest = page.tasks.iter().filter_map(|record| record.ended_at).max();
        let since = latest.and_then(|latest| latest.min(SystemTime::now()).checked_sub(SEARCH_OVERLAP));
        self.query.since = self.query.since.max(since);
    }

    /// Returns true if a task of this agent that the last search has not found is no longer active. A new leader does
    /// not know an agent's tasks until the agent reregisters.
    fn knows_tasks_of(&self, agent: &AgentId) -> bool {
        !self.missing.contains_key(agent) && self.operator.incomplete().is_none()
    }

    /// Returns each task once, as soon as it has output.
    fn take_new(&mut self, mut records: Vec<TaskRecord>, has_output: impl Fn(&TaskRecord) -> bool) -> Vec<TaskRecord> {
        records.retain(|record| {
            let state = (record.task.agent_id.clone(), record.ended_at);
            has_output(record) && self.seen.insert(key(record), state).is_none()
        });
        records
    }
}

/// The running copies.
#[derive(Default)]
struct Copies {
    handles: BTreeMap<TaskKey, CopyHandle>,
    running: JoinSet<(TaskReader, Result<(), CopyError>)>,
}

struct CopyHandle {
    record: watch::Sender<TaskRecord>,
    /// All output before this time has been printed.
    printed_until: Arc<Mutex<SystemTime>>,
}

impl Copies {
    /// Starts the copy of a task. A finished task is printed before this returns, unless its agent is unreachable.
    async fn start(&mut self, printer: &mut Printer, task: Selected, is_finite: bool) {
        if printer.is_aborted() {
            return;
        }
        let mut reader = TaskReader::new(&printer.cluster, &printer.options, task);
        if reader.record.ended_at.is_some() {
            match reader.catch_up().await {
                Err(CopyError::Read(failure)) if failure.kind == FailureKind::Unreachable && !is_finite => {}
                result => return printer.complete(reader, result.map(drop)),
            }
        }
        let (record, updates) = watch::channel(reader.record.clone());
        let start = printer.options.since.max(reader.record.started_at);
        let printed_until = Arc::new(Mutex::new(start.unwrap_or(SystemTime::UNIX_EPOCH)));
        let progress = Arc::clone(&printed_until);
        let handle = CopyHandle { record, printed_until };
        self.handles.insert(key(&reader.record), handle);
        self.running.spawn(async move {
            let result = copy(&mut reader, updates, &progress, is_finite).await;
            (reader, result)
        });
    }

    /// Passes the result of a search to the copies. A task that it lacks has finished if `is_known` holds for its agent.
    fn update(&self, records: &[TaskRecord], is_known: impl Fn(&AgentId) -> bool) {
        // Of the tasks with one id, the first is the latest.
        let latest = BTreeMap::from_iter(records.iter().rev().map(|record| (key(record), record)));
        for (key, handle) in &self.handles {
            handle.record.send_if_modified(|record| {
                let was_active = record.ended_at.is_none();
                match latest.get(key) {
                    Some(&latest) => record.clone_from(latest),
                    None if was_active && is_known(&record.task.agent_id) => record.ended_at = Some(SystemTime::now()),
                    None => {}
                }
                was_active && record.ended_at.is_some()
            });
        }
    }

    /// Records the results of the copies that have returned. If `is_last`, it first lets all of them finish.
    async fn reap(&mut self, printer: &mut Printer, is_last: bool) {
        for handle in self.handles.values().filter(|_| is_last) {
            handle
                .record
                .send_modify(|record| record.ended_at = Some(SystemTime::now()));
        }
        while let Some(joined) = match is_last && !printer.is_aborted() {
            true => self.running.join_next().await,
            false => self.running.try_join_next(),
        } {
            match joined {
                Ok((reader, result)) => {
                    self.handles.remove(&key(&reader.record));
                    printer.complete(reader, result);
                }
                Err(error) => printer.abort(Err(Failure::failed(error))),
            }
        }
    }

    /// Returns the time before which all output has been printed, given that of the last complete search.
    fn printed_until(&self, searched_at: SystemTime) -> SystemTime {
        let times = self.handles.values().map(|handle| *handle.printed_until.lock());
        times.fold(searched_at, SystemTime::min)
    }
}

/// Prints the output of a task until it has finished. Tasks and sandboxes outlive a restart of their agent, so it waits
/// for an unreachable agent, unless the task has finished and the command has an end.
async fn copy(
    reader: &mut TaskReader,
    mut updates: watch::Receiver<TaskRecord>,
    printed_until: &Mutex<SystemTime>,
    is_finite: bool,
) -> Result<(), CopyError> {
    let (mut last_output, mut is_outage_reported) = (Instant::now(), false);
    loop {
        // Checked before the files are read, so that the last output is not missed.
        reader.record = updates.borrow_and_update().clone();
        let (has_ended, started_at) = (reader.record.ended_at.is_some(), SystemTime::now());
        let was_connected = reader.is_connected();
        let pause = match reader.catch_up().await {
            Err(CopyError::Read(failure)) if failure.kind == FailureKind::Unreachable && !(has_ended && is_finite) => {
                if !std::mem::replace(&mut is_outage_reported, true) {
                    let task = &reader.record.task.task_id;
                    warn(format_args!(
                        "the agent of task {task} does not respond; retrying: {failure}"
                    ));
                }
                IDLE_READ_INTERVAL
            }
            // The masters refuse to renew a token while the agent is down. A new connection finds out whether it is.
            Err(CopyError::Read(_)) if was_connected => continue,
            Err(error) => return Err(error),
            Ok(_) if has_ended => return Ok(()),
            Ok(progress) => {
                (*printed_until.lock(), is_outage_reported) = (started_at, false);
                if progress != Progress::Idle {
                    last_output = Instant::now();
                }
                match progress {
                    Progress::Behind => continue,
                    _ if last_output.elapsed() > IDLE_AFTER => IDLE_READ_INTERVAL,
                    _ => READ_INTERVAL,
                }
            }
        };
        let _ = tokio::time::timeout(pause, updates.changed()).await;
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::TaskState;

    use super::*;
    use crate::commands::logs::LogOptions;
    use crate::commands::task_search::tests::record;

    #[tokio::test]
    async fn a_follower_gets_each_task_once_as_soon_as_it_has_started() {
        let operator = OperatorClient::new("127.0.0.1:1".parse().unwrap());
        let mut poller = Poller::new(operator, TaskQuery::default(), &TaskPage::default());
        let mut poll = |tasks: &[(&str, TaskState)]| -> String {
            let task = |(id, state): &(&str, TaskState)| {
                let mut record = record(id, "", None);
                record.task.set_state(*state);
                record
            };
            let has_output = |record: &TaskRecord| LogOptions::default().has_output(record);
            let new = poller.take_new(tasks.iter().map(task).collect(), has_output);
            new.into_iter().map(|record| record.task.task_id.value).collect()
        };
        let (running, failed) = (TaskState::TaskRunning, TaskState::TaskFailed);
        assert_eq!(poll(&[("a", running)]), "a");
        assert_eq!(poll(&[("a", failed), ("b", TaskState::TaskStaging)]), "");
        assert_eq!(
            poll(&[("a", failed), ("b", failed), ("c", failed), ("d", running)]),
            "bcd"
        );
    }
}
