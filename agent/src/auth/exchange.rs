//! The exchange of a caller's credential for a scoped token (`--exchange-credentials`), for tools that cannot request
//! one themselves. A *caller* is a client of the agent's API. A *scoped token* is a short-lived token from the masters
//! that grants one permission on this agent.
//!
//! The agent presents the caller's credential to the masters, and not the agent's own certificate. So the masters make
//! every decision, and audit it under the caller's name. Nothing is cached: a changed permission applies to the next
//! call.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use proffer_http::channel;
use proffer_http::internal::learned_addresses::LearnedAddresses;
use proffer_http::leader_search::{LeaderSearch, MasterFailure, SearchPolicy};
use proffer_http::tls::Connector;
use proffer_identity::{ScopedToken, Token, client};
use proffer_proto::access::{Call, PassRequest, Whoami, answer, call};
use proffer_proto::api::access_client::AccessClient;
use tokio::sync::Semaphore;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::access::Access;

/// The limit for concurrent calls to the masters, which unauthenticated callers can trigger.
const CALLS_MAX: usize = 8;
/// The timeout of one attempt at one master.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a call, including the wait for a permit and all attempts.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A caller whose credential the masters have accepted.
#[derive(Clone)]
pub(crate) struct Principal {
    pub(crate) name: String,
    credential: Token,
    /// The scoped token of the request, once the credential is exchanged.
    pub(crate) exchanged: OnceLock<Arc<ScopedToken>>,
}

impl std::fmt::Debug for Principal {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Principal({})", self.name)
    }
}

/// A client of the masters that presents callers' credentials.
#[derive(Debug, Clone)]
pub(crate) struct Exchange {
    masters: LearnedAddresses,
    access: Access,
    permits: Arc<Semaphore>,
}

impl Exchange {
    pub(crate) fn new(masters: LearnedAddresses, access: Access) -> Self {
        Self {
            masters,
            access,
            permits: Arc::new(Semaphore::new(CALLS_MAX)),
        }
    }

    /// Asks the masters who owns a credential.
    pub(crate) async fn authenticate(&self, credential: &str) -> Result<Principal, Status> {
        let invalid = || Status::unauthenticated("this is not a credential of this cluster");
        let credential: Token = credential.parse().map_err(|_| invalid())?;
        if Some(credential.pin) != self.access.pin() {
            return Err(invalid());
        }
        match self.call(&credential, call::Body::Whoami(Whoami {})).await? {
            Some(answer::Body::Me(me)) => Ok(Principal {
                name: me.name.ok_or_else(invalid)?,
                credential,
                exchanged: OnceLock::new(),
            }),
            _ => Err(unexpected_response()),
        }
    }

    /// Requests a scoped token for a principal. In the protocol, a scoped token is named `Pass`.
    pub(crate) async fn scoped_token(&self, principal: &Principal, request: PassRequest) -> Result<String, Status> {
        match self.call(&principal.credential, call::Body::Pass(request)).await? {
            Some(answer::Body::Pass(pass)) => pass.token.ok_or_else(unexpected_response),
            _ => Err(unexpected_response()),
        }
    }

    /// Sends a call to the first master that can decide it.
    async fn call(&self, credential: &Token, body: call::Body) -> Result<Option<answer::Body>, Status> {
        let attempts = async {
            let _permit = self.permits.acquire().await;
            let mut search = LeaderSearch::new(self.masters.all(), SearchPolicy::LOW_LATENCY);
            loop {
                let master = search.next_candidate();
                let attempt = tokio::time::timeout(ATTEMPT_TIMEOUT, submit(&master, credential, body.clone()));
                let failure = match attempt.await {
                    Ok(Ok(response)) => return Ok(response),
                    Ok(Err(status)) if is_rejection(&status) => {
                        return Err(Status::new(status.code(), status.message()));
                    }
                    Ok(Err(status)) => MasterFailure::from_status(&status),
                    Err(_) => MasterFailure::TimedOut,
                };
                tokio::time::sleep(search.failed(failure)).await;
            }
        };
        let response = tokio::time::timeout(CALL_TIMEOUT, attempts).await;
        response.map_err(|_| Status::unavailable("failed to check the credential: no master responded; try again"))?
    }
}

/// Makes one attempt, over TLS to a master of the credential's cluster.
async fn submit(master: &str, credential: &Token, body: call::Body) -> Result<Option<answer::Body>, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{master}"));
    let endpoint = endpoint.map_err(|error| Status::unknown(error.to_string()))?;
    let connector = Connector::to_masters(client::settings(credential.pin, None));
    let channel = channel::open(endpoint, Some(connector)).await;
    let channel = channel.map_err(|error| Status::unknown(error.to_string()))?;
    let mut request = tonic::Request::new(Call { body: Some(body) });
    let authorization = format!("Bearer {credential}").parse();
    let authorization = authorization.map_err(|_| Status::unauthenticated("the credential is malformed"))?;
    request.metadata_mut().insert("authorization", authorization);
    let response = AccessClient::new(channel).submit(request).await?;
    Ok(response.into_inner().body)
}

/// Returns true if a master has decided the call, so that a retry would have the same result.
fn is_rejection(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument | Code::NotFound
    )
}

fn unexpected_response() -> Status {
    Status::internal("failed to check the credential: unexpected response from the master")
}
