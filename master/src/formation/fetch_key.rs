//! Fetching the cluster key with a single-use join token.
//!
//! A master that joins an existing group needs the group's key before it can use TLS. A pin is the fingerprint by which
//! clients recognize a cluster key.

use std::time::Duration;

use proffer_http::leader_search::{LeaderSearch, MasterFailure, SearchPolicy};
use proffer_identity::{Authority, Pin};
use proffer_proto::access::JoinRequest;
use proffer_proto::metadata::LEADER;
use tokio::sync::watch;
use tonic::{Code, Status};

use crate::peers::{Dial, reason_of};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A permanent rejection of the join token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the master at {address} rejected the join token: {reason}")]
pub struct TokenRejected {
    pub address: String,
    pub reason: String,
}

/// Tries the given masters until one responds. The connector `dial` must trust only the token's cluster.
/// `blockers` receives the latest failure, which is displayed as the reason why this master has not joined yet.
///
/// # Errors
/// The token was rejected.
pub async fn fetch_key(
    dial: Dial,
    addresses: Vec<String>,
    token: String,
    pin: Pin,
    blockers: watch::Sender<Vec<String>>,
) -> Result<Authority, TokenRejected> {
    let mut search = LeaderSearch::new(addresses, SearchPolicy::LOW_LOAD);
    loop {
        let address = search.next_candidate();
        let (delay, problem) = match request_key(&dial, &address, &token, pin).await {
            Ok(authority) => return Ok(authority),
            Err(FetchError::Rejected(reason)) => return Err(TokenRejected { address, reason }),
            Err(FetchError::Redirect(leader)) => {
                let problem =
                    format!("the master at {address} redirects to the leader {leader}, which is not responding yet");
                match search.failed(MasterFailure::NotLeader(Some(leader))) {
                    Duration::ZERO => continue,
                    delay => (delay, problem),
                }
            }
            Err(FetchError::Transient(problem)) => (
                search.failed(MasterFailure::Unreachable),
                format!("failed to fetch the cluster key from the master at {address}: {problem}"),
            ),
        };
        let is_new = blockers.send_replace(vec![problem.clone()]) != [problem.clone()];
        if is_new {
            tracing::warn!(problem, "this master has no `cluster.key` yet; retrying");
        }
        tokio::time::sleep(delay).await;
    }
}

enum FetchError {
    Rejected(String),
    Redirect(String),
    Transient(String),
}

async fn request_key(dial: &Dial, address: &str, token: &str, pin: Pin) -> Result<Authority, FetchError> {
    let mut client = dial.connect_to_join(address).await.map_err(FetchError::Transient)?;
    let request = JoinRequest {
        token: token.to_owned(),
        public_key: None,
    };
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.join(request)).await;
    let response =
        response.map_err(|_| FetchError::Transient("the request for the cluster key timed out".to_owned()))?;
    let response = response.map_err(|status| classify_error(&status))?.into_inner();
    let authority = response.cluster_key.and_then(|key| Authority::from_pem(&key).ok());
    authority.filter(|authority| authority.pin() == pin).ok_or_else(|| {
        FetchError::Rejected("the master's response does not contain the key that the token names".to_owned())
    })
}

fn classify_error(status: &Status) -> FetchError {
    let leader = status.metadata().get(LEADER).and_then(|leader| leader.to_str().ok());
    match (status.code(), leader) {
        (_, Some(leader)) if !leader.is_empty() => FetchError::Redirect(leader.to_owned()),
        (Code::Unauthenticated | Code::InvalidArgument | Code::FailedPrecondition, _) => {
            FetchError::Rejected(status.message().to_owned())
        }
        _ => FetchError::Transient(reason_of(status)),
    }
}
