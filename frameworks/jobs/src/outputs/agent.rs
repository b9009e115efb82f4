//! Requests to the file endpoints of agents.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proffer_http::client::{Answer, Request};
use proffer_proto::access::Right;
use proffer_proto::internal::results::{ResultsRequest, ResultsResponse};
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_sdk::internal::RequestError;
use proffer_sdk::operator::{AgentTokens, OperatorClient, agent_address};
use proffer_sdk::{CallError, Masters};
use serde_json::{Value, json};

/// It is shorter than the timeout of the `proffer` command.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

/// The number of agents that are called at once.
pub(super) const PARALLEL: usize = 32;

/// An agent that the leading master knows.
#[derive(Clone, Debug)]
pub(crate) struct KnownAgent {
    pub(crate) id: String,
    pub(crate) hostname: String,
    pub(crate) address: String,
    /// True if the master has reason to expect a response.
    pub(crate) may_be_up: bool,
}

impl From<&Agent> for KnownAgent {
    fn from(agent: &Agent) -> Self {
        Self {
            id: agent.agent_info.id.clone().unwrap_or_default().value,
            hostname: agent.agent_info.hostname.clone(),
            address: agent_address(agent),
            may_be_up: agent.active || agent.deactivated(),
        }
    }
}

/// Lists the registered agents by id, and those that the leader still expects after its election.
pub(super) async fn known_agents(masters: &Masters) -> Result<BTreeMap<String, KnownAgent>, RequestError> {
    let listed = OperatorClient::new(masters.clone()).timeout(TIMEOUT).get_agents().await;
    let listed = listed.map_err(|error| RequestError::unavailable(format!("failed to list the agents: {error}")))?;
    let recovered = listed.recovered_agents.into_iter().map(|agent_info| Agent {
        agent_info,
        active: true,
        ..Agent::default()
    });
    let agents = recovered.chain(listed.agents).map(|agent| KnownAgent::from(&agent));
    Ok(agents.map(|agent| (agent.id.clone(), agent)).collect())
}

pub(super) fn sandbox_path(framework_id: &str, task_id: &str) -> String {
    format!("/frameworks/{framework_id}/executors/{task_id}/runs/latest")
}

/// The file endpoints of an agent, for one task or, if the task id is empty, for the whole framework.
#[derive(Debug)]
pub(super) struct Endpoints {
    address: String,
    pub(super) tokens: AgentTokens,
    query: String,
}

impl Endpoints {
    pub(super) fn new(masters: &Masters, (agent_id, address): (&str, &str), framework_id: &str, task_id: &str) -> Self {
        let tokens = AgentTokens::new(masters, agent_id.into());
        Self {
            address: address.to_owned(),
            tokens: tokens.within(&framework_id.into(), &task_id.into()),
            query: utf8_percent_encode(&sandbox_path(framework_id, task_id), NON_ALPHANUMERIC).to_string(),
        }
    }

    /// A request with a body needs the permission `exec`, and one without it `read`.
    pub(super) async fn request(
        &self,
        (method, endpoint): (&str, &str),
        body: Option<Value>,
        timeout: Duration,
    ) -> Result<Answer, CallError> {
        let route = format!("/files/{endpoint}?path={}", self.query);
        let mut request = Request::new(method, &self.address, route).within(timeout);
        request = request.over(self.tokens.connector().await?);
        if let Some(token) = self
            .tokens
            .token(if body.is_some() { Right::Exec } else { Right::Read })
            .await?
        {
            request = request.token(&token);
        }
        if let Some(body) = &body {
            request = request.json(body);
        }
        let response = request.send().await;
        response.map_err(|error| CallError::Disconnected(error.to_string()))
    }
}

/// Calls `/files/results`. Returns `None` if the agent is of an older release, which keeps no results.
pub(super) async fn call_results(
    masters: &Masters,
    agent: &KnownAgent,
    framework_id: &str,
    request: &ResultsRequest,
) -> Result<Option<ResultsResponse>, String> {
    let endpoints = Endpoints::new(masters, (&agent.id, &agent.address), framework_id, "");
    let response = endpoints.request(("POST", "results"), Some(json!(request)), TIMEOUT);
    let response = response.await.map_err(|error| match error {
        CallError::Rejected(reason) | CallError::NotSubscribed(reason) | CallError::Disconnected(reason) => reason,
    })?;
    match response.status.as_u16() {
        200 => response.json().map(Some).map_err(|error| error.to_string()),
        // An older agent requires `read` for every path that it does not know.
        403 | 404 => Ok(None),
        _ => Err(response.text()),
    }
}
