//! Joining an existing Raft group: the master finds the leader and becomes a learner.
//!
//! While the master waits, it publishes the latest problem for its health endpoint.

use std::time::Duration;

use proffer_http::leader_search::{LeaderSearch, MasterFailure, SearchPolicy};
use proffer_proto::internal::raft::{Introduction as Handshake, JoinAnswer, JoinRequest, Joined, join_answer};
use tokio::sync::watch;

use crate::peers::PROTOCOL;
use crate::peers::{Dial, reason_of};
use crate::work_directory::{self, WorkDirectory};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Retries until the group accepts this master, and records that durably.
///
/// # Errors
/// The work directory cannot be written.
pub async fn join(
    directory: WorkDirectory,
    me: Handshake,
    addresses: Vec<String>,
    dial: Dial,
    blockers: watch::Sender<Vec<String>>,
) -> Result<WorkDirectory, work_directory::Error> {
    let others: Vec<String> = addresses.into_iter().filter(|address| *address != me.address).collect();
    let mut search = LeaderSearch::new(others, SearchPolicy::LOW_LOAD);
    let joined = loop {
        let address = search.next_candidate();
        let (failure, problem) = match request_join(&dial, &address, &me).await {
            Ok(join_answer::Body::Joined(joined)) => break joined,
            Ok(join_answer::Body::Leader(leader)) => {
                let problem = format!(
                    "the master at {address} redirects to the leader {leader}, which has not accepted this \
                     master yet"
                );
                (MasterFailure::NotLeader(Some(leader)), problem)
            }
            Ok(join_answer::Body::Refusal(refusal)) => (
                MasterFailure::NotLeader(None),
                format!("the master at {address} rejected the join: {refusal}"),
            ),
            Err(problem) => (
                MasterFailure::Unreachable,
                format!("failed to reach the master at {address}: {problem}"),
            ),
        };
        let is_redirect = matches!(failure, MasterFailure::NotLeader(Some(_)));
        let delay = search.failed(failure);
        if is_redirect && delay.is_zero() {
            continue;
        }
        if blockers.send_replace(vec![problem.clone()]) != [problem.clone()] {
            tracing::warn!(problem, "this master has not joined the raft group yet; retrying");
        }
        tokio::time::sleep(delay).await;
    };
    let Joined {
        cluster_id, cluster, ..
    } = joined;
    tracing::info!(
        cluster_id,
        member = me.member,
        "joined as a non-voting learner; once it has caught up, promote it with `proffer masters add {}`",
        me.address
    );
    super::form::write(directory, move |directory| directory.join(&cluster_id, &cluster)).await
}

async fn request_join(dial: &Dial, address: &str, me: &Handshake) -> Result<join_answer::Body, String> {
    let mut client = dial.connect(address).await?;
    let request = JoinRequest { newcomer: me.clone() };
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.join(request)).await;
    let response = response.map_err(|_| "the join request timed out".to_owned())?;
    let JoinAnswer { body } = response.map_err(|status| reason_of(&status))?.into_inner();
    body.ok_or_else(|| "the master sent an empty response to the join request".to_owned())
}

/// Returns the handshake of a master that has not joined a cluster yet.
pub(crate) fn handshake(me: &proffer_proto::internal::registry::Member) -> Handshake {
    Handshake {
        protocol: PROTOCOL,
        member: me.id,
        address: me.address.clone(),
        level: me.level,
        version: me.version.clone(),
        ..Handshake::default()
    }
}
