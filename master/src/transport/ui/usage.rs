//! Resource usage of the last half hour, fetched from an agent.
//!
//! The request to the agent carries a scoped token: a short-lived token for that one agent, which the protocol calls a
//! pass.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use proffer_http::client::Request;
use proffer_master_core::Caller;
use proffer_pages::Model;
use proffer_pages::model::{Agent, AgentState, Task, Workload};
use proffer_pages::text::encoded;
use proffer_pages::usage::Usage;
use proffer_proto::access::{PassRequest, Right};

use super::UiState;
use super::cache::Cache;
use super::files::AGENT_TIMEOUT;
use crate::transport::agent_tokens::AgentTokens;

/// The number of agents that are asked for the usage of a workload.
const AGENTS_MAX: usize = 50;
/// A slower agent is left out of the usage of a workload.
const WORKLOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// The usage of each agent's containers, by agent id.
pub(super) type UsageCache = Cache<Option<Usage>>;

/// Fetches the latest usage of the containers on the agents of a workload's tasks.
pub(super) async fn of_workload(site: &UiState, model: &Model, workload: &Workload) -> Usage {
    let agents: BTreeSet<usize> = model
        .active_tasks_of(workload)
        .iter()
        .filter_map(|task| task.agent)
        .collect();
    let requests = agents.into_iter().take(AGENTS_MAX).map(|index| {
        let (tokens, agent) = (site.agents.clone(), model.agents[index].clone());
        site.usage.get(agent.id.clone(), async move {
            let usage = tokio::time::timeout(WORKLOAD_TIMEOUT, fetch(&tokens, &agent, None));
            usage.await.ok()??.ok()
        })
    });
    let requests: Vec<_> = requests.collect();
    let answers = join_all(requests).await.into_iter().flatten().flatten();
    Usage {
        containers: answers.flat_map(|usage| usage.containers).collect(),
        ..Usage::default()
    }
}

/// Fetches the usage of an agent's containers, or the full history of one task. Returns `None` if the agent is
/// unreachable or too old to report it.
pub(super) async fn fetch(agents: &AgentTokens, agent: &Agent, task: Option<&Task>) -> Option<Result<Usage, String>> {
    let is_unreachable = matches!(agent.state, AgentState::Unreachable | AgentState::Recovered);
    if is_unreachable || agent.address.is_empty() {
        return None;
    }
    let task_query = task.map(|task| {
        let (framework, id) = (encoded(&task.framework_id, ""), encoded(&task.id, ""));
        format!("?framework_id={framework}&task_id={id}")
    });
    let path = format!("/monitor/usage{}", task_query.unwrap_or_default());
    let request = Request::get(&agent.address, path).within(AGENT_TIMEOUT);
    let pass_request = PassRequest {
        agent_id: agent.id.clone(),
        right: Some(Right::List.into()),
        ..PassRequest::default()
    };
    // The request is made as the administrator. That leaks nothing to the viewer: pages show only the agent's totals,
    // and the containers of tasks that the viewer may see.
    let response = match agents
        .authorize(&Caller::Administrator, request, pass_request)
        .await
        .send()
        .await
    {
        Ok(response) => response,
        Err(error) => return Some(Err(format!("Failed to reach the agent: {error}."))),
    };
    match response.status {
        StatusCode::NOT_FOUND => None,
        status if !status.is_success() => Some(Err(response.text())),
        _ => Some(response.json().map_err(|error| error.to_string())),
    }
}
