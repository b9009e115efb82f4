//! The facts from the masters that decide whether a change is admitted: task bounds, secrets, agents and quotas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use proffer_proto::permissions::{covers, shell_word};
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::{Rejection, secrets};

use super::RequestError;
use crate::masters::Masters;
use crate::operator::{OperatorClient, TaskBounds};
use crate::state::{State, StateError};
use crate::wait_reason::{ClusterSnapshot, WaitCause, WaitingTasks, unless_rejected};

const TIMEOUT: Duration = Duration::from_secs(5);
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);

pub type TaskBoundsByRole = BTreeMap<String, TaskBounds>;

/// A scheduler's client for these facts. The event loop may call only [`Self::bounds`], which does not wait.
#[derive(Clone, Debug)]
pub struct Admission {
    operator: OperatorClient,
    secrets: State,
    bounds: Arc<Mutex<Arc<TaskBoundsByRole>>>,
}

impl Admission {
    pub fn new(masters: Masters) -> Self {
        Self {
            operator: OperatorClient::new(masters.clone()).timeout(TIMEOUT),
            secrets: State::of(masters, secrets::NAMESPACE).timeout(TIMEOUT),
            bounds: Arc::default(),
        }
    }

    /// The task bounds that the masters last returned.
    pub fn bounds(&self) -> Arc<TaskBoundsByRole> {
        self.bounds.lock().clone()
    }

    /// Fetches the bounds, so that a request sees those that were set before it. A failure keeps the known ones.
    pub async fn refresh_bounds(&self) {
        if let Ok(list) = self.operator.clone().get_task_bounds().await {
            *self.bounds.lock() = Arc::new(list.by_role);
        }
    }

    /// The background task that keeps the bounds current for a scheduler's own changes.
    pub async fn follow_bounds(self) {
        loop {
            self.refresh_bounds().await;
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Returns the secrets for which the masters would refuse a task of `role`, by name.
    pub async fn unusable_secrets(
        &self,
        role: &str,
        names: BTreeSet<String>,
    ) -> Result<BTreeMap<String, Rejection>, RequestError> {
        let checks: Vec<_> = names.iter().map(|name| self.check_secret(role, name)).collect();
        let checked = try_join_all(checks).await?;
        let checked = names.into_iter().zip(checked);
        Ok(checked.filter_map(|(name, problem)| Some((name, problem?))).collect())
    }

    async fn check_secret(&self, role: &str, name: &str) -> Result<Option<Rejection>, RequestError> {
        // This comes first, so that a team does not learn which secrets another one has.
        if !secrets::role_of(name).is_some_and(|owner| covers(owner, role)) {
            let problem = format!("is {name:?}, but the role {role} may not use the secret `{name}`");
            let accepted = format!("a secret of that role or of a parent, such as {role}/NAME");
            return Ok(Some(Rejection::new("secret", problem, accepted)));
        }
        match self.secrets.get(name).await {
            Ok(None) => {
                let problem = format!("is missing: there is no secret `{name}`");
                let accepted = format!(
                    "an existing one; store it with `proffer secret put {}`",
                    shell_word(name)
                );
                Ok(Some(Rejection::new("secret", problem, accepted)))
            }
            // The scheduler may be unable to see the secrets of a parent role. The launch then decides.
            Ok(Some(_)) | Err(StateError::Rejected(_) | StateError::Unsupported(_)) => Ok(None),
            Err(error) => Err(unchecked(&error)),
        }
    }

    /// Fetches the agents and quotas. Agents that have not reregistered since an election are listed as inactive.
    /// Returns `None` if the scheduler may not list agents.
    pub async fn cluster(&self) -> Result<Option<ClusterSnapshot>, RequestError> {
        let mut operator = self.operator.clone();
        let listed = unless_rejected(operator.get_agents().await.map(Some));
        let Some(listed) = listed.map_err(|error| unchecked(&error))? else {
            return Ok(None);
        };
        let recovered = listed.recovered_agents.into_iter().map(|agent_info| Agent {
            total_resources: agent_info.resources.clone(),
            agent_info,
            ..Agent::default()
        });
        Ok(Some(ClusterSnapshot {
            agents: listed.agents.into_iter().chain(recovered).collect(),
            quota: unless_rejected(operator.get_quota().await).map_err(|error| unchecked(&error))?,
            ..ClusterSnapshot::default()
        }))
    }
}

/// Returns why tasks would not fit even if all agents were idle and available. Waiting does not help them.
pub fn never_fits(cluster: &ClusterSnapshot, tasks: &WaitingTasks<'_>) -> Option<String> {
    let idle_agent = |agent: &Agent| Agent {
        agent_info: agent.agent_info.clone(),
        total_resources: agent.total_resources.clone(),
        active: true,
        ..Agent::default()
    };
    let mut idle = ClusterSnapshot {
        agents: cluster.agents.iter().map(idle_agent).collect(),
        ..ClusterSnapshot::default()
    };
    idle.quota.configs.clone_from(&cluster.quota.configs);

    let reason = idle.explain(tasks);
    (reason.cause != WaitCause::Offer).then(|| reason.describe())
}

fn unchecked(error: &dyn std::error::Error) -> RequestError {
    RequestError::unavailable(format!(
        "failed to check the change with the masters ({error}); try again"
    ))
}
