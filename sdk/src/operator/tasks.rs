//! The search for active and finished tasks.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use proffer_proto::internal::api::tasks_client::TasksClient;
use proffer_proto::internal::task_search::{LIMIT_MAX, PageBuilder};
use proffer_proto::internal::tasks as wire;
use proffer_proto::task_labels;
use proffer_proto::v1::{AgentId, FrameworkId, Label, Task, TaskState, TaskStatus, master};
use tonic::{Code, Response};

use super::{OperatorClient, RESPONSE_BYTES_MAX, agent_address, submit_with_timeout};
use crate::calls::CallError;
use crate::leader_connection::Connection;

/// The conditions of [`OperatorClient::search_tasks`]. A task matches if it meets all that are set.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct TaskQuery {
    /// The task's id.
    pub id: Option<String>,
    /// The start of the task's id.
    pub id_prefix: Option<String>,
    /// The task's framework, which may have been removed.
    pub framework_id: Option<FrameworkId>,
    /// The task's agent. No other agent is asked.
    pub agent_id: Option<AgentId>,
    /// The name of the task's service or job.
    pub workload: Option<String>,
    /// The kind of its workload: one of the constants in [`task_labels`].
    pub workload_kind: Option<String>,
    /// The keys and values of labels that the task has.
    pub labels: Vec<(String, String)>,
    /// The task has this role or one below it.
    pub role: Option<String>,
    /// The task is in one of these states. If all are active states, no agent is asked.
    pub states: Vec<TaskState>,
    /// The task is active, or has finished at or after this time.
    pub since: Option<SystemTime>,
    /// The task has started at or before this time.
    pub until: Option<SystemTime>,
    /// The page size, from 1 to 1,000. The default is 100.
    pub limit: Option<u32>,
    /// The [`TaskPage::next_page_token`] of the previous page.
    pub page_token: Option<String>,
}

/// One page of results. Active tasks come first, and then finished ones, the latest first.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct TaskPage {
    /// The tasks that the caller may list.
    pub tasks: Vec<TaskRecord>,
    /// `None` on the last page. An earlier page may have fewer tasks than the limit.
    pub next_page_token: Option<String>,
    /// The agents whose finished tasks may be missing.
    pub missing_agents: Vec<MissingAgent>,
    /// True if the leading master is too old to ask the agents. The page then has only the tasks that it remembers.
    pub is_from_older_master: bool,
}

/// One run of a task.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct TaskRecord {
    /// The task. Its `agent_id` is the current id of the agent with the sandbox.
    pub task: Task,
    /// `None` for a sandbox that an older agent has left. Its state is then `TASK_UNKNOWN`.
    pub role: Option<String>,
    /// The name of the task's framework.
    pub framework_name: Option<String>,
    /// The host name of the task's agent.
    pub hostname: Option<String>,
    /// The agent's address for [`AgentClient::connect_with`](super::AgentClient::connect_with), while it is connected.
    pub agent_address: Option<String>,
    /// The task's start time, if it is known.
    pub started_at: Option<SystemTime>,
    /// `None` while the task is active.
    pub ended_at: Option<SystemTime>,
    /// The sandbox's path in the agent's file API, without a trailing slash.
    pub sandbox_path: String,
    /// The availability of the sandbox.
    pub sandbox: SandboxState,
}

/// The state of a task's sandbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SandboxState {
    /// It may exist. The master or the agent is too old to report it, or the agent has no record of the task.
    #[default]
    Unknown,
    /// It exists, or the task is about to create it.
    Available,
    /// The agent's garbage collection has removed it.
    Collected,
    /// The task finished before it had one.
    NeverCreated,
    /// Its agent is not connected to the leading master.
    AgentDown,
    /// Its agent is no longer part of the cluster.
    AgentRemoved,
}

/// An agent that has not answered a search.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingAgent {
    /// The agent's id.
    pub agent_id: AgentId,
    /// The agent's host name.
    pub hostname: String,
    /// Why it has not answered.
    pub reason: MissingReason,
}

