//! The search for active and finished tasks. It merges the leader's tasks with the records of the agents, and keeps
//! nothing afterwards.
//!
//! In a large cluster, each agent contributes few records to a page. So the first round asks each for a few. Later
//! rounds ask only those agents for more whose last record is still within the page.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use proffer_http::HttpError;
use proffer_master_core::ConnectionId;
use proffer_master_core::view::{Agent, AgentState, View, Visibility};
use proffer_proto::internal::address;
use proffer_proto::internal::task_search::{AGENTS_TIMEOUT, PageBuilder, Position};
use proffer_proto::internal::tasks::missing_agent::Reason;
use proffer_proto::internal::tasks::record::Sandbox;
use proffer_proto::internal::tasks::{MissingAgent, Page, Query, Record, Search, agent_request};
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::{AgentId, TaskState, task_status};
use proffer_units::unix_time;
use prost::Message as _;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::Context;
use crate::team_lanes::TeamLanes;
use crate::transport::agent_history::AgentHistories;

/// Limits the searches that ask several agents.
static SEARCHES: Semaphore = Semaphore::const_new(16);
static SEARCH_LANES: TeamLanes = TeamLanes::new(1);
/// The limit on one search's pending requests.
const REQUESTS_MAX: usize = 1024;
/// For this long after an election, a search waits briefly for agents that have not reregistered.
const REREGISTRATION_PERIOD: Duration = Duration::from_secs(10);
const REREGISTRATION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Larger tasks are abridged.
const RECORD_BYTES_MAX: usize = 16 << 10;

/// An agent whose history is searched.
struct Source {
    id: AgentId,
    hostname: String,
    address: String,
    connection: ConnectionId,
    /// The last record that it has sent.
    last: Option<Position>,
}

/// A search in progress.
struct Merge {
    page: PageBuilder,
    /// The agents that may have more records.
    sources: Vec<Source>,
    missing: Vec<MissingAgent>,
}

impl Context {
    /// Returns one page of the tasks that the caller may list.
    pub(in crate::transport) async fn search_tasks(&self, query: Query) -> Result<Page, HttpError> {
        self.permit(Type::GetTasks)?;
        let validated = query.validate();
        validated.map_err(|rejection| HttpError::new(StatusCode::BAD_REQUEST, rejection.to_string()))?;
        let _permit = match query.includes_finished() && query.agent_id.is_none() {
            true => SEARCH_LANES.acquire(self.tenant(), SEARCHES.acquire()).await.ok(),
            false => None,
        };
        let (view, histories, copy) = (self.settled_view().await?, self.histories.clone(), query.clone());
        let visibility = view.visibility().clone();
        let start = move || Merge::start(&view, &histories, &copy);
        let mut merge = self.reader_permit().await.run(start).await?;
        let mut limit = 0;
        while !merge.sources.is_empty() {
            limit = (2 * query.page_size() / merge.sources.len()).max(4 * limit).max(2);
            limit = limit.min(query.page_size());
            merge.ask_agents(&self.histories, &visibility, &query, limit).await;
        }
        let (records, next_page_token) = merge.page.finish();
        merge.missing.sort_by(|left, right| left.hostname.cmp(&right.hostname));
        Ok(Page {
            records: deduplicate(records),
            next_page_token,
            missing_agents: merge.missing,
        })
    }

    /// Returns a view. Just after an election, it first waits briefly for the agents.
    pub(in crate::transport) async fn settled_view(&self) -> Result<Arc<View>, HttpError> {
        let deadline = Instant::now() + AGENTS_TIMEOUT;
        loop {
            let view = self.view().await?;
            let since_election = unix_time::now().as_secs_f64() - view.elected().as_secs_f64();
            if since_election.abs() > REREGISTRATION_PERIOD.as_secs_f64()
                || Instant::now() >= deadline
                || view.incomplete(Type::GetTasks).is_none()
            {
                return Ok(view);
            }
            drop(view);
            tokio::time::sleep(REREGISTRATION_POLL_INTERVAL).await;
        }
    }
}

impl Merge {
    /// Adds the leader's tasks, and lists the agents to ask.
    fn start(view: &View, histories: &AgentHistories, query: &Query) -> Self {
        let mut merge = Merge {
            page: PageBuilder::new(query.clone()),
            sources: Vec::new(),
            missing: Vec::new(),
        };
        let agents = HashMap::<&AgentId, Agent<'_>>::from_iter(view.agents().map(|agent| (agent.id(), agent)));
        for record in view.task_records(query) {
            if let Some(record) = locate(agents.get(&record.task.agent_id).copied(), histories, record) {
                merge.page.add(record);
            }
        }
        let agents = view.agents();
        for agent in agents.filter(|agent| query.agent_id.as_ref().is_none_or(|id| *id == agent.id().value)) {
            let hostname = &agent.info().hostname;
            let reason = match (agent.connection(), query.includes_finished()) {
                (Some(connection), true) if histories.has(connection) => {
                    merge.sources.push(Source {
                        id: agent.id().clone(),
                        hostname: hostname.clone(),
                        address: address::join(hostname, agent.info().port()),
                        connection,
                        last: None,
                    });
                    continue;
                }
                (Some(_), true) => Reason::TooOld,
                (None, true) => Reason::Down,
                // The leader does not even know its active tasks.
                (_, false) if agent.state() == AgentState::Recovered => Reason::Down,
                (_, false) => continue,
            };
            merge.missing.push(missing(agent.id(), hostname, reason));
        }
        merge
    }

