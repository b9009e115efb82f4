//! Resource usage of the last half hour, fetched from an agent.

use http::StatusCode;
use proffer_http::client::Request;
use proffer_master_core::Caller;
use proffer_pages::model::{Agent, AgentState, Task};
use proffer_pages::text::encoded;
use proffer_pages::usage::Usage;
use proffer_proto::access::{PassRequest, Right};

use super::files::AGENT_TIMEOUT;
use crate::transport::agent_tokens::AgentTokens;

/// Fetches the usage of an agent's containers, or the full history of one task. Returns `None` if the agent is
/// unreachable or too old to report it.
pub(super) async fn fetch(agents: &AgentTokens, agent: &Agent, task: Option<&Task>) -> Option<Result<Usage, String>> {
    let is_away = matches!(agent.state, AgentState::Unreachable | AgentState::Recovered);
    if is_away || agent.address.is_empty() {
        return None;
    }
    let about = task.map(|task| {
        let (framework, id) = (encoded(&task.framework_id, ""), encoded(&task.id, ""));
        format!("?framework_id={framework}&task_id={id}")
    });
    let path = format!("/monitor/usage{}", about.unwrap_or_default());
    let request = Request::get(&agent.address, path).within(AGENT_TIMEOUT);
    let whole = PassRequest {
        agent_id: agent.id.clone(),
        right: Some(Right::List.into()),
        ..PassRequest::default()
    };
    // Pages show only the agent's totals, and the container of a task that the caller may see.
    let answer = match agents.admit(&Caller::Administrator, request, whole).await.send().await {
        Ok(answer) => answer,
        Err(error) => return Some(Err(format!("Failed to reach the agent: {error}."))),
    };
    match answer.status {
        StatusCode::NOT_FOUND => None,
        status if !status.is_success() => Some(Err(answer.text())),
        _ => Some(answer.json().map_err(|error| error.to_string())),
    }
}