/// The reason why an agent has not answered. Its text completes a sentence that starts with the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MissingReason {
    /// It is not connected to the leading master.
    #[error("is down")]
    Down,
    /// Its version stores no records.
    #[error("is too old to report finished tasks")]
    TooOld,
    /// It is connected, but has not answered in time.
    #[error("did not answer in time")]
    TimedOut,
}

impl TaskRecord {
    /// Returns the latest status. For a finished task, it has the exit cause.
    pub fn status(&self) -> Option<&TaskStatus> {
        self.task.statuses.last()
    }

    /// Returns the kind and name of its workload.
    pub fn workload(&self) -> Option<(&'static str, &str)> {
        task_labels::workload(&self.task.task_id.value, self.task.labels.as_ref())
    }

    /// Returns the CPU time of a finished task.
    pub fn cpu_time(&self) -> Option<Duration> {
        task_labels::cpu_time(self.status()?)
    }

    /// Returns the peak memory usage of a finished task.
    pub fn memory_peak_bytes(&self) -> Option<u64> {
        task_labels::memory_peak_bytes(self.status()?)
    }
}

/// Describes a task from another source, such as [`OperatorClient::get_tasks`].
impl From<Task> for TaskRecord {
    fn from(task: Task) -> Self {
        record(wire::Record::of(task))
    }
}

impl OperatorClient {
    /// Searches the active tasks, and the finished tasks of which agents have records.
    ///
    /// ```no_run
    /// # async fn example(mut operator: proffer_sdk::operator::OperatorClient) -> anyhow::Result<()> {
    /// let mut query = proffer_sdk::operator::TaskQuery::default();
    /// query.workload = Some("web".into());
    /// for record in operator.search_tasks(&query).await?.tasks {
    ///     println!("{} {:?}", record.task.task_id, record.memory_peak_bytes());
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn search_tasks(&mut self, query: &TaskQuery) -> Result<TaskPage, CallError> {
        let (query, timeout) = (to_wire(query), self.timeout);
        let attempt = |connection: Connection| {
            let mut client = TasksClient::new(connection.channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
            let query = query.clone();
            let search = async move {
                match client.search(query).await {
                    Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                    result => result.map(|response| response.map(Some)),
                }
            };
            async move {
                // A search may wait for slow agents, so a quick call first detects a frozen master.
                if !connection.confirmed {
                    let mut call = master::Call::default();
                    call.set_type(master::call::Type::GetMaster);
                    submit_with_timeout(&connection, call, connection.response_timeout).await?;
                }
                connection.attempt(timeout, search).await
            }
        };
        let (page, address) = self.leader.call(self.timeout, attempt).await?;
        self.address = Some(address);
        let Some(page) = page else {
            return self.search_older_master(&query).await;
        };
        Ok(TaskPage {
            tasks: page.records.into_iter().map(record).collect(),
            next_page_token: page.next_page_token,
            missing_agents: page.missing_agents.into_iter().map(missing_agent).collect(),
            is_from_older_master: false,
        })
    }

    /// Like [`Self::search_tasks`], but follows the page tokens until it has `tasks_max` tasks or there are no more.
    pub async fn search_all_tasks(&mut self, query: &TaskQuery, tasks_max: usize) -> Result<TaskPage, CallError> {
        let (mut query, mut all) = (query.clone(), TaskPage::default());
        // A task that finishes during the search is in two pages.
        let mut active = BTreeMap::new();
        loop {
            query.limit = Some(tasks_max.saturating_sub(all.tasks.len()).clamp(1, LIMIT_MAX as usize) as u32);
            let page = self.search_tasks(&query).await?;
            for record in page.tasks {
                let key = (record.task.task_id.clone(), record.sandbox_path.clone());
                if let Some(index) = active.remove(&key) {
                    all.tasks[index] = record;
                    continue;
                }
                if record.ended_at.is_none() {
                    active.insert(key, all.tasks.len());
                }
                all.tasks.push(record);
            }
            all.missing_agents.extend(page.missing_agents);
            all.missing_agents.sort_by(|a, b| a.agent_id.cmp(&b.agent_id));
            all.missing_agents.dedup_by(|a, b| a.agent_id == b.agent_id);
            all.is_from_older_master |= page.is_from_older_master;
            all.next_page_token.clone_from(&page.next_page_token);
            query.page_token = page.next_page_token;
            if query.page_token.is_none() || all.tasks.len() >= tasks_max {
                return Ok(all);
            }
        }
    }

    async fn search_older_master(&mut self, query: &wire::Query) -> Result<TaskPage, CallError> {
        let validated = query.validate();
        validated.map_err(|rejection| CallError::Rejected(rejection.to_string()))?;
        let (tasks, agents) = (self.get_tasks().await?, self.get_agents().await?.agents);
        let tasks = [tasks.tasks, tasks.unreachable_tasks, tasks.completed_tasks];
        let is_on_agent = |task: &Task| query.agent_id.as_ref().is_none_or(|id| *id == task.agent_id.value);
        let mut page = PageBuilder::new(query.clone());
        for task in tasks.into_iter().flatten().filter(is_on_agent) {
            page.add(wire::Record::of(task));
        }
        let (mut records, next_page_token) = page.finish();
        let agents = BTreeMap::from_iter(agents.iter().map(|agent| (agent.agent_info.id.as_ref(), agent)));
        for record in &mut records {
            let agent = agents.get(&Some(&record.task.agent_id));
            record.hostname = agent.map(|agent| agent.agent_info.hostname.clone());
            record.agent_address = agent.map(|agent| agent_address(agent));
            if agent.is_none() {
                record.set_sandbox(wire::record::Sandbox::AgentDown);
            }
        }
        Ok(TaskPage {
            next_page_token,
            tasks: records.into_iter().map(record).collect(),
            missing_agents: Vec::new(),
            is_from_older_master: true,
        })
    }
}

fn to_wire(query: &TaskQuery) -> wire::Query {
    let query = query.clone();
    let microseconds = |time: SystemTime| {
        let elapsed = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX)
    };
    let label = |(key, value)| Label {
        key,
        value: Some(value),
    };
    wire::Query {
        id: query.id,
        id_prefix: query.id_prefix,
        framework_id: query.framework_id.map(|id| id.value),
        agent_id: query.agent_id.map(|id| id.value),
        workload: query.workload,
        workload_kind: query.workload_kind,
        labels: query.labels.into_iter().map(label).collect(),
        role: query.role,
        states: query.states.into_iter().map(Into::into).collect(),
        since_us: query.since.map(microseconds),
        until_us: query.until.map(microseconds),
        limit: query.limit,
        page_token: query.page_token,
    }
}

