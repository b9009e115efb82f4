//! How a master that joins gets the cluster's key: with a token, which is good for one master.

use std::time::Duration;

use proffer_http::leader_search::{LeaderSearch, MasterFailure, SearchPolicy};
use proffer_identity::{Authority, Pin};
use proffer_proto::access::JoinRequest;
use proffer_proto::metadata::LEADER;
use tokio::sync::watch;
use tonic::{Code, Status};

use crate::peers::{Dial, reason_of};

const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// The group does not take the token, and will not take it later.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the master at {address} refuses the token to join with: {reason}")]
pub struct Refused {
    /// Which master.
    pub address: String,
    /// Why.
    pub reason: String,
}

/// Asks the masters at these addresses until one has answered. `dial` trusts the cluster that the token is of, and nobody else.
///
/// # Errors
/// The token is not accepted.
pub async fn fetch_key(
    dial: Dial,
    addresses: Vec<String>,
    token: String,
    pin: Pin,
    waits_for: watch::Sender<Vec<String>>,
) -> Result<Authority, Refused> {
    let mut search = LeaderSearch::new(addresses, SearchPolicy::LOW_LOAD);
    loop {
        let address = search.next_candidate();
        let (delay, problem) = match ask(&dial, &address, &token, pin).await {
            Ok(authority) => return Ok(authority),
            Err(Problem::Refused(reason)) => return Err(Refused { address, reason }),
            Err(Problem::Elsewhere(leader)) => {
                let problem = format!("the master at {address} says that {leader} leads, which does not answer yet");
                match search.failed(MasterFailure::NotLeader(Some(leader))) {
                    Duration::ZERO => continue,
                    delay => (delay, problem),
                }
            }
            Err(Problem::Later(problem)) => (
                search.failed(MasterFailure::Unreachable),
                format!("the master at {address} cannot be asked for the key of the cluster: {problem}"),
            ),
        };
        let is_news = waits_for.send_replace(vec![problem.clone()]) != [problem.clone()];
        if is_news {
            tracing::warn!(problem, "this master has no `cluster.key` yet, and tries again");
        }
        tokio::time::sleep(delay).await;
    }
}

enum Problem {
    Refused(String),
    Elsewhere(String),
    Later(String),
}

async fn ask(dial: &Dial, address: &str, token: &str, pin: Pin) -> Result<Authority, Problem> {
    let mut client = dial.connect_to_join(address).await.map_err(Problem::Later)?;
    let request = JoinRequest {
        token: token.to_owned(),
        public_key: None,
    };
    let answer = tokio::time::timeout(ANSWER_WITHIN, client.join(request)).await;
    let answer = answer.map_err(|_| Problem::Later("it does not answer".to_owned()))?;
    let answer = answer.map_err(|status| problem(&status))?.into_inner();
    let authority = answer.cluster_key.and_then(|key| Authority::from_pem(&key).ok());
    authority
        .filter(|authority| authority.pin() == pin)
        .ok_or_else(|| Problem::Refused("it answers with something else than the key".to_owned()))
}

fn problem(status: &Status) -> Problem {
    let leader = status.metadata().get(LEADER).and_then(|leader| leader.to_str().ok());
    match (status.code(), leader) {
        (_, Some(leader)) if !leader.is_empty() => Problem::Elsewhere(leader.to_owned()),
        (Code::Unauthenticated | Code::InvalidArgument | Code::FailedPrecondition, _) => {
            Problem::Refused(status.message().to_owned())
        }
        _ => Problem::Later(reason_of(status)),
    }
}
