//! Delivery of a task's inputs: the outputs of the tasks of earlier steps. The task's agent pulls the files from the
//! other agents. The scheduler names them one by one, each with a scoped token for only that sandbox.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::access::{PassRequest, Right};
use proffer_proto::internal::results::{Input, InputProblem, InputRequest, InputResponse};
use proffer_sdk::operator::AccessClient;
use proffer_sdk::{CallError, Masters};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::agent::{Endpoints, KnownAgent, known_agents, sandbox_path};

/// The time for which the agent of an input may be unavailable, as for a restart.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// An agent responds when it has an input. After a timeout it continues, and then asks for the next one.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

/// A task whose outputs are an input.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) step: String,
    pub(crate) index: u32,
    pub(crate) is_indexed: bool,
    pub(crate) task_id: String,
    pub(crate) agent_id: String,
    pub(crate) manifest: Option<String>,
}

/// A failed delivery to an agent.
#[derive(Debug)]
pub(crate) enum DeliveryError {
    /// The task cannot start.
    Permanent(String),
    /// The attempt is given up. A later one may find the inputs.
    Unavailable(String),
    /// The agent repeats its request, and fails the task after a timeout.
    Transient(String),
}

impl From<CallError> for DeliveryError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Rejected(reason) => Self::Permanent(format!("its inputs were rejected: {reason}")),
            error => Self::Transient(error.to_string()),
        }
    }
}

/// The inputs of one task.
#[derive(Debug)]
pub(crate) struct Inputs {
    pub(crate) masters: Masters,
    pub(crate) framework_id: String,
    pub(crate) run_id: String,
    pub(crate) sources: Vec<Source>,
    /// The agents of the sources by id, as far as they are known.
    pub(crate) agents: BTreeMap<String, KnownAgent>,
}

impl Inputs {
    /// Names the inputs that a task still lacks. Does nothing if it is not waiting for them.
    pub(crate) async fn deliver(&mut self, agent: (&str, &str), task_id: &str) -> Result<(), DeliveryError> {
        let destination = Endpoints::new(&self.masters, agent, &self.framework_id, task_id);
        let mut access = AccessClient::new(self.masters.clone());
        let Some(InputResponse { mut received, .. }) = self.put(&destination, None).await? else {
            return Ok(());
        };
        let mut unavailable_since = None;
        while let Some(source) = self.sources.get(received as usize) {
            let problem = match self.input(&mut access, source).await? {
                Err(problem) => Some(problem),
                Ok(input) => match self.put(&destination, Some((received, input))).await? {
                    None => return Ok(()),
                    Some(response) => {
                        received = response.received;
                        response.problem
                    }
                },
            };
            match problem {
                None => unavailable_since = None,
                Some(InputProblem::Gone(reason)) => {
                    return Err(DeliveryError::Permanent(self.failure(source, "are gone", &reason)));
                }
                Some(InputProblem::Unavailable(reason)) => {
                    if unavailable_since.get_or_insert_with(Instant::now).elapsed() >= UNAVAILABLE_MAX {
                        return Err(DeliveryError::Unavailable(self.failure(
                            source,
                            "are unavailable",
                            &reason,
                        )));
                    }
                    sleep(RETRY_DELAY).await;
                    // The agent may return at another address.
                    if let Ok(agents) = known_agents(&self.masters).await {
                        self.agents = agents;
                    }
                }
            }
        }
        Ok(())
    }

    async fn input(
        &self,
        access: &mut AccessClient,
        source: &Source,
    ) -> Result<Result<Input, InputProblem>, CallError> {
        let Some(agent) = self.agents.get(&source.agent_id) else {
            return Ok(Err(InputProblem::Unavailable(
                "their agent is down or was removed".to_owned(),
            )));
        };
        let request = PassRequest {
            agent_id: source.agent_id.clone(),
            right: Some(Right::Read.into()),
            framework_id: Some(self.framework_id.clone()),
            executor_id: Some(source.task_id.clone()),
        };
        let scoped = match access.pass(request).await {
            // The agent may return under a new id.
            Err(CallError::Rejected(reason)) => return Ok(Err(InputProblem::Unavailable(reason))),
            scoped => scoped?,
        };
        Ok(Ok(Input {
            directory: match source.is_indexed {
                true => format!("{}/{}", source.step, source.index),
                false => source.step.clone(),
            },
            address: agent.address.clone(),
            certificate: scoped.credential,
            token: scoped.token,
            sandbox: sandbox_path(&self.framework_id, &source.task_id),
            manifest: source.manifest.clone(),
        }))
    }

    /// Returns `None` if the task is not waiting for inputs.
    async fn put(
        &self,
        destination: &Endpoints,
        input: Option<(u64, Input)>,
    ) -> Result<Option<InputResponse>, DeliveryError> {
        let count = self.sources.len() as u64;
        let body = json!(InputRequest { count, input });
        let response = destination
            .request(("PUT", "inputs"), Some(body), TRANSFER_TIMEOUT)
            .await?;
        match response.status.as_u16() {
            200 => response
                .json()
                .map_err(|error| DeliveryError::Transient(error.to_string())),
            404 | 409 => Ok(None),
            // The scoped token may have expired.
            401 | 408 | 500.. => Err(DeliveryError::Transient(response.text())),
            _ => Err(CallError::Rejected(response.text()).into()),
        }
    }

    fn failure(&self, source: &Source, state: &str, reason: &str) -> String {
        let (step, index, agent) = (&source.step, source.index, self.agents.get(&source.agent_id));
        let place = agent.map_or_else(
            || format!("the agent {}", source.agent_id),
            |agent| agent.hostname.clone(),
        );
        format!(
            "the outputs of {step}.{index} on {place} {state}: {reason}. Once the run has finished or is cancelled, \
             `proffer job retry {}` repeats the tasks whose outputs are lost; add `--step {step} --index {index}` to \
             repeat this one in any case",
            self.run_id
        )
    }
}