fn record(record: wire::Record) -> TaskRecord {
    use wire::record::Sandbox;
    let time = |microseconds: i64| {
        let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(microseconds.max(0) as u64));
        time.unwrap_or(SystemTime::UNIX_EPOCH)
    };
    TaskRecord {
        sandbox_path: record.sandbox_path(),
        sandbox: match record.sandbox() {
            Sandbox::Unknown => SandboxState::Unknown,
            Sandbox::Available => SandboxState::Available,
            Sandbox::Collected => SandboxState::Collected,
            Sandbox::NeverCreated => SandboxState::NeverCreated,
            Sandbox::AgentDown => SandboxState::AgentDown,
            Sandbox::AgentRemoved => SandboxState::AgentRemoved,
        },
        task: record.task,
        role: record.role,
        framework_name: record.framework_name,
        hostname: record.hostname,
        agent_address: record.agent_address,
        started_at: record.started_us.map(time),
        ended_at: record.ended_us.map(time),
    }
}

fn missing_agent(agent: wire::MissingAgent) -> MissingAgent {
    use wire::missing_agent::Reason;
    MissingAgent {
        reason: match agent.reason() {
            Reason::Down => MissingReason::Down,
            Reason::TooOld => MissingReason::TooOld,
            Reason::TimedOut => MissingReason::TimedOut,
        },
        agent_id: agent.agent_id.as_str().into(),
        hostname: agent.hostname,
    }
}