    /// Asks each source for its next `limit` records, and keeps the sources that are needed again.
    async fn ask_agents(&mut self, histories: &AgentHistories, visibility: &Visibility, query: &Query, limit: usize) {
        let scope = visibility.scope();
        let ask = |source: Source| {
            let page_token = source.last.as_ref().map(Position::to_string);
            let query = Query {
                limit: Some(limit as u32),
                page_token: page_token.or_else(|| query.page_token.clone()),
                ..query.clone()
            };
            let request = agent_request::Body::Search(Search {
                query,
                scope: scope.clone(),
            });
            async move { (histories.ask(source.connection, request).await, source) }
        };
        let sources = stream::iter(std::mem::take(&mut self.sources));
        let mut responses = sources.map(ask).buffer_unordered(REQUESTS_MAX);
        while let Some((response, mut source)) = responses.next().await {
            let response = match response {
                Ok(response) => response,
                Err(reason) => {
                    self.missing.push(missing(&source.id, &source.hostname, reason));
                    continue;
                }
            };
            let (has_more, previous) = (response.has_more(), source.last.clone().or_else(|| query.after()));
            let records = response.records.into_iter().take(limit);
            let records = records.filter_map(|record| visibility.filter_record(record));
            for mut record in records.filter(|record| query.matches(record)) {
                source.last = source.last.max(Some(record.position()));
                // The agent may have had another id when the task ran.
                record.task.agent_id = source.id.clone();
                record.hostname.get_or_insert_with(|| source.hostname.clone());
                record.agent_address = Some(source.address.clone());
                self.page.add(record);
            }
            if has_more && source.last > previous {
                self.sources.push(source);
            }
        }
        let next_page = self.page.next_page();
        self.sources
            .retain(|source| next_page.is_none() || source.last.as_ref() < next_page);
    }
}

/// Adds the agent's data to one of the leader's tasks. Returns `None` if the agent knows better how the task ended.
fn locate(agent: Option<Agent<'_>>, histories: &AgentHistories, mut record: Record) -> Option<Record> {
    let connection = agent.and_then(|agent| agent.connection());
    let last = record.task.statuses.last();
    let is_end_reported =
        last.is_some_and(|last| last.state().is_terminal() && last.source() != task_status::Source::Master);
    let (has_ended, has_run) = (record.ended_us.is_some(), record.container().is_some());
    if has_ended && has_run && !is_end_reported && connection.is_some_and(|connection| histories.has(connection)) {
        return None;
    }
    let was_rejected = matches!(record.task.state(), TaskState::TaskError | TaskState::TaskDropped);
    record.set_sandbox(match (agent, connection) {
        _ if was_rejected && !has_run => Sandbox::NeverCreated,
        (None, _) => Sandbox::AgentRemoved,
        (_, None) => Sandbox::AgentDown,
        _ if has_ended => Sandbox::Unknown,
        _ => Sandbox::Available,
    });
    if let Some(info) = agent.map(|agent| agent.info()) {
        record.hostname = Some(info.hostname.clone());
        record.agent_address = connection.map(|_| address::join(&info.hostname, info.port()));
    }
    if record.encoded_len() > RECORD_BYTES_MAX {
        record.abridge();
    }
    Some(record)
}

fn missing(id: &AgentId, hostname: &str, reason: Reason) -> MissingAgent {
    MissingAgent {
        agent_id: id.value.clone(),
        hostname: hostname.to_owned(),
        reason: Some(reason.into()),
    }
}

/// Keeps one record of each run. The leader and an agent can disagree about its end.
fn deduplicate(records: Vec<Record>) -> Vec<Record> {
    let is_from_agent = |record: &Record| {
        let is_checked = matches!(record.sandbox(), Sandbox::Available | Sandbox::Collected);
        record.ended_us.is_some() && is_checked
    };
    let rank = |record: &Record| (record.role.is_some(), is_from_agent(record));
    let (mut indices, mut kept) = (HashMap::new(), Vec::<Option<Record>>::new());
    for record in records {
        if record.run().is_some() {
            let key = (record.task.task_id.value.clone(), record.sandbox_path());
            let index = indices.entry(key).or_insert(kept.len());
            match kept.get_mut(*index) {
                Some(Some(earlier)) if rank(earlier) >= rank(&record) => continue,
                Some(earlier) => *earlier = None,
                None => {}
            }
            *index = kept.len();
        }
        kept.push(Some(record));
    }
    kept.into_iter().flatten().collect()
}
