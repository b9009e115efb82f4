//! Scoped tokens, with which a client calls an agent in a cluster that requires authentication. The masters issue each
//! token for one caller, one agent and one permission (`Right`). A token, which the protocol calls a *pass*, is valid
//! for one minute.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use proffer_http::tls::Connector;
use proffer_proto::access::{PassAnswer, PassRequest, Right};
use proffer_proto::v1::{AgentId, ExecutorId, FrameworkId};

use super::AccessClient;
use crate::calls::CallError;
use crate::masters::Masters;

const REFRESH_AFTER: Duration = Duration::from_secs(30);
/// How long a cached token is used while the masters are unreachable.
const USABLE_FOR: Duration = Duration::from_secs(55);
/// The timeout for a refresh while the cached token is still usable.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

/// For each permission, the time of the request and the token. The token is `None` if the agent needs none.
type TokenCache = BTreeMap<Right, (RequestTime, Option<String>)>;

/// The time at which a token was requested, on both the monotonic clock and the wall clock. Neither is enough alone:
/// the monotonic clock stops while the machine is suspended, and the wall clock can be set back.
#[derive(Debug, Clone, Copy)]
struct RequestTime(Instant, SystemTime);

impl RequestTime {
    fn elapsed(self) -> Duration {
        self.0.elapsed().max(self.1.elapsed().unwrap_or_default())
    }
}

/// Fetches and caches a caller's tokens for one agent. If the caller has no credential, no tokens are fetched, and the
/// agent is called without authentication. Clones are cheap and share the cache.
///
/// ```no_run
/// # async fn example() -> anyhow::Result<()> {
/// use proffer_sdk::operator::{AgentClient, OperatorClient, AgentTokens};
/// use proffer_sdk::Masters;
///
/// let masters: Masters = "10.0.0.1:5050".parse()?;
/// let agents = OperatorClient::new(masters.clone()).get_agents().await?.agents;
/// let id = agents[0].agent_info.id.clone().unwrap_or_default();
/// let mut agent = AgentClient::connect_with("10.0.0.2:5051", AgentTokens::new(&masters, id)).await?;
/// println!("{} containers", agent.get_containers().await?.containers.len());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct AgentTokens {
    masters: Masters,
    access: AccessClient,
    request: PassRequest,
    cached: Arc<Mutex<TokenCache>>,
}

impl AgentTokens {
    /// Creates a source of tokens that cover all containers of the agent. The caller needs the permission for every
    /// role.
    pub fn new(masters: &Masters, agent: AgentId) -> Self {
        Self {
            masters: masters.clone(),
            access: AccessClient::new(masters.clone()),
            request: PassRequest {
                agent_id: agent.value,
                ..PassRequest::default()
            },
            cached: Arc::default(),
        }
    }

    /// Restricts the tokens to one executor of a framework. A command task's executor id is its task id.
    #[must_use]
    pub fn within(mut self, framework: &FrameworkId, executor: &ExecutorId) -> Self {
        self.request.framework_id = Some(framework.value.clone());
        self.request.executor_id = Some(executor.value.clone());
        self.cached = Arc::default();
        self
    }

    /// Returns a TLS connector if the caller has a credential and the agent has a certificate.
    ///
    /// # Errors
    /// Fails if the masters do not respond or do not know the agent.
    pub async fn connector(&self) -> Result<Option<Connector>, CallError> {
        let credential = self.masters.credential();
        let Some(credential) = credential.map_err(|error| CallError::Rejected(error.to_string()))? else {
            return Ok(None);
        };
        let certificate = self.fetch(None).await.map_err(|error| match error {
            CallError::Disconnected(reason) => masters_unreachable(&reason),
            error => error,
        });
        let certificate = certificate?.credential;
        Ok(certificate.map(|certificate| credential.to_agent(&certificate)))
    }

    /// Returns a token for a call that requires this permission, or `None` if the agent needs none.
    ///
    /// # Errors
    /// Fails if the caller lacks the permission or the masters do not respond.
    pub async fn token(&self, right: Right) -> Result<Option<String>, CallError> {
        let credential = self.masters.credential();
        if credential
            .map_err(|error| CallError::Rejected(error.to_string()))?
            .is_none()
        {
            return Ok(None);
        }
        let cached = self.cached().get(&right).cloned();
        let cached = cached.filter(|(requested_at, _)| requested_at.elapsed() < USABLE_FOR);
        let access = match &cached {
            Some((requested_at, token)) if requested_at.elapsed() < REFRESH_AFTER => return Ok(token.clone()),
            Some(_) => self.access.clone().timeout(REFRESH_TIMEOUT),
            None => self.access.clone(),
        };
        let requested_at = RequestTime(Instant::now(), SystemTime::now());
        match (self.fetch_with(access, Some(right)).await, cached) {
            (Ok(answer), _) => {
                self.cached().insert(right, (requested_at, answer.token.clone()));
                Ok(answer.token)
            }
            // The cached token still works while the masters are unreachable, because agents verify tokens on their
            // own.
            (Err(CallError::Disconnected(_)), Some((_, token))) => Ok(token),
            (Err(CallError::Disconnected(reason)), None) => Err(masters_unreachable(&reason)),
            (Err(error), _) => Err(error),
        }
    }

    async fn fetch(&self, right: Option<Right>) -> Result<PassAnswer, CallError> {
        self.fetch_with(self.access.clone(), right).await
    }

    async fn fetch_with(&self, mut access: AccessClient, right: Option<Right>) -> Result<PassAnswer, CallError> {
        let request = PassRequest {
            right: right.map(Into::into),
            ..self.request.clone()
        };
        access.pass(request).await
    }

    fn cached(&self) -> MutexGuard<'_, TokenCache> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn masters_unreachable(reason: &str) -> CallError {
    CallError::Disconnected(format!(
        "failed to get a token for the agent from the masters ({reason})"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_ages_while_the_machine_sleeps() {
        let slept = RequestTime(Instant::now(), SystemTime::now() - Duration::from_secs(3600));
        assert!(slept.elapsed() > USABLE_FOR);
    }
}
