//! The requests that concern the results on many agents: the search for lost outputs, `job clean`, and leases.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::stream::{self, StreamExt as _};
use proffer_proto::internal::results::{ResultsRequest, ResultsResponse};
use proffer_sdk::Masters;
use proffer_sdk::internal::RequestError;

use super::agent::{KnownAgent, PARALLEL, call_results, known_agents};
use super::{Cleaned, Sandbox};

/// The number of tasks that an agent checks in one request.
const CHECKS_MAX: usize = 500;

/// Returns the ids of the tasks whose outputs are gone or have changed, or whose agents are down. Each task is given by
/// its id, its agent's id and the digest of its manifest.
pub(crate) async fn lost(
    masters: &Masters,
    framework_id: &str,
    tasks: Vec<(String, String, Option<String>)>,
) -> Result<BTreeSet<String>, RequestError> {
    if tasks.is_empty() {
        return Ok(BTreeSet::new());
    }
    let mut by_agent: BTreeMap<String, Vec<(String, Option<String>)>> = BTreeMap::new();
    for (task_id, agent_id, manifest) in tasks {
        by_agent.entry(agent_id).or_default().push((task_id, manifest));
    }
    let mut agents = known_agents(masters).await?;
    let mut checks = Vec::new();
    for (agent_id, tasks) in by_agent {
        checks.push(lost_on(masters, framework_id, agents.remove(&agent_id), tasks));
    }
    let (mut checks, mut lost) = (stream::iter(checks).buffer_unordered(PARALLEL), BTreeSet::new());
    while let Some(found) = checks.next().await {
        lost.extend(found?);
    }
    Ok(lost)
}

async fn lost_on(
    masters: &Masters,
    framework_id: &str,
    agent: Option<KnownAgent>,
    tasks: Vec<(String, Option<String>)>,
) -> Result<Vec<String>, RequestError> {
    if let Some(agent) = agent {
        match check(masters, framework_id, &agent, &tasks).await {
            Ok(lost) => return Ok(lost),
            Err(reason) if agent.may_be_up => {
                return Err(RequestError::unavailable(format!(
                    "failed to check the outputs on {}: {reason}; try again when the agent responds or counts as down",
                    agent.hostname
                )));
            }
            Err(_) => {}
        }
    }
    Ok(tasks.into_iter().map(|(task_id, _)| task_id).collect())
}

async fn check(
    masters: &Masters,
    framework_id: &str,
    agent: &KnownAgent,
    tasks: &[(String, Option<String>)],
) -> Result<Vec<String>, String> {
    let mut lost = Vec::new();
    for tasks in tasks.chunks(CHECKS_MAX) {
        let request = ResultsRequest {
            check: tasks.iter().cloned().collect(),
            ..ResultsRequest::default()
        };
        if let Some(response) = call_results(masters, agent, framework_id, &request).await? {
            lost.extend(response.lost);
            continue;
        }
        for (task_id, _) in tasks {
            let sandbox = Sandbox {
                address: agent.address.clone(),
                agent_id: agent.id.clone(),
                framework_id: framework_id.to_owned(),
                task_id: task_id.clone(),
                outputs: Vec::new(),
                manifest: None,
            };
            match sandbox.list_unrecorded(masters).await {
                Ok(_) => {}
                Err(RequestError::Conflict { .. }) => lost.push(task_id.clone()),
                Err(error) => return Err(error.to_string()),
            }
        }
    }
    Ok(lost)
}

/// Sends its request to each agent for which `request` returns one.
pub(crate) async fn call_agents(
    masters: &Masters,
    framework_id: &str,
    mut request: impl FnMut(&KnownAgent) -> Option<ResultsRequest>,
) -> Result<Vec<(KnownAgent, Result<ResultsResponse, String>)>, RequestError> {
    let mut calls = Vec::new();
    for agent in known_agents(masters).await?.into_values() {
        let Some(request) = request(&agent) else { continue };
        calls.push(async move {
            let response = call_results(masters, &agent, framework_id, &request).await;
            (agent, response.map(Option::unwrap_or_default))
        });
    }
    Ok(stream::iter(calls).buffer_unordered(PARALLEL).collect().await)
}

/// The results of finished runs that are to be removed.
#[derive(Debug)]
pub(crate) struct Removal {
    pub(crate) run_id: String,
    pub(crate) framework_id: String,
    pub(crate) groups: Vec<String>,
    /// The ids of the agents that are known to have some. Others may have logs.
    pub(crate) holders: BTreeSet<String>,
}

impl Removal {
    pub(crate) async fn run(&self, masters: &Masters) -> Result<Cleaned, RequestError> {
        if self.groups.is_empty() {
            return Ok(Cleaned::default());
        }
        let request = |agent: &KnownAgent| {
            (agent.may_be_up || self.holders.contains(&agent.id)).then(|| ResultsRequest {
                remove: self.groups.clone(),
                ..ResultsRequest::default()
            })
        };
        let (mut cleaned, mut missing) = (Cleaned::default(), self.holders.clone());
        for (agent, response) in call_agents(masters, &self.framework_id, request).await? {
            missing.remove(&agent.id);
            match response {
                Ok(response) => cleaned.bytes += response.removed_bytes,
                Err(reason) => cleaned
                    .problems
                    .push(format!("the agent on {}: {reason}", agent.hostname)),
            }
        }
        let missing = missing
            .iter()
            .map(|id| format!("the agent {id} is down or was removed"));
        cleaned.problems.extend(missing);
        cleaned.id.clone_from(&self.run_id);
        Ok(cleaned)
    }
}
